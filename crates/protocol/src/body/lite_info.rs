//! Admin responses about lite topics (LMQs under a parent topic). Source: RocketMQ 5.5.0.

use std::collections::{BTreeMap, BTreeSet};

use super::stats::{OffsetWrapper, TopicOffset};
use crate::json::macros::bodies;

/// The queue id under which GET_CONSUME_STATS has the sums over all lite topics of a lite group.
pub const ALL_LITE_TOPICS: i32 = -1;

bodies! {
    /// GET_BROKER_LITE_INFO.
    GetBrokerLiteInfoResponseBody {
        cq_table_size: i64 => "cqTableSize",
        current_lmq_num: i64 => "currentLmqNum",
        event_map_size: i64 => "eventMapSize",
        /// The lite groups of each parent topic.
        group_meta: BTreeMap<String, BTreeSet<String>> => "groupMeta",
        lite_subscription_count: i64 => "liteSubscriptionCount",
        max_lmq_num: i64 => "maxLmqNum",
        offset_table_size: i64 => "offsetTableSize",
        order_info_count: i64 => "orderInfoCount",
        store_type: String => "storeType",
        /// The `lite.topic.expiration` of each parent topic, in minutes.
        topic_meta: BTreeMap<String, i64> => "topicMeta",
    }

    /// GET_PARENT_TOPIC_INFO.
    GetParentTopicInfoResponseBody {
        groups: Option<BTreeSet<String>> => "groups",
        lite_topic_count: i64 => "liteTopicCount",
        lmq_num: i64 => "lmqNum",
        topic: String => "topic",
        ttl: i64 => "ttl",
    }

    /// A subscriber of a lite topic. A wildcard group appears once, with the client id `*`.
    ClientGroup {
        client_id: String => "clientId",
        group: String => "group",
    }

    /// GET_LITE_TOPIC_INFO.
    GetLiteTopicInfoResponseBody {
        lite_topic: String => "liteTopic",
        parent_topic: String => "parentTopic",
        /// Whether new messages of the lite topic go to this broker.
        sharding_to_broker: bool => "shardingToBroker",
        subscriber: Vec<ClientGroup> => "subscriber",
        topic_offset: TopicOffset => "topicOffset",
    }

    /// GET_LITE_CLIENT_INFO.
    GetLiteClientInfoResponseBody {
        client_id: String => "clientId",
        group: String => "group",
        last_access_time: i64 => "lastAccessTime",
        last_consume_time: i64 => "lastConsumeTime",
        /// -1 for an unknown client.
        lite_topic_count: i64 => "liteTopicCount",
        /// The names of light queues, with their prefix.
        lite_topic_set: Option<BTreeSet<String>> => "liteTopicSet",
        parent_topic: String => "parentTopic",
    }

    /// A group's lag in one lite topic.
    LiteLagInfo {
        earliest_unconsumed_timestamp: i64 => "earliestUnconsumedTimestamp",
        lag_count: i64 => "lagCount",
        lite_topic: String => "liteTopic",
    }

    /// Trireme extension: the unacknowledged delivery of a lite topic.
    LiteDeliveryOwner {
        client_id: String => "clientId",
        /// The number of unacknowledged messages.
        open: i64 => "open",
        /// When they become visible again.
        until_timestamp: i64 => "untilTimestamp",
    }

    /// GET_LITE_GROUP_INFO. For a lite topic without messages on this broker, lag and time are -1.
    GetLiteGroupInfoResponseBody {
        earliest_unconsumed_timestamp: i64 => "earliestUnconsumedTimestamp",
        group: String => "group",
        /// Trireme extension.
        holder: Option<LiteDeliveryOwner> => "holder",
        lag_count_top_k: Option<Vec<LiteLagInfo>> => "lagCountTopK",
        lag_timestamp_top_k: Option<Vec<LiteLagInfo>> => "lagTimestampTopK",
        lite_topic: Option<String> => "liteTopic",
        lite_topic_offset_wrapper: Option<OffsetWrapper> => "liteTopicOffsetWrapper",
        parent_topic: String => "parentTopic",
        total_lag_count: i64 => "totalLagCount",
    }
}
