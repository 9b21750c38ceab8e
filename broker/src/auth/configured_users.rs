//! The users defined in a broker's configuration and account files. A new leader creates the missing ones
//! (docs/adr/0082).
//!
//! Invariant: once `source_key` has reported that no configuration key defines a user, this process does not create that
//! user until a file changes again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::User;
use parking_lot::Mutex;
use protocol::body::{AclInfo, UserInfo};
use protocol::json::Json;

use super::AccountFiles;
use crate::config::AuthKeys;

const INITIAL_KEY: &str = "initAuthenticationUser";
const INNER_KEY: &str = "innerClientAuthenticationCredentials";
const MIGRATION_KEY: &str = "migrateAuthFromV1Enabled";

#[derive(Debug)]
pub(crate) struct ConfiguredUsers {
    /// The administrator in `initAuthenticationUser`.
    initial: Mutex<Option<UserInfo>>,
    /// The configuration file, if the initial user came from there.
    initial_user_file: Option<PathBuf>,
    /// The user that brokers sign their own requests as, from `innerClientAuthenticationCredentials`.
    inner: Option<UserInfo>,
    /// RocketMQ 4's accounts, if they are migrated to users.
    migrated: Option<Arc<AccountFiles>>,
}

impl ConfiguredUsers {
    pub(crate) fn new(
        keys: &AuthKeys,
        config_file: Option<&Path>,
        accounts: Option<Arc<AccountFiles>>,
    ) -> Self {
        let initial = keys.init_user();
        let has_initial = |path: &&Path| {
            initial.as_ref().is_some_and(|user| path.is_file() && !is_initial_missing(path, user))
        };
        Self {
            initial_user_file: config_file.filter(has_initial).map(Path::to_owned),
            initial: Mutex::new(initial),
            inner: keys.inner_user(),
            migrated: accounts.filter(|_| keys.migrate_accounts),
        }
    }

    /// The users whose names pass the filter, with their policies.
    pub(super) fn select(&self, matches: impl Fn(&str) -> bool) -> Vec<(UserInfo, Option<AclInfo>)> {
        let named = [self.initial.lock().clone(), self.inner.clone()].into_iter().flatten();
        let mut users = Vec::from_iter(named.filter(|user| matches(&user.username)).map(|user| (user, None)));
        if let Some(files) = &self.migrated {
            let accounts = files.current();
            let selected = accounts.accounts().filter(|account| matches(&account.config().access_key));
            users.extend(selected.map(auth::Account::as_user));
        }
        users
    }

    /// The configuration key that would create this user. Rereads the files, so that removing a user needs no restart.
    pub(super) fn source_key(&self, name: &str) -> Option<&'static str> {
        if self.inner.as_ref().is_some_and(|user| user.username == name) {
            return Some(INNER_KEY);
        }
        if let Some(initial) = self.initial_user_if_named(name) {
            let is_removed =
                self.initial_user_file.as_ref().is_some_and(|path| is_initial_missing(path, &initial));
            if !is_removed {
                return Some(INITIAL_KEY);
            }
            *self.initial.lock() = None;
        }
        let files = self.migrated.as_ref()?;
        files.reload();
        files.current().has_account(name).then_some(MIGRATION_KEY)
    }

    /// The warning for an administrator who has changed a user, if files still grant what the change has taken away.
    pub(super) fn warning(&self, changed: &User) -> Option<String> {
        let name = changed.name();
        let inner = self.inner.clone().filter(|user| user.username == name);
        let (configured, key, servers) = match inner {
            Some(inner) => (inner, INNER_KEY, "brokers and name servers"),
            None => (self.initial_user_if_named(name)?, INITIAL_KEY, "name servers"),
        };
        let is_same = configured.password == changed.info().password
            && changed.is_super()
            && changed.check_enabled().is_ok();
        (!is_same).then(|| {
            format!("{servers} accept user {name} with the password in their {key}: change that key on every machine, and restart them")
        })
    }

    fn initial_user_if_named(&self, name: &str) -> Option<UserInfo> {
        self.initial.lock().clone().filter(|user| user.username == name)
    }
}

/// Tells an administrator how to stop this configuration key from recreating a user.
pub(super) fn remedy(key: &str) -> &'static str {
    match key {
        MIGRATION_KEY => {
            "First remove the account from plainAclFile on every broker, or remove the key and restart them. \
             `mqadmin updateUser -s disable --force` locks the user out at once"
        }
        INITIAL_KEY => "First set another user in that key on every broker and name server, and restart them",
        _ => "The brokers sign their own requests as this user, so change its password instead",
    }
}

/// Whether the configuration file is readable, and does not name this user in `initAuthenticationUser`.
fn is_initial_missing(path: &Path, user: &UserInfo) -> bool {
    daemon::config::read_file(path).is_ok_and(|file| {
        let named = file.get(INITIAL_KEY).and_then(|text| UserInfo::from_json(text.as_bytes()).ok());
        named.is_none_or(|named| named.username != user.username)
    })
}
