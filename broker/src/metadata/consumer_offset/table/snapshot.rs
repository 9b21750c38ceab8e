//! The format of the consumer offsets in a Raft snapshot.

use std::collections::BTreeMap;

use progress::LossEpochs;
use serde::{Deserialize, Serialize, Serializer};

use super::starts::GroupStarts;
use super::{OffsetCommit, QueueOffsets};

#[derive(Debug, Deserialize)]
pub(super) struct OffsetSnapshot {
    pub(super) commits: Vec<OffsetCommit>,
    /// Offsets to which the next pulls are reset.
    pub(super) resets: Vec<(String, String, QueueOffsets)>,
    #[serde(default)]
    pub(super) losses: LossEpochs,
    #[serde(default)]
    pub(super) starts: GroupStarts,
}

/// The borrowed form of [`OffsetSnapshot`], which avoids copying the names for each queue.
#[derive(Serialize)]
pub(super) struct OffsetSnapshotRef<'a> {
    #[serde(serialize_with = "serialize_commits")]
    pub(super) commits: &'a BTreeMap<(String, String), QueueOffsets>,
    pub(super) resets: Vec<(String, String, QueueOffsets)>,
    #[serde(skip_serializing_if = "LossEpochs::is_empty")]
    pub(super) losses: LossEpochs,
    #[serde(skip_serializing_if = "GroupStarts::is_empty")]
    pub(super) starts: GroupStarts,
}

fn serialize_commits<S: Serializer>(
    all: &&BTreeMap<(String, String), QueueOffsets>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Commit<'a> {
        group: &'a str,
        topic: &'a str,
        queue: u32,
        offset: i64,
    }
    serializer.collect_seq(all.iter().flat_map(|((group, topic), queues)| {
        queues.iter().map(move |(&queue, &offset)| Commit { group, topic, queue, offset })
    }))
}
