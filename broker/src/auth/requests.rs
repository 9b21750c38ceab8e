//! The requests of tools about RocketMQ 5's users and policies. Answers and texts are those of RocketMQ 5.3.3
//! (`AdminBrokerProcessor`), except for passwords: only an authenticated super user gets them.

use std::sync::Arc;

use auth::{Acl, AuthError, PolicyType, Resource, User};
use protocol::body::{AclInfo, Body, PolicyEntryInfo, UserInfo};
use protocol::header::{AclRequestHeader, ListAclsRequestHeader, ListUsersRequestHeader, UserRequestHeader};
use protocol::own_fields::{FORMER_PASSWORD_TTL, REPLACED_BY_HAND};
use protocol::{RequestCode, Secret};

use super::policies::{ENTRIES_MAX, PolicyChange, user_of};
use super::user_deletion::{self, asks_for_key, key_response};
use super::users::{USERS_MAX, UserChange};
use super::{AuthRequests, former_passwords, last_signatures, route_deletion};
use crate::error::BrokerError;
use crate::log::change;
use crate::request::{Access, Answer, Request, Row, Run, header_and_body, header_fields, success};
use crate::state::Change;

type Requests = Arc<AuthRequests>;

/// The longest name, password or policy entry.
const NAME_BYTES_MAX: usize = 1_024;

pub(super) fn rows(requests: &Requests) -> Vec<Row> {
    use Access::{Change, Read};
    use RequestCode as Code;
    vec![
        // The body contains the password.
        Row::new(Code::AuthCreateUser, Change, Run::waits(requests, create_user)).audited(header_fields),
        Row::new(Code::AuthUpdateUser, Change, Run::waits(requests, update_user)).audited(header_fields),
        Row::new(Code::AuthDeleteUser, Change, Run::waits(requests, delete_user)).audited(header_fields),
        Row::new(Code::AuthGetUser, Read, Run::worker(requests, get_user))
            .served_by_followers_if(asks_for_key)
            .fenced(),
        Row::new(Code::AuthListUser, Read, Run::worker(requests, list_users)),
        Row::new(Code::AddPassword, Change, Run::waits(requests, add_password)).audited(header_fields),
        Row::new(Code::DropFormerPassword, Change, Run::waits(requests, drop_former_password))
            .audited(header_fields),
        Row::new(Code::GetLastSignatures, Read, Run::waits(requests, last_signatures::get)).collected(),
        Row::new(Code::DeleteTopicInNamesrv, Change, Run::waits(requests, route_deletion::pass_on))
            .audited(header_fields),
        Row::new(Code::DeleteKvConfig, Change, Run::waits(requests, route_deletion::pass_on))
            .audited(header_fields),
        Row::new(Code::AuthCreateAcl, Change, Run::waits(requests, update_acl)).audited(header_and_body),
        Row::new(Code::AuthUpdateAcl, Change, Run::waits(requests, update_acl)).audited(header_and_body),
        Row::new(Code::AuthDeleteAcl, Change, Run::waits(requests, delete_acl)).audited(header_fields),
        Row::new(Code::AuthGetAcl, Read, Run::here(requests, get_acl)),
        Row::new(Code::AuthListAcl, Read, Run::worker(requests, list_acls)),
        Row::new(Code::TrustedLink, Read, Run::here(requests, link)).served_by_followers(),
    ]
}

fn link(requests: &Requests, request: &Request) -> Answer {
    match &requests.guard {
        Some(guard) => guard.link(request),
        None => Err(BrokerError::CodeUnsupported(request.command.code)),
    }
}

impl AuthRequests {
    /// Whether an authenticated super user sent the request. The name in a request that needs no signature proves nothing.
    pub(super) fn is_super(&self, request: &Request) -> bool {
        let is_proven = || self.guard.as_ref().is_some_and(|guard| guard.knows_sender(request));
        self.is_authenticated
            && self.users.get(request.user()).is_some_and(|user| user.is_super())
            && is_proven()
    }

    /// Without authentication everyone may do everything, as in RocketMQ.
    fn check_super(&self, request: &Request) -> Result<(), BrokerError> {
        if !self.is_authenticated || self.is_super(request) {
            return Ok(());
        }
        Err(BrokerError::AuthRequest { reason: "The super user can only be changed by a super user" })
    }

    /// The response to a request whose result is in force already. RocketMQ's tools send a request to each replica of a group and
    /// abort at the first error, so only a broker without peers refuses it as RocketMQ does.
    pub(super) fn done_already(&self, refusal: BrokerError) -> Answer {
        if self.log.has_peers() { Ok(success()) } else { Err(refusal) }
    }

    async fn change(&self, changes: &[Change]) -> Answer {
        change(&*self.log, changes).await?;
        Ok(success())
    }

    /// Changes a user that exists into `updated`, and warns if files still grant what the changes take away.
    async fn update(&self, request: &Request, known: &User, updated: &User, changes: &[Change]) -> Answer {
        if known.is_super() || updated.is_super() {
            self.check_super(request)?;
        }
        let mut response = self.change(changes).await?;
        response.remark = self.configured.warning(updated);
        Ok(response)
    }

    /// Takes both passwords out of the copy of a user that has two. Returns the changes that set them, so that neither fails meanwhile.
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
    fn shown(&self, user: UserInfo, request: &Request) -> UserInfo {
        if self.is_super(request) { user } else { UserInfo { password: None, former_password: None, ..user } }
    }
}

/// The user in the body, under the name in the header.
pub(super) fn user_in(request: &Request) -> Result<UserInfo, BrokerError> {
    let info = UserInfo { username: named_user(request)?, ..UserInfo::decode(request.body())? };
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

pub(super) fn named_user(request: &Request) -> Result<String, BrokerError> {
    let header: UserRequestHeader = request.header()?;
    let username = header.username.as_deref().unwrap_or_default().to_owned();
    if username.trim().is_empty() {
        return Err(BrokerError::Parameter { name: "username", value: username, allowed: "a name" });
    }
    Ok(username)
}

async fn create_user(requests: Requests, request: Request) -> Answer {
    let mut info = user_in(&request)?;
    info.former_password_expiry_ms =
        requests.requested_expiry_ms(&request)?.or(info.former_password_expiry_ms);
    let user = User::create(info.clone())?;
    if user.is_super() {
        requests.check_super(&request)?;
    }
    if let Some(known) = requests.users.get(user.name()) {
        let exists = AuthError::UserExists.into();
        return if known.info() == user.info() { requests.done_already(exists) } else { Err(exists) };
    }
    if requests.users.len() >= USERS_MAX {
        return Err(BrokerError::TableFull { what: "users", max: USERS_MAX });
    }
    let mut changes = requests.take_two_passwords(&mut info.clone())?;
    changes.insert(0, UserChange::Create { user: info }.into());
    requests.change(&changes).await
}

async fn update_user(requests: Requests, request: Request) -> Answer {
    let mut info = user_in(&request)?;
    let known = requests.users.get(&info.username).ok_or(AuthError::UserMissing)?;
    let updated = known.updated(&info)?;
    let mut changes = requests.take_two_passwords(&mut info)?;
    changes.push(UserChange::Update { user: info }.into());
    requests.update(&request, &known, &updated, &changes).await
}

async fn add_password(requests: Requests, request: Request) -> Answer {
    let UserInfo { username, password, .. } = user_in(&request)?;
    let password = password.unwrap_or_default();
    let known = requests.users.get(&username).ok_or(AuthError::UserMissing)?;
    let expiry_ms = requests.requested_expiry_ms(&request)?;
    let updated = known.with_added_password(&password, expiry_ms)?;
    // The refusal below tells whether a password is right.
    if known.is_super() {
        requests.check_super(&request)?;
    }
    // The drop comes first, so that this request cannot make an expired password valid again by cancelling its expiry.
    if known.has_expired_password(|| requests.runtime.unix_ms()) {
        former_passwords::drop_expired(&*requests.log, std::slice::from_ref(&username)).await?;
    } else if known.info().former_password.is_some() && !known.has_key(updated.current_key()) {
        let reason = "the user has two passwords already: first run mqadmin updateUser --dropFormerPassword";
        return Err(BrokerError::AuthRequest { reason });
    }
    let is_by_hand = request.command.ext_fields.contains(REPLACED_BY_HAND);
    let add = UserChange::AddPassword { username, password, expiry_ms, is_by_hand };
    requests.update(&request, &known, &updated, &[add.into()]).await
}

async fn drop_former_password(requests: Requests, request: Request) -> Answer {
    let username = named_user(&request)?;
    let known = requests.users.get(&username).ok_or(AuthError::UserMissing)?;
    if known.info().former_password.is_none() {
        let inner = requests.guard.as_ref().and_then(|guard| guard.inner_called(&username));
        let remark = "servers accept the otherSecretKey in their innerClientAuthenticationCredentials: remove it on every machine, \
                      and restart them";
        let is_in_file = inner.is_some_and(|inner| inner.info().former_password.is_some());
        return Ok(if is_in_file { success().with_remark(remark) } else { success() });
    }
    let drop = UserChange::drop_former_password(&username);
    requests.update(&request, &known, &known, &[drop.into()]).await
}

async fn delete_user(requests: Requests, request: Request) -> Answer {
    let username = named_user(&request)?;
    let Some(known) = requests.users.get(&username) else { return Ok(success()) };
    if known.is_super() {
        requests.check_super(&request)?;
    }
    user_deletion::delete(&requests, username).await
}

/// The answer for a missing user is empty.
fn get_user(requests: &Requests, request: &Request) -> Answer {
    let name = named_user(request)?;
    if asks_for_key(request) {
        return Ok(key_response(requests, &name));
    }
    let user = requests.users.get(&name);
    let user = user.map(|user| requests.shown(user.info().clone(), request));
    Ok(user.map_or_else(success, |user| success().with_body(user.encode())))
}

fn list_users(requests: &Requests, request: &Request) -> Answer {
    let header: ListUsersRequestHeader = request.header()?;
    let users = requests.users.list(header.filter.as_deref().unwrap_or_default());
    let users: Vec<UserInfo> = users.into_iter().map(|user| requests.shown(user, request)).collect();
    Ok(if users.is_empty() { success() } else { success().with_body(users.encode()) })
}

/// The user in the header, who must exist.
fn subject_in(
    requests: &Requests,
    header: &AclRequestHeader,
    other: Option<&str>,
) -> Result<String, BrokerError> {
    let subject = other.or(header.subject.as_deref()).unwrap_or_default();
    let user = user_of(subject).ok_or(AuthError::Illegal("The subject is null."))?;
    if requests.users.get(user).is_none() {
        return Err(AuthError::SubjectMissing(subject.to_owned()).into());
    }
    Ok(user.to_owned())
}

/// A creation adds to the existing entries, as an update does.
async fn update_acl(requests: Requests, request: Request) -> Answer {
    let acl = AclInfo::decode(request.body())?;
    acl.policies.iter().flat_map(|policy| &policy.entries).try_for_each(check_entry)?;
    let user = subject_in(&requests, &request.header()?, acl.subject.as_deref())?;
    let mut after = requests.policies.get(&user).map(|known| (*known).clone()).unwrap_or_default();
    after.update(Acl::read(&acl)?);
    if after.policies.iter().map(|policy| policy.entries.len()).sum::<usize>() > ENTRIES_MAX {
        return Err(BrokerError::TableFull { what: "policy entries of one user", max: ENTRIES_MAX });
    }
    let update = PolicyChange::Update { user: user.clone(), acl };
    requests.change(&[update.into()]).await
}

async fn delete_acl(requests: Requests, request: Request) -> Answer {
    let header: AclRequestHeader = request.header()?;
    let user = subject_in(&requests, &header, None)?;
    if requests.policies.get(&user).is_none() {
        return requests.done_already(AuthError::Illegal("The acl is not exist.").into());
    }
    requests.change(&[acl_deletion(user, &header).into()]).await
}

/// The change that AUTH_DELETE_ACL asks for.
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

fn get_acl(requests: &Requests, request: &Request) -> Answer {
    let user = subject_in(requests, &request.header()?, None)?;
    let acl = requests.policies.get(&user);
    Ok(acl.map_or_else(success, |acl| success().with_body(acl.info(&user).encode())))
}

fn list_acls(requests: &Requests, request: &Request) -> Answer {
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
