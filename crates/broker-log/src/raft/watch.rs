//! A replica's background tasks. The main one follows the log's status and acts on it: `role` decides, this file acts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use daemon::{Shutdown, Tasks};
use disk::{Bug, planted};

use super::appending::read_fence;
use super::clock::clock_comparison;
use super::comparison;
use super::identity::group_identity;
use super::leading::disk_full;
use super::leading::leader_state::LeaderState;
use super::leading::preferred_leader;
use super::leading::role::{self, Act};
use super::leading::sick_leader;
use super::members::answers;
use super::members::configured_peers;
use super::members::rejoining;
use super::replica::RaftReplica;
use super::retention;
use super::status::diagnosis;
use super::version::migrations;
use super::version::upgrade;
use crate::state::{Change, Stamp, TableId};
use crate::{BrokerLog, Leadership, LogError, LogOwner, UnknownCause};

/// How often the clock is checked: messages that have waited too long for their majority are answered.
const TICK: Duration = Duration::from_millis(100);
/// The same while the group has a leader and nothing happens. A new message is seen long before its deadline.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// How often the tables are saved, so that a restart has little to apply again.
const SAVE_PERIOD: Duration = Duration::from_secs(2);
/// Saving takes at most this fraction of the time (1/20): large tables are saved less often.
const SAVING_PART: u32 = 20;
/// A save that only waits for a busy disk may take a third of the time, beyond this pause: a restart applies the messages since the last
/// save again.
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(3);
const WAITING_PART: u32 = 3;
/// The bytes of tables that are encoded in a twentieth of a second.
const ENCODED_BYTES: f64 = 2e6;

/// Starts the tasks.
pub(super) fn start(tasks: &Tasks, replica: &Arc<RaftReplica>) {
    let watcher = Watcher { replica: Arc::clone(replica), must_repeat: Arc::default() };
    tasks.spawn("raft role", |shutdown| watcher.run(shutdown));
    let forming = Arc::clone(replica);
    tasks.until_stopped("raft form", async move { forming.form().await });
    tasks.until_stopped("raft members", configured_peers::take_in(Arc::clone(replica)));
    tasks.until_stopped("raft rejoining", rejoining::keep_taking_back(Arc::clone(replica)));
    tasks.until_stopped("raft version", upgrade::keep_version_served(Arc::clone(replica)));
    tasks.until_stopped("raft migration", migrations::settle_log_start(Arc::clone(replica)));
    tasks.until_stopped("raft proofs", super::members::peer_proofs::keep_reviewing(Arc::clone(replica)));
    tasks.until_stopped("raft identity", group_identity::keep_identified(Arc::clone(replica)));
    tasks.until_stopped("raft retention", retention::run_retention(Arc::clone(replica)));
    tasks.until_stopped("raft followers' room", retention::watch_followers(Arc::clone(replica)));
    tasks.until_stopped("raft reads", read_fence::confirm_reads(Arc::clone(replica)));
    tasks.until_stopped("raft clocks", clock_comparison::keep_comparing(Arc::clone(replica)));
    tasks.until_stopped("raft room", disk_full::keep_leading_where_there_is_room(Arc::clone(replica)));
    tasks.until_stopped(
        "raft machine",
        sick_leader::keep_leading_where_machines_are_well(Arc::clone(replica)),
    );
    tasks.until_stopped(
        "raft preferred leader",
        preferred_leader::keep_preferred_leading(Arc::clone(replica)),
    );
    tasks.until_stopped("raft diagnosis", diagnosis::keep_diagnosing(Arc::clone(replica)));
    answers::start(tasks, replica);
    comparison::start(tasks, replica);
    tasks.until_stopped("raft state", keep_saving(Arc::clone(replica)));
}

async fn keep_saving(replica: Arc<RaftReplica>) {
    let (mut due, mut saved_at) = (replica.runtime.now(), None);
    loop {
        replica.runtime.grid().sleep(SAVE_PERIOD).await;
        let (applier, began) = (Arc::clone(&replica.applier), replica.runtime.now());
        let is_due = due <= began && applier.integrity.is_sound();
        let position = replica.store.applied();
        if is_due && saved_at == Some(position) {
            continue;
        }
        let saved =
            replica.runtime.blocking(move || if is_due { applier.save() } else { applier.catch_up() }).await;
        saved_at = (is_due && saved.is_ok()).then_some(position);
        if let Err(error) = saved {
            tracing::error!(%error, "failed to save the tables; they can be rebuilt from the log");
        }
        if is_due {
            due = began + save_pause(replica.runtime.now() - began, replica.applier.saved_bytes());
        }
    }
}

/// The time from the beginning of one save to that of the next.
fn save_pause(took: Duration, table_bytes: usize) -> Duration {
    let for_tables = Duration::from_secs_f64(table_bytes as f64 / ENCODED_BYTES);
    (took * SAVING_PART).min(SAVE_PAUSE_MAX.max(took * WAITING_PART).max(for_tables))
}

/// Holds a new leader until the topics and groups exist that every broker has. Before that a client would learn that its topic
/// cannot be created. The last drop of these releases the leader, which then serves and appears in the route.
struct Ready {
    state: Arc<LeaderState>,
    owner: Arc<dyn LogOwner>,
    term: u64,
    was_refused: AtomicBool,
    must_repeat: Arc<AtomicBool>,
}

impl Ready {
    /// The log refuses changes while the leader's lease has expired. The lease can return in the same term, so no next leader would
    /// make these changes. The leader therefore stays on hold, and proposes them again.
    fn note_failure(&self, error: &LogError) {
        if matches!(error, LogError::NotLeader { .. }) {
            self.was_refused.store(true, Ordering::SeqCst);
        }
    }
}

impl Drop for Ready {
    fn drop(&mut self) {
        if *self.was_refused.get_mut() {
            let is_current = self.state.current() == (Leadership::Leads { term: self.term });
            self.must_repeat.fetch_or(is_current, Ordering::SeqCst);
            return;
        }
        self.state.release_in(self.term);
        self.owner.topics_changed();
    }
}

/// A term that begins.
struct TakingOver {
    /// Whether some topics or groups, or the group's first settings or its identity, were missing, or entries were lost. The changes are on their way
    /// through the log.
    is_incomplete: bool,
    /// Kept until the leader's state is set, or it could be released before.
    _ready: Arc<Ready>,
}

struct Watcher {
    replica: Arc<RaftReplica>,
    /// Whether the log has refused a change that the leader must make before it serves.
    must_repeat: Arc<AtomicBool>,
}

impl Watcher {
    async fn run(self, shutdown: Shutdown) {
        let mut status = self.replica.log.status();
        let mut integrity = self.replica.applier.integrity.subscribe();
        let mut held_up = self.replica.is_held_up.subscribe();
        let mut log_start = self.replica.log_start.changed.subscribe();
        let mut clock = self.replica.clock.is_compared.subscribe();
        let (mut outcast, mut lacked_lease, mut progress) = (None, false, None);
        let mut is_standby = false;
        loop {
            drop(integrity.borrow_and_update());
            let seen = status.borrow_and_update().clone();
            self.look(&seen);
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
            let is_waiting = *held_up.borrow_and_update() || !self.replica.in_flight.is_empty();
            let is_idle = !has_moved && !is_waiting && !lacks_lease && seen.leader.is_some();
            tokio::select! {
                biased;
                () = shutdown.requested() => return,
                changed = status.changed() => if changed.is_err() { return },
                _ = integrity.changed() => {}
                () = self.replica.addresses.announced.notified() => {}
                () = self.replica.name_servers.changed.notified() => {}
                _ = held_up.changed() => {}
                _ = log_start.changed() => {}
                _ = clock.changed() => {}
                () = self.replica.runtime.grid().sleep(if is_idle { IDLE_TICK } else { TICK }) => {}
            }
        }
    }

    fn look(&self, status: &raft_log::Status) {
        let replica = &self.replica;
        if planted(Bug::OldTermCommit) && status.role == raft_log::Role::Leader && !status.ready {
            replica.applier.take_for_committed(status.last_position);
        }
        let now = replica.runtime.now();
        replica.history.lock().note_positions(|| replica.positions(), now);
        if status.ready {
            replica.prepare_identity(status);
        }
        let is_refused = replica.is_refused(status);
        let address = status.leader.and_then(|leader| replica.addresses.of(leader));
        let before = replica.state.current();
        let elsewhere = self.led_elsewhere(status);
        let is_deposed = elsewhere.is_some();
        let after = elsewhere.unwrap_or_else(|| role::leadership(status, address));
        let has_version = replica.has_served_version();
        // In this order: a replica that has just become complete counts as diverged until its queues are rebuilt.
        let is_unfit = replica.missing_bytes() > 0 || !*replica.clock.is_compared.borrow();
        let after = role::unless_unfit(after, is_unfit || is_refused || !has_version);
        let after = role::with_standing(&before, after, replica.applier.integrity.status().standing);
        let acts = role::acts(&before, &after);
        replica.history.lock().note_leadership(&after, now, replica.runtime.unix_ms());
        if acts.is_empty() && !matches!(after, Leadership::Leaderless { .. }) {
            replica.answered.lock().note(status.applied_position, now);
        }
        if acts.contains(&Act::StepDown) {
            replica.state.set(Leadership::Leaderless { term: status.term }, now);
            replica.owner.leadership_changes();
        }
        let taking_over = acts.iter().find_map(|act| match act {
            Act::TakeOver { term } => Some(self.take_over(*term)),
            Act::StepDown | Act::Register => None,
        });
        let is_new = match &taking_over {
            Some(TakingOver { is_incomplete: true, .. }) => replica.state.set_held(after.clone(), now),
            Some(_) | None => replica.state.set(after.clone(), now),
        };
        if is_new {
            log_leadership(&after);
        }
        drop(taking_over);
        if let Leadership::Leads { term } = after {
            if replica.state.is_beginning()
                && replica.log.has_lease()
                && self.must_repeat.swap(false, Ordering::SeqCst)
            {
                drop(self.propose_missing(term));
            }
            replica.prepare_succession(term, ());
        }
        replica.forget_settled_loss(now);
        if acts.contains(&Act::Register) {
            replica.owner.topics_changed();
        }
        if is_deposed {
            // This replica's log cannot say what became of them.
            replica.in_flight.give_up(now);
        } else {
            let leads = status.role == raft_log::Role::Leader;
            let cause = if leads { UnknownCause::CommitTimeout } else { UnknownCause::LeadershipLost };
            replica.in_flight.expire(now, cause);
        }
    }

    /// The leader of a later term, as long as this replica's own log is held up and does not know it.
    fn led_elsewhere(&self, status: &raft_log::Status) -> Option<Leadership> {
        let mut elsewhere = self.replica.led_elsewhere.lock();
        if elsewhere.as_ref().is_some_and(|(term, _)| *term <= status.term) {
            *elsewhere = None;
        }
        let (term, leader) = elsewhere.clone()?;
        Some(Leadership::Follows { term, leader: Some(leader) })
    }

    fn take_over(&self, term: u64) -> TakingOver {
        let replica = &self.replica;
        replica.owner.leadership_changes();
        replica.owner.begins_to_lead(&replica.store, replica.first_unanswered());
        self.must_repeat.store(false, Ordering::SeqCst);
        self.propose_missing(term)
    }

    /// Proposes what is missing, without waiting for it.
    fn propose_missing(&self, term: u64) -> TakingOver {
        let replica = &self.replica;
        let (state, owner) = (Arc::clone(&replica.state), Arc::clone(&replica.owner));
        let must_repeat = Arc::clone(&self.must_repeat);
        let ready = Arc::new(Ready { state, owner, term, was_refused: AtomicBool::new(false), must_repeat });
        let is_successor = replica.prepare_succession(term, Arc::clone(&ready));
        let held = Arc::clone(&ready);
        let has_loss = replica.respond_to_loss(move |error| held.note_failure(error));
        let is_first = replica.addresses.is_empty();
        let identity = replica.group_identity();
        let is_new_identity = identity != replica.addresses.identity();
        self.propose(&[replica.announcement_of(identity)], is_new_identity.then(|| Arc::clone(&ready)));
        let term = i64::try_from(term).unwrap_or(i64::MAX);
        let stamp = Stamp { at_ms: replica.runtime.unix_ms(), term };
        let mut founding = replica.owner.founding_changes(stamp);
        if is_first {
            founding.extend(replica.owner.first_settings(replica.node_name()));
        }
        let is_incomplete = is_new_identity || !founding.is_empty();
        if !founding.is_empty() {
            self.propose(&founding, Some(Arc::clone(&ready)));
        }
        TakingOver { is_incomplete: is_incomplete || has_loss || is_successor, _ready: ready }
    }

    fn propose(&self, changes: &[Change], ready: Option<Arc<Ready>>) {
        let tables: Vec<TableId> = changes.iter().map(|change| change.table).collect();
        let done = Box::new(move |outcome: Result<(), LogError>| {
            if let Err(error) = outcome {
                tracing::warn!(?tables, %error, "failed to apply a change at the start of the term");
                if let Some(ready) = &ready {
                    ready.note_failure(&error);
                }
            }
            drop(ready);
        });
        self.replica.propose(changes, done);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_tables_are_saved_rarely_and_a_busy_disk_delays_the_next_save_little() {
        let pause_ms = |took_ms, bytes| save_pause(Duration::from_millis(took_ms), bytes).as_millis();
        assert_eq!(pause_ms(5, 10_000), 100);
        assert_eq!(pause_ms(800, 10_000), 3_000);
        assert_eq!(pause_ms(2_000, 10_000), 6_000);
        assert_eq!(pause_ms(2_000, 100_000_000), 40_000);
    }
}
