//! The console in a browser, while a broker name is down, a message is malformed or a client hangs.

use std::io::Write;
use std::net::TcpStream;

use admin::session::Session;
use protocol::header::SendMessageRequestHeader;
use protocol::{BytesMut, RemotingCommand, RequestCode, frame, sys_flag};
use rustix::process::Signal;

use crate::browser::Browser;
use crate::console_messages::{ROWS, download};
use crate::ports::free_port;
use crate::servers::TestServers;

const MISSING: &str = "broker-b did not respond: its data is missing";
const PREVIEWS: &str = "String([...document.querySelectorAll('td.preview')].map((cell) => cell.innerText))";

/// Starts a master with the topic `orders`, and the group `billing` with its topics, and returns its address.
fn broker(servers: &mut TestServers, name: &str) -> String {
    let port = free_port();
    servers.broker(name, &format!("brokerIP1=127.0.0.1\nlistenPort={port}"));
    let address = format!("127.0.0.1:{port}");
    for topic in ["orders", "%DLQ%billing", "%RETRY%billing"] {
        assert!(servers.mqadmin(&format!("updateTopic -b {address} -t {topic} -r 1 -w 1")).0);
    }
    assert!(servers.mqadmin(&format!("updateSubGroup -b {address} -g billing")).0);
    address
}

/// Stores a message with the key `k` through a raw request, so that it can be falsely flagged as compressed.
async fn store(address: &str, topic: &str, (tag, body): (&str, &'static str), sys_flag: i32) {
    let properties =
        format!("KEYS\u{1}k\u{2}TAGS\u{1}{tag}\u{2}UNIQ_KEY\u{1}{}\u{2}", body.replace(' ', "-"));
    let header = SendMessageRequestHeader {
        producer_group: "shop".into(),
        topic: topic.into(),
        sys_flag,
        properties: Some(properties.as_str().into()),
        ..SendMessageRequestHeader::default()
    };
    let request = RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(body);
    Session::start(None, None, None).call(address, request).await.unwrap();
}

fn resend_all(browser: &mut Browser, base_url: &str) {
    browser.open(&format!("{base_url}/dead-letters/billing"));
    browser.press("Resend all");
    browser.press("Send all");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_broker_name_that_is_down_is_named_and_its_old_messages_stay_out_of_a_live_tail() {
    let mut servers = TestServers::start();
    let [a, b] = ["broker-a", "broker-b"].map(|name| broker(&mut servers, name));
    for topic in ["orders", "%DLQ%billing"] {
        store(&a, topic, ("t", "old a"), 0).await;
        store(&b, topic, ("t", "old b"), 0).await;
    }
    servers.signal_and_wait("broker-b", Signal::TERM);
    // This console has never seen broker-b.
    let base_url = servers.console("console", "");
    let mut browser = Browser::start(servers.directory.path());
    for page in [
        "messages?by=id&text=old-b",
        "messages?topic=orders&by=key&text=k",
        "dead-letters",
        "messages?topic=orders",
    ] {
        browser.open("about:blank");
        browser.open(&format!("{base_url}/{page}"));
        browser.wait_for_text(MISSING);
    }
    browser.wait_for("URL.createObjectURL = () => location.hash");
    browser.press("Download");
    browser.press("Save file");
    browser.wait_for_text("The file has 1 message, but none of a broker that is down: broker-b.");
    browser.press("Cancel");
    resend_all(&mut browser, &base_url);
    browser.wait_for_text("1 message resent. None were resent from a broker that is down: broker-b.");
    browser.press("Cancel");

    browser.open(&format!("{base_url}/messages?topic=orders&live=1"));
    browser
        .wait_for(&format!("document.body.innerText.includes('Stop live tail') && {PREVIEWS} === 'old a'"));
    servers.start_again("broker-b");
    store(&b, "orders", ("t", "new b"), 0).await;
    browser.wait_for_text("new b");
    assert_eq!(browser.read(PREVIEWS), "new b,old a");
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_body_that_cannot_be_expanded_is_marked_and_hides_no_other_message() {
    let mut servers = TestServers::start();
    let address = broker(&mut servers, "broker-a");
    for topic in ["orders", "%DLQ%billing"] {
        for (body, sys_flag) in [("first", 0), ("no zlib", sys_flag::COMPRESSED), ("last", 0)] {
            store(&address, topic, ("t", body), sys_flag).await;
        }
    }
    let base_url = servers.console("console", "");
    let mut browser = Browser::start(servers.directory.path());
    for page in ["messages?topic=orders&by=key&text=k", "messages?topic=orders"] {
        browser.open("about:blank");
        browser.open(&format!("{base_url}/{page}"));
        browser
            .wait_for(&format!("{ROWS} === 3 && {PREVIEWS}.includes('compressed body cannot be expanded')"));
        let lines = download(&mut browser);
        let raw: Vec<_> = lines.iter().filter(|line| line["rawCompression"] == 0).collect();
        assert!(lines.len() == 3 && raw.len() == 1 && raw[0]["body"] == "no zlib", "{lines:?}");
    }
    browser.wait_for(
        "document.querySelector('td .state').closest('tr').querySelector('a').click() === undefined",
    );
    browser.wait_for_text("cannot be expanded. These are the stored bytes.");
    browser.wait_for_text("consumers can see it");
    resend_all(&mut browser, &base_url);
    browser.wait_for_text("2 messages resent, 1 refused");
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn an_unresponsive_client_and_the_finding_of_its_group_are_named_and_long_texts_stay_small() {
    const FITS: &str = "[...document.querySelectorAll('tr, .finding')].every((one) => one.offsetHeight < 120) \
         && [...document.querySelectorAll('.table')].every((one) => one.scrollWidth <= one.clientWidth)";
    let mut servers = TestServers::start();
    let address = broker(&mut servers, "broker-a");
    let long = "x".repeat(5_000);
    store(&address, "orders", (&long, "tagged"), 0).await;
    // Consumers that send one heartbeat and never read.
    let _hung = [("one", "a"), ("two", "a"), ("odd", long.as_str())].map(|(id, tags)| {
        let subscription = serde_json::json!({"topic": "orders", "subString": tags, "expressionType": "TAG"});
        let consumer = serde_json::json!({"groupName": "billing", "consumeType": "CONSUME_PASSIVELY",
            "messageModel": "CLUSTERING", "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET", "subscriptionDataSet": [subscription]});
        let body = serde_json::json!({"clientID": id, "consumerDataSet": [consumer]}).to_string();
        let mut connection = TcpStream::connect(&address).unwrap();
        let mut heartbeat = BytesMut::new();
        frame::encode(&RemotingCommand::request(RequestCode::HeartBeat).with_body(body), &mut heartbeat);
        connection.write_all(&heartbeat).unwrap();
        connection
    });
    let base_url = servers.console("console", "");
    let mut browser = Browser::start(servers.directory.path());
    for (page, text) in [
        ("groups", "inconsistent subscriptions"),
        ("", "inconsistent subscriptions"),
        ("consumers", "the client does not respond"),
        ("messages?topic=orders", "tagged"),
    ] {
        browser.open("about:blank");
        browser.open(&format!("{base_url}/{page}"));
        browser.wait_for_text(text);
        browser.wait_for(FITS);
    }
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}
