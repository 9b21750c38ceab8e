//! Finds what speaks against this replica as the leader, from which follow its rank and whether it serves (docs/adr/0030).

use std::sync::Arc;
use std::time::Duration;

use config::FlushDiskType;
use raft_log::Status;
use raft_rules::{EXAMINATION_PERIOD, MachineHealth, Obstacle, Rank, Symptoms, rank};

use crate::Leadership;
use crate::raft::integrity::Standing;
use crate::raft::replica::RaftReplica;

/// How often the machine is examined while the replica gets neither requests nor entries.
const IDLE_PERIOD: Duration = Duration::from_millis(500);
/// A replica that has lost the leadership learns within this time which other one has it.
const LEARNT_WITHIN: Duration = Duration::from_secs(2);
/// A sync that takes so long may never end.
const HANGS_AFTER: Duration = Duration::from_secs(5);

impl RaftReplica {
    /// How often this replica lost the leadership because of an obstacle, by reason.
    pub fn gave_away_for(&self) -> [(&'static str, u64); Obstacle::REASONS.len()] {
        let review = self.succession.review.lock();
        Obstacle::REASONS.map(|reason| (reason, review.gave_away.get(reason).copied().unwrap_or(0)))
    }

    /// Waits until the disk stalls the log. Returns at once while it does.
    pub async fn until_stalled(&self) {
        // The sender lives as long as `self`.
        drop(self.succession.is_stalled.subscribe().wait_for(|is_stalled| *is_stalled).await);
    }

    /// Whether the disk takes messages.
    pub(in crate::raft) fn has_room(&self) -> bool {
        !self.store.is_disk_full() && self.log.has_room()
    }

    /// The obstacles that the examination of the machine cannot see.
    pub(super) fn obstacles(&self, status: &Status) -> impl Iterator<Item = Obstacle> + Clone + use<> {
        let hangs = self.syncs_apart().is_zero() && self.log.sync_pace().runs_for >= HANGS_AFTER;
        // In this order: a replica that has just become complete counts as diverged until its queues are rebuilt.
        let is_incomplete = self.missing_bytes() > 0;
        let standing = self.applier.integrity.status().standing;
        // A leader that serves already continues until its state fails a comparison.
        let is_unchecked = standing == Standing::Unchecked
            && self.state.current() != Leadership::Leads { term: status.term };
        let obstacles = [
            (hangs, Obstacle::HangingDisk),
            (status.is_standby(self.number), Obstacle::Standby),
            (standing.differs(), Obstacle::Diverged),
            (is_incomplete, Obstacle::IncompleteLog),
            (self.lacks_name(), Obstacle::Refused),
            (!self.has_room(), Obstacle::FullDisk),
            (self.clock.ahead_ms() != 0, Obstacle::WrongClock),
            (self.retention.is_short_alone(), Obstacle::ShortOfSpace),
            (self.is_suspended(status), Obstacle::Suspended),
            (!self.has_served_version(), Obstacle::OldVersion),
            (!*self.clock.is_compared.borrow(), Obstacle::UncheckedClock),
            (is_unchecked, Obstacle::UncheckedState),
        ];
        obstacles.into_iter().filter_map(|(is_there, obstacle)| is_there.then_some(obstacle))
    }

    /// Tells the log the worst obstacle, and wakes the task that hands over. Returns the obstacle for which this replica should hand
    /// over now. A doubt about its machine keeps a replica from receiving the leadership, but does not take it away.
    pub(in crate::raft) fn review_obstacles(&self) -> Option<Obstacle> {
        let status = self.log.status().borrow().clone();
        self.review(self.obstacles(&status))
    }

    /// [`Self::review_obstacles`] for a caller that has just found them.
    pub(super) fn review(&self, obstacles: impl Iterator<Item = Obstacle>) -> Option<Obstacle> {
        let in_group = obstacles.filter(|obstacle| obstacle.lowers_rank()).min();
        let leadership = self.state.current();
        let is_ready = self.log.status().borrow().ready;
        let is_elected = self.elected_term().is_some();
        let now = self.runtime.now();
        let mut review = self.succession.review.lock();
        let with = |of_machine: Option<Obstacle>| in_group.into_iter().chain(of_machine).min();
        self.log.set_obstacle(with(review.finding.doubt));
        let obstacle = with(review.finding.obstacle);
        let leads = match leadership {
            Leadership::Leads { .. } => true,
            // A replica first begins its term, unless it cannot. Only its first entry brings the log of a successor up to date.
            Leadership::Leaderless { .. } if is_ready => rank(obstacle, false) == Rank::Unfit,
            Leadership::Leaderless { .. } => is_elected && obstacle == Some(Obstacle::HangingDisk),
            Leadership::Follows { .. } | Leadership::Copies => false,
        };
        let cause = obstacle.filter(|_| leads);
        if std::mem::replace(&mut review.cause, cause) != cause {
            self.succession.wanted.notify_one();
        }
        let suspected = review.finding.is_disk_suspect.then_some(Obstacle::SlowDisk);
        if let Some(obstacle) = obstacle.or(suspected).filter(|_| leads) {
            review.led_with = Some((obstacle, now));
        } else if let Some((obstacle, _)) =
            review.led_with.take_if(|_| matches!(leadership, Leadership::Follows { .. }))
        {
            obstacle
                .reason()
                .into_iter()
                .for_each(|reason| *review.gave_away.entry(reason).or_default() += 1);
            tracing::warn!(
                reason = obstacle.reason(),
                "this machine is unhealthy: {obstacle}; leadership transferred"
            );
        } else {
            review.led_with.take_if(|(_, seen)| now >= *seen + LEARNT_WITHIN);
        }
        cause
    }

    /// With ASYNC_FLUSH each replica syncs by a clock of its own.
    fn syncs_apart(&self) -> Duration {
        let store = &self.config.get().store;
        match store.flush_disk_type {
            FlushDiskType::SyncFlush => Duration::ZERO,
            FlushDiskType::AsyncFlush => store.flush_interval.duration(),
        }
    }
}

/// Examines the machine, until it is dropped.
pub(in crate::raft) async fn keep_examining(replica: Arc<RaftReplica>) {
    let mut health = MachineHealth::new(replica.runtime.now(), replica.syncs_apart());
    loop {
        let rest_until = replica.runtime.now() + IDLE_PERIOD;
        health.was_due(replica.state.activity.pause(EXAMINATION_PERIOD, rest_until).await);
        let disk = replica.log.sync_pace();
        let symptoms = Symptoms {
            is_unreadable: replica.segments.unreadable().is_some(),
            sync_runs_for: disk.runs_for,
            slow_for: disk.slow_for.max(replica.stalled_for()),
        };
        let finding = health.examine(symptoms, replica.runtime.now());
        let is_stalled = symptoms.slow_for.max(disk.runs_for) >= EXAMINATION_PERIOD;
        replica
            .succession
            .is_stalled
            .send_if_modified(|was| std::mem::replace(was, is_stalled) != is_stalled);
        if is_stalled || symptoms.is_unreadable || health.has_stalled() || finding.doubt.is_some() {
            replica.state.activity.note();
        }
        replica.succession.review.lock().finding = finding;
        replica.review_obstacles();
    }
}
