//! Caches each broker's last responses, so that pages can show them while the broker is unresponsive.
//!
//! Invariant: a missing response changes no value. The last response is shown, with its time, until it is too old.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin::AdminError;
use admin::concurrency::call_all;
use parking_lot::Mutex;
use protocol::body::{ConsumeStats, ConsumerConnection, ProducerTableInfo, TopicRouteData, TopicStatsTable};
use serde::Serialize;
use tokio::time::Instant;

use crate::error_causes::{explain, known_cause};
use crate::monitor::now_ms;
use crate::pages::BrokerSettings;

/// How long a page waits for a broker whose last response is cached.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum age of a cached response that is still shown. It is longer than an election.
pub(crate) const CACHED_AGE_MAX_MS: i64 = 30_000;
/// The most queues, groups, members or keys in one cache: about 20 MiB.
const WEIGHT_MAX: usize = 100_000;

/// Whether the server is unreachable or temporarily unable to serve, so that a cached response may still be valid.
pub(crate) fn is_unavailable(error: &AdminError) -> bool {
    error.is_unavailable()
}

/// The brokers whose part of a page is stale or missing, each with the reason.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct BrokerDataGaps(BTreeMap<String, DataGap>);

/// Why a broker's data is stale or missing. Of two gaps, the page shows the one that sorts first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
enum DataGap {
    /// The broker refused a request, for this reason.
    Refused(String),
    /// The topic cannot be read at this broker. It is `null` in JSON.
    Unreadable,
    /// The broker did not respond. Holds the time of the cached response that is shown; 0 if there is none.
    Since(i64),
}

impl BrokerDataGaps {
    /// Marks the data of these brokers as missing entirely.
    pub fn missing<'a>(brokers: impl IntoIterator<Item = &'a String>) -> Self {
        Self(brokers.into_iter().map(|broker| (broker.clone(), DataGap::Since(0))).collect())
    }

    /// Records that a broker's data dates from `since`, in Unix milliseconds; 0 means that it is missing entirely.
    pub fn record_stale(&mut self, broker: &str, since: i64) {
        self.add(broker, DataGap::Since(since));
    }

    /// Records that a broker is unresponsive, and that the page has no data from it.
    pub fn record_missing(&mut self, broker: &str) {
        self.add(broker, DataGap::Since(0));
    }

    /// Records that a broker refused a request.
    pub fn record_refusal(&mut self, broker: &str, error: &AdminError) {
        self.add(broker, DataGap::Refused(explain(error)));
    }

    /// Records that the page's topic has no readable queue at a broker.
    pub fn record_unreadable(&mut self, broker: &str) {
        self.add(broker, DataGap::Unreadable);
    }

    /// Whether any broker's data is missing entirely.
    pub fn is_incomplete(&self) -> bool {
        self.0.values().any(|gap| *gap <= DataGap::Since(0))
    }

    /// The brokers that did not respond.
    pub fn unresponsive(&self) -> Vec<String> {
        self.0
            .iter()
            .filter(|(_, gap)| matches!(gap, DataGap::Since(_)))
            .map(|(broker, _)| broker.clone())
            .collect()
    }

    /// Whether the page shows a cached response for `broker`.
    pub fn has_stale_data(&self, broker: &str) -> bool {
        self.0.get(broker).is_some_and(|gap| *gap > DataGap::Since(0))
    }

    /// Whether a broker's data is stale or missing.
    pub fn contains(&self, broker: &str) -> bool {
        self.0.contains_key(broker)
    }

    /// Merges the gaps of another part of the page.
    pub fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|(broker, gap)| self.add(broker, gap.clone()));
    }

    fn add(&mut self, broker: &str, gap: DataGap) {
        if self.0.get(broker).is_none_or(|known| gap < *known) {
            self.0.insert(broker.to_owned(), gap);
        }
    }
}

/// One cache for each kind of response.
#[derive(Debug, Default)]
pub(crate) struct ResponseCaches {
    pub topics: ResponseCache<TopicStatsTable>,
    /// The consumer groups of a topic.
    pub consumers: ResponseCache<Vec<String>>,
    pub groups: ResponseCache<ConsumeStats>,
    pub members: ResponseCache<ConsumerConnection>,
    pub producers: ResponseCache<ProducerTableInfo>,
    pub configurations: ResponseCache<BrokerSettings>,
    /// Routes, from any name server.
    pub routes: ResponseCache<TopicRouteData>,
}

/// The cache limits of one kind of response.
pub(crate) trait Cacheable {
    /// The maximum age at which a cached response replaces a missing one.
    const CACHED_AGE_MAX_MS: i64 = CACHED_AGE_MAX_MS;

    /// The number of queues, groups, members or keys in the response.
    fn weight(&self) -> usize;
}

impl Cacheable for TopicStatsTable {
    fn weight(&self) -> usize {
        self.offset_table.len()
    }
}

impl Cacheable for Vec<String> {
    fn weight(&self) -> usize {
        self.len()
    }
}

impl Cacheable for ConsumeStats {
    fn weight(&self) -> usize {
        self.offset_table.len()
    }
}

impl Cacheable for ConsumerConnection {
    fn weight(&self) -> usize {
        self.connection_set.len() + self.subscription_table.len()
    }
}

impl Cacheable for ProducerTableInfo {
    fn weight(&self) -> usize {
        self.data.values().map(Vec::len).sum()
    }
}

impl Cacheable for TopicRouteData {
    /// A route never expires: it only selects the brokers to query, and no page shows it.
    const CACHED_AGE_MAX_MS: i64 = i64::MAX;

    fn weight(&self) -> usize {
        self.queue_datas.len() + self.broker_datas.len()
    }
}

impl Cacheable for BrokerSettings {
    fn weight(&self) -> usize {
        self.values.iter().count()
    }
}

/// Responses of one kind, by broker and by topic or group.
#[derive(Debug)]
pub(crate) struct ResponseCache<T>(Mutex<Inner<T>>);

#[derive(Debug)]
struct Inner<T> {
    responses: BTreeMap<(String, String), (i64, Arc<T>)>,
    weight: usize,
    /// When each broker was found unresponsive, so that a page with many requests waits for it only once.
    unresponsive_since: BTreeMap<String, Instant>,
}

impl<T> Default for ResponseCache<T> {
    fn default() -> Self {
        Self(Mutex::new(Inner { responses: BTreeMap::new(), weight: 0, unresponsive_since: BTreeMap::new() }))
    }
}

impl<T: Cacheable> ResponseCache<T> {
    /// Calls [`Self::fetch`] for several brokers at once, and leaves out those for which it fails.
    pub async fn fetch_all(
        &self,
        subject: &str,
        request: Vec<(String, Option<impl Future<Output = Result<T, AdminError>>>)>,
        late: &mut BrokerDataGaps,
    ) -> Vec<(String, Arc<T>)> {
        let responses = call_all(request, |(broker, request)| async move {
            let mut late = BrokerDataGaps::default();
            (self.fetch(&broker, subject, request, &mut late).await, broker, late)
        });
        let mut found = Vec::new();
        for (response, broker, gaps) in responses.await {
            late.extend(&gaps);
            found.extend(response.map(|response| (broker, response)));
        }
        found
    }

    /// Awaits `request`, and falls back to the cached response if the broker is unresponsive. Fails if the broker
    /// refuses, or nothing recent is cached. `request` is `None` if the broker has no listed address.
    pub async fn fetch(
        &self,
        broker: &str,
        subject: &str,
        request: Option<impl Future<Output = Result<T, AdminError>>>,
        late: &mut BrokerDataGaps,
    ) -> Result<Arc<T>, AdminError> {
        let key = (broker.to_owned(), subject.to_owned());
        let cached = self.0.lock().responses.get(&key).cloned();
        let was_unresponsive = self
            .0
            .lock()
            .unresponsive_since
            .get(broker)
            .is_some_and(|since| since.elapsed() < RESPONSE_TIMEOUT);
        let response = match request {
            None => None,
            // The broker has just failed to respond, so serve the cache without waiting again.
            Some(_) if cached.is_some() && was_unresponsive => None,
            Some(request) if cached.is_some() => tokio::time::timeout(RESPONSE_TIMEOUT, request).await.ok(),
            // With nothing to fall back on, wait for the full request timeout.
            Some(request) => Some(request.await),
        };
        let has_responded = response
            .as_ref()
            .is_some_and(|response| response.as_ref().err().is_none_or(|error| !is_unavailable(error)));
        if has_responded {
            self.0.lock().unresponsive_since.remove(broker);
        } else if !was_unresponsive {
            // Do not renew a recent entry, or skipped requests would keep the broker from being retried.
            self.0.lock().unresponsive_since.insert(broker.to_owned(), Instant::now());
        }
        match (response, cached.filter(|(since, _)| now_ms() - since <= T::CACHED_AGE_MAX_MS)) {
            (Some(Ok(response)), _) => {
                let response = Arc::new(response);
                self.0.lock().put(key, Arc::clone(&response));
                Ok(response)
            }
            (Some(Err(error)), _) if !is_unavailable(&error) => {
                // A refusal is authoritative: the topic may be deleted, or the permission revoked.
                self.0.lock().remove(&key);
                // Other refusals only mean that the broker has no such topic, group or member.
                if known_cause(&error).is_some() {
                    late.record_refusal(broker, &error);
                }
                Err(error)
            }
            (_, Some((since, response))) => {
                late.record_stale(broker, since);
                Ok(response)
            }
            (response, None) => {
                late.record_missing(broker);
                let unknown = || AdminError::BrokerUnknown { broker: broker.to_owned() };
                Err(response.and_then(Result::err).unwrap_or_else(unknown))
            }
        }
    }
}

impl<T: Cacheable> Inner<T> {
    fn put(&mut self, key: (String, String), response: Arc<T>) {
        self.remove(&key);
        self.weight += 1 + response.weight();
        self.responses.insert(key, (now_ms(), response));
        while self.weight > WEIGHT_MAX && self.responses.len() > 1 {
            let oldest = self.responses.iter().min_by_key(|(_, (at, _))| *at).map(|(key, _)| key.clone());
            oldest.iter().for_each(|key| self.remove(key));
        }
    }

    fn remove(&mut self, key: &(String, String)) {
        if let Some((_, response)) = self.responses.remove(key) {
            self.weight -= 1 + response.weight();
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::ResponseCode;

    use protocol::body::{MessageQueue, TopicOffset};

    use super::*;

    fn stats(queues: i32) -> TopicStatsTable {
        let queue = |id| (MessageQueue::new("T", "b", id), TopicOffset::default());
        TopicStatsTable { offset_table: (0..queues).map(queue).collect(), ..TopicStatsTable::default() }
    }

    fn refused(code: ResponseCode) -> AdminError {
        AdminError::Refused { peer: "b".to_owned(), code: code.number(), remark: String::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_response_keeps_the_cached_one_and_reports_its_age() {
        let cache = ResponseCache::<TopicStatsTable>::default();
        let mut late = BrokerDataGaps::default();
        let first = cache.fetch("b", "T", Some(async { Ok(stats(4)) }), &mut late).await.unwrap();
        assert_eq!((first.offset_table.len(), &late), (4, &BrokerDataGaps::default()));
        let never = Some(std::future::pending());
        assert_eq!(*cache.fetch("b", "T", never, &mut late).await.unwrap(), *first);
        assert!(late.0["b"] > DataGap::Since(0));
        let busy = Some(async { Err(refused(ResponseCode::SystemBusy)) });
        assert_eq!(*cache.fetch("b", "T", busy, &mut late).await.unwrap(), *first);
        let moving = None::<std::future::Ready<_>>;
        assert_eq!(*cache.fetch("b", "T", moving, &mut late).await.unwrap(), *first);
        tokio::time::advance(RESPONSE_TIMEOUT).await;
        let deleted = Some(async { Err(refused(ResponseCode::TopicNotExist)) });
        assert!(cache.fetch("b", "T", deleted, &mut late).await.is_err(), "that is an answer");
        let nothing = None::<std::future::Ready<_>>;
        assert!(cache.fetch("b", "T", nothing, &mut late).await.is_err());
        assert_eq!(late.0["b"], DataGap::Since(0));
    }

    #[tokio::test]
    async fn a_page_queries_its_brokers_concurrently_and_records_the_missing_ones() {
        let (cache, mut late) = (ResponseCache::<TopicStatsTable>::default(), BrokerDataGaps::default());
        let barrier = &tokio::sync::Barrier::new(2);
        let request = |queues| async move {
            barrier.wait().await;
            Ok(stats(queues))
        };
        let [a, b, c] = ["a", "b", "c"].map(str::to_owned);
        let brokers = vec![(a.clone(), Some(request(1))), (b.clone(), None), (c.clone(), Some(request(3)))];
        let found = cache.fetch_all("T", brokers, &mut late).await;
        assert_eq!(found, [(a, stats(1).into()), (c, stats(3).into())]);
        assert_eq!(late, BrokerDataGaps::missing([&b]));
    }

    #[tokio::test]
    async fn a_response_that_is_too_old_counts_as_missing() {
        let (cache, mut late) = (ResponseCache::<TopicStatsTable>::default(), BrokerDataGaps::default());
        cache.fetch("b", "T", Some(async { Ok(stats(4)) }), &mut late).await.unwrap();
        cache.0.lock().responses.values_mut().for_each(|(at, _)| *at -= CACHED_AGE_MAX_MS + 1);
        assert!(cache.fetch("b", "T", None::<std::future::Ready<_>>, &mut late).await.is_err());
        assert!(late.is_incomplete());
    }

    #[tokio::test]
    async fn a_page_learns_of_refused_credentials() {
        let (cache, mut late) = (ResponseCache::<TopicStatsTable>::default(), BrokerDataGaps::default());
        let (code, remark) = (ResponseCode::NoPermission.number(), auth::AuthError::NoUser.to_string());
        let refusal = Some(async { Err(AdminError::Refused { peer: "b".to_owned(), code, remark }) });
        assert!(cache.fetch("b", "T", refusal, &mut late).await.is_err());
        late.record_stale("b", 7);
        assert!(serde_json::to_string(&late).unwrap().starts_with(r#"{"b":"Missing credentials"#));
    }

    #[tokio::test]
    async fn the_cache_has_a_size_limit() {
        let (cache, mut late) = (ResponseCache::default(), BrokerDataGaps::default());
        for topic in 0..30 {
            let request = Some(async { Ok(stats(10_000)) });
            cache.fetch("b", &topic.to_string(), request, &mut late).await.unwrap();
        }
        let inner = cache.0.lock();
        assert!(inner.weight <= WEIGHT_MAX && inner.responses.len() == 9, "{}", inner.responses.len());
    }
}
