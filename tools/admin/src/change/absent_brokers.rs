//! Decides which absent (down or masterless) broker names a change may skip (docs/adr/0115-the-broker-judges-harm.md).
//!
//! A name in an outage is expected to return and would then miss the change, so every change affects it. A name that is
//! gone for over a day, or that a new name has replaced, is affected only by changes to resources that it had.

use diagnostics::LostBroker;
use protocol::topic::retry_topic;

use super::cluster_state::BrokerResourceState;
use super::fields::UserFields;
use super::plan::PlanWarning;
use super::targets::MissedBroker;
use super::{ResourceChange, ResourceSpec, WriteMode};
use crate::absent_brokers::describe_absent;
use crate::error::AdminError;
use crate::session::Session;

/// Removes the absent names that no change affects from `missed`, the names that could not be read, and returns them.
pub(super) async fn take_unaffected_brokers(
    session: &Session,
    states: &[BrokerResourceState],
    changes: &[ResourceChange],
    missed: &mut Vec<MissedBroker>,
) -> Result<Vec<String>, AdminError> {
    let is_down =
        |missed_broker: &MissedBroker| matches!(missed_broker.error, AdminError::BrokerUnknown { .. });
    if !missed.iter().any(is_down) {
        return Ok(Vec::new());
    }
    let mut unaffected = Vec::new();
    for (name, lost) in session.lost_brokers().await? {
        let is_target =
            missed.iter().any(|missed_broker| missed_broker.broker == name && is_down(missed_broker));
        if is_target && !is_affected(session, states, changes, &name, &lost).await? {
            unaffected.push(name);
        }
    }
    missed.retain(|missed_broker| !unaffected.contains(&missed_broker.broker));
    Ok(unaffected)
}

/// The warning that a change succeeds without this broker name.
pub(super) fn exclusion_warning(name: &str) -> PlanWarning {
    PlanWarning::advisory(format!(
        "the change leaves out {}. Repeat it if that name returns",
        describe_absent(name)
    ))
}

async fn is_affected(
    session: &Session,
    states: &[BrokerResourceState],
    changes: &[ResourceChange],
    name: &str,
    lost: &LostBroker,
) -> Result<bool, AdminError> {
    if !lost.is_long_absent && !lost.is_replaced {
        return Ok(true);
    }
    for change in changes {
        let topic = match change {
            ResourceChange::Topic(spec) if spec.fields.brokers.contains_key(name) => return Ok(true),
            ResourceChange::Group(spec) if spec.fields.brokers.contains_key(name) => return Ok(true),
            // The new broker name needs the same resources, so a setup script must not fail because of the old name.
            ResourceChange::Topic(_) | ResourceChange::Group(_) | ResourceChange::User(_)
                if lost.is_replaced =>
            {
                continue;
            }
            ResourceChange::User(spec) if is_new_user(states, spec) => continue,
            ResourceChange::Topic(spec) => spec.name.clone(),
            ResourceChange::DeleteTopic { name: topic } | ResourceChange::DeleteOffsets { topic, .. } => {
                topic.clone()
            }
            // A name server knows a consumer group only by its retry topic. POP groups have none, so a deletion assumes
            // that a name which may return had the group.
            ResourceChange::Group(spec) => retry_topic(&spec.name),
            ResourceChange::DeleteGroup { name: group, .. } if lost.is_replaced => retry_topic(group),
            _ => return Ok(true),
        };
        if session.lost_brokers_with_topic(&topic).await?.contains_key(name) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a change creates a user. `WriteMode::Create` alone does not tell: it also adds rules to existing users, and
/// every broker name needs a new `Deny`.
fn is_new_user(states: &[BrokerResourceState], spec: &ResourceSpec<UserFields>) -> bool {
    let is_unknown = !states.iter().any(|state| state.users.contains_key(&spec.name));
    spec.mode != WriteMode::Update && spec.fields.has_password() && is_unknown
}
