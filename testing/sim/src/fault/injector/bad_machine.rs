//! Faults of one machine's disk, clock or mount. None excuses a finding, because the other copies are intact.

use std::time::Duration;

use disk::Disk;
use tokio::time::{Instant, sleep};
use workloads::Rng;

use super::FaultInjector;
use crate::fault::kind::{Fault, FaultTarget};
use crate::fault::plan::{BOOTSTRAP_MS, Planned};
use crate::world::{BrokerGroup, ClusterShape, Machine, StoreDirectory};

/// The first fault number of this family, distinct from other families' numbers.
const FIRST_FAULT_NUMBER: u32 = 500;
/// Clock errors in seconds: never synchronised, set to local time, or wrong date.
const CLOCK_ERRORS_S: [i64; 3] = [90, 8 * 3_600, 4 * 86_400];
/// How often the other program takes the space that the broker has freed.
const REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// Draws three to seven faults that threaten the copies of messages.
pub fn draw_bad_machines(mut rng: Rng, shape: ClusterShape, time_ms: u64) -> Vec<Planned> {
    let mut kinds = vec![Fault::Unmounted(FaultTarget::Any), Fault::DamagedQueues];
    if shape.is_raft() {
        kinds.extend([Fault::Neighbour, Fault::WrongClock, Fault::DamagedLogs].repeat(2));
        kinds.extend([Fault::DamagedLogs, Fault::DamagedEnd, Fault::SegmentsRemoved]);
    }
    let numbers = FIRST_FAULT_NUMBER..FIRST_FAULT_NUMBER + rng.between(3, 7) as u32;
    let plan = |number| Planned {
        number,
        at_ms: rng.between(BOOTSTRAP_MS, time_ms),
        lasts_ms: rng.between(1_000, 20_000),
        fault: *rng.pick(&kinds).expect("there are faults"),
        seed: rng.next_u64(),
    };
    numbers.map(plan).collect()
}

impl FaultInjector {
    /// Simulates another program keeping a disk so full that a classic broker would delete early, then transfers
    /// leadership to that replica.
    pub(in crate::fault) async fn fill_disk_externally(
        &self,
        targets: &[u8],
        duration: Duration,
        rng: &mut Rng,
    ) {
        // Only finished segments can be deleted.
        self.fill_segments(1, rng).await;
        let (end, percent) = (Instant::now() + duration, rng.between(86, 100));
        while Instant::now() < end {
            self.on_machines(targets, |machine| {
                let used =
                    machine.disk().space(&BrokerGroup::FIRST.commit_log()).map_or(0, |space| space.used);
                machine.disk().set_capacity(Some(used * 100 / percent));
            });
            sleep(REFILL_INTERVAL).await;
        }
        self.on_machines(targets, |machine| machine.disk().set_capacity(None));
        sleep(Duration::from_millis(rng.below(5_000))).await;
        self.transfer_to(targets).await;
    }

    /// Boots a machine with a wrong clock, then transfers leadership to it or forces an election. The clock is later
    /// corrected, with or without a restart.
    pub(in crate::fault) async fn boot_with_wrong_clock(
        &self,
        targets: &[u8],
        duration: Duration,
        rng: &mut Rng,
    ) {
        self.fill_segments(1, rng).await;
        let sign = if rng.chance(60) { 1 } else { -1 };
        let error_ms = sign * 1_000 * *rng.pick(&CLOCK_ERRORS_S).expect("there are errors");
        self.on_machines(targets, |machine| {
            machine.kill();
            machine.runtime().set_wall_clock_forward(error_ms);
            machine.start();
        });
        tracing::info!(?targets, error_ms, "a clock is wrong");
        sleep(Duration::from_millis(rng.below(5_000))).await;
        if rng.chance(50) {
            self.transfer_to(targets).await;
        } else {
            let leader = self.cluster.lock().leader();
            self.on_machines(leader.as_slice(), |machine| machine.kill());
        }
        sleep(duration).await;
        self.on_machines(targets, |machine| {
            if rng.chance(50) {
                machine.kill();
            }
            machine.runtime().set_wall_clock_forward(-error_ms);
        });
    }

    /// Restarts a replica on its empty mount point, and later on its volume again.
    pub(in crate::fault) async fn start_without_volume(&self, targets: &[u8], duration: Duration) {
        let mut volumes = Vec::new();
        self.on_machines(targets, |machine| volumes.push(machine.unmount()));
        sleep(duration).await;
        self.on_machines(targets, |machine| {
            machine.swap_disk(volumes.remove(0));
            machine.disk().set_capacity(None);
        });
    }

    /// Restarts a broker that has messages while one of its two directories is not mounted.
    pub(in crate::fault) async fn start_unmounted(&self, targets: &[u8], duration: Duration, rng: &mut Rng) {
        let directory = if rng.chance(60) { StoreDirectory::CommitLog } else { StoreDirectory::Root };
        self.on_machines(targets, |machine| {
            if machine.broker().is_some_and(|broker| broker.store.applied() > 0) {
                machine.kill();
                machine.start_without(directory);
            }
        });
        sleep(duration).await;
        self.on_machines(targets, Machine::mount);
    }
}
