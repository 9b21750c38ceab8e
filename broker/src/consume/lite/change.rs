//! The changes to the lite group table, as stored in the log.

use serde::{Deserialize, Serialize};

use super::session::{ExpectedState, LiteProgress, LoggedAck, ReceiveAttempt};
use crate::state::{Change, TableId, decode};

/// The table's number in the log.
pub(super) const TABLE: TableId = TableId::Lite;

/// A group and the parent topic that it is bound to. Rebinding it to another parent makes it a different group here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BoundGroup<'a> {
    pub(super) parent: &'a str,
    pub(super) group: &'a str,
}

impl BoundGroup<'_> {
    /// Encodes an operation on this group as a change.
    pub(super) fn change(self, operation: &LiteOperation) -> Change {
        Change::new(TABLE, &(operation, self.parent, self.group))
    }
}

/// What a new subscriber of a lite topic means for the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum JoinPolicy {
    /// They keep their subscriptions.
    Shares,
    /// They lose their subscriptions. With `true`, the group also restarts at the first message.
    Evicts(bool),
    /// The new client does not subscribe if there is another subscriber.
    Yields,
}

/// The messages of one lite topic in a delivery: offset, position, and the number of earlier deliveries.
pub(super) type SessionDelivery = (String, ExpectedState, Vec<(u64, u64, u32)>);

/// Sessions, each with its new progress.
pub(super) type SessionMoves = Vec<(String, Option<ExpectedState>, LiteProgress)>;

/// What a change does. Names are those of lite topics, without prefix and parent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LiteOperation {
    /// Adds lite topics to a client's subscriptions.
    Subscribe { client: String, names: Vec<String>, joining: JoinPolicy },
    /// Removes lite topics from a client's subscriptions. With `resets`, the group restarts at their first messages.
    Unsubscribe { client: String, names: Vec<String>, resets: bool },
    /// Delivers to a client from each session that is still in the expected state. Outside a wildcard group, the client
    /// must still be subscribed.
    Deliver {
        to: ReceiveAttempt,
        at_ms: i64,
        visible_ms: i64,
        is_leased: bool,
        is_wildcard: bool,
        sessions: Vec<SessionDelivery>,
    },
    /// Applies an ack to the session's delivery with this pop time.
    #[serde(rename = "Answer")]
    Ack(String, i64, LoggedAck),
    /// Sets the progress of sessions and ends their deliveries. A session with an expected state moves only if it
    /// matches.
    Move(SessionMoves),
    /// Removes the group.
    Remove,
}

/// Whether an encoded change concerns subscriptions.
pub(super) fn is_subscription(change: &[u8]) -> bool {
    change.starts_with(br#"[{"Subscribe""#) || change.starts_with(br#"[{"Unsubscribe""#)
}

/// Whether an encoded change moves any session unconditionally.
pub(super) fn is_reset(change: &[u8]) -> bool {
    change.starts_with(br#"[{"Move""#)
        && matches!(
            decode::<(LiteOperation, String, String)>(TABLE, change),
            Ok((LiteOperation::Move(moves), ..)) if moves.iter().any(|(_, expected, _)| expected.is_none())
        )
}
