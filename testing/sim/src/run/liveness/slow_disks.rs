//! The last step of the liveness phase: slow disks neither cause an election nor prevent one.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{LivenessPhase, REPLICAS, STEP_TIMEOUT, on_machines, status};
use crate::world::ELECTION_TIMEOUT_MAX;

/// How long two replicas serve at the pace of their slow disks.
const SLOW_SERVE_DURATION: Duration = Duration::from_secs(15);
/// By then the replicas know that their disks have space.
const SETTLE_TIME: Duration = Duration::from_secs(10);

impl LivenessPhase<'_> {
    /// Runs the step. One replica is down at its start.
    pub(super) async fn slow_down(&mut self) -> Result<(), String> {
        on_machines(self.cluster, &REPLICAS, |machine| machine.disk().set_capacity(None));
        self.serve_for("the disks have space", SETTLE_TIME).await?;
        let before = self.term_and_transfers();
        self.slow_subset(300, 500);
        self.serve_for("two replicas serve with slow disks", SLOW_SERVE_DURATION).await?;
        let after = self.term_and_transfers();
        if after.0 != before.0 && after.1 == before.1 {
            return Err(format!("slow disks have cost the terms {:?} to {:?}", before.0, after.0));
        }
        self.elect_slowly().await?;
        on_machines(self.cluster, &REPLICAS, |machine| machine.runtime().delay_steps(Duration::ZERO));
        self.canary.on_majority_restored();
        self.canary.drain().await
    }

    /// Restarts the leader while syncs outlast the election timeouts.
    async fn elect_slowly(&mut self) -> Result<(), String> {
        let longest_ms = 2 * ELECTION_TIMEOUT_MAX.as_millis() as u64;
        let sync = self.slow_subset(longest_ms / 2, longest_ms);
        let (term, _) = self.term_and_transfers();
        let leader = self.cluster.lock().leader();
        on_machines(self.cluster, leader.as_slice(), |machine| machine.kill());
        let started = Instant::now();
        let is_elected = |machine| {
            status(self.cluster, machine).is_some_and(|status| status.ready && Some(status.term) > term)
        };
        while leader.is_some() && !REPLICAS.into_iter().any(is_elected) {
            if started.elapsed() > 10 * sync {
                return Err(format!("no leader is elected within ten syncs of {sync:?}"));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Slows down the syncs of one to three replicas, and returns how long they take.
    fn slow_subset(&mut self, min_ms: u64, max_ms: u64) -> Duration {
        let sync = Duration::from_millis(self.rng.between(min_ms, max_ms));
        let mut machines = REPLICAS;
        self.rng.shuffle(&mut machines);
        let slow = &machines[..=self.rng.below(3) as usize];
        tracing::info!(?slow, ?sync, "syncs are slow");
        on_machines(self.cluster, slow, |machine| machine.runtime().delay_steps(sync));
        sync
    }

    async fn serve_for(&mut self, what: &str, time: Duration) -> Result<(), String> {
        let end = Instant::now() + time;
        self.canary.require_service_until(what, STEP_TIMEOUT, |_| Instant::now() >= end).await
    }

    /// The latest term, and how many transfers to a preferred leader have begun.
    fn term_and_transfers(&self) -> (Option<u64>, u64) {
        let term = REPLICAS.into_iter().filter_map(|machine| Some(status(self.cluster, machine)?.term)).max();
        let cluster = self.cluster.lock();
        let brokers = REPLICAS.into_iter().filter_map(|machine| cluster.machine(machine).broker());
        (term, brokers.map(|broker| broker.preferred_transfers()).sum())
    }
}
