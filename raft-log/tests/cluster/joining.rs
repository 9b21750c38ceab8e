//! A member gets its vote when it has the log, and it gets the log whatever is lost on the network.

use std::assert_matches;
use std::collections::BTreeSet;
use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use disk::{RealDisk, Segments};
use raft_log::{BootstrapQuorum, GroupError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::group::{GroupOptions, TestGroup};
use crate::numbers;

/// The frame type of the response to a vote request or a snapshot.
const CONTROL_RESPONSE_FRAME: u8 = 7;

/// Forwards connections to `target`, and drops the first snapshot response along with its connection.
async fn link_that_drops_a_response(target: String, is_lost: Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(&target).await else { continue };
            let is_lost = is_lost.clone();
            tokio::spawn(async move {
                let ((mut near_in, mut near_out), (mut far_in, mut far_out)) =
                    (near.into_split(), far.into_split());
                let there = tokio::spawn(async move { tokio::io::copy(&mut near_in, &mut far_out).await });
                let mut head = [0; 5];
                while far_in.read_exact(&mut head).await.is_ok() {
                    let len = u32::from_be_bytes([head[0], head[1], head[2], head[3]]);
                    let mut body = vec![0; len as usize];
                    let is_whole = far_in.read_exact(&mut body).await.is_ok();
                    if !is_whole
                        || (head[4] == CONTROL_RESPONSE_FRAME && !is_lost.swap(true, Ordering::SeqCst))
                    {
                        break;
                    }
                    if near_out.write_all(&[&head, &body[..]].concat()).await.is_err() {
                        break;
                    }
                }
                there.abort();
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_member_that_has_copied_a_store_responds_again_when_the_response_was_lost() {
    let options = GroupOptions::default();
    let mut group = TestGroup::unformed(3, &options).await;
    let is_lost = Arc::new(AtomicBool::new(false));
    let through = link_that_drops_a_response(group.replicas[&2].address.clone(), is_lost.clone()).await;
    let first = group.replica(1);
    first.wipe();
    first.peer_addresses.insert(2, through);
    let classic = vec![7; 4096];
    let segments =
        Segments::open(Arc::new(RealDisk), first.directory.join("commitlog"), options.segment_bytes).unwrap();
    for position in (0..options.segment_bytes * 2).step_by(classic.len()) {
        segments.write_at(position, &[IoSlice::new(&classic)]).unwrap();
    }
    drop(segments);
    first.try_start(options.segment_bytes * 2).await.unwrap();
    group.replicas[&1].log().initialize(group.addresses(), BootstrapQuorum::AllMembers).await.unwrap();
    group.write_many(0, 50, 300).await;
    group.wait_for_voters(&[1, 2, 3]).await;
    assert!(is_lost.load(Ordering::SeqCst));
    group.replica(3).kill();
    group.write_many(50, 50, 300).await;
    group.converge().await;
    group.assert_identical();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_member_whose_disk_is_lost_before_it_had_a_vote_is_replaced() {
    let mut group = TestGroup::formed(3, &GroupOptions::default()).await;
    group.write_many(0, 100, 300).await;
    let leader = group.leader().await;
    let (broken, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let address = group.replicas[&broken].address.clone();
    group.replica(broken).wipe();
    group.replica(broken).start().await;
    let adding = group.replicas[&leader].log().add_learner(broken, &address);
    let _ = tokio::time::timeout(Duration::from_millis(50), adding).await;
    group.replica(broken).wipe();
    group.replica(broken).start().await;
    // As an operator's tool does: a leader that misses a majority for an instant gets the request again.
    while let Err(error) = group.leader_node().await.log().add_learner(broken, &address).await {
        assert_matches!(error, GroupError::NotLeader { .. } | GroupError::Refused(_), "{error}");
    }
    group.replica(other).kill();
    group.write_many(100, 20, 300).await;
    group.converge().await;
    group.assert_contains(broken, &numbers(100, 20));
    // The member can be removed, whether it has a vote or not.
    group.replica(other).start().await;
    let without: BTreeSet<u64> = [leader, other].into();
    while let Err(error) = group.leader_node().await.log().remove_member(broken).await {
        assert_matches!(error, GroupError::NotLeader { .. } | GroupError::Refused(_), "{error}");
    }
    group
        .wait_until("it has left", || {
            let peers = group.replicas[&other].status().peers;
            (peers.iter().map(|peer| peer.node).collect::<BTreeSet<_>>() == without).then_some(())
        })
        .await;
}
