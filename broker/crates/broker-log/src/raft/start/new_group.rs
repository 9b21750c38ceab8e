//! `mqbroker --beginNewGroup`: starts a new Raft group from this replica's store, after the permanent loss of a
//! majority, or to restore a copy of a store. This is a *take-over*, and it supersedes the other members' stores.

use std::sync::Arc;

use bytes::Bytes;
use config::Config;
use disk::Disk;
use net::Network;
use raft_log::{NewGroupOptions, TakeOverPollResult};
use raft_rules::{Diagnosis, GroupIdentity, TakeOverRefusalReason, diagnose};
use runtime::Runtime;
use store::StoredRecord;
use store_dir::{LockedStoreDir, OpenPurpose, StoreFacts, StoreProvenance, WritableStoreDir, decide, marker};

use super::log_starter::LogStarter;
use super::salvage::salvage;
use crate::raft::replica_config::configured_replica;
use crate::raft::status::diagnosis::diagnostics_from_config;
use crate::raft::version::migrations::{LegacyState, convert_legacy_log};
use crate::{OperationError, ReplicaError};

/// The parameters of [`plan_take_over`].
#[derive(Clone, Copy)]
pub struct NewGroupParams<'a> {
    /// The replica's configuration.
    pub config: &'a Config,
    /// Time and random numbers.
    pub runtime: &'a Runtime,
    /// Reaches the other members.
    pub network: &'a Network,
    /// Reads a log in the first release's format.
    pub legacy_format: &'a (dyn LegacyState + Sync),
    /// The group's latest generation that the name servers know. Each take-over raises it.
    pub known_generation: u64,
    /// Whether corrupt entries may be discarded.
    pub allows_salvage: bool,
}

/// A take-over that the other members do not allow.
#[derive(Debug)]
pub struct TakeOverRefusal {
    /// Why.
    pub reason: TakeOverRefusalReason,
    /// Advice for recovering the existing group.
    pub diagnosis: Option<Box<Diagnosis>>,
}

/// How the other members' responses restrict a take-over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakeOverMode {
    /// Takes over only if the responses allow it.
    Normal,
    /// Takes over unless the store is superseded.
    Forced,
    /// Turns a superseded store into a separate group, so that its messages can be read. Never takes over.
    Rescue,
}

/// The new group.
#[derive(Debug, Clone, Copy)]
pub struct NewGroupInfo {
    /// The number of entries in the log.
    pub entries: u64,
    /// The group's identity.
    pub identity: GroupIdentity,
    /// Whether the store was superseded, and is a separate group now.
    pub is_rescue: bool,
    /// Whether most of the log is still unchecked for corruption.
    pub is_unchecked: bool,
    /// The store time of its last message, unless that message predates Raft.
    pub last_message_ms: Option<i64>,
}

/// A take-over that the other members allow. It runs in steps: a process with several brokers finishes each step for all
/// their stores before the next.
#[derive(Debug)]
pub struct TakeOver<Store> {
    store: Store,
    plan: Box<TakeOverPlan>,
}

#[derive(Debug)]
struct TakeOverPlan {
    config: Config,
    runtime: Runtime,
    network: Network,
    mode: TakeOverMode,
    known_generation: u64,
    /// A member that could repair the log.
    survivor: Option<u64>,
    /// The entries that only another member has.
    missing: Vec<Bytes>,
    /// Whether only the log's tail must be checked for corruption now.
    is_unchecked: bool,
}

/// Polls the other members on whether the store may start a new group, and fetches the last entries if one of them has more.
pub async fn plan_take_over(
    mut directory: LockedStoreDir,
    parts: NewGroupParams<'_>,
    mode: TakeOverMode,
) -> Result<Result<TakeOver<LockedStoreDir>, TakeOverRefusal>, OperationError> {
    let NewGroupParams { config, runtime, network, legacy_format, known_generation, allows_salvage } = parts;
    if !config.raft.enabled {
        return Err(ReplicaError::NotAReplica.into());
    }
    let broker = config.identity().broker;
    let replica = configured_replica(config, &broker)?;
    let purpose = OpenPurpose::NewGroup(&replica);
    let open = |disk: &Arc<dyn Disk>, facts: &StoreFacts| {
        LogStarter::open(config, &broker, disk, facts, runtime, network)
    };
    if decide(directory.facts(), purpose)?.converts_legacy_log {
        let owned = directory.own(purpose)?;
        convert_legacy_log(&owned, &open(owned.disk(), owned.facts())?, legacy_format)?;
        directory = owned.reload();
    }

    // Opening a log finishes crash recovery, which writes. Use an overlay, so that the store is unchanged until the
    // members respond.
    let facts = directory.facts();
    let starter = LogStarter {
        facts: diagnostics_from_config(config, &config.identity()),
        ..open(&directory.overlay(), facts)?
    };
    let (log_config, is_backup) = (starter.repair_config(), facts.origin == StoreProvenance::Backup);
    let allows_salvage = allows_salvage && mode == TakeOverMode::Normal;
    let TakeOverPollResult { mut poll, view, may_verify_after_take_over } = raft_log::poll_members(
        &log_config,
        &starter.disk,
        &starter.segments,
        is_backup,
        known_generation,
        allows_salvage,
    )
    .await?;
    let mut missing = Vec::new();
    if mode == TakeOverMode::Normal
        && let Err(TakeOverRefusalReason::BetterSurvivor { node, remote_index, .. }) = poll.may_take_over()
        && let Some(entries) =
            raft_log::fetch_missing_entries(&log_config, &starter.disk, &starter.segments, node, remote_index)
                .await?
    {
        poll.last = poll.survivors.iter().filter_map(|survivor| survivor.last).max();
        missing = entries;
    }
    let refused = match mode {
        TakeOverMode::Normal => poll.may_take_over().err(),
        TakeOverMode::Forced => {
            poll.superseded_by.map(|generation| TakeOverRefusalReason::Superseded { generation })
        }
        TakeOverMode::Rescue if poll.superseded_by.is_some() || facts.is_rescue => None,
        TakeOverMode::Rescue => Some(TakeOverRefusalReason::NotRetired),
    };
    if let Some(reason) = refused {
        return Ok(Err(TakeOverRefusal { reason, diagnosis: diagnose(&view).map(Box::new) }));
    }
    drop(starter);
    let may_repair = mode == TakeOverMode::Normal && view.own.corruption.is_none();
    let survivor = poll.survivors.first().filter(|_| may_repair).map(|survivor| survivor.node);
    let (config, runtime, network) = (config.clone(), runtime.clone(), network.clone());
    // No client waits for a rescue.
    let is_unchecked = may_verify_after_take_over && mode != TakeOverMode::Rescue;
    let plan = Box::new(TakeOverPlan {
        config,
        runtime,
        network,
        mode,
        known_generation,
        survivor,
        missing,
        is_unchecked,
    });
    Ok(Ok(TakeOver { store: directory, plan }))
}

impl TakeOverPlan {
    fn open<'a>(
        &'a self,
        broker: &'a str,
        store: &WritableStoreDir,
    ) -> Result<LogStarter<'a>, OperationError> {
        LogStarter::open(&self.config, broker, store.disk(), store.facts(), &self.runtime, &self.network)
    }
}

impl TakeOver<LockedStoreDir> {
    /// Checks the log; the store stays a member of its old group. If the log's tail is intact, the new group checks the
    /// rest while it serves. With `lost`, a corrupt log is salvaged, and `lost` gets a line for each discarded range
    /// and message. `is_copy_checked` says that a restore has just verified the log while copying it.
    pub fn check_log(
        self,
        lost: Option<fn(&str)>,
        is_copy_checked: bool,
    ) -> Result<Result<TakeOver<WritableStoreDir>, TakeOverRefusalReason>, OperationError> {
        let Self { store, mut plan } = self;
        let broker = plan.config.identity().broker;
        let store = store.own(OpenPurpose::NewGroup(&configured_replica(&plan.config, &broker)?))?;
        let parts = plan.open(&broker, &store)?;
        let is_unchecked = plan.is_unchecked
            && lost.is_none()
            && raft_log::has_intact_tail(&parts.repair_config(), &parts.disk, &parts.segments)?;
        let salvaged = match lost {
            None if is_unchecked => Ok(()),
            Some(mut lost) => salvage(&parts, plan.survivor, is_copy_checked, Some(&mut lost))?,
            None => salvage(&parts, plan.survivor, is_copy_checked, None)?,
        };
        drop(parts);
        plan.is_unchecked = is_unchecked;
        Ok(salvaged.map(|()| TakeOver { store, plan }))
    }
}

impl TakeOver<WritableStoreDir> {
    /// Starts the new group from this store.
    pub fn start_group(self) -> Result<NewGroupInfo, OperationError> {
        let Self { store, plan } = self;
        let broker = plan.config.identity().broker;
        let (parts, is_rescue) = (plan.open(&broker, &store)?, plan.mode == TakeOverMode::Rescue);
        let new = NewGroupOptions {
            is_backup: store.facts().origin == StoreProvenance::Backup,
            is_forced: plan.mode == TakeOverMode::Forced,
            is_rescue,
            is_unchecked: plan.is_unchecked,
            known_generation: plan.known_generation,
            missing: &plan.missing,
        };
        if is_rescue {
            store.add_marker(marker::RESCUE, b"")?;
        }
        let started = raft_log::start_new_group(&parts.log_config(), &parts.disk, &parts.segments, new)?;
        store.remove_marker(marker::BACKUP)?;
        let last_message_ms = started.last_records.and_then(|records| last_store_time(&records));
        Ok(NewGroupInfo {
            entries: started.entries,
            identity: started.identity,
            is_rescue,
            is_unchecked: plan.is_unchecked,
            last_message_ms,
        })
    }
}

fn last_store_time(mut records: &[u8]) -> Option<i64> {
    let mut last = None;
    while let Some(record) = StoredRecord::parse(records) {
        (last, records) = (Some(record.store_timestamp), &records[record.bytes.len()..]);
    }
    last
}
