//! The names and the requests of the workload.

use protocol::{RemotingCommand, RequestCode, trireme_fields};
use serde_json::json;

use crate::check::lite::layout::{
    EXPIRATION_MS, EXPIRING, GROUPS, INVISIBLE_MS, LiteGroup, NON_EXPIRING, PLAIN, RETRIES_MAX,
    SubscriptionModel,
};
use crate::history::{Completion, LightMessage, Response, SubscriptionAction};
use crate::stored::light_records;
use crate::view::{ClusterView, Member, topic_request};
use crate::workload::broker_client::{BrokerClient, SUCCESS, classify_error};

/// The plain light queue that is read, and another one that some of its messages name first.
pub(super) const PLAIN_QUEUE: &str = "%LMQ%plain";
pub(super) const UNREAD_QUEUE: &str = "%LMQ%unread";

/// How long a pop waits for a message. The response must arrive before the client times out.
const POLL_MS: u64 = 1_500;
const POLLING_TIMEOUT: i32 = 210;

/// The parent of a lite topic.
pub(super) fn parent(queue: u32) -> &'static str {
    if EXPIRING.contains(&queue) { "Expiring" } else { "Lasting" }
}

/// The name of a lite topic.
pub(super) fn lite_topic(queue: u32) -> String {
    format!("s{queue}")
}

/// The number of a light queue that is read.
fn queue_number(name: &str) -> Option<u32> {
    if name == PLAIN_QUEUE { Some(PLAIN) } else { name.rsplit_once("$s")?.1.parse().ok() }
}

/// The requests that create the parents and the groups.
pub(super) fn create_requests(cluster: &ClusterView) -> Vec<RemotingCommand> {
    let topic = |queue, extra_attributes: &str| {
        topic_request(parent(queue), cluster.queues.into())
            .with_ext("attributes", &format!("+message.type=LITE{extra_attributes}"))
    };
    let expiration = format!(",+lite.topic.expiration={}", EXPIRATION_MS / 60_000);
    let group = |group: &LiteGroup| {
        let mut attributes = json!({ "+lite.bind.topic": parent(group.queues.start) });
        match group.model {
            SubscriptionModel::Shared => {}
            SubscriptionModel::Exclusive => attributes["+lite.sub.model"] = json!("Exclusive"),
            SubscriptionModel::Wildcard => attributes["+lite.sub.wildcard"] = json!("true"),
        }
        let retries_max = if group.is_push { RETRIES_MAX } else { 1_000 };
        let body = json!({
            "groupName": group.name, "consumeEnable": true, "retryQueueNums": 1, "retryMaxTimes": retries_max,
            "consumeMessageOrderly": group.is_push, "attributes": attributes,
        });
        RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup)
            .with_body(body.to_string().into_bytes())
    };
    [topic(NON_EXPIRING.start, ""), topic(EXPIRING.start, &expiration)]
        .into_iter()
        .chain(GROUPS.iter().map(group))
        .collect()
}

/// The messages in the body of a pop or a pull. What cannot be understood becomes a message that was never sent.
pub(super) fn parse_messages(body: &[u8]) -> Vec<LightMessage> {
    const GARBLED: LightMessage =
        LightMessage { queue: u32::MAX, offset: 0, position: 0, value: Response::GARBLED };
    let Some(records) = light_records(body) else { return vec![GARBLED] };
    let messages = records.into_iter().map(|(message, light_offsets)| {
        let location = light_offsets.iter().find_map(|(name, offset)| Some((queue_number(name)?, *offset)));
        let (queue, offset) = location.unwrap_or((GARBLED.queue, 0));
        LightMessage { queue, offset, position: message.physical, value: message.value }
    });
    messages.collect()
}

/// One client of a lite group.
pub(super) struct LiteClient {
    client: BrokerClient,
    id: String,
    group: &'static LiteGroup,
    broker_name: String,
    /// The time of the last pop that returned messages, by the broker's clock.
    pop_time: String,
}

impl LiteClient {
    pub(super) fn new(
        client: BrokerClient,
        process: u32,
        group: &'static LiteGroup,
        cluster: &ClusterView,
    ) -> Self {
        let (id, broker_name) = (format!("client{process}"), cluster.broker_name.clone());
        Self { client, id, group, broker_name, pop_time: String::new() }
    }

    /// Changes the client's subscriptions. A wildcard client names no lite topics.
    pub(super) async fn subscribe(
        &self,
        member: Member,
        action: SubscriptionAction,
        queues: &[u32],
    ) -> Completion {
        let action = match action {
            SubscriptionAction::Add => "PARTIAL_ADD",
            SubscriptionAction::Remove => "PARTIAL_REMOVE",
            SubscriptionAction::Replace => "COMPLETE_ADD",
            SubscriptionAction::Leave => "COMPLETE_REMOVE",
        };
        let named = queues.iter().filter(|_| self.group.model != SubscriptionModel::Wildcard);
        let names: Vec<String> = named.map(|queue| lite_topic(*queue)).collect();
        let body = json!({ "subscriptionSet": [{
            "action": action, "clientId": self.id, "group": self.group.name, "topic": parent(self.group.queues.start),
            "liteTopicSet": names, "version": 0,
        }] });
        let request = RemotingCommand::request(RequestCode::LiteSubscriptionCtl);
        self.client.execute(member, request.with_body(body.to_string().into_bytes())).await
    }

    pub(super) async fn pop(&mut self, member: Member, count_max: u64, attempt: Option<&str>) -> Completion {
        let mut request = self
            .request(RequestCode::PopLiteMessage)
            .with_ext("clientId", &self.id)
            .with_ext("maxMsgNum", &count_max.to_string())
            .with_ext("invisibleTime", &INVISIBLE_MS.to_string())
            .with_ext("pollTime", &POLL_MS.to_string())
            .with_ext("leased", &self.group.is_push.to_string())
            .with_ext("bornTime", "0");
        if let Some(attempt) = attempt {
            request = request.with_ext("attemptId", attempt);
        }
        match self.client.call(member, request).await {
            Ok(response) if response.code == POLLING_TIMEOUT => Completion::Ok(Response::Light(Vec::new())),
            Ok(response) if response.code == SUCCESS => {
                self.pop_time = response.ext_fields.get("popTime").unwrap_or_default().to_string();
                Completion::Ok(Response::Light(parse_messages(&response.body)))
            }
            Ok(response) => classify_error(&response),
            Err(completion) => completion,
        }
    }

    /// Acknowledges a message of the last pop.
    pub(super) async fn acknowledge(&self, member: Member, message: &LightMessage) -> Completion {
        self.settle(member, self.request(RequestCode::AckMessage), message).await
    }

    /// Moves a message of the last pop to the dead letter queue.
    pub(super) async fn dead_letter(&self, member: Member, message: &LightMessage) -> Completion {
        self.settle(member, self.request(RequestCode::ForwardToDeadLetters), message).await
    }

    /// Confirms the delivery of a message of the last pop, and sends a heartbeat.
    pub(super) async fn renew(&self, member: Member, message: &LightMessage) -> Completion {
        let line = format!("{} {}\n", self.pop_time, lite_topic(message.queue));
        match self.client.execute(member, self.lease_request("confirm").with_body(line.into_bytes())).await {
            Completion::Ok(_) => self.client.execute(member, self.lease_request("renew")).await,
            completion => completion,
        }
    }

    pub(super) async fn release(&self, member: Member) -> Completion {
        self.client.execute(member, self.lease_request("release")).await
    }

    fn lease_request(&self, action: &str) -> RemotingCommand {
        self.request(RequestCode::LiteLeases).with_ext("clientId", &self.id).with_ext("leaseAction", action)
    }

    /// Changes the invisible time of a message of the last pop or, with `suspends`, of its whole delivery.
    pub(super) async fn hide(
        &self,
        member: Member,
        message: &LightMessage,
        hidden_ms: u64,
        suspends: bool,
    ) -> Completion {
        let request = self
            .request(RequestCode::ChangeMessageInvisibleTime)
            .with_ext("invisibleTime", &hidden_ms.to_string())
            .with_ext("suspend", &suspends.to_string());
        self.settle(member, request, message).await
    }

    async fn settle(&self, member: Member, request: RemotingCommand, message: &LightMessage) -> Completion {
        let (Self { pop_time, broker_name, .. }, offset) = (self, message.offset);
        let request = request
            .with_ext("liteTopic", &lite_topic(message.queue))
            .with_ext("queueId", "0")
            .with_ext("offset", &offset.to_string())
            .with_ext("extraInfo", &format!("0 {pop_time} {INVISIBLE_MS} 999 0 {broker_name} 0 {offset}"));
        match self.client.call(member, request).await {
            Ok(response) if response.ext_fields.contains(trireme_fields::WITHOUT_EFFECT) => {
                Completion::Fail("without effect".to_owned())
            }
            Ok(response) if response.code == SUCCESS => Completion::Ok(Response::Done),
            Ok(response) => classify_error(&response),
            Err(completion) => completion,
        }
    }

    fn request(&self, code: RequestCode) -> RemotingCommand {
        let request = RemotingCommand::request(code).with_ext("consumerGroup", self.group.name);
        request.with_ext("topic", parent(self.group.queues.start))
    }
}
