//! openraft's state machine: passes committed entries to the broker's [`ApplySink`] in order, and takes and installs snapshots.
//!
//! Invariant: only committed entries are applied; the state at each segment boundary is saved for retention; a leader
//! is ready only once it has applied the blank first entry of its term.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::{Bug, planted};
use futures_util::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;

use crate::consensus::convert::raft_snapshot;
use crate::consensus::sink::{AppliedEntry, ApplySink, SnapshotRestore};
use crate::consensus::stages::Stage;
use crate::consensus::types::{
    CompletionsSlot, LogEntry, LogId, Payload, RaftSnapshot, SnapshotMeta, StoredMembership, TypeConfig,
};
use crate::error::LogError;
use crate::membership::replica::ReplicaState;
use crate::storage::batch::Completions;
use crate::storage::entry_header::{EntryHeader, EntryId, EntryKind};
use crate::storage::log::ResetPoint;
use crate::storage::members::VersionedMembers;
use crate::storage::snapshots::{Snapshot, UnencodedSnapshot};

/// With more committed entries waiting, the log's thread applies them itself, and so accepts no further ones. Otherwise a
/// follower could look up to date, be elected, and serve nothing until it has applied its backlog.
const BACKLOG_ENTRIES_MAX: u64 = 16;

pub(crate) struct StateMachine {
    replica: Arc<ReplicaState>,
    /// Shared with the apply thread. The lock is never contended, because this task waits while that thread applies.
    sink: Arc<Mutex<Box<dyn ApplySink>>>,
    stage: Stage,
    applied: Option<EntryId>,
    applied_crc: u32,
    /// Where the last applied entry ends.
    applied_end: u64,
    membership: StoredMembership,
}

impl StateMachine {
    /// Starts at the sink's checkpoint, but not after the end of the log: openraft would treat applied entries that the
    /// log has lost as purged.
    pub(crate) fn open(
        replica: Arc<ReplicaState>,
        sink: Box<dyn ApplySink>,
        stage: Stage,
    ) -> Result<Self, LogError> {
        let log = &replica.log;
        let snapshot = replica.snapshots.current();
        let checkpoint =
            sink.checkpoint().zip(log.last()).map(|(checkpoint, last)| checkpoint.min(last.index));
        let mut machine = Self {
            applied: None,
            applied_crc: 0,
            applied_end: log.manifest().first_position,
            membership: StoredMembership::default(),
            sink: Arc::new(Mutex::new(sink)),
            stage,
            replica: replica.clone(),
        };
        let Some(checkpoint) = checkpoint else { return Ok(machine) };
        if let Some(header) = log.header(checkpoint)? {
            machine.applied = Some(header.id);
            machine.applied_crc = header.crc;
            machine.applied_end = header.position + u64::from(header.total_bytes);
        } else if let Some(snapshot) = &snapshot
            && snapshot.last.map(|id| id.index) == Some(checkpoint)
        {
            machine.applied = snapshot.last;
            machine.applied_crc = snapshot.last_crc;
            machine.applied_end = snapshot.next_position;
        }
        if machine.applied.is_some() {
            let members = match log.members_at(checkpoint)? {
                Some(entry) => {
                    VersionedMembers { id: Some(entry.header.id), members: entry.members.unwrap_or_default() }
                }
                None => snapshot.map(|snapshot| snapshot.members.clone()).unwrap_or_default(),
            };
            // openraft reads the log before it publishes the members, and a repair during that read needs them.
            if !planted(Bug::RepairWithoutPeerList) {
                replica.members.write().clone_from(&members.members.nodes);
            }
            machine.membership = members.try_into()?;
        }
        machine.publish();
        Ok(machine)
    }

    fn publish(&self) {
        if let Some(applied) = self.applied {
            self.replica.applied.set(applied.index, self.applied_end);
        }
    }

    /// Asserts that `id` is the next committed entry: the sink cannot undo an apply.
    fn assert_next(&self, id: EntryId) {
        let applied = self.applied;
        let follows = applied.is_none_or(|last| last.index + 1 == id.index && last.term <= id.term);
        assert!(follows, "{id:?} does not follow the last applied entry, {applied:?}");
        let committed = self.replica.log.committed();
        assert!(Some(id) <= committed, "{id:?} is not committed: the commit index is at {committed:?}");
        let last = self.replica.log.last();
        assert!(Some(id) <= last, "{id:?} is not in the log, which ends with {last:?}");
    }

    async fn apply_one(&mut self, entry: LogEntry, completions: Completions) -> Result<(), LogError> {
        let id = EntryId::from(entry.id);
        // openraft's tests of a state machine apply entries that no log has.
        if !cfg!(test) {
            self.assert_next(id);
        }
        let stored = match &entry.payload {
            Payload::Stored(stored) => {
                let header = EntryHeader::decode(&stored.bytes).ok_or(LogError::EntryUnreadable)?;
                self.snapshot_if_segment_starts(header.position)?;
                Some((header, AppliedEntry::new(&header, &stored.bytes)))
            }
            Payload::Blank | Payload::Proposed(_) | Payload::Membership(_) => None,
        };
        if let Some(membership) = entry.get_membership() {
            self.membership = StoredMembership::new(Some(entry.id), membership);
        }
        self.applied = Some(id);
        if let Some((header, applied)) = stored {
            self.applied_crc = header.crc;
            self.applied_end = applied.end;
            self.pass_to_sink(applied, completions).await?;
            if header.kind == EntryKind::Blank && id.node == self.replica.node {
                self.replica.record_blank_applied(id.term);
            }
        }
        Ok(())
    }

    async fn pass_to_sink(&self, entry: AppliedEntry, completions: Completions) -> Result<(), LogError> {
        let backlog =
            self.replica.log.committed().map_or(0, |last| last.index.saturating_sub(entry.id.index));
        // Commands stay on the stamper's thread, because they may delete the queues whose offsets it assigns. During the replay
        // at startup, this thread has nothing else to do.
        let is_handed_off = entry.kind == EntryKind::Records
            && backlog <= BACKLOG_ENTRIES_MAX
            && self.replica.is_running.load(Ordering::Relaxed)
            && self.stage.should_hand_off(entry.id.index, entry.count as usize);
        let (replica, sink) = (self.replica.clone(), self.sink.clone());
        let apply = async move {
            let (index, end, started_at) = (entry.id.index, entry.end, replica.runtime.now());
            *replica.apply_started_at.lock() = Some(started_at);
            sink.lock().apply(entry, completions).map_err(LogError::Sink)?;
            *replica.apply_started_at.lock() = None;
            replica.log.latencies.apply.record(replica.runtime.now() - started_at);
            replica.applied.set(index, end);
            Ok(())
        };
        self.stage.run(is_handed_off, apply).await
    }

    /// If the entry at `position` starts a segment, saves a snapshot of everything before it in the background.
    fn snapshot_if_segment_starts(&mut self, position: u64) -> Result<(), LogError> {
        let segments = self.replica.log.segments();
        let start = segments.segment_start(position);
        if self.applied.is_none()
            || self.applied_end == 0
            || segments.segment_start(self.applied_end - 1) >= start
        {
            return Ok(());
        }
        if !self.replica.is_running.load(Ordering::Relaxed) {
            disk::record_coverage(disk::RareBranch::ReplayAcrossSegments);
        }
        if let Some(snapshot) = self.snapshot(start, start)? {
            self.replica.background.save_boundary_snapshot(snapshot);
        }
        Ok(())
    }

    /// A snapshot of the current state, after which the log continues at `next_position`.
    fn snapshot(
        &mut self,
        next_position: u64,
        first_position: u64,
    ) -> Result<Option<UnencodedSnapshot>, LogError> {
        debug_assert!(self.applied_end <= next_position, "the log continues after the applied entries");
        debug_assert!(first_position <= next_position, "the bytes to copy precede the next entry");
        let Some(applied) = self.applied else { return Ok(None) };
        let head = Snapshot {
            last: Some(applied),
            last_crc: self.applied_crc,
            members: (&self.membership).into(),
            next_position,
            first_position,
            state: Vec::new(),
        };
        let state = self.sink.lock().system_state().map_err(LogError::Sink)?;
        Ok(Some(UnencodedSnapshot { head, state }))
    }

    fn install(&mut self, snapshot: &Arc<Snapshot>) -> Result<(), LogError> {
        let Some(last) = snapshot.last else { return Ok(()) };
        let next_position = snapshot.next_position;
        let log = self.replica.log.clone();
        let is_known = log.contains(last)?;
        self.replica.snapshots.save(snapshot)?;
        if !is_known {
            let is_copied = log.is_copied(next_position);
            log.reset(ResetPoint { last, last_crc: snapshot.last_crc, next_position, is_copied })?;
        }
        let segments = log.segments();
        let first_position = if segments.start() < segments.end() { segments.start() } else { next_position };
        let restore = SnapshotRestore { state: &snapshot.state, last, first_position, next_position };
        self.sink.lock().restore(restore).map_err(LogError::Sink)?;
        self.applied = Some(last);
        self.applied_crc = snapshot.last_crc;
        self.applied_end = next_position;
        self.membership = snapshot.members.clone().try_into()?;
        self.publish();
        Ok(())
    }

    /// Whether startup reaches this snapshot's state by replaying the log. If so, the snapshot is hidden until then:
    /// openraft would install a snapshot that is ahead of the sink's checkpoint, and the sink would rebuild needlessly.
    fn will_replay_to(&self, snapshot: Option<&Snapshot>) -> Result<bool, LogError> {
        let Some(last) = snapshot.and_then(|snapshot| snapshot.last) else { return Ok(false) };
        let (log, next) = (&self.replica.log, self.applied.map_or(0, |id| id.index + 1));
        Ok(!self.replica.is_running.load(Ordering::Relaxed)
            && next <= last.index
            && log.contains(last)?
            && log.header(next)?.is_some())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Arc<Snapshot>;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.map(LogId::from), self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let completions = responder.map_or_else(Completions::default, |responder| {
                let slot = CompletionsSlot::default();
                responder.send(slot.clone());
                std::mem::take(&mut *slot.lock())
            });
            let is_command =
                matches!(&entry.payload, Payload::Stored(stored) if stored.kind == EntryKind::System);
            let outcome = self.apply_one(entry, completions).await;
            self.replica.fatal.stop_on_error(outcome)?;
            if is_command {
                // A command may take milliseconds, and thousands of them may be committed: heartbeats and votes are served in
                // between.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let source = match self.replica.take_next_snapshot() {
            Some(chosen) => SnapshotSource::Saved(chosen),
            None => {
                let first_position = self.replica.log.segments().start().min(self.applied_end);
                SnapshotSource::Taken(self.snapshot(self.applied_end, first_position))
            }
        };
        SnapshotBuilder { source: Some(source), replica: self.replica.clone() }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, snapshot: Arc<Snapshot>) -> io::Result<()> {
        self.replica.pending_writes.wait_for_all().await?;
        let outcome = self.install(&snapshot);
        self.replica.fatal.stop_on_error(outcome)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let current = self.replica.snapshots.current();
        if self.will_replay_to(current.as_deref()).map_err(LogError::into_io)? {
            return Ok(None);
        }
        current.as_ref().map(raft_snapshot).transpose().map_err(LogError::into_io)
    }
}

enum SnapshotSource {
    /// A snapshot that retention has already saved.
    Saved(Arc<Snapshot>),
    /// A new snapshot; `None` when no entry was applied yet.
    Taken(Result<Option<UnencodedSnapshot>, LogError>),
}

/// Encodes and saves a snapshot in the background.
pub(crate) struct SnapshotBuilder {
    source: Option<SnapshotSource>,
    replica: Arc<ReplicaState>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Arc<Snapshot>;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let snapshot = match self.source.take().ok_or(io::ErrorKind::NotFound)? {
            SnapshotSource::Saved(snapshot) => snapshot,
            SnapshotSource::Taken(taken) => {
                let Some(taken) = taken.map_err(LogError::into_io)? else {
                    // Nothing was applied yet: openraft gets an empty snapshot, which is not saved.
                    return Ok(RaftSnapshot { meta: SnapshotMeta::default(), snapshot: Arc::default() });
                };
                let replica = self.replica.clone();
                let save = move || {
                    // A snapshot that is ahead of the durable log would replace it after a power cut.
                    replica.log.flush()?;
                    let snapshot = Arc::new(taken.encode()?);
                    replica.snapshots.save(&snapshot).map(|()| snapshot)
                };
                self.replica.runtime.run_blocking(save).await.map_err(LogError::into_io)?
            }
        };
        raft_snapshot(&snapshot).map_err(LogError::into_io)
    }
}
