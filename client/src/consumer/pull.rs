//! Pulls messages of one queue from a broker: a single pull, and the loop for an assigned queue.

use std::sync::Arc;
use std::time::Duration;

use protocol::body::{MessageQueue, SubscriptionData};
use protocol::header::{PullMessageRequestHeader, PullMessageResponseHeader};
use protocol::message::{MessageExt, decode_all};
use protocol::sys_flag::pull as pull_flag;
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use super::assigned_queue::{AssignedQueue, signed_offset};
use super::failures::BackgroundTask;
use super::{Consumer, ConsumerKind};
use crate::client::{ClientInner, refusal_error};
use crate::error::ClientError;
use crate::retry::may_be_failover;
use crate::subscription;

/// The pause after a broker refused a pull because of its flow control. Source: RocketMQ 5.3.3
/// `PULL_TIME_DELAY_MILLS_WHEN_BROKER_FLOW_CONTROL`.
const FLOW_CONTROL_BACKOFF: Duration = Duration::from_millis(20);

/// The first backoff after a failed pull: short, so that a failover is noticed early. It doubles up to `pull_pause`.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);

/// How often a paused pull task checks whether it may resume, if nothing wakes it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub(crate) struct PullRequest<'a> {
    pub(crate) group: &'a str,
    pub(crate) queue: &'a MessageQueue,
    pub(crate) offset: u64,
    pub(crate) count: i32,
    /// The offset to commit with this pull.
    pub(crate) commit_offset: Option<u64>,
    /// How long the broker may hold the pull; with `None` it responds at once.
    pub(crate) hold_timeout: Option<Duration>,
    pub(crate) subscription: &'a SubscriptionData,
    /// Sends LITE_PULL_MESSAGE, as Java's `DefaultLitePullConsumer` does. Unrelated to lite topics.
    pub(crate) is_lite_pull: bool,
}

/// The status of a pull response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullStatus {
    /// There are messages.
    Found,
    /// There are no new messages.
    NoNewMessage,
    /// There are messages, but none that the subscription matches.
    NoMatchedMessage,
    /// The offset is outside the queue's range; continue at `next_offset`.
    OffsetIllegal,
}

/// The response to a pull.
#[derive(Debug, Clone)]
pub struct PullResult {
    /// The status.
    pub status: PullStatus,
    /// The offset for the next pull.
    pub next_offset: u64,
    /// The first offset of the queue.
    pub offset_min: u64,
    /// One past the last offset of the queue.
    pub offset_max: u64,
    /// The replica from which the next pull should read.
    pub(crate) suggested_broker_id: i64,
    /// The messages; those that the tag expression does not match are left out.
    pub messages: Vec<MessageExt>,
}

pub(crate) async fn send_pull(
    client: &ClientInner,
    address: &str,
    request: &PullRequest<'_>,
    timeout: Duration,
) -> Result<PullResult, ClientError> {
    let mut flags = pull_flag::build(
        request.commit_offset.is_some(),
        request.hold_timeout.is_some(),
        /* subscription */ true,
        /* class_filter */ false,
    );
    if request.is_lite_pull {
        flags |= pull_flag::LITE_PULL;
    }
    let header = PullMessageRequestHeader {
        consumer_group: request.group.into(),
        topic: request.queue.topic.as_str().into(),
        queue_id: request.queue.queue_id,
        queue_offset: signed_offset(request.offset),
        max_msg_nums: request.count,
        sys_flag: flags,
        commit_offset: signed_offset(request.commit_offset.unwrap_or_default()),
        suspend_timeout_millis: i64::try_from(request.hold_timeout.unwrap_or_default().as_millis())
            .unwrap_or(i64::MAX),
        subscription: Some(request.subscription.sub_string.as_str().into()),
        sub_version: request.subscription.sub_version,
        expression_type: request.subscription.expression_type.as_deref().map(Into::into),
        ..PullMessageRequestHeader::default()
    };
    let code = if request.is_lite_pull { RequestCode::LitePullMessage } else { RequestCode::PullMessage };
    let response =
        client.remoting.call(address, RemotingCommand::request_with(code, &header), timeout).await?;
    // A replica marks a response that it got from the leader. That means a stale route only if we took it for the leader.
    if client.routes.master(&request.queue.broker_name).is_some_and(|master| master == address) {
        client.routes.mark_stale_if_forwarded(&response);
    }
    decode_response(response, address, request.subscription)
}

fn decode_response(
    response: RemotingCommand,
    address: &str,
    subscription: &SubscriptionData,
) -> Result<PullResult, ClientError> {
    let status = match response.response_code() {
        Some(ResponseCode::Success) => PullStatus::Found,
        Some(ResponseCode::PullNotFound) => PullStatus::NoNewMessage,
        Some(ResponseCode::PullRetryImmediately) => PullStatus::NoMatchedMessage,
        Some(ResponseCode::PullOffsetMoved) => PullStatus::OffsetIllegal,
        _ => return Err(refusal_error(address, response)),
    };
    let header: PullMessageResponseHeader =
        response.header().map_err(|source| ClientError::Header { peer: address.to_owned(), source })?;
    let unsigned = |offset: i64| u64::try_from(offset).unwrap_or_default();
    let mut messages = if status == PullStatus::Found { decode_all(&response.body)? } else { Vec::new() };
    messages.retain(|message| subscription::matches(subscription, message));
    Ok(PullResult {
        status,
        next_offset: unsigned(header.next_begin_offset),
        offset_min: unsigned(header.min_offset),
        offset_max: unsigned(header.max_offset),
        suggested_broker_id: header.suggest_which_broker_id,
        messages,
    })
}

/// Pulls a queue until it is revoked.
pub(crate) async fn pull_loop(consumer: Arc<Consumer>, assigned: Arc<AssignedQueue>) {
    let (mut failures, task) = (0, BackgroundTask::Pull((*assigned.queue).clone()));
    while !assigned.is_dropped() {
        if !may_pull(&consumer, &assigned) {
            // Woken when messages are consumed or the lock is granted. A lock may also expire without notice.
            let _ = tokio::time::timeout(RECHECK_INTERVAL, assigned.pull_wakeup.notified()).await;
            continue;
        }
        // Clear the last failure now: the broker may hold a successful pull for a long time.
        consumer.failures.clear(&task);
        let leader = consumer.client.routes.master(&assigned.queue.broker_name).unwrap_or_default();
        match pull_once(&consumer, &assigned).await {
            Ok(()) => failures = 0,
            Err(error) => {
                // If the broker does not know this client, a heartbeat usually fixes that. So only a repeat counts as permanent.
                let is_permanent = !may_be_failover(&error) && (failures > 0 || !is_client_unknown(&error));
                if is_permanent && failures <= 1 {
                    tracing::warn!(queue = ?assigned.queue, %error, "pull failed; retrying");
                } else {
                    tracing::debug!(queue = ?assigned.queue, %error, "pull failed");
                }
                consumer.failures.record(task.clone(), error.clone(), is_permanent);
                let backoff = backoff_after(&error, failures, consumer.config.pull_pause);
                failures += 1;
                if is_client_unknown(&error) {
                    consumer.client.heartbeat.send().await;
                }
                if may_be_failover(&error) && error.response_code() != Some(ResponseCode::FlowControl) {
                    consumer
                        .client
                        .wait_for_successor(
                            &assigned.queue.broker_name,
                            &assigned.queue.topic,
                            &leader,
                            backoff,
                        )
                        .await;
                } else {
                    tokio::time::sleep(backoff).await;
                }
            }
        }
    }
}

/// Whether the broker has no current heartbeat from this client.
fn is_client_unknown(error: &ClientError) -> bool {
    let unknown = [
        ResponseCode::SubscriptionNotExist,
        ResponseCode::SubscriptionNotLatest,
        ResponseCode::SubscriptionGroupNotExist,
    ];
    error.response_code().is_some_and(|code| unknown.contains(&code))
}

fn backoff_after(error: &ClientError, failures: u32, backoff_max: Duration) -> Duration {
    if error.response_code() == Some(ResponseCode::FlowControl) {
        FLOW_CONTROL_BACKOFF
    } else {
        INITIAL_BACKOFF.saturating_mul(1 << failures.min(16)).min(backoff_max)
    }
}

fn may_pull(consumer: &Consumer, assigned: &AssignedQueue) -> bool {
    let is_allowed = consumer.kind != ConsumerKind::Orderly
        || consumer.may_consume(assigned, consumer.client.runtime.now());
    is_allowed && !assigned.state.lock().process_queue.is_full(consumer.cache_limits())
}

async fn pull_once(consumer: &Arc<Consumer>, assigned: &Arc<AssignedQueue>) -> Result<(), ClientError> {
    let queue = &*assigned.queue;
    let (offset, reset_count, replica) = {
        let mut state = assigned.state.lock();
        state.last_pull_ms = consumer.client.runtime.unix_ms();
        (state.next_pull_offset, state.reset_count, state.suggested_broker_id)
    };
    let address = match consumer.client.routes.address(&queue.broker_name, replica) {
        Some(address) => address,
        None => consumer.client.replica_address(&queue.broker_name, &queue.topic).await?,
    };
    let subscription = consumer.subscription(&queue.topic);
    let request = PullRequest {
        group: &consumer.config.group,
        queue,
        offset,
        count: consumer.config.pull_batch,
        commit_offset: consumer.offset_to_commit(queue),
        hold_timeout: Some(consumer.config.hold_max),
        subscription: &subscription,
        is_lite_pull: consumer.kind == ConsumerKind::Pull,
    };
    let result = send_pull(&consumer.client, &address, &request, consumer.config.pull_timeout).await?;
    consumer.apply_pull_result(assigned, reset_count, result);
    Ok(())
}
