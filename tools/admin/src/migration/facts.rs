//! Collects the [`MigrationFacts`] that `checkMigration` evaluates. Each failed request becomes a finding.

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
use super::finding::{FindingLevel, MigrationFinding};
use super::replicated_state::ReplicatedState;
use crate::session::{MASTER_ID, Session};
use crate::{AdminError, groups, text, topics};

/// What the processes of one broker name reported.
#[derive(Debug, Default)]
pub(super) struct MigrationFacts {
    pub(super) broker: BrokerData,
    /// The master first.
    pub(super) processes: Vec<BrokerProcess>,
    /// `None` for a Trireme broker, or without a registered master.
    pub(super) metadata: Option<MasterMetadata>,
    /// A finding for each thing that could not be fetched.
    pub(super) unchecked: Vec<MigrationFinding>,
}

#[derive(Debug, Default)]
pub(super) struct BrokerProcess {
    pub(super) id: i64,
    pub(super) address: String,
    pub(super) version: Option<String>,
    /// All settings, including defaults.
    pub(super) settings: Option<Properties>,
    /// The positions that its commit log covers.
    pub(super) log: Option<Range<i64>>,
    /// Fetched only for the [`MigrationFacts::trireme_slaves_of_rocketmq_master`] and their master.
    pub(super) replicated_state: Option<ReplicatedState>,
}

/// The master's metadata. A part that could not be fetched is empty.
#[derive(Debug, Default)]
pub(super) struct MasterMetadata {
    pub(super) topics: TopicConfigAndMappingSerializeWrapper,
    pub(super) groups: SubscriptionGroupWrapper,
    /// By group; `None` for one without a connected consumer.
    pub(super) consumers: BTreeMap<String, Option<ConsumerConnection>>,
    pub(super) producers: ProducerTableInfo,
    /// Whether the revive topic shows that consumers have used POP.
    pub(super) has_popped: bool,
    pub(super) filter_findings: Vec<MigrationFinding>,
}

impl MigrationFacts {
    /// The settings of the master, or else of another process.
    pub(super) fn settings(&self) -> Option<&Properties> {
        self.processes.iter().find_map(|process| process.settings.as_ref())
    }

    /// One value from [`Self::settings`]; empty if missing.
    pub(super) fn setting(&self, name: &str) -> &str {
        self.settings().and_then(|settings| settings.get(name)).unwrap_or_default()
    }

    pub(super) fn master(&self) -> Option<&BrokerProcess> {
        self.processes.iter().find(|process| process.id == MASTER_ID)
    }

    pub(super) fn trireme_slaves_of_rocketmq_master(&self) -> impl Iterator<Item = &BrokerProcess> {
        let has_migrated = self.master().is_none_or(BrokerProcess::is_trireme);
        self.processes.iter().filter(move |process| !has_migrated && process.is_trireme())
    }
}

impl BrokerProcess {
    pub(super) fn is_trireme(&self) -> bool {
        self.version.as_ref().is_some_and(|version| version.starts_with("Trireme"))
    }
}

/// The brokers that any name server knows, by name.
pub(super) async fn list_brokers(session: &Session) -> (BTreeMap<String, BrokerData>, Vec<MigrationFinding>) {
    let addresses = match session.name_servers() {
        Ok(addresses) => addresses,
        Err(error) => {
            return (
                BTreeMap::new(),
                vec![MigrationFinding::new(FindingLevel::Unchecked, "cluster", error.to_string())],
            );
        }
    };
    let (mut brokers, mut unchecked) = (BTreeMap::<String, BrokerData>::new(), Vec::new());
    let requests = addresses
        .iter()
        .map(|address| get::<ClusterInfo>(session, address, RequestCode::GetBrokerClusterInfo));
    for (address, info) in addresses.iter().zip(join_all(requests).await) {
        let what = format!("the brokers of name server {address}");
        for (name, broker) in
            ok_or_record(&mut unchecked, "cluster", &what, info).unwrap_or_default().broker_addr_table
        {
            let existing = brokers.entry(name).or_insert_with(|| broker.clone());
            for (id, address) in broker.broker_addrs {
                if !existing.broker_addrs.values().any(|existing| *existing == address) {
                    existing.broker_addrs.entry(id).or_insert(address);
                }
            }
        }
    }
    (brokers, unchecked)
}

pub(super) async fn collect(session: &Session, broker: BrokerData) -> MigrationFacts {
    let mut facts = MigrationFacts::default();
    for (&id, address) in &broker.broker_addrs {
        let (runtime, settings) = tokio::join!(
            get::<KVTable>(session, address, RequestCode::GetBrokerRuntimeInfo),
            session.call(address, RemotingCommand::request(RequestCode::GetBrokerConfig)),
        );
        let runtime =
            ok_or_record(&mut facts.unchecked, "broker", &format!("the version of {address}"), runtime);
        let settings =
            ok_or_record(&mut facts.unchecked, "key", &format!("the settings of {address}"), settings);
        // RocketMQ reports -1 for an empty log.
        let offset = |name: &str| Some(runtime.as_ref()?.table.get(name)?.parse::<i64>().ok()?.max(0));
        facts.processes.push(BrokerProcess {
            log: offset("commitLogMinOffset").zip(offset("commitLogMaxOffset")).map(|(min, max)| min..max),
            replicated_state: None,
            id,
            address: address.clone(),
            version: runtime.and_then(|mut runtime| runtime.table.remove("brokerVersionDesc")),
            // RocketMQ does not escape these values, as it would in a file.
            settings: settings
                .map(|response| text::properties(&String::from_utf8_lossy(&response.body)).collect()),
        });
    }
    if facts.trireme_slaves_of_rocketmq_master().next().is_some() {
        // Query the master last, so that no slave has newer metadata.
        for process in facts.processes.iter_mut().rev().filter(|one| one.id == MASTER_ID || one.is_trireme())
        {
            let Some(settings) = &process.settings else { continue };
            let replicated_state = ReplicatedState::fetch(session, &process.address, |name| {
                settings.get(name).unwrap_or_default()
            })
            .await;
            let what = format!("the metadata of {}", process.address);
            process.replicated_state = ok_or_record(&mut facts.unchecked, "slave", &what, replicated_state);
        }
    }
    match facts.master().map(|master| (master.is_trireme(), master.address.clone())) {
        Some((true, _)) => {}
        Some((false, address)) => {
            facts.metadata =
                Some(fetch_metadata(session, &address, &broker.cluster, &mut facts.unchecked).await);
        }
        None => {
            let message = "topics, groups and clients: no master is registered; start it, and check again";
            facts.unchecked.push(MigrationFinding::new(FindingLevel::Unchecked, "broker", message));
        }
    }
    MigrationFacts { broker, ..facts }
}

async fn fetch_metadata(
    session: &Session,
    address: &str,
    cluster: &str,
    unchecked: &mut Vec<MigrationFinding>,
) -> MasterMetadata {
    let (topics, groups, producers) = tokio::join!(
        get(session, address, RequestCode::GetAllTopicConfig),
        get(session, address, RequestCode::GetAllSubscriptionGroupConfig),
        get(session, address, RequestCode::GetAllProducerInfo),
    );
    let mut metadata = MasterMetadata {
        topics: ok_or_record(unchecked, "topic", "the topics", topics).unwrap_or_default(),
        groups: ok_or_record(unchecked, "group", "the consumer groups and their clients", groups)
            .unwrap_or_default(),
        producers: ok_or_record(unchecked, "client", "the producers", producers).unwrap_or_default(),
        ..MasterMetadata::default()
    };
    let consumers = groups::connections_at_broker(session, address, &metadata.groups).await;
    metadata.consumers = ok_or_record(unchecked, "client", "the consumers", consumers).unwrap_or_default();
    metadata.filter_findings = filters::check_members(session, address, &metadata).await;
    let revive_topic = format!("{REVIVE_PREFIX}{cluster}");
    if metadata.topics.topic_config_table.contains_key(&revive_topic) {
        let stats = topics::stats_at_broker(session, address, &revive_topic).await;
        let queues = ok_or_record(unchecked, "client", "whether consumers pop", stats)
            .unwrap_or_default()
            .offset_table;
        metadata.has_popped = queues.values().any(|queue| queue.max_offset > queue.min_offset);
    }
    metadata
}

async fn get<B: Body>(session: &Session, address: &str, code: RequestCode) -> Result<B, AdminError> {
    session.fetch_body(address, RemotingCommand::request(code)).await
}

/// Returns the response, or records an `Unchecked` finding that `what` could not be fetched.
fn ok_or_record<T>(
    unchecked: &mut Vec<MigrationFinding>,
    subject: &'static str,
    what: &str,
    response: Result<T, AdminError>,
) -> Option<T> {
    let record = |error| {
        let reason = crate::error_line(&anyhow::Error::from(error));
        unchecked.push(MigrationFinding::new(FindingLevel::Unchecked, subject, format!("{what}: {reason}")));
    };
    response.map_err(record).ok()
}
