//! The table of users and their passwords.

use std::collections::BTreeSet;
use std::sync::Arc;

use auth::{AuthError, User};
use protocol::body::UserInfo;
use protocol::{RequestCode, Secret};
use serde::{Deserialize, Serialize};

use super::table::{AuthEntry, AuthTable, Entries};
use crate::state::{Change, TableId, as_text};

const TABLE: TableId = TableId::Users;

pub(crate) const USERS_MAX: usize = 100_000;

/// A change of the table. Release 0.11.0 ignores `expiry_ms`, so the resulting passwords must not depend on it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum UserChange {
    /// Adds a user with one password, unless the name exists.
    Create {
        #[serde(with = "as_text")]
        user: UserInfo,
    },
    /// Changes some fields of a user. Setting a password revokes all others.
    Update {
        #[serde(with = "as_text")]
        user: UserInfo,
    },
    /// Deletes a user.
    Delete { username: String },
    /// Gives a user a new password. The current one becomes the former password, which stays valid.
    AddPassword {
        username: String,
        #[serde(with = "as_text")]
        password: Secret,
        /// When the former password expires, in milliseconds since 1970.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expiry_ms: Option<i64>,
        /// Whether an operator's command replaced the password, as opposed to a declarative resource file that a tool applied.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_by_hand: bool,
    },
    /// Replaces or drops the former password of a user.
    SetFormerPassword {
        username: String,
        #[serde(with = "as_text")]
        password: Option<Secret>,
        /// When the former password expires, in milliseconds since 1970.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expiry_ms: Option<i64>,
    },
}

impl UserChange {
    pub(super) fn drop_former_password(username: &str) -> Self {
        Self::SetFormerPassword { username: username.to_owned(), password: None, expiry_ms: None }
    }
}

impl From<UserChange> for Change {
    fn from(change: UserChange) -> Self {
        Self::new(TABLE, &change)
    }
}

pub(crate) type UserTable = AuthTable<User>;

impl UserTable {
    pub(crate) fn len(&self) -> usize {
        self.entries.read().len()
    }

    pub(crate) fn list(&self, filter: &str) -> Vec<UserInfo> {
        let users = self.entries.read();
        users.values().filter(|user| user.name().contains(filter)).map(|user| user.info().clone()).collect()
    }

    pub(super) fn with_former_password(&self, matches: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let users = self.entries.read();
        let names =
            users.values().filter(|user| user.info().former_password.is_some()).map(|user| user.name());
        names.filter(|name| matches(name)).map(str::to_owned).collect()
    }
}

/// Replaces a user with the result of `changed`. Returns false if the user is missing or the change is invalid.
fn replace(
    users: &mut Entries<User>,
    name: &str,
    changed: impl FnOnce(&User) -> Result<User, AuthError>,
) -> bool {
    let Some(existing) = users.get_mut(name) else { return false };
    let Ok(user) = changed(existing) else { return false };
    *existing = Arc::new(user);
    true
}

impl AuthEntry for User {
    const TABLE: TableId = TABLE;
    const FILE: &'static str = "users.json";
    const SLAVE_FETCH_REQUEST: RequestCode = RequestCode::AuthListUser;
    type Change = UserChange;
    type Info = UserInfo;

    fn user(change: &UserChange) -> &str {
        match change {
            UserChange::Create { user } | UserChange::Update { user } => &user.username,
            UserChange::Delete { username }
            | UserChange::AddPassword { username, .. }
            | UserChange::SetFormerPassword { username, .. } => username,
        }
    }

    fn apply(users: &mut Entries<Self>, change: &UserChange) -> bool {
        match change {
            UserChange::Create { user } if !users.contains_key(&user.username) && users.len() < USERS_MAX => {
                // Every release must get the same table from this change, so a second password has a change of its own.
                let Ok(user) = Self::create(UserInfo { former_password: None, ..user.clone() }) else {
                    return false;
                };
                users.insert(user.name().to_owned(), Arc::new(user)).is_none()
            }
            UserChange::Create { .. } => false,
            UserChange::Update { user } => replace(users, &user.username, |existing| existing.updated(user)),
            UserChange::AddPassword { username, password, expiry_ms, is_by_hand } => {
                replace(users, username, |existing| {
                    existing.with_added_password(password, *expiry_ms)?.with_replaced_by_operator(*is_by_hand)
                })
            }
            UserChange::SetFormerPassword { username, password, expiry_ms } => {
                replace(users, username, |existing| {
                    existing.with_former_password(password.clone(), *expiry_ms)
                })
            }
            UserChange::Delete { username } => users.remove(username).is_some(),
        }
    }

    fn to_info(&self, _: &str) -> UserInfo {
        self.info().clone()
    }

    /// A replica that has run release 0.11.0 may be missing an expiry, and must not count as diverged for that.
    fn to_compared_info(&self, _: &str) -> UserInfo {
        UserInfo { former_password_expiry_ms: None, is_replaced_by_hand: None, ..self.info().clone() }
    }

    fn from_info(info: UserInfo) -> Result<(String, Self), String> {
        let user = Self::create(info).map_err(|error| error.to_string())?;
        Ok((user.name().to_owned(), user))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Digest, Table, TableFile};

    fn user(name: &str, password: &str) -> UserInfo {
        UserInfo { username: name.to_owned(), password: Some(Secret::new(password)), ..UserInfo::default() }
    }

    #[test]
    fn a_creation_and_an_update_write_no_former_password() {
        let table = UserTable::new(true);
        let user = UserInfo { former_password: Some(Secret::new("0")), ..user("a", "1") };
        for change in [UserChange::Create { user: user.clone() }, UserChange::Update { user }] {
            table.apply(&Change::from(change).bytes).unwrap();
            let text = r#"[{"password":"1","userStatus":"enable","userType":"Normal","username":"a"}]"#;
            assert_eq!(String::from_utf8(table.snapshot()).unwrap(), text);
        }
    }

    #[test]
    fn an_expiry_is_in_the_snapshot_and_the_digest_is_that_of_release_0_11() {
        let table = UserTable::new(true);
        table.apply(&Change::from(UserChange::Create { user: user("a", "1") }).bytes).unwrap();
        // The change as release 0.12.0 writes it to the log.
        table
            .apply(br#"{"AddPassword":{"username":"a","password":"\"2\"","expiry_ms":7,"is_by_hand":true}}"#)
            .unwrap();
        let restored = UserTable::new(true);
        restored.restore(&table.snapshot()).unwrap();
        assert_eq!(restored.list("")[0].former_password_expiry_ms, Some(7));
        assert_eq!(restored.list("")[0].is_replaced_by_hand, Some(true));
        let release_0_11_text = r#"[{"formerPassword":"1","password":"2","userStatus":"enable","userType":"Normal","username":"a"}]"#;
        assert_eq!(table.digest(), Digest::from_bytes(release_0_11_text.as_bytes()));
    }

    #[test]
    fn the_same_changes_give_the_same_users_everywhere() {
        let (one, other) = (UserTable::new(true), UserTable::new(true));
        let changes = [
            UserChange::Create { user: user("a", "1") },
            UserChange::Create { user: user("a", "2") },
            UserChange::Create { user: user("b", "3") },
            UserChange::Update { user: user("b", "4") },
            UserChange::Update { user: user("nobody", "5") },
            UserChange::Delete { username: "a".to_owned() },
        ];
        let copy = one.new_shadow_for_snapshots().expect("sends must not wait while many users are encoded");
        for change in changes.map(Change::from) {
            one.apply(&change.bytes).unwrap();
            copy.apply(&change.bytes).unwrap();
        }
        assert_eq!(copy.snapshot(), one.snapshot());
        assert_eq!(one.revision(), 4);
        assert_eq!(one.list("").len(), 1);
        assert_eq!(one.get("b").unwrap().info().password, Some(Secret::new("4")));
        other.restore(&one.snapshot()).unwrap();
        assert_eq!(other.list(""), one.list(""));
        assert!(!other.load(&one.text()).unwrap(), "a file that says the same changes nothing");
        assert!(other.load(b"").unwrap() && other.list("").is_empty());
        assert!(other.load(b"[{\"username\":\"x\"}]").is_err());
    }
}
