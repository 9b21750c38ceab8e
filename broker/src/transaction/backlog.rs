//! The checks for one producer: those that wait, and those that it has not answered yet. Pure, time is an argument.
//!
//! Always true: a producer gets further checks only as fast as it answers, unless it has fallen silent. Only the answers to
//! earlier checks prolong the wait for an answer, so every wait ends.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use roaring::RoaringTreemap;

use super::rounds::Due;
use crate::client::Client;

/// The most unanswered checks. Java's producer queues 2,000 from all brokers together, and drops the rest without a word.
const UNANSWERED_MAX: usize = 256;
/// The most checks that a producer may still have after their time has run out.
const OVERDUE_MAX: usize = 2_000;
/// The longest wait for a gRPC client. Most send no answer if their checker does not know the outcome, and none drops a check.
const GRPC_PATIENCE: Duration = Duration::from_secs(1);
/// The bits of a waiting check that hold the half message's offset. The number of earlier checks is above them.
const HALF_BITS: u32 = 48;

/// The checks for one addressee.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The producer, if it is connected to the leader.
    pub(super) here: Option<Client>,
    /// Whether a gRPC client runs the checks.
    pub(super) is_grpc: bool,
    waiting: RoaringTreemap,
    /// Half messages with the times of their checks, the oldest first.
    unanswered: VecDeque<(u64, Instant)>,
    /// The number of checks that have timed out, less their late answers.
    overdue: usize,
    answered_at: Option<Instant>,
    /// Whether a check has timed out since the last answer.
    is_silent: bool,
}

impl Backlog {
    pub(super) fn add(&mut self, due: Due) {
        self.waiting.insert(key(due));
    }

    pub(super) fn remove(&mut self, due: Due) {
        self.waiting.remove(key(due));
    }

    /// Takes a check if the producer has room for it: one of those with the fewest earlier checks.
    pub(super) fn take_next(&mut self) -> Option<Due> {
        let key = self.waiting.min().filter(|_| self.unanswered.len() < UNANSWERED_MAX)?;
        self.waiting.remove(key);
        Some(Due { half: key % (1 << HALF_BITS), asked: (key >> HALF_BITS) as u32 })
    }

    pub(super) fn note_sent(&mut self, half: u64, now: Instant) {
        self.unanswered.push_back((half, now));
    }

    /// Counts an answer for which no check waits, and returns whether it may belong to one that has timed out.
    pub(super) fn take_overdue(&mut self) -> bool {
        let had_any = self.overdue > 0;
        self.overdue -= usize::from(had_any);
        had_any
    }

    /// Takes the producer's answer to a check that it got on this connection or on another one. `sent_at` is the time of that check,
    /// unless it has timed out. Producers answer in order, so the earlier checks have been run or dropped too.
    pub(super) fn note_answer(&mut self, half: u64, sent_at: Option<Instant>, now: Instant) {
        let done = match self.unanswered.iter().position(|(asked, _)| *asked == half) {
            Some(position) => position + 1,
            None => self.unanswered.partition_point(|(_, at)| Some(*at) < sent_at),
        };
        self.unanswered.drain(..done);
        self.answered_at = Some(now);
        self.is_silent = false;
    }

    /// Stops waiting for the checks that the producer has had for a whole interval without answering any.
    pub(super) fn expire(&mut self, now: Instant, interval: Duration) {
        let patience = if self.is_grpc { interval.min(GRPC_PATIENCE) } else { interval };
        while let Some(&(_, sent_at)) = self.unanswered.front()
            && sent_at.max(self.answered_at.unwrap_or(sent_at)) + patience <= now
        {
            self.unanswered.pop_front();
            self.overdue = OVERDUE_MAX.min(self.overdue + 1);
            self.is_silent = true;
        }
    }

    /// The time of the check about this half message, while that waits for its answer.
    pub(super) fn sent_at(&self, half: u64) -> Option<Instant> {
        self.unanswered.iter().find(|(asked, _)| *asked == half).map(|(_, at)| *at)
    }

    /// Whether checks wait for a producer that has fallen silent.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_silent && !self.waiting.is_empty()
    }

    /// Whether checks wait until the producer has room for them.
    pub(super) fn waits_for_room(&self) -> bool {
        !self.waiting.is_empty() && (self.here.is_some() || !self.unanswered.is_empty())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.unanswered.is_empty()
    }
}

fn key(Due { half, asked }: Due) -> u64 {
    u64::from(asked) << HALF_BITS | half
}
