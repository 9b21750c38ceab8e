//! Reports completed appends to openraft: at once in ASYNC_FLUSH, after the flush in SYNC_FLUSH.
//!
//! Invariant: appends are reported in order. After a failed flush only errors are reported, and the [`FatalHandler`] ends the
//! process.

use std::collections::VecDeque;
use std::io;

use disk::DiskError;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;

use crate::consensus::types::TypeConfig;
use crate::error::LogError;
use crate::fatal::FatalHandler;
use crate::storage::flush::FlushMode;

pub(crate) struct FlushCallbacks {
    mode: FlushMode,
    fatal: FatalHandler,
    /// Where each append ended, and openraft's callback for it.
    pending: Mutex<VecDeque<(u64, IOFlushed<TypeConfig>)>>,
}

impl FlushCallbacks {
    pub(crate) fn new(mode: FlushMode, fatal: FatalHandler) -> Self {
        Self { mode, fatal, pending: Mutex::default() }
    }

    pub(crate) fn on_written(&self, end: u64, callback: IOFlushed<TypeConfig>) {
        match self.mode {
            FlushMode::Async => callback.io_completed(Ok(())),
            FlushMode::Sync => self.pending.lock().push_back((end, callback)),
        }
    }

    /// Called with the log's durable end, or the flush error.
    pub(crate) fn on_flushed(&self, outcome: Result<u64, DiskError>) {
        match outcome {
            Ok(end) => {
                while let Some(callback) = self.pop_flushed(end) {
                    callback.io_completed(Ok(()));
                }
            }
            Err(error) => {
                let pending = std::mem::take(&mut *self.pending.lock());
                for (_, callback) in pending {
                    callback.io_completed(Err(io::Error::other(error.to_string())));
                }
                self.fatal.stop(&LogError::Flush(error.to_string()));
            }
        }
    }

    fn pop_flushed(&self, end: u64) -> Option<IOFlushed<TypeConfig>> {
        let mut pending = self.pending.lock();
        pending.pop_front_if(|(position, _)| *position <= end).map(|(_, callback)| callback)
    }
}
