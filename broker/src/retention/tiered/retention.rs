//! The retention in force. The catalog has it. A catalog from below group version 5 gets it from the manifest.
//!
//! Always true: settings only lengthen it, whichever replica leads. It gets shorter only through an operator's command.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tiered::{CatalogChange, ExpiryParams, TieredRetention};

use super::error::UploadError;
use super::leader::{ENTRY_ROWS_MAX, TieredLeader};
use super::service::TieredService;
use super::table;
use crate::log::commit_changes;
use crate::metadata::topic::Topic;

/// Changes whenever the settings that ask for a retention do: the two keys, and the table of topics.
pub(super) type SettingsVersion = ((u64, u64), (u64, usize));

impl TieredService {
    pub(super) fn settings_version(&self) -> SettingsVersion {
        let (keys, topics) = (&self.parts.feature.config.get().tiered, self.parts.topics.read());
        ((keys.retention_hours(), keys.grace.0), (topics.revision(), topics.len()))
    }

    /// The retention that this broker's settings ask for.
    pub(super) fn desired_retention(&self) -> TieredRetention {
        let keys = &self.parts.feature.config.get().tiered;
        let (hours, topics) = (keys.retention_hours(), self.parts.topics.read());
        let topic_hours = |topic: &Arc<Topic>| {
            let hours = topic.reserved_hours().filter(|_| keys.delete_enabled)?;
            Some((topic.name().to_owned(), hours))
        };
        TieredRetention {
            hours,
            grace_hours: keys.grace.0,
            topics: topics.iter().filter_map(topic_hours).collect(),
        }
    }

    /// What a review under this retention goes by.
    pub(super) fn expiry_params(
        &self,
        retention: &TieredRetention,
        before: u64,
        now_ms: i64,
    ) -> ExpiryParams {
        let deletions = self.parts.feature.table.deletions();
        let topics: Vec<String> = self.reader().catalog().queues.keys().cloned().collect();
        let topic_retention = |topic: String| {
            let retention_ms = self.parts.topics.get(&topic).map_or(i64::MAX, |_| retention.ms_of(&topic));
            (topic, retention_ms)
        };
        let retention_ms: HashMap<String, i64> = topics.into_iter().map(topic_retention).collect();
        ExpiryParams { retention_ms, deletions, before, now_ms }
    }
}

impl TieredLeader {
    /// Raises the retention to another one, in memory.
    pub(super) fn raise_retention(&mut self, minimum: &TieredRetention) {
        let catalog = self.service.reader().catalog();
        let current = self.retention.take().or_else(|| catalog.retention.clone()).unwrap_or_default();
        let has_messages = |topic: &str| catalog.queues.contains_key(topic);
        self.retention = Some(current.raised_to(minimum, has_messages));
        self.settings = None;
    }

    /// The retention in force, once the prefix is claimed.
    pub(super) fn retention(&self) -> &TieredRetention {
        self.retention.as_ref().expect("it follows the settings before anything else")
    }

    /// Whether the log has to learn of a change of the keys, or has no retention yet. A change of topics makes a manifest due.
    pub(super) fn is_retention_due(&self) -> bool {
        self.settings.is_none_or(|(keys, _)| keys != self.service.settings_version().0)
            || self.service.reader().catalog().retention.is_none()
    }

    /// Lengthens the retention as far as the settings ask for that, and records it.
    pub(super) async fn apply_settings(&mut self) -> Result<(), UploadError> {
        let settings = self.service.settings_version();
        if self.settings == Some(settings) && !self.is_retention_due() {
            return Ok(());
        }
        let (before, desired) = (self.retention.clone(), self.service.desired_retention());
        self.raise_retention(&desired);
        if before != self.retention {
            self.expiry_scan.iter_mut().for_each(tiered::ExpiryScan::stop);
            self.refill_before = u64::MAX;
            self.published.iter_mut().for_each(|published| published.is_outdated = true);
        }
        self.record_retention().await?;
        *self.parts().feature.shorter_settings.lock() = self.retention().shorter_in(&desired);
        self.settings = Some(settings);
        Ok(())
    }

    /// Puts a retention into force that may be shorter.
    pub(super) async fn shorten(&mut self, retention: &TieredRetention) -> Result<(), UploadError> {
        // Leaves out the topics that have the default.
        let shorter = TieredRetention::default().raised_to(retention, |_| false);
        let before = self.retention.replace(shorter);
        (self.settings, self.expiry_scan) = (None, None);
        self.published.iter_mut().for_each(|published| published.is_outdated = true);
        self.record_retention().await.inspect_err(|_| self.retention = before)?;
        self.apply_settings().await?;
        self.service.save().await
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
