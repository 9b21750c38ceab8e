//! The replicated table of shared settings.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use tokio::sync::Notify;

use crate::state::{Effect, StateError, Table, TableId, decode, encode};

pub(crate) const TABLE: TableId = TableId::SharedConfig;

/// Key → the number of its last change, and its value. The number makes a replica take a value again that it has changed on its own.
type Values = BTreeMap<String, (u64, String)>;

/// The table. A change maps keys to their new values.
#[derive(Debug, Default)]
pub(crate) struct SharedConfig {
    values: RwLock<Values>,
    /// The values that this replica's configuration has taken over.
    taken: RwLock<Values>,
    pub(crate) changed: Notify,
}

impl SharedConfig {
    /// Calls `put_into_force` with each key and value that has changed since the last call.
    pub(crate) fn take_over(&self, mut put_into_force: impl FnMut(&str, &str)) {
        let (values, taken) = (self.values.read().clone(), self.taken.read().clone());
        for (key, (_, value)) in values.iter().filter(|(key, known)| taken.get(*key) != Some(known)) {
            put_into_force(key, value);
        }
        *self.taken.write() = values;
    }

    /// Whether every change has been taken over.
    pub(crate) fn is_in_force(&self) -> bool {
        *self.values.read() == *self.taken.read()
    }
}

impl Table for SharedConfig {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let changes: BTreeMap<String, String> = decode(TABLE, change)?;
        let mut values = self.values.write();
        let number = values.values().map(|(number, _)| number + 1).max().unwrap_or_default();
        values.extend(changes.into_iter().map(|(key, value)| (key, (number, value))));
        self.changed.notify_one();
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&*self.values.read())
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        *self.values.write() = decode(TABLE, snapshot)?;
        self.changed.notify_one();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_in_force_only_after_it_was_taken_over() {
        let table = SharedConfig::default();
        let change = |hours| table.apply(&encode(&BTreeMap::from([("fileReservedTime", hours)]))).unwrap();
        assert!(table.is_in_force());
        change("96");
        table.take_over(|_, value| {
            assert_eq!((value, table.is_in_force()), ("96", false));
            change("720");
        });
        assert!(!table.is_in_force(), "the second change came while the first was written");
        table.take_over(|_, value| assert_eq!(value, "720"));
        assert!(table.is_in_force());
    }
}
