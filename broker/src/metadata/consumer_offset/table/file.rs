//! Reads and writes `consumerOffset.json`, in RocketMQ's format. RocketMQ ignores the extra fields for pending resets, commits
//! at a slave, loss epochs (the points at which the log lost its tail) and the start positions of groups. A *tombstone* tells
//! slaves that a group's offsets in a topic were deleted. It is encoded as a reset without queues.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

use disk::{Bug, planted};
use protocol::body::ConsumerOffsetSerializeWrapper;
use protocol::json::Json;
use protocol::{RemotingCommand, RequestCode};

use super::light::split_key;
use super::slave_commits::SlaveCommit;
use super::tombstones::is_offset_removal;
use super::{
    OffsetChange, OffsetCommit, OffsetTable, QueueKey, QueueOffsets, TABLE, commit_all, commit_bytes,
};
use crate::state::{Change, Persistence, StateError, TableFile, decode, encode, pretty, read_file};

/// Separates topic and group in a key. Source: RocketMQ `ConsumerOffsetManager.TOPIC_GROUP_SEPARATOR`.
const SEPARATOR: char = '@';

/// Topic@group → queue → offset.
type OffsetsByKey = BTreeMap<String, BTreeMap<i32, i64>>;

fn by_key(offsets: impl IntoIterator<Item = ((String, String), QueueOffsets)>) -> OffsetsByKey {
    let signed = |(id, offset): (u32, i64)| Some((i32::try_from(id).ok()?, offset));
    let entry = |((group, topic), queues): ((String, String), QueueOffsets)| {
        (format!("{topic}{SEPARATOR}{group}"), queues.into_iter().filter_map(signed).collect())
    };
    offsets.into_iter().map(entry).collect()
}

fn offset_in(offsets: &OffsetsByKey, group: &str, topic: &str, queue: u32) -> Option<i64> {
    offsets.get(&format!("{topic}{SEPARATOR}{group}"))?.get(&i32::try_from(queue).ok()?).copied()
}

/// Group, topic, queue and offset of each entry.
fn entries(offsets: &OffsetsByKey) -> impl Iterator<Item = (&str, &str, u32, i64)> {
    offsets.iter().flat_map(|(key, queues)| {
        queues.iter().filter_map(|(&queue, &offset)| {
            let (topic, group) = split_key(key)?;
            Some((group, topic, u32::try_from(queue).ok()?, offset))
        })
    })
}

impl OffsetTable {
    /// The offsets as written to the file and sent to slaves. A slave needs the loss epochs too, in case it is promoted.
    pub fn body(&self) -> ConsumerOffsetSerializeWrapper {
        let losses = Some(self.losses.snapshot()).filter(|losses| !losses.is_empty());
        let losses = losses.map(|losses| String::from_utf8_lossy(&encode(&losses)).into_owned());
        let group_starts = {
            let starts = &self.starts.read().replicated;
            (!starts.is_empty()).then(|| String::from_utf8_lossy(&encode(starts)).into_owned())
        };
        ConsumerOffsetSerializeWrapper {
            offset_table: by_key(self.all()),
            losses,
            group_starts,
            waiting_reset_table: Some(by_key(self.tombstones())).filter(|keys| !keys.is_empty()),
            ..ConsumerOffsetSerializeWrapper::default()
        }
    }

    /// All offsets, sorted.
    pub(super) fn commits(&self) -> impl Iterator<Item = OffsetCommit> {
        self.all().into_iter().flat_map(|((group, topic), queues)| {
            let commit = move |(queue, offset)| OffsetCommit {
                group: group.clone(),
                topic: topic.clone(),
                queue,
                offset,
            };
            queues.into_iter().map(commit)
        })
    }

    /// Makes the next saves rewrite the whole file. Other saves only append commits to a journal.
    pub(super) fn request_full_save(&self) {
        // The second save refreshes the `.bak`, the fallback for a corrupt file.
        self.full_saves_due.store(2, Relaxed);
        self.bump_revision();
    }
}

impl TableFile for OffsetTable {
    fn name(&self) -> &'static str {
        "consumerOffset.json"
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        Some(RequestCode::GetAllConsumerOffset)
    }

    fn persistence(&self) -> Persistence {
        Persistence::Periodic
    }

    fn is_write_ahead(&self, change: &[u8]) -> bool {
        // Avoid parsing commits, which are many and large.
        if change.starts_with(br#"{"Commit""#) {
            return is_offset_removal(change);
        }
        matches!(decode(TABLE, change), Ok(OffsetChange::Reset { .. }))
    }

    fn has_local_changes(&self) -> bool {
        !self.slave_commits.lock().is_empty()
    }

    fn requests_for_master(&self, text: &[u8], has_lost_messages: bool) -> Vec<RemotingCommand> {
        let Ok(master) = read_file::<ConsumerOffsetSerializeWrapper>(TABLE, text) else { return Vec::new() };
        let master_offset =
            |(group, topic, queue): &QueueKey| offset_in(&master.offset_table, group, topic, *queue);
        self.commits_for_master(master_offset, has_lost_messages)
    }

    fn on_master_response(&self, request: &RemotingCommand) {
        self.remove_slave_commit(request);
    }

    fn on_synced_from_master(&self) {
        self.has_copied_master.store(true, std::sync::atomic::Ordering::Release);
    }

    fn text(&self) -> Vec<u8> {
        let resets = self.resets.all().into_iter().map(|(group, topic, queues)| ((group, topic), queues));
        let resets = resets.chain(self.tombstones());
        // `planted` is false except in builds with deliberate bugs, which the fault tests must catch.
        let resets =
            Some(by_key(resets)).filter(|resets| !resets.is_empty() && !planted(Bug::OffsetResetLost));
        // For each commit at this slave: the master's offset before it.
        let mut bases = BTreeMap::<_, QueueOffsets>::new();
        for ((group, topic, queue), commit) in &*self.slave_commits.lock() {
            bases.entry((group.to_string(), topic.to_string())).or_default().insert(*queue, commit.base);
        }
        let slave_commit_table = Some(by_key(bases)).filter(|bases| !bases.is_empty());
        let file =
            ConsumerOffsetSerializeWrapper { waiting_reset_table: resets, slave_commit_table, ..self.body() };
        pretty(&file.to_json())
    }

    fn take_unsaved(&self, bytes_max: usize) -> Option<Vec<Change>> {
        let needs_full_save =
            self.full_saves_due.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
        let (mut commits, mut bytes) = (Vec::new(), 0);
        for group in self.group_names() {
            let groups = self.groups.read();
            for (topic, queues) in groups.get(&group).into_iter().flatten() {
                for (&queue, slot) in queues {
                    let Some(offset) = slot.take_unsaved() else { continue };
                    bytes += commit_bytes(&group, topic);
                    if bytes <= bytes_max {
                        let (group, topic) = (group.to_string(), topic.to_string());
                        commits.push(OffsetCommit { group, topic, queue, offset });
                    }
                }
            }
        }
        let starts = self.take_unsaved_starts();
        bytes += starts.iter().map(|change| change.bytes.len()).sum::<usize>();
        (bytes <= bytes_max && !needs_full_save).then(|| {
            commits.sort_unstable();
            [commit_all(commits), starts].concat()
        })
    }

    fn revision(&self) -> u64 {
        self.revision.load(Acquire)
    }

    /// Loads the file, or a master's offsets on a slave. A known offset that is missing from `text` becomes 0: the master has
    /// lost it, or deleted its topic or group. The old offset would skip messages of a recreated topic, and with no offset the
    /// group would start at the end of the queue.
    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        let body: ConsumerOffsetSerializeWrapper = read_file(TABLE, text)?;
        let before = self.revision();
        if let Some(losses) = &body.losses {
            let (known, losses) = (encode(&self.losses.snapshot()), decode(TABLE, losses.as_bytes())?);
            if encode(&losses) != known {
                self.losses.restore(losses);
                self.request_full_save();
            }
        }
        let tombstones = body.waiting_reset_table.iter().flatten().filter(|(_, queues)| queues.is_empty());
        self.load_tombstones(tombstones.map(|(key, _)| key.as_str()));
        let starts = body.group_starts.as_ref().map(|starts| decode(TABLE, starts.as_bytes()));
        self.restore_starts(starts.transpose()?.unwrap_or_default());
        let is_missing = |known: &OffsetCommit| {
            offset_in(&body.offset_table, &known.group, &known.topic, known.queue).is_none()
        };
        let missing: Vec<OffsetCommit> = self.commits().filter(is_missing).collect();
        let rewound =
            missing.iter().map(|known| (known.group.as_str(), known.topic.as_str(), known.queue, 0));
        for (group, topic, queue, offset) in entries(&body.offset_table).chain(rewound) {
            let is_own = || self.slave_commits.lock().contains_key(&(group.into(), topic.into(), queue));
            if self.get(group, topic, queue) != Some(offset) && !is_own() {
                // A former master that returns as a slave has no consumers to deliver its resets to.
                if self.pending_reset(group, topic, queue).is_some() {
                    self.resets.change(|resets| resets.end(group, topic, queue));
                }
                self.set(group, topic, queue, offset);
            }
        }
        for (group, topic, queue, offset) in body.waiting_reset_table.iter().flat_map(entries) {
            self.resets.change(|resets| resets.assign(group, topic, &[(queue, offset)].into()));
        }
        for (group, topic, queue, base) in body.slave_commit_table.iter().flat_map(entries) {
            self.slave_commits.lock().insert((group.into(), topic.into(), queue), SlaveCommit::new(base));
        }
        Ok(self.revision() != before)
    }
}
