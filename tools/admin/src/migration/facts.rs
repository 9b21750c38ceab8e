//! Asks name servers and brokers. Each question that gets no answer becomes a finding.

use std::collections::BTreeMap;
use std::ops::Range;

use daemon::Properties;
use futures_util::future::join_all;
use protocol::body::{
    Body, BrokerData, ClusterInfo, ConsumerConnection, KVTable, ProducerTableInfo, SubscriptionGroupWrapper,
    TopicConfigAndMappingSerializeWrapper,
};
use protocol::topic::REVIVE_PREFIX;
use protocol::{RemotingCommand, RequestCode};

use super::filters;
use super::finding::{Finding, Level};
use super::holdings::Holdings;
use crate::session::{MASTER_ID, Session};
use crate::{AdminError, groups, text, topics};

/// What the processes of one broker name said.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) broker: BrokerData,
    /// The master first.
    pub(super) processes: Vec<Process>,
    /// `None` for a Trireme broker, and without a master that answers.
    pub(super) tables: Option<Tables>,
    pub(super) unanswered: Vec<Finding>,
}

/// One master, slave or replica.
#[derive(Debug, Default)]
pub(super) struct Process {
    pub(super) id: i64,
    pub(super) address: String,
    pub(super) version: Option<String>,
    /// All keys with their values, defaults too.
    pub(super) keys: Option<Properties>,
    /// The offsets of its commit log.
    pub(super) log: Option<Range<i64>>,
    /// Only of the [`Facts::successors`] and their master.
    pub(super) holdings: Option<Holdings>,
}

/// What the master knows. A part that it did not tell is empty.
#[derive(Debug, Default)]
pub(super) struct Tables {
    pub(super) topics: TopicConfigAndMappingSerializeWrapper,
    pub(super) groups: SubscriptionGroupWrapper,
    /// By group; `None` for one without a connected consumer.
    pub(super) consumers: BTreeMap<String, Option<ConsumerConnection>>,
    pub(super) producers: ProducerTableInfo,
    /// Whether its log has a trace of POP.
    pub(super) has_popped: bool,
    /// The findings about the filters that the members of consumer groups report.
    pub(super) of_filters: Vec<Finding>,
}

impl Facts {
    /// The keys of the master, or else of another process.
    pub(super) fn keys(&self) -> Option<&Properties> {
        self.processes.iter().find_map(|process| process.keys.as_ref())
    }

    /// The value of one of these keys; empty if there is none.
    pub(super) fn key(&self, name: &str) -> &str {
        self.keys().and_then(|keys| keys.get(name)).unwrap_or_default()
    }

    pub(super) fn master(&self) -> Option<&Process> {
        self.processes.iter().find(|process| process.id == MASTER_ID)
    }

    /// The Trireme slaves of a RocketMQ master.
    pub(super) fn successors(&self) -> impl Iterator<Item = &Process> {
        let has_moved = self.master().is_none_or(Process::is_trireme);
        self.processes.iter().filter(move |process| !has_moved && process.is_trireme())
    }
}

impl Process {
    pub(super) fn is_trireme(&self) -> bool {
        self.version.as_ref().is_some_and(|version| version.starts_with("Trireme"))
    }
}

/// The brokers that any name server knows, by name.
pub(super) async fn brokers(session: &Session) -> (BTreeMap<String, BrokerData>, Vec<Finding>) {
    let addresses = match session.name_servers() {
        Ok(addresses) => addresses,
        Err(error) => {
            return (BTreeMap::new(), vec![Finding::new(Level::Unchecked, "cluster", error.to_string())]);
        }
    };
    let (mut brokers, mut unanswered) = (BTreeMap::<String, BrokerData>::new(), Vec::new());
    let asking = addresses
        .iter()
        .map(|address| get::<ClusterInfo>(session, address, RequestCode::GetBrokerClusterInfo));
    for (address, info) in addresses.iter().zip(join_all(asking).await) {
        let what = format!("the brokers of name server {address}");
        for (name, broker) in
            noted(&mut unanswered, "cluster", &what, info).unwrap_or_default().broker_addr_table
        {
            let known = brokers.entry(name).or_insert_with(|| broker.clone());
            for (id, address) in broker.broker_addrs {
                if !known.broker_addrs.values().any(|known| *known == address) {
                    known.broker_addrs.entry(id).or_insert(address);
                }
            }
        }
    }
    (brokers, unanswered)
}

/// Asks all processes of a broker name.
pub(super) async fn of(session: &Session, broker: BrokerData) -> Facts {
    let mut facts = Facts::default();
    for (&id, address) in &broker.broker_addrs {
        let (runtime, keys) = tokio::join!(
            get::<KVTable>(session, address, RequestCode::GetBrokerRuntimeInfo),
            session.ask(address, RemotingCommand::request(RequestCode::GetBrokerConfig)),
        );
        let runtime = noted(&mut facts.unanswered, "broker", &format!("the version of {address}"), runtime);
        let keys = noted(&mut facts.unanswered, "key", &format!("the keys of {address}"), keys);
        // RocketMQ reports -1 for an empty log.
        let offset = |name: &str| Some(runtime.as_ref()?.table.get(name)?.parse::<i64>().ok()?.max(0));
        facts.processes.push(Process {
            log: offset("commitLogMinOffset").zip(offset("commitLogMaxOffset")).map(|(min, max)| min..max),
            holdings: None,
            id,
            address: address.clone(),
            version: runtime.and_then(|mut runtime| runtime.table.remove("brokerVersionDesc")),
            // RocketMQ does not escape these values, as it would in a file.
            keys: keys.map(|answer| text::properties(&String::from_utf8_lossy(&answer.body)).collect()),
        });
    }
    if facts.successors().next().is_some() {
        // The master last, so that no slave has fetched newer tables.
        for process in facts.processes.iter_mut().rev().filter(|one| one.id == MASTER_ID || one.is_trireme())
        {
            let Some(keys) = &process.keys else { continue };
            let holdings =
                Holdings::of(session, &process.address, |name| keys.get(name).unwrap_or_default()).await;
            let what = format!("the tables of {}", process.address);
            process.holdings = noted(&mut facts.unanswered, "slave", &what, holdings);
        }
    }
    match facts.master().map(|master| (master.is_trireme(), master.address.clone())) {
        Some((true, _)) => {}
        Some((false, address)) => {
            facts.tables = Some(tables(session, &address, &broker.cluster, &mut facts.unanswered).await);
        }
        None => {
            let message = "topics, groups and clients: no master is registered; start it, and check again";
            facts.unanswered.push(Finding::new(Level::Unchecked, "broker", message));
        }
    }
    Facts { broker, ..facts }
}

async fn tables(session: &Session, address: &str, cluster: &str, unanswered: &mut Vec<Finding>) -> Tables {
    let (topics, groups, producers) = tokio::join!(
        get(session, address, RequestCode::GetAllTopicConfig),
        get(session, address, RequestCode::GetAllSubscriptionGroupConfig),
        get(session, address, RequestCode::GetAllProducerInfo),
    );
    let mut tables = Tables {
        topics: noted(unanswered, "topic", "the topics", topics).unwrap_or_default(),
        groups: noted(unanswered, "group", "the consumer groups and their clients", groups)
            .unwrap_or_default(),
        producers: noted(unanswered, "client", "the producers", producers).unwrap_or_default(),
        ..Tables::default()
    };
    let consumers = groups::connections_at(session, address, &tables.groups).await;
    tables.consumers = noted(unanswered, "client", "the consumers", consumers).unwrap_or_default();
    tables.of_filters = filters::of_members(session, address, &tables).await;
    let revive_topic = format!("{REVIVE_PREFIX}{cluster}");
    if tables.topics.topic_config_table.contains_key(&revive_topic) {
        let stats = topics::stats_at(session, address, &revive_topic).await;
        let queues =
            noted(unanswered, "client", "whether consumers pop", stats).unwrap_or_default().offset_table;
        tables.has_popped = queues.values().any(|queue| queue.max_offset > queue.min_offset);
    }
    tables
}

async fn get<B: Body>(session: &Session, address: &str, code: RequestCode) -> Result<B, AdminError> {
    session.body_of(address, RemotingCommand::request(code)).await
}

/// The answer, or else a finding about what is missing.
fn noted<T>(
    unanswered: &mut Vec<Finding>,
    subject: &'static str,
    what: &str,
    answer: Result<T, AdminError>,
) -> Option<T> {
    let note = |error| {
        let reason = crate::sentence(&anyhow::Error::from(error));
        unanswered.push(Finding::new(Level::Unchecked, subject, format!("{what}: {reason}")));
    };
    answer.map_err(note).ok()
}
