//! Gray failures: every process runs and replication links work, yet the group is degraded.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use workloads::Rng;
use workloads::view::Member;
use workloads::workload::BrokerClient;

use super::FaultInjector;
use super::operator::FILLER_TOPIC;
use crate::fault::kind::Fault;
use crate::fault::plan::{BOOTSTRAP_MS, Planned};
use crate::world::{BrokerGroup, ELECTION_TIMEOUT_MAX};

/// The first fault number of this family.
const FIRST_FAULT_NUMBER: u32 = 600;
/// The number and the size of the messages of a flood: six times what a leader has in flight.
const FLOOD: (u64, usize) = (64, 400_000);

/// Draws up to three gray failures of a Raft group. `may_flood` allows `Overload`, which fills several segments.
pub fn draw_gray(mut rng: Rng, may_flood: bool, time_ms: u64) -> Vec<Planned> {
    let mut kinds = [Fault::SlowSyncs, Fault::HangingLeader].repeat(2);
    kinds.extend(may_flood.then_some(Fault::Overload));
    let numbers = FIRST_FAULT_NUMBER..FIRST_FAULT_NUMBER + rng.below(4) as u32;
    let plan = |number| Planned {
        number,
        at_ms: rng.between(BOOTSTRAP_MS, time_ms),
        lasts_ms: rng.between(3_000, 30_000),
        fault: *rng.pick(&kinds).expect("there are faults"),
        seed: rng.next_u64(),
    };
    numbers.map(plan).collect()
}

impl FaultInjector {
    /// Lets each sync take up to two election timeouts.
    pub(in crate::fault) fn slow_syncs(&self, targets: &[u8], rng: &mut Rng) {
        let sync = Duration::from_millis(rng.between(100, 2 * ELECTION_TIMEOUT_MAX.as_millis() as u64));
        self.on_machines(targets, |machine| machine.runtime().delay_steps(sync));
    }

    /// Hangs the leader's client port, while its heartbeats continue.
    pub(in crate::fault) async fn hang_client_port(&self, targets: &[u8], duration: Duration) {
        let network = self.cluster.lock().network().clone();
        let set = |hangs| {
            targets
                .iter()
                .for_each(|machine| network.set_hanging(BrokerGroup::FIRST.address(*machine), hangs))
        };
        set(true);
        sleep(duration).await;
        set(false);
    }

    /// Sends more at once than slow disks can write before producers time out.
    pub(in crate::fault) async fn flood(&self, targets: &[u8], rng: &mut Rng) {
        let client = BrokerClient::new(Arc::clone(&self.view));
        let member = Member::from(*rng.pick(targets).expect("there are brokers") - 1);
        let _ = client.set_topic(member, FILLER_TOPIC, 1).await;
        let sync = Duration::from_millis(rng.between(400, 1_000));
        self.on_machines(targets, |machine| machine.runtime().delay_steps(sync));
        let (count, bytes) = FLOOD;
        join_all((0..count).map(|_| client.send_to(member, FILLER_TOPIC, 0, rng.next_u64(), bytes, "")))
            .await;
    }
}
