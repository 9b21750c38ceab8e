//! What all connections of a run share.

use std::sync::Arc;
use std::time::Duration;

use auth::Credentials;
use bytes::BytesMut;
use net::Network;
use parking_lot::Mutex;
use protocol::{RemotingCommand, frame};

use super::cluster_admin::{Broker, ClusterAdmin};
use super::connection::Connection;
use super::counters::Counters;
use super::template::{RequestShape, SendTemplate};
use super::timeline::Timeline;
use crate::gap_tracker::AckGapTracker;

/// How long to wait for outstanding responses and messages after the measurement ends.
pub(crate) const DRAIN_TIMEOUT_US: u64 = 10_000_000;
/// The backoff before each reconnect; the last value repeats. Even the first attempt waits, since a broker may accept
/// only to close.
const RECONNECT_BACKOFF_MS: [u64; 5] = [1, 5, 20, 50, 100];

#[derive(Debug)]
pub(crate) struct LoadContext {
    /// A random id that distinguishes this run's messages.
    pub(crate) run: u32,
    pub(crate) shape: RequestShape,
    pub(crate) topics: Vec<String>,
    /// The send request for each topic.
    pub(crate) templates: Vec<SendTemplate>,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) network: Network,
    pub(crate) brokers: Arc<ClusterAdmin>,
}

/// One of the brokers under load.
#[derive(Debug)]
pub(crate) struct TargetBroker {
    pub(crate) broker: Broker,
    /// Updated when a message is acknowledged, and not when a send is refused.
    pub(crate) ack_gaps: AckGapTracker,
}

impl LoadContext {
    /// Encodes a request, signed if there are credentials.
    pub(crate) fn encode(&self, mut request: RemotingCommand, out: &mut BytesMut) {
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut request);
        }
        frame::encode(&request, out);
    }

    /// Connects to the broker name's current master. Gives up [`DRAIN_TIMEOUT_US`] after the end.
    pub(crate) async fn reconnect(&self, target: &TargetBroker, timeline: &Timeline) -> Option<Connection> {
        let topic = &self.topics[target.broker.queues.first()?.topic];
        for attempt in 0.. {
            tokio::time::sleep(Duration::from_millis(
                RECONNECT_BACKOFF_MS[attempt.min(RECONNECT_BACKOFF_MS.len() - 1)],
            ))
            .await;
            if let Ok(address) = self.brokers.master(&target.broker.name, topic).await
                && let Ok(connection) = Connection::open(&self.network, address).await
            {
                return Some(connection);
            }
            if timeline.now() >= timeline.end() + DRAIN_TIMEOUT_US {
                break;
            }
        }
        None
    }
}

/// The parts of one producer or consumer that do not change.
#[derive(Debug, Clone)]
pub(crate) struct WorkerContext {
    pub(crate) load: Arc<LoadContext>,
    pub(crate) target: Arc<TargetBroker>,
    pub(crate) timeline: Arc<Timeline>,
    pub(crate) counters: Arc<Mutex<Counters>>,
}
