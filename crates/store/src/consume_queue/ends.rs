//! The file `queueends`: where each consume queue ended at the last checkpoint, so that startup need not open every
//! queue's files.
//!
//! The checkpoint stores this file's checksum, and a file that does not match is ignored. If the checkpoint is lost,
//! the newest file tells how far the log was durable and which offsets were issued.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, bak_path, read_file, replace_file};

use super::queue::buffered::UnitsInCheckpoint;
use crate::error::StoreError;

/// "TRIQEND" and the version of the format; the log's position follows.
const MAGIC: [u8; 8] = *b"TRIQEND2";
/// The format that also holds units (queue entries) not yet written to their queues' files. Their length and bytes
/// follow the position.
const MAGIC_BUFFERED: [u8; 8] = *b"TRIQEND3";
/// Legacy format without a position.
const MAGIC_OLD: [u8; 8] = *b"TRIQEND1";
/// Queue id, first retained offset, end, and where the last message ends in the log.
const ENTRY_BYTES: usize = 4 + 3 * 8;
const CRC_BYTES: usize = 4;

/// One queue's end, consistent with a known end of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueEnd {
    pub(crate) topic: Arc<str>,
    pub(crate) queue_id: u32,
    /// The first retained offset.
    pub(crate) min: u64,
    /// The offset after the last message.
    pub(crate) end: u64,
    /// Where in the log the last message ends.
    pub(crate) log_end: u64,
}

/// All queues at a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct QueueEnds {
    /// The log was on the disk up to this position.
    pub(crate) position: u64,
    pub(crate) queues: Vec<QueueEnd>,
    /// The newest units of queues whose files end earlier.
    pub(crate) buffered: UnitsInCheckpoint,
    pub(crate) crc: u32,
}

#[derive(Debug)]
pub(crate) struct QueueEndsFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl QueueEndsFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, root: &Path) -> Self {
        Self { disk, path: root.join("queueends") }
    }

    /// Reads the file with this checksum, or the newest one when none is given. Also tries the backup: a crash may
    /// occur between writing this file and the checkpoint that refers to it.
    pub(crate) fn load(&self, crc: Option<u32>) -> Result<Option<QueueEnds>, StoreError> {
        for path in [&self.path, &bak_path(&self.path)] {
            let content = read_file(&*self.disk, path)?;
            if let Some(ends) = content.as_deref().and_then(|bytes| decode(bytes, crc)) {
                return Ok(Some(ends));
            }
        }
        Ok(None)
    }

    /// Replaces the file, durably.
    pub(crate) fn store(&self, ends: &EncodedEnds) -> Result<(), StoreError> {
        Ok(replace_file(&*self.disk, &self.path, &ends.bytes)?)
    }
}

/// The content of the file.
#[derive(Debug)]
pub(crate) struct EncodedEnds {
    bytes: Vec<u8>,
    pub(crate) queues: u64,
    /// The file's checksum, which the checkpoint stores.
    pub(crate) crc: u32,
}

impl EncodedEnds {
    /// Encodes the ends by topic: name length, name, queue count, then the queues.
    pub(crate) fn new(
        position: u64,
        ends: &[QueueEnd],
        UnitsInCheckpoint(buffered): &UnitsInCheckpoint,
    ) -> Self {
        let head_bytes = MAGIC.len() + 2 * 8 + buffered.len();
        let mut bytes = Vec::with_capacity(head_bytes + ends.len() * (ENTRY_BYTES + 8) + CRC_BYTES);
        bytes.extend_from_slice(if buffered.is_empty() { &MAGIC } else { &MAGIC_BUFFERED });
        bytes.extend_from_slice(&position.to_be_bytes());
        if !buffered.is_empty() {
            bytes.extend_from_slice(&(buffered.len() as u64).to_be_bytes());
            bytes.extend_from_slice(buffered);
        }
        for queues in ends.chunk_by(|left, right| left.topic == right.topic) {
            let topic = queues[0].topic.as_bytes();
            bytes.extend_from_slice(&(topic.len() as u32).to_be_bytes());
            bytes.extend_from_slice(topic);
            bytes.extend_from_slice(&(queues.len() as u32).to_be_bytes());
            for queue in queues {
                bytes.extend_from_slice(&queue.queue_id.to_be_bytes());
                for number in [queue.min, queue.end, queue.log_end] {
                    bytes.extend_from_slice(&number.to_be_bytes());
                }
            }
        }
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        Self { bytes, queues: ends.len() as u64, crc }
    }
}

fn decode(bytes: &[u8], expected_crc: Option<u32>) -> Option<QueueEnds> {
    let (content, stored) = bytes.split_last_chunk::<CRC_BYTES>()?;
    let crc = u32::from_be_bytes(*stored);
    if expected_crc.is_some_and(|expected_crc| expected_crc != crc) || crc32fast::hash(content) != crc {
        return None;
    }
    let (magic, mut rest) = content.split_first_chunk()?;
    let (position, buffered_bytes) = match *magic {
        MAGIC_OLD => (0, 0),
        MAGIC => (take_u64(&mut rest)?, 0),
        MAGIC_BUFFERED => (take_u64(&mut rest)?, take_u64(&mut rest)?),
        _ => return None,
    };
    let buffered = UnitsInCheckpoint(rest.split_off(..usize::try_from(buffered_bytes).ok()?)?.to_vec());
    let mut ends = Vec::with_capacity(rest.len() / ENTRY_BYTES);
    while !rest.is_empty() {
        let topic_len = take_u32(&mut rest)? as usize;
        let (topic, after) = rest.split_at_checked(topic_len)?;
        rest = after;
        let topic: Arc<str> = Arc::from(std::str::from_utf8(topic).ok()?);
        for _ in 0..take_u32(&mut rest)? {
            let queue_id = take_u32(&mut rest)?;
            let (min, end, log_end) = (take_u64(&mut rest)?, take_u64(&mut rest)?, take_u64(&mut rest)?);
            ends.push(QueueEnd { topic: topic.clone(), queue_id, min, end, log_end });
        }
    }
    Some(QueueEnds { position, queues: ends, buffered, crc })
}

pub(super) fn take_u32(rest: &mut &[u8]) -> Option<u32> {
    let (word, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(u32::from_be_bytes(*word))
}

pub(super) fn take_u64(rest: &mut &[u8]) -> Option<u64> {
    let (long, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(u64::from_be_bytes(*long))
}

#[cfg(test)]
mod tests {
    use doubles::MemDisk;

    use super::*;

    fn end(topic: &str, queue_id: u32) -> QueueEnd {
        let end = u64::from(queue_id) + 7;
        QueueEnd { topic: Arc::from(topic), queue_id, min: 5, end, log_end: 1 << 40 }
    }

    fn store(file: &QueueEndsFile, ends: &[QueueEnd]) -> u32 {
        let encoded = EncodedEnds::new(77, ends, &UnitsInCheckpoint::default());
        file.store(&encoded).unwrap();
        encoded.crc
    }

    #[test]
    fn the_ends_are_found_by_their_checksum_also_when_the_next_ones_are_stored_already() {
        let disk = Arc::new(MemDisk::new());
        let file = QueueEndsFile::new(disk.clone(), Path::new("/"));
        let first = vec![end("A", 0), end("A", 3), end("Bäume", 1)];
        let crc = store(&file, &first);
        let load = |crc| file.load(crc).unwrap().map(|ends| (ends.position, ends.queues));
        assert_eq!(load(Some(crc)), Some((77, first.clone())));
        let next = store(&file, &[end("C", 0)]);
        assert_eq!(load(Some(next)), Some((77, vec![end("C", 0)])));
        assert_eq!(load(None), load(Some(next)));
        assert_eq!(load(Some(crc)), Some((77, first.clone())));
        assert_eq!(load(Some(crc ^ 1)), None);
        disk.corrupt(Path::new("/queueends"), 20);
        assert_eq!(load(Some(next)), None);
        assert_eq!(load(None), Some((77, first)));
    }

    #[test]
    fn the_ends_of_an_older_version_are_read() {
        let disk = MemDisk::new();
        let file = QueueEndsFile::new(Arc::new(disk.clone()), Path::new("/"));
        let EncodedEnds { bytes, .. } = EncodedEnds::new(77, &[end("A", 3)], &UnitsInCheckpoint::default());
        let mut old = [&MAGIC_OLD[..], &bytes[16..bytes.len() - CRC_BYTES]].concat();
        let crc = crc32fast::hash(&old);
        old.extend_from_slice(&crc.to_be_bytes());
        replace_file(&disk, Path::new("/queueends"), &old).unwrap();
        let found = file.load(Some(crc)).unwrap();
        assert_eq!(found, Some(QueueEnds { queues: vec![end("A", 3)], crc, ..QueueEnds::default() }));
    }

    #[test]
    fn empty_ends_differ_from_a_missing_file() {
        let file = QueueEndsFile::new(Arc::new(MemDisk::new()), Path::new("/"));
        assert_eq!(file.load(None).unwrap(), None);
        let crc = store(&file, &[]);
        assert_eq!(
            file.load(Some(crc)).unwrap(),
            Some(QueueEnds { position: 77, crc, ..QueueEnds::default() })
        );
    }
}
