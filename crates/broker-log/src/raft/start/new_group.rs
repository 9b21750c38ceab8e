//! `mqbroker --beginNewGroup`, for operators who lost the majority of a Raft group for good, or restore a copy of a store: this
//! replica's store becomes the beginning of a new group.

use std::sync::Arc;

use bytes::Bytes;
use config::Config;
use disk::Disk;
use net::Network;
use raft_log::{NewGroup, Surveyed};
use raft_rules::{Diagnosis, GroupIdentity, TakeOverRefused, diagnose};
use runtime::Runtime;
use store::Record;
use store_dir::{Facts, Origin, OwnedStore, Purpose, StoreDir, decide, mark};

use super::salvage::salvage;
use super::start_log::LogParts;
use crate::raft::keys::replica_of;
use crate::raft::status::diagnosis::configured_facts;
use crate::raft::version::migrations::{LegacyState, bring_up_to_date};
use crate::{OperationError, ReplicaError};

/// The replica that begins a new group.
#[derive(Clone, Copy)]
pub struct NewGroupParts<'a> {
    /// Its configuration.
    pub config: &'a Config,
    /// Time and random numbers.
    pub runtime: &'a Runtime,
    /// Reaches the other members.
    pub network: &'a Network,
    /// Reads the log of the first release.
    pub legacy_format: &'a (dyn LegacyState + Sync),
    /// The latest generation that the name servers know.
    pub known_generation: u64,
    /// Whether damaged entries may be given up.
    pub salvages: bool,
}

/// A take-over that the other members do not allow.
#[derive(Debug)]
pub struct Refused {
    /// Why.
    pub why: TakeOverRefused,
    /// What the group needs once this replica runs again.
    pub diagnosis: Option<Box<Diagnosis>>,
}

/// What the answers of the other members decide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asking {
    /// Whether the store may take over.
    First,
    /// The same, but it is refused only if it is superseded.
    Forced,
    /// Whether it is superseded, and may become a separate group. It never takes over.
    Rescue,
}

/// The group that a store has begun.
#[derive(Debug, Clone, Copy)]
pub struct Recovered {
    /// The number of its entries.
    pub entries: u64,
    /// Its identity.
    pub identity: GroupIdentity,
    /// Whether the store was superseded, and is a separate group now.
    pub is_rescue: bool,
    /// Whether it has yet to check most of its log.
    pub is_unchecked: bool,
    /// The store time of its last message, unless that came before the group.
    pub last_message_ms: Option<i64>,
}

/// A take-over that the other members allow. It has steps, so that a command can take each for all its stores before the next.
#[derive(Debug)]
pub struct TakeOver<Store> {
    store: Store,
    plan: Box<Plan>,
}

#[derive(Debug)]
struct Plan {
    config: Config,
    runtime: Runtime,
    network: Network,
    asking: Asking,
    known_generation: u64,
    /// A member that could repair the log.
    survivor: Option<u64>,
    /// The entries that only a survivor has.
    missing: Vec<Bytes>,
    /// Whether the end of the log is all that needs a check now.
    is_unchecked: bool,
}

/// Asks the other members whether the store may begin a new group, and fetches the last entries if one of them has more.
pub async fn plan_take_over(
    mut directory: StoreDir,
    parts: NewGroupParts<'_>,
    asking: Asking,
) -> Result<Result<TakeOver<StoreDir>, Refused>, OperationError> {
    let NewGroupParts { config, runtime, network, legacy_format, known_generation, salvages } = parts;
    if !config.raft.enabled {
        return Err(ReplicaError::NotAReplica.into());
    }
    let broker = config.identity().broker;
    let replica = replica_of(config, &broker)?;
    let purpose = Purpose::BeginGroup(&replica);
    let open =
        |disk: &Arc<dyn Disk>, facts: &Facts| LogParts::open(config, &broker, disk, facts, runtime, network);
    if decide(directory.facts(), purpose)?.converts_log {
        let owned = directory.own(purpose)?;
        bring_up_to_date(&owned, &open(owned.disk(), owned.facts())?, legacy_format)?;
        directory = owned.look_again();
    }

    // Opening a log completes what a crash has interrupted. The store stays as it is until the members have answered.
    let facts = directory.facts();
    let stopped = LogParts {
        facts: configured_facts(config, &config.identity()),
        ..open(&directory.overlay(), facts)?
    };
    let (log_config, is_backup) = (stopped.repair_config(), facts.origin == Origin::Backup);
    let salvages = salvages && asking == Asking::First;
    let Surveyed { mut survey, view, may_check_later } = raft_log::survey(
        &log_config,
        &stopped.disk,
        &stopped.segments,
        is_backup,
        known_generation,
        salvages,
    )
    .await?;
    let mut missing = Vec::new();
    if asking == Asking::First
        && let Err(TakeOverRefused::BetterSurvivor { node, theirs, .. }) = survey.may_take_over()
        && let Some(entries) =
            raft_log::missing_entries(&log_config, &stopped.disk, &stopped.segments, node, theirs).await?
    {
        survey.last = survey.survivors.iter().filter_map(|survivor| survivor.last).max();
        missing = entries;
    }
    let refused = match asking {
        Asking::First => survey.may_take_over().err(),
        Asking::Forced => survey.superseded_by.map(|generation| TakeOverRefused::Superseded { generation }),
        Asking::Rescue if survey.superseded_by.is_some() || facts.is_rescue => None,
        Asking::Rescue => Some(TakeOverRefused::NotRetired),
    };
    if let Some(why) = refused {
        return Ok(Err(Refused { why, diagnosis: diagnose(&view).map(Box::new) }));
    }
    drop(stopped);
    let may_repair = asking == Asking::First && view.own.damage.is_none();
    let survivor = survey.survivors.first().filter(|_| may_repair).map(|survivor| survivor.node);
    let (config, runtime, network) = (config.clone(), runtime.clone(), network.clone());
    // No client waits for a rescue.
    let is_unchecked = may_check_later && asking != Asking::Rescue;
    let plan = Box::new(Plan {
        config,
        runtime,
        network,
        asking,
        known_generation,
        survivor,
        missing,
        is_unchecked,
    });
    Ok(Ok(TakeOver { store: directory, plan }))
}

impl Plan {
    fn open<'a>(&'a self, broker: &'a str, store: &OwnedStore) -> Result<LogParts<'a>, OperationError> {
        LogParts::open(&self.config, broker, store.disk(), store.facts(), &self.runtime, &self.network)
    }
}

impl TakeOver<StoreDir> {
    /// Checks the log; the store stays a member of its group. If the end of a replica's log is sound, the new group checks the rest
    /// while it serves. With `lost`, a damaged log is salvaged, and `lost` gets a line for each part that is given up, and for each
    /// message in it. `is_copy_checked` is the result of a [`CopyCheck`](raft_log::CopyCheck) that has just ended; it spares a sound
    /// log a second read.
    pub fn check_log(
        self,
        lost: Option<fn(&str)>,
        is_copy_checked: bool,
    ) -> Result<Result<TakeOver<OwnedStore>, TakeOverRefused>, OperationError> {
        let Self { store, mut plan } = self;
        let broker = plan.config.identity().broker;
        let store = store.own(Purpose::BeginGroup(&replica_of(&plan.config, &broker)?))?;
        let parts = plan.open(&broker, &store)?;
        let is_unchecked = plan.is_unchecked
            && lost.is_none()
            && raft_log::has_sound_end(&parts.repair_config(), &parts.disk, &parts.segments)?;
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

impl TakeOver<OwnedStore> {
    /// Makes the store the beginning of a new group.
    pub fn begin(self) -> Result<Recovered, OperationError> {
        let Self { store, plan } = self;
        let broker = plan.config.identity().broker;
        let (parts, is_rescue) = (plan.open(&broker, &store)?, plan.asking == Asking::Rescue);
        let new = NewGroup {
            is_backup: store.facts().origin == Origin::Backup,
            is_forced: plan.asking == Asking::Forced,
            is_rescue,
            is_unchecked: plan.is_unchecked,
            known_generation: plan.known_generation,
            missing: &plan.missing,
        };
        if is_rescue {
            store.add_mark(mark::RESCUE, b"")?;
        }
        let begun = raft_log::begin_new_group(&parts.log_config(), &parts.disk, &parts.segments, new)?;
        store.remove_mark(mark::BACKUP)?;
        let last_message_ms = begun.last_records.and_then(|records| last_store_time(&records));
        Ok(Recovered {
            entries: begun.entries,
            identity: begun.identity,
            is_rescue,
            is_unchecked: plan.is_unchecked,
            last_message_ms,
        })
    }
}

fn last_store_time(mut records: &[u8]) -> Option<i64> {
    let mut last = None;
    while let Some(record) = Record::parse(records) {
        (last, records) = (Some(record.store_timestamp), &records[record.bytes.len()..]);
    }
    last
}
