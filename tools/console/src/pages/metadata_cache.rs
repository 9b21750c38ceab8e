//! Caches the cluster's masters, topics and consumer groups for a few seconds, and longer while no server responds.
//!
//! Invariant: concurrent pages that need a list share one request, and neither an election nor a timeout empties a
//! list. A broker's last response is retained while the name servers list its master, and otherwise until it is ten
//! minutes old.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::concurrency::call_all;
use admin::inventory::Resource;
use admin::session::{Session, read_body};
use admin::{AdminError, groups, topics};
use diagnostics::{LOST_BROKERS, LostBroker};
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::body::{ClusterInfo, SubscriptionGroupConfig, TopicConfig};
use protocol::{RemotingCommand, RequestCode};
use tokio::sync::Mutex;

use crate::monitor::now_ms;
use crate::response_cache::{BrokerDataGaps, RESPONSE_TIMEOUT, is_unavailable};

/// Short, so that a failover shows quickly.
const MASTERS_TTL: Duration = Duration::from_secs(2);
/// The TTL of the topic and group lists, which can be large.
const LISTS_TTL: Duration = Duration::from_secs(10);
/// The maximum age of the cached lists of a broker without a listed master.
const UNLISTED_TTL_MS: i64 = 10 * 60_000;
/// If a broker's cached list is older, pages wait for the full request timeout, because a large list can be slow.
const FALLBACK_AGE_MAX_MS: i64 = 60_000;
const MASTER_ID: i64 = 0;

/// The address of each broker that accepts messages, by broker name.
pub(crate) type MasterAddresses = BTreeMap<String, String>;

/// The addresses of all broker processes, by broker name and id.
pub(crate) type ProcessAddresses = BTreeMap<String, BTreeMap<i64, String>>;

/// All topics, or all groups.
#[derive(Debug)]
pub(crate) struct ResourceList<C> {
    /// Sorted by name.
    pub all: Vec<Resource<C>>,
    /// The brokers whose lists are stale or missing.
    pub late: BrokerDataGaps,
}

impl<C: Clone> ResourceList<C> {
    pub fn find(&self, name: &str) -> Option<Resource<C>> {
        self.all.iter().find(|resource| resource.name == name).cloned()
    }
}

#[derive(Debug, Default)]
pub(crate) struct MetadataCache {
    masters: Cached<MasterAddresses>,
    /// The broker names that had no master in the last list of masters.
    masterless: parking_lot::Mutex<BTreeSet<String>>,
    topics: ListCache<TopicConfig>,
    groups: ListCache<SubscriptionGroupConfig>,
}

/// The topics or the groups, both merged and per broker.
#[derive(Debug)]
struct ListCache<C> {
    merged: Cached<ResourceList<C>>,
    by_broker: Mutex<BrokerLists<C>>,
}

/// Each broker's configurations by name, and when it sent them.
type BrokerLists<C> = BTreeMap<String, (i64, BTreeMap<String, C>)>;

impl<C> Default for ListCache<C> {
    fn default() -> Self {
        Self { merged: Cached::default(), by_broker: Mutex::default() }
    }
}

#[derive(Debug)]
struct Cached<T>(Mutex<Option<(Instant, Arc<T>)>>);

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Cached<T> {
    /// The cached value while it is fresh, else the result of `load`, or the old value if that fails.
    async fn get(
        &self,
        ttl: Duration,
        load: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<Arc<T>, AdminError> {
        let mut cached = self.0.lock().await;
        if let Some((_, value)) = cached.as_ref().filter(|(since, _)| since.elapsed() < ttl) {
            return Ok(Arc::clone(value));
        }
        match (load.await, cached.as_mut()) {
            (Ok(value), _) => {
                let value = Arc::new(value);
                *cached = Some((Instant::now(), Arc::clone(&value)));
                Ok(value)
            }
            (Err(error), Some((since, value))) => {
                tracing::debug!(%error, "reload failed; using the cached list");
                // Restart the TTL: a page needs the list several times, and would otherwise wait each time.
                *since = Instant::now();
                Ok(Arc::clone(value))
            }
            (Err(error), None) => Err(error),
        }
    }

    /// Makes the next call reload. The old value stays as a fallback.
    async fn invalidate(&self) {
        if let Some((since, _)) = self.0.lock().await.as_mut() {
            *since = since.checked_sub(LISTS_TTL).unwrap_or(*since);
        }
    }
}

impl<C: Clone> ListCache<C> {
    /// The merged list, reloaded from the masters once it has expired. An unresponsive master contributes its last
    /// response.
    async fn get<F>(
        &self,
        masters: &MasterAddresses,
        fetch: impl Fn(String) -> F,
    ) -> Result<Arc<ResourceList<C>>, AdminError>
    where
        F: Future<Output = Result<BTreeMap<String, C>, AdminError>>,
    {
        let load = async {
            let mut by_broker = self.by_broker.lock().await;
            let is_recent = |broker: &String| {
                by_broker.get(broker).is_some_and(|(at, _)| now_ms() - at < FALLBACK_AGE_MAX_MS)
            };
            let requests =
                masters.iter().map(|(broker, address)| (is_recent(broker), fetch(address.clone())));
            let requests: Vec<(bool, F)> = requests.collect();
            let responses = call_all(requests, |(is_recent, response)| async move {
                if is_recent {
                    tokio::time::timeout(RESPONSE_TIMEOUT, response).await.ok()
                } else {
                    Some(response.await)
                }
            });
            merge_responses(&mut by_broker, masters.keys().zip(responses.await), now_ms())
        };
        self.merged.get(LISTS_TTL, load).await
    }
}

/// Merges the masters' responses with the other brokers' cached lists. A `None` response is a timeout.
fn merge_responses<'a, C: Clone>(
    by_broker: &mut BrokerLists<C>,
    responses: impl Iterator<Item = (&'a String, Option<Result<BTreeMap<String, C>, AdminError>>)>,
    now: i64,
) -> Result<ResourceList<C>, AdminError> {
    let (mut late, mut listed, mut failure) = (BrokerDataGaps::default(), Vec::new(), None);
    for (broker, response) in responses {
        listed.push(broker);
        match &response {
            Some(Ok(_)) => {}
            Some(Err(error)) if !is_unavailable(error) => late.record_refusal(broker, error),
            _ => late.record_stale(broker, by_broker.get(broker).map_or(0, |(at, _)| *at)),
        }
        match response {
            Some(Ok(part)) => drop(by_broker.insert(broker.clone(), (now, part))),
            Some(Err(error)) => failure = Some(error),
            None => {}
        }
    }
    if let Some(error) = failure.filter(|_| by_broker.is_empty()) {
        return Err(error);
    }
    by_broker.retain(|broker, (at, _)| listed.contains(&broker) || now - *at < UNLISTED_TTL_MS);
    for (broker, (at, _)) in by_broker.iter().filter(|(broker, _)| !listed.contains(broker)) {
        late.record_stale(broker, *at);
    }
    Ok(ResourceList {
        all: Resource::merge(by_broker.iter().map(|(broker, (_, list))| (broker, list))),
        late,
    })
}

/// The processes that a name server lists. A broker name that is down is included, with no process.
async fn fetch_processes(session: &Session, address: &str) -> Result<ProcessAddresses, AdminError> {
    let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo).with_ext(LOST_BROKERS, "true");
    let response = session.call(address, request).await?;
    let lost = response.ext_fields.get(LOST_BROKERS).and_then(|lost| serde_json::from_str(lost).ok());
    let lost: BTreeMap<String, LostBroker> = lost.unwrap_or_default();
    let mut all: ProcessAddresses = lost.into_keys().map(|broker| (broker, BTreeMap::new())).collect();
    let listed = read_body::<ClusterInfo>(address, &response)?.broker_addr_table.into_values();
    all.extend(listed.map(|broker| (broker.broker_name, broker.broker_addrs)));
    Ok(all)
}

fn master_addresses(all: &ProcessAddresses) -> MasterAddresses {
    all.iter()
        .filter_map(|(broker, addresses)| Some((broker.clone(), addresses.get(&MASTER_ID)?.clone())))
        .collect()
}

impl MetadataCache {
    /// The cached master addresses.
    pub async fn masters(&self, session: &Session) -> Result<Arc<MasterAddresses>, AdminError> {
        let is_cached = self.masters.0.lock().await.is_some();
        let load = async {
            let request = self.fetch_masters(session);
            if !is_cached {
                return request.await;
            }
            tokio::time::timeout(RESPONSE_TIMEOUT, request).await.unwrap_or(Err(AdminError::NoNameServer))
        };
        self.masters.get(MASTERS_TTL, load).await
    }

    /// Fetches the masters from the name servers, bypassing the cache, as changes require.
    pub async fn fetch_masters(&self, session: &Session) -> Result<MasterAddresses, AdminError> {
        Ok(master_addresses(&self.fetch_all_processes(session).await?))
    }

    /// Like [`Self::fetch_masters`], but falls back to the cache if the name servers fail or time out.
    pub async fn fresh_or_cached_masters(
        &self,
        session: &Session,
    ) -> Result<Arc<MasterAddresses>, AdminError> {
        match tokio::time::timeout(RESPONSE_TIMEOUT, self.fetch_masters(session)).await {
            Ok(Ok(masters)) => Ok(Arc::new(masters)),
            _ => self.masters(session).await,
        }
    }

    /// Fetches all broker processes from the name servers. Uses the first response that lists a master, because a name
    /// server that has just started lists none. If all fail, returns the last error.
    pub async fn fetch_all_processes(&self, session: &Session) -> Result<ProcessAddresses, AdminError> {
        let requests = session.name_servers()?.iter().map(|address| fetch_processes(session, address));
        let (mut responses, mut outcome) =
            (FuturesUnordered::from_iter(requests), Err(AdminError::NoNameServer));
        while let Some(response) = responses.next().await {
            if response.is_ok() || outcome.is_err() {
                outcome = response;
            }
            if outcome.as_ref().is_ok_and(|all| !master_addresses(all).is_empty()) {
                break;
            }
        }
        let all = outcome?;
        let masterless = all.iter().filter(|(_, addresses)| !addresses.contains_key(&MASTER_ID));
        *self.masterless.lock() = masterless.map(|(broker, _)| broker.clone()).collect();
        Ok(all)
    }

    /// The broker names that had no master when the masters were last listed.
    pub fn masterless(&self) -> BTreeSet<String> {
        self.masterless.lock().clone()
    }

    pub async fn topics(&self, session: &Session) -> Result<Arc<ResourceList<TopicConfig>>, AdminError> {
        let masters = self.masters(session).await?;
        self.topics
            .get(&masters, |address| async move { topics::configs_at_broker(session, &address).await })
            .await
    }

    pub async fn groups(
        &self,
        session: &Session,
    ) -> Result<Arc<ResourceList<SubscriptionGroupConfig>>, AdminError> {
        let masters = self.masters(session).await?;
        self.groups
            .get(&masters, |address| async move { groups::configs_at_broker(session, &address).await })
            .await
    }

    /// All topics, reloaded if `name` is not cached, because it may have just been created.
    pub async fn topics_refreshed_if_missing(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<Arc<ResourceList<TopicConfig>>, AdminError> {
        if self.topics(session).await?.find(name).is_none() {
            self.topics.merged.invalidate().await;
        }
        self.topics(session).await
    }

    /// All consumer groups, reloaded if `name` is not cached.
    pub async fn groups_refreshed_if_missing(
        &self,
        session: &Session,
        name: &str,
    ) -> Result<Arc<ResourceList<SubscriptionGroupConfig>>, AdminError> {
        if self.groups(session).await?.find(name).is_none() {
            self.groups.merged.invalidate().await;
        }
        self.groups(session).await
    }

    /// Makes the next calls reload from the servers.
    pub async fn invalidate(&self) {
        self.masters.invalidate().await;
        self.topics.merged.invalidate().await;
        self.groups.merged.invalidate().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_cached_value_is_served_while_no_server_responds() {
        let list = Cached::<u32>::default();
        assert!(list.get(LISTS_TTL, async { Err(AdminError::NoNameServer) }).await.is_err());
        assert_eq!(*list.get(LISTS_TTL, async { Ok(1) }).await.unwrap(), 1);
        assert_eq!(*list.get(LISTS_TTL, async { Ok(2) }).await.unwrap(), 1, "it is fresh");
        list.invalidate().await;
        assert_eq!(*list.get(LISTS_TTL, async { Err(AdminError::NoNameServer) }).await.unwrap(), 1);
        let fetch = async { panic!("a page waits for a silent server once") };
        assert_eq!(*list.get(LISTS_TTL, fetch).await.unwrap(), 1);
        list.invalidate().await;
        assert_eq!(*list.get(LISTS_TTL, async { Ok(3) }).await.unwrap(), 3);
    }

    #[test]
    fn a_broker_that_is_late_or_elects_a_leader_keeps_its_topics_in_the_list() {
        let (a, b) = ("a".to_owned(), "b".to_owned());
        let part = |name: &str| Some(Ok(BTreeMap::from([(name.to_owned(), 8)])));
        let mut by_broker = BrokerLists::new();
        let names =
            |list: ResourceList<i32>| list.all.into_iter().map(|resource| resource.name).collect::<Vec<_>>();
        let mut merge = |responses: Vec<_>, now| merge_responses(&mut by_broker, responses.into_iter(), now);
        assert_eq!(names(merge(vec![(&a, part("A")), (&b, part("B"))], 1).unwrap()), ["A", "B"]);
        let late = merge(vec![(&a, part("A")), (&b, None)], 2).unwrap();
        assert_ne!(late.late, BrokerDataGaps::default());
        assert_eq!(names(late), ["A", "B"]);
        assert_eq!(names(merge(vec![(&a, part("A2"))], 3).unwrap()), ["A2", "B"], "b has no master now");
        assert_eq!(names(merge(Vec::new(), 4).unwrap()), ["A2", "B"], "the name server was just started");
        assert_eq!(names(merge(vec![(&a, part("A"))], UNLISTED_TTL_MS + 2).unwrap()), ["A"], "b is gone");
    }
}
