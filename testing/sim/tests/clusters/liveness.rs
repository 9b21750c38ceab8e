//! A majority serves while other faults persist, and a returning replica becomes a voter by itself.

use sim::run::{Liveness, MinorityFault, NameServerFault, RejoinDisk, Scenario, run};
use sim::world::ClusterShape;
use workloads::workload::WorkloadKind;

#[test]
fn a_majority_with_full_disks_and_a_torn_write_serves_without_name_servers() {
    let liveness = Liveness {
        outsider: MinorityFault::Dark,
        names: [NameServerFault::Silent, NameServerFault::Gone],
        tears: true,
        comeback: RejoinDisk::LateMount,
        deletes_early: true,
    };
    let predicate =
        |scenario: &Scenario| scenario.liveness.is_some() && scenario.shape == ClusterShape::Group(3);
    let scenario = Scenario {
        workload: WorkloadKind::Log,
        name_servers: 2,
        threatens_copies: false,
        has_backlog: false,
        faults: Vec::new(),
        episodes: Vec::new(),
        last_fault: None,
        liveness: Some(liveness),
        ..(1..).map(Scenario::from_seed).find(predicate).expect("some seeds have the phase")
    };
    let outcome = std::thread::scope(|scope| scope.spawn(|| run(&scenario)).join()).expect("a run ends");
    assert!(outcome.findings.is_empty(), "{:#?}", outcome.findings);
}
