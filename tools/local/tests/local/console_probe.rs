//! The console's probe of availability: what it counts, and what it leaves alone.

use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::browser::Browser;
use crate::console_findings::metrics;
use crate::ports::free_port;
use crate::servers::Servers;

const ATTEMPTS: &str = "trireme_probe_attempts_total";
const FAILURES: &str = "trireme_probe_failures_total";
const SUCCESSES: &str = "trireme_probe_duration_seconds_count";

/// Starts a console, and returns the port of its metrics.
fn console(servers: &mut Servers, name: &str, settings: &str) -> u16 {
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

fn until(what: &str, is_met: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(90);
    while !is_met() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn until_it_grows(port: u16, metric: &str, broker: &str, by: u64) {
    let wanted = count(port, metric, broker).unwrap_or(0) + by;
    until(&format!("{metric} of {broker} is {wanted}"), || count(port, metric, broker) >= Some(wanted));
}

fn must(servers: &Servers, line: &str) -> String {
    let (is_done, output) = servers.mqadmin(line);
    assert!(is_done, "{line}: {output}");
    output
}

#[test]
fn a_broker_name_that_hangs_or_dies_fails_its_probes_until_it_is_forgotten() {
    let mut servers = Servers::start();
    servers.broker("broker-a", "");
    servers.broker("broker-b", "");
    let port = console(&mut servers, "console", "probeEnable=true");
    until_it_grows(port, SUCCESSES, "broker-b", 1);

    servers.signal("broker-b", Signal::STOP);
    until_it_grows(port, FAILURES, "broker-b", 2);
    until_it_grows(port, SUCCESSES, "broker-a", 2);
    servers.signal("broker-b", Signal::CONT);
    until_it_grows(port, SUCCESSES, "broker-b", 2);

    servers.end("broker-b", Signal::KILL);
    until_it_grows(port, FAILURES, "broker-b", 3);
    let later = console(&mut servers, "later", "probeEnable=true");
    until_it_grows(later, FAILURES, "broker-b", 1);
    must(&servers, "forgetBroker -b broker-b");
    until("the forgotten name has no series", || count(later, ATTEMPTS, "broker-b").is_none());
}

#[test]
fn the_probe_goes_through_the_address_of_a_raft_group_and_leaves_a_silent_connection() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, peer) = (silent.local_addr().unwrap(), free_port());
    let (accepted, connections) = mpsc::channel();
    std::thread::spawn(move || silent.incoming().try_for_each(|one| accepted.send(one.unwrap())));
    let mut servers = Servers::start();
    let group = format!("enableDLegerCommitLog=true\ndLegerGroup=broker-a\ndLegerPeers=n0-127.0.0.1:{peer}");
    servers.broker("broker-a", &format!("{group}\ndLegerSelfId=n0\nraftGroupAddress={address}"));
    let port = console(&mut servers, "console", "probeEnable=true");
    until_it_grows(port, FAILURES, "broker-a", 8);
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
    let mut servers = Servers::start();
    let strict = "autoCreateTopicEnable=false\nautoCreateSubscriptionGroup=false\nclusterTopicEnable=false";
    servers.broker("broker-a", strict);
    servers.broker("broker-b", strict);
    must(&servers, "updateTopic -c DefaultCluster -t orders");
    let exported = must(&servers, "exportResources -c DefaultCluster");
    let silent = console(&mut servers, "silent", "");
    until("the console has checked the cluster", || metrics(silent).contains("trireme_doctor_findings"));
    assert!(!must(&servers, "topicList").contains("PROBE") && !metrics(silent).contains("node_id"));

    let ports = ["one", "other"].map(|name| console(&mut servers, name, "probeEnable=true"));
    for port in ports {
        until_it_grows(port, SUCCESSES, "broker-a", 2);
        until_it_grows(port, SUCCESSES, "broker-b", 2);
    }
    assert_eq!(must(&servers, "exportResources -c DefaultCluster"), exported);
    let file = servers.directory.path().join("resources.yaml");
    std::fs::write(&file, exported).unwrap();
    let prune = format!("applyResources -c DefaultCluster -f {} --prune --dryRun", file.display());
    for output in [
        must(&servers, &prune),
        must(&servers, "consumerProgress"),
        servers.mqadmin("doctor").1,
        must(&servers, "deleteTopic -c DefaultCluster -t orders"),
        must(&servers, "drainBroker -b broker-b --quietTime 3 -t 60"),
    ] {
        assert!(!output.contains("PROBE"), "{output}");
    }
    let attempts = count(ports[0], ATTEMPTS, "broker-b");
    servers.end("broker-b", Signal::TERM);
    until_it_grows(ports[0], SUCCESSES, "broker-a", 3);
    assert_eq!(count(ports[0], ATTEMPTS, "broker-b"), attempts, "a drained name is no outage");
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn the_overview_shows_the_availability_and_why_a_probe_fails() {
    let mut servers = Servers::start();
    servers.broker("broker-a", "");
    let home = servers.console("console", "probeEnable=true");
    let mut browser = Browser::start(servers.directory.path());
    browser.open(&format!("{home}/"));
    browser.wait_for_text("ms from end to end");
    browser.wait_for(r"/\d+\.\d{3} %/.test(document.body.innerText)");
    servers.signal("broker-a", Signal::STOP);
    browser.wait_for(
        "/within a second|timed out|no (answer|response)/i.test(document.querySelector('table').innerText)",
    );
    assert!(browser.complaints().is_empty(), "{:#?}", browser.complaints());
}
