//! Clusters with the settings that `mqadmin initCluster` writes.

use doubles::sample;
use sim::run::{Liveness, MinorityFault, NameServerFault, RejoinDisk, Scenario};
use sim::world::ClusterShape;
use workloads::workload::WorkloadKind;

use crate::episodes::assert_no_findings;

/// A Raft group with those settings, and without faults.
fn generated(seed: u64) -> Scenario {
    Scenario {
        shape: ClusterShape::Group(3),
        is_generated: true,
        has_late_names: false,
        workload: WorkloadKind::Log,
        expires: false,
        is_async: false,
        has_library: false,
        has_reuse: false,
        has_deployment: false,
        is_administered: false,
        threatens_copies: false,
        has_backlog: false,
        faults: Vec::new(),
        last_fault: None,
        episodes: Vec::new(),
        liveness: None,
        ..Scenario::from_seed(seed)
    }
}

#[test]
fn a_third_of_the_seeds_have_the_generated_settings() {
    let count = (0..3_000).filter(|seed| Scenario::from_seed(*seed).is_generated).count();
    assert!(count >= 1_000, "{count} of 3,000 seeds");
}

#[test]
fn a_first_start_with_late_host_names_gives_three_voters_and_blames_no_volume() {
    for seed in sample(6, 1..=6) {
        assert_no_findings(&Scenario { has_late_names: true, ..generated(seed) });
    }
}

#[test]
fn a_majority_that_may_not_delete_early_serves_above_its_disk_limit_and_keeps_its_log() {
    let liveness = Liveness {
        outsider: MinorityFault::Crashing,
        names: [NameServerFault::Sound; 2],
        tears: false,
        comeback: RejoinDisk::EmptyDisk,
        deletes_early: false,
    };
    assert_no_findings(&Scenario { liveness: Some(liveness), ..generated(1) });
}

#[test]
fn a_consumer_group_finds_its_backlog_after_a_long_weekend() {
    for shape in [ClusterShape::Single, ClusterShape::Pair, ClusterShape::Group(3)] {
        let is_generated = shape.is_raft();
        assert_no_findings(&Scenario { shape, is_generated, has_backlog: true, ..generated(1) });
    }
}
