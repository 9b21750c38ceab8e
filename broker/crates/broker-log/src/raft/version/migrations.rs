//! Converts a replica's store whose Raft log has the first (legacy) format. `mqbroker --beginNewGroup` replays it into
//! current tables and queues, and starts a new group from it.
//!
//! Invariant: a normal start refuses such a store and changes nothing. The command can be repeated until
//! `raft/manifest` is replaced at the very end.

mod group_version;

use std::sync::Arc;

use raft_log::{ApplySink, LegacyLog, SinkError, TranslateLegacy};
use store::{MessageStore, NoopListener, StoreHooks};
use store_dir::WritableStoreDir;

pub(in crate::raft) use self::group_version::{finalize_log_start, raise_version};
use crate::raft::applying::applier::{Applier, ApplierSink};
use crate::raft::applying::snapshot::{QueueEnds, SnapshotEnds, encode_snapshot};
use crate::raft::applying::state_file::StateFile;
use crate::raft::start::log_starter::LogStarter;
use crate::state::{Change, ChangeStamp, ShadowedTables, StateError, Tables, encode_changes};
use crate::{LogOwner, OperationError, ReplicaError, StoreKind};

/// One decoded metadata entry of the legacy format.
#[derive(Debug, Clone, PartialEq)]
pub enum LegacyCommand {
    /// The equivalent changes of the current tables.
    Changes(Vec<Change>),
    /// The ends of a topic's queues when a snapshot was taken.
    QueueEnds(QueueEnds),
}

/// Decodes metadata in the legacy format, which is opaque to the log.
pub trait LegacyState {
    /// Empty metadata tables for everything that a legacy log can contain.
    fn tables(&self) -> Tables;
    /// Decodes one metadata entry.
    fn read(&self, command: &[u8]) -> Result<LegacyCommand, StateError>;
}

/// Stands in for the broker, which does not run during the conversion.
pub(in crate::raft) struct NoopOwner;

impl LogOwner for NoopOwner {
    fn store_opened(&self, _: &Arc<MessageStore>, _: StoreKind) -> Result<(), OperationError> {
        Ok(())
    }
    fn bootstrap_changes(&self, _: ChangeStamp) -> Vec<Change> {
        Vec::new()
    }
    fn reconcile(&self, _: &MessageStore, _: crate::RecoveryKind) -> Vec<Change> {
        Vec::new()
    }
    fn take_buffered_changes(&self) -> Vec<Change> {
        Vec::new()
    }
    fn leadership_changed(&self) {}
    fn request_name_server_registration(&self) {}
}

struct LegacyStateTranslator<'a>(&'a dyn LegacyState);

impl TranslateLegacy for LegacyStateTranslator<'_> {
    fn command(&self, command: &[u8]) -> Result<Vec<u8>, SinkError> {
        Ok(match self.0.read(command)? {
            LegacyCommand::Changes(changes) => encode_changes(&changes),
            LegacyCommand::QueueEnds(_) => encode_changes(&[]),
        })
    }

    /// A legacy snapshot is a list of commands that recreates the state, each prefixed with its length.
    fn state(&self, state: &[u8]) -> Result<Vec<u8>, SinkError> {
        let (tables, mut ends) = (ShadowedTables::new(Arc::new(self.0.tables())), QueueEnds::new());
        let mut at = 0;
        while at < state.len() {
            let torn = StateError::Torn { at };
            let Some(length) = state[at..].first_chunk::<4>() else { return Err(torn.into()) };
            let start = at + length.len();
            let Some(command) = state.get(start..start + u32::from_be_bytes(*length) as usize) else {
                return Err(torn.into());
            };
            match self.0.read(command)? {
                LegacyCommand::Changes(changes) => drop(tables.apply(changes)?),
                LegacyCommand::QueueEnds(more) => ends.extend(more),
            }
            at = start + command.len();
        }
        // A sentinel with an empty name distinguishes a group without queues from a snapshot that does not list them.
        if ends.remove("").is_none() {
            return Err("the log's snapshot does not say where the queues end".into());
        }
        Ok(encode_snapshot(tables.freeze(), SnapshotEnds { queues: ends, ..SnapshotEnds::default() })?)
    }
}

/// Converts the log's files if they have the legacy format. Its entries then start a log in the current format.
pub(in crate::raft) fn convert_legacy_log(
    directory: &WritableStoreDir,
    parts: &LogStarter<'_>,
    state: &dyn LegacyState,
) -> Result<(), OperationError> {
    let (config, disk, segments) = (parts.config, &parts.disk, &parts.segments);
    let log = LegacyLog::open(&parts.log_config(), &config.raft.group, disk, segments);
    let Some(log) = log? else { return Ok(()) };
    // The next write to the store returns the error too, and then the command fails.
    let fatal = |error: &store::StoreError| tracing::error!(%error, "the store failed");
    let hooks = StoreHooks::new(Arc::new(NoopListener), Arc::new(fatal), parts.runtime.clone());
    let store = directory.open_store_on_segments(segments, hooks)?;
    let mut file = StateFile::new(Arc::clone(disk), config);
    // An unreadable metadata file can be removed: the log has everything in it.
    let saved = file.load().ok().flatten();
    if saved.is_none_or(|saved| state.tables().restore(&saved.base.tables).is_err()) {
        file.remove().map_err(|error| OperationError::Disk(Arc::new(error)))?;
    }
    let tables = Arc::new(state.tables());
    let applier =
        Applier::open(Arc::clone(&store), Arc::clone(segments), tables, file, Arc::new(NoopOwner), None);
    let applier = applier.map_err(ReplicaError::from_state_error)?;
    let mut sink = ApplierSink::new(Arc::clone(&applier));
    log.replay(&mut sink, &LegacyStateTranslator(state))?;
    applier.save_full().map_err(ReplicaError::from_state_error)?;
    let state = sink.system_state().and_then(|encode| encode()).map_err(ReplicaError::from_state_error)?;
    store.close()?;
    Ok(log.replace_files(state)?)
}
