//! A producer connection. Each request takes a slot, which is freed when the message completes: when the kernel has its
//! bytes (one-way), when it is acknowledged, or when its commit is (transactions).

use std::collections::VecDeque;
use std::sync::Arc;

use anyhow::Context;
use bytes::BytesMut;
use protocol::{RemotingCommand, ResponseCode};
use tokio::sync::Notify;
use trireme_client::{ClientError, Failure};

use super::connection::{Connection, ConnectionEvent};
use super::counters::Counters;
use super::load::{DRAIN_TIMEOUT_US, WorkerContext};
use super::pacer::Pacer;
use super::schedule::Schedule;
use super::stamp::MessageStamp;
use crate::frames::take_reply;

/// How long a producer sends nothing after a refusal.
const REFUSAL_BACKOFF_US: u64 = 10_000;
/// The most retries of a send with an unknown outcome. Source: RocketMQ `retryTimesWhenSendFailed`.
const RETRIES_MAX: u8 = 2;

/// One request in flight.
#[derive(Debug, Clone, Copy, Default)]
struct Slot {
    is_used: bool,
    /// The scheduled send time of its messages, in microseconds on the run's clock.
    due: u64,
    /// The sequence of its first message.
    sequence: u32,
    /// A round-robin counter that selects the queue.
    rotation: usize,
    /// Whether the next response is for a transaction's half message, not for its commit.
    awaits_half: bool,
    /// The retries after an unknown outcome.
    retries: u8,
}

#[derive(Debug)]
pub(crate) struct Producer {
    ctx: WorkerContext,
    number: u16,
    schedule: Schedule,
    /// Notified when a request is due.
    wakeup: Arc<Notify>,
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Slots whose request is to be sent again.
    retry_queue: VecDeque<u32>,
    /// One-way requests that the kernel does not have yet.
    unwritten: Vec<u32>,
    /// Nothing is sent before this time.
    paused_until_us: u64,
    /// Whether the master may have changed.
    needs_master_check: bool,
    sequence: u32,
    rotation: usize,
}

impl Producer {
    /// Creates producer `number`. It starts at the queue that `rotation` selects, so that producers spread over all
    /// queues.
    pub(crate) fn new(
        ctx: WorkerContext,
        number: u16,
        rotation: usize,
        in_flight: u32,
        schedule: Schedule,
        pacer: &mut Pacer,
    ) -> Self {
        Self {
            ctx,
            number,
            wakeup: pacer.add(&schedule),
            schedule,
            slots: vec![Slot::default(); in_flight as usize],
            free: (0..in_flight).rev().collect(),
            retry_queue: VecDeque::new(),
            unwritten: Vec::new(),
            paused_until_us: 0,
            needs_master_check: false,
            sequence: 0,
            rotation,
        }
    }

    /// Sends until the end, and waits for the last responses. Returns the connection, which has to stay open until all
    /// producers are done: closing thousands of them would delay the last messages of the others.
    pub(crate) async fn run(mut self, mut connection: Connection) -> Connection {
        while self.serve(&mut connection).await.is_err() {
            self.on_connection_lost();
            let Some(next) = self.ctx.load.reconnect(&self.ctx.target, &self.ctx.timeline).await else {
                break;
            };
            connection = next;
        }
        self.count_outstanding();
        connection
    }

    /// Returns when everything is done. An error means that another connection is needed.
    async fn serve(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        loop {
            let now = self.ctx.timeline.now();
            if self.needs_master_check && now >= self.paused_until_us {
                self.check_master(&connection.address).await?;
            }
            self.fill(now, &mut connection.out)?;
            let Some(wake) = self.next_wake(now) else { return Ok(()) };
            let event = tokio::select! {
                biased;
                event = connection.next_event(self.ctx.timeline.instant(wake)) => event?,
                () = self.wakeup.notified() => ConnectionEvent::Timeout,
            };
            match event {
                ConnectionEvent::Written if connection.out.is_empty() => self.on_written(),
                ConnectionEvent::Read => self.handle_replies(connection)?,
                ConnectionEvent::Written | ConnectionEvent::Timeout => {}
            }
        }
    }

    /// Fails if the master has changed. A former leader keeps its connections open, and refuses sends.
    async fn check_master(&mut self, address: &str) -> anyhow::Result<()> {
        self.needs_master_check = false;
        let broker = &self.ctx.target.broker;
        let Some(queue) = broker.queues.first() else { return Ok(()) };
        let master = self.ctx.load.brokers.master(&broker.name, &self.ctx.load.topics[queue.topic]).await;
        anyhow::ensure!(master.is_ok_and(|master| master == address), "the master has changed");
        Ok(())
    }

    /// Writes every request that is due, as long as slots are free.
    fn fill(&mut self, now: u64, out: &mut BytesMut) -> anyhow::Result<()> {
        if now < self.paused_until_us {
            return Ok(());
        }
        // A retry keeps its slot and due time, so its latency includes the failed attempts.
        while let Some(number) = self.retry_queue.pop_front() {
            self.write(number, out)?;
        }
        let end = self.ctx.timeline.end();
        while let Some(number) = self.free.last().copied() {
            let Some(due) = self.schedule.take_due(now, end) else { break };
            self.free.pop();
            let (sequence, rotation) = (self.sequence, self.rotation);
            self.slots[number as usize] = Slot { is_used: true, due, sequence, rotation, ..Slot::default() };
            self.sequence = self.sequence.wrapping_add(self.ctx.load.shape.batch);
            self.rotation += 1;
            self.write(number, out)?;
        }
        Ok(())
    }

    fn write(&mut self, number: u32, out: &mut BytesMut) -> anyhow::Result<()> {
        let (load, queues) = (&self.ctx.load, &self.ctx.target.broker.queues);
        let slot = &mut self.slots[number as usize];
        slot.awaits_half = load.shape.is_half;
        let queue = queues[slot.rotation % queues.len()];
        let stamp =
            MessageStamp { run: load.run, producer: self.number, due: slot.due, sequence: slot.sequence };
        let template = &load.templates[queue.topic];
        match &load.credentials {
            None => template.write(number, queue.id, stamp, out),
            Some(credentials) => template.write_signed(number, queue.id, stamp, credentials, out)?,
        }
        if load.shape.is_one_way {
            self.unwritten.push(number);
        }
        Ok(())
    }

    /// The next deadline apart from I/O and the pacer; `None` when the producer is done.
    fn next_wake(&self, now: u64) -> Option<u64> {
        let end = self.ctx.timeline.end();
        let is_idle = self.free.len() == self.slots.len();
        if now >= end + DRAIN_TIMEOUT_US || (is_idle && self.schedule.is_over(now, end)) {
            return None;
        }
        Some(if now < self.paused_until_us { self.paused_until_us } else { end + DRAIN_TIMEOUT_US })
    }

    /// Completes the one-way requests, once all are written.
    fn on_written(&mut self) {
        if self.unwritten.is_empty() {
            return;
        }
        let now = self.ctx.timeline.now();
        let counters = self.ctx.counters.clone();
        let mut counters = counters.lock();
        for number in std::mem::take(&mut self.unwritten) {
            self.complete(number, now, &mut counters);
        }
        self.record_ack(now);
    }

    fn handle_replies(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        let now = self.ctx.timeline.now();
        let counters = self.ctx.counters.clone();
        let mut counters = counters.lock();
        let acknowledged_before = counters.acknowledged;
        loop {
            let is_half = |number: u32| self.slots.get(number as usize).is_some_and(|slot| slot.awaits_half);
            let Some(reply) = take_reply(&mut connection.input, is_half)? else { break };
            let slot = self.slots.get_mut(reply.number as usize).filter(|slot| slot.is_used);
            let slot = slot.context("a response matches no request")?;
            if let Some(half) = reply.half {
                slot.awaits_half = false;
                self.ctx.load.encode(half.commit_request(reply.number), &mut connection.out);
            } else if let Some(refusal) = reply.refusal {
                self.on_refused(reply.number, refusal, now, &mut counters);
            } else {
                self.complete(reply.number, now, &mut counters);
            }
        }
        // A refusal is no ack: a group without a leader can refuse at once, and its producers still wait.
        if counters.acknowledged > acknowledged_before {
            self.record_ack(now);
        }
        Ok(())
    }

    fn record_ack(&self, now: u64) {
        if now >= self.ctx.timeline.start() {
            self.ctx.target.ack_gaps.record_ack(now);
        }
    }

    fn complete(&mut self, number: u32, now: u64, counters: &mut Counters) {
        let count = u64::from(self.ctx.load.shape.batch);
        let due = self.slots[number as usize].due;
        counters.acknowledged += count;
        if self.ctx.timeline.is_measured(due) {
            counters.counts.sent += count;
            counters.send.saturating_record_n(now.saturating_sub(due), count);
        }
        self.release(number);
    }

    fn on_refused(&mut self, number: u32, response: RemotingCommand, now: u64, counters: &mut Counters) {
        counters.record_refusal(&response);
        let count = u64::from(self.ctx.load.shape.batch);
        let is_busy =
            matches!(response.response_code(), Some(ResponseCode::SystemBusy | ResponseCode::FlowControl));
        let error = ClientError::Refused { peer: String::new(), code: response.code, remark: None };
        let slot = &mut self.slots[number as usize];
        // A broker that an operator has closed to producers denies sends, which a client would retry elsewhere.
        let failure = if error.is_denial() { Failure::Unknown } else { Failure::of(&error) };
        let should_retry = match failure {
            Failure::NotDone => true,
            Failure::Unknown => slot.retries < RETRIES_MAX,
            Failure::Final => false,
        };
        if should_retry {
            slot.retries += u8::from(failure == Failure::Unknown);
            counters.counts.repeated += count;
            self.paused_until_us = now + REFUSAL_BACKOFF_US;
            // A busy broker is still the master; any other refusal may mean a failover.
            self.needs_master_check |= !is_busy;
            self.retry_queue.push_back(number);
        } else {
            if self.ctx.timeline.is_measured(slot.due) {
                counters.counts.refused += count;
            }
            self.release(number);
        }
    }

    fn release(&mut self, number: u32) {
        self.slots[number as usize].is_used = false;
        self.free.push(number);
    }

    /// Queues all in-flight requests for a retry on the next connection.
    fn on_connection_lost(&mut self) {
        self.unwritten.clear();
        let used = (0_u32..).zip(&self.slots).filter(|(_, slot)| slot.is_used);
        self.retry_queue = used.map(|(number, _)| number).collect();
        let mut counters = self.ctx.counters.lock();
        counters.counts.lost_connections += 1;
        counters.counts.repeated += self.retry_queue.len() as u64 * u64::from(self.ctx.load.shape.batch);
    }

    fn count_outstanding(&self) {
        let unacknowledged = self.slots.iter().filter(|slot| slot.is_used).map(|slot| slot.due);
        let batch = u64::from(self.ctx.load.shape.batch);
        self.ctx.counters.lock().count_outstanding(&self.ctx.timeline, unacknowledged, &self.schedule, batch);
    }
}
