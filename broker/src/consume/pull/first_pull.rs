//! Sets a pull group's initial offset, at its first pull of a queue (docs/design/consumers.md#initial-offsets). A
//! commit may never come: clients commit nothing in a queue that stays idle during a short run.
//!
//! Invariant: the recorded offset replaces no other, and is no later than where the group would start without it. A
//! consumer that does not rely on its group's offset gets none, because that would show as permanent lag.

use protocol::body::MessageModel;

use super::{PullRequest, PullService, PullServiceParts};
use crate::clients::ConsumerSettings;
use crate::metadata::consumer_group::is_system_group;
use crate::metadata::consumer_offset::QueueConsumer;
use crate::metadata::initial_offset::{StartFrom, is_first_message_recent};
use crate::request::signed;

impl PullService {
    /// Called on a leader for each pull, before its commit is buffered.
    pub(crate) fn record_first_offset(&self, pull: &PullRequest) {
        let QueueConsumer { group, topic, queue, .. } = pull.consumer();
        let PullServiceParts { offsets, store, clients, initial_offsets, .. } = &self.parts;
        // In a light queue, a group always starts at the first message.
        if offsets.newest_offset(group, topic, queue).is_some()
            || pull.topic.is_light()
            || is_system_group(group)
        {
            return;
        }
        let registered = clients.read().subscription(group, topic);
        let is_broadcasting = registered
            .as_ref()
            .is_some_and(|(settings, _)| settings.message_model == MessageModel::Broadcasting);
        if is_broadcasting || !(0..=signed(store.max_offset(topic, queue))).contains(&pull.offset) {
            return;
        }
        let push = registered.and_then(|(settings, subscription)| {
            (subscription.is_some() && settings.starts_at_committed_offsets()).then_some(settings)
        });
        let requested = offsets.first_pulls.take(pull.consumer(), pull.offset);
        let Some(start) = requested.or_else(|| self.infer_initial_offset(pull, push?)) else { return };
        // The group's offset may have been lost in a restore. It must then get every message stored since.
        let since_loss = offsets.first_offset_since_loss(store, topic, queue).map_or(start, signed);
        let offset = start.min(since_loss).max(signed(store.min_offset(topic, queue)));
        // Only a push consumer that starts at the end gets offsets in all queues: those at the group's *start mark*, the log
        // position of its first request. Any other consumer chooses in each queue.
        let starts_at_end =
            push.is_some_and(|settings| {
                StartFrom::from_consume_from_where(settings.consume_from_where) == StartFrom::End
            }) && initial_offsets.offset_at_start_mark(group, topic, queue).is_some_and(|end| end <= offset);
        if starts_at_end {
            initial_offsets.start_group(group, &pull.topic, StartFrom::End);
        } else {
            initial_offsets.start_group(group, &pull.topic, StartFrom::ConsumerChoice);
            offsets.buffer_if_absent(group, topic, queue, offset);
        }
    }

    /// Infers where a push consumer started if it queried a slave, an earlier leader or an earlier process. It may have
    /// prefetched since, so the pull's offset counts only if the group would otherwise start at the end.
    fn infer_initial_offset(&self, pull: &PullRequest, settings: ConsumerSettings) -> Option<i64> {
        // A new group gets all of a queue whose very first message is recent.
        if is_first_message_recent(&self.parts.store, &self.parts.config.get(), pull.topic.name(), pull.queue)
        {
            return Some(0);
        }
        match StartFrom::from_consume_from_where(settings.consume_from_where) {
            StartFrom::First => Some(0),
            StartFrom::Last | StartFrom::End => Some(pull.offset),
            StartFrom::ConsumerChoice => None,
        }
    }
}
