//! The log of a classic broker: a master or a slave.

mod ha;
mod local_log;
mod state_files;

pub use ha::SlaveRole;
pub(crate) use ha::{HaRole, bind as bind_ha};
pub(crate) use local_log::{LocalLog, LocalLogParts};
pub(crate) use state_files::StateFiles;
