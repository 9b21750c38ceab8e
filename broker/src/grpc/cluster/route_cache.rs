//! Caches the routes of the topics in use, built from the name servers and the local brokers' topic tables.
//!
//! Invariants:
//! - A topic in use is refreshed in the background, by one task at a time.
//! - Local topic tables take precedence over the name servers, which may be down or not know a new topic yet.
//! - A broker name with write queues leaves a route only if it reports that it no longer has the topic, or after
//!   `mqadmin forgetBroker`. Name servers also drop a broker name that is down; following them would remap all message
//!   groups. A broker name this endpoint has never seen keeps its message groups while a name server reports it as
//!   down.
//! - A route is refused as a whole if one of its brokers is not Trireme, or does not trust this endpoint. A previously
//!   connected broker name that no name server lists counts as down, whatever responds at its address.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use grpc::messages::{Code, Status};
use parking_lot::{Mutex, RwLock};
use protocol::body::{Body, QueueData, TopicConfig, TopicRouteData};
use protocol::header::GetTopicConfigRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode, perm, topic};
use runtime::{inherit_simulated_process, watch};

use super::super::status::{CallResult, refused};
use super::name_servers::{AbsentBrokers, LookupResult};
use super::topic_route::BrokerWriteQueues;
use super::{ClusterView, RouteEntry, TopicRoute, Upstream};
use crate::metadata::topic::Topic;

const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// The age at which a call waits for a refresh; only an idle topic's route gets this old.
const ROUTE_TTL: Duration = Duration::from_secs(10);
/// Like [`ROUTE_TTL`], for a client's explicit route query.
const CURRENT_ROUTE_TTL: Duration = Duration::from_millis(250);
/// How long a call waits for a refresh before it uses the stale route.
const REFRESH_WAIT_MAX: Duration = Duration::from_millis(1_500);
/// The most cached routes, and the most refreshes at a time.
const ROUTES_MAX: usize = 100_000;
const REFRESHES_MAX: usize = 10_000;

type RefreshReceiver = watch::Receiver<Option<CallResult<Arc<TopicRoute>>>>;

#[derive(Debug, Default)]
pub(super) struct RouteCache {
    routes: RwLock<HashMap<Box<str>, CachedRoute>>,
    refreshes: Mutex<HashMap<Box<str>, RefreshReceiver>>,
}

#[derive(Debug, Clone)]
struct CachedRoute {
    route: Arc<TopicRoute>,
    /// Why the route may not be used.
    refusal: Option<Status>,
    /// The topic's configuration on each local broker name when the route was built.
    local_topics: Vec<Option<Arc<Topic>>>,
    refreshed_at: Instant,
}

impl CachedRoute {
    fn to_result(&self) -> CallResult<Arc<TopicRoute>> {
        self.refusal.clone().map_or_else(|| Ok(Arc::clone(&self.route)), Err)
    }
}

enum TopicPresence {
    Present(Arc<Topic>),
    Missing,
    /// The broker name is down, or was not queried.
    Unknown,
}

/// A broker name that may have the topic.
struct RouteCandidate<'a> {
    broker: Arc<Upstream>,
    /// Its queues according to the name server, and its master's address if that is listed.
    listed: Option<(&'a QueueData, Option<&'a str>)>,
    previous: Option<&'a RouteEntry>,
}

impl ClusterView {
    pub(in crate::grpc) async fn route(self: &Arc<Self>, topic: &str) -> CallResult<Arc<TopicRoute>> {
        self.route_with_max_age(topic, ROUTE_TTL).await
    }

    /// Like [`Self::route`], but with the shorter [`CURRENT_ROUTE_TTL`].
    pub(in crate::grpc) async fn current_route(self: &Arc<Self>, topic: &str) -> CallResult<Arc<TopicRoute>> {
        self.route_with_max_age(topic, CURRENT_ROUTE_TTL).await
    }

    async fn route_with_max_age(
        self: &Arc<Self>,
        topic: &str,
        age_max: Duration,
    ) -> CallResult<Arc<TopicRoute>> {
        let cached = self.routes.routes.read().get(topic).and_then(|cached| {
            let age = self.runtime.now().saturating_duration_since(cached.refreshed_at);
            self.matches_local_topics(cached, topic).then(|| (cached.to_result(), age))
        });
        match cached {
            Some((route, age)) if age <= age_max || self.name_servers.are_unreachable() => {
                if age > REFRESH_INTERVAL {
                    // The result is cached for the next call.
                    drop(self.refresh(topic));
                }
                route
            }
            // Without the box, the future of every call would be larger.
            older => Box::pin(self.await_refresh(topic, older.map(|(route, _)| route))).await,
        }
    }

    fn local_topics(&self, name: &str) -> impl Iterator<Item = Option<Arc<Topic>>> {
        self.local.iter().map(move |upstream| upstream.replica()?.parts.topics.get(name))
    }

    /// Whether no broker of this process has changed the topic since the route was built.
    fn matches_local_topics(&self, cached: &CachedRoute, name: &str) -> bool {
        let mut pairs = self.local_topics(name).zip(&cached.local_topics);
        pairs.all(|(current, cached_topic)| {
            current.as_ref().map(Arc::as_ptr) == cached_topic.as_ref().map(Arc::as_ptr)
        })
    }

    async fn await_refresh(
        self: &Arc<Self>,
        topic: &str,
        older: Option<CallResult<Arc<TopicRoute>>>,
    ) -> CallResult<Arc<TopicRoute>> {
        let refreshed = async {
            let mut refreshed = self.refresh(topic)?;
            let result = refreshed.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
            result.unwrap_or_else(|| refused(Code::InternalServerError, "the endpoint is shutting down"))
        };
        match older {
            Some(older) => tokio::time::timeout(REFRESH_WAIT_MAX, refreshed).await.unwrap_or(older),
            None => refreshed.await,
        }
    }

    /// Starts a refresh, unless one is running.
    fn refresh(self: &Arc<Self>, topic: &str) -> CallResult<RefreshReceiver> {
        let mut refreshes = self.routes.refreshes.lock();
        if let Some(running) = refreshes.get(topic) {
            return Ok(running.clone());
        }
        if refreshes.len() >= REFRESHES_MAX {
            return refused(Code::TooManyRequests, format!("{REFRESHES_MAX} route lookups are in flight"));
        }
        let (done, refreshed) = watch::channel(None);
        refreshes.insert(topic.into(), refreshed.clone());
        drop(refreshes);
        let (cluster, topic) = (Arc::clone(self), Box::<str>::from(topic));
        tokio::spawn(inherit_simulated_process(async move {
            let fetched = cluster.fetch(&topic).await;
            let result = fetched.as_ref().map_err(Clone::clone).and_then(CachedRoute::to_result);
            cluster.routes.store(&topic, fetched.ok());
            cluster.routes.refreshes.lock().remove(&topic);
            // There may be no receiver.
            let _ = done.send(Some(result));
        }));
        Ok(refreshed)
    }

    async fn fetch(&self, name: &str) -> CallResult<CachedRoute> {
        let previous = self.routes.routes.read().get(name).map(|cached| Arc::clone(&cached.route));
        let (lookup, absent) = self.name_servers.route(name).await;
        let listed = if let LookupResult::Found(listed) = &lookup { Some(listed) } else { None };
        let local_topics: Vec<_> = self.local_topics(name).collect();
        // Without a name server any broker name may have the topic. Leaving one out would move message groups.
        let unlisted =
            if matches!(lookup, LookupResult::Failed(_)) { self.known_brokers() } else { self.local.clone() };
        let candidates = self.candidates(&unlisted, listed, previous.as_deref());
        // A follower may not have a new topic yet. Query its leader only if nothing else knows the topic.
        let is_unknown = listed.is_none() && local_topics.iter().all(Option::is_none);
        let presences =
            join_all(candidates.iter().map(|candidate| candidate.presence(name, is_unknown))).await;
        let (mut entries, mut attributes, mut config, mut refusal) = (Vec::new(), None, None, None);
        for (candidate, presence) in candidates.iter().zip(presences) {
            let is_down = candidate.listed.is_none() && matches!(presence, TopicPresence::Unknown);
            // A broker name that is down keeps its write queues until `mqadmin forgetBroker`.
            if is_down && absent.forgotten.contains(&**candidate.broker.name()) {
                continue;
            }
            let Some(entry) = candidate.entry(&presence, listed) else { continue };
            if let TopicPresence::Present(topic) = presence {
                attributes.get_or_insert(topic);
            }
            config =
                config.or_else(|| entry.broker.replica().map(|replica| Arc::clone(&replica.parts.config)));
            refusal = refusal.or_else(|| candidate.refusal());
            entries.push(entry);
        }
        let attributes = attributes.or_else(|| previous.as_ref().map(|previous| Arc::clone(&previous.topic)));
        let topic = match (attributes, &lookup) {
            (Some(topic), _) if !entries.is_empty() => topic,
            (_, LookupResult::Failed(reason)) => {
                return refused(Code::InternalServerError, format!("cannot look up topic {name}: {reason}"));
            }
            _ if entries.is_empty() => {
                return refused(Code::TopicNotFound, format!("topic {name} does not exist"));
            }
            _ => {
                let down = || {
                    Status::new(Code::InternalServerError, format!("no broker of topic {name} is reachable"))
                };
                return Err(refusal.unwrap_or_else(down));
            }
        };
        let down = down_write_queues(listed, &absent, previous.as_deref());
        let route = TopicRoute::new(topic, entries, down, config.unwrap_or_else(|| Arc::clone(&self.config)));
        // Continue the round robin, or every refresh would restart it at the same broker name.
        if let Some(previous) = previous.filter(|previous| previous.entries.len() > 1) {
            route.send_counter.store(previous.send_counter.load(Relaxed), Relaxed);
        }
        Ok(CachedRoute { route: Arc::new(route), refusal, local_topics, refreshed_at: self.runtime.now() })
    }

    /// The union of the broker names in `unlisted`, the name server's route and the previous route; local ones first.
    fn candidates<'a>(
        &self,
        unlisted: &[Arc<Upstream>],
        listed: Option<&'a TopicRouteData>,
        previous: Option<&'a TopicRoute>,
    ) -> Vec<RouteCandidate<'a>> {
        let new = |broker: &Arc<Upstream>| RouteCandidate {
            broker: Arc::clone(broker),
            listed: None,
            previous: None,
        };
        let mut all: BTreeMap<_, _> =
            unlisted.iter().map(|broker| (Arc::clone(broker.name()), new(broker))).collect();
        for entry in previous.iter().flat_map(|previous| &previous.entries) {
            all.entry(Arc::clone(entry.broker.name())).or_insert_with(|| new(&entry.broker)).previous =
                Some(entry);
        }
        for queues in listed.iter().flat_map(|listed| &listed.queue_datas) {
            let mut brokers = listed.iter().flat_map(|listed| &listed.broker_datas);
            let Some(found) = brokers.find(|broker| broker.broker_name == queues.broker_name) else {
                continue;
            };
            let broker = self.update_addresses(&found.broker_name, &found.broker_addrs);
            let candidate = all.entry(Arc::clone(broker.name())).or_insert_with(|| new(&broker));
            // With `supportActingMaster`, a name server lists a read-only slave under the master's id.
            let may_act = found.enable_acting_master && !perm::is_writable(queues.perm);
            let is_master = |address: &&str| {
                !may_act
                    || candidate.previous.is_none_or(|previous| previous.master.as_deref() == Some(*address))
            };
            let master = found.broker_addrs.get(&0).map(String::as_str).filter(is_master);
            candidate.listed = Some((queues, master));
        }
        let mut all: Vec<_> = all.into_values().collect();
        all.sort_by_key(|candidate| candidate.broker.replica().is_none());
        all
    }
}

impl RouteCache {
    fn store(&self, topic: &str, cached: Option<CachedRoute>) {
        let mut routes = self.routes.write();
        let Some(cached) = cached else { return drop(routes.remove(topic)) };
        if routes.len() >= ROUTES_MAX && !routes.contains_key(topic) {
            let mut times: Vec<Instant> = routes.values().map(|cached| cached.refreshed_at).collect();
            let median = *times.select_nth_unstable(ROUTES_MAX / 2).1;
            routes.retain(|_, cached| cached.refreshed_at > median);
        }
        routes.insert(topic.into(), cached);
    }
}

impl RouteCandidate<'_> {
    /// Checks a local replica's topics, or queries the broker. `is_unknown`: no name server or local broker has the topic.
    async fn presence(&self, name: &str, is_unknown: bool) -> TopicPresence {
        if let Some(replica) = self.broker.replica() {
            if let Some(topic) = replica.parts.topics.get(name) {
                return TopicPresence::Present(topic);
            }
            if replica.parts.log.has_lease() || self.listed.is_none() && !is_unknown {
                return TopicPresence::Missing;
            }
        }
        if !self.broker.may_be_reachable() {
            return TopicPresence::Unknown;
        }
        let header = GetTopicConfigRequestHeader { topic: name.into() };
        match self.broker.query(RemotingCommand::request_with(RequestCode::GetTopicConfig, &header)).await {
            Ok(response) if ResponseCode::TopicNotExist == response.code => TopicPresence::Missing,
            Ok(response) if ResponseCode::Success == response.code => TopicConfig::decode(&response.body)
                .map_or(TopicPresence::Unknown, |config| {
                    TopicPresence::Present(Arc::new(Topic::new(config)))
                }),
            Ok(_) | Err(_) => TopicPresence::Unknown,
        }
    }

    /// Why the broker is unusable, unless the refusal may come from another server at its former address.
    fn refusal(&self) -> Option<Status> {
        self.broker.refusal().filter(|_| self.listed.is_some() || !self.broker.has_ever_connected())
    }

    /// Its entry in the route, if it has one.
    fn entry(&self, presence: &TopicPresence, route: Option<&TopicRouteData>) -> Option<RouteEntry> {
        let replica = self.broker.replica();
        // The listed permission reflects the broker's permission and `wipeWritePerm`. Ignore it without a master: the
        // name server may then have cleared the write permission itself.
        let listed_perm = self.listed.filter(|(_, master)| master.is_some()).map(|(queues, _)| queues.perm);
        let is_slave = replica.is_some_and(|replica| replica.is_slave);
        let own_perm =
            replica.filter(|_| !is_slave).map(|replica| replica.parts.config.get().broker.broker_permission);
        let (read, write, permitted) = match (presence, self.listed, self.previous) {
            (TopicPresence::Missing, ..) | (TopicPresence::Unknown, None, None) => return None,
            // A remote broker's permission is known only from the last listing.
            (TopicPresence::Present(_), _, Some(previous))
                if listed_perm.or(own_perm).is_none() && !is_slave =>
            {
                return Some(previous.clone());
            }
            (TopicPresence::Present(topic), ..) => {
                let permitted = [listed_perm, own_perm]
                    .into_iter()
                    .flatten()
                    .fold(topic.config.perm, |all, one| all & one);
                (topic.config.read_queue_nums, topic.config.write_queue_nums, permitted)
            }
            (TopicPresence::Unknown, Some((queues, Some(_))), _)
            | (TopicPresence::Unknown, Some((queues, _)), None) => {
                (queues.read_queue_nums, queues.write_queue_nums, queues.perm)
            }
            (TopicPresence::Unknown, listed, Some(previous)) => {
                let is_needed = previous.write_queues > 0 && self.refusal().is_none();
                return (is_needed || listed.is_some()).then(|| previous.clone());
            }
        };
        let count = |queues: i32, is_permitted: bool| {
            if is_permitted { u32::try_from(queues.min(topic::QUEUES_MAX)).unwrap_or(0) } else { 0 }
        };
        let write_queues = match route.and_then(order_conf) {
            Some(order) => ordered_queues(order, self.broker.name()),
            None => count(write, perm::is_writable(permitted)),
        };
        let read_queues = count(read, perm::is_readable(permitted));
        let master = self.listed.and_then(|(_, master)| master.map(Arc::from));
        let master = master.or_else(|| self.previous?.master.clone());
        Some(RouteEntry { broker: Arc::clone(&self.broker), read_queues, write_queues, master })
    }
}

/// The write queues of the broker names that a name server reports as down; the previous ones if none returned a route.
fn down_write_queues(
    listed: Option<&TopicRouteData>,
    absent: &AbsentBrokers,
    previous: Option<&TopicRoute>,
) -> Vec<BrokerWriteQueues> {
    let Some(listed) = listed else {
        let known = previous.into_iter().flat_map(|previous| &previous.down);
        return known.filter(|entry| !absent.forgotten.contains(&*entry.broker)).cloned().collect();
    };
    let to_write_queues = |(name, queues): (&str, u32)| BrokerWriteQueues {
        broker: name.into(),
        write_queues: order_conf(listed).map_or(queues, |order| ordered_queues(order, name)),
    };
    parse_order(&absent.down).map(to_write_queues).collect()
}

fn order_conf(route: &TopicRouteData) -> Option<&str> {
    route.order_topic_conf.as_deref().filter(|order| !order.trim().is_empty())
}

/// The write queues that a topic's order configuration gives a broker name.
fn ordered_queues(order: &str, broker: &str) -> u32 {
    parse_order(order).find(|(name, _)| *name == broker).map_or(0, |(_, queues)| queues)
}

/// Parses an order configuration, such as `broker-a:8;broker-b:4`. Source: RocketMQ 5.5.0 `MessageQueueSelector.buildWrite`.
fn parse_order(order: &str) -> impl Iterator<Item = (&str, u32)> {
    let count = |queues: &str| queues.trim().parse::<i32>().unwrap_or(0).clamp(0, topic::QUEUES_MAX);
    let items = order.split(';').filter_map(|item| item.split_once(':'));
    items.map(move |(name, queues)| (name, count(queues).unsigned_abs()))
}
