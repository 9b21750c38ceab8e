//! Admin requests for RocketMQ 5's users and policies. Responses and texts match RocketMQ 5.3.3
//! (`AdminBrokerProcessor`), except that only an authenticated super user gets passwords. During a rotation a user has a second,
//! *former* password, which stays valid until it expires or is dropped.

use std::sync::Arc;

use auth::{Acl, AuthError, PolicyType, Resource, User};
use protocol::body::{AclInfo, Body, PolicyEntryInfo, UserInfo};
use protocol::header::{AclRequestHeader, ListAclsRequestHeader, ListUsersRequestHeader, UserRequestHeader};
use protocol::trireme_fields::{FORMER_PASSWORD_TTL, REPLACED_BY_HAND};
use protocol::{RequestCode, Secret};

use super::policies::{ENTRIES_MAX, PolicyChange, user_of_subject};
use super::user_deletion::{self, is_source_key_query, source_key_response};
use super::users::{USERS_MAX, UserChange};
use super::{AuthRequests, former_passwords, last_signatures, route_deletion};
use crate::error::BrokerError;
use crate::log::commit_changes;
use crate::request::{
    Access, HandlerResult, HandlerSpec, Request, Runner, header_and_body, header_fields, success,
};
use crate::state::Change;

type SharedRequests = Arc<AuthRequests>;

/// The longest name, password or policy entry.
const NAME_BYTES_MAX: usize = 1_024;

pub(super) fn handlers(requests: &SharedRequests) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    use RequestCode as Code;
    vec![
        // Audit only the header: the body contains the password.
        HandlerSpec::new(Code::AuthCreateUser, Change, Runner::task(requests, create_user))
            .audited(header_fields),
        HandlerSpec::new(Code::AuthUpdateUser, Change, Runner::task(requests, update_user))
            .audited(header_fields),
        HandlerSpec::new(Code::AuthDeleteUser, Change, Runner::task(requests, delete_user))
            .audited(header_fields),
        HandlerSpec::new(Code::AuthGetUser, Read, Runner::worker(requests, get_user))
            .served_by_followers_if(is_source_key_query)
            .with_read_barrier(),
        HandlerSpec::new(Code::AuthListUser, Read, Runner::worker(requests, list_users)),
        HandlerSpec::new(Code::AddPassword, Change, Runner::task(requests, add_password))
            .audited(header_fields),
        HandlerSpec::new(Code::DropFormerPassword, Change, Runner::task(requests, drop_former_password))
            .audited(header_fields),
        HandlerSpec::new(Code::GetLastSignatures, Read, Runner::task(requests, last_signatures::get))
            .gathered_from_replicas_by_leader(),
        HandlerSpec::new(Code::DeleteTopicInNamesrv, Change, Runner::task(requests, route_deletion::relay))
            .audited(header_fields),
        HandlerSpec::new(Code::DeleteKvConfig, Change, Runner::task(requests, route_deletion::relay))
            .audited(header_fields),
        HandlerSpec::new(Code::AuthCreateAcl, Change, Runner::task(requests, update_acl))
            .audited(header_and_body),
        HandlerSpec::new(Code::AuthUpdateAcl, Change, Runner::task(requests, update_acl))
            .audited(header_and_body),
        HandlerSpec::new(Code::AuthDeleteAcl, Change, Runner::task(requests, delete_acl))
            .audited(header_fields),
        HandlerSpec::new(Code::AuthGetAcl, Read, Runner::inline(requests, get_acl)),
        HandlerSpec::new(Code::AuthListAcl, Read, Runner::worker(requests, list_acls)),
        HandlerSpec::new(Code::TrustedLink, Read, Runner::inline(requests, authenticate_peer))
            .served_by_followers(),
    ]
}

fn authenticate_peer(requests: &SharedRequests, request: &Request) -> HandlerResult {
    match &requests.guard {
        Some(guard) => guard.authenticate_peer(request),
        None => Err(BrokerError::CodeUnsupported(request.command.code)),
    }
}

impl AuthRequests {
    /// Whether an authenticated super user sent the request. The name in a request that needs no signature proves nothing.
    pub(super) fn is_super(&self, request: &Request) -> bool {
        let is_proven = || self.guard.as_ref().is_some_and(|guard| guard.is_sender_verified(request));
        self.is_authentication_enabled
            && self.users.get(request.user()).is_some_and(|user| user.is_super())
            && is_proven()
    }

    /// Without authentication everyone may do everything, as in RocketMQ.
    fn check_super(&self, request: &Request) -> Result<(), BrokerError> {
        if !self.is_authentication_enabled || self.is_super(request) {
            return Ok(());
        }
        Err(BrokerError::AuthRequest { reason: "The super user can only be changed by a super user" })
    }

    /// The response to a request that is already applied. RocketMQ's tools send a request to each replica and abort at
    /// the first error, so only a broker without peers refuses it as RocketMQ does.
    pub(super) fn already_applied(&self, refusal: BrokerError) -> HandlerResult {
        if self.log.is_raft_replica() { Ok(success()) } else { Err(refusal) }
    }

    async fn change(&self, changes: &[Change]) -> HandlerResult {
        commit_changes(&*self.log, changes).await?;
        Ok(success())
    }

    /// Commits changes to an existing user, and warns if configuration files still grant what they revoke.
    async fn update(
        &self,
        request: &Request,
        existing: &User,
        updated: &User,
        changes: &[Change],
    ) -> HandlerResult {
        if existing.is_super() || updated.is_super() {
            self.check_super(request)?;
        }
        let mut response = self.change(changes).await?;
        response.remark = self.configured.warning(updated);
        Ok(response)
    }

    /// If `copy` has a former password, removes both of its passwords and returns the changes that set them, ordered so that
    /// both stay valid throughout.
    fn take_two_passwords(&self, copy: &mut UserInfo) -> Result<Vec<Change>, BrokerError> {
        let Some(former) = copy.former_password.take() else { return Ok(Vec::new()) };
        let (username, expiry_ms) = (&copy.username, copy.former_password_expiry_ms.take());
        let add = copy.password.take().map(|password| UserChange::AddPassword {
            username: username.clone(),
            password,
            expiry_ms,
            is_by_hand: copy.is_replaced_by_hand == Some(true),
        });
        let set =
            UserChange::SetFormerPassword { username: username.clone(), password: Some(former), expiry_ms };
        Ok(add.into_iter().chain([set]).map(Change::from).collect())
    }

    /// When the former password is to expire, if the request limits its validity.
    fn requested_expiry_ms(&self, request: &Request) -> Result<Option<i64>, BrokerError> {
        let Some(text) = request.command.ext_fields.get(FORMER_PASSWORD_TTL) else { return Ok(None) };
        let ttl_ms = text.parse::<u32>().map_err(|_| BrokerError::Parameter {
            name: FORMER_PASSWORD_TTL,
            value: text.to_owned(),
            allowed: "0 to 4294967295",
        })?;
        Ok(Some(self.runtime.unix_ms() + i64::from(ttl_ms)))
    }

    /// The user's data for the sender of this request: only a super user gets passwords.
    fn redact(&self, user: UserInfo, request: &Request) -> UserInfo {
        if self.is_super(request) { user } else { UserInfo { password: None, former_password: None, ..user } }
    }
}

/// The user in the body, under the name in the header.
pub(super) fn parse_user(request: &Request) -> Result<UserInfo, BrokerError> {
    let info = UserInfo { username: parse_username(request)?, ..UserInfo::decode(request.body())? };
    let passwords = info.password.iter().chain(&info.former_password).map(Secret::reveal);
    if passwords.chain([&*info.username]).any(|text| text.len() > NAME_BYTES_MAX) {
        return Err(too_long("username or password"));
    }
    Ok(info)
}

fn too_long(name: &'static str) -> BrokerError {
    BrokerError::Parameter { name, value: "too long".to_owned(), allowed: "at most 1024 bytes" }
}

/// Checks the length of an entry, which is kept in memory and in a file that is written whole.
fn check_entry(entry: &PolicyEntryInfo) -> Result<(), BrokerError> {
    let texts = entry.resource.iter().chain(&entry.actions).chain(entry.source_ips.iter().flatten());
    if texts.map(String::len).sum::<usize>() > NAME_BYTES_MAX {
        Err(too_long("a policy entry"))
    } else {
        Ok(())
    }
}

pub(super) fn parse_username(request: &Request) -> Result<String, BrokerError> {
    let header: UserRequestHeader = request.header()?;
    let username = header.username.as_deref().unwrap_or_default().to_owned();
    if username.trim().is_empty() {
        return Err(BrokerError::Parameter { name: "username", value: username, allowed: "a name" });
    }
    Ok(username)
}

async fn create_user(requests: SharedRequests, request: Request) -> HandlerResult {
    let mut info = parse_user(&request)?;
    info.former_password_expiry_ms =
        requests.requested_expiry_ms(&request)?.or(info.former_password_expiry_ms);
    let user = User::create(info.clone())?;
    if user.is_super() {
        requests.check_super(&request)?;
    }
    if let Some(existing) = requests.users.get(user.name()) {
        let exists = AuthError::UserExists.into();
        return if existing.info() == user.info() { requests.already_applied(exists) } else { Err(exists) };
    }
    if requests.users.len() >= USERS_MAX {
        return Err(BrokerError::LimitReached { what: "users", max: USERS_MAX });
    }
    let mut changes = requests.take_two_passwords(&mut info.clone())?;
    changes.insert(0, UserChange::Create { user: info }.into());
    requests.change(&changes).await
}

async fn update_user(requests: SharedRequests, request: Request) -> HandlerResult {
    let mut info = parse_user(&request)?;
    let existing = requests.users.get(&info.username).ok_or(AuthError::UserMissing)?;
    let updated = existing.updated(&info)?;
    let mut changes = requests.take_two_passwords(&mut info)?;
    changes.push(UserChange::Update { user: info }.into());
    requests.update(&request, &existing, &updated, &changes).await
}

async fn add_password(requests: SharedRequests, request: Request) -> HandlerResult {
    let UserInfo { username, password, .. } = parse_user(&request)?;
    let password = password.unwrap_or_default();
    let existing = requests.users.get(&username).ok_or(AuthError::UserMissing)?;
    let expiry_ms = requests.requested_expiry_ms(&request)?;
    let updated = existing.with_added_password(&password, expiry_ms)?;
    // Check first: the refusal below reveals whether a password is right.
    if existing.is_super() {
        requests.check_super(&request)?;
    }
    // The drop comes first, so that this request cannot make an expired password valid again by cancelling its expiry.
    if existing.has_expired_password(|| requests.runtime.unix_ms()) {
        former_passwords::drop_expired(&*requests.log, std::slice::from_ref(&username)).await?;
    } else if existing.info().former_password.is_some() && !existing.has_key(updated.current_key()) {
        let reason = "the user already has two passwords: first run mqadmin updateUser --dropFormerPassword";
        return Err(BrokerError::AuthRequest { reason });
    }
    // Set for an operator's command, as opposed to a declarative resource file that a tool applies.
    let is_manual = request.command.ext_fields.contains(REPLACED_BY_HAND);
    let add = UserChange::AddPassword { username, password, expiry_ms, is_by_hand: is_manual };
    requests.update(&request, &existing, &updated, &[add.into()]).await
}

async fn drop_former_password(requests: SharedRequests, request: Request) -> HandlerResult {
    let username = parse_username(&request)?;
    let existing = requests.users.get(&username).ok_or(AuthError::UserMissing)?;
    if existing.info().former_password.is_none() {
        let inner = requests.guard.as_ref().and_then(|guard| guard.inner_user_if_named(&username));
        let remark = "servers accept the otherSecretKey in their innerClientAuthenticationCredentials: remove it on every machine, \
                      and restart them";
        let is_in_file = inner.is_some_and(|inner| inner.info().former_password.is_some());
        return Ok(if is_in_file { success().with_remark(remark) } else { success() });
    }
    let drop = UserChange::drop_former_password(&username);
    requests.update(&request, &existing, &existing, &[drop.into()]).await
}

async fn delete_user(requests: SharedRequests, request: Request) -> HandlerResult {
    let username = parse_username(&request)?;
    let Some(existing) = requests.users.get(&username) else { return Ok(success()) };
    if existing.is_super() {
        requests.check_super(&request)?;
    }
    user_deletion::delete(&requests, username).await
}

/// The response for a missing user is empty.
fn get_user(requests: &SharedRequests, request: &Request) -> HandlerResult {
    let name = parse_username(request)?;
    // Before a deletion, the leader asks each replica which configuration key would recreate the user.
    if is_source_key_query(request) {
        return Ok(source_key_response(requests, &name));
    }
    let user = requests.users.get(&name);
    let user = user.map(|user| requests.redact(user.info().clone(), request));
    Ok(user.map_or_else(success, |user| success().with_body(user.encode())))
}

fn list_users(requests: &SharedRequests, request: &Request) -> HandlerResult {
    let header: ListUsersRequestHeader = request.header()?;
    let users = requests.users.list(header.filter.as_deref().unwrap_or_default());
    let users: Vec<UserInfo> = users.into_iter().map(|user| requests.redact(user, request)).collect();
    Ok(if users.is_empty() { success() } else { success().with_body(users.encode()) })
}

/// The user named by the subject `other`, or else by the header's. It must exist.
fn parse_subject(
    requests: &SharedRequests,
    header: &AclRequestHeader,
    other: Option<&str>,
) -> Result<String, BrokerError> {
    let subject = other.or(header.subject.as_deref()).unwrap_or_default();
    let user = user_of_subject(subject).ok_or(AuthError::Illegal("The subject is null."))?;
    if requests.users.get(user).is_none() {
        return Err(AuthError::SubjectMissing(subject.to_owned()).into());
    }
    Ok(user.to_owned())
}

/// AUTH_CREATE_ACL and AUTH_UPDATE_ACL. Both add to the existing entries.
async fn update_acl(requests: SharedRequests, request: Request) -> HandlerResult {
    let acl = AclInfo::decode(request.body())?;
    acl.policies.iter().flat_map(|policy| &policy.entries).try_for_each(check_entry)?;
    let user = parse_subject(&requests, &request.header()?, acl.subject.as_deref())?;
    let mut after = requests.policies.get(&user).map(|existing| (*existing).clone()).unwrap_or_default();
    after.update(Acl::from_info(&acl)?);
    if after.policies.iter().map(|policy| policy.entries.len()).sum::<usize>() > ENTRIES_MAX {
        return Err(BrokerError::LimitReached { what: "policy entries of one user", max: ENTRIES_MAX });
    }
    let update = PolicyChange::Update { user: user.clone(), acl };
    requests.change(&[update.into()]).await
}

async fn delete_acl(requests: SharedRequests, request: Request) -> HandlerResult {
    let header: AclRequestHeader = request.header()?;
    let user = parse_subject(&requests, &header, None)?;
    if requests.policies.get(&user).is_none() {
        return requests.already_applied(AuthError::Illegal("The acl is not exist.").into());
    }
    requests.change(&[acl_deletion(user, &header).into()]).await
}

pub(super) fn acl_deletion(user: String, header: &AclRequestHeader) -> PolicyChange {
    match header.resource.as_deref().and_then(Resource::parse) {
        None => PolicyChange::Delete { user },
        Some(resource) => PolicyChange::Remove {
            user,
            is_default: PolicyType::from_name(header.policy_type.as_deref()) == PolicyType::Default,
            resource: resource.to_string(),
        },
    }
}

fn get_acl(requests: &SharedRequests, request: &Request) -> HandlerResult {
    let user = parse_subject(requests, &request.header()?, None)?;
    let acl = requests.policies.get(&user);
    Ok(acl.map_or_else(success, |acl| success().with_body(acl.info(&user).encode())))
}

fn list_acls(requests: &SharedRequests, request: &Request) -> HandlerResult {
    let header: ListAclsRequestHeader = request.header()?;
    let (subject, resource) = (header.subject_filter, header.resource_filter);
    let (subject, resource) =
        (subject.as_deref().unwrap_or_default(), resource.as_deref().unwrap_or_default());
    let mut acls = requests.policies.list();
    acls.retain(|acl| acl.subject.as_deref().unwrap_or_default().contains(subject));
    for acl in &mut acls {
        for policy in &mut acl.policies {
            policy.entries.retain(|entry| entry.resource.as_deref().unwrap_or_default().contains(resource));
        }
        acl.policies.retain(|policy| !policy.entries.is_empty());
    }
    acls.retain(|acl| !acl.policies.is_empty());
    Ok(if acls.is_empty() { success() } else { success().with_body(acls.encode()) })
}
