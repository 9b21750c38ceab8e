//! The brokers' users and permissions. Each broker name has its own, and the pages merge them.
//!
//! Invariant: no response contains a password, although brokers send them to a super user.

use std::collections::{BTreeMap, BTreeSet};

use admin::AdminError;
use admin::concurrency::call_all;
use admin::session::read_body;
use auth::PolicyType;
use diagnostics::Diagnostics;
use protocol::body::{AclInfo, Body, UserInfo};
use protocol::{RemotingCommand, RequestCode};
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::configuration::fetch_configuration;
use crate::pages::passwords::{self, PasswordUsage};
use crate::pages::sorting::{SortKey, sort};
use crate::pages::topics::contains_ignore_case;
use crate::pages::{PagedRows, all_brokers, paginate};
use crate::response_cache::{BrokerDataGaps, is_unavailable};

/// The access control that a broker enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum AuthMode {
    Nothing,
    /// Authentication without authorization.
    Users,
    Permissions,
    /// RocketMQ 4's ACL accounts (`aclEnable`), which are separate from users.
    Accounts,
}

/// The wrapper that the user list and a user's page share.
#[derive(Debug, Serialize)]
pub(super) struct UsersPage<T> {
    /// The access control of each broker name.
    checks: BTreeMap<String, AuthMode>,
    /// The user that signs the console's requests; empty if there is none.
    console_user: String,
    /// The users that sign the brokers' own requests.
    inner_users: BTreeSet<String>,
    #[serde(flatten)]
    content: T,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct UserRow {
    name: String,
    /// By broker name, because the settings may differ.
    brokers: BTreeMap<String, UserSettings>,
    /// The brokers that responded and do not have the user.
    missing_at: Vec<String>,
    /// Known only if the console's user is a super user.
    passwords_differ: bool,
    /// The earliest expiry of the former password at any broker, in Unix milliseconds.
    former_password_expiry_ms: Option<i64>,
    permissions: Vec<GrantedPermission>,
}

#[derive(Debug, Serialize)]
struct UserSettings {
    is_super: bool,
    is_enabled: bool,
}

/// One entry of a user's policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Permission {
    /// Whether the entry applies only when no other one matches.
    pub is_default: bool,
    pub resource: String,
    pub actions: BTreeSet<String>,
    /// `Allow` or `Deny`.
    pub decision: String,
    /// Empty for any address.
    pub source_ips: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct GrantedPermission {
    #[serde(flatten)]
    pub permission: Permission,
    /// The brokers that have this permission.
    pub brokers: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct UserDetails {
    /// `None` if no broker that responded has the user.
    user: Option<UserRow>,
    passwords: PasswordUsage,
    late: BrokerDataGaps,
}

type UsersAndAcls = (Vec<UserInfo>, Vec<AclInfo>);

pub(super) async fn list(
    console: &Console,
    query: &QueryString,
) -> Result<UsersPage<PagedRows<UserRow>>, ConsoleError> {
    let UsersPage { checks, console_user, inner_users, content: (users, late) } = collect(console).await?;
    let found = users.into_values().filter(|user| contains_ignore_case(&user.name, query.text("text")));
    let mut found: Vec<UserRow> = found.collect();
    sort(&mut found, query, |user, column| match column {
        "type" => SortKey::number(user.brokers.values().any(|settings| settings.is_super)),
        "status" => SortKey::number(user.brokers.values().any(|settings| !settings.is_enabled)),
        _ => SortKey::text(&user.name),
    });
    Ok(UsersPage {
        checks,
        console_user,
        inner_users,
        content: PagedRows { late, ..paginate(found, query)? },
    })
}

pub(super) async fn show(console: &Console, name: &str) -> Result<UsersPage<UserDetails>, ConsoleError> {
    let UsersPage { checks, console_user, inner_users, content: (mut users, late) } =
        collect(console).await?;
    let user = users.remove(name);
    if user.is_none() && late == BrokerDataGaps::default() {
        return Err(ConsoleError::NotFound { what: "user", name: name.to_owned() });
    }
    let passwords = passwords::fetch(console, name).await?;
    Ok(UsersPage { checks, console_user, inner_users, content: UserDetails { user, passwords, late } })
}

/// A user's permissions at the brokers that respond.
pub(super) async fn permissions_of(
    console: &Console,
    name: &str,
) -> Result<Vec<GrantedPermission>, ConsoleError> {
    Ok(show(console, name).await?.content.user.map(|user| user.permissions).unwrap_or_default())
}

/// Queries every broker without a cache, because permissions must never be shown stale.
async fn collect(
    console: &Console,
) -> Result<UsersPage<(BTreeMap<String, UserRow>, BrokerDataGaps)>, ConsoleError> {
    let brokers = all_brokers(console, &*console.metadata.masters(&console.session).await?);
    let inner_users = inner_users(console, &brokers);
    let responses = call_all(brokers.clone(), |(broker, address)| async move {
        let Some(address) = address else {
            return (broker.clone(), None, Err(AdminError::BrokerUnknown { broker }));
        };
        let (checks, tables) =
            tokio::join!(fetch_auth_mode(console, &address), fetch_users_and_acls(console, &address));
        (broker, checks, tables)
    });
    let (responses, inner_users) = tokio::join!(responses, inner_users);
    let (mut checks, mut tables, mut late) = (BTreeMap::new(), BTreeMap::new(), BrokerDataGaps::default());
    for (broker, mode, response) in responses {
        match response {
            Ok(response) => drop(tables.insert(broker.clone(), response)),
            Err(error) if is_unavailable(&error) => late.record_missing(&broker),
            Err(error) => late.record_refusal(&broker, &error),
        }
        checks.extend(mode.map(|mode| (broker, mode)));
    }
    let inner_users = inner_users.into_keys().collect();
    Ok(UsersPage {
        checks,
        console_user: console.user.clone(),
        inner_users,
        content: (merge_users(&tables), late),
    })
}

/// The users with which masters sign their own requests, each with one such broker name. RocketMQ does not report them.
pub(super) async fn inner_users(
    console: &Console,
    brokers: &BTreeMap<String, Option<String>>,
) -> BTreeMap<String, String> {
    let users = call_all(brokers.clone(), |(broker, address)| async move {
        let request = RemotingCommand::request(RequestCode::GetDiagnostics);
        let response = console.session.call(&address?, request).await.ok()?;
        Some((serde_json::from_slice::<Diagnostics>(&response.body).ok()?.inner_user?, broker))
    });
    users.await.into_iter().flatten().collect()
}

async fn fetch_auth_mode(console: &Console, address: &str) -> Option<AuthMode> {
    let settings = fetch_configuration(console, address).await.ok()?;
    let is_on = |key| settings.get(key) == Some("true");
    Some(match (is_on("authenticationEnabled"), is_on("authorizationEnabled")) {
        (true, true) => AuthMode::Permissions,
        (true, false) => AuthMode::Users,
        (false, _) if is_on("aclEnable") => AuthMode::Accounts,
        (false, _) => AuthMode::Nothing,
    })
}

async fn fetch_users_and_acls(console: &Console, address: &str) -> Result<UsersAndAcls, AdminError> {
    let request_for = |code| RemotingCommand::request(code);
    let users = body_or_none(console, address, request_for(RequestCode::AuthListUser)).await?;
    let acls = body_or_none(console, address, request_for(RequestCode::AuthListAcl)).await?;
    Ok((users.unwrap_or_default(), acls.unwrap_or_default()))
}

/// The body of a response. Brokers send none for a missing user and for an empty list.
async fn body_or_none<B: Body>(
    console: &Console,
    address: &str,
    request: RemotingCommand,
) -> Result<Option<B>, AdminError> {
    let response = console.session.call(address, request).await?;
    (!response.body.is_empty()).then(|| read_body(address, &response)).transpose()
}

fn merge_users(tables: &BTreeMap<String, UsersAndAcls>) -> BTreeMap<String, UserRow> {
    let (mut users, mut passwords) = (BTreeMap::<String, UserRow>::new(), BTreeMap::new());
    let mut granted: BTreeMap<(&str, Permission), Vec<String>> = BTreeMap::new();
    for (broker, (infos, acls)) in tables {
        for info in infos {
            let is = |value: &Option<String>, word| {
                value.as_deref().is_some_and(|value| value.eq_ignore_ascii_case(word))
            };
            let settings = UserSettings {
                is_super: is(&info.user_type, "Super"),
                is_enabled: !is(&info.user_status, "disable"),
            };
            let user = users.entry(info.username.clone()).or_default();
            user.brokers.insert(broker.clone(), settings);
            let expiries = user.former_password_expiry_ms.into_iter().chain(info.former_password_expiry_ms);
            user.former_password_expiry_ms = expiries.min();
            if let Some(password) = &info.password {
                user.passwords_differ |= *passwords.entry(&info.username).or_insert(password) != password;
            }
        }
        for acl in acls {
            let Some((_, name)) = acl.subject.as_deref().and_then(|subject| subject.split_once(':')) else {
                continue;
            };
            permissions(acl).for_each(|one| granted.entry((name, one)).or_default().push(broker.clone()));
        }
    }
    for ((name, permission), brokers) in granted {
        if let Some(user) = users.get_mut(name) {
            user.permissions.push(GrantedPermission { permission, brokers });
        }
    }
    for (name, user) in &mut users {
        user.name.clone_from(name);
        user.missing_at =
            tables.keys().filter(|broker| !user.brokers.contains_key(*broker)).cloned().collect();
    }
    users
}

fn permissions(acl: &AclInfo) -> impl Iterator<Item = Permission> {
    acl.policies.iter().flat_map(|policy| {
        policy.entries.iter().map(|entry| Permission {
            is_default: PolicyType::from_name(policy.policy_type.as_deref()) == PolicyType::Default,
            resource: entry.resource.clone().unwrap_or_default(),
            actions: entry.actions.iter().cloned().collect(),
            decision: entry.decision.clone().unwrap_or_default(),
            source_ips: entry.source_ips.clone().unwrap_or_default(),
        })
    })
}

#[cfg(test)]
mod tests {
    use protocol::Secret;
    use protocol::body::{PolicyEntryInfo, PolicyInfo};

    use super::*;

    #[test]
    fn differences_between_brokers_are_shown_and_passwords_are_not() {
        let user = |name: &str, password: &str| UserInfo {
            username: name.to_owned(),
            password: Some(Secret::new(password)),
            ..UserInfo::default()
        };
        let entry = PolicyEntryInfo { resource: Some("Topic:t".to_owned()), ..PolicyEntryInfo::default() };
        let policies = vec![PolicyInfo { entries: vec![entry], policy_type: None }];
        let acl = AclInfo { subject: Some("User:ann".to_owned()), policies };
        let users = merge_users(&BTreeMap::from([
            ("a".to_owned(), (vec![user("ann", "secret-1"), user("bob", "secret-3")], Vec::new())),
            ("b".to_owned(), (vec![user("ann", "secret-2")], vec![acl])),
        ]));
        let (ann, bob) = (&users["ann"], &users["bob"]);
        assert!(ann.passwords_differ && ann.missing_at.is_empty() && !bob.passwords_differ);
        assert_eq!(ann.permissions[0].brokers, ["b"]);
        assert_eq!(bob.missing_at, ["b"]);
        assert!(!serde_json::to_string(&users).unwrap().contains("secret"));
    }
}
