//! The table of policies: the permissions of each user.

use std::sync::Arc;

use auth::{Acl, PolicyType, Resource};
use protocol::RequestCode;
use protocol::body::AclInfo;
use serde::{Deserialize, Serialize};

use super::table::{AuthEntry, AuthTable, Entries};
use crate::state::{Change, TableId, as_text};

const TABLE: TableId = TableId::Policies;

/// The most entries of one user: each of the user's requests is checked against all of them.
pub(crate) const ENTRIES_MAX: usize = 1_000;
const USER: &str = "User:";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PolicyChange {
    /// Adds entries for a user, or replaces those for the same resources.
    Update {
        user: String,
        #[serde(with = "as_text")]
        acl: AclInfo,
    },
    /// Removes one entry: from the user's policy of RocketMQ's type `Default` if `is_default`, else from the `Custom` one.
    Remove { user: String, is_default: bool, resource: String },
    /// Removes all entries of a user.
    Delete { user: String },
}

impl From<PolicyChange> for Change {
    fn from(change: PolicyChange) -> Self {
        Self::new(TABLE, &change)
    }
}

pub(crate) fn user_of_subject(subject: &str) -> Option<&str> {
    let (kind, name) = subject.split_at_checked(USER.len())?;
    (kind.eq_ignore_ascii_case(USER) && !name.is_empty()).then_some(name)
}

pub(crate) type PolicyTable = AuthTable<Acl>;

impl PolicyTable {
    pub(crate) fn list(&self) -> Vec<AclInfo> {
        self.entries.read().iter().map(|(user, acl)| acl.info(user)).collect()
    }
}

impl AuthEntry for Acl {
    const TABLE: TableId = TABLE;
    const FILE: &'static str = "acls.json";
    const SLAVE_FETCH_REQUEST: RequestCode = RequestCode::AuthListAcl;
    type Change = PolicyChange;
    type Info = AclInfo;

    fn user(change: &PolicyChange) -> &str {
        let (PolicyChange::Update { user, .. }
        | PolicyChange::Remove { user, .. }
        | PolicyChange::Delete { user }) = change;
        user
    }

    fn apply(policies: &mut Entries<Self>, change: &PolicyChange) -> bool {
        let (user, after) = match change {
            PolicyChange::Update { user, acl } => {
                let Ok(additions) = Self::from_info(acl) else { return false };
                let mut after = policies.get(user).map(|existing| (**existing).clone()).unwrap_or_default();
                after.update(additions);
                (user, after)
            }
            PolicyChange::Remove { user, is_default, resource } => {
                let Some(existing) = policies.get(user) else { return false };
                let mut after = (**existing).clone();
                let kind = if *is_default { PolicyType::Default } else { PolicyType::Custom };
                Resource::parse(resource).iter().for_each(|resource| after.remove(kind, resource));
                (user, after)
            }
            PolicyChange::Delete { user } => return policies.remove(user).is_some(),
        };
        if after.policies.is_empty() {
            return policies.remove(user).is_some();
        }
        let entries: usize = after.policies.iter().map(|policy| policy.entries.len()).sum();
        if entries > ENTRIES_MAX || policies.get(user).is_some_and(|existing| **existing == after) {
            return false;
        }
        policies.insert(user.clone(), Arc::new(after));
        true
    }

    fn to_info(&self, user: &str) -> AclInfo {
        self.info(user)
    }

    fn from_info(info: AclInfo) -> Result<(String, Self), String> {
        let subject = info.subject.as_deref().unwrap_or_default();
        let user = user_of_subject(subject).ok_or_else(|| format!("{subject} is not a user"))?;
        Ok((user.to_owned(), Self::from_info(&info).map_err(|error| error.to_string())?))
    }
}

#[cfg(test)]
mod tests {
    use protocol::body::{PolicyEntryInfo, PolicyInfo};

    use super::*;
    use crate::state::{Table, TableFile};

    fn acl(resource: &str) -> AclInfo {
        let entry = PolicyEntryInfo {
            resource: Some(resource.to_owned()),
            actions: vec!["Pub".to_owned()],
            decision: Some("Allow".to_owned()),
            source_ips: None,
        };
        AclInfo { policies: vec![PolicyInfo { entries: vec![entry], policy_type: None }], subject: None }
    }

    #[test]
    fn policies_grow_shrink_and_go_with_their_last_entry() {
        let table = PolicyTable::new(true);
        let change = |change: PolicyChange| drop(table.apply(&Change::from(change).bytes).unwrap());
        let user = || "u".to_owned();
        change(PolicyChange::Update { user: user(), acl: acl("Topic:a") });
        change(PolicyChange::Update { user: user(), acl: acl("Topic:a") });
        change(PolicyChange::Update { user: user(), acl: acl("Topic:b") });
        assert_eq!((table.revision(), table.get("u").unwrap().policies[0].entries.len()), (2, 2));
        let copy = PolicyTable::new(true);
        copy.restore(&table.snapshot()).unwrap();
        assert_eq!(copy.list(), table.list());
        for resource in ["Topic:a", "Topic:b"] {
            change(PolicyChange::Remove { user: user(), is_default: false, resource: resource.to_owned() });
        }
        assert!(table.get("u").is_none());
        assert_eq!(user_of_subject("user:bob"), Some("bob"));
        assert_eq!(
            (user_of_subject("User:"), user_of_subject("bob"), user_of_subject("")),
            (None, None, None)
        );
    }
}
