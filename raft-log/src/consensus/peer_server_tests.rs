//! Tests of `peer_server`; the test plays the other member.

use std::assert_matches;
use std::collections::BTreeMap;

use futures_util::FutureExt;

use super::*;
use crate::membership::vote_eligibility::PreviousRun;
use crate::net::frame::{decode_append_response, encode_append};
use crate::net::handshake::Dialer;
use crate::storage::entry_header::{EntryHeader, EntryKind};
use crate::storage::flush::FlushMode;
use crate::storage::members::Member;
use crate::test_replica::{SEGMENT_BYTES, TestReplica, wait_until};

const STORE: u128 = 7;
const TIMEOUT: Duration = Duration::from_secs(20);

/// Calls node 2 as node 1.
async fn call(address: &str, channel: Channel) -> PeerConnection {
    let member = Member::new(address.to_owned(), 0);
    dialer(1, STORE).connect(2, &member, channel, None, TIMEOUT).await.unwrap().0
}

/// Two other members, which cannot be reached.
fn others() -> BTreeMap<u64, Member> {
    [(1, STORE), (3, 9)]
        .map(|(node, store)| (node, Member::new("127.0.0.1:1".to_owned(), store)))
        .into_iter()
        .collect()
}

#[tokio::test]
async fn an_old_leader_does_not_let_a_member_vote_again() {
    let test = TestReplica::new(2);
    test.write_log(others(), 10);
    test.eligibility().file.write(&[1], true).unwrap();
    let log = test.open(FlushMode::Sync).unwrap();
    log.save_vote(Vote { term: 2, node: 2, is_committed: false }).unwrap();
    drop(log);
    let (log, address) = test.start(FlushMode::Sync).await.unwrap();
    wait_until("everything is committed", || (log.status().borrow().committed == Some(10)).then_some(()))
        .await;
    let mut connection = call(&address, Channel::Append).await;
    let request = AppendRequest {
        vote: Vote { term: 1, node: 1, is_committed: true },
        previous: None,
        committed: None,
        leader_last_index: 3,
        entries: Vec::new(),
    };
    let (_, response) = connection.call(FrameType::Append, &encode_append(&request)).await.unwrap();
    let response = decode_append_response(response).unwrap();
    assert_matches!(response, AppendResponse::HigherVote(_));
    // Everything that this leader held is committed here, but it does not count.
    assert!(
        !log.replica.eligibility.restore_vote_if_caught_up(Some(10)).unwrap()
            && log.replica.eligibility.is_missing_entries()
    );
}

#[tokio::test]
async fn an_entry_that_does_not_continue_the_log_is_refused_and_ends_no_follower() {
    let test = TestReplica::new(2);
    test.write_log(others(), 10);
    let (log, address) = test.start(FlushMode::Sync).await.unwrap();
    let last = log.replica.log.header(10).unwrap().unwrap();
    let end = last.position + u64::from(last.total_bytes);
    for (position, previous_crc, response) in [
        (end + 8, last.crc, FrameType::Failed),
        (end, last.crc ^ 1, FrameType::Failed),
        (end, last.crc, FrameType::AppendResponse),
    ] {
        let id = EntryId { index: 11, ..last.id };
        let mut header = EntryHeader { id, position, previous_crc, kind: EntryKind::Blank, count: 0, ..last };
        let entries = vec![bytes::Bytes::copy_from_slice(&header.encode(std::iter::empty()))];
        let vote = Vote { term: 1, node: 1, is_committed: true };
        let request =
            AppendRequest { vote, previous: Some(last.id), committed: None, leader_last_index: 11, entries };
        let bytes = [&encode_append(&request)[..], &request.entries[0]].concat();
        let mut connection = call(&address, Channel::Append).await;
        assert_eq!(connection.call(FrameType::Append, &bytes).await.unwrap().0, response);
    }
}

fn dialer(node: u64, store: u128) -> Dialer {
    Dialer {
        network: ::net::Network::Tcp,
        group: "g".to_owned(),
        node,
        store,
        segment_bytes: SEGMENT_BYTES,
        addresses: Arc::default(),
        authenticator: Arc::default(),
    }
}

fn vote_request(term: u64, node: u64) -> Vec<u8> {
    let last = Some(EntryId { term, node, index: 1_000_000 });
    let request = RequestVote { vote: Vote { term, node, is_committed: false }, last, is_transfer: true };
    codec::encode("request", &ControlRequest::Vote(request)).unwrap()
}

#[tokio::test]
async fn an_unknown_peer_cannot_change_the_term_by_requesting_votes() {
    let test = TestReplica::new(2);
    test.write_log(BTreeMap::new(), 10);
    let (log, address) = test.start(FlushMode::Sync).await.unwrap();
    let is_leader = || log.status().borrow().ready.then(|| log.status().borrow().term);
    let term = wait_until("it leads", is_leader).await;
    let member = |store| Member::new(address.clone(), store);
    for (node, store) in [(1, 0), (2, 9), (9, 7)] {
        for channel in [Channel::Control, Channel::Append] {
            let refused = dialer(node, 5).connect(2, &member(store), channel, None, TIMEOUT).await;
            assert_matches!(refused, Err(CallError::Refused(_)));
        }
        // A caller that skips the handshake.
        let connect = PeerConnection::connect(&::net::Network::Tcp, &address, 1024, TIMEOUT);
        let response = connect.await.unwrap().call(FrameType::Control, &vote_request(u64::MAX, node)).await;
        assert!(response.is_err());
    }
    assert_eq!(log.replica.log.vote().map(|vote| vote.term), Some(term));
    assert!(log.status().borrow().ready);
}

#[tokio::test]
async fn a_member_cannot_raise_the_term_so_far_that_there_is_none_left() {
    let test = TestReplica::new(2);
    test.write_log(others(), 10);
    let (log, address) = test.start(FlushMode::Sync).await.unwrap();
    log.force_vote_eligibility().await.unwrap();
    for term in [u64::MAX, 1 << 40] {
        let (frame, _) = call(&address, Channel::Control)
            .await
            .call(FrameType::Control, &vote_request(term, 1))
            .await
            .unwrap();
        assert_eq!(frame, FrameType::Failed);
        let vote = Vote { term, node: 1, is_committed: true };
        let heartbeat = AppendRequest {
            vote,
            previous: None,
            committed: None,
            leader_last_index: 3,
            entries: Vec::new(),
        };
        let mut connection = call(&address, Channel::Append).await;
        let (frame, _) = connection.call(FrameType::Append, &encode_append(&heartbeat)).await.unwrap();
        assert_eq!(frame, FrameType::Failed);
    }
    assert!(log.replica.log.vote().is_some_and(|vote| vote.term < 100));
    // A member that was away for many elections still gets this node's vote.
    let (frame, response) = call(&address, Channel::Control)
        .await
        .call(FrameType::Control, &vote_request(1_000_000, 1))
        .await
        .unwrap();
    let response = codec::decode::<ControlResponse>("answer", &response).unwrap();
    assert!(
        frame == FrameType::ControlResponse
            && matches!(response, ControlResponse::Vote { is_granted: true, .. }),
        "{response:?}"
    );
}

#[tokio::test]
async fn an_unknown_peer_takes_no_memory() {
    let test = TestReplica::new(2);
    let (_log, address) = test.start(FlushMode::Sync).await.unwrap();
    let connect = || PeerConnection::connect(&::net::Network::Tcp, &address, 1024, TIMEOUT);
    for frame in [FrameType::Hello, FrameType::Append, FrameType::Raw] {
        let long = connect().await.unwrap().call(frame, &vec![0; HELLO_BYTES_MAX + 1]).await;
        assert!(long.is_err(), "{frame:?}: {long:?}");
    }
}

#[test]
fn requests_wait_by_their_bytes_and_one_larger_than_the_limit_waits_alone() {
    let replica = TestReplica::new(1).replica(PreviousRun::New);
    let pending = PendingAppends::new(&replica);
    let add = |bytes| pending.add(bytes, true).now_or_never().is_some();
    assert!((0..16).all(|_| add(PENDING_BYTES_MAX / 16)));
    assert!(!add(1));
    pending.complete_oldest();
    assert!(add(1) && !add(PENDING_BYTES_MAX));
    (0..16).for_each(|_| pending.complete_oldest());
    assert!(add(10 * PENDING_BYTES_MAX) && !add(1));
}
