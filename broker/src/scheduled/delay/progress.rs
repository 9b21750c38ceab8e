//! The progress of each delay level: the next queue offset of SCHEDULE_TOPIC_XXXX to deliver.
//!
//! Invariant: the last change wins, even if it moves backwards. If the log was replaced by a shorter one, the old
//! progress would skip new messages.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::RwLock;
use protocol::RequestCode;
use protocol::body::DelayOffsetSerializeWrapper;
use protocol::json::Json;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::state::{
    Change, Effect, Persistence, StateError, Table, TableFile, TableId, decode, encode, pretty, read_file,
};

const TABLE: TableId = TableId::DelayProgress;

/// Everything before these queue offsets has been delivered, by level.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DelayProgressChange {
    pub(crate) levels: BTreeMap<u32, i64>,
}

impl From<DelayProgressChange> for Change {
    fn from(change: DelayProgressChange) -> Self {
        Self::new(TABLE, &change)
    }
}

/// The next queue offset of each level.
#[derive(Debug, Default)]
pub struct DelayProgress {
    levels: RwLock<BTreeMap<u32, i64>>,
    /// The number of changes, so that an unchanged file is not rewritten.
    revision: AtomicU64,
}

impl DelayProgress {
    /// The next offset of a level, if one was ever recorded.
    pub fn get(&self, level: u32) -> Option<i64> {
        self.levels.read().get(&level).copied()
    }

    /// The progress in the form for files and slaves.
    pub fn body(&self) -> DelayOffsetSerializeWrapper {
        let levels = self.levels.read();
        let signed = levels.iter().filter_map(|(&level, &offset)| Some((i32::try_from(level).ok()?, offset)));
        DelayOffsetSerializeWrapper {
            offset_table: signed.collect(),
            ..DelayOffsetSerializeWrapper::default()
        }
    }

    fn put(&self, levels: impl IntoIterator<Item = (u32, i64)>) {
        let mut current = self.levels.write();
        for (level, offset) in levels {
            if current.insert(level, offset) != Some(offset) {
                self.revision.fetch_add(1, Relaxed);
            }
        }
    }
}

impl Table for DelayProgress {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let DelayProgressChange { levels } = decode(TABLE, change)?;
        self.put(levels);
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&DelayProgressChange { levels: self.levels.read().clone() })
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let DelayProgressChange { levels } = decode(TABLE, snapshot)?;
        self.levels.write().clear();
        self.put(levels);
        Ok(())
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

impl TableFile for DelayProgress {
    fn name(&self) -> &'static str {
        "delayOffset.json"
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        Some(RequestCode::GetAllDelayOffset)
    }

    fn persistence(&self) -> Persistence {
        Persistence::Periodic
    }

    fn flush_interval(&self, config: &Config) -> Duration {
        config.store.flush_delay_offset.duration()
    }

    fn text(&self) -> Vec<u8> {
        pretty(&self.body().to_json())
    }

    fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        let body: DelayOffsetSerializeWrapper = read_file(TABLE, text)?;
        let before = self.revision();
        let levels = body.offset_table.into_iter();
        self.put(levels.filter_map(|(level, offset)| Some((u32::try_from(level).ok()?, offset))));
        Ok(self.revision() != before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_change_wins_and_the_file_has_rocketmqs_format() {
        let progress = DelayProgress::default();
        assert_eq!(progress.get(3), None);
        for levels in [[(3, 10)], [(3, 4)], [(1, 0)]] {
            let change = Change::from(DelayProgressChange { levels: levels.into() });
            progress.apply(&change.bytes).unwrap();
        }
        assert_eq!((progress.get(1), progress.get(3)), (Some(0), Some(4)));
        assert_eq!(progress.text(), b"{\n\t\"offsetTable\":{\n\t\t1:0,\n\t\t3:4\n\t}\n}");
        let copy = DelayProgress::default();
        assert!(copy.load(&progress.text()).unwrap());
        assert!(!copy.load(&progress.text()).unwrap());
        assert_eq!(copy.body(), progress.body());
    }
}
