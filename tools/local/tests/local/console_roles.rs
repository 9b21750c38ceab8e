//! The console's roles, its audit log, its sign-on proxy, and changes to its users file.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use trireme_client::{Client, ClientConfig, ConsumeOutcome, ConsumerConfig, Delivery, PushConsumer};

use crate::browser::Browser;
use crate::servers::TestServers;

const USERS: &str = "dev=dev-secret,observer\nbob=bob-secret\nann=ann-secret,1\n";
const BEHIND_PROXY: &str = "userHeader=X-Forwarded-User\ntrustedProxies=127.0.0.1";
/// A word in the body, key and tag of the test message.
const CONTENT: &str = "confidential";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A broker with a message in the topic `payments`, and a console with users.
struct RolesFixture {
    servers: TestServers,
    users: PathBuf,
    base_url: String,
}

impl RolesFixture {
    fn start(settings: &str) -> Self {
        let mut servers = TestServers::start();
        servers.broker("broker-a", "");
        for line in [
            "updateTopic -c DefaultCluster -t payments",
            "updateSubGroup -c DefaultCluster -g billing",
            "sendMessage -t payments -p confidential-body -k confidential-key -c confidential-tag",
        ] {
            let (succeeded, output) = servers.mqadmin(line);
            assert!(succeeded, "{line}: {output}");
        }
        let users = servers.directory.path().join("users.properties");
        std::fs::write(&users, USERS).unwrap();
        let base_url = servers.console("console", &format!("usersFile={}\n{settings}", users.display()));
        Self { servers, users, base_url }
    }

    /// Returns the response's status and body. A request with a body is a POST.
    fn request(&self, headers: &str, path: &str, body: Option<&Value>) -> (u16, String) {
        let address = self.base_url.trim_start_matches("http://").trim_end_matches("/#");
        let method = if body.is_some() { "POST" } else { "GET" };
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = format!(
            "{method} /api/{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\nX-Mqconsole: 1\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut connection = TcpStream::connect(address).unwrap();
        connection.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        connection.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), body.to_owned())
    }

    fn get(&self, user: &str, path: &str) -> (u16, String) {
        self.request(&format!("X-Forwarded-User: {user}"), path, None)
    }

    /// Waits for a line of the console's log that has all these parts.
    fn wait_for_line(&self, parts: &[&str]) {
        let has_line = |log: &str| log.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        wait_for(|| self.servers.log("console"), has_line);
    }
}

fn wait_for(read: impl Fn() -> String, condition: impl Fn(&str) -> bool) {
    let start = Instant::now();
    loop {
        let text = read();
        if condition(&text) {
            return;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "{text}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_gets_no_part_of_a_message_on_any_route() {
    let fixture = RolesFixture::start(BEHIND_PROXY);
    // The doctor quotes the tags that this filter does not match.
    let client = Client::start(ClientConfig::new(&fixture.servers.name_server)).unwrap();
    let config = ConsumerConfig::new("billing").subscribe("payments", "paid");
    let consume = |_: Delivery| async { ConsumeOutcome::Success };
    let _consumer = PushConsumer::start_concurrent(&client, config, consume).await.unwrap();
    wait_for(|| fixture.get("bob", "group?name=billing").1, |page| page.contains("confidential-tag"));

    assert!(fixture.get("dev", "group?name=billing").1.contains("filter-matches-nothing"));
    for path in [
        "overview",
        "broker?name=broker-a",
        "topics",
        "topic?name=payments",
        "topic-size?name=payments",
        "groups",
        "group?name=billing",
        "lite",
        "dead-letters",
        "consumers",
        "producers",
    ] {
        let (status, page) = fixture.get("dev", path);
        assert!(status == 200 && !page.contains(CONTENT), "{path}: {status} {page}");
    }
    for path in [
        "messages",
        "search",
        "message",
        "content",
        "download",
        "delayed",
        "users",
        "configuration",
        "a-new-route",
    ] {
        assert_eq!(fixture.get("dev", &format!("{path}?topic=payments")).0, 403, "{path}");
    }
    let send = json!({"topic": "payments", "body": "x"});
    assert_eq!(fixture.request("X-Forwarded-User: dev", "send", Some(&send)).0, 403);
    assert!(fixture.get("bob", "download?topic=payments").1.contains("confidential-body"));
}

#[test]
fn the_audit_log_names_sign_ins_reads_and_changes_and_has_no_message() {
    let fixture = RolesFixture::start(BEHIND_PROXY);
    let sign_in = |name: &str, password: &str| {
        fixture.request("Accept: */*", "sign-in", Some(&json!({"name": name, "password": password}))).0
    };
    assert_eq!(sign_in("ann", "ann-secret"), 200);
    fixture.wait_for_line(&["signed in", r#"user="ann""#, "127.0.0.1", "password"]);
    assert_eq!(sign_in("eve\nforged", "guessed-secret"), 401);
    fixture.wait_for_line(&["sign-in refused", r#"user="eve\nforged""#]);
    assert_eq!(fixture.get("eve", "topics").0, 403);
    fixture.wait_for_line(&["sign-in refused", r#"user="eve""#, "proxy"]);

    let rows: Value = serde_json::from_str(&fixture.get("bob", "messages?topic=payments").1).unwrap();
    fixture.wait_for_line(&["signed in", r#"user="bob""#, "proxy"]);
    fixture.wait_for_line(&[r#"user="bob""#, r#"request="messages""#, "topic=payments"]);
    let by_id = format!("download?by=id&filter=%0Aforged&text={}", rows[0]["place"].as_str().unwrap());
    assert!(fixture.get("bob", &by_id).1.contains(CONTENT));
    fixture.wait_for_line(&[r#"user="bob""#, "message found", "payments"]);
    fixture.get("dev", "download?topic=payments");
    fixture.wait_for_line(&[r#"user="dev""#, "request refused", "topic=payments"]);

    let send = json!({"topic": "payments", "body": CONTENT, "keys": CONTENT});
    let foreign = "X-Forwarded-User: ann\r\nOrigin: http://elsewhere.example";
    assert_eq!(fixture.request(foreign, "send", Some(&send)).0, 403);
    assert_eq!(fixture.request("X-Forwarded-User: ann", "send", Some(&send)).0, 200);
    fixture.wait_for_line(&[r#"user="ann""#, "change succeeded", "send", "topic=payments"]);
    let log = fixture.servers.log("console");
    assert!(!log.contains(CONTENT) && !log.contains("-secret") && !log.contains("\nforged"), "{log}");
}

#[test]
fn the_header_of_an_address_that_is_not_trusted_counts_for_nothing() {
    let fixture = RolesFixture::start("userHeader=X-Forwarded-User\ntrustedProxies=127.0.0.2");
    assert_eq!(fixture.get("ann", "topics").0, 401);
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn the_pages_hide_messages_from_an_observer_and_follow_the_file_of_users() {
    let fixture = RolesFixture::start(BEHIND_PROXY);
    let mut browser = Browser::start(fixture.servers.directory.path());
    let reopen = |browser: &mut Browser, page: &str| {
        browser.open("about:blank");
        browser.open(&format!("{}/{page}", fixture.base_url));
    };
    reopen(&mut browser, "topic/payments");
    browser.wait_for("(document.querySelector('[name=name]').value = 'dev') && (document.querySelector('[name=password]').value = 'dev-secret')");
    browser.press("Sign in");
    let closed = "/^#.(messages?|delayed|dead-letters.|users?|configuration|reset)/";
    let links =
        format!("String([...document.links].map((link) => link.hash).filter((hash) => {closed}.test(hash)))");
    for (page, text) in [
        ("topic/payments", "Max offset"),
        ("", "broker-a"),
        ("broker/broker-a", "broker-a"),
        ("group/billing", "No committed offsets yet."),
        ("dead-letters", "No dead-lettered messages."),
        ("messages?topic=payments", "An observer cannot open this page."),
    ] {
        browser.wait_for_text("observer");
        reopen(&mut browser, page);
        browser.wait_for_text(text);
        assert_eq!(browser.read(&links), "", "{page}");
    }
    assert!(
        !fixture.servers.log("console").contains("request refused"),
        "no page asks for what it may not have"
    );

    std::fs::write(&fixture.users, "dev=dev-secret,reader\n").unwrap();
    fixture.wait_for_line(&["keeping the previous ones", "line 1: unknown role"]);
    std::fs::write(&fixture.users, "dev=dev-secret\n").unwrap();
    fixture.wait_for_line(&["console users reloaded"]);
    reopen(&mut browser, "topic/payments");
    browser.wait_for_text("confidential-body");
    std::fs::write(&fixture.users, "dev=another,observer\n").unwrap();
    browser.wait_for("document.querySelector('[name=password]')");

    browser.call("Network.enable", &json!({}));
    browser.call("Network.setExtraHTTPHeaders", &json!({"headers": {"X-Forwarded-User": "dev"}}));
    reopen(&mut browser, "topics");
    browser.wait_for_text("payments");
    let foot = browser.read("document.querySelector('.foot').innerText");
    assert!(foot.contains("dev") && foot.contains("observer") && !foot.contains("Sign out"), "{foot}");
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}
