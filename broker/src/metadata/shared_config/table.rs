//! The replicated table of the settings that all replicas of a Raft group share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use diagnostics::OverriddenSetting;
use parking_lot::RwLock;
use tokio::sync::Notify;

use crate::config::Config;
use crate::state::{Change, Effect, StateError, Table, TableId, decode, encode};

pub(crate) const TABLE: TableId = TableId::SharedConfig;

/// The key prefix that unsets a value. The change also includes the plain key, because a replica applies only keys that
/// changed.
pub(crate) const UNSET: char = '-';

/// The keys of a [`GroupZone`]. They start with [`UNSET`], so that no replica mistakes them for settings.
const ZONE: &str = "-groupZone";
const ZONE_HOME: &str = "-groupZoneHome";
/// Not a setting: this key lists the consumer groups whose members use different filters (docs/design/consumers.md#filters).
const FILTERS: &str = "-differingFilters";

/// The zone (`rocketmq.zone`) that all replicas of a Raft group register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupZone {
    pub(crate) name: String,
    /// The replica whose zone the group uses, unless another replica is the preferred leader.
    pub(crate) home: String,
}

impl GroupZone {
    pub(crate) fn from_config(config: &Config, home: String) -> Self {
        Self { name: config.broker.zone.trim().to_owned(), home }
    }

    pub(crate) fn to_change(&self) -> Change {
        Change::new(TABLE, &BTreeMap::from([(ZONE, &self.name), (ZONE_HOME, &self.home)]))
    }
}

/// Key → version and value. A new version makes a replica reapply a value that it has changed locally.
type VersionedValues = BTreeMap<String, (u64, String)>;

/// The table. A change maps keys to their new values.
#[derive(Debug, Default)]
pub(crate) struct SharedConfig {
    values: RwLock<VersionedValues>,
    /// The values applied to this replica's configuration.
    applied: RwLock<VersionedValues>,
    /// The shared values that override this replica's startup values, each with its version.
    overridden: RwLock<BTreeMap<String, (u64, OverriddenSetting)>>,
    pub(crate) changed: Notify,
    /// Grows after each change of [`FILTERS`].
    filters_version: AtomicU64,
}

impl SharedConfig {
    /// Calls `apply` for each key changed since the last call; with `None` if the value was unset.
    pub(crate) fn apply_pending(&self, mut apply: impl FnMut(&str, Option<&str>)) {
        let (values, applied) = (self.values.read().clone(), self.applied.read().clone());
        for (key, _) in values.iter().filter(|(key, entry)| applied.get(*key) != Some(entry)) {
            let value = value_of(&values, key);
            if value.is_some() || value_of(&applied, key).is_some() {
                apply(key, value);
            }
        }
        *self.applied.write() = values;
    }

    /// Records which shared values override local ones. `given` gets a key and its shared value, and returns the local value if
    /// that differs.
    pub(crate) fn find_overridden(&self, given: impl Fn(&str, &str) -> Option<String>) {
        let values = self.values.read().clone();
        let overridden = values.iter().filter_map(|(key, (version, _))| {
            let shared = value_of(&values, key)?;
            Some((
                key.clone(),
                (*version, OverriddenSetting { given: given(key, shared)?, shared: shared.to_owned() }),
            ))
        });
        *self.overridden.write() = overridden.collect();
    }

    /// The overriding values that no administrator has changed since [`Self::find_overridden`].
    pub(crate) fn overridden(&self) -> BTreeMap<String, OverriddenSetting> {
        let mut found = self.overridden.read().clone();
        let values = self.values.read();
        found.retain(|key, (version, _)| values.get(key).is_some_and(|(last, _)| last == version));
        found.into_iter().map(|(key, (_, overridden))| (key, overridden)).collect()
    }

    /// The group's zone, if a leader has recorded one.
    pub(crate) fn group_zone(&self) -> Option<GroupZone> {
        let values = self.values.read();
        Some(GroupZone { name: values.get(ZONE)?.1.clone(), home: values.get(ZONE_HOME)?.1.clone() })
    }

    /// The encoded record of consumer groups whose members use different filters; empty if there are none.
    pub(crate) fn filters(&self) -> String {
        self.values.read().get(FILTERS).map(|(_, text)| text.clone()).unwrap_or_default()
    }

    /// Grows when [`Self::filters`] changes.
    pub(crate) fn filters_version(&self) -> u64 {
        self.filters_version.load(Ordering::Acquire)
    }

    pub(crate) fn filters_change(text: &str) -> Change {
        Change::new(TABLE, &BTreeMap::from([(FILTERS, text)]))
    }

    /// After a restore: the change that raises the shared retention times to those of `config`.
    pub(crate) fn raise_retention(&self, config: &Config) -> Option<Change> {
        let values = self.values.read();
        let raised = values
            .keys()
            .filter_map(|key| Some((key, longer_retention(config, key, value_of(&values, key)?)?)));
        let raised: BTreeMap<&String, String> = raised.collect();
        (!raised.is_empty()).then(|| Change::new(TABLE, &raised))
    }

    /// Whether every change has been applied to the configuration.
    pub(crate) fn is_applied(&self) -> bool {
        *self.values.read() == *self.applied.read()
    }
}

/// The local value, if `key` is a retention time and the shared value is shorter. An operator raises the local one before
/// restoring an old backup, whose messages would otherwise expire at once.
pub(crate) fn longer_retention(own: &Config, key: &str, shared: &str) -> Option<String> {
    let own = own.value(key).filter(|_| matches!(key, "fileReservedTime" | "tieredStoreFileReservedTime"))?;
    (own.parse::<u64>().ok()? > shared.trim().parse::<u64>().ok()?).then_some(own)
}

/// The value of a setting, unless it was unset.
fn value_of<'v>(values: &'v VersionedValues, key: &str) -> Option<&'v str> {
    let (version, value) = values.get(key).filter(|_| !key.starts_with(UNSET))?;
    let withdrawn = values.get(&format!("{UNSET}{key}"));
    withdrawn.is_none_or(|(withdrawn, _)| withdrawn < version).then_some(value)
}

impl Table for SharedConfig {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let changes: BTreeMap<String, String> = decode(TABLE, change)?;
        let mut values = self.values.write();
        let version = values.values().map(|(version, _)| version + 1).max().unwrap_or_default();
        self.filters_version.fetch_add(u64::from(changes.contains_key(FILTERS)), Ordering::Release);
        values.extend(changes.into_iter().map(|(key, value)| (key, (version, value))));
        self.changed.notify_one();
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&*self.values.read())
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        *self.values.write() = decode(TABLE, snapshot)?;
        self.filters_version.fetch_add(1, Ordering::Release);
        self.changed.notify_one();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_as_applied_only_after_its_callback() {
        let table = SharedConfig::default();
        let change = |hours| table.apply(&encode(&BTreeMap::from([("fileReservedTime", hours)]))).unwrap();
        assert!(table.is_applied());
        change("96");
        table.apply_pending(|_, value| {
            assert_eq!((value, table.is_applied()), (Some("96"), false));
            change("720");
        });
        assert!(!table.is_applied(), "the second change came while the first was written");
        table.apply_pending(|_, value| assert_eq!(value, Some("720")));
        assert!(table.is_applied());
    }

    #[test]
    fn a_withdrawn_value_overrides_nothing_until_it_is_set_again() {
        let table = SharedConfig::default();
        let change = |keys: &[&str]| {
            table.apply(&encode(&BTreeMap::from_iter(keys.iter().map(|key| (*key, "24"))))).unwrap();
            let mut applied = Vec::new();
            table.apply_pending(|_, value| applied.push(value.map(str::to_owned)));
            applied
        };
        let overridden = || {
            table.find_overridden(|_, _| Some("168".to_owned()));
            table.overridden().len()
        };
        assert_eq!((change(&["hours", "-hours"]), overridden()), (vec![], 0));
        assert_eq!((change(&["hours"]), overridden()), (vec![Some("24".to_owned())], 1));
        assert_eq!((change(&["hours", "-hours"]), table.overridden().len()), (vec![None], 0));
    }
}
