//! Puts whose outcome is not known yet, and their answer when that takes too long.
//!
//! A leader that is cut off from its group keeps what it has appended, and learns the outcome only when it is back. Always true:
//! each put is answered once, with its outcome, or with `LogError::Unknown` when that takes too long. Who wants the late outcome
//! gets it then, or `LogError::Unknown` when this replica no longer leads.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use store::PutResult;

use crate::{LogError, OnAppended, UnknownCause};

/// How long a put waits for its majority. Source: DLedger's `maxWaitAckMs`, 2,500; clients give up after 3 s.
const ANSWERED_WITHIN: Duration = Duration::from_millis(2_500);

/// The waiting puts, oldest first.
#[derive(Default)]
pub(in crate::raft) struct InFlight {
    waiting: Mutex<Waiting>,
}

/// Numbers rise by one and puts end nearly in order, so a put's place follows from its number.
#[derive(Default)]
struct Waiting {
    /// The number of the first place.
    first: u64,
    /// An empty place belongs to a put that ended before an older one. The first place is never empty.
    puts: VecDeque<Option<(Instant, OnAppended)>>,
    /// Puts that took too long, until their outcome is known.
    overdue: HashMap<u64, Overdue>,
}

/// A put whose client was answered without its outcome.
enum Overdue {
    /// The client is being answered.
    Answering,
    /// The outcome came meanwhile.
    Ended(Result<PutResult, LogError>),
    /// The receiver of the late outcome.
    Waits(OnAppended),
}

impl Waiting {
    fn add(&mut self, deadline: Instant, done: OnAppended) -> u64 {
        self.puts.push_back(Some((deadline, done)));
        self.first + self.puts.len() as u64 - 1
    }

    fn remove(&mut self, number: u64) -> Option<OnAppended> {
        let place = usize::try_from(number.checked_sub(self.first)?).ok()?;
        let (_, done) = self.puts.get_mut(place)?.take()?;
        while let Some(None) = self.puts.front() {
            self.puts.pop_front();
            self.first += 1;
        }
        Some(done)
    }

    /// Takes the oldest put if its deadline has passed.
    fn remove_expired(&mut self, now: Instant) -> Option<(u64, OnAppended)> {
        let is_expired = matches!(self.puts.front(), Some(Some((deadline, _))) if *deadline <= now);
        let number = self.first;
        let done = if is_expired { self.remove(number) } else { None }?;
        self.overdue.insert(number, Overdue::Answering);
        Some((number, done))
    }

    /// The receiver of a put's outcome, unless it is overdue and gets the outcome later.
    fn end(&mut self, number: u64, outcome: &Result<PutResult, LogError>) -> Option<OnAppended> {
        if let Some(done) = self.remove(number) {
            return Some(done);
        }
        match self.overdue.remove(&number)? {
            Overdue::Waits(late) => Some(late),
            Overdue::Answering | Overdue::Ended(_) => {
                self.overdue.insert(number, Overdue::Ended(outcome.clone()));
                None
            }
        }
    }
}

impl std::fmt::Debug for InFlight {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InFlight").field("puts", &self.waiting.lock().puts.len()).finish()
    }
}

impl InFlight {
    /// Adds a put; `end` takes the returned number.
    pub(in crate::raft) fn begin(&self, done: OnAppended, now: Instant) -> u64 {
        self.waiting.lock().add(now + ANSWERED_WITHIN, done)
    }

    /// Passes on the outcome of a put.
    pub(in crate::raft) fn end(&self, number: u64, outcome: Result<PutResult, LogError>) {
        let receiver = self.waiting.lock().end(number, &outcome);
        if let Some(receiver) = receiver {
            receiver.appended(outcome);
        }
    }

    /// Whether no put waits.
    pub(in crate::raft) fn is_empty(&self) -> bool {
        self.waiting.lock().puts.is_empty()
    }

    /// Answers all puts: their outcome is unknown, and stays so.
    pub(in crate::raft) fn give_up(&self, now: Instant) {
        self.expire(now + ANSWERED_WITHIN, UnknownCause::LeadershipLost);
        let overdue: Vec<u64> = self.waiting.lock().overdue.keys().copied().collect();
        overdue
            .into_iter()
            .for_each(|number| self.end(number, Err(LogError::Unknown(UnknownCause::LeadershipLost))));
    }

    /// Answers the puts whose deadline has passed.
    pub(in crate::raft) fn expire(&self, now: Instant, cause: UnknownCause) {
        let mut expired = Vec::new();
        {
            let mut waiting = self.waiting.lock();
            while let Some(put) = waiting.remove_expired(now) {
                expired.push(put);
            }
        }
        for (number, done) in expired {
            let late = done.overdue(cause);
            let mut waiting = self.waiting.lock();
            let ended = match (waiting.overdue.remove(&number), late) {
                (Some(Overdue::Ended(outcome)), Some(late)) => Some((outcome, late)),
                (_, Some(late)) => {
                    waiting.overdue.insert(number, Overdue::Waits(late));
                    None
                }
                (_, None) => None,
            };
            drop(waiting);
            if let Some((outcome, late)) = ended {
                late.appended(outcome);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::{on_appended, on_appended_or_late};

    #[test]
    fn each_put_is_answered_once_and_in_time() {
        let in_flight = InFlight::default();
        let (sender, receiver) = mpsc::channel();
        let now = Instant::now();
        let wait = |name: &'static str| {
            let sender = sender.clone();
            let done = on_appended(move |outcome| {
                let _ = sender.send((name, outcome.is_err()));
            });
            in_flight.begin(done, now)
        };
        let (late, quick) = (wait("late"), wait("quick"));
        in_flight.end(quick, Err(LogError::Busy));
        assert_eq!(receiver.try_recv(), Ok(("quick", true)));
        in_flight.expire(now + ANSWERED_WITHIN - Duration::from_millis(1), UnknownCause::CommitTimeout);
        assert!(receiver.try_recv().is_err());
        in_flight.expire(now + ANSWERED_WITHIN, UnknownCause::CommitTimeout);
        assert_eq!(receiver.try_recv(), Ok(("late", true)));
        in_flight.end(late, Err(LogError::Unknown(UnknownCause::LeadershipLost)));
        assert!(receiver.try_recv().is_err(), "answered once");
    }

    #[test]
    fn who_wants_a_late_outcome_gets_it_once() {
        let in_flight = InFlight::default();
        let (sender, receiver) = mpsc::channel();
        let now = Instant::now();
        let put = |name: &'static str| {
            let sender = sender.clone();
            let done = on_appended_or_late(move |outcome| {
                let answered = sender.clone();
                let _ = answered.send((name, outcome.is_ok()));
                Some(on_appended(move |outcome| {
                    let _ = sender.send((name, outcome.is_ok()));
                }))
            });
            in_flight.begin(done, now)
        };
        let stored = PutResult {
            status: store::PutStatus::Ok,
            physical_offsets: [7].into(),
            queue_offset: 0,
            store_timestamp: 0,
        };
        let (late, _lost) = (put("late"), put("lost"));
        in_flight.expire(now + ANSWERED_WITHIN, UnknownCause::CommitTimeout);
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [("late", false), ("lost", false)]);
        in_flight.end(late, Ok(stored.clone()));
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [("late", true)]);
        in_flight.end(late, Ok(stored));
        in_flight.give_up(now);
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [("lost", false)]);
        assert!(in_flight.waiting.lock().overdue.is_empty());
    }

    #[test]
    fn puts_that_end_out_of_order_leave_no_place_behind() {
        let in_flight = InFlight::default();
        let now = Instant::now();
        let (sender, receiver) = mpsc::channel();
        let numbers: Vec<u64> = (0..5_u64)
            .map(|put| {
                let sender = sender.clone();
                in_flight.begin(on_appended(move |_| sender.send(put).expect("the test listens")), now)
            })
            .collect();
        for put in [3, 1, 4] {
            in_flight.end(numbers[put], Err(LogError::Stopping));
        }
        in_flight.end(numbers[3], Err(LogError::Stopping));
        assert_eq!(in_flight.waiting.lock().puts.len(), 5);
        in_flight.end(numbers[0], Err(LogError::Stopping));
        assert_eq!(in_flight.waiting.lock().puts.len(), 3);
        in_flight.expire(now + ANSWERED_WITHIN, UnknownCause::CommitTimeout);
        assert_eq!(in_flight.waiting.lock().puts.len(), 0);
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [3, 1, 4, 0, 2]);
        assert_eq!(in_flight.begin(on_appended(|_| ()), now), 5, "numbers are not given twice");
    }
}
