//! The console's pages about messages, in a browser, on two broker names.

use std::time::Duration;

use serde_json::{Value, json};
use trireme_client::{
    Client, ClientConfig, ConsumeFromWhere, ConsumeOutcome, ConsumerConfig, Delivery, Message, Producer,
    ProducerConfig, PushConsumer,
};

use crate::browser::Browser;
use crate::servers::TestServers;

pub const ROWS: &str = "document.querySelectorAll('tbody tr').length";

/// Two brokers, and a browser in which a user has created the topic `orders` and opened its page.
fn start() -> (TestServers, Browser, String) {
    let mut servers = TestServers::start();
    for name in ["broker-a", "broker-b"] {
        servers.broker(name, "brokerIP1=127.0.0.1");
    }
    let base_url = servers.console("console", "");
    let mut browser = Browser::start(servers.directory.path());
    browser.open(&format!("{base_url}/"));
    browser.wait_for_text("broker-a");
    browser.wait_for_text("broker-b");
    browser.open(&format!("{base_url}/topics"));
    browser.press("New topic");
    browser.fill("name", "orders");
    browser.fill("queues", "4");
    browser.press("Create");
    browser.press("Open");
    browser.wait_for(&format!("{ROWS} === 8"));
    (servers, browser, base_url)
}

fn send(browser: &mut Browser, fields: &[(&str, &str)]) {
    browser.press("Send a message");
    fields.iter().for_each(|(name, value)| browser.fill(name, value));
    browser.press("Send");
    browser.wait_for("!document.querySelector('dialog')");
}

/// Types into the search field whose label begins with this text.
fn search(browser: &mut Browser, label: &str, text: &str) {
    let field = format!("document.querySelector('input[aria-label^=\"{label}\"]')");
    browser
        .wait_for(&format!("({field}.value = {}, {field}.dispatchEvent(new Event('input')))", json!(text)));
}

/// The lines of the file that the page's download saves.
pub fn download(browser: &mut Browser) -> Vec<Value> {
    browser.wait_for("(window.saved = undefined, URL.createObjectURL = (file) => { window.saved = file; return location.hash; })");
    browser.wait_for("HTMLAnchorElement.prototype.click = function () { if (!this.download) HTMLElement.prototype.click.call(this); }");
    browser.press("Download");
    browser.press("Save file");
    browser.wait_for("window.saved && !document.querySelector('dialog')");
    browser.read("window.saved.text()").lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_message_is_sent_shown_as_stored_followed_and_redelivered() {
    const BODY: &str = r#"{"id":1790123456789012345,"id":1.50,"text":"\u00e4 <b>{,}","none":[]}"#;
    let (servers, mut browser, base_url) = start();
    browser.wait_for_text("mixed");
    let client = Client::start(ClientConfig::new(&servers.name_server)).unwrap();
    let config = ConsumerConfig {
        from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        persist: Duration::from_millis(100),
        ..ConsumerConfig::new("billing").subscribe("orders", "*")
    };
    // It accepts only what is redelivered.
    let consumer = PushConsumer::start_concurrent(&client, config, |delivery: Delivery| async move {
        let is_redelivered = delivery.iter().all(|message| message.properties.contains("RETRY_TOPIC"));
        if is_redelivered { ConsumeOutcome::Success } else { ConsumeOutcome::Later { delay_level: -1 } }
    });
    let consumer = consumer.await.unwrap();

    send(
        &mut browser,
        &[("body", BODY), ("properties", "account=9007199254740993\nsum=a=b"), ("message_group", "order-7")],
    );
    let index = protocol::message_group::queue_of_group("order-7", 8) as usize;
    browser.wait_for_text(&format!(
        "Stored in queue {} of {}",
        index % 4,
        ["broker-a", "broker-b"][index / 4]
    ));
    browser.press("View message");
    for text in ["dead-lettered (attempt 1)", "dead letter of billing", "9007199254740993", "a=b", "order-7"]
    {
        browser.wait_for_text(text);
    }
    browser.press("As stored");
    assert_eq!(browser.read("document.querySelector('pre').textContent"), BODY);
    browser.press("Indent");
    assert_eq!(
        browser.read("document.querySelector('pre').textContent"),
        "{\n  \"id\": 1790123456789012345,\n  \"id\": 1.50,\n  \"text\": \"\\u00e4 <b>{,}\",\n  \"none\": []\n}"
    );
    assert_eq!(download(&mut browser)[0]["body"], BODY);
    browser.press("Redeliver…");
    browser.press("Redeliver");
    browser.wait_for("document.querySelector('td .state.good').innerText === 'consumed'");

    browser.open(&format!("{base_url}/topic/orders"));
    send(&mut browser, &[("keys", "by-level"), ("delay_level", "18")]);
    send(&mut browser, &[("keys", "by-time"), ("delay_seconds", "3600")]);
    browser.open(&format!("{base_url}/delayed"));
    browser
        .wait_for("/timer.*by-time[^]*level 18.*by-level/.test(document.querySelector('tbody').innerText)");
    search(&mut browser, "Topic", "other");
    browser.wait_for_text("No delayed messages for the topic");
    search(&mut browser, "Topic", "orders");
    browser.wait_for("document.querySelector('tbody a').click() === undefined");
    browser.wait_for_text("not delivered to its topic yet");
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
    consumer.stop().await;
    client.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn messages_are_paged_filtered_tailed_and_downloaded() {
    let (mut servers, mut browser, base_url) = start();
    let client = Client::start(ClientConfig::new(&servers.name_server)).unwrap();
    let producer = Producer::start(&client, ProducerConfig::new("shop")).unwrap();
    // Enough for more than one chunk of a download.
    let padding = ".".repeat(40_000);
    for number in 0..150 {
        let body =
            format!("order {number} {} {padding}", if number % 50 == 0 { "Express" } else { "normal" });
        producer.send(Message::new("orders", body)).await.unwrap();
    }
    browser.open(&format!("{base_url}/messages?topic=orders"));
    let mut seen = Vec::new();
    for (rows, pager_text) in [(64, "86 more."), (64, "Page 2. 22 more."), (22, "Page 3.")] {
        browser.wait_for(&format!(
            "{ROWS} === {rows} && document.querySelector('.pager span').innerText === '{pager_text}'"
        ));
        let bodies = browser
            .read("[...document.querySelectorAll('td.preview')].map((cell) => cell.textContent).join('|')");
        seen.extend(bodies.split('|').map(|body| body.split(' ').nth(1).unwrap().parse::<u32>().unwrap()));
        browser.press("Next");
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..150).collect::<Vec<_>>());
    assert_eq!(download(&mut browser).len(), 150);
    search(&mut browser, "Filter by body", "express");
    browser.wait_for_text("3 of 150 messages matched.");
    assert_eq!(download(&mut browser).len(), 3);

    browser.press("Live tail");
    browser.wait_for_text("Stop live tail");
    browser.wait_for(&format!("{ROWS} === 3"));
    for body in ["slow one", "express one"] {
        producer.send(Message::new("orders", body)).await.unwrap();
    }
    browser.wait_for(&format!(
        "{ROWS} === 4 && document.querySelector('td.preview').innerText === 'express one'"
    ));

    let read_only = servers.console("viewer", "readOnly=true");
    browser.open(&format!("{read_only}/messages?topic=orders"));
    browser.wait_for_text("read only");
    browser.wait_for(&format!("{ROWS} === 64 && !document.body.innerText.includes('Send a message')"));
    let status = "fetch('/api/redeliver', { method: 'POST', body: '{}', headers: { 'content-type': 'application/json', 'x-mqconsole': '1' } })";
    assert_eq!(browser.read(&format!("{status}.then((response) => `${{response.status}}`)")), "403");
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
    client.stop().await;
}
