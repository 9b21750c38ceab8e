//! A simple consumer: one receive at a time, each naming the next queue of its route, with an invisible time of its own choice.

use std::sync::Arc;
use std::time::Duration;

use super::connection_faults::ConnectionFaults;
use super::consumer::{GrpcConsumer, InFlightMessage, RETRY_DELAY};
use super::grpc_client::{REQUEST_TIMEOUT, ReceiveOptions};
use crate::Rng;
use crate::workload::context::WorkloadContext;

/// The shortest invisible time that the broker allows.
const INVISIBLE_TIME: Duration = Duration::from_secs(10);

/// How long a receive waits for a message.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long after receipt a message stays exclusive. The response may have been in flight for the rest of the invisible
/// time.
pub(super) const EXCLUSIVE_TIME: Duration =
    INVISIBLE_TIME.saturating_sub(REQUEST_TIMEOUT).saturating_sub(POLL_TIMEOUT);

pub(super) struct SimpleConsumer {
    consumer: Arc<GrpcConsumer>,
    /// The number of receives that had a response.
    attempts: usize,
    faults: Option<ConnectionFaults>,
}

impl SimpleConsumer {
    /// A consumer of the run's topic, or of a topic with its dead letters.
    pub(super) fn start(ctx: &WorkloadContext, topic: &str, group: &'static str, rng: Rng) -> Self {
        let options = ReceiveOptions {
            topic: topic.to_owned(),
            group,
            count_max: 16,
            invisible: Some(INVISIBLE_TIME),
            poll_timeout: POLL_TIMEOUT,
        };
        Self { consumer: GrpcConsumer::start(ctx, options, rng), attempts: 0, faults: None }
    }

    /// Makes some of this consumer's connections break.
    pub(super) fn with_faults(self, faults: Option<ConnectionFaults>) -> Self {
        Self { faults, ..self }
    }

    /// Receives messages. A failed receive is retried with the same attempt id.
    pub(super) async fn receive(&mut self) -> Vec<InFlightMessage> {
        let (route, faults) =
            (self.consumer.session.route(), self.faults.as_mut().and_then(ConnectionFaults::next));
        if let Some(queue) = route.get(self.attempts % route.len().max(1))
            && let Some(received) = self.consumer.receive(queue, &self.attempts.to_string(), faults).await
        {
            self.attempts += 1;
            return received;
        }
        self.consumer.ctx.pause(RETRY_DELAY).await;
        Vec::new()
    }
}
