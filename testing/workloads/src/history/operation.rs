//! Invocations joined with their completions, as checkers need them.

use std::collections::HashMap;

use super::event::{Call, Event, EventKind, FaultRecord, Response};
use crate::error::{Error, Result};

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpOutcome {
    /// It was acknowledged.
    Ok,
    /// It certainly never took effect.
    Fail,
    /// It may have taken effect, or may yet.
    Unknown,
}

/// One operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Number in the run.
    pub op: u64,
    /// The worker that ran it.
    pub process: u32,
    /// The time just before it was sent.
    pub invoked: u64,
    /// When the client knew of its end; for an unknown outcome, when the client gave up.
    pub returned: Option<u64>,
    /// How it ended.
    pub outcome: OpOutcome,
    /// The request.
    pub call: Call,
    /// The response.
    pub response: Option<Response>,
    /// Why it failed.
    pub error: Option<String>,
}

/// Every phase of every fault, with its time.
pub type Faults = Vec<(u64, FaultRecord)>;

/// Joins the events of a history, in the order of invocation. An operation that never completed has an unknown outcome.
pub fn pair_events(events: impl IntoIterator<Item = Event>) -> Result<(Vec<Operation>, Faults)> {
    let mut operations: Vec<Operation> = Vec::new();
    let mut open: HashMap<u64, usize> = HashMap::new();
    let mut faults = Vec::new();
    for event in events {
        match event.kind {
            EventKind::Fault => faults.extend(event.fault.map(|record| (event.at, record))),
            EventKind::Invoke => {
                let call = event.call.ok_or(Error::InconsistentHistory {
                    op: event.op,
                    problem: "was invoked without a call",
                })?;
                if open.insert(event.op, operations.len()).is_some() {
                    return Err(Error::InconsistentHistory { op: event.op, problem: "was invoked twice" });
                }
                operations.push(Operation {
                    op: event.op,
                    process: event.process,
                    invoked: event.at,
                    returned: None,
                    outcome: OpOutcome::Unknown,
                    call,
                    response: None,
                    error: None,
                });
            }
            EventKind::Ok | EventKind::Fail | EventKind::Info => {
                let at = open.remove(&event.op).ok_or(Error::InconsistentHistory {
                    op: event.op,
                    problem: "completed without being open",
                })?;
                let operation = &mut operations[at];
                operation.returned = Some(event.at);
                operation.response = event.response;
                operation.error = event.error;
                operation.outcome = match event.kind {
                    EventKind::Ok => OpOutcome::Ok,
                    EventKind::Fail => OpOutcome::Fail,
                    EventKind::Info | EventKind::Invoke | EventKind::Fault => OpOutcome::Unknown,
                };
            }
        }
    }
    Ok((operations, faults))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at: u64, op: u64, kind: EventKind) -> Event {
        let call = (kind == EventKind::Invoke).then_some(Call::Send { queue: 0, value: op });
        Event { at, process: 0, op, kind, call, response: None, error: None, fault: None }
    }

    #[test]
    fn an_operation_that_never_completes_is_unknown() {
        let (operations, _) = pair_events([
            event(1, 1, EventKind::Invoke),
            event(2, 2, EventKind::Invoke),
            event(3, 1, EventKind::Ok),
        ])
        .unwrap();
        assert_eq!(operations[0].outcome, OpOutcome::Ok);
        assert_eq!(operations[0].returned, Some(3));
        assert_eq!(operations[1].outcome, OpOutcome::Unknown);
        assert_eq!(operations[1].returned, None);
    }

    #[test]
    fn a_history_that_contradicts_itself_is_refused() {
        assert!(pair_events([event(1, 1, EventKind::Ok)]).is_err());
        assert!(pair_events([event(1, 1, EventKind::Invoke), event(2, 1, EventKind::Invoke)]).is_err());
        assert!(
            pair_events([
                event(1, 1, EventKind::Invoke),
                event(2, 1, EventKind::Ok),
                event(3, 1, EventKind::Fail)
            ])
            .is_err()
        );
    }
}
