//! The first page: the brokers, their traffic, events, and the findings of the last *checkup*, which is a periodic run
//! of `mqadmin doctor`'s rules.

use std::collections::BTreeMap;

use admin::console_users::ConsoleRole;
use admin::inventory::TopicKind;
use diagnostics::TieredFacts;
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::error_causes::known_cause;
use crate::monitor::{BrokerEvent, ChartPoint, ClusterView, GroupView, Notice, PageFindings};
use crate::pages::topics::cluster_and_broker_names;
use crate::probe::Availability;
use crate::response_cache::{BrokerDataGaps, RESPONSE_TIMEOUT};

/// How many consumer groups are shown, highest lag first.
const GROUPS_MAX: usize = 8;

#[derive(Debug, Serialize)]
pub(super) struct Overview {
    cluster: ClusterView,
    /// The state of the cluster in one sentence; `None` while it is unknown.
    headline: Option<String>,
    #[serde(flatten)]
    findings: PageFindings,
    notices: Vec<Notice>,
    events: Vec<BrokerEvent>,
    /// Messages in and out per second, by broker name.
    traffic: BTreeMap<String, Vec<ChartPoint>>,
    /// `None` if the availability probe is disabled.
    availability: Option<Availability>,
    groups: Vec<GroupSparkline>,
    /// `None` until a broker has responded.
    topic_count: Option<usize>,
    group_count: usize,
    /// The brokers that timed out or refused to list their topics.
    late: BrokerDataGaps,
    /// The processes with tiered storage, as of the last checkup.
    tiered: Vec<TieredProcess>,
    group_addresses: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
pub(super) struct TieredProcess {
    pub broker: String,
    address: String,
    #[serde(flatten)]
    status: TieredFacts,
}

/// A group with a sparkline of its lag.
#[derive(Debug, Serialize)]
pub(super) struct GroupSparkline {
    #[serde(flatten)]
    pub view: GroupView,
    pub points: Vec<ChartPoint>,
}

pub(super) async fn show(console: &Console, role: ConsoleRole) -> Result<Overview, ConsoleError> {
    let cluster = console.monitor.current_cluster()?;
    let mut groups = console.monitor.groups.all();
    let checkup = console.monitor.checkup.read().clone();
    let findings = checkup.as_ref().map(|checkup| checkup.all(role)).unwrap_or_default();
    let group_count = groups.len();
    groups.sort_by(|one, other| other.lag.cmp(&one.lag).then_with(|| one.name.cmp(&other.name)));
    groups.truncate(GROUPS_MAX);
    let with_sparkline = |group: GroupView| console.monitor.groups.sparkline(&group.name);
    let groups =
        groups.into_iter().filter_map(with_sparkline).map(|(view, points)| GroupSparkline { view, points });
    let (topic_count, late) = topic_count(console, &cluster).await;
    Ok(Overview {
        headline: checkup.map(|checkup| checkup.headline(&cluster)),
        notices: findings.notices(),
        findings,
        events: console.monitor.events.lock().latest(),
        traffic: console
            .monitor
            .traffic
            .lock()
            .iter()
            .map(|(name, series)| (name.clone(), series.fine_points()))
            .collect(),
        availability: console.probe_results.lock().availability(),
        groups: groups.collect(),
        topic_count,
        group_count,
        late,
        tiered: tiered(console),
        group_addresses: group_addresses(console),
        cluster,
    })
}

/// The number of application topics, and the brokers that did not list theirs. Waits at most `RESPONSE_TIMEOUT`.
pub(super) async fn topic_count(console: &Console, cluster: &ClusterView) -> (Option<usize>, BrokerDataGaps) {
    let mut late = BrokerDataGaps::default();
    match tokio::time::timeout(RESPONSE_TIMEOUT, console.metadata.topics(&console.session)).await {
        Ok(Ok(topics)) => {
            let names = cluster_and_broker_names(console);
            let own = topics
                .all
                .iter()
                .filter(|topic| TopicKind::classify(&topic.name, &names) == TopicKind::Application);
            return (Some(own.count()), topics.late.clone());
        }
        Ok(Err(error)) if known_cause(&error).is_some() => {
            cluster.brokers.iter().for_each(|broker| late.record_refusal(&broker.name, &error));
        }
        _ => {}
    }
    (None, late)
}

/// The processes with tiered storage, as of the last checkup.
pub(super) fn tiered(console: &Console) -> Vec<TieredProcess> {
    let checkup = console.monitor.checkup.read().clone();
    let all = checkup.iter().flat_map(|checkup| checkup.snapshot.tiered());
    let process = |(broker, address, status): (&str, &str, &TieredFacts)| TieredProcess {
        broker: broker.to_owned(),
        address: address.to_owned(),
        status: status.clone(),
    };
    all.map(process).collect()
}

/// Each Raft group's shared client address (`raftGroupAddress`) by broker name, as of the last checkup.
pub(super) fn group_addresses(console: &Console) -> BTreeMap<String, String> {
    let checkup = console.monitor.last_checkup.read().clone();
    let all = checkup.iter().flat_map(|checkup| checkup.snapshot.group_addresses());
    all.map(|(broker, address)| (broker.to_owned(), address.to_owned())).collect()
}
