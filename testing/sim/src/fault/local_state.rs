//! Faults of what a broker keeps beside its log: queue files, saved tables, and its own keys. None of them takes anything from a log, so
//! none excuses a finding.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, read_whole, replace_file};
use workloads::Dice;
use workloads::history::Ended;
use workloads::view::Member;
use workloads::workload::Wire;

use super::kind::{Fault, Target};
use super::plan::{FOUNDING_MS, Planned};
use super::strike::Injector;
use crate::world::{Group, Machine, Shape};

/// The number of the first of these faults in a run; the others have lower ones.
const FIRST_NUMBER: u32 = 300;
/// Longer than the pause between two saves of the tables.
const SAVED: Duration = Duration::from_secs(3);
/// The lowest value of `topicsMax` and `groupsMax`, and their default.
const LIMITS: (u32, u32) = (100, 100_000);

/// Up to three of these faults. `expires` says whether the run may delete old messages.
pub fn draw_local(mut dice: Dice, shape: Shape, expires: bool, time_ms: u64) -> Vec<Planned> {
    let mut kinds = vec![Fault::QueueFilesLost(Target::Any), Fault::QueueFilesLost(Target::Leader)];
    if shape.is_raft() {
        kinds.extend([Fault::StaleTables, Fault::OtherKeys]);
    }
    if shape.is_raft() && expires {
        // Few runs delete messages, and only those install snapshots.
        kinds.extend([Fault::SnapshotFromReplay; 3]);
    }
    let numbers = FIRST_NUMBER..FIRST_NUMBER + dice.below(4) as u32;
    let plan = |number| Planned {
        number,
        at_ms: dice.between(FOUNDING_MS, time_ms),
        lasts_ms: dice.between(1, 3_000),
        fault: *dice.pick(&kinds).expect("there are faults"),
        seed: dice.roll(),
    };
    numbers.map(plan).collect()
}

impl Injector {
    /// Kills brokers and removes `consumequeue`, the key index, `light` or `tiered`, or a directory or a file in one of them.
    pub(super) fn lose_queue_files(&self, targets: &[u8], dice: &mut Dice) {
        self.on(targets, |machine| {
            machine.take_down();
            let mut path = in_store(if dice.chance(15) { "keyindex" } else { "consumequeue" });
            if machine.disk().exists(&in_store("light")) && dice.chance(70) {
                path = in_store("light");
            }
            if machine.disk().exists(&in_store("tiered")) && dice.chance(50) {
                path = in_store("tiered");
            }
            for _ in 0..dice.below(4) {
                let entries = machine.disk().list(&path).unwrap_or_default();
                path.extend(dice.pick(&entries).map(|entry| &entry.name));
            }
            let removed = machine.disk().remove_dir_all(&path);
            tracing::info!(machine = machine.number(), path = %path.display(), ?removed, "queue files were removed");
        });
    }

    /// Kills a replica after `meanwhile`, and gives it the tables that it had saved before: a damaged `raftState` has this effect, too.
    pub(super) async fn set_tables_back(&self, targets: &[u8], meanwhile: impl Future<Output = ()>) {
        let (path, mut saved) = (in_store("raftState"), None);
        // The machine may get another disk meanwhile, whose store these tables do not belong to.
        self.on(targets, |machine| {
            saved = read_whole(machine.disk(), &path)
                .ok()
                .flatten()
                .map(|tables| (machine.disk().clone(), tables));
        });
        meanwhile.await;
        tokio::time::sleep(SAVED).await;
        self.on(targets, |machine| {
            machine.take_down();
            let written = saved.as_ref().map(|(disk, tables)| replace_file(disk, &path, tables));
            tracing::info!(machine = machine.number(), ?written, "the tables were set back");
        });
    }

    /// A follower applies the end of a segment again after a start, takes over as leader, and sends the snapshot that it took there
    /// to another follower, which was away.
    pub(super) async fn snapshot_from_replay(&self, targets: &[u8], dice: &mut Dice) {
        let leader = self.cluster.lock().leader();
        let followers: Vec<u8> = targets.iter().copied().filter(|number| Some(*number) != leader).collect();
        let [replaying, away, ..] = followers[..] else { return };
        self.on(&[away], Machine::take_down);
        self.set_tables_back(&[replaying], self.fill_segments(1, dice)).await;
        self.on(&[replaying], Machine::start);
        tokio::time::sleep(SAVED).await;
        let log = {
            let cluster = self.cluster.lock();
            cluster.leader().and_then(|leader| cluster.machine(leader).broker()?.raft_log())
        };
        if let Some(log) = log {
            let outcome = log.transfer_leader(u64::from(replaying), SAVED).await;
            tracing::info!(to = replaying, ?outcome, "the lead was handed over");
        }
        self.purge(&[replaying]).await;
    }

    /// Restarts a follower with low limits, and creates more topics or groups than these allow. Its other new keys stay.
    pub(super) async fn run_with_other_keys(&self, targets: &[u8], dice: &mut Dice) {
        let restart_with = |limit: u32| {
            self.on(targets, |machine| {
                machine.kill();
                for key in ["topicsMax", "groupsMax"] {
                    machine.configure(key, &limit.to_string());
                }
            });
        };
        self.on(targets, |machine| {
            machine.configure("mappedFileSizeConsumeQueue", &(20 * dice.between(10, 200)).to_string());
            machine.configure("flushConsumeQueuesPerCheckpoint", &dice.between(1, 8).to_string());
        });
        restart_with(LIMITS.0);
        let (wire, are_topics) = (Wire::new(Arc::clone(&self.view)), dice.chance(50));
        for name in (0..LIMITS.0).map(|number| format!("Many{number}")) {
            let Some(leader) = self.cluster.lock().leader().map(|leader| Member::from(leader - 1)) else {
                break;
            };
            let made = if are_topics {
                wire.set_topic(leader, &name, 1).await
            } else {
                wire.make_group(leader, &name).await
            };
            if !matches!(made, Ended::Ok(_)) {
                break;
            }
        }
        tokio::time::sleep(2 * SAVED).await;
        restart_with(LIMITS.1);
    }
}

fn in_store(name: &str) -> PathBuf {
    Path::new(&Group::FIRST.root()).join(name)
}
