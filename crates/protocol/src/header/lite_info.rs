//! Headers of admin requests about lite topics (LMQs under a parent topic). Source: RocketMQ 5.5.0.

use super::field::headers;
use crate::text::Text;

headers! {
    /// GET_PARENT_TOPIC_INFO.
    GetParentTopicInfoRequestHeader {
        topic: Text => "topic",
    }

    /// GET_LITE_TOPIC_INFO.
    GetLiteTopicInfoRequestHeader {
        parent_topic: Text => "parentTopic",
        lite_topic: Text => "liteTopic",
    }

    /// GET_LITE_CLIENT_INFO.
    GetLiteClientInfoRequestHeader {
        parent_topic: Text => "parentTopic",
        group: Text => "group",
        client_id: Text => "clientId",
        max_count: i32 => "maxCount" or 1_000,
    }

    /// GET_LITE_GROUP_INFO: for one lite topic, or for all with the `topK` by lag count and by lag time.
    GetLiteGroupInfoRequestHeader {
        group: Text => "group",
        lite_topic: Option<Text> => "liteTopic",
        top_k: i32 => "topK" or 0,
    }

    /// TRIGGER_LITE_DISPATCH.
    TriggerLiteDispatchRequestHeader {
        group: Text => "group",
        client_id: Option<Text> => "clientId",
    }
}
