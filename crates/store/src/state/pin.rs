//! Limits on retention: the *pin* set by pending (delayed, retried or half) messages, and the bound set by unread messages.
//!
//! Invariant: a segment with a pending message is never deleted, however full the disk is. Unread messages pin nothing
//! that the disk needs. Pending messages are moved out of segments with unread messages only when the disk nears its limits.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use disk::{Bug, Segments, planted};
use protocol::light_queue::is_light;

use crate::consume_queue::ConsumeQueue;
use crate::error::StoreError;
use crate::light::LightEnds;
use crate::maintenance::periodic::pressure::expired_before;
use crate::maintenance::retention::{RetentionConfig, RetentionDecision, RetentionInput, decide};
use crate::pending::{PinnedSegments, QueuePositions};
use crate::recovery::startup::matches_log;
use crate::state::StoreState;
use crate::unread::LocalQueues;

impl StoreState {
    /// The position of the first pending message; `u64::MAX` without any.
    pub(crate) fn first_pending_position(&self) -> u64 {
        let pending = self.hooks.pending.as_ref().filter(|_| !planted(Bug::PendingMessagesDeleted));
        pending.map_or(u64::MAX, |pending| pending.first_position(self))
    }

    /// Requests that the broker move the pending messages that pin these segments to the log's end.
    pub(crate) fn move_pending(&self, pinned: PinnedSegments) {
        if let Some(pending) = &self.hooks.pending {
            pending.move_to_log_end(PinnedSegments {
                horizon: self.retention_horizon.load(Relaxed).max(pinned.horizon),
                ..pinned
            });
        }
    }

    /// The position up to which retention last wanted to delete, if pending messages prevented that.
    pub(crate) fn pinned_before(&self) -> Option<u64> {
        Some(self.pinned_before.load(Relaxed)).filter(|before| *before > 0)
    }

    /// The first segment with an unread message; `u64::MAX` without any. It precedes the local log if only tiered
    /// storage has that message.
    pub(crate) fn first_unread_segment(&self) -> u64 {
        match self.hooks.unread.as_ref().map_or(u64::MAX, |unread| unread.first_position(self)) {
            u64::MAX => u64::MAX,
            position => self.segments.segment_start(position),
        }
    }

    /// Reports the unread messages that disk pressure is about to delete.
    pub(crate) fn report_unread_deletion(&self, position: u64) {
        // Uploaded messages stay readable until they expire.
        let position = if self.is_tiered() { expired_before(self, position) } else { position };
        if let Some(unread) = self.hooks.unread.as_ref().filter(|_| position > 0) {
            unread.on_unread_deletion(self, position);
        }
    }

    /// The segments before this position are uploaded to tiered storage, and no slave needs them; 0 without tiered storage.
    pub(crate) fn uploaded_before(&self) -> u64 {
        let retain_from = self.hooks.remote.as_ref().map(|remote| remote.retain_from());
        let end = retain_from.filter(|from| *from != u64::MAX).unwrap_or(0);
        self.segments.segment_start(end.min(self.slaves_need_from.load(Relaxed)))
    }

    /// The bytes that are retained only until the disk needs their space.
    pub(crate) fn reclaimable_bytes(&self) -> u64 {
        let end = self.retained_expired_end.load(Relaxed).max(self.uploaded_before());
        end.saturating_sub(self.segments.start())
    }

    /// Decides what retention deletes below the pin, and fills in `view.unread_from`. The pin is read after
    /// `view.retain_from`, so a message that becomes pending meanwhile lies after both.
    pub(crate) fn decide_with_pin(
        &self,
        config: &RetentionConfig,
        view: &mut RetentionInput<'_>,
    ) -> RetentionDecision {
        if config.retains_unread && decide(config, *view).delete_before.is_some() {
            view.unread_from = self.first_unread_segment();
        }
        // The horizon: how far any number of passes could delete now.
        let all_passes = RetentionConfig { segments_per_pass: usize::MAX, ..config.clone() };
        let reclaim_before = if view.reclaim_before > 0 { u64::MAX } else { 0 };
        let horizon = decide(
            &all_passes,
            RetentionInput { excess_bytes: u64::MAX, is_manual: true, reclaim_before, ..*view },
        );
        self.retention_horizon.store(horizon.delete_before.unwrap_or(0), Relaxed);
        let desired = decide(config, *view).delete_before;
        let pin = desired.map_or(u64::MAX, |_| self.first_pending_position());
        self.pinned_before.store(desired.filter(|before| pin < *before).unwrap_or(0), Relaxed);
        let decision = decide(config, RetentionInput { retain_from: view.retain_from.min(pin), ..*view });
        debug_assert!(
            decision.delete_before.is_none_or(|before| before <= pin),
            "retention deletes no pending message"
        );
        decision
    }

    /// Whether a queue has messages from this offset on that are only in tiered storage.
    fn is_only_uploaded(&self, topic: &str, queue_id: u32, queue_offset: u64) -> bool {
        let Some(remote) = self.hooks.remote.as_ref().filter(|_| self.is_tiered()) else { return false };
        // A light queue (RocketMQ's LMQ) is addressed by its name as topic.
        let first_uploaded = if is_light(topic) {
            let queue = self.light.get(topic).zip(remote.start());
            queue.filter(|(queue, start)| queue.last_position >= *start).map(|(queue, _)| queue.first)
        } else {
            remote.min_offset(topic, queue_id)
        };
        first_uploaded.is_some_and(|first| first.max(queue_offset) < self.offsets(topic, queue_id).start)
    }
}

impl LocalQueues for StoreState {
    fn first_segment_end(&self) -> u64 {
        self.segments.start() + self.segments.segment_bytes()
    }

    fn light_queues(&self) -> LightEnds {
        self.light.snapshot()
    }

    fn first_message_position(&self, topic: &str, queue_id: u32, queue_offset: u64) -> u64 {
        if self.is_only_uploaded(topic, queue_id, queue_offset) {
            return 0;
        }
        let position = match self.queues.find(topic, queue_id) {
            Some(queue) => first_position(&self.segments, &queue, queue_offset),
            None if is_light(topic) => self.light_units(topic, queue_offset, 1).map(|found| {
                found.and_then(|(_, units)| Some(units.first()?.unit.physical_offset)).unwrap_or(u64::MAX)
            }),
            None => Ok(u64::MAX),
        };
        position.unwrap_or(0)
    }
}

impl QueuePositions for StoreState {
    fn needed_from(&self, topic: &str, queue_id: u32, queue_offset: u64) -> u64 {
        // Tiered storage preserves the queues that consumers read, but not the broker's internal ones.
        if self.is_tiered()
            && self.queues.find(topic, queue_id).is_none_or(|queue| queue.is_consumer_facing())
        {
            return u64::MAX;
        }
        self.first_message_position(topic, queue_id, queue_offset)
    }

    fn offsets(&self, topic: &str, queue_id: u32) -> Range<u64> {
        match self.queues.find(topic, queue_id) {
            Some(queue) => queue.min_offset()..queue.max_offset(),
            None if is_light(topic)
                && let Some(queue) = self.light.get(topic) =>
            {
                self.light_min_offset(topic, &queue).unwrap_or(queue.first)..queue.end
            }
            None => 0..0,
        }
    }

    fn message(&self, topic: &str, queue_id: u32, queue_offset: u64) -> Result<Option<Bytes>, StoreError> {
        self.queues
            .find(topic, queue_id)
            .map_or(Ok(None), |queue| self.message_in_queue(&queue, queue_offset))
    }

    fn segment_start(&self, position: u64) -> u64 {
        self.segments.segment_start(position)
    }

    fn is_tiered(&self) -> bool {
        self.hooks.remote.as_ref().is_some_and(|remote| remote.retain_from() != u64::MAX)
    }
}

fn first_position(segments: &Segments, queue: &ConsumeQueue, from: u64) -> Result<u64, StoreError> {
    let (max, from) = (queue.max_offset(), from.max(queue.min_offset()));
    if from >= max {
        return Ok(u64::MAX);
    }
    let mut unit = queue.unit(from)?;
    if unit.is_none_or(|unit| unit.is_hole()) {
        let offset = queue.skip_hole(from)?;
        if offset >= max {
            return Ok(u64::MAX);
        }
        unit = queue.unit(offset)?;
    }
    match unit {
        // A corrupt queue entry must not advance the pin, so 0 retains the whole log.
        Some(unit) if matches_log(segments, queue, &unit)? => Ok(unit.physical_offset),
        _ => Ok(0),
    }
}
