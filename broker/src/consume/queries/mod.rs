//! Finds messages by key, by physical offset, and by queue offset.

pub(crate) mod queue_offsets;

use std::sync::Arc;

use bytes::Bytes;
use protocol::RequestCode;
use protocol::body::{Body, ConsumeQueueData, QueryConsumeQueueResponseBody};
use protocol::header::{
    QueryConsumeQueueRequestHeader, QueryMessageRequestHeader, QueryMessageResponseHeader,
    ViewMessageRequestHeader,
};
use store::{KeyQuery, KeyResult, KeyScope, MessageStore, StoreError};

use crate::clients::Clients;
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::metadata::consumer_offset::OffsetTable;
use crate::metadata::initial_offset::InitialOffsets;
use crate::metadata::topic::TopicTable;
use crate::produce::PurgeIndex;
use crate::request::{
    Access, HandlerResult, HandlerSpec, Request, Runner, WorkerOutcome, WorkerResult, queue_id, signed,
    success, unsigned,
};

/// The most bytes of one response. The first message is always included.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// Marks the key as a unique key. Source: RocketMQ `MixAll.UNIQUE_MSG_QUERY_FLAG`.
const UNIQUE_KEY_QUERY: &str = "_UNIQUE_KEY_QUERY";
/// The most consume queue entries in one response.
const UNITS_MAX: usize = 1_000;

pub(crate) struct MessageQueries {
    pub(crate) initial_offsets: Arc<InitialOffsets>,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) tiered: Arc<tiered::TieredReader>,
    /// Recognizes the messages of deleted topics.
    pub(crate) purges: Arc<PurgeIndex>,
}

pub(crate) fn handlers(queries: &Arc<MessageQueries>) -> Vec<HandlerSpec> {
    use Access::Read;
    vec![
        HandlerSpec::new(RequestCode::QueryMessage, Read, Runner::worker_then_task(queries, query_by_key))
            .without_read_barrier(),
        // A message id names the broker that stored the message; the bytes are the same everywhere, at the same offset.
        HandlerSpec::new(RequestCode::ViewMessageById, Read, Runner::worker(queries, view_by_id))
            .served_by_followers(),
        HandlerSpec::new(RequestCode::QueryConsumeQueue, Read, Runner::worker(queries, query_consume_queue))
            .without_read_barrier(),
    ]
}

/// QUERY_MESSAGE: searches the local log, and then tiered storage if that may have more messages.
fn query_by_key(queries: &Arc<MessageQueries>, request: &Request) -> WorkerResult {
    let header: QueryMessageRequestHeader = request.header()?;
    let flag = request.command.ext_fields.get(UNIQUE_KEY_QUERY);
    let is_unique = flag.is_some_and(|flag| flag.eq_ignore_ascii_case("true"));
    let (count_max, returned_max) = if is_unique {
        let limit = queries.config.get().store.query_max as usize;
        (limit, limit)
    } else {
        let limit = queries.config.get().store.key_query_max as usize;
        // One extra message reveals that the result is truncated.
        (usize::try_from(header.max_num).unwrap_or(0).clamp(1, limit + 1), limit)
    };
    let scope = parse_scope(request)?;
    let mut found = search_locally(queries, &key_query(&header, count_max), &scope)?;
    let remaining =
        if is_unique && !found.messages.is_empty() { 0 } else { count_max - found.messages.len() };
    let log_start = queries.store.commit_log_min();
    let has_older = scope.positions.start < log_start;
    // A paged search reads tiered storage in a separate last page, requested with `searchBefore=0`.
    let is_local_page = scope.files_max < u64::MAX && scope.positions.end > 0;
    if has_older && is_local_page {
        found.next_before.get_or_insert(0);
    } else if has_older && remaining > 0 && queries.tiered.serves_reads() {
        let queries = Arc::clone(queries);
        return Ok(WorkerOutcome::Task(Box::pin(async move {
            let tiered = Arc::clone(&queries.tiered);
            let older = async move { tiered.query(&key_query(&header, remaining), log_start).await };
            let (older, failure) = match queries.tiered.bucket() {
                Some((_, threads)) => threads.run(older).await,
                None => older.await,
            };
            found.messages.extend(older);
            key_response(&found, failure, returned_max, is_unique)
        })));
    }
    key_response(&found, None, returned_max, is_unique).map(WorkerOutcome::Response)
}

/// The matching messages of the local log, as clients must see them.
fn search_locally(
    queries: &MessageQueries,
    query: &KeyQuery<'_>,
    scope: &KeyScope,
) -> Result<KeyResult, StoreError> {
    let mut found = queries.store.query_scoped(query, scope)?;
    let visible = found.messages.into_iter().filter(|record| !queries.purges.is_of_deleted_topic(record));
    found.messages =
        visible.map(|record| queries.store.with_logical_offset(record)).collect::<Result<_, _>>()?;
    Ok(found)
}

/// The response to a query by key. `failure` is the error that ended the search of tiered storage early.
fn key_response(
    found: &KeyResult,
    failure: Option<StoreError>,
    returned_max: usize,
    is_unique: bool,
) -> HandlerResult {
    if found.messages.is_empty() && found.next_before.is_none() {
        return Err(failure.map_or(BrokerError::KeyNotFound, BrokerError::from));
    }
    let (body, truncation) = encode_body(&found.messages, returned_max);
    let header = QueryMessageResponseHeader {
        index_last_update_timestamp: found.index_timestamp,
        index_last_update_phyoffset: signed(found.index_offset),
    };
    // Return a partial result even if the rest of the search failed.
    let mut response = success();
    if let Some(position) = found.next_before {
        response = response.with_ext("nextSearchBefore", &position.to_string());
    }
    // Tools read the copies of a unique key in pages.
    let reason = failure.map(|error| error.to_string()).or_else(|| truncation.filter(|_| !is_unique));
    response.remark = reason.map(|reason| format!("the result is partial: {reason}"));
    Ok(response.with_header(&header).with_body(body))
}

/// The first messages that fit into a response, and the reason for any truncation.
fn encode_body(messages: &[Bytes], count_max: usize) -> (Bytes, Option<String>) {
    let mut body_bytes = 0;
    for (count, message) in messages.iter().enumerate() {
        let advice = if count == count_max {
            "raise the broker's maxMsgsNumBatch, or query an earlier time range"
        } else if count > 0 && body_bytes + message.len() > RESPONSE_BYTES_MAX {
            "the response is full, so query an earlier time range"
        } else {
            body_bytes += message.len();
            continue;
        };
        return (
            messages[..count].concat().into(),
            Some(format!("only the latest {count} messages with this key are returned; {advice}")),
        );
    }
    (messages.concat().into(), None)
}

/// The fields with which only Trireme's tools limit a query (docs/design/storage.md#the-key-index).
fn parse_scope(request: &Request) -> Result<KeyScope, BrokerError> {
    let fields = &request.command.ext_fields;
    let number = |name: &'static str, default: u64| {
        let Some(text) = fields.get(name) else { return Ok(default) };
        text.parse().map_err(|_| BrokerError::Parameter {
            name,
            value: text.chars().take(64).collect(),
            allowed: "a number that is not negative",
        })
    };
    Ok(KeyScope {
        positions: number("searchFrom", 0)?..number("searchBefore", u64::MAX)?,
        files_max: number("searchFiles", u64::MAX)?,
        is_queued_only: fields.get("searchQueuedOnly") == Some("true"),
    })
}

fn key_query(header: &QueryMessageRequestHeader, count_max: usize) -> KeyQuery<'_> {
    let (begin, end) = (header.begin_timestamp, header.end_timestamp);
    KeyQuery { topic: &header.topic, key: &header.key, count_max, begin, end }
}

fn view_by_id(queries: &Arc<MessageQueries>, request: &Request) -> HandlerResult {
    let header: ViewMessageRequestHeader = request.header()?;
    let missing = || BrokerError::MessageMissing { offset: header.offset };
    let offset = u64::try_from(header.offset).map_err(|_| missing())?;
    let message = queries.store.local_or_tiered_message_at(offset)?.ok_or_else(missing)?;
    request.check_stored_message_access(&message)?;
    // A slave that compares the record with its own names no topic, and needs the bytes unchanged.
    let is_for_client = header.topic.as_deref().is_some_and(|topic| !topic.is_empty());
    if is_for_client && queries.purges.is_of_deleted_topic(&message) {
        return Err(missing());
    }
    let message = if is_for_client { queries.store.with_logical_offset(message)? } else { message };
    Ok(success().with_body(message))
}

/// QUERY_CONSUME_QUEUE: the raw entries of a consume queue, for operators who look for a message that does not arrive.
fn query_consume_queue(queries: &Arc<MessageQueries>, request: &Request) -> HandlerResult {
    let header: QueryConsumeQueueRequestHeader = request.header()?;
    let topic = header.topic.as_deref().unwrap_or_default();
    let id = queue_id(header.queue_id)?;
    let queue = queries.store.find_queue(topic, id);
    let queue =
        queue.ok_or_else(|| BrokerError::ConsumeQueueUnknown { topic: topic.to_owned(), queue: id })?;
    let group = header.consumer_group.as_deref().unwrap_or_default();
    let subscription =
        queries.clients.read().subscription(group, topic).and_then(|(_, subscription)| subscription);
    let filter = subscription.as_ref().and_then(|subscription| subscription.filter.as_ref().ok());
    let from = unsigned(header.index).max(queue.min_offset());
    let count = usize::try_from(header.count).unwrap_or(0).clamp(1, UNITS_MAX);
    let mut found = Vec::new();
    queue.units(from, count, &mut found)?;
    let entries = found.iter().map(|unit| ConsumeQueueData {
        physic_offset: signed(unit.physical_offset),
        physic_size: i32::try_from(unit.bytes).unwrap_or(i32::MAX),
        tags_code: unit.tags_code,
        eval: filter.is_some_and(|filter| filter.matches_tags(unit.tags_code)),
        ..ConsumeQueueData::default()
    });
    // RocketMQ prints its filter as JSON, and has none for tags.
    let filter =
        if subscription.is_some() { "null".to_owned() } else { format!("{group}@{topic} is not online!") };
    let body = QueryConsumeQueueResponseBody {
        max_queue_index: signed(queue.max_offset()),
        min_queue_index: signed(queue.min_offset()),
        queue_data: Some(entries.collect()),
        subscription_data: subscription.map(|subscription| subscription.data.clone()),
        filter_data: (!group.is_empty()).then_some(filter),
    };
    Ok(success().with_body(body.encode()))
}
