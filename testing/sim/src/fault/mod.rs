//! The faults of a run, drawn from the seed.

mod bad_machine;
mod corruption;
mod election;
mod gray;
mod injector;
mod kind;
mod last_fault;
mod local_state;
mod operator;
mod plan;
mod upload;

pub use bad_machine::draw_bad_machines;
pub(crate) use corruption::{UNIT_BYTES, consume_queue_dir, segment_path};
pub use gray::draw_gray;
pub use injector::FaultInjector;
pub use kind::{Fault, FaultTarget, UploadFault};
pub use last_fault::LastFault;
pub use local_state::draw_local;
pub(crate) use operator::{FILLER_TOPIC, FILLERS};
pub use plan::{Planned, draw, draw_lost_volume};
pub(crate) use plan::{STORM_DURATION, draw_storm};
pub use upload::draw_tiered;
pub(crate) use upload::{UploadStep, reach_upload_step, refill};
