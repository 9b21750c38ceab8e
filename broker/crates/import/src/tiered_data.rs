//! Refuses a RocketMQ store with messages in RocketMQ's tiered storage. Trireme's objects have another format, so consumers would
//! silently miss every message that is only there.

use config::Config;
use disk::{Disk, read_file};

use crate::error::ImportError;

/// Only an entry for a file in the object store has this field. Source: RocketMQ 5.5.0 `FileSegmentMetadata`.
const SEGMENT_FIELD: &str = "\"baseOffset\"";

/// Fails if RocketMQ has uploaded anything from this store.
pub fn refuse_tiered_data(disk: &dyn Disk, config: &Config) -> Result<(), ImportError> {
    let path = config.root_dir().join("config").join("tieredStoreMetadata.json");
    let text = read_file(disk, &path)?.unwrap_or_default();
    if String::from_utf8_lossy(&text).contains(SEGMENT_FIELD) {
        return Err(ImportError::TieredData { path });
    }
    Ok(())
}
