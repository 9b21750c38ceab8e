//! Helpers for [`LiteSession`], a consumer group's state in one lite topic.

pub(super) use progress::session::{
    ExpectedState, LiteDelivery, LiteProgress, LiteSession, LoggedAck, ReceiveAttempt, StoredLiteMessage,
};
use runtime::hash_u64;
use store::LightQueue;

use crate::state::Digest;

/// The progress at `offset`, clamped to the queue's end.
pub(super) fn progress_at(offset: u64, queue: &LightQueue) -> LiteProgress {
    LiteProgress { offset: offset.min(queue.end), position: queue.last_position + 1 }
}

/// The digest that replicas compare. An empty session contributes nothing.
pub(super) fn digest(session: &LiteSession, name: &str) -> Digest {
    if *session == LiteSession::default() {
        return Digest::default();
    }
    let text = |text: &str| Digest::from_bytes(text.as_bytes()).hash;
    let mut hash = text(name);
    let mut add = |number: u64| hash = hash_u64(hash.wrapping_add(number));
    [session.progress.offset, session.progress.position].into_iter().for_each(&mut add);
    session.subscribers().iter().for_each(|client| add(text(client)));
    if let Some(delivery) = &session.delivery {
        let ReceiveAttempt { client, id } = &*delivery.attempt;
        [text(client), text(id), delivery.popped_ms as u64].into_iter().for_each(&mut add);
        delivery.messages.iter().for_each(|message| add(StoredLiteMessage::from_message(message).digest()));
    }
    Digest { hash, size: 1 }
}
