//! The state shared by all calls to a process's gRPC server, the *endpoint*.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use daemon::AccessProtection;
use net::{AllowedHosts, Network};
use protocol::tags::java_hash;
use runtime::Runtime;
use tokio::sync::watch;

use super::authenticator::Authenticator;
use super::cluster::{ClusterView, LocalBroker};
use crate::config::LiveConfig;
use crate::request::health::ProcessHealth;
use crate::stats::RefusalRecorder;

/// The number of round-robin counters. Groups that share one still rotate.
const ROUND_ROBIN_COUNTERS: usize = 1_024;

/// The endpoint's dependencies.
#[derive(Debug)]
pub(crate) struct GrpcParts {
    /// The configuration of the first broker, or of `mqproxy`.
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) runtime: Runtime,
    pub(crate) network: Network,
    pub(crate) health: Arc<ProcessHealth>,
    /// A shorter limit for the long polls of push consumers, which wait for them when they shut down.
    pub(crate) push_long_poll_max: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct EndpointState {
    pub(super) parts: GrpcParts,
    pub(super) cluster: Arc<ClusterView>,
    pub(super) allowed_hosts: AllowedHosts,
    /// `None` if authentication is off.
    pub(super) authenticator: Option<Arc<Authenticator>>,
    /// Which broker name a group's next receive tries first.
    pub(super) round_robin: RoundRobinCounters,
    /// The refused calls, for `mqadmin doctor`. Used only if the process has no broker.
    pub(super) own_refusals: RefusalRecorder,
    /// True once the endpoint stops.
    pub(super) stopping: watch::Receiver<bool>,
    /// True once new receives are refused. Each notification ends the receives that wait.
    pub(super) refuses_receives: watch::Sender<bool>,
    /// Whether the process is partitioned from its Raft leaders, so its clients should move to another endpoint.
    pub(super) is_partitioned_from_leaders: watch::Sender<bool>,
}

impl EndpointState {
    pub(super) fn new(parts: GrpcParts, brokers: Vec<LocalBroker>, stopping: watch::Receiver<bool>) -> Self {
        let allowed_hosts = strictest_allowed_hosts(&parts, &brokers);
        let cluster =
            ClusterView::new(brokers, Arc::clone(&parts.config), parts.runtime.clone(), &parts.network);
        let authenticator = Authenticator::new(&cluster, &parts.config.get(), &parts.runtime);
        Self {
            own_refusals: RefusalRecorder::new(parts.runtime.clone()),
            parts,
            cluster,
            allowed_hosts,
            authenticator,
            round_robin: RoundRobinCounters::default(),
            stopping,
            refuses_receives: watch::Sender::new(false),
            is_partitioned_from_leaders: watch::Sender::new(false),
        }
    }

    /// Where the endpoint records refused requests: at the first broker of this process, or in `own_refusals` in `mqproxy`.
    pub(super) fn refusals(&self) -> &RefusalRecorder {
        self.cluster.local_brokers().next().map_or(&self.own_refusals, |broker| broker.dispatcher.refusals())
    }

    /// Returns when a receive must end, so that its client tries another endpoint.
    pub(super) async fn receives_interrupted(&self) {
        let mut refuses = self.refuses_receives.subscribe();
        let has_ended = *refuses.borrow() || *self.stopping.borrow();
        if !has_ended {
            // Cannot fail: `self` holds the sender.
            let _ = refuses.changed().await;
        }
    }

    pub(super) async fn wait_for_stop(&self) {
        // An error also means that the endpoint has stopped.
        let _ = self.stopping.clone().wait_for(|stopping| *stopping).await;
    }
}

/// The hosts that every local broker allows. Each port of the endpoint reaches all brokers, so the weakest TLS setting
/// counts.
fn strictest_allowed_hosts(parts: &GrpcParts, brokers: &[LocalBroker]) -> AllowedHosts {
    let first = parts.config.get();
    let mut configs = Vec::from_iter(brokers.iter().map(|broker| broker.parts.config.get()));
    configs.push(Arc::clone(&first));
    let tls = &configs.iter().find(|config| !config.tls.verifies_every_client()).unwrap_or(&first).tls;
    let protections = configs.iter().map(|config| {
        AccessProtection::from_settings(config.auth.requires_authentication(), tls, config.auth.open_to_all)
    });
    let mut allowed = protections.map(|protection| protection.allowed_hosts(&parts.network));
    allowed.find(|allowed_hosts| matches!(allowed_hosts, AllowedHosts::LocalOnly(_))).unwrap_or_default()
}

/// Counts the receives of each group and topic.
#[derive(Debug)]
pub(super) struct RoundRobinCounters(Box<[AtomicUsize]>);

impl Default for RoundRobinCounters {
    fn default() -> Self {
        Self((0..ROUND_ROBIN_COUNTERS).map(|_| AtomicUsize::new(0)).collect())
    }
}

impl RoundRobinCounters {
    pub(super) fn advance(&self, group: &str, topic: &str) -> usize {
        let hash = java_hash(group).wrapping_mul(31).wrapping_add(java_hash(topic));
        self.0[hash as usize % ROUND_ROBIN_COUNTERS].fetch_add(1, Relaxed)
    }
}
