//! Finds corrupt entries and repairs them from other members (docs/design/storage.md#replicas-repair-each-other).

use std::time::Duration;

pub(crate) mod attempt;
pub(crate) mod copy_check;
pub(crate) mod deleted_segments;
pub(crate) mod offline;
pub(crate) mod online;
pub(crate) mod peer_log;
pub(crate) mod salvage;
pub(crate) mod scrub;
pub(crate) mod source;
pub(crate) mod stopped_log;

pub(crate) const REPAIR_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How often a replica logs that it still waits for a repair.
pub(crate) const REPAIR_LOG_INTERVAL: Duration = Duration::from_secs(10);
