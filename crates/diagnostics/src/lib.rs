//! The JSON response to GET_DIAGNOSTICS: facts that only a broker knows, from which `mqadmin doctor` derives its
//! findings.
//!
//! Invariant: times are durations on the broker's own clock, so clock skew changes no age. A reader ignores unknown
//! fields and defaults missing ones, so brokers and tools of different releases are compatible.

mod fields;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use fields::{
    BULK_READ_BYTES, DEPARTED_BROKERS, DISPLACED_BROKERS, GROUP_STANDBYS, GROUP_VIEW, KNOWN_GROUPS,
    LOST_BROKERS, NAME_SERVER_FACTS, REFUSALS, SECOND_GROUP, WAITING_REPLICAS,
};

macro_rules! facts {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $kind:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name { $($(#[$field_doc])* pub $field: $kind,)* }
    )*};
}

mod former_password;
mod late_commit;
mod parked;
mod refusals;
mod server;
mod tiered;
mod undelivered;
mod usage;

pub use former_password::{FormerPassword, PasswordUse};
pub use late_commit::LateCommit;
pub use parked::{ParkedMessages, ParkedTransaction, ParkedTransactions};
pub use refusals::{Refusal, RefusalKey, RefusalKind, RefusalTable};
pub use server::{CertificateFacts, FailingTask, NameServerFacts, UnknownSettings};
pub use tiered::TieredChange;
pub use undelivered::{GroupLag, GroupsByTopic, UndeliveredMessages};
pub use usage::{ResourceUsage, USAGE, USAGE_SCAN_ID, UsageQuery};

facts! {
    /// The facts of one broker process.
    Diagnostics {
        /// The broker's clock, in Unix milliseconds.
        now_ms: i64,
        /// Replication problems.
        replication: ReplicationFacts,
        /// The store's disk.
        disk: DiskFacts,
        /// The name servers at which registration fails, by address.
        failing_name_servers: BTreeMap<String, FailingRegistration>,
        /// The TLS certificates.
        certificates: Vec<CertificateFacts>,
        /// Recent requests that failed authentication or authorization.
        refusals: Vec<Refusal>,
        /// Recent requests that were refused for other reasons.
        other_refusals: Vec<Refusal>,
        /// The startup settings that the Raft group's replicated settings override, by key.
        overridden_settings: BTreeMap<String, OverriddenSetting>,
        /// The settings that were changed at run time and need a restart.
        pending_settings: BTreeSet<String>,
        /// Unknown configuration keys.
        unknown_settings: UnknownSettings,
        /// The user that signs the broker's requests to other servers.
        inner_user: Option<String>,
        /// Whether the password of `inner_user` differs from the configured one.
        inner_password_differs: bool,
        /// The former passwords still accepted, up to a limit. Those in use come first.
        former_passwords: Vec<FormerPassword>,
        /// The producer groups that are reachable for transaction checks.
        producer_groups: BTreeSet<String>,
        /// The latest commits that arrived after a rollback.
        late_commits: Vec<LateCommit>,
        /// The connected consumers, by group.
        consumers: BTreeMap<String, Vec<ConsumerFacts>>,
        /// The state of the messages; only a leader or master reports it.
        messages: Option<MessageFacts>,
        /// Tiered storage, if it is configured or has objects.
        tiered: Option<TieredFacts>,
        /// The consumer groups that `raftBulkReadBytesPerSecond` has throttled in the last 30 s.
        slowed_groups: BTreeSet<String>,
        /// Background tasks that keep failing.
        failing_tasks: Vec<FailingTask>,
    }

    /// The state of a broker's tiered storage. Counters reset at a restart.
    TieredFacts {
        /// Where the objects are; empty if this broker has no object store configured.
        location: String,
        /// Whether `tieredStorageLevel` is `DISABLE`.
        is_disabled: bool,
        /// The number of objects.
        objects: u64,
        /// The total size of the objects.
        object_bytes: u64,
        /// The age of the oldest uploaded message.
        oldest_ms: Option<i64>,
        /// The first position of the log that an object holds.
        uploaded_from: u64,
        /// The log is uploaded up to this position.
        uploaded_to: u64,
        /// The first position of the log on this broker's disk.
        local_from: u64,
        /// The end of the log.
        local_to: u64,
        /// The size of the sealed segments not yet uploaded.
        behind_bytes: u64,
        /// How long uploads have stalled with a segment pending.
        behind_ms: i64,
        /// Why uploads or deletions fail now; only a leader or master reports it.
        upload_error: Option<String>,
        /// Why a read of an object failed in the last minute.
        read_error: Option<String>,
        /// The bytes sent to the object store.
        upload_bytes: u64,
        /// The bytes read from the object store.
        download_bytes: u64,
        /// The requests to the object store.
        requests: u64,
        /// The requests that failed or returned wrong bytes.
        failed_requests: u64,
        /// The time that all requests took, in microseconds.
        request_us: u64,
        /// The memory of cached and prefetched blocks.
        cache_bytes: u64,
        /// Whether the store was restored or copied, and so does not write to the object store until an operator allows it.
        reads_only: bool,
        /// The effective retention of topics without `reserve.time`; `u64::MAX` while nothing is deleted.
        kept_hours: Option<u64>,
        /// The grace period before removed objects are deleted.
        grace_hours: Option<u64>,
        /// The settings that request a shorter retention than the effective one; only a leader or master reports them.
        shorter_settings: Vec<String>,
    }

    /// Replication problems. An `_ms` field says how long its problem has lasted, unless it states otherwise.
    ReplicationFacts {
        /// This replica has no leader with a quorum.
        leaderless_ms: Option<i64>,
        /// The members that do not respond to this leader.
        down_ms: BTreeMap<String, i64>,
        /// The members or slaves that lag by more than a second.
        behind_ms: BTreeMap<String, i64>,
        /// This master has no slave, although it had one or needs one.
        without_slave_ms: Option<i64>,
        /// This slave is not connected to its master.
        without_master_ms: Option<i64>,
        /// Why this slave's last connection to its master ended, while it is disconnected.
        slave_error: Option<String>,
        /// The time since the last leader change.
        failover_ago_ms: Option<i64>,
        /// The time since this replica last gave up leadership because its machine was unhealthy, by reason.
        unhealthy_ago_ms: BTreeMap<String, i64>,
        /// How far this replica's clock is ahead of its Raft group's time; 0 without skew.
        clock_ahead_ms: i64,
        /// The bytes that this replica is missing at the start of its Raft group's log.
        missing_bytes: u64,
        /// The leader to which this follower cannot forward requests.
        unreachable_leader: Option<UnreachableLeader>,
    }

    /// A leader that its follower could not reach at its client address.
    UnreachableLeader {
        /// The leader's term.
        term: i64,
        /// The leader's advertised address.
        address: String,
        /// The follower's error.
        error: String,
    }

    /// The disk of a store.
    DiskFacts {
        /// Whether sends are rejected because it is full.
        is_full: bool,
        /// The estimated time until the disk is full.
        full_in_ms: Option<i64>,
        /// In how many of the last 30 seconds a write or sync was slow.
        slow_seconds: u32,
        /// The longest write or sync in the last 30 seconds.
        slowest_ms: i64,
        /// The median time to store a message in the last minute.
        median_put_ms: i64,
        /// The commit log's share of the disk, in percent.
        log_percent: Option<u64>,
        /// The follower whose full disk makes this leader reject sends, such as `n1`.
        full_follower: Option<String>,
        /// The last position at which a read has skipped a corrupt message, until retention deletes it.
        corrupt_at: Option<u64>,
        /// What a shorter retention could delete. It is computed only while a disk is filling.
        consumed: Option<ConsumedPrefix>,
        /// Whether unread messages are retained past their expiry: no fixed retention is set, and there is free space.
        keeps_unread: bool,
        /// The consumers for which expired segments are retained, oldest first. Only a leader or master reports them.
        held_by: Vec<UnreadMessages>,
        /// The consumers whose unread messages were deleted under disk pressure in the last day.
        lost_by: Vec<UnreadMessages>,
    }

    /// The unread messages of a consumer group in a topic, or the open (not yet handled) dead letters of a dead-letter topic.
    UnreadMessages {
        /// The consumer group; for open dead letters, `CID_RMQ_SYS_DEAD_LETTERS`.
        group: String,
        /// The topic.
        topic: String,
        /// The bytes of expired segments retained for these messages.
        held_bytes: u64,
        /// The time since such messages were last deleted.
        lost_ago_ms: i64,
    }

    /// The prefix of the commit log before the first segment that a stored consumer offset needs.
    ConsumedPrefix {
        /// The age of the oldest segment; `None` if no segment is sealed.
        oldest_age_ms: Option<i64>,
        /// The consumer group and the topic of the first unconsumed message, if there is one.
        needed_by: Option<(String, String)>,
        /// The age of the segment with the first unconsumed message; 0 for the last segment.
        needed_age_ms: i64,
    }

    /// A registration at a name server that keeps failing.
    FailingRegistration {
        /// The time since the first failure.
        for_ms: i64,
        /// The error of the first failure.
        error: String,
    }

    /// A startup setting that the Raft group overrides.
    OverriddenSetting {
        /// The value in the configuration file or on the command line.
        given: String,
        /// The replicated value.
        shared: String,
    }

    /// One connection of a consumer.
    ConsumerFacts {
        /// The client id.
        id: String,
        /// The client's address.
        address: String,
        /// Whether it speaks gRPC.
        is_grpc: bool,
        /// Whether it is a pull consumer rather than a push consumer.
        is_pull: bool,
        /// Whether it is in broadcasting mode, with local offsets.
        is_broadcasting: bool,
        /// The time since the client joined its group; unknown for brokers without diagnostics.
        joined_ms: Option<i64>,
        /// The time since the last heartbeat.
        silent_ms: i64,
        /// This client's filter for each topic: sorted tags, or `SQL92: ` and an expression. Empty if unknown.
        subscriptions: BTreeMap<String, String>,
    }

    /// The state of the messages of one broker name.
    MessageFacts {
        /// Each consumer group's progress in each of its topics.
        progress: Vec<GroupProgress>,
        /// The topics that have messages.
        topics: BTreeMap<String, TopicActivity>,
        /// The messages that have failed most often and are still being retried, a few of each group.
        retries: Vec<RetriedMessage>,
        /// The dead letters that no operator has handled, by consumer group.
        dead_letters: BTreeMap<String, ParkedMessages>,
        /// The oldest open transactions, by producer group and topic.
        transactions: Vec<OpenTransactions>,
        /// The messages that wait for a delay level or a delivery time, including retries.
        delayed: u64,
        /// The transactions that were still open after the last check.
        expired_transactions: Option<ParkedMessages>,
        /// Whether a limit truncated the lists.
        is_truncated: bool,
        /// Light queues and lite groups. These groups are not in `progress`.
        lite: LiteFacts,
        /// The consumer groups that wait for their members to agree on a filter.
        filter_changes: Vec<FilterChange>,
        /// The consumer groups that skipped messages despite waiting for their members to agree on a filter.
        filter_skips: Vec<FilterSkip>,
    }

    /// The members of a consumer group have different filters for a topic, so each leaves non-matching messages to the others.
    FilterChange {
        /// The group.
        group: String,
        /// The topic.
        topic: String,
        /// What is left of `filterChangeWaitSeconds`; `None` if the wait has no limit.
        left_ms: Option<i64>,
        /// The filters that are not a subset of another member's, in the form of [`ConsumerFacts::subscriptions`].
        awaited: BTreeSet<String>,
        /// All filters, each with the first clients that used it in a receive request.
        receivers: BTreeMap<String, BTreeSet<String>>,
    }

    /// A consumer group has skipped messages that matched a member's filter.
    FilterSkip {
        /// The group.
        group: String,
        /// The topic.
        topic: String,
        /// The store time of the oldest skipped message, in Unix milliseconds.
        oldest_stored_ms: i64,
        /// The time since the last skip.
        ago_ms: i64,
        /// The matching filter, if no member has used it since. A deployment may have removed a tag, or been rolled
        /// back.
        absent_filter: Option<String>,
    }

    /// A broker name's light queues (LMQ), and the *lite groups* that consume those under a parent topic (*lite topics*).
    LiteFacts {
        /// The number of light queues, including lite topics.
        queues: u64,
        /// The limit of `queues`.
        queues_max: u64,
        /// The number of pairs of client and lite topic.
        subscriptions: u64,
        /// The limit of `subscriptions`.
        subscriptions_max: u64,
        /// The lite groups, by name.
        groups: BTreeMap<String, LiteLag>,
    }

    /// The lag of one lite group.
    LiteLag {
        /// The parent topic that the group is bound to.
        parent: String,
        /// The clients with subscriptions.
        clients: u64,
        /// The unconsumed messages.
        messages: u64,
        /// The lite topics with unconsumed messages.
        lite_topics: u64,
        /// The age of the oldest unconsumed message found.
        age_ms: Option<i64>,
    }

    /// One consumer group's progress in one topic.
    GroupProgress {
        /// The group.
        group: String,
        /// The topic.
        topic: String,
        /// Whether the group uses POP, so that any consumer gets messages of any queue.
        is_pop: bool,
        /// The unconsumed messages.
        lag: i64,
        /// The time since the broker last saw the group consume.
        idle_ms: i64,
        /// Throughput in the last minute.
        minute: Throughput,
        /// Throughput in the last few seconds.
        recent: Throughput,
        /// The queues with lag or with an offset out of range, the longest stalled first.
        queues: Vec<QueueLag>,
        /// Set if the group has received no message, and its filter matches none of the latest ones.
        unmatched: Option<UnmatchedFilter>,
    }

    /// Message counts in a time window.
    Throughput {
        /// The window's length.
        ms: i64,
        /// Messages that were stored.
        produced: i64,
        /// Messages that were consumed.
        consumed: i64,
    }

    /// A consumer group's position in one queue.
    QueueLag {
        /// The queue id.
        queue: u32,
        /// The consumer offset.
        offset: i64,
        /// The queue's first offset.
        min: i64,
        /// The queue's end.
        max: i64,
        /// Unconsumed messages.
        lag: i64,
        /// The unconsumed messages that consumers have fetched.
        in_flight: i64,
        /// The age of the oldest unconsumed message that the group's filter matches; `None` if there is none.
        age_ms: Option<i64>,
        /// Why the oldest unconsumed message is unreadable.
        read_error: Option<String>,
        /// How long the oldest message has waited while the group consumed nothing of this queue.
        stalled_ms: i64,
        /// How long a push consumer in POP mode has held the oldest message.
        held_ms: i64,
        /// The oldest message, if the queue is stalled or the message is held.
        message: Option<MessageSummary>,
        /// Whether consumption is ordered, so that the oldest message blocks the rest.
        is_ordered: bool,
        /// The limit of unacknowledged messages, if the queue has reached it.
        reached_limit: Option<u64>,
        /// The group's unacknowledged messages in all queues, if they use up its share of the broker's memory.
        used_share: Option<u64>,
        /// The client that holds the message or the queue's lock.
        holder: Option<String>,
        /// The message's deliveries, if the broker counts them.
        attempt: Option<u32>,
    }

    /// A stored message.
    MessageSummary {
        /// The producer-assigned id.
        id: String,
        /// The topic it was sent to.
        topic: String,
        /// The queue id and offset, if known.
        position: Option<(u32, i64)>,
    }

    /// A filter, and the messages that it does not match.
    UnmatchedFilter {
        /// The filter.
        filter: String,
        /// The number of messages sampled.
        sampled: u32,
        /// Some sampled tags; an empty string stands for untagged messages.
        tags: BTreeSet<String>,
    }

    /// The messages of one topic.
    TopicActivity {
        /// Messages in its queues.
        stored: i64,
        /// Messages in queues beyond `readQueueNums`.
        unreadable: i64,
        /// The messages of the last minutes, by queue; empty if there were none.
        recent: Vec<i64>,
    }

    /// A message that a consumer group keeps failing to consume.
    RetriedMessage {
        /// The group.
        group: String,
        /// The message.
        message: MessageSummary,
        /// The number of failed deliveries.
        failures: u32,
        /// The client that holds it now.
        holder: Option<String>,
    }

    /// A broker name whose last process left a name server while it was still writable.
    LostBroker {
        /// The cluster; empty if unknown.
        cluster: String,
        /// The address of the last process.
        address: String,
        /// The time since the process left, or since the name server's start if it did not see that.
        ago_ms: i64,
        /// Whether it left over a day ago, or before the name server's start. `mqadmin` then warns that a change did not reach it
        /// only if it had the changed topic or group.
        is_long_absent: bool,
        /// Whether a new broker name has replaced it. `mqadmin` then warns only that a deletion did not reach it.
        is_replaced: bool,
    }

    /// The unregistrations and disconnects of one broker process at a name server in the last hour.
    DepartedBroker {
        /// The broker name.
        broker: String,
        /// The time since it unregistered, as it does at a planned stop; `None` if it last left in another way.
        unregistered_ago_ms: Option<i64>,
        /// The time since each recent dropout: a closed connection or a heartbeat timeout.
        dropouts_ago_ms: Vec<i64>,
    }

    /// The open transactions of one producer group in one topic.
    OpenTransactions {
        /// The producer group; the topic for gRPC producers.
        producer_group: String,
        /// The number of transactions.
        count: u64,
        /// The oldest transaction's message.
        oldest: MessageSummary,
        /// The age of `oldest`.
        age_ms: i64,
    }
}

/// The `brokerPermission` of a broker name that is closed until `mqadmin addBroker` has run: READ and INHERIT. INHERIT has no
/// effect on a broker. It tells a new name from a drained one, which `addBroker --ifNew` must not open.
pub const AWAITS_ADDITION: i32 = 5;

impl OverriddenSetting {
    /// Whether the configured value of `key` is meant to be overridden. Reverting to it would close the broker name.
    pub fn is_intended(&self, key: &str) -> bool {
        key == "brokerPermission" && self.given.parse() == Ok(AWAITS_ADDITION)
    }
}

/// The prefix of an SQL92 expression in the output of [`filter_text`].
pub const SQL_PREFIX: &str = "SQL92: ";

/// Normalizes a filter to the form of [`ConsumerFacts::subscriptions`], so that equivalent tag lists compare equal.
pub fn filter_text(is_tag: bool, expression: &str) -> String {
    if !is_tag {
        return format!("{SQL_PREFIX}{}", expression.trim());
    }
    let tags: BTreeSet<&str> = expression.split("||").map(str::trim).filter(|tag| !tag.is_empty()).collect();
    if tags.is_empty() { "*".to_owned() } else { Vec::from_iter(tags).join(" || ") }
}
