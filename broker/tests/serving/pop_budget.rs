//! The unacked POP messages of all groups stay within a memory budget, which blocks only new deliveries.

use std::sync::Arc;
use std::time::Duration;

use broker::{Broker, Config, StartParams};
use diagnostics::Diagnostics;
use protocol::{RemotingCommand, RequestCode};

use crate::pop_support::{
    INVISIBLE_TIME, POP_ALL, PopParams, PoppedMessage, acknowledge, change_invisible, create_topic,
    has_message, pop, sleep_for,
};
use crate::simulated::{MASTER, SimWorld};
use crate::support::{Client, stop};

/// The memory that gives a budget of 160 messages, with a reserve of 10.
const MEMORY_BYTES: u64 = 160 * 800;
const BACKLOG: usize = 200;
const POP_ONE: PopParams<'static> = PopParams { count: 1, ..POP_ALL };
const HOUR: Duration = Duration::from_secs(3_600);

async fn start(world: &SimWorld, memory_bytes: u64) -> Broker {
    let mut keys = daemon::Properties::new();
    keys.insert("storePathRootDir", "/store");
    keys.insert("brokerName", "broker-a");
    keys.insert("brokerIP1", MASTER.to_string().as_str());
    keys.insert("mappedFileSizeCommitLog", "8388608");
    keys.insert("openToAll", "true");
    let start = StartParams {
        disk: Arc::clone(&world.disk),
        runtime: world.runtime.clone(),
        network: world.host(MASTER),
        memory_bytes,
        ..StartParams::new(Config::parse(&keys).unwrap().0)
    };
    Broker::start(start).await.unwrap()
}

async fn with_backlog(memory_bytes: u64) -> (SimWorld, Broker, Client) {
    let world = SimWorld::new();
    let broker = start(&world, memory_bytes).await;
    let client = world.client();
    create_topic(&client, "TopicA", 2).await;
    for number in 0..BACKLOG {
        client.send("TopicA", i32::from(number % 2 == 0), "m", "").await;
    }
    (world, broker, client)
}

/// Pops all available messages without acknowledging them.
async fn pop_without_ack(world: &SimWorld, client: &Client, group: &'static str) -> Vec<PoppedMessage> {
    let mut all = Vec::new();
    while let Some(message) = pop(world, client, PopParams { group, ..POP_ONE }).await.pop() {
        all.push(message);
    }
    all
}

#[tokio::test(start_paused = true)]
async fn groups_that_never_acknowledge_leave_a_share_for_the_others() {
    let (world, _broker, client) = with_backlog(MEMORY_BYTES).await;
    for (group, share) in [("first", 120), ("second", 30), ("third", 8)] {
        assert_eq!(pop_without_ack(&world, &client, group).await.len(), share, "{group}");
    }
    for _ in 0..BACKLOG {
        acknowledge(&client, &pop(&world, &client, POP_ONE).await[0]).await;
    }
    assert!(!has_message(&world, &client, "first").await);
    let response = client.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
    let messages = serde_json::from_slice::<Diagnostics>(&response.body).unwrap().messages.unwrap();
    let first = messages.progress.iter().find(|progress| progress.group == "first").unwrap();
    assert_eq!(first.queues[0].used_share, Some(120));
}

#[tokio::test(start_paused = true)]
async fn a_group_at_its_share_gets_its_redeliveries_and_a_new_message_for_an_acknowledgement() {
    let (world, _broker, client) = with_backlog(MEMORY_BYTES).await;
    pop_without_ack(&world, &client, "G").await;
    sleep_for(INVISIBLE_TIME + Duration::from_secs(1)).await;
    let again = pop_without_ack(&world, &client, "G").await;
    assert_eq!(Vec::from_iter(again.iter().map(|message| message.reconsume_times)), [1; 120]);
    let started_ms = world.runtime.unix_ms();
    let other_queue = PopParams { queue: 1 - again[0].queue, wait: Duration::from_secs(5), ..POP_ONE };
    let (new, code) = tokio::join!(pop(&world, &client, other_queue), async {
        sleep_for(Duration::from_millis(100)).await;
        acknowledge(&client, &again[0]).await
    });
    assert_eq!((code, new[0].reconsume_times), (0, 0));
    assert!(world.runtime.unix_ms() - started_ms < 500);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_pop_gets_the_share_that_another_group_frees() {
    let (world, _broker, client) = with_backlog(MEMORY_BYTES).await;
    let first = pop_without_ack(&world, &client, "first").await;
    pop_without_ack(&world, &client, "G").await;
    let started_ms = world.runtime.unix_ms();
    let long_poll = PopParams { wait: Duration::from_secs(8), ..POP_ONE };
    let (new, _) = tokio::join!(pop(&world, &client, long_poll), async {
        sleep_for(Duration::from_millis(100)).await;
        acknowledge(&client, &first[0]).await
    });
    assert_eq!(new[0].reconsume_times, 0);
    assert!(world.runtime.unix_ms() - started_ms < 3_000);
}

#[tokio::test(start_paused = true)]
async fn a_store_above_the_budget_opens_intact_and_other_groups_keep_the_reserve() {
    let (world, broker, client) = with_backlog(8 << 30).await;
    let unacked = pop_without_ack(&world, &client, "first").await;
    assert_eq!(unacked.len(), BACKLOG);
    for message in &unacked {
        change_invisible(&client, message, HOUR).await;
    }
    sleep_for(Duration::from_secs(5)).await;
    stop(broker).await;
    let _broker = start(&world, MEMORY_BYTES).await;
    let client = world.client();
    assert_eq!(
        pop_without_ack(&world, &client, "G").await.len(),
        10,
        "the messages of the absent group count"
    );
    assert_eq!(pop_without_ack(&world, &client, "first").await.len(), 0);
    sleep_for(HOUR).await;
    let again = pop_without_ack(&world, &client, "first").await;
    assert_eq!(Vec::from_iter(again.iter().map(|message| message.reconsume_times)), [1; BACKLOG]);
}
