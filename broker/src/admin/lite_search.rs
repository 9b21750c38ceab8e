//! Finds the lite topics (light queues, or LMQ, below a parent topic) whose names contain a search text, for the console.

use std::time::Duration;

use protocol::light_queue;
use serde::Serialize;

use super::lite_lag;
use crate::parts::BrokerParts;

/// Field of GET_PARENT_TOPIC_INFO: the search text in the request, a [`LiteSearchResult`] as JSON in the response.
pub(super) const LITE_SEARCH: &str = "liteSearch";
const RESULTS_MAX: usize = 50;
/// Short, because the console repeats its search every few seconds, and there may be millions of lite topics.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Default, Serialize)]
pub(super) struct LiteSearchResult {
    found: Vec<LiteTopic>,
    /// Whether more lite topics may match.
    is_partial: bool,
    /// Messages in any of the parent's lite topics that no group reads yet, regardless of the search text.
    unclaimed: u64,
}

#[derive(Debug, Serialize)]
struct LiteTopic {
    name: String,
    /// The max offset.
    max: u64,
    /// The store time of the last message.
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
