//! POP: consumers take messages without owning a queue, and acknowledge each.
//!
//! A message that is not acknowledged in time is delivered again from where it is stored. So there are no retry topics, and
//! nothing is written for a message that is acknowledged quickly (docs/design/consumers.md#pop).

mod ack_requests;
mod alarms;
mod assignment;
mod batch_ack;
mod claimed;
mod copies;
mod delivery_owner;
mod feature;
mod forwards;
mod in_progress;
mod leases;
mod modes;
mod pending_pops;
mod pop_result;
mod proxied;
mod queue;
mod receipt_fields;
mod reply;
mod requests;
mod revive;
mod revive_log;
mod service;
mod shutdown_returns;
mod table;
mod tag_set;

pub(crate) use ack_requests::{
    SUSPEND_FIELD, UNDELIVERED_FIELD, UNDELIVERED_TOO_LARGE, ack_and_wait, acknowledge, change_invisible,
    forward_to_dead_letters, lite_topic_of, store_dead_letter,
};
pub(crate) use assignment::AssignmentRequests;
pub(crate) use claimed::with_reconsume_times;
pub(crate) use delivery_owner::{
    AckTarget, DeliveredMessage, DeliveryTracker, InFlightState, UnackedRecord, malformed_handle,
};
pub(crate) use feature::PopFeature;
pub(crate) use feature::inspection::PopQueueView;
pub(crate) use feature::moves::{
    for_each_concurrent, may_dead_letter, report_dead_letters, retention_pause_max,
};
pub(crate) use in_progress::{is_first_attempt_in_progress, is_held_by_consumer, make_retry_detectable};
pub(crate) use leases::{LeaseAction, LeaseRequest, VIA_FIELD};
pub(crate) use progress::GroupQueue;
pub(crate) use proxied::{ProxiedCall, ProxiedReceive, SUPERSEDED_FIELD};
pub(crate) use reply::attempt_finished_response;
pub(crate) use requests::undo;
pub(crate) use revive::{logical_offsets, start_reviver};
pub(crate) use revive_log::ReviveWindow;
pub(crate) use service::redelivery::ORIGIN_TOPIC_FIELD;
pub(crate) use service::start::HOLD_MAX;
pub(crate) use service::{PopParts, PopService};
pub(crate) use table::position::PopPosition;
pub(crate) use table::retention_pin::is_pinned;
pub(crate) use tag_set::TagSet;
#[cfg(test)]
pub(crate) use {modes::RequestModes, table::PopTable};

use std::sync::Arc;

use crate::request::HandlerSpec;

/// The handlers for POP consumers, and for the admin requests about them.
pub(crate) fn handlers(
    pop_service: &Arc<PopService>,
    assignments: &Arc<AssignmentRequests>,
) -> Vec<HandlerSpec> {
    let mut specs = requests::handlers(pop_service);
    specs.append(&mut service::peek::handlers(pop_service));
    specs.append(&mut assignment::handlers(assignments));
    specs.push(service::redelivery::handler(pop_service));
    specs
}
