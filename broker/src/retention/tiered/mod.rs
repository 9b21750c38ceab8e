//! Tiered storage: the leader has finished segments uploaded, and each broker reads old messages from the object store
//! (docs/adr/0052-tiered-storage.md). The crate `tiered` has the format and the reads.

mod clock;
mod commands;
mod error;
mod expiry;
mod feature;
mod leader;
mod light_queues;
mod origin;
mod prefix;
mod refill;
mod retention;
mod service;
mod table;
mod undelete;
mod uploads;

pub(crate) use feature::TieredFeature;
pub(crate) use service::{TieredParts, TieredService};
