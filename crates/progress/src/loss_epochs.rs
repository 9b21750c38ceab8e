//! Records where the log has lost its tail, and checks whether a consumer's offset may refer to the lost messages
//! (docs/design/consumers.md#loss-epochs). A *loss epoch* starts with each loss whose offsets are reused. A consumer is
//! *verified* once its offset is known to refer to the current log.
//!
//! Invariant: after a loss, an offset beyond both the surviving messages and the stored offset is trusted only if the
//! same client has since pulled within that range, or got the offset from the broker. Each member of a consumer group
//! is verified separately.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The limit on verified (consumer, queue) pairs per epoch. Beyond it, all must be verified again.
const VERIFIED_MAX: usize = 1_000_000;
/// How many earlier epochs are tracked separately.
const EARLIER_MAX: usize = 3;

/// A change of the [`LossEpochs`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LossChange {
    /// A power cut. Each queue then leaves a gap: it skips the offsets that lost messages may have had.
    PowerCut {
        /// Where the log ended.
        position: u64,
    },
    /// Starts an epoch, in which the offsets of the lost messages are reused.
    Restore {
        /// Where the log ended; never 0.
        position: u64,
        /// Whether consumers may come from another Raft group's log. Earlier releases ignore it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_foreign: bool,
    },
    /// Queues stop leaving gaps for the last power cut, which starts an epoch instead. Only earlier releases write this.
    GapsEnded,
    /// A broadcasting client has pulled from a queue at an offset of the current log.
    Verified {
        /// See [`ConsumerOffsetClaim::owner`].
        consumer: String,
        /// The topic.
        topic: String,
        /// The queue.
        queue: u32,
    },
}

/// The period from one loss whose offsets are reused until the next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LossEpoch {
    /// Where the log ended; 0 for no loss.
    restored_at: u64,
    /// The queues in which each consumer is verified: consumer → topic → queue ids.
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
    /// Where the log ended at the last [`LossChange::PowerCut`]; 0 for none.
    power_cut_at: u64,
    #[serde(flatten)]
    latest: LossEpoch,
    /// Oldest first. A consumer may have been away during several losses.
    #[serde(default)]
    earlier: Vec<LossEpoch>,
    /// Where the log ended when its Raft group last took over the broker name from another Raft group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    foreign_at: Option<u64>,
}

impl LossEpochs {
    /// Whether the log has never lost its tail.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The log position of the last [`LossChange::PowerCut`]; 0 for none.
    pub fn power_cut_at(&self) -> u64 {
        self.power_cut_at
    }

    /// The log position at which the current epoch started; 0 if there was no loss.
    pub fn epoch_start_position(&self) -> u64 {
        self.latest.restored_at
    }

    /// Whether a consumer's offset may come from another Raft group's log, where it meant an unrelated message.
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
                // Metadata restored from an object store can be newer than the log. Drop a power cut beyond the log's
                // end, or every message before that position would leave a gap.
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
            // Merge the two oldest epochs. Some consumers are then rewound further than necessary.
            let oldest = self.earlier.remove(0);
            self.earlier[0].restored_at = oldest.restored_at;
        }
    }

    /// The position of the first loss since the consumer was last verified, ignoring losses before `log_start`.
    pub fn first_loss_since_verified(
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

/// A consumer group's message model, as known from heartbeats. The first heartbeat may come 30 s after the first pull.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupMessageModel {
    /// No member has sent a heartbeat.
    Unknown,
    /// The members share the group's offsets.
    Clustering,
    /// Each member keeps its own offsets. Holds the member's client id, if its connection is known.
    Broadcasting(Option<String>),
}

/// What the leader has seen of a client's connection to one queue in the current epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionHistory {
    /// Nothing relevant to the offset.
    Empty,
    /// The client got this offset by querying the end of the queue, or the offset of a time.
    QueriedOffset,
    /// The client resumes exactly where a closed connection from its host stopped.
    Resumed,
    /// The client has pulled at an offset of the current log.
    Pulled {
        /// Where the last response told it to continue.
        next: i64,
    },
}

impl ConnectionHistory {
    /// Whether a commit may refer to the lost log, in which the consumer had reached offset `lost_max`. Java's lite pull
    /// consumer prefetches from its new offset, but keeps committing the old one until the application polls again.
    pub fn may_be_old_commit(self, commit: i64, lost_max: i64) -> bool {
        let has_caught_up = self == Self::Pulled { next: commit } && commit != lost_max;
        commit <= lost_max && !has_caught_up && self != Self::QueriedOffset
    }
}

/// Which log a consumer's offset refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OffsetProvenance {
    /// The offset is valid.
    Trusted,
    /// The offset is valid, and the consumer must be recorded as verified: by its connection, and also in the log if this
    /// holds its [`ConsumerOffsetClaim::owner`].
    NewlyVerified(Option<String>),
    /// The offset may refer to the lost log. The consumer must continue at this offset instead.
    Lost(i64),
}

/// An offset that a consumer pulls from or commits.
#[derive(Debug, Clone)]
pub struct ConsumerOffsetClaim<'a> {
    /// The offset.
    pub offset: i64,
    /// Whether this is a commit. A rewound client may keep committing its offset in the lost log.
    pub is_commit: bool,
    /// The consumer's group.
    pub group: &'a str,
    /// The group's message model.
    pub message_model: GroupMessageModel,
    /// The offset that the broker stores for the group in this queue.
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

    /// Classifies the offset of a consumer that is not verified since a loss. `end_at_loss` returns the queue's end then.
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
                return Ok(OffsetProvenance::NewlyVerified(owner));
            }
            // Exception: a clustering member also queries the end if the group's offset was lost with the log.
            ConnectionHistory::QueriedOffset
                if self.message_model != GroupMessageModel::Clustering || self.stored.is_some() =>
            {
                return Ok(OffsetProvenance::NewlyVerified(owner));
            }
            ConnectionHistory::QueriedOffset | ConnectionHistory::Empty => {}
        }
        let end = end_at_loss()?;
        // A stored offset beyond that end was reached in the current log, by pops or by a tool.
        let stored = self.committed().unwrap_or(end);
        Ok(if self.offset <= end.max(stored) {
            OffsetProvenance::NewlyVerified(owner)
        } else {
            OffsetProvenance::Lost(stored)
        })
    }
}

#[cfg(test)]
#[path = "loss_epochs_tests.rs"]
mod tests;
