//! Creates the broker's components for authentication and authorization.

use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use runtime::Runtime;

use super::base::BaseParts;
use crate::auth::{
    AccountFiles, AuthFeature, AuthGuard, ConfiguredUsers, GuardParts, PolicyTable, UserTable,
};
use crate::config::Config;
use crate::error::BrokerError;
use crate::log::BrokerLog;

#[derive(Debug)]
pub(crate) struct AuthParts {
    pub(crate) users: Arc<UserTable>,
    pub(crate) policies: Arc<PolicyTable>,
    /// Accounts of RocketMQ 4, if they are enabled.
    pub(crate) accounts: Option<Arc<AccountFiles>>,
    /// The users defined in configuration and account files.
    pub(crate) configured_users: Arc<ConfiguredUsers>,
    /// Checks each request first.
    pub(crate) guard: Option<Arc<AuthGuard>>,
}

impl AuthParts {
    pub(super) fn new(base: &BaseParts, log: &Arc<dyn BrokerLog>) -> Self {
        let AuthSources { users, policies, accounts, configured_users } = base.auth.clone();
        let accounts = accounts.filter(|_| base.config.get().auth.acl_enable);
        let guard_parts = GuardParts {
            users: Arc::clone(&users),
            policies: Arc::clone(&policies),
            accounts: accounts.clone(),
            log: Arc::clone(log),
            runtime: base.runtime.clone(),
        };
        let guard = AuthGuard::new(&base.config.get(), guard_parts);
        Self { users, policies, accounts, configured_users, guard }
    }
}

/// The tables and files that define users and permissions. They exist before the log is open.
#[derive(Clone)]
pub(super) struct AuthSources {
    users: Arc<UserTable>,
    policies: Arc<PolicyTable>,
    /// RocketMQ 4's accounts. Also set if they are only migrated to users.
    accounts: Option<Arc<AccountFiles>>,
    configured_users: Arc<ConfiguredUsers>,
}

impl AuthSources {
    pub(super) fn open(
        config: &Config,
        config_file: Option<&Path>,
        disk: &Arc<dyn Disk>,
        runtime: &Runtime,
    ) -> Result<Self, BrokerError> {
        let has_users = config.auth.authentication_enabled;
        let (users, policies) = (Arc::new(UserTable::new(has_users)), Arc::new(PolicyTable::new(has_users)));
        let accounts = if config.auth.acl_enable || config.auth.migrate_accounts {
            Some(AccountFiles::open(Arc::clone(disk), config.auth.plain_acl_path(), runtime.clone())?)
        } else {
            None
        };
        let configured_users = Arc::new(ConfiguredUsers::new(&config.auth, config_file, accounts.clone()));
        Ok(Self { users, policies, accounts, configured_users })
    }

    pub(super) fn feature(&self) -> AuthFeature {
        AuthFeature {
            users: Arc::clone(&self.users),
            policies: Arc::clone(&self.policies),
            configured: Arc::clone(&self.configured_users),
        }
    }
}
