//! `mqadmin doctor` beside processes that are killed and restarted.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use trireme_client::{Client, ClientConfig, Message, Producer, ProducerConfig};

use crate::console_findings::metrics;
use crate::ports::free_port;
use crate::servers::TestServers;

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The doctor's patience, in seconds.
const GRACE_SECONDS: u32 = 8;
/// The rules about this machine's disk, which these tests ignore.
const HOST_RULES: [&str; 4] = ["disk-filling", "disk-full", "disk-slow", "machine-unhealthy"];

fn findings(servers: &TestServers) -> Vec<Value> {
    let (_, out) = servers.mqadmin(&format!("doctor --json -p {GRACE_SECONDS}"));
    let lines = out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.filter(|line| line["rule"].as_str().is_some_and(|rule| !HOST_RULES.contains(&rule))).collect()
}

fn is_alarm(finding: &&Value) -> bool {
    finding["severity"] != "note"
}

/// Polls the doctor until its findings meet `condition`.
fn wait_until(servers: &TestServers, mut condition: impl FnMut(&[Value]) -> bool) {
    let started = Instant::now();
    loop {
        let findings = findings(servers);
        if condition(&findings) {
            return;
        }
        assert!(started.elapsed() < WAIT_TIMEOUT, "{findings:#?}");
        std::thread::sleep(Duration::from_millis(250));
    }
}

/// For how many seconds the findings of this severity say that a replica has been down.
fn seconds_down(findings: &[Value], severity: &str) -> Option<u32> {
    let down = findings.iter().filter(|one| one["rule"] == "replica-down" && one["severity"] == severity);
    down.filter_map(|one| one["summary"].as_str()?.split(' ').nth(2)?.parse().ok()).max()
}

#[test]
fn a_broker_that_keeps_crashing_is_flapping_and_one_that_keeps_being_restarted_is_not() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", &format!("brokerIP1=127.0.0.1\nlistenPort={}", free_port()));
    for signal in [Signal::TERM, Signal::KILL] {
        assert!(findings(&servers).iter().all(|one| one["rule"] != "broker-flapping"));
        for _ in 0..3 {
            wait_until(&servers, |findings| findings.iter().all(|one| one["rule"] == "broker-flapping"));
            servers.signal_and_wait("broker-a", signal);
            servers.start_again("broker-a");
        }
    }
    wait_until(&servers, |findings| {
        matches!(findings, [one] if one["rule"] == "broker-flapping" && one["severity"] == "warning"
            && one["broker"] == "broker-a" && one["summary"].as_str().unwrap().starts_with("dropped out 3 times"))
    });
}

#[test]
fn a_mistyped_key_of_any_server_is_a_warning_and_a_key_of_rocketmq_is_none() {
    let mut servers = TestServers::start_with("orderMesageEnable=true\nserverWorkerThreads=8");
    servers.broker(
        "broker-a",
        "brokerIP1=127.0.0.1\nmaxMesageSize=1024\nmapedFileSizeCommitLog=1\nwriteWithoutMmap=true",
    );
    let expected = [
        "the unknown key maxMesageSize has no effect; did you mean maxMessageSize?",
        "the unknown key orderMesageEnable has no effect; did you mean orderMessageEnable?",
    ];
    wait_until(&servers, |findings| {
        let unknown = findings.iter().filter(|one| one["rule"] == "setting-unknown");
        unknown.map(|one| one["summary"].as_str().unwrap()).eq(expected)
    });

    let port = free_port();
    let exporter = format!(
        "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\nmetricsPromExporterPort={port}"
    );
    servers.console("console", &format!("{exporter}\nprobeEnabled=true"));
    let started = Instant::now();
    // Findings with the same labels share a series, and the name server's has these labels too.
    let is_of_two_servers = |line: &str| line.contains("setting-unknown") && line.ends_with(" 2.0");
    while !metrics(port).lines().any(is_of_two_servers) {
        assert!(started.elapsed() < WAIT_TIMEOUT, "{}", metrics(port));
        std::thread::sleep(Duration::from_millis(250));
    }
}

/// Starts the processes n0, n1 and n2, each with a replica of broker-a and one of broker-b.
fn start_two_groups(servers: &mut TestServers) {
    let peers = || [0, 1, 2].map(|number| format!("n{number}-127.0.0.1:{}", free_port())).join(";");
    let groups = [("broker-a", peers()), ("broker-b", peers())];
    for node in ["n0", "n1", "n2"] {
        let settings = groups.iter().map(|(name, peers)| {
            let store = servers.directory.path().join(format!("{name}-{node}"));
            format!(
                "brokerName={name}\nnamesrvAddr={}\nstorePathRootDir={}\nbrokerIP1=127.0.0.1\nlistenPort={}\ngrpcServerPort=0\n\
                 enableDLegerCommitLog=true\ndLegerGroup={name}\ndLegerPeers={peers}\ndLegerSelfId={node}\n\
                 handOverWaitTimeSeconds=600\nmappedFileSizeCommitLog=8388608\n\
                 diskSpaceWarningLevelRatio=99\nraftElectionTimeoutMin=1000\nraftElectionTimeoutMax=2000",
                servers.name_server,
                store.display(),
                free_port()
            )
        });
        servers.spawn("broker", node, &settings.collect::<Vec<_>>());
    }
}

/// The process that leads broker-a and not broker-b. If one leads both, transfers broker-b's leadership.
fn leader_of_one_group(servers: &TestServers) -> Option<String> {
    let (_, out) = servers.mqadmin("raftStatus -c DefaultCluster --json");
    let all: Vec<Value> = out.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let leader = |group: &str| all.iter().find(|one| one["group"] == group && one["ready"] == true);
    let (leader_a, leader_b) = (leader("broker-a").filter(|_| all.len() == 6)?, leader("broker-b")?);
    if leader_a["node"] == leader_b["node"] {
        servers.mqadmin(&format!("transferLeader -b {}", leader_b["brokerAddr"].as_str()?));
        return None;
    }
    leader_a["node"].as_str().map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_waits_for_producers_at_its_restart_is_a_note_and_a_killed_one_a_warning() {
    let mut servers = TestServers::start();
    start_two_groups(&mut servers);
    wait_until(&servers, |findings| findings.is_empty() && leader_of_one_group(&servers).is_some());
    assert!(servers.mqadmin("updateTopic -c DefaultCluster -t orders").0);
    let heartbeat = Duration::from_millis(300);
    let client =
        Client::start(ClientConfig { heartbeat, ..ClientConfig::new(&servers.name_server) }).unwrap();
    let producer = Producer::start(&client, ProducerConfig::new("shop")).unwrap();
    producer.send(Message::new("orders", "good")).await.unwrap();
    wait_until(&servers, |_| servers.mqadmin("producerConnection -g shop -t orders").0);

    let mut leader = None;
    wait_until(&servers, |_| {
        leader = leader_of_one_group(&servers);
        leader.is_some()
    });
    let leader = &leader.unwrap();
    // Its replica of broker-b stops at once, and that of broker-a waits until the second signal.
    let only_notes =
        |findings: &[Value]| assert!(!findings.iter().any(|one| is_alarm(&one)), "{findings:#?}");
    servers.signal(leader, Signal::TERM);
    wait_until(&servers, |findings| {
        only_notes(findings);
        seconds_down(findings, "note") > Some(GRACE_SECONDS + 1)
    });
    servers.signal_and_wait(leader, Signal::TERM);
    servers.start_again(leader);
    wait_until(&servers, |findings| {
        only_notes(findings);
        findings.is_empty()
    });

    // The earlier graceful stop must not excuse the kill.
    servers.signal_and_wait(leader, Signal::KILL);
    wait_until(&servers, |findings| {
        assert!(seconds_down(findings, "note") <= Some(GRACE_SECONDS), "{findings:#?}");
        seconds_down(findings, "warning").is_some()
    });
    client.stop().await;
}
