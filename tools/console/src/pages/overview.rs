//! The first page: the brokers, their traffic, events, and findings for the operator.

use std::collections::BTreeMap;

use admin::console_users::Role;
use diagnostics::Tiered;
use serde::Serialize;

use crate::answers::{Late, PATIENCE};
use crate::console::Console;
use crate::error::ConsoleError;
use crate::pages::topics::{Kind, own_names};
use crate::probe::Availability;
use crate::refusal::cause;
use crate::watch::{ClusterView, Event, Findings, GroupView, Notice, Point};

/// Groups that are shown here: those with the highest lag.
const GROUPS: usize = 8;

#[derive(Debug, Serialize)]
pub(super) struct Overview {
    cluster: ClusterView,
    /// The state of the cluster in one sentence; `None` while it is unknown.
    headline: Option<String>,
    #[serde(flatten)]
    findings: Findings,
    notices: Vec<Notice>,
    events: Vec<Event>,
    /// Messages a second in and out, by broker name.
    traffic: BTreeMap<String, Vec<Point>>,
    /// `None` without the probe.
    availability: Option<Availability>,
    groups: Vec<Sketched>,
    /// `None` until a broker has answered.
    topic_count: Option<usize>,
    group_count: usize,
    /// The brokers that did not list their topics. One that refuses the console is not unreachable.
    late: Late,
    /// The processes with tiered storage, as of the last checkup.
    tiered: Vec<TieredProcess>,
    group_addresses: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
pub(super) struct TieredProcess {
    pub broker: String,
    address: String,
    #[serde(flatten)]
    status: Tiered,
}

/// A group with a few points of its lag.
#[derive(Debug, Serialize)]
pub(super) struct Sketched {
    #[serde(flatten)]
    pub view: GroupView,
    pub points: Vec<Point>,
}

pub(super) async fn show(console: &Console, role: Role) -> Result<Overview, ConsoleError> {
    let cluster = console.watched.current_cluster()?;
    let mut groups = console.watched.groups.all();
    let checkup = console.watched.checkup.read().clone();
    let findings = checkup.as_ref().map(|checkup| checkup.all(role)).unwrap_or_default();
    let group_count = groups.len();
    groups.sort_by(|one, other| other.lag.cmp(&one.lag).then_with(|| one.name.cmp(&other.name)));
    groups.truncate(GROUPS);
    let sketched = |group: GroupView| console.watched.groups.sketch(&group.name);
    let groups = groups.into_iter().filter_map(sketched).map(|(view, points)| Sketched { view, points });
    let (topic_count, late) = topic_count(console, &cluster).await;
    Ok(Overview {
        headline: checkup.map(|checkup| checkup.headline(&cluster)),
        notices: findings.notices(),
        findings,
        events: console.watched.events.lock().latest(),
        traffic: console
            .watched
            .traffic
            .lock()
            .iter()
            .map(|(name, series)| (name.clone(), series.fine()))
            .collect(),
        availability: console.probed.lock().availability(),
        groups: groups.collect(),
        topic_count,
        group_count,
        late,
        tiered: tiered(console),
        group_addresses: group_addresses(console),
        cluster,
    })
}

/// The number of the applications' topics, and the brokers that did not list theirs. A late list does not delay the page.
pub(super) async fn topic_count(console: &Console, cluster: &ClusterView) -> (Option<usize>, Late) {
    let mut late = Late::default();
    match tokio::time::timeout(PATIENCE, console.directory.topics(&console.session)).await {
        Ok(Ok(topics)) => {
            let names = own_names(console);
            let own = topics.all.iter().filter(|topic| Kind::of(&topic.name, &names) == Kind::Own);
            return (Some(own.count()), topics.late.clone());
        }
        Ok(Err(error)) if cause(&error).is_some() => {
            cluster.brokers.iter().for_each(|broker| late.refuse(&broker.name, &error));
        }
        _ => {}
    }
    (None, late)
}

/// The processes with tiered storage, as of the last checkup.
pub(super) fn tiered(console: &Console) -> Vec<TieredProcess> {
    let checkup = console.watched.checkup.read().clone();
    let all = checkup.iter().flat_map(|checkup| checkup.snapshot.tiered());
    let process = |(broker, address, status): (&str, &str, &Tiered)| TieredProcess {
        broker: broker.to_owned(),
        address: address.to_owned(),
        status: status.clone(),
    };
    all.map(process).collect()
}

/// The addresses of the Raft groups by broker name, as of the last checkup.
pub(super) fn group_addresses(console: &Console) -> BTreeMap<String, String> {
    let checkup = console.watched.last_checkup.read().clone();
    let all = checkup.iter().flat_map(|checkup| checkup.snapshot.group_addresses());
    all.map(|(broker, address)| (broker.to_owned(), address.to_owned())).collect()
}
