//! The integration with openraft. No other module uses openraft's types.

pub(crate) mod append_stream;
pub(crate) mod async_runtime;
pub(crate) mod batcher;
mod catch_up_read_ahead;
pub(crate) mod catch_up_throttle;
pub(crate) mod convert;
mod entry_chain;
pub(crate) mod executor;
pub(crate) mod flush_callbacks;
pub(crate) mod group_changes;
pub(crate) mod heartbeat_loop;
pub(crate) mod leader_lease;
pub(crate) mod leader_watch;
pub(crate) mod log_store;
pub(crate) mod member_liveness;
pub(crate) mod metrics;
pub(crate) mod ordered_watch;
pub(crate) mod peer_client;
pub(crate) mod peer_server;
mod pipeline;
pub(crate) mod proposal_queue;
pub(crate) mod role_watch;
pub(crate) mod sink;
pub(crate) mod space_reservation;
pub(crate) mod state_machine;
mod tail_reservations;
pub(crate) mod types;
