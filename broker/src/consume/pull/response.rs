//! Builds the response to a pull. It always has the next, min and max offsets and the suggested broker.

use std::sync::Arc;

use bytes::Bytes;
use protocol::header::PullMessageResponseHeader;
use protocol::{RemotingCommand, ResponseCode};
use runtime::inherit_simulated_process;
use store::ReadResult;

use super::backlog_throttle::{QueueRead, ThrottledResponse};
use super::{PullRequest, PullService};
use crate::request::Responder;
use crate::request::{Reply, signed, unsigned};

/// Where a group reads by default. Source: RocketMQ `MixAll.MASTER_ID`.
const MASTER_ID: i64 = 0;

#[derive(Debug)]
pub(crate) struct PullResult {
    pub(crate) code: ResponseCode,
    pub(crate) header: PullMessageResponseHeader,
    /// The reason, as RocketMQ words it.
    pub(crate) remark: &'static str,
    /// Stored messages, back to back.
    pub(crate) messages: Vec<Bytes>,
    pub(crate) bytes: usize,
}

impl PullResult {
    pub(crate) fn respond(self, reply: Reply) {
        let Self { code, header, remark, messages, bytes } = self;
        let head = RemotingCommand::response(code).with_header(&header).with_remark(remark);
        reply.respond_slices(head, messages, bytes);
    }
}

impl PullService {
    pub(crate) fn respond_with_read(&self, pull: PullRequest, read: ReadResult, code: ResponseCode) {
        self.record_pulled(&pull, signed(read.next_begin_offset));
        if code == ResponseCode::Success {
            let counters = pull.subscription.as_ref().map(|subscription| &subscription.counters);
            let (topic, group) = (pull.topic.stats_name(), pull.group.stats_name());
            self.parts.stats.count_read(
                counters,
                topic,
                group,
                read.count as u64,
                read.bytes as u64,
                read.suggests_slave,
            );
        }
        let header = PullMessageResponseHeader {
            suggest_which_broker_id: self.suggested_broker(&pull, read.suggests_slave),
            next_begin_offset: signed(read.next_begin_offset),
            min_offset: signed(read.min_offset),
            max_offset: signed(read.max_offset),
            ..header_with_flags(&pull)
        };
        let throttle = &self.parts.backlog_read_throttle;
        let bytes = read.bytes;
        let offsets = read.next_begin_offset.saturating_sub(unsigned(pull.offset));
        let is_backlog = self.is_backlog(&pull, &read);
        let result = PullResult { code, header, remark: read.status.name(), messages: read.slices, bytes };
        if !is_backlog || throttle.budget().try_acquire(bytes) {
            return self.respond_with_backpressure(pull.reply, result);
        }
        let delay_max = throttle.delay_max(&self.parts.store, pull.topic.name(), pull.queue, offsets);
        let throttled = ThrottledResponse {
            caller: pull.reply.caller().clone(),
            bytes,
            deadline: pull.hold_until,
            delay_max,
        };
        let throttle = Arc::clone(throttle);
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            throttle.wait(&pull.group.config.group_name, throttled).await;
            pull.reply.respond(Ok(result));
        }));
    }

    /// Responds immediately, unless the connection is congested.
    fn respond_with_backpressure(&self, reply: Responder<PullResult>, result: PullResult) {
        match reply.caller().channel().reserve(result.bytes) {
            Some(mut reservation) if reservation.must_wait() => {
                self.parts.tasks.spawn(inherit_simulated_process(async move {
                    reservation.wait_until_granted().await;
                    reply.respond(Ok(result));
                }));
            }
            _ => reply.respond(Ok(result)),
        }
    }

    fn is_backlog(&self, pull: &PullRequest, read: &ReadResult) -> bool {
        read.slices.first().is_some_and(|first| {
            self.parts.backlog_read_throttle.is_backlog(QueueRead {
                first,
                bytes: read.bytes,
                offsets: read.next_begin_offset.saturating_sub(unsigned(pull.offset)),
                offsets_left: read.max_offset.saturating_sub(read.next_begin_offset),
            })
        })
    }

    /// Records the group's next offset. A pull that carries its own subscription may still belong to a registered
    /// group.
    fn record_pulled(&self, pull: &PullRequest, next: i64) {
        self.parts.offsets.record_response(&self.parts.store, pull.consumer(), next);
        if let Some(subscription) = &pull.subscription {
            return subscription.pulled.record(pull.queue, next);
        }
        let clients = self.parts.clients.read();
        let known = clients.subscription(&pull.group.config.group_name, pull.topic.name());
        if let Some((_, Some(subscription))) = known {
            subscription.pulled.record(pull.queue, next);
        }
    }

    /// Responds with the offset to which the group was reset.
    pub(crate) fn respond_with_reset(&self, pull: PullRequest, offset: i64) {
        self.record_pulled(&pull, offset);
        let (topic, queue) = (pull.topic.name(), pull.queue);
        let header = PullMessageResponseHeader {
            // The next pull must come to the master, because it ends the reset.
            suggest_which_broker_id: MASTER_ID,
            next_begin_offset: offset,
            min_offset: signed(self.parts.store.min_offset(topic, queue)),
            max_offset: signed(self.parts.store.max_offset(topic, queue)),
            ..header_with_flags(&pull)
        };
        let code = ResponseCode::PullOffsetMoved;
        pull.reply.respond(Ok(PullResult {
            code,
            header,
            remark: "OFFSET_RESET",
            messages: Vec::new(),
            bytes: 0,
        }));
    }

    /// The broker that the consumer should pull from next. If slave reads are enabled, a lagging consumer is sent to a
    /// slave until it catches up. Otherwise a slave still responds, because its master may be down, but always suggests
    /// the master.
    fn suggested_broker(&self, pull: &PullRequest, suggests_slave: bool) -> i64 {
        match (self.parts.config.get().broker.slave_read, suggests_slave) {
            (true, true) => pull.group.config.which_broker_when_consume_slowly,
            (true, false) => pull.group.config.broker_id,
            (false, _) => MASTER_ID,
        }
    }
}

/// Omits flags that are 0: every client reads a missing flag as 0.
fn header_with_flags(pull: &PullRequest) -> PullMessageResponseHeader {
    let unless_zero = |flag: i32| Some(flag).filter(|flag| *flag != 0);
    PullMessageResponseHeader {
        topic_sys_flag: unless_zero(pull.topic.config.topic_sys_flag),
        group_sys_flag: unless_zero(pull.group.config.group_sys_flag),
        ..PullMessageResponseHeader::default()
    }
}
