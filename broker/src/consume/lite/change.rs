//! The changes of the table of lite groups, as the log has them.

use serde::{Deserialize, Serialize};

use super::session::{ExpectedState, LiteProgress, LoggedAck, ReceiveAttempt};
use crate::state::{Change, TableId, decode};

/// The table's number in the log.
pub(super) const TABLE: TableId = TableId::Lite;

/// A group, with the parent that it is bound to. One that is bound to another parent is another one here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BoundGroup<'a> {
    pub(super) parent: &'a str,
    pub(super) group: &'a str,
}

impl BoundGroup<'_> {
    /// The change that does this to the group.
    pub(super) fn change(self, operation: &LiteOperation) -> Change {
        Change::new(TABLE, &(operation, self.parent, self.group))
    }
}

/// What a new subscriber of a lite topic means for the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum JoinPolicy {
    /// Nothing.
    Shares,
    /// They lose their subscriptions. With `true`, the group then begins at the first message again.
    Evicts(bool),
    /// It does not subscribe if there is one.
    Yields,
}

/// The messages of one lite topic in a delivery: offset, position, and the number of earlier deliveries.
pub(super) type SessionDelivery = (String, ExpectedState, Vec<(u64, u64, u32)>);

/// Sessions, each with its new progress.
pub(super) type SessionMoves = Vec<(String, Option<ExpectedState>, LiteProgress)>;

/// What a change does. Names are those of lite topics, without prefix and parent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LiteOperation {
    /// Adds names to a client's set.
    Subscribe { client: String, names: Vec<String>, joining: JoinPolicy },
    /// Takes names from it. With `resets`, the group then begins at their first messages again.
    Unsubscribe { client: String, names: Vec<String>, resets: bool },
    /// Gives a client messages of each session that is still as expected. Outside a wildcard group it must still subscribe to it.
    Deliver {
        to: ReceiveAttempt,
        at_ms: i64,
        visible_ms: i64,
        is_leased: bool,
        is_wildcard: bool,
        sessions: Vec<SessionDelivery>,
    },
    /// A verdict on the delivery of this time.
    #[serde(rename = "Answer")]
    Ack(String, i64, LoggedAck),
    /// Sets the progress of sessions and ends their deliveries; of those with an expectation only if it holds.
    Move(SessionMoves),
    /// Removes the group.
    Remove,
}

/// Whether an encoded change concerns subscriptions.
pub(super) fn is_subscription(change: &[u8]) -> bool {
    change.starts_with(br#"[{"Subscribe""#) || change.starts_with(br#"[{"Unsubscribe""#)
}

/// Whether an encoded change moves sessions wherever they stand.
pub(super) fn is_reset(change: &[u8]) -> bool {
    change.starts_with(br#"[{"Move""#)
        && matches!(
            decode::<(LiteOperation, String, String)>(TABLE, change),
            Ok((LiteOperation::Move(moves), ..)) if moves.iter().any(|(_, expected, _)| expected.is_none())
        )
}
