//! `mqlocal` as a user sees it: a demo that accounts for every message, a Ctrl-C that stops everything, and servers that never outlive it.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use trireme_client::Credentials;

use crate::test_kit::{SHOP_FILE, send_order};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const WITH_USERS: [&str; 4] = ["--set", "authenticationEnabled=true", "--set", "authorizationEnabled=true"];

fn mqlocal(directory: &Path, extra_args: &[&str]) -> Command {
    group(directory, &[&["--single"], extra_args].concat())
}

fn group(directory: &Path, extra_args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqlocal"));
    command.args(["--free-ports", "--dir"]).arg(directory).args(extra_args);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn text(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned()).concat()
}

/// A cluster that is ready, and where its servers listen.
struct MqlocalProcess {
    child: Child,
    addresses: Vec<String>,
}

impl MqlocalProcess {
    fn start(directory: &Path) -> Self {
        let mut child = mqlocal(directory, &[]).spawn().unwrap();
        let mut addresses = Vec::new();
        // Up to the last line of the welcome. What follows is read when the process has ended.
        for line in BufReader::new(child.stdout.as_mut().unwrap()).lines().map(Result::unwrap) {
            let words: Vec<&str> = line.split_whitespace().collect();
            if let ["namesrv" | "broker-a", address, ..] = words[..] {
                addresses.push(address.to_owned());
            }
            if line.starts_with("Ctrl-C") {
                break;
            }
        }
        assert_eq!(addresses.len(), 2, "{addresses:?}");
        for address in &addresses {
            TcpStream::connect(address).unwrap();
        }
        Self { child, addresses }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits for the end of the process. Returns its status, and its output after it was ready.
    fn wait_for_exit(&mut self) -> (Option<i32>, String) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.child.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "mqlocal does not end");
            std::thread::sleep(Duration::from_millis(5));
        }
        let mut output_text = String::new();
        self.child.stdout.take().unwrap().read_to_string(&mut output_text).unwrap();
        self.child.stderr.take().unwrap().read_to_string(&mut output_text).unwrap();
        (self.child.wait().unwrap().code(), output_text)
    }

    fn wait_until_ports_are_free(&self) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.addresses.iter().any(|address| TcpStream::connect(address).is_ok()) {
            assert!(Instant::now() < deadline, "a server outlived mqlocal");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for MqlocalProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_demo_accounts_for_every_message_and_so_does_the_next_one_on_its_store() {
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let output = mqlocal(directory.path(), &["--demo", "--messages", "2000"]).output().unwrap();
        let output_text = text(&output);
        assert!(output.status.success(), "{output_text}");
        assert!(
            output_text.contains("every one of 2,000 acknowledged messages was consumed"),
            "{output_text}"
        );
        assert!(output_text.contains("\n  lost                         0\n"), "{output_text}");
        assert!(output_text.contains("stopped: broker-a, namesrv"), "{output_text}");
    }
}

#[test]
fn an_interrupt_stops_everything_in_order() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = MqlocalProcess::start(directory.path());
    running.signal(Signal::INT);
    let (status, output_text) = running.wait_for_exit();
    assert_eq!(status, Some(0), "{output_text}");
    assert!(output_text.contains("stopped: broker-a, namesrv"), "{output_text}");
    running.wait_until_ports_are_free();
}

#[test]
fn servers_do_not_outlive_a_killed_mqlocal() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = MqlocalProcess::start(directory.path());
    running.signal(Signal::KILL);
    let (status, _) = running.wait_for_exit();
    assert_eq!(status, None);
    running.wait_until_ports_are_free();
}

/// Returns a function that skips to the next line of the output that contains a text.
fn line_reader(child: &mut Child) -> impl FnMut(&str) -> String + use<> {
    // A line comes every second.
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    move |text: &str| {
        let found = lines.find(|line| line.contains(text) || Instant::now() > deadline);
        found.filter(|line| line.contains(text)).unwrap_or_else(|| panic!("mqlocal does not print {text}"))
    }
}

#[test]
fn two_killed_replicas_and_the_console_are_started_again() {
    let directory = tempfile::tempdir().unwrap();
    let mut running =
        MqlocalProcess { child: group(directory.path(), &[]).spawn().unwrap(), addresses: Vec::new() };
    let mut line_with = line_reader(&mut running.child);
    for row in ["n0 ", "n1 ", "console "].map(&mut line_with) {
        let pid = row.split_whitespace().nth(2).unwrap().parse().unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    }
    line_with("console exited unexpectedly");
    let mut restarted = [" restarted (pid"; 3].map(&mut line_with);
    restarted.sort();
    assert!(restarted[0].starts_with("console "), "{restarted:?}");
    line_with(" leads, term");
    assert!(running.child.try_wait().unwrap().is_none());
}

#[test]
fn two_groups_start_without_a_warning_and_the_traffic_of_both_is_counted() {
    let directory = tempfile::tempdir().unwrap();
    let started_at = Instant::now();
    let child = group(directory.path(), &["--groups", "2"]).spawn().unwrap();
    let mut running = MqlocalProcess { child, addresses: Vec::new() };
    let mut line_with = line_reader(&mut running.child);
    let headline = line_with("Trireme: ");
    assert!(headline.contains("2 groups"), "{headline}");
    // A replica rightly warns once it has had no leader for this long, which an overloaded machine can cause.
    let was_slow = started_at.elapsed() >= Duration::from_secs(2);
    let row = line_with("namesrv ");
    let name_server = row.split_whitespace().nth(1).unwrap();
    line_with("put 0 ");
    for server in ["namesrv", "n0", "n1", "n2", "console"] {
        let log =
            std::fs::read_to_string(directory.path().join("group").join(server).join("node.log")).unwrap();
        // Ignore warnings about this machine's disk.
        let mut warnings = log.lines().filter(|line| line.contains(" WARN ") && !line.contains("disk"));
        assert_eq!(warnings.find(|line| !(was_slow && line.contains("wait_diagnostics"))), None, "{server}");
    }
    let mqadmin = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_mqlocal"));
        let output = command.arg("mqadmin").args(line.split(' ')).args(["-n", name_server]).output().unwrap();
        assert!(output.status.success(), "{line}: {}", text(&output));
    };
    mqadmin("updateTopic -c DefaultCluster -t orders");
    mqadmin("sendMessage -t orders -p one -b broker-a -i 0");
    mqadmin("sendMessage -t orders -p two -b broker-b -i 0");
    let stats_line = line_with("put 2 ");
    assert!(stats_line.contains("broker-b: "), "{stats_line}");
}

#[test]
fn a_demo_runs_on_brokers_with_users() {
    for user in [
        r#"initAuthenticationUser={"username":"admin","password":"first-secret"}"#,
        r#"innerClientAuthenticationCredentials={"accessKey":"broker","secretKey":"inner-secret"}"#,
    ] {
        let directory = tempfile::tempdir().unwrap();
        let extra_args = [&WITH_USERS[..], &["--set", user, "--demo", "--messages", "10"]].concat();
        let output = mqlocal(directory.path(), &extra_args).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
    }
}

/// Starts a cluster with a resource file. Returns it with its welcome text.
fn start_with_resources(mut command: Command, file: &Path) -> (MqlocalProcess, Vec<String>) {
    command
        .arg("--resources")
        .arg(file)
        .env_remove("SHOP_PASSWORD")
        .env("BILLING_PASSWORD", "billing-secret");
    let mut running = MqlocalProcess { child: command.spawn().unwrap(), addresses: Vec::new() };
    let lines = BufReader::new(running.child.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    let welcome = Vec::from_iter(lines.take_while(|line| !line.starts_with("Ctrl-C")));
    assert!(!welcome.is_empty() && welcome[0].starts_with("Trireme: "), "{:?}", running.wait_for_exit());
    (running, welcome)
}

/// The second word of the first line that starts with this word.
fn word_after<'a>(lines: &'a [String], first: &str) -> &'a str {
    let mut lines = lines.iter().map(|line| line.split_whitespace());
    lines.find_map(|mut words| if words.next()? == first { words.next() } else { None }).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rules_of_a_resource_file_hold_and_a_restart_applies_its_changes() {
    for topology in [mqlocal, group] {
        let directory = tempfile::Builder::new().prefix("it's a test").tempdir().unwrap();
        let (mut running, welcome) =
            start_with_resources(topology(directory.path(), &[]), SHOP_FILE.as_ref());
        assert!(!welcome.concat().contains("billing-secret"), "{welcome:#?}");
        let shop = Some(Credentials::new("shop", word_after(&welcome, "shop")));
        let billing = Some(Credentials::new("billing", "billing-secret"));
        let name_server = word_after(&welcome, "namesrv");
        send_order(name_server, shop.clone()).await.unwrap();
        for refused in [billing.clone(), None] {
            assert!(send_order(name_server, refused).await.unwrap_err().is_denial());
        }
        let hints =
            Vec::from_iter(welcome.iter().filter(|line| line.contains(" mqadmin ") && line.contains(" -n ")));
        assert!(hints.len() >= 3, "{welcome:#?}");
        for hint in hints {
            let output = Command::new("sh").args(["-c", hint]).output().unwrap();
            assert!(output.status.success() && output.stderr.is_empty(), "{hint}: {}", text(&output));
        }
        let stats = BufReader::new(running.child.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
        assert!(stats.take(60).any(|line| line.starts_with("put 2 ")));
        running.signal(Signal::INT);
        assert_eq!(running.wait_for_exit().0, Some(0));

        // Removing a Deny needs a confirmation, which mqlocal gives.
        let file = directory.path().join("changed.yaml");
        for (decision, is_allowed) in [("Deny", false), ("Allow", true)] {
            let rules = format!("[{{resource: 'Topic:orders', actions: [Pub], decision: {decision}}}]");
            let users = format!(
                "users: {{shop: {{rules: {rules}}}, billing: {{passwordEnv: BILLING_PASSWORD, rules: {rules}}}}}"
            );
            std::fs::write(&file, users).unwrap();
            let (mut running, welcome) = start_with_resources(topology(directory.path(), &[]), &file);
            for user in [&shop, &billing] {
                let sent = send_order(word_after(&welcome, "namesrv"), user.clone()).await;
                assert_eq!(
                    sent.map_err(|error| error.is_denial()),
                    if is_allowed { Ok(()) } else { Err(true) }
                );
            }
            running.signal(Signal::INT);
            let (_, output_text) = running.wait_for_exit();
            assert_eq!(output_text.contains("applyResources needs --force"), is_allowed, "{output_text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resource_file_without_users_needs_no_credentials() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("topics.yaml");
    std::fs::write(&file, "topics: {orders: {queues: 1}}").unwrap();
    let command = mqlocal(directory.path(), &["--set", "autoCreateTopicEnable=false"]);
    let (_running, welcome) = start_with_resources(command, &file);
    send_order(word_after(&welcome, "namesrv"), None).await.unwrap();
}

#[test]
fn a_rejected_resource_file_fails_the_start_with_its_reason() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bad.yaml");
    for (resources, reason) in [
        ("topics:\n  orders: {queus: 4}", "bad.yaml, line 2: unknown key `queus`"),
        ("users:\n  shop: {userType: Boss}", "bad.yaml, line 2: user shop: userType must be"),
        ("users: {mqlocal: }", "give it another name"),
    ] {
        std::fs::write(&file, resources).unwrap();
        let output = mqlocal(directory.path(), &["--demo", "--resources"]).arg(&file).output().unwrap();
        assert!(output.status.code() == Some(1) && text(&output).contains(reason), "{}", text(&output));
    }
}

#[test]
fn a_demo_runs_under_the_rules_of_a_resource_file() {
    let directory = tempfile::tempdir().unwrap();
    let output = group(directory.path(), &["--resources", SHOP_FILE, "--demo", "--messages", "2000"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output));
}

#[test]
fn brokers_with_users_whose_settings_name_none_are_reported_with_the_missing_setting() {
    let directory = tempfile::tempdir().unwrap();
    let output = mqlocal(directory.path(), &WITH_USERS).output().unwrap();
    let output_text = text(&output);
    assert!(
        !output.status.success() && output_text.contains("innerClientAuthenticationCredentials="),
        "{output_text}"
    );
}

#[test]
fn a_broker_that_cannot_start_is_reported_with_its_log_tail() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().join("single/broker-a/store");
    std::fs::create_dir_all(&store).unwrap();
    // A file is in the place of the commit log's directory.
    std::fs::write(store.join("commitlog"), "not a directory").unwrap();
    let output = mqlocal(directory.path(), &[]).output().unwrap();
    let output_text = text(&output);
    assert_eq!(output.status.code(), Some(1), "{output_text}");
    assert!(
        output_text.contains("broker-a exited unexpectedly") && output_text.contains("\n  | mqbroker: "),
        "{output_text}"
    );
}

#[test]
fn settings_reach_the_brokers_and_mistakes_are_named() {
    let directory = tempfile::tempdir().unwrap();
    for (setting, expected) in [
        ("flushDiskType=SOON", "mqbroker: 1 wrong configuration value: flushDiskType=SOON"),
        ("fileReservedTme=1", "did you mean fileReservedTime?"),
        ("listenPort=1", "mqlocal manages listenPort"),
    ] {
        let output =
            mqlocal(directory.path(), &["--demo", "--messages", "1", "--set", setting]).output().unwrap();
        assert!(!output.status.success() && text(&output).contains(expected), "{}", text(&output));
    }
}
