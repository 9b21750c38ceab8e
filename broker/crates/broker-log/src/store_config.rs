//! Converts the configuration keys of storage to the store's own types.

use config::{Config, FlushDiskType};
use store::{ReadLimits, RetentionConfig, StoreConfig};

/// The configuration with which the store is opened.
pub fn store_config(config: &Config) -> StoreConfig {
    let keys = &config.store;
    let levels = config.delay_levels();
    StoreConfig {
        commit_log: Some(config.commit_log_dir()),
        segment_bytes: keys.commit_log_segment.0,
        queue_file_bytes: keys.consume_queue_segment.0,
        flush: match keys.flush_disk_type {
            FlushDiskType::SyncFlush => store::FlushDiskType::Sync,
            FlushDiskType::AsyncFlush => store::FlushDiskType::Async,
        },
        flush_interval: keys.flush_interval.duration(),
        queue_flush_interval: keys.flush_queue_interval.duration(),
        checkpoint_queues: keys.checkpoint_queues,
        sync_flush_timeout: keys.sync_flush_timeout.duration(),
        slave_timeout: keys.slave_timeout.duration(),
        index_enabled: keys.index,
        light_enabled: config.broker.lmq,
        delay_levels: (1..=levels.max()).map(|level| levels.delay(level)).collect(),
        read: read_limits(config),
        retention: retention(config),
        clean_interval: keys.clean_interval.duration(),
        queue_files_open_max: queue_files(config.open_files()),
        // Computed after `open_files`, which raises the process's descriptor limit.
        descriptor_budget: net::descriptor_budget(),
        ..StoreConfig::new(config.root_dir())
    }
}

/// The most files of consume queues that may stay open. Most descriptors are left to the clients.
fn queue_files(open_files: u64) -> usize {
    const OPEN_MAX: u64 = 4_096;
    OPEN_MAX.min(open_files / 8) as usize
}

/// The limits of one read.
pub fn read_limits(config: &Config) -> ReadLimits {
    let keys = &config.store;
    let bytes = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
    let default = ReadLimits::default();
    ReadLimits {
        memory_bytes_max: bytes(keys.transfer_memory_bytes.0),
        memory_count_max: keys.transfer_memory_count as usize,
        disk_bytes_max: bytes(keys.transfer_disk_bytes.0),
        disk_count_max: keys.transfer_disk_count as usize,
        count_max: keys.pull_batch_max as usize,
        scan_bytes: keys.filter_bytes_max as usize,
        in_memory_bytes: default.in_memory_bytes / DEFAULT_MEMORY_PERCENT * u64::from(keys.memory_ratio),
    }
}

/// The percentage of the available memory that `ReadLimits::default()` uses for `in_memory_bytes`.
const DEFAULT_MEMORY_PERCENT: u64 = 40;

/// The retention of messages.
pub fn retention(config: &Config) -> RetentionConfig {
    let keys = &config.store;
    let percent = |value: u32| u8::try_from(value).unwrap_or(100);
    RetentionConfig {
        delete_when: config::parse_hours(&keys.delete_when).unwrap_or_else(|| vec![4]),
        reserved_hours: keys.file_reserved.0,
        retains_unread: config.keeps_unread(),
        delete_expired_above_percent: percent(config.disk_used_max()),
        delete_early_above_percent: percent(keys.disk_clean_forcibly),
        reject_sends_above_percent: percent(keys.disk_warning),
        is_forced_cleaning_enabled: keys.clean_forcibly,
        ..RetentionConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_accepts_the_default_configuration() {
        assert_eq!(store_config(&Config::default()).validate(), []);
        assert_eq!(read_limits(&Config::default()).count_max, 160);
    }
}
