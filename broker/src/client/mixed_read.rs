//! One read of a queue for a consumer group whose members have different filters (docs/adr/0083). Pure.
//!
//! Always true: while the group waits, a read does not pass a message that any member wants, unless its sender certainly wants it.

use std::sync::Arc;

use bytes::Bytes;
use protocol::message::{MessageView, RecordHead, record_head};
use protocol::properties::RETRY_TOPIC;
use protocol::tags::java_hash;
use store::{GetStatus, ReadResult};

use super::wanted::Wanted;

/// The filters that decide one read.
#[derive(Debug)]
pub(crate) struct MixedRead {
    /// The sender has one of these.
    own: Vec<Filter>,
    /// The filters of all members.
    holding: Vec<Filter>,
    /// The filters whose last members have just left, and may be restarting. They stop no read.
    absent: Vec<Filter>,
    /// Selects what `own` or `holding` wants. A held pull waits for that.
    pub(crate) awaited: Arc<Wanted>,
    /// Also selects what `absent` wants. The store reads with it.
    pub(crate) wanted: Arc<Wanted>,
    /// False once `filterChangeWaitSeconds` are over.
    pub(crate) waits: bool,
    /// Whether a filter holds only because it is recorded.
    pub(super) relies_on_record: bool,
}

/// A member's filter.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) wanted: Arc<Wanted>,
    /// As `filter_text` gives it. It tells tags with the same hash apart, as clients do.
    pub(super) text: Option<Arc<str>>,
    /// Whether it is that of a retry topic, so that its text names the original topics of the retries that it wants.
    pub(super) is_of_retries: bool,
}

/// What a read did with the messages that are for other members.
#[derive(Debug, Default)]
pub(super) struct ForOthers {
    /// The record at which the read stopped, because another member wants it.
    pub(super) stopped_at: Option<Bytes>,
    pub(super) skipped: Option<Skipped>,
}

/// Messages that a group has passed although a member wants them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Skipped {
    pub(super) oldest_stored_ms: i64,
    /// That filter, if it had no member at any of these messages, and has had none since.
    pub(super) absent_filter: Option<Arc<str>>,
}

impl Skipped {
    /// These messages together with earlier ones.
    pub(super) fn after(self, earlier: Option<&Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        Self {
            oldest_stored_ms: self.oldest_stored_ms.min(earlier.oldest_stored_ms),
            absent_filter: self.absent_filter.filter(|_| earlier.absent_filter.is_some()),
        }
    }
}

impl MixedRead {
    pub(super) fn new(own: Vec<Filter>, holding: Vec<Filter>, absent: Vec<Filter>, waits: bool) -> Self {
        let any_with = |more: &[Filter]| {
            Wanted::any(
                own.iter().chain(&holding).chain(more).map(|filter| Arc::clone(&filter.wanted)).collect(),
            )
        };
        let awaited = any_with(&[]);
        let wanted = if absent.is_empty() { Arc::clone(&awaited) } else { any_with(&absent) };
        Self { own, holding, absent, awaited, wanted, waits, relies_on_record: false }
    }

    /// A read that passes no message, because the filters of some members are unknown. It returns what the request's own filter wants.
    pub(super) fn skipping_nothing(carried: Option<&Arc<Wanted>>) -> Self {
        let own = carried.cloned().unwrap_or_else(|| Arc::new(Wanted::tags(Vec::new())));
        let only = |wanted| vec![Filter { wanted, text: None, is_of_retries: false }];
        Self::new(only(own), only(Arc::new(Wanted::All)), Vec::new(), true)
    }

    /// This read for a retry topic; `None` once the wait is over. It skips nothing: the sender gets each retry that no other member wants.
    pub(super) fn of_retries(self, wanted: &Arc<Wanted>) -> Option<Self> {
        let (awaited, wanted) = (Arc::clone(wanted), Arc::clone(wanted));
        self.waits.then(|| Self { absent: Vec::new(), awaited, wanted, ..self })
    }

    /// Whether the sender has to leave this message to another member.
    pub(crate) fn stops_at(&self, record: &[u8]) -> bool {
        self.waits && self.is_for_others(record)
    }

    /// Whether a follower has to leave the read to its leader. Only that reports skipped messages, and knows whether a recorded filter
    /// has ended.
    pub(crate) fn is_for_leader(&self) -> bool {
        self.relies_on_record || !self.absent.is_empty() || (!self.waits && self.holding.len() > 1)
    }

    /// Reduces what the store has read to the sender's messages.
    pub(super) fn apply(&self, read: &mut ReadResult) -> ForOthers {
        let mut for_others = ForOthers::default();
        for record in records(&std::mem::take(&mut read.slices)) {
            let is_own = self.own.iter().any(|filter| filter.is_of_retries || filter.wants(&record));
            let is_for_member = self.is_for_others(&record);
            let absent = self.absent.iter().find(|filter| !is_own && !is_for_member && filter.wants(&record));
            if (is_for_member || absent.is_some())
                && let Ok(MessageView { queue_offset, store_timestamp, .. }) = MessageView::parse(&record)
            {
                if is_for_member && self.waits {
                    read.next_begin_offset = queue_offset;
                    for_others.stopped_at = Some(record.clone());
                    break;
                }
                let absent_filter = absent.and_then(|filter| filter.text.clone());
                let skipped = Skipped { oldest_stored_ms: store_timestamp, absent_filter };
                for_others.skipped = Some(skipped.after(for_others.skipped.as_ref()));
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
        for_others
    }

    fn is_for_others(&self, record: &[u8]) -> bool {
        let wants = |filter: &Filter| filter.wants(record);
        self.holding.iter().any(wants) && !self.own.iter().all(wants)
    }
}

impl Filter {
    /// A record that cannot be parsed is not skipped.
    fn wants(&self, record: &[u8]) -> bool {
        let Ok(message) = MessageView::parse(record) else { return true };
        match (&*self.wanted, &self.text) {
            (Wanted::Tags(_), Some(text)) => {
                let tag = if self.is_of_retries { message.property(RETRY_TOPIC) } else { message.tags() };
                tag.is_some_and(|tag| text.split(" || ").any(|own| own == tag))
            }
            (Wanted::Tags(_), None) => self.wanted.matches_tags(message.tags().map_or(0, java_hash).into()),
            _ => self.wanted.matches_message(record),
        }
    }
}

/// Splits slices into single records.
pub(crate) fn records(slices: &[Bytes]) -> impl Iterator<Item = Bytes> + '_ {
    slices.iter().flat_map(|slice| {
        let mut rest = slice.clone();
        std::iter::from_fn(move || match record_head(&rest) {
            RecordHead::Message { len } if len as usize <= rest.len() => Some(rest.split_to(len as usize)),
            _ => None,
        })
    })
}
