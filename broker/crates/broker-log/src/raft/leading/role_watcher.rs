//! The task that watches the Raft status, and performs each [`RoleAction`] that a leadership change requires.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use daemon::Shutdown;
use disk::{Bug, planted};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use raft_rules::LeaderObstacle;

use super::role::{self, RoleAction};
use super::term;
use crate::raft::RaftReplica;
use crate::{Leadership, UnknownCause};

/// How often in-flight appends are checked for timeouts.
const TICK: Duration = Duration::from_millis(100);
/// The tick while the group is idle and has a leader. A new append is still seen long before its deadline.
const IDLE_TICK: Duration = Duration::from_secs(1);

pub(in crate::raft) async fn run_role_watcher(replica: Arc<RaftReplica>, shutdown: Shutdown) {
    RoleWatcher { replica, term: None }.run(shutdown).await;
}

struct RoleWatcher {
    replica: Arc<RaftReplica>,
    /// The work of this replica's term, while it leads.
    term: Option<BoxFuture<'static, Infallible>>,
}

impl RoleWatcher {
    async fn run(mut self, shutdown: Shutdown) {
        let mut status = self.replica.log.status();
        let mut integrity = self.replica.applier.integrity.subscribe();
        let mut stalled = self.replica.succession.is_stalled.subscribe();
        let mut log_start = self.replica.log_start.changed.subscribe();
        let mut clock = self.replica.clock.is_compared.subscribe();
        let (mut exclusion, mut was_lease_expired, mut progress) = (None, false, None);
        // A standby is a permanent learner, which is in no route.
        let mut is_standby = false;
        loop {
            drop(integrity.borrow_and_update());
            let current = status.borrow_and_update().clone();
            self.on_status(&current);
            self.replica.clear_handled_data_loss().await;
            if current.exclusion != exclusion {
                exclusion = current.exclusion;
                // A replica that is excluded from its group, as after `--beginNewGroup` elsewhere, leaves the routes.
                self.replica.owner.request_name_server_registration();
            }
            if current.is_standby(self.replica.node_id) != is_standby {
                is_standby = !is_standby;
                tracing::info!("this replica is {} standby", if is_standby { "a" } else { "no longer a" });
                self.replica.owner.request_name_server_registration();
            }
            let is_lease_expired = current.ready && !self.replica.log.has_lease();
            match (std::mem::replace(&mut was_lease_expired, is_lease_expired), is_lease_expired) {
                (false, true) => tracing::warn!(
                    term = current.term,
                    "leader lease expired: no majority responds; requests wait"
                ),
                (true, false) if current.ready => tracing::info!(term = current.term, "leader lease renewed"),
                _ => {}
            }
            let has_progressed = progress.replace((current.term, current.last, current.applied)) != progress;
            if has_progressed {
                self.replica.leader_state.activity.signal();
            }
            let is_waiting = *stalled.borrow_and_update() || !self.replica.append_state.in_flight.is_empty();
            let is_idle = !has_progressed && !is_waiting && !is_lease_expired && current.leader.is_some();
            tokio::select! {
                biased;
                () = shutdown.requested() => return,
                Some(never) = OptionFuture::from(self.term.as_mut()) => match never {},
                changed = status.changed() => if changed.is_err() { return },
                _ = integrity.changed() => {}
                () = self.replica.addresses.announced.notified() => {}
                () = self.replica.name_ownership.wait_for_view_change() => {}
                _ = stalled.changed() => {}
                _ = log_start.changed() => {}
                _ = clock.changed() => {}
                () = self.replica.runtime.aligned_timer().sleep(if is_idle { IDLE_TICK } else { TICK }) => {}
            }
        }
    }

    fn on_status(&mut self, status: &raft_log::Status) {
        let replica = &Arc::clone(&self.replica);
        if planted(Bug::OldTermCommit) && status.role == raft_log::Role::Leader && !status.ready {
            replica.applier.apply_uncommitted(status.last_position);
        }
        let now = replica.runtime.now();
        replica.monitor.record_positions(|| replica.positions(), now);
        if status.ready {
            replica.prepare_identity(status);
        }
        replica.reevaluate_name_servers();
        let address = status.leader.and_then(|leader| replica.addresses.get(leader));
        let before = replica.leader_state.current();
        let newer = self.newer_leader(status);
        let is_deposed = newer.is_some();
        // Obstacles are reasons not to lead, such as a full disk.
        let obstacles = replica.obstacles(status);
        let may_serve = !obstacles.clone().any(LeaderObstacle::stops_service);
        let after = newer.unwrap_or_else(|| role::leadership(status, may_serve, address));
        let actions = role::actions(&before, &after);
        replica.monitor.record_leadership(
            &after,
            replica.log.last_transfer_term(),
            now,
            replica.runtime.unix_ms(),
        );
        if actions.is_empty() && !matches!(after, Leadership::Leaderless { .. }) {
            replica.append_state.record_commit(status.applied_position, now);
        }
        if actions.contains(&RoleAction::StepDown) {
            // Dropping the future cancels the old term's work.
            self.term = None;
            replica.leader_state.set(Leadership::Leaderless { term: status.term }, now);
            replica.owner.leadership_changed();
        }
        if actions.contains(&RoleAction::StartTerm { term: status.term }) {
            let leading = self.term.insert(Box::pin(term::run_term(Arc::clone(replica), status.term)));
            // Poll once now: `run_term` must set the leadership, possibly paused, before the `set` below.
            leading.now_or_never();
            debug_assert_eq!(
                replica.leader_state.current(),
                after,
                "a term's first poll sets the leadership"
            );
        }
        replica.leader_state.set(after.clone(), now);
        debug_assert_eq!(
            self.term.is_some(),
            matches!(after, Leadership::Leader { .. }),
            "a term's work runs exactly while this replica leads"
        );
        if after != before {
            log_leadership(&after);
        }
        if actions.contains(&RoleAction::Register) {
            replica.owner.request_name_server_registration();
        }
        if is_deposed {
            // This replica's stalled log cannot determine the outcome of these puts.
            replica.append_state.in_flight.fail_all(now);
        } else {
            let is_leader = status.role == raft_log::Role::Leader;
            let cause = if is_leader { UnknownCause::CommitTimeout } else { UnknownCause::LeadershipLost };
            replica.append_state.in_flight.expire(now, cause);
        }
        replica.review(obstacles);
    }

    /// The leader of a later term, as long as this replica's own log is stalled and does not know it.
    fn newer_leader(&self, status: &raft_log::Status) -> Option<Leadership> {
        let mut newer = self.replica.succession.newer_leader.lock();
        if newer.as_ref().is_some_and(|(term, _)| *term <= status.term) {
            *newer = None;
        }
        let (term, leader) = newer.clone()?;
        Some(Leadership::Follower { term, leader: Some(leader) })
    }
}

fn log_leadership(leadership: &Leadership) {
    match leadership {
        Leadership::Leader { term } => tracing::info!(term, "became leader"),
        Leadership::Follower { term, leader } => {
            tracing::info!(term, leader = leader.as_deref().unwrap_or("not known yet"), "became follower");
        }
        Leadership::Leaderless { term } => tracing::info!(term, "no leader"),
        Leadership::Slave => {}
    }
}
