//! The faults of a run, drawn from the seed.

mod bad_machine;
mod damage;
mod elected;
mod gray;
mod kind;
mod last;
mod local_state;
mod operator;
mod plan;
mod strike;
mod upload;

pub use bad_machine::draw_bad_machines;
pub(crate) use damage::{UNIT_BYTES, file_of, queues};
pub use gray::draw_gray;
pub use kind::{Blow, Fault, Target};
pub use last::LastFault;
pub use local_state::draw_local;
pub(crate) use operator::{FILLERS, FIRST_TOPIC};
pub use plan::{Planned, draw, draw_lost_volume};
pub(crate) use plan::{STORM, draw_storm};
pub use strike::Injector;
pub use upload::draw_tiered;
pub(crate) use upload::{Step, reach, refill};
