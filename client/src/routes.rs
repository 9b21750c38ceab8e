//! The route cache: the routes of the topics in use, and the addresses of their brokers.
//!
//! A route is fetched on first use, every 30 s, and right after a failed send or pull, so a new master is found as soon
//! as the name server has it. Concurrent callers for one topic share a request. "No such topic" and an unresponsive
//! name server leave the cache unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use protocol::body::{Body, MessageQueue, TopicRouteData};
use protocol::header::{GetTopicConfigRequestHeader, route_request};
use protocol::json::Json;
use protocol::trireme_fields::{DOWN_BROKERS, FORGOTTEN_BROKERS, REAL_LEADER};
use protocol::{RemotingCommand, RequestCode, ResponseCode, topic};
use remoting::RemotingClient;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::Instant;

use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::route::{MASTER_ID, MessageGroupQueues, Route};

/// In a response: the replica forwarded the request to the leader, so the client's route is stale. RocketMQ never sends it.
const FORWARDED_TO: &str = "forwardedTo";

/// The minimum time between failure-triggered refreshes of one route.
pub(crate) const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// How long the result of a failure-triggered refresh is cached. No caller accepts an older one.
const REFRESH_RESULT_TTL: Duration = Duration::from_secs(1);
/// If a name server takes this long, the next one is queried too.
const NAME_SERVER_HEDGE_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of routes that are fetched to refresh one broker name's addresses.
const REFRESH_TOPICS_MAX: usize = 3;
/// How often FIFO sends check whether broker names that have left the route (are *absent*) still have the topic.
const ABSENT_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const ABSENT_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

type RouteResult = Result<Arc<Route>, ClientError>;

#[derive(Debug)]
struct RouteEntry {
    route: Arc<Route>,
    /// The route is derived from the auto-creation template topic, because the topic does not exist yet.
    is_from_template: bool,
    last_used: AtomicU64,
    /// For FIFO sends.
    message_groups: MessageGroupQueues,
    /// When the absent broker names were last checked.
    absent_checked_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct RouteTable {
    topics: BTreeMap<String, RouteEntry>,
    /// Broker name → id → address.
    brokers: BTreeMap<String, BTreeMap<i64, String>>,
    /// Address → broker name, of current leaders and of former ones that may still be connected.
    leaders: BTreeMap<String, String>,
}

/// The route cache of one client.
#[derive(Debug)]
pub struct Routes {
    remoting: Arc<RemotingClient>,
    name_servers: Vec<String>,
    /// The index of the name server that responded last.
    current: AtomicUsize,
    /// Whether routes contain a Raft leader's own address. Otherwise they contain the address that its replicas share, such as
    /// a load balancer's, which is what RocketMQ's clients get.
    pub(crate) uses_leader_addresses: AtomicBool,
    call_timeout: Duration,
    topics_max: usize,
    table: RwLock<RouteTable>,
    in_flight: Mutex<BTreeMap<String, Arc<OnceCell<RouteResult>>>>,
    /// The latest failure-triggered refreshes.
    refreshed: Mutex<BTreeMap<String, (Instant, RouteResult)>>,
    use_counter: AtomicU64,
    /// Counts route changes.
    version: watch::Sender<u64>,
    /// Requests a refresh of all routes.
    stale: Notify,
}

impl Routes {
    pub(crate) fn new(remoting: Arc<RemotingClient>, config: &ClientConfig) -> Self {
        Self {
            remoting,
            name_servers: config.name_servers.clone(),
            current: AtomicUsize::new(0),
            uses_leader_addresses: AtomicBool::new(true),
            call_timeout: config.call_timeout,
            topics_max: config.routes_max.max(1),
            table: RwLock::default(),
            in_flight: Mutex::default(),
            refreshed: Mutex::default(),
            use_counter: AtomicU64::new(0),
            version: watch::Sender::new(0),
            stale: Notify::new(),
        }
    }

    /// The topic's route, from the cache if it is there.
    pub async fn route(&self, topic: &str) -> RouteResult {
        match self.cached(topic) {
            Some(route) => Ok(route),
            None => self.refresh(topic).await,
        }
    }

    /// The route of an existing topic, never one derived from the auto-creation template topic.
    pub(crate) async fn existing_route(&self, topic: &str) -> RouteResult {
        let is_from_template =
            self.table.read().topics.get(topic).is_some_and(|entry| entry.is_from_template);
        match self.cached(topic) {
            Some(route) if !is_from_template => Ok(route),
            _ => self.refresh(topic).await,
        }
    }

    /// The queue of a FIFO message group. A broker name that has left the route keeps its message groups until the broker
    /// itself reports that it no longer has the topic, or until `mqadmin forgetBroker`.
    pub(crate) async fn queue_of_group(&self, topic: &str, group: &str) -> Result<MessageQueue, ClientError> {
        self.existing_route(topic).await?;
        for (name, address) in self.absent_brokers_to_check(topic, group) {
            let header = GetTopicConfigRequestHeader { topic: topic.into() };
            let request = RemotingCommand::request_with(RequestCode::GetTopicConfig, &header);
            let response = self.remoting.call(&address, request, ABSENT_CHECK_TIMEOUT).await;
            if response.is_ok_and(|response| ResponseCode::TopicNotExist == response.code)
                && self.has_broker_name(&name, &address).await
                && let Some(entry) = self.table.write().topics.get_mut(topic)
            {
                entry.message_groups.remove_absent(&name);
            }
        }
        let queue =
            self.table.read().topics.get(topic).and_then(|entry| entry.message_groups.queue_of(topic, group));
        queue.ok_or_else(|| ClientError::NoQueue { topic: topic.to_owned(), what: "writable" })
    }

    /// Whether the broker at `address` reports this name. Routes cannot tell, because they omit a broker without the
    /// topic.
    async fn has_broker_name(&self, name: &str, address: &str) -> bool {
        let request = RemotingCommand::request(RequestCode::GetBrokerConfig);
        let Ok(response) = self.remoting.call(address, request, ABSENT_CHECK_TIMEOUT).await else {
            return false;
        };
        let text = String::from_utf8_lossy(&response.body);
        text.lines().any(|line| line.strip_prefix("brokerName=") == Some(name))
    }

    /// The absent broker names to check, with their addresses: always the one that has `group`, and periodically all.
    fn absent_brokers_to_check(&self, topic: &str, group: &str) -> Vec<(String, String)> {
        let RouteTable { topics, brokers, .. } = &mut *self.table.write();
        let Some(entry) =
            topics.get_mut(topic).filter(|entry| entry.message_groups.absent().next().is_some())
        else {
            return Vec::new();
        };
        let is_due = entry.absent_checked_at.is_none_or(|at| at.elapsed() >= ABSENT_CHECK_INTERVAL);
        if is_due {
            entry.absent_checked_at = Some(Instant::now());
        }
        let own = entry.message_groups.queue_of(topic, group).map(|queue| queue.broker_name);
        let to_check =
            entry.message_groups.absent().filter(|(name, _)| is_due || own.as_ref() == Some(*name));
        let addressed = to_check.filter_map(|(name, last)| {
            let address = brokers.get(name).and_then(|addresses| addresses.get(&MASTER_ID)).unwrap_or(last);
            // Skip an address that now belongs to another broker name: its response would say nothing about this one.
            let is_taken = brokers
                .iter()
                .any(|(other, addresses)| other != name && addresses.values().any(|one| one == address));
            (!is_taken).then(|| (name.clone(), address.clone()))
        });
        addressed.collect()
    }

    /// The topic's route for sending. For a missing topic, that of the auto-creation template, with at most
    /// `queues_max` queues per broker.
    pub async fn route_to_send(&self, topic: &str, queues_max: i32) -> RouteResult {
        let outcome = match self.cached(topic) {
            Some(route) if !route.writable.is_empty() => return Ok(route),
            Some(_) => self.refresh_rate_limited(topic, REFRESH_INTERVAL_MIN).await,
            None => self.refresh(topic).await,
        };
        match outcome {
            Err(ClientError::NoRoute { .. }) => self.inherit(topic, queues_max).await,
            outcome => outcome,
        }
    }

    /// Reads the topic's route from the name servers.
    pub async fn refresh(&self, topic: &str) -> RouteResult {
        let request = self.in_flight.lock().entry(topic.to_owned()).or_default().clone();
        let outcome = request.get_or_init(|| self.fetch(topic)).await.clone();
        let mut in_flight = self.in_flight.lock();
        if in_flight.get(topic).is_some_and(|current| Arc::ptr_eq(current, &request)) {
            in_flight.remove(topic);
        }
        outcome
    }

    /// Refreshes the topic's route after a failure, unless another failure did so within `age_max`.
    pub(crate) async fn refresh_rate_limited(&self, topic: &str, age_max: Duration) -> RouteResult {
        if let Some((at, outcome)) = self.refreshed.lock().get(topic)
            && at.elapsed() < age_max
        {
            return outcome.clone();
        }
        let outcome = self.refresh(topic).await;
        let mut refreshed = self.refreshed.lock();
        refreshed.retain(|_, (at, _)| at.elapsed() < REFRESH_RESULT_TTL);
        refreshed.insert(topic.to_owned(), (Instant::now(), outcome.clone()));
        outcome
    }

    /// The time until [`Self::refresh_rate_limited`] queries the name servers again.
    pub(crate) fn time_until_refresh(&self, topic: &str, age_max: Duration) -> Duration {
        self.refreshed
            .lock()
            .get(topic)
            .map_or(Duration::ZERO, |(at, _)| age_max.saturating_sub(at.elapsed()))
    }

    /// Backs off for `pause`, or until the route's rate limit allows a refresh if that is sooner. Then refreshes the route if
    /// allowed, within `remaining`. Errors are ignored, because the caller's retry reports them.
    pub(crate) async fn pause_and_refresh(&self, topic: &str, pause: Duration, remaining: Duration) {
        let pause = pause.min(self.time_until_refresh(topic, REFRESH_INTERVAL_MIN));
        tokio::time::sleep(pause).await;
        let _ = tokio::time::timeout(
            remaining.saturating_sub(pause),
            self.refresh_rate_limited(topic, REFRESH_INTERVAL_MIN),
        )
        .await;
    }

    /// Refreshes a broker's addresses after a failure, through the first of its topics that still exists.
    pub(crate) async fn refresh_broker(&self, broker: &str) {
        let has_broker =
            |route: &Route| route.data.broker_datas.iter().any(|data| data.broker_name == broker);
        let topics: Vec<String> = {
            let table = self.table.read();
            let broker_topics =
                table.topics.iter().filter(|(_, entry)| !entry.is_from_template && has_broker(&entry.route));
            broker_topics.map(|(topic, _)| topic.clone()).take(REFRESH_TOPICS_MAX).collect()
        };
        for topic in topics {
            // The topic may have been deleted.
            if !matches!(
                self.refresh_rate_limited(&topic, REFRESH_INTERVAL_MIN).await,
                Err(ClientError::NoRoute { .. })
            ) {
                return;
            }
        }
    }

    /// Address and broker name of the current leaders, and of former ones that are still connected.
    pub(crate) fn leaders_in_use(&self) -> BTreeMap<String, String> {
        let RouteTable { brokers, leaders, .. } = &mut *self.table.write();
        leaders.retain(|address, broker| {
            brokers.get(broker).and_then(|addresses| addresses.get(&MASTER_ID)) == Some(address)
                || self.remoting.connected(address).is_some()
        });
        leaders.clone()
    }

    /// Refreshes the routes of all topics in use, one after the other.
    pub async fn refresh_all(&self) {
        let topics: Vec<String> = self.table.read().topics.keys().cloned().collect();
        for topic in topics {
            if let Err(error) = self.refresh(&topic).await {
                tracing::debug!(topic, %error, "failed to refresh a route");
            }
        }
    }

    pub(crate) fn mark_stale_if_forwarded(&self, response: &RemotingCommand) {
        if response.ext_fields.contains(FORWARDED_TO) {
            self.stale.notify_one();
        }
    }

    pub(crate) async fn wait_until_stale(&self) {
        self.stale.notified().await;
    }

    /// The master's address.
    pub fn master(&self, broker: &str) -> Option<String> {
        self.table.read().brokers.get(broker)?.get(&MASTER_ID).cloned()
    }

    /// The address of the replica with this broker id, or else of any other replica of the broker name.
    pub fn address(&self, broker: &str, id: i64) -> Option<String> {
        let table = self.table.read();
        let addresses = table.brokers.get(broker)?;
        addresses.get(&id).or_else(|| addresses.values().next()).cloned()
    }

    /// All brokers: name → id → address.
    pub fn brokers(&self) -> BTreeMap<String, BTreeMap<i64, String>> {
        self.table.read().brokers.clone()
    }

    /// Notifies of every change of a route.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Tries the name servers until one responds, starting with the one that responded last.
    pub async fn ask_name_server(&self, command: RemotingCommand) -> Result<RemotingCommand, ClientError> {
        self.try_name_servers(self.current.load(Ordering::Relaxed), command).await
    }

    /// Like [`Self::ask_name_server`], but hedges an idempotent request to the next name server. The first may have
    /// frozen together with the leader on its machine.
    async fn call_hedged(&self, command: RemotingCommand) -> Result<RemotingCommand, ClientError> {
        let start = self.current.load(Ordering::Relaxed);
        let next = async {
            tokio::time::sleep(NAME_SERVER_HEDGE_DELAY).await;
            self.try_name_servers(start + 1, command.clone()).await
        };
        tokio::select! {
            biased;
            outcome = self.try_name_servers(start, command.clone()) => outcome,
            Ok(response) = next, if self.name_servers.len() > 1 => Ok(response),
        }
    }

    async fn try_name_servers(
        &self,
        start: usize,
        command: RemotingCommand,
    ) -> Result<RemotingCommand, ClientError> {
        let tried = self.name_servers.len();
        let mut last_error = None;
        for step in 0..tried {
            let index = (start + step) % tried;
            match self.remoting.call(&self.name_servers[index], command.clone(), self.call_timeout).await {
                Ok(response) => {
                    self.current.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.map_or(ClientError::NoNameServer, |last_error| ClientError::NameServers {
            tried,
            last: last_error,
        }))
    }

    /// The name servers in use.
    pub fn name_servers(&self) -> &[String] {
        &self.name_servers
    }

    fn cached(&self, topic: &str) -> Option<Arc<Route>> {
        let table = self.table.read();
        let entry = table.topics.get(topic)?;
        entry.last_used.store(self.use_counter.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
        Some(entry.route.clone())
    }

    async fn fetch(&self, topic: &str) -> RouteResult {
        // Trireme's name servers then also list the broker names that are down, or removed by `forgetBroker`.
        let request = route_request(topic).with_ext(DOWN_BROKERS, "true").with_ext(FORGOTTEN_BROKERS, "true");
        let resolves_leader =
            if self.uses_leader_addresses.load(Ordering::Relaxed) { "true" } else { "false" };
        let response = self.call_hedged(request.with_ext(REAL_LEADER, resolves_leader)).await?;
        let peer = || "name server".to_owned();
        match response.response_code() {
            Some(ResponseCode::Success) => {
                let data = TopicRouteData::decode(&response.body)
                    .map_err(|source| ClientError::Body { peer: peer(), source })?;
                let down = response.ext_fields.get(DOWN_BROKERS).unwrap_or_default();
                let route = self.update(
                    topic,
                    Route::new(topic, data).with_down_brokers(topic, down),
                    /* is_inherited */ false,
                );
                if let Some(names) = response.ext_fields.get(FORGOTTEN_BROKERS) {
                    self.remove_forgotten(topic, names);
                }
                Ok(route)
            }
            Some(ResponseCode::TopicNotExist) => Err(ClientError::NoRoute { topic: topic.to_owned() }),
            _ => Err(ClientError::Refused { peer: peer(), code: response.code, remark: response.remark }),
        }
    }

    /// Remaps the message groups of the broker names that `mqadmin forgetBroker` has removed. `names` is a JSON list.
    fn remove_forgotten(&self, topic: &str, names: &str) {
        let names = Vec::<String>::from_json(names.as_bytes()).unwrap_or_default();
        if let Some(entry) = self.table.write().topics.get_mut(topic) {
            names.iter().for_each(|name| entry.message_groups.remove_absent(name));
        }
    }

    async fn inherit(&self, topic: &str, queues_max: i32) -> RouteResult {
        let template = match self.route(topic::AUTO_CREATE_TEMPLATE).await {
            Err(ClientError::NoRoute { .. }) => return Err(ClientError::NoRoute { topic: topic.to_owned() }),
            outcome => outcome?,
        };
        Ok(self.update(topic, Route::inherited(topic, template.data.clone(), queues_max), true))
    }

    fn update(&self, topic: &str, route: Route, is_from_template: bool) -> Arc<Route> {
        let mut table = self.table.write();
        let mut has_changed = false;
        for broker in &route.data.broker_datas {
            if table.brokers.get(&broker.broker_name) != Some(&broker.broker_addrs) {
                table.brokers.insert(broker.broker_name.clone(), broker.broker_addrs.clone());
                if let Some(leader) = broker.broker_addrs.get(&MASTER_ID) {
                    table.leaders.insert(leader.clone(), broker.broker_name.clone());
                }
                has_changed = true;
            }
        }
        let last_used = AtomicU64::new(self.use_counter.fetch_add(1, Ordering::Relaxed));
        let route = match table.topics.get(topic) {
            Some(entry) if *entry.route == route && entry.is_from_template == is_from_template => {
                entry.route.clone()
            }
            before => {
                has_changed = true;
                let message_groups = match before.filter(|before| !before.is_from_template) {
                    Some(before) => before.message_groups.updated_with(&route),
                    None => MessageGroupQueues::default().updated_with(&route),
                };
                let route = Arc::new(route);
                let entry = RouteEntry {
                    route: route.clone(),
                    is_from_template,
                    last_used,
                    message_groups,
                    absent_checked_at: None,
                };
                table.topics.insert(topic.to_owned(), entry);
                route
            }
        };
        if has_changed {
            table.evict_excess_routes(self.topics_max);
            drop(table);
            self.version.send_modify(|version| *version += 1);
        }
        route
    }
}

impl RouteTable {
    /// Removes the least recently used routes, and brokers that are in no route any more.
    fn evict_excess_routes(&mut self, topics_max: usize) {
        while self.topics.len() > topics_max {
            let oldest = self.topics.iter().min_by_key(|(_, entry)| entry.last_used.load(Ordering::Relaxed));
            let Some(topic) = oldest.map(|(topic, _)| topic.clone()) else { break };
            self.topics.remove(&topic);
        }
        let topics = &self.topics;
        self.brokers.retain(|name, _| {
            topics
                .values()
                .any(|entry| entry.route.data.broker_datas.iter().any(|data| data.broker_name == *name))
        });
    }
}
