//! The replicated changes to lite consumer groups. A *session* is one consumer group's state in one lite topic.

use serde::{Deserialize, Serialize};

use super::session::{ExpectedState, LiteProgress, LoggedAck, ReceiveAttempt};
use crate::state::{Change, TableId, decode};

pub(super) const TABLE: TableId = TableId::Lite;

/// A consumer group and the parent of its lite topics. With another parent it counts as another group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BoundGroup<'a> {
    pub(super) parent: &'a str,
    pub(super) group: &'a str,
}

impl BoundGroup<'_> {
    pub(super) fn change(self, operation: &LiteOperation) -> Change {
        Change::new(TABLE, &(operation, self.parent, self.group))
    }
}

/// What happens to a lite topic's existing subscribers when a client subscribes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum JoinPolicy {
    /// They keep their subscriptions.
    Shares,
    /// They lose their subscriptions. With `true`, the group also restarts at the first message.
    Evicts(bool),
    /// The new client does not subscribe if there is another subscriber.
    Yields,
}

/// A lite topic, its expected state, and each delivered message's offset, log position and earlier deliveries.
pub(super) type SessionDelivery = (String, ExpectedState, Vec<(u64, u64, u32)>);

/// For each session: its lite topic, its expected state (`None` moves it unconditionally), and its new progress.
pub(super) type SessionMoves = Vec<(String, Option<ExpectedState>, LiteProgress)>;

/// A change to one group. Lite topics are named without prefix and parent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LiteOperation {
    /// Adds lite topics to a client's subscriptions.
    Subscribe {
        client: String,
        names: Vec<String>,
        joining: JoinPolicy,
    },
    /// Removes lite topics from a client's subscriptions. With `resets`, the group restarts at their first messages.
    Unsubscribe {
        client: String,
        names: Vec<String>,
        resets: bool,
    },
    /// Delivers to a client from each session that is still in the expected state. The client must still be subscribed, unless
    /// the group reads all lite topics (`is_wildcard`). `is_leased` marks a push consumer, whose heartbeats extend `visible_ms`.
    Deliver {
        to: ReceiveAttempt,
        at_ms: i64,
        visible_ms: i64,
        is_leased: bool,
        is_wildcard: bool,
        sessions: Vec<SessionDelivery>,
    },
    /// An ack, with its lite topic and the pop time of its delivery.
    #[serde(rename = "Answer")]
    Ack(String, i64, LoggedAck),
    /// Sets the progress of sessions, and ends their deliveries.
    Move(SessionMoves),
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
