//! Loss epochs: where the log has lost its end, and whether an offset that a consumer names can be one of the lost messages
//! (docs/design/consumers.md#when-the-log-loses-its-end).
//!
//! Always true: in an epoch, an offset beyond the surviving messages and the stored offset counts only if the client that names it has
//! pulled within them since, or has got the offset from the broker since. No member of a group vouches for another one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The most queues of consumers that are recorded as verified after one loss. With one more, all are verified again.
const VERIFIED_MAX: usize = 1_000_000;
/// The most losses that are kept apart, besides the latest.
const EARLIER_MAX: usize = 3;

/// A change of the [`LossEpochs`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LossChange {
    /// A power cut, after which queues leave a gap.
    PowerCut {
        /// Where the log ended.
        position: u64,
    },
    /// An epoch begins: the offsets of the lost messages are assigned again.
    Restore {
        /// Where the log ended; never 0.
        position: u64,
        /// Whether consumers may come from another Raft group's log. Earlier releases ignore it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_foreign: bool,
    },
    /// Queues that have not left their gap yet no longer do. Only earlier releases write this.
    GapsEnded,
    /// A broadcasting client has pulled from a queue at an offset of the present log.
    Verified {
        /// See [`ConsumerOffsetClaim::owner`].
        consumer: String,
        /// The topic.
        topic: String,
        /// The queue.
        queue: u32,
    },
}

/// The time from one loss whose offsets are assigned again to the next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LossEpoch {
    /// Where the log ended; 0 for no loss.
    restored_at: u64,
    /// Consumer → topic → queues.
    verified: BTreeMap<String, BTreeMap<String, BTreeSet<u32>>>,
    verified_count: usize,
}

impl LossEpoch {
    fn new(restored_at: u64) -> Self {
        Self { restored_at, ..Self::default() }
    }

    fn verify(&mut self, consumer: String, topic: String, queue: u32) {
        if self.verified_count >= VERIFIED_MAX {
            *self = Self::new(self.restored_at);
        }
        let queues = self.verified.entry(consumer).or_default().entry(topic).or_default();
        self.verified_count += usize::from(queues.insert(queue));
    }

    fn is_verified(&self, consumer: &str, topic: &str, queue: u32) -> bool {
        let queues = self.verified.get(consumer).and_then(|topics| topics.get(topic));
        queues.is_some_and(|queues| queues.contains(&queue))
    }
}

/// The losses of a log, as far as consumers may still be affected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossEpochs {
    /// Where the log ended after the last power cut that leaves gaps; 0 for none.
    power_cut_at: u64,
    #[serde(flatten)]
    latest: LossEpoch,
    /// The oldest first. A consumer may have been away during several losses.
    #[serde(default)]
    earlier: Vec<LossEpoch>,
    /// Where the log ended when its group last took the broker name from another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    foreign_at: Option<u64>,
}

impl LossEpochs {
    /// Whether the log has never lost its end.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Where the log ended after the last power cut that leaves gaps; 0 for none.
    pub fn power_cut_at(&self) -> u64 {
        self.power_cut_at
    }

    /// Where the log ended when the present epoch began; 0 for no loss.
    pub fn started_at(&self) -> u64 {
        self.latest.restored_at
    }

    /// Whether a consumer may name an offset of another group's log, which says nothing about any message of this one.
    pub fn has_foreign_offsets(&self, log_start: u64) -> bool {
        self.foreign_at >= Some(log_start)
    }

    /// Applies a change of the log.
    pub fn apply(&mut self, change: LossChange) {
        match change {
            LossChange::PowerCut { position } => self.power_cut_at = position,
            LossChange::Restore { position, is_foreign } => {
                if is_foreign {
                    self.foreign_at = Some(position);
                }
                // Tables from an object store are newer than its log. Every message before that power cut would leave a gap.
                if self.power_cut_at > position {
                    self.power_cut_at = 0;
                }
                self.start_epoch(position);
            }
            LossChange::GapsEnded => {
                let position = std::mem::take(&mut self.power_cut_at);
                if position > self.latest.restored_at {
                    self.start_epoch(position);
                }
            }
            LossChange::Verified { consumer, topic, queue } => self.latest.verify(consumer, topic, queue),
        }
    }

    fn start_epoch(&mut self, position: u64) {
        let before = std::mem::replace(&mut self.latest, LossEpoch::new(position));
        if before.restored_at > 0 {
            self.earlier.push(before);
        }
        if self.earlier.len() > EARLIER_MAX {
            // The two oldest become one. Consumers of the first of them are moved further back than they would have to be.
            let oldest = self.earlier.remove(0);
            self.earlier[0].restored_at = oldest.restored_at;
        }
    }

    /// The position of the first loss since the consumer was last verified, as far as the log still reaches.
    pub fn first_missed_loss(
        &self,
        consumer: Option<&str>,
        topic: &str,
        queue: u32,
        log_start: u64,
    ) -> Option<u64> {
        let epochs = std::iter::once(&self.latest).chain(self.earlier.iter().rev());
        let missed =
            epochs.take_while(|epoch| !consumer.is_some_and(|name| epoch.is_verified(name, topic, queue)));
        missed.map(|epoch| epoch.restored_at).filter(|position| *position >= log_start).min()
    }
}

/// How a group consumes, as far as heartbeats have said. One may come 30 s after the first pull.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupMessageModel {
    /// No member has sent a heartbeat.
    Unknown,
    /// The members share the group's offsets.
    Clustering,
    /// Each member keeps its own offsets. This one has this client id, if its connection is known.
    Broadcasting(Option<String>),
}

/// What the leader has seen of a client's connection to one queue in the present epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionHistory {
    /// Nothing that concerns its offset.
    Empty,
    /// It has asked for the end of the queue, or for the offset of a time, and has got this offset.
    QueriedOffset,
    /// It continues exactly where a closed connection from its host has stopped.
    Resumed,
    /// It has pulled at an offset of the present log.
    Pulled {
        /// Where the last response told it to continue.
        next: i64,
    },
}

impl ConnectionHistory {
    /// Whether a commit may be one of the lost log, if the consumer has named offsets of that up to `lost_max`. Java's lite pull
    /// consumer prefetches from its new offset, and commits what it had polled before until the application polls again.
    pub fn may_be_old_commit(self, commit: i64, lost_max: i64) -> bool {
        let has_caught_up = self == Self::Pulled { next: commit } && commit != lost_max;
        commit <= lost_max && !has_caught_up && self != Self::QueriedOffset
    }
}

/// What is known of an offset that a consumer names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OffsetProvenance {
    /// Nothing speaks against it.
    Trusted,
    /// It is of the present log, and its owner has to be recorded: by its connection, and in the log if it has a name.
    Unrecorded(Option<String>),
    /// It may be one of the lost log. The consumer has to continue at this offset.
    Lost(i64),
}

/// An offset that a consumer pulls from or commits.
#[derive(Debug, Clone)]
pub struct ConsumerOffsetClaim<'a> {
    /// The offset.
    pub offset: i64,
    /// Whether it is committed. A client that was moved back may go on committing what it had consumed of the lost log.
    pub is_commit: bool,
    /// The consumer's group.
    pub group: &'a str,
    /// How that consumes.
    pub message_model: GroupMessageModel,
    /// The group's offset in the queue.
    pub stored: Option<i64>,
}

impl ConsumerOffsetClaim<'_> {
    /// The name under which the log records that the consumer is verified; `None` if only its connection identifies it.
    pub fn owner(&self) -> Option<String> {
        match &self.message_model {
            GroupMessageModel::Broadcasting(Some(client)) if !self.is_commit => {
                Some(format!("{}@{client}", self.group))
            }
            _ => None,
        }
    }

    /// The group's offset, unless the consumer keeps its own.
    pub fn committed(&self) -> Option<i64> {
        self.stored.filter(|_| !matches!(self.message_model, GroupMessageModel::Broadcasting(_)))
    }

    /// Judges the offset of a consumer that has missed a loss. `end_at_loss` returns where the queue ended then.
    pub fn classify<E>(
        &self,
        history: ConnectionHistory,
        end_at_loss: impl FnOnce() -> Result<i64, E>,
    ) -> Result<OffsetProvenance, E> {
        let owner = self.owner();
        match history {
            ConnectionHistory::Pulled { next } if self.is_commit && self.offset > next => {}
            ConnectionHistory::Pulled { .. } if owner.is_none() => return Ok(OffsetProvenance::Trusted),
            ConnectionHistory::Pulled { .. } | ConnectionHistory::Resumed => {
                return Ok(OffsetProvenance::Unrecorded(owner));
            }
            // A member of a group also asks for the end when the group's offset was lost with the log.
            ConnectionHistory::QueriedOffset
                if self.message_model != GroupMessageModel::Clustering || self.stored.is_some() =>
            {
                return Ok(OffsetProvenance::Unrecorded(owner));
            }
            ConnectionHistory::QueriedOffset | ConnectionHistory::Empty => {}
        }
        let end = end_at_loss()?;
        // A stored offset beyond that end was reached in the present log, by pops or by a tool.
        let stored = self.committed().unwrap_or(end);
        Ok(if self.offset <= end.max(stored) {
            OffsetProvenance::Unrecorded(owner)
        } else {
            OffsetProvenance::Lost(stored)
        })
    }
}

#[cfg(test)]
#[path = "loss_epochs_tests.rs"]
mod tests;
