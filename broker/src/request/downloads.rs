//! Retries reads that need remote data: from the object store, or from a replica that repairs corruption. No thread
//! blocks: the read fails, and reruns once the data is local.

use std::time::Duration;

use futures_util::FutureExt;
use runtime::BlockingPool;
use store::{PendingDownload, StoreError};

use crate::error::BrokerError;
use crate::log::LogError;

/// The most downloads that one request waits for. After that its client must retry.
pub(crate) const DOWNLOADS_MAX: u8 = 64;

const REPAIR_RETRY_DELAY: Duration = Duration::from_millis(100);

/// What a failed read must wait for, if it can succeed later. Waiting for a repair or a queue rebuild counts as a download.
pub(crate) fn download_for_store_error(error: &StoreError) -> Option<PendingDownload> {
    match error {
        StoreError::Downloading(download) => Some(download.clone()),
        StoreError::RepairPending { .. } | StoreError::QueueCorrupt { .. } => {
            Some(PendingDownload::new(async { tokio::time::sleep(REPAIR_RETRY_DELAY).await }.shared()))
        }
        _ => None,
    }
}

/// The download after which the failed read can succeed.
pub(crate) fn pending_download(error: &BrokerError) -> Option<PendingDownload> {
    if let BrokerError::Store(error) = error { download_for_store_error(error) } else { None }
}

/// Runs a read in a pool, and again after each download that it starts. `owner` is the connection id, for fair scheduling.
pub(crate) async fn read_in_pool<T: Send + 'static, E: Into<BrokerError> + Send + 'static>(
    pool: &BlockingPool,
    owner: u64,
    read: impl FnOnce() -> Result<T, E> + Clone + Send + 'static,
) -> Result<T, BrokerError> {
    let mut downloads = 0..DOWNLOADS_MAX;
    loop {
        let result = pool.run(owner, 0, read.clone()).await.map_err(|_| LogError::Busy)?.map_err(Into::into);
        match result.as_ref().err().and_then(pending_download).zip(downloads.next()) {
            Some((download, _)) => download.wait().await,
            None => return result,
        }
    }
}
