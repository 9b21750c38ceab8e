//! Messages: how they are accepted, stored, found and delivered.

mod backlog_throttle;
mod dedup_sends;
mod dedup_window;
mod delivery_time;
mod filter_memory;
mod first_copy;
mod first_pull;
mod half_message;
mod light_deletion;
mod light_queues;
mod long_polling;
mod producer_origin;
mod pull;
mod pull_check;
mod pull_codes;
mod pull_requests;
mod pull_response;
mod purges;
mod queries;
mod queue_offsets;
mod reply_message;
mod retry_merge;
mod send;
mod send_back;
mod send_check;
mod send_limiter;
mod send_properties;
mod send_requests;
mod send_retries;
mod send_retry_feature;
mod space_reserve;
mod writer;

pub(crate) use backlog_throttle::{BacklogReadThrottle, QueueRead, ThrottledResponse};
pub(crate) use dedup_sends::DedupSendQueue;
pub(crate) use dedup_window::{CommitAction, CommitDedupSearch, DedupWindow};
pub use delivery_time::DeliveryTime;
pub(crate) use delivery_time::{ceil_to_second, timer_out_ms, timer_out_to_due_ms};
pub(crate) use half_message::committed_properties;
pub(crate) use light_deletion::{LightQueueDeletions, LightQueueSweep};
pub(crate) use light_queues::light_queues_max;
pub(crate) use long_polling::LongPolling;
pub(crate) use producer_origin::{ClientHash, OriginMatch, ProducerOrigin};
pub(crate) use pull::{PullService, PullServiceParts};
pub(crate) use pull_check::filter_from_request;
pub(crate) use purges::{Purge, PurgeIndex};
pub(crate) use queries::MessageQueries;
pub(crate) use retry_merge::OpenTransactions;
pub(crate) use send::SendService;
pub(crate) use send_back::{SendBackService, dead_letter_topic};
pub(crate) use send_limiter::SendLimiter;
pub(crate) use send_requests::SendRequests;
pub(crate) use send_retry_feature::SendRetryFeature;
pub(crate) use space_reserve::SpaceReserve;
pub(crate) use writer::{MessageWriter, destination_of};

use std::sync::Arc;

use crate::request::HandlerSpec;

/// The requests about messages.
pub(crate) fn handlers(
    sends: &Arc<SendRequests>,
    send_backs: &Arc<SendBackService>,
    puller: &Arc<PullService>,
    queries: &Arc<MessageQueries>,
) -> Vec<HandlerSpec> {
    let mut specs = send_requests::handlers(sends);
    specs.append(&mut send_back::handlers(send_backs));
    specs.append(&mut pull_requests::handlers(puller));
    specs.append(&mut queries::handlers(queries));
    specs.append(&mut queue_offsets::handlers(queries));
    specs
}
