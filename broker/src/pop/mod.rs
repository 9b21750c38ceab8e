//! POP: consumers take messages without owning a queue, and acknowledge each.
//!
//! A message that is not acknowledged in time is delivered again from where it is stored. So there are no retry topics, and
//! nothing is written for a message that is acknowledged quickly (docs/adr/0020).

mod alarms;
mod answer;
mod answer_requests;
mod assignment;
mod batch_ack;
mod budget;
mod claimed;
mod clock_jump;
mod copies;
mod dead_letters;
mod feature;
mod fetch;
mod first_pop;
mod floor;
mod forwards;
mod handle_check;
mod in_progress;
mod inspection;
mod leases;
mod light_queues;
mod message_state;
mod modes;
mod moves;
mod owner;
mod peek;
mod popped;
mod popper;
mod position;
mod progress;
mod proxied;
mod queue;
mod receipt_fields;
mod redelivery;
mod repeat;
mod reply;
mod requests;
mod resets;
mod returns;
mod revive;
mod revive_log;
mod stand_in;
mod start;
mod table;
mod tags;
mod waiting;

pub(crate) use ::progress::QueueName;
pub(crate) use answer_requests::{
    LEFT_OUT, SUSPEND, UNWRITTEN, acknowledge, answered, forward_to_dead_letters, hide, lite_topic_of,
    store_dead_letter,
};
pub(crate) use assignment::Assignments;
pub(crate) use claimed::delivered_again;
pub(crate) use feature::PopFeature;
pub(crate) use floor::is_waiting;
pub(crate) use in_progress::{is_in_progress, is_with_consumer, mark_retry};
pub(crate) use inspection::PoppedQueue;
pub(crate) use leases::{LeaseAction, LeaseRequest, VIA};
pub(crate) use moves::{for_each, may_dead_letter, pause_max, report_dead_letters};
pub(crate) use owner::{DeliveredMessage, DeliveryOwner, InFlight, OpenRecord, Target, malformed_handle};
pub(crate) use popper::{Popper, PopperParts};
pub(crate) use position::PopPosition;
pub(crate) use proxied::{ProxiedCall, ProxiedReceive, SUPERSEDED};
pub(crate) use redelivery::ORIGIN_TOPIC;
pub(crate) use reply::attempt_over;
pub(crate) use requests::take_back;
pub(crate) use revive::{places, start_reviving};
pub(crate) use revive_log::ReviveWindow;
pub(crate) use start::HOLD_MAX;
pub(crate) use tags::Tags;
#[cfg(test)]
pub(crate) use {modes::RequestModes, table::PopTable};

use std::sync::Arc;

use crate::request::Row;

/// The requests of consumers that pop, and of tools about them.
pub(crate) fn rows(popper: &Arc<Popper>, assignments: &Arc<Assignments>) -> Vec<Row> {
    let mut rows = requests::rows(popper);
    rows.append(&mut peek::rows(popper));
    rows.append(&mut assignment::rows(assignments));
    rows.push(redelivery::row(popper));
    rows
}
