//! `consumerOffset.json`, as RocketMQ writes it.

use std::sync::atomic::Ordering::{Acquire, Relaxed};

use protocol::RequestCode;
use protocol::body::ConsumerOffsetSerializeWrapper;
use protocol::json::Json;

use super::{OffsetCommit, OffsetTable, TABLE, commit_all, commit_bytes};
use crate::state::{Change, Keep, StateError, TableFile, pretty, read_file};

/// Separates topic and group in a key. Source: RocketMQ `ConsumerOffsetManager.TOPIC_GROUP_SEPARATOR`.
const SEPARATOR: char = '@';

impl OffsetTable {
    /// The offsets in the form for files and slaves.
    pub fn body(&self) -> ConsumerOffsetSerializeWrapper {
        let signed = |(id, offset): (u32, i64)| Some((i32::try_from(id).ok()?, offset));
        let entry = |((group, topic), queues): ((String, String), super::QueueOffsets)| {
            (format!("{topic}{SEPARATOR}{group}"), queues.into_iter().filter_map(signed).collect())
        };
        ConsumerOffsetSerializeWrapper {
            offset_table: self.all().into_iter().map(entry).collect(),
            ..ConsumerOffsetSerializeWrapper::default()
        }
    }
}

impl TableFile for OffsetTable {
    fn name(&self) -> &'static str {
        "consumerOffset.json"
    }

    fn sync_code(&self) -> Option<RequestCode> {
        Some(RequestCode::GetAllConsumerOffset)
    }

    fn keep(&self) -> Keep {
        Keep::FromTimeToTime
    }

    fn text(&self) -> Vec<u8> {
        pretty(&self.body().to_json())
    }

    fn take_unsaved(&self, bytes_max: usize) -> Option<Vec<Change>> {
        let has_removed = self.whole_saves.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
        let (mut commits, mut bytes) = (Vec::new(), 0);
        for group in self.group_names() {
            let groups = self.groups.read();
            for (topic, queues) in groups.get(&group).into_iter().flatten() {
                for (&queue, place) in queues {
                    let Some(offset) = place.take_unsaved() else { continue };
                    bytes += commit_bytes(&group, topic);
                    if bytes <= bytes_max {
                        let (group, topic) = (group.to_string(), topic.to_string());
                        commits.push(OffsetCommit { group, topic, queue, offset });
                    }
                }
            }
        }
        (bytes <= bytes_max && !has_removed).then(|| {
            commits.sort_unstable();
            commit_all(commits)
        })
    }

    fn changes(&self) -> u64 {
        self.changes.load(Acquire)
    }

    /// Adds to the known offsets: a master's table may lack some that were committed here before.
    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        let body: ConsumerOffsetSerializeWrapper = read_file(TABLE, text)?;
        let before = self.changes();
        for (key, queues) in &body.offset_table {
            let Some((topic, group)) = key.split_once(SEPARATOR) else { continue };
            for (&queue, &offset) in queues {
                let Ok(queue) = u32::try_from(queue) else { continue };
                if self.get(group, topic, queue) != Some(offset) {
                    self.commit(group, topic, queue, offset);
                }
            }
        }
        Ok(self.changes() != before)
    }
}
