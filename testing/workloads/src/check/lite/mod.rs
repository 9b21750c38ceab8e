//! Checks lite topics and a plain light queue: each group gets every message, in order, with one delivery per lite
//! topic at a time.
//!
//! A client knows only the interval in which a request took effect. Invariant: a violation is reported only if it holds
//! for every choice of moments within those intervals.

mod deliveries;
pub mod layout;
mod messages;
mod subscriptions;

#[cfg(test)]
#[path = "lite_tests.rs"]
mod tests;

use std::collections::HashMap;

use self::deliveries::GroupHistory;
use self::layout::{GROUPS, PLAIN};
use self::messages::KnownMessages;
use super::incidents::SECOND;
use super::{Finding, Incidents};
use crate::history::{Call, LightCall, LightMessage, Operation, Response};

/// Checks a run. No fault excuses a Raft group for losing a delivery, an ack or a subscription.
pub fn check(operations: &[Operation], incidents: &Incidents) -> Finding {
    let mut finding = Finding::new("lite");
    let messages = KnownMessages::new(operations, incidents, &mut finding);
    messages.check_offsets(&mut finding);
    for group in 0..GROUPS.len() {
        GroupHistory::new(group, operations, &messages, incidents).check(&mut finding);
    }
    check_pulls(operations, &messages, &mut finding);
    finding
}

/// Checks that a reader of the plain light queue skips no message that is still in the log.
fn check_pulls(operations: &[Operation], messages: &KnownMessages<'_>, finding: &mut Finding) {
    let stored = messages.in_queue(PLAIN);
    let mut unread_from: HashMap<u32, u64> = HashMap::new();
    for pull in operations.iter().filter(|pull| matches!(pull.call, Call::Light(LightCall::Pull { .. }))) {
        let from = unread_from.entry(pull.process).or_default();
        for message in messages_of(pull) {
            finding.increment("pulled");
            let skipped = stored.range(*from..message.position.max(*from));
            for (position, _) in skipped.filter(|(at, _)| !messages.may_be_deleted(**at, return_time(pull))) {
                finding.add_anomaly("passed by a pull", || {
                    format!("the message at {position}, in {:?} at {} us", pull.call, pull.invoked)
                });
            }
            *from = (*from).max(message.position + 1);
        }
    }
}

/// The messages that a pop or a pull returned.
fn messages_of(operation: &Operation) -> &[LightMessage] {
    match &operation.response {
        Some(Response::Light(_)) if matches!(operation.call, Call::Light(LightCall::DeadLetters { .. })) => {
            &[]
        }
        Some(Response::Light(messages)) => messages,
        _ => &[],
    }
}

fn return_time(operation: &Operation) -> u64 {
    operation.returned.unwrap_or(u64::MAX)
}
