//! Opens the configured log. Only this file chooses between a master's or slave's log and a Raft replica's.

use std::sync::Arc;

use config::{Config, Identity, LiveConfig};
use disk::DiskReserve;
use net::{Listener, Network};
use raft_log::BulkBudget;
use runtime::Runtime;
use store::{MessageStore, StoreHooks};
use store_dir::{ServeMode, WritableStoreDir};

use super::broker_log::BrokerLog;
use super::error::OperationError;
use super::local::{self, HaRole, LocalLog, LocalLogParts, StateFiles};
use super::owner::{LogOwner, StoreKind};
use super::raft::{
    self, GroupClock, LogStart, RaftReplica, ReplicaAddresses, ReplicaParts, VersionTable, WaitDiagnostics,
};
use crate::state::Tables;

/// The disk reserve, a placeholder that is released on a full disk, is a segment divided by this, and at least
/// `RESERVE_BYTES_MIN`. A checkpoint and some new queue files fit into it.
const RESERVE_DIVISOR: u64 = 16;
const RESERVE_BYTES_MIN: u64 = 1 << 20;

/// Ports that a log listens on and that this broker registers. They are bound before the registration.
#[derive(Debug, Default)]
pub struct LogPorts {
    ha: Option<Listener>,
    /// Why a replica is waiting to start, as reported on its ports and to the name servers.
    pub wait_diagnostics: WaitDiagnostics,
}

impl LogPorts {
    /// Binds the ports; `port` is the client port.
    pub fn bind(config: &Config, port: u16, network: &Network) -> Result<Self, OperationError> {
        // A replica has no slaves. Its Raft port is configured, and bound when its log starts.
        let ha =
            if config.raft.enabled { None } else { local::bind_ha(config, port, &network.among_members())? };
        Ok(Self { ha, wait_diagnostics: WaitDiagnostics::default() })
    }

    /// The port for slaves, if this broker accepts any.
    pub fn ha_port(&self) -> Option<u16> {
        self.ha.as_ref().and_then(|listener| listener.local_addr().ok()).map(|address| address.port())
    }
}

/// The parameters of [`open`].
pub struct OpenParams {
    /// The live configuration.
    pub config: Arc<LiveConfig>,
    /// The broker's name and addresses.
    pub identity: Identity,
    /// The locked store directory.
    pub directory: Arc<WritableStoreDir>,
    /// The store's callbacks.
    pub hooks: StoreHooks,
    /// The metadata tables.
    pub tables: Arc<Tables>,
    /// The table of the replicas' client addresses.
    pub addresses: Arc<ReplicaAddresses>,
    /// The table of the Raft group's format version.
    pub version: Arc<VersionTable>,
    /// The table of the Raft group's first retained position.
    pub log_start: Arc<LogStart>,
    /// The clock of the store, which a replica compares with those of its group.
    pub clock: Arc<GroupClock>,
    /// The broker.
    pub owner: Arc<dyn LogOwner>,
    /// The source of time, threads and random numbers.
    pub runtime: Runtime,
    /// Makes connections.
    pub network: Network,
    /// The process-wide throttle for catch-up and backlog reads. It adapts to a replica's commit latency.
    pub bulk_budget: Arc<BulkBudget>,
    /// The ports that are bound already.
    pub ports: LogPorts,
}

/// An open log, and the store that its messages are read through.
pub struct OpenedLog {
    /// The log.
    pub log: Arc<dyn BrokerLog>,
    /// The store.
    pub store: Arc<MessageStore>,
}

/// The mode in which this configuration serves its store.
pub fn mode(config: &Config, identity: &Identity) -> Result<ServeMode, OperationError> {
    if config.raft.enabled {
        return Ok(ServeMode::Replica(raft::configured_replica(config, &identity.broker)?));
    }
    Ok(if config.is_slave() { ServeMode::Slave } else { ServeMode::Master })
}

/// Opens the files, recovers from a crash, and loads the tables. On a full disk it uses the [`DiskReserve`]. Closing the
/// log unlocks the directory.
pub async fn open(params: OpenParams) -> Result<OpenedLog, OperationError> {
    let (config, runtime, directory) =
        (params.config.get(), params.runtime.clone(), Arc::clone(&params.directory));
    let bytes = (config.store.commit_log_segment.0 / RESERVE_DIVISOR).max(RESERVE_BYTES_MIN);
    let reserve = Arc::new(DiskReserve::new(Arc::clone(directory.disk()), &config.root_dir(), bytes));
    let (is_released, log_reserve) = (reserve.release_if_disk_full(), Arc::clone(&reserve));
    let opened = if config.raft.enabled {
        open_replica(params, log_reserve).await
    } else {
        runtime.run_blocking(|| open_local(params, log_reserve)).await
    };
    if opened.is_ok() || is_released {
        reserve.refill(0);
    }
    let opened = opened.inspect_err(|_| directory.release())?;
    // With this marker file, an operator accepts a mismatched commit log for one start.
    directory.remove_accept_log_marker()?;
    Ok(opened)
}

async fn open_replica(params: OpenParams, reserve: Arc<DiskReserve>) -> Result<OpenedLog, OperationError> {
    let replica = RaftReplica::open(ReplicaParts {
        config: params.config,
        identity: params.identity,
        directory: params.directory,
        hooks: params.hooks,
        tables: params.tables,
        addresses: params.addresses,
        version: params.version,
        log_start: params.log_start,
        clock: params.clock,
        owner: params.owner,
        runtime: params.runtime,
        network: params.network.among_members(),
        wait_diagnostics: params.ports.wait_diagnostics,
        bulk_budget: params.bulk_budget,
        reserve,
    })
    .await?;
    Ok(OpenedLog { store: Arc::clone(replica.store()), log: replica })
}

fn open_local(params: OpenParams, reserve: Arc<DiskReserve>) -> Result<OpenedLog, OperationError> {
    let OpenParams { config, identity, directory, hooks, tables, owner, runtime, network, ports, .. } =
        params;
    let keys = config.get();
    let store = directory.open_store(hooks)?;
    let files = StateFiles::open(Arc::clone(directory.disk()), &keys, tables, Arc::clone(&store))?;
    owner.store_opened(&store, StoreKind::Classic)?;
    let log = LocalLog::open(LocalLogParts {
        store: Arc::clone(&store),
        files,
        owner,
        role: HaRole::from_config(&keys),
        identity,
        config,
        runtime,
        network,
        ha_listener: ports.ha,
        reserve,
        directory,
    })?;
    Ok(OpenedLog { log, store })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use disk::{Disk, replace_file};
    use doubles::MemDisk;
    use store_dir::{LockedStoreDir, OpenPurpose, decide};

    use super::*;
    use crate::store_config::store_config;

    /// The offset of Trireme's marker in a checkpoint.
    const MARKER_OFFSET: usize = 2048;

    fn disk_with(files: &[&str]) -> MemDisk {
        let disk = MemDisk::new();
        for file in files {
            let path = Path::new("/store").join(file);
            disk.create_dir_all(path.parent().unwrap()).unwrap();
            replace_file(&disk, &path, b"bytes").unwrap();
        }
        disk
    }

    /// The error for these files in the classic modes, and in Raft mode.
    fn open_errors(disk: &MemDisk) -> [Option<String>; 2] {
        [false, true].map(|enabled| {
            let mut config = Config::default();
            config.store.root_dir = "/store".to_owned();
            config.raft.enabled = enabled;
            (config.raft.peers, config.raft.self_id) = ("n0-127.0.0.1:40911".to_owned(), "n0".to_owned());
            let directory =
                LockedStoreDir::lock(&(Arc::new(disk.clone()) as _), store_config(&config)).unwrap();
            let mode = mode(&config, &config.identity()).unwrap();
            let error = decide(directory.facts(), OpenPurpose::Serve(&mode)).err()?;
            let text = error.to_string();
            assert!(!text.contains('\n') && text.contains("/store"), "{text}");
            Some(text)
        })
    }

    #[test]
    fn a_store_of_javas_dledger_is_refused() {
        let files = ["dledger-n0/data/00000000000000000000", "consumequeue/T/0/00000000000000000000"];
        for open_errors in open_errors(&disk_with(&files)) {
            assert!(
                open_errors
                    .is_some_and(|text| text.contains("dledger-n0") && text.contains("mqbroker import"))
            );
        }
        let empty = disk_with(&["abort", "commitlog/00000000000000000000"]);
        empty.create_dir_all(Path::new("/store/dledger-n0/data")).unwrap();
        assert_eq!(open_errors(&empty), [None, None], "DLedger wrote nothing");
    }

    #[test]
    fn a_store_that_this_broker_has_served_stays_its_own() {
        let disk = disk_with(&["dledger-n0/data/00000000000000000000"]);
        let checkpoint = [&[0; MARKER_OFFSET][..], b"TRIREME9"].concat();
        replace_file(&disk, Path::new("/store/checkpoint"), &checkpoint).unwrap();
        assert_eq!(open_errors(&disk), [None, None]);
    }

    #[test]
    fn tables_in_rocksdb_are_not_mistaken_for_empty_ones() {
        let open_errors = |files: &[&str]| {
            open_errors(&disk_with(files)).map(|open_errors| open_errors.unwrap_or_default())
        };
        for text in open_errors(&["config/topics/CURRENT"]) {
            assert!(text.ends_with("-p /store/config -t topics -e /store/config/topics.json"), "{text}");
        }
        for text in
            open_errors(&["config/metadata/CURRENT", "config/topics.json", "config/consumerOffset.json.bak"])
        {
            assert!(text.contains("subscriptionGroup.json"), "{text}");
        }
        assert!(open_errors(&["consumequeue/CURRENT"]).iter().all(|text| text.contains("topics.json")));
        let written = ["config/topics/CURRENT", "consumequeue/CURRENT", "config/topics.json"];
        assert_eq!(open_errors(&written), ["", ""], "they were written to files");
    }

    #[test]
    fn a_store_of_controller_mode_becomes_a_replicas_only_after_it_has_served_as_a_classic_one() {
        let disk =
            disk_with(&["epochFileCheckpoint", "brokerIdentity", "abort", "commitlog/00000000000000000000"]);
        let [classic, replica] = open_errors(&disk);
        assert_eq!(classic, None);
        assert!(
            replica.is_some_and(|text| text.contains("controller mode") && text.contains("mqbroker import"))
        );
        let checkpoint = [&[0; MARKER_OFFSET][..], b"TRIREME9"].concat();
        replace_file(&disk, Path::new("/store/checkpoint"), &checkpoint).unwrap();
        assert_eq!(open_errors(&disk), [None, None]);
    }
}
