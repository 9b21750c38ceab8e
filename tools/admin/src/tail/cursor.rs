//! The position of `tail` in one queue, with its buffer of unprinted records.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::Context;
use protocol::body::MessageQueue;
use protocol::header::PullMessageResponseHeader;
use protocol::message::MessageView;
use protocol::{Bytes, RemotingCommand, RequestCode, ResponseCode, sys_flag};

use super::start_position::StartPosition;
use crate::error::AdminError;
use crate::topic_brokers::{TopicBrokers, is_transient};
use crate::{offsets, warn};

/// How long a broker may hold a pull. A session waits twice as long for a response.
const LONG_POLL_TIMEOUT_MS: i64 = 5_000;
/// The messages requested per pull. Brokers may return fewer.
pub(super) const PULL_BATCH_MAX: i64 = 256;
/// The pause after an empty long poll, in case the broker responded without waiting.
const EMPTY_POLL_DELAY: Duration = Duration::from_millis(50);

/// A stored message, decompressed only when it is printed.
pub(super) struct PulledRecord {
    pub offset: i64,
    pub store_time_ms: i64,
    pub bytes: Bytes,
}

pub(super) struct TailCursor<'a> {
    pub brokers: &'a TopicBrokers<'a>,
    pub queue: MessageQueue,
    /// The tag expression.
    expression: &'a str,
    /// The offset of the next pull.
    pub next_offset: i64,
    /// The end of the queue when the command started.
    pub end_offset: i64,
    pub records: VecDeque<PulledRecord>,
}

impl<'a> TailCursor<'a> {
    pub fn new(brokers: &'a TopicBrokers<'a>, queue: MessageQueue, expression: Option<&'a str>) -> Self {
        let expression = expression.filter(|text| !text.is_empty()).unwrap_or("*");
        Self { brokers, queue, expression, next_offset: 0, end_offset: 0, records: VecDeque::new() }
    }

    pub fn name(&self) -> String {
        format!("{}/{}/{}", self.queue.topic, self.queue.broker_name, self.queue.queue_id)
    }

    /// The store time of the next message before `end_offset`.
    pub async fn next_store_time(&mut self) -> anyhow::Result<Option<i64>> {
        while self.records.is_empty() && self.next_offset < self.end_offset {
            self.pull_before(self.end_offset).await?;
        }
        Ok(self.records.front().map(|record| record.store_time_ms))
    }

    /// Pulls the next messages before `end`, which must not exceed the end of the queue.
    pub async fn pull_before(&mut self, end: i64) -> anyhow::Result<()> {
        let pulled = self.pull(Some(end)).await;
        pulled.with_context(|| format!("cannot read {} at offset {}", self.name(), self.next_offset))?;
        self.records.retain(|record| record.offset < end);
        self.next_offset = self.next_offset.min(end);
        Ok(())
    }

    /// Waits for new messages, through outages of any length. A new cursor first seeks to `start`.
    pub async fn poll(mut self, mut start: Option<StartPosition>) -> anyhow::Result<Self> {
        while self.records.is_empty() {
            let outcome = match start {
                Some(position) => position.seek(&mut self).await.map(|()| start = None),
                None => self.pull(None).await,
            };
            match outcome {
                Err(error) if !is_transient(&error) => {
                    return Err(error).context(format!("cannot read {}", self.name()));
                }
                _ if self.records.is_empty() => tokio::time::sleep(EMPTY_POLL_DELAY).await,
                _ => {}
            }
        }
        Ok(self)
    }

    /// Pulls once, retrying transient errors. Without `end`, it is a long poll.
    async fn pull(&mut self, end: Option<i64>) -> Result<(), AdminError> {
        let request = async |address: &str| self.pull_from_address(address, end).await;
        let (response, next) = self.brokers.call_with_retries(&self.queue.broker_name, request).await?;
        let (name, from) = (|| self.name(), self.next_offset);
        match response.response_code() {
            Some(ResponseCode::Success) => self.buffer_records(&response.body)?,
            Some(ResponseCode::PullOffsetMoved) if next > from => {
                warn(&format!("{}: offsets {from} to {} expired before they were read", name(), next - 1));
            }
            Some(ResponseCode::PullOffsetMoved) if next < from => {
                warn(&format!("{}: offset {from} no longer exists, continuing at {next}", name()));
            }
            _ => {}
        }
        self.next_offset = next;
        Ok(())
    }

    /// The response to a pull, and the offset of the next one.
    async fn pull_from_address(
        &self,
        address: &str,
        end: Option<i64>,
    ) -> Result<(RemotingCommand, i64), AdminError> {
        use ResponseCode::{
            PullNotFound, PullOffsetMoved, PullRetryImmediately, ServiceNotAvailable, Success,
        };
        let mut header = offsets::pull_header(&self.queue, self.expression, self.next_offset);
        header.max_msg_nums =
            end.map_or(PULL_BATCH_MAX, |end| (end - self.next_offset).min(PULL_BATCH_MAX)) as i32;
        if end.is_none() {
            header.sys_flag |= sys_flag::pull::SUSPEND;
            header.suspend_timeout_millis = LONG_POLL_TIMEOUT_MS;
        }
        let request = RemotingCommand::request_with(RequestCode::PullMessage, &header);
        let response = self.brokers.session.call_allowing_error_code(address, request).await?;
        if !matches!(
            response.response_code(),
            Some(Success | PullNotFound | PullRetryImmediately | PullOffsetMoved)
        ) {
            return Err(AdminError::refused(address, response));
        }
        let peer = address.to_owned();
        match response.header::<PullMessageResponseHeader>() {
            Err(source) => Err(AdminError::Header { peer, source }),
            // A replica that lags must not end an export early.
            Ok(header) if end.is_some() && header.next_begin_offset <= self.next_offset => {
                let remark = format!("the queue ends at offset {} there", header.max_offset);
                Err(AdminError::Refused { peer, code: ServiceNotAvailable.number(), remark })
            }
            Ok(header) => Ok((response, header.next_begin_offset)),
        }
    }

    /// Buffers the records of a response. Rechecks the tags, because brokers compare only their hashes.
    fn buffer_records(&mut self, body: &Bytes) -> Result<(), AdminError> {
        let is_subscribed =
            |tag: &str| self.expression.split("||").any(|subscribed| subscribed.trim() == tag);
        for view in MessageView::iter(body) {
            let view = view?;
            if self.expression == "*" || view.tags().is_some_and(is_subscribed) {
                let offset = i64::try_from(view.queue_offset).unwrap_or(i64::MAX);
                let bytes = body.slice_ref(view.bytes);
                self.records.push_back(PulledRecord { offset, store_time_ms: view.store_timestamp, bytes });
            }
        }
        Ok(())
    }
}
