//! Recognizes duplicates of a request that changed its own signer. RocketMQ's tools send a request to each replica, and
//! the first copy may revoke the password or permission that the others need.
//!
//! Invariant: a recognized duplicate is acknowledged but not executed. The replaced password authorizes nothing else.

use std::sync::Arc;

use auth::User;
use protocol::RequestCode;
use protocol::body::{AclInfo, Body};
use protocol::header::AclRequestHeader;

use super::policies::{PolicyChange, PolicyTable, user_of_subject};
use super::requests::{acl_deletion, parse_user, parse_username};
use super::users::{UserChange, UserTable};
use crate::request::Request;

/// Returns the user against which to check the signature, if the request repeats the last change of its signer's own user or
/// policy. After a change of the user, that is the user as it was before.
pub(super) fn signer_of_duplicate(
    users: &UserTable,
    policies: &PolicyTable,
    code: RequestCode,
    request: &Request,
) -> Option<Arc<User>> {
    let policy_signer = |change: PolicyChange| {
        policies.entry_before_same_change(&change).and_then(|_| users.get(request.user()))
    };
    let own_user = |subject: Option<&str>| {
        user_of_subject(subject?).filter(|user| *user == request.user()).map(str::to_owned)
    };
    let signer = match code {
        RequestCode::AuthUpdateUser => {
            users.entry_before_same_change(&UserChange::Update { user: parse_user(request).ok()? })
        }
        RequestCode::AuthDeleteUser => {
            users.entry_before_same_change(&UserChange::Delete { username: parse_username(request).ok()? })
        }
        RequestCode::AuthCreateAcl | RequestCode::AuthUpdateAcl => {
            let (header, acl) =
                (request.header::<AclRequestHeader>().ok()?, AclInfo::decode(request.body()).ok()?);
            let user = own_user(acl.subject.as_deref().or(header.subject.as_deref()))?;
            policy_signer(PolicyChange::Update { user, acl })
        }
        RequestCode::AuthDeleteAcl => {
            let header: AclRequestHeader = request.header().ok()?;
            policy_signer(acl_deletion(own_user(header.subject.as_deref())?, &header))
        }
        _ => None,
    };
    signer.filter(|signer| signer.name() == request.user())
}
