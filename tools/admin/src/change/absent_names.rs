//! Decides which absent broker names a change can do without (docs/adr/0115).
//!
//! A name in an outage is expected back, and would then be missing the change. So every change concerns it. A name that has been
//! absent for longer, or was replaced, matters only for what it had.

use diagnostics::LostBroker;
use protocol::topic::retry_topic;

use super::fields::UserFields;
use super::holdings::Holdings;
use super::plan::Warning;
use super::targets::Missed;
use super::{Change, Mode, Wanted};
use crate::absent::described;
use crate::error::AdminError;
use crate::session::Session;

/// Removes the absent names that none of the changes concerns from `missed`, and returns them.
pub(super) async fn take_unaffected(
    session: &Session,
    holdings: &[Holdings],
    changes: &[Change],
    missed: &mut Vec<Missed>,
) -> Result<Vec<String>, AdminError> {
    let is_down = |one: &Missed| matches!(one.error, AdminError::BrokerUnknown { .. });
    if !missed.iter().any(is_down) {
        return Ok(Vec::new());
    }
    let mut unaffected = Vec::new();
    for (name, lost) in session.lost_brokers().await? {
        let is_target = missed.iter().any(|one| one.broker == name && is_down(one));
        if is_target && !is_affected(session, holdings, changes, &name, &lost).await? {
            unaffected.push(name);
        }
    }
    missed.retain(|one| !unaffected.contains(&one.broker));
    Ok(unaffected)
}

/// The warning that a change succeeds without this broker name.
pub(super) fn left_out(name: &str) -> Warning {
    Warning::note(format!("the change leaves out {}. Repeat it if that name returns", described(name)))
}

async fn is_affected(
    session: &Session,
    holdings: &[Holdings],
    changes: &[Change],
    name: &str,
    lost: &LostBroker,
) -> Result<bool, AdminError> {
    if !lost.is_long_absent && !lost.is_replaced {
        return Ok(true);
    }
    for change in changes {
        let topic = match change {
            Change::Topic(wanted) if wanted.fields.brokers.contains_key(name) => return Ok(true),
            Change::Group(wanted) if wanted.fields.brokers.contains_key(name) => return Ok(true),
            // The new broker name needs what the former one had, so a setup script must succeed on it.
            Change::Topic(_) | Change::Group(_) | Change::User(_) if lost.is_replaced => continue,
            Change::User(wanted) if is_new_user(holdings, wanted) => continue,
            Change::Topic(wanted) => wanted.name.clone(),
            Change::DeleteTopic { name: topic } | Change::DeleteOffsets { topic, .. } => topic.clone(),
            // A name server knows a consumer group only by its retry topic. Groups that pop have none, so a deletion assumes that
            // a name which may return had the group.
            Change::Group(wanted) => retry_topic(&wanted.name),
            Change::DeleteGroup { name: group, .. } if lost.is_replaced => retry_topic(group),
            _ => return Ok(true),
        };
        if session.lost_with(&topic).await?.contains_key(name) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a change creates a user. A rule for an existing user is created too, and may be a `Deny` that every name needs.
fn is_new_user(holdings: &[Holdings], wanted: &Wanted<UserFields>) -> bool {
    let is_unknown = !holdings.iter().any(|own| own.users.contains_key(&wanted.name));
    wanted.mode != Mode::Update && wanted.fields.has_password() && is_unknown
}
