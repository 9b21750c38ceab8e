//! RocketMQ's delivery progress, in its own offsets, for the comparison with a broker on the new store
//! (docs/adr/0063-rehearsed-move.md).

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use disk::Disk;
use protocol::body::{
    Body, ConsumerOffsetSerializeWrapper, DelayOffsetSerializeWrapper, GetBrokerClusterAclConfigResponseBody,
    MessageRequestModeSerializeWrapper,
};
use protocol::{RemotingCommand, RequestCode};
use store::{ConsumeQueueUnit, UNIT_BYTES};

use crate::broker_facts::{BrokerFacts, DEFAULT_MODE};
use crate::dledger::u64_at;
use crate::error::ImportError;
use crate::host::ImportHost;
use crate::progress::{TIMER_OFFSET_AT, TIMERS_FILE};
use crate::settings::ImportSettings;
use crate::source::{NumberedFile, SourceStore, numbered_files, read_at};
use crate::tables::{
    ACLS, ConfigFiles, DELAYS_FILE, MODES_FILE, OFFSETS, RunningBroker, TableSpec, USERS, table,
};

/// A dry run of the migration: the new store, and the RocketMQ broker to compare it with.
#[derive(Debug)]
pub struct Rehearsal<'a> {
    /// A copy-on-write view of the new store. Writes to it are discarded.
    pub disk: Arc<dyn Disk>,
    /// The root of the new store.
    pub root: &'a Path,
    /// The source broker's state.
    pub rocketmq: &'a RocketMqState<'a>,
    /// Whether to read all timer messages, which can take minutes. Skipped during the downtime, unless a queue's
    /// offsets differ from RocketMQ's.
    pub reads_timers: bool,
}

/// The result of a comparison, as sentences for the operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RehearsalResult {
    /// What the migration preserves.
    pub preserved: Vec<String>,
    /// What would be lost, each with its remedy.
    pub lost: Vec<String>,
    /// Changes that do not block the migration.
    pub warnings: Vec<String>,
}

/// The state of the RocketMQ broker.
#[derive(Debug)]
pub struct RocketMqState<'a> {
    /// The consumer offsets, by `topic@group` and queue.
    pub offsets: BTreeMap<String, BTreeMap<i32, i64>>,
    /// The next offset of each delay level.
    pub delays: BTreeMap<i32, i64>,
    /// The first offset in the timer queue that RocketMQ has not read.
    pub timer_offset: u64,
    /// The response to the request for all users; empty if there are none.
    pub users: Vec<u8>,
    /// The response to the request for all ACLs; empty if there are none.
    pub acls: Vec<u8>,
    /// Whether RocketMQ checked accounts at the last rehearsal.
    pub checks_accounts: bool,
    /// The accounts, if the broker runs and lists them: RocketMQ 5 has dropped that request.
    pub accounts: Option<GetBrokerClusterAclConfigResponseBody>,
    /// Whether its consume queues are files, and not in RocksDB.
    pub has_queue_files: bool,
    modes: MessageRequestModeSerializeWrapper,
    pops_by_default: bool,
    disk: &'a dyn Disk,
    root: &'a Path,
    /// Caches the file lists of queues by directory, because every group needs the same ones.
    listed: Mutex<HashMap<PathBuf, Vec<NumberedFile>>>,
}

impl<'a> RocketMqState<'a> {
    /// `files` are the broker's metadata files. A running broker's responses take precedence over them and its configuration
    /// file.
    pub(crate) fn load(
        disk: &'a dyn Disk,
        source: &'a SourceStore,
        host: &dyn ImportHost,
        settings: &ImportSettings,
        running: &BrokerFacts,
        files: &ConfigFiles,
        has_queue_files: bool,
    ) -> Self {
        let broker = RunningBroker { host, address: &settings.config.identity().advertised };
        let stored = |(name, file, code): TableSpec| {
            let has_any = disk.exists(&source.root.join("config").join(Path::new(file).with_extension("")));
            let fetch = || broker.body(name, RemotingCommand::request(code)).ok();
            let fetched = (has_any && source.is_running).then(fetch).flatten().map(|body| body.to_vec());
            fetched.or_else(|| files.get(file).cloned()).unwrap_or_default()
        };
        let checks_accounts = running.checks_accounts();
        let accounts =
            (source.is_running && (checks_accounts || settings.config.auth.acl_enable)).then(|| {
                broker.body("accounts", RemotingCommand::request(RequestCode::GetBrokerClusterAclConfig))
            });
        let default_mode = running.default_mode.as_deref().or_else(|| settings.keys.get(DEFAULT_MODE));
        Self {
            offsets: table::<ConsumerOffsetSerializeWrapper>(files, OFFSETS.1)
                .unwrap_or_default()
                .offset_table,
            delays: table::<DelayOffsetSerializeWrapper>(files, DELAYS_FILE).unwrap_or_default().offset_table,
            timer_offset: files.get(TIMERS_FILE).and_then(|file| u64_at(file, TIMER_OFFSET_AT)).unwrap_or(0),
            users: stored(USERS),
            acls: stored(ACLS),
            checks_accounts,
            accounts: accounts.and_then(|body| Body::decode(&body.ok()?).ok()),
            has_queue_files,
            modes: table(files, MODES_FILE).unwrap_or_default(),
            pops_by_default: default_mode.is_some_and(|mode| mode.trim() == "POP"),
            disk,
            root: &source.root,
            listed: Mutex::default(),
        }
    }

    /// Whether RocketMQ tells a consumer group to pop a topic. Source: RocketMQ 5.3.3 `QueryAssignmentProcessor`.
    pub fn uses_pop(&self, topic: &str, group: &str) -> bool {
        let set = self.modes.message_request_mode_map.get(topic).and_then(|groups| groups.get(group));
        set.map_or_else(|| self.pops_by_default && !protocol::topic::is_retry(topic), |set| set.mode == "POP")
    }

    /// The log position of the message at this queue offset: 0 before the queue's start, `None` from its end on.
    pub fn position(&self, topic: &str, queue_id: u32, offset: u64) -> Result<Option<u64>, ImportError> {
        let mut listed = self.listed.lock().unwrap_or_else(PoisonError::into_inner);
        let files = match listed.entry(self.root.join(format!("consumequeue/{topic}/{queue_id}"))) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let files = numbered_files(self.disk, new.key())?;
                new.insert(files)
            }
        };
        let at = offset.saturating_mul(UNIT_BYTES);
        let Some(file) = files.iter().rfind(|file| file.start <= at) else {
            return Ok(files.first().map(|_| 0));
        };
        if at - file.start >= file.bytes {
            return Ok(None);
        }
        let unit = <[u8; UNIT_BYTES as usize]>::try_from(read_at(
            self.disk,
            &file.path,
            at - file.start,
            UNIT_BYTES as usize,
        )?);
        let unit =
            unit.ok().map(|bytes| ConsumeQueueUnit::decode(&bytes)).filter(|unit| !unit.is_unwritten());
        Ok(unit.map(|unit| unit.physical_offset))
    }
}
