//! A remoting client that sends each request once, and classifies its outcome.
//!
//! A request fails definitely if it was never sent, or if the server rejected it before doing anything. Any other error
//! is an unknown outcome.

mod pop;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use protocol::{RemotingCommand, RequestCode, trireme_fields};
use remoting::{DiscardingHandler, Handler, RemotingClient};
use serde_json::{Value, json};

pub(super) use self::pop::PoppedMessage;
use super::body;
use crate::history::{Completion, Placement, Response};
use crate::stored::{self, StoredMessage};
use crate::view::{ClusterView, Member, topic_request};

/// Shorter than RocketMQ's 3 s, because a waiting worker measures nothing.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_000);

/// Response codes of requests that had no effect: busy, unsupported, illegal message, not available, no permission, no topic, no group,
/// wrong parameter.
const REFUSAL_CODES: &[i32] = &[2, 3, 13, 14, 16, 17, 26, 29];

pub(super) const SUCCESS: i32 = 0;
const PULL_NOT_FOUND: i32 = 19;
const PULL_RETRY_IMMEDIATELY: i32 = 20;
const PULL_OFFSET_MOVED: i32 = 21;
const QUERY_NOT_FOUND: i32 = 22;
const TOPIC_NOT_EXIST: i32 = 17;

/// Messages of one pull.
const PULL_MESSAGES: u32 = 32;

/// A client of the cluster.
#[derive(Clone, Debug)]
pub struct BrokerClient {
    cluster: Arc<ClusterView>,
    remoting: Arc<RemotingClient>,
    /// Whether sends tell the broker that a repeated unique key is a retry.
    has_id_per_send: bool,
}

/// The delay of a message.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessageDelay {
    /// RocketMQ's delay level, from 1; 0 is none.
    pub delay_level: u32,
    /// Delivered after so many milliseconds; 0 is at once.
    pub delay_ms: u64,
}

impl BrokerClient {
    /// A client with its own connections.
    pub fn new(cluster: Arc<ClusterView>) -> Self {
        Self::with_handler(cluster, Arc::new(DiscardingHandler))
    }

    /// Like [`Self::new`], with a handler for requests from brokers.
    pub fn with_handler(cluster: Arc<ClusterView>, handler: Arc<dyn Handler>) -> Self {
        let remoting = cluster.remoting_client(REQUEST_TIMEOUT, handler);
        Self { cluster, remoting: Arc::new(remoting), has_id_per_send: false }
    }

    /// Makes sends declare that a repeated unique key is a retry, as the crate `client` does.
    #[must_use]
    pub fn with_id_per_send(self) -> Self {
        Self { has_id_per_send: true, ..self }
    }

    /// Sends a request whose response has no content.
    pub async fn execute(&self, member: Member, request: RemotingCommand) -> Completion {
        self.call_for_ack(member, request).await
    }

    pub(super) async fn call(
        &self,
        member: Member,
        command: RemotingCommand,
    ) -> Result<RemotingCommand, Completion> {
        let address = self.cluster.broker(member).to_string();
        match self.remoting.call(&address, command, REQUEST_TIMEOUT).await {
            Ok(response) => Ok(response),
            Err(error) if error.is_unsent() => Err(Completion::Fail(error.to_string())),
            Err(error) => Err(Completion::Unknown(error.to_string())),
        }
    }

    /// The unique key of a value's message.
    pub fn unique_key(value: u64) -> String {
        format!("{value:032X}")
    }

    /// The messages with a key; `None` if the request failed.
    pub async fn query_by_key(&self, member: Member, key: &str) -> Option<Vec<StoredMessage>> {
        let request = RemotingCommand::request(RequestCode::QueryMessage)
            .with_ext("topic", &self.cluster.topic)
            .with_ext("key", key)
            .with_ext("maxNum", "32")
            .with_ext("beginTimestamp", "0")
            .with_ext("endTimestamp", &i64::MAX.to_string());
        let response = self.call(member, request).await.ok()?;
        match response.code {
            SUCCESS => stored::records(&response.body),
            QUERY_NOT_FOUND => Some(Vec::new()),
            _ => None,
        }
    }

    /// Sends one message to one queue.
    pub async fn send(
        &self,
        member: Member,
        queue: u32,
        value: u64,
        bytes: usize,
        delay: MessageDelay,
    ) -> Completion {
        let MessageDelay { delay_level, delay_ms } = delay;
        let property = match (delay_level, delay_ms) {
            (0, 0) => String::new(),
            (0, _) => format!("TIMER_DELAY_MS\u{1}{delay_ms}\u{2}"),
            _ => format!("DELAY\u{1}{delay_level}\u{2}"),
        };
        self.send_with_properties(member, queue, value, bytes, &property).await
    }

    /// Sends one message with extra properties to the run's topic.
    pub async fn send_with_properties(
        &self,
        member: Member,
        queue: u32,
        value: u64,
        bytes: usize,
        extra_properties: &str,
    ) -> Completion {
        self.send_to(member, &self.cluster.topic, queue, value, bytes, extra_properties).await
    }

    /// Sends one message with extra properties to `topic`.
    pub async fn send_to(
        &self,
        member: Member,
        topic: &str,
        queue: u32,
        value: u64,
        bytes: usize,
        extra_properties: &str,
    ) -> Completion {
        let properties =
            format!("UNIQ_KEY\u{1}{}\u{2}WAIT\u{1}true\u{2}{extra_properties}", Self::unique_key(value));
        let group = protocol::properties::get(extra_properties, protocol::properties::PRODUCER_GROUP);
        let request = RemotingCommand::request(RequestCode::SendMessageV2)
            .with_ext("a", group.unwrap_or("JepsenProducers"))
            .with_ext("b", topic)
            .with_ext("c", "TBW102")
            .with_ext("d", &self.cluster.queues.to_string())
            .with_ext("e", &queue.to_string())
            .with_ext("f", "0")
            .with_ext("g", &self.cluster.runtime.unix_ms().to_string())
            .with_ext("h", "0")
            .with_ext("i", &properties)
            .with_ext("j", "0")
            .with_ext("k", "false")
            .with_ext("m", "false")
            .with_body(body::encode(value, bytes));
        let request =
            if self.has_id_per_send { request.with_ext(trireme_fields::ID_PER_SEND, "1") } else { request };
        match self.call(member, request).await {
            Ok(response) if response.code == SUCCESS => parse_placement(&response).map_or_else(
                || Completion::Unknown("the acknowledgement has no position".to_owned()),
                |placement| Completion::Ok(Response::Placed(placement)),
            ),
            Ok(response) => classify_error(&response),
            Err(completion) => completion,
        }
    }

    /// A pull that does not wait for new messages.
    pub fn pull_request(topic: &str, group: &str, queue: u32, from: u64) -> RemotingCommand {
        RemotingCommand::request(RequestCode::PullMessage)
            .with_ext("consumerGroup", group)
            .with_ext("topic", topic)
            .with_ext("queueId", &queue.to_string())
            .with_ext("queueOffset", &from.to_string())
            .with_ext("maxMsgNums", &PULL_MESSAGES.to_string())
            .with_ext("sysFlag", "4")
            .with_ext("commitOffset", "0")
            .with_ext("suspendTimeoutMillis", "0")
            .with_ext("subVersion", "0")
            .with_ext("subscription", "*")
            .with_ext("expressionType", "TAG")
    }

    /// Reads messages from an offset; does not wait for new ones.
    pub async fn pull(&self, member: Member, group: &str, queue: u32, from: u64) -> Completion {
        let request = Self::pull_request(&self.cluster.topic, group, queue, from);
        let response = match self.call(member, request).await {
            Ok(response) => response,
            Err(completion) => return completion,
        };
        let known = [SUCCESS, PULL_NOT_FOUND, PULL_RETRY_IMMEDIATELY, PULL_OFFSET_MOVED];
        let (Some(end), Some(min)) = (ext_u64(&response, "maxOffset"), ext_u64(&response, "minOffset"))
        else {
            return classify_error(&response);
        };
        if !known.contains(&response.code) {
            return classify_error(&response);
        }
        let Some(messages) = stored::records(&response.body) else {
            return Completion::Ok(Response::Batch { items: vec![(from, Response::GARBLED)], end, min });
        };
        let items = messages.into_iter().map(|messages| (messages.offset, messages.value)).collect();
        Completion::Ok(Response::Batch { items, end, min })
    }

    /// Deletes a topic.
    pub async fn delete_topic(&self, member: Member, topic: &str) -> Completion {
        let request = RemotingCommand::request(RequestCode::DeleteTopicInBroker).with_ext("topic", topic);
        self.call_for_ack(member, request).await
    }

    /// Deletes a group with its offsets.
    pub async fn delete_group(&self, member: Member, group: &str) -> Completion {
        let request = RemotingCommand::request(RequestCode::DeleteSubscriptionGroup)
            .with_ext("groupName", group)
            .with_ext("cleanOffset", "true");
        self.call_for_ack(member, request).await
    }

    /// Reads a queue's max offset.
    pub async fn max_offset(&self, member: Member, queue: u32) -> Completion {
        self.offset(member, RequestCode::GetMaxOffset, queue).await
    }

    /// Reads a queue's min offset.
    pub async fn min_offset(&self, member: Member, queue: u32) -> Completion {
        self.offset(member, RequestCode::GetMinOffset, queue).await
    }

    async fn offset(&self, member: Member, code: RequestCode, queue: u32) -> Completion {
        let request = RemotingCommand::request(code)
            .with_ext("topic", &self.cluster.topic)
            .with_ext("queueId", &queue.to_string())
            .with_ext("committed", "true");
        match self.call(member, request).await {
            Ok(response) if response.code == SUCCESS => match ext_u64(&response, "offset") {
                Some(offset) => Completion::Ok(Response::End(offset)),
                None => Completion::Unknown("the response has no offset".to_owned()),
            },
            Ok(response) => classify_error(&response),
            Err(completion) => completion,
        }
    }

    /// Commits a consumer offset, and waits for the response.
    pub async fn commit(&self, member: Member, group: &str, queue: u32, offset: u64) -> Completion {
        self.commit_in(member, &self.cluster.topic, group, queue, offset).await
    }

    /// Like [`Self::commit`], for any topic.
    pub async fn commit_in(
        &self,
        member: Member,
        topic: &str,
        group: &str,
        queue: u32,
        offset: u64,
    ) -> Completion {
        self.call_for_ack(member, commit_request(topic, group, queue, offset)).await
    }

    /// Commits a consumer offset with a one-way request, as RocketMQ's consumers do.
    pub async fn commit_oneway(&self, member: Member, group: &str, queue: u32, offset: u64) -> Completion {
        let address = self.cluster.broker(member).to_string();
        match self.remoting.oneway(&address, commit_request(&self.cluster.topic, group, queue, offset)).await
        {
            Ok(()) => Completion::Unknown("a one-way request has no response".to_owned()),
            Err(error) => Completion::Fail(error.to_string()),
        }
    }

    /// Asks for a consumer offset.
    pub async fn query_offset(&self, member: Member, group: &str, queue: u32) -> Completion {
        self.query_offset_in(member, &self.cluster.topic, group, queue).await
    }

    /// Like [`Self::query_offset`], for any topic.
    pub async fn query_offset_in(&self, member: Member, topic: &str, group: &str, queue: u32) -> Completion {
        let request = RemotingCommand::request(RequestCode::QueryConsumerOffset)
            .with_ext("consumerGroup", group)
            .with_ext("topic", topic)
            .with_ext("queueId", &queue.to_string())
            .with_ext("setZeroIfNotFound", "false");
        match self.call(member, request).await {
            Ok(response) if response.code == SUCCESS => match ext_u64(&response, "offset") {
                Some(offset) => Completion::Ok(Response::Value(Some(offset))),
                None => Completion::Unknown("the response has no offset".to_owned()),
            },
            Ok(response) if response.code == QUERY_NOT_FOUND => Completion::Ok(Response::Value(None)),
            Ok(response) => classify_error(&response),
            Err(completion) => completion,
        }
    }

    /// Sets the number of queues of a topic, and creates the topic if it does not exist.
    pub async fn set_topic(&self, member: Member, topic: &str, queues: u64) -> Completion {
        self.call_for_ack(member, topic_request(topic, queues)).await
    }

    /// Asks for the number of queues of a topic.
    pub async fn get_topic(&self, member: Member, topic: &str) -> Completion {
        let request = RemotingCommand::request(RequestCode::GetTopicConfig).with_ext("topic", topic);
        match self.call(member, request).await {
            Ok(response) if response.code == SUCCESS => {
                let body: Option<Value> = serde_json::from_slice(&response.body).ok();
                let config = body.as_ref().map(|body| body.get("topicConfig").unwrap_or(body));
                match config.and_then(|config| config.get("readQueueNums")?.as_u64()) {
                    Some(queues) => Completion::Ok(Response::Value(Some(queues))),
                    None => Completion::Unknown("the response has no topic configuration".to_owned()),
                }
            }
            Ok(response) if response.code == TOPIC_NOT_EXIST => Completion::Ok(Response::Value(None)),
            Ok(response) => classify_error(&response),
            Err(completion) => completion,
        }
    }

    /// Creates a consumer group.
    pub async fn create_group(&self, member: Member, group: &str) -> Completion {
        self.create_group_with_order(member, group, false).await
    }

    /// Creates a consumer group, ordered or not.
    pub async fn create_group_with_order(&self, member: Member, group: &str, is_ordered: bool) -> Completion {
        let body = json!({
            "groupName": group, "consumeEnable": true, "consumeFromMinEnable": true, "consumeBroadcastEnable": true,
            "retryQueueNums": 1, "retryMaxTimes": 16, "brokerId": 0, "whichBrokerWhenConsumeSlowly": 1,
            "notifyConsumerIdsChangedEnable": true, "consumeMessageOrderly": is_ordered,
        });
        let request = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup);
        self.call_for_ack(member, request.with_body(body.to_string().into_bytes())).await
    }

    /// Sends a consumer's heartbeat and subscription to all brokers, as RocketMQ's consumers do. Returns the outcome at
    /// `member`.
    pub async fn heartbeat(&self, member: Member, client_id: &str, group: &str) -> Completion {
        let subscription = json!({
            "topic": self.cluster.topic, "subString": "*", "tagsSet": [], "codeSet": [], "subVersion": 1,
            "classFilterMode": false, "expressionType": "TAG",
        });
        let consumer = json!({
            "groupName": group, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING",
            "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET", "subscriptionDataSet": [subscription], "unitMode": false,
        });
        let body = json!({ "clientID": client_id, "consumerDataSet": [consumer], "producerDataSet": [] });
        let body = body.to_string().into_bytes();
        let send_heartbeat = |member| {
            self.call_for_ack(
                member,
                RemotingCommand::request(RequestCode::HeartBeat).with_body(body.clone()),
            )
        };
        let others = self.cluster.members().filter(|other| *other != member).map(send_heartbeat);
        join(send_heartbeat(member), join_all(others)).await.0
    }

    /// The sorted client ids of a group; `None` if the request failed.
    pub async fn group_members(&self, member: Member, group: &str) -> Option<Vec<String>> {
        let request =
            RemotingCommand::request(RequestCode::GetConsumerListByGroup).with_ext("consumerGroup", group);
        let response = self.call(member, request).await.ok().filter(|response| response.code == SUCCESS)?;
        let body: Value = serde_json::from_slice(&response.body).ok()?;
        let ids = body.get("consumerIdList")?.as_array()?;
        let mut ids: Vec<String> = ids.iter().filter_map(|id| id.as_str().map(str::to_owned)).collect();
        ids.sort();
        Some(ids)
    }

    /// Tries to lock queues for an orderly consumer. Returns those that it holds now.
    pub async fn lock(
        &self,
        member: Member,
        client_id: &str,
        group: &str,
        queues: &[u32],
    ) -> Option<Vec<u32>> {
        let response = self
            .call(member, self.lock_request(RequestCode::LockBatchMq, client_id, group, queues))
            .await
            .ok()?;
        if response.code != SUCCESS {
            return None;
        }
        let body: Value = serde_json::from_slice(&response.body).ok()?;
        let held = body.get("lockOKMQSet")?.as_array()?;
        Some(held.iter().filter_map(|queue| u32::try_from(queue.get("queueId")?.as_u64()?).ok()).collect())
    }

    /// Releases locks.
    pub async fn unlock(&self, member: Member, client_id: &str, group: &str, queues: &[u32]) {
        let _ =
            self.call(member, self.lock_request(RequestCode::UnlockBatchMq, client_id, group, queues)).await;
    }

    fn lock_request(
        &self,
        code: RequestCode,
        client_id: &str,
        group: &str,
        queues: &[u32],
    ) -> RemotingCommand {
        let queue = |queue: &u32| json!({ "topic": self.cluster.topic, "brokerName": self.cluster.broker_name, "queueId": queue });
        let queues: Vec<Value> = queues.iter().map(queue).collect();
        let body = json!({ "clientId": client_id, "consumerGroup": group, "mqSet": queues, "onlyThisBroker": false });
        RemotingCommand::request(code).with_body(body.to_string().into_bytes())
    }

    async fn call_for_ack(&self, member: Member, request: RemotingCommand) -> Completion {
        match self.call(member, request).await {
            Ok(response) if response.code == SUCCESS => Completion::Ok(Response::Done),
            Ok(response) => classify_error(&response),
            Err(completion) => completion,
        }
    }
}

fn commit_request(topic: &str, group: &str, queue: u32, offset: u64) -> RemotingCommand {
    RemotingCommand::request(RequestCode::UpdateConsumerOffset)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
        .with_ext("queueId", &queue.to_string())
        .with_ext("commitOffset", &offset.to_string())
}

/// Classifies an error response as a definite failure or an unknown outcome.
pub(super) fn classify_error(response: &RemotingCommand) -> Completion {
    let reason = format!("{} {}", response.code, response.remark.as_deref().unwrap_or_default());
    if REFUSAL_CODES.contains(&response.code) {
        Completion::Fail(reason)
    } else {
        Completion::Unknown(reason)
    }
}

pub(super) fn ext_u64(response: &RemotingCommand, key: &str) -> Option<u64> {
    response.ext_fields.get(key)?.parse().ok()
}

/// Parses a send response. The physical offset is the last 16 hex digits of the message id.
fn parse_placement(response: &RemotingCommand) -> Option<Placement> {
    let id = response.ext_fields.get("msgId")?;
    let physical = u64::from_str_radix(id.get(id.len().checked_sub(16)?..)?, 16).ok()?;
    let queue = u32::try_from(ext_u64(response, "queueId")?).ok()?;
    Some(Placement { queue, offset: ext_u64(response, "queueOffset")?, physical })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use protocol::ResponseCode;

    use super::*;

    #[test]
    fn a_placement_is_read_from_an_acknowledgement() {
        let response = RemotingCommand::response(ResponseCode::Success)
            .with_ext("msgId", "0A4E050A00002A9F00000000000001F4")
            .with_ext("queueId", "3")
            .with_ext("queueOffset", "7");
        assert_eq!(parse_placement(&response), Some(Placement { queue: 3, offset: 7, physical: 500 }));
        assert_eq!(parse_placement(&RemotingCommand::response(ResponseCode::Success)), None);
    }

    #[test]
    fn only_refusals_are_failures() {
        let completion = |code| classify_error(&RemotingCommand::response(code));
        assert_matches!(completion(ResponseCode::ServiceNotAvailable), Completion::Fail(_));
        assert_matches!(completion(ResponseCode::SystemBusy), Completion::Fail(_));
        assert_matches!(completion(ResponseCode::SystemError), Completion::Unknown(_));
        assert_matches!(completion(ResponseCode::FlushSlaveTimeout), Completion::Unknown(_));
        assert_matches!(completion(ResponseCode::FlushDiskTimeout), Completion::Unknown(_));
    }
}
