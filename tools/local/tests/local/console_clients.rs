//! The console in a browser: the connected clients, and the settings that differ from their defaults.

use std::time::Duration;

use trireme_client::{
    Client, ClientConfig, ConsumeOutcome, ConsumerConfig, Delivery, Message, Producer, ProducerConfig,
    PushConsumer,
};

use crate::browser::Browser;
use crate::servers::TestServers;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn the_client_whose_subscription_differs_is_marked_and_producers_are_listed() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", "");
    let base_url = servers.console("console", "");
    let mut browser = Browser::start(servers.directory.path());
    browser.open(&format!("{base_url}/topics"));
    browser.press("New topic");
    browser.fill("name", "orders");
    browser.press("Create");
    browser.press("Open");

    let client = |id: &str| {
        let (client_id, heartbeat) = (id.to_owned(), Duration::from_secs(1));
        Client::start(ClientConfig { client_id, heartbeat, ..ClientConfig::new(&servers.name_server) })
            .unwrap()
    };
    let mut running = Vec::new();
    for (id, tags) in [("first", "paid||sent"), ("odd", "paid"), ("second", "sent || paid")] {
        let (client, config) = (client(id), ConsumerConfig::new("billing").subscribe("orders", tags));
        let consumer =
            PushConsumer::start_concurrent(&client, config, |_: Delivery| async { ConsumeOutcome::Success });
        running.push((consumer.await.unwrap(), client));
    }
    let producer_client = client("till");
    let producer = Producer::start(&producer_client, ProducerConfig::new("checkout")).unwrap();
    producer.send(Message::new("orders", "one")).await.unwrap();

    for page in ["consumers", "group/billing"] {
        browser.open("about:blank");
        browser.open(&format!("{base_url}/{page}"));
        browser.wait_for_text("paid || sent – first, second");
        let flagged = "[...document.querySelectorAll('td .state.bad')].map((mark) => mark.closest('tr').cells[0].innerText)";
        browser.wait_for(&format!("String({flagged}) === 'odd'"));
    }
    browser.open(&format!("{base_url}/producers?text=checkout"));
    browser.wait_for("document.querySelector('tbody').innerText.includes('till') && document.querySelectorAll('tbody tr').length === 1");
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
    for (consumer, client) in running {
        consumer.stop().await;
        client.stop().await;
    }
    producer_client.stop().await;
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn only_settings_that_differ_from_their_defaults_are_listed() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", "fileReservedTime=48\nflushDiskType=SYNC_FLUSH");
    let base_url = servers.console("console", "");
    let mut browser = Browser::start(servers.directory.path());
    browser.open(&format!("{base_url}/configuration"));
    browser.wait_for_text("fileReservedTime");
    let listed = browser.read(
        "[...document.querySelectorAll('tbody td:first-child > code')].map((name) => name.innerText).join(' ')",
    );
    // The broker takes another port than the default if that is in use.
    let listed = listed.replace(" haListenPort", "");
    assert_eq!(
        listed,
        "bindAddress brokerName diskMaxUsedSpaceRatio diskSpaceCleanForciblyRatio diskSpaceWarningLevelRatio fileReservedTime \
         grpcServerPort listenPort mappedFileSizeCommitLog namesrvAddr storePathRootDir"
    );
}
