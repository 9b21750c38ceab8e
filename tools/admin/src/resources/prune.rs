//! Finds the resources that `--prune` deletes: those that the files do not list. No I/O.
//!
//! Invariant: it spares system resources, and every kind for which no file has a section.

use std::collections::BTreeSet;

use super::files::{ResourceFiles, Section};
use crate::change::ResourceChange;
use crate::change::cluster_state::ClusterState;
use crate::change::user::SUPER;

/// The deletions of `--prune`. `own_user` signs the requests.
pub(super) fn deletions(
    resources: &ResourceFiles,
    cluster_state: &ClusterState,
    own_user: Option<&str>,
) -> Vec<ResourceChange> {
    let mut changes = Vec::new();
    for name in unlisted(&resources.groups, cluster_state.group_names()) {
        changes.push(ResourceChange::DeleteGroup { name, keeps_offsets: false });
    }
    changes.extend(
        unlisted(&resources.topics, cluster_state.topic_names())
            .map(|name| ResourceChange::DeleteTopic { name }),
    );
    // Spare super users: brokers, name servers and operators use them.
    let is_super = |name: &str| {
        cluster_state
            .brokers
            .iter()
            .any(|state| state.users.get(name).is_some_and(|user| user.user_type == SUPER))
    };
    for name in unlisted(&resources.users, cluster_state.user_names()) {
        changes.extend(
            (!is_super(&name) && own_user != Some(&name)).then_some(ResourceChange::DeleteUser { name }),
        );
    }
    changes
}

fn unlisted<F>(section: &Section<F>, names: BTreeSet<&str>) -> impl Iterator<Item = String> {
    let is_unlisted = |name: &&str| section.as_ref().is_some_and(|listed| !listed.contains_key(*name));
    names.into_iter().filter(is_unlisted).map(str::to_owned)
}
