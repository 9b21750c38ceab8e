//! RECALL_MESSAGE: a producer recalls a message that is not due yet.
//!
//! The recall is a message in the timer queue, so whichever replica leads at the due time knows it. Invariant:
//! "recalled" means that no consumer gets the message, "too late" that it is already being delivered.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use protocol::header::{RecallMessageRequestHeader, RecallMessageResponseHeader};
use protocol::message::MessageFields;
use protocol::{RecallHandle, RequestCode, perm, properties as names, topic};

use super::entry::timer_key;
use super::progress::TimerProgress;
use super::rocketmq_checkpoint::TimerCheckpoint;
use crate::config::{Config, LiveConfig};
use crate::error::{BrokerError, RecallRejection};
use crate::log::{LogError, UnknownCause, await_append};
use crate::metadata::topic::TopicTable;
use crate::produce::{MessageWriter, timer_out_ms};
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, refusal, success};

/// How long the timers may take to read the recall.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The tag of a recall. Source: RocketMQ 5.3.3 `RecallMessageProcessor.RECALL_MESSAGE_TAG`.
const TAG: &str = "_RECALL_TAG_";

#[derive(Debug)]
pub(crate) struct RecallService {
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) progress: Arc<TimerProgress>,
}

pub(crate) fn handlers(recalls: &Arc<RecallService>) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(RequestCode::RecallMessage, Access::Change, Runner::task(recalls, recall)),
        HandlerSpec::new(
            RequestCode::GetTimerCheckPoint,
            Access::Read,
            Runner::inline(recalls, get_checkpoint),
        ),
    ]
}

/// GET_TIMER_CHECK_POINT: a slave fetches the point from which it would have to deliver.
fn get_checkpoint(recalls: &Arc<RecallService>, _request: &Request) -> HandlerResult {
    let stats = recalls.progress.stats();
    Ok(success().with_body(TimerCheckpoint::response_body(stats.delivered_before_ms, stats.read_offset)))
}

/// RECALL_MESSAGE. The response, even an error, tells the client whether to trace it.
async fn recall(recalls: Arc<RecallService>, request: Request) -> HandlerResult {
    let mut response = match try_recall(&recalls, &request).await {
        // Another leader may be able to do it.
        Err(error @ BrokerError::Log(_)) => return Err(error),
        response => response.unwrap_or_else(|error| refusal(&error)),
    };
    let config = recalls.config.get();
    response.ext_fields.insert(names::MSG_REGION, &config.broker.region_id);
    response.ext_fields.insert_bool(names::TRACE_ON, config.broker.trace_on);
    Ok(response)
}

async fn try_recall(recalls: &RecallService, request: &Request) -> HandlerResult {
    let header: RecallMessageRequestHeader = request.header()?;
    let unique_key = recalls.recall(&header, request.caller.address()).await?;
    Ok(success().with_header(&RecallMessageResponseHeader { msg_id: unique_key.into() }))
}

impl RecallService {
    /// Recalls a pending timer message, so that no consumer gets it, and returns its unique key.
    pub(crate) async fn recall(
        &self,
        header: &RecallMessageRequestHeader,
        client: SocketAddr,
    ) -> Result<String, BrokerError> {
        let writer = &self.writer;
        let now_ms = writer.runtime.unix_ms();
        let handle = check(&self.config.get(), &writer.identity.broker, header, now_ms)?;
        if self.topics.get(&header.topic).is_none() {
            return Err(BrokerError::TopicUnknown { topic: header.topic.to_string() });
        }
        let properties = properties(header, &handle);
        let message = MessageFields {
            born_timestamp: now_ms,
            properties: &properties,
            ..writer.fields(topic::TIMER, 0, b"0", client)
        };
        let put = await_append(|done| writer.append_message(&message, true, done)).await?;
        // Only the timers' thread knows whether the delivery started before the recall.
        let read = self.progress.wait_for(put.queue_offset);
        let read = tokio::time::timeout(READ_TIMEOUT, read).await;
        if !writer.log.is_leader() {
            return Err(LogError::Unknown(UnknownCause::LeadershipLost).into());
        }
        if read.is_err() {
            return Err(LogError::Unknown(UnknownCause::TimerTimeout).into());
        }
        if self.progress.take_late_recall(put.queue_offset) {
            return Err(refused(RecallRejection::Delivered));
        }
        Ok(handle.unique_key)
    }
}

fn properties(header: &RecallMessageRequestHeader, handle: &RecallHandle) -> String {
    let mut properties = String::new();
    for (name, value) in [
        (names::TAGS, TAG),
        (names::TIMER_DEL_UNIQKEY, timer_key(&handle.topic, &handle.unique_key).as_str()),
        (names::UNIQ_KEY, handle.unique_key.as_str()),
        (names::TIMER_DELIVER_MS, handle.deliver_ms.to_string().as_str()),
        (names::TIMER_OUT_MS, timer_out_ms(handle.deliver_ms).to_string().as_str()),
        (names::PRODUCER_GROUP, header.producer_group.as_deref().unwrap_or_default()),
        (names::REAL_TOPIC, header.topic.as_str()),
        (names::REAL_QUEUE_ID, "0"),
    ] {
        if !value.is_empty() {
            names::append(&mut properties, name, value);
        }
    }
    properties
}

/// Validates a recall, and returns its handle. Source: RocketMQ `RecallMessageProcessor`.
fn check(
    config: &Config,
    broker_name: &str,
    header: &RecallMessageRequestHeader,
    now_ms: i64,
) -> Result<RecallHandle, BrokerError> {
    if !config.broker.recall {
        return Err(BrokerError::RecallDisabled);
    }
    if !perm::is_writable(config.broker.broker_permission) && !config.broker.recall_when_read_only {
        return Err(BrokerError::BrokerNotWritable { topic: header.topic.to_string() });
    }
    let handle = RecallHandle::decode(&header.recall_handle);
    let handle = handle.ok_or_else(|| refused(RecallRejection::HandleInvalid))?;
    if handle.topic != *header.topic {
        return Err(refused(RecallRejection::OtherTopic));
    }
    if handle.broker_name != broker_name {
        return Err(refused(RecallRejection::OtherBroker));
    }
    if handle.deliver_ms <= now_ms {
        return Err(refused(RecallRejection::Due));
    }
    Ok(handle)
}

fn refused(reason: RecallRejection) -> BrokerError {
    BrokerError::RecallRefused { reason }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_recall_needs_the_handle_of_a_message_that_is_pending_on_this_broker() {
        let handle = |topic: &str, broker: &str, deliver_ms| RecallHandle {
            topic: topic.to_owned(),
            broker_name: broker.to_owned(),
            deliver_ms,
            unique_key: "K".to_owned(),
        };
        let check = |recall_handle: String| {
            let header = RecallMessageRequestHeader {
                producer_group: None,
                topic: "T".into(),
                recall_handle: recall_handle.into(),
            };
            check(&Config::default(), "broker-a", &header, 1_000)
        };
        let valid = handle("T", "broker-a", 1_001);
        assert_eq!(check(valid.encode()).unwrap(), valid);
        for invalid in
            [handle("U", "broker-a", 1_001), handle("T", "b", 1_001), handle("T", "broker-a", 1_000)]
        {
            assert_matches!(check(invalid.encode()), Err(BrokerError::RecallRefused { .. }), "{invalid:?}");
        }
        assert_matches!(check("?".to_owned()), Err(BrokerError::RecallRefused { .. }));
    }
}
