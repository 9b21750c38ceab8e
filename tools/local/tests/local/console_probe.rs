//! The console's availability probe: what it counts, and that it disturbs no tool.

use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::browser::Browser;
use crate::console_findings::metrics;
use crate::console_freshness::SECURED;
use crate::ports::free_port;
use crate::servers::TestServers;

const ATTEMPTS: &str = "trireme_probe_attempts_total";
const FAILURES: &str = "trireme_probe_failures_total";
const SUCCESSES: &str = "trireme_probe_duration_seconds_count";

/// Starts a console, and returns the port of its metrics.
fn console(servers: &mut TestServers, name: &str, settings: &str) -> u16 {
    let port = free_port();
    let page = format!(
        "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\nmetricsPromExporterPort={port}"
    );
    servers.console(name, &format!("{page}\n{settings}"));
    port
}

/// A counter of one broker name; `None` if the page has no such line.
fn count(port: u16, metric: &str, broker: &str) -> Option<u64> {
    let series = format!("{metric}{{cluster=\"DefaultCluster\",node_id=\"{broker}\"}} ");
    metrics(port).lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(90);
    while !condition() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn wait_for_increase(port: u16, metric: &str, broker: &str, by: u64) {
    let target = count(port, metric, broker).unwrap_or(0) + by;
    wait_until(&format!("{metric} of {broker} is {target}"), || count(port, metric, broker) >= Some(target));
}

/// Waits until a console that has counted a success has no problem with either broker name, so gRPC is measured too.
fn wait_until_both_protocols_succeed(servers: &TestServers, console: &str) {
    for broker in ["broker-a", "broker-b"] {
        wait_until(&format!("the probe of {broker} has no problem"), || {
            let log = servers.log(console);
            let last = log.lines().rfind(|line| line.contains("the probe ") && line.contains(broker));
            last.is_none_or(|line| line.contains("succeeds again"))
        });
    }
}

fn run_mqadmin(servers: &TestServers, line: &str) -> String {
    let (succeeded, output) = servers.mqadmin(line);
    assert!(succeeded, "{line}: {output}");
    output
}

/// Creates the user `probe`, with no more rights than the manual lists.
fn create_probe_user(servers: &TestServers) {
    let home = servers.directory.path();
    std::fs::create_dir(home.join("conf")).unwrap();
    std::fs::write(home.join("conf/tools.yml"), "accessKey: admin\nsecretKey: admin-secret\n").unwrap();
    for line in [
        "createUser -u probe -p probe-secret",
        "createAcl -s User:probe -d Allow -a Pub,Sub -r Topic:rmq_sys_PROBE",
        "createAcl -s User:probe -d Allow -a Sub -r Group:CID_RMQ_SYS_PROBE",
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_mqlocal"));
        command.arg0("mqadmin").env("ROCKETMQ_HOME", home).args(line.split(' '));
        let output = command.args(["-c", "DefaultCluster", "-n", &servers.name_server]).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
}

#[test]
fn a_broker_name_that_hangs_or_dies_fails_its_probes_until_it_is_forgotten() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", "");
    servers.broker("broker-b", "");
    let port = console(&mut servers, "console", "probeEnable=true");
    wait_for_increase(port, SUCCESSES, "broker-b", 1);

    servers.signal("broker-b", Signal::STOP);
    wait_for_increase(port, FAILURES, "broker-b", 2);
    wait_for_increase(port, SUCCESSES, "broker-a", 2);
    servers.signal("broker-b", Signal::CONT);
    wait_for_increase(port, SUCCESSES, "broker-b", 2);

    servers.signal_and_wait("broker-b", Signal::KILL);
    wait_for_increase(port, FAILURES, "broker-b", 3);
    let later = console(&mut servers, "later", "probeEnable=true");
    wait_for_increase(later, FAILURES, "broker-b", 1);
    run_mqadmin(&servers, "forgetBroker -b broker-b");
    wait_until("the forgotten name has no series", || count(later, ATTEMPTS, "broker-b").is_none());
}

#[test]
fn the_probe_goes_through_the_address_of_a_raft_group_and_closes_an_unresponsive_connection() {
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, peer) = (unresponsive.local_addr().unwrap(), free_port());
    let (accepted, connections) = mpsc::channel();
    std::thread::spawn(move || unresponsive.incoming().try_for_each(|one| accepted.send(one.unwrap())));
    let mut servers = TestServers::start();
    let group = format!("enableDLegerCommitLog=true\ndLegerGroup=broker-a\ndLegerPeers=n0-127.0.0.1:{peer}");
    servers.broker("broker-a", &format!("{group}\ndLegerSelfId=n0\nraftGroupAddress={address}"));
    let port = console(&mut servers, "console", "probeEnable=true");
    wait_for_increase(port, FAILURES, "broker-a", 8);
    // The doctor connects there too, and sends no message.
    let has_probe = |connection: &TcpStream| {
        let mut bytes = [0; 4096];
        connection.set_nonblocking(true).unwrap();
        connection.peek(&mut bytes).is_ok() && String::from_utf8_lossy(&bytes).contains("rmq_sys_PROBE")
    };
    assert!(connections.try_iter().filter(has_probe).count() >= 2);
}

#[test]
fn several_consoles_probe_at_once_and_disturb_no_tool() {
    let mut servers = TestServers::start();
    let strict = "autoCreateTopicEnable=false\nautoCreateSubscriptionGroup=false\nclusterTopicEnable=false";
    let grpc_port = free_port();
    // Without a fixed listenPort, the broker picks any gRPC port too.
    servers.broker("broker-a", &format!("{strict}\nlistenPort={}\ngrpcServerPort={grpc_port}", free_port()));
    servers.broker("broker-b", strict);
    run_mqadmin(&servers, "updateTopic -c DefaultCluster -t orders");
    let exported = run_mqadmin(&servers, "exportResources -c DefaultCluster");
    let without_probe = console(&mut servers, "silent", "");
    wait_until("the console has checked the cluster", || {
        metrics(without_probe).contains("trireme_doctor_findings")
    });
    assert!(
        !run_mqadmin(&servers, "topicList").contains("PROBE") && !metrics(without_probe).contains("node_id")
    );

    let probe = format!("probeEnable=true\nprobeGrpcAddress=127.0.0.1:{grpc_port}");
    let ports = ["one", "other"].map(|name| console(&mut servers, name, &probe));
    for port in ports {
        wait_for_increase(port, SUCCESSES, "broker-a", 2);
        wait_for_increase(port, SUCCESSES, "broker-b", 2);
    }
    wait_until_both_protocols_succeed(&servers, "one");
    assert_eq!(run_mqadmin(&servers, "exportResources -c DefaultCluster"), exported);
    let file = servers.directory.path().join("resources.yaml");
    std::fs::write(&file, exported).unwrap();
    let prune = format!("applyResources -c DefaultCluster -f {} --prune --dryRun", file.display());
    for output in [
        run_mqadmin(&servers, &prune),
        run_mqadmin(&servers, "consumerProgress"),
        servers.mqadmin("doctor").1,
        run_mqadmin(&servers, "deleteTopic -c DefaultCluster -t orders"),
        run_mqadmin(&servers, "drainBroker -b broker-b --quietTime 3 -t 60"),
    ] {
        assert!(!output.contains("PROBE"), "{output}");
    }
    let attempts = count(ports[0], ATTEMPTS, "broker-b");
    servers.signal_and_wait("broker-b", Signal::TERM);
    wait_for_increase(ports[0], SUCCESSES, "broker-a", 3);
    assert_eq!(count(ports[0], ATTEMPTS, "broker-b"), attempts, "a drained name is no outage");
}

#[test]
fn an_outage_of_grpc_alone_is_counted_and_named_once_the_address_has_served() {
    let mut servers = TestServers::start();
    let with_users = format!("{SECURED}\ntls.server.mode=permissive");
    servers.broker("broker-a", &with_users);
    servers.broker("broker-b", &with_users);
    create_probe_user(&servers);
    let grpc_port = free_port();
    let credentials = SECURED.lines().find(|line| line.starts_with("innerClient")).unwrap();
    let secured =
        format!("tls.server.mode=enforcing\ntls.enable=true\nauthenticationEnabled=true\n{credentials}");
    let user = "tls.enable=true\naccessKey=probe\nsecretKey=probe-secret";
    let probe = format!("{user}\nprobeEnable=true\nprobeGrpcAddress=127.0.0.1:{grpc_port}");
    let port = console(&mut servers, "console", &probe);
    let wait_for_both = |metric| {
        wait_for_increase(port, metric, "broker-a", 2);
        wait_for_increase(port, metric, "broker-b", 1);
    };
    wait_for_both(SUCCESSES);
    assert!(servers.log("console").contains("gRPC is not measured"), "{}", servers.log("console"));
    servers.proxy("proxy", grpc_port, &secured);
    wait_until_both_protocols_succeed(&servers, "console");

    servers.signal_and_wait("proxy", Signal::KILL);
    wait_for_both(FAILURES);
    let named = format!("problem=gRPC: 127.0.0.1:{grpc_port}");
    assert!(servers.log("console").contains(&named), "{}", servers.log("console"));
    servers.proxy("proxy", grpc_port, &secured);
    wait_for_both(SUCCESSES);

    servers.signal("broker-b", Signal::STOP);
    wait_for_increase(port, FAILURES, "broker-b", 2);
    wait_for_increase(port, SUCCESSES, "broker-a", 2);
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn the_overview_shows_the_availability_and_why_a_probe_fails() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", "");
    let base_url = servers.console("console", "probeEnable=true");
    let mut browser = Browser::start(servers.directory.path());
    browser.open(&format!("{base_url}/"));
    browser.wait_for_text("ms from end to end");
    browser.wait_for(r"/\d+\.\d{3} %/.test(document.body.innerText)");
    servers.signal("broker-a", Signal::STOP);
    browser.wait_for(
        "/within a second|timed out|no (answer|response)/i.test(document.querySelector('table').innerText)",
    );
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}
