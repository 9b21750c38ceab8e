//! What every 5.x client does beside its sends and receives: it queries its topic's route, keeps a telemetry stream open, and sends
//! heartbeats. Source of the periods: RocketMQ's 5.x client for Java, `ClientImpl` and `ClientManagerImpl`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join3;
use grpc::messages::settings::PubSub;
use grpc::messages::{
    ClientType, MessageQueue, Publishing, Resource, Settings, Subscription, SubscriptionEntry,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::grpc_client::GrpcClient;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const ROUTE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause before reopening a telemetry stream, or querying again for a missing route.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A client's background calls. Dropping it ends them, and closes the telemetry stream.
pub(super) struct Session {
    route: watch::Receiver<Vec<MessageQueue>>,
    is_alive: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Session {
    /// Starts the calls of a client of this topic. A producer has no group.
    pub(super) fn start(
        client: &GrpcClient,
        kind: ClientType,
        topic: &str,
        group: Option<&'static str>,
    ) -> Self {
        let (routes, route) = watch::channel(Vec::new());
        let is_alive = Arc::new(AtomicBool::new(true));
        let (client, topic, is_running) = (client.clone(), topic.to_owned(), Arc::clone(&is_alive));
        let task = tokio::spawn(async move {
            let query_routes = async {
                while is_running.load(Relaxed) {
                    if let Some(queues) = client.route(&topic).await {
                        routes.send_replace(queues);
                    }
                    let has_route = !routes.borrow().is_empty();
                    sleep(if has_route { ROUTE_INTERVAL } else { RETRY_DELAY }).await;
                }
            };
            let keep_stream = async {
                while is_running.load(Relaxed) {
                    client.telemetry(settings(kind, &topic, group)).await;
                    sleep(RETRY_DELAY).await;
                }
            };
            let send_heartbeats = async {
                while is_running.load(Relaxed) {
                    tokio::join!(biased; client.heartbeat(kind, group), sleep(HEARTBEAT_INTERVAL));
                }
            };
            join3(query_routes, keep_stream, send_heartbeats).await;
        });
        Self { route, is_alive, task }
    }

    /// The queues of the last route; none before the first one.
    pub(super) fn route(&self) -> Vec<MessageQueue> {
        self.route.borrow().clone()
    }

    /// Makes no further calls. The telemetry stream stays open, as that of a dead client does behind a load balancer.
    pub(super) fn stop_calls(&self) {
        self.is_alive.store(false, Relaxed);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn settings(kind: ClientType, topic: &str, group: Option<&str>) -> Settings {
    let topic = Resource::named(topic);
    let pub_sub = match group {
        Some(group) => PubSub::Subscription(Subscription {
            group: Some(Resource::named(group)),
            subscriptions: vec![SubscriptionEntry { topic: Some(topic), expression: None }],
            ..Subscription::default()
        }),
        None => PubSub::Publishing(Publishing { topics: vec![topic], ..Publishing::default() }),
    };
    Settings { client_type: Some(kind as i32), pub_sub: Some(pub_sub), ..Settings::default() }
}
