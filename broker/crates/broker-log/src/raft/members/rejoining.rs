//! The leader readmits members that return with a different store (docs/design/membership.md#who-owns-a-broker-name).
//!
//! Invariant: only a serving leader does so, because one that a name server rejects may lead a group that
//! `--beginNewGroup` has superseded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_log::{GroupError, PeerStatus, ReplacementStore};

use crate::raft::RaftReplica;

/// How often a leader probes its unreachable members.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::raft) async fn run_readmission(replica: Arc<RaftReplica>) {
    let mut logged = BTreeMap::new();
    loop {
        replica.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
        if !replica.leader_state.is_serving() || !replica.log.has_lease() {
            continue;
        }
        let mut unreachable = replica.log.status().borrow().peers.clone();
        unreachable.retain(|peer| peer.is_alive == Some(false));
        let responses =
            join_all(unreachable.iter().map(|peer| replica.log.probe_replacement_store(peer.node))).await;
        let before = std::mem::take(&mut logged);
        for (peer, response) in unreachable.iter().zip(responses) {
            let Ok(Some(store)) = response else { continue };
            let Err(error) = readmit(&replica, peer, store).await else { continue };
            let error = error.to_string();
            if before.get(&peer.node) != Some(&error) {
                tracing::warn!(node = peer.node, %error, "a member with a different store cannot rejoin yet");
            }
            logged.insert(peer.node, error);
        }
    }
}

async fn readmit(
    replica: &RaftReplica,
    peer: &PeerStatus,
    store: ReplacementStore,
) -> Result<(), GroupError> {
    let ReplacementStore::Acceptable(store) = store else {
        let reason =
            "its store may hold the messages of another group. Move that store away, and the replica joins";
        return Err(GroupError::Invalid(reason.to_owned()));
    };
    replica.check_compatible(peer.node, &peer.address).await?;
    let _no_removal = replica.membership_lock.0.lock().await;
    replica.log.replace_store(peer.node, store).await?;
    tracing::warn!(
        node = peer.node,
        "a member has returned with a different store, and copies the log without a vote. If its disk was not replaced, check that \
         its volume is mounted"
    );
    Ok(())
}
