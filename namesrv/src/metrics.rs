//! The metrics of a name server, for `/metrics`.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering};

use daemon::metrics::{Collector, DescriptorEncoder, write_counter, write_gauge};
use parking_lot::Mutex;
use protocol::{RequestCode, ResponseCode};
use remoting::Server;

use crate::state::NamesrvState;

/// The requests that a name server serves.
pub const REQUESTS: &[RequestCode] = &[
    RequestCode::PutKvConfig,
    RequestCode::GetKvConfig,
    RequestCode::DeleteKvConfig,
    RequestCode::QueryDataVersion,
    RequestCode::RegisterBroker,
    RequestCode::UnregisterBroker,
    RequestCode::BrokerHeartbeat,
    RequestCode::GetBrokerMemberGroup,
    RequestCode::GetRouteInfoByTopic,
    RequestCode::GetBrokerClusterInfo,
    RequestCode::WipeWritePermOfBroker,
    RequestCode::AddWritePermOfBroker,
    RequestCode::GetAllTopicListFromNameServer,
    RequestCode::DeleteTopicInNamesrv,
    RequestCode::RegisterTopicInNamesrv,
    RequestCode::GetKvListByNamespace,
    RequestCode::GetTopicsByCluster,
    RequestCode::GetSystemTopicListFromNs,
    RequestCode::GetUnitTopicList,
    RequestCode::GetHasUnitSubTopicList,
    RequestCode::GetHasUnitSubUnunitTopicList,
    RequestCode::UpdateNamesrvConfig,
    RequestCode::GetNamesrvConfig,
    RequestCode::ForgetBroker,
];

#[derive(Debug)]
pub(crate) struct RequestCounters {
    requests: HashMap<i32, AtomicU64>,
    unknown: AtomicU64,
    refused: Mutex<BTreeMap<&'static str, u64>>,
    routes_cached: AtomicU64,
}

impl Default for RequestCounters {
    fn default() -> Self {
        Self {
            requests: REQUESTS.iter().map(|code| (code.number(), AtomicU64::new(0))).collect(),
            unknown: AtomicU64::new(0),
            refused: Mutex::default(),
            routes_cached: AtomicU64::new(0),
        }
    }
}

impl RequestCounters {
    pub(crate) fn count_request(&self, code: i32) {
        self.requests.get(&code).unwrap_or(&self.unknown).fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_refusal(&self, code: ResponseCode) {
        *self.refused.lock().entry(code.name()).or_default() += 1;
    }

    pub(crate) fn count_cache_hit(&self) {
        self.routes_cached.fetch_add(1, Ordering::Relaxed);
    }
}

/// Writes the metrics page for each scrape.
#[derive(Debug)]
pub(crate) struct NamesrvCollector {
    pub(crate) state: Weak<NamesrvState>,
    pub(crate) servers: Weak<Vec<Server>>,
}

impl Collector for NamesrvCollector {
    fn encode(&self, mut page: DescriptorEncoder<'_>) -> fmt::Result {
        // Both are gone only while the name server stops.
        let (Some(state), Some(servers)) = (self.state.upgrade(), self.servers.upgrade()) else {
            return Ok(());
        };
        let counters = &state.counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let requests = REQUESTS.iter().map(|code| (code.name(), read(&counters.requests[&code.number()])));
        let requests = requests.chain([("unknown", read(&counters.unknown))]);
        let requests = requests.map(|(name, count)| ([("request_code", name)], count));
        write_counter(&mut page, "rocketmq_namesrv_requests", "requests, by request code", requests)?;
        let refused = counters.refused.lock().clone();
        let refused = refused.into_iter().map(|(name, count)| ([("response_code", name)], count));
        write_counter(&mut page, "rocketmq_namesrv_refused", "rejected requests, by response code", refused)?;
        let help = "route responses served from the cache";
        write_counter(
            &mut page,
            "rocketmq_namesrv_routes_cached",
            help,
            [(NO_LABELS, read(&counters.routes_cached))],
        )?;
        let dropped = [(NO_LABELS, daemon::output::dropped_lines())];
        let help = "log lines that could not be written";
        write_counter(&mut page, "rocketmq_namesrv_log_lines_dropped", help, dropped)?;
        let (brokers, topics) = {
            let table = state.table.read();
            (table.address_count(), table.topic_count())
        };
        let mut gauge = |name, help, value: usize| write_gauge(&mut page, name, help, [(NO_LABELS, value)]);
        gauge("rocketmq_namesrv_brokers", "registered brokers", brokers)?;
        gauge("rocketmq_namesrv_topics", "topics in the route table", topics)?;
        gauge(
            "rocketmq_namesrv_connections",
            "open connections",
            servers.iter().map(Server::connections).sum::<usize>(),
        )
    }
}

const NO_LABELS: [(&str, &str); 0] = [];
