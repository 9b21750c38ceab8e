//! Saves a small file in the background whenever its content has changed.
//!
//! Invariant: a change counts as saved only once a write that started after it has succeeded. Changes made during a write are
//! batched into the next write.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{Runtime, watch};

/// A new change ends the backoff.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Tracks the changes of one file and the results of its writes.
#[derive(Debug)]
pub struct FileSaver {
    /// Counts the changes.
    changes: watch::Sender<u64>,
    /// The change count at the start of the last finished write.
    attempted: watch::Sender<u64>,
    failure: Mutex<Option<(Instant, String)>>,
}

impl Default for FileSaver {
    fn default() -> Self {
        Self { changes: watch::Sender::new(0), attempted: watch::Sender::new(0), failure: Mutex::default() }
    }
}

impl FileSaver {
    /// Requests a write. Call it after changing the content.
    pub fn mark_dirty(&self) {
        self.changes.send_if_modified(|changes| {
            *changes += 1;
            true
        });
    }

    /// Waits until a write of all changes so far has succeeded or failed.
    pub async fn wait_for_attempt(&self) {
        let changes = *self.changes.borrow();
        drop(self.attempted.subscribe().wait_for(|attempted| *attempted >= changes).await);
    }

    /// While writes fail, the time and the error of the first one.
    pub fn failure(&self) -> Option<(Instant, String)> {
        self.failure.lock().clone()
    }

    /// Calls `save` on a blocking thread after changes, with a `pause` after each call. `what` names the content in the
    /// log. Runs until dropped.
    pub async fn run<E: Display>(
        &self,
        what: &str,
        pause: Duration,
        runtime: &Runtime,
        save: impl Fn() -> Result<(), E> + Send + Sync + 'static,
    ) {
        let save = Arc::new(save);
        let mut changes = self.changes.subscribe();
        loop {
            let attempted = *self.attempted.borrow();
            let changed = async { drop(changes.wait_for(|changes| *changes > attempted).await) };
            if self.failure().is_some() {
                let _ = tokio::time::timeout(RETRY_BACKOFF, changed).await;
            } else {
                changed.await;
            }
            let (count, save) = (*self.changes.borrow(), Arc::clone(&save));
            let saved = runtime.run_blocking(move || save().map_err(|error| error.to_string())).await;
            self.record_result(what, saved, runtime.now());
            self.attempted.send_if_modified(|attempted| std::mem::replace(attempted, count) != count);
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
    }

    fn record_result(&self, what: &str, saved: Result<(), String>, now: Instant) {
        let mut failure = self.failure.lock();
        match saved {
            Ok(()) => *failure = None,
            Err(error) if failure.is_none() => {
                tracing::error!(
                    error,
                    "failed to save {what}; retrying. A restart would lose the latest changes"
                );
                *failure = Some((now, error));
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn changes_share_a_write_which_is_repeated_until_it_succeeds() {
        let (saver, writes) = (Arc::new(FileSaver::default()), Arc::new(AtomicU32::new(0)));
        let (running, counted) = (Arc::clone(&saver), Arc::clone(&writes));
        let save = move || if counted.fetch_add(1, Relaxed) < 2 { Err("the disk is full") } else { Ok(()) };
        tokio::spawn(
            async move { running.run("a test", Duration::ZERO, &Runtime::simulated(1, 0), save).await },
        );
        saver.mark_dirty();
        saver.mark_dirty();
        saver.wait_for_attempt().await;
        assert_eq!(writes.load(Relaxed), 1);
        assert_eq!(saver.failure().map(|(_, error)| error).as_deref(), Some("the disk is full"));
        tokio::time::sleep(10 * RETRY_BACKOFF).await;
        assert_eq!((writes.load(Relaxed), saver.failure()), (3, None));
    }
}
