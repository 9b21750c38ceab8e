//! What a leader does in its term, step by step.
//!
//! Always true: a leader serves no request, and is in no route, before the log has its changes for a loss, the identity of the group,
//! and the topics and consumer groups that every broker has.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use crate::raft::replica::RaftReplica;
use crate::state::Stamp;
use crate::{BrokerLog, Leadership};

/// How often a leader looks whether its broker name is about to pass to its group, if no name server says something new.
const PERIOD: Duration = Duration::from_secs(1);

/// Leads until it is dropped, which ends the term. The first poll sets the leadership.
pub(in crate::raft) async fn lead(replica: Arc<RaftReplica>, term: u64) -> Infallible {
    replica.owner.leadership_changes();
    replica.owner.begins_to_lead(&replica.store, replica.appends.first_unanswered(&replica.store));
    let mut preparing = pin!(prepare(&replica, term));
    // As a rule nothing is missing, and no request has to wait.
    if preparing.as_mut().now_or_never().is_some() {
        replica.state.set(Leadership::Leads { term }, replica.runtime.now());
    } else {
        replica.state.set_held(Leadership::Leads { term }, replica.runtime.now());
        preparing.await;
        replica.state.release_in(term);
        replica.owner.topics_changed();
    }
    loop {
        let due = replica.runtime.grid().after(replica.runtime.now(), PERIOD);
        let _ = tokio::time::timeout_at(due.into(), replica.naming.until_offer_changes()).await;
        replica.begin_epoch_for_name(term).await;
    }
}

async fn prepare(replica: &RaftReplica, term: u64) {
    replica.begin_epoch_for_name(term).await;
    let has_recorded_loss = replica.record_loss().await;
    announce(replica, term).await;
    if has_recorded_loss {
        replica.forget_loss().await;
    }
}

/// Announces the address and the identity, and creates what every broker has. A leader need not wait for its address alone.
async fn announce(replica: &RaftReplica, term: u64) {
    let identity = replica.group_identity();
    let stamp = Stamp { at_ms: replica.runtime.unix_ms(), term: i64::try_from(term).unwrap_or(i64::MAX) };
    let mut changes = vec![replica.announcement_of(identity)];
    changes.extend(replica.owner.founding_changes(stamp));
    if replica.addresses.is_empty() {
        changes.extend(replica.owner.first_settings(replica.node_name()));
    }
    if changes.len() == 1 && identity == replica.addresses.identity() {
        replica.propose(&changes, Box::new(drop));
    } else if let Err(error) = replica.change_in_term(&changes).await {
        tracing::warn!(%error, "failed to apply a change at the start of the term");
    }
}
