//! The routes of topics, from the name servers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use net::Network;
use parking_lot::Mutex;
use protocol::ResponseCode;
use protocol::body::{Body, TopicRouteData};
use protocol::header::route_request;
use remoting::{DiscardingHandler, RemotingClient};
use runtime::Runtime;

use crate::config::LiveConfig;

/// How long a route is cached: consumers query every 20 s, many at the same time.
const CACHE_TTL: Duration = Duration::from_secs(5);
const TOPICS_MAX: usize = 10_000;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

type CachedRoute = (Instant, Arc<TopicRouteData>);

#[derive(Debug)]
pub(crate) struct TopicRouteCache {
    client: RemotingClient,
    config: Arc<LiveConfig>,
    network: Network,
    runtime: Runtime,
    cache: Mutex<HashMap<Box<str>, CachedRoute>>,
}

impl TopicRouteCache {
    pub(crate) fn new(config: Arc<LiveConfig>, network: Network, runtime: Runtime) -> Self {
        let client =
            RemotingClient::new(config.get().client_config(), network.clone(), Arc::new(DiscardingHandler));
        Self { client, config, network, runtime, cache: Mutex::default() }
    }

    /// The route of a topic; `None` when no name server knows it.
    pub(crate) async fn get(&self, topic: &str) -> Option<Arc<TopicRouteData>> {
        let now = self.runtime.now();
        if let Some((since, route)) = self.cache.lock().get(topic)
            && now.saturating_duration_since(*since) < CACHE_TTL
        {
            return Some(Arc::clone(route));
        }
        for server in self.config.get().resolve_name_servers(&self.network).await {
            if let Some(route) = self.fetch(&server, topic).await {
                let route = Arc::new(route);
                let mut cache = self.cache.lock();
                if cache.len() >= TOPICS_MAX {
                    cache.clear();
                }
                cache.insert(topic.into(), (now, Arc::clone(&route)));
                return Some(route);
            }
        }
        None
    }

    async fn fetch(&self, server: &str, topic: &str) -> Option<TopicRouteData> {
        let request = route_request(topic);
        let response = self.client.call(server, request, RESPONSE_TIMEOUT).await.ok()?;
        if ResponseCode::Success == response.code {
            TopicRouteData::decode(&response.body).ok()
        } else {
            None
        }
    }
}
