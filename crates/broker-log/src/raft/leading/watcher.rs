//! The task that follows the log's status and acts on it: `role` decides, this file acts.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use daemon::Shutdown;
use disk::{Bug, planted};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use raft_rules::Obstacle;

use super::role::{self, Act};
use super::term;
use crate::raft::replica::RaftReplica;
use crate::{Leadership, UnknownCause};

/// How often the clock is checked: messages that have waited too long for their majority are answered.
const TICK: Duration = Duration::from_millis(100);
/// The same while the group has a leader and nothing happens. A new message is seen long before its deadline.
const IDLE_TICK: Duration = Duration::from_secs(1);

/// Runs until the shutdown.
pub(in crate::raft) async fn follow_role(replica: Arc<RaftReplica>, shutdown: Shutdown) {
    Watcher { replica, term: None }.run(shutdown).await;
}

struct Watcher {
    replica: Arc<RaftReplica>,
    /// The work of this replica's term, while it leads.
    term: Option<BoxFuture<'static, Infallible>>,
}

impl Watcher {
    async fn run(mut self, shutdown: Shutdown) {
        let mut status = self.replica.log.status();
        let mut integrity = self.replica.applier.integrity.subscribe();
        let mut stalled = self.replica.succession.is_stalled.subscribe();
        let mut log_start = self.replica.log_start.changed.subscribe();
        let mut clock = self.replica.clock.is_compared.subscribe();
        let (mut outcast, mut lacked_lease, mut progress) = (None, false, None);
        let mut is_standby = false;
        loop {
            drop(integrity.borrow_and_update());
            let seen = status.borrow_and_update().clone();
            self.look(&seen);
            self.replica.forget_settled_loss().await;
            if seen.outcast != outcast {
                outcast = seen.outcast;
                // A retired replica leaves the routes.
                self.replica.owner.topics_changed();
            }
            if seen.is_standby(self.replica.number) != is_standby {
                is_standby = !is_standby;
                tracing::info!("this replica is {} standby", if is_standby { "a" } else { "no longer a" });
                self.replica.owner.topics_changed();
            }
            let lacks_lease = seen.ready && !self.replica.log.has_lease();
            match (std::mem::replace(&mut lacked_lease, lacks_lease), lacks_lease) {
                (false, true) => tracing::warn!(
                    term = seen.term,
                    "leader lease expired: no majority answers; requests wait"
                ),
                (true, false) if seen.ready => tracing::info!(term = seen.term, "leader lease renewed"),
                _ => {}
            }
            let has_moved = progress.replace((seen.term, seen.last, seen.applied)) != progress;
            if has_moved {
                self.replica.state.activity.note();
            }
            let is_waiting = *stalled.borrow_and_update() || !self.replica.appends.in_flight.is_empty();
            let is_idle = !has_moved && !is_waiting && !lacks_lease && seen.leader.is_some();
            tokio::select! {
                biased;
                () = shutdown.requested() => return,
                Some(never) = OptionFuture::from(self.term.as_mut()) => match never {},
                changed = status.changed() => if changed.is_err() { return },
                _ = integrity.changed() => {}
                () = self.replica.addresses.announced.notified() => {}
                () = self.replica.naming.until_answer_changes() => {}
                _ = stalled.changed() => {}
                _ = log_start.changed() => {}
                _ = clock.changed() => {}
                () = self.replica.runtime.grid().sleep(if is_idle { IDLE_TICK } else { TICK }) => {}
            }
        }
    }

    fn look(&mut self, status: &raft_log::Status) {
        let replica = &Arc::clone(&self.replica);
        if planted(Bug::OldTermCommit) && status.role == raft_log::Role::Leader && !status.ready {
            replica.applier.take_for_committed(status.last_position);
        }
        let now = replica.runtime.now();
        replica.record.note_positions(|| replica.positions(), now);
        if status.ready {
            replica.prepare_identity(status);
        }
        replica.review_name_servers();
        let address = status.leader.and_then(|leader| replica.addresses.of(leader));
        let before = replica.state.current();
        let elsewhere = self.led_elsewhere(status);
        let is_deposed = elsewhere.is_some();
        let obstacles = replica.obstacles(status);
        let may_serve = !obstacles.clone().any(Obstacle::stops_service);
        let after = elsewhere.unwrap_or_else(|| role::leadership(status, may_serve, address));
        let acts = role::acts(&before, &after);
        replica.record.note_leadership(&after, replica.log.last_transfer(), now, replica.runtime.unix_ms());
        if acts.is_empty() && !matches!(after, Leadership::Leaderless { .. }) {
            replica.appends.note_committed(status.applied_position, now);
        }
        if acts.contains(&Act::StepDown) {
            self.term = None;
            replica.state.set(Leadership::Leaderless { term: status.term }, now);
            replica.owner.leadership_changes();
        }
        if acts.contains(&Act::BeginLeading { term: status.term }) {
            let leading = self.term.insert(Box::pin(term::lead(Arc::clone(replica), status.term)));
            leading.now_or_never();
        }
        replica.state.set(after.clone(), now);
        if after != before {
            log_leadership(&after);
        }
        if acts.contains(&Act::Register) {
            replica.owner.topics_changed();
        }
        if is_deposed {
            // This replica's log cannot say what became of them.
            replica.appends.in_flight.give_up(now);
        } else {
            let leads = status.role == raft_log::Role::Leader;
            let cause = if leads { UnknownCause::CommitTimeout } else { UnknownCause::LeadershipLost };
            replica.appends.in_flight.expire(now, cause);
        }
        replica.review(obstacles);
    }

    /// The leader of a later term, as long as this replica's own log is stalled and does not know it.
    fn led_elsewhere(&self, status: &raft_log::Status) -> Option<Leadership> {
        let mut elsewhere = self.replica.succession.led_elsewhere.lock();
        if elsewhere.as_ref().is_some_and(|(term, _)| *term <= status.term) {
            *elsewhere = None;
        }
        let (term, leader) = elsewhere.clone()?;
        Some(Leadership::Follows { term, leader: Some(leader) })
    }
}

/// Logs the leadership in plain words, for operators.
fn log_leadership(leadership: &Leadership) {
    match leadership {
        Leadership::Leads { term } => tracing::info!(term, "became leader"),
        Leadership::Follows { term, leader } => {
            tracing::info!(term, leader = leader.as_deref().unwrap_or("unknown yet"), "became follower");
        }
        Leadership::Leaderless { term } => tracing::info!(term, "no leader"),
        Leadership::Copies => {}
    }
}
