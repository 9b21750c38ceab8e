//! The content of a Raft snapshot: all metadata tables, and the end offsets of the queues.
//!
//! The ends are needed because a queue's messages may all have expired: a replica that restores the snapshot finds none of
//! them, and would number the queue's next message from 0.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use store::{ConsumeQueue, LightEnds, MessageStore};

use crate::state::{Digest, FrozenTables, ShadowedTables, StateError, encode};

const FORMAT_VERSION: u8 = 1;
const FORMAT_WITH_LIGHT: u8 = 2;

/// Topic → queue → the offset of its next message.
pub type QueueEnds = BTreeMap<String, BTreeMap<u32, i64>>;

/// The end offsets of ordinary queues, and of light message queues (LMQ).
#[derive(Debug, Default)]
pub(in crate::raft) struct SnapshotEnds {
    pub(in crate::raft) queues: QueueEnds,
    pub(in crate::raft) light: LightEnds,
}

#[derive(Debug, Serialize, Deserialize)]
struct SnapshotHeader {
    queue_ends: QueueEnds,
}

pub(in crate::raft) struct FrozenEnds(Vec<(Arc<ConsumeQueue>, u64)>, LightEnds);

impl FrozenEnds {
    pub(in crate::raft) fn capture(store: &MessageStore) -> Self {
        let end = |queue: Arc<ConsumeQueue>| {
            let end = queue.max_offset();
            (end > 0).then_some((queue, end))
        };
        Self(store.queues().into_iter().filter_map(end).collect(), store.light().snapshot())
    }

    pub(in crate::raft) fn digest(&self) -> Digest {
        let (hash, size) = self.1.digest();
        let queues =
            self.0.iter().map(|(queue, end)| Digest::from_offset(&[queue.topic()], queue.queue_id(), *end));
        queues.sum::<Digest>() + Digest { hash, size }
    }
}

/// A snapshot that is captured but not encoded yet. Encoding may be slow.
pub(in crate::raft) struct FrozenSnapshot {
    tables: FrozenTables,
    ends: FrozenEnds,
}

impl FrozenSnapshot {
    pub(in crate::raft) fn new(tables: &ShadowedTables, store: &MessageStore) -> Self {
        Self { tables: tables.freeze(), ends: FrozenEnds::capture(store) }
    }

    pub(in crate::raft) fn encode(self) -> Result<Vec<u8>, StateError> {
        let mut ends = QueueEnds::new();
        for (queue, end) in self.ends.0 {
            if let Ok(end) = i64::try_from(end) {
                ends.entry(queue.topic().to_string()).or_default().insert(queue.queue_id(), end);
            }
        }
        encode_snapshot(self.tables, SnapshotEnds { queues: ends, light: self.ends.1 })
    }
}

/// Layout: u8 version, u32 length and the queue ends, then the tables. With light queues, a u32 length and their ends
/// precede the tables.
pub(in crate::raft) fn encode_snapshot(
    tables: FrozenTables,
    ends: SnapshotEnds,
) -> Result<Vec<u8>, StateError> {
    let SnapshotEnds { queues, light } = ends;
    let header = encode(&SnapshotHeader { queue_ends: queues });
    let mut bytes = vec![if light.is_empty() { FORMAT_VERSION } else { FORMAT_WITH_LIGHT }];
    bytes.extend_from_slice(&(header.len() as u32).to_be_bytes());
    bytes.extend_from_slice(&header);
    if !light.is_empty() {
        let at = bytes.len();
        bytes.extend_from_slice(&[0; 4]);
        light.encode(&mut bytes);
        let length = (bytes.len() - at - 4) as u32;
        bytes[at..at + 4].copy_from_slice(&length.to_be_bytes());
    }
    drop(light);
    tables.encode_to(&mut bytes)?;
    Ok(bytes)
}

pub(in crate::raft) fn restore_snapshot(
    tables: &ShadowedTables,
    bytes: &[u8],
) -> Result<SnapshotEnds, StateError> {
    let (ends, encoded) = split(bytes)?;
    tables.restore(encoded)?;
    Ok(ends)
}

pub(in crate::raft) fn queue_ends(bytes: &[u8]) -> Result<SnapshotEnds, StateError> {
    Ok(split(bytes)?.0)
}

fn split(bytes: &[u8]) -> Result<(SnapshotEnds, &[u8]), StateError> {
    let torn = || StateError::Torn { at: bytes.len() };
    let (&version, mut rest) = bytes.split_first().ok_or_else(torn)?;
    if version != FORMAT_VERSION && version != FORMAT_WITH_LIGHT {
        return Err(StateError::Version { found: version });
    }
    let mut part = || {
        let length = u32::from_be_bytes(*rest.split_off(..4)?.first_chunk()?);
        rest.split_off(..length as usize)
    };
    let SnapshotHeader { queue_ends } = serde_json::from_slice(part().ok_or_else(torn)?)
        .map_err(|error| StateError::Malformed { table: 0, reason: error.to_string() })?;
    let light = if version == FORMAT_WITH_LIGHT { part() } else { Some(&[][..]) };
    Ok((
        SnapshotEnds { queues: queue_ends, light: light.and_then(LightEnds::decode).ok_or_else(torn)? },
        rest,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_table::{TestTable, put};
    use crate::state::{Table, TableId, Tables};

    fn tables() -> (Arc<TestTable>, ShadowedTables) {
        let topics = Arc::new(TestTable::write_ahead(TableId::Topics, ""));
        let tables = Tables::new(vec![topics.clone() as Arc<dyn Table>]);
        (topics, ShadowedTables::new(Arc::new(tables)))
    }

    #[test]
    fn a_replica_that_restores_a_snapshot_has_the_tables_and_the_queue_ends() {
        let (_, before) = tables();
        before.apply(vec![put(TableId::Topics, "T", 1)]).unwrap();
        let ends = QueueEnds::from([("T".to_owned(), BTreeMap::from([(0, 7)]))]);
        let bytes = encode_snapshot(
            before.freeze(),
            SnapshotEnds { queues: ends.clone(), ..SnapshotEnds::default() },
        )
        .unwrap();
        let (restored, after) = tables();
        assert_eq!(restore_snapshot(&after, &bytes).unwrap().queues, ends);
        assert_eq!(restored.get("T"), Some(1));
        assert_eq!(
            encode_snapshot(after.freeze(), SnapshotEnds { queues: ends, ..SnapshotEnds::default() })
                .unwrap(),
            bytes,
            "the same tables give the same bytes"
        );
        assert!(restore_snapshot(&after, &bytes[..9]).is_err());
        assert_eq!(restore_snapshot(&after, &[9; 9]).err(), Some(StateError::Version { found: 9 }));
    }
}
