//! Tiered storage: the leader gets finished segments uploaded, and each broker reads old messages from the object store
//! (docs/design/retention.md#tiered-storage). The crate `tiered` has the format and the reads.

mod commands;
mod error;
mod feature;
mod leader;
mod origin;
mod service;
mod table;

pub(crate) use feature::TieredFeature;
pub(crate) use service::{TieredParts, TieredService};
