//! One connection that sends. All kinds of load are steps of the same loop: a request takes a free slot, and the slot is free again when the
//! message is done. That is when the kernel has its bytes (one-way), when it is acknowledged, or when its commit is (transactions).

use std::collections::VecDeque;
use std::sync::Arc;

use anyhow::Context;
use bytes::BytesMut;
use client::{ClientError, Failure};
use protocol::{RemotingCommand, ResponseCode};
use tokio::sync::Notify;

use super::bells::Bells;
use super::connection::{Connection, Event};
use super::load::{Seat, WAIT_MAX_US};
use super::schedule::Schedule;
use super::stamp::Stamp;
use super::tally::Tally;
use crate::frames::take_reply;

/// How long a producer sends nothing after a refusal.
const PAUSE_US: u64 = 10_000;
/// How often a message is sent again whose refusal does not say whether it was stored. Source: RocketMQ `retryTimesWhenSendFailed`.
const REPEATS_MAX: u8 = 2;

/// One request under way.
#[derive(Debug, Clone, Copy, Default)]
struct Slot {
    is_used: bool,
    /// When its messages were due.
    due: u64,
    /// The sequence of its first message.
    sequence: u32,
    /// Decides on its queue.
    turn: usize,
    /// Whether the next answer is to a half message.
    awaits_half: bool,
    /// How often it was sent again after a refusal that leaves open whether it was stored.
    repeats: u8,
}

/// A producer.
#[derive(Debug)]
pub(crate) struct Producer {
    seat: Seat,
    number: u16,
    schedule: Schedule,
    /// Rings when a request is due.
    bell: Arc<Notify>,
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Slots whose request is to be sent again.
    again: VecDeque<u32>,
    /// One-way requests that the kernel does not have yet.
    unwritten: Vec<u32>,
    /// Nothing is sent before.
    paused_until: u64,
    /// Whether another broker may lead by now.
    is_doubtful: bool,
    sequence: u32,
    turn: usize,
}

impl Producer {
    /// A producer with this place in the run. It begins at the queue of its `turn`, so that several spread over all queues.
    pub(crate) fn new(
        seat: Seat,
        number: u16,
        turn: usize,
        in_flight: u32,
        schedule: Schedule,
        bells: &mut Bells,
    ) -> Self {
        Self {
            seat,
            number,
            bell: bells.add(&schedule),
            schedule,
            slots: vec![Slot::default(); in_flight as usize],
            free: (0..in_flight).rev().collect(),
            again: VecDeque::new(),
            unwritten: Vec::new(),
            paused_until: 0,
            is_doubtful: false,
            sequence: 0,
            turn,
        }
    }

    /// Sends until the end, and waits for the last answers. Returns the connection, which has to stay open until all producers are done:
    /// closing thousands of them would delay the last messages of the others.
    pub(crate) async fn run(mut self, mut connection: Connection) -> Connection {
        while self.serve(&mut connection).await.is_err() {
            self.connection_lost();
            let Some(next) = self.seat.load.reconnect(&self.seat.target, &self.seat.timeline).await else {
                break;
            };
            connection = next;
        }
        self.count_what_is_left();
        connection
    }

    /// Returns when everything is done. An error means that another connection is needed.
    async fn serve(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        loop {
            let now = self.seat.timeline.now();
            if self.is_doubtful && now >= self.paused_until {
                self.check_master(&connection.address).await?;
            }
            self.fill(now, &mut connection.out)?;
            let Some(wake) = self.next_wake(now) else { return Ok(()) };
            let event = tokio::select! {
                biased;
                event = connection.next(self.seat.timeline.instant(wake)) => event?,
                () = self.bell.notified() => Event::Alarm,
            };
            match event {
                Event::Written if connection.out.is_empty() => self.written(),
                Event::Read => self.take_replies(connection)?,
                Event::Written | Event::Alarm => {}
            }
        }
    }

    /// A broker that does not lead any more keeps its connections, and refuses.
    async fn check_master(&mut self, address: &str) -> anyhow::Result<()> {
        self.is_doubtful = false;
        let broker = &self.seat.target.broker;
        let Some(queue) = broker.queues.first() else { return Ok(()) };
        let master = self.seat.load.brokers.master(&broker.name, &self.seat.load.topics[queue.topic]).await;
        anyhow::ensure!(master.is_ok_and(|master| master == address), "another broker leads");
        Ok(())
    }

    /// Writes every request that is due, as long as slots are free.
    fn fill(&mut self, now: u64, out: &mut BytesMut) -> anyhow::Result<()> {
        if now < self.paused_until {
            return Ok(());
        }
        while let Some(number) = self.again.pop_front() {
            self.write(number, out)?;
        }
        let end = self.seat.timeline.end();
        while let Some(number) = self.free.last().copied() {
            let Some(due) = self.schedule.take(now, end) else { break };
            self.free.pop();
            let (sequence, turn) = (self.sequence, self.turn);
            self.slots[number as usize] = Slot { is_used: true, due, sequence, turn, ..Slot::default() };
            self.sequence = self.sequence.wrapping_add(self.seat.load.shape.batch);
            self.turn += 1;
            self.write(number, out)?;
        }
        Ok(())
    }

    fn write(&mut self, number: u32, out: &mut BytesMut) -> anyhow::Result<()> {
        let (load, queues) = (&self.seat.load, &self.seat.target.broker.queues);
        let slot = &mut self.slots[number as usize];
        slot.awaits_half = load.shape.is_half;
        let queue = queues[slot.turn % queues.len()];
        let stamp = Stamp { run: load.run, producer: self.number, due: slot.due, sequence: slot.sequence };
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

    /// When there is something to do even if nothing comes and no request becomes due; `None` when all is done.
    fn next_wake(&self, now: u64) -> Option<u64> {
        let end = self.seat.timeline.end();
        let is_idle = self.free.len() == self.slots.len();
        if now >= end + WAIT_MAX_US || (is_idle && self.schedule.is_over(now, end)) {
            return None;
        }
        Some(if now < self.paused_until { self.paused_until } else { end + WAIT_MAX_US })
    }

    /// The kernel has all one-way requests.
    fn written(&mut self) {
        if self.unwritten.is_empty() {
            return;
        }
        let now = self.seat.timeline.now();
        let tally = self.seat.tally.clone();
        let mut tally = tally.lock();
        for number in std::mem::take(&mut self.unwritten) {
            self.done(number, now, &mut tally);
        }
        self.beat(now);
    }

    fn take_replies(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        let now = self.seat.timeline.now();
        let tally = self.seat.tally.clone();
        let mut tally = tally.lock();
        loop {
            let is_half = |number: u32| self.slots.get(number as usize).is_some_and(|slot| slot.awaits_half);
            let Some(reply) = take_reply(&mut connection.input, is_half)? else { break };
            let slot = self.slots.get_mut(reply.number as usize).filter(|slot| slot.is_used);
            let slot = slot.context("a reply to a request that was not sent")?;
            if let Some(half) = reply.half {
                slot.awaits_half = false;
                self.seat.load.encode(half.commit_request(reply.number), &mut connection.out);
            } else if let Some(refusal) = reply.refusal {
                self.refused(reply.number, refusal, now, &mut tally);
            } else {
                self.done(reply.number, now, &mut tally);
            }
        }
        self.beat(now);
        Ok(())
    }

    fn beat(&self, now: u64) {
        if now >= self.seat.timeline.start() {
            self.seat.target.pulse.beat(now);
        }
    }

    fn done(&mut self, number: u32, now: u64, tally: &mut Tally) {
        let count = u64::from(self.seat.load.shape.batch);
        let due = self.slots[number as usize].due;
        tally.acknowledged += count;
        if self.seat.timeline.is_measured(due) {
            tally.counts.sent += count;
            tally.send.saturating_record_n(now.saturating_sub(due), count);
        }
        self.release(number);
    }

    fn refused(&mut self, number: u32, answer: RemotingCommand, now: u64, tally: &mut Tally) {
        tally.note_refusal(&answer);
        let count = u64::from(self.seat.load.shape.batch);
        let is_busy =
            matches!(answer.response_code(), Some(ResponseCode::SystemBusy | ResponseCode::FlowControl));
        let error = ClientError::Refused { peer: String::new(), code: answer.code, remark: None };
        let slot = &mut self.slots[number as usize];
        // A broker name that is drained denies sends, and the repeat goes to another one.
        let failure = if error.is_denial() { Failure::Unknown } else { Failure::of(&error) };
        let is_repeated = match failure {
            Failure::NotDone => true,
            Failure::Unknown => slot.repeats < REPEATS_MAX,
            Failure::Final => false,
        };
        if is_repeated {
            slot.repeats += u8::from(failure == Failure::Unknown);
            tally.counts.repeated += count;
            self.paused_until = now + PAUSE_US;
            self.is_doubtful |= !is_busy;
            self.again.push_back(number);
        } else {
            if self.seat.timeline.is_measured(slot.due) {
                tally.counts.refused += count;
            }
            self.release(number);
        }
    }

    fn release(&mut self, number: u32) {
        self.slots[number as usize].is_used = false;
        self.free.push(number);
    }

    /// Everything under way is sent again over the next connection.
    fn connection_lost(&mut self) {
        self.unwritten.clear();
        let used = (0_u32..).zip(&self.slots).filter(|(_, slot)| slot.is_used);
        self.again = used.map(|(number, _)| number).collect();
        let mut tally = self.seat.tally.lock();
        tally.counts.lost_connections += 1;
        tally.counts.repeated += self.again.len() as u64 * u64::from(self.seat.load.shape.batch);
    }

    fn count_what_is_left(&self) {
        let unanswered = self.slots.iter().filter(|slot| slot.is_used).map(|slot| slot.due);
        let batch = u64::from(self.seat.load.shape.batch);
        self.seat.tally.lock().count_left(&self.seat.timeline, unanswered, &self.schedule, batch);
    }
}
