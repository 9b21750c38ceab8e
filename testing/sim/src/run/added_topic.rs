//! A rolling deployment that adds a topic to a consumer group, and stays half done through all faults. The new member asks for the end,
//! and pulls the first queue. The second queue belongs to an old member, which never pulls it.
//!
//! The topic's first messages expire during the run, so the successor of the old member would begin at the end. The rule: it begins no
//! later than at the first message that was acknowledged after the group's first pull.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use protocol::body::{Body, ConsumeFromWhere, ConsumeType, ConsumerData, HeartbeatData, SubscriptionData};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use workloads::Dice;
use workloads::history::{Answer, Ended};
use workloads::view::{ClusterView, Member, Probe};
use workloads::workload::Wire;

const TOPIC: &str = "Added";
const GROUP: &str = "AddingMembers";
const PULLED: u32 = 0;
const UNREAD: u32 = 1;
const BODY_BYTES: usize = 16;
const PAUSE: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(200);

/// The applications. Clones share their state.
#[derive(Clone)]
pub(super) struct AddedTopic {
    view: Arc<ClusterView>,
    wire: Wire,
    probe: Probe,
    dice: Arc<Mutex<Dice>>,
    /// The smallest offset of the unread queue that was acknowledged after the group's first pull.
    first_owed: Arc<Mutex<Option<u64>>>,
}

impl AddedTopic {
    /// Gives each queue a message that will expire.
    pub(super) async fn new(view: &Arc<ClusterView>, dice: Dice) -> Self {
        let (wire, probe) = (Wire::new(Arc::clone(view)), Probe::new(Arc::clone(view)));
        while !matches!(wire.set_topic(0, TOPIC, 2).await, Ended::Ok(_)) {
            sleep(RETRY).await;
        }
        let dice = Arc::new(Mutex::new(dice));
        let added = Self { view: Arc::clone(view), wire, probe, dice, first_owed: Arc::default() };
        for queue in [PULLED, UNREAD] {
            while added.send(queue).await.is_none() {
                sleep(RETRY).await;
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
    pub(super) async fn finish(&self, within: Duration) -> Result<(), String> {
        let replace = async {
            // A failure may have cost the beginning its last moments, and the running member then records it again.
            self.pull_to_end(0).await;
            self.start_offset(UNREAD).await
        };
        let begin = timeout(within, replace).await.map_err(|_| "added topic: the group is not served")?;
        judge(begin, *self.first_owed.lock())
    }

    async fn deploy(self) {
        let mut offset = self.pull_to_end(self.start_offset(PULLED).await).await;
        let consume = async {
            loop {
                sleep(PAUSE).await;
                offset = self.pull_to_end(offset).await;
            }
        };
        let produce = async {
            loop {
                let sent = self.send(UNREAD).await;
                self.note_owed(sent);
                sleep(PAUSE).await;
            }
        };
        join(consume, produce).await;
    }

    fn note_owed(&self, offset: Option<u64>) {
        let mut first = self.first_owed.lock();
        *first = first.iter().copied().chain(offset).min();
    }

    async fn send(&self, queue: u32) -> Option<u64> {
        let value = self.dice.lock().roll();
        match self.wire.send_to(self.member(), TOPIC, queue, value, BODY_BYTES, "").await {
            Ended::Ok(Answer::Placed(placed)) => Some(placed.offset),
            _ => None,
        }
    }

    /// Where Java's push consumer begins a queue by default.
    async fn start_offset(&self, queue: u32) -> u64 {
        let request = |code| {
            let request = RemotingCommand::request(code).with_ext("consumerGroup", GROUP);
            request.with_ext("topic", TOPIC).with_ext("queueId", &queue.to_string())
        };
        loop {
            let broker = self.view.broker(self.member());
            let mut response = self.probe.ask(broker, request(RequestCode::QueryConsumerOffset)).await;
            if response.as_ref().is_some_and(|response| ResponseCode::QueryNotFound == response.code) {
                response = self.probe.ask(broker, request(RequestCode::GetMaxOffset)).await;
            }
            if let Some(offset) = response.and_then(|response| number(&response, "offset")) {
                return offset;
            }
            sleep(RETRY).await;
        }
    }

    /// Pulls without a commit until a pull finds nothing. Returns the end.
    async fn pull_to_end(&self, mut offset: u64) -> u64 {
        loop {
            self.send_heartbeats().await;
            let pull = Wire::pull_request(TOPIC, GROUP, PULLED, offset);
            if let Some(response) = self.probe.ask(self.view.broker(self.member()), pull).await {
                if ResponseCode::PullNotFound == response.code {
                    return offset;
                }
                offset = number(&response, "nextBeginOffset").unwrap_or(offset);
            }
            sleep(RETRY).await;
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
        join_all(Vec::from_iter(self.view.members().map(|member| self.wire.ask(member, request.clone()))))
            .await;
    }

    /// Any broker that serves consumers.
    fn member(&self) -> Member {
        let count = if self.view.mode.is_raft() { self.view.brokers.len() } else { 1 };
        self.dice.lock().below(count as u64) as Member
    }
}

fn number(response: &RemotingCommand, field: &str) -> Option<u64> {
    response.ext_fields.get(field)?.parse().ok()
}

fn judge(begin: u64, first_owed: Option<u64>) -> Result<(), String> {
    match first_owed.filter(|owed| *owed < begin) {
        Some(owed) => {
            Err(format!("added topic: the group has lost the messages from offset {owed} to {begin}"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_that_begins_after_an_owed_message_is_found() {
        assert!(judge(2, Some(1)).is_err());
        assert!(judge(1, Some(1)).is_ok() && judge(0, Some(1)).is_ok() && judge(1, None).is_ok());
    }
}
