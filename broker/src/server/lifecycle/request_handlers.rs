//! Creates the handlers of all requests, each with the parts that it needs, and the request table.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use tokio::runtime::Handle;

use crate::admin;
use crate::auth::{self, AuthRequests};
use crate::clients;
use crate::clients::locks;
use crate::clients::locks::{LOCK_FILE, LockFile, LockRequests};
use crate::clients::{ClientLists, ForwardedRequests, HeartbeatRequests, PeerConsumers};
use crate::consume::OffsetRequests;
use crate::consume::lite::{LiteParts, LiteService};
use crate::consume::pop::{AssignmentRequests, PopParts, PopService};
use crate::consume::pull::{PullService, PullServiceParts};
use crate::consume::queries::MessageQueries;
use crate::consume::{lite, offset_requests, pop, pull, queries};
use crate::feature::Feature;
use crate::metadata::initial_offset::{InitialOffsets, PeerBrokers, StartOffsetSeeder};
use crate::metadata::name_server::TopicRouteCache;
use crate::parts::BrokerParts;
use crate::produce;
use crate::produce::{DedupSendQueue, SendBackService, SendRequests, SendService};
use crate::request::{HandlerSpec, ReplicaClient, RequestTable};
use crate::retention::tiered::{TieredParts, TieredService};
use crate::scheduled::timer;
use crate::scheduled::timer::RecallService;
use crate::state::Table;
use crate::transaction;

/// Every request that this broker serves. Must be called once, on the runtime that serves connections. The tasks that share
/// the handlers' state end with `tasks`.
pub(crate) fn table(parts: &Arc<BrokerParts>, tasks: &daemon::Tasks) -> RequestTable {
    let send_backs = send_back(parts);
    let topics = || Arc::clone(&parts.metadata.topic_writer);
    let other_brokers = PeerBrokers::new(topics(), Arc::clone(&parts.identity.broker), &parts.env.network);
    let initial_offsets = InitialOffsets::start(
        topics(),
        Arc::clone(&parts.metadata.groups),
        Arc::clone(&other_brokers),
        tasks,
    );
    let popper = popper(parts, Arc::clone(&send_backs), &initial_offsets);
    let lite = LiteService::start(lite_parts(parts, Arc::clone(&send_backs)), tasks);
    let timers = Arc::clone(&parts.scheduled.timer_progress);
    // Redelivers what POP consumers had not acknowledged at RocketMQ, if that wrote the store.
    pop::start_reviver(tasks, &popper, &parts.produce.writer, move || timers.stats().delivered_before_ms);
    let offset_seeder =
        StartOffsetSeeder::start(topics(), Arc::clone(&parts.metadata.group_writer), other_brokers, tasks);
    let (puller, queries) = (puller(parts, &initial_offsets), queries(parts, &initial_offsets));
    let by_subject = [
        admin::handlers(parts, &offset_seeder),
        client_handlers(parts, &initial_offsets, tasks),
        produce::handlers(&send_requests(parts, &offset_seeder), &send_backs),
        pull::handlers(&puller),
        queries::handlers(&queries),
        queries::queue_offsets::handlers(&queries),
        pop::handlers(&popper, &assignments(parts))
            .into_iter()
            .map(|spec| lite::wrap_pop_handler(&lite, spec))
            .collect(),
        lite.handlers(),
        timer::handlers(&recalls(parts)),
        transaction::handlers(&parts.transaction.checker),
        TieredService::start(tiered_parts(parts), tasks),
        auth::handlers(&auth_requests(parts)),
    ];
    RequestTable::new(by_subject.into_iter().flatten().collect())
}

fn client_handlers(
    parts: &BrokerParts,
    initial_offsets: &Arc<InitialOffsets>,
    tasks: &daemon::Tasks,
) -> Vec<HandlerSpec> {
    let heartbeats = HeartbeatRequests {
        initial_offsets: Arc::clone(initial_offsets),
        refusals: Arc::clone(&parts.refusals),
        relayed: Arc::clone(&parts.clients.relayed),
        clients: Arc::clone(&parts.clients.connected),
        groups: Arc::clone(&parts.metadata.group_writer),
        topics: Arc::clone(&parts.metadata.topic_writer),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
    };
    let locks = LockRequests {
        locks: Arc::clone(&parts.consume.locks),
        log: Arc::clone(&parts.log),
        file: lock_file(parts, tasks),
        runtime: parts.env.queue_lock_runtime.clone(),
    };
    let offsets = OffsetRequests {
        initial_offsets: Arc::clone(initial_offsets),
        tasks: Handle::current(),
        clients: Arc::clone(&parts.clients.connected),
        topics: Arc::clone(&parts.metadata.topics),
        groups: Arc::clone(&parts.metadata.group_writer),
        offsets: Arc::clone(&parts.metadata.offsets),
        store: Arc::clone(&parts.store),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
    };
    let replicas = ReplicaClient::new(Arc::clone(&parts.log), &parts.config.get(), &parts.env.network);
    let replicas = Arc::new(replicas);
    // Copies the consumer groups' members from the other replicas, until their heartbeats arrive here.
    let peers = Arc::new(PeerConsumers {
        clients: Arc::clone(&parts.clients.connected),
        groups: Arc::clone(&parts.metadata.groups),
        replicas: Arc::clone(&replicas),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
        former_leader: Default::default(),
    });
    tasks.spawn_until_stopped("consumers of peers", Arc::clone(&peers).run());
    let lists =
        ClientLists { peers, clients: Arc::clone(&parts.clients.connected), replicas: Arc::clone(&replicas) };
    // Admin requests that the broker passes on to a client.
    let forwarded = ForwardedRequests {
        replicas,
        clients: Arc::clone(&parts.clients.connected),
        store: Arc::clone(&parts.store),
        workers: Arc::clone(&parts.pools.workers),
        identity: parts.identity.clone(),
    };
    let mut specs = clients::handlers(&Arc::new(heartbeats), &Arc::new(forwarded), &Arc::new(lists));
    specs.append(&mut locks::handlers(&locks));
    specs.append(&mut offset_requests::handlers(&Arc::new(offsets)));
    specs
}

/// The file of queue locks, which only a master needs: a Raft group has its locks in the log, and a slave grants none.
fn lock_file(parts: &BrokerParts, tasks: &daemon::Tasks) -> Option<Arc<LockFile>> {
    if parts.log.is_raft_replica() || !parts.log.is_leader() {
        return None;
    }
    let path = parts.config.get().root_dir().join("config").join(LOCK_FILE);
    Some(LockFile::start(
        Arc::clone(&parts.consume.locks),
        Arc::clone(&parts.env.disk),
        path,
        parts.env.queue_lock_runtime.clone(),
        tasks,
    ))
}

fn recalls(parts: &BrokerParts) -> Arc<RecallService> {
    Arc::new(RecallService {
        writer: Arc::clone(&parts.produce.writer),
        topics: Arc::clone(&parts.metadata.topics),
        config: Arc::clone(&parts.config),
        progress: Arc::clone(&parts.scheduled.timer_progress),
    })
}

fn send_requests(parts: &BrokerParts, offset_seeder: &Arc<StartOffsetSeeder>) -> Arc<SendRequests> {
    let sender = SendService {
        writer: Arc::clone(&parts.produce.writer),
        topics: Arc::clone(&parts.metadata.topics),
        registration: Arc::clone(&parts.metadata.registration),
        groups: Arc::clone(&parts.metadata.groups),
        locks: Arc::clone(&parts.consume.locks),
        stats: Arc::clone(&parts.stats),
        config: Arc::clone(&parts.config),
        retries: Arc::clone(&parts.produce.retry_dedup.retries),
        dedup_window: Arc::clone(&parts.transaction.service.dedup_window),
        transactions: Arc::clone(&parts.transaction.table) as _,
        queue_lock_runtime: parts.env.queue_lock_runtime.clone(),
        next_queue: AtomicU32::new(0),
    };
    Arc::new(SendRequests {
        sender: Arc::new(sender),
        offset_seeder: Arc::clone(offset_seeder),
        topics: Arc::clone(&parts.metadata.topic_writer),
        clients: Arc::clone(&parts.clients.connected),
        replicas: ReplicaClient::new(Arc::clone(&parts.log), &parts.config.get(), &parts.env.network),
        dedup_queue: DedupSendQueue::default(),
        limiter: Arc::clone(&parts.produce.send_limiter),
        tasks: Handle::current(),
    })
}

fn send_back(parts: &BrokerParts) -> Arc<SendBackService> {
    Arc::new(SendBackService {
        writer: Arc::clone(&parts.produce.writer),
        topics: Arc::clone(&parts.metadata.topic_writer),
        groups: Arc::clone(&parts.metadata.groups),
        stats: Arc::clone(&parts.stats),
        workers: Arc::clone(&parts.pools.workers),
    })
}

fn puller(parts: &BrokerParts, initial_offsets: &Arc<InitialOffsets>) -> Arc<PullService> {
    PullService::new(PullServiceParts {
        initial_offsets: Arc::clone(initial_offsets),
        replicas: ReplicaClient::new(Arc::clone(&parts.log), &parts.config.get(), &parts.env.network),
        backlog_read_throttle: Arc::clone(&parts.consume.backlog_read_throttle),
        topics: Arc::clone(&parts.metadata.topics),
        groups: Arc::clone(&parts.metadata.group_writer),
        offsets: Arc::clone(&parts.metadata.offsets),
        clients: Arc::clone(&parts.clients.connected),
        store: Arc::clone(&parts.store),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
        stats: Arc::clone(&parts.stats),
        long_polling: Arc::clone(&parts.consume.long_polling),
        cold_reads: Arc::clone(&parts.pools.cold_reads),
        runtime: parts.runtime.clone(),
        tasks: Handle::current(),
    })
}

fn queries(parts: &BrokerParts, initial_offsets: &Arc<InitialOffsets>) -> Arc<MessageQueries> {
    Arc::new(MessageQueries {
        initial_offsets: Arc::clone(initial_offsets),
        offsets: Arc::clone(&parts.metadata.offsets),
        topics: Arc::clone(&parts.metadata.topics),
        store: Arc::clone(&parts.store),
        clients: Arc::clone(&parts.clients.connected),
        config: Arc::clone(&parts.config),
        tiered: Arc::clone(parts.retention.tiered.reader()),
        purges: Arc::clone(&parts.produce.writer.purges),
    })
}

fn tiered_parts(parts: &BrokerParts) -> TieredParts {
    // These tables are uploaded too, for a restore from the object store.
    let mut saved: Vec<Arc<dyn Table>> = vec![
        Arc::clone(&parts.metadata.topics) as _,
        Arc::clone(&parts.metadata.groups) as _,
        Arc::clone(&parts.metadata.offsets) as _,
        Arc::clone(&parts.consume.pop.modes) as _,
    ];
    saved.extend(parts.consume.lite.tables());
    TieredParts {
        feature: Arc::clone(&parts.retention.tiered),
        store: Arc::clone(&parts.store),
        log: Arc::clone(&parts.log),
        writer: Arc::clone(&parts.produce.writer),
        topics: Arc::clone(&parts.metadata.topics),
        retention_pin: Arc::clone(&parts.retention.pin),
        manifest_tables: saved,
        replicas: ReplicaClient::new(Arc::clone(&parts.log), &parts.config.get(), &parts.env.network),
        own_address: parts.identity.address.to_string(),
    }
}

fn popper(
    parts: &BrokerParts,
    dead_letters: Arc<SendBackService>,
    initial_offsets: &Arc<InitialOffsets>,
) -> Arc<PopService> {
    PopService::new(PopParts {
        initial_offsets: Arc::clone(initial_offsets),
        backlog_read_throttle: Arc::clone(&parts.consume.backlog_read_throttle),
        clients: Arc::clone(&parts.clients.connected),
        broker: Arc::clone(&parts.identity.broker),
        topics: Arc::clone(&parts.metadata.topics),
        groups: Arc::clone(&parts.metadata.group_writer),
        offsets: Arc::clone(&parts.metadata.offsets),
        table: Arc::clone(&parts.consume.pop.table),
        pending_pops: Arc::clone(&parts.consume.pop.pending_pops),
        in_flight: Arc::clone(&parts.consume.pop.in_flight),
        redeliveries: Arc::clone(&parts.consume.pop.redeliveries),
        store: Arc::clone(&parts.store),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
        stats: Arc::clone(&parts.stats),
        dead_letters,
        readers: Arc::clone(&parts.pools.cold_reads),
        workers: Arc::clone(&parts.pools.workers),
        runtime: parts.runtime.clone(),
        advance: parts.env.clock_advance.clone(),
        tasks: Handle::current(),
    })
}

fn lite_parts(parts: &BrokerParts, dead_letters: Arc<SendBackService>) -> LiteParts {
    LiteParts {
        feature: Arc::clone(&parts.consume.lite),
        in_flight: Arc::clone(&parts.consume.pop.in_flight),
        features: Arc::clone(&parts.features),
        writer: Arc::clone(&parts.produce.writer),
        topics: Arc::clone(&parts.metadata.topics),
        offsets: Arc::clone(&parts.metadata.offsets),
        clients: Arc::clone(&parts.clients.connected),
        config: Arc::clone(&parts.config),
        stats: Arc::clone(&parts.stats),
        dead_letters,
        readers: Arc::clone(&parts.pools.cold_reads),
        tasks: Handle::current(),
    }
}

fn assignments(parts: &BrokerParts) -> Arc<AssignmentRequests> {
    Arc::new(AssignmentRequests {
        modes: Arc::clone(&parts.consume.pop.modes),
        config: Arc::clone(&parts.config),
        clients: Arc::clone(&parts.clients.connected),
        routes: TopicRouteCache::new(
            Arc::clone(&parts.config),
            parts.env.network.clone(),
            parts.runtime.clone(),
        ),
        log: Arc::clone(&parts.log),
    })
}

fn auth_requests(parts: &BrokerParts) -> Arc<AuthRequests> {
    Arc::new(AuthRequests {
        users: Arc::clone(&parts.auth.users),
        policies: Arc::clone(&parts.auth.policies),
        log: Arc::clone(&parts.log),
        accounts: parts.auth.accounts.clone(),
        is_authentication_enabled: parts.config.get().auth.authentication_enabled,
        guard: parts.auth.guard.clone(),
        identity: parts.identity.clone(),
        configured: Arc::clone(&parts.auth.configured_users),
        name_servers: auth::NameServerRelay::new(Arc::clone(&parts.config), parts.env.network.clone()),
        replicas: ReplicaClient::new(Arc::clone(&parts.log), &parts.config.get(), &parts.env.network),
        runtime: parts.runtime.clone(),
    })
}
