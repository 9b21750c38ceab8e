//! A test's cluster, and the operations that the test can perform on it.
//!
//! Invariant: between two commands every broker runs, and all clocks are advanced by the same amount.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use admin::resources::ResourceFiles;
use anyhow::{Context, bail, ensure};
use futures_util::future::{join_all, try_join, try_join_all};
use namesrv::NameServer;
use protocol::body::{SubscriptionGroupConfig, TopicConfig};
use protocol::{perm, topic};
use tempfile::TempDir;
use trireme_client::{Admin, Client, ClientConfig};
use trireme_testkit::wire::Addresses;
use trireme_testkit::{Group, Options, Topic};

use super::ports::ReservedPorts;
use super::replica::ReplicaCommand;
use super::replica_process::ReplicaProcess;
use super::scratch_disk::ScratchDisk;
use super::settings::{self, BrokerSettings};
use crate::access::BrokerAccess;
use crate::resources::LocalResources;
use crate::stats;

/// The most that a test may advance the clock in total: half of the retention time.
const ADVANCE_YEARS_MAX: i64 = 50;
const ADVANCE_MS_MAX: i64 = ADVANCE_YEARS_MAX * 365 * 24 * 3_600_000;
/// How often a command follows the leader to another replica.
const LEADER_CHANGES_MAX: usize = 10;
/// The most topics and groups created concurrently, which lets them share a name server registration.
const CREATE_CONCURRENCY: usize = 64;
/// How long a stop waits for gRPC clients to see the end of their streams.
const GRPC_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// Dropping it kills the brokers, and then removes the directory.
#[derive(Debug)]
pub(super) struct TestCluster {
    replicas: Vec<ReplicaProcess>,
    settings: Vec<BrokerSettings>,
    ports: Vec<ReservedPorts>,
    /// The replica that was last seen to lead, and its term.
    leader: usize,
    term: u64,
    /// How far the test has advanced the clocks.
    advance_ms: i64,
    /// The password of each user of the resource files.
    passwords: BTreeMap<String, String>,
    admin: Admin,
    namesrv: NameServer,
    directory: TempDir,
}

impl TestCluster {
    /// Returns when the name server has the routes of all topics, and every replica has all users and rules.
    pub(super) async fn start(options: &Options) -> anyhow::Result<Self> {
        let count = usize::from(options.replicas);
        ensure!(matches!(count, 1 | 3), "replicas must be 1 or 3, got {count}");
        let directory = tempfile::Builder::new().prefix("trireme-test-").tempdir();
        let directory = directory.context("creating a temporary directory; set TMPDIR to choose where")?;
        let path = directory.path();
        let resources = LocalResources::read(&absolute_paths(&options.resources)?, path)?;
        let auth_settings = resources.as_ref().map(LocalResources::broker_settings).unwrap_or_default();
        let passwords = resources.as_ref().map(LocalResources::passwords).unwrap_or_default();
        let replicas =
            (0..count).map(|number| ReplicaProcess::spawn(path, number)).collect::<Result<_, _>>()?;
        let ports = (0..count).map(|_| ReservedPorts::reserve()).collect::<Result<Vec<_>, _>>()?;
        let namesrv = start_name_server(path)?;
        let namesrv_addr = namesrv.local_addr().to_string();
        let replica_settings = |number| {
            settings::for_replica(number, &ports, &namesrv_addr, path, &options.settings, &auth_settings)
        };
        let settings = (0..count).map(replica_settings).collect::<Result<Vec<_>, _>>()?;
        let credentials = BrokerAccess::from_settings(&settings[0].iter().collect()).credentials();
        let client_config = ClientConfig { credentials, ..ClientConfig::new(&namesrv_addr) };
        let admin = Admin::new(&Client::start(client_config.clone())?);
        let mut cluster = Self {
            replicas,
            settings,
            ports,
            leader: 0,
            term: 0,
            advance_ms: 0,
            passwords,
            admin,
            namesrv,
            directory,
        };
        cluster.start_replicas(0..count).await?;
        cluster.find_leader(None).await?;
        if let Some(resources) = resources {
            cluster.apply(resources, &client_config).await?;
        }
        cluster.create(&options.topics, &options.groups).await?;
        Ok(cluster)
    }

    pub(super) fn addresses(&self) -> Addresses {
        let endpoints: Vec<_> = self.ports.iter().map(|ports| format!("127.0.0.1:{}", ports.grpc)).collect();
        Addresses {
            namesrv_addr: self.namesrv.local_addr().to_string(),
            endpoints: endpoints.join(";"),
            leader: self.leader_address(),
            directory: self.directory.path().to_owned(),
            passwords: self.passwords.clone(),
        }
    }

    pub(super) async fn create(&self, topics: &[Topic], groups: &[Group]) -> anyhow::Result<()> {
        let mut configs = Vec::new();
        for Topic { name, message_type, queues } in topics {
            ensure!(*queues > 0, "topic {name} must have at least 1 queue");
            let mut config = topic_config(name.clone(), (*queues).into());
            config.attributes.insert(topic::MESSAGE_TYPE.into(), format!("{message_type:?}").to_uppercase());
            configs.push(config);
        }
        for Group { name, .. } in groups {
            topic::validate_group(name).with_context(|| format!("creating group {name:?}"))?;
            configs.extend(group_topics(name, 1));
        }
        self.create_configs(&configs, groups).await
    }

    async fn apply(&self, resources: LocalResources, client: &ClientConfig) -> anyhow::Result<()> {
        let topics = unlisted_group_topics(&resources.files);
        resources.apply(client).await?;
        self.create_configs(&topics, &[]).await?;
        if self.ports.len() > 1 {
            let replicas = Vec::from_iter(self.ports.iter().map(remoting_address));
            stats::wait_until_replicated(&self.admin, &replicas).await?;
        }
        Ok(())
    }

    /// `configs` includes the [`group_topics`] of `groups`.
    async fn create_configs(&self, configs: &[TopicConfig], groups: &[Group]) -> anyhow::Result<()> {
        let (admin, leader) = (&self.admin, &self.leader_address());
        let create_topic = async |config: &TopicConfig| {
            let created = admin.create_topic_at(leader, config).await;
            created.with_context(|| format!("creating topic {:?}", config.topic_name))
        };
        let create_group = async |Group { name, fifo, retries }: &Group| {
            let config = SubscriptionGroupConfig {
                consume_message_orderly: *fifo,
                retry_max_times: i32::from(*retries),
                ..SubscriptionGroupConfig::new(name)
            };
            admin.create_group_at(leader, &config).await.with_context(|| format!("creating group {name:?}"))
        };
        // Each group adds two topics, so the loop over topics also covers all groups.
        let mut groups = groups.chunks(CREATE_CONCURRENCY);
        for topics in configs.chunks(CREATE_CONCURRENCY) {
            let groups = groups.next().unwrap_or_default();
            try_join(
                try_join_all(topics.iter().map(&create_topic)),
                try_join_all(groups.iter().map(&create_group)),
            )
            .await?;
        }
        Ok(())
    }

    pub(super) async fn advance_clock(&mut self, millis: u64) -> anyhow::Result<()> {
        let to_ms = self.advance_ms.saturating_add_unsigned(millis);
        ensure!(
            to_ms <= ADVANCE_MS_MAX,
            "cannot advance the clock by {millis} ms: all advances together must not exceed {ADVANCE_YEARS_MAX} years"
        );
        self.advance_ms = to_ms;
        let command = ReplicaCommand::AdvanceClock { to_ms };
        try_join_all(self.replicas.iter_mut().map(|replica| replica.call(&command))).await?;
        for _ in 0..LEADER_CHANGES_MAX {
            if self.replicas[self.leader].call(&ReplicaCommand::DeliverDue).await?.is_some() {
                return Ok(());
            }
            self.find_leader(None).await?;
        }
        bail!(
            "the leader changed {LEADER_CHANGES_MAX} times before it had delivered the messages that are due"
        )
    }

    /// Kills and restarts the leader, which then forwards the requests of clients with stale routes.
    pub(super) async fn kill_leader(&mut self) -> anyhow::Result<()> {
        self.await_all_roles().await?;
        self.find_leader(None).await?;
        let killed = self.leader;
        self.replicas[killed].call(&ReplicaCommand::StoreProgress).await?;
        self.replicas[killed].process.kill()?;
        if self.replicas.len() > 1 {
            self.term += 1;
            self.find_leader(Some(killed)).await?;
        }
        self.replicas[killed] = ReplicaProcess::spawn(self.directory.path(), killed)?;
        self.start_replicas(killed..killed + 1).await?;
        self.await_all_roles().await
    }

    pub(super) async fn stop(mut self) {
        let stopped =
            join_all(self.replicas.iter_mut().map(|replica| replica.call(&ReplicaCommand::StopGrpc)));
        let _ = tokio::time::timeout(GRPC_STOP_TIMEOUT, stopped).await;
    }

    async fn start_replicas(&mut self, numbers: std::ops::Range<usize>) -> anyhow::Result<()> {
        for number in numbers.clone() {
            let settings = self.settings[number].clone();
            self.replicas[number].send(&ReplicaCommand::Open { settings, advance_ms: self.advance_ms });
        }
        let replicas = &mut self.replicas[numbers];
        try_join_all(replicas.iter_mut().map(ReplicaProcess::recv_response)).await?;
        try_join_all(replicas.iter_mut().map(|replica| replica.call(&ReplicaCommand::Serve))).await.map(drop)
    }

    /// Waits until every replica leads or follows.
    async fn await_all_roles(&mut self) -> anyhow::Result<()> {
        let command = ReplicaCommand::AwaitRole { term_min: self.term };
        try_join_all(self.replicas.iter_mut().map(|replica| replica.call(&command))).await.map(drop)
    }

    /// Waits until a replica leads, in the last known term or a later one, and the name server routes to it.
    async fn find_leader(&mut self, dead: Option<usize>) -> anyhow::Result<()> {
        let alive = (0..self.replicas.len()).filter(|number| Some(*number) != dead);
        for number in alive.cycle().take(LEADER_CHANGES_MAX * self.replicas.len()) {
            if let Some(term) =
                self.replicas[number].call(&ReplicaCommand::AwaitRole { term_min: self.term }).await?
            {
                (self.leader, self.term) = (number, term);
                return Ok(());
            }
        }
        bail!("no replica became the leader; their logs are in {}", self.directory.path().display())
    }

    fn leader_address(&self) -> String {
        remoting_address(&self.ports[self.leader])
    }
}

fn remoting_address(ports: &ReservedPorts) -> String {
    format!("127.0.0.1:{}", ports.listen)
}

/// With absolute paths, an error shows the test's working directory, and `-` cannot mean the pipe of the requests.
fn absolute_paths(paths: &[PathBuf]) -> anyhow::Result<Vec<String>> {
    let absolute = |path: &PathBuf| {
        let absolute =
            std::path::absolute(path).with_context(|| format!("finding the resource file {path:?}"))?;
        Ok(absolute.display().to_string())
    };
    paths.iter().map(absolute).collect()
}

/// A consumer group's retry topic and dead-letter topic. They are created with the group, because a consumer would learn of
/// a later one only at its next route refresh.
fn group_topics(group: &str, retry_queues: i32) -> [TopicConfig; 2] {
    [topic_config(topic::retry_topic(group), retry_queues), topic_config(topic::dlq_topic(group), 1)]
}

/// The [`group_topics`] of the files' consumer groups, except those that the files configure themselves.
fn unlisted_group_topics(files: &ResourceFiles) -> Vec<TopicConfig> {
    let groups = files.groups.iter().flatten();
    let topics =
        groups.flat_map(|(name, group)| group_topics(name, group.retry_queue_nums.unwrap_or(1).max(1)));
    let is_listed = |name: &str| files.topics.as_ref().is_some_and(|listed| listed.contains_key(name));
    topics.filter(|config| !is_listed(&config.topic_name)).collect()
}

fn topic_config(name: String, queues: i32) -> TopicConfig {
    TopicConfig::new(name, queues, queues, perm::READ | perm::WRITE)
}

fn start_name_server(directory: &std::path::Path) -> anyhow::Result<NameServer> {
    let mut properties = daemon::Properties::new();
    properties.insert("bindAddress", "127.0.0.1");
    properties.insert("listenPort", "0");
    properties.insert("kvConfigPath", directory.join("kvConfig.json").display().to_string());
    properties.insert("configStorePath", directory.join("namesrv.properties").display().to_string());
    let mut config = namesrv::Config::default();
    config.update(&properties)?;
    Ok(NameServer::start(config, &runtime::Runtime::system(), &net::Network::Tcp, Arc::new(ScratchDisk))?)
}
