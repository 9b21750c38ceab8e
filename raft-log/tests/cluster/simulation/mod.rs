//! Three logs in one process, on simulated time, network and disks: a seed gives the same history each time.

mod bootstrap_race;
mod classic_bootstrap;
mod corruption_everywhere;
mod expired_corruption;
mod harness;
mod high_latency;
mod leadership;
mod rejoining;
mod snapshots;
mod standbys;
mod unrepaired_corruption;

use raft_log::FlushMode;

use self::harness::{Simulation, paused_runtime};

const RECORDS: u64 = 40;
const SEEDS: u64 = 2;

/// The entries that three logs apply, with their times, while the leader's machine loses power and comes back.
fn history(seed: u64, flush: FlushMode) -> String {
    paused_runtime().block_on(async {
        let mut simulation = Simulation::formed(seed, flush).await;
        simulation.write(RECORDS).await;
        let leader = simulation.leader().await;
        simulation.crash(leader).await;
        simulation.write(RECORDS).await;
        assert_ne!(simulation.leader().await, leader);
        simulation.start(leader).await;
        simulation.write(RECORDS).await;
        simulation.converge().await;
        std::mem::take(&mut *simulation.history.lock().unwrap())
    })
}

#[test]
fn a_seed_gives_the_same_history_each_time_and_each_seed_another_one() {
    for flush in [FlushMode::Sync, FlushMode::Async] {
        let mut histories = Vec::new();
        for seed in 0..SEEDS {
            let (first, again) = (history(seed, flush), history(seed, flush));
            assert!(first.lines().count() as u64 > 3 * 2 * RECORDS, "{first}");
            for (one, two) in first.lines().zip(again.lines()) {
                assert_eq!(one, two, "{flush:?}, seed {seed}");
            }
            assert_eq!(first.len(), again.len(), "{flush:?}, seed {seed}");
            assert!(!histories.contains(&first), "{flush:?}: seed {seed} gives nothing new");
            histories.push(first);
        }
    }
}
