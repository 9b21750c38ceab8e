//! Headers of requests from consumers of lite topics (LMQs under a parent topic). Source: RocketMQ 5.5.1.

use super::field::headers;
use crate::text::Text;

headers! {
    /// POP_LITE_MESSAGE.
    PopLiteMessageRequestHeader {
        client_id: Text => "clientId",
        consumer_group: Text => "consumerGroup",
        topic: Text => "topic",
        max_msg_num: i32 => "maxMsgNum",
        invisible_time: i64 => "invisibleTime",
        poll_time: i64 => "pollTime",
        born_time: i64 => "bornTime" or 0,
        attempt_id: Option<Text> => "attemptId",
        // Trireme extension: if true, the client is a push consumer whose leases LITE_LEASES renews.
        leased: Option<bool> => "leased",
    }

    /// The response to POP_LITE_MESSAGE.
    PopLiteMessageResponseHeader {
        pop_time: i64 => "popTime",
        invisible_time: i64 => "invisibleTime",
        revive_qid: i32 => "reviveQid",
        order_count_info: Option<Text> => "orderCountInfo",
    }

    /// NOTIFY_UNSUBSCRIBE_LITE.
    NotifyUnsubscribeLiteRequestHeader {
        client_id: Text => "clientId",
        consumer_group: Text => "consumerGroup",
        lite_topic: Text => "liteTopic",
    }

    /// LITE_LEASES. The action is `confirm`, `renew`, `release` or `return`. For `confirm` and `return`, the body has a
    /// line `popTime liteTopic` per delivery.
    LiteLeasesRequestHeader {
        client_id: Text => "clientId",
        consumer_group: Text => "consumerGroup",
        lease_action: Text => "leaseAction",
    }
}
