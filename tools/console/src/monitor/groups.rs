//! Polls the lag and the members of every consumer group.
//!
//! Invariant: polling takes at most a fifth of the time, so ten thousand groups take longer to poll than a hundred, but
//! load the brokers no more. The lag is charted, so it is polled just as often while no page is open.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use admin::concurrency::call_all;
use admin::groups::{self, is_system_group};
use admin::inventory::TopicProgress;
use parking_lot::{Mutex, RwLock};
use protocol::body::ConsumeStats;
use serde::Serialize;

use crate::console::Console;
use crate::monitor::offset_sums::OffsetSums;
use crate::monitor::pacing::PollCycle;
use crate::monitor::rate::WindowedRate;
use crate::monitor::{ChartPoint, TimeSeries, now_ms, pause_after_poll};
use crate::response_cache::{BrokerDataGaps, CACHED_AGE_MAX_MS, is_unavailable};

/// The minimum time between member counts while no page is open. A count takes one request per master and group.
const IDLE_COUNT_INTERVAL: Duration = Duration::from_secs(30);

/// One consumer group at its last poll.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct GroupView {
    pub name: String,
    /// The poll time, in Unix milliseconds.
    pub at: i64,
    /// Messages that the group has not consumed yet, retries included.
    pub lag: i64,
    /// Messages consumed per second, from the committed offsets. The brokers' own rate counts fetches instead.
    pub rate: f64,
    /// Connected members; `None` if no broker responded.
    pub members: Option<usize>,
    /// Each topic that it consumes.
    pub topics: Vec<TopicLag>,
    /// The brokers that did not respond, with the time of the stale response used for each.
    pub late: BrokerDataGaps,
}

impl GroupView {
    /// A view without any statistics.
    fn unknown(name: &str, at: i64) -> Self {
        Self { name: name.to_owned(), at, rate: ChartPoint::UNKNOWN.into(), ..Self::default() }
    }
}

/// The lag of a group in one topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct TopicLag {
    pub topic: String,
    pub lag: i64,
    /// Messages consumed per second.
    pub rate: f64,
    /// Store time of the message consumed last; 0 when there is none.
    pub consumed_to: i64,
}

/// The last poll results of all groups. A result that is too old is returned without its statistics.
#[derive(Debug, Default)]
pub(crate) struct PolledGroups {
    table: RwLock<BTreeMap<String, (GroupView, TimeSeries)>>,
    cycle: PollCycle,
    has_stale_member_counts: AtomicBool,
}

impl PolledGroups {
    /// The last state of a group, with its lag and rate over time.
    pub fn get(&self, group: &str) -> Option<(GroupView, TimeSeries)> {
        self.table.read().get(group).map(|(view, series)| (self.current_view(view), series.clone()))
    }

    /// The last state of a group, and up to 30 points of its lag.
    pub fn sparkline(&self, group: &str) -> Option<(GroupView, Vec<ChartPoint>)> {
        self.table.read().get(group).map(|(view, series)| (self.current_view(view), series.sparkline(30)))
    }

    pub fn view(&self, group: &str) -> Option<GroupView> {
        self.table.read().get(group).map(|(view, _)| self.current_view(view))
    }

    /// Messages consumed per second by all groups, by topic.
    pub fn rates_by_topic(&self) -> BTreeMap<String, f64> {
        let (table, mut rates) = (self.table.read(), BTreeMap::new());
        let current = table.values().filter(|(view, _)| self.cycle.is_current(view.at));
        for lag in current.flat_map(|(view, _)| &view.topics) {
            *rates.entry(lag.topic.clone()).or_default() += lag.rate;
        }
        rates
    }

    /// The last state of every group except the system groups.
    pub fn all(&self) -> Vec<GroupView> {
        let table = self.table.read();
        table
            .values()
            .filter(|(view, _)| !is_system_group(&view.name))
            .map(|(view, _)| self.current_view(view))
            .collect()
    }

    /// Whether the last poll skipped counting members. A page's first request triggers a poll that counts them.
    pub fn has_stale_member_counts(&self) -> bool {
        self.has_stale_member_counts.load(Relaxed)
    }

    fn current_view(&self, view: &GroupView) -> GroupView {
        if self.cycle.is_current(view.at) { view.clone() } else { GroupView::unknown(&view.name, view.at) }
    }

    fn put(&self, view: GroupView) {
        #[expect(clippy::cast_precision_loss, clippy::cast_possible_truncation, reason = "only for charts")]
        let point = if view.rate.is_nan() || view.late.is_incomplete() {
            ChartPoint(view.at, ChartPoint::UNKNOWN, ChartPoint::UNKNOWN)
        } else {
            ChartPoint(view.at, view.lag as f32, view.rate as f32)
        };
        let mut table = self.table.write();
        let (stored, series) = table.entry(view.name.clone()).or_default();
        *stored = view;
        series.add(point);
    }
}

/// Polls until it is dropped.
pub(crate) async fn run(console: &Console) {
    let (mut poller, monitor) = (GroupPoller::default(), &console.monitor);
    loop {
        let started_ms = now_ms();
        let pause = poller.poll_once(console).await;
        monitor.polled.notify_waiters();
        if monitor.groups.has_stale_member_counts() {
            monitor.page_activity.pause(started_ms, pause).await;
        } else {
            tokio::time::sleep(pause).await;
        }
    }
}

/// The state carried from one poll to the next.
#[derive(Debug, Default)]
struct GroupPoller {
    /// By group: each broker's last response, so that a timeout does not lower the total.
    by_broker: Mutex<BTreeMap<String, StatsByBroker>>,
    /// All groups' offsets, fetched in one request per broker.
    sums: OffsetSums,
    /// The start of the last poll that counted members.
    counted_at: Option<Instant>,
}

impl GroupPoller {
    /// Polls all groups once, and returns the pause before the next poll.
    async fn poll_once(&mut self, console: &Console) -> Duration {
        let (start, groups) = (Instant::now(), &console.monitor.groups);
        let counts_members = console.monitor.page_activity.is_active()
            || self.counted_at.is_none_or(|counted_at| counted_at.elapsed() >= IDLE_COUNT_INTERVAL);
        self.poll_all(console, counts_members).await;
        groups.has_stale_member_counts.store(!counts_members, Relaxed);
        let pause = pause_after_poll(start);
        // Polls that count members take longer, so they determine when a result is too old.
        if counts_members {
            self.counted_at = Some(start);
            groups.cycle.set(start.elapsed() + pause);
        }
        pause
    }

    async fn poll_all(&mut self, console: &Console, counts_members: bool) {
        let Ok(known) = console.metadata.groups(&console.session).await else { return };
        let masters = &console.metadata.masters(&console.session).await.unwrap_or_default();
        self.sums.refresh(&console.session, masters).await;
        let Self { by_broker, sums, .. } = &*self;
        let targets =
            known.all.iter().map(|group| (group.name.clone(), group.configs.keys().cloned().collect()));
        call_all(targets, |(name, hosting_brokers): (String, BTreeSet<String>)| async move {
            let responses = poll_group(console, &name, masters, sums, counts_members).await;
            let mut by_broker = by_broker.lock();
            let group_parts = by_broker.entry(name.clone()).or_default();
            let view = view(&name, group_parts, responses, &hosting_brokers, now_ms());
            console.monitor.groups.put(view.unwrap_or_else(|| GroupView::unknown(&name, now_ms())));
        })
        .await;
        let names: BTreeSet<&String> = known.all.iter().map(|group| &group.name).collect();
        console.monitor.groups.table.write().retain(|name, _| names.contains(name));
        by_broker.lock().retain(|name, _| names.contains(name));
    }
}

/// One broker's statistics of a consumer group. `at` is the time of the response, in Unix milliseconds.
#[derive(Clone, Debug, Default)]
struct BrokerGroupStats {
    at: i64,
    members: Option<usize>,
    topics: BTreeMap<String, PolledProgress>,
}

/// A group in one topic of one broker.
#[derive(Clone, Debug, Default)]
struct PolledProgress {
    totals: TopicProgress,
    rate: WindowedRate,
}

/// One group's statistics, by broker name.
type StatsByBroker = BTreeMap<String, BrokerGroupStats>;

/// Fetches a group's statistics from every master; `None` for one that did not respond.
async fn poll_group(
    console: &Console,
    group: &str,
    masters: &BTreeMap<String, String>,
    sums: &OffsetSums,
    counts_members: bool,
) -> BTreeMap<String, Option<BrokerGroupStats>> {
    let mut responses = BTreeMap::new();
    for (broker, address) in masters {
        let members = if counts_members {
            groups::member_count(&console.session, address, group).await.ok()
        } else {
            None
        };
        let response = match sums.get(address, group, now_ms()) {
            Some((at, stats)) => Some(summarize(stats, members, at)),
            None => stats_at_broker(console, address, group)
                .await
                .map(|stats| summarize(&stats, members, now_ms())),
        };
        responses.insert(broker.clone(), response);
    }
    responses
}

async fn stats_at_broker(console: &Console, address: &str, group: &str) -> Option<ConsumeStats> {
    match groups::stats_at_broker(&console.session, address, group, None).await {
        Ok(stats) => Some(stats),
        Err(error) if is_unavailable(&error) => None,
        // A broker without this group responds with an error.
        Err(_) => Some(ConsumeStats::default()),
    }
}

fn summarize(stats: &ConsumeStats, members: Option<usize>, at: i64) -> BrokerGroupStats {
    let without_rate = |(topic, totals)| (topic, PolledProgress { totals, rate: WindowedRate::default() });
    let topics = TopicProgress::by_topic([stats]).into_iter().map(without_rate).collect();
    BrokerGroupStats { at, members, topics }
}

/// Merges `responses` into `by_broker`, the last statistics of each broker, and sums them. Returns `None` if no broker has
/// responded recently.
fn view(
    group: &str,
    by_broker: &mut StatsByBroker,
    responses: BTreeMap<String, Option<BrokerGroupStats>>,
    hosting_brokers: &BTreeSet<String>,
    now: i64,
) -> Option<GroupView> {
    // If a broker timed out, or hosts the group but has no master, use its last response until that is too old.
    by_broker.retain(|broker, part| match responses.get(broker) {
        Some(Some(_)) => true,
        response => {
            (response.is_some() || hosting_brokers.contains(broker)) && now - part.at <= CACHED_AGE_MAX_MS
        }
    });
    let mut late = BrokerDataGaps::default();
    for broker in hosting_brokers.iter().filter(|broker| !responses.contains_key(*broker)) {
        late.record_stale(broker, by_broker.get(broker).map_or(0, |part| part.at));
    }
    for (broker, response) in responses {
        let before = by_broker.get(&broker);
        match response {
            Some(mut part) => {
                for (topic, progress) in &mut part.topics {
                    let known = before.and_then(|before| before.topics.get(topic));
                    progress.rate = known.map(|known| known.rate.clone()).unwrap_or_default();
                    progress.rate.add(part.at, progress.totals.consumed);
                }
                let members = part.members.or_else(|| before.and_then(|before| before.members));
                by_broker.insert(broker, BrokerGroupStats { members, ..part });
            }
            None => late.record_stale(&broker, before.map_or(0, |part| part.at)),
        }
    }
    let mut topics: BTreeMap<&str, TopicLag> = BTreeMap::new();
    for (topic, progress) in by_broker.values().flat_map(|part| &part.topics) {
        let entry = topics.entry(topic).or_default();
        entry.topic.clone_from(topic);
        entry.lag += progress.totals.lag;
        entry.rate += progress.rate.per_second().unwrap_or(0.0);
        entry.consumed_to = entry.consumed_to.max(progress.totals.consumed_to);
    }
    (!by_broker.is_empty()).then(|| GroupView {
        name: group.to_owned(),
        at: now,
        lag: topics.values().map(|topic| topic.lag).sum(),
        rate: topics.values().fold(0.0, |sum, topic| sum + topic.rate),
        members: by_broker.values().filter_map(|part| part.members).max(),
        topics: topics.into_values().collect(),
        late,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock};

    use admin::inventory::QUEUE_SUMS;
    use protocol::body::{Body, ConsumeStatsList, MessageQueue, OffsetWrapper};
    use protocol::{RemotingCommand, RequestCode, ResponseCode};
    use serde_json::json;

    use super::*;
    use crate::test_server::server;

    /// The response of a server that is name server and broker. Its groups `g` and `h` have a lag of 7, and no member.
    fn respond(code: RequestCode, address: &str) -> RemotingCommand {
        let offsets = OffsetWrapper { broker_offset: 7, ..OffsetWrapper::default() };
        let offset_table = [(MessageQueue::new("T", "b", 0), offsets)].into();
        let stats = ConsumeStats { offset_table, consume_tps: 0.0 };
        let body = match code {
            RequestCode::GetBrokerClusterInfo => {
                let broker = json!({"brokerName": "b", "brokerAddrs": {"0": address}});
                json!({"brokerAddrTable": {"b": broker}}).to_string().into()
            }
            RequestCode::GetAllSubscriptionGroupConfig => {
                json!({"subscriptionGroupTable": {"g": {}, "h": {}}}).to_string().into()
            }
            RequestCode::GetBrokerConsumeStats => {
                let groups = ["g", "h"].map(|group| [(group.to_owned(), vec![stats.clone()])].into());
                ConsumeStatsList { consume_stats_list: groups.into(), ..ConsumeStatsList::default() }.encode()
            }
            RequestCode::GetConsumeStats => stats.encode(),
            _ => return RemotingCommand::response(ResponseCode::ConsumerNotOnline),
        };
        RemotingCommand::response(ResponseCode::Success).with_body(body)
    }

    /// Counts the requests for all offsets, for one group's offsets, and for members, in two idle polls and one with an
    /// open page.
    async fn requests_of_three_polls(has_sums: bool) -> Vec<[usize; 3]> {
        let (address, codes) = (Arc::new(OnceLock::<String>::new()), Arc::new(Mutex::new(Vec::new())));
        let (own, recorded) = (Arc::clone(&address), Arc::clone(&codes));
        let server = server(move |request| {
            let code = request.request_code()?;
            recorded.lock().push(code);
            let response = respond(code, own.get()?);
            Some(if has_sums { response.with_ext(QUEUE_SUMS, "true") } else { response })
        });
        let console = Console::start(address.get_or_init(|| server.local_addr().to_string()), None, None);
        let (mut poller, mut counts) = (GroupPoller::default(), Vec::new());
        for round in 0..3 {
            if round == 2 {
                console.monitor.record_page_request(now_ms());
            }
            poller.poll_once(&console).await;
            let view = console.monitor.groups.view("h").unwrap();
            assert_eq!((view.lag, view.members), (7, Some(0)));
            assert_eq!(console.monitor.groups.has_stale_member_counts(), round == 1);
            let codes = std::mem::take(&mut *codes.lock());
            let counted = [
                RequestCode::GetBrokerConsumeStats,
                RequestCode::GetConsumeStats,
                RequestCode::GetConsumerConnectionList,
            ];
            counts.push(counted.map(|counted| codes.iter().filter(|code| **code == counted).count()));
        }
        counts
    }

    #[tokio::test]
    async fn an_idle_poll_makes_one_request_for_all_groups() {
        assert_eq!(requests_of_three_polls(true).await, [[1, 0, 2], [1, 0, 0], [1, 0, 2]]);
    }

    #[tokio::test]
    async fn a_broker_without_sums_is_queried_for_them_once_and_then_for_each_group() {
        assert_eq!(requests_of_three_polls(false).await, [[1, 2, 2], [0, 2, 0], [0, 2, 2]]);
    }

    #[test]
    fn lag_is_the_sum_over_all_queues_except_dead_letters() {
        let offsets = |broker_offset, consumer_offset| OffsetWrapper {
            broker_offset,
            consumer_offset,
            ..OffsetWrapper::default()
        };
        let stats = ConsumeStats {
            offset_table: [
                (MessageQueue::new("T", "b", 0), offsets(10, 4)),
                (MessageQueue::new("T", "b", 1), offsets(10, 12)),
                (MessageQueue::new("%RETRY%g", "b", 0), offsets(3, 1)),
                (MessageQueue::new("%DLQ%g", "b", 0), offsets(9, 0)),
            ]
            .into(),
            consume_tps: 1.5,
        };
        let responses = BTreeMap::from([("b".to_owned(), Some(summarize(&stats, Some(2), 7)))]);
        let view = view("g", &mut StatsByBroker::new(), responses, &BTreeSet::new(), 7).unwrap();
        assert_eq!((view.lag, view.topics.len(), view.members), (8, 2, Some(2)));
    }

    #[test]
    fn the_rate_follows_what_is_committed_or_acknowledged_and_not_what_is_fetched() {
        let mut by_broker = StatsByBroker::new();
        let mut rate = |seconds: i64, consumer_offset, acknowledged| {
            let offsets = OffsetWrapper {
                broker_offset: 1000 + seconds * 100,
                pull_offset: 1000 + seconds * 100,
                consumer_offset,
                acknowledged,
                ..OffsetWrapper::default()
            };
            let offset_table = [(MessageQueue::new("T", "b", 0), offsets)].into();
            let part = summarize(&ConsumeStats { offset_table, consume_tps: 100.0 }, Some(1), seconds * 1000);
            view("g", &mut by_broker, [("b".to_owned(), Some(part))].into(), &BTreeSet::new(), 0)
                .unwrap()
                .rate
        };
        let rates = [rate(0, 500, None), rate(20, 500, None), rate(40, 700, None), rate(60, 700, Some(40))];
        assert_eq!(rates, [0.0, 0.0, 10.0, 2.0]);
    }

    #[test]
    fn an_unresponsive_broker_keeps_its_lag_until_its_last_response_is_too_old() {
        let (a, b) = ("a".to_owned(), "b".to_owned());
        let hosting_brokers = BTreeSet::from([a.clone(), b.clone()]);
        let part = |at, lag| {
            let totals = TopicProgress { lag, ..TopicProgress::default() };
            let topics = [("T".to_owned(), PolledProgress { totals, ..PolledProgress::default() })].into();
            Some(BrokerGroupStats { at, members: Some(1), topics })
        };
        let mut by_broker = StatsByBroker::new();
        let mut poll = |responses: Vec<(&String, Option<BrokerGroupStats>)>, now| {
            let responses = responses.into_iter().map(|(broker, part)| (broker.clone(), part)).collect();
            view("g", &mut by_broker, responses, &hosting_brokers, now)
        };
        assert_eq!(poll(vec![(&a, None), (&b, None)], 1), None);
        let whole = poll(vec![(&a, part(2, 10)), (&b, part(2, 5))], 2).unwrap();
        assert_eq!((whole.lag, &whole.late), (15, &BrokerDataGaps::default()));
        let mut since = BrokerDataGaps::default();
        since.record_stale("b", 2);
        let late = poll(vec![(&a, part(3, 11)), (&b, None)], 3).unwrap();
        assert_eq!((late.lag, &late.late), (16, &since));
        let electing = poll(vec![(&a, part(4, 12))], 4).unwrap();
        assert_eq!((electing.lag, &electing.late), (17, &since));
        let down = poll(vec![(&a, part(CACHED_AGE_MAX_MS + 3, 12))], CACHED_AGE_MAX_MS + 3).unwrap();
        assert_eq!((down.lag, &down.late), (12, &BrokerDataGaps::missing([&b])));
    }
}
