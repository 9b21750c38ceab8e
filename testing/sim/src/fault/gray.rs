//! Gray failures: every process runs and every link between the replicas' logs works, and the group is still in trouble.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use workloads::Dice;
use workloads::view::Member;
use workloads::workload::Wire;

use super::kind::Fault;
use super::operator::FIRST_TOPIC;
use super::plan::{FOUNDING_MS, Planned};
use super::strike::Injector;
use crate::world::{ELECTION_MAX, Group};

/// The number of the first of these faults in a run.
const FIRST_NUMBER: u32 = 600;
/// The number and the size of the messages of a flood: six times what a leader has in flight.
const FLOOD: (u64, usize) = (64, 400_000);

/// Up to three gray failures of a Raft group. `may_flood` allows the one that fills several segments.
pub fn draw_gray(mut dice: Dice, may_flood: bool, time_ms: u64) -> Vec<Planned> {
    let mut kinds = [Fault::SlowSyncs, Fault::HangingLeader].repeat(2);
    kinds.extend(may_flood.then_some(Fault::Overload));
    let numbers = FIRST_NUMBER..FIRST_NUMBER + dice.below(4) as u32;
    let plan = |number| Planned {
        number,
        at_ms: dice.between(FOUNDING_MS, time_ms),
        lasts_ms: dice.between(3_000, 30_000),
        fault: *dice.pick(&kinds).expect("there are faults"),
        seed: dice.roll(),
    };
    numbers.map(plan).collect()
}

impl Injector {
    /// Lets each sync take up to two election timeouts.
    pub(super) fn slow_syncs(&self, targets: &[u8], dice: &mut Dice) {
        let sync = Duration::from_millis(dice.between(100, 2 * ELECTION_MAX.as_millis() as u64));
        self.on(targets, |machine| machine.runtime().delay_steps(sync));
    }

    /// Nothing passes through the client port of the leader, while its heartbeats go on.
    pub(super) async fn hang_client_port(&self, targets: &[u8], lasts: Duration) {
        let network = self.cluster.lock().network().clone();
        let set = |hangs| {
            targets.iter().for_each(|machine| network.set_hanging(Group::FIRST.address(*machine), hangs))
        };
        set(true);
        sleep(lasts).await;
        set(false);
    }

    /// Sends more at once than slow disks take before producers give up.
    pub(super) async fn flood(&self, targets: &[u8], dice: &mut Dice) {
        let wire = Wire::new(Arc::clone(&self.view));
        let member = Member::from(*dice.pick(targets).expect("there are brokers") - 1);
        let _ = wire.set_topic(member, FIRST_TOPIC, 1).await;
        let sync = Duration::from_millis(dice.between(400, 1_000));
        self.on(targets, |machine| machine.runtime().delay_steps(sync));
        let (count, bytes) = FLOOD;
        join_all((0..count).map(|_| wire.send_to(member, FIRST_TOPIC, 0, dice.roll(), bytes, ""))).await;
    }
}
