//! Finds the [`LeaderObstacle`]s of this replica, such as a full disk. They determine its rank as a leader, and whether it serves
//! (docs/design/replication.md#who-should-lead).

use std::sync::Arc;
use std::time::Duration;

use config::FlushDiskType;
use raft_log::Status;
use raft_rules::{HEALTH_CHECK_INTERVAL, HealthSample, LeaderObstacle, LeaderRank, MachineHealth, rank};

use crate::Leadership;
use crate::raft::RaftReplica;
use crate::raft::integrity::IntegrityState;

/// The health check interval while there are neither requests nor entries.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A deposed leader learns of its successor within this time.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const SYNC_HANG_TIMEOUT: Duration = Duration::from_secs(5);

impl RaftReplica {
    /// How often this replica lost the leadership because of an obstacle, by reason.
    pub fn health_transfers_by_reason(&self) -> [(&'static str, u64); LeaderObstacle::REASON_LABELS.len()] {
        let review = self.succession.review.lock();
        LeaderObstacle::REASON_LABELS
            .map(|reason| (reason, review.health_transfers_by_reason.get(reason).copied().unwrap_or(0)))
    }

    /// Waits until the disk stalls the log. Returns at once while it does.
    pub async fn wait_until_stalled(&self) {
        // The sender lives as long as `self`.
        drop(self.succession.is_stalled.subscribe().wait_for(|is_stalled| *is_stalled).await);
    }

    /// Whether the disk accepts messages.
    pub(in crate::raft) fn has_space(&self) -> bool {
        !self.store.is_disk_full() && self.log.has_space()
    }

    /// The obstacles besides those of the machine, which `run_health_check` finds.
    pub(super) fn obstacles(&self, status: &Status) -> impl Iterator<Item = LeaderObstacle> + Clone + use<> {
        let is_hanging =
            self.sync_interval().is_zero() && self.log.recent_sync_latency().current >= SYNC_HANG_TIMEOUT;
        // Read in this order: a replica that has just backfilled the start of its log counts as diverged until its queues
        // are rebuilt.
        let is_incomplete = self.missing_bytes() > 0;
        let state = self.applier.integrity.status().state;
        // A leader that already serves continues until it fails a comparison of digests with the other replicas.
        let is_unchecked = state == IntegrityState::Unchecked
            && self.leader_state.current() != Leadership::Leader { term: status.term };
        let obstacles = [
            (is_hanging, LeaderObstacle::HangingDisk),
            (status.is_standby(self.node_id), LeaderObstacle::Standby),
            (state.differs(), LeaderObstacle::Diverged),
            (is_incomplete, LeaderObstacle::IncompleteLog),
            (self.is_rejected_by_name_server(), LeaderObstacle::BrokerNameTaken),
            (!self.has_space(), LeaderObstacle::FullDisk),
            (self.clock.ahead_ms() != 0, LeaderObstacle::WrongClock),
            (self.retention.is_low_on_space_alone(), LeaderObstacle::ShortOfSpace),
            (self.is_suspended_by_name_server(status), LeaderObstacle::NameServerObjects),
            (!self.has_supported_group_version(), LeaderObstacle::OldVersion),
            (!*self.clock.is_compared.borrow(), LeaderObstacle::UncheckedClock),
            (is_unchecked, LeaderObstacle::UncheckedState),
        ];
        obstacles.into_iter().filter_map(|(is_present, obstacle)| is_present.then_some(obstacle))
    }

    /// Reports the worst obstacle to the log, and wakes `auto_transfer`. Returns the obstacle for which this replica
    /// should transfer leadership now. A `successor_obstacle` (by stricter thresholds) only keeps it from being chosen.
    pub(in crate::raft) fn refresh_leader_obstacles(&self) -> Option<LeaderObstacle> {
        let status = self.log.status().borrow().clone();
        self.review(self.obstacles(&status))
    }

    /// Like [`Self::refresh_leader_obstacles`], with the obstacles already computed.
    pub(super) fn review(&self, obstacles: impl Iterator<Item = LeaderObstacle>) -> Option<LeaderObstacle> {
        let group_obstacle = obstacles.filter(|obstacle| obstacle.lowers_rank()).min();
        let leadership = self.leader_state.current();
        let is_ready = self.log.status().borrow().ready;
        let is_elected = self.elected_term().is_some();
        let now = self.runtime.now();
        let mut review = self.succession.review.lock();
        let worst_with = |machine_obstacle: Option<LeaderObstacle>| {
            group_obstacle.into_iter().chain(machine_obstacle).min()
        };
        self.log.set_obstacle(worst_with(review.assessment.successor_obstacle));
        let obstacle = worst_with(review.assessment.obstacle);
        let is_leader = match leadership {
            Leadership::Leader { .. } => true,
            // Start the term first, if possible: only its first entry brings a successor's log up to date.
            Leadership::Leaderless { .. } if is_ready => {
                rank(obstacle, /* is_preferred */ false) == LeaderRank::Unfit
            }
            Leadership::Leaderless { .. } => is_elected && obstacle == Some(LeaderObstacle::HangingDisk),
            Leadership::Follower { .. } | Leadership::Slave => false,
        };
        let cause = obstacle.filter(|_| is_leader);
        if std::mem::replace(&mut review.cause, cause) != cause {
            self.succession.transfer_requested.notify_one();
        }
        let suspected = review.assessment.is_disk_suspect.then_some(LeaderObstacle::SlowDisk);
        if let Some(obstacle) = obstacle.or(suspected).filter(|_| is_leader) {
            review.last_obstacle_as_leader = Some((obstacle, now));
        } else if let Some((obstacle, _)) =
            review.last_obstacle_as_leader.take_if(|_| matches!(leadership, Leadership::Follower { .. }))
        {
            obstacle
                .reason()
                .into_iter()
                .for_each(|reason| *review.health_transfers_by_reason.entry(reason).or_default() += 1);
            tracing::warn!(
                reason = obstacle.reason(),
                "this machine is unhealthy: {obstacle}; leadership transferred"
            );
        } else {
            review.last_obstacle_as_leader.take_if(|(_, seen)| now >= *seen + NEW_LEADER_TIMEOUT);
        }
        cause
    }

    /// The sync period with ASYNC_FLUSH; zero with SYNC_FLUSH.
    fn sync_interval(&self) -> Duration {
        let store = &self.config.get().store;
        match store.flush_disk_type {
            FlushDiskType::SyncFlush => Duration::ZERO,
            FlushDiskType::AsyncFlush => store.flush_interval.duration(),
        }
    }
}

pub(in crate::raft) async fn run_health_check(replica: Arc<RaftReplica>) {
    let mut health = MachineHealth::new(replica.runtime.now(), replica.sync_interval());
    loop {
        let idle_until = replica.runtime.now() + IDLE_CHECK_INTERVAL;
        health.set_next_check(replica.leader_state.activity.pause(HEALTH_CHECK_INTERVAL, idle_until).await);
        let disk = replica.log.recent_sync_latency();
        let symptoms = HealthSample {
            is_unreadable: replica.segments.unreadable_position().is_some(),
            current_sync_time: disk.current,
            slow_sync_time: disk.slow_streak.max(replica.stall_duration()),
        };
        let assessment = health.check(symptoms, replica.runtime.now());
        let is_stalled = symptoms.slow_sync_time.max(disk.current) >= HEALTH_CHECK_INTERVAL;
        replica
            .succession
            .is_stalled
            .send_if_modified(|was| std::mem::replace(was, is_stalled) != is_stalled);
        if is_stalled
            || symptoms.is_unreadable
            || health.has_stalled()
            || assessment.successor_obstacle.is_some()
        {
            replica.leader_state.activity.signal();
        }
        replica.succession.review.lock().assessment = assessment;
        replica.refresh_leader_obstacles();
    }
}
