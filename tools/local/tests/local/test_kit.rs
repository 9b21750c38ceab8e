//! `mqlocal testkit` and its wrapper for Rust, as a test of an application uses them.

use std::assert_matches;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use protocol::body::Body;
use protocol::body::{LockBatchRequestBody, LockBatchResponseBody};
use protocol::header::{EndTransactionRequestHeader, PopMessageRequestHeader, SendMessageRequestHeader};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, ResponseCode, sys_flag, topic};
use remoting::{Connection, Handler, RemotingClient};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use trireme_client::{
    Admin, Client, ClientConfig, ClientError, ConsumeFromWhere, ConsumeOutcome, ConsumerConfig, Credentials,
    MASTER_ID, Message, MessageQueue, Producer, ProducerConfig, PushConsumer, Which,
};
use trireme_testkit::{Broker, Error, Options, Topic};

const MQLOCAL: &str = env!("CARGO_BIN_EXE_mqlocal");
/// The example resource file. Its user shop may send to the topic orders, and its user billing may only consume.
pub(crate) const SHOP_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/resources/shop.yaml");
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
/// The delay level of 30 minutes.
const HALF_HOUR: u32 = 16;

/// A cluster with the topic Orders, of one queue, and the group billing.
struct Fixture {
    broker: Broker,
    client: Client,
    admin: Admin,
    producer: Producer,
}

impl Fixture {
    fn start(options: Options) -> Self {
        let options = options.program(MQLOCAL).topic(Topic { queues: 1, .."Orders".into() }).group("billing");
        let broker = trireme_testkit::start(options).unwrap();
        let client = Client::start(ClientConfig::new(broker.namesrv_addr())).unwrap();
        let producer = Producer::start(&client, ProducerConfig::new("shop")).unwrap();
        Self { broker, admin: Admin::new(&client), client, producer }
    }

    fn advance(&self, by: Duration) {
        self.broker.advance_clock(by).unwrap();
    }

    async fn send(&self, message: Message) {
        self.producer.send(message).await.unwrap();
    }

    /// The number of messages that consumers of a topic can get.
    async fn visible(&self, topic: &str) -> u64 {
        self.admin.offset(&queue(topic), Which::End).await.unwrap()
    }

    async fn leader(&self) -> String {
        self.admin.cluster_info().await.unwrap().broker_addr_table["broker-a"].broker_addrs[&MASTER_ID]
            .clone()
    }

    async fn call(&self, request: RemotingCommand) -> RemotingCommand {
        self.admin.ask_raw(&self.leader().await, request).await.unwrap()
    }

    /// Whether a pop gets a message, which is then invisible for ten minutes.
    async fn pops(&self, held_by: Option<&str>) -> bool {
        let header = PopMessageRequestHeader {
            consumer_group: "billing".into(),
            topic: "Orders".into(),
            queue_id: -1,
            max_msg_nums: 1,
            invisible_time: 600_000,
            // The broker drops a long poll whose `born_time` is long past.
            poll_time: 100,
            born_time: now_ms(),
            held_by: held_by.map(Into::into),
            ..PopMessageRequestHeader::default()
        };
        let request = RemotingCommand::request_with(RequestCode::PopMessage, &header);
        match self.admin.ask_raw(&self.leader().await, request).await {
            Err(ClientError::Refused { code, .. }) if code == ResponseCode::PollingTimeout.number() => false,
            response => !response.unwrap().body.is_empty(),
        }
    }
}

fn queue(topic: &str) -> MessageQueue {
    MessageQueue { topic: topic.to_owned(), broker_name: "broker-a".to_owned(), queue_id: 0 }
}

fn order() -> Message {
    Message::new("Orders", "an order")
}

fn now_ms() -> i64 {
    i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

/// Sends a message to the topic orders, with a new client.
pub(crate) async fn send_order(
    name_server: &str,
    credentials: Option<Credentials>,
) -> Result<(), ClientError> {
    let client = Client::start(ClientConfig { credentials, ..ClientConfig::new(name_server) })?;
    let sent =
        Producer::start(&client, ProducerConfig::new("shop"))?.send(Message::new("orders", "an order")).await;
    client.stop().await;
    sent.map(drop)
}

fn both_topologies() -> [Options; 2] {
    [Options::single(), Options::group_of_three()]
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delay_of_any_kind_ends_with_the_advance_that_reaches_it_also_after_earlier_advances() {
    for options in both_topologies() {
        let fixture = Fixture::start(options);
        for round in 0..20 {
            fixture.send(order().with_delay_level(HALF_HOUR)).await;
            fixture.send(order().with_delay(30 * MINUTE)).await;
            fixture.send(order().with_delivery_time(now_ms() + 30 * 60_000)).await;
            fixture.advance(25 * MINUTE);
            assert_eq!(fixture.visible("Orders").await, 3 * round);
            fixture.advance(5 * MINUTE);
            assert_eq!(fixture.visible("Orders").await, 3 * round + 3);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_advance_delivers_many_batches() {
    let fixture = Fixture::start(Options::single());
    for _ in 0..100 {
        fixture.send(order().with_delay_level(HALF_HOUR)).await;
    }
    fixture.advance(HOUR);
    assert_eq!(fixture.visible("Orders").await, 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_consumer_gets_16_retries_and_then_the_message_is_a_dead_letter() {
    let fixture = Fixture::start(Options::single());
    let (sender, mut attempts) = mpsc::unbounded_channel();
    let config = ConsumerConfig {
        from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        ..ConsumerConfig::new("billing").subscribe("Orders", "*")
    };
    let consumer = PushConsumer::start_concurrent(&fixture.client, config, move |delivery| {
        sender.send(delivery[0].reconsume_times).unwrap();
        async { ConsumeOutcome::Later { delay_level: 0 } }
    });
    let consumer = consumer.await.unwrap();
    fixture.send(order()).await;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while fixture.visible(&topic::dlq_topic("billing")).await == 0 {
        assert!(Instant::now() < deadline, "{} attempts", attempts.len());
        fixture.advance(2 * HOUR);
    }
    consumer.stop().await;
    let attempts: Vec<_> = std::iter::from_fn(|| attempts.try_recv().ok()).collect();
    assert_eq!(attempts, (0..=16).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_advance_ends_an_invisible_time_and_not_the_lease_of_a_push_consumer() {
    let fixture = Fixture::start(Options::single());
    let pops_eventually = async |held_by| {
        // A busy machine can delay a pop for so long that the broker drops it.
        for _ in 0..20 {
            if fixture.pops(held_by).await {
                return true;
            }
        }
        false
    };
    fixture.send(order()).await;
    assert!(pops_eventually(None).await);
    fixture.advance(5 * MINUTE);
    assert!(!fixture.pops(None).await);
    fixture.advance(5 * MINUTE);
    assert!(pops_eventually(Some("a push consumer")).await);
    fixture.advance(HOUR);
    assert!(!fixture.pops(None).await);
}

struct CheckListener(mpsc::UnboundedSender<()>);

impl Handler for CheckListener {
    fn handle(&self, _connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        let checks =
            requests.iter().filter(|request| request.code == RequestCode::CheckTransactionState.number());
        checks.for_each(|_| self.0.send(()).unwrap());
    }

    fn closed(&self, _connection: &Arc<Connection>) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn each_advance_checks_back_about_an_open_transaction() {
    let slow = Options::single()
        .setting("transactionTimeOut", "3600000")
        .setting("transactionCheckInterval", "3600000");
    let fixture = Fixture::start(slow);
    let (sender, mut checks) = mpsc::unbounded_channel();
    let producer = RemotingClient::new(
        remoting::ClientConfig::default(),
        net::Network::Tcp,
        Arc::new(CheckListener(sender)),
    );
    let heartbeat = json!({ "clientID": "p", "producerDataSet": [{ "groupName": "PG" }] }).to_string();
    let half = SendMessageRequestHeader {
        producer_group: "PG".into(),
        topic: "Orders".into(),
        sys_flag: sys_flag::TRANSACTION_PREPARED,
        properties: Some("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}PG\u{2}UNIQ_KEY\u{1}K\u{2}".into()),
        ..SendMessageRequestHeader::default()
    };
    let heartbeat = RemotingCommand::request(RequestCode::HeartBeat).with_body(heartbeat);
    for request in
        [heartbeat, RemotingCommand::request_with(RequestCode::SendMessage, &half).with_body("half")]
    {
        let response = producer.call(&fixture.leader().await, request, WAIT_TIMEOUT).await.unwrap();
        assert_eq!(response.code, 0, "{:?}", response.remark);
    }
    for _ in 0..5 {
        fixture.advance(HOUR);
        tokio::time::timeout(WAIT_TIMEOUT, checks.recv()).await.unwrap();
    }
    assert!(checks.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_advance_of_a_minute_makes_a_checkers_rollback_final() {
    let fixture = Fixture::start(Options::single());
    for (key, advance) in [("slow", MINUTE / 6), ("late", MINUTE)] {
        let half = SendMessageRequestHeader {
            producer_group: "PG".into(),
            topic: "Orders".into(),
            sys_flag: sys_flag::TRANSACTION_PREPARED,
            properties: Some(format!("UNIQ_KEY\u{1}{key}\u{2}").into()),
            ..SendMessageRequestHeader::default()
        };
        let sent =
            fixture.call(RemotingCommand::request_with(RequestCode::SendMessage, &half).with_body(key)).await;
        let field = |name| sent.ext_fields.get(name).unwrap();
        let end = |commit_or_rollback, from_transaction_check| {
            let header = EndTransactionRequestHeader {
                producer_group: "PG".into(),
                tran_state_table_offset: field("queueOffset").parse().unwrap(),
                commit_log_offset: OffsetMessageId::parse(field("msgId")).unwrap().physical_offset as i64,
                commit_or_rollback,
                from_transaction_check,
                ..EndTransactionRequestHeader::default()
            };
            fixture.call(RemotingCommand::request_with(RequestCode::EndTransaction, &header))
        };
        assert_eq!(end(sys_flag::TRANSACTION_ROLLBACK, true).await.code, 0);
        fixture.advance(advance);
        assert_eq!(end(sys_flag::TRANSACTION_COMMIT, false).await.code, 0);
        assert_eq!(fixture.visible("Orders").await, 1, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn years_on_the_clock_delete_no_message() {
    let every_hour = (0..24).map(|hour| format!("{hour:02}")).collect::<Vec<_>>().join(";");
    let options = Options::single().setting("deleteWhen", &every_hour).setting("cleanResourceInterval", "10");
    let fixture = Fixture::start(options.setting("mappedFileSizeCommitLog", "65536"));
    for _ in 0..400 {
        fixture.send(Message::new("Orders", vec![7; 1_000])).await;
        fixture.advance(30 * 24 * HOUR);
    }
    assert_eq!(fixture.admin.offset(&queue("Orders"), Which::First).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_advance_takes_no_lock_and_deposes_no_leader() {
    let fixture = Fixture::start(Options::group_of_three());
    let locks = async |client: &str| {
        let (client_id, consumer_group) = (client.to_owned(), "billing".to_owned());
        let body = LockBatchRequestBody {
            client_id,
            consumer_group,
            mq_set: [queue("Orders")].into(),
            only_this_broker: false,
        };
        let response =
            fixture.call(RemotingCommand::request(RequestCode::LockBatchMq).with_body(body.encode())).await;
        !LockBatchResponseBody::decode(&response.body).unwrap().lock_ok_mq_set.is_empty()
    };
    assert!(locks("first").await);
    for _ in 0..5 {
        fixture.advance(HOUR);
        // This pop lasts as long as the interval between a replica's clock checks.
        assert!(!fixture.pops(None).await);
    }
    assert!(!locks("second").await);
    for replica in ["n0.log", "n1.log", "n2.log"] {
        let log = std::fs::read_to_string(fixture.broker.directory().join(replica)).unwrap();
        assert!(log.contains("replica opened") && !log.contains("clock_jump"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_the_clock_survive_one_killed_leader_after_the_other() {
    for options in both_topologies() {
        let is_group = options.replicas == 3;
        let fixture = Fixture::start(options);
        for round in 1..=4 {
            fixture.send(order().with_delay_level(HALF_HOUR)).await;
            fixture.send(order().with_delay(30 * MINUTE)).await;
            fixture.advance(20 * MINUTE);
            let killed = fixture.leader().await;
            fixture.broker.kill_leader().unwrap();
            assert_eq!(fixture.leader().await != killed, is_group);
            fixture.advance(10 * MINUTE);
            assert_eq!(fixture.visible("Orders").await, 2 * round);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invisible_time_survives_a_kill_that_follows_at_once() {
    for options in both_topologies() {
        let fixture = Fixture::start(options);
        fixture.send(order()).await;
        while !fixture.pops(None).await {}
        fixture.broker.kill_leader().unwrap();
        assert!(!fixture.pops(None).await);
    }
}

#[test]
fn clusters_run_side_by_side_and_leave_nothing_when_they_are_dropped() {
    let start = || trireme_testkit::start(Options::group_of_three().program(MQLOCAL)).unwrap();
    let brokers: Vec<Broker> =
        [(); 3].map(|()| std::thread::spawn(start)).map(|thread| thread.join().unwrap()).into();
    for broker in brokers {
        broker.create_topic("Later").unwrap();
        broker.create_group("later").unwrap();
        broker.endpoints().split(';').for_each(|endpoint| drop(TcpStream::connect(endpoint).unwrap()));
        let directory = broker.directory().to_owned();
        assert_eq!(processes_in(&directory), 3);
        drop(broker);
        assert_eq!((directory.exists(), processes_in(&directory)), (false, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rules_of_a_resource_file_hold_from_the_start_and_after_each_command() {
    for options in both_topologies() {
        let broker =
            trireme_testkit::start(options.program(MQLOCAL).resources(SHOP_FILE).topic("Other")).unwrap();
        let credentials = |user| broker.password(user).map(|password| Credentials::new(user, password));
        for _ in 0..2 {
            send_order(broker.namesrv_addr(), credentials("shop")).await.unwrap();
            for (user, reason) in [("billing", "no permission"), ("unknown", "username cannot be null")] {
                let refusal = send_order(broker.namesrv_addr(), credentials(user)).await.unwrap_err();
                assert!(refusal.to_string().contains(reason), "{refusal}");
            }
            broker.create_group("later").unwrap();
            broker.advance_clock(HOUR).unwrap();
            broker.kill_leader().unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resource_file_without_users_needs_no_credentials_and_its_groups_have_their_topics() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text =
        "topics: {orders: {sendLimit: {messages: 100}}}\ngroups: {mail: {retryQueueNums: 2}}\nusers: {}";
    std::fs::write(&file, text).unwrap();
    let fixture = Fixture::start(Options::group_of_three().resources(file.path()));
    fixture.send(Message::new("orders", "an order")).await;
    for (topic, queues) in [("orders", 8), ("%RETRY%mail", 2), ("%DLQ%mail", 1)] {
        let route = fixture.admin.topic_route(topic).await.unwrap();
        assert_eq!(route.queue_datas[0].read_queue_nums, queues, "{topic}");
    }
}

#[test]
fn a_mistake_is_explained() {
    let single = || Options::single().program(MQLOCAL);
    for (options, explanation) in [
        (single().topic("no spaces"), "creating topic \"no spaces\""),
        (single().group(""), "creating group \"\""),
        (single().setting("listenPort", "1"), "listenPort is chosen by the test kit"),
        (single().setting("maxMesageSize", "1"), "unknown settings: maxMesageSize"),
        (single().setting("maxMessageSize", "large"), "maxMessageSize"),
        (single().resources("-"), "/tools/local/-: No such file"),
        (single().setting("authenticationEnabled", "true"), "users only from resource files"),
        (
            single().resources(SHOP_FILE).setting("authorizationEnabled", "false"),
            "authorizationEnabled is chosen by the test kit",
        ),
        (single().program("/no/mqlocal"), "TRIREME_MQLOCAL"),
    ] {
        let error = trireme_testkit::start(options).unwrap_err().to_string();
        assert!(error.contains(explanation), "{error}");
    }
    let broker = trireme_testkit::start(single()).unwrap();
    assert_matches!(broker.advance_clock(Duration::MAX), Err(Error::Refused { reason }) if reason.contains("50 years"));
    broker.advance_clock(HOUR).unwrap();
}

/// The number of broker processes of the cluster in this directory.
fn processes_in(directory: &Path) -> usize {
    let commands = std::fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| std::fs::read(entry.ok()?.path().join("cmdline")).ok());
    commands.filter(|command| String::from_utf8_lossy(command).contains(directory.to_str().unwrap())).count()
}

/// Sends lines to a process, and returns its responses.
fn exchange(child: &mut Child, requests: &[&str]) -> Vec<Value> {
    let (input, output) = (child.stdin.as_mut().unwrap(), child.stdout.as_mut().unwrap());
    let mut responses = BufReader::new(output).lines();
    let call = |request: &&str| {
        writeln!(input, "{request}").unwrap();
        serde_json::from_str(&responses.next().unwrap().unwrap()).unwrap()
    };
    requests.iter().map(call).collect()
}

#[test]
fn nothing_is_left_when_the_process_group_of_the_test_or_mqlocal_itself_is_killed() {
    for (script, kill) in [
        ("cat | \"$0\" testkit", kill_process_group as fn(Pid, Signal) -> _),
        ("exec \"$0\" testkit", kill_process),
        // The parent ends, and another process keeps the input open.
        ("cat | \"$0\" testkit", kill_process),
    ] {
        let mut command = Command::new("sh");
        command.args(["-c", script, MQLOCAL]).process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let ready = exchange(&mut child, &[r#"{"command":"start","replicas":3}"#]).remove(0);
        let directory = Path::new(ready["directory"].as_str().unwrap());
        assert_eq!((directory.exists(), processes_in(directory)), (true, 3));
        kill(Pid::from_child(&child), Signal::KILL).unwrap();
        wait_until("all is gone", || processes_in(directory) == 0 && !directory.exists());
        child.wait().unwrap();
    }
}

#[test]
fn an_invalid_request_gets_an_error_and_the_next_one_is_served() {
    let mut child =
        Command::new(MQLOCAL).arg("testkit").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (long, start) = ("x".repeat(2 << 20), r#"{"command":"start"}"#);
    let conversation = [
        (r#"{"command":"killLeader"}"#, "the first command must be start"),
        (r#"{"command":"start","replicas":2}"#, "replicas must be 1 or 3, got 2"),
        (r#"{"command":"start","topic":[]}"#, "unknown field `topic`"),
        (&long, "must not be longer than"),
        (start, "namesrvAddr"),
        (start, "running already"),
        (r#"{"command":"advanceClock","millis":-1}"#, "invalid request"),
        (r#"{"command":"createTopic","name":"A","queues":0}"#, "at least 1 queue"),
        (r#"{"command":"createTopic","name":"A","type":"FIFO"}"#, "namesrvAddr"),
    ];
    let responses = exchange(&mut child, &conversation.map(|(request, _)| request));
    for (response, (_, expected)) in responses.iter().zip(conversation) {
        assert!(response.to_string().contains(expected), "{response}");
    }
    assert!(child.wait().unwrap().success());
}
