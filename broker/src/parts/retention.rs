//! Creates the broker's components for retention and tiered storage.

use std::sync::Arc;

use super::base::BaseParts;
use super::tables::TableParts;
use crate::retention::pin::{RetentionPin, UnreadTracker};
use crate::retention::tiered::TieredFeature;

#[derive(Debug)]
pub(crate) struct RetentionParts {
    /// Stops retention from deleting delayed, half and unacked messages, and tracks the unread ones.
    pub(crate) pin: Arc<RetentionPin>,
    /// The objects of tiered storage.
    pub(crate) tiered: Arc<TieredFeature>,
}

impl RetentionParts {
    pub(super) fn new(base: &BaseParts) -> Self {
        let TableParts { topics, groups, offsets, lite, pop, .. } = &base.tables;
        let unread = UnreadTracker::new(&base.config, topics, groups, offsets, lite, pop, &base.runtime);
        Self {
            pin: Arc::new(RetentionPin::new(Arc::clone(&base.features), unread)),
            tiered: Arc::clone(&base.tiered),
        }
    }
}
