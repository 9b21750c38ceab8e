//! The leader looks for members that have returned with another store, and takes them in (docs/adr/0071).
//!
//! Always true: only a leader that serves does so. One that a name server refuses may lead a superseded group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_log::{GroupError, OtherStore, PeerStatus};

use crate::raft::replica::RaftReplica;

/// How often a leader greets its silent members.
const PERIOD: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(in crate::raft) async fn keep_taking_back(replica: Arc<RaftReplica>) {
    let mut logged = BTreeMap::new();
    loop {
        replica.runtime.grid().sleep(PERIOD).await;
        if !replica.state.leads() || !replica.log.has_lease() {
            continue;
        }
        let mut silent = replica.log.status().borrow().peers.clone();
        silent.retain(|peer| peer.is_alive == Some(false));
        let answers = join_all(silent.iter().map(|peer| replica.log.other_store_of(peer.node))).await;
        let before = std::mem::take(&mut logged);
        for (peer, answer) in silent.iter().zip(answers) {
            let Ok(Some(store)) = answer else { continue };
            let Err(error) = take_back(&replica, peer, store).await else { continue };
            let error = error.to_string();
            if before.get(&peer.node) != Some(&error) {
                tracing::warn!(node = peer.node, %error, "a member with another store cannot rejoin yet");
            }
            logged.insert(peer.node, error);
        }
    }
}

async fn take_back(replica: &RaftReplica, peer: &PeerStatus, store: OtherStore) -> Result<(), GroupError> {
    let OtherStore::Acceptable(store) = store else {
        let why =
            "its store may hold the messages of another group. Move that store away, and the replica joins";
        return Err(GroupError::Invalid(why.to_owned()));
    };
    replica.check_reader(peer.node, &peer.address).await?;
    let _no_removal = replica.member_change.0.lock().await;
    replica.log.replace_store(peer.node, store).await?;
    tracing::warn!(
        node = peer.node,
        "a member has returned with another store, and copies the log without a vote. If its disk was not replaced, check that \
         its volume is mounted"
    );
    Ok(())
}
