//! Expires objects in the bucket, on the leader.
//!
//! Invariant: nothing expires that the local log still has, or would have without disk pressure. An object leaves the
//! *catalog* (the replicated list of objects) only after a copy that lists it was saved in the bucket. That copy protects it
//! from garbage collection for the *grace period*.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tiered::grace::{self, GarbageCollector};
use tiered::{
    Catalog, CatalogChange, ExpiryParams, ExpiryScan, ListEdit, QueueSpans, SegmentObject, TieredError,
    TieredManifest,
};
use tokio::time::Instant;

use super::TieredLeader;
use crate::request::signed;
use crate::retention::tiered::error::UploadError;

const HOUR_MS: u64 = 3_600_000;
/// The longest delay before a new leader's first expiry scan, or after a failed one.
const SCAN_RETRY_DELAY: Duration = Duration::from_secs(60);
/// How long a catalog saved for the grace period is reused for further removals.
const SAVED_CATALOG_TTL: Duration = Duration::from_secs(60);
const TO_REWRITE_MAX: usize = 1_024;

/// A garbage collection. It lists the bucket, so it runs concurrently with uploads. Dropping it cancels it.
pub(super) type GcTask = Shared<BoxFuture<'static, Result<Arc<GarbageCollector>, TieredError>>>;

impl TieredLeader {
    pub(super) fn is_scan_due(&self) -> bool {
        let interval = self.parts().feature.config.get().tiered.delete_interval.duration();
        let is_healthy = matches!(self.scan_result, Some(Ok(()))) && self.deletion_failure.is_none();
        let pause = if is_healthy { interval } else { interval.min(SCAN_RETRY_DELAY) };
        let deletes = self.retention.as_ref().is_some_and(|retention| retention.hours < u64::MAX);
        deletes && (self.is_scanning || self.last_scan_at.elapsed() >= pause)
    }

    /// Takes the result of the garbage collection, if it has finished.
    pub(super) fn poll_gc(&mut self) {
        let Some(outcome) = self.gc_task.clone().and_then(FutureExt::now_or_never) else { return };
        self.gc_task = None;
        self.deletion_failure =
            outcome.map(|collector| self.collector = collector).err().map(UploadError::from);
    }

    /// Starts or resumes an expiry scan, and commits what has expired.
    pub(in crate::retention::tiered) async fn expire(&mut self) -> Result<(), UploadError> {
        debug_assert!(self.owns_key_prefix, "only the owner of the prefix expires objects");
        if !std::mem::take(&mut self.is_scanning) {
            self.last_scan_at = Instant::now();
            self.start_gc().await?;
        }
        let catalog = self.service.reader().catalog().clone();
        let mut scan = match self.expiry_scan.take() {
            Some(scan) if !scan.is_finished() => scan,
            previous => ExpiryScan::new(self.expiry_params_with_disk(catalog.end).await?, previous.as_ref()),
        };
        let result = self.scan_step(&mut scan, &catalog).await;
        self.is_scanning = result.is_ok() && !scan.is_finished();
        let unreadable = self.expiry_scan.insert(scan).failure();
        result.and(unreadable.map_or(Ok(()), |error| Err(error.into())))
    }

    /// The parameters for scanning the objects before `end`. Disk pressure deletes local copies early, which must not
    /// shorten any message's retention.
    async fn expiry_params_with_disk(&self, end: u64) -> Result<ExpiryParams, UploadError> {
        let (store, feature) = (Arc::clone(&self.parts().store), &self.parts().feature);
        let before = feature.runtime.run_blocking(move || store.tiered_retain_from()).await?.min(end);
        let mut params = self.service.expiry_params(self.retention(), before, self.retention_time().0);
        let local_ms = signed(feature.config.get().store.file_reserved.0.saturating_mul(HOUR_MS));
        params.retention_ms.values_mut().for_each(|retention_ms| *retention_ms = local_ms.max(*retention_ms));
        Ok(params)
    }

    /// Reports the unread messages before these new queue starts.
    async fn report_unread(&self, queues: QueueSpans) {
        let (store, retention_pin) =
            (Arc::clone(&self.parts().store), Arc::clone(&self.parts().retention_pin));
        let first_retained = move |topic: &str, queue: u32| Some(queues.get(topic)?.get(&queue)?.min);
        let report = move || retention_pin.unread.record_bucket_expiry(store.local_queues(), first_retained);
        self.parts().feature.runtime.run_blocking(report).await;
    }

    async fn scan_step(&mut self, scan: &mut ExpiryScan, catalog: &Catalog) -> Result<(), UploadError> {
        let (mut batch, at) = (scan.step(self.service.objects()?, catalog).await?, catalog.revision);
        let queues = std::mem::take(&mut batch.queues);
        if !queues.is_empty() {
            self.report_unread(queues.clone()).await;
        }
        self.commit_span_changes(queues, |queues| CatalogChange::Expire { at, queues }).await?;
        if !batch.removed.is_empty() {
            self.start_grace_period(&batch.removed).await?;
            let removed = batch.removed.iter().map(|object| object.segment).collect();
            self.commit(at, at + 1, ListEdit { removed, ..ListEdit::default() }).await?;
            let grace_hours = self.retention().grace_hours;
            tracing::info!(objects = batch.removed.len(), grace_hours, "objects have expired");
        }
        scan.advance(&batch);
        for object in batch.to_rewrite {
            if self.to_rewrite.len() < TO_REWRITE_MAX {
                self.to_rewrite.push(object)
            } else {
                scan.defer(&object)
            }
        }
        Ok(())
    }

    /// Retains these objects for the grace period after they leave the catalog.
    pub(super) async fn start_grace_period(&mut self, leaving: &[SegmentObject]) -> Result<(), UploadError> {
        let is_saved = |(at, revision): (Instant, u64)| {
            at.elapsed() < SAVED_CATALOG_TTL && leaving.iter().all(|object| object.revision < revision)
        };
        if self.last_grace_save.is_some_and(is_saved) {
            return Ok(());
        }
        let catalog = Catalog { queues: BTreeMap::new(), ..self.service.reader().catalog().clone() };
        let saved = (Instant::now(), catalog.revision);
        let segment_bytes = self.parts().store.segment_bytes();
        self.retain_for_grace_period(TieredManifest::new(
            segment_bytes,
            self.retention(),
            catalog,
            BTreeMap::new(),
        ))
        .await?;
        self.last_grace_save = (self.retention().grace_hours > 0).then_some(saved);
        Ok(())
    }

    /// Saves a manifest (a copy of the catalog), so that its objects are retained for the grace period.
    pub(super) async fn retain_for_grace_period(&self, manifest: TieredManifest) -> Result<(), UploadError> {
        if self.retention().grace_hours == 0 {
            return Ok(());
        }
        // The clock may have been set back since the last step.
        let now_ms =
            self.parts().feature.runtime.unix_ms().max(self.last_retention_time.map_or(0, |(ms, _)| ms));
        Ok(grace::retain_for_grace_period(self.service.objects()?, manifest, now_ms).await?)
    }

    async fn start_gc(&mut self) -> Result<(), UploadError> {
        let service = Arc::clone(&self.service);
        let Some((objects, executor)) = service.reader().bucket().filter(|_| self.gc_task.is_none()) else {
            return Ok(());
        };
        let catalog = service.reader().catalog().clone();
        service.persist_catalog().await?;
        let (objects, collector) = (Arc::clone(objects), Arc::clone(&self.collector));
        let published = self.published.map_or(0, |published| published.name.revision);
        let until_ms = self.retention_time().0.saturating_sub(self.retention().grace_ms());
        let collect =
            async move { collector.collect(&objects, &catalog, published, until_ms).await.map(Arc::new) };
        self.gc_task = Some(executor.run(collect).boxed().shared());
        Ok(())
    }
}
