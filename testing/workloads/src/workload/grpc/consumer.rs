//! What consumers of both kinds share: receives, and the answers for a message.

use std::sync::Arc;
use std::time::Duration;

use grpc::messages::{ClientType, MessageQueue};

use super::connection_faults::ConnectionFault;
use super::grpc_client::{GrpcClient, ReceiveOptions, ReceivedMessage, Settlement};
use super::session::Session;
use crate::Rng;
use crate::check::duplicates::DEAD_LETTER_BIT;
use crate::history::{Call, Completion, QUEUES_PER_NAME};
use crate::workload::context::WorkloadContext;

/// How often a simple consumer repeats an answer for a message. A push consumer does it without end, as RocketMQ's does: its message
/// would be renewed otherwise.
const SETTLE_ATTEMPTS_MAX: usize = 20;

/// The pause after a call that failed.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A consumer of one topic, with a client id of its own.
pub(super) struct GrpcConsumer {
    pub(super) ctx: WorkloadContext,
    pub(super) client: GrpcClient,
    pub(super) session: Session,
    pub(super) process: u32,
    pub(super) options: ReceiveOptions,
}

/// A message that its consumer holds. Dropping it leaves the message unanswered, so that it comes again.
pub(super) struct InFlightMessage {
    consumer: Arc<GrpcConsumer>,
    op: u64,
    /// The number of its queue among those of all broker names.
    queue: u32,
    message: ReceivedMessage,
    /// What the history gets as the end of this delivery.
    completion: Completion,
}

impl GrpcConsumer {
    pub(super) fn start(ctx: &WorkloadContext, options: ReceiveOptions, rng: Rng) -> Arc<Self> {
        let process = ctx.new_process_id();
        let client = GrpcClient::new(&ctx.cluster, ctx.cluster.members(), format!("consumer-{process}"), rng);
        let kind = if options.is_push() { ClientType::PushConsumer } else { ClientType::SimpleConsumer };
        let session = Session::start(&client, kind, &options.topic, Some(options.group));
        Arc::new(Self { ctx: ctx.clone(), client, session, process, options })
    }

    /// Receives messages; `None` without a successful response. `attempt` is unique for this consumer, unless it repeats a receive.
    pub(super) async fn receive(
        self: &Arc<Self>,
        queue: &MessageQueue,
        attempt: &str,
        fault: Option<ConnectionFault>,
    ) -> Option<Vec<InFlightMessage>> {
        let attempt = format!("{}-{attempt}", self.process);
        if let Some(fault) = fault {
            let (address, request) = self.client.encode_receive(&self.options, queue, attempt).await?;
            tokio::spawn(fault.simulate(self.ctx.clone(), self.process, address, request));
            tokio::time::sleep(fault.detection_delay).await;
            return None;
        }
        let received = self.client.receive(&self.options, queue, attempt).await?;
        Some(received.into_iter().map(|message| self.track(message)).collect())
    }

    fn track(self: &Arc<Self>, mut message: ReceivedMessage) -> InFlightMessage {
        if self.options.topic != self.ctx.cluster.topic {
            message.value |= DEAD_LETTER_BIT;
        }
        let names = (0..).zip(self.ctx.broker_names());
        let name = names.filter(|(_, view)| view.broker_name == message.broker).map(|(name, _)| name).next();
        let queue = name.unwrap_or(0) * QUEUES_PER_NAME + message.queue;
        let ReceivedMessage { offset, value, .. } = message;
        let call = Call::Consume { consumer: self.process, queue, offset, value };
        let op = self.ctx.recorder.invoke(self.process, call);
        let completion = Completion::Fail("it was not acknowledged".to_owned());
        InFlightMessage { consumer: Arc::clone(self), op, queue, message, completion }
    }
}

impl InFlightMessage {
    /// Acknowledges the message. Returns whether that counts.
    pub(super) async fn acknowledge(mut self) -> bool {
        self.finish(Settlement::Ack).await;
        matches!(self.completion, Completion::Ok(_))
    }

    /// Forwards the message to the dead letters.
    pub(super) async fn forward(mut self) {
        let (consumer, value) = (Arc::clone(&self.consumer), self.message.value);
        let GrpcConsumer { ctx, process, .. } = &*consumer;
        let op = ctx.recorder.invoke(*process, Call::Send { queue: 0, value: value | DEAD_LETTER_BIT });
        self.finish(Settlement::ToDeadLetters).await;
        let stored = match &self.completion {
            Completion::Ok(_) if ctx.has_single_ack_attempt(value) => {
                ctx.record_acked_send(value | DEAD_LETTER_BIT);
                self.completion.clone()
            }
            // A message that another consumer has acknowledged is done, and becomes no dead letter.
            Completion::Ok(_) => Completion::Unknown("another consumer answered for it too".to_owned()),
            other => other.clone(),
        };
        ctx.recorder.complete(*process, op, &stored);
    }

    /// Hides the message for this long from now on. Returns whether the consumer still has it.
    pub(super) async fn hide(&self, time: Duration) -> bool {
        let ReceivedMessage { offset, value, .. } = self.message;
        let hidden_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let call = Call::Hide { queue: self.queue, offset, value, hidden_ms };
        matches!(self.settle(Settlement::ChangeInvisible(time), &call).await, Completion::Ok(_))
    }

    async fn finish(&mut self, settlement: Settlement) {
        let ReceivedMessage { offset, value, .. } = self.message;
        self.consumer.ctx.record_ack_attempt(value);
        self.completion = Completion::Unknown("the consumer ended while it answered".to_owned());
        self.completion =
            self.settle(settlement, &Call::Acknowledge { queue: self.queue, offset, value }).await;
    }

    /// Repeats an answer until the broker accepts it, or refuses the receipt handle.
    async fn settle(&self, settlement: Settlement, call: &Call) -> Completion {
        let GrpcConsumer { ctx, client, process, options, .. } = &*self.consumer;
        let mut outcome = Completion::Fail("it was not sent".to_owned());
        for _ in 0..if options.is_push() { usize::MAX } else { SETTLE_ATTEMPTS_MAX } {
            let mut is_handle_invalid = false;
            let settled = async {
                let completion;
                (completion, is_handle_invalid) =
                    client.settle(options, &self.message.handle, settlement).await;
                completion
            };
            match ctx.record(*process, call.clone(), settled).await {
                done @ Completion::Ok(_) => return done,
                // An attempt before this one may have counted, and made the handle an old one.
                Completion::Fail(_) if matches!(outcome, Completion::Unknown(_)) => {}
                other => outcome = other,
            }
            if is_handle_invalid {
                break;
            }
            tokio::time::sleep(RETRY_DELAY * ctx.pause_factor).await;
        }
        outcome
    }
}

impl Drop for InFlightMessage {
    fn drop(&mut self) {
        let GrpcConsumer { ctx, process, .. } = &*self.consumer;
        // After an unknown outcome the message may never come again.
        if !matches!(self.completion, Completion::Fail(_)) {
            ctx.record_delivery(self.message.value);
        }
        ctx.recorder.complete(*process, self.op, &self.completion);
    }
}
