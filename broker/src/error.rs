//! All errors of the broker, and the only place that maps them to response codes.

mod reasons;

use auth::AuthError;
use daemon::DaemonError;
use disk::DiskError;
use protocol::{BodyError, HeaderError, MessageError, NameError, ResponseCode};
use remoting::RemotingError;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use store::StoreError;
use store_dir::UnservableStore;
use timer::TimerError;

pub use self::reasons::{RecallRejection, RedeliveryRejection, TimerRejection};
use crate::config::SendLimit;
use crate::config::queue_mapping::MappingError;
use crate::log::{LogError, OperationError, ReplicaError};

/// Why a request was refused, or why the broker cannot start.
#[derive(Debug, Clone, thiserror::Error)]
#[expect(missing_docs, reason = "the error texts document the variants and their fields")]
pub enum BrokerError {
    // Invalid requests. Where RocketMQ 5.3.3 has a text for an error, ours begins with it, because operators and tools
    // search for it.
    /// The request code is not supported; the text is RocketMQ's.
    #[error(" request type {0} not supported{advice}", advice = protocol::controller::advice_for_request(*.0))]
    CodeUnsupported(i32),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error("request body: {0}")]
    Body(#[from] BodyError),
    #[error("{0}")]
    Name(#[from] NameError),
    #[error("invalid {name} {value:?}: expected {allowed}")]
    Parameter { name: &'static str, value: String, allowed: &'static str },
    #[error("unknown setting `{key}`; {}", .similar.map_or_else(|| "see docs/configuration.md".to_owned(), |key| format!("did you mean `{key}`?")))]
    SettingUnknown { key: String, similar: Option<&'static str> },
    #[error("invalid topic attribute {attribute:?}: {reason}")]
    Attribute { attribute: String, reason: String },
    #[error("static topic {topic} is refused: {source}")]
    StaticTopic { topic: String, source: MappingError },
    #[error("logical queue {queue} of static topic {topic} is not on this broker; refresh the route")]
    LogicalQueueElsewhere { topic: String, queue: i32 },
    #[error(
        "{}: static topic {topic} is refused: {source}. Delete it with RocketMQ, or remove this file on all brokers to serve all static topics as ordinary ones",
        .path.display()
    )]
    MappingFile { path: PathBuf, topic: String, source: MappingError },
    #[error("{0}")]
    Message(#[from] MessageError),

    // sends
    #[error("the broker is not writable for topic {topic}")]
    BrokerNotWritable { topic: String },
    #[error("Sending message to topic[{topic}] is forbidden.")]
    TopicNotSendable { topic: String },
    #[error("topic[{topic}] not exist, apply first please!")]
    TopicUnknown { topic: String },
    #[error("request queueId[{queue}] is illegal, topic:[{topic}] has {queues} queues")]
    QueueIllegal { topic: String, queue: i32, queues: u32 },
    #[error("message body has {bytes} bytes, at most {max} are allowed")]
    BodyTooLong { bytes: usize, max: u64 },
    #[error("the message has {bytes} bytes with its properties, and a consumer can receive at most {max}")]
    RecordTooLong { bytes: usize, max: usize },
    #[error("message properties have {bytes} bytes, at most {max} are allowed")]
    PropertiesTooLong { bytes: usize, max: usize },
    #[error("a batch may not contain {what}")]
    BatchIllegal { what: &'static str },
    #[error("the broker refuses transactional messages (rejectTransactionMessage)")]
    TransactionRejected,
    #[error("{what}")]
    TransactionInvalid { what: &'static str },
    #[error("delayed messages with a delivery time are disabled: set timerWheelEnable=true")]
    TimersDisabled,
    #[error("lite topics and light queues are disabled: set enableLmq=true and enableMultiDispatch=true")]
    LightQueuesDisabled,
    #[error(
        "cannot create another light queue or lite topic: at most {max} are allowed (enableLmqQuota, maxLmqConsumeQueueNum); delete unused ones with mqadmin deleteTopic"
    )]
    LightQueueQuotaExceeded { max: usize },
    #[error("timer message illegal, {reason}")]
    TimerIllegal { reason: TimerRejection },
    #[error("recall failed, {reason}")]
    RecallRefused { reason: RecallRejection },
    #[error("recall failed, operation is forbidden (recallMessageEnable)")]
    RecallDisabled,
    #[error("the broker accepts messages from {from_ms} on (startAcceptSendRequestTimeStamp)")]
    SendsNotYetAccepted { from_ms: i64 },
    #[error("the send limit of {} {} is exceeded: at most {}; back off and retry", .limit.scope.name(), .limit.name, .limit.rates())]
    SendLimit { limit: SendLimit },
    #[error("the broker is starting")]
    Starting,
    #[error(
        "the name servers reserve this broker's name for another broker, so no consumer would find the message; see this broker's log"
    )]
    NameTaken,
    #[error("the client cancelled the request")]
    Cancelled,
    /// The log refused or failed.
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The object store cannot be used.
    #[error(transparent)]
    Bucket(#[from] bucket::BucketError),
    /// Startup cannot read the objects that it needs from tiered storage.
    #[error("cannot read the light queues in the object store: {0}")]
    Tiered(#[from] tiered::TieredError),
    /// A command for tiered storage has failed.
    #[error("{what}")]
    TieredRefused { what: String },

    // pulls, groups, offsets
    #[error("the broker is not readable")]
    BrokerNotReadable,
    #[error("lite pull is disabled on this broker")]
    LitePullDisabled,
    #[error("subscription group [{group}] does not exist")]
    GroupUnknown { group: String },
    #[error("subscription group no permission, {group}")]
    ConsumeDisabled { group: String },
    #[error("the consumer group[{group}] can not consume by broadcast way")]
    BroadcastDisabled { group: String },
    #[error("the topic[{topic}] pulling message is forbidden")]
    TopicNotReadable { topic: String },
    #[error("topic {topic} is forbidden to consumer group {group}")]
    GroupForbidden { group: String, topic: String },
    #[error(
        "consumer group {group} has members of namespace {other:?}, so a consumer of namespace {own:?} would take their messages: \
         namespaces do not isolate consumers here. Put it into the names instead, as in {own}%topic and {own}%{group}"
    )]
    NamespaceDiffers { group: String, own: String, other: String },
    #[error("parse the consumer's subscription failed: {expression:?}")]
    SubscriptionMalformed { expression: String },
    #[error("{reason}")]
    FilterMalformed { reason: String },
    #[error("The broker's consumer filter data is not exist!Your expression may be wrong! {reason}")]
    FilterMissing { reason: String },
    #[error("the consumer's group info not exist: {group} has no live member here")]
    SubscriptionUnknown { group: String },
    #[error("the consumer's subscription not exist: {group} does not subscribe to {topic}")]
    TopicUnsubscribed { group: String, topic: String },
    #[error(
        "the consumer's subscription not latest: {group} and {topic}, {current} is older than {requested}"
    )]
    SubscriptionOutdated { group: String, topic: String, current: i64, requested: i64 },
    #[error("the broker does not support consumer to filter message by {0}")]
    FilterUnsupported(String),
    #[error("Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first")]
    OffsetUnknown,
    #[error("no consumer for this group, {group}")]
    GroupWithoutMembers { group: String },
    #[error("the consumer group[{group}] not online")]
    ConsumerOffline { group: String },
    #[error("the producer group[{group}] not exist")]
    ProducerOffline { group: String },
    #[error("client {client} of group {group} is too old (version {version}) for this request")]
    ClientTooOld { client: String, group: String, version: i32 },
    #[error("client {client} did not respond: {source}")]
    ClientUnresponsive { client: String, source: RemotingError },

    // consumers that pop
    #[error("offset is illegal, this group has no message in flight at offset {offset}")]
    PopOffsetUnknown { offset: i64 },
    #[error("retry topic is not allowed to set mode")]
    RetryTopicMode,
    #[error("cannot redeliver to group {group}: {reason}")]
    RedeliveryRefused { group: String, reason: RedeliveryRejection },

    // lite groups, which consume lite topics: light queues (RocketMQ's LMQ) below a parent topic
    /// An invalid request about lite topics, such as for an ordinary topic or group.
    #[error("{what}")]
    NotLite { what: String },
    #[error("{what}")]
    LiteRefused { what: String },
    #[error("lite subscription quota exceeded: at most {max} {what}")]
    LiteQuotaExceeded { what: &'static str, max: usize },
    #[error("offset is illegal: {offset} is not in the lite topic, which ends at {end}")]
    LiteOffsetUnknown { offset: i64, end: u64 },

    // replies between clients, with RocketMQ's texts
    #[error("push reply message fail, channel of <{client}> not found.")]
    ReplyClientOffline { client: String },
    #[error("reply message properties[REPLY_TO_CLIENT] is null")]
    ReplyTargetMissing,
    #[error("push reply message to {client}fail.")]
    ReplyNoResponse { client: String },
    #[error("push reply message to {client} return fail, response code: {code}")]
    ReplyRefused { client: String, code: i32 },

    // admin and queries
    #[error("can not find message by the offset, {offset}")]
    MessageMissing { offset: i64 },
    #[error("no message with this key was found")]
    KeyNotFound,
    #[error("topic[{topic}] not exist")]
    AdminTopicUnknown { topic: String },
    #[error("Target offset {offset} not in consume queue range [{min}-{max}]")]
    ResetOutsideQueue { offset: i64, min: u64, max: u64 },
    #[error("{queue}@{topic} is not exist!")]
    ConsumeQueueUnknown { topic: String, queue: u32 },
    #[error("The topic[{topic}] is conflict with system topic.")]
    SystemTopic { topic: String },
    #[error("no statistics {name} for {key}")]
    StatsUnknown { name: String, key: String },
    #[error("no permission to change the configuration key {key}")]
    ConfigKeyForbidden { key: String },
    #[error(
        "{key} needs a restart, and this broker has no configuration file to save it in: start it with -c FILE"
    )]
    ConfigKeyNeedsFile { key: String },
    #[error(
        "{keys}: changed on this replica, but not on every replica of its group, so a failover may undo it. Repeat the command. The \
         cause: {cause}"
    )]
    ConfigNotReplicated { keys: String, cause: String },
    #[error("limit reached: at most {max} {what}")]
    LimitReached { what: &'static str, max: usize },

    // authentication and authorization
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The request is not executed, but gets a success response: see `auth::self_change`.
    #[error("the change is already in effect")]
    AlreadyApplied,
    /// An authentication or authorization error, with RocketMQ 4's text.
    #[error("org.apache.rocketmq.acl.common.AclException: {0}")]
    Account(AuthError),
    #[error("cannot use the accounts of {}: {reason}", path.display())]
    AccountFile { path: PathBuf, reason: String },
    #[error("{reason}")]
    AuthRequest { reason: &'static str },
    #[error("user {user} is not deleted, because {source_key} would create it again. {remedy}")]
    UserWouldBeRecreated { user: String, source_key: String, remedy: &'static str },

    // starting
    #[error(transparent)]
    Daemon(Arc<DaemonError>),
    #[error("{0}")]
    Disk(Arc<DiskError>),
    #[error(transparent)]
    Import(Arc<import::ImportError>),
    #[error("{0}")]
    Timers(Arc<TimerError>),
    /// A metadata file, such as `topics.json`, and its `.bak` are both unusable.
    #[error("{source}: {reason}")]
    TableFile { source: Arc<DiskError>, reason: String },
    #[error("cannot create the directory {}: {source}", path.display())]
    ConfigDirectory { path: PathBuf, source: Arc<std::io::Error> },
    #[error("cannot listen on {address}: {source}")]
    Bind { address: SocketAddr, source: Arc<std::io::Error> },
    #[error(transparent)]
    Remoting(RemotingError),
    #[error(transparent)]
    Grpc(Arc<grpc::GrpcError>),
    #[error("cannot use the proxy configuration {}: {reason}", path.display())]
    ProxyFile { path: std::path::PathBuf, reason: String },
    #[error("cannot start the threads of {what}: {source}")]
    Threads { what: &'static str, source: Arc<std::io::Error> },
    #[error("{mode} is not supported by this release")]
    ModeUnsupported { mode: &'static str },
    /// Another program's store, which this broker would serve as empty or overwrite.
    #[error(transparent)]
    UnservableStore(#[from] UnservableStore),
    #[error(transparent)]
    StoreRefused(store_dir::StoreRefusal),

    // Raft mode
    #[error("raft: {0}")]
    Raft(ReplicaError),
    #[error("this replica {what}")]
    NotReady { what: &'static str },
    #[error("the Raft group does not know the store of replica {node}")]
    ReplicaStoreUnknown { node: String },
}

impl From<DaemonError> for BrokerError {
    fn from(error: DaemonError) -> Self {
        Self::Daemon(Arc::new(error))
    }
}

impl From<OperationError> for BrokerError {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Log(error) => Self::Log(error),
            OperationError::Store(error) => Self::Store(error),
            OperationError::Message(error) => Self::Message(error),
            OperationError::Disk(error) => Self::Disk(error),
            OperationError::TableFile { source, reason } => Self::TableFile { source, reason },
            OperationError::ConfigDirectory { path, source } => Self::ConfigDirectory { path, source },
            OperationError::Bind { address, source } => Self::Bind { address, source },
            OperationError::Threads { what, source } => Self::Threads { what, source },
            OperationError::Refused(store_dir::StoreRefusal::Foreign(error)) => Self::UnservableStore(error),
            OperationError::Refused(error) => Self::StoreRefused(error),
            OperationError::Raft(error) => Self::Raft(error),
        }
    }
}

impl From<import::ImportError> for BrokerError {
    fn from(error: import::ImportError) -> Self {
        Self::Import(Arc::new(error))
    }
}

impl From<TimerError> for BrokerError {
    fn from(error: TimerError) -> Self {
        match error {
            TimerError::Disk(error) => Self::Disk(Arc::new(error)),
            other => Self::Timers(Arc::new(other)),
        }
    }
}

/// The response code for an error. A producer tries another broker after TOPIC_NOT_EXIST, SERVICE_NOT_AVAILABLE, SYSTEM_ERROR
/// and NO_PERMISSION, but not after SYSTEM_BUSY.
impl From<&BrokerError> for ResponseCode {
    fn from(error: &BrokerError) -> Self {
        match error {
            BrokerError::CodeUnsupported(_) => Self::RequestCodeNotSupported,
            BrokerError::Name(_)
            | BrokerError::Parameter { .. }
            | BrokerError::SettingUnknown { .. }
            | BrokerError::Attribute { .. }
            | BrokerError::StaticTopic { .. }
            | BrokerError::QueueIllegal { .. }
            | BrokerError::SystemTopic { .. } => Self::InvalidParameter,
            BrokerError::Message(_)
            | BrokerError::BodyTooLong { .. } | BrokerError::RecordTooLong { .. }
            | BrokerError::PropertiesTooLong { .. }
            | BrokerError::TimerIllegal { .. }
            | BrokerError::BatchIllegal { .. } => Self::MessageIllegal,
            BrokerError::RecallRefused { .. } | BrokerError::RedeliveryRefused { .. } => Self::IllegalOperation,
            BrokerError::BrokerNotWritable { .. }
            | BrokerError::TopicNotSendable { .. }
            | BrokerError::TransactionRejected
            | BrokerError::RecallDisabled
            | BrokerError::BrokerNotReadable
            | BrokerError::LitePullDisabled
            | BrokerError::ConsumeDisabled { .. }
            | BrokerError::BroadcastDisabled { .. }
            | BrokerError::TopicNotReadable { .. }
            | BrokerError::GroupForbidden { .. }
            | BrokerError::NamespaceDiffers { .. }
            | BrokerError::Auth(_)
            | BrokerError::ReplicaStoreUnknown { .. }
            | BrokerError::RetryTopicMode
            | BrokerError::ConfigKeyForbidden { .. }
            | BrokerError::ConfigKeyNeedsFile { .. } => Self::NoPermission,
            BrokerError::TopicUnknown { .. } | BrokerError::AdminTopicUnknown { .. } => Self::TopicNotExist,
            BrokerError::LightQueuesDisabled | BrokerError::LiteRefused { .. } => Self::IllegalOperation,
            BrokerError::NotLite { .. } => Self::InvalidParameter,
            BrokerError::LiteQuotaExceeded { .. } => Self::LiteSubscriptionQuotaExceeded,
            BrokerError::LiteOffsetUnknown { .. } => Self::NoMessage,
            BrokerError::LightQueueQuotaExceeded { .. } => Self::LmqQuotaExceeded,
            BrokerError::LogicalQueueElsewhere { .. } => Self::NotLeaderForQueue,
            BrokerError::Starting | BrokerError::NameTaken | BrokerError::NotReady { .. } => Self::ServiceNotAvailable,
            BrokerError::SendLimit { .. } => Self::SystemBusy,
            BrokerError::Log(error) => log_code(error),
            BrokerError::Store(error) => store_code(error),
            BrokerError::AlreadyApplied => Self::Success,
            BrokerError::GroupUnknown { .. } => Self::SubscriptionGroupNotExist,
            BrokerError::SubscriptionMalformed { .. } | BrokerError::FilterMalformed { .. } => {
                Self::SubscriptionParseFailed
            }
            BrokerError::FilterMissing { .. } => Self::FilterDataNotExist,
            BrokerError::SubscriptionUnknown { .. } | BrokerError::TopicUnsubscribed { .. } => {
                Self::SubscriptionNotExist
            }
            BrokerError::SubscriptionOutdated { .. } => Self::SubscriptionNotLatest,
            BrokerError::OffsetUnknown | BrokerError::KeyNotFound => Self::QueryNotFound,
            BrokerError::PopOffsetUnknown { .. } => Self::NoMessage,
            BrokerError::ConsumerOffline { .. } => Self::ConsumerNotOnline,
            BrokerError::ClientUnresponsive { .. } => Self::ConsumeMsgTimeout,
            BrokerError::Header(_)
            | BrokerError::Body(_)
            | BrokerError::TransactionInvalid { .. }
            | BrokerError::TimersDisabled
            | BrokerError::SendsNotYetAccepted { .. }
            | BrokerError::FilterUnsupported(_)
            | BrokerError::GroupWithoutMembers { .. }
            | BrokerError::ResetOutsideQueue { .. }
            | BrokerError::ConsumeQueueUnknown { .. }
            | BrokerError::ProducerOffline { .. }
            | BrokerError::ReplyClientOffline { .. }
            | BrokerError::ReplyTargetMissing
            | BrokerError::Cancelled
            | BrokerError::ReplyNoResponse { .. }
            | BrokerError::ReplyRefused { .. }
            | BrokerError::ClientTooOld { .. }
            | BrokerError::MessageMissing { .. }
            | BrokerError::StatsUnknown { .. }
            | BrokerError::LimitReached { .. }
            | BrokerError::ConfigNotReplicated { .. }
            // Clients of RocketMQ 4 expect this code.
            | BrokerError::Account(_)
            | BrokerError::AccountFile { .. }
            | BrokerError::AuthRequest { .. }
            | BrokerError::UserWouldBeRecreated { .. }
            | BrokerError::Daemon(_)
            | BrokerError::Disk(_)
            | BrokerError::MappingFile { .. }
            | BrokerError::Import(_)
            | BrokerError::Timers(_)
            | BrokerError::TableFile { .. }
            | BrokerError::ConfigDirectory { .. }
            | BrokerError::Bind { .. }
            | BrokerError::Remoting(_)
            | BrokerError::Grpc(_)
            | BrokerError::ProxyFile { .. }
            | BrokerError::Threads { .. }
            | BrokerError::Raft(_)
            | BrokerError::UnservableStore(_)
            | BrokerError::StoreRefused(_)
            | BrokerError::Bucket(_)
            | BrokerError::Tiered(_)
            | BrokerError::TieredRefused { .. }
            | BrokerError::ModeUnsupported { .. } => Self::SystemError,
        }
    }
}

impl BrokerError {
    pub(crate) fn static_topic(topic: &str, source: MappingError) -> Self {
        Self::StaticTopic { topic: topic.chars().take(255).collect(), source }
    }

    /// Whether this is a fault of the broker, and not of the request.
    pub(crate) fn is_fault(&self) -> bool {
        let is_store_fault = |error: &StoreError| {
            // Tiered storage logs its failures itself, once for all reads.
            store_code(error) == ResponseCode::SystemError && !matches!(error, StoreError::Remote { .. })
        };
        match self {
            Self::Disk(_) | Self::Threads { .. } => true,
            // The outcome of an `Unknown` or `Unfinished` write is in doubt.
            Self::Log(
                LogError::File(_) | LogError::State(_) | LogError::Unknown(_) | LogError::Unfinished(_),
            ) => true,
            Self::Log(LogError::Store(error)) | Self::Store(error) => is_store_fault(error),
            _ => false,
        }
    }
}

/// The response code for a log error. SERVICE_NOT_AVAILABLE makes clients try another broker; SYSTEM_ERROR means that the
/// outcome is unknown.
fn log_code(error: &LogError) -> ResponseCode {
    match error {
        LogError::NotLeader { .. }
        | LogError::FenceTimeout
        | LogError::Overloaded
        | LogError::DiskFull
        | LogError::FollowerFull { .. }
        | LogError::Stopping => ResponseCode::ServiceNotAvailable,
        LogError::Busy => ResponseCode::SystemBusy,
        LogError::GroupVersion { .. } => ResponseCode::VersionNotSupported,
        LogError::TooLarge { .. } | LogError::TooLargeForSegment { .. } => ResponseCode::MessageIllegal,
        LogError::Store(error) => store_code(error),
        LogError::Unknown(_) | LogError::Unfinished(_) | LogError::File(_) | LogError::State(_) => {
            ResponseCode::SystemError
        }
    }
}

fn store_code(error: &StoreError) -> ResponseCode {
    match error {
        StoreError::Busy { .. } | StoreError::Downloading(_) => ResponseCode::SystemBusy,
        StoreError::DiskFull { .. } | StoreError::ShuttingDown | StoreError::ExternalWriter => {
            ResponseCode::ServiceNotAvailable
        }
        StoreError::TooLarge { .. }
        | StoreError::InvalidRecords { .. }
        | StoreError::ZeroRunInProperties { .. } => ResponseCode::MessageIllegal,
        StoreError::LightUnindexed => ResponseCode::IllegalOperation,
        StoreError::InvalidTopicName { .. } => ResponseCode::InvalidParameter,
        StoreError::QueueDeleted { .. } => ResponseCode::TopicNotExist,
        _ => ResponseCode::SystemError,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_another_broker_may_not_have_get_a_retryable_code() {
        let retried = [17, 14, 1, 16];
        for error in [
            BrokerError::TopicUnknown { topic: "T".to_owned() },
            BrokerError::Log(LogError::Stopping),
            BrokerError::Log(LogError::NotLeader { leader: None }),
            BrokerError::Log(StoreError::DiskFull { used_percent: 95 }.into()),
            BrokerError::SendsNotYetAccepted { from_ms: 1 },
        ] {
            assert!(retried.contains(&ResponseCode::from(&error).number()), "{error}");
        }
    }

    #[test]
    fn an_unknown_code_gets_rocketmqs_error_text() {
        let error = BrokerError::CodeUnsupported(4242);
        assert_eq!(error.to_string(), " request type 4242 not supported");
        assert_eq!(ResponseCode::from(&error), ResponseCode::RequestCodeNotSupported);
    }
}
