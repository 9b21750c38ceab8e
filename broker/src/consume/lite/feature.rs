//! Connects the consumer groups of lite topics to recovery, retention and leader changes. A *session* is one group's state in
//! one lite topic.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use progress::{AckAction, GroupQueue};
use protocol::light_queue;
use runtime::Runtime;
use store::{DiskAdmissionClass, LightArrival, LightQueue, MessageStore, PADDING_RECORD, QueuePositions};

use super::change::{BoundGroup, LiteOperation};
use super::dispatch::RetentionPause;
use super::service::LiteService;
use super::service::acknowledge::delivered_message;
use super::session::{LiteSession, progress_at};
use super::table::LiteTable;
use super::table::retention_pin::PendingRetry;
use crate::consume::pop::{self, DeliveryTracker};
use crate::error::BrokerError;
use crate::feature::Feature;
use crate::log::LogError;
use crate::metadata::consumer_group::GroupTable;
use crate::state::{Change, Table, split_into_changes};

#[derive(Debug)]
pub(crate) struct LiteFeature {
    pub(crate) table: Arc<LiteTable>,
    /// Whether the broker is closing its connections, so that no receive may wait.
    pub(super) is_closed: AtomicBool,
    /// Set when the broker starts serving.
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

    /// The changes that rewind the groups after the store lost the end of its log. A rewound group has consumed
    /// everything that remains.
    fn truncation_changes(&self, store: &MessageStore) -> Vec<Change> {
        // A log restored from the object store is only a `PADDING_RECORD` (filler) at the position of the first lost message.
        let (start, end) = (store.commit_log_min(), store.applied());
        let is_restored = end == start + PADDING_RECORD.len() as u64;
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
                queue.is_some_and(|queue| {
                    session.progress.resume_offset(queue.first_position) > Some(queue.end)
                })
            };
            let beyond = entry.state.sessions.iter();
            let beyond = beyond
                .filter(|(name, session)| is_beyond(session) || is_restored && is_past_queue(name, session));
            let rewind = |(name, session): (&str, &LiteSession)| {
                let queue = store.light().get(&light_queue::queue_of(bound.parent, name));
                let offset = |queue: &LightQueue| {
                    Some(progress_at(session.progress.resume_offset(queue.first_position)?, queue))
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

    /// Calls `visit` with the position and size of each unacked message that pins the log before position `before`.
    pub(crate) fn for_each_pending_before(
        &self,
        store: &MessageStore,
        before: u64,
        visit: &mut dyn FnMut(u64, u32),
    ) {
        for PendingRetry { position, .. } in self.table.retries_before(store.queue_positions(), before) {
            // An unreadable message is reported when it is dead-lettered.
            if let Ok(Some(record)) = store.local_or_tiered_message_at(position) {
                visit(position, record.len() as u32);
            }
        }
    }

    /// Dead-letters the unacked messages that pin the log before position `before`. Pauses their groups' deliveries from that
    /// part of the log; otherwise each retention check could find a new retry there.
    pub(crate) async fn dead_letter_before(&self, before: u64) -> Result<(), BrokerError> {
        let service = self.service.get().and_then(Weak::upgrade).ok_or(LogError::Busy)?;
        let (table, writer) = (Arc::clone(&self.table), &service.parts.writer);
        let store = Arc::clone(&writer.store);
        let find = move || table.retries_before(store.queue_positions(), before).collect::<Vec<_>>();
        let retries = writer.runtime.run_blocking(find).await;
        let now = self.table.now();
        let pause =
            RetentionPause { before, until: now.at + pop::retention_pause_max(&service.parts.config) };
        let mut to_dead_letter = BTreeMap::<GroupQueue, BTreeMap<Arc<str>, Vec<PendingRetry>>>::new();
        for retry in retries {
            let bound = BoundGroup { parent: &retry.parent, group: &retry.group };
            let is_dead = pop::may_dead_letter(&retry.last, &writer.store, now.ms);
            let mut groups = self.table.lock();
            let dispatch = &mut groups.get_or_add(bound).dispatch;
            if dispatch.pause.replace(pause).is_some_and(|earlier| earlier.until != pause.until) {
                dispatch.blocked_until_ms.retain(|_, until_ms| *until_ms > now.ms);
            }
            if is_dead {
                if retry.is_held_by_consumer {
                    dispatch.blocked_until_ms.insert(Arc::clone(&retry.lite_topic), retry.last.visible_ms);
                }
                let name = GroupQueue { group: bound.group.into(), topic: bound.parent.into(), queue: 0 };
                to_dead_letter
                    .entry(name)
                    .or_default()
                    .entry(Arc::clone(&retry.lite_topic))
                    .or_default()
                    .push(retry);
            }
        }
        for (name, sessions) in to_dead_letter {
            pop::report_dead_letters(&name, sessions.values().map(Vec::len).sum(), "they are in lite topics");
            pop::for_each_concurrent(sessions.into_values().collect(), |retries| {
                dead_letter(&service, retries)
            })
            .await?;
        }
        Ok(())
    }
}

impl Feature for LiteFeature {
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        vec![Arc::clone(&self.table) as _]
    }

    fn on_light_queue_arrival(&self, arrival: &LightArrival<'_>) {
        if let Some((parent, name)) = light_queue::lite_topic_of(arrival.queue) {
            self.table.arrived(parent, name);
        }
    }

    fn first_pending_position(&self, queues: &dyn QueuePositions) -> u64 {
        self.table.first_pending_position(queues)
    }

    fn truncation_corrections(&self, store: &MessageStore, _end: &dyn Fn(&str, u32) -> i64) -> Vec<Change> {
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

/// Dead-letters one session's messages in order. Each is acked only after its dead letter is in the log.
async fn dead_letter(service: &Arc<LiteService>, retries: Vec<PendingRetry>) -> Result<(), BrokerError> {
    for PendingRetry { parent, group, lite_topic, offset, last, .. } in retries {
        let message = delivered_message(&parent, &lite_topic, last.popped_ms, offset);
        let (store, queue) =
            (Arc::clone(&service.parts.writer.store), light_queue::queue_of(&parent, &lite_topic));
        // An irreparably corrupt message has no record, and must not keep the disk full.
        let read = move || store.message_in_queue(&queue, 0, offset);
        if let Some(record) = service.parts.writer.runtime.run_blocking(read).await?
            && let Some(group) = service.find_group(&group)
        {
            let record = pop::with_reconsume_times(&record, last.attempts().saturating_sub(1));
            service
                .parts
                .dead_letters
                .store_in_dead_letter_queue(&group, &record, DiskAdmissionClass::Move)
                .await?;
        }
        pop::ack_and_wait(service, message.to_ack_target(&group), AckAction::Done).await?;
    }
    Ok(())
}
