//! The last subscriptions of groups whose members have all left, so that tools can tell which messages a group filtered out.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::consumers::ConsumerSettings;
use super::filters::subscription::Subscription;

const GROUPS_MAX: usize = 4_096;
/// The memory limit for the subscriptions of all departed groups.
const BYTES_MAX: usize = 8 << 20;

/// A group as it was when its last member left.
#[derive(Debug)]
pub(super) struct DepartedGroup {
    pub(super) name: Box<str>,
    pub(super) settings: ConsumerSettings,
    pub(super) subscriptions: BTreeMap<Box<str>, Arc<Subscription>>,
    pub(super) bytes: usize,
}

/// The most recently departed groups, oldest first.
#[derive(Debug, Default)]
pub(super) struct DepartedGroups {
    groups: VecDeque<DepartedGroup>,
    bytes: usize,
}

impl DepartedGroups {
    pub(super) fn add(&mut self, group: DepartedGroup) {
        if let Some(index) = self.groups.iter().position(|known| known.name == group.name) {
            self.remove(index);
        }
        self.bytes += group.bytes;
        self.groups.push_back(group);
        while self.groups.len() > GROUPS_MAX || self.bytes > BYTES_MAX {
            self.remove(0);
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&DepartedGroup> {
        self.groups.iter().find(|group| &*group.name == name)
    }

    fn remove(&mut self, index: usize) {
        self.bytes -= self.groups.remove(index).map_or(0, |group| group.bytes);
    }
}

#[cfg(test)]
mod tests {
    use protocol::body::{ConsumeFromWhere, ConsumeType, MessageModel};

    use super::*;

    #[test]
    fn the_oldest_groups_are_evicted_and_a_group_that_leaves_again_counts_once() {
        let settings = ConsumerSettings {
            consume_type: ConsumeType::ConsumePassively,
            message_model: MessageModel::Clustering,
            consume_from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        };
        let mut departed = DepartedGroups::default();
        for name in ["a", "b", "b", "b", "c"] {
            let (subscriptions, bytes) = (BTreeMap::new(), BYTES_MAX / 2);
            departed.add(DepartedGroup { name: name.into(), settings, subscriptions, bytes });
            assert_eq!(departed.get("a").is_some(), name != "c");
        }
        assert!(departed.get("b").is_some() && departed.get("c").is_some());
    }
}
