//! The checkpoint: the position up to which log, queues and index are durable. Recovery replays the log from there.
//!
//! The file has the layout of RocketMQ's `StoreCheckpoint`: 4096 bytes that begin with five numbers. Our extension
//! follows, with the exact position. It is valid only while those numbers are the ones we wrote; after a RocketMQ (Java) broker
//! has changed them, only its timestamps are known.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, bak_path, read_file, replace_file};

use crate::commit_log::store_times::{ClockRollback, ClockRollbacks, ROLLBACKS_MAX};
use crate::error::StoreError;
use crate::index::IndexCheckpoint;

/// Source: RocketMQ 5.3.3 `StoreCheckpoint`, one page.
const CHECKPOINT_BYTES: usize = 4096;
/// RocketMQ's five 64-bit numbers.
const JAVA_BYTES: usize = 40;
/// Where our extension begins, far past what a later RocketMQ may add.
const EXTENSION_AT: usize = 2048;
/// "TRIREME" and the extension's version.
const EXTENSION_MAGIC: [u8; 8] = *b"TRIREME2";
/// Magic, position, last record, log start, queue count, checksum of the queue ends, the index's two checksums and
/// length, flags, count of clock rollbacks.
const EXTENSION_HEAD_BYTES: usize = 10 * 8;
/// Position and time.
const ROLLBACK_BYTES: usize = 2 * 8;
const CRC_BYTES: usize = 4;
const EXTENSION_BYTES_MAX: usize = EXTENSION_HEAD_BYTES + ROLLBACKS_MAX * ROLLBACK_BYTES + CRC_BYTES;
const _: () =
    assert!(EXTENSION_AT + EXTENSION_BYTES_MAX <= CHECKPOINT_BYTES, "the extension fits into the page");
const FLAG_RAFT_LOG: u64 = 1;
/// The queues must be rebuilt.
const FLAG_CORRUPT: u64 = 2;
const FLAG_CLOSED: u64 = 4;
/// The file `queueends` holds units (queue entries) that are not in their queues' files. Always set with
/// `FLAG_CORRUPT`, so that a release that cannot read them rebuilds the queues.
const FLAG_BUFFERS_UNITS: u64 = 8;
/// The store has or had light queues (RocketMQ's LMQ).
const FLAG_HAS_LIGHT: u64 = 16;
/// All light queue messages in the log are indexed. A release without light queues drops this flag.
const FLAG_LIGHT_INDEXED: u64 = 32;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Checkpoint {
    /// The store time of the last message that is on the disk, in log, queues and index; 0 when nothing is known.
    pub(crate) timestamp: i64,
    /// Everything before this position is on the disk, in log, queues and index; absent when a Java broker wrote last.
    pub(crate) position: Option<u64>,
    /// Where the last record before that position begins.
    pub(crate) last_record: u64,
    /// Where the log began.
    pub(crate) log_start: u64,
    /// How many queues had messages. If startup finds none, an operator removed them to force a rebuild.
    pub(crate) queues: u64,
    /// The checksum of the file `queueends`, which holds each queue's end.
    pub(crate) queue_ends: u32,
    /// The store time of the oldest unit that the queue ends file buffers, if any.
    pub(crate) buffered_since: Option<i64>,
    /// The key index's checksums: of its immutable ("sealed") files, and of its newest entries (the "run").
    pub(crate) index: IndexCheckpoint,
    /// Whether the log holds entries of a Raft group.
    pub(crate) is_raft_log: bool,
    /// Whether the queues must be rebuilt. Only older releases set this.
    pub(crate) is_corrupt: bool,
    /// Whether this checkpoint closed the store, with no units past the end of any queue. The file `abort` also marks an
    /// unclean stop, but can get lost.
    pub(crate) is_closed: bool,
    /// Whether the directory of the light queues must be there.
    pub(crate) has_light_queues: bool,
    /// Whether the light queues have all messages of the log. An earlier release may have copied or skipped some.
    pub(crate) is_light_indexed: bool,
    /// Clock rollbacks before `position`.
    pub(crate) clock_rollbacks: ClockRollbacks,
}

impl Checkpoint {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; CHECKPOINT_BYTES];
        let timestamp = self.timestamp.to_be_bytes();
        let position = self.position.unwrap_or_default();
        // physicMsgTimestamp, logicsMsgTimestamp, indexMsgTimestamp, masterFlushedOffset, confirmPhyOffset
        let queues_time = self.buffered_since.map_or(timestamp, i64::to_be_bytes);
        let java = [timestamp, queues_time, timestamp, [0; 8], position.to_be_bytes()].concat();
        bytes[..JAVA_BYTES].copy_from_slice(&java);
        if self.position.is_some() {
            let flag = |is_set, flag| if is_set { flag } else { 0 };
            let flags = flag(self.is_raft_log, FLAG_RAFT_LOG)
                | flag(self.is_corrupt, FLAG_CORRUPT)
                | flag(self.is_closed, FLAG_CLOSED)
                | flag(self.has_light_queues, FLAG_HAS_LIGHT)
                | flag(self.is_light_indexed, FLAG_LIGHT_INDEXED)
                | flag(self.buffered_since.is_some(), FLAG_BUFFERS_UNITS | FLAG_CORRUPT);
            let clock_rollbacks: Vec<ClockRollback> = self.clock_rollbacks.before(position).collect();
            let mut extension = EXTENSION_MAGIC.to_vec();
            let (queue_ends, count) = (u64::from(self.queue_ends), clock_rollbacks.len() as u64);
            let IndexCheckpoint { sealed_crc, run_len, run_crc } = self.index;
            let index_crcs = u64::from(sealed_crc) << 32 | u64::from(run_crc);
            let (log_start, queues) = (self.log_start, self.queues);
            let numbers = [
                position,
                self.last_record,
                log_start,
                queues,
                queue_ends,
                index_crcs,
                run_len,
                flags,
                count,
            ];
            for number in numbers {
                extension.extend_from_slice(&number.to_be_bytes());
            }
            for ClockRollback { position, time } in clock_rollbacks {
                extension.extend_from_slice(&position.to_be_bytes());
                extension.extend_from_slice(&time.to_be_bytes());
            }
            let crc = extension_crc(&java, &extension);
            extension.extend_from_slice(&crc.to_be_bytes());
            bytes[EXTENSION_AT..EXTENSION_AT + extension.len()].copy_from_slice(&extension);
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let long = |at: usize| Some(i64::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        // Ignore RocketMQ's index timestamp, because this store does not use RocketMQ's index.
        let (log_time, queues_time) = (long(0)?.max(0), long(8)?.max(0));
        let from_java = || Self { timestamp: log_time.min(queues_time), ..Self::default() };
        Some(Self::decode_extension(bytes, log_time, queues_time).unwrap_or_else(from_java))
    }

    /// Reads our extension; `None` if it is absent or a Java broker has written the file since.
    fn decode_extension(bytes: &[u8], timestamp: i64, queues_time: i64) -> Option<Self> {
        let extension = bytes.get(EXTENSION_AT..)?.strip_prefix(&EXTENSION_MAGIC)?;
        let (numbers, rest) = extension.split_at_checked(EXTENSION_HEAD_BYTES - EXTENSION_MAGIC.len())?;
        let number = |at: usize| u64::from_be_bytes(std::array::from_fn(|byte| numbers[at * 8 + byte]));
        let count = usize::try_from(number(8)).ok().filter(|count| *count <= ROLLBACKS_MAX)?;
        let (entries, rest) = rest.split_at_checked(count * ROLLBACK_BYTES)?;
        let len = EXTENSION_HEAD_BYTES + entries.len();
        if !rest.starts_with(
            &extension_crc(&bytes[..JAVA_BYTES], &bytes[EXTENSION_AT..EXTENSION_AT + len]).to_be_bytes(),
        ) {
            return None;
        }
        let clock_rollbacks = entries.as_chunks::<ROLLBACK_BYTES>().0.iter().map(|entry| {
            let both = u128::from_be_bytes(*entry);
            ClockRollback { position: (both >> 64) as u64, time: both as i64 }
        });
        let buffers_units = number(7) & FLAG_BUFFERS_UNITS != 0;
        Some(Self {
            timestamp,
            position: Some(number(0)),
            last_record: number(1),
            log_start: number(2),
            queues: number(3),
            queue_ends: number(4) as u32,
            buffered_since: buffers_units.then_some(queues_time),
            index: IndexCheckpoint {
                sealed_crc: (number(5) >> 32) as u32,
                run_len: number(6),
                run_crc: number(5) as u32,
            },
            is_raft_log: number(7) & FLAG_RAFT_LOG != 0,
            is_corrupt: number(7) & FLAG_CORRUPT != 0 && !buffers_units,
            is_closed: number(7) & FLAG_CLOSED != 0,
            has_light_queues: number(7) & FLAG_HAS_LIGHT != 0,
            is_light_indexed: number(7) & FLAG_LIGHT_INDEXED != 0,
            clock_rollbacks: ClockRollbacks::new(clock_rollbacks),
        })
    }
}

/// The extension's checksum, which also covers Java's numbers.
fn extension_crc(java: &[u8], extension: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(java);
    hasher.update(extension);
    hasher.finalize()
}

#[derive(Debug)]
pub(crate) struct CheckpointFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl CheckpointFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, root: &Path) -> Self {
        Self { disk, path: root.join("checkpoint") }
    }

    /// Reads the file, or its still valid predecessor if a crash interrupted the replacement. Without either, the whole
    /// log is replayed.
    pub(crate) fn load(&self) -> Result<Checkpoint, StoreError> {
        for path in [&self.path, &bak_path(&self.path)] {
            let content = read_file(&*self.disk, path)?;
            if let Some(checkpoint) = content.as_deref().and_then(Checkpoint::decode) {
                return Ok(checkpoint);
            }
        }
        Ok(Checkpoint::default())
    }

    /// Replaces the file, durably.
    pub(crate) fn store(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        Ok(replace_file(&*self.disk, &self.path, &checkpoint.encode())?)
    }
}

#[cfg(test)]
mod tests {
    use doubles::MemDisk;

    use super::*;

    fn sample() -> Checkpoint {
        let entries = [(100, 5), (9_000, 7)].map(|(position, time)| ClockRollback { position, time });
        Checkpoint {
            timestamp: 1_700_000_000_000,
            position: Some(12_345),
            last_record: 12_000,
            log_start: 4096,
            queues: 3,
            queue_ends: 77,
            buffered_since: None,
            index: IndexCheckpoint { sealed_crc: 1, run_len: 2, run_crc: 3 },
            is_raft_log: true,
            is_corrupt: false,
            has_light_queues: true,
            is_light_indexed: true,
            is_closed: true,
            clock_rollbacks: ClockRollbacks::new(entries),
        }
    }

    #[test]
    fn a_checkpoint_has_rocketmqs_layout() {
        let bytes = sample().encode();
        assert_eq!(bytes.len(), 4096);
        for at in [0, 8, 16] {
            assert_eq!(bytes[at..at + 8], 1_700_000_000_000u64.to_be_bytes());
        }
        assert_eq!(bytes[32..40], 12_345u64.to_be_bytes());
    }

    #[test]
    fn what_was_stored_is_loaded() {
        let disk = MemDisk::new();
        let file = CheckpointFile::new(Arc::new(disk), Path::new("/"));
        assert_eq!(file.load().unwrap(), Checkpoint::default());
        file.store(&sample()).unwrap();
        assert_eq!(file.load().unwrap(), sample());
    }

    #[test]
    fn a_java_broker_starts_before_the_units_that_a_checkpoint_buffers() {
        let buffering = Checkpoint { buffered_since: Some(1_600_000_000_000), ..sample() };
        let mut bytes = buffering.encode();
        assert_eq!(Checkpoint::decode(&bytes), Some(buffering));
        bytes[EXTENSION_AT..].fill(0);
        assert_eq!(Checkpoint::decode(&bytes).unwrap().timestamp, 1_600_000_000_000);
    }

    #[test]
    fn our_position_does_not_count_once_a_java_broker_wrote() {
        let mut bytes = sample().encode();
        bytes[7] ^= 1;
        let read = Checkpoint::decode(&bytes).unwrap();
        assert_eq!(read.position, None);
        let mut java = vec![0; 4096];
        java[..8].copy_from_slice(&500u64.to_be_bytes());
        java[8..16].copy_from_slice(&400u64.to_be_bytes());
        assert_eq!(
            Checkpoint::decode(&java).unwrap(),
            Checkpoint { timestamp: 400, ..Checkpoint::default() }
        );
    }

    #[test]
    fn a_torn_or_short_checkpoint_says_nothing_wrong() {
        let whole = sample().encode();
        for len in 0..whole.len() {
            let read = Checkpoint::decode(&whole[..len]).unwrap_or_default();
            assert!(read.position.is_none() || read == sample(), "{len} bytes");
        }
        for at in
            (0..40).chain(EXTENSION_AT..EXTENSION_AT + EXTENSION_HEAD_BYTES + 2 * ROLLBACK_BYTES + CRC_BYTES)
        {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x10;
            assert_eq!(Checkpoint::decode(&bytes).unwrap().position, None, "byte {at}");
        }
    }
}
