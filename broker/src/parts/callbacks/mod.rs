//! The callbacks of the log and the store, which pass their events on to the tables and the features.

mod arrival_fanout;
mod log_callbacks;
mod seed_metadata;
#[cfg(test)]
mod table_files_tests;

pub(crate) use arrival_fanout::ArrivalFanout;
pub(crate) use log_callbacks::LogCallbacks;
