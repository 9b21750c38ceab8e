//! The console as a user sees it: each page in a browser, for a group whose leader is killed meanwhile.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::browser::Browser;
use crate::console_users::WITH_USERS;
use rustix::process::{Pid, Signal, kill_process};
use trireme_client::{
    Client, ClientConfig, ConsumeFromWhere, ConsumeOutcome, ConsumerConfig, Delivery, PushConsumer,
};

/// A running `mqlocal`, with the name, address and pid that it printed for each server.
struct MqlocalCluster {
    child: Child,
    servers: Vec<(String, String, i32)>,
}

impl MqlocalCluster {
    fn start(directory: &std::path::Path, settings: &str) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_mqlocal"))
            .args(["--free-ports", "--dir"])
            .arg(directory)
            .args(settings.lines().map(|setting| format!("--set={setting}")))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut servers = Vec::new();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        for line in lines.by_ref() {
            let words: Vec<&str> = line.split_whitespace().collect();
            if let [name, address, pid, _] = words[..]
                && let Ok(pid) = pid.parse()
            {
                servers.push((name.to_owned(), address.to_owned(), pid));
            }
            if line.starts_with("Ctrl-C") {
                break;
            }
        }
        // Read on, or the cluster would block on a full pipe.
        std::thread::spawn(move || lines.for_each(drop));
        assert_eq!(servers.len(), 5, "{servers:?}");
        Self { child, servers }
    }

    fn address(&self, name: &str) -> &str {
        &self.servers.iter().find(|(known, _, _)| known == name).unwrap().1
    }

    fn signal(&self, name: &str, signal: Signal) {
        let (_, _, pid) = self.servers.iter().find(|(known, _, _)| known == name).unwrap();
        kill_process(Pid::from_raw(*pid).unwrap(), signal).unwrap();
    }
}

impl Drop for MqlocalCluster {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A consumer that accepts everything but `bad`, which goes to the dead letters at once.
async fn consumer(name_server: &str) -> (Client, PushConsumer) {
    let client = Client::start(ClientConfig::new(name_server)).unwrap();
    let config = ConsumerConfig {
        from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        ..ConsumerConfig::new("billing").subscribe("orders", "*")
    };
    let consumer = PushConsumer::start_concurrent(&client, config, |delivery: Delivery| async move {
        let is_bad = delivery.iter().any(|message| message.body.starts_with(b"bad"));
        // To the dead letters at once.
        if is_bad { ConsumeOutcome::Later { delay_level: -1 } } else { ConsumeOutcome::Success }
    });
    let consumer = consumer.await.unwrap();
    (client, consumer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn every_page_works_before_and_after_the_leader_is_killed() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = MqlocalCluster::start(&directory.path().join("data"), "");
    let base_url = format!("http://{}/#", cluster.address("console"));
    let mut browser = Browser::start(directory.path());

    browser.open(&format!("{base_url}/"));
    // The test does not check the overall state, which also depends on this machine's disk.
    browser.wait_for("document.querySelectorAll('.state.good, .state.calm').length === 3");
    browser.wait_for_text("group address 127.0.0.1:");
    browser.open(&format!("{base_url}/topics"));
    browser.press("New topic");
    browser.fill("name", "orders");
    browser.press("Create");
    browser.press("Open");
    let (client, consumer) = consumer(cluster.address("namesrv")).await;
    for body in ["good one", "bad one"] {
        browser.press("Send a message");
        browser.fill("body", body);
        browser.fill("keys", "key-1");
        browser.press("Send");
        browser.wait_for("!document.querySelector('dialog')");
    }
    browser.press("View message");
    browser.wait_for_text("bad one");
    browser.wait_for("document.querySelector('main').innerText.includes('billing') && document.querySelector('.state.good')");

    browser.open(&format!("{base_url}/messages?topic=orders&by=key&text=key-1"));
    browser.wait_for("document.querySelectorAll('tbody tr').length === 2");
    browser.open(&format!("{base_url}/dead-letters"));
    browser.press("billing");
    browser.press("Resend");
    browser.press("Send");
    browser.wait_for_text("Message resent to");
    // The message becomes a dead letter once more.
    browser.open(&format!("{base_url}/dead-letters"));
    browser.wait_for("document.querySelector('tbody td.number').innerText === '2'");
    browser.open(&format!("{base_url}/configuration"));
    browser.wait_for_text("dLegerSelfId");
    browser.open(&format!("{base_url}/groups"));
    browser.press("billing");
    browser.wait_for_text("No lag.");
    browser.press("Reset offsets");
    browser.wait_for_text("The group will consume 2 messages again.");

    browser.open(&format!("{base_url}/"));
    browser.wait_for("document.querySelector('.progress.leads')");
    let leader =
        browser.read("document.querySelector('.progress.leads').closest('tr').querySelector('b').innerText");
    cluster.signal(&leader, Signal::KILL);
    browser.wait_for_text(&format!("took over leadership from {leader}"));
    browser.wait_for_text("stored under this leader since");
    for (page, text) in [
        ("topics", "orders"),
        ("topic/orders", "billing"),
        ("groups", "billing"),
        ("group/billing", "Assigned to"),
        ("reset/billing", "will consume"),
        ("messages?topic=orders", "good one"),
        ("dead-letters/billing", "bad one"),
        ("configuration", "dLegerSelfId"),
        ("", "Brokers"),
    ] {
        browser.open(&format!("{base_url}/{page}"));
        browser.wait_for_text(text);
    }
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
    consumer.stop().await;
    tokio::time::timeout(Duration::from_secs(30), client.stop()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn dead_letters_are_resent_and_dismissed_and_only_open_ones_are_listed() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = MqlocalCluster::start(&directory.path().join("data"), "");
    let base_url = format!("http://{}/#", cluster.address("console"));
    let mut browser = Browser::start(directory.path());
    browser.open(&format!("{base_url}/topics"));
    browser.press("New topic");
    browser.fill("name", "orders");
    browser.press("Create");
    browser.press("Open");
    let (client, consumer) = consumer(cluster.address("namesrv")).await;
    for body in ["bad one", "bad two", "bad three"] {
        browser.press("Send a message");
        browser.fill("body", body);
        browser.press("Send");
        browser.wait_for("!document.querySelector('dialog')");
    }
    let open_at = |browser: &mut Browser, retained: u8, open: u8| {
        browser.open(&format!("{base_url}/dead-letters"));
        let numbers =
            "String([...document.querySelectorAll('tbody td.number')].map((cell) => cell.innerText))";
        browser.wait_for(&format!("{numbers} === '{retained},{open}'"));
        browser.press("billing");
        browser.wait_for(&format!("document.querySelectorAll('td.preview').length === {open}"));
    };
    open_at(&mut browser, 3, 3);
    let cells = "[...document.querySelector('tbody tr').cells].slice(-3, -1).map((cell) => cell.innerText)";
    assert_eq!(browser.read(&format!("String({cells})")), "orders,1");
    browser.press("Dismiss");
    browser.press("Close without resending");
    browser.wait_for_text("1 dead letter dismissed.");

    // The two messages fail again after each resend, and are new dead letters then.
    for retained in [3, 5] {
        open_at(&mut browser, retained, 2);
        browser.press("Resend all");
        browser.press("Send all");
        browser.wait_for_text("2 messages resent.");
        browser.wait_for("!document.querySelector('dialog')");
    }
    open_at(&mut browser, 7, 2);
    browser.press("Dismiss all");
    browser.press("Close without resending");
    browser.wait_for_text("No open dead letters.");
    browser.press("Show closed too");
    browser.wait_for("document.querySelectorAll('td.preview').length === 7");
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
    consumer.stop().await;
    tokio::time::timeout(Duration::from_secs(30), client.stop()).await.unwrap();
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn a_late_name_server_empties_no_page_and_a_change_keeps_what_it_does_not_name() {
    const STATES: &str = "document.querySelectorAll('.state.good, .state.calm').length === 3";
    let directory = tempfile::tempdir().unwrap();
    let cluster = MqlocalCluster::start(&directory.path().join("data"), "");
    let base_url = format!("http://{}/#", cluster.address("console"));
    let mut browser = Browser::start(directory.path());

    browser.open(&format!("{base_url}/topics"));
    browser.press("New topic");
    browser.fill("name", "orders");
    browser.press("Create");
    browser.press("Open");
    for (field, value, shown) in
        [("write_queues", "4", "8 to read, 4 to write"), ("read_queues", "6", "6 to read, 4")]
    {
        browser.press("Edit");
        browser.fill(field, value);
        browser.wait_for("document.querySelector('dialog [type=submit]').click() === undefined");
        browser.wait_for_text(shown);
        browser.wait_for("!document.querySelector('dialog')");
    }

    browser.open(&format!("{base_url}/"));
    browser.wait_for(STATES);
    cluster.signal("namesrv", Signal::STOP);
    browser.wait_for_text("the list of brokers is");
    browser.wait_for(STATES);
    for (page, text) in
        [("topics", "orders"), ("topic/orders", "6 to read"), ("configuration", "dLegerSelfId")]
    {
        browser.open(&format!("{base_url}/{page}"));
        browser.wait_for_text(text);
    }
    cluster.signal("namesrv", Signal::CONT);
    browser.open(&format!("{base_url}/"));
    browser.wait_for("!document.body.innerText.includes('the list of brokers is')");
    browser.wait_for(STATES);
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn the_console_of_mqlocal_works_with_users() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = MqlocalCluster::start(&directory.path().join("data"), WITH_USERS);
    let base_url = format!("http://{}/#", cluster.address("console"));
    let mut browser = Browser::start(directory.path());
    browser.open(&format!("{base_url}/"));
    browser.wait_for("document.querySelectorAll('.state.good, .state.calm').length === 3");
    browser.open(&format!("{base_url}/topics"));
    browser.press("New topic");
    browser.fill("name", "orders");
    browser.press("Create");
    browser.wait_for_text("orders created");
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}
