//! What the log checker reads.

use serde::{Deserialize, Serialize};

use crate::history::{Call, OpOutcome, Operation, Placement, Response};

/// One send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendOp {
    /// Unique in the run.
    pub value: u64,
    /// The queue that was asked for.
    pub queue: u32,
    /// When it began.
    pub invoked: u64,
    /// When it was acknowledged or refused; `None` if the outcome is unknown.
    pub returned: Option<u64>,
    /// Where the message was stored, if acknowledged.
    pub placement: Option<Placement>,
    /// It was definitely refused.
    pub refused: bool,
}

/// One successful read of messages or of the end of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOp {
    /// The reader: a message that one reader got must not be missing for it later.
    pub session: u64,
    /// The queue.
    pub queue: u32,
    /// When it began.
    pub invoked: u64,
    /// When the response arrived.
    pub returned: u64,
    /// Offset and value of each message.
    pub items: Vec<(u64, u64)>,
    /// One past the last offset, as the server reported it.
    pub end: u64,
    /// Whether `end` must be current (a tail read) rather than possibly stale.
    pub is_tail_read: bool,
}

/// The contents of one queue at the end of the run, as read from one source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The source: `consumer`, or a replica's files.
    pub source: String,
    /// Dense number of the queue.
    pub queue: u32,
    /// The first retained offset.
    pub first: u64,
    /// The values from there on; `None` is an offset without a message.
    pub values: Vec<Option<u64>>,
}

/// A whole run, as the log checker sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogHistory {
    /// All sends.
    pub sends: Vec<SendOp>,
    /// All successful reads.
    pub reads: Vec<ReadOp>,
    /// All final drains.
    pub drains: Vec<Drain>,
}

/// The mode-dependent options of the log checker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogRules {
    /// Old messages may be gone.
    pub retention: bool,
    /// Tail reads are linearizable.
    pub linearizable_tails: bool,
    /// Whether a queue may skip offsets. If acks do not wait for the disk, a killed broker cannot always rule out a
    /// power cut, so it resumes above every offset that consumers may have seen.
    pub allows_gaps: bool,
    /// Whether gaps must be those of a Raft group: the same on all replicas, and of a minimum length.
    pub has_group_gaps: bool,
}

impl LogHistory {
    /// The sends and reads of a run.
    pub fn from_operations(operations: &[Operation], drains: Vec<Drain>) -> Self {
        let mut history = Self { drains, ..Self::default() };
        for operation in operations {
            match &operation.call {
                Call::Send { queue, value } => history.sends.push(to_send_op(operation, *queue, *value)),
                Call::Pull { queue, .. } => {
                    if let Some(Response::Batch { items, end, .. }) = &operation.response {
                        history.reads.extend(to_read_op(operation, *queue, items.clone(), *end, false));
                    }
                }
                Call::Tail { queue, .. } => {
                    if let Some(Response::End(end)) = operation.response {
                        history.reads.extend(to_read_op(operation, *queue, Vec::new(), end, true));
                    }
                }
                Call::SendDelayed { .. }
                | Call::SendHalf { .. }
                | Call::EndHalf { .. }
                | Call::SendOrdered { .. }
                | Call::Write { .. }
                | Call::Read { .. }
                | Call::ReplicaState { .. }
                | Call::LogEnd { .. }
                | Call::Lock { .. }
                | Call::Consume { .. }
                | Call::Acknowledge { .. }
                | Call::Hide { .. }
                | Call::Disconnect { .. }
                | Call::Light(_) => {}
            }
        }
        history
    }
}

fn to_send_op(operation: &Operation, queue: u32, value: u64) -> SendOp {
    let placement = match operation.response {
        Some(Response::Placed(placement)) if operation.outcome == OpOutcome::Ok => Some(placement),
        _ => None,
    };
    let known = operation.outcome != OpOutcome::Unknown;
    SendOp {
        value,
        queue,
        invoked: operation.invoked,
        returned: operation.returned.filter(|_| known),
        placement,
        refused: operation.outcome == OpOutcome::Fail,
    }
}

fn to_read_op(
    operation: &Operation,
    queue: u32,
    items: Vec<(u64, u64)>,
    end: u64,
    is_tail_read: bool,
) -> Option<ReadOp> {
    Some(ReadOp {
        session: u64::from(operation.process),
        queue,
        invoked: operation.invoked,
        returned: operation.returned?,
        items,
        end,
        is_tail_read,
    })
}
