//! Registers the user and policy tables as a broker feature.

use std::sync::Arc;

use super::{ConfiguredUsers, OversizedAccount, PolicyChange, PolicyTable, UserChange, UserTable};
use crate::feature::Feature;
use crate::state::{Change, Table};

#[derive(Debug)]
pub(crate) struct AuthFeature {
    pub(crate) users: Arc<UserTable>,
    pub(crate) policies: Arc<PolicyTable>,
    pub(crate) configured: Arc<ConfiguredUsers>,
}

impl Feature for AuthFeature {
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        vec![Arc::clone(&self.users) as _, Arc::clone(&self.policies) as _]
    }

    /// Creates the configured users that are missing. Existing users stay unchanged.
    fn bootstrap_changes(&self) -> Vec<Change> {
        let mut changes: Vec<Change> = Vec::new();
        for (user, mut acl) in self.configured.select(|name| self.users.get(name).is_none()) {
            let name = user.username.clone();
            // A migrated RocketMQ 4 account may have more rules than a user may.
            if let Some(oversized) = acl.as_mut().and_then(OversizedAccount::shorten) {
                tracing::warn!("{}", oversized.message(&name));
                if oversized == OversizedAccount::NotMigrated {
                    continue;
                }
            }
            changes.push(UserChange::Create { user }.into());
            changes.extend(acl.map(|acl| PolicyChange::Update { user: name, acl }.into()));
        }
        changes
    }
}
