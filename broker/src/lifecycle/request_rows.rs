//! Creates the handlers of all requests, each with the parts that it needs, and the request table.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use tokio::runtime::Handle;

use crate::admin;
use crate::auth::{self, AuthRequests};
use crate::beginning::{Beginnings, OtherNames, StartOffsets};
use crate::client::{
    self, ClientLists, ForwardedRequests, HeartbeatRequests, LOCK_FILE, LockFile, LockRequests,
    OffsetRequests, PeerConsumers,
};
use crate::feature::Feature;
use crate::lite::{self, LiteParts, LiteService};
use crate::message::{
    self, MessageQueries, Puller, PullerParts, SendBack, SendRequests, Sender, WaitingSends,
};
use crate::name_server::Routes;
use crate::parts::BrokerParts;
use crate::pop::{self, Assignments, Popper, PopperParts};
use crate::request::{OtherReplicas, RequestTable, Row};
use crate::state::Table;
use crate::tiered::{TieredParts, TieredService};
use crate::timer::{self, Recalls};
use crate::transaction;

/// Every request that this broker serves. Must be called once, on the runtime that serves connections. The tasks that share
/// the handlers' state end with `tasks`.
pub(crate) fn table(parts: &Arc<BrokerParts>, tasks: &daemon::Tasks) -> RequestTable {
    let send_backs = send_back(parts);
    let topics = || Arc::clone(&parts.topic_writer);
    let others = OtherNames::new(topics(), Arc::clone(&parts.identity.broker), &parts.network);
    let beginnings = Beginnings::start(topics(), Arc::clone(&parts.groups), Arc::clone(&others), tasks);
    let popper = popper(parts, Arc::clone(&send_backs), &beginnings);
    let lite = LiteService::start(lite_parts(parts, Arc::clone(&send_backs)), tasks);
    let timers = Arc::clone(&parts.timers);
    pop::start_reviving(tasks, &popper, &parts.writer, move || timers.figures().delivered_before_ms);
    let start_offsets = StartOffsets::start(topics(), Arc::clone(&parts.group_writer), others, tasks);
    let (puller, queries) = (puller(parts, &beginnings), queries(parts, &beginnings));
    let subjects = [
        admin::rows(parts, &start_offsets),
        client_rows(parts, &beginnings, tasks),
        message::rows(&send_requests(parts, &start_offsets), &send_backs, &puller, &queries),
        pop::rows(&popper, &assignments(parts)).into_iter().map(|row| lite::share_row(&lite, row)).collect(),
        lite.rows(),
        timer::rows(&recalls(parts)),
        transaction::rows(&parts.questions),
        TieredService::start(tiered_parts(parts), tasks),
        auth::rows(&auth_requests(parts)),
    ];
    RequestTable::new(subjects.into_iter().flatten().collect())
}

fn client_rows(parts: &BrokerParts, beginnings: &Arc<Beginnings>, tasks: &daemon::Tasks) -> Vec<Row> {
    let heartbeats = HeartbeatRequests {
        beginnings: Arc::clone(beginnings),
        refusals: Arc::clone(&parts.refusals),
        relayed: Arc::clone(&parts.relayed_clients),
        clients: Arc::clone(&parts.clients),
        groups: Arc::clone(&parts.group_writer),
        topics: Arc::clone(&parts.topic_writer),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
    };
    let locks = LockRequests {
        locks: Arc::clone(&parts.locks),
        log: Arc::clone(&parts.log),
        file: lock_file(parts, tasks),
        runtime: parts.of_locks.clone(),
    };
    let offsets = OffsetRequests {
        beginnings: Arc::clone(beginnings),
        tasks: Handle::current(),
        clients: Arc::clone(&parts.clients),
        topics: Arc::clone(&parts.topics),
        groups: Arc::clone(&parts.group_writer),
        offsets: Arc::clone(&parts.offsets),
        store: Arc::clone(&parts.store),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
    };
    let replicas = OtherReplicas::new(Arc::clone(&parts.log), &parts.config.get(), &parts.network);
    let replicas = Arc::new(replicas);
    let peers = Arc::new(PeerConsumers {
        clients: Arc::clone(&parts.clients),
        groups: Arc::clone(&parts.groups),
        replicas: Arc::clone(&replicas),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
        former_leader: Default::default(),
    });
    tasks.until_stopped("consumers of peers", Arc::clone(&peers).run());
    let lists = ClientLists { peers, clients: Arc::clone(&parts.clients), replicas: Arc::clone(&replicas) };
    let forwarded = ForwardedRequests {
        replicas,
        clients: Arc::clone(&parts.clients),
        store: Arc::clone(&parts.store),
        workers: Arc::clone(&parts.workers),
        identity: parts.identity.clone(),
    };
    client::rows(&Arc::new(heartbeats), &locks, &Arc::new(offsets), &Arc::new(forwarded), &Arc::new(lists))
}

/// A Raft group has its locks in the log, and a slave grants none.
fn lock_file(parts: &BrokerParts, tasks: &daemon::Tasks) -> Option<Arc<LockFile>> {
    if parts.log.has_peers() || !parts.log.is_leader() {
        return None;
    }
    let path = parts.config.get().root_dir().join("config").join(LOCK_FILE);
    Some(LockFile::start(
        Arc::clone(&parts.locks),
        Arc::clone(&parts.disk),
        path,
        parts.of_locks.clone(),
        tasks,
    ))
}

fn recalls(parts: &BrokerParts) -> Arc<Recalls> {
    Arc::new(Recalls {
        writer: Arc::clone(&parts.writer),
        topics: Arc::clone(&parts.topics),
        config: Arc::clone(&parts.config),
        progress: Arc::clone(&parts.timers),
    })
}

fn send_requests(parts: &BrokerParts, start_offsets: &Arc<StartOffsets>) -> Arc<SendRequests> {
    let sender = Sender {
        writer: Arc::clone(&parts.writer),
        topics: Arc::clone(&parts.topics),
        registration: Arc::clone(&parts.registration),
        groups: Arc::clone(&parts.groups),
        locks: Arc::clone(&parts.locks),
        stats: Arc::clone(&parts.stats),
        config: Arc::clone(&parts.config),
        repeated: Arc::clone(&parts.repeated_sends.sends),
        window: Arc::clone(&parts.transactions.window),
        transactions: Arc::clone(&parts.transaction_table) as _,
        of_locks: parts.of_locks.clone(),
        next_queue: AtomicU32::new(0),
    };
    Arc::new(SendRequests {
        sender: Arc::new(sender),
        start_offsets: Arc::clone(start_offsets),
        topics: Arc::clone(&parts.topic_writer),
        clients: Arc::clone(&parts.clients),
        replicas: OtherReplicas::new(Arc::clone(&parts.log), &parts.config.get(), &parts.network),
        waiting: WaitingSends::default(),
        limiter: Arc::clone(&parts.send_limiter),
        tasks: Handle::current(),
    })
}

fn send_back(parts: &BrokerParts) -> Arc<SendBack> {
    Arc::new(SendBack {
        writer: Arc::clone(&parts.writer),
        topics: Arc::clone(&parts.topic_writer),
        groups: Arc::clone(&parts.groups),
        stats: Arc::clone(&parts.stats),
        workers: Arc::clone(&parts.workers),
    })
}

fn puller(parts: &BrokerParts, beginnings: &Arc<Beginnings>) -> Arc<Puller> {
    Puller::new(PullerParts {
        beginnings: Arc::clone(beginnings),
        replicas: OtherReplicas::new(Arc::clone(&parts.log), &parts.config.get(), &parts.network),
        backlog_reads: Arc::clone(&parts.backlog_reads),
        topics: Arc::clone(&parts.topics),
        groups: Arc::clone(&parts.group_writer),
        offsets: Arc::clone(&parts.offsets),
        clients: Arc::clone(&parts.clients),
        store: Arc::clone(&parts.store),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
        stats: Arc::clone(&parts.stats),
        long_polling: Arc::clone(&parts.long_polling),
        cold_reads: Arc::clone(&parts.cold_reads),
        runtime: parts.runtime.clone(),
        tasks: Handle::current(),
    })
}

fn queries(parts: &BrokerParts, beginnings: &Arc<Beginnings>) -> Arc<MessageQueries> {
    Arc::new(MessageQueries {
        beginnings: Arc::clone(beginnings),
        offsets: Arc::clone(&parts.offsets),
        topics: Arc::clone(&parts.topics),
        store: Arc::clone(&parts.store),
        clients: Arc::clone(&parts.clients),
        config: Arc::clone(&parts.config),
        tiered: Arc::clone(parts.tiered.reader()),
        purges: Arc::clone(&parts.writer.purges),
        workers: Arc::clone(&parts.workers),
    })
}

fn tiered_parts(parts: &BrokerParts) -> TieredParts {
    let mut saved: Vec<Arc<dyn Table>> = vec![
        Arc::clone(&parts.topics) as _,
        Arc::clone(&parts.groups) as _,
        Arc::clone(&parts.offsets) as _,
        Arc::clone(&parts.pop.modes) as _,
    ];
    saved.extend(parts.lite.tables());
    TieredParts {
        feature: Arc::clone(&parts.tiered),
        store: Arc::clone(&parts.store),
        log: Arc::clone(&parts.log),
        writer: Arc::clone(&parts.writer),
        topics: Arc::clone(&parts.topics),
        floor: Arc::clone(&parts.floor),
        saved,
        replicas: OtherReplicas::new(Arc::clone(&parts.log), &parts.config.get(), &parts.network),
        own_address: parts.identity.address.to_string(),
    }
}

fn popper(parts: &BrokerParts, dead_letters: Arc<SendBack>, beginnings: &Arc<Beginnings>) -> Arc<Popper> {
    Popper::new(PopperParts {
        beginnings: Arc::clone(beginnings),
        backlog_reads: Arc::clone(&parts.backlog_reads),
        clients: Arc::clone(&parts.clients),
        broker: Arc::clone(&parts.identity.broker),
        topics: Arc::clone(&parts.topics),
        groups: Arc::clone(&parts.group_writer),
        offsets: Arc::clone(&parts.offsets),
        table: Arc::clone(&parts.pop.table),
        waiting: Arc::clone(&parts.pop.waiting),
        in_flight: Arc::clone(&parts.pop.in_flight),
        redeliveries: Arc::clone(&parts.pop.redeliveries),
        store: Arc::clone(&parts.store),
        log: Arc::clone(&parts.log),
        config: Arc::clone(&parts.config),
        stats: Arc::clone(&parts.stats),
        dead_letters,
        readers: Arc::clone(&parts.cold_reads),
        workers: Arc::clone(&parts.workers),
        runtime: parts.runtime.clone(),
        advance: parts.advance.clone(),
        tasks: Handle::current(),
    })
}

fn lite_parts(parts: &BrokerParts, dead_letters: Arc<SendBack>) -> LiteParts {
    LiteParts {
        feature: Arc::clone(&parts.lite),
        in_flight: Arc::clone(&parts.pop.in_flight),
        features: Arc::clone(&parts.features),
        writer: Arc::clone(&parts.writer),
        topics: Arc::clone(&parts.topics),
        offsets: Arc::clone(&parts.offsets),
        clients: Arc::clone(&parts.clients),
        config: Arc::clone(&parts.config),
        stats: Arc::clone(&parts.stats),
        dead_letters,
        readers: Arc::clone(&parts.cold_reads),
        tasks: Handle::current(),
    }
}

fn assignments(parts: &BrokerParts) -> Arc<Assignments> {
    Arc::new(Assignments {
        modes: Arc::clone(&parts.pop.modes),
        config: Arc::clone(&parts.config),
        clients: Arc::clone(&parts.clients),
        routes: Routes::new(Arc::clone(&parts.config), parts.network.clone(), parts.runtime.clone()),
        log: Arc::clone(&parts.log),
    })
}

fn auth_requests(parts: &BrokerParts) -> Arc<AuthRequests> {
    Arc::new(AuthRequests {
        users: Arc::clone(&parts.users),
        policies: Arc::clone(&parts.policies),
        log: Arc::clone(&parts.log),
        accounts: parts.accounts.clone(),
        is_authenticated: parts.config.get().auth.authentication_enabled,
        guard: parts.guard.clone(),
        identity: parts.identity.clone(),
        configured: Arc::clone(&parts.configured_users),
        name_servers: auth::NameServerRelay::new(Arc::clone(&parts.config), parts.network.clone()),
        replicas: OtherReplicas::new(Arc::clone(&parts.log), &parts.config.get(), &parts.network),
        runtime: parts.runtime.clone(),
    })
}
