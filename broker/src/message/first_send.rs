//! Recognises the retry of a send, and gives it the position of the first attempt.
//!
//! Always true: a send is a retry only if the first attempt is known to be unanswered, or if its client gives each send an id of its
//! own. It equals the first attempt in everything but queue and born time, and the first copy can still be delivered.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Instant;

use disk::{Bug, planted};
use protocol::message::MessageView;
use protocol::{light, own_fields, properties as names, sys_flag, topic};
use store::{MessageStore, PutResult, PutStatus};

use super::first_copy::{deliverable, waits};
use super::repeated_sends::{InProgress, KeyHash, Known, Origin, RepeatedSends, Unanswered};
use super::send::{Prepared, Sender, SentMessage};
use crate::error::BrokerError;
use crate::log::{LogError, UnknownCause, fence};
use crate::request::{Caller, Request};

/// The properties that the broker derives from the queue, from its clock and from its settings.
const OF_THE_ATTEMPT: [&str; 5] =
    [names::REAL_QUEUE_ID, names::TIMER_OUT_MS, names::MSG_REGION, names::TRACE_ON, names::CLUSTER];

/// Knows the state of transactions.
pub(crate) trait OpenTransactions: Debug + Send + Sync {
    /// Whether the half message at this queue offset has no outcome, none is on its way to the log, and its checks have not ended.
    fn awaits_outcome(&self, offset: u64) -> bool;
}

/// What all attempts to send a message have in common.
#[derive(Debug, PartialEq, Eq)]
struct Content<'a> {
    topic: &'a str,
    flag: i32,
    sys_flag: i32,
    reconsume_times: i32,
    /// Sorted: some clients write them in another order each time.
    properties: Vec<(&'a str, &'a str)>,
    body: &'a [u8],
}

impl<'a> Content<'a> {
    fn of(message: &MessageView<'a>) -> Self {
        let counts = |name: &str| match planted(Bug::RetryIgnoresProperties) {
            true => name == names::UNIQ_KEY,
            false => !OF_THE_ATTEMPT.contains(&name) && !light::BROKER_PROPERTIES.contains(&name),
        };
        let mut properties: Vec<_> =
            names::iter(message.properties).filter(|(name, _)| counts(name)).collect();
        properties.sort_unstable();
        let &MessageView { topic, flag, reconsume_times, body, .. } = message;
        let sys_flag = message.sys_flag & !(sys_flag::BORN_HOST_V6 | sys_flag::STORE_HOST_V6);
        Self { topic, flag, sys_flag, reconsume_times, properties, body }
    }
}

/// The unique key of a record that a producer sent; `None` for one that the broker wrote, such as a delayed message that it delivered.
fn sent_key<'a>(message: &MessageView<'a>) -> Option<&'a str> {
    let is_sent = message.prepared_transaction_offset == 0
        && waits(message) == message.property(names::REAL_TOPIC).is_some();
    message.property(names::UNIQ_KEY).filter(|_| is_sent)
}

impl RepeatedSends {
    /// Notes the messages after this position, which the broker that stored them may not have answered.
    pub(crate) fn note_since(
        &self,
        store: &MessageStore,
        position: u64,
        now: Instant,
    ) -> Result<(), BrokerError> {
        store.sound_messages_since(position, &mut |record| {
            if let Ok(message) = MessageView::parse(record)
                && let Some(key) = sent_key(&message)
            {
                self.note(KeyHash::of(key), message.physical_offset, Unanswered::InDoubt, now);
            }
        })?;
        Ok(())
    }
}

/// How to continue with a send that may repeat another one.
pub(super) enum Begun {
    /// It is a message of its own.
    New(Prepared, InProgress),
    /// It is a retry, with this response. It must be passed to [`Sender::end_retry`].
    Again(SentMessage, Retry),
}

/// A retry in progress. No other send is merged with its first attempt meanwhile.
pub(super) struct Retry {
    key: KeyHash,
    first: Known,
    has_id_per_send: bool,
    sending: InProgress,
}

impl Sender {
    /// Begins a send; `None` if it may repeat another one.
    pub(super) fn begin(&self, message: &Prepared, caller: &Caller, is_oneway: bool) -> Option<InProgress> {
        match Self::sent_by(message, caller, is_oneway) {
            Some((key, origin)) => self.repeated.begin(key, origin),
            None => Some(InProgress::unknown()),
        }
    }

    /// The same for a send that may repeat another one: waits for the outcome of that one first.
    pub(super) async fn begin_after_first(
        self: &Arc<Self>,
        message: Prepared,
        request: &Request,
        is_oneway: bool,
    ) -> Result<Begun, BrokerError> {
        let Some((key, origin)) = Self::sent_by(&message, &request.caller, is_oneway) else {
            return Ok(Begun::New(message, InProgress::unknown()));
        };
        let has_id_per_send = request.command.ext_fields.contains(own_fields::ID_PER_SEND);
        let sending = loop {
            if !self.repeated.until_ended(key, origin).await {
                return Err(LogError::Unknown(UnknownCause::CommitTimeout).into());
            }
            if let Some(sending) = self.repeated.begin_known(key, origin) {
                break sending;
            }
        };
        let Some(first) = self.repeated.take(key) else {
            if !has_id_per_send {
                self.repeated.note_on_purpose(key);
            }
            return Ok(Begun::New(message, sending));
        };
        if first.why == Unanswered::InDoubt && !has_id_per_send && !planted(Bug::RetryGuessed) {
            return Ok(Begun::New(message, sending));
        }
        let there = Arc::clone(self);
        let compare = move || (there.first_send(&message, first), message);
        let (found, message) = self.writer.runtime.blocking(compare).await;
        let found = found.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the first attempt of a send; storing the message again");
            None
        });
        let Some(sent) = found else { return Ok(Begun::New(message, sending)) };
        let retry = Retry { key, first, has_id_per_send, sending };
        match self.confirm(sent).await {
            Ok(sent) => Ok(Begun::Again(sent, retry)),
            Err(error) => {
                self.end_retry(retry, false);
                Err(error)
            }
        }
    }

    /// Ends a retry. A further one is recognised if this one was not answered either, or if its id shows it.
    pub(super) fn end_retry(&self, retry: Retry, is_answered: bool) {
        let Retry { key, first, has_id_per_send, sending } = retry;
        if !is_answered || has_id_per_send {
            let why = if is_answered { Unanswered::InDoubt } else { first.why };
            self.repeated.note(key, first.position, why, self.writer.runtime.now());
        }
        self.repeated.end(sending);
    }

    /// Makes sure that the response of an earlier send promises what that of a new one would. Another leader may have deleted the
    /// topic, and a slave may still lack the message.
    pub(super) async fn confirm(&self, mut first: SentMessage) -> Result<SentMessage, BrokerError> {
        let (log, store) = (&*self.writer.log, &self.writer.store);
        if !log.is_leader() {
            return Err(LogError::NotLeader { leader: None }.into());
        }
        fence(log).await?;
        if let Some(last) = first.put.physical_offsets.iter().max() {
            let bytes = store.message_at(*last)?.map_or(0, |record| record.len() as u64);
            first.put.status = store.replication_status(last + bytes);
        }
        self.repeated.count_merged();
        Ok(first)
    }

    /// The key and the connection of a send that its client may repeat: it waits for the answer, and set a key.
    fn sent_by(message: &Prepared, caller: &Caller, is_oneway: bool) -> Option<(KeyHash, Origin)> {
        let key = message.key().filter(|_| !is_oneway && message.is_mergeable)?;
        Some((key, Origin::of(caller.number(), caller.address())))
    }

    /// Notes messages whose client had gone when they were stored.
    pub(super) fn note_unanswered(&self, key: Option<KeyHash>, put: &PutResult) {
        if let (Some(key), Some(position)) = (key, put.physical_offsets.first())
            && put.status == PutStatus::Ok
        {
            let why = Unanswered::Certainly { messages: put.physical_offsets.len() as u32 };
            self.repeated.note(key, *position, why, self.writer.runtime.now());
        }
    }

    /// The response to the known send, if this one equals it and its messages can still be delivered. May read from the disk.
    fn first_send(&self, again: &Prepared, known: Known) -> Result<Option<SentMessage>, BrokerError> {
        let store = &self.writer.store;
        let Some(topic) = self.topics.get(again.topic().name()) else { return Ok(None) };
        let (mut first, mut at) = (None::<SentMessage>, known.position);
        // The messages of a batch lie back to back.
        for message in MessageView::iter(again.records()) {
            let Some(record) = store.message_at(at)? else { return Ok(None) };
            let stored = MessageView::parse(&record)?;
            if Content::of(&message?) != Content::of(&stored) {
                return Ok(None);
            }
            let sent = deliverable(store, &self.writer.purges, &topic, &stored)?;
            let Some(sent) = sent.filter(|sent| self.can_commit(&stored, sent)) else { return Ok(None) };
            match &mut first {
                Some(first) => first.put.physical_offsets.push(at),
                None => first = Some(sent),
            }
            at += record.len() as u64;
        }
        Ok(first.filter(|first| match known.why {
            Unanswered::Certainly { messages } => first.put.physical_offsets.len() <= messages as usize,
            Unanswered::InDoubt => true,
        }))
    }

    /// Whether a half message is certain to be open when its producer commits it; true for any other message. Once the broker checks
    /// back, a rollback may be on its way.
    fn can_commit(&self, stored: &MessageView<'_>, sent: &SentMessage) -> bool {
        if stored.topic != topic::TRANSACTION_HALF || planted(Bug::RetryOutlivesFirstCopy) {
            return true;
        }
        let timeout_ms = i64::try_from(self.config.get().broker.transaction_timeout.0).unwrap_or(i64::MAX);
        let own_s = stored.property(names::CHECK_IMMUNITY_TIME_IN_SECONDS).and_then(|text| text.parse().ok());
        let unasked_ms = own_s.map_or(timeout_ms, |own_s: i64| timeout_ms.min(own_s.saturating_mul(1_000)));
        let age_ms = self.writer.runtime.unix_ms().saturating_sub(stored.store_timestamp);
        age_ms < unasked_ms && self.transactions.awaits_outcome(sent.put.queue_offset)
    }
}
