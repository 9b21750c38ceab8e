//! RocketMQ 4 accounts (`plain_acl.yml`) and their access checks.

mod migration;

use std::collections::BTreeMap;
use std::net::IpAddr;

use protocol::body::{DataVersion, GetBrokerClusterAclConfigResponseBody, PlainAccessConfig};
use protocol::{RemotingCommand, RequestCode, Secret, topic};

use crate::action::{Action, Actions};
use crate::error::AuthError;
use crate::hosts::HostPattern;
use crate::permission::permission;
use crate::resource::{ResourceType, consumer_group_name};
use crate::resource_access::{ResourceAccess, required_accesses};
use crate::signature::{ACCESS_KEY, Proof, SigningKey};
use crate::yaml::YamlNode;

/// Access keys and secrets must be longer than this. Source: RocketMQ `AclConstants.ACCESS_KEY_MIN_LENGTH`.
const KEY_LENGTH_MIN: usize = 6;

const INVALID_PERM_MESSAGE: &str = "a permission must be name=PUB, name=SUB, name=PUB|SUB or name=DENY";
const INVALID_DEFAULT_MESSAGE: &str = "a default permission must be PUB, SUB, PUB|SUB or DENY";

/// What an account may do with a topic or a group. With both flags false it is `DENY`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AccountPermission {
    /// `PUB`
    pub can_publish: bool,
    /// `SUB`
    pub can_subscribe: bool,
}

impl AccountPermission {
    /// Parses a permission; `None` if unknown. Source: RocketMQ 4.9.7 `Permission.parsePermFromString`, which treats
    /// unknown text as `DENY`.
    pub fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            "DENY" => Some(Self::default()),
            "PUB" => Some(Self { can_publish: true, can_subscribe: false }),
            "SUB" => Some(Self { can_publish: false, can_subscribe: true }),
            "PUB|SUB" | "SUB|PUB" => Some(Self { can_publish: true, can_subscribe: true }),
            _ => None,
        }
    }
}

/// A validated account with parsed permissions.
#[derive(Debug, Clone)]
pub struct Account {
    config: PlainAccessConfig,
    key: SigningKey,
    hosts: HostPattern,
    pub(crate) topics: BTreeMap<String, AccountPermission>,
    pub(crate) groups: BTreeMap<String, AccountPermission>,
}

impl Account {
    /// Validates an account from a file or a request.
    pub fn new(config: PlainAccessConfig) -> Result<Self, AuthError> {
        let is_short = |text: &str| text.chars().count() <= KEY_LENGTH_MIN;
        if is_short(&config.access_key) || is_short(config.secret_key.reveal()) {
            return Err(AuthError::Illegal("accessKey and secretKey must be longer than 6 characters"));
        }
        let hosts = HostPattern::parse(config.white_remote_address.as_deref().unwrap_or_default())?;
        check_default(config.default_topic_perm.as_deref())?;
        check_default(config.default_group_perm.as_deref())?;
        let mut groups = BTreeMap::new();
        let mut topics = BTreeMap::new();
        for line in config.group_perms.iter().flatten() {
            let (group, perm) = parse_named_perm(line)?;
            groups.insert(group.to_owned(), perm);
        }
        for line in config.topic_perms.iter().flatten() {
            let (name, perm) = parse_named_perm(line)?;
            let (table, name) = if topic::is_retry(name) {
                (&mut groups, consumer_group_name(name))
            } else {
                (&mut topics, name)
            };
            table.insert(name.to_owned(), perm);
        }
        let key = SigningKey::new(config.secret_key.reveal());
        Ok(Self { config, key, hosts, topics, groups })
    }

    /// The account as files and tools represent it.
    pub fn config(&self) -> &PlainAccessConfig {
        &self.config
    }

    fn check(&self, request: &RemotingCommand, accesses: &[ResourceAccess<'_>]) -> Result<(), AuthError> {
        let needs_admin = accesses.iter().any(|access| {
            let has = |action| access.actions.contains(action);
            has(Action::Create)
                || has(Action::Delete)
                || (access.kind == ResourceType::Cluster && has(Action::Update))
                // This reserved group's offset marks dead letters as handled.
                || (access.name == protocol::topic::DEAD_LETTERS_GROUP && has(Action::Update))
        });
        let shows_secrets = request.code == RequestCode::GetBrokerClusterAclConfig;
        if (needs_admin || shows_secrets) && !self.config.admin {
            let access_key = self.config.access_key.clone();
            return Err(AuthError::NotAdmin { code: request.code, access_key });
        }
        // RocketMQ 4 needs no permission for these, so an account without `SUB` may send them too.
        let is_offset_query = matches!(
            request.request_code(),
            Some(
                RequestCode::GetMaxOffset | RequestCode::GetMinOffset | RequestCode::SearchOffsetByTimestamp
            )
        );
        if self.is_unlimited() || is_offset_query {
            return Ok(());
        }
        accesses.iter().try_for_each(|access| self.check_perm(access))
    }

    fn is_unlimited(&self) -> bool {
        self.config.admin && self.topics.is_empty() && self.groups.is_empty()
    }

    /// Checks `PUB` or `SUB` on a topic or consumer group. Read-only access is always allowed.
    fn check_perm(&self, access: &ResourceAccess<'_>) -> Result<(), AuthError> {
        let (perms, default, kind) = match access.kind {
            ResourceType::Topic => (&self.topics, &self.config.default_topic_perm, "topic"),
            ResourceType::Group => (&self.groups, &self.config.default_group_perm, "group"),
            _ => return Ok(()),
        };
        let has = |action| access.actions.contains(action);
        let default = || default.as_deref().and_then(AccountPermission::parse).unwrap_or_default();
        let perm = perms.get(&*access.name).copied().unwrap_or_else(default);
        let is_allowed = match () {
            () if has(Action::Sub) || has(Action::Update) => perm.can_subscribe,
            () if has(Action::Pub) => perm.can_publish,
            () => true,
        };
        if is_allowed {
            Ok(())
        } else {
            Err(AuthError::NoAccountPermission(format!("{kind}:{}", access.name)))
        }
    }
}

fn parse_named_perm(line: &str) -> Result<(&str, AccountPermission), AuthError> {
    let named = line.split_once('=').filter(|(name, _)| !name.trim().is_empty());
    let perm = named.and_then(|(name, word)| Some((name.trim(), AccountPermission::parse(word)?)));
    perm.ok_or(AuthError::Illegal(INVALID_PERM_MESSAGE))
}

/// Validates a default permission. An absent or empty one means `DENY`.
fn check_default(word: Option<&str>) -> Result<(), AuthError> {
    let is_known = word.is_none_or(|word| word.trim().is_empty() || AccountPermission::parse(word).is_some());
    if is_known { Ok(()) } else { Err(AuthError::Illegal(INVALID_DEFAULT_MESSAGE)) }
}

/// The accounts and white list of one or more merged files.
#[derive(Debug, Clone, Default)]
pub struct PlainAcl {
    white_list: Vec<(String, HostPattern)>,
    accounts: BTreeMap<String, Account>,
    /// Incremented each time a tool changes the file.
    pub version: DataVersion,
}

impl PlainAcl {
    /// Parses a file; errors name their line.
    pub fn parse(file: impl AsRef<[u8]>) -> Result<Self, AuthError> {
        let mut acl = Self::default();
        for (name, node) in YamlNode::parse(file.as_ref())?.members()? {
            match name.as_str() {
                "globalWhiteRemoteAddresses" => {
                    for line in node.elements()? {
                        let host = line.text()?.unwrap_or_default();
                        acl.white_list.push((host.to_owned(), with_line(line, HostPattern::parse(host))?));
                    }
                }
                "accounts" => {
                    for node in node.elements()? {
                        let account = with_line(node, Account::new(read_account(node)?))?;
                        if acl.accounts.contains_key(&account.config.access_key) {
                            return Err(node.error("duplicate accessKey"));
                        }
                        acl.accounts.insert(account.config.access_key.clone(), account);
                    }
                }
                "dataVersion" => acl.version = read_version(node)?,
                _ => return Err(unknown_key(name, node)),
            }
        }
        Ok(acl)
    }

    /// Adds another file; accounts that exist already stay unchanged.
    pub fn merge(&mut self, other: Self) {
        self.white_list.extend(other.white_list);
        for (name, account) in other.accounts {
            self.accounts.entry(name).or_insert(account);
        }
    }

    /// The accounts.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.accounts.values()
    }

    /// Whether this account exists.
    pub fn has_account(&self, access_key: &str) -> bool {
        self.accounts.contains_key(access_key)
    }

    /// The hosts that need no account, in their original text.
    pub fn white_list(&self) -> Vec<String> {
        self.white_list.iter().map(|(text, _)| text.clone()).collect()
    }

    /// Replaces the white list.
    pub fn set_white_list(&mut self, hosts: &[String]) -> Result<(), AuthError> {
        let parse = |host: &String| Ok((host.clone(), HostPattern::parse(host)?));
        self.white_list = hosts.iter().map(parse).collect::<Result<_, AuthError>>()?;
        Ok(())
    }

    /// Adds an account or replaces it.
    pub fn put(&mut self, account: Account) {
        self.accounts.insert(account.config.access_key.clone(), account);
    }

    /// Removes an account; returns whether it existed.
    pub fn remove(&mut self, access_key: &str) -> bool {
        self.accounts.remove(access_key).is_some()
    }

    /// Authenticates and authorizes a request.
    pub fn check(&self, code: RequestCode, request: &RemotingCommand, host: IpAddr) -> Result<(), AuthError> {
        self.check_proof(code, request, Proof::Request(request), host)
    }

    /// Like [`Self::check`], but authenticates with `proof` instead of the request's signature.
    pub fn check_proof(
        &self,
        code: RequestCode,
        request: &RemotingCommand,
        proof: Proof<'_>,
        host: IpAddr,
    ) -> Result<(), AuthError> {
        if self.white_list.iter().any(|(_, pattern)| pattern.matches(host)) {
            return Ok(());
        }
        let access_key = request.ext_fields.get(ACCESS_KEY).ok_or(AuthError::NoAccessKey)?;
        let account =
            self.accounts.get(access_key).ok_or_else(|| AuthError::AccountUnknown(access_key.to_owned()))?;
        if account.hosts.matches(host) {
            return Ok(());
        }
        if !account.key.verify(proof) {
            return Err(AuthError::AccountSignatureWrong(access_key.to_owned()));
        }
        // Accounts know no cluster name; an empty one matches any cluster.
        let mut accesses = required_accesses(permission(code), request, "")?;
        accesses.retain(|access| !is_trace(access));
        account.check(request, &accesses)
    }

    /// Checks an account's permission on a resource that its request did not name, such as the topic of a stored message. The
    /// request itself was checked before.
    pub fn check_resource(
        &self,
        access_key: &str,
        access: &ResourceAccess<'_>,
        host: IpAddr,
    ) -> Result<(), AuthError> {
        if self.white_list.iter().any(|(_, pattern)| pattern.matches(host)) || is_trace(access) {
            return Ok(());
        }
        let account = self.accounts.get(access_key);
        let account = account.ok_or_else(|| AuthError::AccountUnknown(access_key.to_owned()))?;
        if account.hosts.matches(host) || account.is_unlimited() {
            Ok(())
        } else {
            account.check_perm(access)
        }
    }

    /// Serializes the whole file as YAML.
    pub fn to_text(&self) -> String {
        let mut text = String::from("globalWhiteRemoteAddresses:");
        push_list(&mut text, "", self.white_list.iter().map(|(host, _)| host.as_str()));
        text += "accounts:";
        text += if self.accounts.is_empty() { " []\n" } else { "\n" };
        for account in self.accounts.values().map(Account::config) {
            text += &format!("- accessKey: {}\n", quoted(&account.access_key));
            text += &format!("  secretKey: {}\n", quoted(account.secret_key.reveal()));
            text += &format!("  admin: {}\n", account.admin);
            let texts = [
                ("whiteRemoteAddress", &account.white_remote_address),
                ("defaultTopicPerm", &account.default_topic_perm),
                ("defaultGroupPerm", &account.default_group_perm),
            ];
            for (name, value) in texts {
                value.iter().for_each(|value| text += &format!("  {name}: {}\n", quoted(value)));
            }
            for (name, lines) in [("topicPerms", &account.topic_perms), ("groupPerms", &account.group_perms)]
            {
                if let Some(lines) = lines {
                    text += &format!("  {name}:");
                    push_list(&mut text, "  ", lines.iter().map(String::as_str));
                }
            }
        }
        let DataVersion { counter, timestamp, .. } = self.version;
        text + &format!("dataVersion:\n- counter: {counter}\n  timestamp: {timestamp}\n")
    }

    /// The accounts and the white list, as a broker reports them.
    pub fn to_response_body(&self) -> GetBrokerClusterAclConfigResponseBody {
        GetBrokerClusterAclConfigResponseBody {
            global_white_addrs: self.white_list(),
            plain_access_configs: self.accounts().map(|account| account.config().clone()).collect(),
        }
    }
}

/// Whether this is a send to the message trace topic, which every client may do.
fn is_trace(access: &ResourceAccess<'_>) -> bool {
    access.name == topic::TRACE && access.actions == Actions::from_slice(&[Action::Pub])
}

fn push_list<'a>(text: &mut String, indent: &str, lines: impl Iterator<Item = &'a str>) {
    let lines: Vec<String> = lines.map(|line| format!("{indent}- {}\n", quoted(line))).collect();
    *text += if lines.is_empty() { " []\n" } else { "\n" };
    text.extend(lines);
}

/// Quotes `text` as a JSON string, which is also valid YAML.
fn quoted(text: &str) -> String {
    let json = protocol::json::Json::to_json(&text.to_owned());
    String::from_utf8_lossy(&json).into_owned()
}

fn with_line<T>(node: &YamlNode, read: Result<T, AuthError>) -> Result<T, AuthError> {
    read.map_err(|error| match error {
        AuthError::File { .. } => error,
        error => node.error(error.to_string()),
    })
}

/// An unknown key is an error, because ignoring a misspelt key would drop every permission under it.
fn unknown_key(name: &str, value: &YamlNode) -> AuthError {
    // If the space after a colon is missing, the key includes a password. Cut that off.
    let name: String = name
        .chars()
        .take_while(|character| character.is_alphanumeric() || "_-.".contains(*character))
        .collect();
    value.error(format!("unknown key {name}: correct its spelling or its indentation, or remove it"))
}

fn read_account(node: &YamlNode) -> Result<PlainAccessConfig, AuthError> {
    let mut config = PlainAccessConfig::default();
    for (name, value) in node.members()? {
        let text = || value.text().map(|text| text.map(str::to_owned));
        let default = || with_line(value, check_default(value.text()?)).and_then(|()| text());
        match name.as_str() {
            "accessKey" => config.access_key = text()?.unwrap_or_default(),
            "secretKey" => config.secret_key = Secret::new(text()?.unwrap_or_default()),
            "whiteRemoteAddress" => config.white_remote_address = text()?,
            "admin" => config.admin = read_bool(value)?,
            "defaultTopicPerm" => config.default_topic_perm = default()?,
            "defaultGroupPerm" => config.default_group_perm = default()?,
            "topicPerms" => config.topic_perms = Some(read_perms(value)?),
            "groupPerms" => config.group_perms = Some(read_perms(value)?),
            _ => return Err(unknown_key(name, value)),
        }
    }
    Ok(config)
}

fn read_perms(node: &YamlNode) -> Result<Vec<String>, AuthError> {
    let checked = |line: &YamlNode| {
        let text = line.text()?.unwrap_or_default();
        with_line(line, parse_named_perm(text)).map(|_| text.to_owned())
    };
    node.elements()?.iter().map(checked).collect()
}

fn read_bool(node: &YamlNode) -> Result<bool, AuthError> {
    match node.text()?.map(str::to_ascii_lowercase).as_deref() {
        Some("true" | "yes" | "on") => Ok(true),
        None | Some("false" | "no" | "off" | "") => Ok(false),
        _ => Err(node.error("expected true or false")),
    }
}

fn read_version(node: &YamlNode) -> Result<DataVersion, AuthError> {
    let mut version = DataVersion::default();
    for (name, value) in node.elements()?.first().map_or(Ok(&[][..]), YamlNode::members)? {
        let number = value.text()?.unwrap_or("0").parse().map_err(|_| value.error("expected a number"))?;
        match name.as_str() {
            "counter" => version.counter = number,
            "timestamp" => version.timestamp = number,
            _ => {}
        }
    }
    Ok(version)
}

#[cfg(test)]
#[path = "plain_acl_tests.rs"]
mod tests;
