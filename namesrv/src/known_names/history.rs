//! The stores (masters' data directories) and Raft groups that have had messages under a broker name.
//!
//! Invariant: an owner without messages is not recorded, so it is no predecessor and supersedes no store.

use serde::{Deserialize, Serialize};

use super::Applicant;

/// How many superseded stores are remembered for a broker name.
const SUPERSEDED_MAX: usize = 64;

/// The owners that had messages, each identified by its store or group id; 0 if it reported none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OwnerHistory {
    /// `None` while the name has never had a message.
    last: Option<LastOwner>,
    /// The earlier owners, oldest first.
    superseded: Vec<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LastOwner {
    id: u64,
    address: String,
    /// Whether an operator has abandoned this owner's messages. Its consumers may still run.
    is_given_up: bool,
    /// The end of a promoted slave's commit log, while that has only messages copied from its master. Not persisted:
    /// the slave may store messages while the name server is down.
    #[serde(skip)]
    inherited_end: Option<u64>,
}

impl OwnerHistory {
    /// Records that the owner has messages. Returns whether the history changed.
    pub(super) fn record(&mut self, id: u64, address: &str) -> bool {
        self.set_last(LastOwner { id, address: address.to_owned(), is_given_up: false, inherited_end: None })
    }

    /// Like [`Self::record`], and also tracks whether a promoted slave has stored a message of its own.
    pub(super) fn record_master(&mut self, id: u64, master: Applicant<'_>) -> bool {
        // Only the first run after a promotion reports an inherited log. After a restart, an unchanged end shows that
        // no message was stored.
        let known_end = self.last.as_ref().filter(|last| last.id == id).and_then(|last| last.inherited_end);
        let inherited_end = master.log_end.filter(|end| master.has_inherited_log || known_end == Some(*end));
        self.set_last(LastOwner { id, address: master.address.to_owned(), is_given_up: false, inherited_end })
    }

    /// Whether the last owner is a promoted slave, and the applicant is its former master with all of its messages. A
    /// master that lost its log's tail in a power failure does not qualify.
    pub(super) fn is_returning_master(&self, applicant: Applicant<'_>) -> bool {
        let Some(inherited_end) = self.last.as_ref().and_then(|last| last.inherited_end) else {
            return false;
        };
        let is_former_master = applicant.store.is_some_and(|store| self.superseded.last() == Some(&store));
        is_former_master && applicant.log_end.is_some_and(|end| end >= inherited_end)
    }

    fn set_last(&mut self, last: LastOwner) -> bool {
        if self.last.as_ref() == Some(&last) {
            return false;
        }
        let id = last.id;
        self.superseded.extend(self.last.replace(last).map(|before| before.id));
        self.superseded.retain(|earlier| *earlier != id);
        if self.superseded.len() > SUPERSEDED_MAX {
            self.superseded.remove(0);
        }
        true
    }

    /// Whether the name has never had a message.
    pub(super) fn is_empty(&self) -> bool {
        self.last.is_none()
    }

    /// The last owner, unless it is `store`. Its consumers would use their old offsets on `store`.
    pub(super) fn predecessor_of(&self, store: u64) -> Option<u64> {
        self.last.as_ref().map(|last| last.id).filter(|id| *id != store)
    }

    /// Whether another owner has had messages since `store`.
    pub(super) fn has_superseded(&self, store: u64) -> bool {
        self.superseded.contains(&store)
    }

    /// The address of the owner that superseded `store`, whose messages the store's return would hide. `None` if they
    /// were abandoned.
    pub(super) fn successor_of(&self, store: u64) -> Option<&str> {
        let last = self.last.as_ref().filter(|last| !last.is_given_up && self.has_superseded(store))?;
        Some(&last.address)
    }

    /// Abandons the last owner's messages. Returns whether the history changed.
    pub(super) fn abandon_last(&mut self) -> bool {
        self.last.as_mut().is_some_and(|last| !std::mem::replace(&mut last.is_given_up, true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_superseded_until_it_has_the_name_again() {
        let mut history = OwnerHistory::default();
        assert!(history.record(1, "a") && !history.record(1, "a") && history.record(1, "moved"));
        assert_eq!((history.predecessor_of(1), history.successor_of(1)), (None, None));
        history.record(2, "b");
        assert_eq!([1, 2, 3].map(|store| history.successor_of(store)), [Some("b"), None, None]);
        assert!(history.abandon_last() && !history.abandon_last());
        assert_eq!((history.predecessor_of(1), history.successor_of(1)), (Some(2), None));
        history.record(1, "a");
        assert_eq!([1, 2].map(|store| history.successor_of(store)), [None, Some("a")]);
    }

    #[test]
    fn only_the_latest_stores_are_remembered() {
        let mut history = OwnerHistory::default();
        (1..=1_000).for_each(|store| _ = history.record(store, "a"));
        assert_eq!(history.superseded, Vec::from_iter(936..1_000));
    }
}
