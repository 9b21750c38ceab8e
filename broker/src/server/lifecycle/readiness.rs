//! Keeps a broker's readiness up to date, and disconnects the remoting clients that a partitioned replica cannot serve.
//!
//! Invariant: a replica becomes ready only when a READY request would succeed. It then tolerates failed checks for as long as
//! an election may take.

use std::sync::Arc;
use std::time::Duration;

use crate::admin::{check_ready, has_lost_leader};
use crate::log::Leadership;
use crate::log::raft::RaftReplica;
use crate::parts::BrokerParts;
use crate::request::Forwarder;
use crate::request::health::Readiness;

/// The sampling interval while a check fails, while a load balancer polls, and otherwise.
const FAILING_INTERVAL: Duration = Duration::from_millis(50);
const WATCHED_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The most time that one slow check, such as a follower's wait for missing entries, adds to the failing time.
const COUNTED_WAIT_MAX: Duration = Duration::from_millis(500);
/// How much longer than its timeout an election may take.
const ELECTION_MARGIN: Duration = Duration::from_secs(1);

/// Runs as long as a replica does. A broker without a Raft group is ready once it is open.
pub(crate) async fn watch(parts: Arc<BrokerParts>, forwarder: Arc<Forwarder>) {
    let Some(replica) = parts.log.replica() else { return parts.health.set(Readiness::Ready) };
    let grace = parts.config.get().raft.election_max.duration() + ELECTION_MARGIN;
    let mut leadership = parts.log.leadership();
    // These sum intervals instead of reading the clock: a paused process has learned nothing about its group meanwhile.
    let mut failing_time = grace;
    let mut leaderless_time = Duration::ZERO;
    loop {
        let started = tokio::time::Instant::now();
        let is_ready = check_ready(&parts).await.is_ok();
        let waited = started.elapsed().min(COUNTED_WAIT_MAX);
        failing_time = if is_ready { Duration::ZERO } else { failing_time + waited + FAILING_INTERVAL };
        leaderless_time = if has_leader_contact(&parts, replica) {
            Duration::ZERO
        } else {
            leaderless_time + FAILING_INTERVAL
        };
        parts.health.set(if is_ready && parts.log.is_leader() {
            Readiness::Leading
        } else if failing_time < grace {
            Readiness::Ready
        } else if leaderless_time < grace {
            Readiness::Unready
        } else {
            Readiness::Disconnected
        });
        // Unserved connections get only "no leader". Behind a load balancer, a reset moves their clients to another replica.
        if leaderless_time.is_zero() {
            forwarder.clear_unserved();
        } else if parts.health.should_move_clients_away() && parts.config.get().has_shared_client_address() {
            forwarder.reset_unserved();
        }
        if is_ready {
            let period = if parts.health.has_balancer() { WATCHED_INTERVAL } else { IDLE_INTERVAL };
            let aligned_timer = parts.runtime.aligned_timer();
            tokio::select! {
                biased;
                Ok(()) = leadership.changed() => {}
                () = aligned_timer.sleep(period) => {}
            }
        } else {
            tokio::time::sleep(FAILING_INTERVAL).await;
        }
    }
}

/// Whether this replica leads, or can forward to a leader.
fn has_leader_contact(parts: &BrokerParts, replica: &RaftReplica) -> bool {
    let leadership = parts.log.leadership().borrow().clone();
    match leadership {
        Leadership::Follower { term, leader } => {
            leader.is_some() && !replica.leader_was_unresponsive(term) && !has_lost_leader(parts)
        }
        _ => parts.log.has_lease(),
    }
}
