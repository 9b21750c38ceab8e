//! The ends of queues, and the offset that belongs to a time.

use std::sync::Arc;

use protocol::RequestCode;
use protocol::header::{
    BoundaryType, GetEarliestMsgStoretimeRequestHeader, GetEarliestMsgStoretimeResponseHeader,
    GetMaxOffsetRequestHeader, GetMaxOffsetResponseHeader, GetMinOffsetRequestHeader,
    GetMinOffsetResponseHeader, SearchOffsetRequestHeader, SearchOffsetResponseHeader,
};
use store::Boundary;

use super::queries::MessageQueries;
use crate::error::BrokerError;
use crate::request::{Access, Answer, Request, Row, Run, queue_id, signed, success};
use crate::topic::lite_queue_of;

pub(super) fn rows(queries: &Arc<MessageQueries>) -> Vec<Row> {
    use Access::Read;
    vec![
        Row::new(RequestCode::GetMaxOffset, Read, Run::here(queries, max)).addressed(),
        Row::new(RequestCode::GetMinOffset, Read, Run::here(queries, min)).addressed().unfenced(),
        Row::new(RequestCode::SearchOffsetByTimestamp, Read, Run::worker(queries, by_time))
            .addressed()
            .unfenced(),
        Row::new(RequestCode::GetEarliestMsgStoreTime, Read, Run::worker(queries, earliest_time))
            .addressed()
            .unfenced(),
    ]
}

fn queue(queries: &MessageQueries, request: &Request, topic: &str, id: i32) -> Result<u32, BrokerError> {
    queue_id(queries.topics.queue_of(&request.command, topic, id)?)
}

/// A consumer asks for the end, or for a time, in order to begin there. It must not pass a message that it is owed.
fn for_client(queries: &MessageQueries, request: &Request, queue: (&str, u32), offset: i64) -> i64 {
    let offset = queries.beginnings.limit_asked(&request.caller, queue, offset);
    queries.offsets.answer_asked(&queries.store, &request.caller, queue, offset)
}

/// GET_MAX_OFFSET.
fn max(queries: &Arc<MessageQueries>, request: &Request) -> Answer {
    let header: GetMaxOffsetRequestHeader = request.header()?;
    let queue = queue(queries, request, &header.topic, header.queue_id)?;
    let offset = signed(queries.store.show_max_offset(&header.topic, queue)?);
    let offset = for_client(queries, request, (header.topic.as_str(), queue), offset);
    Ok(success().with_header(&GetMaxOffsetResponseHeader { offset }))
}

/// GET_MIN_OFFSET.
fn min(queries: &Arc<MessageQueries>, request: &Request) -> Answer {
    let header: GetMinOffsetRequestHeader = request.header()?;
    let offset = signed(
        queries.store.min_offset(&header.topic, queue(queries, request, &header.topic, header.queue_id)?),
    );
    Ok(success().with_header(&GetMinOffsetResponseHeader { offset }))
}

/// SEARCH_OFFSET_BY_TIMESTAMP.
fn by_time(queries: &Arc<MessageQueries>, request: &Request) -> Answer {
    let mut header: SearchOffsetRequestHeader = request.header()?;
    if let Some(queue) = lite_queue_of(&request.command, &header.topic)? {
        (header.topic, header.queue_id) = (queue.into(), 0);
    }
    let boundary = match header.boundary_type {
        BoundaryType::Lower => Boundary::Lower,
        BoundaryType::Upper => Boundary::Upper,
    };
    let queue = queue(queries, request, &header.topic, header.queue_id)?;
    let offset = queries.store.offset_by_time(&header.topic, queue, header.timestamp, boundary)?;
    let offset = signed(offset.min(queries.store.show_max_offset(&header.topic, queue)?));
    let offset = for_client(queries, request, (header.topic.as_str(), queue), offset);
    Ok(success().with_header(&SearchOffsetResponseHeader { offset }))
}

/// GET_EARLIEST_MSG_STORETIME; -1 when the queue is empty.
fn earliest_time(queries: &Arc<MessageQueries>, request: &Request) -> Answer {
    let header: GetEarliestMsgStoretimeRequestHeader = request.header()?;
    let timestamp = queries
        .store
        .earliest_time(&header.topic, queue(queries, request, &header.topic, header.queue_id)?)?
        .unwrap_or(-1);
    Ok(success().with_header(&GetEarliestMsgStoretimeResponseHeader { timestamp }))
}
