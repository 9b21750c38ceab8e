//! A consumer connection. It keeps one long poll in flight per source: a pull for each queue, or a pop for each topic.
//! Popped messages are acknowledged one by one.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use bytes::BytesMut;
use protocol::header::{PopMessageRequestHeader, PullMessageRequestHeader, PullMessageResponseHeader};
use protocol::message::MessageView;
use protocol::properties::{PropertyFinder, UNIQ_KEY};
use protocol::{RemotingCommand, RequestCode, ResponseCode, frame, sys_flag};

use super::connection::{Connection, ConnectionEvent};
use super::counters::Counters;
use super::load::{DRAIN_TIMEOUT_US, WorkerContext};
use super::stamp::MessageStamp;
use crate::receipts::for_each_popped;

/// How long the broker holds a request that finds nothing. Source: RocketMQ `BROKER_SUSPEND_MAX_TIME_MILLIS`.
const HOLD_MS: i64 = 15_000;
/// How long a popped message is hidden from other consumers.
const INVISIBLE_MS: i64 = 60_000;
/// How long a source pauses after a refusal.
const REFUSAL_BACKOFF_US: u64 = 20_000;
/// The opaque of all acks. Other requests use their source's index.
const ACK_OPAQUE: i32 = i32::MAX;

#[derive(Debug, Clone)]
pub(crate) enum MessageSource {
    /// One queue, from this offset on.
    Pull { topic: usize, queue: u32, offset: i64 },
    /// Any queue of a topic.
    Pop { topic: usize },
}

#[derive(Debug)]
pub(crate) struct Consumer {
    ctx: WorkerContext,
    group: String,
    batch: i32,
    /// Each source with the time until which it is paused, in microseconds on the run's clock, or 0.
    sources: Vec<(MessageSource, u64)>,
    key: PropertyFinder,
}

impl Consumer {
    /// A consumer of these sources, which requests `batch` messages at a time.
    pub(crate) fn new(ctx: WorkerContext, group: String, batch: i32, sources: Vec<MessageSource>) -> Self {
        let sources = sources.into_iter().map(|source| (source, 0)).collect();
        Self { ctx, group, batch, sources, key: PropertyFinder::new(UNIQ_KEY) }
    }

    /// Receives until it is dropped.
    pub(crate) async fn run(mut self, mut connection: Connection) {
        while self.serve(&mut connection).await.is_err() {
            self.ctx.counters.lock().counts.lost_connections += 1;
            let Some(next) = self.ctx.load.reconnect(&self.ctx.target, &self.ctx.timeline).await else {
                break;
            };
            connection = next;
        }
    }

    /// Returns only with the error that ended the connection.
    async fn serve(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        for number in 0..self.sources.len() {
            self.send_request(number, &mut connection.out)?;
        }
        loop {
            let paused = self.sources.iter().map(|(_, until)| *until).filter(|until| *until > 0);
            let wake = paused.min().unwrap_or_else(|| self.ctx.timeline.end() + 10 * DRAIN_TIMEOUT_US);
            match connection.next_event(self.ctx.timeline.instant(wake)).await? {
                ConnectionEvent::Read => self.handle_responses(connection)?,
                ConnectionEvent::Timeout => {
                    let now = self.ctx.timeline.now();
                    for number in 0..self.sources.len() {
                        if (1..=now).contains(&self.sources[number].1) {
                            self.send_request(number, &mut connection.out)?;
                        }
                    }
                }
                ConnectionEvent::Written => {}
            }
        }
    }

    /// Sends a pull or a pop for source `number`.
    fn send_request(&mut self, number: usize, out: &mut BytesMut) -> anyhow::Result<()> {
        let load = &self.ctx.load;
        let (source, paused_until_us) = &mut self.sources[number];
        *paused_until_us = 0;
        let mut request = match source {
            MessageSource::Pull { topic, queue, offset } => {
                let header = PullMessageRequestHeader {
                    consumer_group: self.group.as_str().into(),
                    topic: load.topics[*topic].as_str().into(),
                    queue_id: (*queue).try_into()?,
                    queue_offset: *offset,
                    max_msg_nums: self.batch,
                    sys_flag: sys_flag::pull::SUSPEND | sys_flag::pull::SUBSCRIPTION,
                    suspend_timeout_millis: HOLD_MS,
                    subscription: Some("*".into()),
                    expression_type: Some("TAG".into()),
                    ..PullMessageRequestHeader::default()
                };
                RemotingCommand::request_with(RequestCode::PullMessage, &header)
            }
            MessageSource::Pop { topic } => {
                let header = PopMessageRequestHeader {
                    consumer_group: self.group.as_str().into(),
                    topic: load.topics[*topic].as_str().into(),
                    // Any queue.
                    queue_id: -1,
                    max_msg_nums: self.batch,
                    invisible_time: INVISIBLE_MS,
                    poll_time: HOLD_MS,
                    born_time: SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?,
                    exp_type: Some("TAG".into()),
                    exp: Some("*".into()),
                    ..PopMessageRequestHeader::default()
                };
                RemotingCommand::request_with(RequestCode::PopMessage, &header)
            }
        };
        request.opaque = number.try_into()?;
        load.encode(request, out);
        Ok(())
    }

    fn handle_responses(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        let now = self.ctx.timeline.now();
        let counters = self.ctx.counters.clone();
        let mut counters = counters.lock();
        while let Some(response) = frame::decode(&mut connection.input)? {
            if response.opaque != ACK_OPAQUE {
                self.handle_response(response, now, &mut counters, &mut connection.out)?;
            } else if response.response_code() != Some(ResponseCode::Success) {
                counters.record_refusal(&response);
            }
        }
        Ok(())
    }

    /// Counts the messages of one response, and sends the next request.
    fn handle_response(
        &mut self,
        response: RemotingCommand,
        now: u64,
        counters: &mut Counters,
        out: &mut BytesMut,
    ) -> anyhow::Result<()> {
        let number = usize::try_from(response.opaque)?;
        let (source, paused_until_us) =
            self.sources.get_mut(number).context("a response matches no request")?;
        match (source, response.response_code()) {
            (
                MessageSource::Pull { offset, .. },
                Some(
                    code @ (ResponseCode::Success
                    | ResponseCode::PullNotFound
                    | ResponseCode::PullRetryImmediately
                    | ResponseCode::PullOffsetMoved),
                ),
            ) => {
                *offset = response.header::<PullMessageResponseHeader>()?.next_begin_offset;
                if code == ResponseCode::Success {
                    for message in MessageView::iter(&response.body) {
                        self.count(&message?, now, counters);
                    }
                }
            }
            (MessageSource::Pop { topic }, Some(ResponseCode::Success)) => {
                let load = &self.ctx.load;
                let (topic, broker) = (&load.topics[*topic], &self.ctx.target.broker.name);
                for_each_popped(&response, &self.group, topic, broker, |message, header| {
                    let mut request = RemotingCommand::request_with(RequestCode::AckMessage, &header);
                    request.opaque = ACK_OPAQUE;
                    load.encode(request, out);
                    self.count(message, now, counters);
                })?;
            }
            (MessageSource::Pop { .. }, Some(ResponseCode::PollingTimeout)) => {}
            _ => {
                counters.record_refusal(&response);
                *paused_until_us = now + REFUSAL_BACKOFF_US;
                return Ok(());
            }
        }
        self.send_request(number, out)
    }

    /// Counts a message, if the stamp in its unique key names this run. Its latency runs from its scheduled send
    /// time (`due`), plus any delivery delay.
    fn count(&self, message: &MessageView<'_>, now: u64, counters: &mut Counters) {
        let stamp = self.key.find(message.properties).and_then(MessageStamp::read);
        let Some(stamp) = stamp.filter(|stamp| stamp.run == self.ctx.load.run) else { return };
        counters.received += 1;
        if self.ctx.timeline.is_measured(stamp.due) {
            let delay = self.ctx.load.shape.delay_us();
            counters.counts.received += 1;
            counters.end_to_end.saturating_record(now.saturating_sub(stamp.due + delay));
        }
    }
}
