//! Notifies the old members of a take-over, which restarts a Raft group from one store in a later *generation*. That store
//! contacts the members that it superseded, and a retired store contacts its own members. Either side *retires* (leaves the group
//! for good) if the other knows a later generation. Superseded members also learn whether they are still needed for repairs.
//!
//! Invariant: only a node that knows this store's id can retire it. A name server cannot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_rules::generation_start_secs;

use crate::membership::replica::ReplicaState;
use crate::net::handshake::{CallError, Channel, Dialer, HandshakeRefusal};
use crate::storage::members::Member;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Notifications end this long after the take-over. A member that returns later connects by itself.
const NOTIFY_WINDOW_SECONDS: u64 = 30 * 24 * 3600;

pub(crate) async fn run(replica: Arc<ReplicaState>, dialer: Dialer) {
    // Any member may have taken over while this node was down, also one without a vote.
    let members = replica.other_members();
    join_all(members.iter().map(|(node, member)| call(&replica, &dialer, *node, member, Channel::Handshake)))
        .await;
    let mut notified = BTreeSet::new();
    loop {
        let generation = replica.group_file.latest_generation();
        let mut unnotified = members_to_notify(&replica, generation);
        unnotified.retain(|(_, member)| !notified.contains(&member.store));
        if unnotified.is_empty() {
            replica.retired_signal.notified().await;
            continue;
        }
        let calls =
            unnotified.iter().map(|(node, member)| notify(&replica, &dialer, *node, member, generation));
        for ((_, member), is_notified) in unnotified.iter().zip(join_all(calls).await) {
            notified.extend(is_notified.then_some(member.store));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn members_to_notify(replica: &ReplicaState, generation: u64) -> Vec<(u64, Member)> {
    if replica.runtime.unix_ms().unsigned_abs() / 1000
        > generation_start_secs(generation) + NOTIFY_WINDOW_SECONDS
    {
        return Vec::new();
    }
    let own_members = replica.group_file.superseded_by().map(|_| replica.other_members()).unwrap_or_default();
    [replica.group_file.superseded(), own_members].concat()
}

/// Returns whether the member needs no further call. While this log is being verified it always does, because it may restart.
async fn notify(
    replica: &ReplicaState,
    dialer: &Dialer,
    node: u64,
    member: &Member,
    generation: u64,
) -> bool {
    let needs_repairs = replica.take_over_check.is_set() && replica.group_file.superseded_by().is_none();
    if needs_repairs {
        drop(call(replica, dialer, node, member, Channel::Repair { generation }).await);
        return false;
    }
    call(replica, dialer, node, member, Channel::Retire { generation }).await.is_ok()
}

/// Succeeds if the member got the handshake, or another store has its address.
async fn call(
    replica: &ReplicaState,
    dialer: &Dialer,
    node: u64,
    member: &Member,
    channel: Channel,
) -> Result<(), CallError> {
    match dialer.connect(node, member, channel, replica.acked.get(member.store), RESPONSE_TIMEOUT).await {
        Err(CallError::Refused(HandshakeRefusal::Superseded { generation })) => {
            replica.retire_if_superseded_by(generation);
            Ok(())
        }
        Ok(_) | Err(CallError::Refused(_)) => Ok(()),
        Err(error) => Err(error),
    }
}
