//! The checkpoint: up to which position log, queues and index are on the disk. A recovery reads the log from there.
//!
//! The file has the layout of RocketMQ's `StoreCheckpoint`: 4096 bytes that begin with five numbers. Our own mark follows, with the
//! exact position. It counts only while the five numbers are the ones we wrote: a Java broker that has worked on the store since
//! changed them, and then only its times are known.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, bak_path, read_whole, replace_file};

use crate::commit_log::store_times::{SET_BACKS_MAX, SetBack, SetBacks};
use crate::error::StoreError;
use crate::index::IndexMark;

/// Source: RocketMQ 5.3.3 `StoreCheckpoint`, one page.
const CHECKPOINT_BYTES: usize = 4096;
/// Five longs.
const JAVA_BYTES: usize = 40;
/// Where our mark begins, far behind what a later RocketMQ may add.
const MARK_AT: usize = 2048;
/// "TRIREME" and the version of the mark.
const MARK_MAGIC: [u8; 8] = *b"TRIREME2";
/// Magic, position, last record, start of the log, count of queues, checksum of the queues' ends, two checksums and the length of
/// the index, flags, count of places where the clock was set back.
const MARK_HEAD_BYTES: usize = 10 * 8;
/// Each of these places: position and time.
const SET_BACK_BYTES: usize = 2 * 8;
const CRC_BYTES: usize = 4;
const MARK_BYTES_MAX: usize = MARK_HEAD_BYTES + SET_BACKS_MAX * SET_BACK_BYTES + CRC_BYTES;
const _: () = assert!(MARK_AT + MARK_BYTES_MAX <= CHECKPOINT_BYTES, "the mark fits into the page");
/// The flag of a log that a Raft group wrote.
const FLAG_OF_GROUP: u64 = 1;
/// The flag of queues that have to be built again.
const FLAG_DAMAGED: u64 = 2;
/// The flag of a store that was closed.
const FLAG_CLOSED: u64 = 4;
/// The flag of a checkpoint that buffers units of queues. It comes with `FLAG_DAMAGED`: a version that does not know these units builds
/// the queues again.
const FLAG_BUFFERS_UNITS: u64 = 8;
/// The flag of a store that has light queues, or had some.
const FLAG_HAS_LIGHT: u64 = 16;
/// The flag of a log whose messages of light queues are all indexed. A release without light queues drops it.
const FLAG_KNOWS_LIGHT: u64 = 32;

/// What a checkpoint says.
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
    /// How many queues had messages: if none is found, an operator removed them to have them built again.
    pub(crate) queues: u64,
    /// The checksum of the file that says where the queues ended.
    pub(crate) queue_ends: u32,
    /// If that file buffers units that the queues' files lack: the store time of the oldest of their messages.
    pub(crate) buffered_since: Option<i64>,
    /// What the index had on the disk.
    pub(crate) index: IndexMark,
    /// Whether the log holds entries of a Raft group.
    pub(crate) is_of_group: bool,
    /// Whether the queues have to be built again. No checkpoint says so any more; those of older versions may.
    pub(crate) is_damaged: bool,
    /// Whether the store was closed with this checkpoint, and no queue has leftovers of a crash. The file `abort` says the first
    /// too, but files get lost.
    pub(crate) is_closed: bool,
    /// Whether the directory of the light queues must be there.
    pub(crate) has_light: bool,
    /// Whether the light queues have all messages of the log. An earlier release may have copied or passed some.
    pub(crate) knows_light: bool,
    /// Where store times go back before that position.
    pub(crate) set_backs: SetBacks,
}

impl Checkpoint {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; CHECKPOINT_BYTES];
        let timestamp = self.timestamp.to_be_bytes();
        let position = self.position.unwrap_or_default();
        // physicMsgTimestamp, logicsMsgTimestamp, indexMsgTimestamp, masterFlushedOffset, confirmPhyOffset
        let of_queues = self.buffered_since.map_or(timestamp, i64::to_be_bytes);
        let java = [timestamp, of_queues, timestamp, [0; 8], position.to_be_bytes()].concat();
        bytes[..JAVA_BYTES].copy_from_slice(&java);
        if self.position.is_some() {
            let flag = |is_set, flag| if is_set { flag } else { 0 };
            let flags = flag(self.is_of_group, FLAG_OF_GROUP)
                | flag(self.is_damaged, FLAG_DAMAGED)
                | flag(self.is_closed, FLAG_CLOSED)
                | flag(self.has_light, FLAG_HAS_LIGHT)
                | flag(self.knows_light, FLAG_KNOWS_LIGHT)
                | flag(self.buffered_since.is_some(), FLAG_BUFFERS_UNITS | FLAG_DAMAGED);
            let set_backs: Vec<SetBack> = self.set_backs.before(position).collect();
            let mut mark = MARK_MAGIC.to_vec();
            let (queue_ends, count) = (u64::from(self.queue_ends), set_backs.len() as u64);
            let IndexMark { sealed_crc, run_len, run_crc } = self.index;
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
                mark.extend_from_slice(&number.to_be_bytes());
            }
            for SetBack { position, time } in set_backs {
                mark.extend_from_slice(&position.to_be_bytes());
                mark.extend_from_slice(&time.to_be_bytes());
            }
            let crc = mark_crc(&java, &mark);
            mark.extend_from_slice(&crc.to_be_bytes());
            bytes[MARK_AT..MARK_AT + mark.len()].copy_from_slice(&mark);
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let long = |at: usize| Some(i64::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        // The index has a time of its own, but our index is not Java's: queues and log decide.
        let (of_log, of_queues) = (long(0)?.max(0), long(8)?.max(0));
        let of_java = || Self { timestamp: of_log.min(of_queues), ..Self::default() };
        Some(Self::decode_mark(bytes, of_log, of_queues).unwrap_or_else(of_java))
    }

    /// Reads our own mark; `None` when there is none, or when a Java broker has changed its numbers since.
    fn decode_mark(bytes: &[u8], timestamp: i64, of_queues: i64) -> Option<Self> {
        let mark = bytes.get(MARK_AT..)?.strip_prefix(&MARK_MAGIC)?;
        let (numbers, rest) = mark.split_at_checked(MARK_HEAD_BYTES - MARK_MAGIC.len())?;
        let number = |at: usize| u64::from_be_bytes(std::array::from_fn(|byte| numbers[at * 8 + byte]));
        let count = usize::try_from(number(8)).ok().filter(|count| *count <= SET_BACKS_MAX)?;
        let (places, rest) = rest.split_at_checked(count * SET_BACK_BYTES)?;
        let len = MARK_HEAD_BYTES + places.len();
        if !rest.starts_with(&mark_crc(&bytes[..JAVA_BYTES], &bytes[MARK_AT..MARK_AT + len]).to_be_bytes()) {
            return None;
        }
        let set_backs = places.as_chunks::<SET_BACK_BYTES>().0.iter().map(|place| {
            let both = u128::from_be_bytes(*place);
            SetBack { position: (both >> 64) as u64, time: both as i64 }
        });
        let buffers_units = number(7) & FLAG_BUFFERS_UNITS != 0;
        Some(Self {
            timestamp,
            position: Some(number(0)),
            last_record: number(1),
            log_start: number(2),
            queues: number(3),
            queue_ends: number(4) as u32,
            buffered_since: buffers_units.then_some(of_queues),
            index: IndexMark {
                sealed_crc: (number(5) >> 32) as u32,
                run_len: number(6),
                run_crc: number(5) as u32,
            },
            is_of_group: number(7) & FLAG_OF_GROUP != 0,
            is_damaged: number(7) & FLAG_DAMAGED != 0 && !buffers_units,
            is_closed: number(7) & FLAG_CLOSED != 0,
            has_light: number(7) & FLAG_HAS_LIGHT != 0,
            knows_light: number(7) & FLAG_KNOWS_LIGHT != 0,
            set_backs: SetBacks::new(set_backs),
        })
    }
}

/// The mark's checksum covers Java's numbers too.
fn mark_crc(java: &[u8], mark: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(java);
    hasher.update(mark);
    hasher.finalize()
}

/// The checkpoint's file.
#[derive(Debug)]
pub(crate) struct CheckpointFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl CheckpointFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, root: &Path) -> Self {
        Self { disk, path: root.join("checkpoint") }
    }

    /// Reads the file, or the one before it when a crash came while it was replaced: what that one says is still true. Without
    /// both, everything is read from the log.
    pub(crate) fn load(&self) -> Result<Checkpoint, StoreError> {
        for path in [&self.path, &bak_path(&self.path)] {
            let content = read_whole(&*self.disk, path)?;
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

    fn ours() -> Checkpoint {
        let places = [(100, 5), (9_000, 7)].map(|(position, time)| SetBack { position, time });
        Checkpoint {
            timestamp: 1_700_000_000_000,
            position: Some(12_345),
            last_record: 12_000,
            log_start: 4096,
            queues: 3,
            queue_ends: 77,
            buffered_since: None,
            index: IndexMark { sealed_crc: 1, run_len: 2, run_crc: 3 },
            is_of_group: true,
            is_damaged: false,
            has_light: true,
            knows_light: true,
            is_closed: true,
            set_backs: SetBacks::new(places),
        }
    }

    #[test]
    fn a_checkpoint_has_rocketmqs_layout() {
        let bytes = ours().encode();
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
        file.store(&ours()).unwrap();
        assert_eq!(file.load().unwrap(), ours());
    }

    #[test]
    fn a_java_broker_begins_before_the_units_that_a_checkpoint_buffers() {
        let buffering = Checkpoint { buffered_since: Some(1_600_000_000_000), ..ours() };
        let mut bytes = buffering.encode();
        assert_eq!(Checkpoint::decode(&bytes), Some(buffering));
        bytes[MARK_AT..].fill(0);
        assert_eq!(Checkpoint::decode(&bytes).unwrap().timestamp, 1_600_000_000_000);
    }

    #[test]
    fn our_position_does_not_count_once_a_java_broker_wrote() {
        let mut bytes = ours().encode();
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
        let whole = ours().encode();
        for len in 0..whole.len() {
            let read = Checkpoint::decode(&whole[..len]).unwrap_or_default();
            assert!(read.position.is_none() || read == ours(), "{len} bytes");
        }
        for at in (0..40).chain(MARK_AT..MARK_AT + MARK_HEAD_BYTES + 2 * SET_BACK_BYTES + CRC_BYTES) {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x10;
            assert_eq!(Checkpoint::decode(&bytes).unwrap().position, None, "byte {at}");
        }
    }
}
