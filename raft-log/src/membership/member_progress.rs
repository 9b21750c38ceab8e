//! Checks whether a leader can count on a member for a quorum.
//!
//! This takes both a handshake and replication progress. The leader's status of a dead member is up to two seconds old,
//! and a member with a full disk responds to handshakes and heartbeats but appends nothing.

use std::time::Duration;

use runtime::watch;

use crate::membership::replica::ReplicaState;
use crate::net::handshake::{Channel, Dialer};
use crate::status::Status;

const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the member completes a handshake, and acknowledges everything that this leader holds now.
pub(crate) async fn is_keeping_up(
    replica: &ReplicaState,
    dialer: &Dialer,
    mut status: watch::Receiver<Status>,
    node: u64,
) -> bool {
    if node == replica.node {
        return true;
    }
    let member = replica.members.read().get(&node).cloned();
    let Some(member) = member.filter(|member| member.store != 0) else { return false };
    let last = replica.log.last().map(|last| last.index);
    let is_caught_up =
        |status: &Status| status.peers.iter().any(|peer| peer.node == node && peer.matched >= last);
    // The last index that the member has acknowledged. It would take a handshake without it as proof that it lost nothing.
    let acked = replica.acked.get(member.store);
    dialer.connect(node, &member, Channel::Handshake, acked, STEP_TIMEOUT).await.is_ok()
        && tokio::time::timeout(STEP_TIMEOUT, status.wait_for(is_caught_up))
            .await
            .is_ok_and(|result| result.is_ok())
}
