//! Ends the process on a fatal error of the log.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::LogError;

/// Called once, from any thread, on a fatal error of the log. The process is expected to end.
#[derive(Clone)]
pub struct FatalHandler {
    stop: Arc<dyn Fn(&LogError) + Send + Sync>,
    is_called: Arc<AtomicBool>,
}

impl FatalHandler {
    /// Calls `stop` for the first error.
    pub fn new(stop: impl Fn(&LogError) + Send + Sync + 'static) -> Self {
        Self { stop: Arc::new(stop), is_called: Arc::default() }
    }

    pub(crate) fn stop(&self, error: &LogError) {
        if !self.is_called.swap(true, Ordering::SeqCst) {
            tracing::error!(%error, "the replicated log has failed");
            (self.stop)(error);
        }
    }

    /// After a failure the state of the log is unknown. The broker is notified before openraft stops.
    pub(crate) fn stop_on_error<T>(&self, outcome: Result<T, LogError>) -> io::Result<T> {
        outcome.map_err(|error| {
            self.stop(&error);
            error.into_io()
        })
    }
}

impl fmt::Debug for FatalHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FatalHandler")
    }
}
