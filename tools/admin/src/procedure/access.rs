//! For `addBroker`: a broker process's access control data, and the requests that copy what it is missing from other brokers.
//! Users and ACLs belong to RocketMQ 5's access control, and accounts to RocketMQ 4's `plain_acl.yml`.
//!
//! Invariant: nothing is deleted.

use std::collections::BTreeSet;

use anyhow::ensure;
use daemon::Properties;
use protocol::RequestCode;
use protocol::body::{AclInfo, GetBrokerClusterAclConfigResponseBody, SessionCredentials, UserInfo};
use protocol::json::Json;

use super::broker_kind::{BrokerKind, fetch_runtime_stats};
use super::copy_step::{CopyStep, differing_entries};
use super::{fetch_if_supported, join_commas};
use crate::change::user::{acl_request, user_request};
use crate::error::AdminError;
use crate::session::Session;
use crate::signatures::key_that_creates_user;

const FIRST_VERSION_WITHOUT_ACCOUNTS: [u32; 3] = [5, 3, 3];

pub(super) struct AccessMetadata {
    address: String,
    /// `None` if the broker stores no users.
    users: Option<Vec<UserInfo>>,
    /// `None` if the broker stores no ACLs.
    acls: Option<Vec<AclInfo>>,
    checks_acls: bool,
    /// The access keys of RocketMQ 4's accounts.
    accounts: BTreeSet<String>,
    /// Whether the broker checks accounts but cannot list them, like RocketMQ 4.9.8 and 5.2.0 to 5.3.2.
    cannot_list_accounts: bool,
    /// The users never to suggest for deletion: the one that this command signs as, and those in the broker's configuration.
    required_users: BTreeSet<String>,
}

impl AccessMetadata {
    pub async fn fetch(
        session: &Session,
        address: &str,
        broker_kind: BrokerKind,
        settings: &Properties,
    ) -> Result<Self, AdminError> {
        let accounts: Option<GetBrokerClusterAclConfigResponseBody> = match settings.get("aclEnable") {
            Some("true") => {
                fetch_if_supported(session, address, RequestCode::GetBrokerClusterAclConfig).await?
            }
            _ => Some(GetBrokerClusterAclConfigResponseBody::default()),
        };
        let cannot_list_accounts = accounts.is_none() && !ignores_accounts(session, address).await?;
        let accounts = accounts.unwrap_or_default().plain_access_configs;
        let mut access = Self {
            address: address.to_owned(),
            users: None,
            acls: None,
            checks_acls: settings.get("authorizationEnabled") == Some("true"),
            accounts: accounts.into_iter().map(|account| account.access_key).collect(),
            cannot_list_accounts,
            required_users: session
                .user()
                .map(str::to_owned)
                .into_iter()
                .chain(configured_users(settings))
                .collect(),
        };
        let stores = |what: &str| match broker_kind {
            BrokerKind::Trireme => true,
            BrokerKind::RocketMq4 => false,
            // RocketMQ 5 stores users or ACLs only with a metadata provider, and otherwise responds with an error.
            BrokerKind::RocketMq5 => {
                settings.get(&format!("{what}Enabled")) == Some("true")
                    || settings.get(&format!("{what}MetadataProvider")).is_some_and(|class| !class.is_empty())
            }
        };
        if stores("authentication") {
            access.users = fetch_if_supported(session, address, RequestCode::AuthListUser).await?;
        }
        if stores("authorization") {
            access.acls = fetch_if_supported(session, address, RequestCode::AuthListAcl).await?;
        }
        // Trireme masks the credentials in its settings, but reports for each user whether a setting creates it.
        for user in
            access.users.iter().flatten().filter(|user| broker_kind == BrokerKind::Trireme && is_super(user))
        {
            if !key_that_creates_user(session, &[address.to_owned()], &user.username).await.is_empty() {
                access.required_users.insert(user.username.clone());
            }
        }
        Ok(access)
    }

    fn has_accounts(&self) -> bool {
        self.cannot_list_accounts || !self.accounts.is_empty()
    }

    /// Whether it has this user, or an ACL for this subject.
    pub fn has(&self, name: &str) -> bool {
        self.users.iter().flatten().any(|own| own.username == name)
            || self.acls.iter().flatten().any(|own| own.subject.as_deref() == Some(name))
    }

    /// Whether the broker has this user, with any permission at all.
    fn has_authorized_user(&self, name: &str) -> bool {
        let is_allowed =
            |user: &UserInfo| !self.checks_acls || is_super(user) || self.has(&format!("User:{name}"));
        self.users.iter().flatten().any(|user| user.username == name && is_allowed(user))
    }

    /// Describes everything that grants access: users, accounts, former passwords that are still valid, and ACL entries.
    fn grants(&self) -> BTreeSet<String> {
        let users = self.users.iter().flatten().map(|user| &user.username).chain(&self.accounts).cloned();
        let rules = self.acls.iter().flatten().flat_map(|acl| {
            let resources =
                acl.policies.iter().flat_map(|policy| &policy.entries).flat_map(|entry| &entry.resource);
            resources.map(|resource| format!("{resource} for {}", acl.subject.as_deref().unwrap_or_default()))
        });
        let with_former = self.users.iter().flatten().filter(|user| user.former_password.is_some());
        let passwords = with_former.map(|user| format!("the former password of {}", user.username));
        users.chain(passwords).chain(rules).collect()
    }

    /// The steps that copy missing users and ACLs from `sources`. A user and an account of the same name substitute for
    /// each other.
    pub fn missing_steps(&self, sources: &[&Self], notes: &mut Vec<String>) -> anyhow::Result<Vec<CopyStep>> {
        notes.extend(self.compare_accounts(sources)?);
        // A re-added broker still has the grants that were revoked meanwhile, and an ACL update removes no resource.
        let source_grants = BTreeSet::from_iter(sources.iter().flat_map(|source| source.grants()));
        let surplus = &(&self.grants() - &source_grants) - &self.required_users;
        if !surplus.is_empty()
            && !source_grants.is_empty()
            && !sources.iter().any(|source| source.has_accounts())
        {
            notes.push(format!(
                "only this broker has these users and rules; delete any that you have revoked: {}",
                join_commas(surplus)
            ));
        }
        let users = self.user_step(sources)?.unless_empty_or_unsupported(self.users.is_some(), notes);
        let acls = self.acl_step(sources).unless_empty_or_unsupported(self.acls.is_some(), notes);
        Ok(users.into_iter().chain(acls).collect())
    }

    /// Fails if accounts of `sources` are missing. Returns a note if accounts cannot be compared.
    fn compare_accounts(&self, sources: &[&Self]) -> anyhow::Result<Option<String>> {
        let remedy = "give it aclEnable=true and the plain_acl.yml of the others, or users with the names and passwords of the \
                      accounts, and their ACLs";
        let accounts = sources.iter().flat_map(|source| source.accounts.difference(&self.accounts));
        let missing = BTreeSet::from_iter(accounts.filter(|name| !self.has_authorized_user(name)));
        ensure!(
            missing.is_empty() || self.cannot_list_accounts,
            "it is missing the accounts {}, whose secrets cannot be fetched: {remedy}",
            join_commas(&missing)
        );
        let hiding = sources.iter().chain([&self]).filter(|one| one.cannot_list_accounts);
        let hiding = join_commas(hiding.map(|one| &one.address));
        if hiding.is_empty() {
            return Ok(None);
        }
        ensure!(
            self.has_accounts() || self.users.iter().flatten().any(|user| !is_super(user)),
            "the RocketMQ release at {hiding} cannot list its accounts, and this broker has no account and no normal \
             user: {remedy}. If all applications use a super user, create one normal user to continue"
        );
        Ok(Some(format!(
            "the accounts were not compared, because the RocketMQ release at {hiding} cannot list them. Check in plain_acl.yml \
             that every application has an account or a user on both brokers"
        )))
    }

    fn user_step(&self, sources: &[&Self]) -> anyhow::Result<CopyStep> {
        let is_same = |own: &UserInfo, other: &UserInfo| {
            // Brokers return passwords only to a super user.
            let passwords = own.password.as_ref().zip(other.password.as_ref());
            (&own.user_type, &own.user_status) == (&other.user_type, &other.user_status)
                && passwords.is_none_or(|(own, other)| own == other)
                && (passwords.is_none()
                    || other.former_password.is_none()
                    || own.former_password == other.former_password)
        };
        let all = sources.iter().flat_map(|source| source.users.iter().flatten());
        let mut outdated =
            differing_entries(self.users.iter().flatten(), all, |user| user.username.clone(), is_same);
        if self.users.is_none() {
            outdated.retain(|name, _| !self.accounts.contains(name));
            // Ignore super users: they belong to the other brokers and their tools.
            let refused =
                Vec::from_iter(outdated.values().filter(|user| !is_super(user)).map(|user| &user.username));
            ensure!(
                self.accounts.is_empty() || refused.is_empty(),
                "it would refuse the users {}: give each an account in its plain_acl.yml, or delete the user",
                join_commas(refused)
            );
        }
        let mut entries = Vec::new();
        for (name, user) in outdated {
            let exists = self.has(&name);
            ensure!(
                exists || user.password.is_some() || self.users.is_none(),
                "it is missing the user {name}, and a broker returns passwords only to a super user, with authenticationEnabled=true: \
                 put one into tools.yml, or run mqadmin createUser -b {} -u {name}",
                self.address
            );
            let code = if exists { RequestCode::AuthUpdateUser } else { RequestCode::AuthCreateUser };
            entries.push((name, user_request(code, user)));
        }
        Ok(CopyStep::new("user", entries.into_iter()))
    }

    fn acl_step(&self, sources: &[&Self]) -> CopyStep {
        let all = sources.iter().flat_map(|source| source.acls.iter().flatten());
        let subject = |acl: &AclInfo| acl.subject.clone().unwrap_or_default();
        let outdated = differing_entries(self.acls.iter().flatten(), all, subject, PartialEq::eq);
        CopyStep::new(
            "ACL",
            outdated.into_iter().map(|(name, acl)| (name, acl_request(RequestCode::AuthUpdateAcl, acl))),
        )
    }
}

/// Whether the broker's release ignores `aclEnable`. It still reports the key if its file has it.
async fn ignores_accounts(session: &Session, address: &str) -> Result<bool, AdminError> {
    let version =
        fetch_runtime_stats(session, address).await?.remove("brokerVersionDesc").unwrap_or_default();
    let numbers = version.split(['V', '_']).filter_map(|part| part.parse::<u32>().ok());
    Ok(numbers.ge(FIRST_VERSION_WITHOUT_ACCOUNTS))
}

/// The initial super user and the broker's internal user, as far as these settings show them.
fn configured_users(settings: &Properties) -> impl Iterator<Item = String> {
    let value = |key: &str| settings.get(key).unwrap_or_default().as_bytes();
    let initial = UserInfo::from_json(value("initAuthenticationUser")).map(|user| user.username);
    let inner = SessionCredentials::from_json(value("innerClientAuthenticationCredentials"));
    initial.into_iter().chain(inner.map(|credentials| credentials.access_key))
}

fn is_super(user: &UserInfo) -> bool {
    user.user_type.as_deref() == Some("Super")
}
