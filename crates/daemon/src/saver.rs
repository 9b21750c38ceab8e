//! Saves a small file in the background whenever its content has changed.
//!
//! Always true: a change counts as saved only after a write that began after it has succeeded. Changes that come during a write share
//! the next one.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{Runtime, watch};

/// A failed write is repeated after this time, unless a change comes first.
const RETRY: Duration = Duration::from_secs(5);

/// The changes of one file, and how its writes went.
#[derive(Debug)]
pub struct Saver {
    /// Counts the changes.
    changes: watch::Sender<u64>,
    /// The count at the beginning of the last write that has ended.
    tried: watch::Sender<u64>,
    failure: Mutex<Option<(Instant, String)>>,
}

impl Default for Saver {
    fn default() -> Self {
        Self { changes: watch::Sender::new(0), tried: watch::Sender::new(0), failure: Mutex::default() }
    }
}

impl Saver {
    /// Asks for a write. The caller has changed the content before.
    pub fn note_change(&self) {
        self.changes.send_if_modified(|changes| {
            *changes += 1;
            true
        });
    }

    /// Waits until a write of all changes so far has succeeded or failed.
    pub async fn until_tried(&self) {
        let changes = *self.changes.borrow();
        drop(self.tried.subscribe().wait_for(|tried| *tried >= changes).await);
    }

    /// While writes fail, the time and the error of the first one.
    pub fn failure(&self) -> Option<(Instant, String)> {
        self.failure.lock().clone()
    }

    /// Calls `save` after changes, on a thread that may block, with a `pause` after each call. The log calls the content `what`.
    /// Runs until it is dropped.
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
            let tried = *self.tried.borrow();
            let changed = async { drop(changes.wait_for(|changes| *changes > tried).await) };
            if self.failure().is_some() {
                let _ = tokio::time::timeout(RETRY, changed).await;
            } else {
                changed.await;
            }
            let (count, save) = (*self.changes.borrow(), Arc::clone(&save));
            let saved = runtime.blocking(move || save().map_err(|error| error.to_string())).await;
            self.note_outcome(what, saved, runtime.now());
            self.tried.send_if_modified(|tried| std::mem::replace(tried, count) != count);
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
    }

    fn note_outcome(&self, what: &str, saved: Result<(), String>, now: Instant) {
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
        let (saver, writes) = (Arc::new(Saver::default()), Arc::new(AtomicU32::new(0)));
        let (running, counted) = (Arc::clone(&saver), Arc::clone(&writes));
        let save = move || if counted.fetch_add(1, Relaxed) < 2 { Err("the disk is full") } else { Ok(()) };
        tokio::spawn(
            async move { running.run("a test", Duration::ZERO, &Runtime::simulated(1, 0), save).await },
        );
        saver.note_change();
        saver.note_change();
        saver.until_tried().await;
        assert_eq!(writes.load(Relaxed), 1);
        assert_eq!(saver.failure().map(|(_, error)| error).as_deref(), Some("the disk is full"));
        tokio::time::sleep(10 * RETRY).await;
        assert_eq!((writes.load(Relaxed), saver.failure()), (3, None));
    }
}
