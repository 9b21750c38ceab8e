//! Reads the messages of the *sessions* (a group's state in one lite topic) that a receive has reserved.

use std::sync::Arc;

use bytes::Bytes;
use protocol::light_queue;
use store::{LightMessage, LightQueue, StoreError};

use super::LiteService;
use super::receive::{LiteReceive, OutgoingMessage};
use crate::consume::lite::change::LiteOperation;
use crate::consume::lite::claim::ClaimedSession;
use crate::consume::lite::session::{LiteProgress, progress_at};
use crate::consume::pop::store_dead_letter;
use crate::error::BrokerError;
use crate::metadata::consumer_group::Group;
use crate::request::{download_for_store_error, fits_response, read_in_pool};

/// A response takes no further message once it has this many bytes.
const RESPONSE_BYTES: usize = 4 << 20;

type SessionRead = Result<Option<(LightQueue, Vec<LightMessage>)>, StoreError>;

impl LiteService {
    /// Reads the first messages of the sessions, until a response is full.
    pub(super) async fn read(
        &self,
        receive: &LiteReceive,
        claimed: &[ClaimedSession],
    ) -> Result<Vec<SessionRead>, BrokerError> {
        let store = Arc::clone(&self.parts.writer.store);
        let requests = |one: &ClaimedSession| {
            (light_queue::queue_of(&receive.header.topic, &one.name), one.from, one.count_max)
        };
        let requests: Vec<_> = claimed.iter().map(requests).collect();
        let read = move || {
            let (mut all, mut bytes_left) = (Vec::with_capacity(requests.len()), RESPONSE_BYTES);
            for (queue, from, count_max) in requests {
                let read = store.light_messages(&queue, from, count_max, bytes_left);
                let messages = read.iter().flatten().flat_map(|(_, messages)| messages);
                let bytes = messages.filter_map(|message| message.record.as_ref()).map(Bytes::len).sum();
                if !fits_response(RESPONSE_BYTES - bytes_left, bytes) {
                    break;
                }
                bytes_left = bytes_left.saturating_sub(bytes);
                all.push(read);
                if bytes_left == 0 {
                    break;
                }
            }
            // Sessions that wait for the object store or for the repair of a corrupt record must not block the others.
            let mut errors = all.iter().filter_map(|read: &SessionRead| read.as_ref().err());
            match errors.find(|error| download_for_store_error(error).is_some()) {
                Some(error) if all.iter().all(Result::is_err) => Err(error.clone()),
                _ => Ok(all),
            }
        };
        read_in_pool(&self.parts.readers, receive.caller.connection_id(), read).await
    }

    /// A session's deliverable messages. If the first is undeliverable, or none matches the tags, advances the group
    /// instead.
    pub(super) async fn deliverable(
        &self,
        receive: &LiteReceive,
        group: &Group,
        ClaimedSession { name, session, from, .. }: &ClaimedSession,
        read: SessionRead,
    ) -> Result<Vec<OutgoingMessage>, BrokerError> {
        // The lite topic may have expired and been recreated since the claim.
        let is_same = |queue: &LightQueue| {
            session
                .progress
                .resume_offset(queue.first_position)
                .map_or(*from <= queue.first, |own| own == *from)
        };
        let Some((queue, messages)) = read?.filter(|(queue, _)| is_same(queue)) else {
            return Ok(Vec::new());
        };
        let last = session.delivery.as_deref();
        let is_same_attempt = last.is_some_and(|last| {
            Some(last.attempt.id.as_str()) == receive.attempt_id()
                && last.attempt.client == *receive.header.client_id
        });
        let count = |one: &LightMessage| {
            last.map_or(0, |last| last.next_count(one.offset, one.position, is_same_attempt))
        };
        // A leadership transfer between storing the dead letter and advancing the group would duplicate the dead letter.
        let mut guard = None;
        let to = match messages.first().map(|first| (first, &first.record)) {
            None if *from >= queue.end => return Ok(Vec::new()),
            // Retention has deleted all unread messages.
            None => progress_at(queue.end, &queue),
            // Skip a corrupt or deleted record.
            Some((first, None)) => LiteProgress::after(first.offset, first.position),
            // Dead-letter only the first message: the others were blocked by it, and start with no attempts.
            Some((first, Some(record))) if count(first) > group.retries_max() => {
                guard = self.parts.writer.log.defer_leader_transfer();
                store_dead_letter(&self.parts.dead_letters, group, record, count(first)).await?;
                LiteProgress::after(first.offset, first.position)
            }
            Some(_) => {
                let to_outgoing = |one: LightMessage| {
                    let (offset, position, count) = (one.offset, one.position, count(&one));
                    Some(OutgoingMessage { record: one.record?, offset, position, count })
                };
                let mut outgoing: Vec<_> = messages.into_iter().map_while(to_outgoing).collect();
                let past_last = outgoing.last().map(|last| LiteProgress::after(last.offset, last.position));
                let was_unacked = |one: &OutgoingMessage| {
                    last.is_some_and(|last| last.unacked().any(|unacked| unacked.position == one.position))
                };
                outgoing.retain(|one| was_unacked(one) || receive.tags.matches(&one.record));
                match past_last {
                    Some(past_last) if outgoing.is_empty() => past_last,
                    _ => return Ok(outgoing),
                }
            }
        };
        let moves = vec![(name.to_string(), Some(session.expected()), to)];
        self.change(receive.bound_group().change(&LiteOperation::Move(moves))).await?;
        drop(guard);
        Ok(Vec::new())
    }
}
