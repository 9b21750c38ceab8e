//! The identity of a Raft group, which distinguishes it from other groups and from its own earlier *generations*. A generation
//! starts when an operator restarts the group from one store, in a *take-over* or a restore.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A generation is the Unix second of its take-over, followed by six random digits.
const GENERATIONS_PER_SECOND: u64 = 1_000_000;

/// When a generation started, in Unix seconds.
pub fn generation_start_secs(generation: u64) -> u64 {
    generation / GENERATIONS_PER_SECOND
}

/// The identity of a group. A group from an earlier release has the default until it generates an id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupIdentity {
    /// Random, and preserved by a take-over. 0 matches any id.
    pub id: u64,
    /// The last generation that started from a copy of a store, or from a store without an id. Such a generation may be
    /// a restore drill, so name servers route the broker name to it only if the name's current group is down.
    pub restored_in: u64,
    /// 0 until the first take-over or restore. Derived from the clock, because with a counter two independent take-overs would
    /// pick the same number.
    pub generation: u64,
    /// How often the group has continued after a known loss of committed entries.
    pub losses: u32,
}

impl GroupIdentity {
    /// The identity of a new group. It takes the generation that the name servers know for its name, so that neither it
    /// nor its predecessor supersedes the other.
    pub fn bootstrapped(known_generation: u64, random: u64) -> Self {
        Self { generation: known_generation, ..Self::default() }.with_id(random)
    }

    /// Sets the id from `random`, unless there is one.
    pub fn with_id(self, random: u64) -> Self {
        if self.id == 0 { Self { id: random.max(1), ..self } } else { self }
    }

    /// The identity after a take-over, which supersedes this one and the generation `known`.
    pub fn after_take_over(self, known: u64, unix_seconds: u64, random: u64) -> Self {
        let second = unix_seconds.max(generation_start_secs(self.generation.max(known)) + 1);
        let generation =
            second.saturating_mul(GENERATIONS_PER_SECOND).saturating_add(random % GENERATIONS_PER_SECOND);
        let restored_in = if self.id == 0 { generation } else { self.restored_in };
        Self { restored_in, generation, ..self.with_id(random) }
    }

    /// Marks the current generation as started from a copy of a store.
    pub fn restored(self) -> Self {
        Self { restored_in: self.generation, ..self }
    }

    /// The identity under which a superseded store runs again, so that its messages can be read. It supersedes no take-over.
    pub fn rescued(self, random: u64) -> Self {
        Self { id: 0, restored_in: 0, generation: self.generation.saturating_add(1), ..self }.with_id(random)
    }

    /// The identity after the group has continued without some committed entries.
    pub fn after_loss(self) -> Self {
        Self { losses: self.losses.saturating_add(1), ..self }
    }

    /// The later of two identities of one group, with the earlier one's id if it has none.
    pub fn merge(self, other: Self) -> Self {
        let recency = |identity: Self| (identity.generation, identity.losses);
        let (earlier, later) = if recency(other) > recency(self) { (self, other) } else { (other, self) };
        if later.id == 0 { Self { id: earlier.id, restored_in: earlier.restored_in, ..later } } else { later }
    }

    /// Whether a replica with this identity must leave its group for good when it learns of this generation.
    pub fn is_retired_by(self, generation: u64) -> bool {
        generation > self.generation
    }

    /// Whether both are known to be different groups.
    pub fn differs_from(self, other: Self) -> bool {
        self.id != 0 && other.id != 0 && self.id != other.id
    }
}

impl fmt::Display for GroupIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {:016x} in generation {}", self.id, self.generation)
    }
}

/// The last entry of a log. Raft prefers the greater one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogEnd {
    /// The term of the leader that appended the entry.
    pub term: u64,
    /// The node id of the leader that appended the entry.
    pub node: u64,
    /// The entry's index.
    pub index: u64,
}

/// An entry that a leader has committed in its own term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CommitPoint {
    /// The term.
    pub term: u64,
    /// The index.
    pub index: u64,
}

impl CommitPoint {
    /// Whether a log that ends at `end` can contain this entry.
    pub fn may_be_in(self, end: Option<LogEnd>) -> bool {
        end.is_some_and(|end| end.term >= self.term && end.index >= self.index)
    }
}

impl fmt::Display for CommitPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of term {}", self.index, self.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_take_over_keeps_the_id_and_supersedes_what_it_knows_whatever_the_clock_says() {
        let bootstrapped = GroupIdentity::default().with_id(7);
        let first = bootstrapped.after_take_over(0, 1_000, 999_999);
        assert_eq!((first.id, first.restored_in, first.generation), (7, 0, 1_000_999_999));
        assert_ne!(bootstrapped.after_take_over(0, 1_000, 5).generation, first.generation);
        assert!(first.is_retired_by(first.after_take_over(0, 3, 0).generation));
        assert!(first.is_retired_by(bootstrapped.after_take_over(first.generation, 3, 0).generation));
        assert!(!first.is_retired_by(first.generation));
    }

    #[test]
    fn a_rescue_is_another_group_and_supersedes_no_take_over() {
        let old = GroupIdentity::default().after_take_over(0, 1_000, 7);
        let rescued = old.rescued(8);
        assert!(rescued.differs_from(old) && !old.after_take_over(0, 0, 0).is_retired_by(rescued.generation));
        assert_eq!(old.merge(rescued), rescued);
        assert_eq!(rescued.restored_in, 0);
    }
}
