//! Searches for a unique key from the end of the log, so that finding a recent message is cheap in a log of any size
//! (docs/design/storage.md#the-key-index).
//!
//! Invariant: an empty result means that the cursors were exhausted, or a failure is recorded.

mod cursor;
mod id_time;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use protocol::ResponseCode;

use self::cursor::INDEX_FILES_MAX;
pub(crate) use self::cursor::{SearchCursor, StoreLocation};
pub(crate) use self::id_time::likely_store_times;
use crate::concurrency::call_all;
use crate::error::AdminError;
use crate::messages::{LocatedMessage, UNIQUE_KEY_RESULTS_MAX};
use crate::session::Session;

/// Runs [`SearchCursor`]s. Skips a broker after its first failure, so that each broker times out only once.
pub(crate) struct KeySearch<'a> {
    session: &'a Session,
    failed: BTreeSet<String>,
    /// The most recent error from any broker.
    pub(crate) failure: Option<AdminError>,
}

impl<'a> KeySearch<'a> {
    pub(crate) fn new(session: &'a Session) -> Self {
        Self { session, failed: BTreeSet::new(), failure: None }
    }

    /// Moves all cursors back in growing steps until `is_enough` holds. A producer's retry may have stored duplicates, so
    /// the search then continues until an index file has none. Returns the messages, oldest first.
    pub(crate) async fn search_backwards(
        &mut self,
        mut cursors: Vec<SearchCursor>,
        is_enough: impl Fn(&[LocatedMessage]) -> bool,
    ) -> Vec<LocatedMessage> {
        let mut found = Vec::new();
        let mut files = 1;
        loop {
            cursors.retain(|cursor| cursor.before.is_some() && !self.failed.contains(&cursor.broker));
            let had_enough = is_enough(&found);
            // Whether a broker still has local index files to search.
            let is_local = cursors.iter().any(|cursor| cursor.before > Some(0));
            if cursors.is_empty() || (had_enough && !is_local) {
                return found;
            }
            let count_before = found.len();
            // Tiered storage is slow, so it comes after all local files.
            let due = cursors.iter_mut().filter(|cursor| !is_local || cursor.before > Some(0)).collect();
            found.append(&mut self.step(due, if had_enough { 1 } else { files }).await);
            sort_and_dedup(&mut found);
            if had_enough && (found.len() == count_before || found.len() >= UNIQUE_KEY_RESULTS_MAX as usize) {
                return found;
            }
            files = INDEX_FILES_MAX.min(2 * files);
        }
    }

    /// Adds the copies of a message in `topic` that [`Self::search_backwards`] may have missed.
    pub(crate) async fn find_missed_copies(
        &mut self,
        mut found: Vec<LocatedMessage>,
        brokers: &BTreeMap<String, String>,
        topic: &str,
        key: &str,
    ) -> Vec<LocatedMessage> {
        let Some(oldest_ms) = found.first().map(|copy| copy.message.store_timestamp) else {
            // The topic may have been deleted. This search also reports that the user may not read it.
            let mut cursors = new_cursors(brokers, &[topic], key);
            cursors.iter_mut().for_each(|cursor| cursor.skips_unqueued_messages = false);
            return self.search_backwards(cursors, |found| !found.is_empty()).await;
        };
        // A message that is resent much later still has the time of its first send in its id, so search that time too.
        for window in likely_store_times(key, Timestamp::now(), &self.session.zone) {
            if *window.end() < oldest_ms {
                let mut cursors = new_cursors(brokers, &[topic], key);
                cursors.iter_mut().for_each(|cursor| cursor.set_times(&window));
                found.append(&mut self.search_backwards(cursors, |found| !found.is_empty()).await);
            }
        }
        sort_and_dedup(&mut found);
        found
    }

    async fn step(&mut self, cursors: Vec<&mut SearchCursor>, files: u64) -> Vec<LocatedMessage> {
        // Query each broker once first, to find the unresponsive ones.
        let mut brokers = BTreeSet::new();
        let (first, rest): (Vec<_>, Vec<_>) =
            cursors.into_iter().partition(|cursor| brokers.insert(cursor.broker.clone()));
        let session = self.session;
        let mut found = Vec::new();
        for mut cursors in [first, rest] {
            cursors.retain(|cursor| !self.failed.contains(&cursor.broker));
            let outcomes = call_all(&mut cursors, |cursor| cursor.step(session, files)).await;
            for (cursor, outcome) in cursors.iter().zip(outcomes) {
                match outcome {
                    Ok(mut matches) => found.append(&mut matches),
                    // A user may be allowed to read only some topics.
                    Err(error)
                        if error.has_code(ResponseCode::NoPermission) && cursor.skips_unqueued_messages => {}
                    Err(error) => {
                        self.failed.insert(cursor.broker.clone());
                        self.failure = Some(error);
                    }
                }
            }
        }
        found
    }
}

/// A cursor for each of these topics on each broker, for messages with their bodies. `brokers` has addresses by name.
pub(crate) fn new_cursors(
    brokers: &BTreeMap<String, String>,
    topics: &[&str],
    key: &str,
) -> Vec<SearchCursor> {
    let mut cursors = Vec::new();
    for (broker, address) in brokers {
        cursors
            .extend(topics.iter().map(|topic| SearchCursor::new(broker, address, topic, key).with_bodies()));
    }
    cursors
}

pub(crate) fn sort_and_dedup(copies: &mut Vec<LocatedMessage>) {
    fn sort_key(found: &LocatedMessage) -> (i64, u64, &str) {
        (found.message.store_timestamp, found.message.physical_offset, &found.broker)
    }
    copies.sort_by(|one, other| sort_key(one).cmp(&sort_key(other)));
    copies.dedup_by(|one, other| sort_key(one) == sort_key(other));
}
