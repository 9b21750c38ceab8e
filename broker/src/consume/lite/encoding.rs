//! The lite group table's format in snapshots and in its file: JSON lines, so that no step needs a second copy of a
//! large table.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use store::ShardedMap;

use super::change::TABLE;
use super::group_state::LiteGroupState;
use super::session::{LiteDelivery, LiteProgress, LiteSession, ReceiveAttempt, StoredLiteMessage};
use crate::state::{StateError, decode, encode};

/// A group's state in one lite topic: name, progress, the subscribers' indexes in `clients`, and the unacked delivery.
type StoredSession =
    (String, LiteProgress, Vec<usize>, Option<(ReceiveAttempt, i64, Vec<StoredLiteMessage>)>);

#[derive(Debug, Serialize, Deserialize)]
enum SnapshotLine {
    /// The first line, with the version of this format.
    Format(u32),
    Group {
        parent: String,
        group: String,
        clients: Vec<String>,
    },
    /// Sessions of the preceding `Group` line.
    Sessions(Vec<StoredSession>),
    End,
}

const FORMAT: u32 = 1;

/// A point-in-time copy of a group.
#[derive(Debug)]
pub(super) struct FrozenGroup {
    parent: String,
    group: String,
    clients: Vec<Arc<str>>,
    sessions: ShardedMap<LiteSession>,
}

impl FrozenGroup {
    pub(super) fn new(parent: &str, group: &str, state: &LiteGroupState) -> Self {
        let (parent, group) = (parent.to_owned(), group.to_owned());
        Self {
            parent,
            group,
            clients: state.clients.keys().cloned().collect(),
            sessions: state.sessions.clone(),
        }
    }
}

/// Equal groups have equal bytes.
pub(super) fn encode_groups(groups: Vec<FrozenGroup>) -> Vec<u8> {
    encode_page(groups, ShardedMap::<()>::SHARD_RANGE)
}

/// Encodes the sessions of some shards. The concatenated pages of all shards decode as one table.
pub(super) fn encode_page(groups: Vec<FrozenGroup>, numbers: Range<usize>) -> Vec<u8> {
    let mut out = Vec::new();
    let mut put = |line: SnapshotLine| {
        out.append(&mut encode(&line));
        out.push(b'\n');
    };
    put(SnapshotLine::Format(FORMAT));
    for FrozenGroup { parent, group, clients, sessions } in groups {
        put(SnapshotLine::Group {
            parent,
            group,
            clients: clients.iter().map(|client| client.to_string()).collect(),
        });
        let stored = |(name, session): (&Arc<str>, &LiteSession)| {
            let numbers =
                session.subscribers().iter().filter_map(|client| clients.binary_search(client).ok());
            let delivery = session.delivery.as_deref();
            let delivery = delivery.map(|last| {
                (
                    ReceiveAttempt::clone(&last.attempt),
                    last.popped_ms,
                    last.messages.iter().map(StoredLiteMessage::from_message).collect(),
                )
            });
            (name.to_string(), session.progress, numbers.collect(), delivery)
        };
        let shards = numbers.clone().map(|number| sessions.sorted_shard(number));
        for shard in shards.filter(|shard| !shard.is_empty()) {
            put(SnapshotLine::Sessions(shard.into_iter().map(stored).collect()));
        }
    }
    if numbers.end == ShardedMap::<()>::SHARD_RANGE.end {
        put(SnapshotLine::End);
    }
    out
}

/// Decodes the groups, keyed by parent topic and group name.
pub(super) fn decode_groups(bytes: &[u8]) -> Result<BTreeMap<(String, String), LiteGroupState>, StateError> {
    let malformed = |reason: &str| StateError::Malformed { table: TABLE.number(), reason: reason.to_owned() };
    let (mut groups, mut last, mut group_clients) = (BTreeMap::new(), None, Vec::<Arc<str>>::new());
    for line in bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        match decode(TABLE, line)? {
            SnapshotLine::Format(FORMAT) => {}
            SnapshotLine::Format(_) => return Err(malformed("written in the format of a later release")),
            SnapshotLine::Group { parent, group, clients } => {
                group_clients = clients.into_iter().map(Arc::from).collect();
                last = Some((parent, group));
            }
            SnapshotLine::Sessions(sessions) => {
                let names =
                    last.clone().ok_or_else(|| malformed("a Sessions line precedes the first Group line"))?;
                let state: &mut LiteGroupState = groups.entry(names).or_default();
                for (name, progress, indexes, mut delivery) in sessions {
                    let clients: Option<_> =
                        indexes.iter().map(|number| group_clients.get(*number).cloned()).collect();
                    state.set_subscribers(
                        &name,
                        clients.ok_or_else(|| malformed("a subscriber is missing from the client list"))?,
                    );
                    state.update(&name, &mut |session| {
                        session.progress = progress;
                        session.delivery = delivery.take().map(|(attempt, popped_ms, stored)| {
                            let messages =
                                stored.into_iter().map(|message| message.to_message(&attempt)).collect();
                            Box::new(LiteDelivery { attempt: Arc::new(attempt), popped_ms, messages })
                        });
                    });
                }
            }
            SnapshotLine::End => return Ok(groups),
        }
    }
    Err(malformed("truncated: the End line is missing"))
}
