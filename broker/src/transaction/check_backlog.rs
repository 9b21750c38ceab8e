//! The checks for one producer: those that wait, and those that it has not answered yet. Pure, time is an argument.
//!
//! Always true: a producer gets further checks only as fast as it answers, unless it has fallen silent. Only the answers to
//! earlier checks prolong the wait for an answer, so every wait ends.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use roaring::RoaringTreemap;

use super::check_schedule::DueCheck;
use crate::clients::Client;

/// The most unanswered checks. Java's producer queues 2,000 from all brokers together, and drops the rest without a word.
const IN_FLIGHT_MAX: usize = 256;
/// The most checks that a producer may still have after their time has run out.
const OVERDUE_MAX: usize = 2_000;
/// The longest wait for a gRPC client. Most send no answer if their checker does not know the outcome, and none drops a check.
const GRPC_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The bits of a waiting check that hold the half message's offset. The number of earlier checks is above them.
const HALF_BITS: u32 = 48;

/// The checks for one addressee.
#[derive(Debug, Default)]
pub(super) struct CheckBacklog {
    /// The producer, if it is connected to the leader.
    pub(super) local_client: Option<Client>,
    /// Whether a gRPC client runs the checks.
    pub(super) is_grpc: bool,
    queued: RoaringTreemap,
    /// Half messages with the times of their checks, the oldest first.
    in_flight: VecDeque<(u64, Instant)>,
    /// The number of checks that have timed out, less their late answers.
    overdue: usize,
    last_response_at: Option<Instant>,
    /// Whether a check has timed out since the last answer.
    is_unresponsive: bool,
}

impl CheckBacklog {
    pub(super) fn add(&mut self, due: DueCheck) {
        self.queued.insert(key(due));
    }

    pub(super) fn remove(&mut self, due: DueCheck) {
        self.queued.remove(key(due));
    }

    /// Takes a check if the producer has room for it: one of those with the fewest earlier checks.
    pub(super) fn take_next(&mut self) -> Option<DueCheck> {
        let key = self.queued.min().filter(|_| self.in_flight.len() < IN_FLIGHT_MAX)?;
        self.queued.remove(key);
        Some(DueCheck { half: key % (1 << HALF_BITS), check_count: (key >> HALF_BITS) as u32 })
    }

    pub(super) fn record_sent(&mut self, half: u64, now: Instant) {
        self.in_flight.push_back((half, now));
    }

    /// Counts an answer for which no check waits, and returns whether it may belong to one that has timed out.
    pub(super) fn take_overdue(&mut self) -> bool {
        let had_any = self.overdue > 0;
        self.overdue -= usize::from(had_any);
        had_any
    }

    /// Takes the producer's answer to a check that it got on this connection or on another one. `sent_at` is the time of that check,
    /// unless it has timed out. Producers answer in order, so the earlier checks have been run or dropped too.
    pub(super) fn record_response(&mut self, half: u64, sent_at: Option<Instant>, now: Instant) {
        let done = match self.in_flight.iter().position(|(checked, _)| *checked == half) {
            Some(position) => position + 1,
            None => self.in_flight.partition_point(|(_, at)| Some(*at) < sent_at),
        };
        self.in_flight.drain(..done);
        self.last_response_at = Some(now);
        self.is_unresponsive = false;
    }

    /// Stops waiting for the checks that the producer has had for a whole interval without answering any.
    pub(super) fn expire(&mut self, now: Instant, interval: Duration) {
        let timeout = if self.is_grpc { interval.min(GRPC_RESPONSE_TIMEOUT) } else { interval };
        while let Some(&(_, sent_at)) = self.in_flight.front()
            && sent_at.max(self.last_response_at.unwrap_or(sent_at)) + timeout <= now
        {
            self.in_flight.pop_front();
            self.overdue = OVERDUE_MAX.min(self.overdue + 1);
            self.is_unresponsive = true;
        }
    }

    /// The time of the check about this half message, while that waits for its answer.
    pub(super) fn sent_at(&self, half: u64) -> Option<Instant> {
        self.in_flight.iter().find(|(checked, _)| *checked == half).map(|(_, at)| *at)
    }

    /// Whether checks wait for a producer that has fallen silent.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_unresponsive && !self.queued.is_empty()
    }

    /// Whether checks wait until the producer has room for them.
    pub(super) fn is_backpressured(&self) -> bool {
        !self.queued.is_empty() && (self.local_client.is_some() || !self.in_flight.is_empty())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.in_flight.is_empty()
    }
}

fn key(DueCheck { half, check_count }: DueCheck) -> u64 {
    u64::from(check_count) << HALF_BITS | half
}
