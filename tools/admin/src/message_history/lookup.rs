//! Finds a message by id, as the starting point of its history.
//!
//! The "copies" of a message are the records that share its unique key. A "hidden" copy is a half or delayed message in a
//! system topic, which consumers cannot see.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use protocol::header::QueryMessageRequestHeader;
use protocol::message::MessageExt;
use protocol::message_id::OffsetMessageId;
use protocol::{ResponseCode, topic};

use super::origin::{HIDDEN_TOPICS, destination, is_half_or_delayed, is_recall, original_topic};
use crate::error::AdminError;
use crate::key_search::{KeySearch, StoreLocation, likely_store_times, new_cursors};
use crate::messages::{self, LocatedMessage};
use crate::session::{Session, preferred_address};
use crate::topics;

/// Finds a message by any id. A 4.x client's unique key looks like an offset message id, so both are tried.
pub(super) async fn find(
    session: &Session,
    topic: Option<&str>,
    id: &str,
) -> Result<LocatedMessage, AdminError> {
    let mut search = KeySearch::new(session);
    if let Ok(position) = OffsetMessageId::parse(id) {
        // Only if the request names a topic does a broker return the queue offset, so fetch again once the topic is known.
        match messages::by_offset_id(session, topic, position).await {
            Ok(found) if topic.is_some() => return Ok(found),
            Ok(found) => return messages::by_offset_id(session, Some(&found.message.topic), position).await,
            // Brokers use this code for a position without a message.
            Err(error) if error.has_code(ResponseCode::SystemError) => {}
            Err(error) => search.failure = Some(error),
        }
    }
    let all = session.cluster_info().await?.broker_addr_table;
    let brokers = all
        .values()
        .filter_map(|broker| Some((broker.broker_name.clone(), preferred_address(broker)?)))
        .collect();
    let mut lookup = MessageLookup { search, brokers, key: id };
    let copies = match topic {
        Some(topic) => lookup.in_topic(topic).await,
        None => lookup.in_all_topics(session).await?,
    };
    let Some(copy) = copies.into_iter().min_by_key(|copy| is_half_or_delayed(&copy.message)) else {
        return Err(lookup
            .search
            .failure
            .unwrap_or_else(|| AdminError::MessageUnknown { id: id.to_owned() }));
    };
    let topic = topic.unwrap_or_else(|| original_topic(&copy.message));
    if copy.message.topic == topic {
        return Ok(copy);
    }
    Ok(lookup.original(&copy, topic).await.unwrap_or(copy))
}

/// Calls `on_message` with one broker's delayed and half messages that the query would find once they reach its topic.
/// Skips the ids in `seen_ids`, and adds the others. Rolled-back and recalled messages are included: only their history
/// tells them apart.
pub async fn for_each_pending(
    session: &Session,
    address: &str,
    header: &QueryMessageRequestHeader,
    is_unique: bool,
    seen_ids: &mut BTreeSet<String>,
    mut on_message: impl FnMut(MessageExt),
) -> Result<(), AdminError> {
    for hidden in HIDDEN_TOPICS {
        let hidden_header = QueryMessageRequestHeader { topic: hidden.into(), ..header.clone() };
        let add = |copy: MessageExt| {
            let is_pending =
                is_half_or_delayed(&copy) && !is_recall(&copy) && destination(&copy) == header.topic.as_str();
            if is_pending && seen_ids.insert(copy.message_id()) {
                on_message(copy);
            }
        };
        // A user may be allowed to read the topic, but not the system topics.
        if let Err(error) =
            messages::query_each_returning_remark(session, address, &hidden_header, is_unique, add).await
            && !error.has_code(ResponseCode::NoPermission)
        {
            return Err(error);
        }
    }
    Ok(())
}

struct MessageLookup<'a> {
    search: KeySearch<'a>,
    /// Addresses by broker name.
    brokers: BTreeMap<String, String>,
    key: &'a str,
}

impl MessageLookup<'_> {
    /// The latest copies that are in `topic` or pending for it, oldest first.
    async fn in_topic(&mut self, topic: &str) -> Vec<LocatedMessage> {
        let is_match =
            |copy: &LocatedMessage| copy.message.topic == topic || original_topic(&copy.message) == topic;
        let cursors = new_cursors(&self.brokers, &[&[topic][..], &HIDDEN_TOPICS].concat(), self.key);
        let should_stop =
            |found: &[LocatedMessage]| found.iter().any(|copy| is_match(copy) && !is_recall(&copy.message));
        let mut found = self.search.search_backwards(cursors, should_stop).await;
        found.retain(is_match);
        self.search.find_missed_copies(found, &self.brokers, topic, self.key).await
    }

    /// Like [`Self::in_topic`], for all topics. Each topic costs reads, so the time encoded in the id is tried before
    /// the whole log.
    async fn in_all_topics(&mut self, session: &Session) -> Result<Vec<LocatedMessage>, AdminError> {
        let all = topics::all(session).await?.topic_list;
        let mut names: Vec<&str> = all.iter().map(String::as_str).collect();
        names.retain(|name| !topic::is_retry(name) && !HIDDEN_TOPICS.contains(name));
        names.extend(HIDDEN_TOPICS);
        let mut windows = likely_store_times(self.key, Timestamp::now(), &session.zone);
        windows.push(0..=i64::MAX);
        for window in windows {
            let mut cursors = new_cursors(&self.brokers, &names, self.key);
            cursors.iter_mut().for_each(|cursor| cursor.set_times(&window));
            let should_stop = |found: &[LocatedMessage]| found.iter().any(|copy| !is_recall(&copy.message));
            let found = self.search.search_backwards(cursors, should_stop).await;
            if !found.is_empty() {
                return Ok(found);
            }
        }
        Ok(Vec::new())
    }

    /// Finds the copy in `topic`, given another `copy`. It is newer than a hidden copy, and older than a retry or dead letter.
    async fn original(&mut self, copy: &LocatedMessage, topic: &str) -> Option<LocatedMessage> {
        let mut cursors = new_cursors(&self.brokers, &[topic], self.key);
        if destination(&copy.message) == topic {
            cursors =
                cursors.into_iter().map(|cursor| cursor.since(StoreLocation::from_message(copy))).collect();
        }
        self.search.search_backwards(cursors, |found| !found.is_empty()).await.into_iter().next()
    }
}
