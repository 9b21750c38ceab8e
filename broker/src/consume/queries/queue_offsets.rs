//! Queries for a queue's minimum and maximum offsets, and for the offset at a time.

use std::sync::Arc;

use protocol::RequestCode;
use protocol::header::{
    BoundaryType, GetEarliestMsgStoretimeRequestHeader, GetEarliestMsgStoretimeResponseHeader,
    GetMaxOffsetRequestHeader, GetMaxOffsetResponseHeader, GetMinOffsetRequestHeader,
    GetMinOffsetResponseHeader, SearchOffsetRequestHeader, SearchOffsetResponseHeader,
};
use store::TimeBoundary;

use super::MessageQueries;
use crate::error::BrokerError;
use crate::metadata::topic::addressed_lite_queue;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, queue_id, signed, success};

pub(crate) fn handlers(queries: &Arc<MessageQueries>) -> Vec<HandlerSpec> {
    use Access::Read;
    vec![
        HandlerSpec::new(RequestCode::GetMaxOffset, Read, Runner::inline(queries, get_max_offset))
            .with_broker_name_check(),
        HandlerSpec::new(RequestCode::GetMinOffset, Read, Runner::inline(queries, get_min_offset))
            .with_broker_name_check()
            .without_read_barrier(),
        HandlerSpec::new(
            RequestCode::SearchOffsetByTimestamp,
            Read,
            Runner::worker(queries, search_offset_by_time),
        )
        .with_broker_name_check()
        .without_read_barrier(),
        HandlerSpec::new(
            RequestCode::GetEarliestMsgStoreTime,
            Read,
            Runner::worker(queries, get_earliest_time),
        )
        .with_broker_name_check()
        .without_read_barrier(),
    ]
}

fn resolve_queue(
    queries: &MessageQueries,
    request: &Request,
    topic: &str,
    id: i32,
) -> Result<u32, BrokerError> {
    queue_id(queries.topics.resolve_queue(&request.command, topic, id)?)
}

/// Adjusts a queried offset, because a consumer may start there and must not skip messages that its group has yet to get.
fn adjust_for_client(
    queries: &MessageQueries,
    request: &Request,
    topic: &str,
    queue: u32,
    offset: i64,
) -> i64 {
    let offset = queries.initial_offsets.clamp_queried_offset(&request.caller, topic, queue, offset);
    queries.offsets.record_and_cap_queried_offset(&queries.store, &request.caller, topic, queue, offset)
}

fn get_max_offset(queries: &Arc<MessageQueries>, request: &Request) -> HandlerResult {
    let header: GetMaxOffsetRequestHeader = request.header()?;
    let queue = resolve_queue(queries, request, &header.topic, header.queue_id)?;
    // Once an offset is *exposed*, no message gets a lower one, even after a power cut.
    let offset = signed(queries.store.expose_max_offset(&header.topic, queue)?);
    let offset = adjust_for_client(queries, request, header.topic.as_str(), queue, offset);
    Ok(success().with_header(&GetMaxOffsetResponseHeader { offset }))
}

fn get_min_offset(queries: &Arc<MessageQueries>, request: &Request) -> HandlerResult {
    let header: GetMinOffsetRequestHeader = request.header()?;
    let offset = signed(
        queries
            .store
            .min_offset(&header.topic, resolve_queue(queries, request, &header.topic, header.queue_id)?),
    );
    Ok(success().with_header(&GetMinOffsetResponseHeader { offset }))
}

fn search_offset_by_time(queries: &Arc<MessageQueries>, request: &Request) -> HandlerResult {
    let mut header: SearchOffsetRequestHeader = request.header()?;
    if let Some(queue) = addressed_lite_queue(&request.command, &header.topic)? {
        (header.topic, header.queue_id) = (queue.into(), 0);
    }
    let boundary = match header.boundary_type {
        BoundaryType::Lower => TimeBoundary::Lower,
        BoundaryType::Upper => TimeBoundary::Upper,
    };
    let queue = resolve_queue(queries, request, &header.topic, header.queue_id)?;
    let offset = queries.store.offset_by_time(&header.topic, queue, header.timestamp, boundary)?;
    let offset = signed(offset.min(queries.store.expose_max_offset(&header.topic, queue)?));
    let offset = adjust_for_client(queries, request, header.topic.as_str(), queue, offset);
    Ok(success().with_header(&SearchOffsetResponseHeader { offset }))
}

/// GET_EARLIEST_MSG_STORETIME; -1 when the queue is empty.
fn get_earliest_time(queries: &Arc<MessageQueries>, request: &Request) -> HandlerResult {
    let header: GetEarliestMsgStoretimeRequestHeader = request.header()?;
    let timestamp = queries
        .store
        .earliest_time(&header.topic, resolve_queue(queries, request, &header.topic, header.queue_id)?)?
        .unwrap_or(-1);
    Ok(success().with_header(&GetEarliestMsgStoretimeResponseHeader { timestamp }))
}
