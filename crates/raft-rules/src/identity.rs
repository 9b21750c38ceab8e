//! What tells one group from another, and one history of a group from a later one.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A generation is the second of its take-over, followed by six random digits.
const GENERATIONS_PER_SECOND: u64 = 1_000_000;

/// When a generation began, in seconds since 1970.
pub fn generation_start_secs(generation: u64) -> u64 {
    generation / GENERATIONS_PER_SECOND
}

/// The identity of a group. The default is that of a group which an earlier release has founded, until it has drawn an id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupIdentity {
    /// Random, and kept by a take-over. 0 stands for any id.
    pub id: u64,
    /// The last generation that began from a copy of a store, or from a store without an id. It replaces only a group that is down.
    pub restored_in: u64,
    /// 0 until the first take-over or restore. It follows the clock, because two operators would choose the same next number.
    pub generation: u64,
    /// How often the group has continued after a loss of committed entries that it knew of.
    pub losses: u32,
}

impl GroupIdentity {
    /// The identity of a new group. It has the generation that the name servers know under its name, so that it neither supersedes
    /// the group before it, nor is superseded by it.
    pub fn bootstrapped(known_generation: u64, random: u64) -> Self {
        Self { generation: known_generation, ..Self::default() }.with_id(random)
    }

    /// The same with an id, unless it has one.
    pub fn with_id(self, random: u64) -> Self {
        if self.id == 0 { Self { id: random.max(1), ..self } } else { self }
    }

    /// The identity after a take-over, which supersedes this one and the generation `known`.
    pub fn taken_over(self, known: u64, unix_seconds: u64, random: u64) -> Self {
        let second = unix_seconds.max(generation_start_secs(self.generation.max(known)) + 1);
        let generation =
            second.saturating_mul(GENERATIONS_PER_SECOND).saturating_add(random % GENERATIONS_PER_SECOND);
        let restored_in = if self.id == 0 { generation } else { self.restored_in };
        Self { restored_in, generation, ..self.with_id(random) }
    }

    /// The same after a take-over by a copy of a store.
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

    /// The later one of two identities of one group, with the id of the other if it has none.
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
    /// The term of the leader that appended it.
    pub term: u64,
    /// That leader.
    pub node: u64,
    /// Its index.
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
    /// Whether a log with this end can have the entry.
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
        let first = bootstrapped.taken_over(0, 1_000, 999_999);
        assert_eq!((first.id, first.restored_in, first.generation), (7, 0, 1_000_999_999));
        assert_ne!(bootstrapped.taken_over(0, 1_000, 5).generation, first.generation);
        assert!(first.is_retired_by(first.taken_over(0, 3, 0).generation));
        assert!(first.is_retired_by(bootstrapped.taken_over(first.generation, 3, 0).generation));
        assert!(!first.is_retired_by(first.generation));
    }

    #[test]
    fn a_rescue_is_another_group_and_supersedes_no_take_over() {
        let old = GroupIdentity::default().taken_over(0, 1_000, 7);
        let rescued = old.rescued(8);
        assert!(rescued.differs_from(old) && !old.taken_over(0, 0, 0).is_retired_by(rescued.generation));
        assert_eq!(old.merge(rescued), rescued);
        assert_eq!(rescued.restored_in, 0);
    }
}
