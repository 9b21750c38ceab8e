//! The bodies with which consumers subscribe to lite topics (LMQs under a parent topic). Source: RocketMQ 5.5.1.

use crate::json::macros::{bodies, json_enums};

json_enums! {
    /// What a request does with a client's set of lite topics.
    LiteSubscriptionAction {
        PartialAdd "PARTIAL_ADD",
        PartialRemove "PARTIAL_REMOVE",
        CompleteAdd "COMPLETE_ADD",
        CompleteRemove "COMPLETE_REMOVE",
    } default PartialAdd

    /// How to interpret an [`OffsetOption`]'s value. For `POLICY`, 0 is the group's offset, 1 the first message, 2 the
    /// end.
    OffsetOptionType {
        Policy "POLICY",
        Offset "OFFSET",
        TailN "TAIL_N",
        Timestamp "TIMESTAMP",
    } default Policy
}

bodies! {
    /// Where a group continues in a lite topic.
    OffsetOption {
        kind: OffsetOptionType => "type",
        value: i64 => "value",
    }

    /// A change to a client's lite subscriptions. The names are without the `%LMQ%$parent$` prefix.
    LiteSubscription {
        action: LiteSubscriptionAction => "action",
        client_id: String => "clientId",
        group: String => "group",
        lite_topic_set: Vec<String> => "liteTopicSet",
        offset_option: Option<OffsetOption> => "offsetOption",
        topic: String => "topic",
        version: i64 => "version",
    }

    /// LITE_SUBSCRIPTION_CTL.
    LiteSubscriptionCtlRequestBody {
        subscription_set: Vec<LiteSubscription> => "subscriptionSet",
    }
}
