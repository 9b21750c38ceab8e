//! Buffers popped messages until the application receives them.
//!
//! A *delivery* is the messages that one pop returns from one queue. A broker guarantees order only between deliveries.
//! Invariant: if a `receive` takes only part of an ordered delivery, the *remainder* waits until that part is acknowledged.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::received::{MessageBacklog, Received};
use crate::error::Error;

#[derive(Debug, Default)]
pub(super) struct PopBuffer {
    /// What the application gets next.
    ready: VecDeque<Result<Received, Error>>,
    postponed: Vec<PostponedMessages>,
}

/// The remainder of an ordered queue's delivery.
#[derive(Debug)]
struct PostponedMessages {
    /// Whether each earlier message of the delivery is acknowledged.
    predecessors_acked: Vec<Arc<AtomicBool>>,
    /// Empty while `change_invisible_time` on an earlier message has taken them out, and for good if that call fails.
    messages: Arc<MessageBacklog>,
}

impl PopBuffer {
    pub(super) fn push(&mut self, item: Result<Received, Error>) {
        self.ready.push_back(item);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    /// Drops the messages whose invisible time may have expired.
    pub(super) fn drop_expired(&mut self) {
        self.ready.retain(|item| !item.as_ref().is_ok_and(Received::may_be_visible));
    }

    /// Releases each remainder whose predecessors are acknowledged, and drops those that may have expired.
    pub(super) fn release_unblocked(&mut self) {
        self.postponed.retain(|remainder| {
            let messages = remainder.messages.lock();
            let is_being_changed = Arc::strong_count(&remainder.messages) > 1;
            (is_being_changed || !messages.is_empty()) && !messages.iter().any(Received::may_be_visible)
        });
        let is_unblocked = |remainder: &mut PostponedMessages| {
            remainder.predecessors_acked.iter().all(|is_acked| is_acked.load(Ordering::Acquire))
        };
        for remainder in self.postponed.extract_if(.., is_unblocked) {
            self.ready.extend(remainder.messages.lock().drain(..).map(Ok));
        }
    }

    /// Up to `count` messages. An error is returned alone, after the messages before it.
    pub(super) fn take(&mut self, count: usize, is_ordered: bool) -> Result<Vec<Received>, Error> {
        let messages = self.ready.iter().take(count).take_while(|item| item.is_ok()).count();
        let mut taken: Vec<Received> = self.ready.drain(..messages.max(1)).collect::<Result<_, _>>()?;
        if is_ordered {
            (0..taken.len()).for_each(|index| self.postpone(index, &mut taken));
        }
        Ok(taken)
    }

    /// Moves the buffered messages that share a queue with `taken[index]` from `ready` to `postponed`.
    fn postpone(&mut self, index: usize, taken: &mut [Received]) {
        let mut messages = Vec::new();
        for item in std::mem::take(&mut self.ready) {
            match item {
                Ok(later) if later.is_in_same_queue(&taken[index]) => messages.push(later),
                other => self.ready.push_back(other),
            }
        }
        let Some(first) = messages.first() else { return };
        let earlier: Vec<_> = taken.iter_mut().filter(|message| message.is_in_same_queue(first)).collect();
        let mut remainder = PostponedMessages {
            predecessors_acked: Vec::new(),
            messages: Arc::new(MessageBacklog::new(messages)),
        };
        for message in earlier {
            remainder.predecessors_acked.push(message.is_acknowledged.clone());
            message.successors = Arc::downgrade(&remainder.messages);
        }
        self.postponed.push(remainder);
    }
}
