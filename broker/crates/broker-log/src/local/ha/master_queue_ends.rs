//! Fetches the master's queue end offsets, once per master.
//!
//! A new slave copies the log from the master's newest segment on. Queues with only older messages are empty here, and would
//! restart at offset 0 if this slave were promoted. Consumers with higher offsets would then miss the new messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use protocol::body::{Body, MessageQueue, TopicConfigSerializeWrapper, TopicOffset, TopicStatsTable};
use protocol::header::GetTopicStatsInfoRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::RemotingClient;
use runtime::Runtime;
use store::MessageStore;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct MasterQueueEnds {
    store: Arc<MessageStore>,
    runtime: Runtime,
    /// The current master, and its topics whose queues it has not reported yet.
    pending: Option<(String, VecDeque<String>)>,
}

enum FetchError {
    /// The master does not know the topic: it was deleted since.
    TopicDeleted,
    /// The master is unresponsive or busy. The request will be retried.
    Unavailable,
}

impl MasterQueueEnds {
    pub(super) fn new(store: &Arc<MessageStore>, runtime: &Runtime) -> Self {
        Self { store: Arc::clone(store), runtime: runtime.clone(), pending: None }
    }

    /// Queries each master once per topic. A failed topic is retried on the next call, after the others.
    pub(super) async fn sync(&mut self, client: &RemotingClient, master: &str) {
        if self.pending.as_ref().is_none_or(|(known_master, _)| known_master != master) {
            let request = RemotingCommand::request(RequestCode::GetAllTopicConfig);
            let topics = call_master::<TopicConfigSerializeWrapper>(client, master, request).await;
            let Ok(topics) = topics else { return };
            self.pending = Some((master.to_owned(), topics.topic_config_table.into_keys().collect()));
        }
        let Some((_, pending_topics)) = &mut self.pending else { return };
        let mut ends = Vec::new();
        while let Some(topic) = pending_topics.pop_front() {
            match fetch(client, master, &topic).await {
                Ok(found) => ends.extend(found),
                Err(FetchError::TopicDeleted) => {}
                Err(FetchError::Unavailable) => {
                    pending_topics.push_back(topic);
                    break;
                }
            }
        }
        if ends.is_empty() {
            return;
        }
        let store = Arc::clone(&self.store);
        if let Err(error) = self.runtime.run_blocking(move || store.record_master_queue_ends(ends)).await {
            tracing::error!(%error, "failed to save the master's queue offsets");
            self.pending = None;
        }
    }
}

/// The topic, queue id and end offset of each of a topic's queues that has had messages.
async fn fetch(
    client: &RemotingClient,
    master: &str,
    topic: &str,
) -> Result<Vec<(Arc<str>, u32, u64)>, FetchError> {
    let header = GetTopicStatsInfoRequestHeader { topic: topic.into() };
    let request = RemotingCommand::request_with(RequestCode::GetTopicStatsInfo, &header);
    let stats: TopicStatsTable = call_master(client, master, request).await?;
    let topic: Arc<str> = Arc::from(topic);
    let end = |(queue, offsets): (MessageQueue, TopicOffset)| {
        let (queue, end) = (u32::try_from(queue.queue_id).ok()?, u64::try_from(offsets.max_offset).ok()?);
        (end > 0).then(|| (Arc::clone(&topic), queue, end))
    };
    Ok(stats.offset_table.into_iter().filter_map(end).collect())
}

async fn call_master<T: Body>(
    client: &RemotingClient,
    master: &str,
    request: RemotingCommand,
) -> Result<T, FetchError> {
    let response =
        client.call(master, request, REQUEST_TIMEOUT).await.map_err(|_| FetchError::Unavailable)?;
    match response.response_code() {
        Some(ResponseCode::Success) => T::decode(&response.body).map_err(|_| FetchError::Unavailable),
        Some(ResponseCode::TopicNotExist) => Err(FetchError::TopicDeleted),
        _ => Err(FetchError::Unavailable),
    }
}
