//! Verifies that this store owns its key prefix in the bucket, and publishes a *manifest* there: a copy of the *catalog*
//! (the replicated list of objects) and of the broker's metadata.
//!
//! Invariant: the prefix belongs to the store whose random identity is in the newest manifest's name. Nothing is uploaded or
//! deleted while that is another store, or while that manifest has messages missing from this store, which would be
//! collected as garbage. Only an operator can abandon them, with a command or by restoring a backup, and they then stay
//! in the bucket for the *grace period* in which they can be restored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use diagnostics::TieredChange;
use store::StoredRecord;
use tiered::{CatalogChange, ListDiff, ListEdit, ManifestName, SegmentObject, TieredError, TieredManifest};
use tokio::time::Instant;

use super::TieredLeader;
use crate::feature::Feature;
use crate::log::commit_changes;
use crate::retention::tiered::error::UploadError;
use crate::retention::tiered::origin::CopyProvenance;
use crate::retention::tiered::table;
use crate::state::{Table, TableId};

/// The delay before changed metadata is published, plus a second per `MANIFEST_BYTES_PER_SECOND` of the manifest.
const MANIFEST_INTERVAL: Duration = Duration::from_secs(5);
const MANIFEST_BYTES_PER_SECOND: usize = 100_000;
const MANIFESTS_RETAINED: usize = 3;
/// A take-over skips this many revisions, so that a manifest which the old owner is writing does not become the newest.
const REVISIONS_SKIPPED: u64 = 1_024;

/// The manifest that this leader wrote last.
#[derive(Debug, Clone, Copy)]
pub(super) struct PublishedManifest {
    pub(super) name: ManifestName,
    /// The sum of the revisions of its metadata tables, to detect changes.
    table_revisions: u64,
    /// The earliest time to rewrite it if only metadata has changed.
    due: Instant,
    /// Whether the retention has changed since.
    pub(super) is_outdated: bool,
}

impl TieredLeader {
    /// Checks that this catalog may change the prefix, claims an empty one, and determines the retention.
    pub(super) async fn claim_prefix(&mut self) -> Result<(), UploadError> {
        let service = Arc::clone(&self.service);
        let (objects, origin) = (service.objects()?, &service.parts.feature.origin);
        let location = objects.location().to_owned();
        if origin.provenance() == CopyProvenance::RemoteCopy {
            self.release_prefix().await?;
        }
        let (own, last, is_read_only) = {
            let catalog = service.reader().catalog();
            (ManifestName::for_catalog(&catalog), catalog.objects.last(), catalog.is_read_only())
        };
        if is_read_only {
            return Err(UploadError::ReadOnly { location });
        }
        let names = ManifestName::list(objects).await?;
        match names.last() {
            Some(newest) if newest.identity != own.identity => {
                return Err(UploadError::ForeignPrefix { location });
            }
            Some(newest) if *newest == own || self.published.is_some_and(|last| last.name == *newest) => {}
            Some(newest) => match TieredManifest::read(objects, *newest).await {
                Err(corruption @ TieredError::Manifest { .. }) if newest.revision < own.revision => {
                    let before = self.fallback_manifest(&names, corruption).await?;
                    self.catch_up_with_manifest(before, location).await?;
                }
                manifest => self.catch_up_with_manifest(manifest?, location).await?,
            },
            None if own.revision > 0 => self.check_last_object(last).await?,
            // The first commit, from revision 0 to 1, claims the empty prefix.
            None if objects.keys().await?.is_empty() => self.commit(0, 1, ListEdit::default()).await?,
            None => return Err(UploadError::ForeignPrefix { location }),
        }
        if !self.owns_key_prefix && service.reader().catalog().retention.is_none() {
            let newest = self.newest_readable(&names).await?;
            self.raise_retention(
                &newest.map(|newest| newest.retention(&service.desired_retention())).unwrap_or_default(),
            );
        }
        self.owns_key_prefix = true;
        origin.mark_store_as_original();
        self.published = self.published.filter(|published| names.contains(&published.name));
        self.apply_settings().await?;
        self.sync_clock().await;
        self.delete_manifests(&names, own.identity).await
    }

    /// Durably releases the prefix, for a store copy at another site.
    async fn release_prefix(&self) -> Result<(), UploadError> {
        let changes = self.parts().feature.bootstrap_changes();
        if !changes.is_empty() {
            commit_changes(&*self.parts().log, &changes).await?;
        }
        self.service.persist_catalog().await?;
        self.parts().feature.origin.mark_store_as_original();
        Ok(())
    }

    /// Detects a wrong prefix: it must have this catalog's last object.
    async fn check_last_object(&self, last: Option<SegmentObject>) -> Result<(), UploadError> {
        let objects = self.service.objects()?;
        let Some(last) = last.filter(|_| !self.parts().feature.config.get().tiered.accepts_loss) else {
            return Ok(());
        };
        match objects.check_exists(&last).await {
            Err(error) if error.is_missing() => {
                Err(UploadError::WrongPrefix { location: objects.location().to_owned() })
            }
            found => Ok(found?),
        }
    }

    /// The newest intact manifest. One whose write has failed may be corrupt until it is written again.
    async fn newest_readable(&self, names: &[ManifestName]) -> Result<Option<TieredManifest>, UploadError> {
        let mut failure = None;
        for name in names.iter().rev() {
            match TieredManifest::read(self.service.objects()?, *name).await {
                Err(error @ TieredError::Manifest { .. }) => failure = Some(error),
                manifest => return Ok(Some(manifest?)),
            }
        }
        // A failed write corrupts only one manifest. If all of several are unreadable, reading is broken.
        failure.filter(|_| names.len() > 1).map_or(Ok(None), |error| Err(error.into()))
    }

    /// The fallback for a corrupt newest manifest whose writer stopped before retrying. Fails unless this catalog has
    /// every object that the corrupt one may have added.
    async fn fallback_manifest(
        &self,
        names: &[ManifestName],
        corruption: TieredError,
    ) -> Result<TieredManifest, UploadError> {
        let (objects, list) = (self.service.objects()?, self.service.reader().catalog().objects.clone());
        let Some((before, newest)) = self.newest_readable(names).await?.zip(names.last()) else {
            return Err(corruption.into());
        };
        if let Some(object) =
            objects.find_unreferenced(&list, before.catalog.revision..newest.revision).await?
        {
            return Err(UploadError::CorruptManifestMayListObject {
                manifest: newest.key(),
                object: object.key(),
            });
        }
        tracing::warn!(%corruption, "ignoring a corrupt manifest: this store has all of its objects");
        Ok(before)
    }

    /// Deletes all manifests but this owner's newest ones. An earlier owner may have uploaded until it noticed the take-over.
    async fn delete_manifests(&mut self, names: &[ManifestName], identity: u64) -> Result<(), UploadError> {
        debug_assert!(self.owns_key_prefix, "only the owner of the prefix deletes manifests");
        let (own, foreign): (Vec<ManifestName>, Vec<ManifestName>) =
            names.iter().partition(|name| name.identity == identity);
        if foreign.last() > self.protected_previous_manifest.as_ref() {
            if let Some(manifest) = self.newest_readable(&foreign).await? {
                self.retain_for_grace_period(manifest).await?;
            }
            self.protected_previous_manifest = foreign.last().copied();
        }
        for old in foreign.iter().chain(&own[..own.len().saturating_sub(MANIFESTS_RETAINED)]) {
            // Uploads must continue even if the bucket refuses deletions.
            if let Err(error) = self.service.objects()?.delete(&old.key()).await {
                self.deletion_failure = Some(error.into());
                break;
            }
        }
        Ok(())
    }

    /// Advances the catalog past a manifest that it never had: a power cut lost the last log entries, a slave was
    /// promoted, or a backup replaced the store. Except for a backup, the segments of the manifest's extra objects must
    /// be local, and are uploaded again.
    async fn catch_up_with_manifest(
        &mut self,
        manifest: TieredManifest,
        location: String,
    ) -> Result<(), UploadError> {
        let (own, other) = (self.service.reader().catalog().clone(), &manifest.catalog);
        let difference = self.service.objects()?.diff(&own.objects, &other.objects).await?;
        let mut has_all = difference.is_same_log();
        // Each revision has a random token, so equal tokens mean the same catalog.
        if has_all && (own.token == other.token || (own.revision > other.revision && own.end >= other.end)) {
            return Ok(());
        } else if self.owns_key_prefix {
            return Err(UploadError::SecondWriter { location });
        }
        if self.parts().feature.origin.provenance() != CopyProvenance::Replacement {
            has_all &= other.end <= self.parts().store.applied();
            for (_, object) in difference.other.range(own.end..) {
                has_all = has_all && self.log_has_object_messages(object).await?;
            }
            if !has_all {
                return Err(UploadError::StoreBehind { location });
            }
        }
        tracing::warn!(
            own = own.revision,
            found = other.revision,
            "the bucket is ahead of the catalog; continuing from this store. Later objects are retained for the grace period"
        );
        self.advance_past_manifest(manifest, &difference).await
    }

    /// Advances the catalog past a manifest's revision. Removes only what neither the bucket nor the log has.
    async fn advance_past_manifest(
        &mut self,
        manifest: TieredManifest,
        difference: &ListDiff,
    ) -> Result<(), UploadError> {
        let (at, other) = (self.service.reader().catalog().revision, manifest.catalog.objects.clone());
        let (revision, end) = (at.max(manifest.catalog.revision) + 1, manifest.catalog.end);
        self.raise_retention(&manifest.retention(&self.service.desired_retention()));
        self.apply_settings().await?;
        self.retain_for_grace_period(manifest).await?;
        // Verify all objects again: the other broker may have deleted some.
        self.service.reader().set_verified_end(0);
        let (objects, store) = (self.service.objects()?, &self.parts().store);
        let local_from = store.commit_log_min();
        if let Some(end) =
            objects.first_segment_to_reupload(difference, local_from, store.segment_bytes()).await?
        {
            tracing::warn!(from = end, "the bucket no longer has local segments; uploading the log again");
            commit_changes(&*self.parts().log, &[table::change(&CatalogChange::Truncate { end })]).await?;
        }
        let list = self.service.reader().catalog().objects.clone();
        let difference = objects.diff(&list, &other).await?;
        let edit = objects.reconcile(&list, local_from, &difference, end).await?;
        self.commit(at, revision, edit).await
    }

    /// Makes this store the owner of the prefix, whatever other broker has used it since.
    pub(in crate::retention::tiered) async fn take_over(
        &mut self,
        should_apply: bool,
    ) -> Result<TieredChange, UploadError> {
        use UploadError::{ForeignPrefix, ReadOnly, SecondWriter, StoreBehind};
        let service = Arc::clone(&self.service);
        let (objects, mut plan) = (service.objects()?, TieredChange::default());
        let location = objects.location();
        match self.confirm_leader_and_owner().await {
            Ok(()) => {
                plan.notes.push(format!("this broker already owns {location}"));
                return Ok(plan);
            }
            // An empty store would abandon every object.
            Err(ForeignPrefix { .. } | ReadOnly { .. } | SecondWriter { .. } | StoreBehind { .. })
                if service.reader().catalog().revision > 0 => {}
            Err(error) => return Err(error),
        }
        let own = service.reader().catalog().clone();
        self.check_last_object(own.objects.last()).await?;
        let names = ManifestName::list(objects).await?;
        let mut newest = None;
        plan.steps.push(format!("take over {location}: any other broker that uses it stops uploading"));
        if let Some(name) = names.last() {
            let manifest = TieredManifest::read(objects, *name).await?;
            let difference = objects.diff(&own.objects, &manifest.catalog.objects).await?;
            let abandoned = difference.missing(own.end);
            if let Some((first, last)) = abandoned.first().zip(abandoned.last()) {
                let (count, from, to) = (abandoned.len(), first.segment, last.end);
                plan.steps.push(format!("abandon {count} objects that this store has not uploaded, with log positions {from} to {to}"));
                plan.notes.push(
                    "they are retained for the grace period, during which their broker can reclaim the prefix"
                        .to_owned(),
                );
            }
            newest = Some((manifest, difference));
        }
        if should_apply {
            (self.published, self.gc_task, self.collector) = (None, None, Arc::default());
            (self.expiry_scan, self.last_grace_save, self.protected_previous_manifest) = (None, None, None);
            if let Some((manifest, difference)) = newest {
                self.advance_past_manifest(manifest, &difference).await?;
            }
            let identity = service.parts.feature.runtime.random().max(1);
            let changes = {
                let catalog = service.reader().catalog();
                catalog
                    .identity_changes(identity, catalog.revision + REVISIONS_SKIPPED)
                    .each_ref()
                    .map(table::change)
            };
            commit_changes(&*service.parts.log, &changes).await?;
            self.apply_settings().await?;
            self.publish().await?;
            self.confirm_leader_and_owner().await?;
            tracing::warn!(location, "this broker has taken over the prefix");
        }
        Ok(plan)
    }

    /// Whether the log has the first and the last message of each queue in an object. The queues cannot tell: a topic may have
    /// been deleted since.
    async fn log_has_object_messages(&self, object: &SegmentObject) -> Result<bool, UploadError> {
        for ((topic, queue_id), summary) in self.queue_summaries(object).await? {
            for (position, stored_ms) in
                [(summary.first_position, summary.first_ms), (summary.last_position, summary.last_ms)]
            {
                let found = self.parts().store.message_at(position)?;
                let found = found.as_deref().and_then(StoredRecord::parse);
                if found.map(|own| (own.topic_text(), own.queue_id, own.store_timestamp))
                    != Some((&topic, queue_id, stored_ms))
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    pub(super) fn is_manifest_due(&self) -> bool {
        let name = ManifestName::for_catalog(&self.service.reader().catalog());
        self.published.is_none_or(|last| {
            last.name != name
                || last.is_outdated
                || (last.due <= Instant::now() && last.table_revisions != self.table_revisions())
        })
    }

    fn table_revisions(&self) -> u64 {
        let tables = self.parts().manifest_tables.iter().map(|table| &**table).chain([&*self
            .parts()
            .feature
            .table
            as &dyn Table]);
        tables.filter_map(Table::file).map(|file| file.revision()).sum()
    }

    pub(super) async fn publish(&mut self) -> Result<(), UploadError> {
        if !self.is_manifest_due() {
            return Ok(());
        }
        let (table_revisions, catalog) = (self.table_revisions(), self.service.reader().catalog().clone());
        self.service.persist_catalog().await?;
        let (name, service) = (ManifestName::for_catalog(&catalog), Arc::clone(&self.service));
        let files = self
            .parts()
            .feature
            .runtime
            .run_blocking(move || table_files(&service.parts.manifest_tables))
            .await;
        let manifest =
            TieredManifest::new(self.parts().store.segment_bytes(), self.retention(), catalog, files);
        let bytes = manifest.write(self.service.objects()?).await?;
        let due = Instant::now()
            + MANIFEST_INTERVAL
            + Duration::from_secs((bytes / MANIFEST_BYTES_PER_SECOND) as u64);
        self.published = Some(PublishedManifest { name, table_revisions, due, is_outdated: false });
        Ok(())
    }

    /// Handles `error` from a manifest write: if the name exists, uses the next revision. A write-once bucket rejects overwrites.
    pub(super) async fn publish_under_next_name(&mut self, error: UploadError) -> Result<(), UploadError> {
        let name = ManifestName::for_catalog(&self.service.reader().catalog());
        name.check_readable(self.service.objects()?).await.map_err(|_| error)?;
        self.commit(name.revision, name.revision + 1, ListEdit::default()).await?;
        self.publish().await
    }
}

fn table_files(tables: &[Arc<dyn Table>]) -> BTreeMap<String, String> {
    let file_of = |table: &Arc<dyn Table>| {
        let file = table.file()?;
        // `text()` would restart the lite groups' journal.
        let text = if table.id() == TableId::Lite { table.snapshot() } else { file.text() };
        (!text.is_empty()).then(|| (file.name().to_owned(), String::from_utf8_lossy(&text).into_owned()))
    };
    tables.iter().filter_map(file_of).collect()
}
