//! Reads the messages of the sessions that a receive has claimed, and moves past those that cannot be delivered.

use std::sync::Arc;

use bytes::Bytes;
use protocol::light;
use store::{LightMessage, LightQueue, StoreError};

use super::change::Operation;
use super::claim::Claimed;
use super::receive::{Outgoing, Receive};
use super::service::LiteService;
use super::session::{Progress, progress_at};
use crate::consumer_group::Group;
use crate::error::BrokerError;
use crate::pop::store_dead_letter;
use crate::request::{download_for, fits_response, read_in};

/// The bytes of messages after which a response takes no further one.
const RESPONSE_BYTES: usize = 4 << 20;

type Read = Result<Option<(LightQueue, Vec<LightMessage>)>, StoreError>;

impl LiteService {
    /// Reads the first messages of the sessions, until a response is full.
    pub(super) async fn read(
        &self,
        receive: &Receive,
        claimed: &[Claimed],
    ) -> Result<Vec<Read>, BrokerError> {
        let store = Arc::clone(&self.parts.writer.store);
        let asked =
            |one: &Claimed| (light::queue_of(&receive.header.topic, &one.name), one.from, one.count_max);
        let asked: Vec<_> = claimed.iter().map(asked).collect();
        let read = move || {
            let (mut all, mut room) = (Vec::with_capacity(asked.len()), RESPONSE_BYTES);
            for (queue, from, count_max) in asked {
                let read = store.light_messages(&queue, from, (count_max, room));
                let messages = read.iter().flatten().flat_map(|(_, messages)| messages);
                let bytes = messages.filter_map(|message| message.record.as_ref()).map(Bytes::len).sum();
                if !fits_response(RESPONSE_BYTES - room, bytes) {
                    break;
                }
                room = room.saturating_sub(bytes);
                all.push(read);
                if room == 0 {
                    break;
                }
            }
            // Sessions that wait for the object store, or for a repair, hold up no other.
            let mut errors = all.iter().filter_map(|read: &Read| read.as_ref().err());
            match errors.find(|error| download_for(error).is_some()) {
                Some(error) if all.iter().all(Result::is_err) => Err(error.clone()),
                _ => Ok(all),
            }
        };
        read_in(&self.parts.readers, receive.caller.number(), read).await
    }

    /// The messages of a session that can be delivered. If its first one cannot, or none is wanted, the group moves on instead.
    pub(super) async fn deliverable(
        &self,
        receive: &Receive,
        group: &Group,
        Claimed { name, session, from, .. }: &Claimed,
        read: Read,
    ) -> Result<Vec<Outgoing>, BrokerError> {
        // The lite topic may have expired since the claim, and begun again.
        let is_same = |queue: &LightQueue| {
            session.progress.offset_in(queue.begins_at).map_or(*from <= queue.first, |own| own == *from)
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
            last.map_or(0, |last| last.next_count((one.offset, one.position), is_same_attempt))
        };
        // Between a dead letter and the move, a transfer would have the next leader store another copy.
        let mut guard = None;
        let to = match messages.first().map(|first| (first, &first.record)) {
            None if *from >= queue.end => return Ok(Vec::new()),
            // Retention has deleted all that the group has not read.
            None => progress_at(queue.end, &queue),
            Some((first, None)) => Progress::behind(first.offset, first.position),
            // Only the first: the others were held up by it, and begin with no attempt.
            Some((first, Some(record))) if count(first) > group.retries_max() => {
                guard = self.parts.writer.log.defer_transfer();
                store_dead_letter(&self.parts.dead_letters, group, record, count(first)).await?;
                Progress::behind(first.offset, first.position)
            }
            Some(_) => {
                let sound = |one: LightMessage| {
                    let (offset, position, count) = (one.offset, one.position, count(&one));
                    Some(Outgoing { record: one.record?, offset, position, count })
                };
                let mut outgoing: Vec<_> = messages.into_iter().map_while(sound).collect();
                let behind = outgoing.last().map(|last| Progress::behind(last.offset, last.position));
                let was_open = |one: &Outgoing| {
                    last.is_some_and(|last| last.open().any(|open| open.position == one.position))
                };
                outgoing.retain(|one| was_open(one) || receive.tags.matches(&one.record));
                match behind {
                    Some(behind) if outgoing.is_empty() => behind,
                    _ => return Ok(outgoing),
                }
            }
        };
        let moves = vec![(name.to_string(), Some(session.expected()), to)];
        self.change(receive.bound().change(&Operation::Move(moves))).await?;
        drop(guard);
        Ok(Vec::new())
    }
}
