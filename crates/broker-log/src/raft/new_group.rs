//! `mqbroker --beginNewGroup`, for operators who lost the majority of a Raft group for good, or restore a copy of a store: this
//! replica's store becomes the beginning of a new group.

use std::sync::Arc;

use config::Config;
use disk::Disk;
use net::Network;
use raft_log::NewGroup;
use raft_rules::{GroupIdentity, TakeOverRefused};
use runtime::Runtime;
use store::Record;
use store_dir::{Facts, Origin, Purpose, StoreDir, decide, mark};

use super::keys::replica_of;
use super::legacy_format::{LegacyState, bring_up_to_date};
use super::salvage::salvage;
use super::start_log::LogParts;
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
    /// The store time of its last message, unless that came before the group.
    pub last_message_ms: Option<i64>,
}

/// Asks the other members, and prepares the store unless that would do harm. With `lost`, a damaged log is salvaged, and `lost` gets a
/// line for each part that is given up, and for each message in it.
pub async fn begin_new_group(
    mut directory: StoreDir,
    parts: NewGroupParts<'_>,
    asking: Asking,
    lost: Option<fn(&str)>,
) -> Result<Result<Recovered, TakeOverRefused>, OperationError> {
    let NewGroupParts { config, runtime, network, legacy_format, known_generation } = parts;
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
    let stopped = open(&directory.overlay(), facts)?;
    let (log_config, is_backup) = (stopped.repair_config(), facts.origin == Origin::Backup);
    let survey =
        raft_log::survey(&log_config, &stopped.disk, &stopped.segments, is_backup, known_generation).await?;
    let refused = match asking {
        Asking::First => survey.may_take_over().err(),
        Asking::Forced => survey.superseded_by.map(|generation| TakeOverRefused::Superseded { generation }),
        Asking::Rescue if survey.superseded_by.is_some() || facts.is_rescue => None,
        Asking::Rescue => Some(TakeOverRefused::NotRetired),
    };
    if let Some(refused) = refused {
        return Ok(Err(refused));
    }
    drop(stopped);

    let owned = directory.own(purpose)?;
    let parts = open(owned.disk(), owned.facts())?;
    let survivor = survey.survivors.first().filter(|_| asking == Asking::First).map(|survivor| survivor.node);
    let salvaged = match lost {
        Some(mut lost) => salvage(&parts, survivor, Some(&mut lost))?,
        None => salvage(&parts, survivor, None)?,
    };
    if let Err(refused) = salvaged {
        return Ok(Err(refused));
    }
    let (is_forced, is_rescue) = (asking == Asking::Forced, asking == Asking::Rescue);
    let new = NewGroup { is_backup, is_forced, is_rescue, known_generation };
    if is_rescue {
        owned.add_mark(mark::RESCUE, b"")?;
    }
    let begun = raft_log::begin_new_group(&parts.log_config(), &parts.disk, &parts.segments, new)?;
    owned.remove_mark(mark::BACKUP)?;
    let last_message_ms = begun.last_records.and_then(|records| last_store_time(&records));
    Ok(Ok(Recovered { entries: begun.entries, identity: begun.identity, is_rescue, last_message_ms }))
}

fn last_store_time(mut records: &[u8]) -> Option<i64> {
    let mut last = None;
    while let Some(record) = Record::parse(records) {
        (last, records) = (Some(record.store_timestamp), &records[record.bytes.len()..]);
    }
    last
}
