//! All parts of one broker, by name, created once in the order of their dependencies.
//!
//! A request handler gets only the parts that it needs. Only code that concerns the broker as a whole has access to all of them:
//! start and stop, administration, metrics, and the tests in this process.

mod callbacks;
pub(crate) mod migrations;
mod pools;
pub(crate) mod start_params;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicU16;
use std::sync::{Arc, OnceLock};

use bucket::Bucket;
use disk::Disk;
use net::Network;
use parking_lot::Mutex;
use protocol::body::HARuntimeInfo;
use raft_log::{BulkBudget, RaftLog};
use runtime::{BlockingPool, Runtime};
use store::{MessageStore, StoreError, StoreHooks};
use store_dir::StoreId;

use self::pools::{QUEUED_MAX, SCAN_THREADS, WORKER_THREADS, start_pool};
use crate::auth::{
    AccountFiles, AuthFeature, AuthGuard, ConfiguredUsers, GuardParts, PolicyTable, UserTable,
};
use crate::clients::{Clients, RelayedClients};
use crate::config::{BrokerRole, Config, Identity, LiveConfig};
use crate::consume::lite::LiteFeature;
use crate::consume::locks::OrderLocks;
use crate::consume::pop::PopFeature;
use crate::consume::pull::{BacklogReadThrottle, LongPolling};
use crate::error::BrokerError;
use crate::feature::Features;
use crate::feature::clock_advance::ClockAdvance;
use crate::log::raft::{GroupClock, IntegrityStatus, LogStart, RaftReplica, ReplicaAddresses, VersionTable};
use crate::log::{self, BrokerLog, LogPorts, OpenParams, OpenedLog};
use crate::metadata::consumer_group::{GroupTable, GroupWriter};
use crate::metadata::consumer_offset::{OFFSETS_MAX, OffsetTable};
use crate::metadata::shared_config::SharedConfig;
use crate::metadata::topic::{MappingFile, RegistrationBarrier, TopicTable, TopicWriter};
use crate::parts::callbacks::{ArrivalFanout, LogCallbacks};
use crate::parts::migrations::drop_outdated_mappings;
use crate::parts::start_params::{StartParams, lock_store, mark_served};
use crate::produce::{MessageWriter, PurgeIndex, SendLimiter, SendRetryFeature, SpaceReserve};
use crate::request::health::BrokerHealth;
use crate::retention::pin::{RetentionPin, UnreadTracker};
use crate::retention::tiered::TieredFeature;
use crate::scheduled::delay::{DelayFeature, DelayProgress};
use crate::scheduled::timer::{TimerFeature, TimerProgress};
use crate::state::{Table, Tables};
use crate::stats::{RefusalRecorder, Stats};
use crate::transaction::{TransactionChecker, TransactionFeature, TransactionService, TransactionTable};

/// The most locks of orderly consumers.
const LOCKS_MAX: usize = 1_000_000;

/// The parts of one broker.
#[derive(Debug)]
pub struct BrokerParts {
    /// The current configuration.
    pub config: Arc<LiveConfig>,
    /// The configuration at the start, without the changes of administrators and of its group.
    pub(crate) startup_config: Arc<Config>,
    /// The values that administration has set, and that take effect at the next startup, by key.
    pub(crate) pending_settings: Mutex<BTreeMap<String, String>>,
    /// The configuration file, to which administration writes its changes.
    pub(crate) config_file: Option<PathBuf>,
    /// Names and addresses.
    pub identity: Identity,
    /// The id of a classic master's store.
    pub(crate) store_id: Option<StoreId>,
    /// Time, threads and random numbers. The wall clock of a replica is its group's.
    pub(crate) runtime: Runtime,
    /// The same with the machine's wall clock, which a test does not advance: for clients, and the replica's health.
    pub(crate) machine_runtime: Runtime,
    /// The same with the group's wall clock, not advanced: for the locks of orderly consumers, which the next leader judges.
    pub(crate) lock_runtime: Runtime,
    /// How far the wall clock of `runtime` is ahead of that.
    pub(crate) clock_advance: ClockAdvance,
    /// Connections.
    pub(crate) network: Network,
    /// Files.
    pub(crate) disk: Arc<dyn Disk>,
    /// Topics.
    pub topics: Arc<TopicTable>,
    /// Consumer groups.
    pub groups: Arc<GroupTable>,
    /// Consumer offsets.
    pub offsets: Arc<OffsetTable>,
    /// The progress of delayed messages.
    pub delays: Arc<DelayProgress>,
    /// The state of the delay levels.
    pub(crate) delay: Arc<DelayFeature>,
    /// The state of transactions.
    pub transaction_table: Arc<TransactionTable>,
    /// Ends transactions.
    pub(crate) transactions: Arc<TransactionService>,
    /// Checks back with producers about open transactions.
    pub(crate) transaction_checker: Arc<TransactionChecker>,
    /// The progress of messages with a delivery time.
    pub timers: Arc<TimerProgress>,
    /// Reads messages.
    pub store: Arc<MessageStore>,
    /// Appends messages and changes.
    pub(crate) log: Arc<dyn BrokerLog>,
    /// The connected clients.
    pub(crate) clients: Arc<Clients>,
    /// Those that gRPC endpoints report.
    pub(crate) relayed_clients: Arc<RelayedClients>,
    /// Locks of orderly consumers.
    pub(crate) locks: Arc<OrderLocks>,
    /// Users, if authentication is on.
    pub(crate) users: Arc<UserTable>,
    /// Their permissions.
    pub(crate) policies: Arc<PolicyTable>,
    /// Accounts of RocketMQ 4, if they are enabled.
    pub(crate) accounts: Option<Arc<AccountFiles>>,
    /// The users that the files name.
    pub(crate) configured_users: Arc<ConfiguredUsers>,
    /// Checks each request first.
    pub(crate) guard: Option<Arc<AuthGuard>>,
    /// Waiting pulls, and what wakes them.
    pub(crate) long_polling: Arc<LongPolling>,
    /// The state of POP.
    pub(crate) pop: Arc<PopFeature>,
    /// The state of lite groups.
    pub(crate) lite: Arc<LiteFeature>,
    /// The state of the timers.
    pub(crate) timer: Arc<TimerFeature>,
    /// The objects of tiered storage.
    pub(crate) tiered: Arc<TieredFeature>,
    /// All features.
    pub(crate) features: Features,
    /// Their waiting messages, which retention keeps.
    pub(crate) retention_pin: Arc<RetentionPin>,
    /// Statistics.
    pub stats: Arc<Stats>,
    /// What clients were refused.
    pub(crate) refusals: Arc<RefusalRecorder>,
    /// Delays consumers that replay a backlog.
    pub(crate) backlog_reads: Arc<BacklogReadThrottle>,
    /// Enforces the send limits.
    pub(crate) send_limiter: Arc<SendLimiter>,
    /// Registration at the name servers.
    pub(crate) registration: Arc<RegistrationBarrier>,
    /// Threads for requests that may wait for a disk.
    pub(crate) workers: Arc<BlockingPool>,
    /// Threads for pulls that may wait for a disk, so that a slow disk delays nothing else.
    pub(crate) cold_reads: Arc<BlockingPool>,
    /// Threads for the requests of tools that read all waiting messages or many queues, so that they delay no consumer.
    pub(crate) scans: Arc<BlockingPool>,
    /// Changes topics.
    pub(crate) topic_writer: Arc<TopicWriter>,
    /// Changes consumer groups.
    pub(crate) group_writer: Arc<GroupWriter>,
    /// Stores messages.
    pub(crate) writer: Arc<MessageWriter>,
    /// Sends that a client may repeat.
    pub(crate) repeated_sends: Arc<SendRetryFeature>,
    /// The settings that the replicas of a group share.
    pub(crate) shared_config: Arc<SharedConfig>,
    /// The address of the metrics page, if it is served.
    pub(crate) metrics_address: OnceLock<SocketAddr>,
    /// What balancers and probes are told.
    pub(crate) health: Arc<BrokerHealth>,
    /// The start time of the broker, in milliseconds since 1970.
    pub(crate) started_ms: i64,
}

impl BrokerParts {
    /// Opens files and creates the parts. Must run on the runtime that serves connections.
    pub(crate) async fn open(
        start: StartParams,
        identity: Identity,
        ports: LogPorts,
        bulk_budget: Arc<BulkBudget>,
        (clock_advance, bucket): (ClockAdvance, Option<Arc<dyn Bucket>>),
    ) -> Result<Arc<Self>, BrokerError> {
        let StartParams { config, config_file, disk, runtime: machine_runtime, network, memory_bytes } =
            start;
        let directory = lock_store(&disk, &config, &identity)?;
        let disk = Arc::clone(directory.disk());
        let clock = Arc::new(GroupClock::new(Arc::clone(machine_runtime.clock())));
        let lock_runtime = machine_runtime.with_derived_clock(Arc::clone(&clock) as _);
        let runtime = clock_advance.wrap_runtime(&lock_runtime);
        let settings = &config.broker;
        let (topics_max, groups_max) = (settings.topics_max, settings.groups_max);
        let mapping_file = Arc::new(MappingFile::new(&directory, &config, Arc::clone(&identity.broker)));
        let mappings =
            mapping_file.read(|mappings, topics| drop_outdated_mappings(&directory, mappings, topics))?;
        let topics = Arc::new(TopicTable::with_mappings(topics_max, mappings));
        let groups = Arc::new(GroupTable::new(groups_max));
        let offsets = Arc::new(OffsetTable::new(OFFSETS_MAX));
        let delay = Arc::new(DelayFeature::new(config.delay_levels().max()));
        let is_slave = config.store.broker_role == BrokerRole::Slave;
        let log_start = Arc::new(LogStart::default());
        let addresses = Arc::new(ReplicaAddresses::new(Arc::clone(&log_start)));
        let version = Arc::new(VersionTable::default());
        let locks = Arc::new(OrderLocks::new(LOCKS_MAX));
        let transaction_table = Arc::new(TransactionTable::new(runtime.clone(), clock_advance.clone()));
        let long_polling = Arc::new(LongPolling::new(settings.held_pulls_max));
        let timer = Arc::new(TimerFeature::default());
        let shared_config = Arc::new(SharedConfig::default());
        let pop = Arc::new(PopFeature::new(&offsets, settings.held_pulls_max, memory_bytes, &runtime));
        let lite = Arc::new(LiteFeature::new(&groups, &runtime));
        let has_users = config.auth.authentication_enabled;
        let (users, policies) = (Arc::new(UserTable::new(has_users)), Arc::new(PolicyTable::new(has_users)));
        let accounts = if config.auth.acl_enable || config.auth.migrate_accounts {
            Some(AccountFiles::open(Arc::clone(&disk), config.auth.plain_acl_path(), runtime.clone())?)
        } else {
            None
        };
        let configured_users =
            Arc::new(ConfiguredUsers::new(&config.auth, config_file.as_deref(), accounts.clone()));
        let registration = Arc::new(RegistrationBarrier::new(&config.name_servers()));
        let workers = start_pool(&runtime, "worker", WORKER_THREADS, QUEUED_MAX)?;
        let cold_reads =
            start_pool(&runtime, "cold-read", settings.cold_read_threads, settings.cold_reads_max)?;
        let scans = start_pool(&runtime, "scan", SCAN_THREADS, QUEUED_MAX)?;
        let delay_levels = config.delay_levels();
        let config = Arc::new(LiveConfig::new(config));
        let repeated_sends = Arc::new(SendRetryFeature {
            retries: Arc::default(),
            is_test_broker: clock_advance.is_adjustable(),
            config: Arc::clone(&config),
            runtime: runtime.clone(),
        });
        let tiered = Arc::new(TieredFeature::open((&config, &identity), bucket, &directory, &runtime)?);
        // In the order in which the broker calls them.
        let features: Features = Arc::new([
            Arc::clone(&long_polling) as _,
            Arc::clone(&repeated_sends) as _,
            Arc::clone(&pop) as _,
            Arc::clone(&lite) as _,
            Arc::clone(&delay) as _,
            Arc::clone(&timer) as _,
            Arc::clone(&tiered) as _,
            Arc::new(TransactionFeature {
                table: Arc::clone(&transaction_table),
                offsets: Arc::clone(&offsets),
                is_slave,
            }),
            Arc::new(AuthFeature {
                users: Arc::clone(&users),
                policies: Arc::clone(&policies),
                configured: Arc::clone(&configured_users),
            }),
        ]);
        let mut tables: Vec<Arc<dyn Table>> = vec![
            Arc::clone(&topics) as _,
            Arc::clone(&groups) as _,
            Arc::clone(&offsets) as _,
            Arc::clone(&addresses) as _,
            Arc::clone(&version) as _,
            Arc::clone(&log_start) as _,
            Arc::clone(&locks) as _,
            Arc::clone(&shared_config) as _,
        ];
        tables.extend(features.iter().flat_map(|feature| feature.tables()));
        let unread = UnreadTracker::new(&config, &topics, &groups, &offsets, (&lite, &pop), &runtime);
        let retention_pin = Arc::new(RetentionPin::new(Arc::clone(&features), unread));
        let arrivals = ArrivalFanout::new(&long_polling, &features, Arc::clone(&registration));
        let refusals = Arc::new(RefusalRecorder::new(machine_runtime.clone()));
        let callbacks = Arc::new(LogCallbacks {
            startup_config: config.get(),
            config: Arc::clone(&config),
            identity: identity.clone(),
            disk: Arc::clone(&disk),
            topics: Arc::clone(&topics),
            groups: Arc::clone(&groups),
            offsets: Arc::clone(&offsets),
            shared_config: Arc::clone(&shared_config),
            features: Arc::clone(&features),
            registration: Arc::clone(&registration),
            refusals: Arc::clone(&refusals),
            guard: OnceLock::new(),
        });
        let fatal = |error: &StoreError| daemon::fatal(format_args!("the store failed: {error}"));
        let OpenedLog { log, store } = log::open(OpenParams {
            config: Arc::clone(&config),
            identity: identity.clone(),
            directory: Arc::clone(&directory),
            hooks: StoreHooks {
                remote: Some(Arc::clone(tiered.reader()) as _),
                pending: Some(Arc::clone(&retention_pin) as _),
                unread: Some(Arc::clone(&retention_pin) as _),
                ..StoreHooks::new(Arc::new(arrivals), Arc::new(fatal), runtime.clone())
            },
            tables: Arc::new(Tables::new(tables)),
            addresses,
            version,
            log_start,
            clock,
            owner: Arc::clone(&callbacks) as _,
            runtime: machine_runtime.clone(),
            network: network.clone(),
            ports,
            bulk_budget: Arc::clone(&bulk_budget),
        })
        .await?;
        tiered.complete_light_queues(&store).await?;
        let accounts = accounts.filter(|_| config.get().auth.acl_enable);
        let stats = Arc::new(Stats::new(&identity.cluster));
        let guard_parts = GuardParts {
            users: Arc::clone(&users),
            policies: Arc::clone(&policies),
            accounts: accounts.clone(),
            log: Arc::clone(&log),
            runtime: runtime.clone(),
        };
        let guard = AuthGuard::new(&config.get(), guard_parts);
        callbacks.guard.get_or_init(|| guard.as_ref().map(Arc::downgrade).unwrap_or_default());
        let clients = Clients::new(
            Arc::clone(&groups),
            Arc::clone(&shared_config),
            Arc::clone(&config),
            Arc::clone(&stats),
            machine_runtime.clone(),
        );
        let writer = MessageWriter {
            store: Arc::clone(&store),
            log: Arc::clone(&log),
            identity: identity.clone(),
            delay_levels,
            runtime: runtime.clone(),
            clock_advance: clock_advance.clone(),
            unique_keys: AtomicU16::new(0),
            space_reserve: SpaceReserve::default(),
            purges: Arc::new(PurgeIndex::new(Arc::clone(&store))),
        };
        let writer = Arc::new(writer);
        let clients = Arc::new(clients);
        let transactions = TransactionService::new(
            Arc::clone(&transaction_table),
            Arc::clone(&writer),
            Arc::clone(&topics),
            Arc::clone(&workers),
        );
        let transactions = Arc::new(transactions);
        let check_guard = guard.clone().map(|guard| guard as _);
        let transaction_checker =
            TransactionChecker::new(Arc::clone(&clients), Arc::clone(&transactions), check_guard);
        mapping_file.write(&topics);
        let topic_writer = TopicWriter {
            mapping_file,
            creations: log::PendingCreations::default(),
            table: Arc::clone(&topics),
            offsets: Arc::clone(&offsets),
            log: Arc::clone(&log),
            store: Arc::clone(&store),
            registration: Arc::clone(&registration),
            config: Arc::clone(&config),
            runtime: runtime.clone(),
        };
        let group_writer = GroupWriter {
            creations: log::PendingCreations::default(),
            table: Arc::clone(&groups),
            log: Arc::clone(&log),
            config: Arc::clone(&config),
            runtime: runtime.clone(),
        };
        Ok(Arc::new(Self {
            topic_writer: Arc::new(topic_writer),
            group_writer: Arc::new(group_writer),
            store_id: mark_served(&directory, &config.get(), &identity, &machine_runtime),
            shared_config,
            startup_config: config.get(),
            pending_settings: Mutex::default(),
            refusals,
            send_limiter: Arc::default(),
            backlog_reads: Arc::new(BacklogReadThrottle::new(
                bulk_budget,
                Arc::clone(&log),
                &config.get(),
                runtime.clone(),
            )),
            metrics_address: OnceLock::new(),
            health: Arc::default(),
            started_ms: runtime.unix_ms(),
            repeated_sends,
            writer,
            relayed_clients: Arc::new(RelayedClients::new(Arc::clone(&clients), runtime.clone())),
            clients,
            transaction_table,
            transactions,
            transaction_checker: Arc::new(transaction_checker),
            config,
            config_file,
            identity,
            runtime,
            machine_runtime,
            lock_runtime,
            clock_advance,
            network,
            disk,
            topics,
            groups,
            offsets,
            delays: Arc::clone(&delay.progress),
            delay,
            timers: Arc::clone(&timer.progress),
            store,
            log,
            locks,
            users,
            policies,
            accounts,
            configured_users,
            guard,
            long_polling,
            pop,
            lite,
            timer,
            tiered,
            features,
            retention_pin,
            stats,
            registration,
            workers,
            cold_reads,
            scans,
        }))
    }

    /// The address of the metrics page, if it is served.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics_address.get().copied()
    }

    /// What is in the object store; `None` unless tiered storage is configured, or was used.
    pub fn tiered_status(&self) -> Option<diagnostics::TieredFacts> {
        self.tiered.status(&self.store)
    }

    /// The number of pulls that wait for a message.
    pub fn held_pulls(&self) -> usize {
        self.long_polling.len()
    }

    /// The slaves that follow this broker, or the master that it follows.
    pub fn ha_status(&self) -> HARuntimeInfo {
        self.log.ha_status()
    }

    /// How often this slave refused to follow a master whose log differs from its own.
    pub fn masters_refused(&self) -> u64 {
        self.log.slave().map_or(0, crate::log::SlaveRole::masters_refused)
    }

    /// How often this replica of a Raft group gave the lead away, by reason.
    pub fn transfers_by_reason(&self) -> Vec<(&'static str, u64)> {
        self.log.replica().into_iter().flat_map(RaftReplica::transfers_by_reason).collect()
    }

    /// How often this replica of a Raft group began a transfer to a preferred leader.
    pub fn preferred_transfers(&self) -> u64 {
        self.log.replica().map_or(0, RaftReplica::preferred_transfers)
    }

    /// How the state of a replica compares with that of its group.
    pub fn integrity(&self) -> Option<IntegrityStatus> {
        self.log.replica().map(RaftReplica::integrity)
    }

    /// Whether this broker serves the requests that only a leader or a master may serve.
    pub fn has_lease(&self) -> bool {
        self.log.has_lease()
    }

    /// The follower whose full disk makes this leader refuse sends.
    pub fn full_follower(&self) -> Option<u64> {
        self.log.replica()?.follower_without_space(store::AdmissionClass::Send)
    }

    /// The replicated log of a member of a Raft group.
    pub fn raft_log(&self) -> Option<Arc<RaftLog>> {
        self.log.replica().map(RaftReplica::raft_log)
    }
}
