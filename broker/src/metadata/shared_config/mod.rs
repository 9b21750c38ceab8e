//! The settings that all replicas of a Raft group share. `admin` changes them and applies them to the configuration.

mod table;

pub(crate) use table::{GroupZone, SharedConfig, TABLE, UNSET, longer_retention};
