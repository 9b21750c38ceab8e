//! The start, end and effect of each fault of a run.
//!
//! Invariant: a fault that [`EFFECTS`] does not list excuses nothing.

use std::collections::BTreeMap;

use crate::history::{FaultPhase, FaultRecord};
use crate::view::Member;

/// What a fault does, as far as the guarantees distinguish it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultEffect {
    /// A broker's process ends without a shutdown.
    Crash,
    /// A crash in which the disk also loses unsynced data.
    PowerCut,
    /// A broker shuts down.
    Stop,
    /// A leadership transfer is requested.
    Transfer,
    /// Links lose packets or connections.
    Cut,
    /// A process is paused, or its links are slow.
    Lag,
    /// A disk is slow, or hangs.
    SlowDisk,
    /// A disk is full.
    FullDisk,
    /// A wall clock jumps or drifts.
    Clock,
}

/// The fault names for each effect: first the simulator's, without their targets, then those of `jepsen`. `*` matches
/// any suffix.
const EFFECTS: [(FaultEffect, &str); 9] = [
    (
        FaultEffect::Crash,
        "Kill KillMidway KillInStop KillInStart FailedSync Unreadable FlippedBit DamagedLogs DamagedQueues \
         SegmentsRemoved WrongClock Unmounted QueueFilesLost StaleTables SnapshotFromReplay OtherKeys Replace \
         Emptied VolumeMissing LeftBehind Found kill-* fsync-eio-* wipe-follower unmount-follower \
         bitflip-follower truncate-follower stale-follower unreadable-follower replace-replica retention-lag \
         found-group take-over two-take-overs",
    ),
    (FaultEffect::PowerCut, "PowerCut ElectorsPowerCut DamagedEnd power-* only-a-majority"),
    (FaultEffect::Stop, "Stop stop-* rolling-*"),
    (FaultEffect::Transfer, "Transfer move-site"),
    (
        FaultEffect::Cut,
        "Partition LeaderAlone OneWay LeaderHalfDeaf LeaderElected partition-* lossy-links reset-storm half-open",
    ),
    (
        FaultEffect::Lag,
        "Pause Swapping HangingLeader SlowLinks SlowMachine pause-* slow-links slow-leader thin-links",
    ),
    (FaultEffect::SlowDisk, "SlowDisk SlowSyncs Overload HangingDisk fsync-slow-*"),
    (FaultEffect::FullDisk, "FullDisk Neighbour disk-full-*"),
    (FaultEffect::Clock, FaultRecord::CLOCK_JUMP),
];

/// One fault, in microseconds since the run began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FaultSpan {
    pub(super) nemesis: String,
    pub(super) effect: Option<FaultEffect>,
    pub(super) nodes: Vec<Member>,
    pub(super) from: u64,
    /// `u64::MAX` if the fault was never healed.
    pub(super) to: u64,
}

impl FaultSpan {
    /// Whether it lasted at some time between these two.
    pub(super) fn overlaps(&self, from: u64, to: u64) -> bool {
        self.from <= to && from <= self.to
    }
}

/// The faults that were injected, in the order of their ids.
pub(super) fn spans(faults: &[(u64, FaultRecord)]) -> Vec<FaultSpan> {
    let mut spans: BTreeMap<u32, FaultSpan> = BTreeMap::new();
    for (at, FaultRecord { id, nemesis, phase, nodes, .. }) in faults.iter().cloned() {
        match phase {
            FaultPhase::Installed | FaultPhase::Indeterminate => {
                spans.insert(
                    id,
                    FaultSpan { effect: effect(&nemesis), nemesis, nodes, from: at, to: u64::MAX },
                );
            }
            FaultPhase::Healed => _ = spans.entry(id).and_modify(|span| span.to = at),
            FaultPhase::Skipped => {}
        }
    }
    spans.into_values().collect()
}

fn effect(nemesis: &str) -> Option<FaultEffect> {
    let (kind, target) = nemesis.split_once('(').unwrap_or((nemesis, ""));
    let matches_kind =
        |name: &str| name.strip_suffix('*').map_or(name == kind, |prefix| kind.starts_with(prefix));
    let (effect, _) = EFFECTS.iter().find(|(_, names)| names.split(' ').any(matches_kind))?;
    (target != "NameServer)").then_some(*effect)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_faults_of_brokers_have_an_effect() {
        assert_eq!(["Kill(Any)", "kill-follower", "Found"].map(effect), [Some(FaultEffect::Crash); 3]);
        assert_eq!(["Kill(NameServer)", "KillSoftly", "Reconfigure(All)", ""].map(effect), [None; 4]);
    }

    #[test]
    fn a_skipped_fault_has_no_span() {
        let record = |phase| {
            (1, FaultRecord { id: 1, nemesis: "kill-all".into(), phase, nodes: vec![], what: String::new() })
        };
        assert_eq!(spans(&[FaultPhase::Skipped, FaultPhase::Healed].map(record)), []);
    }
}
