//! Delay levels as a feature of the broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::topic;
use runtime::Activity;

use super::progress::{DelayProgress, Delivered};
use crate::config::DelayLevels;
use crate::feature::{Feature, OnArrival, note_arrivals};
use crate::state::{Change, Table};

/// The state of the delay levels.
#[derive(Debug)]
pub(crate) struct DelayFeature {
    pub(crate) progress: Arc<DelayProgress>,
    /// Wakes the service.
    pub(crate) activity: Activity,
}

impl Feature for DelayFeature {
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        vec![Arc::clone(&self.progress) as _]
    }

    fn on_arrival(&self) -> Option<OnArrival> {
        Some(note_arrivals(topic::SCHEDULE, &self.activity))
    }

    /// The service does the same when it begins, but a message that arrives before would count as delivered.
    fn corrections(&self, _store: &store::MessageStore, end: &dyn Fn(&str, u32) -> i64) -> Vec<Change> {
        let beyond = |(level, offset): (i32, i64)| {
            let level = u32::try_from(level).ok().filter(|level| *level > 0)?;
            let end = end(topic::SCHEDULE, DelayLevels::queue(level));
            (offset > end).then_some((level, end))
        };
        let levels: BTreeMap<_, _> =
            self.progress.body().offset_table.into_iter().filter_map(beyond).collect();
        if levels.is_empty() { Vec::new() } else { vec![Delivered { levels }.into()] }
    }
}
