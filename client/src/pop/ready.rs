//! The messages that a consumer has popped and the application has not got yet.
//!
//! Always true: if a `receive` takes only a part of an ordered queue's delivery, the rest waits until that part is acknowledged.
//! A broker keeps the order only between deliveries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::received::{Postponed, Received};
use crate::error::Error;

#[derive(Debug, Default)]
pub(super) struct Ready {
    /// What the application gets next.
    next: VecDeque<Result<Received, Error>>,
    postponed: Vec<Rest>,
}

/// The rest of an ordered queue's delivery.
#[derive(Debug)]
struct Rest {
    /// Whether each message before it is acknowledged.
    before: Vec<Arc<AtomicBool>>,
    /// Empty while a message before it changes their invisible time, and after that has failed.
    messages: Arc<Postponed>,
}

impl Ready {
    pub(super) fn push(&mut self, item: Result<Received, Error>) {
        self.next.push_back(item);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.next.is_empty()
    }

    /// Drops the messages that the broker may deliver again.
    pub(super) fn drop_expired(&mut self) {
        self.next.retain(|item| !item.as_ref().is_ok_and(Received::may_be_visible));
    }

    /// Releases each rest whose earlier messages are acknowledged, and drops those that the broker may deliver again.
    pub(super) fn release(&mut self) {
        self.postponed.retain(|rest| {
            let messages = rest.messages.lock();
            let is_in_change = Arc::strong_count(&rest.messages) > 1;
            (is_in_change || !messages.is_empty()) && !messages.iter().any(Received::may_be_visible)
        });
        let is_free = |rest: &mut Rest| rest.before.iter().all(|is_done| is_done.load(Ordering::Acquire));
        for rest in self.postponed.extract_if(.., is_free) {
            self.next.extend(rest.messages.lock().drain(..).map(Ok));
        }
    }

    /// Up to `count` messages. An error is returned alone, after the messages before it.
    pub(super) fn take(&mut self, count: usize, is_ordered: bool) -> Result<Vec<Received>, Error> {
        let messages = self.next.iter().take(count).take_while(|item| item.is_ok()).count();
        let mut taken: Vec<Received> = self.next.drain(..messages.max(1)).collect::<Result<_, _>>()?;
        if is_ordered {
            (0..taken.len()).for_each(|index| self.postpone(index, &mut taken));
        }
        Ok(taken)
    }

    /// Postpones the other messages of the queue of `taken[index]`.
    fn postpone(&mut self, index: usize, taken: &mut [Received]) {
        let mut messages = Vec::new();
        for item in std::mem::take(&mut self.next) {
            match item {
                Ok(later) if later.is_in_queue_of(&taken[index]) => messages.push(later),
                other => self.next.push_back(other),
            }
        }
        let Some(first) = messages.first() else { return };
        let earlier: Vec<_> = taken.iter_mut().filter(|message| message.is_in_queue_of(first)).collect();
        let mut rest = Rest { before: Vec::new(), messages: Arc::new(Postponed::new(messages)) };
        for message in earlier {
            rest.before.push(message.is_acknowledged.clone());
            message.behind = Arc::downgrade(&rest.messages);
        }
        self.postponed.push(rest);
    }
}
