//! Starts a broker's part in classic replication.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use config::{BrokerRole, Config};
use daemon::Tasks;
use net::{Listener, Network};
use remoting::{DiscardingHandler, RemotingClient};
use runtime::AlignedTimer;
use store::MessageStore;

use super::admission::SlaveAdmission;
use super::log::{HaLog, StoreLog};
use super::log_match_check::LogMatchCheck;
use super::master::{HaMaster, HaMasterConfig, OnReplicated};
use super::repair::SlaveRepairTask;
use super::role::{HaRole, MasterRole, SlaveRole};
use super::slave::{HaSlave, HaSlaveConfig};
use super::state_sync::StateSync;
use super::sync_master_watermark::SyncMasterWatermark;
use crate::OperationError;
use crate::local::LocalLog;

/// The delay before a slave connects to its master again. RocketMQ waits 5 s; a restarted master is back sooner.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a SYNC_MASTER checks whether its slaves have fallen behind, while its log grows. Otherwise it does so once a second.
const GAP_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

/// Binds the replication port, unless this broker is a slave. A configured port must be free; the default is `port` + 1, or any
/// free one.
pub(crate) fn bind(
    config: &Config,
    port: u16,
    network: &Network,
) -> Result<Option<Listener>, OperationError> {
    if config.is_slave() {
        return Ok(None);
    }
    let ip: IpAddr = config.broker.bind_address.trim().parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let configured = config.store.ha_listen_port;
    let ha_port = if configured == 0 { port.saturating_add(1) } else { configured };
    let address = SocketAddr::new(ip, ha_port);
    let bound = match network.bind(address) {
        Err(error) if configured == 0 && error.kind() == ErrorKind::AddrInUse => {
            tracing::info!(%address, "haListenPort is in use; serving slaves on a free port");
            network.bind(SocketAddr::new(ip, 0))
        }
        bound => bound,
    };
    let listener = bound.map_err(|source| OperationError::Bind { address, source: Arc::new(source) })?;
    Ok(Some(listener.with_allowed_hosts(config.protection().allowed_hosts(network))))
}

pub(in crate::local) struct HaService;

impl HaService {
    pub(in crate::local) fn start(tasks: &Tasks, log: &Arc<LocalLog>, listener: Option<Listener>) {
        let ha_log = || Arc::new(StoreLog::new(Arc::clone(&log.store))) as Arc<dyn HaLog>;
        match (&log.role, listener) {
            (HaRole::Master(master), Some(listener)) => serve(tasks, log, master, listener, ha_log()),
            (HaRole::Slave(slave), _) => follow(tasks, log, slave, ha_log()),
            (HaRole::Master(_), None) => {}
        }
    }
}

fn serve(tasks: &Tasks, local: &Arc<LocalLog>, role: &MasterRole, listener: Listener, log: Arc<dyn HaLog>) {
    let config = local.config.get();
    let store_keys = &config.store;
    let slaves = Arc::clone(&role.slaves);
    let on_replicated: OnReplicated = match store_keys.broker_role {
        BrokerRole::SyncMaster => {
            // `inSyncReplicas` counts the master too.
            let needed = (store_keys.in_sync_replicas.max(2) - 1) as usize;
            let (store, awaited_slaves) = (Arc::clone(&local.store), Arc::clone(&slaves));
            let watermark =
                Arc::new(SyncMasterWatermark::new(store, awaited_slaves, role.slave_lag_max, needed));
            let watch = refresh_watermark_periodically(
                Arc::clone(&watermark),
                Arc::clone(&local.store),
                local.runtime.aligned_timer(),
            );
            tasks.spawn_until_stopped("slaves in sync", watch);
            Arc::new(move || watermark.refresh())
        }
        BrokerRole::AsyncMaster | BrokerRole::Slave => Arc::new(|| {}),
    };
    let sampled = Arc::clone(&slaves);
    tasks.spawn_periodic("slave transfer rates", SECOND, move || sampled.sample());
    tasks.spawn_until_stopped("repair from slaves", SlaveRepairTask::new(local, &slaves).run());
    let ha = HaMasterConfig {
        heartbeat: store_keys.ha_heartbeat.duration(),
        idle_timeout: store_keys.ha_housekeeping.duration(),
        transfer_bytes: usize::try_from(store_keys.ha_transfer.0).unwrap_or(usize::MAX),
    };
    if config.peers_need_password() {
        role.hosts.load(&local.directory, local.runtime.now());
        let saving = Arc::clone(&role.hosts).run_saver(Arc::clone(&local.directory), local.runtime.clone());
        tasks.spawn_until_stopped("hosts of slaves", saving);
    }
    let admission = SlaveAdmission {
        config: Arc::clone(&config),
        hosts: Arc::clone(&role.hosts),
        owner: Arc::clone(&local.owner),
        runtime: local.runtime.clone(),
    };
    HaMaster::start(tasks, listener, log, slaves, ha, admission, on_replicated);
}

async fn refresh_watermark_periodically(
    watermark: Arc<SyncMasterWatermark>,
    store: Arc<MessageStore>,
    aligned_timer: AlignedTimer,
) {
    let mut end = None;
    loop {
        let has_grown = end.replace(store.commit_log_max()) != end;
        aligned_timer.sleep(if has_grown { GAP_CHECK_INTERVAL } else { SECOND }).await;
        watermark.refresh();
    }
}

fn follow(tasks: &Tasks, local: &Arc<LocalLog>, role: &SlaveRole, log: Arc<dyn HaLog>) {
    let config = local.config.get();
    let ha = HaSlaveConfig {
        heartbeat: config.store.ha_heartbeat.duration(),
        idle_timeout: config.store.ha_housekeeping.duration(),
        retry: RETRY_DELAY,
    };
    let sampled = Arc::clone(&role.status);
    tasks.spawn_periodic("master transfer rate", SECOND, move || sampled.sample());
    let owner = Arc::clone(&local.owner);
    // Register with the name servers again: their response has the master's current address.
    let on_disconnected = Arc::new(move || owner.request_name_server_registration());
    let log_match = LogMatchCheck::new(
        &local.store,
        role.address(),
        !config.name_servers().is_empty(),
        RemotingClient::new(
            config.client_config(),
            local.network.among_members(),
            Arc::new(DiscardingHandler),
        ),
        local.runtime.clone(),
    );
    let slave = HaSlave {
        log,
        config: ha,
        status: Arc::clone(&role.status),
        log_match,
        checks_same_master: !role.has_configured_ha_address,
        is_wrong_broker: false.into(),
        on_disconnected,
        credentials: config.auth.credentials(),
        network: local.network.among_members(),
        clock: Arc::clone(local.runtime.clock()),
    };
    slave.start(tasks, role.ha_address());
    StateSync::start(tasks, local, role);
}
