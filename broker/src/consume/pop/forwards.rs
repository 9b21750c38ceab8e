//! Serializes the requests that forward a message to a dead letter queue.
//!
//! Invariant: the forwards of one message never overlap. So a retried request finds the message acked, or stores the
//! dead letter itself if the first request failed.

use std::collections::HashSet;

use tokio::sync::watch;

use super::delivery_owner::AckTarget;

/// The keys of the messages that are being dead-lettered.
#[derive(Debug, Default)]
pub(super) struct DeadLetterForwards(watch::Sender<HashSet<u64>>);

/// Keeps other forwards of a message waiting until it is dropped.
#[derive(Debug)]
pub(super) struct ForwardGuard<'a> {
    forwards: &'a DeadLetterForwards,
    key: u64,
}

impl DeadLetterForwards {
    /// Waits until no other forward of this message is in flight.
    pub(super) async fn lock(&self, target: AckTarget<'_>) -> ForwardGuard<'_> {
        let key = target.message_key();
        while !self.0.send_if_modified(|keys| keys.insert(key)) {
            let mut in_flight = self.0.subscribe();
            drop(in_flight.wait_for(|keys| !keys.contains(&key)).await);
        }
        ForwardGuard { forwards: self, key }
    }
}

impl Drop for ForwardGuard<'_> {
    fn drop(&mut self) {
        self.forwards.0.send_if_modified(|keys| keys.remove(&self.key));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use progress::DeliveryId;
    use protocol::Text;

    use super::*;

    #[tokio::test]
    async fn a_repeated_forward_runs_when_the_first_one_has_ended_and_holds_up_no_other_message() {
        let forwards = DeadLetterForwards::default();
        let name = Text::from("name");
        let target = |offset| {
            let id = DeliveryId { popped_ms: 1, is_ordered: false, queue: 0, offset };
            AckTarget { group: &name, topic: &name, lite_topic: "", id, ignore_if_expired: false }
        };
        let first = forwards.lock(target(0)).await;
        let mut repeated = pin!(forwards.lock(target(0)));
        assert!(repeated.as_mut().now_or_never().is_none());
        assert!(forwards.lock(target(1)).now_or_never().is_some());
        drop(first);
        assert!(repeated.now_or_never().is_some());
    }
}
