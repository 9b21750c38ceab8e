//! The leader's retention in the object store.
//!
//! Always true: nothing expires that the local log still has, or would have on a disk that had never been crowded. An object leaves
//! the catalog only after a catalog that names it was saved for the grace period.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tiered::grace::{self, Garbage};
use tiered::{Catalog, CatalogChange, Edit, Manifest, Object, QueueSpans, Review, Terms, TieredError};
use tokio::time::Instant;

use super::error::UploadError;
use super::leader::Leader;
use crate::request::signed;

const HOUR_MS: u64 = 3_600_000;
/// A new leader's first review, and that after a failed one, comes after this time at the latest.
const REVIEW_SOON: Duration = Duration::from_secs(60);
/// A saved catalog serves the removals of so long.
const SAVED_FOR: Duration = Duration::from_secs(60);
/// The most objects that wait for a rewrite.
const WASTEFUL_MAX: usize = 1_024;

/// A collection of garbage. It lists the bucket, so it runs beside the uploads. Dropping it abandons it.
pub(super) type Collection = Shared<BoxFuture<'static, Result<Arc<Garbage>, TieredError>>>;

impl Leader {
    pub(super) fn is_review_due(&self) -> bool {
        let interval = self.parts().feature.config.get().tiered.delete_interval.duration();
        let is_well = matches!(self.outcome, Some(Ok(()))) && self.deletion_failure.is_none();
        let pause = if is_well { interval } else { interval.min(REVIEW_SOON) };
        let deletes = self.retention.as_ref().is_some_and(|retention| retention.hours < u64::MAX);
        deletes && (self.is_reviewing || self.reviewed.elapsed() >= pause)
    }

    /// Takes the result of a collection that has ended.
    pub(super) fn end_collection(&mut self) {
        let Some(outcome) = self.collection.clone().and_then(FutureExt::now_or_never) else { return };
        self.collection = None;
        self.deletion_failure = outcome.map(|garbage| self.garbage = garbage).err().map(UploadError::from);
    }

    /// Begins or resumes a review, and logs what has expired.
    pub(super) async fn expire(&mut self) -> Result<(), UploadError> {
        if !std::mem::take(&mut self.is_reviewing) {
            self.reviewed = Instant::now();
            self.begin_collection().await?;
        }
        let catalog = self.service.reader().catalog().clone();
        let mut review = match self.review.take() {
            Some(review) if !review.has_ended() => review,
            previous => Review::new(self.terms_beside_disk(catalog.end).await?, previous.as_ref()),
        };
        let stepped = self.review_some(&mut review, &catalog).await;
        self.is_reviewing = stepped.is_ok() && !review.has_ended();
        let unreadable = self.review.insert(review).failure();
        stepped.and(unreadable.map_or(Ok(()), |error| Err(error.into())))
    }

    /// What a review of the objects before `end` goes by. A crowded disk deletes its copies early, which must shorten no message's life.
    async fn terms_beside_disk(&self, end: u64) -> Result<Terms, UploadError> {
        let (store, feature) = (Arc::clone(&self.parts().store), &self.parts().feature);
        let before = feature.runtime.blocking(move || store.unexpiring_from()).await?.min(end);
        let mut terms = self.service.terms(self.retention(), before, self.time().0);
        let local_ms = signed(feature.config.get().store.file_reserved.0.saturating_mul(HOUR_MS));
        terms.kept_ms.values_mut().for_each(|kept_ms| *kept_ms = local_ms.max(*kept_ms));
        Ok(terms)
    }

    /// Reports the unread messages before these new beginnings of queues.
    async fn tell_unread(&self, queues: QueueSpans) {
        let (store, floor) = (Arc::clone(&self.parts().store), Arc::clone(&self.parts().floor));
        let first_kept = move |topic: &str, queue: u32| Some(queues.get(topic)?.get(&queue)?.min);
        let tell = move || floor.unread.will_expire(store.local_queues(), first_kept);
        self.parts().feature.runtime.blocking(tell).await;
    }

    async fn review_some(&mut self, review: &mut Review, catalog: &Catalog) -> Result<(), UploadError> {
        let (mut expiry, at) = (review.step(self.service.objects()?, catalog).await?, catalog.revision);
        let queues = std::mem::take(&mut expiry.queues);
        if !queues.is_empty() {
            self.tell_unread(queues.clone()).await;
        }
        self.change_spans(queues, |queues| CatalogChange::Expire { at, queues }).await?;
        if !expiry.removed.is_empty() {
            self.begin_grace(&expiry.removed).await?;
            let removed = expiry.removed.iter().map(|object| object.segment).collect();
            self.commit((at, at + 1), Edit { removed, ..Edit::default() }).await?;
            let grace_hours = self.retention().grace_hours;
            tracing::info!(objects = expiry.removed.len(), grace_hours, "objects have expired");
        }
        review.pass(&expiry);
        for object in expiry.wasteful {
            if self.wasteful.len() < WASTEFUL_MAX {
                self.wasteful.push(object)
            } else {
                review.leave(&object)
            }
        }
        Ok(())
    }

    /// Has these objects stay for the grace period, although they are about to leave the catalog.
    pub(super) async fn begin_grace(&mut self, leaving: &[Object]) -> Result<(), UploadError> {
        let is_saved = |(at, revision): (Instant, u64)| {
            at.elapsed() < SAVED_FOR && leaving.iter().all(|object| object.revision < revision)
        };
        if self.saved.is_some_and(is_saved) {
            return Ok(());
        }
        let catalog = Catalog { queues: BTreeMap::new(), ..self.service.reader().catalog().clone() };
        let saved = (Instant::now(), catalog.revision);
        let segment_bytes = self.parts().store.segment_bytes();
        self.keep(Manifest::new(segment_bytes, self.retention(), catalog, BTreeMap::new())).await?;
        self.saved = (self.retention().grace_hours > 0).then_some(saved);
        Ok(())
    }

    /// Has the objects of a manifest stay for the grace period.
    pub(super) async fn keep(&self, manifest: Manifest) -> Result<(), UploadError> {
        if self.retention().grace_hours == 0 {
            return Ok(());
        }
        // The clock may have been set back since the last step.
        let now_ms = self.parts().feature.runtime.unix_ms().max(self.last_time.map_or(0, |(ms, _)| ms));
        Ok(grace::keep(self.service.objects()?, manifest, now_ms).await?)
    }

    async fn begin_collection(&mut self) -> Result<(), UploadError> {
        let service = Arc::clone(&self.service);
        let Some((objects, threads)) = service.reader().bucket().filter(|_| self.collection.is_none()) else {
            return Ok(());
        };
        let catalog = service.reader().catalog().clone();
        service.save().await?;
        let (objects, garbage) = (Arc::clone(objects), Arc::clone(&self.garbage));
        let published = self.published.map_or(0, |published| published.name.revision);
        let until_ms = self.time().0.saturating_sub(self.retention().grace_ms());
        let collect =
            async move { garbage.collect(&objects, (&catalog, published), until_ms).await.map(Arc::new) };
        self.collection = Some(threads.run(collect).boxed().shared());
        Ok(())
    }
}
