//! Appends a batch of messages, and collects their outcomes.

use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Wake;

use crate::error::BrokerError;
use crate::log::{LogError, OnAppended, on_appended, on_appended_with_late_outcome};

#[derive(Debug)]
pub(crate) struct InFlightAppends(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    /// The number of messages without an outcome, plus one until all are appended.
    remaining: usize,
    results: AppendResults,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct AppendResults {
    /// The indexes of the messages not known to be stored.
    pub(crate) failed: Vec<usize>,
    pub(crate) error: Option<LogError>,
    /// The queue offset after the last stored message.
    pub(crate) end: u64,
}

/// Whether to append the messages after a rejected one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailurePolicy {
    Continue,
    /// Fail the remaining messages too, so that none overtakes the rejected one.
    Stop,
}

impl InFlightAppends {
    /// Calls `append` for each index, and `wake` when all outcomes are known. A message that can never be stored is
    /// skipped, or it would block the rest forever; `physical_offset` identifies it in the error log.
    pub(crate) fn start(
        indexes: impl ExactSizeIterator<Item = usize>,
        after_failure: FailurePolicy,
        wake: &Wake,
        physical_offset: impl Fn(usize) -> u64,
        append: impl Fn(usize, OnAppended) -> Result<(), BrokerError>,
    ) -> Self {
        let state = Inner { remaining: indexes.len() + 1, results: AppendResults::default() };
        let state = Arc::new(Mutex::new(state));
        for index in indexes {
            let failure = state.lock().results.error.clone();
            if let (Some(error), FailurePolicy::Stop) = (failure, after_failure) {
                complete_one(&state, Err((index, error)), wake);
                continue;
            }
            let (shared, position) = ((Arc::clone(&state), wake.clone()), physical_offset(index));
            let done = on_appended(move |outcome| {
                let outcome = match outcome {
                    Ok(put) => Ok(put.queue_offset + 1),
                    Err(error) if error.is_permanent() => {
                        log_skipped(position, &error);
                        Ok(0)
                    }
                    Err(error) => Err((index, error)),
                };
                complete_one(&shared.0, outcome, &shared.1);
            });
            // Wait for a late outcome: a slow entry is still in the log, so each retry would deliver a duplicate.
            let done = on_appended_with_late_outcome(move |outcome| {
                if matches!(outcome, Err(LogError::Unknown(_))) {
                    return Some(done);
                }
                done.complete(outcome);
                None
            });
            if let Err(error) = append(index, done) {
                log_skipped(position, &error);
                complete_one(&state, Ok(0), wake);
            }
        }
        complete_one(&state, Ok(0), wake);
        Self(state)
    }

    /// The outcome, once it is known for all messages.
    pub(crate) fn results(&self) -> Option<AppendResults> {
        let state = self.0.lock();
        (state.remaining == 0).then(|| state.results.clone())
    }
}

fn complete_one(state: &Mutex<Inner>, outcome: Result<u64, (usize, LogError)>, wake: &Wake) {
    let mut state = state.lock();
    state.remaining -= 1;
    match outcome {
        Ok(end) => state.results.end = state.results.end.max(end),
        Err((index, error)) => {
            state.results.failed.push(index);
            state.results.error = Some(error);
        }
    }
    if state.remaining == 0 {
        wake.wake();
    }
}

fn log_skipped(physical_offset: u64, error: &dyn std::fmt::Display) {
    tracing::error!(physical_offset, %error, "skipping a delayed message that can never be delivered");
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// The messages that were passed to a log that refuses the second one, and those that count as failed.
    fn appended_and_failed(after_failure: FailurePolicy) -> (Vec<usize>, Vec<usize>) {
        let appended = RefCell::new(Vec::new());
        let append = |index, done: OnAppended| {
            appended.borrow_mut().push(index);
            let final_error = LogError::Store(store::StoreError::InvalidRecords { at: 0, bytes: 0 });
            done.complete(Err(if index == 1 { LogError::DiskFull } else { final_error }));
            Ok(())
        };
        let appends = InFlightAppends::start(0..4, after_failure, &Wake::default(), |_| 0, append);
        (appended.into_inner(), appends.results().unwrap().failed)
    }

    #[test]
    fn no_message_overtakes_one_that_has_to_be_retried() {
        assert_eq!(appended_and_failed(FailurePolicy::Stop), (vec![0, 1], vec![1, 2, 3]));
        assert_eq!(appended_and_failed(FailurePolicy::Continue), (vec![0, 1, 2, 3], vec![1]));
    }
}
