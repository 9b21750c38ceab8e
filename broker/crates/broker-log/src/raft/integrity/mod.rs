//! The digests of a replica's queue ends and tables, and what follows from those of the others (docs/design/storage.md#replicas-compare-derived-state). `comparison` asks for
//! them, and acts.

pub(super) mod digest_point;
pub(super) mod evaluation;
pub(super) mod tracker;

pub(super) use tracker::IntegrityTracker;
pub use tracker::{IntegrityState, IntegrityStatus};
