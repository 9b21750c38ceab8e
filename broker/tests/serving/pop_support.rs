//! Test helpers for POP consumers and their topics.

use std::time::Duration;

use protocol::header::{
    AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, DeleteTopicRequestHeader,
    NotificationRequestHeader, NotificationResponseHeader, PopMessageRequestHeader, PopMessageResponseHeader,
};
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::admin::create_topic_header;
use crate::simulated::SimWorld;
use crate::support::Client;

/// The time for which the broker hides a popped message from other consumers.
pub const INVISIBLE_TIME: Duration = Duration::from_secs(10);

/// A message, as a pop client sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoppedMessage {
    pub group: &'static str,
    pub topic: &'static str,
    pub body: String,
    pub queue: i32,
    pub offset: i64,
    /// The number of earlier deliveries.
    pub reconsume_times: i32,
    pub receipt: String,
}

#[derive(Clone, Copy)]
pub struct PopParams<'a> {
    pub group: &'static str,
    pub topic: &'static str,
    pub queue: i32,
    pub count: i32,
    pub wait: Duration,
    /// Makes the pop ordered, with this attempt id unless it is empty.
    pub attempt_id: Option<&'a str>,
    pub tags: &'a str,
}

/// Pops all available messages, without waiting.
pub const POP_ALL: PopParams<'static> = PopParams {
    group: "G",
    topic: "TopicA",
    queue: -1,
    count: 32,
    wait: Duration::ZERO,
    attempt_id: None,
    tags: "*",
};

pub fn pop_header(now_ms: i64, params: PopParams<'_>) -> PopMessageRequestHeader {
    PopMessageRequestHeader {
        consumer_group: params.group.into(),
        topic: params.topic.into(),
        queue_id: params.queue,
        max_msg_nums: params.count,
        invisible_time: INVISIBLE_TIME.as_millis() as i64,
        poll_time: params.wait.as_millis() as i64,
        born_time: now_ms,
        exp_type: Some("TAG".into()),
        exp: Some(params.tags.into()),
        order: params.attempt_id.is_some(),
        attempt_id: params.attempt_id.filter(|id| !id.is_empty()).map(Into::into),
        ..PopMessageRequestHeader::default()
    }
}

pub fn parse_popped(response: &RemotingCommand, params: PopParams<'_>) -> Vec<PoppedMessage> {
    if response.code == ResponseCode::PollingTimeout as i32 {
        return Vec::new();
    }
    assert_eq!(response.code, 0, "{:?}", response.remark);
    let header: PopMessageResponseHeader = response.header().expect("a header");
    let counts = header.order_count_info.as_deref().unwrap_or_default().to_owned();
    let message = |view: MessageView<'_>| {
        let (queue, offset) = (view.queue_id, view.queue_offset as i64);
        // Clients read the count of an ordered message from the header.
        let in_order =
            counts.split(';').find_map(|entry| entry.strip_prefix(&format!("0 qo{queue}%{offset} ")));
        let receipt = format!(
            "{offset} {} {} {} 0 broker-a {queue} {offset}",
            header.pop_time, header.invisible_time, header.revive_qid
        );
        let reconsume_times = in_order.map_or(view.reconsume_times, |count| count.parse().expect("a count"));
        let body = String::from_utf8_lossy(view.body).into_owned();
        PoppedMessage {
            group: params.group,
            topic: params.topic,
            body,
            queue,
            offset,
            reconsume_times,
            receipt,
        }
    };
    MessageView::iter(&response.body).map(|view| message(view.expect("whole records"))).collect()
}

pub async fn pop(world: &SimWorld, client: &Client, params: PopParams<'_>) -> Vec<PoppedMessage> {
    parse_popped(
        &client.call_with(RequestCode::PopMessage, &pop_header(world.runtime.unix_ms(), params)).await,
        params,
    )
}

pub async fn acknowledge(client: &Client, message: &PoppedMessage) -> i32 {
    let header = AckMessageRequestHeader {
        consumer_group: message.group.into(),
        topic: message.topic.into(),
        queue_id: message.queue,
        extra_info: message.receipt.as_str().into(),
        offset: message.offset,
    };
    client.call_with(RequestCode::AckMessage, &header).await.code
}

pub async fn change_invisible(client: &Client, message: &PoppedMessage, time: Duration) {
    let header = ChangeInvisibleTimeRequestHeader {
        consumer_group: message.group.into(),
        topic: message.topic.into(),
        queue_id: message.queue,
        extra_info: message.receipt.as_str().into(),
        offset: message.offset,
        invisible_time: time.as_millis() as i64,
    };
    assert_eq!(client.call_with(RequestCode::ChangeMessageInvisibleTime, &header).await.code, 0);
}

/// Whether TopicA has a message for this group, without a pop.
pub async fn has_message(world: &SimWorld, client: &Client, group: &str) -> bool {
    let header = NotificationRequestHeader {
        consumer_group: group.into(),
        topic: "TopicA".into(),
        queue_id: -1,
        poll_time: 500,
        born_time: world.runtime.unix_ms(),
        ..NotificationRequestHeader::default()
    };
    let response = client.call_with(RequestCode::Notification, &header).await;
    response.header::<NotificationResponseHeader>().expect("a header").has_msg
}

pub async fn create_topic(client: &Client, topic: &str, queues: i32) {
    let response =
        client.call_with(RequestCode::UpdateAndCreateTopic, &create_topic_header(topic, queues)).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
}

pub async fn delete_topic(client: &Client, topic: &str) {
    let header = DeleteTopicRequestHeader { topic: topic.into() };
    assert_eq!(client.call_with(RequestCode::DeleteTopicInBroker, &header).await.code, 0);
}

/// The sorted bodies, each with its number of earlier deliveries.
pub fn bodies(messages: &[PoppedMessage]) -> Vec<(&str, i32)> {
    let mut bodies: Vec<_> =
        messages.iter().map(|message| (message.body.as_str(), message.reconsume_times)).collect();
    bodies.sort_unstable();
    bodies
}

pub async fn sleep_for(time: Duration) {
    tokio::time::sleep(time).await;
}
