//! Consumers miss nothing after power cuts, deletions and resets, and get nothing twice after a leadership transfer.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use doubles::sample;
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use sim::run::{Episode, Scenario, run};
use sim::world::{ClusterShape, SimCluster};
use tokio::time::sleep;
use workloads::history::Completion;
use workloads::view::Member;
use workloads::workload::{BrokerClient, MessageDelay, WorkloadKind};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn assert_no_findings(scenario: &Scenario) {
    let outcome = std::thread::scope(|scope| scope.spawn(|| run(scenario)).join()).expect("a run ends");
    assert!(outcome.findings.is_empty(), "seed {}: {:#?}", scenario.seed, outcome.findings);
}

/// Runs an episode on a cluster that had no other faults.
fn run_episode(episode: Episode, shape: ClusterShape, seeds: u64) {
    for seed in sample(8, 1..=seeds) {
        assert_no_findings(&Scenario {
            shape,
            workload: WorkloadKind::Log,
            expires: false,
            has_library: false,
            is_administered: false,
            is_async: true,
            is_generated: false,
            has_late_names: false,
            faults: Vec::new(),
            last_fault: None,
            episodes: vec![episode],
            threatens_copies: false,
            has_backlog: false,
            liveness: None,
            ..Scenario::from_seed(seed)
        });
    }
}

#[test]
fn messages_and_timers_that_a_group_acknowledges_after_a_power_cut_are_delivered() {
    run_episode(Episode::PowerLoss, ClusterShape::Group(3), 8);
}

#[test]
fn messages_and_timers_that_a_master_acknowledges_after_a_power_cut_are_delivered() {
    run_episode(Episode::PowerLoss, ClusterShape::Single, 4);
}

#[test]
fn a_topic_whose_deletion_lost_its_leader_has_no_old_offset_when_it_is_recreated() {
    run_episode(Episode::CutDeletion, ClusterShape::Group(3), 2);
}

#[test]
fn a_leader_repairs_a_record_before_it_commits_it_or_rebuilds_its_queue() {
    run_episode(Episode::DamagedHalf, ClusterShape::Group(3), 1);
    run_episode(Episode::DamagedRebuild, ClusterShape::Group(3), 1);
}

#[test]
fn the_reset_of_a_group_that_pops_outlives_its_broker() {
    run_episode(Episode::Reset, ClusterShape::Single, 6);
    run_episode(Episode::Reset, ClusterShape::Group(3), 2);
}

#[test]
fn a_planned_move_to_a_standby_and_back_loses_and_repeats_nothing() {
    run_episode(Episode::Move, ClusterShape::Group(3), 3);
}

#[test]
fn the_majority_that_returns_after_a_take_over_acknowledges_nothing_and_retires() {
    run_episode(Episode::TakeOver, ClusterShape::Group(3), 2);
}

#[test]
fn old_corruption_of_the_replica_that_takes_over_costs_no_message_while_a_superseded_one_has_it() {
    run_episode(Episode::DamagedTakeOver, ClusterShape::Group(3), 4);
}

#[test]
fn of_two_take_overs_at_once_one_stays() {
    run_episode(Episode::TwoTakeOvers, ClusterShape::Group(3), 1);
}

#[test]
fn replicas_without_their_volumes_bootstrap_no_second_group() {
    run_episode(Episode::MissingVolumes, ClusterShape::Group(3), 1);
}

#[test]
fn an_old_copy_of_a_disk_loses_nothing_that_a_name_server_saw() {
    run_episode(Episode::OldDisk, ClusterShape::Group(3), 1);
}

#[test]
fn a_group_elects_a_leader_when_a_second_power_cut_has_taken_the_latest_reported_entry() {
    run_episode(Episode::TwoPowerCuts, ClusterShape::Group(3), 1);
}

/// The workload committed an offset past the end of its queue, and a restart reset it to a value whose commit had been
/// rejected.
#[test]
fn an_offset_that_a_start_sets_back_is_not_taken_for_a_refused_commit() {
    let mut scenario = Scenario::from_seed(702_071);
    scenario.faults.retain(|fault| [3, 13, 14].contains(&fault.number));
    assert_no_findings(&scenario);
    assert_no_findings(&Scenario::from_seed(702_114));
}

/// Seed 700730: a stalled leader transferred leadership, and the next leader was missing its last second of pop state.
#[test]
fn a_leadership_transfer_repeats_no_popped_message() {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio.expect("a runtime").block_on(async {
        let runtime = Runtime::simulated(1, 0);
        let mut cluster = SimCluster::new(ClusterShape::Group(3), 1, Vec::new(), &runtime);
        cluster.start_all();
        sleep(10 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        let (at, next) = (Member::from(leader - 1), leader % 3 + 1);
        let client = BrokerClient::new(Arc::new(cluster.view(&runtime)));
        assert_matches!(client.set_topic(at, "T", 1).await, Completion::Ok(_));
        for value in 0..3 {
            assert_matches!(client.send(at, 0, value, 100, MessageDelay::default()).await, Completion::Ok(_));
        }
        let held = client.pop(at, "T", "G", 60 * SECOND).await.expect("a response");
        assert_matches!(client.acknowledge(at, "T", "G", &held[1]).await, Completion::Ok(_));
        let transfer =
            RemotingCommand::request(RequestCode::RaftTransferLeader).with_ext("node", &format!("n{next}"));
        assert_matches!(client.execute(at, transfer).await, Completion::Ok(_));
        sleep(SECOND).await;
        assert_eq!(cluster.leader(), Some(next));
        let again = client.pop(Member::from(next - 1), "T", "G", 60 * SECOND).await.expect("a response");
        assert!(again.is_empty(), "{again:?}");
        cluster.machines().for_each(|machine| machine.kill());
        sleep(Duration::from_millis(1)).await;
    });
}
