//! A push consumer: one receive in flight for each of its assignments, and messages that the broker renews while heartbeats arrive.
//! Source: RocketMQ's 5.x client for Java, `PushConsumerImpl` and `ProcessQueueImpl`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use grpc::messages::MessageQueue;
use tokio::time::sleep;

use super::connection_faults::{ConnectionFault, ConnectionFaults};
use super::consumer::{GrpcConsumer, InFlightMessage, RETRY_DELAY};
use super::grpc_client::{REQUEST_TIMEOUT, ReceiveOptions};
use crate::Rng;
use crate::check::leases::FIRST_LEASE;
use crate::history::{Call, Completion, Response};
use crate::workload::BoxFuture;
use crate::workload::context::WorkloadContext;

/// How long a receive waits for a message.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);

/// How long after receipt a message stays exclusive, even without heartbeats.
pub(super) const EXCLUSIVE_TIME: Duration =
    FIRST_LEASE.saturating_sub(REQUEST_TIMEOUT).saturating_sub(POLL_TIMEOUT);

const ASSIGNMENT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct PushConsumer {
    consumer: Arc<GrpcConsumer>,
    receives: FuturesUnordered<BoxFuture<(Assignment, Vec<InFlightMessage>)>>,
    faults: Option<ConnectionFaults>,
    /// Whether a failed receive is retried with the same attempt id, as the Python client does and the Go client does
    /// not.
    reuses_attempt_id: bool,
}

/// A queue that the consumer receives from.
struct Assignment {
    queue: MessageQueue,
    /// Its position among the consumer's assignments.
    number: usize,
    attempts: u64,
    reuses_attempt_id: bool,
}

impl PushConsumer {
    /// A consumer of the run's topic.
    pub(super) fn start(ctx: &WorkloadContext, group: &'static str, mut rng: Rng, has_faults: bool) -> Self {
        let topic = ctx.cluster.topic.clone();
        let options =
            ReceiveOptions { topic, group, count_max: 32, invisible: None, poll_timeout: POLL_TIMEOUT };
        let (faults, reuses_attempt_id) =
            (has_faults.then(|| ConnectionFaults::new(Rng::new(rng.next_u64()))), rng.chance(70));
        Self {
            consumer: GrpcConsumer::start(ctx, options, rng),
            receives: FuturesUnordered::new(),
            faults,
            reuses_attempt_id,
        }
    }

    /// Passes the messages of each response to `listener`, and never returns. Dropping the future abandons the messages in progress.
    pub(super) async fn consume(&mut self, mut listener: impl FnMut(Vec<InFlightMessage>) -> BoxFuture<()>) {
        let Self { consumer, receives, faults, reuses_attempt_id } = self;
        let query = |pause| {
            let consumer = Arc::clone(consumer);
            Box::pin(async move {
                sleep(pause).await;
                consumer.client.assignments(&consumer.options).await.unwrap_or_default()
            })
        };
        let (mut queried, mut assigned) = (query(Duration::ZERO), Vec::new());
        let mut in_progress = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = in_progress.next() => {}
                Some((assignment, messages)) = receives.next() => {
                    in_progress.push(listener(messages));
                    receives.push(Box::pin(receive(Arc::clone(consumer), assignment, faults.as_mut().and_then(ConnectionFaults::next))));
                }
                queues = &mut queried => {
                    for queue in queues {
                        if !assigned.contains(&queue) {
                            let number = assigned.len();
                            let assignment = Assignment { queue: queue.clone(), number, attempts: 0, reuses_attempt_id: *reuses_attempt_id };
                            receives.push(Box::pin(receive(Arc::clone(consumer), assignment, None)));
                            assigned.push(queue);
                        }
                    }
                    queried = query(ASSIGNMENT_INTERVAL);
                }
            }
        }
    }

    /// The process is killed, and its connections close.
    pub(super) fn kill(self) {
        let GrpcConsumer { ctx, process, .. } = &*self.consumer;
        let op = ctx.recorder.invoke(*process, Call::Disconnect { is_announced: false });
        ctx.recorder.complete(*process, op, &Completion::Ok(Response::Done));
    }

    /// The machine dies, and its connections stay open until the future is dropped. The receives in flight still take messages.
    pub(super) fn lose_host(mut self) -> impl Future<Output = ()> {
        self.consumer.session.stop_calls();
        async move {
            while self.receives.next().await.is_some() {}
            std::future::pending().await
        }
    }

    /// The application closes the consumer, which cancels its receives and calls NotifyClientTermination.
    pub(super) async fn terminate(mut self) {
        self.receives.clear();
        let GrpcConsumer { ctx, client, session, process, options } = &*self.consumer;
        session.stop_calls();
        ctx.record(*process, Call::Disconnect { is_announced: true }, client.terminate(options.group)).await;
    }
}

async fn receive(
    consumer: Arc<GrpcConsumer>,
    mut assignment: Assignment,
    faults: Option<ConnectionFault>,
) -> (Assignment, Vec<InFlightMessage>) {
    let attempt = format!("{}-{}", assignment.number, assignment.attempts);
    let received = consumer.receive(&assignment.queue, &attempt, faults).await;
    assignment.attempts += u64::from(received.is_some() || !assignment.reuses_attempt_id);
    if received.is_none() {
        sleep(RETRY_DELAY * consumer.ctx.pause_factor).await;
    }
    (assignment, received.unwrap_or_default())
}
