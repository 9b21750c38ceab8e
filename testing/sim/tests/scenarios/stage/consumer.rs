//! Consumers of each protocol, with the defaults of RocketMQ's clients for Java: a new consumer group asks for the end.

use std::time::Duration;

use client::{ConsumeOutcome, ConsumerConfig, Delivery, MessageModel, PopConfig, PopConsumer, PushConsumer};
use futures_util::future::join_all;
use grpc::messages::receive_message_response::Content;
use grpc::messages::{self as proto, FilterExpression, FilterType, Resource};
use protocol::body::{
    Body, ConsumeType, ConsumerData, HeartbeatData, SubscriptionData, SubscriptionGroupConfig,
};
use protocol::{RemotingCommand, RequestCode};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use workloads::view::User;

use super::grpc_client::{GrpcClient, outcome};
use super::inbox::Inbox;
use super::site::Application;
use super::{BILLING, ORDERS, Protocol, Site, pass};

/// For how long POP and gRPC hide a delivered message.
const INVISIBLE: Duration = Duration::from_secs(60);
const POLLING: Duration = Duration::from_secs(15);

/// What an application does with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    Done,
    /// It replies to the requester with the same body.
    Echo,
    /// It works for this many seconds, and is then done.
    DoneAfter(u64),
    /// It fails, and wants the message again in ten seconds. An orderly pull consumer repeats it sooner.
    RetrySoon,
    /// It fails, and wants the message again in ten minutes.
    RetryInTenMinutes,
}

/// A member of a consumer group.
#[derive(Debug, Clone, Copy)]
pub struct Consumer {
    pub group: &'static str,
    pub topics: &'static [&'static str],
    /// Tags, or SQL92 if it names `TAGS`.
    pub filter: &'static str,
    pub is_ordered: bool,
    /// Only pull consumers can broadcast.
    pub broadcasts: bool,
    /// Whether a POP consumer sends heartbeats and unregisters, as Java's does.
    pub sends_heartbeats: bool,
    /// The number of retries before a message becomes a dead letter, unless it is the default.
    pub retries: Option<i32>,
    /// The user's name and password.
    pub user: Option<(&'static str, &'static str)>,
    /// Gets the body, and the number of its earlier deliveries to the group.
    pub listener: fn(&str, usize) -> Reply,
}

impl Consumer {
    /// A member of `billing` that processes all of `Orders` at once.
    pub const ALL: Self = Self {
        group: BILLING,
        topics: &[ORDERS],
        filter: "*",
        is_ordered: false,
        broadcasts: false,
        sends_heartbeats: true,
        retries: None,
        user: None,
        listener: |_, _| Reply::Done,
    };

    /// A member of `billing` with this filter.
    pub const fn of(filter: &'static str) -> Self {
        Self { filter, ..Self::ALL }
    }

    fn is_sql(&self) -> bool {
        self.filter.contains("TAGS")
    }
}

/// A running consumer. It continues when this is dropped.
pub struct Running {
    application: Application,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Running {
    /// Shuts it down in order.
    pub async fn stop(self) {
        self.stop.send(()).expect("it runs");
        self.task.await.expect("it stops");
        pass(1).await;
    }

    /// Ends its process without a word.
    pub fn kill(self) {
        self.application.kill();
        self.task.abort();
    }
}

impl Site {
    /// Starts a consumer, and gives it the time to ask for messages.
    pub async fn consume(&self, consumer: Consumer) -> Running {
        if consumer.is_ordered || consumer.retries.is_some() {
            let mut group = SubscriptionGroupConfig::new(consumer.group);
            group.consume_message_orderly = consumer.is_ordered;
            group.retry_max_times = consumer.retries.unwrap_or(group.retry_max_times);
            self.create_group(group).await;
        }
        let user =
            consumer.user.map(|(name, password)| User { name: name.into(), password: password.into() });
        let application = Application::new(&self.surroundings, user);
        let member = Member { consumer, application: application.clone(), inbox: self.inbox.clone() };
        let (stop, stopped) = oneshot::channel();
        let stopped = async {
            if stopped.await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let task = match self.cell.protocol {
            Protocol::Pull => tokio::spawn(member.pull(stopped)),
            Protocol::Pop => tokio::spawn(member.pop(stopped)),
            Protocol::Grpc => tokio::spawn(member.receive(stopped)),
        };
        pass(3).await;
        Running { application, stop, task }
    }

    /// Reads queue 0 of `Orders` from an offset that the application keeps itself. Returns the bodies and the next offset.
    pub async fn read_from(&self, offset: u64) -> (Vec<String>, u64) {
        let application = Application::new(&self.surroundings, None);
        if self.cell.protocol == Protocol::Pull {
            let client = application.remoting();
            let consumer =
                client::PullConsumer::start(&client, ConsumerConfig::new(BILLING)).await.expect("it starts");
            let queue = consumer.queues(ORDERS).await.expect("a route").remove(0);
            let pulled = consumer.pull(&queue, offset, 32, None).await.expect("a response");
            return (pulled.messages.iter().map(|message| text(&message.body)).collect(), pulled.next_offset);
        }
        let request = proto::PullMessageRequest {
            group: Some(Resource::named(BILLING)),
            message_queue: Some(queue_of(ORDERS)),
            offset: offset.cast_signed(),
            batch_size: 32,
            long_polling_timeout: Some(proto::Duration::from_ms(1_000)),
            ..proto::PullMessageRequest::default()
        };
        let pieces = GrpcClient::new(application)
            .ask::<proto::PullMessageResponse>("PullMessage", &request, POLLING)
            .await;
        let (mut bodies, mut next) = (Vec::new(), offset);
        for content in pieces.expect("a response").into_iter().filter_map(|piece| piece.content) {
            match content {
                proto::pull_message_response::Content::Message(message) => bodies.push(text(&message.body)),
                proto::pull_message_response::Content::NextOffset(offset) => next = offset.cast_unsigned(),
                proto::pull_message_response::Content::Status(_) => {}
            }
        }
        (bodies, next)
    }
}

#[derive(Clone)]
struct Member {
    consumer: Consumer,
    application: Application,
    inbox: Inbox,
}

/// When a failed message shall come again.
#[derive(Clone, Copy)]
struct Retry {
    delay_level: i32,
    after: Duration,
}

impl Member {
    /// Passes a message to the application.
    async fn process(&self, body: &[u8], request: Option<&client::MessageExt>) -> Result<(), Retry> {
        let body = text(body);
        match (self.consumer.listener)(&body, self.inbox.note(self.consumer.group, &body)) {
            Reply::Done => {}
            Reply::Echo => {
                let client = self.application.remoting();
                let producer =
                    client::Producer::start(&client, client::ProducerConfig::new("echo")).expect("it starts");
                producer
                    .reply(request.expect("a message of remoting"), body)
                    .await
                    .expect("the requester waits");
            }
            Reply::DoneAfter(seconds) => pass(seconds).await,
            Reply::RetrySoon => return Err(Retry { delay_level: 3, after: Duration::from_secs(10) }),
            Reply::RetryInTenMinutes => {
                return Err(Retry { delay_level: 14, after: Duration::from_mins(10) });
            }
        }
        Ok(())
    }

    /// An ordered application takes one message at a time, so that none overtakes a failed one.
    fn batch(&self) -> usize {
        if self.consumer.is_ordered { 1 } else { 32 }
    }

    async fn pull(self, stopped: impl Future<Output = ()>) {
        let (client, consumer) = (self.application.remoting(), self.consumer);
        let offsets = consumer.broadcasts.then(|| tempfile::tempdir().expect("a directory"));
        let mut config = ConsumerConfig::new(consumer.group);
        config.reconsume_times_max = consumer.retries.unwrap_or(config.reconsume_times_max);
        if let Some(offsets) = &offsets {
            (config.model, config.offset_directory) = (MessageModel::Broadcasting, offsets.path().into());
        }
        for topic in consumer.topics {
            config = if consumer.is_sql() {
                config.subscribe_sql(*topic, consumer.filter)
            } else {
                config.subscribe(*topic, consumer.filter)
            };
        }
        let listener = move |delivery: Delivery| {
            let member = self.clone();
            async move {
                match member.process(&delivery[0].body, Some(&delivery[0])).await {
                    Ok(()) => ConsumeOutcome::Success,
                    Err(Retry { delay_level, .. }) => ConsumeOutcome::Later { delay_level },
                }
            }
        };
        let running = if consumer.is_ordered {
            PushConsumer::start_orderly(&client, config, listener).await
        } else {
            PushConsumer::start_concurrent(&client, config, listener).await
        };
        let running = running.expect("the consumer starts");
        stopped.await;
        running.stop().await;
        client.stop().await;
    }

    /// Java's consumer sends heartbeats and unregisters. That of the crate `client` does neither, so they are added here.
    async fn pop(self, stopped: impl Future<Output = ()>) {
        let client = self.application.remoting();
        let topics = self.consumer.topics.iter().map(|topic| self.pop_topic(&client, topic));
        self.tell_brokers(&client, self.heartbeat(&client)).await;
        let heartbeats = async {
            loop {
                pass(30).await;
                self.tell_brokers(&client, self.heartbeat(&client)).await;
            }
        };
        tokio::select! {
            biased;
            () = stopped => {}
            () = heartbeats => {}
            _ = join_all(topics) => {}
        }
        let leave = RemotingCommand::request(RequestCode::UnregisterClient).with_ext("clientID", client.id());
        self.tell_brokers(&client, leave.with_ext("consumerGroup", self.consumer.group)).await;
        client.stop().await;
    }

    fn heartbeat(&self, client: &client::Client) -> RemotingCommand {
        let subscription = |topic: &&str| SubscriptionData {
            expression_type: Some(if self.consumer.is_sql() { "SQL92" } else { "TAG" }.to_owned()),
            ..SubscriptionData::of_tags(*topic, self.consumer.filter, 1).expect("an expression")
        };
        let consumer = ConsumerData {
            group_name: self.consumer.group.to_owned(),
            consume_type: ConsumeType::ConsumePassively,
            subscription_data_set: self.consumer.topics.iter().map(subscription).collect(),
            ..ConsumerData::default()
        };
        let data = HeartbeatData {
            client_id: client.id().to_owned(),
            consumer_data_set: vec![consumer],
            ..HeartbeatData::default()
        };
        RemotingCommand::request(RequestCode::HeartBeat).with_body(data.encode())
    }

    /// Sends a heartbeat or an unregistration to every broker of the first topic that responds.
    async fn tell_brokers(&self, client: &client::Client, request: RemotingCommand) {
        if !self.consumer.sends_heartbeats {
            return;
        }
        let admin = client::Admin::new(client);
        let Ok(route) = admin.topic_route(self.consumer.topics[0]).await else { return };
        let addresses = route.broker_datas.iter().flat_map(|name| name.broker_addrs.values());
        join_all(addresses.map(|address| admin.ask_raw(address, request.clone()))).await;
    }

    async fn pop_topic(&self, client: &client::Client, topic: &str) {
        let consumer = self.consumer;
        let config = PopConfig::new(consumer.group, topic).starting_at_end().with_invisible_time(INVISIBLE);
        let config = if consumer.is_sql() {
            config.with_sql(consumer.filter)
        } else {
            config.with_tags(consumer.filter)
        };
        let config = if consumer.is_ordered { config.ordered() } else { config };
        let mut running = PopConsumer::start(client, config).await.expect("the consumer starts");
        loop {
            let Ok(messages) = running.receive(self.batch(), POLLING).await else {
                pass(1).await;
                continue;
            };

            join_all(messages.into_iter().map(|mut message| async move {
                let answered = match self.process(&message.body, Some(&message)).await {
                    Ok(()) => message.ack().await,
                    Err(retry) => message.change_invisible_time(retry.after).await,
                };
                self.inbox.note_answer(answered.map_err(|error| error.to_string()));
            }))
            .await;
        }
    }

    async fn receive(self, stopped: impl Future<Output = ()>) {
        let (client, group) =
            (GrpcClient::new(self.application.clone()), Resource::named(self.consumer.group));
        let entry = |topic: &&str| proto::SubscriptionEntry {
            topic: Some(Resource::named(*topic)),
            expression: Some(self.grpc_filter()),
        };
        let settings = proto::Subscription {
            group: Some(group.clone()),
            subscriptions: self.consumer.topics.iter().map(entry).collect(),
            ..proto::Subscription::default()
        };
        let topics = self.consumer.topics.iter().map(|topic| self.receive_topic(&client, topic));
        tokio::select! {
            biased;
            () = stopped => {}
            () = client.stay(proto::settings::PubSub::Subscription(settings), |_| async {}) => {}
            _ = join_all(topics) => {}
        }
        let request = proto::NotifyClientTerminationRequest { group: Some(group) };
        let response =
            client.call::<proto::NotifyClientTerminationResponse>("NotifyClientTermination", &request).await;
        outcome(response.expect("a response").status.as_ref()).expect("it has left");
    }

    fn grpc_filter(&self) -> FilterExpression {
        let kind = if self.consumer.is_sql() { FilterType::Sql } else { FilterType::Tag };
        FilterExpression { r#type: kind as i32, expression: self.consumer.filter.to_owned() }
    }

    async fn receive_topic(&self, client: &GrpcClient, topic: &str) {
        let request = proto::ReceiveMessageRequest {
            group: Some(Resource::named(self.consumer.group)),
            message_queue: Some(queue_of(topic)),
            filter_expression: Some(self.grpc_filter()),
            batch_size: self.batch() as i32,
            invisible_duration: Some(grpc_duration(INVISIBLE)),
            long_polling_timeout: Some(grpc_duration(POLLING)),
            ..proto::ReceiveMessageRequest::default()
        };
        loop {
            let pieces =
                client.ask::<proto::ReceiveMessageResponse>("ReceiveMessage", &request, POLLING).await;
            let messages = pieces.into_iter().flatten().filter_map(|piece| match piece.content? {
                Content::Message(message) => Some(self.finish(client, topic, *message)),
                Content::Status(_) | Content::DeliveryTimestamp(_) => None,
            });
            let answers = join_all(messages).await;
            if answers.is_empty() {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            answers.into_iter().for_each(|answered| self.inbox.note_answer(answered));
        }
    }

    /// Processes a message that came over gRPC. Returns the outcome of its acknowledgement.
    async fn finish(&self, client: &GrpcClient, topic: &str, message: proto::Message) -> Result<(), String> {
        let (group, topic) = (Some(Resource::named(self.consumer.group)), Some(Resource::named(topic)));
        let receipt_handle =
            message.system_properties.and_then(|system| system.receipt_handle).expect("a handle");
        if let Err(retry) = self.process(&message.body, None).await {
            let invisible_duration = Some(grpc_duration(retry.after));
            let request = proto::ChangeInvisibleDurationRequest {
                group,
                topic,
                receipt_handle,
                invisible_duration,
                ..Default::default()
            };
            let response = client
                .call::<proto::ChangeInvisibleDurationResponse>("ChangeInvisibleDuration", &request)
                .await?;
            return outcome(response.status.as_ref());
        }
        let entries = vec![proto::AckMessageEntry { receipt_handle, ..proto::AckMessageEntry::default() }];
        let request = proto::AckMessageRequest { group, topic, entries };
        outcome(client.call::<proto::AckMessageResponse>("AckMessage", &request).await?.status.as_ref())
    }
}

/// Queue 0, as a route has it. A receive covers the other queues and broker names too.
fn queue_of(topic: &str) -> proto::MessageQueue {
    let broker = Some(proto::Broker { name: super::FIRST.name(), ..proto::Broker::default() });
    proto::MessageQueue { topic: Some(Resource::named(topic)), broker, ..proto::MessageQueue::default() }
}

fn grpc_duration(time: Duration) -> proto::Duration {
    proto::Duration::from_ms(time.as_millis() as i64)
}

fn text(body: &[u8]) -> String {
    String::from_utf8_lossy(body).into_owned()
}
