//! The resources and actions of a request, read from its fields and its body. A *lite topic* is a lightweight queue
//! below a *parent topic*; a *lite group* consumes those.

use std::borrow::Cow;

use protocol::body::{
    BatchAckMessageRequestBody, Body, CreateTopicListRequestBody, DeleteSubscriptionGroupListRequestBody,
    DeleteTopicListRequestBody, HeartbeatData, LiteSubscriptionAction, LiteSubscriptionCtlRequestBody,
    LockBatchRequestBody, QueryAssignmentRequestBody, SubscriptionGroupConfig, SubscriptionGroupList,
};
use protocol::header::SendMessageView;
use protocol::{RemotingCommand, light_queue, properties, topic};
use smallvec::SmallVec;

use crate::action::{Action, Actions};
use crate::error::AuthError;
use crate::permission::{Permission, ResourceField};
use crate::resource::{ResourceType, consumer_group_name};

/// A request's access to one resource. At least one of the actions must be allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceAccess<'a> {
    /// The type of the resource.
    pub kind: ResourceType,
    /// The name of the resource.
    pub name: Cow<'a, str>,
    /// The actions.
    pub actions: Actions,
}

/// Holds two entries inline: most requests name a topic and a consumer group.
type AccessList<'a> = SmallVec<ResourceAccess<'a>, 2>;

/// All resources of a request, which must all be allowed.
pub fn required_accesses<'a>(
    permission: Permission,
    request: &'a RemotingCommand,
    cluster: &'a str,
) -> Result<AccessList<'a>, AuthError> {
    let mut list = AccessList::new();
    let fields = &request.ext_fields;
    match permission {
        Permission::Nothing | Permission::Authenticated => {}
        Permission::Cluster(actions) => {
            list.push(ResourceAccess { kind: ResourceType::Cluster, name: Cow::Borrowed(cluster), actions });
        }
        Permission::Fields(named, actions) => {
            for field in named {
                let value = fields.get(field.name).filter(|value| !value.trim().is_empty());
                value.into_iter().for_each(|value| push_field(&mut list, field, value, actions));
            }
        }
        Permission::Send | Permission::SendReply => {
            let (name, properties) = SendMessageView::topic_and_properties(fields);
            if permission == Permission::Send || !is_reply_topic(name, cluster) {
                push_send_accesses(name, properties, &mut list);
            }
        }
        _ => push_body_accesses(permission, request, &mut list)?,
    }
    Ok(list)
}

/// Adds the accesses of a send to the topic `name`. `text` holds the message's encoded properties.
fn push_send_accesses<'a>(name: &'a str, text: &'a str, list: &mut AccessList<'a>) {
    const TOPIC_SEPARATOR: char = '+';
    push_destination(list, name);
    // The message cancels a timer message, possibly of another topic: `topic+uniqueKey`.
    let deleted =
        properties::get(text, properties::TIMER_DEL_UNIQKEY).and_then(|key| key.split_once(TOPIC_SEPARATOR));
    deleted.into_iter().for_each(|(name, _)| push_destination(list, name));
}

fn push_destination<'a>(list: &mut AccessList<'a>, name: &'a str) {
    let action = if topic::is_retry(name) { Action::Sub } else { Action::Pub };
    push(list, ResourceType::Topic, Cow::Borrowed(name), Actions::from_slice(&[action]));
}

/// Whether `name` is the cluster's reply topic. An empty `cluster` matches any cluster.
fn is_reply_topic(name: &str, cluster: &str) -> bool {
    let topic_cluster = name.strip_suffix(topic::REPLY_SUFFIX).and_then(|name| name.strip_suffix('_'));
    topic_cluster.is_some_and(|topic_cluster| cluster.is_empty() || topic_cluster == cluster)
}

/// The access for these actions on a topic. For a retry topic, the resource is its consumer group.
pub fn topic_access(name: &str, actions: Actions) -> ResourceAccess<'_> {
    let mut list = AccessList::new();
    push(&mut list, ResourceType::Topic, Cow::Borrowed(name), actions);
    list.remove(0)
}

fn push_body_accesses(
    permission: Permission,
    request: &RemotingCommand,
    list: &mut AccessList<'_>,
) -> Result<(), AuthError> {
    let [consume, create, delete] =
        [Action::Sub, Action::Create, Action::Delete].map(|action| Actions::from_slice(&[action]));
    let (topic, group) = (ResourceType::Topic, ResourceType::Group);
    match permission {
        Permission::Heartbeat => {
            for consumer in decode_body::<HeartbeatData>(request)?.consumer_data_set {
                push(list, group, consumer.group_name.into(), consume);
                for subscription in consumer.subscription_data_set {
                    push(list, topic, subscription.topic.into(), consume);
                }
            }
        }
        Permission::QueueLock => {
            let body: LockBatchRequestBody = decode_body(request)?;
            push(list, group, body.consumer_group.into(), consume);
            for queue in body.mq_set {
                push(list, topic, queue.topic.into(), consume);
            }
        }
        Permission::Acknowledgements => {
            for ack in decode_body::<BatchAckMessageRequestBody>(request)?.acks {
                push(list, group, ack.consumer_group.into(), consume);
                push(list, topic, ack.topic.into(), consume);
            }
        }
        Permission::LiteSubscriptions => {
            for subscription in decode_body::<LiteSubscriptionCtlRequestBody>(request)?.subscription_set {
                push(list, group, subscription.group.into(), consume);
                // A client that removes all its subscriptions may omit the parent topic.
                let leaves = subscription.action == LiteSubscriptionAction::CompleteRemove;
                if !(leaves && subscription.topic.is_empty()) {
                    push(list, topic, subscription.topic.into(), consume);
                }
            }
        }
        Permission::Assignment => {
            let body: QueryAssignmentRequestBody = decode_body(request)?;
            let consume_or_get = Actions::from_slice(&[Action::Sub, Action::Get]);
            push(list, group, body.consumer_group.into(), consume_or_get);
            push(list, topic, body.topic.into(), consume_or_get);
        }
        Permission::TopicList => {
            let configs = decode_body::<CreateTopicListRequestBody>(request)?.topic_config_list;
            configs.into_iter().for_each(|config| push(list, topic, config.topic_name.into(), create));
        }
        Permission::Group => push_group(list, decode_body(request)?),
        Permission::GroupList => {
            let configs = decode_body::<SubscriptionGroupList>(request)?.group_config_list;
            configs.into_iter().for_each(|config| push_group(list, config));
        }
        Permission::TopicDeletions => {
            let names = decode_body::<DeleteTopicListRequestBody>(request)?.topic_list;
            names.into_iter().for_each(|name| push(list, topic, name.into(), delete));
        }
        Permission::GroupDeletions => {
            let names = decode_body::<DeleteSubscriptionGroupListRequestBody>(request)?.group_name_list;
            names.into_iter().for_each(|name| push(list, group, name.into(), delete));
        }
        _ => {}
    }
    Ok(())
}

/// Adds the accesses to create a consumer group. A lite group also needs its parent topic, whose lite topics it reveals.
fn push_group(list: &mut AccessList<'_>, config: SubscriptionGroupConfig) {
    push(list, ResourceType::Group, config.group_name.into(), Actions::from_slice(&[Action::Create]));
    for (key, parent) in config.attributes {
        if key.trim_start_matches('+') == light_queue::BIND_TOPIC_ATTRIBUTE && !parent.is_empty() {
            push(list, ResourceType::Topic, parent.into(), Actions::from_slice(&[Action::Sub, Action::Get]));
        }
    }
}

fn push_field<'a>(list: &mut AccessList<'a>, field: &ResourceField, value: &'a str, actions: Actions) {
    let actions = if field.is_read_only { Actions::from_slice(&[Action::Get]) } else { actions };
    match field.separator {
        None => push(list, field.kind, Cow::Borrowed(value), actions),
        Some(separator) => {
            let names = value.split(separator).filter(|name| !name.is_empty());
            names.for_each(|name| push(list, field.kind, Cow::Borrowed(name), actions));
        }
    }
}

/// Adds an access, unless it is a duplicate. A retry topic maps to its consumer group, and a lite topic to its parent.
fn push<'a>(list: &mut AccessList<'a>, kind: ResourceType, name: Cow<'a, str>, actions: Actions) {
    let name = match light_queue::lite_topic_of(&name).filter(|_| kind == ResourceType::Topic) {
        Some((parent, _)) => Cow::Owned(parent.to_owned()),
        None => name,
    };
    let (kind, name) = match (kind, name) {
        (ResourceType::Topic, name) if !topic::is_retry(&name) => (kind, name),
        (_, Cow::Borrowed(name)) => (ResourceType::Group, Cow::Borrowed(consumer_group_name(name))),
        (_, Cow::Owned(name)) => (ResourceType::Group, Cow::Owned(consumer_group_name(&name).to_owned())),
    };
    // The offset of the reserved `DEAD_LETTERS_GROUP` marks dead letters as handled, and a commit, pull or pop moves it.
    // Require `Update`, since a read-only user has `Sub` on all groups.
    let closes_dead_letters = kind == ResourceType::Group
        && name == topic::DEAD_LETTERS_GROUP
        && actions.contains(Action::Sub)
        && !actions.contains(Action::Get);
    let actions = if closes_dead_letters { Actions::from_slice(&[Action::Update]) } else { actions };
    let access = ResourceAccess { kind, name, actions };
    // A body may have a million names, so deduplicate against the first few only.
    if !list.iter().take(64).any(|existing| *existing == access) {
        list.push(access);
    }
}

fn decode_body<B: Body>(request: &RemotingCommand) -> Result<B, AuthError> {
    B::decode(&request.body).map_err(|_| AuthError::RequestUnreadable)
}

#[cfg(test)]
mod tests {
    use protocol::RequestCode;
    use protocol::body::{ConsumerData, SubscriptionData};

    use super::*;
    use crate::permission::permission;

    fn resources_of(code: RequestCode, fields: &[(&str, &str)], body: &[u8]) -> String {
        let mut request = RemotingCommand::request(code).with_body(body.to_vec());
        fields.iter().for_each(|(name, value)| request.ext_fields.insert(name, value));
        let list = required_accesses(permission(code), &request, "C").unwrap();
        let one = |access: &ResourceAccess<'_>| format!("{}:{}", access.kind.name(), access.name);
        list.iter().map(one).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn requests_name_their_topics_and_groups() {
        use RequestCode as Code;
        for (code, fields, expected) in [
            (Code::SendMessage, &[("topic", "t"), ("producerGroup", "p")][..], "Topic:t"),
            (Code::SendBatchMessage, &[("b", "t"), ("a", "p")], "Topic:t"),
            // Consumers send messages back under the name of their inner producer; the retry topic names the group.
            (Code::SendMessageV2, &[("b", "%RETRY%g"), ("a", "CLIENT_INNER_PRODUCER")], "Group:g"),
            (Code::SendMessageV2, &[("b", "%RETRY%victim"), ("a", "g")], "Group:victim"),
            // If both the short and the long field name are present, the last wins, whatever the request code.
            (Code::SendMessageV2, &[("b", "t"), ("topic", "u")], "Topic:u"),
            (Code::SendMessage, &[("b", "t"), ("topic", "u")], "Topic:u"),
            (Code::SendMessageV2, &[("b", "t"), ("i", "TIMER_DEL_UNIQKEY\u{1}u+K\u{2}")], "Topic:t Topic:u"),
            (Code::SendMessageV2, &[("b", "t"), ("i", "TIMER_DEL_UNIQKEY\u{1}K\u{2}")], "Topic:t"),
            (Code::SendReplyMessageV2, &[("b", "C_REPLY_TOPIC")], ""),
            (Code::SendReplyMessageV2, &[("b", "D_REPLY_TOPIC")], "Topic:D_REPLY_TOPIC"),
            (Code::SendReplyMessage, &[("topic", "t")], "Topic:t"),
            (Code::CloneGroupOffset, &[("srcGroup", "s"), ("destGroup", "d")], "Group:s Group:d"),
            (Code::PullMessage, &[("topic", "t"), ("consumerGroup", "g")], "Group:g Topic:t"),
            (Code::PullMessage, &[("topic", "%RETRY%g"), ("consumerGroup", "g")], "Group:g"),
            // RocketMQ 5.3.3 lets a group read the retry topic of another one.
            (Code::LitePullMessage, &[("topic", "%RETRY%h"), ("consumerGroup", "g")], "Group:g Group:h"),
            (Code::PullMessage, &[("topic", "%LMQ%$p$a"), ("consumerGroup", "g")], "Group:g Topic:p"),
            (Code::PopMessage, &[("topic", "%LMQ%a"), ("consumerGroup", "g")], "Group:g Topic:%LMQ%a"),
            (Code::UnregisterClient, &[("producerGroup", "p")], ""),
            (
                Code::GetConsumeStats,
                &[("consumerGroup", "g"), ("topicList", "a;b")],
                "Group:g Topic:a Topic:b",
            ),
            (Code::UpdateBrokerConfig, &[], "Cluster:C"),
        ] {
            assert_eq!(resources_of(code, fields, b""), expected, "{code}");
        }
    }

    #[test]
    fn bodies_name_them_too() {
        let subscription =
            |topic: &str| SubscriptionData { topic: topic.to_owned(), ..SubscriptionData::default() };
        let consumer = ConsumerData {
            group_name: "g".to_owned(),
            subscription_data_set: vec![subscription("t"), subscription("%RETRY%g")],
            ..ConsumerData::default()
        };
        let heartbeat = HeartbeatData { consumer_data_set: vec![consumer], ..HeartbeatData::default() };
        assert_eq!(resources_of(RequestCode::HeartBeat, &[], &heartbeat.encode()), "Group:g Topic:t");
        let capitalised = br#"{"ConsumerDataSet":[{"GroupName":"g","SubscriptionDataSet":[{"Topic":"t"}]}]}"#;
        assert_eq!(resources_of(RequestCode::HeartBeat, &[], capitalised), "Group:g Topic:t");
        let group = br#"{"groupName":"g"}"#;
        assert_eq!(resources_of(RequestCode::UpdateAndCreateSubscriptionGroup, &[], group), "Group:g");
        for key in ["lite.bind.topic", "+lite.bind.topic"] {
            let bound = format!(r#"{{"groupName":"g","attributes":{{"{key}":"p"}}}}"#);
            assert_eq!(
                resources_of(RequestCode::UpdateAndCreateSubscriptionGroup, &[], bound.as_bytes()),
                "Group:g Topic:p"
            );
            let list = format!(r#"{{"groupConfigList":[{bound}]}}"#);
            assert_eq!(
                resources_of(RequestCode::UpdateAndCreateSubscriptionGroupList, &[], list.as_bytes()),
                "Group:g Topic:p"
            );
        }
        let topics = br#"{"topicConfigList":[{"topicName":"a"},{"topicName":"b"}]}"#;
        assert_eq!(resources_of(RequestCode::UpdateAndCreateTopicList, &[], topics), "Topic:a Topic:b");
        let names = br#"{"topicList":["a","b"],"groupNameList":["g","h"]}"#;
        assert_eq!(resources_of(RequestCode::DeleteTopicInBrokerList, &[], names), "Topic:a Topic:b");
        assert_eq!(resources_of(RequestCode::DeleteSubscriptionGroupList, &[], names), "Group:g Group:h");
        let acks = br#"{"acks":[{"c":"g","t":"t"},{"c":"h","t":"%RETRY%h"}],"brokerName":"b"}"#;
        assert_eq!(resources_of(RequestCode::BatchAckMessage, &[], acks), "Group:g Topic:t Group:h");
        let lite =
            br#"{"subscriptionSet":[{"group":"g","topic":"p"},{"action":"COMPLETE_REMOVE","group":"h"}]}"#;
        assert_eq!(resources_of(RequestCode::LiteSubscriptionCtl, &[], lite), "Group:g Topic:p Group:h");
        let assignment = br#"{"consumerGroup":"g","topic":"t"}"#;
        assert_eq!(resources_of(RequestCode::QueryAssignment, &[], assignment), "Group:g Topic:t");
        let broken = RemotingCommand::request(RequestCode::HeartBeat).with_body("{");
        assert_eq!(required_accesses(Permission::Heartbeat, &broken, "C"), Err(AuthError::RequestUnreadable));
    }

    #[test]
    fn sub_does_not_move_the_position_of_dead_letters() {
        use RequestCode as Code;
        let needs_sub = |code, group| {
            let request = RemotingCommand::request(code).with_ext("consumerGroup", group);
            required_accesses(permission(code), &request, "C").unwrap()[0].actions.contains(Action::Sub)
        };
        for code in [Code::UpdateConsumerOffset, Code::PullMessage, Code::PopMessage, Code::AckMessage] {
            assert!(needs_sub(code, "billing") && !needs_sub(code, topic::DEAD_LETTERS_GROUP), "{code}");
        }
        assert!(needs_sub(Code::QueryConsumerOffset, topic::DEAD_LETTERS_GROUP));
    }
}
