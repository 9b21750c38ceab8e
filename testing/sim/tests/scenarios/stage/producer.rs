//! Producers of either protocol. The tag of a message is its body up to the first `-`, its key is its whole body, and
//! its property `bytes` is the length of its body.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use client::{Decision, ProducerConfig, SendResult, SendStatus, TransactionProducer};
use grpc::messages::telemetry_command::Command;
use grpc::messages::{
    self as proto, EndTransactionRequest, EndTransactionResponse, RecallMessageRequest,
    RecallMessageResponse, Resource, SendMessageRequest, SendMessageResponse, SendResultEntry,
    TransactionResolution, TransactionSource,
};
use parking_lot::Mutex;
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use tokio::task::JoinSet;
use tokio::time::Instant;
use workloads::view::User;

use super::grpc_client::{GrpcClient, outcome};
use super::site::Application;
use super::{Cell, ORDERS, Protocol, Site, pass};

const PRODUCER_GROUP: &str = "shop";

/// A message.
#[derive(Debug, Clone, Copy)]
pub struct Letter<'a> {
    pub topic: &'a str,
    pub body: &'a str,
    /// The key of an ordered message.
    pub message_group: Option<&'a str>,
    /// The delivery time, in milliseconds since 1970.
    pub due_ms: Option<i64>,
    /// The unique key or message id, if the application chooses it.
    pub id: Option<&'a str>,
    pub is_half: bool,
    pub lite_topic: Option<&'a str>,
}

impl<'a> Letter<'a> {
    /// An ordinary message of the topic `Orders`.
    pub fn new(body: &'a str) -> Self {
        Self {
            topic: ORDERS,
            body,
            message_group: None,
            due_ms: None,
            id: None,
            is_half: false,
            lite_topic: None,
        }
    }

    fn tag(&self) -> &str {
        self.body.split('-').next().unwrap_or_default()
    }

    fn for_remoting(&self) -> client::Message {
        let message = client::Message::new(self.topic, self.body.to_owned());
        let message = message
            .with_tag(self.tag())
            .with_keys(&[self.body])
            .with_property("bytes", &self.body.len().to_string());
        let message = self.due_ms.into_iter().fold(message, client::Message::with_delivery_time);
        let message = self
            .lite_topic
            .into_iter()
            .fold(message, |message, name| message.with_property("__LITE_TOPIC", name));
        self.id.into_iter().fold(message, client::Message::with_unique_key)
    }

    fn for_grpc(&self, generated_id: String) -> proto::Message {
        let system = proto::SystemProperties {
            tag: Some(self.tag().to_owned()),
            keys: vec![self.body.to_owned()],
            message_id: self.id.map_or(generated_id, str::to_owned),
            message_group: self.message_group.map(str::to_owned),
            lite_topic: self.lite_topic.map(str::to_owned),
            delivery_timestamp: self.due_ms.map(proto::Timestamp::from_ms),
            message_type: if self.is_half { proto::MessageType::Transaction as i32 } else { 0 },
            ..proto::SystemProperties::default()
        };
        proto::Message {
            topic: Some(Resource::named(self.topic)),
            body: self.body.to_owned().into(),
            system_properties: Some(system),
            user_properties: [("bytes".to_owned(), self.body.len().to_string())].into(),
        }
    }
}

/// An acknowledgement.
#[derive(Debug)]
pub enum Sent {
    Remoting(SendResult),
    Grpc(SendResultEntry),
}

/// A running producer.
pub struct Producer {
    application: Application,
    link: Link,
    /// When its checker was called.
    checks: Arc<Mutex<Vec<Instant>>>,
    tasks: JoinSet<()>,
}

enum Link {
    Remoting { client: client::Client, plain: client::Producer, transactional: Option<TransactionProducer> },
    Grpc { client: GrpcClient, sends: AtomicU64 },
}

impl Producer {
    pub(super) fn start(cell: Cell, application: Application) -> Self {
        let link = if cell.protocol == Protocol::Grpc {
            Link::Grpc { client: GrpcClient::new(application.clone()), sends: AtomicU64::default() }
        } else {
            let client = application.remoting();
            let plain = client::Producer::start(&client, ProducerConfig::new("others")).expect("it starts");
            Link::Remoting { client, plain, transactional: None }
        };
        Self { application, link, checks: Arc::default(), tasks: JoinSet::new() }
    }

    /// Lets the producer send half messages to a topic, and answer every check with this decision.
    async fn check_with(&mut self, topic: &'static str, decision: Decision) {
        let checks = Arc::clone(&self.checks);
        match &mut self.link {
            Link::Remoting { client, transactional, .. } => {
                let check = move |_| {
                    checks.lock().push(Instant::now());
                    async move { decision }
                };
                let config = ProducerConfig::new(PRODUCER_GROUP);
                let started = TransactionProducer::start(client, config, &[topic], check).await;
                *transactional = Some(started.expect("it starts"));
            }
            Link::Grpc { client, .. } => {
                self.tasks.spawn(answer_checks(client.clone(), topic, decision, checks));
                pass(1).await;
            }
        }
    }

    pub(super) fn host(&self) -> IpAddr {
        self.application.host
    }

    /// Sends a message with the retries of its client.
    pub async fn try_send(&self, letter: Letter<'_>) -> Result<Sent, String> {
        match &self.link {
            Link::Remoting { transactional: Some(producer), .. } if letter.is_half => {
                let begun = producer.begin(letter.for_remoting()).await.map_err(|error| error.to_string())?;
                acknowledged(begun.sent().clone())
            }
            Link::Remoting { plain, .. } => {
                let sent = match letter.message_group {
                    Some(key) => plain.send_fifo(letter.for_remoting(), key).await,
                    None => plain.send(letter.for_remoting()).await,
                };
                acknowledged(sent.map_err(|error| error.to_string())?)
            }
            Link::Grpc { client, sends } => {
                let id = format!("{}-{}", self.host(), sends.fetch_add(1, Ordering::Relaxed));
                let request = SendMessageRequest { messages: vec![letter.for_grpc(id)] };
                let mut response: SendMessageResponse = client.call("SendMessage", &request).await?;
                outcome(response.status.as_ref())?;
                Ok(Sent::Grpc(response.entries.remove(0)))
            }
        }
    }

    /// Sends a message that must be acknowledged.
    pub async fn send(&self, letter: Letter<'_>) -> Sent {
        self.try_send(letter).await.unwrap_or_else(|error| panic!("{} is refused: {error}", letter.body))
    }

    /// Recalls a message of the topic `Orders` that has a delivery time.
    pub async fn recall(&self, sent: &Sent) -> Result<(), String> {
        match (&self.link, sent) {
            (Link::Remoting { plain, .. }, Sent::Remoting(sent)) => {
                let handle = sent.recall_handle.as_deref().expect("a handle");
                plain.recall(ORDERS, handle).await.map(drop).map_err(|error| error.to_string())
            }
            (Link::Grpc { client, .. }, Sent::Grpc(sent)) => {
                let (topic, recall_handle) = (Some(Resource::named(ORDERS)), sent.recall_handle.clone());
                let request = RecallMessageRequest { topic, recall_handle };
                outcome(
                    client.call::<RecallMessageResponse>("RecallMessage", &request).await?.status.as_ref(),
                )
            }
            _ => unreachable!("a site has one protocol"),
        }
    }

    /// Sends a request to the topic `Orders`, and returns the body of the reply.
    pub async fn request(&self, body: &str) -> String {
        let Link::Remoting { plain, .. } = &self.link else { unreachable!("gRPC has no requests") };
        let reply = plain.request(Letter::new(body).for_remoting(), std::time::Duration::from_secs(10)).await;
        String::from_utf8_lossy(&reply.expect("a reply").body).into_owned()
    }

    /// When the broker has checked back with this producer.
    pub fn checks(&self) -> Vec<Instant> {
        self.checks.lock().clone()
    }

    /// Ends its process without a word.
    pub fn kill(self) {
        self.application.kill();
    }
}

fn acknowledged(sent: SendResult) -> Result<Sent, String> {
    if sent.status == SendStatus::Ok { Ok(Sent::Remoting(sent)) } else { Err(format!("{:?}", sent.status)) }
}

/// The clients for Java and Node.js send no answer for an unknown outcome.
async fn answer_checks(
    client: GrpcClient,
    topic: &str,
    decision: Decision,
    checks: Arc<Mutex<Vec<Instant>>>,
) {
    let publishing =
        proto::Publishing { topics: vec![Resource::named(topic)], ..proto::Publishing::default() };
    let (client, checks) = (&client, &checks);
    let answer = |command| async move {
        let Command::RecoverOrphanedTransactionCommand(check) = command else { return };
        checks.lock().push(Instant::now());
        if decision != Decision::Unknown {
            let id =
                check.message.and_then(|message| message.system_properties).expect("a message").message_id;
            let request =
                end_request(topic, (id, check.transaction_id), decision, TransactionSource::ServerCheck);
            // The broker asks again if the answer is lost.
            let _ = client.call::<EndTransactionResponse>("EndTransaction", &request).await;
        }
    };
    client.stay(proto::settings::PubSub::Publishing(publishing), answer).await;
}

fn end_request(
    topic: &str,
    (message_id, transaction_id): (String, String),
    decision: Decision,
    source: TransactionSource,
) -> EndTransactionRequest {
    let commits = decision == Decision::Commit;
    let resolution = if commits { TransactionResolution::Commit } else { TransactionResolution::Rollback };
    EndTransactionRequest {
        topic: Some(Resource::named(topic)),
        message_id,
        transaction_id,
        resolution: resolution as i32,
        source: source as i32,
        ..EndTransactionRequest::default()
    }
}

impl Site {
    /// The topic of transactions. Over gRPC every producer of a topic gets its checks, so the site's own producer stays away from it.
    pub const PAYMENTS: &str = "Payments";

    /// The site's producer, which runs from the start.
    pub fn producer(&self) -> &Producer {
        &self.producer
    }

    /// Starts another producer that signs as this user.
    pub fn producer_as(&self, user: User) -> Producer {
        Producer::start(self.cell, Application::new(&self.surroundings, Some(user)))
    }

    /// Sends a message to the topic `Orders` for each of these words, one after the other.
    pub async fn send(&self, bodies: &str) {
        self.send_to(ORDERS, bodies).await;
    }

    /// Sends a message for each of these words, one after the other.
    pub async fn send_to(&self, topic: &str, bodies: &str) {
        for body in bodies.split_whitespace() {
            self.producer.send(Letter { topic, ..Letter::new(body) }).await;
        }
    }

    /// Sends a message to the topic `Orders` that is due in this many seconds.
    pub async fn send_due_in(&self, body: &str, seconds: i64) -> Sent {
        self.producer
            .send(Letter { due_ms: Some(self.now_ms() + seconds * 1_000), ..Letter::new(body) })
            .await
    }

    /// Sends a message with a delay level to the topic `Orders`. Only remoting has levels.
    pub async fn send_with_level(&self, body: &str, level: u32) {
        let producer = client::Producer::start(&self.operator.remoting(), ProducerConfig::new("levels"));
        let sent =
            producer.expect("it starts").send(Letter::new(body).for_remoting().with_delay_level(level)).await;
        assert_eq!(sent.expect("it is acknowledged").status, SendStatus::Ok);
    }

    /// Creates the topic `Payments`, and starts a producer for it whose checker always gives this answer.
    pub async fn transactional(&self, decision: Decision) -> Producer {
        self.create_topic(Self::PAYMENTS, 1).await;
        let mut producer = Producer::start(self.cell, Application::new(&self.surroundings, None));
        producer.check_with(Self::PAYMENTS, decision).await;
        producer
    }

    /// Has a producer send a half message to the topic `Payments`.
    pub async fn begin(&self, producer: &Producer, body: &str) -> Sent {
        producer.send(Letter { topic: Self::PAYMENTS, is_half: true, ..Letter::new(body) }).await
    }

    /// Sends the sender's own commit or rollback. Consumers show what it has done.
    pub async fn end(&self, half: &Sent, decision: Decision) {
        match half {
            Sent::Remoting(sent) => {
                let position =
                    OffsetMessageId::parse(&sent.offset_message_ids[0]).expect("an id").physical_offset;
                let commits = decision == Decision::Commit;
                let flag =
                    if commits { sys_flag::TRANSACTION_COMMIT } else { sys_flag::TRANSACTION_ROLLBACK };
                let request = RemotingCommand::request(RequestCode::EndTransaction)
                    .with_ext("producerGroup", PRODUCER_GROUP)
                    .with_ext("tranStateTableOffset", &sent.queue_offset.to_string())
                    .with_ext("commitLogOffset", &position.to_string())
                    .with_ext("commitOrRollback", &flag.to_string())
                    .with_ext("fromTransactionCheck", "false")
                    .with_ext("msgId", sent.message_id());
                self.try_ask(super::FIRST, request).await.expect("a response");
            }
            Sent::Grpc(sent) => {
                let ids = (sent.message_id.clone(), sent.transaction_id.clone());
                let request = end_request(Self::PAYMENTS, ids, decision, TransactionSource::Client);
                let client = GrpcClient::new(self.operator.clone());
                client.call::<EndTransactionResponse>("EndTransaction", &request).await.expect("a response");
            }
        }
    }
}
