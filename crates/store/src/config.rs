//! The store's configuration: every field names its RocketMQ key, unit and default.
//!
//! The broker binds the `.properties` keys to these fields; `validate` reports all invalid values at once.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::consume_queue::UNIT_BYTES;
use crate::maintenance::retention::RetentionConfig;

/// RocketMQ's `messageDelayLevel`.
pub const DELAY_LEVELS: &str = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";

/// When an acknowledged message is on the disk (`flushDiskType`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushDiskType {
    /// A message is acknowledged once it is in the page cache. It survives a process crash, but not a power cut.
    Async,
    /// A message is acknowledged once it is synced.
    Sync,
}

/// How much one read returns at most. Source: RocketMQ 5.3.3 `MessageStoreConfig`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadLimits {
    /// `maxTransferBytesOnMessageInMemory`, 256 KiB.
    pub memory_bytes_max: usize,
    /// `maxTransferCountOnMessageInMemory`, 32.
    pub memory_count_max: usize,
    /// `maxTransferBytesOnMessageInDisk`, 64 KiB.
    pub disk_bytes_max: usize,
    /// `maxTransferCountOnMessageInDisk`, 8.
    pub disk_count_max: usize,
    /// `pullBatchMaxMessageCount`, 160: no request gets more messages.
    pub count_max: usize,
    /// `maxFilterMessageSize`, 16 000: bytes of consume queue entries that one read scans.
    pub scan_bytes: usize,
    /// How many bytes at the log's tail count as "in memory": physical memory times `accessMessageInMemoryMaxRatio` (40
    /// %).
    pub in_memory_bytes: u64,
}

impl Default for ReadLimits {
    fn default() -> Self {
        Self {
            memory_bytes_max: 262_144,
            memory_count_max: 32,
            disk_bytes_max: 65_536,
            disk_count_max: 8,
            count_max: 160,
            scan_bytes: 16_000,
            in_memory_bytes: runtime::memory::limit() / 100 * 40,
        }
    }
}

/// The configuration of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreConfig {
    /// `storePathRootDir`.
    pub root: PathBuf,
    /// `storePathCommitLog`; `{root}/commitlog` when absent.
    pub commit_log: Option<PathBuf>,
    /// `mappedFileSizeCommitLog`, 1 GiB.
    pub segment_bytes: u64,
    /// `mappedFileSizeConsumeQueue`, 6 000 000; a multiple of 20.
    pub queue_file_bytes: u64,
    /// `flushDiskType`, ASYNC_FLUSH.
    pub flush: FlushDiskType,
    /// `flushIntervalCommitLog`, 500 ms: how long written bytes stay unflushed in ASYNC_FLUSH.
    pub flush_interval: Duration,
    /// `flushIntervalConsumeQueue`, 1 s: how often busy consume queues are written to their files. The others wait for
    /// the checkpoint.
    pub queue_flush_interval: Duration,
    /// The longest time between two checkpoints while messages arrive, 10 s.
    pub checkpoint_interval: Duration,
    /// The most log bytes between two checkpoints, 128 MiB. This bounds what recovery replays.
    pub checkpoint_bytes: u64,
    /// `flushConsumeQueuesPerCheckpoint`, 256: how many queues a checkpoint writes to their files (more if there are very many).
    /// It stores the other queues' newest entries in the file `queueends`.
    pub checkpoint_queues: usize,
    /// `syncFlushTimeout`, 5 s: after it a SYNC_FLUSH put gets FLUSH_DISK_TIMEOUT.
    pub sync_flush_timeout: Duration,
    /// `slaveTimeout`, 3 s: after it a SYNC_MASTER put gets FLUSH_SLAVE_TIMEOUT.
    pub slave_timeout: Duration,
    /// `maxAsyncPutMessageRequests`, 5000: puts that may wait to be appended.
    pub puts_max: usize,
    /// Bytes of records that may wait to be appended, 64 MiB.
    pub put_bytes_max: usize,
    /// `messageIndexEnable`, true.
    pub index_enabled: bool,
    /// `enableLmq`, false. The first startup with it scans a non-Raft log for messages of light queues (LMQ).
    pub light_enabled: bool,
    /// Key index entries that are buffered in memory before they are written to an index file, 524 288 (8 MiB).
    pub index_memory_entries_max: usize,
    /// The most consume queue files that stay open, 512.
    pub queue_files_open_max: usize,
    /// File descriptors that queue files share with the process's connections; no limit by default. A file with a higher
    /// descriptor is closed after each use.
    pub descriptor_budget: u64,
    /// `messageDelayLevel`: the delay of level 1, 2, ….
    pub delay_levels: Vec<Duration>,
    /// The limits of one read.
    pub read: ReadLimits,
    /// When messages are deleted, and when the disk is too full.
    pub retention: RetentionConfig,
    /// `cleanResourceInterval`, 10 s: how often the store checks the disk's free space and deletes expired segments.
    pub clean_interval: Duration,
    /// For tests: messages are appended and flushed, but background maintenance runs only when called. Default false.
    pub maintenance_paused: bool,
}

impl StoreConfig {
    /// RocketMQ's defaults for a store under `root`.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            commit_log: None,
            segment_bytes: 1 << 30,
            queue_file_bytes: 300_000 * UNIT_BYTES,
            flush: FlushDiskType::Async,
            flush_interval: Duration::from_millis(500),
            queue_flush_interval: Duration::from_secs(1),
            checkpoint_interval: Duration::from_secs(10),
            checkpoint_bytes: 128 << 20,
            checkpoint_queues: 256,
            sync_flush_timeout: Duration::from_secs(5),
            slave_timeout: Duration::from_secs(3),
            puts_max: 5000,
            put_bytes_max: 64 << 20,
            index_enabled: true,
            light_enabled: false,
            index_memory_entries_max: 1 << 19,
            queue_files_open_max: 512,
            descriptor_budget: u64::MAX,
            delay_levels: parse_delay_levels(DELAY_LEVELS).unwrap_or_default(),
            read: ReadLimits::default(),
            retention: RetentionConfig::default(),
            clean_interval: Duration::from_secs(10),
            maintenance_paused: false,
        }
    }

    /// Where the commit log is.
    pub fn commit_log_directory(&self) -> PathBuf {
        self.commit_log.clone().unwrap_or_else(|| self.root.join("commitlog"))
    }

    /// Returns all invalid values.
    pub fn validate(&self) -> Vec<ConfigViolation> {
        let mut violations = Vec::new();
        let mut require = |is_valid: bool, key: &'static str, value: u64, expected: &'static str| {
            if !is_valid {
                violations.push(ConfigViolation { key, value, expected });
            }
        };
        require(self.segment_bytes >= 1024, "mappedFileSizeCommitLog", self.segment_bytes, "at least 1024");
        require(
            self.queue_file_bytes >= UNIT_BYTES && self.queue_file_bytes.is_multiple_of(UNIT_BYTES),
            "mappedFileSizeConsumeQueue",
            self.queue_file_bytes,
            "a positive multiple of 20",
        );
        require(self.puts_max > 0, "maxAsyncPutMessageRequests", self.puts_max as u64, "at least 1");
        require(
            self.read.count_max > 0,
            "pullBatchMaxMessageCount",
            self.read.count_max as u64,
            "at least 1",
        );
        require(
            self.index_memory_entries_max > 0,
            "indexRunMax",
            self.index_memory_entries_max as u64,
            "at least 1",
        );
        violations.extend(self.retention.validate());
        violations
    }
}

/// One configured value that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigViolation {
    /// The RocketMQ key.
    pub key: &'static str,
    /// The configured value.
    pub value: u64,
    /// The valid range, in words.
    pub expected: &'static str,
}

impl fmt::Display for ConfigViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {}, must be {}", self.key, self.value, self.expected)
    }
}

/// Reads `messageDelayLevel`: numbers with a unit of `s`, `m`, `h` or `d`, separated by spaces.
pub fn parse_delay_levels(text: &str) -> Option<Vec<Duration>> {
    text.split_ascii_whitespace().map(parse_delay).collect()
}

fn parse_delay(word: &str) -> Option<Duration> {
    let unit = word.chars().last()?;
    let seconds = match unit {
        's' => 1,
        'm' => 60,
        'h' => 3600,
        'd' => 86_400,
        _ => return None,
    };
    let count: u64 = word[..word.len() - 1].parse().ok()?;
    count.checked_mul(seconds).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_have_eighteen_delay_levels() {
        let config = StoreConfig::new("/store");
        assert_eq!(config.validate(), []);
        assert_eq!(config.delay_levels.len(), 18);
        assert_eq!(config.delay_levels[0], Duration::from_secs(1));
        assert_eq!(config.delay_levels[17], Duration::from_secs(7200));
    }

    #[test]
    fn all_wrong_values_are_named_at_once() {
        let mut config = StoreConfig::new("/store");
        config.segment_bytes = 7;
        config.queue_file_bytes = 30;
        let keys: Vec<_> = config.validate().iter().map(|violation| violation.key).collect();
        assert_eq!(keys, ["mappedFileSizeCommitLog", "mappedFileSizeConsumeQueue"]);
    }

    #[test]
    fn a_delay_level_without_a_known_unit_is_refused() {
        assert_eq!(
            parse_delay_levels("1s 2d"),
            Some(vec![Duration::from_secs(1), Duration::from_secs(172_800)])
        );
        for text in ["1", "s", "1x", "1s x", "-1s", "99999999999999999999d"] {
            assert_eq!(parse_delay_levels(text), None, "{text}");
        }
    }
}
