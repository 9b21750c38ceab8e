//! The settings of one test, all from the command line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use workloads::Rng;
use workloads::check::loss::Durability;
use workloads::view::Mode;
use workloads::workload::WorkloadKind;

use crate::cluster::Retention;
use crate::error::{Error, Result};
use crate::schedule::{FaultKind, FaultPlan, FaultTarget, FaultTiming};

/// Where results go: `jepsen/results` of the tree that this was built from.
pub fn results_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("results")
}

/// Which faults a test has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Nemesis {
    /// No faults.
    None,
    /// These faults, one at a time, in a cycle.
    Sequential(Vec<FaultKind>),
    /// Random overlapping faults, with quiet periods.
    Mix,
}

impl Nemesis {
    /// Reads `none`, `mix`, or names with commas between them.
    pub fn parse(text: &str) -> Result<Self> {
        match text {
            "none" => Ok(Self::None),
            "mix" => Ok(Self::Mix),
            names => {
                let kind = |name: &str| {
                    FaultKind::from_name(name.trim()).ok_or_else(|| {
                        Error::Usage(format!("there is no nemesis {name:?}; see `jepsen list`"))
                    })
                };
                names.split(',').map(kind).collect::<Result<Vec<_>>>().map(Self::Sequential)
            }
        }
    }

    /// The text that `parse` reads.
    pub fn name(&self) -> String {
        match self {
            Self::None => "none".to_owned(),
            Self::Mix => "mix".to_owned(),
            Self::Sequential(kinds) => kinds.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(","),
        }
    }

    /// The faults that may come.
    pub fn kinds(&self) -> Vec<FaultKind> {
        match self {
            Self::None => Vec::new(),
            Self::Sequential(kinds) => kinds.clone(),
            Self::Mix => FaultKind::mixable(),
        }
    }

    /// The schedule of a seed.
    pub fn plan(&self, time: Duration, seed: u64) -> FaultPlan {
        let timing = FaultTiming::for_duration(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        match self {
            Self::Mix => FaultPlan::mixed(&self.kinds(), timing, &Rng::new(seed)),
            Self::None | Self::Sequential(_) => FaultPlan::sequential(&self.kinds(), timing, &Rng::new(seed)),
        }
    }

    /// The names of the faults that must be injected for the test to pass.
    pub fn required(&self) -> Vec<String> {
        match self {
            Self::None | Self::Mix => Vec::new(),
            Self::Sequential(kinds) => kinds.iter().map(|kind| kind.name().to_owned()).collect(),
        }
    }
}

/// One test.
#[derive(Clone, Debug)]
pub struct TestSettings {
    /// The workload.
    pub workload: WorkloadKind,
    /// The faults.
    pub nemesis: Nemesis,
    /// The replication and flush mode.
    pub mode: Mode,
    /// Whether the servers have the settings, users and host names of a cluster from `mqadmin initCluster`.
    pub is_generated: bool,
    /// Length of the main phase.
    pub time: Duration,
    /// Operations a second.
    pub rate: u32,
    /// The seed.
    pub seed: u64,
    /// Bytes of a message body.
    pub body_bytes: usize,
    /// Queues of the topic.
    pub queues: u32,
    /// Where the servers' binaries are.
    pub binaries: PathBuf,
    /// The directory of the previous release's binaries, for upgrade and rollback faults.
    pub previous_binaries: PathBuf,
    /// Where results go.
    pub results: PathBuf,
    /// Loopback even where namespaces are possible.
    pub loopback: bool,
    /// A planted bug.
    pub plant: Option<String>,
}

/// The longest that ASYNC_FLUSH leaves bytes unsynced: `flushCommitLogThoroughInterval` plus a margin.
const FLUSH_WINDOW_MS: u64 = 10_500;

impl TestSettings {
    /// Rejects a mode or fault that is incompatible with `--generated`.
    pub fn check(&self) -> Result<()> {
        if self.is_generated && (self.mode != Mode::Raft || self.retention() != Retention::Never) {
            let (mode, nemesis) = (self.mode.name(), self.nemesis.name());
            return Err(Error::Usage(format!(
                "--generated needs the mode raft and faults that delete no segments, got {mode} and {nemesis}"
            )));
        }
        Ok(())
    }

    /// A name for directories.
    pub fn name(&self) -> String {
        let nemesis = self.nemesis.name();
        let nemesis: String =
            nemesis.chars().take(60).map(|letter| if letter == ',' { '+' } else { letter }).collect();
        let prefix = if self.is_generated { "generated-" } else { "" };
        format!("{prefix}{}-{}-{nemesis}", self.mode.name(), self.workload.name())
    }

    /// The command that repeats this test.
    pub fn command(&self) -> String {
        let plant = self.plant.as_ref().map_or(String::new(), |plant| format!(" --plant {plant}"));
        format!(
            "cargo run --release -p jepsen -- test --mode {} --workload {} --nemesis {} --time {} --rate {} --seed {}{}{}{plant}",
            self.mode.name(),
            self.workload.name(),
            self.nemesis.name(),
            self.time.as_secs(),
            self.rate,
            self.seed,
            if self.is_generated { " --generated" } else { "" },
            if self.loopback { " --loopback" } else { "" },
        )
    }

    /// The mode's durability guarantee under these faults, as in the README's table.
    pub fn durability(&self) -> Durability {
        let cuts_power = |matches_target: fn(FaultTarget) -> bool| {
            self.nemesis.kinds().iter().any(|kind| match kind {
                FaultKind::PowerCut(target) => matches_target(*target),
                _ => false,
            })
        };
        let may_lose = match self.mode {
            Mode::Raft | Mode::Bootstrapping | Mode::SingleSync => false,
            Mode::RaftAsync => {
                cuts_power(|target| matches!(target, FaultTarget::Majority | FaultTarget::All))
            }
            Mode::SingleAsync | Mode::AsyncMaster | Mode::SyncMaster => cuts_power(|_| true),
        };
        if may_lose { Durability::MayLoseTail { window_ms: FLUSH_WINDOW_MS } } else { Durability::NoLoss }
    }

    /// When old files are deleted in this run.
    pub fn retention(&self) -> Retention {
        match self.nemesis.kinds() {
            kinds if kinds.iter().any(|kind| matches!(kind, FaultKind::OnlyMajority { .. })) => {
                Retention::OnDiskPressure
            }
            kinds if kinds.contains(&FaultKind::RetentionLag) => Retention::Immediate,
            _ => Retention::Never,
        }
    }

    /// Whether brokers are upgraded or rolled back in this run.
    pub fn changes_release(&self) -> bool {
        self.nemesis.kinds().iter().any(|kind| matches!(kind, FaultKind::RollTo(_)))
    }

    /// The size of each store's own file system, if the faults need one.
    pub fn image_bytes(&self) -> Option<u64> {
        let needs_image = self.nemesis.kinds().iter().any(|kind| kind.needs_image());
        // Three times the log size leaves space for indexes, consume queues and preallocated files.
        needs_image.then_some((self.log_bytes_max() * 3 + (1 << 30)).next_multiple_of(1 << 20))
    }

    /// The largest size of the log.
    fn log_bytes_max(&self) -> u64 {
        u64::from(self.rate) * self.time.as_secs() * (self.body_bytes as u64 + 300)
    }

    /// Size of commit log files: small enough that a run rolls over several, large enough for the largest entry. With a slave, one file
    /// holds the whole run: an empty slave copies only its master's newest file, as in RocketMQ.
    pub fn segment_bytes(&self) -> u64 {
        match self.mode {
            Mode::AsyncMaster | Mode::SyncMaster => self.log_bytes_max().next_power_of_two().max(16 << 20),
            _ if self.retention() != Retention::Never => 8 << 20,
            _ => 16 << 20,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(mode: Mode, nemesis: &str) -> TestSettings {
        TestSettings {
            workload: WorkloadKind::Log,
            nemesis: Nemesis::parse(nemesis).unwrap(),
            mode,
            is_generated: false,
            time: Duration::from_secs(60),
            rate: 1_000,
            seed: 3,
            body_bytes: 256,
            queues: 4,
            binaries: PathBuf::new(),
            previous_binaries: PathBuf::new(),
            results: PathBuf::new(),
            loopback: false,
            plant: None,
        }
    }

    #[test]
    fn a_nemesis_round_trips_through_its_name() {
        for text in ["none", "mix", "kill-leader", "kill-leader,power-all"] {
            assert_eq!(Nemesis::parse(text).unwrap().name(), text);
        }
        assert!(Nemesis::parse("kill-leader,meteor").is_err());
    }

    #[test]
    fn durability_follows_the_table_of_modes() {
        assert_eq!(settings(Mode::Raft, "power-all").durability(), Durability::NoLoss);
        assert_eq!(settings(Mode::RaftAsync, "power-one").durability(), Durability::NoLoss);
        assert_ne!(settings(Mode::RaftAsync, "power-all").durability(), Durability::NoLoss);
        assert_eq!(settings(Mode::SingleAsync, "kill-all").durability(), Durability::NoLoss);
        assert_ne!(settings(Mode::SingleAsync, "power-one").durability(), Durability::NoLoss);
        assert_eq!(settings(Mode::SingleSync, "power-one").durability(), Durability::NoLoss);
    }

    #[test]
    fn generated_settings_exclude_other_modes_and_early_deletion() {
        let check = |mode, nemesis| TestSettings { is_generated: true, ..settings(mode, nemesis) }.check();
        assert!(check(Mode::Raft, "mix").is_ok());
        assert!(check(Mode::RaftAsync, "mix").is_err());
        assert!(check(Mode::Raft, "only-a-majority").is_err());
    }

    #[test]
    fn only_disk_faults_need_images() {
        assert!(settings(Mode::Raft, "kill-leader").image_bytes().is_none());
        assert!(settings(Mode::Raft, "kill-leader,power-one").image_bytes().is_some());
    }
}
