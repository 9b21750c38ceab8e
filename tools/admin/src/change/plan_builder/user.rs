//! Plans the changes of a user and its passwords. A replaced password stays valid for a while as the *former password*.
//! A "strict" plan is that of a resource file or the console.
//!
//! Invariant: revoking a password that clients may still sign with is recorded as a [`ChangeRisk`].

use std::collections::{BTreeMap, BTreeSet};

use config::LimitScope;
use protocol::body::{AclInfo, Body, UserInfo};
use protocol::header::{AclRequestHeader, UserRequestHeader};
use protocol::trireme_fields::REPLACED_BY_HAND;
use protocol::{RemotingCommand, RequestCode, Secret};

use super::acl_rules::edit_rules;
use super::{PlanBuilder, ResourceEdit, field_line};
use crate::change::error::ChangeError;
use crate::change::fields::{AclRule, ResourceFields, UserFields};
use crate::change::former_password;
use crate::change::former_password::{PasswordExpiry, with_ttl};
use crate::change::impact::ChangeRisk;
use crate::change::plan::{ChangeVerb, PlanWarning};
use crate::change::{ResourceKind, ResourceSpec, WriteMode};
use crate::signatures::Revocation;

pub(crate) const SUPER: &str = "Super";
pub(crate) const NORMAL: &str = "Normal";
const ENABLE: &str = "enable";
const DISABLE: &str = "disable";

/// A user with its rules, as one broker has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UserAccount {
    pub user_type: String,
    pub user_status: String,
    /// A broker shows it only to a super user.
    pub password: Option<Secret>,
    pub former_password: Option<Secret>,
    /// When the former password expires. Visible to every user who may read the account.
    pub expiry: PasswordExpiry,
    /// Whether an operator, rather than a resource file, replaced the former password.
    pub is_replaced_by_hand: bool,
    /// By [`AclRule::key`].
    pub rules: BTreeMap<String, AclRule>,
}

impl UserAccount {
    pub fn from_info(user: UserInfo) -> Self {
        Self {
            user_type: user.user_type.unwrap_or_else(|| NORMAL.to_owned()),
            user_status: user.user_status.unwrap_or_else(|| ENABLE.to_owned()),
            password: user.password,
            former_password: user.former_password,
            expiry: user.former_password_expiry_ms.map_or(PasswordExpiry::Never, PasswordExpiry::At),
            is_replaced_by_hand: user.is_replaced_by_hand == Some(true),
            rules: BTreeMap::new(),
        }
    }

    fn has_password(&self, password: &Secret) -> bool {
        self.password.iter().chain(&self.former_password).any(|candidate| candidate == password)
    }

    /// Whether this password is valid, and never expires.
    pub fn has_permanent_password(&self, password: &Secret) -> bool {
        self.password.as_ref() == Some(password)
            || (self.has_password(password) && self.expiry == PasswordExpiry::Never)
    }

    /// The credentials that a change to `after` revokes. If the broker hides the passwords, a new one may revoke both.
    pub fn revocation_for_change(&self, after: &Self) -> Option<Revocation> {
        let is_revoked = |password: &Option<Secret>| {
            password.as_ref().is_some_and(|password| !after.has_password(password))
        };
        match (is_revoked(&self.password), is_revoked(&self.former_password)) {
            _ if self.user_status == DISABLE => None,
            _ if after.user_status == DISABLE => Some(Revocation::User),
            _ if self.password.is_none() => after.password.as_ref().map(|_| Revocation::BothPasswords),
            (true, true) => Some(Revocation::BothPasswords),
            (true, false) => Some(Revocation::CurrentPassword),
            (false, true) => Some(Revocation::FormerPassword),
            (false, false) => None,
        }
    }
}

impl ResourceFields for UserFields {
    type Config = UserAccount;

    fn brokers(&self) -> &BTreeMap<String, Self> {
        &self.brokers
    }

    fn from_config(account: &UserAccount) -> Self {
        Self {
            user_type: Some(account.user_type.clone()),
            user_status: Some(account.user_status.clone()),
            rules: Some(account.rules.values().cloned().collect()),
            ..Self::default()
        }
    }

    fn default_config(&self, _name: &str) -> UserAccount {
        UserAccount::from_info(UserInfo::default())
    }

    fn for_broker(&self, broker: &str) -> Self {
        let overrides = self.brokers.get(broker).and_then(|overrides| overrides.password.clone());
        Self { password: overrides.or_else(|| self.password.clone()), ..self.clone() }
    }

    fn apply_to(&self, account: &mut UserAccount) -> Result<(), String> {
        let was_disabled = account.user_status == DISABLE;
        set_choice(&mut account.user_type, "userType", self.user_type.as_deref(), [SUPER, NORMAL])?;
        set_choice(&mut account.user_status, "userStatus", self.user_status.as_deref(), [ENABLE, DISABLE])?;
        if let Some(password) = &self.password {
            if password.is_blank() {
                return Err("the password must not be blank".to_owned());
            }
            if self.is_only_password {
                (account.password, account.former_password) = (Some(password.clone()), None);
            } else if !account.has_permanent_password(password) {
                // An expiring password becomes current again, because a rolled-back deployment still needs it. A
                // disabled user's password is dropped: no client uses it, and it may have leaked.
                let previous = account.password.replace(password.clone());
                account.former_password = previous.filter(|_| !was_disabled);
                if account.former_password.is_some() {
                    account.expiry = PasswordExpiry::AfterTtl;
                }
            }
        }
        let mut seen_keys = BTreeSet::new();
        for rule in self.rules.iter().flatten() {
            let key = rule.key();
            // Leave an unchanged rule alone: a broker may store rules that `normalized` rejects or alters.
            if account.rules.get(&key) != Some(rule) {
                account.rules.insert(key.clone(), rule.normalized()?);
            }
            if let Some(key) = seen_keys.replace(key) {
                return Err(format!("there are two rules for {key}, but a broker stores only one"));
            }
        }
        Ok(())
    }
}

impl PlanBuilder<'_> {
    pub(in crate::change) fn put_user(&mut self, spec: &ResourceSpec<UserFields>) -> Result<(), ChangeError> {
        let ResourceSpec { name, mode, fields, .. } = spec;
        let resource = &ResourceKind::User.label(name);
        if !self.is_strict() && (*mode == WriteMode::Update || fields.rules.is_some()) {
            self.update_user_without_read(spec);
            return Ok(());
        }
        let mut edits = self.build_edits(resource, spec, |state| state.users.get(name))?;
        edits.iter_mut().for_each(|edit| self.finalize_edit(spec, edit));
        if !self.is_strict() && edits.iter().all(|edit| edit.before.is_some()) {
            // Leave it to the broker to reject the duplicate: a Raft group accepts an identical user again.
            self.send_to_all(&user_request(RequestCode::AuthCreateUser, &user_info(name, fields)));
            return Ok(());
        }
        let has_other_password = |edit: &&ResourceEdit<'_, UserAccount>| {
            edit.before.is_some_and(|existing| existing.password != edit.after.password)
        };
        if let Some(edit) = edits.iter().find(has_other_password)
            && *mode == WriteMode::Create
            && edits.iter().any(|edit| edit.before.is_none())
        {
            let reason =
                format!("it has another password on {}: give that one", self.broker_name(edit.index));
            return Err(ChangeError::invalid(resource, reason));
        }
        Self::reject_if_exists(resource, *mode, &edits)?;
        self.record_revocation_risk(
            name,
            edits
                .iter()
                .filter_map(|edit| Some((edit.index, edit.before?.revocation_for_change(&edit.after)?))),
        );
        self.warn_of_weakened_deny_rules(name, *mode, &edits);
        if *mode == WriteMode::Put && edits.iter().any(restores_password_replaced_by_hand) {
            self.warnings.push(PlanWarning::blocking(format!(
                "user {name} would get back the password that an operator has replaced, and its current one would expire. Put the \
                 current password into the file's secret"
            )));
        }
        edits.iter().try_for_each(|edit| self.edit_user(spec, edit))?;
        for ResourceEdit { index, .. } in &edits {
            for rates in
                fields.base_and_overrides(self.broker_name(*index)).filter_map(|fields| fields.send_limit)
            {
                self.put_send_limit(*index, LimitScope::User, name, rates)?;
            }
        }
        Ok(())
    }

    /// Adjusts an edit to its broker name, and drops the rules that a resource file does not list.
    fn finalize_edit(
        &mut self,
        ResourceSpec { mode, fields, .. }: &ResourceSpec<UserFields>,
        edit: &mut ResourceEdit<'_, UserAccount>,
    ) {
        let ResourceEdit { index, before, after } = edit;
        // A broker without the setting for send limits is RocketMQ's, which has no former passwords either.
        if self.is_strict() && fields.has_password() && self.states[*index].send_limits.is_empty() {
            after.former_password = None;
        }
        // A resource file is applied repeatedly, so it must not replace a password that it cannot compare.
        let is_hidden = before.is_some_and(|existing| existing.password.is_none());
        if is_hidden
            && *mode != WriteMode::Update
            && after.password.take().is_some()
            && *mode == WriteMode::Put
        {
            let text = "the passwords of existing users stay unchanged, because brokers show passwords only to an \
                        authenticated super user. Change them with mqadmin updateUser";
            self.warn(text.to_owned());
        }
        let lists = Vec::from_iter(
            fields.base_and_overrides(self.broker_name(*index)).filter_map(|fields| fields.rules.as_ref()),
        );
        if *mode == WriteMode::Put && !lists.is_empty() {
            let listed = BTreeSet::from_iter(lists.into_iter().flatten().map(AclRule::key));
            after.rules.retain(|key, _| listed.contains(key));
        }
    }

    /// Sends a user or ACL update as given. These requests change only what they name, so no read permission is needed.
    /// Creating and updating an ACL are equivalent, but a white list may allow only one.
    fn update_user_without_read(
        &mut self,
        ResourceSpec { name, mode, fields, .. }: &ResourceSpec<UserFields>,
    ) {
        let code =
            if *mode == WriteMode::Create { RequestCode::AuthCreateAcl } else { RequestCode::AuthUpdateAcl };
        self.send_to_all(&match &fields.rules {
            Some(rules) => acl_request(code, &AclRule::to_acl(name, rules.iter())),
            None => user_request(RequestCode::AuthUpdateUser, &user_info(name, fields)),
        });
        let revoked = self.states.iter().enumerate().filter_map(|(index, state)| {
            let before = state
                .users
                .get(name)
                .cloned()
                .or_else(|| state.denial.as_ref().map(|_| fields.default_config(name)))?;
            let mut after = before.clone();
            // The broker validates the values, and ignores an unknown user type.
            let _ = UserFields { user_type: None, ..fields.clone() }.apply_to(&mut after);
            Some((index, before.revocation_for_change(&after)?))
        });
        self.record_revocation_risk(name, revoked);
    }

    fn edit_user(
        &mut self,
        ResourceSpec { name, mode, fields, .. }: &ResourceSpec<UserFields>,
        ResourceEdit { index, before, after }: &ResourceEdit<'_, UserAccount>,
    ) -> Result<(), ChangeError> {
        let resource = &ResourceKind::User.label(name);
        let verb = match before {
            Some(_) => ChangeVerb::Update,
            None if name.is_empty() || name.trim() != name => {
                return Err(ChangeError::invalid(
                    resource,
                    "the name must not be empty, or start or end with a space",
                ));
            }
            None if after.password.is_none() => {
                return Err(ChangeError::invalid(resource, "a new user needs a password"));
            }
            None => ChangeVerb::Create,
        };
        let blank = fields.default_config(name);
        let before = before.unwrap_or(&blank);
        let (broker_requests, mut lines) = (&mut self.broker_requests[*index], Vec::new());
        let mut changed = |field, before: &String, after: &String| {
            lines.extend((before != after).then(|| field_line(verb, field, before, after)));
            (before != after).then(|| after.clone())
        };
        let mut user = UserInfo {
            user_type: changed("userType", &before.user_type, &after.user_type),
            user_status: changed("userStatus", &before.user_status, &after.user_status),
            ..user_named(name)
        };
        if fields.is_only_password || before.password != after.password {
            lines.push("password: (new)".to_owned());
            user.password.clone_from(&after.password);
        }
        let is_hidden = before.password.is_none();
        if verb == ChangeVerb::Create {
            broker_requests.push(create_request(std::mem::replace(&mut user, user_named(name)), after));
        } else if !fields.is_only_password
            && (is_hidden || after.former_password.is_some())
            && let Some(password) = user.password.take()
        {
            lines.push(former_password::plan_line());
            if before.former_password.as_ref().is_some_and(|former| *former != password) {
                broker_requests.push(user_request(RequestCode::DropFormerPassword, &user_named(name)));
            }
            let added = UserInfo { password: Some(password), ..user_named(name) };
            let add = with_ttl(user_request(RequestCode::AddPassword, &added));
            broker_requests.push(if *mode == WriteMode::Put {
                add
            } else {
                add.with_ext(REPLACED_BY_HAND, "true")
            });
        }
        lines.extend(edit_rules(broker_requests, verb, name, before, after)?);
        // Update the user last, so that a demoted super user already has its rules.
        if user != user_named(name) {
            broker_requests.push(user_request(RequestCode::AuthUpdateUser, &user));
        }
        if !lines.is_empty() {
            self.record(verb, resource, lines, *index);
        }
        Ok(())
    }

    /// Records the risk that clients still use revoked credentials. `revoked` has indexes into `states`.
    fn record_revocation_risk(&mut self, user: &str, revoked: impl IntoIterator<Item = (usize, Revocation)>) {
        let mut addresses_by_revocation = BTreeMap::<Revocation, Vec<String>>::new();
        for (index, revoked) in revoked {
            addresses_by_revocation
                .entry(revoked)
                .or_default()
                .push(self.states[index].master.address.clone());
        }
        for (revoked, addresses) in addresses_by_revocation {
            let (user, down) = (user.to_owned(), self.targets.down.clone());
            self.risks.push(ChangeRisk::RevokedCredentials { user, revoked, addresses, down });
        }
    }

    pub(in crate::change) fn add_password(&mut self, name: &str, password: &Secret) {
        let user = UserInfo { password: Some(password.clone()), ..user_named(name) };
        self.send_to_all(&user_request(RequestCode::AddPassword, &user));
    }

    pub(in crate::change) fn drop_former_password(&mut self, name: &str) {
        self.send_to_all(&user_request(RequestCode::DropFormerPassword, &user_named(name)));
        self.record_revocation_risk(
            name,
            (0..self.states.len()).map(|index| (index, Revocation::FormerPassword)),
        );
    }

    pub(in crate::change) fn delete_user(&mut self, name: &str) -> Result<(), ChangeError> {
        let resource = ResourceKind::User.label(name);
        if self.is_strict() && !self.states.iter().any(|state| state.users.contains_key(name)) {
            return Err(ChangeError::NotFound { resource });
        }
        self.record_deletion(&resource, |state| state.users.contains_key(name));
        for (index, state) in self.states.iter().enumerate() {
            if !self.is_strict() && state.denial.is_none() && !state.users.contains_key(name) {
                self.warn(format!("{resource} does not exist on {}", state.master.address));
            }
            self.remove_send_limit(index, LimitScope::User, name);
        }
        self.send_to_all(&user_request(RequestCode::AuthDeleteUser, &user_named(name)));
        self.record_revocation_risk(name, (0..self.states.len()).map(|index| (index, Revocation::User)));
        Ok(())
    }

    fn send_to_all(&mut self, request: &RemotingCommand) {
        self.broker_requests.iter_mut().for_each(|broker_requests| broker_requests.push(request.clone()));
    }
}

/// Whether the edit restores a password that an operator replaced, which means that the file's secret is stale.
/// Restoring one that a file replaced is a normal rollback.
fn restores_password_replaced_by_hand(
    ResourceEdit { before, after, .. }: &ResourceEdit<'_, UserAccount>,
) -> bool {
    before.is_some_and(|before| {
        before.is_replaced_by_hand
            && before.former_password.is_some()
            && before.former_password == after.password
    })
}

/// Sets one of the `allowed` values. Rejects others, which a broker would ignore.
fn set_choice(field: &mut String, name: &str, value: Option<&str>, allowed: [&str; 2]) -> Result<(), String> {
    let Some(value) = value else { return Ok(()) };
    let found = allowed.into_iter().find(|choice| choice.eq_ignore_ascii_case(value));
    *field =
        found.ok_or_else(|| format!("{name} must be {}, got {value:?}", allowed.join(" or ")))?.to_owned();
    Ok(())
}

fn user_named(name: &str) -> UserInfo {
    UserInfo { username: name.to_owned(), ..UserInfo::default() }
}

/// The request that creates a user, copying any former password and its expiry from the other broker names.
fn create_request(user: UserInfo, account: &UserAccount) -> RemotingCommand {
    let mut user = UserInfo { former_password: account.former_password.clone(), ..user };
    if let PasswordExpiry::At(expiry_ms) = account.expiry {
        user.former_password_expiry_ms = Some(expiry_ms);
    }
    let create = user_request(RequestCode::AuthCreateUser, &user);
    if account.expiry == PasswordExpiry::AfterTtl { with_ttl(create) } else { create }
}

fn user_info(name: &str, fields: &UserFields) -> UserInfo {
    let UserFields { password, user_type, user_status, .. } = fields.clone();
    UserInfo { password, user_type, user_status, ..user_named(name) }
}

/// `shop` for the subject `User:shop`.
pub(crate) fn username_in_subject(subject: &str) -> Option<&str> {
    subject
        .split_once(':')
        .filter(|(kind, name)| kind.eq_ignore_ascii_case("User") && !name.is_empty())
        .map(|(_, name)| name)
}

pub(crate) fn user_request(code: RequestCode, user: &UserInfo) -> RemotingCommand {
    let header = UserRequestHeader { username: Some((&*user.username).into()) };
    RemotingCommand::request_with(code, &header).with_body(user.encode())
}

pub(crate) fn acl_request(code: RequestCode, acl: &AclInfo) -> RemotingCommand {
    let subject = Some(acl.subject.as_deref().unwrap_or_default().into());
    let header = AclRequestHeader { subject, policy_type: None, resource: None };
    RemotingCommand::request_with(code, &header).with_body(acl.encode())
}
