//! Changes consumer groups through the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::body::{Body, FORBIDDEN_TO_READ, SubscriptionGroupConfig};
use protocol::topic;
use runtime::Runtime;

use super::lite::check_attribute;
use super::table::{Group, GroupChange, GroupTable};
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::log::{
    BrokerLog, Leadership, PendingCreations, commit_changes, commit_deletions_and_purge_offsets,
    current_change_stamp,
};
use crate::metadata::consumer_offset::OffsetChange;
use crate::state::{Change, ChangeStamp};

const FORBIDDEN_MAX: usize = 100_000;
/// The longest configuration of one group, as JSON: its attributes may contain anything.
const CONFIG_BYTES_MAX: usize = 64 << 10;

type Attributes = BTreeMap<String, String>;

/// Validates a group's name, retry queue count and encoded size.
fn check(config: &SubscriptionGroupConfig) -> Result<(), BrokerError> {
    topic::validate_group(&config.group_name)?;
    let invalid = |name, value, allowed| Err(BrokerError::Parameter { name, value, allowed });
    if !(0..=topic::QUEUES_MAX).contains(&config.retry_queue_nums) {
        return invalid("retryQueueNums", config.retry_queue_nums.to_string(), "0 to 65536");
    }
    match config.encode().len() {
        0..=CONFIG_BYTES_MAX => Ok(()),
        bytes => invalid("group configuration", format!("{bytes} bytes long"), "at most 64 KiB"),
    }
}

/// Applies a request's attribute changes: `+key` sets, `-key` removes, other attributes stay. Source: RocketMQ 5.3.3
/// `AttributeUtil.alterCurrentAttributes`, which rejects a key without a sign; here it is set.
fn alter_attributes(known: Option<Attributes>, changes: Attributes) -> Attributes {
    let mut attributes = known.unwrap_or_default();
    for (change, value) in changes {
        match change.strip_prefix('-') {
            Some(key) => drop(attributes.remove(key)),
            None => drop(attributes.insert(change.trim_start_matches('+').to_owned(), value)),
        }
    }
    attributes
}

#[derive(Debug)]
pub(crate) struct GroupWriter {
    pub(crate) table: Arc<GroupTable>,
    pub(crate) log: Arc<dyn BrokerLog>,
    /// Lets concurrent creations of the same groups share one log entry.
    pub(crate) creations: PendingCreations,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) runtime: Runtime,
}

impl GroupWriter {
    /// The time and Raft term, for the table's next version.
    fn stamp(&self) -> ChangeStamp {
        current_change_stamp(&*self.log, &self.runtime)
    }

    /// Adds or changes groups for an administrator. Existing attributes that a configuration does not mention are kept.
    pub(crate) async fn put(&self, mut configs: Vec<SubscriptionGroupConfig>) -> Result<(), BrokerError> {
        for config in &mut configs {
            let known = self.table.get(&config.group_name);
            let changes = std::mem::take(&mut config.attributes);
            let before = known.as_ref().map(|known| &known.config.attributes);
            config.attributes = alter_attributes(before.cloned(), changes);
            for (key, value) in &config.attributes {
                if before.and_then(|before| before.get(key)) != Some(value) {
                    check_attribute(key, value)?;
                }
            }
        }
        configs.iter().try_for_each(check)?;
        let names: Vec<String> = configs.iter().map(|config| config.group_name.clone()).collect();
        if !configs.is_empty() {
            commit_changes(
                &*self.log,
                &[GroupChange::Put { configs, stamp: self.stamp(), limit: Some(self.table.limit()) }.into()],
            )
            .await?;
        }
        // A full table ignores new groups.
        names
            .iter()
            .find(|name| self.table.get(name).is_none())
            .map_or(Ok(()), |name| Err(self.missing_group_error(name)))
    }

    pub(crate) async fn create(&self, mut configs: Vec<SubscriptionGroupConfig>) -> Result<(), BrokerError> {
        configs.retain(|config| self.table.get(&config.group_name).is_none());
        if configs.is_empty() {
            return Ok(());
        }
        let names = configs.iter().map(|config| config.group_name.clone()).collect();
        let limit = Some(self.table.limit());
        let changes = || vec![GroupChange::Create { configs, stamp: self.stamp(), limit }.into()];
        Ok(self.creations.create(&*self.log, names, changes).await?)
    }

    /// Looks up a group in the table, or else as a light group: one named `%LMQ%…`, which needs no creation.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<Group>> {
        self.table.get_or_light(name, &self.config)
    }

    /// Returns a group, auto-creating it if allowed. A slave returns a transient group instead, so that it can serve
    /// consumers whose group it has not replicated yet.
    pub(crate) async fn get_or_create(&self, name: &str) -> Result<Arc<Group>, BrokerError> {
        if let Some(group) = self.find(name) {
            return Ok(group);
        }
        self.check_auto_creation(name)?;
        if *self.log.leadership().borrow() == Leadership::Slave {
            return Ok(Arc::new(Group::new(SubscriptionGroupConfig::new(name))));
        }
        self.create(vec![SubscriptionGroupConfig::new(name)]).await?;
        self.table.get(name).ok_or_else(|| self.missing_group_error(name))
    }

    pub(crate) fn check_auto_creation(&self, name: &str) -> Result<(), BrokerError> {
        let may_create = self.config.get().broker.auto_create_group;
        if !may_create && !name.starts_with(topic::SYSTEM_GROUP_PREFIX) {
            return Err(BrokerError::GroupUnknown { group: name.to_owned() });
        }
        Ok(topic::validate_group(name)?)
    }

    pub(crate) async fn delete(&self, name: &str, with_offsets: bool) -> Result<(), BrokerError> {
        let group = name.to_owned();
        let mut changes: Vec<Change> =
            vec![GroupChange::Delete { group: group.clone(), stamp: self.stamp() }.into()];
        let _deleting = with_offsets.then(|| self.table.deletions.start(name));
        if with_offsets {
            changes.push(OffsetChange::RemoveGroup { group }.into());
        }
        Ok(commit_deletions_and_purge_offsets(&*self.log, &changes).await?)
    }

    pub(crate) async fn set_readable(
        &self,
        group: &str,
        topic: &str,
        is_readable: bool,
    ) -> Result<(), BrokerError> {
        topic::validate_group(group)?;
        topic::validate(topic)?;
        if !is_readable && self.table.read().forbidden_count() >= FORBIDDEN_MAX {
            return Err(BrokerError::LimitReached { what: "topics forbidden to groups", max: FORBIDDEN_MAX });
        }
        let others = self.table.read().forbidden_bits(group, topic) & !FORBIDDEN_TO_READ;
        let bits = if is_readable { others } else { others | FORBIDDEN_TO_READ };
        let (group, topic) = (group.to_owned(), topic.to_owned());
        let forbid = GroupChange::Forbid { group, topic, bits, stamp: self.stamp() };
        Ok(commit_changes(&*self.log, &[forbid.into()]).await?)
    }

    /// The error for a group that is missing after it was put: the table is full, or the group was deleted meanwhile.
    pub(crate) fn missing_group_error(&self, group: &str) -> BrokerError {
        let max = self.table.limit();
        match self.table.read().len() >= max {
            true => BrokerError::LimitReached { what: "consumer groups", max },
            false => BrokerError::GroupUnknown { group: group.to_owned() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_that_a_change_does_not_name_stay() {
        let attributes = |pairs: &[(&str, &str)]| -> Attributes {
            pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
        };
        let known = attributes(&[("a", "1"), ("b", "2")]);
        assert_eq!(alter_attributes(Some(known.clone()), Attributes::new()), known);
        assert_eq!(
            alter_attributes(Some(known), attributes(&[("+a", "3"), ("-b", ""), ("c", "4")])),
            attributes(&[("a", "3"), ("c", "4")])
        );
    }
}
