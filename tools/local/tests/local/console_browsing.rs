//! The console in a browser: reading messages in place, sorted lists, a phone's screen, and Chinese.

use std::time::Duration;

use serde_json::json;
use trireme_client::{Client, ClientConfig, Message, MessageQueue, Producer, ProducerConfig};

use crate::browser::Browser;
use crate::console_messages::{ROWS, download};
use crate::servers::TestServers;

const ORDER: &str = r#"{"id":1790123456789012345,"<img src=x>":[0.1000000000000000055,null]}"#;
const FIRST_CELLS: &str =
    "String([...document.querySelectorAll('tbody td:first-child')].map((cell) => cell.innerText))";

/// Starts two brokers with the topics `Topics`, `audit` and `orders`. Queue 1 of `orders` at broker-b has 69 numbers,
/// [`ORDER`], and JSON nested 100,000 deep. Also returns the console's base URL.
async fn start() -> (TestServers, Browser, String) {
    let mut servers = TestServers::start();
    for name in ["broker-a", "broker-b"] {
        servers.broker(name, "brokerIP1=127.0.0.1");
    }
    // A broker registers after it has started, and again after a topic is created.
    let wait_for_both = |command: &str| {
        let has_both = |_| {
            std::thread::sleep(Duration::from_millis(50));
            let (_, printed) = servers.mqadmin(command);
            printed.contains("broker-a") && printed.contains("broker-b")
        };
        assert!((0..1200).any(has_both), "{command}");
    };
    wait_for_both("clusterList");
    for topic in ["Topics", "audit", "orders"] {
        assert!(servers.mqadmin(&format!("updateTopic -c DefaultCluster -t {topic} -r 2 -w 2")).0);
    }
    assert!(servers.mqadmin("updateSubGroup -c DefaultCluster -g billing").0);
    wait_for_both("topicRoute -t orders");
    let client = Client::start(ClientConfig::new(&servers.name_server)).unwrap();
    let config = ProducerConfig { send_timeout: Duration::from_secs(60), ..ProducerConfig::new("shop") };
    let producer = Producer::start(&client, config).unwrap();
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    for body in (0..69).map(|number| number.to_string()).chain([ORDER.to_owned(), deep]) {
        let queue = MessageQueue::new("orders", "broker-b", 1);
        producer.send_to(Message::new("orders", body), &queue).await.unwrap();
    }
    client.stop().await;
    let (base_url, browser) = (servers.console("console", ""), Browser::start(servers.directory.path()));
    (servers, browser, base_url)
}

/// Opens a page from a blank one, so that the previous page's content cannot match.
fn open(browser: &mut Browser, base_url: &str, page: &str, text: &str) {
    browser.open("about:blank");
    browser.open(&format!("{base_url}/{page}"));
    browser.wait_for(&format!("document.querySelector('main').innerText.includes({})", json!(text)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_queue_is_read_from_an_offset_rows_expand_lists_sort_and_a_finding_is_shown_once() {
    let (servers, mut browser, base_url) = start().await;
    browser.call("Emulation.setTimezoneOverride", &json!({"timezoneId": "Asia/Kolkata"}));
    let queue = "messages?topic=orders&by=offset&broker=broker-b&queue=1";
    open(&mut browser, &base_url, &format!("{queue}&offset=5"), "has offsets 0 to 70");
    browser.wait_for(&format!("{ROWS} === 64 && document.querySelector('td.preview').innerText === '5'"));
    browser.wait_for(
        r"/^[\d-]{10} [\d:]{8}\.\d{3} UTC\+05:30$/.test(document.querySelector('time').textContent)",
    );
    assert_eq!(download(&mut browser).len(), 66);
    browser.press("Next");
    browser.wait_for(&format!("{ROWS} === 2"));
    browser.wait_for("document.querySelectorAll('td.preview').forEach((cell) => cell.click()) ?? true");
    browser.wait_for_text("199,499 more lines");
    browser.wait_for("document.querySelectorAll('.json').length === 2");
    let tree = "document.querySelector('.json').textContent";
    assert_eq!(browser.read(tree).replace([' ', '\n'], ""), ORDER.replace(' ', ""));
    browser.wait_for("document.querySelectorAll('.json .fold')[1].click() === undefined");
    assert_eq!(browser.read(tree), "{\n  \"id\": 1790123456789012345,\n  \"<img src=x>\": [ … ]\n}");
    open(&mut browser, &base_url, &format!("{queue}7"), "queue orders/broker-b/17 does not exist");

    open(&mut browser, &base_url, "topic/orders", "1790123456789012345");
    browser.wait_for(r"/Size\s+[\d.]+ KiB/.test(document.querySelector('.figures').innerText)");
    browser.press("broker-b");
    browser.wait_for_text("Replicas");
    browser.wait_for(r"/orders\s+[\d.]+\s+71\s/.test(document.querySelector('main').innerText)");
    open(&mut browser, &base_url, "topics", "orders");
    for (column, order) in [("Topic", "Topics,orders,audit"), ("Retained", "orders,Topics,audit")] {
        browser.press(column);
        browser.wait_for(&format!("{FIRST_CELLS} === '{order}'"));
    }

    assert!(servers.mqadmin("updateTopic -c DefaultCluster -t audit -r 2 -w 2 -p 2").0);
    open(
        &mut browser,
        &base_url,
        "topic/audit",
        "topic audit on broker-a and 1 more: consumers cannot read it",
    );
    // The page may be drawn again just after a click.
    browser.wait_for(
        "document.querySelectorAll('.finding:not([open]) > summary').forEach((one) => one.click()) \
         ?? document.body.innerText.includes('topic audit on broker-b: consumers cannot read it')",
    );
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_chinese_phone_has_every_button_on_its_screen_and_names_stay_untranslated() {
    const FITS: &str = "[...document.querySelectorAll('button, .button, input, select')] \
         .every((one) => one.getBoundingClientRect().left >= 0 && one.getBoundingClientRect().right <= 360)";
    const MENU: &str = "document.querySelector('.rail ul').checkVisibility()";
    let (_servers, mut browser, base_url) = start().await;
    let screen = json!({"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": true});
    browser.call("Emulation.setDeviceMetricsOverride", &screen);
    browser
        .call("Emulation.setUserAgentOverride", &json!({"userAgent": "", "acceptLanguage": "de,zh-CN,en"}));
    for (page, text) in [
        ("", "broker-b"),
        ("broker/broker-b", "orders"),
        ("topics", "保留消息数"),
        ("topic/orders", "1790123456789012345"),
        ("groups", "billing"),
        ("messages?topic=orders&by=offset&broker=broker-b&queue=1", "位点范围 0 至 70"),
        ("configuration", "listenPort"),
        ("topic/Topics", "暂无消息"),
    ] {
        open(&mut browser, &base_url, page, text);
        browser.wait_for(FITS);
    }
    assert_eq!(browser.read("document.querySelector('h1').innerText"), "Topics");
    browser.wait_for_text("中文由 AI 模型翻译");
    browser.wait_for(&format!("!{MENU}"));
    browser.press("菜单");
    browser.wait_for(&format!("{MENU} && {FITS}"));
    browser.press("死信");
    browser.wait_for(&format!("!{MENU} && document.title.startsWith('死信')"));
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}
