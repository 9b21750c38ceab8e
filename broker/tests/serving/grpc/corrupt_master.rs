//! A master that finds a corrupt message on its disk serves its slave's copy, over remoting and gRPC.

use std::path::Path;
use std::sync::Arc;

use broker::{Broker, StartParams};
use disk::read_file;
use doubles::MemDisk;
use namesrv::NameServer;
use protocol::header::ViewMessageRequestHeader;
use protocol::message::{CHECKSUM_BYTES, MessageView};
use protocol::message_id::OffsetMessageId;
use protocol::sys_flag::TRANSACTION_COMMIT;
use protocol::{RequestCode, ResponseCode};

use super::cluster::{NAMESRV, name_server};
use super::support::{CLIENT, GrpcWorld, address, bodies, message, sleep_secs};
use crate::pop_support::{self, POP_ALL};
use crate::support::{Client, member_tls_keys, parse_messages, pull_header, stop};
use crate::{auth, timers, transactions};

const MASTER: u8 = 1;
const SLAVE: u8 = 2;
const LOG: &str = "/store/commitlog/00000000000000000000";
const TOPIC: &str = "TopicA";
const ORDERS: [&str; 3] = ["order-0", "order-1", "order-2"];
const AMOUNT: &str = "amount\u{1}1000\u{2}";
const SMALL_FILES: (&str, &str) = ("mappedFileSizeCommitLog", "65536");
const SMALL_MESSAGES: (&str, &str) = ("maxMessageSize", "32768");

/// The machines of a master, of its slaves, and of their name server.
struct Fixture {
    world: GrpcWorld,
    disks: [MemDisk; 3],
    _name_server: NameServer,
}

impl Fixture {
    fn new() -> Self {
        let world = GrpcWorld::new();
        let disks = [(); 3].map(|()| MemDisk::with_clock(Arc::clone(world.runtime.clock())));
        Self { _name_server: name_server(&world), world, disks }
    }

    /// Starts a master and a slave, and replicates `ORDERS`.
    async fn with_orders(keys: &[(&str, &str)]) -> (Self, Broker, Broker) {
        let fixture = Self::new();
        let master = fixture.start(MASTER, keys).await;
        let slave = fixture.start(SLAVE, keys).await;
        fixture.send_orders().await;
        (fixture, master, slave)
    }

    async fn start(&self, number: u8, extra: &[(&str, &str)]) -> Broker {
        let ip = address(number).to_string();
        let id = (number - MASTER).to_string();
        let role = if number == MASTER { "ASYNC_MASTER" } else { "SLAVE" };
        let own = [
            NAMESRV,
            SMALL_FILES,
            SMALL_MESSAGES,
            ("brokerIP2", &ip),
            ("brokerId", &id),
            ("brokerRole", role),
        ];
        let start = self.world.start_params(number, &[&own, extra].concat());
        Broker::start(StartParams { disk: Arc::new(self.disk(number).clone()), ..start })
            .await
            .expect("a broker")
    }

    fn disk(&self, number: u8) -> &MemDisk {
        &self.disks[usize::from(number - MASTER)]
    }

    /// A client of the master. A master without users ignores its signature.
    fn client(&self) -> Client {
        Client::signed_on(
            self.world.host(CLIENT),
            &format!("{}:10911", address(MASTER)),
            "admin",
            "admin-secret",
        )
    }

    async fn send_orders(&self) {
        for order in ORDERS {
            self.client().send(TOPIC, 0, order, AMOUNT).await;
        }
        sleep_secs(40).await;
    }

    /// Flips a bit in the last byte of the first occurrence of `text` in the commit log.
    fn flip_bit(&self, number: u8, text: &str) {
        let log = read_file(self.disk(number), Path::new(LOG)).expect("readable").expect("a log");
        let at = log.windows(text.len()).position(|found| found == text.as_bytes()).expect("the text");
        self.disk(number).corrupt(Path::new(LOG), (at + text.len() - 1) as u64);
    }

    /// The orders that a consumer gets until a pull fails, or finds no more.
    async fn orders(&self) -> Vec<String> {
        let client = self.client();
        let mut orders = Vec::new();
        let mut offset = 0;
        loop {
            let pulled = client.pull("G", TOPIC, 0, offset).await;
            for message in pulled.messages {
                assert_eq!(message.property("amount"), Some("1000"));
                orders.push(message.body);
            }
            if pulled.next <= offset {
                return orders;
            }
            offset = pulled.next;
        }
    }

    async fn is_blocked_at(&self, offset: i64) -> bool {
        ResponseCode::SystemError == self.client().pull("G", TOPIC, 0, offset).await.code
    }
}

#[tokio::test(start_paused = true)]
async fn pulls_get_the_slaves_copy_also_with_users_and_the_log_stays_repaired() {
    for keys in [&[][..], &auth::AUTH_KEYS[..]] {
        let (fixture, master, slave) = Fixture::with_orders(keys).await;
        fixture.flip_bit(MASTER, "amount\u{1}1000");
        fixture.flip_bit(MASTER, "order-2");
        assert_eq!(fixture.orders().await, ORDERS);
        stop(slave).await;
        assert_eq!(fixture.orders().await, ORDERS);
        assert_eq!(master.parts().store.last_corrupt_position(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn replication_over_tls_finds_the_slave_at_a_name_server_without_tls() {
    let certificates = tempfile::TempDir::new().expect("a directory");
    let (fixture, _master, _slave) = Fixture::with_orders(&member_tls_keys(&certificates)).await;
    fixture.flip_bit(MASTER, "order-1");
    assert_eq!(fixture.orders().await, ORDERS);
}

#[tokio::test(start_paused = true)]
async fn pops_lookups_and_grpc_get_the_slaves_copy() {
    let (fixture, _master, _slave) = Fixture::with_orders(&[]).await;
    let client = fixture.client();
    fixture.flip_bit(MASTER, "order-0");
    let request = pop_support::pop_header(
        fixture.world.runtime.unix_ms(),
        pop_support::PopParams { queue: 0, ..POP_ALL },
    );
    let popped =
        pop_support::parse_popped(&client.call_with(RequestCode::PopMessage, &request).await, POP_ALL);
    assert_eq!(pop_support::bodies(&popped), ORDERS.map(|order| (order, 0)));

    let sent = client.send(TOPIC, 0, "looked up", AMOUNT).await;
    sleep_secs(2).await;
    fixture.flip_bit(MASTER, "looked up");
    let offset = OffsetMessageId::parse(&sent.id).expect("an id").physical_offset as i64;
    let viewed = client
        .call_with(RequestCode::ViewMessageById, &ViewMessageRequestHeader { topic: None, offset })
        .await;
    assert_eq!(parse_messages(&viewed.body)[0].body, "looked up");

    fixture.world.create_topic(MASTER, "Events", "NORMAL", 1).await;
    fixture.world.create_group(MASTER, |_| {}).await;
    let caller = fixture.world.client(MASTER, "consumer").await;
    assert!(caller.receive("Events", 30_000).await.is_empty());
    caller.send(message("Events", "over grpc", |_| {})).await;
    sleep_secs(2).await;
    fixture.flip_bit(MASTER, "over grpc");
    let received = caller.receive("Events", 30_000).await;
    assert_eq!(bodies(&received), ["over grpc"]);
    assert!(received[0].message.user_properties.keys().all(|name| !name.is_empty() && !name.contains('#')));
}

#[tokio::test(start_paused = true)]
async fn delays_and_commits_copy_the_slaves_message() {
    let (fixture, _master, _slave) = Fixture::with_orders(&[("messageDelayLevel", "10s")]).await;
    let client = fixture.client();
    client.send(TOPIC, 0, "delayed", "DELAY\u{1}1\u{2}").await;
    let half = transactions::send_half(&client, TOPIC, 0, "committed", "").await;
    sleep_secs(2).await;
    fixture.flip_bit(MASTER, "delayed");
    fixture.flip_bit(MASTER, "committed");
    assert_eq!(transactions::end_transaction(&client, &half, TRANSACTION_COMMIT).await, 0);
    sleep_secs(30).await;
    assert_eq!(transactions::bodies(&client, TOPIC).await[3..], ["committed", "delayed"]);

    timers::send_timer(&client, "timed", fixture.world.runtime.unix_ms() + 5_000).await;
    sleep_secs(10).await;
    let stored = client.call_with(RequestCode::PullMessage, &pull_header("G", TOPIC, 0, 0)).await.body;
    let stored: Vec<_> = MessageView::iter(&stored).map(|record| record.expect("a record")).collect();
    assert_eq!(stored.len(), 6);
    assert!(
        stored
            .iter()
            .all(|record| record.checksum_bytes == CHECKSUM_BYTES && !record.properties.contains('#'))
    );
}

#[tokio::test(start_paused = true)]
async fn a_block_that_the_disk_cannot_read_is_replaced() {
    let (fixture, _master, _slave) = Fixture::with_orders(&[]).await;
    for _ in 0..30 {
        fixture.client().send("Other", 0, &"x".repeat(200), "").await;
    }
    sleep_secs(2).await;
    fixture.disk(MASTER).make_unreadable(Path::new(LOG), 0..4096);
    assert_eq!(fixture.client().pull("G", "Other", 0, 0).await.messages.len(), 30);
    assert_eq!(fixture.orders().await, ORDERS);
}

#[tokio::test(start_paused = true)]
async fn a_master_waits_for_a_slave_that_is_away_also_after_its_own_restart() {
    let (fixture, master, slave) = Fixture::with_orders(&[]).await;
    stop(slave).await;
    fixture.flip_bit(MASTER, "order-1");
    sleep_secs(600).await;
    assert!(fixture.is_blocked_at(1).await);
    stop(master).await;
    let _master = fixture.start(MASTER, &[]).await;
    assert!(fixture.is_blocked_at(1).await);
    assert_eq!(fixture.client().pull("G", TOPIC, 0, 2).await.bodies(), ["order-2"]);
    fixture.client().send(TOPIC, 1, "new", "").await;

    let _slave = fixture.start(SLAVE, &[]).await;
    assert_eq!(fixture.orders().await, ORDERS);
}

#[tokio::test(start_paused = true)]
async fn a_slave_that_is_gone_for_good_is_not_awaited_for_ever() {
    let (fixture, master, slave) = Fixture::with_orders(&[]).await;
    stop(slave).await;
    fixture.flip_bit(MASTER, "order-1");
    sleep_secs(31 * 60).await;
    assert_eq!(fixture.orders().await, ["order-0", "order-2"]);
    stop(master).await;
    let _master = fixture.start(MASTER, &[]).await;
    assert_eq!(fixture.orders().await, ["order-0", "order-2"]);
    // Another consumer group still gets the message if the slave returns.
    let _slave = fixture.start(SLAVE, &[]).await;
    sleep_secs(40).await;
    assert_eq!(fixture.orders().await, ORDERS);
}

#[tokio::test(start_paused = true)]
async fn a_master_without_a_slave_skips_at_once_and_says_so() {
    let fixture = Fixture::new();
    let master = fixture.start(MASTER, &[]).await;
    fixture.send_orders().await;
    fixture.flip_bit(MASTER, "amount\u{1}1000");
    let started = fixture.world.runtime.now();
    assert_eq!(fixture.orders().await, ["order-1", "order-2"]);
    assert!(fixture.world.runtime.now() - started < std::time::Duration::from_millis(500));
    assert!(master.parts().store.last_corrupt_position().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_message_is_skipped_only_when_no_slave_has_it_intact() {
    let (fixture, master, _slave) = Fixture::with_orders(&[]).await;
    let second = fixture.start(SLAVE + 1, &[]).await;
    sleep_secs(40).await;
    stop(second).await;
    for number in [MASTER, SLAVE] {
        fixture.flip_bit(number, "order-0");
        fixture.flip_bit(number, "order-2");
    }
    fixture.flip_bit(SLAVE + 1, "order-2");
    assert!(fixture.is_blocked_at(0).await, "the second slave may have it");
    let _second = fixture.start(SLAVE + 1, &[]).await;
    sleep_secs(5).await;
    fixture.orders().await;
    assert_eq!(fixture.orders().await, ["order-0", "order-1"]);
    assert!(master.parts().store.last_corrupt_position().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_slave_that_refuses_the_master_may_have_the_message() {
    let fixture = Fixture::new();
    let _master = fixture.start(MASTER, &[]).await;
    let _slave = fixture.start(SLAVE, &auth::AUTH_KEYS).await;
    fixture.send_orders().await;
    fixture.flip_bit(MASTER, "order-1");
    for _ in 0..3 {
        assert!(fixture.is_blocked_at(1).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_raft_group_of_one_serves_no_corrupt_property() {
    let fixture = Fixture::new();
    let peers = format!("n0-{}:40911", address(MASTER));
    let _replica = fixture.start(MASTER, &crate::stores::single_replica_keys(&peers)).await;
    fixture.world.leader(&[MASTER]).await;
    fixture.send_orders().await;
    fixture.flip_bit(MASTER, "amount\u{1}1000");
    assert_eq!(fixture.orders().await, ["order-1", "order-2"]);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_fills_a_segment_is_stored_without_a_checksum() {
    let fixture = Fixture::new();
    let master = fixture.start(MASTER, &[("maxMessageSize", "65536")]).await;
    let client = fixture.client();
    let sent = client.send(TOPIC, 0, "x", "").await;
    let position = OffsetMessageId::parse(&sent.id).expect("an id").physical_offset;
    let bytes = master.parts().store.message_at(position).expect("readable").expect("a message").len();
    let around_body = bytes - 1 - CHECKSUM_BYTES;
    client.send(TOPIC, 0, &"x".repeat(65_536 - 8 - around_body), "").await;
}
