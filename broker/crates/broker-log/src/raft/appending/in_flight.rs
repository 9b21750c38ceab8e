//! Tracks in-flight puts (message appends), and times them out.
//!
//! A partitioned leader learns the outcome of its appends only when it reconnects. Invariant: each put gets exactly one
//! response: its outcome, or `LogError::Unknown` on a timeout. The timeout may register a second callback, which gets the
//! real outcome, or `LogError::Unknown` once this replica no longer leads.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use store::PutResult;

use crate::{LogError, OnAppended, UnknownCause};

/// How long a put waits for a quorum. Source: DLedger's `maxWaitAckMs`, 2,500; clients time out after 3 s.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(2_500);

#[derive(Default)]
pub(in crate::raft) struct InFlightPuts {
    queue: Mutex<PutQueue>,
}

/// Ids are consecutive and puts complete nearly in order, so a put's id gives its slot.
#[derive(Default)]
struct PutQueue {
    /// The id of the first slot.
    first_id: u64,
    /// `None` for a put that completed before an older one. The first slot is never `None`.
    puts: VecDeque<Option<(Instant, OnAppended)>>,
    /// Puts that took too long, until their outcome is known.
    overdue: HashMap<u64, OverduePut>,
}

enum OverduePut {
    /// `on_timeout` is running.
    Responding,
    /// The outcome arrived while `on_timeout` was running.
    Completed(Result<PutResult, LogError>),
    /// The receiver of the late outcome.
    AwaitingOutcome(OnAppended),
}

impl PutQueue {
    fn add(&mut self, deadline: Instant, done: OnAppended) -> u64 {
        self.puts.push_back(Some((deadline, done)));
        self.first_id + self.puts.len() as u64 - 1
    }

    fn remove(&mut self, id: u64) -> Option<OnAppended> {
        let slot = usize::try_from(id.checked_sub(self.first_id)?).ok()?;
        let (_, done) = self.puts.get_mut(slot)?.take()?;
        while let Some(None) = self.puts.front() {
            self.puts.pop_front();
            self.first_id += 1;
        }
        Some(done)
    }

    fn remove_expired(&mut self, now: Instant) -> Option<(u64, OnAppended)> {
        debug_assert!(
            !matches!(self.puts.front(), Some(None)),
            "the first slot holds the oldest waiting put"
        );
        let is_expired = matches!(self.puts.front(), Some(Some((deadline, _))) if *deadline <= now);
        let id = self.first_id;
        let done = if is_expired { self.remove(id) } else { None }?;
        self.overdue.insert(id, OverduePut::Responding);
        Some((id, done))
    }

    /// Takes the callback of a put. If `on_timeout` is still running, stores the outcome instead.
    fn complete(&mut self, id: u64, outcome: &Result<PutResult, LogError>) -> Option<OnAppended> {
        if let Some(done) = self.remove(id) {
            return Some(done);
        }
        match self.overdue.remove(&id)? {
            OverduePut::AwaitingOutcome(late) => Some(late),
            OverduePut::Responding | OverduePut::Completed(_) => {
                self.overdue.insert(id, OverduePut::Completed(outcome.clone()));
                None
            }
        }
    }
}

impl std::fmt::Debug for InFlightPuts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InFlightPuts").field("puts", &self.queue.lock().puts.len()).finish()
    }
}

impl InFlightPuts {
    /// Adds a put, and returns its id for `complete`.
    pub(in crate::raft) fn register(&self, done: OnAppended, now: Instant) -> u64 {
        self.queue.lock().add(now + COMMIT_TIMEOUT, done)
    }

    pub(in crate::raft) fn complete(&self, id: u64, outcome: Result<PutResult, LogError>) {
        let receiver = self.queue.lock().complete(id, &outcome);
        if let Some(receiver) = receiver {
            receiver.complete(outcome);
        }
    }

    pub(in crate::raft) fn is_empty(&self) -> bool {
        self.queue.lock().puts.is_empty()
    }

    /// Fails all puts with an unknown outcome, including overdue ones.
    pub(in crate::raft) fn fail_all(&self, now: Instant) {
        self.expire(now + COMMIT_TIMEOUT, UnknownCause::LeadershipLost);
        let overdue: Vec<u64> = self.queue.lock().overdue.keys().copied().collect();
        overdue
            .into_iter()
            .for_each(|id| self.complete(id, Err(LogError::Unknown(UnknownCause::LeadershipLost))));
    }

    pub(in crate::raft) fn expire(&self, now: Instant, cause: UnknownCause) {
        let mut expired = Vec::new();
        {
            let mut queue = self.queue.lock();
            while let Some(put) = queue.remove_expired(now) {
                expired.push(put);
            }
        }
        for (id, done) in expired {
            let late = done.on_timeout(cause);
            let mut queue = self.queue.lock();
            debug_assert!(
                matches!(queue.overdue.get(&id), Some(OverduePut::Responding | OverduePut::Completed(_))),
                "a put stays overdue while its timeout callback runs"
            );
            let completed = match (queue.overdue.remove(&id), late) {
                (Some(OverduePut::Completed(outcome)), Some(late)) => Some((outcome, late)),
                (_, Some(late)) => {
                    queue.overdue.insert(id, OverduePut::AwaitingOutcome(late));
                    None
                }
                (_, None) => None,
            };
            drop(queue);
            if let Some((outcome, late)) = completed {
                late.complete(outcome);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::{on_appended, on_appended_with_late_outcome};

    #[test]
    fn each_put_gets_one_response_in_time() {
        let in_flight = InFlightPuts::default();
        let (sender, receiver) = mpsc::channel();
        let now = Instant::now();
        let wait = |name: &'static str| {
            let sender = sender.clone();
            let done = on_appended(move |outcome| {
                let _ = sender.send((name, outcome.is_err()));
            });
            in_flight.register(done, now)
        };
        let (late, quick) = (wait("late"), wait("quick"));
        in_flight.complete(quick, Err(LogError::Busy));
        assert_eq!(receiver.try_recv(), Ok(("quick", true)));
        in_flight.expire(now + COMMIT_TIMEOUT - Duration::from_millis(1), UnknownCause::CommitTimeout);
        assert!(receiver.try_recv().is_err());
        in_flight.expire(now + COMMIT_TIMEOUT, UnknownCause::CommitTimeout);
        assert_eq!(receiver.try_recv(), Ok(("late", true)));
        in_flight.complete(late, Err(LogError::Unknown(UnknownCause::LeadershipLost)));
        assert!(receiver.try_recv().is_err(), "answered once");
    }

    #[test]
    fn a_late_outcome_is_delivered_once() {
        let in_flight = InFlightPuts::default();
        let (sender, receiver) = mpsc::channel();
        let now = Instant::now();
        let put = |name: &'static str| {
            let sender = sender.clone();
            let done = on_appended_with_late_outcome(move |outcome| {
                let timeout_sender = sender.clone();
                let _ = timeout_sender.send((name, outcome.is_ok()));
                Some(on_appended(move |outcome| {
                    let _ = sender.send((name, outcome.is_ok()));
                }))
            });
            in_flight.register(done, now)
        };
        let stored = PutResult {
            status: store::PutStatus::Ok,
            physical_offsets: [7].into(),
            queue_offset: 0,
            store_timestamp: 0,
        };
        let (late, _lost) = (put("late"), put("lost"));
        in_flight.expire(now + COMMIT_TIMEOUT, UnknownCause::CommitTimeout);
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [("late", false), ("lost", false)]);
        in_flight.complete(late, Ok(stored.clone()));
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [("late", true)]);
        in_flight.complete(late, Ok(stored));
        in_flight.fail_all(now);
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [("lost", false)]);
        assert!(in_flight.queue.lock().overdue.is_empty());
    }

    #[test]
    fn puts_that_complete_out_of_order_leak_no_slot() {
        let in_flight = InFlightPuts::default();
        let now = Instant::now();
        let (sender, receiver) = mpsc::channel();
        let ids: Vec<u64> = (0..5_u64)
            .map(|put| {
                let sender = sender.clone();
                in_flight.register(on_appended(move |_| sender.send(put).expect("the test listens")), now)
            })
            .collect();
        for put in [3, 1, 4] {
            in_flight.complete(ids[put], Err(LogError::Stopping));
        }
        in_flight.complete(ids[3], Err(LogError::Stopping));
        assert_eq!(in_flight.queue.lock().puts.len(), 5);
        in_flight.complete(ids[0], Err(LogError::Stopping));
        assert_eq!(in_flight.queue.lock().puts.len(), 3);
        in_flight.expire(now + COMMIT_TIMEOUT, UnknownCause::CommitTimeout);
        assert_eq!(in_flight.queue.lock().puts.len(), 0);
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [3, 1, 4, 0, 2]);
        assert_eq!(in_flight.register(on_appended(|_| ()), now), 5, "numbers are not given twice");
    }
}
