//! The response to GET_DIAGNOSTICS, as JSON: facts that only a broker knows, from which `mqadmin doctor` draws its findings.
//!
//! Always true: times are durations on the broker's own clock, so clock skew changes no age. A reader ignores fields that it does
//! not know and gives missing ones their default, so brokers and tools of different releases understand each other.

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
        /// Its clock, in milliseconds since 1970.
        now_ms: i64,
        /// Replication.
        replication: ReplicationFacts,
        /// Its disk.
        disk: DiskFacts,
        /// The name servers at which its registration fails, by address.
        failing_name_servers: BTreeMap<String, FailingRegistration>,
        /// Its TLS certificates.
        certificates: Vec<CertificateFacts>,
        /// Recent requests that failed authentication or authorization.
        refusals: Vec<Refusal>,
        /// The other recent refusals.
        other_refusals: Vec<Refusal>,
        /// The settings that it was started with, and that its group's log has replaced, by key.
        overridden_settings: BTreeMap<String, OverriddenSetting>,
        /// The settings that were changed at run time, and take effect at its next startup.
        pending_settings: BTreeSet<String>,
        /// The keys of its configuration that it does not know.
        unknown_settings: UnknownSettings,
        /// The user as which it signs its requests to other servers.
        inner_user: Option<String>,
        /// Whether that user has another password than the one in this broker's configuration.
        inner_password_differs: bool,
        /// The former passwords that it accepts, up to a limit. Those that have signed come first.
        former_passwords: Vec<FormerPassword>,
        /// The producer groups that it can send transaction checks to.
        producer_groups: BTreeSet<String>,
        /// The latest commits that came to it after a rollback.
        late_commits: Vec<LateCommit>,
        /// The connected consumers, by group.
        consumers: BTreeMap<String, Vec<ConsumerFacts>>,
        /// The state of the messages; only a leader or master reports it.
        messages: Option<MessageFacts>,
        /// Tiered storage, if it is configured or has objects.
        tiered: Option<TieredFacts>,
        /// The consumer groups that the budget for bulk reads has slowed in the last half minute.
        slowed_groups: BTreeSet<String>,
        /// Its background work that keeps failing.
        failing_tasks: Vec<FailingTask>,
    }

    /// What a broker keeps in its object store. Counters begin at the start of the process.
    TieredFacts {
        /// Where the objects are; empty if this broker has no object store configured.
        location: String,
        /// Whether `tieredStorageLevel` is `DISABLE`.
        is_disabled: bool,
        /// The number of objects.
        objects: u64,
        /// Their size.
        object_bytes: u64,
        /// The age of the oldest message in them.
        oldest_ms: Option<i64>,
        /// The first position of the log that an object holds.
        uploaded_from: u64,
        /// The log is uploaded up to this position.
        uploaded_to: u64,
        /// The first position of the log on this broker's disk.
        local_from: u64,
        /// The end of the log.
        local_to: u64,
        /// The size of the finished segments that are not uploaded.
        behind_bytes: u64,
        /// For how long no segment was uploaded although one was waiting.
        behind_ms: i64,
        /// Why uploads or deletions fail now; only a leader or master reports it.
        upload_error: Option<String>,
        /// Why a read of an object failed in the last minute.
        read_error: Option<String>,
        /// The bytes sent to the object store.
        upload_bytes: u64,
        /// The bytes read from it.
        download_bytes: u64,
        /// The requests to it.
        requests: u64,
        /// Those that failed, or returned wrong bytes.
        failed_requests: u64,
        /// The time that all requests took, in microseconds.
        request_us: u64,
        /// The memory of cached and prefetched blocks.
        cache_bytes: u64,
        /// Whether the store was restored or copied, and only reads the object store until it is told to take over.
        reads_only: bool,
        /// The retention in force for topics without `reserve.time`; `u64::MAX` while nothing is deleted.
        kept_hours: Option<u64>,
        /// For how long removed objects stay.
        grace_hours: Option<u64>,
        /// The settings that ask for a shorter retention than the one in force; only a leader or master reports them.
        shorter_settings: Vec<String>,
    }

    /// How long each problem of replication has lasted.
    ReplicationFacts {
        /// This replica has no leader with a majority.
        leaderless_ms: Option<i64>,
        /// The members that do not respond to this leader.
        down_ms: BTreeMap<String, i64>,
        /// The members or slaves that lag by more than a second.
        behind_ms: BTreeMap<String, i64>,
        /// This master has no slave, although it had one or needs one.
        without_slave_ms: Option<i64>,
        /// This slave is not connected to its master.
        without_master_ms: Option<i64>,
        /// Why its last connection to the master ended, while that lasts.
        slave_error: Option<String>,
        /// The time since the last leader change.
        failover_ago_ms: Option<i64>,
        /// The time since this replica last gave up leadership on an unhealthy machine, by reason.
        unhealthy_ago_ms: BTreeMap<String, i64>,
        /// By how much this replica's clock is ahead of its group's time; 0 if it is right.
        clock_ahead_ms: i64,
        /// How many bytes at the start of its group's log this replica lacks.
        missing_bytes: u64,
        /// The leader to which this follower cannot forward requests.
        unreachable_leader: Option<UnreachableLeader>,
    }

    /// A leader that did not respond to its follower at its address for clients.
    UnreachableLeader {
        /// The term in which it leads.
        term: i64,
        /// The address that it has announced.
        address: String,
        /// What the follower found there.
        error: String,
    }

    /// The disk of a store.
    DiskFacts {
        /// Whether sends are rejected because it is full.
        is_full: bool,
        /// The forecast time until then.
        full_in_ms: Option<i64>,
        /// In how many of the last 30 seconds a write or sync was slow.
        slow_seconds: u32,
        /// The longest wait that was seen in them.
        slowest_ms: i64,
        /// The median time to store a message in the last minute.
        median_put_ms: i64,
        /// The part of the disk that the commit log takes, in percent.
        log_percent: Option<u64>,
        /// The follower whose full disk makes this leader reject sends, such as `n1`.
        full_follower: Option<String>,
        /// The last position at which a read has skipped a corrupt message, until retention deletes it.
        corrupt_at: Option<u64>,
        /// What a shorter retention could delete. It is computed only while a disk is filling.
        consumed: Option<ConsumedPrefix>,
        /// Whether unread messages outlive their expiry now: no fixed retention is set, and the disk has space for them.
        keeps_unread: bool,
        /// The readers that keep expired segments, the oldest first. Only a leader or master reports them.
        held_by: Vec<UnreadMessages>,
        /// The readers whose unread messages were deleted for a crowded disk in the last day.
        lost_by: Vec<UnreadMessages>,
    }

    /// The unread messages of a consumer group in a topic, or the open dead letters of a dead-letter topic.
    UnreadMessages {
        /// The consumer group; for open dead letters, the reserved group.
        group: String,
        /// The topic.
        topic: String,
        /// The bytes of expired segments that stay for them.
        held_bytes: u64,
        /// The time since the last of them were deleted.
        lost_ago_ms: i64,
    }

    /// The beginning of the commit log, up to the first segment that a stored consumer offset needs.
    ConsumedPrefix {
        /// The age of the oldest segment; `None` if the log has no finished one.
        oldest_age_ms: Option<i64>,
        /// The consumer group and the topic of the first unconsumed message, if there is one.
        needed_by: Option<(String, String)>,
        /// The age of the segment with that message; 0 for the last segment.
        needed_age_ms: i64,
    }

    /// A registration at a name server that keeps failing.
    FailingRegistration {
        /// Since the first failure.
        for_ms: i64,
        /// The error of that failure.
        error: String,
    }

    /// A setting that a replica does not use as it was given.
    OverriddenSetting {
        /// The value in its configuration file or on its command line.
        given: String,
        /// The value in its group's log.
        shared: String,
    }

    /// One connection of a consumer.
    ConsumerFacts {
        /// Its client id.
        id: String,
        /// Its address.
        address: String,
        /// Whether it speaks gRPC.
        is_grpc: bool,
        /// Whether the application pulls, rather than being called.
        is_pull: bool,
        /// Whether it gets every message, and keeps its offsets itself.
        is_broadcasting: bool,
        /// The time since it joined its group; unknown for brokers without diagnostics.
        joined_ms: Option<i64>,
        /// The time since its last heartbeat.
        silent_ms: i64,
        /// Its own filter for each topic: sorted tags, or `SQL92: ` and an expression. Empty if unknown.
        subscriptions: BTreeMap<String, String>,
    }

    /// The state of the messages of one broker name.
    MessageFacts {
        /// Each group's progress in each of its topics.
        progress: Vec<GroupProgress>,
        /// The topics that have messages.
        topics: BTreeMap<String, TopicActivity>,
        /// The messages that have failed most often and are still being retried, a few of each group.
        retries: Vec<RetriedMessage>,
        /// The open dead letters, by group.
        dead_letters: BTreeMap<String, ParkedMessages>,
        /// The oldest open transactions, by producer group and topic.
        transactions: Vec<OpenTransactions>,
        /// The messages that wait for a delay level or a delivery time, retries among them.
        delayed: u64,
        /// The transactions that were still open after the last check.
        expired_transactions: Option<ParkedMessages>,
        /// Whether a limit cut the lists short.
        is_truncated: bool,
        /// Light queues and lite groups. These groups are not in `progress`.
        lite: LiteFacts,
        /// The groups that wait for their members to agree on a filter.
        filter_changes: Vec<FilterChange>,
        /// The groups that have skipped messages despite that wait.
        filter_skips: Vec<FilterSkip>,
    }

    /// The members of a group differ in their filter for a topic, and leave messages to each other.
    FilterChange {
        /// The group.
        group: String,
        /// The topic.
        topic: String,
        /// What is left of `filterChangeWaitSeconds`; `None` if the wait has no limit.
        left_ms: Option<i64>,
        /// The filters that no other one includes, in the form of [`ConsumerFacts::subscriptions`].
        awaited: BTreeSet<String>,
        /// All filters, each with the first clients that have named it in their receives.
        receivers: BTreeMap<String, BTreeSet<String>>,
    }

    /// A group has skipped messages that a member wanted.
    FilterSkip {
        /// The group.
        group: String,
        /// The topic.
        topic: String,
        /// The store time of the oldest, in milliseconds since 1970.
        oldest_stored_ms: i64,
        /// The time since it skipped the last one.
        ago_ms: i64,
        /// That member's filter, if it has had no member since. A deployment may have removed a tag, or been rolled back.
        absent_filter: Option<String>,
    }

    /// The light queues and lite groups of one broker name.
    LiteFacts {
        /// The number of light queues, lite topics among them.
        queues: u64,
        /// Its limit.
        queues_max: u64,
        /// The number of pairs of client and lite topic.
        subscriptions: u64,
        /// Its limit.
        subscriptions_max: u64,
        /// The lite groups, by name.
        groups: BTreeMap<String, LiteLag>,
    }

    /// The lag of one lite group.
    LiteLag {
        /// The topic that it is bound to.
        parent: String,
        /// Its clients that have subscriptions.
        clients: u64,
        /// Its unconsumed messages.
        messages: u64,
        /// The lite topics that they are in.
        lite_topics: u64,
        /// The age of the oldest of them that the broker has found.
        age_ms: Option<i64>,
    }

    /// One group's progress in one topic.
    GroupProgress {
        /// The group.
        group: String,
        /// The topic.
        topic: String,
        /// Whether the group pops: any consumer then gets messages of any queue.
        is_pop: bool,
        /// Its unconsumed messages.
        lag: i64,
        /// The time since it last consumed a message, as far as the broker has observed.
        idle_ms: i64,
        /// The last minute.
        minute: Throughput,
        /// The last seconds.
        recent: Throughput,
        /// The queues with lag or with an offset out of range, the longest stalled first.
        queues: Vec<QueueLag>,
        /// Set if its filter has let no message through and matches none of the latest ones.
        unmatched: Option<UnmatchedFilter>,
    }

    /// Messages within a time.
    Throughput {
        /// The time.
        ms: i64,
        /// Messages that were stored.
        produced: i64,
        /// Messages that were consumed.
        consumed: i64,
    }

    /// A group's position in one queue.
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
        /// Those of them that consumers have fetched.
        in_flight: i64,
        /// The age of the oldest unconsumed message that the group's filter matches; `None` if there is none.
        age_ms: Option<i64>,
        /// Why the broker cannot read that message.
        read_error: Option<String>,
        /// How long that message has waited while the group consumed nothing of this queue.
        stalled_ms: i64,
        /// How long a push consumer that pops has held that message.
        held_ms: i64,
        /// That message, if the queue is stalled or the message is held.
        message: Option<MessageSummary>,
        /// Whether the later messages wait for it.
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
        /// The id that its producer gave it.
        id: String,
        /// The topic that it was sent to.
        topic: String,
        /// Its queue id and offset there, if known.
        position: Option<(u32, i64)>,
    }

    /// A filter, and the messages that it does not match.
    UnmatchedFilter {
        /// The filter.
        filter: String,
        /// The number of messages that were tried.
        sampled: u32,
        /// Some of their tags; an empty one stands for messages without.
        tags: BTreeSet<String>,
    }

    /// The messages of one topic.
    TopicActivity {
        /// Messages in its queues.
        stored: i64,
        /// Those in queues beyond `readQueueNums`.
        unreadable: i64,
        /// The messages of the last minutes, by queue; empty if there were none.
        recent: Vec<i64>,
    }

    /// A message that a group keeps failing to consume.
    RetriedMessage {
        /// The group.
        group: String,
        /// The message.
        message: MessageSummary,
        /// Its failed deliveries.
        failures: u32,
        /// The client that holds it now.
        holder: Option<String>,
    }

    /// A broker name whose last process left a name server while it still took messages.
    LostBroker {
        /// Its cluster; empty if that is not known.
        cluster: String,
        /// That process.
        address: String,
        /// The time since then; since the name server's start if it has not seen the process leave.
        ago_ms: i64,
        /// Whether it left over a day ago, or before the name server's start. A change then misses it only if it had the resource.
        is_long_absent: bool,
        /// Whether a new broker name has taken its place. Only a deletion then misses it.
        is_replaced: bool,
    }

    /// How one broker process has left a name server in the last hour.
    DepartedBroker {
        /// Its broker name.
        broker: String,
        /// The time since it unregistered, as it does at a planned stop; `None` if it last left in another way.
        unregistered_ago_ms: Option<i64>,
        /// The time since each of its latest dropouts: its connection closed, or it fell silent.
        dropouts_ago_ms: Vec<i64>,
    }

    /// The open transactions of one producer group in one topic.
    OpenTransactions {
        /// The producer group; the topic for gRPC producers.
        producer_group: String,
        /// Their number.
        count: u64,
        /// The oldest one.
        oldest: MessageSummary,
        /// Its age.
        age_ms: i64,
    }
}

/// The prefix of a filter that is an SQL92 expression.
pub const SQL_PREFIX: &str = "SQL92: ";

/// A filter in the form of [`ConsumerFacts::subscriptions`], in which equivalent lists of tags are equal.
pub fn filter_text(is_tag: bool, expression: &str) -> String {
    if !is_tag {
        return format!("{SQL_PREFIX}{}", expression.trim());
    }
    let tags: BTreeSet<&str> = expression.split("||").map(str::trim).filter(|tag| !tag.is_empty()).collect();
    if tags.is_empty() { "*".to_owned() } else { Vec::from_iter(tags).join(" || ") }
}
