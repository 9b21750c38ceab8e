//! The start of a replica, step by step.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use disk::{Bug, Reserve, planted};
use parking_lot::Mutex;
use raft_log::is_of_group;
use runtime::watch;
use store::MessageStore;

use super::answered::AnsweredPart;
use super::apply::Applier;
use super::classic_store::{inherit, keep_classic_tables, warn_of_copied_tables};
use super::keys::members;
use super::leader_state::LeaderState;
use super::name_server_answers::NameServers;
use super::replica::{DIRECTORY, GaveAway, RaftReplica};
use super::room_search::RoomSearch;
use super::start_log::{LogParts, open_segments};
use super::state_file::StateFile;
use crate::local::{IMPORT_MARK, RESTORED_MARK, StateFiles, recovery_of};
use crate::{Opening, OperationError, Recovery, ReplicaError, StoreOrigin, store_config};

impl RaftReplica {
    /// Opens the log, and the store on it.
    pub(crate) async fn open(opening: Opening, reserve: Arc<Reserve>) -> Result<Arc<Self>, OperationError> {
        let Opening {
            config: live,
            identity,
            ref disk,
            hooks,
            tables,
            addresses,
            version,
            log_start,
            clock,
            owner,
            runtime,
            network,
            ..
        } = opening;
        let config = live.get();
        let keys = &config.raft;
        let (peers, me, number) = members(keys)?;
        let directory = config.root_dir().join(DIRECTORY);
        let segments = || open_segments(&config, disk, &directory);
        // The log records which group it belongs to; the existence of the directory proves nothing.
        let is_of_group = disk.exists(&directory)
            && (planted(Bug::DirectoryMeansGroup) || is_of_group(&directory, disk, &segments()?)?);
        let prefix_end = if is_of_group { 0 } else { inherit(&config, disk, &hooks, &tables, &*owner)? };
        if !is_of_group && prefix_end == 0 {
            warn_of_copied_tables(&config, &**disk);
        }
        let segments = segments()?;
        let log_parts = LogParts {
            config: &config,
            disk,
            segments: &segments,
            peers: &peers,
            me: &me,
            broker: &identity.broker,
            number,
            directory,
            prefix_end,
            // The log stamps the messages, so it has the store's clock.
            runtime: &hooks.runtime,
            network: &network,
        };
        let _repaired = log_parts.repair_if_damaged().await?;
        let store_config = store_config::store_config(&config);
        let open = || {
            // Queues, tables and transactions rely on the recovered log.
            let recovered = log_parts.recover(&log_start)?;
            let (of_store, disk) = (store_config.clone(), Arc::clone(disk));
            let store = MessageStore::open_on(Arc::clone(&segments), of_store, disk.clone(), hooks.clone())?;
            let mut file = StateFile::new(disk.clone(), &config);
            if let Some(end) = recovered.classic_end()
                && !planted(Bug::ClassicTablesUnsaved)
                && file.load().map_err(|error| OperationError::Disk(Arc::new(error)))?.is_none()
            {
                // A release that kept the classic tables in memory was killed before it saved them.
                StateFiles::open(disk.clone(), &config, Arc::clone(&tables), Arc::clone(&store))?;
                keep_classic_tables(&config, &disk, &tables, end)?;
            }
            let (tables, owner) = (Arc::clone(&tables), Arc::clone(&owner));
            let applier = Applier::open(
                Arc::clone(&store),
                Arc::clone(&segments),
                tables,
                file,
                owner,
                Some(&recovered),
            );
            let applier = applier.map_err(ReplicaError::of_state)?;
            let applied = applier.continues_behind().unwrap_or(0);
            recovered.check_applied(applied)?;
            Ok((recovered, store, applier))
        };
        let (recovered, store, applier) = log_parts.open_repaired(open).await?;
        owner.store_opened(&store, StoreOrigin::Group { classic_until: prefix_end })?;
        let opened_at = store.applied();
        let answered = AnsweredPart::new(opened_at, runtime.now());
        let log = Arc::new(log_parts.start(recovered, &store, &applier, &clock).await?);
        tracing::info!(group = keys.group, node = number, address = %identity.address, "replica opened");
        let replica = Arc::new(Self {
            name: keys.group.clone(),
            number,
            peers,
            log,
            store,
            state: Arc::new(LeaderState::new()),
            addresses,
            version,
            log_start,
            deleting: tokio::sync::Mutex::default(),
            is_short_alone: AtomicBool::new(false),
            clock,
            applier,
            segments,
            owner,
            in_flight: Arc::default(),
            room: RoomSearch::default(),
            reserve,
            gave_away: GaveAway::default(),
            is_held_up: watch::Sender::new(false),
            led_elsewhere: Mutex::default(),
            history: Mutex::default(),
            name_servers: NameServers::new(config.name_servers()),
            prepared: Mutex::default(),
            is_of_import: disk.exists(&config.root_dir().join(IMPORT_MARK)),
            is_rescue: disk.exists(&config.root_dir().join(DIRECTORY).join(super::new_group::RESCUE_MARK)),
            is_restored: disk.exists(&config.root_dir().join(RESTORED_MARK)),
            opened_at,
            answered: Mutex::new(answered),
            gathering: Mutex::default(),
            config: live,
            identity,
            runtime,
        });
        if replica.is_of_import || recovery_of(&**disk, &config.root_dir()) == Recovery::Restore {
            replica.begin_with_replacement();
        }
        Ok(replica)
    }
}
