//! The shared state of a name server: its tables, behind briefly held locks.
//!
//! Invariant: no table lock is held while waiting for a socket or a disk. Where two are taken, the route table's comes
//! first. Called by the request modules and the background tasks.

pub(crate) mod group_file;
mod order_file;

use std::collections::HashMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use daemon::tls::{TlsFiles, TlsServerMode};
use diagnostics::{CertificateFacts, NameServerFacts, RefusalKey, RefusalTable};
use disk::{Disk, DiskError};
use parking_lot::{Mutex, RwLock};
use protocol::header::NotifyMinBrokerIdChangeRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use remoting::Connection;
use runtime::{BlockingPool, PoolLimits, Runtime};
use tokio::sync::mpsc;

use crate::config::Config;
use crate::departures::{DepartureReason, Departures};
use crate::error::NamesrvError;
use crate::forgotten_brokers::ForgottenBrokers;
use crate::guard::AuthGuard;
use crate::kv_config::{self, KvConfig};
use crate::metrics::RequestCounters;
use crate::reachability::ReachabilityCheck;
use crate::route_cache::RouteCache;
use crate::route_table::removal::Removal;
use crate::route_table::{MinIdChange, RouteTable};
use crate::state::group_file::NameRecordFiles;
use crate::state::order_file::OrderFile;
use crate::waiting_replicas::WaitingReplicas;

/// The limits for changes that wait for the disk. A job's owner is its connection.
const FILE_JOBS: PoolLimits =
    PoolLimits { threads: 1, jobs_max: 256, jobs_per_owner_max: 64, bytes_max: 4 * kv_config::BYTES_MAX };

/// A broker's address, and a one-way request to send to it.
pub(crate) type Notification = (String, RemotingCommand);

#[derive(Debug)]
pub(crate) struct NamesrvState {
    pub(crate) config: RwLock<Arc<Config>>,
    pub(crate) guard: AuthGuard,
    tls: TlsFiles,
    pub(crate) table: RwLock<RouteTable>,
    pub(crate) cache: Mutex<RouteCache>,
    pub(crate) forgotten: Mutex<ForgottenBrokers>,
    pub(crate) departures: Mutex<Departures>,
    pub(crate) refusals: Mutex<RefusalTable>,
    pub(crate) waiting_replicas: Mutex<WaitingReplicas>,
    pub(crate) kv: RwLock<KvConfig>,
    pub(crate) group_file: Arc<NameRecordFiles>,
    pub(crate) order_file: OrderFile,
    /// The file thread: writes the KV and the server configuration, so that no socket waits for a disk.
    pub(crate) file_jobs: BlockingPool,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) counters: RequestCounters,
    pub(crate) runtime: Runtime,
    pub(crate) started: Instant,
    /// The start time in Unix milliseconds.
    pub(crate) started_ms: i64,
    /// The connections that carried a registration, so that an unresponsive one can be closed.
    registered: Mutex<HashMap<u64, Arc<Connection>>>,
    notifications: mpsc::Sender<Notification>,
    pub(crate) reachability: ReachabilityCheck,
}

impl NamesrvState {
    pub(crate) fn open(
        config: Config,
        tls: TlsFiles,
        runtime: &Runtime,
        disk: Arc<dyn Disk>,
        notifications: mpsc::Sender<Notification>,
    ) -> Result<Self, NamesrvError> {
        let kv = load_kv(disk.as_ref(), &config.kv_config_path())?;
        let order_file = OrderFile::new(config.ordered_topics_path());
        let table = RouteTable { ordered: order_file.read(&*disk), ..RouteTable::new(config.route_rules()) };
        Ok(Self {
            guard: AuthGuard::new(&config.guard),
            tls,
            table: RwLock::new(table),
            order_file,
            cache: Mutex::default(),
            forgotten: Mutex::default(),
            departures: Mutex::default(),
            refusals: Mutex::default(),
            waiting_replicas: Mutex::default(),
            kv: RwLock::new(kv),
            group_file: Arc::new(NameRecordFiles::open(Arc::clone(&disk), config.known_groups_path())),
            file_jobs: BlockingPool::start(runtime, "namesrv-files", FILE_JOBS)
                .map_err(NamesrvError::Thread)?,
            disk,
            counters: RequestCounters::default(),
            started: runtime.now(),
            started_ms: runtime.unix_ms(),
            runtime: runtime.clone(),
            registered: Mutex::default(),
            notifications,
            reachability: ReachabilityCheck::default(),
            config: RwLock::new(Arc::new(config)),
        })
    }

    pub(crate) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.read())
    }

    /// Records a refusal for `mqadmin doctor`.
    pub(crate) fn record_refusal(&self, refused: RefusalKey<'_>, peer: SocketAddr, reason: &dyn Display) {
        self.refusals.lock().record(refused, peer.ip(), reason, self.runtime.now());
    }

    /// Schedules an update of the records that are derived from the route table.
    pub(crate) fn notify_table_change(&self) {
        self.order_file.saver.mark_dirty();
        self.group_file.snapshots.mark_dirty();
    }

    /// Remembers a connection that carried a registration.
    pub(crate) fn track_connection(&self, connection: &Arc<Connection>) {
        let mut registered = self.registered.lock();
        registered.entry(connection.id()).or_insert_with(|| Arc::clone(connection));
    }

    /// The open connection with this id, if it has carried a registration.
    pub(crate) fn connection(&self, id: u64) -> Option<Arc<Connection>> {
        self.registered.lock().get(&id).cloned()
    }

    /// Removes the brokers of a connection that has not responded to a probe, and closes it.
    pub(crate) fn drop_unresponsive(&self, id: u64) {
        let removal = self.table.write().connection_closed(id);
        self.connection(id).iter().for_each(|connection| connection.close());
        self.after_removal(&removal, DepartureReason::Unresponsive);
    }

    /// Removes the brokers that registered over a closed connection.
    pub(crate) fn connection_closed(&self, connection: &Connection) {
        self.waiting_replicas.lock().connection_closed(connection.id());
        if self.registered.lock().remove(&connection.id()).is_none() {
            return;
        }
        let removal = self.table.write().connection_closed(connection.id());
        self.after_removal(&removal, DepartureReason::ConnectionClosed);
    }

    /// The state of this process that `mqadmin doctor` checks.
    pub(crate) fn doctor_facts(&self, key_with_other_password: Option<&str>) -> NameServerFacts {
        let config = self.config();
        let status = self.tls.status();
        let now_ms = self.runtime.unix_ms();
        let used = status.expiries.into_iter();
        let used =
            used.map(|(path, end)| CertificateFacts::expiring(path, end.at, end.is_ca_certificate, now_ms));
        NameServerFacts {
            requires_authentication: config.guard.authentication_enabled,
            key_with_other_password: key_with_other_password.map(str::to_owned),
            requires_tls: config.tls.mode == TlsServerMode::Enforcing,
            certificates: used.chain(status.errors.into_iter().map(CertificateFacts::unusable)).collect(),
            failing_tasks: Vec::from_iter(self.group_file.failure(self.runtime.now())),
            unknown_settings: config.unknown_settings.clone(),
        }
    }

    /// Removes brokers whose heartbeat has timed out, and closes their connections.
    pub(crate) fn expire(&self) {
        let removal = self.table.write().expire(self.runtime.now());
        let expired: Vec<_> = {
            let registered = self.registered.lock();
            removal.connections.iter().filter_map(|id| registered.get(id).cloned()).collect()
        };
        expired.iter().for_each(|connection| connection.close());
        self.after_removal(&removal, DepartureReason::Unresponsive);
    }

    /// Logs and remembers which brokers left, and notifies the other members.
    pub(crate) fn after_removal(&self, removal: &Removal, reason: DepartureReason) {
        let why = reason.text();
        for (broker, name) in removal.removed.iter().zip(&removal.broker_names) {
            self.departures.lock().add(name, &broker.address, reason, self.runtime.now());
            tracing::info!(cluster = broker.cluster, address = broker.address, "broker unregistered: {why}");
        }
        for (name, snapshot) in &removal.departed_names {
            let snapshot = snapshot.at_departure(self.runtime.now());
            self.group_file
                .change(|names| names.record_snapshot(name, snapshot, Some(self.runtime.unix_ms())));
        }
        removal.min_id_changes.iter().for_each(|change| self.notify_members(change));
    }

    /// Notifies the members of a broker name that their smallest id changed, if the configuration says so.
    pub(crate) fn notify_members(&self, change: &MinIdChange) {
        if !self.config.read().namesrv.notify_min_broker_id_changed {
            return;
        }
        let header = NotifyMinBrokerIdChangeRequestHeader {
            min_broker_id: Some(change.id),
            broker_name: Some(change.broker_name.as_str().into()),
            min_broker_addr: Some(change.address.as_str().into()),
            offline_broker_addr: change.offline_address.as_deref().map(Into::into),
            ha_broker_addr: change.ha_address.as_deref().map(Into::into),
        };
        for address in &change.members {
            let command = RemotingCommand::request_with(RequestCode::NotifyMinBrokerIdChange, &header);
            if self.notifications.try_send((address.clone(), command)).is_err() {
                tracing::warn!(
                    address,
                    "notification queue is full; dropping a change of the smallest broker id"
                );
            }
        }
    }
}

/// Reads the KV configuration and checks that it can be written, before the name server serves.
fn load_kv(disk: &dyn Disk, path: &Path) -> Result<KvConfig, NamesrvError> {
    let kv = disk::read_or_bak(disk, path, KvConfig::parse).map_err(NamesrvError::KvUnreadable)?;
    check_writable(disk, path)
        .map_err(|source| NamesrvError::KvUnwritable { path: path.to_owned(), source })?;
    Ok(kv.unwrap_or_default())
}

/// Creates the directory and a file beside `path`, as a later change will.
fn check_writable(disk: &dyn Disk, path: &Path) -> std::io::Result<()> {
    if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
        disk.create_dir_all(directory)?;
        disk.sync_dir(directory)?;
    }
    let mut name = path.as_os_str().to_owned();
    name.push(".probe");
    let name = PathBuf::from(name);
    drop(disk.open(&name, disk::OpenMode::Create)?);
    match disk.remove(&name) {
        // Another name server that shares this directory removed the probe while starting.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Replaces a file, and creates its directory first.
pub(crate) fn persist_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), DiskError> {
    if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
        disk.create_dir_all(directory).map_err(|source| DiskError::io("create", directory, source))?;
    }
    disk::replace_file(disk, path, content)
}
