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

/// How long after the end answers and messages are waited for.
pub(crate) const WAIT_MAX_US: u64 = 10_000_000;
/// The pauses before attempts to connect; the last one repeats. A broker may accept connections only to close them.
const RECONNECT_BACKOFF_MS: [u64; 5] = [1, 5, 20, 50, 100];

/// The load, and where it goes.
#[derive(Debug)]
pub(crate) struct LoadContext {
    /// Tells this run's messages from all others.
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
    /// Beats with each answer to a send.
    pub(crate) gaps: AckGapTracker,
}

impl LoadContext {
    /// Encodes a request, signed if the cluster knows users.
    pub(crate) fn encode(&self, mut request: RemotingCommand, out: &mut BytesMut) {
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut request);
        }
        frame::encode(&request, out);
    }

    /// Connects to the master of a broker, which may be another machine than before. Gives up some time after the end.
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
            if timeline.now() >= timeline.end() + WAIT_MAX_US {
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
