//! The messages of one response to ReceiveMessage, while they are written.
//!
//! Always true:
//! - A message that was not completely written is visible again at once, and its delivery does not count as an attempt.
//! - A push consumer's messages are renewed only if the whole response was written: clients discard a response that fails.
//! - A message that exceeds gRPC's default limit is the only one in its response, so that a client with this limit loses no other.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use grpc::Pieces;
use grpc::messages::receive_message_response::Content;
use grpc::messages::{Duration, Message, Timestamp};
use progress::Receipt;
use protocol::LanguageCode;
use runtime::of_process;

use super::acknowledge::{Unseen, answer_soon};
use super::delivered::message_of;
use super::popped::PoppedMessage;
use super::renewals::{Renewals, Response};
use crate::pop::LeaseAction;
use crate::request::signed;

/// With a longer body, a message may exceed the 4 MiB that gRPC's libraries accept by default.
const BODY_BYTES_SAFE: usize = (4 << 20) - (64 << 10);
/// The clients that keep this default. Node.js names itself HTTP.
const LIMITED_CLIENTS: [LanguageCode; 3] = [LanguageCode::Http, LanguageCode::Dotnet, LanguageCode::Rust];
/// When such a message comes again after its client has cancelled the call. That counts as an attempt, or it would come for ever.
const REFUSED_INVISIBLE_MS: i64 = 10_000;

/// The messages that one pop has returned for a client. The connection asks for the next piece only when it has written the last one.
pub(super) struct Delivery {
    response: Arc<Response>,
    invisible_ms: i64,
    /// `None` unless the client is a push consumer that may still wait for the response.
    renewals: Option<Arc<Renewals>>,
    step: Step,
    /// The handles of the messages that are written.
    written: Vec<String>,
    /// The messages that are not completely written.
    unwritten: VecDeque<PoppedMessage>,
    is_oversized: bool,
}

/// The piece that the connection is writing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Status,
    Message,
    Timestamp,
}

impl Delivery {
    pub(super) fn new(
        response: Response,
        messages: Vec<PoppedMessage>,
        invisible_ms: i64,
        renewals: Option<Arc<Renewals>>,
    ) -> Self {
        let (response, unwritten) = (Arc::new(response), messages.into());
        Self {
            response,
            invisible_ms,
            renewals,
            step: Step::Status,
            written: Vec::new(),
            unwritten,
            is_oversized: false,
        }
    }

    /// The pieces after the status: the messages, and the time of their delivery.
    pub(super) fn pieces(self, now_ms: i64) -> Pieces<Content> {
        let next = move |mut delivery: Self| async move {
            if delivery.step == Step::Timestamp {
                delivery.complete();
                return None;
            }
            let (step, piece) = match delivery.next_message().await {
                Some(message) => (Step::Message, Content::Message(Box::new(message))),
                None => (Step::Timestamp, Content::DeliveryTimestamp(Timestamp::from_ms(now_ms))),
            };
            delivery.step = step;
            Some((piece, delivery))
        };
        stream::unfold(self, next).boxed()
    }

    async fn next_message(&mut self) -> Option<Message> {
        if self.step == Step::Message {
            self.written.extend(self.unwritten.pop_front().map(|popped| popped.handle));
        }
        let popped = self.unwritten.front()?;
        let client = &self.response.client;
        let mut message =
            message_of(&client.shared.parts.runtime, popped.record.clone(), client.language).await?;
        if let Some(system) = &mut message.system_properties {
            system.receipt_handle = Some(popped.handle.clone());
            system.invisible_duration = Some(Duration::from_ms(self.invisible_ms));
            system.queue_offset = Some(signed(popped.offset));
            system.delivery_attempt = popped.attempt.or(system.delivery_attempt);
        }
        if message.body.len() > BODY_BYTES_SAFE {
            self.is_oversized = self.written.is_empty();
            self.end_before(usize::from(self.is_oversized));
            return self.is_oversized.then_some(message);
        }
        Some(message)
    }

    /// Returns the unwritten messages, from this index on, to their broker. Where the client gets other messages of a lite topic, each
    /// goes back by itself: a return takes back the lite topic's whole delivery.
    fn end_before(&mut self, first: usize) {
        let rest: Vec<String> = self.unwritten.drain(first..).map(|popped| popped.handle).collect();
        let kept = || self.written.iter().chain(self.unwritten.iter().map(|popped| &popped.handle));
        let is_split = |handle: &String| {
            lite_topic_of(handle).is_some_and(|name| kept().any(|kept| lite_topic_of(kept) == Some(name)))
        };
        let (split, whole): (Vec<_>, Vec<_>) = rest.into_iter().partition(is_split);
        split.iter().for_each(|handle| self.answer(handle, Unseen::LeaveOut));
        self.give_back(whole);
    }

    /// Makes messages visible again, without counting an attempt. If that fails, they keep their invisible time.
    fn give_back(&self, handles: Vec<String>) {
        if !handles.is_empty() {
            let response = Arc::clone(&self.response);
            tokio::spawn(of_process(async move { response.report(LeaseAction::Return, &handles).await }));
        }
    }

    fn answer(&self, handle: &str, answer: Unseen) {
        let Response { client, group, topic, .. } = &*self.response;
        answer_soon(client, (group, topic), handle, answer);
    }

    /// The whole response is written.
    fn complete(&mut self) {
        // A proxy may have buffered a message that its client then refuses.
        let is_refused = self.is_oversized && LIMITED_CLIENTS.contains(&self.response.client.language);
        if let Some(renewals) = self.renewals.as_ref().filter(|_| !is_refused) {
            renewals.add((Arc::clone(&self.response), std::mem::take(&mut self.written)));
        }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if self.is_oversized
            && let Some(popped) = self.unwritten.pop_front()
        {
            self.answer(&popped.handle, Unseen::Hide { ms: REFUSED_INVISIBLE_MS });
        }
        let handles = self.unwritten.drain(..).map(|popped| popped.handle).collect();
        self.give_back(handles);
    }
}

fn lite_topic_of(handle: &str) -> Option<&str> {
    Receipt::parse(handle)?.lite_topic
}
