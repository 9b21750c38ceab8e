//! Requests that change their own signer. RocketMQ's tools send a request to each replica of a group, and the first copy may have
//! taken away the password or the permission that the others need.
//!
//! Always true: a recognised copy is acknowledged and not run. A former password opens nothing else.

use std::sync::Arc;

use auth::User;
use protocol::RequestCode;
use protocol::body::{AclInfo, Body};
use protocol::header::AclRequestHeader;

use super::policies::{PolicyChange, PolicyTable, user_of};
use super::requests::{acl_deletion, named_user, user_in};
use super::users::{UserChange, UserTable};
use crate::request::Request;

/// Returns the user against which to check the signature, if the request repeats the last change of its signer's own account or
/// policy. After a change of the account, that is the user as it was before.
pub(super) fn signer_of_repeat(
    users: &UserTable,
    policies: &PolicyTable,
    code: RequestCode,
    request: &Request,
) -> Option<Arc<User>> {
    let of_policy = |change: PolicyChange| policies.before(&change).and_then(|_| users.get(request.user()));
    let own =
        |subject: Option<&str>| user_of(subject?).filter(|user| *user == request.user()).map(str::to_owned);
    let signer = match code {
        RequestCode::AuthUpdateUser => users.before(&UserChange::Update { user: user_in(request).ok()? }),
        RequestCode::AuthDeleteUser => {
            users.before(&UserChange::Delete { username: named_user(request).ok()? })
        }
        RequestCode::AuthCreateAcl | RequestCode::AuthUpdateAcl => {
            let (header, acl) =
                (request.header::<AclRequestHeader>().ok()?, AclInfo::decode(request.body()).ok()?);
            let user = own(acl.subject.as_deref().or(header.subject.as_deref()))?;
            of_policy(PolicyChange::Update { user, acl })
        }
        RequestCode::AuthDeleteAcl => {
            let header: AclRequestHeader = request.header().ok()?;
            of_policy(acl_deletion(own(header.subject.as_deref())?, &header))
        }
        _ => None,
    };
    signer.filter(|signer| signer.name() == request.user())
}
