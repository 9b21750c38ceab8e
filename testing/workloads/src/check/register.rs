//! Checks registers for linearizability with a Wing-and-Gong search.
//!
//! Written values are unique, so reads resolve each write of unknown outcome before the search. If a read returned its
//! value, the write took effect before that read returned. Otherwise the write can be dropped without changing the
//! result. A search that still times out gives the verdict unknown.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation as Interval, check_operations_timeout};

use super::{Excuse, Finding, Incidents};
use crate::history::{Call, Event, OpOutcome, Operation, RegisterKey, Response};

/// Bounds of the search.
#[derive(Clone, Copy, Debug)]
pub struct SearchLimits {
    /// Operations on one register; the search's memory grows with their square.
    pub operations_max: usize,
    /// Time for one register.
    pub timeout: Duration,
}

impl Default for SearchLimits {
    fn default() -> Self {
        Self { operations_max: 3_000, timeout: Duration::from_secs(30) }
    }
}

#[derive(Clone, Debug)]
struct Register;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RegisterOp {
    Write(u64),
    Read(Option<u64>),
    /// A classic master serves again.
    Restart,
    /// A read of a value to which a restart may have reverted the register.
    ReadOld(Option<u64>),
}

impl Model for Register {
    /// The value, and whether a restart was the last operation.
    type State = (Option<u64>, bool);
    type Op = RegisterOp;
    type Metadata = ();

    fn init() -> Self::State {
        (None, false)
    }

    fn step(&(current, is_restarted): &Self::State, op: &Self::Op) -> (bool, Self::State) {
        match *op {
            RegisterOp::Write(value) => (true, (Some(value), false)),
            RegisterOp::Read(value) => (value == current, (value, false)),
            RegisterOp::Restart => (true, (current, true)),
            RegisterOp::ReadOld(value) => (value == current || is_restarted, (value, false)),
        }
    }
}

/// One operation whose outcome is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ResolvedOp {
    process: u32,
    invoked: u64,
    returned: u64,
    op: RegisterOp,
}

/// Checks every register of a run.
pub fn check(operations: &[Operation], incidents: &Incidents, limits: SearchLimits) -> Finding {
    let mut finding = Finding::new("register");
    let mut keys: BTreeMap<&RegisterKey, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        if let Call::Write { key, .. } | Call::Read { key } = &operation.call {
            keys.entry(key).or_default().push(operation);
        }
    }
    finding.set_metric("registers", keys.len() as u64);
    if keys.is_empty() {
        finding.add_inconclusive("no register", || "nothing was written or read".to_owned());
    }
    let mut total = 0;
    for (key, operations) in keys {
        let may_go_back = incidents.restarts().next().is_some() && !key.is_topic();
        let resolved = resolve(key, &operations, may_go_back, &mut finding);
        total += resolved.len() as u64;
        if resolved.len() > limits.operations_max {
            finding.add_inconclusive("too long to search", || {
                format!("{} operations on {}", resolved.len(), key.0)
            });
            continue;
        }
        let search = |resolved: &[ResolvedOp]| check_operations_timeout(&intervals(resolved), limits.timeout);
        let (mut result, mut excuse) = (search(&resolved), None);
        for wider in [Excuse::OffsetPastEnd, Excuse::OffsetUnsaved] {
            if may_go_back && matches!(result, CheckResult::Illegal) {
                (result, excuse) = (search(&with_restarts(&resolved, incidents, wider)), Some(wider));
            }
        }
        match result {
            CheckResult::Ok => excuse.into_iter().for_each(|excuse| finding.record_excuse(excuse)),
            CheckResult::Illegal => finding.add_anomaly("not linearizable", || format!("register {}", key.0)),
            CheckResult::Unknown => {
                finding.add_inconclusive("search ran out of time", || format!("register {}", key.0))
            }
        }
    }
    finding.set_metric("operations", total);
    finding
}

/// Adds a classic master's restarts to the operations on a consumer offset. Each may reset it to 0, the end of an empty
/// queue. With `OffsetUnsaved`, a crash may also restore a value that only unpersisted writes had replaced.
fn with_restarts(resolved: &[ResolvedOp], incidents: &Incidents, excuse: Excuse) -> Vec<ResolvedOp> {
    let writes = || resolved.iter().filter(|entry| matches!(entry.op, RegisterOp::Write(_)));
    let may_be_saved = |value: Option<u64>, read: &ResolvedOp| {
        let written = writes().find(|write| Some(write.op) == value.map(RegisterOp::Write));
        let is_later = |write: &&ResolvedOp| written.is_none_or(|written| written.returned < write.invoked);
        let mut since = writes().filter(is_later).filter(|write| write.returned < read.invoked);
        written.is_none_or(|written| written.invoked <= read.returned)
            && since.all(|write| incidents.classic_may_lose(write.returned, read.returned))
    };
    let widen = |entry: &ResolvedOp| match entry.op {
        RegisterOp::Read(value)
            if value == Some(0) || excuse == Excuse::OffsetUnsaved && may_be_saved(value, entry) =>
        {
            // Drop reads during an outage: either the old or the new process may have served them.
            let is_during = incidents
                .restarts()
                .any(|outage| outage.from <= entry.returned && entry.invoked <= outage.to);
            (!is_during).then_some(ResolvedOp { op: RegisterOp::ReadOld(value), ..*entry })
        }
        _ => Some(*entry),
    };
    let restart =
        |at| ResolvedOp { process: Event::NEMESIS, invoked: at, returned: at, op: RegisterOp::Restart };
    resolved.iter().filter_map(widen).chain(incidents.restarts().map(|outage| restart(outage.to))).collect()
}

/// Resolves every unknown outcome, and reports reads of values that were never written.
fn resolve(
    key: &RegisterKey,
    operations: &[&Operation],
    may_go_back: bool,
    finding: &mut Finding,
) -> Vec<ResolvedOp> {
    let mut first_read: HashMap<u64, u64> = HashMap::new();
    let mut resolved = Vec::new();
    for operation in operations {
        let (Some(Response::Value(value)), Some(returned)) = (&operation.response, operation.returned) else {
            continue;
        };
        if let Some(value) = value {
            let first = first_read.entry(*value).or_insert(returned);
            *first = returned.min(*first);
        }
        let op = RegisterOp::Read(*value);
        resolved.push(ResolvedOp { process: operation.process, invoked: operation.invoked, returned, op });
    }
    let mut writes: HashMap<u64, OpOutcome> = HashMap::new();
    for operation in operations {
        let Call::Write { value, .. } = operation.call else { continue };
        if writes.insert(value, operation.outcome).is_some() {
            finding.add_inconclusive("value written twice", || format!("{value} to {}", key.0));
        }
        let returned = match (operation.outcome, operation.returned, first_read.get(&value)) {
            (OpOutcome::Ok, Some(returned), _) => returned,
            (OpOutcome::Unknown, _, Some(first)) => *first,
            (OpOutcome::Ok, None, _) | (OpOutcome::Unknown, _, None) | (OpOutcome::Fail, _, _) => continue,
        };
        if returned < operation.invoked {
            finding.add_anomaly("read before it was written", || format!("{value} of {}", key.0));
            continue;
        }
        let op = RegisterOp::Write(value);
        resolved.push(ResolvedOp { process: operation.process, invoked: operation.invoked, returned, op });
    }
    for value in first_read.keys() {
        match writes.get(value) {
            // The search decides whether a restart explains it.
            None if may_go_back && *value == 0 => {}
            None => finding.add_anomaly("phantom", || format!("{value} of {} was never written", key.0)),
            Some(OpOutcome::Fail) => {
                finding.add_anomaly("refused but kept", || format!("{value} of {} was refused", key.0));
            }
            Some(OpOutcome::Ok | OpOutcome::Unknown) => {}
        }
    }
    resolved
}

/// A return and an invocation in the same microsecond count as concurrent, to avoid false alarms.
fn intervals(resolved: &[ResolvedOp]) -> Vec<Interval<Register>> {
    let time = |micros: u64, half: i64| i64::try_from(micros).unwrap_or(i64::MAX / 4) * 2 + half;
    let interval = |entry: &ResolvedOp| Interval {
        client_id: Some(entry.process),
        call_time: time(entry.invoked, 0),
        return_time: time(entry.returned, 1),
        op: entry.op,
        metadata: None,
    };
    resolved.iter().map(interval).collect()
}

#[cfg(test)]
#[path = "register_tests.rs"]
mod tests;
