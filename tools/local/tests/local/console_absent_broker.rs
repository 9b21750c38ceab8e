//! The console in a browser, while one of two broker names is down or frozen, also for servers that have restarted since.

use rustix::process::Signal;
use serde_json::json;

use crate::console_freshness::{MAIN, READ_WRITE, STATES, Site, numbered, until};
use crate::console_users::post;

const PARTIAL: &str = "was applied on broker-a, but not on broker-b";

/// Opens a page, presses a button, fills in one field and submits the dialog.
fn submit_dialog(site: &mut Site, page: &str, button: &str, (field, value): (&str, &str)) {
    site.open(page);
    site.browser.press(button);
    site.browser.fill(field, value);
    site.submit();
}

fn assert_pages_name_the_absent_broker(site: &mut Site) {
    for page in [
        "",
        "brokers",
        "topics",
        "topic/orders",
        "topic/only-b",
        "lite",
        "groups",
        "group/billing",
        "group/of-b",
        "reset/billing",
        "reset/billing?topic=only-b",
        "consumers",
        "producers",
        "messages?topic=orders",
        "messages?topic=only-b",
        "delayed",
        "dead-letters",
        "dead-letters/billing",
        "users",
        "configuration",
    ] {
        site.open(page);
        site.browser.wait_for(&format!("/broker-b( \\S+)? did not respond/.test({MAIN})"));
        let text = site.browser.read(MAIN);
        assert!(!text.contains("does not exist") && !text.contains("healthy"), "{page}: {text}");
    }
    site.shows("topic/orders", "Highest lag");
    let figures = "String([...document.querySelectorAll('.figures dd')].map((one) => one.innerText))";
    site.browser.wait_for(&format!("{figures} === '–,–,–,–'"));
    site.shows("groups", "no consumers, lag unknown");
    site.open("dead-letters");
    site.browser.wait_for("document.querySelector('td.number').innerText === '≥ 1'");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn no_page_and_no_change_forgets_a_broker_name_after_a_restart_of_the_console_and_the_name_server() {
    let mut site = Site::masters(&["broker-a", "broker-b"]).await;
    site.put_topic("broker-b", "only-b", 1, READ_WRITE).await;
    site.store("broker-b", "orders", numbered(0..30)).await;
    site.store("broker-a", "%DLQ%billing", numbered(0..1)).await;
    site.shows("group/billing", "Lag: 30 messages");
    // The list shows a finding for `billing` in place of its state.
    assert!(site.browser.read(&post("group/create", &json!({"name": "audit"}))).starts_with("200 "));
    site.servers.end("broker-b", Signal::KILL);
    site.servers.restart("console");
    assert_pages_name_the_absent_broker(&mut site);

    site.servers.restart("namesrv");
    until(async || site.session.address_of("broker-a").await.is_ok()).await;
    site.servers.restart("console");
    assert_pages_name_the_absent_broker(&mut site);

    submit_dialog(&mut site, "topics", "New topic", ("name", "only-b"));
    site.dialog_says("topic only-b exists already");
    submit_dialog(&mut site, "groups", "New group", ("name", "of-b"));
    site.dialog_says("may exist already on broker-b");
    submit_dialog(&mut site, "topics", "New topic", ("name", "invoices"));
    site.dialog_says("change leaves out broker-b");
    site.confirm();
    site.browser.wait_for_text("invoices created");
    submit_dialog(&mut site, "topic/orders", "Edit", ("read_queues", "2"));
    site.dialog_says(PARTIAL);
    submit_dialog(&mut site, "group/billing", "Edit", ("retry_max", "2"));
    site.dialog_says(PARTIAL);
    site.open("dead-letters/billing");
    site.browser.press("Dismiss all");
    site.dialog_says("broker-b did not respond");
    site.submit();
    site.dialog_says("None were dismissed on broker-b.");
    submit_dialog(&mut site, "group/billing", "Delete", ("repeat", "billing"));
    site.dialog_says("may have unread messages on broker-b");
    site.confirm();
    site.dialog_says(PARTIAL);

    site.browser
        .order("Emulation.setUserAgentOverride", &json!({"userAgent": "", "acceptLanguage": "zh-CN"}));
    submit_dialog(&mut site, "topic/orders", "删除", ("repeat", "orders"));
    site.dialog_says("主题 orders 将被删除，broker-b 上可能有未消费消息");
    site.confirm();
    site.dialog_says("更改已在 broker-a 上生效，但未在 broker-b 上生效");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_frozen_broker_is_named_and_an_open_page_follows_a_restart_of_the_console() {
    let mut site = Site::masters(&["broker-a", "broker-b"]).await;
    site.shows("", "broker-b");
    site.servers.signal("broker-b", Signal::STOP);
    site.browser.wait_for_text("is registered, but cannot be asked");
    let advice = site.browser.read("document.querySelector('.findings').textContent");
    assert!(advice.contains("hangs") && !advice.contains(": set brokerIP1"), "{advice}");
    site.shows("reset/billing", "broker-b did not respond: ");
    site.servers.restart("console");
    site.shows("topic/orders", "broker-b did not respond: its data is missing");
    site.shows("", "is registered, but cannot be asked");
    site.shows("message/orders/unknown-id", "broker-b did not respond: ");

    site.servers.signal("broker-b", Signal::CONT);
    site.shows("broker/broker-a", "console started at");
    let start = format!("{MAIN}.match(/console started at (.*)/)[1]");
    let first = site.browser.read(&start);
    site.servers.restart("console");
    site.browser.wait_for(&format!("{start} !== {}", json!(first)));
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn no_finding_misses_a_leader_that_the_table_shows() {
    let mut site = Site::raft_group().await;
    site.console("console", crate::console_freshness::AS_ADMIN);
    site.open("");
    site.browser.wait_for(&format!("{STATES} === 'in sync,in sync,leader'"));
    for node in ["n0", "n1"] {
        site.servers.signal(node, Signal::STOP);
    }
    site.browser.wait_for(&format!(
        "{MAIN}.includes('so it accepts no messages') && !document.querySelector('.leads')"
    ));
    site.servers.signal("n1", Signal::CONT);
    let first_with_leader = format!("document.querySelector('.leads') && (window.shown = {MAIN})");
    site.browser.wait_for(&first_with_leader);
    let shown = site.browser.read("window.shown");
    assert!(!shown.contains("so it accepts no messages"), "{shown}");
    site.finish();
}
