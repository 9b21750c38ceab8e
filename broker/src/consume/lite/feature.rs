//! Lite groups as a feature of the broker.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use protocol::light_queue;
use runtime::Runtime;
use store::{LightArrival, LightQueue, MessageStore, QueuePositions, SPACER};

use super::change::LiteOperation;
use super::service::LiteService;
use super::session::{LiteSession, progress_at};
use super::table::LiteTable;
use crate::feature::Feature;
use crate::metadata::consumer_group::GroupTable;
use crate::state::{Change, Table, split_into_changes};

/// The state of lite groups.
#[derive(Debug)]
pub(crate) struct LiteFeature {
    pub(crate) table: Arc<LiteTable>,
    /// Whether the broker closes its connections, so that no receive may wait.
    pub(super) is_closed: AtomicBool,
    /// Set when the broker begins to serve.
    pub(super) service: OnceLock<Weak<LiteService>>,
}

impl LiteFeature {
    pub(crate) fn new(groups: &Arc<GroupTable>, runtime: &Runtime) -> Self {
        Self {
            table: Arc::new(LiteTable::new(groups, runtime)),
            is_closed: false.into(),
            service: OnceLock::new(),
        }
    }

    /// The changes that bring the groups back to what this store has, after it lost the end of its log. They have consumed all of that.
    fn truncation_changes(&self, store: &MessageStore) -> Vec<Change> {
        // The spacer that begins a restored log lies where the first lost message was.
        let (start, end) = (store.commit_log_min(), store.applied());
        let is_restored = end == start + SPACER.len() as u64;
        let end = if is_restored { start } else { end };
        let is_beyond = |session: &LiteSession| {
            let mut delivered = session.delivery.iter().flat_map(|delivery| &delivery.messages);
            session.progress.position > end || delivered.any(|message| message.position >= end)
        };
        let (groups, mut changes) = (self.table.lock(), Vec::new());
        for (bound, entry) in groups.all() {
            // An object store may have lost messages from the middle of the log.
            let is_past_queue = |name: &str, session: &LiteSession| {
                let queue = store.light().get(&light_queue::queue_of(bound.parent, name));
                queue.is_some_and(|queue| session.progress.offset_in(queue.first_position) > Some(queue.end))
            };
            let beyond = entry.state.sessions.iter();
            let beyond = beyond
                .filter(|(name, session)| is_beyond(session) || is_restored && is_past_queue(name, session));
            let rewind = |(name, session): (&str, &LiteSession)| {
                let queue = store.light().get(&light_queue::queue_of(bound.parent, name));
                let offset = |queue: &LightQueue| {
                    Some(progress_at(session.progress.offset_in(queue.first_position)?, queue))
                };
                (name.to_owned(), None, queue.as_ref().and_then(offset).unwrap_or_default())
            };
            changes.extend(split_into_changes(
                beyond.map(rewind),
                |(name, ..)| name.len() + 64,
                |moves| bound.change(&LiteOperation::Move(moves)),
            ));
        }
        changes
    }
}

impl Feature for LiteFeature {
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        vec![Arc::clone(&self.table) as _]
    }

    fn light_arrived(&self, arrival: &LightArrival<'_>) {
        if let Some((parent, name)) = light_queue::lite_topic_of(arrival.queue) {
            self.table.arrived(parent, name);
        }
    }

    fn first_pending_position(&self, queues: &dyn QueuePositions) -> u64 {
        self.table.first_pending_position(queues)
    }

    fn corrections(&self, store: &MessageStore, _end: &dyn Fn(&str, u32) -> i64) -> Vec<Change> {
        self.truncation_changes(store)
    }

    fn deleted_group_cleanup(&self, is_missing: &dyn Fn(&str) -> bool) -> Vec<Change> {
        let groups = self.table.lock();
        let leftovers =
            groups.all().filter(|(bound, entry)| !entry.state.sessions.is_empty() && is_missing(bound.group));
        leftovers.map(|(bound, _)| bound.change(&LiteOperation::Remove)).collect()
    }

    fn leadership_changed(&self) {
        self.table.reset_leader_state();
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.table.reset_leader_state();
    }
}
