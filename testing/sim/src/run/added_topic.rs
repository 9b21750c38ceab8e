//! A rolling deployment that adds a topic to a consumer group, and stays half done through all faults. The new member
//! starts at the max offset and pulls the first queue. The second queue belongs to an old member, which never pulls it.
//!
//! The topic's first messages expire during the run, so by default the old member's successor would start at the max
//! offset. It must instead start no later than the first message acknowledged after the group's first pull.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use protocol::body::{Body, ConsumeFromWhere, ConsumeType, ConsumerData, HeartbeatData, SubscriptionData};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use workloads::Rng;
use workloads::history::{Completion, Response};
use workloads::view::{ClusterView, Member, Probe};
use workloads::workload::BrokerClient;

const TOPIC: &str = "Added";
const GROUP: &str = "AddingMembers";
const PULLED_QUEUE: u32 = 0;
const UNREAD_QUEUE: u32 = 1;
const BODY_BYTES: usize = 16;
const PAUSE: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The deployment's clients. Clones share their state.
#[derive(Clone)]
pub(super) struct AddedTopicClients {
    view: Arc<ClusterView>,
    client: BrokerClient,
    probe: Probe,
    rng: Arc<Mutex<Rng>>,
    /// The smallest offset of the unread queue that was acknowledged after the group's first pull.
    first_required: Arc<Mutex<Option<u64>>>,
}

impl AddedTopicClients {
    /// Gives each queue a message that will expire.
    pub(super) async fn new(view: &Arc<ClusterView>, rng: Rng) -> Self {
        let (client, probe) = (BrokerClient::new(Arc::clone(view)), Probe::new(Arc::clone(view)));
        while !matches!(client.set_topic(0, TOPIC, 2).await, Completion::Ok(_)) {
            sleep(RETRY_DELAY).await;
        }
        let rng = Arc::new(Mutex::new(rng));
        let added = Self { view: Arc::clone(view), client, probe, rng, first_required: Arc::default() };
        for queue in [PULLED_QUEUE, UNREAD_QUEUE] {
            while added.send(queue).await.is_none() {
                sleep(RETRY_DELAY).await;
            }
        }
        added
    }

    /// Consumes and sends until the task is dropped.
    pub(super) fn start(&self) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().deploy());
        tasks
    }

    /// Replaces the old member, after the faults and the expiry. The error is a finding.
    pub(super) async fn finish(&self, time_limit: Duration) -> Result<(), String> {
        let replace = async {
            // A failure may have lost the recently recorded initial offset; this pull records it again.
            self.pull_to_end(0).await;
            self.start_offset(UNREAD_QUEUE).await
        };
        let start = timeout(time_limit, replace).await.map_err(|_| "added topic: the group is not served")?;
        check_start_offset(start, *self.first_required.lock())
    }

    async fn deploy(self) {
        let mut offset = self.pull_to_end(self.start_offset(PULLED_QUEUE).await).await;
        let consume = async {
            loop {
                sleep(PAUSE).await;
                offset = self.pull_to_end(offset).await;
            }
        };
        let produce = async {
            loop {
                let sent = self.send(UNREAD_QUEUE).await;
                self.record_required(sent);
                sleep(PAUSE).await;
            }
        };
        join(consume, produce).await;
    }

    fn record_required(&self, offset: Option<u64>) {
        let mut first = self.first_required.lock();
        *first = first.iter().copied().chain(offset).min();
    }

    async fn send(&self, queue: u32) -> Option<u64> {
        let value = self.rng.lock().next_u64();
        match self.client.send_to(self.member(), TOPIC, queue, value, BODY_BYTES, "").await {
            Completion::Ok(Response::Placed(placement)) => Some(placement.offset),
            _ => None,
        }
    }

    /// The offset at which Java's push consumer starts a queue by default.
    async fn start_offset(&self, queue: u32) -> u64 {
        let request = |code| {
            let request = RemotingCommand::request(code).with_ext("consumerGroup", GROUP);
            request.with_ext("topic", TOPIC).with_ext("queueId", &queue.to_string())
        };
        loop {
            let broker = self.view.broker(self.member());
            let mut response = self.probe.call(broker, request(RequestCode::QueryConsumerOffset)).await;
            if response.as_ref().is_some_and(|response| ResponseCode::QueryNotFound == response.code) {
                response = self.probe.call(broker, request(RequestCode::GetMaxOffset)).await;
            }
            if let Some(offset) = response.and_then(|response| numeric_field(&response, "offset")) {
                return offset;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Pulls without a commit until a pull finds nothing. Returns the end.
    async fn pull_to_end(&self, mut offset: u64) -> u64 {
        loop {
            self.send_heartbeats().await;
            let pull = BrokerClient::pull_request(TOPIC, GROUP, PULLED_QUEUE, offset);
            if let Some(response) = self.probe.call(self.view.broker(self.member()), pull).await {
                if ResponseCode::PullNotFound == response.code {
                    return offset;
                }
                offset = numeric_field(&response, "nextBeginOffset").unwrap_or(offset);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn send_heartbeats(&self) {
        let consumer = ConsumerData {
            group_name: GROUP.to_owned(),
            consume_type: ConsumeType::ConsumePassively,
            consume_from_where: ConsumeFromWhere::ConsumeFromLastOffset,
            subscription_data_set: Vec::from_iter(SubscriptionData::of_tags(TOPIC, "*", 0)),
            ..ConsumerData::default()
        };
        let data = HeartbeatData {
            client_id: "new".to_owned(),
            consumer_data_set: vec![consumer],
            ..HeartbeatData::default()
        };
        let request = RemotingCommand::request(RequestCode::HeartBeat).with_body(data.encode());
        join_all(Vec::from_iter(
            self.view.members().map(|member| self.client.execute(member, request.clone())),
        ))
        .await;
    }

    /// Any broker that serves consumers.
    fn member(&self) -> Member {
        let count = if self.view.mode.is_raft() { self.view.brokers.len() } else { 1 };
        self.rng.lock().below(count as u64) as Member
    }
}

fn numeric_field(response: &RemotingCommand, field: &str) -> Option<u64> {
    response.ext_fields.get(field)?.parse().ok()
}

fn check_start_offset(start: u64, first_required: Option<u64>) -> Result<(), String> {
    match first_required.filter(|required| *required < start) {
        Some(required) => {
            Err(format!("added topic: the group has lost the messages from offset {required} to {start}"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_that_starts_after_a_required_message_is_found() {
        assert!(check_start_offset(2, Some(1)).is_err());
        assert!(
            check_start_offset(1, Some(1)).is_ok()
                && check_start_offset(0, Some(1)).is_ok()
                && check_start_offset(1, None).is_ok()
        );
    }
}
