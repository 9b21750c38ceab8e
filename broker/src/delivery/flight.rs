//! Messages that were appended together, and their outcome.

use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Wake;

use crate::error::BrokerError;
use crate::log::{LogError, OnAppended, on_appended, on_appended_or_late};

/// Messages that are being appended.
#[derive(Debug)]
pub(crate) struct Flight(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// The number of messages without an outcome, plus one until all are appended.
    left: usize,
    landed: Landed,
}

/// The outcome of all messages.
#[derive(Debug, Clone, Default)]
pub(crate) struct Landed {
    /// The numbers of the messages that were not stored, as far as it is known.
    pub(crate) failed: Vec<usize>,
    /// The last error.
    pub(crate) error: Option<LogError>,
    /// The highest queue offset after a stored message.
    pub(crate) end: u64,
}

/// Whether the messages behind one that was refused are still appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterFailure {
    Continue,
    /// They count as failed too, so that none overtakes the refused one.
    Stop,
}

impl Flight {
    /// Calls `append` for each of these messages, and `wake` when the outcome is known. A message that can never be
    /// stored is left out: everything after it would wait for it forever. `physical_offset` says in the broker's log which one it is.
    pub(crate) fn begin(
        numbers: impl ExactSizeIterator<Item = usize>,
        after_failure: AfterFailure,
        wake: &Wake,
        physical_offset: impl Fn(usize) -> u64,
        append: impl Fn(usize, OnAppended) -> Result<(), BrokerError>,
    ) -> Self {
        let state = State { left: numbers.len() + 1, landed: Landed::default() };
        let state = Arc::new(Mutex::new(state));
        for number in numbers {
            let failure = state.lock().landed.error.clone();
            if let (Some(error), AfterFailure::Stop) = (failure, after_failure) {
                end_one(&state, Err((number, error)), wake);
                continue;
            }
            let (shared, place) = ((Arc::clone(&state), wake.clone()), physical_offset(number));
            let done = on_appended(move |outcome| {
                let outcome = match outcome {
                    Ok(put) => Ok(put.queue_offset + 1),
                    Err(error) if error.is_final() => {
                        leave_out(place, &error);
                        Ok(0)
                    }
                    Err(error) => Err((number, error)),
                };
                end_one(&shared.0, outcome, &shared.1);
            });
            // An entry that is slow to commit is still in the log, so each retry would deliver its message once more.
            let done = on_appended_or_late(move |outcome| {
                if matches!(outcome, Err(LogError::Unknown(_))) {
                    return Some(done);
                }
                done.appended(outcome);
                None
            });
            if let Err(error) = append(number, done) {
                leave_out(place, &error);
                end_one(&state, Ok(0), wake);
            }
        }
        end_one(&state, Ok(0), wake);
        Self(state)
    }

    /// The outcome, once it is known for all messages.
    pub(crate) fn landed(&self) -> Option<Landed> {
        let state = self.0.lock();
        (state.left == 0).then(|| state.landed.clone())
    }
}

fn end_one(state: &Mutex<State>, outcome: Result<u64, (usize, LogError)>, wake: &Wake) {
    let mut state = state.lock();
    state.left -= 1;
    match outcome {
        Ok(end) => state.landed.end = state.landed.end.max(end),
        Err((number, error)) => {
            state.landed.failed.push(number);
            state.landed.error = Some(error);
        }
    }
    if state.left == 0 {
        wake.wake();
    }
}

fn leave_out(physical_offset: u64, error: &dyn std::fmt::Display) {
    tracing::error!(physical_offset, %error, "skipping a delayed message that can never be delivered");
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// The messages that were passed to a log that refuses the second one, and those that count as failed.
    fn appended_and_failed(after_failure: AfterFailure) -> (Vec<usize>, Vec<usize>) {
        let appended = RefCell::new(Vec::new());
        let append = |number, done: OnAppended| {
            appended.borrow_mut().push(number);
            let left_out = LogError::Store(store::StoreError::NotRecords { at: 0, bytes: 0 });
            done.appended(Err(if number == 1 { LogError::DiskFull } else { left_out }));
            Ok(())
        };
        let flight = Flight::begin(0..4, after_failure, &Wake::default(), |_| 0, append);
        (appended.into_inner(), flight.landed().unwrap().failed)
    }

    #[test]
    fn no_message_overtakes_one_that_has_to_be_repeated() {
        assert_eq!(appended_and_failed(AfterFailure::Stop), (vec![0, 1], vec![1, 2, 3]));
        assert_eq!(appended_and_failed(AfterFailure::Continue), (vec![0, 1, 2, 3], vec![1]));
    }
}
