//! A snapshot test of the whole request table.

use std::sync::Arc;

use doubles::MemDisk;
use net::{MemoryNetwork, Network};
use runtime::Runtime;

use crate::log::LogPorts;
use crate::request::handler_spec::{FollowerPolicy, HandlerSpec, Runner};
use crate::request::safe_failure::SafeFailure;
use crate::{BrokerParts, Config, StartParams};

fn line(spec: &HandlerSpec) -> String {
    let follower = match spec.follower {
        FollowerPolicy::Serves => "every broker",
        FollowerPolicy::ServesIf(_) => "every broker that has it",
        FollowerPolicy::Forwards => "the leader",
    };
    let run = match spec.runner {
        Runner::Inline(_) => "at once",
        Runner::Worker(_) => "on a worker thread",
        Runner::Task(_) => "as a task",
        Runner::Deferred(_) => "by itself",
    };
    let fence = if spec.is_fenced { ", fenced" } else { "" };
    let audit = if spec.audit.is_some() { ", audited" } else { "" };
    let addressee = if spec.broker_name_check.is_some() { ", addressed" } else { "" };
    let failures = SafeFailure::library_overrides(spec.code).iter();
    let failures: String =
        failures.map(|(library, failure)| format!(", {failure:?} for {library:?}")).collect();
    format!("{:?}: {:?}, {follower}{fence}, {run}{audit}{addressee}{failures}", spec.code, spec.access)
}

#[tokio::test(start_paused = true)]
async fn the_table_defines_who_serves_each_request() {
    let network = Network::Memory { network: MemoryNetwork::new(1), host: [10, 0, 0, 1].into() };
    let start = StartParams {
        disk: Arc::new(MemDisk::new()),
        runtime: Runtime::simulated(1, 0),
        network,
        ..StartParams::new(Config::default())
    };
    let identity = start.config.identity();
    let parts = BrokerParts::open(start, identity, LogPorts::default(), Arc::default(), Default::default())
        .await
        .unwrap();
    let table = crate::server::lifecycle::request_handlers::table(&parts, &daemon::Tasks::new());
    let mut lines: Vec<String> = table.specs().iter().map(line).collect();
    lines.sort();
    let expected: Vec<&str> = include_str!("table_tests.txt").lines().collect();
    assert_eq!(lines, expected, "\n{}\n", lines.join("\n"));
}
