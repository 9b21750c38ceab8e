//! Detects RocketMQ's light message queues, which cannot be imported: a broker would serve them as empty.

use config::Config;
use disk::{Disk, read_file};
use protocol::light_queue;

use crate::error::ImportError;

/// Refuses a store of RocketMQ that has light queues, or consumer offsets in the file that RocketMQ uses with `enableLmq`.
pub fn refuse_light_queues(disk: &dyn Disk, config: &Config) -> Result<(), ImportError> {
    let root = config.root_dir();
    let (queues, tables) = (root.join("consumequeue"), root.join("config"));
    let mut entries = disk.list(&queues).unwrap_or_default();
    // The directory of an ordinary topic may have such a name, too.
    entries.retain(|entry| entry.is_directory && light_queue::is_light(&entry.name));
    if !entries.is_empty() {
        let topics = read_file(disk, &tables.join("topics.json"))?.unwrap_or_default();
        let topics = String::from_utf8_lossy(&topics);
        if let Some(entry) = entries.iter().find(|entry| !topics.contains(&format!("\"{}\"", entry.name))) {
            return Err(ImportError::LightQueues { path: queues.join(&entry.name) });
        }
    }
    // Queues in RocksDB cannot be listed, so rely on the configuration key.
    if config.broker.lmq && disk.exists(&queues.join("CURRENT")) {
        return Err(ImportError::LightQueues { path: queues });
    }
    let path = tables.join("lmqConsumerOffset.json");
    // Each key is `topic@group`.
    if read_file(disk, &path)?.is_some_and(|text| text.contains(&b'@')) {
        return Err(ImportError::LightOffsets { path });
    }
    Ok(())
}
