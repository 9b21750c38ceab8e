//! Lists the lite topics of a parent whose names contain a text, for the console.

use std::time::Duration;

use protocol::light_queue;
use serde::Serialize;

use super::lite_lag;
use crate::parts::BrokerParts;

/// In GET_PARENT_TOPIC_INFO: the request has the text here, and the response a [`LiteSearchResult`] as JSON.
pub(super) const LITE_SEARCH: &str = "liteSearch";
/// The most lite topics in one response.
const RESULTS_MAX: usize = 50;
/// A page repeats its search every few seconds, and a broker may have millions of lite topics.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(200);

/// The result of one search.
#[derive(Debug, Default, Serialize)]
pub(super) struct LiteSearchResult {
    found: Vec<LiteTopic>,
    /// Whether more lite topics may match.
    is_partial: bool,
    /// The messages in the parent's lite topics that none of its groups reads yet, whatever their names.
    unclaimed: u64,
}

#[derive(Debug, Serialize)]
struct LiteTopic {
    name: String,
    /// Its max offset.
    max: u64,
    /// The store time of its last message.
    last: i64,
}

/// Searches, ignoring case. Must not be called on a network thread.
pub(super) fn search(parts: &BrokerParts, parent: &str, text: &str) -> LiteSearchResult {
    let lags = lite_lag::cached_lags(parts);
    let unclaimed = lags.values().find(|lag| lag.parent == parent).map_or(0, |lag| lag.unclaimed);
    let mut search = LiteSearchResult { unclaimed, ..LiteSearchResult::default() };
    let (text, deadline) = (text.to_lowercase(), parts.runtime.now() + SEARCH_TIMEOUT);
    for (queue_name, queue) in parts.store.light().snapshot().iter() {
        let Some((_, name)) =
            light_queue::lite_topic_of(queue_name).filter(|(queue_parent, _)| *queue_parent == parent)
        else {
            continue;
        };
        let is_match = name.to_lowercase().contains(&text);
        if (is_match && search.found.len() == RESULTS_MAX) || parts.runtime.now() >= deadline {
            search.is_partial = true;
            break;
        }
        if is_match {
            search.found.push(LiteTopic { name: name.to_owned(), max: queue.end, last: queue.last_time_ms });
        }
    }
    search
}
