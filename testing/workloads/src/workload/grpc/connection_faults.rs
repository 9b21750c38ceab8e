//! Simulates connections that break during a receive, while the consumer stays alive and sends heartbeats over others.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use crate::Rng;
use crate::history::{Call, Completion, Response};
use crate::workload::context::WorkloadContext;

/// How long the server's side stays open if only the client's side closes. It outlasts a long poll.
const HALF_OPEN_TIME: Duration = Duration::from_secs(25);

/// Decides which receives of a consumer break.
pub(super) struct ConnectionFaults {
    rng: Rng,
    next_at: Instant,
}

/// A receive whose client gets nothing of the response, not even a PING.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectionFault {
    /// When the client sees that the connection is broken.
    pub(super) detection_delay: Duration,
    /// When the request reaches the endpoint.
    arrival_delay: Duration,
    /// For how long the endpoint then sees an open connection.
    open_time: Duration,
}

impl ConnectionFaults {
    pub(super) fn new(mut rng: Rng) -> Self {
        Self { next_at: Instant::now() + Duration::from_secs(rng.between(1, 40)), rng }
    }

    /// How the next receive breaks, if it does.
    pub(super) fn next(&mut self) -> Option<ConnectionFault> {
        if Instant::now() < self.next_at {
            return None;
        }
        self.next_at = Instant::now() + Duration::from_secs(self.rng.between(20, 120));
        let detection_delay = Duration::from_millis(self.rng.between(10, 2_000));
        let (arrival_delay, open_time) = match self.rng.below(3) {
            // A reset, which both ends see.
            0 => (Duration::ZERO, detection_delay),
            // A NAT drops its mapping.
            1 => (Duration::ZERO, HALF_OPEN_TIME),
            // The request arrives after its retry.
            _ => (detection_delay + Duration::from_millis(self.rng.between(20, 5_000)), HALF_OPEN_TIME),
        };
        Some(ConnectionFault { detection_delay, arrival_delay, open_time })
    }
}

impl ConnectionFault {
    /// Produces what the server sees: sends the request's bytes and discards the response. Records each moment at which
    /// messages may have been lost.
    pub(super) async fn simulate(
        self,
        ctx: WorkloadContext,
        process: u32,
        address: String,
        request: Vec<u8>,
    ) {
        let record_loss = || {
            let op = ctx.recorder.invoke(process, Call::Disconnect { is_announced: false });
            ctx.recorder.complete(process, op, &Completion::Ok(Response::Done));
        };
        sleep(self.arrival_delay).await;
        let discard = async {
            let (mut reader, mut writer) = ctx.cluster.network.connect(&address).await?.into_split();
            writer.write_all(&request).await?;
            let (mut bytes, topic) = (Vec::with_capacity(1 << 16), ctx.cluster.topic.as_bytes());
            while reader.read_buf(&mut bytes).await? > 0 {
                // Each message names its topic.
                if bytes.windows(topic.len()).any(|window| window == topic) {
                    record_loss();
                }
                bytes.clear();
            }
            Ok::<(), std::io::Error>(())
        };
        let _ = timeout(self.open_time, discard).await;
        record_loss();
    }
}
