//! Streams the messages of one ReceiveMessage response.
//!
//! Invariants:
//! - A message that was not completely written is visible again at once, and its delivery does not count as an attempt.
//! - Heartbeats keep a push consumer's messages invisible only if the whole response was written: clients discard a failed one.
//! - A message over gRPC's default size limit is sent alone, so that a client with this limit loses no other message.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::{FutureExt, Stream, stream};
use grpc::messages::receive_message_response::Content;
use grpc::messages::{Duration, Message, Timestamp};
use progress::ReceiptHandle;
use protocol::LanguageCode;
use runtime::inherit_simulated_process;

use super::acknowledge::{UndeliveredAction, spawn_return};
use super::lease_confirmations::{DeliveryContext, LeaseConfirmations};
use super::popped_message::PoppedMessage;
use super::stored_message::{Conversion, convert_record};
use crate::consume::pop::LeaseAction;
use crate::request::signed;

/// With a longer body, a message may exceed the 4 MiB that gRPC's libraries accept by default.
const SAFE_BODY_BYTES_MAX: usize = (4 << 20) - (64 << 10);
/// Clients that keep gRPC's default size limit. Node.js identifies as HTTP.
const SIZE_LIMITED_CLIENTS: [LanguageCode; 3] =
    [LanguageCode::Http, LanguageCode::Dotnet, LanguageCode::Rust];
/// The redelivery delay of an oversized message whose client cancelled the call. It counts as an attempt, or redelivery
/// would never end.
const OVERSIZED_REDELIVERY_DELAY_MS: i64 = 10_000;

/// The messages of one pop. The connection polls for the next stream item only after writing the previous one.
pub(super) struct Delivery {
    context: Arc<DeliveryContext>,
    invisible_ms: i64,
    /// `None` unless the client is a push consumer that may still be waiting for this response.
    delivery_confirmations: Option<Arc<LeaseConfirmations>>,
    phase: DeliveryPhase,
    /// The handles of the messages that are written.
    written: Vec<String>,
    /// The messages that are not completely written.
    unwritten: VecDeque<PoppedMessage>,
    /// The conversion of the first unwritten message, while it runs on another thread.
    conversion: Option<Conversion>,
    is_oversized: bool,
}

/// The stream item being written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DeliveryPhase {
    Status,
    Message,
    Timestamp,
}

impl Delivery {
    pub(super) fn new(
        context: DeliveryContext,
        messages: Vec<PoppedMessage>,
        invisible_ms: i64,
        delivery_confirmations: Option<Arc<LeaseConfirmations>>,
    ) -> Self {
        let (context, unwritten) = (Arc::new(context), messages.into());
        Self {
            context,
            invisible_ms,
            delivery_confirmations,
            phase: DeliveryPhase::Status,
            written: Vec::new(),
            unwritten,
            conversion: None,
            is_oversized: false,
        }
    }

    /// The stream items after the status: the messages, then the delivery timestamp.
    pub(super) fn into_stream(mut self, now_ms: i64) -> impl Stream<Item = Content> {
        stream::poll_fn(move |cx| {
            if self.phase == DeliveryPhase::Timestamp {
                self.complete();
                return Poll::Ready(None);
            }
            self.poll_next_message(cx).map(|message| {
                self.phase =
                    if message.is_some() { DeliveryPhase::Message } else { DeliveryPhase::Timestamp };
                Some(
                    message.map_or_else(
                        || Content::DeliveryTimestamp(Timestamp::from_ms(now_ms)),
                        Content::Message,
                    ),
                )
            })
        })
    }

    fn poll_next_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Box<Message>>> {
        let Some(mut conversion) = self.conversion.take().or_else(|| self.convert_next()) else {
            return Poll::Ready(None);
        };
        let converted = conversion.poll_unpin(cx);
        if converted.is_pending() {
            self.conversion = Some(conversion);
        }
        converted.map(|message| self.prepare(message?))
    }

    /// Counts the previous message as written, and starts to convert the next.
    fn convert_next(&mut self) -> Option<Conversion> {
        if self.phase == DeliveryPhase::Message {
            self.written.extend(self.unwritten.pop_front().map(|popped| popped.handle));
        }
        let (popped, client) = (self.unwritten.front()?, &self.context.client);
        Some(convert_record(&client.shared.parts.runtime, &popped.record, client.language))
    }

    /// Adds the fields of this delivery to the first unwritten message; `None` if it needs a response of its own.
    fn prepare(&mut self, mut message: Box<Message>) -> Option<Box<Message>> {
        let popped = self.unwritten.front()?;
        if let Some(system) = &mut message.system_properties {
            system.receipt_handle = Some(popped.handle.clone());
            system.invisible_duration = Some(Duration::from_ms(self.invisible_ms));
            system.queue_offset = Some(signed(popped.offset));
            system.delivery_attempt = popped.attempt.or(system.delivery_attempt);
        }
        if message.body.len() > SAFE_BODY_BYTES_MAX {
            self.is_oversized = self.written.is_empty();
            self.return_from(usize::from(self.is_oversized));
            return self.is_oversized.then_some(message);
        }
        Some(message)
    }

    /// Returns `unwritten[first..]` to their broker. A return undoes a lite topic's whole delivery, so if the client gets
    /// other messages of the same lite topic, each is excluded individually instead.
    fn return_from(&mut self, first: usize) {
        let rest: Vec<String> = self.unwritten.drain(first..).map(|popped| popped.handle).collect();
        let retained = || self.written.iter().chain(self.unwritten.iter().map(|popped| &popped.handle));
        let is_split = |handle: &String| {
            lite_topic_of(handle)
                .is_some_and(|name| retained().any(|retained| lite_topic_of(retained) == Some(name)))
        };
        let (split, whole): (Vec<_>, Vec<_>) = rest.into_iter().partition(is_split);
        split.iter().for_each(|handle| self.return_one(handle, UndeliveredAction::Exclude));
        self.return_messages(whole);
    }

    /// Makes messages visible again, without counting an attempt. If that fails, they keep their invisible time.
    fn return_messages(&self, handles: Vec<String>) {
        if !handles.is_empty() {
            let context = Arc::clone(&self.context);
            tokio::spawn(inherit_simulated_process(async move {
                context.report(LeaseAction::Return, &handles).await
            }));
        }
    }

    fn return_one(&self, handle: &str, action: UndeliveredAction) {
        let DeliveryContext { client, group, topic, .. } = &*self.context;
        spawn_return(client, group, topic, handle, action);
    }

    /// Called once the whole response is written.
    fn complete(&mut self) {
        // A proxy may have buffered a message that its client then refuses.
        let is_refused = self.is_oversized && SIZE_LIMITED_CLIENTS.contains(&self.context.client.language);
        if let Some(delivery_confirmations) = self.delivery_confirmations.as_ref().filter(|_| !is_refused) {
            delivery_confirmations.add(&self.context, std::mem::take(&mut self.written));
        }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if self.is_oversized
            && let Some(popped) = self.unwritten.pop_front()
        {
            self.return_one(
                &popped.handle,
                UndeliveredAction::ChangeInvisible { ms: OVERSIZED_REDELIVERY_DELAY_MS },
            );
        }
        let handles = self.unwritten.drain(..).map(|popped| popped.handle).collect();
        self.return_messages(handles);
    }
}

fn lite_topic_of(handle: &str) -> Option<&str> {
    ReceiptHandle::parse(handle)?.lite_topic
}
