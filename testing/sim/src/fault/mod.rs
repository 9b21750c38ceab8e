//! The faults of a run, drawn from the seed.

mod injector;
mod kind;
mod last_fault;
mod plan;

pub use injector::FaultInjector;
pub use injector::bad_machine::draw_bad_machines;
pub(crate) use injector::corruption::{UNIT_BYTES, consume_queue_dir, segment_path};
pub use injector::gray::draw_gray;
pub use injector::local_state::draw_local;
pub(crate) use injector::operator::{FILLER_TOPIC, FILLERS};
pub use injector::upload::draw_tiered;
pub(crate) use injector::upload::{UploadStep, reach_upload_step, refill};
pub use kind::{Fault, FaultTarget, UploadFault};
pub use last_fault::LastFault;
pub use plan::{Planned, draw, draw_lost_volume};
pub(crate) use plan::{STORM_DURATION, draw_storm};
