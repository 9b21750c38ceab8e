//! `mqbroker --beginNewGroup`, for operators who lost the majority of a Raft group for good, or restore a copy of a store: this
//! replica's store becomes the beginning of a new group.

use std::sync::Arc;

use config::Config;
use disk::{Disk, DiskError};
use net::Network;
use raft_log::NewGroup;
use raft_rules::{GroupIdentity, TakeOverRefused};
use runtime::Runtime;
use store::Record;

use super::keys::members;
use super::legacy_format::{LegacyState, bring_up_to_date};
use super::replica::DIRECTORY;
use super::salvage::salvage;
use super::start_log::{LogParts, open_segments};
use crate::{OperationError, ReplicaError, half_store};

/// The file in Raft's directory by which `mqadmin backup` marks a copy.
pub(crate) const BACKUP_MARK: &str = "backup";
/// The file in Raft's directory that marks a superseded store which runs again. It may have the only copy of messages that have expired.
pub(super) const RESCUE_MARK: &str = "rescue";

/// The store that begins a new group, which must not be in use.
#[derive(Clone, Copy)]
pub struct NewGroupParts<'a> {
    /// Its configuration.
    pub config: &'a Config,
    /// Its disk.
    pub disk: &'a Arc<dyn Disk>,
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

/// The identity of the group in which a stopped store last ran.
pub fn kept_identity(config: &Config, disk: &Arc<dyn Disk>) -> GroupIdentity {
    raft_log::kept_identity(disk, &config.root_dir().join(DIRECTORY))
}

/// Asks the other members, and prepares the store unless that would do harm. With `lost`, a damaged log is salvaged, and `lost` gets a
/// line for each part that is given up, and for each message in it.
pub async fn begin_new_group(
    parts: NewGroupParts<'_>,
    asking: Asking,
    lost: Option<fn(&str)>,
) -> Result<Result<Recovered, TakeOverRefused>, OperationError> {
    let NewGroupParts { config, disk, runtime, network, legacy_format, known_generation } = parts;
    if !config.raft.enabled {
        return Err(ReplicaError::NotAReplica.into());
    }
    if let Some(half) = half_store::find(config, disk, &config.root_dir().join(DIRECTORY))? {
        return Err(half.into());
    }
    let failed = |error| OperationError::Disk(Arc::new(error));
    let lock = || {
        let path = config.root_dir().join("lock");
        disk.lock(&path).map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => failed(DiskError::Locked { path }),
            _ => failed(DiskError::io("lock", &path, error)),
        })
    };
    let held = lock()?;
    let directory = config.root_dir().join(DIRECTORY);
    let segments = open_segments(config, disk, &directory)?;
    let identity = config.identity();
    let (peers, me, number) = members(&config.raft)?;
    let parts = LogParts {
        config,
        disk,
        segments: &segments,
        peers: &peers,
        me: &me,
        broker: &identity.broker,
        number,
        directory,
        prefix_end: 0,
        runtime,
        network,
    };
    // The store that reads the old log takes the lock itself.
    drop(held);
    bring_up_to_date(&parts, legacy_format)?;
    let _held = lock()?;
    let mark = parts.directory.join(BACKUP_MARK);
    let is_backup = disk.exists(&mark);
    let log_config = parts.repair_config();
    let survey = raft_log::survey(&log_config, disk, &segments, is_backup, known_generation).await?;
    let rescue_mark = parts.directory.join(RESCUE_MARK);
    let refused = match asking {
        Asking::First => survey.may_take_over().err(),
        Asking::Forced => survey.superseded_by.map(|generation| TakeOverRefused::Superseded { generation }),
        Asking::Rescue if survey.superseded_by.is_some() || disk.exists(&rescue_mark) => None,
        Asking::Rescue => Some(TakeOverRefused::NotRetired),
    };
    if let Some(refused) = refused {
        return Ok(Err(refused));
    }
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
        disk::replace_file(&**disk, &rescue_mark, b"").map_err(failed)?;
    }
    let begun = raft_log::begin_new_group(&parts.log_config(), disk, &segments, new)?;
    if is_backup {
        let removed = disk.remove(&mark).and_then(|()| disk.sync_dir(&parts.directory));
        removed.map_err(|error| failed(DiskError::io("remove", &mark, error)))?;
    }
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
