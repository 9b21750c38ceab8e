//! A *mixed read*: a queue read for a consumer group whose members have different filters
//! (docs/design/consumers.md#filters). No I/O.
//!
//! Invariant: during `filterChangeWaitSeconds`, a read stops at a message that any member's filter matches, unless the
//! requester's filter certainly matches it too.

use std::sync::Arc;

use bytes::Bytes;
use protocol::message::{MessageView, RecordHead, record_head};
use protocol::properties::RETRY_TOPIC;
use protocol::tags::java_hash;
use store::{GetStatus, ReadResult};

use super::subscription_filter::SubscriptionFilter;

/// The filters that decide one read.
#[derive(Debug)]
pub(crate) struct MixedFilterRead {
    /// The requester's filter, or every candidate if that is not known.
    own_filters: Vec<MemberFilter>,
    /// The filters of all members.
    in_effect: Vec<MemberFilter>,
    /// Filters whose last members just left and may be restarting. They never stop a read.
    absent: Vec<MemberFilter>,
    /// The union of `own_filters` and `in_effect`, which wakes a held pull.
    pub(crate) wake_filter: Arc<SubscriptionFilter>,
    /// The filter for the store read: `wake_filter` plus `absent`.
    pub(crate) read_filter: Arc<SubscriptionFilter>,
    /// Whether the read stops at other members' messages. False once `filterChangeWaitSeconds` has elapsed.
    pub(crate) waits: bool,
    /// Whether some filter is known only from the record that a leader has persisted, not from a client.
    pub(in crate::clients) relies_on_inherited: bool,
}

#[derive(Debug)]
pub(in crate::clients) struct MemberFilter {
    pub(in crate::clients) matcher: Arc<SubscriptionFilter>,
    /// The normalized expression, such as `a || b`. It distinguishes tags with the same hash, as clients do.
    pub(in crate::clients) text: Option<Arc<str>>,
    /// Whether this filters a retry topic. If so, `text` lists the original topics whose retries it matches.
    pub(in crate::clients) is_retry_filter: bool,
}

/// What a read did with the messages that are for other members.
#[derive(Debug, Default)]
pub(in crate::clients) struct MixedFilterReadResult {
    /// The message at which the read stopped, because it is for another member.
    pub(in crate::clients) stopped_at: Option<Bytes>,
    pub(in crate::clients) skipped: Option<SkippedMessages>,
}

/// Messages that a group skipped although a member's filter matches them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::clients) struct SkippedMessages {
    pub(in crate::clients) oldest_stored_ms: i64,
    /// The filter that matches them, if no member has used it since the first skip.
    pub(in crate::clients) absent_filter: Option<Arc<str>>,
}

impl SkippedMessages {
    pub(in crate::clients) fn merge(self, earlier: Option<&Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        Self {
            oldest_stored_ms: self.oldest_stored_ms.min(earlier.oldest_stored_ms),
            absent_filter: self.absent_filter.filter(|_| earlier.absent_filter.is_some()),
        }
    }
}

impl MixedFilterRead {
    pub(in crate::clients) fn new(
        own: Vec<MemberFilter>,
        in_effect: Vec<MemberFilter>,
        absent: Vec<MemberFilter>,
        waits: bool,
    ) -> Self {
        let any_with = |more: &[MemberFilter]| {
            SubscriptionFilter::union(
                own.iter().chain(&in_effect).chain(more).map(|filter| Arc::clone(&filter.matcher)).collect(),
            )
        };
        let wake_filter = any_with(&[]);
        let read_filter = if absent.is_empty() { Arc::clone(&wake_filter) } else { any_with(&absent) };
        Self {
            own_filters: own,
            in_effect,
            absent,
            wake_filter,
            read_filter,
            waits,
            relies_on_inherited: false,
        }
    }

    /// A read that skips no message, for when some members' filters are unknown. It returns only what `carried`, the
    /// request's filter, matches.
    pub(in crate::clients) fn skipping_nothing(carried: Option<&Arc<SubscriptionFilter>>) -> Self {
        let own = carried.cloned().unwrap_or_else(|| Arc::new(SubscriptionFilter::tags(Vec::new())));
        let only = |matcher| vec![MemberFilter { matcher, text: None, is_retry_filter: false }];
        Self::new(only(own), only(Arc::new(SubscriptionFilter::All)), Vec::new(), true)
    }

    /// Adapts this read to a retry topic; `None` after `filterChangeWaitSeconds`. Nothing is skipped: the requester gets
    /// each retry that is not for another member.
    pub(in crate::clients) fn for_retry_topic(self, read_filter: &Arc<SubscriptionFilter>) -> Option<Self> {
        let (wake_filter, read_filter) = (Arc::clone(read_filter), Arc::clone(read_filter));
        self.waits.then(|| Self { absent: Vec::new(), wake_filter, read_filter, ..self })
    }

    /// Whether the requester must leave this message to another member.
    pub(crate) fn must_leave_to_other_member(&self, record: &[u8]) -> bool {
        self.waits && self.is_for_others(record)
    }

    /// Whether a follower must leave the read to the leader. Only the leader reports skipped messages and knows whether
    /// a recorded filter has expired.
    pub(crate) fn needs_leader(&self) -> bool {
        self.relies_on_inherited || !self.absent.is_empty() || (!self.waits && self.in_effect.len() > 1)
    }

    /// Reduces the store's result to the requester's messages.
    pub(in crate::clients) fn apply(&self, read: &mut ReadResult) -> MixedFilterReadResult {
        let mut result = MixedFilterReadResult::default();
        for record in split_records(&std::mem::take(&mut read.slices)) {
            let is_own =
                self.own_filters.iter().any(|filter| filter.is_retry_filter || filter.matches(&record));
            let is_for_member = self.is_for_others(&record);
            let absent =
                self.absent.iter().find(|filter| !is_own && !is_for_member && filter.matches(&record));
            if (is_for_member || absent.is_some())
                && let Ok(MessageView { queue_offset, store_timestamp, .. }) = MessageView::parse(&record)
            {
                if is_for_member && self.waits {
                    read.next_begin_offset = queue_offset;
                    result.stopped_at = Some(record.clone());
                    break;
                }
                let absent_filter = absent.and_then(|filter| filter.text.clone());
                let skipped = SkippedMessages { oldest_stored_ms: store_timestamp, absent_filter };
                result.skipped = Some(skipped.merge(result.skipped.as_ref()));
            }
            if is_own {
                read.slices.push(record);
            }
        }
        read.count = read.slices.len();
        read.bytes = read.slices.iter().map(Bytes::len).sum();
        if read.status == GetStatus::Found && read.count == 0 {
            read.status = GetStatus::NoMatchedMessage;
        }
        result
    }

    fn is_for_others(&self, record: &[u8]) -> bool {
        let matches = |filter: &MemberFilter| filter.matches(record);
        self.in_effect.iter().any(matches) && !self.own_filters.iter().all(matches)
    }
}

impl MemberFilter {
    /// An unparsable record matches, so it is not skipped.
    fn matches(&self, record: &[u8]) -> bool {
        let Ok(message) = MessageView::parse(record) else { return true };
        match (&*self.matcher, &self.text) {
            (SubscriptionFilter::Tags(_), Some(text)) => {
                let tag = if self.is_retry_filter { message.property(RETRY_TOPIC) } else { message.tags() };
                tag.is_some_and(|tag| text.split(" || ").any(|own| own == tag))
            }
            (SubscriptionFilter::Tags(_), None) => {
                self.matcher.matches_tags(message.tags().map_or(0, java_hash).into())
            }
            _ => self.matcher.matches_message(record),
        }
    }
}

/// Splits the buffers of a store read into single message records.
pub(crate) fn split_records(slices: &[Bytes]) -> impl Iterator<Item = Bytes> + '_ {
    slices.iter().flat_map(|slice| {
        let mut rest = slice.clone();
        std::iter::from_fn(move || match record_head(&rest) {
            RecordHead::Message { len } if len as usize <= rest.len() => Some(rest.split_to(len as usize)),
            _ => None,
        })
    })
}
