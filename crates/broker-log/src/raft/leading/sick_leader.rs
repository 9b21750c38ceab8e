//! A leader whose machine is unhealthy hands over to a replica whose machine is healthy (docs/adr/0030).
//!
//! Each replica examines its own machine, and says in its answers to greetings whether it can lead. So only a replica that is healthy
//! becomes the leader. If none is, the leader stays.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use config::FlushDiskType;
use raft_log::Role;
use tokio::sync::watch;

use super::disk_full::move_away;
use super::machine_health::{Ailment, MachineHealth, PERIOD, Sample};
use crate::Leadership;
use crate::raft::replica::RaftReplica;

/// How often the machine is examined while the replica gets neither requests nor entries.
const IDLE_PERIOD: Duration = Duration::from_millis(500);
/// How long a leader waits after a failed attempt.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// A replica that has lost the leadership learns within this time which other one has it.
const LEARNT_WITHIN: Duration = Duration::from_secs(2);
/// A sync that takes so long may never end.
const HANGS_AFTER: Duration = Duration::from_secs(5);

impl RaftReplica {
    /// How often this replica transferred the leadership, by reason.
    pub fn gave_away_for(&self) -> [(&'static str, u64); Ailment::ALL.len()] {
        Ailment::ALL
            .map(|ailment| (ailment.word(), self.gave_away.0[ailment as usize].load(Ordering::Relaxed)))
    }

    /// Waits until the disk holds up the log. Returns at once while it does.
    pub async fn until_held_up(&self) {
        // The sender lives as long as `self`.
        drop(self.is_held_up.subscribe().wait_for(|is_held_up| *is_held_up).await);
    }

    /// Whether this replica would serve and take messages as a leader, however unhealthy its machine is.
    pub(in crate::raft) fn can_serve(&self) -> bool {
        self.log.has_room() && self.can_serve_reads()
    }

    /// Whether this replica would serve consumers as a leader, which it can do on a full disk.
    pub(in crate::raft) fn can_serve_reads(&self) -> bool {
        self.missing_bytes() == 0 && self.log.could_lead_with_room() && !self.lacks_name() && !self.hangs()
    }

    /// Whether this replica would need all of its followers for a commit, because its own sync may never end.
    fn hangs(&self) -> bool {
        self.syncs_apart().is_zero() && self.log.sync_pace().runs_for >= HANGS_AFTER
    }

    /// Whether this replica is elected and will not begin to serve, while its heartbeats keep the others from voting. Any other leader
    /// first begins its term: a transfer would refuse the changes that it makes then.
    fn is_elected_in_vain(&self, ailment: Option<Ailment>) -> bool {
        let status = self.log.status().borrow().clone();
        let is_unfit = status.ready && matches!(ailment, Some(Ailment::IncompleteLog | Ailment::Refused));
        is_unfit || (status.role == Role::Leader && self.hangs())
    }

    fn sample(&self) -> Sample {
        // A disk that refuses messages has a transfer of its own, in `disk_full`.
        let is_short = self.is_short_alone.load(Ordering::Relaxed) && !self.store.is_disk_full();
        let in_group = if self.missing_bytes() > 0 {
            Some(Ailment::IncompleteLog)
        } else if self.lacks_name() {
            Some(Ailment::Refused)
        } else if self.clock.ahead_ms() != 0 {
            Some(Ailment::WrongClock)
        } else {
            is_short.then_some(Ailment::FullDisk)
        };
        let is_unreadable = self.segments.unreadable().is_some();
        let mut disk = self.log.sync_pace();
        disk.slow_for = disk.slow_for.max(self.held_up_for());
        Sample { now: self.runtime.now(), in_group, is_unreadable, disk }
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

/// Runs until it is dropped. A hand-over may hang with the disk, so the examinations go on beside it.
pub(in crate::raft) async fn keep_leading_where_machines_are_well(replica: Arc<RaftReplica>) {
    let (found, ailment) = watch::channel(None);
    tokio::join!(biased; examine(&replica, &found), hand_over(&replica, ailment));
}

/// Examines the machine, and says in `found` why this replica should not go on leading.
async fn examine(replica: &RaftReplica, found: &watch::Sender<Option<Ailment>>) {
    let mut health = MachineHealth::new(replica.runtime.now(), replica.syncs_apart());
    // Why this replica was last seen to lead on a machine that is unhealthy, and when.
    let mut led_with: Option<(Ailment, Instant)> = None;
    loop {
        let rest_until = replica.runtime.now() + IDLE_PERIOD;
        health.was_due(replica.state.activity.pause(PERIOD, rest_until).await);
        let sample = replica.sample();
        let finding = health.examine(sample);
        let is_held_up = sample.disk.slow_for.max(sample.disk.runs_for) >= PERIOD;
        replica.is_held_up.send_if_modified(|was| std::mem::replace(was, is_held_up) != is_held_up);
        if is_held_up
            || sample.is_unreadable
            || health.has_stalled()
            || (!finding.is_well && sample.in_group.is_none())
        {
            replica.state.activity.note();
        }
        replica.log.set_machine_well(finding.is_well);
        let leadership = replica.state.current();
        let leads = match leadership {
            Leadership::Leads { .. } => true,
            Leadership::Leaderless { .. } => replica.is_elected_in_vain(finding.ailment),
            Leadership::Follows { .. } | Leadership::Copies => false,
        };
        let ailment = finding.ailment.filter(|_| leads);
        found.send_if_modified(|last| std::mem::replace(last, ailment) != ailment);
        // A hand-over for a full disk is counted where it is made.
        let reason = finding.ailment.or(finding.suspected).filter(|_| leads && replica.log.has_room());
        if let Some(reason) = reason {
            led_with = Some((reason, sample.now));
        } else if let Some((reason, _)) =
            led_with.take_if(|_| matches!(leadership, Leadership::Follows { .. }))
        {
            replica.gave_away.count(reason);
            tracing::warn!(reason = reason.word(), "this machine is unhealthy; leadership transferred");
        } else {
            led_with.take_if(|(_, seen)| sample.now >= *seen + LEARNT_WITHIN);
        }
    }
}

/// Hands over whenever there is a reason.
async fn hand_over(replica: &RaftReplica, mut ailment: watch::Receiver<Option<Ailment>>) {
    while let Ok(Some(found)) = ailment.wait_for(Option::is_some).await.map(|found| *found) {
        let reason = found.word();
        tracing::warn!(reason, "this machine is unhealthy; transferring leadership");
        let mut is_logged = false;
        while *ailment.borrow() == Some(found) {
            match move_away(replica).await {
                Ok(Some(_)) => {}
                _ if std::mem::replace(&mut is_logged, true) => {}
                Ok(None) => tracing::warn!(reason, "no other replica can lead; remaining leader"),
                Err(error) => tracing::warn!(reason, %error, "leadership transfer has not succeeded yet"),
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }
}
