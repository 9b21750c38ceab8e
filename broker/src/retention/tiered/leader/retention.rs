//! The *effective retention*: how long the bucket keeps messages. It is stored in the catalog, the replicated list of objects.
//! A catalog from before Raft group version 5 gets it from its copy in the bucket, the manifest.
//!
//! Invariant: settings only lengthen it, whichever replica leads. Only an operator's command shortens it.

use std::collections::BTreeMap;

use tiered::{CatalogChange, TieredRetention};

use super::{ENTRY_ROWS_MAX, TieredLeader};
use crate::log::commit_changes;
use crate::retention::tiered::error::UploadError;
use crate::retention::tiered::table;

impl TieredLeader {
    /// Raises the retention to at least `minimum`, in memory.
    pub(super) fn raise_retention(&mut self, minimum: &TieredRetention) {
        let catalog = self.service.reader().catalog();
        let current = self.retention.take().or_else(|| catalog.retention.clone()).unwrap_or_default();
        let has_messages = |topic: &str| catalog.queues.contains_key(topic);
        self.retention = Some(current.raised_to_minimum(minimum, has_messages));
        self.settings = None;
    }

    /// The effective retention. Panics unless the leader has already set it.
    pub(in crate::retention::tiered) fn retention(&self) -> &TieredRetention {
        self.retention.as_ref().expect("the retention is set when the prefix is claimed")
    }

    /// Whether the retention settings have changed, or the catalog has no retention yet. Topic changes make a manifest
    /// due instead.
    pub(super) fn is_retention_due(&self) -> bool {
        self.settings.is_none_or(|applied| applied.keys != self.service.settings_version().keys)
            || self.service.reader().catalog().retention.is_none()
    }

    /// Lengthens the retention to the configured one, and records it.
    pub(super) async fn apply_settings(&mut self) -> Result<(), UploadError> {
        let settings = self.service.settings_version();
        if self.settings == Some(settings) && !self.is_retention_due() {
            return Ok(());
        }
        let (before, desired) = (self.retention.clone(), self.service.desired_retention());
        self.raise_retention(&desired);
        debug_assert!(
            before.as_ref().is_none_or(|before| {
                before.hours <= self.retention().hours && before.grace_hours <= self.retention().grace_hours
            }),
            "settings only lengthen the retention"
        );
        if before != self.retention {
            self.expiry_scan.iter_mut().for_each(tiered::ExpiryScan::stop);
            self.refill_before = u64::MAX;
            self.published.iter_mut().for_each(|published| published.is_outdated = true);
        }
        self.record_retention().await?;
        *self.parts().feature.shorter_settings.lock() = self.retention().describe_reductions(&desired);
        self.settings = Some(settings);
        Ok(())
    }

    /// Applies a retention that may be shorter.
    pub(in crate::retention::tiered) async fn shorten(
        &mut self,
        retention: &TieredRetention,
    ) -> Result<(), UploadError> {
        // Omits the topics that have the default retention.
        let shorter = TieredRetention::default().raised_to_minimum(retention, |_| false);
        let before = self.retention.replace(shorter);
        (self.settings, self.expiry_scan) = (None, None);
        self.published.iter_mut().for_each(|published| published.is_outdated = true);
        self.record_retention().await.inspect_err(|_| self.retention = before)?;
        self.apply_settings().await?;
        self.service.persist_catalog().await
    }

    async fn record_retention(&self) -> Result<(), UploadError> {
        let (new, old) = (self.retention(), self.service.reader().catalog().retention.clone());
        if old.as_ref() == Some(new) {
            return Ok(());
        }
        let old = old.unwrap_or_default().topics;
        let changed =
            new.topics.keys().chain(old.keys()).filter(|topic| new.topics.get(*topic) != old.get(*topic));
        let mut changed: Vec<_> =
            changed.map(|topic| (topic.clone(), new.topics.get(topic).copied())).collect();
        loop {
            let topics: BTreeMap<_, _> =
                changed.drain(changed.len().saturating_sub(ENTRY_ROWS_MAX)..).collect();
            let entry = CatalogChange::Retain { hours: new.hours, grace_hours: new.grace_hours, topics };
            commit_changes(&*self.parts().log, &[table::change(&entry)]).await?;
            if changed.is_empty() {
                return Ok(());
            }
        }
    }
}
