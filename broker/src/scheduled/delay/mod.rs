//! Delayed messages: the progress of each level, and the service that delivers them.

mod delivery_batch;
mod feature;
mod progress;
mod service;

pub(crate) use feature::DelayFeature;
pub use progress::DelayProgress;
pub(crate) use progress::DelayProgressChange;
pub(crate) use service::{DelayServiceParts, start};
