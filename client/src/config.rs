//! The configuration of a client, a producer, a consumer. Every default names its source.

use std::path::PathBuf;
use std::time::Duration;

use auth::Credentials;
use net::ClientTls;
use protocol::body::{ConsumeFromWhere, MessageModel};

use crate::queue_offsets::Which;
use crate::{local_offsets, subscription};

/// Settings of a [`crate::Client`]. Sources: RocketMQ 5.3.3 `ClientConfig`, unless said otherwise.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Addresses (`host:port`) of the name servers.
    pub name_servers: Vec<String>,
    /// The client's id towards brokers. Empty: `ip@pid#n` with a random number, another one for each client.
    pub client_id: String,
    /// How often the routes in use are refreshed: `pollNameServerInterval`.
    pub route_poll: Duration,
    /// The interval of heartbeats to brokers: `heartbeatBrokerInterval`.
    pub heartbeat: Duration,
    /// Time for one answer of a name server, and for administration: `mqClientApiTimeout`.
    pub call_timeout: Duration,
    /// Time to connect. Shorter than Java's 3 s, so that a dead host leaves time for another within one send.
    pub connect_timeout: Duration,
    /// How many routes are kept at most; the least recently used ones go first.
    pub routes_max: usize,
    /// TLS towards name servers and brokers; `None` is plain. `ClientTls::trusting_everybody()` is Java's `useTLS=true`.
    pub tls: Option<ClientTls>,
    /// The user as whom the client signs every request. Java's `AclClientRPCHook`.
    pub credentials: Option<Credentials>,
}

impl ClientConfig {
    /// Settings with these name servers, given as `host:port` and separated by `;`.
    pub fn new(name_servers: &str) -> Self {
        let name_servers = name_servers.split(';').map(str::trim).filter(|address| !address.is_empty());
        Self { name_servers: name_servers.map(str::to_owned).collect(), ..Self::default() }
    }
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            name_servers: Vec::new(),
            client_id: String::new(),
            route_poll: Duration::from_secs(30),
            heartbeat: Duration::from_secs(30),
            call_timeout: Duration::from_secs(3),
            connect_timeout: Duration::from_secs(1),
            routes_max: 10_000,
            tls: None,
            credentials: None,
        }
    }
}

/// Settings of a producer. Sources: RocketMQ 5.3.3 `DefaultMQProducer`.
#[derive(Debug, Clone)]
pub struct ProducerConfig {
    /// The producer group.
    pub group: String,
    /// Time for one send with all its attempts: `sendMsgTimeout`.
    pub send_timeout: Duration,
    /// Retries that may store the message twice: `retryTimesWhenSendFailed`. Attempts that certainly stored nothing
    /// (refused connections, a broker without leader) are repeated as long as time is left.
    pub retries: u32,
    /// Bodies from this size on are compressed: `compressMsgBodyOverHowmuch`.
    pub compress_bytes_min: usize,
    /// Larger bodies are refused here: `maxMessageSize`.
    pub message_bytes_max: usize,
    /// Queues of a topic that a send creates: `defaultTopicQueueNums`.
    pub default_topic_queue_nums: i32,
    /// How many sends by callback may be in flight: `backPressureForAsyncSendNum`.
    pub sends_max: usize,
}

impl ProducerConfig {
    /// The defaults for this group.
    pub fn new(group: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            send_timeout: Duration::from_secs(3),
            retries: 2,
            compress_bytes_min: 4096,
            message_bytes_max: 4 << 20,
            default_topic_queue_nums: 4,
            sends_max: 10_000,
        }
    }
}

/// Settings of a consumer. Sources: RocketMQ 5.3.3 `DefaultMQPushConsumer`, `DefaultLitePullConsumer`.
#[derive(Debug, Clone)]
pub struct ConsumerConfig {
    /// The consumer group.
    pub group: String,
    /// Topics with their filters, as [`ConsumerConfig::subscribe`] and [`ConsumerConfig::subscribe_sql`] add them.
    pub subscriptions: Vec<(String, String)>,
    /// Whether the members share the messages or each gets all.
    pub model: MessageModel,
    /// Where a new group begins.
    pub from_where: ConsumeFromWhere,
    /// For `ConsumeFromTimestamp`: milliseconds since 1970.
    pub from_timestamp: i64,
    /// How many messages the listener gets at once: `consumeMessageBatchMaxSize`.
    pub consume_batch_max: usize,
    /// Calls of the listener at the same time: `consumeThreadMin`.
    pub concurrency: usize,
    /// How long a listener may take before its messages are sent back: `consumeTimeout`, 15 min.
    pub consume_timeout: Duration,
    /// How many messages one pull requests: `pullBatchSize`.
    pub pull_batch: i32,
    /// How long the broker may hold a pull: `brokerSuspendMaxTimeMillis`.
    pub hold_max: Duration,
    /// Time for one pull, holding included: `consumerTimeoutMillisWhenSuspend`.
    pub pull_timeout: Duration,
    /// Pause after a pull failed: `pullTimeDelayMillsWhenException`.
    pub pull_pause: Duration,
    /// Messages of one queue in memory: `pullThresholdForQueue`.
    pub cached_messages_max: usize,
    /// Bytes of one queue in memory: `pullThresholdSizeForQueue`, 100 MiB.
    pub cached_bytes_max: usize,
    /// Distance between the first and the last message in memory of one queue: `consumeConcurrentlyMaxSpan`.
    pub cached_span_max: u64,
    /// How often offsets are sent to the broker or written to the file: `persistConsumerOffsetInterval`.
    pub persist: Duration,
    /// How often the queues of the group are rebalanced without a cause. Source: `RebalanceService`, 20 s.
    pub rebalance: Duration,
    /// Failures after which a message goes to the dead letters; −1: the broker's (16), for orderly ones never.
    pub reconsume_times_max: i32,
    /// Pause before an orderly queue goes on after a failure: `suspendCurrentQueueTimeMillis`.
    pub suspend: Duration,
    /// Directory of the offset files of broadcasting consumers. The default is `.rocketmq_offsets` in the working directory, with
    /// copies in `~/.rocketmq_offsets` for a start elsewhere. The files lie under the client's id; clients without a configured one
    /// share `ip@DEFAULT`, as in Java. Two processes of a machine that consume with the same group need a directory or an id each.
    pub offset_directory: PathBuf,
    /// Whether offsets of a pull consumer are committed by its next poll: `autoCommit`.
    pub auto_commit: bool,
}

impl ConsumerConfig {
    /// The defaults for this group, without subscriptions.
    pub fn new(group: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            subscriptions: Vec::new(),
            model: MessageModel::Clustering,
            from_where: ConsumeFromWhere::ConsumeFromLastOffset,
            from_timestamp: 0,
            consume_batch_max: 1,
            concurrency: 20,
            consume_timeout: Duration::from_secs(15 * 60),
            pull_batch: 32,
            hold_max: Duration::from_secs(15),
            pull_timeout: Duration::from_secs(30),
            pull_pause: Duration::from_secs(1),
            cached_messages_max: 1000,
            cached_bytes_max: 100 << 20,
            cached_span_max: 2000,
            persist: Duration::from_secs(5),
            rebalance: Duration::from_secs(20),
            reconsume_times_max: -1,
            suspend: Duration::from_secs(1),
            offset_directory: PathBuf::from(local_offsets::DIRECTORY),
            auto_commit: true,
        }
    }

    /// Where a queue begins in which the group has no offset.
    pub(crate) fn initial_offset(&self) -> Which {
        match self.from_where {
            ConsumeFromWhere::ConsumeFromFirstOffset | ConsumeFromWhere::ConsumeFromMinOffset => Which::First,
            ConsumeFromWhere::ConsumeFromTimestamp => Which::At(self.from_timestamp),
            ConsumeFromWhere::ConsumeFromLastOffset
            | ConsumeFromWhere::ConsumeFromLastOffsetAndFromMinWhenBootFirst
            | ConsumeFromWhere::ConsumeFromMaxOffset => Which::End,
        }
    }

    /// With one more topic; `expression` is `*` or `TagA || TagB`.
    #[must_use]
    pub fn subscribe(mut self, topic: impl Into<String>, expression: impl Into<String>) -> Self {
        self.subscriptions.push((topic.into(), expression.into()));
        self
    }

    /// With one more topic, of which the consumer gets the messages whose properties meet an SQL92 condition:
    /// `price > 10 AND region = 'eu'`. RocketMQ's brokers need `enablePropertyFilter=true`. The consumer does not start if one of them
    /// refuses the condition.
    #[must_use]
    pub fn subscribe_sql(self, topic: impl Into<String>, condition: &str) -> Self {
        self.subscribe(topic, subscription::sql(condition))
    }
}
