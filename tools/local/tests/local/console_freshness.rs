//! The console in a browser, for brokers with users and TLS: it shows nothing stale, and says what a list lacks.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use admin::offsets;
use admin::session::Session;
use client::{ClientTls, Credentials};
use protocol::body::{Body, MessageQueue, SubscriptionGroupConfig};
use protocol::header::{CreateTopicRequestHeader, SendMessageRequestHeader};
use protocol::{RemotingCommand, RequestCode, perm};
use rustix::process::Signal;
use serde_json::json;

use crate::browser::Browser;
use crate::console_messages::{ROWS, download};
use crate::ports::free_port;
use crate::servers::Servers;

pub const SECURED: &str = r#"tls.server.mode=enforcing
authenticationEnabled=true
authorizationEnabled=true
initAuthenticationUser={"username":"admin","password":"admin-secret"}
innerClientAuthenticationCredentials={"accessKey":"broker","secretKey":"broker-secret"}
brokerIP1=127.0.0.1"#;
pub const AS_ADMIN: &str = "tls.enable=true\naccessKey=admin\nsecretKey=admin-secret";
pub const READ_WRITE: i32 = perm::READ | perm::WRITE;
pub const MISSING: &str = "broker-b did not respond: its data is missing";
pub const MAIN: &str = "document.querySelector('main').innerText";
pub const STATES: &str =
    "[...document.querySelectorAll('.broker td > .state')].map((one) => one.innerText).sort().join()";

/// Brokers that accept only TLS and signed requests, and a browser.
pub struct Site {
    pub browser: Browser,
    pub servers: Servers,
    pub session: Session,
    /// The beginning of the addresses of the last console that was started.
    pub home: String,
}

impl Site {
    pub fn of(servers: Servers) -> Self {
        let (tls, user) = (ClientTls::trusting_everybody(), Credentials::new("admin", "admin-secret"));
        let session = Session::start(Some(&servers.name_server), Some(tls), Some(user));
        Self { browser: Browser::start(servers.directory.path()), servers, session, home: String::new() }
    }

    /// The replicas `n0`, `n1` and `n2` of `broker-a`, with the topic `orders`.
    pub async fn raft_group() -> Self {
        let mut servers = Servers::start();
        let nodes = ["n0", "n1", "n2"];
        let peers = nodes.map(|node| format!("{node}-127.0.0.1:{}", free_port())).join(";");
        let group = format!(
            "brokerName=broker-a\nenableDLegerCommitLog=true\ndLegerGroup=broker-a\ndLegerPeers={peers}"
        );
        for node in nodes {
            servers.broker(
                node,
                &format!("{SECURED}\n{group}\ndLegerSelfId={node}\nlistenPort={}", free_port()),
            );
        }
        let site = Self::of(servers);
        until(async || site.session.replicas("DefaultCluster").await.is_ok_and(|all| all.len() == 3)).await;
        site.put_topic("broker-a", "orders", 1, READ_WRITE).await;
        site
    }

    /// Masters with the topic `orders` and the group `billing`, which has no lag, and their console.
    pub async fn masters(names: &[&str]) -> Self {
        let mut servers = Servers::start();
        for name in names {
            servers.broker(name, &format!("{SECURED}\nlistenPort={}", free_port()));
        }
        let mut site = Self::of(servers);
        for name in names {
            for topic in ["orders", "%DLQ%billing", "%RETRY%billing"] {
                site.put_topic(name, topic, 1, READ_WRITE).await;
            }
            let (address, queue) = (site.address(name).await, MessageQueue::new("orders", *name, 0));
            let create = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup);
            site.session
                .ask(&address, create.with_body(SubscriptionGroupConfig::new("billing").encode()))
                .await
                .unwrap();
            offsets::set_consumed(&site.session, &address, "billing", &queue, 0).await.unwrap();
        }
        site.console("console", AS_ADMIN);
        site
    }

    pub fn console(&mut self, name: &str, settings: &str) {
        self.home = self.servers.console(name, settings);
    }

    pub async fn address(&self, broker: &str) -> String {
        self.session.address_of(broker).await.unwrap()
    }

    /// Creates or changes a topic, and waits for its new route.
    pub async fn put_topic(&self, broker: &str, topic: &str, queues: i32, perm: i32) {
        let header = CreateTopicRequestHeader {
            topic: topic.into(),
            read_queue_nums: queues,
            write_queue_nums: queues,
            perm,
            topic_filter_type: "SINGLE_TAG".into(),
            ..CreateTopicRequestHeader::default()
        };
        let request = RemotingCommand::request_with(RequestCode::UpdateAndCreateTopic, &header);
        until(async || {
            let Ok(address) = self.session.address_of(broker).await else { return false };
            self.session.ask(&address, request.clone()).await.is_ok()
        })
        .await;
        until(async || {
            let all = self.session.route(topic).await.unwrap_or_default().queue_datas;
            all.iter()
                .any(|one| one.broker_name == broker && one.perm == perm && one.write_queue_nums == queues)
        })
        .await;
    }

    /// Stores messages with the key `k`, one for each body.
    pub async fn store(&self, broker: &str, topic: &str, bodies: impl IntoIterator<Item = String>) {
        let address = self.address(broker).await;
        for body in bodies {
            let id = String::from_iter(body.chars().filter(char::is_ascii_alphanumeric));
            let header = SendMessageRequestHeader {
                producer_group: "shop".into(),
                topic: topic.into(),
                properties: Some(format!("KEYS\u{1}k\u{2}UNIQ_KEY\u{1}{broker}-{id}\u{2}").as_str().into()),
                ..SendMessageRequestHeader::default()
            };
            let request = RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(body);
            self.session.ask(&address, request).await.unwrap();
        }
    }

    pub async fn committed(&self, broker: &str) -> Option<i64> {
        let queue = MessageQueue::new("orders", broker, 0);
        offsets::consumed(&self.session, &self.address(broker).await, "billing", &queue).await.unwrap()
    }

    /// Makes a member of `billing` that filters `orders` by these tags, and pulls nothing. It leaves when the result is stopped.
    pub async fn join(&self, broker: &str, tags: &str) -> Session {
        let subscriptions = [("orders", tags), ("%RETRY%billing", "*")].map(
            |(topic, tags)| json!({"topic": topic, "subString": tags, "expressionType": "TAG", "subVersion": 1}),
        );
        let consumer = json!({"groupName": "billing", "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING",
            "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET", "subscriptionDataSet": subscriptions});
        let body = json!({"clientID": "member", "consumerDataSet": [consumer]}).to_string();
        let (tls, user) = (ClientTls::trusting_everybody(), Credentials::new("admin", "admin-secret"));
        let member = Session::start(None, Some(tls), Some(user));
        let heartbeat = RemotingCommand::request(RequestCode::HeartBeat).with_body(body);
        member.ask(&self.address(broker).await, heartbeat).await.unwrap();
        member
    }

    /// Ticks the box that confirms the dialog's warnings, and submits it.
    pub fn confirm(&mut self) {
        self.browser.wait_for("document.querySelector('dialog [name=is_confirmed]').click() === undefined");
        self.submit();
    }

    pub fn open(&mut self, page: &str) {
        self.browser.open("about:blank");
        self.browser.open(&format!("{}/{page}", self.home));
    }

    pub fn shows(&mut self, page: &str, text: &str) {
        self.open(page);
        self.browser.wait_for_text(text);
    }

    /// Sets the field of a page that has this label.
    pub fn choose(&mut self, label: &str, value: &str) {
        let field = format!("document.querySelector('main [aria-label=\"{label}\"]')");
        self.browser
            .wait_for(&format!("({field}.value = '{value}', {field}.dispatchEvent(new Event('change')))"));
    }

    pub fn dialog_says(&mut self, text: &str) {
        let dialog = "document.querySelector('dialog:has([type=submit]:enabled)')";
        self.browser.wait_for(&format!("{dialog}.innerText.includes({})", json!(text)));
    }

    pub fn submit(&mut self) {
        self.browser.wait_for("document.querySelector('dialog [type=submit]:enabled').click() === undefined");
    }

    pub fn finish(self) {
        assert!(self.browser.complaints().is_empty(), "{:#?}", self.browser.complaints());
    }
}

pub fn numbered(numbers: std::ops::Range<u32>) -> impl Iterator<Item = String> {
    numbers.map(|number| format!("order {number}."))
}

pub async fn until(is_met: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_met().await {
        assert!(Instant::now() < deadline, "the condition never came true");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Whether a console has ended a checkup. A request for metrics does not count as an open page.
fn has_checked(metrics_port: u16) -> bool {
    let Ok(mut connection) = TcpStream::connect(("127.0.0.1", metrics_port)) else { return false };
    connection.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut page = String::new();
    connection.read_to_string(&mut page).unwrap();
    page.contains("trireme_doctor_findings")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_lost_majority_shows_at_once_in_an_idle_console_and_in_a_new_one() {
    let (mut site, port) = (Site::raft_group().await, free_port());
    let metrics = format!(
        "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\nmetricsPromExporterPort={port}"
    );
    site.console("idle", &format!("{AS_ADMIN}\n{metrics}"));
    until(async || has_checked(port)).await;
    for node in ["n1", "n2"] {
        site.servers.end(node, Signal::KILL);
    }
    site.open("");
    site.browser.wait_for("document.querySelector('.verdict')");
    let first = site.browser.read(MAIN);
    assert!(!first.contains("healthy"), "{first}");
    site.browser.wait_for_text("1 of 3 replicas respond");
    site.browser.wait_for(&format!("{STATES}.startsWith('no leader,unreachable')"));
    site.browser.wait_for("/checked \\d+ s ago/.test(document.querySelector('.verdict').innerText)");
    site.browser.wait_for(
        "document.querySelector('.findings').textContent.includes('mqbroker -c CONFIGURATION_OF_n2')",
    );

    site.console("new", AS_ADMIN);
    site.open("");
    site.browser.wait_for(&format!("{STATES}.endsWith(',unreachable,unreachable')"));
    site.shows("configuration", "broker-a n1 did not respond");
    site.browser.wait_for_text("broker-a n2 did not respond");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_replica_that_hangs_leaves_an_idle_console_its_warning() {
    let mut site = Site::raft_group().await;
    let port = free_port();
    site.servers.signal("n2", Signal::STOP);
    let metrics = format!(
        "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\nmetricsPromExporterPort={port}"
    );
    site.console("idle", &format!("{AS_ADMIN}\n{metrics}"));
    until(async || has_checked(port)).await;
    site.open("");
    site.browser.wait_for("document.querySelector('.verdict')");
    let first = site.browser.read("document.querySelector('.verdict').innerText");
    assert!(first.contains("The cluster has") && first.contains("checked"), "{first}");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_forgotten_broker_and_the_former_address_of_a_slave_do_not_count_as_down() {
    let mut site = Site::masters(&["broker-a", "broker-b"]).await;
    let slave = || {
        format!("{SECURED}\nbrokerName=broker-a\nbrokerId=1\nbrokerRole=SLAVE\nlistenPort={}", free_port())
    };
    site.servers.broker("slave", &slave());
    site.open("");
    site.browser.wait_for(&format!("{STATES}.split(',').length === 3"));
    site.servers.end("broker-b", Signal::TERM);
    site.servers.end("slave", Signal::TERM);
    site.servers.broker("slave", &slave());
    site.browser.wait_for_text("broker-b did not respond");
    let create = |site: &mut Site, name: &str| {
        let request = json!({"method": "POST", "headers": {"content-type": "application/json", "x-mqconsole": "1"},
            "body": json!({"name": name, "queues": 1}).to_string()});
        site.browser
            .read(&format!("fetch('/api/topic/create', {request}).then((response) => response.text())"))
    };
    let response = create(&mut site, "before");
    assert!(response.contains("but not on broker-b"), "{response}");

    let forget = RemotingCommand::request(RequestCode::ForgetBroker).with_ext("brokerName", "broker-b");
    site.session.ask(&site.servers.name_server, forget).await.unwrap();
    site.browser.wait_for_text("The cluster is healthy");
    assert_eq!(create(&mut site, "after"), "[]");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_failover_shows_no_lag_of_the_whole_log_and_wrong_credentials_no_verdict() {
    let mut site = Site::raft_group().await;
    site.store("broker-a", "orders", numbered(0..300)).await;
    site.console("console", AS_ADMIN);
    site.open("");
    site.browser.wait_for(&format!("{STATES} === 'in sync,in sync,leader'"));
    let leader =
        site.browser.read("document.querySelector('.leads').closest('tr').querySelector('b').innerText");
    site.browser.wait_for(&format!("(window.seen = new Set(), setInterval(() => seen.add({STATES}), 20))"));
    site.servers.end(&leader, Signal::KILL);
    site.browser.wait_for(&format!("{STATES}.startsWith('in sync,leader,unreachable')"));
    let seen = site.browser.read("[...seen].join(' | ')");
    assert!(!seen.contains("lag:"), "{seen}");
    assert!(!site.browser.read(MAIN).contains("healthy"));

    site.console("wrong", "tls.enable=true\naccessKey=admin\nsecretKey=guess");
    site.shows("brokers", "Wrong credentials");
    let row = site.browser.read("document.querySelector('tbody tr').innerText");
    assert!(row.contains("unknown") && !row.contains("classic") && !row.contains("takes no"), "{row}");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn the_page_of_a_console_that_hangs_or_has_ended_loses_its_verdict() {
    const UNKNOWN: &str = "The current state is unknown";
    let mut site = Site::masters(&["broker-a"]).await;
    let users = site.servers.directory.path().join("users.properties");
    std::fs::write(&users, "ann=right\n").unwrap();
    site.console("https", &format!("{AS_ADMIN}\ntls.server.mode=enforcing\nusersFile={}", users.display()));
    site.home = site.home.replace("http:", "https:");
    site.browser.order("Security.setIgnoreCertificateErrors", &json!({"ignore": true}));
    site.open("");
    site.browser.wait_for("(document.querySelector('[name=name]').value = 'ann') && (document.querySelector('[name=password]').value = 'right')");
    site.browser.press("Sign in");
    site.browser.wait_for_text("; checked");

    site.servers.signal("https", Signal::STOP);
    site.browser.wait_for_text("Last updated");
    site.browser.wait_for_text(&format!("The console does not respond. {UNKNOWN}"));
    site.browser.wait_for("!document.querySelector('.verdict, .chart, .broker')");
    site.servers.signal("https", Signal::CONT);
    site.browser.wait_for_text("; checked");

    site.servers.end("https", Signal::KILL);
    site.browser.wait_for_text(&format!("Is mqconsole still running? {UNKNOWN}"));
    site.browser.wait_for("!document.querySelector('.verdict, .chart, .broker')");
    site.browser.press("Sign out ann");
    site.browser.wait_for_text("You are still signed in.");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_reset_asks_the_brokers_again_and_names_the_broker_that_it_missed() {
    let mut site = Site::masters(&["broker-a", "broker-b"]).await;
    site.shows("reset/billing", "No change");
    site.choose("Time", "");
    site.browser
        .wait_for(&format!("{MAIN}.includes('Enter a time.') && !document.querySelector('main .primary')"));
    site.choose("Reset to", "end");
    site.browser.press("Reset offsets");
    site.dialog_says("No change");
    site.store("broker-a", "orders", numbered(0..20)).await;
    site.submit();
    site.browser.wait_for_text("reset: 0 messages again, 0 messages skipped.");
    assert_eq!(site.committed("broker-a").await, Some(0));

    site.store("broker-a", "orders", numbered(20..25)).await;
    site.browser.press("Reset offsets");
    site.dialog_says("will skip 25 messages");
    site.dialog_says("billing in orders");
    site.store("broker-a", "orders", numbered(25..30)).await;
    site.submit();
    site.browser.wait_for_text("Offsets of billing reset: 0 messages again, 25 messages skipped.");
    assert_eq!(site.committed("broker-a").await, Some(25));

    site.choose("Reset to", "start");
    site.browser.wait_for_text("will consume 25 messages again");
    site.browser.press("Reset offsets");
    site.dialog_says("will consume 25 messages again");
    site.store("broker-b", "orders", numbered(0..50)).await;
    let queue = MessageQueue::new("orders", "broker-b", 0);
    offsets::set_consumed(&site.session, &site.address("broker-b").await, "billing", &queue, 50)
        .await
        .unwrap();
    site.submit();
    site.dialog_says("Nothing was reset");
    site.dialog_says("will consume 75 messages again");
    assert_eq!(site.committed("broker-a").await, Some(25));
    site.browser.press("Cancel");

    let create = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup);
    for broker in ["broker-a", "broker-b"] {
        let create = create.clone().with_body(SubscriptionGroupConfig::new("audit").encode());
        site.session.ask(&site.address(broker).await, create).await.unwrap();
    }
    site.shows("reset/audit", "no committed offsets yet");
    site.choose("Topic", "orders");
    site.choose("Reset to", "end");
    site.browser.wait_for_text("will skip 80 messages");
    site.browser.press("Reset offsets");
    site.dialog_says("will skip 80 messages");
    site.submit();
    site.browser.wait_for_text("Offsets of audit reset");

    let subscription = json!({"topic": "orders", "subString": "paid", "subVersion": 1});
    let member =
        json!({"groupName": "billing", "messageModel": "CLUSTERING", "subscriptionDataSet": [subscription]});
    let heartbeat = json!({"clientID": "app", "consumerDataSet": [member]}).to_string();
    let heartbeat = RemotingCommand::request(RequestCode::HeartBeat).with_body(heartbeat);
    site.session.ask(&site.address("broker-a").await, heartbeat).await.unwrap();
    site.shows("reset/billing", "its filter paid leaves out");
    site.choose("Reset to", "end");
    site.servers.end("broker-b", Signal::KILL);
    site.browser.wait_for_text("broker-b did not respond");
    site.browser.press("Reset offsets");
    site.dialog_says("will skip 5 messages.");
    site.dialog_says("The reset does not reach broker-b.");
    site.submit();
    site.dialog_says("but not on broker-b");
    assert_eq!(site.committed("broker-a").await, Some(30));
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_message_takes_the_current_route_and_a_mistyped_topic_has_no_rows() {
    let mut site = Site::masters(&["broker-a"]).await;
    site.put_topic("broker-a", "orders", 64, READ_WRITE).await;
    let send = |site: &mut Site, level: &str| {
        site.browser.press("Send a message");
        site.browser.fill("delay_level", level);
        site.submit();
    };
    site.shows("messages?topic=orders", "As of");
    send(&mut site, "0");
    site.browser.wait_for(&format!("{ROWS} === 1 && !document.querySelector('dialog')"));
    site.choose("Topic", "ordres");
    site.browser.wait_for(&format!(
        "{MAIN}.includes('ordres') && {ROWS} === 0 && !{MAIN}.includes('Send a message')"
    ));
    let typo = json!({"method": "POST", "headers": {"content-type": "application/json", "x-mqconsole": "1"},
        "body": json!({"topic": "ordres", "body": "b"}).to_string()});
    let response =
        site.browser.read(&format!("fetch('/api/send', {typo}).then((response) => response.text())"));
    assert!(response.contains("topic ordres does not exist"), "{response}");

    site.choose("Topic", "orders");
    site.put_topic("broker-a", "orders", 1, READ_WRITE).await;
    for (level, notice) in [("0", "Stored in queue"), ("18", "delivered when it is due")] {
        send(&mut site, level);
        site.browser.wait_for(&format!(
            "!document.querySelector('dialog') && document.querySelector('.told').innerText.includes('{notice}')"
        ));
    }
    send(&mut site, "99");
    site.dialog_says("the delay level must be at most 18 on broker-a, got 99");
    site.put_topic("broker-a", "orders", 1, perm::READ).await;
    site.browser.fill("delay_level", "0");
    site.submit();
    site.dialog_says("has no writable queue");
    site.put_topic("broker-a", "orders", 1, perm::WRITE).await;
    site.shows("messages?topic=orders", "The topic is not readable on broker-a.");
    assert!(!site.browser.read(MAIN).contains("No messages found"));
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_second_resend_needs_a_confirmation_and_a_download_has_only_the_open_dead_letters() {
    let mut site = Site::masters(&["broker-a"]).await;
    site.store("broker-a", "%DLQ%billing", numbered(0..3)).await;
    let (address, retries) =
        (site.address("broker-a").await, MessageQueue::new("%RETRY%billing", "broker-a", 0));
    let resend_last = |site: &mut Site| {
        site.open("dead-letters/billing");
        site.browser
            .wait_for("document.querySelector('tbody tr:last-child .act button').click() === undefined");
        site.submit();
    };
    resend_last(&mut site);
    site.browser.wait_for_text("Message resent to billing.");
    resend_last(&mut site);
    site.dialog_says("was resent before");
    assert_eq!(offsets::max(&site.session, &address, &retries).await.unwrap(), 1);
    site.submit();
    site.browser.wait_for_text("Message resent to billing.");
    assert_eq!(offsets::max(&site.session, &address, &retries).await.unwrap(), 2);

    site.browser.press("Dismiss");
    site.submit();
    site.browser.wait_for(&format!("{ROWS} === 2 && !document.querySelector('dialog')"));
    assert_eq!(download(&mut site.browser).len(), 2);
    site.browser.press("Show closed too");
    site.browser.wait_for(&format!("{ROWS} === 3"));
    assert_eq!(download(&mut site.browser).len(), 3);
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_search_by_key_has_all_messages_or_says_that_there_are_more() {
    const BY_KEY: &str = "messages?topic=orders&by=key&text=k";
    const PARTIAL: &str = "broker-a may have more messages with this key";
    let mut site = Site::masters(&["broker-a", "broker-b"]).await;
    site.store("broker-a", "orders", numbered(0..100)).await;
    site.store("broker-b", "orders", numbered(100..150)).await;
    site.open(BY_KEY);
    site.browser.wait_for(&format!("{ROWS} === 150"));
    assert!(!site.browser.read(MAIN).contains(PARTIAL));
    assert_eq!(download(&mut site.browser).len(), 150);
    site.store("broker-a", "orders", numbered(150..450)).await;
    site.shows(BY_KEY, PARTIAL);
    site.shows(&format!("{BY_KEY}&filter=order 0."), "1 of 450 messages matched.");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn every_list_names_a_broker_that_is_down_and_its_figures_become_unknown() {
    const LAG: &str = "document.querySelector('tbody td.number').innerText";
    let mut site = Site::masters(&["broker-a", "broker-b"]).await;
    site.store("broker-a", "orders", numbered(0..3)).await;
    site.store("broker-b", "orders", numbered(3..7)).await;
    site.open("groups");
    site.browser.wait_for(&format!("{LAG} === '7'"));
    assert!(!site.browser.read(MAIN).contains("did not respond"));
    site.servers.end("broker-b", Signal::KILL);
    site.browser.wait_for(&format!("{LAG} === '≥ 3'"));

    // This console has never seen broker-b.
    site.console("new", AS_ADMIN);
    for page in [
        "",
        "brokers",
        "topics",
        "topic/orders",
        "groups",
        "group/billing",
        "delayed",
        "lite",
        "consumers",
        "producers",
    ] {
        site.shows(page, MISSING);
    }
    site.shows("brokers", "unknown: no replica reports its state");
    site.open("configuration");
    site.browser.wait_for(&format!("/broker-b \\S+ did not respond/.test({MAIN})"));
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn back_returns_to_the_same_page_and_a_message_is_shown_in_hexadecimal_and_in_chinese() {
    const FIRST: &str = "document.querySelector('tbody a').click() === undefined";
    let mut site = Site::masters(&["broker-a"]).await;
    site.store("broker-a", "orders", numbered(0..70).chain(["\u{8}\u{1}\u{12}\u{1}a".to_owned()])).await;
    site.shows("messages?topic=orders", "7 more.");
    site.browser.press("Next");
    site.browser.wait_for_text("Page 2.");
    site.browser.wait_for(FIRST);
    site.browser.wait_for_text("consumers can see it");
    site.browser.press("Download");
    site.browser.wait_for("document.querySelector('dialog') && history.back() === undefined");
    site.browser.wait_for(&format!(
        "{MAIN}.includes('Page 2.') && {ROWS} === 7 && !document.querySelector('dialog')"
    ));
    site.shows("user/50%", "50%");

    site.browser
        .order("Emulation.setUserAgentOverride", &json!({"userAgent": "", "acceptLanguage": "zh-CN"}));
    site.open("messages?topic=orders");
    site.browser.wait_for(FIRST);
    site.browser.wait_for_text("08 01 12 01 61");
    site.browser.wait_for_text("消费者可以看到它");
    site.open("configuration");
    site.browser.wait_for("document.querySelector('main .empty a').href.includes('which=unknown')");
    let users = site.servers.directory.path().join("users.properties");
    std::fs::write(&users, "ann=right\n").unwrap();
    site.console("closed", &format!("{AS_ADMIN}\nusersFile={}", users.display()));
    site.open("");
    site.browser.wait_for("(document.querySelectorAll('.door input').forEach((one) => { one.value = 'ann'; }), document.querySelector('.door button').click() === undefined)");
    site.browser.wait_for_text("用户名或密码错误");
    site.finish();
}
