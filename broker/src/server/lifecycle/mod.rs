//! The steps of startup and shutdown that concern the whole broker. `broker.rs` runs them in order.

pub(crate) mod announcement;
mod group_zone;
pub(crate) mod host_names;
pub(crate) mod housekeeping;
pub(crate) mod liveness;
pub(crate) mod planned_stop;
pub(crate) mod readiness;
pub(crate) mod request_handlers;
pub(crate) mod services;
pub(crate) mod store_watch;
