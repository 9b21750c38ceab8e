//! A handle for awaiting a download from tiered storage.

use std::fmt::{self, Debug};
use std::pin::Pin;
use std::sync::Arc;

type DownloadFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A download that a read has started.
#[derive(Clone)]
pub struct PendingDownload(Arc<dyn Fn() -> DownloadFuture + Send + Sync>);

impl PendingDownload {
    /// Takes a future that ends with the download.
    pub fn new(future: impl Future<Output = ()> + Clone + Send + Sync + 'static) -> Self {
        Self(Arc::new(move || Box::pin(future.clone())))
    }

    /// Waits, for a bounded time, until the download ends. The next read gets the bytes or the download's error.
    pub fn wait(&self) -> impl Future<Output = ()> + Send + use<> {
        (self.0)()
    }
}

impl Debug for PendingDownload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PendingDownload")
    }
}
