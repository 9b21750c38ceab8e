//! The console in a browser: previews, settings, messages and lite topics are described truthfully, and in plain words.

use protocol::header::SendMessageRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use serde_json::json;

use crate::browser::Browser;
use crate::console_freshness::{MAIN, READ_WRITE, Site, numbered, until};
use crate::console_messages::ROWS;
use crate::servers::Servers;

const PHONE: &str = r#"{"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": true}"#;

fn use_phone(browser: &mut Browser) {
    browser.order("Emulation.setDeviceMetricsOverride", &serde_json::from_str(PHONE).unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn the_preview_of_a_reset_counts_the_messages_of_a_new_group_and_names_the_filter_of_a_stopped_one() {
    let mut site = Site::masters(&["broker-a"]).await;
    site.put_topic("broker-a", "fresh", 1, READ_WRITE).await;
    site.store("broker-a", "fresh", numbered(0..4)).await;
    site.shows("reset/billing?topic=fresh", "Reset offsets");
    site.choose("Reset to", "start");
    site.browser.wait_for_text("The group will consume 4 messages.");

    site.store("broker-a", "orders", numbered(0..3)).await;
    site.join("broker-a", "paid").await.stop().await;
    site.shows("group/billing", "No consumers connected.");
    site.shows("reset/billing?topic=orders", "Reset offsets");
    site.choose("Reset to", "end");
    site.browser.wait_for_text(
        "will skip 3 messages. These numbers include the messages that its filter paid leaves out.",
    );
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn the_settings_have_descriptions_and_pending_values_and_only_real_differences_are_listed() {
    let mut site = Site::masters(&["broker-a", "broker-b"]).await;
    let update = RemotingCommand::request(RequestCode::UpdateBrokerConfig)
        .with_body("haTransferBatchSize=1000\nmaxMessageSize=1000000");
    site.session.ask(&site.address("broker-a").await, update).await.unwrap();
    site.shows("configuration?which=mixed", "updateBrokerConfig -c CLUSTER -a true");
    let names = "String([...document.querySelectorAll('td.title > code')].map((name) => name.innerText))";
    site.browser.wait_for(&format!("{names} === 'maxMessageSize'"));
    site.shows("configuration?text=haTransferBatchSize+", "after a restart:");
    site.browser.wait_for("/1000\\s*on broker-a/.test(document.querySelector('.pending').innerText)");
    site.browser.wait_for("document.querySelector('.description').innerText.length > 10");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn messages_and_mistakes_are_shown_in_the_terms_of_their_sender() {
    let mut site = Site::masters(&["broker-a"]).await;
    for (name, error) in [("a b", "may contain only the letters"), ("invoices ", "invoices created")] {
        site.open("topics");
        site.browser.press("New topic");
        site.browser.fill("name", name);
        site.submit();
        site.browser.wait_for_text(error);
    }
    let send = |site: &mut Site, body: &str, seconds: &str| {
        site.open("topic/invoices");
        site.browser.press("Send a message");
        site.browser.fill("body", body);
        site.browser.fill("delay_seconds", seconds);
        site.submit();
    };
    send(&mut site, "too late", "2000000000");
    site.dialog_says("cannot send the message: it is due in");
    send(&mut site, "later", "3600");
    site.browser.press("View message");
    site.browser.wait_for_text("not delivered to its topic yet");
    assert!(!site.browser.read(MAIN).contains("rmq_sys_wheel_timer"));
    site.open("delayed?text=VOICE");
    site.browser.wait_for(&format!("{ROWS} === 1"));

    send(&mut site, "one\0two", "1");
    site.browser.press("View message");
    site.browser.wait_for(&format!("/Location[^]*Queue\\s+\\d\\s+Offset\\s+0/.test({MAIN})"));
    assert!(!site.browser.read(MAIN).contains("rmq_sys_wheel_timer"));
    site.browser.wait_for(r"document.querySelector('pre .control').dataset.escaped === '\\x00'");
    site.browser.press("Hex");
    site.browser.wait_for_text("6f 6e 65 00 74 77 6f");
    site.shows("producers", "Trireme console");

    site.open("topics");
    site.browser.press("New topic");
    site.browser.fill("name", "chats");
    site.browser.fill("message_type", "LITE");
    site.submit();
    site.dialog_says("are turned off on broker-a");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_live_tail_marks_where_it_has_skipped_messages() {
    let mut site = Site::masters(&["broker-a"]).await;
    site.store("broker-a", "orders", numbered(0..1)).await;
    site.shows("messages?topic=orders&live=1", "order 0.");
    // An open row pauses the tail.
    let fold = "document.querySelector('.fold').click() === undefined";
    site.browser.wait_for(fold);
    site.browser.wait_for_text("Born host");
    site.store("broker-a", "orders", numbered(1..101)).await;
    site.browser.wait_for(fold);
    site.browser.wait_for(&format!(r"/order 37\.[^]*36 messages skipped here\.[^]*order 0\./.test({MAIN})"));
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn lite_topics_without_a_subscriber_are_listed_found_and_counted() {
    let mut servers = Servers::start();
    servers.broker("broker-a", "brokerIP1=127.0.0.1\nenableLmq=true\nenableMultiDispatch=true");
    assert!(servers.mqadmin("updateTopic -c DefaultCluster -t chats -a +message.type=LITE").0);
    assert!(
        servers.mqadmin("updateSubGroup -c DefaultCluster -g agents --attributes +lite.bind.topic=chats").0
    );
    let session = admin::session::Session::start(Some(&servers.name_server), None, None);
    let address = session.address_of("broker-a").await.unwrap();
    for name in ["session-1", "session-2", "other"] {
        let header = SendMessageRequestHeader {
            producer_group: "shop".into(),
            topic: "chats".into(),
            properties: Some(format!("__LITE_TOPIC\u{1}{name}\u{2}").as_str().into()),
            ..SendMessageRequestHeader::default()
        };
        let send = RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body("hello");
        session.ask(&address, send).await.unwrap();
    }
    until(async || admin::lite::parent_at(&session, &address, "chats").await.unwrap().lite_topic_count == 3)
        .await;
    let mut site = Site::of(servers);
    site.console("console", "");
    site.shows("lite", "Lite topics that no group has subscribed to have 3 messages.");
    site.browser.wait_for(&format!("{ROWS} === 3"));
    site.shows("lite?name=SESSION", "session-2");
    assert_eq!(site.browser.read(&format!("String({ROWS})")), "2");
    site.shows("group/agents", "and 3 in lite topics that no group has subscribed to");
    site.browser.press("Delete");
    site.browser.fill("repeat", "agents");
    site.submit();
    site.dialog_says("it has 3 unread messages");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_phone_shows_why_the_probe_is_refused_and_each_new_leader() {
    let mut site = Site::masters(&["broker-a"]).await;
    site.open("");
    site.browser.wait_for_text("broker-a");
    for (path, body) in [
        ("user/create", json!({"name": "viewer", "password": "viewer-secret"})),
        (
            "permission/create",
            json!({"user": "viewer", "resource": "Cluster:*", "actions": ["Get"], "decision": "Allow"}),
        ),
    ] {
        let response = site.browser.read(&crate::console_users::post(path, &body));
        assert!(response.starts_with("200 "), "{path}: {response}");
    }
    site.console("probing", "tls.enable=true\naccessKey=viewer\nsecretKey=viewer-secret\nprobeEnable=true");
    use_phone(&mut site.browser);
    site.open("");
    site.browser.wait_for("/refused[^]*has no permission/.test(document.querySelector('tbody').innerText)");

    let overlapping = "import('/chart.js').then(({chart}) => { const end = Date.now(); \
        const marks = [58, 50, 40].map((ago) => ({at: end - ago * 1000, text: 'new leader of a-broker-with-a-long-name'})); \
        const figure = chart({points: [[end, 1, 1]], names: ['in', 'out'], marks}); document.querySelector('main').append(figure); \
        const boxes = [...figure.querySelectorAll('.flag, .tick')].map((label) => label.getBoundingClientRect()).filter((box) => box.width); \
        const meet = (a, b) => a !== b && a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom; \
        return String(boxes.filter((a) => a.left < 0 || a.right > 360 || boxes.some((b) => meet(a, b))).length); })";
    assert_eq!(site.browser.read(overlapping), "0");
    site.finish();
}
