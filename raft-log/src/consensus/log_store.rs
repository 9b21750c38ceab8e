//! Implements openraft's log storage traits on [`LocalLog`].
//!
//! openraft calls `append`, `truncate_after`, `purge` and `save_vote` one after the other from one task, and its safety needs
//! that order on the disk. Replication and the state machine read at the same time. `append` may return before its write is done,
//! so the others wait for the pending writes.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;

use crate::bulk::COPY_BYTES_MAX;
use crate::consensus::catch_up_read_ahead::read_ahead;
use crate::consensus::catch_up_throttle::{CatchUpThrottle, SendSchedule};
use crate::consensus::flush_callbacks::FlushCallbacks;
use crate::consensus::log_writer::{LogWriter, PlannedAppend, retry_while_disk_full};
use crate::consensus::stages::Stage;
use crate::consensus::types::{LogEntry, LogId, Payload, RaftVote, TypeConfig};
use crate::error::{GroupError, LogError};
use crate::membership::replica::ReplicaState;
use crate::repair::REPAIR_RETRY_INTERVAL;
use crate::repair::online::{OnlineRepair, committed_end};
use crate::storage::entry::NewEntry;
use crate::storage::entry_header::EntryId;
use crate::storage::log::LocalLog;
use crate::storage::log::recovery_checkpoints::CHECKPOINT_INTERVAL_BYTES;
use crate::storage::stamper::OffsetStamper;
use crate::storage::vote::Vote;

/// How many bytes one request to a follower carries; a single larger entry goes alone.
pub(crate) const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// How long a repair may fail for local reasons before this replica stops, so that another can lead.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct LogStore {
    replica: Arc<ReplicaState>,
    log: Arc<LocalLog>,
    writer: LogWriter,
    repair: Arc<OnlineRepair>,
    /// openraft requires `Sync`, which a [`OffsetStamper`] is not. The lock is never taken.
    stamper: Mutex<Box<dyn OffsetStamper>>,
    /// The start of the last segment whose successor was requested.
    prepared_segment: Option<u64>,
    /// The end of the log when recovery checkpoints were last requested.
    checkpointed_to: u64,
}

impl LogStore {
    pub(crate) fn new(
        replica: Arc<ReplicaState>,
        callbacks: Arc<FlushCallbacks>,
        repair: Arc<OnlineRepair>,
        stamper: Box<dyn OffsetStamper>,
        write_stage: Stage,
    ) -> Self {
        let writer = LogWriter::start(replica.clone(), callbacks, write_stage);
        let (log, stamper) = (replica.log.clone(), Mutex::new(stamper));
        let checkpointed_to = log.end();
        Self { replica, log, writer, repair, stamper, prepared_segment: None, checkpointed_to }
    }

    /// Creates the next segment in the background once the current one is half full.
    fn prepare_segment(&mut self) {
        let segments = self.log.segments();
        let end = self.log.end();
        let start = segments.segment_start(end);
        if end - start > segments.segment_bytes() / 2 && self.prepared_segment != Some(start) {
            self.prepared_segment = Some(start);
            self.replica.background.prepare_segment(end);
        }
    }

    /// Saves recovery checkpoints, which shorten the next start's scan, whenever the log has grown enough.
    fn save_checkpoints(&mut self) {
        let end = self.log.end();
        let interval_bytes = CHECKPOINT_INTERVAL_BYTES.min(self.log.segments().segment_bytes());
        self.checkpointed_to = self.checkpointed_to.min(end);
        if end - self.checkpointed_to > interval_bytes {
            self.checkpointed_to = end;
            self.replica.background.save_checkpoints();
        }
    }

    /// Tries once to repair each corrupt, committed header before `index`: truncation and purge find their entry
    /// through those headers.
    async fn repair_headers_up_to(&self, index: u64) {
        let mut repaired = None;
        while let Err(LogError::Corrupt { position, .. }) = self.log.header(index)
            && repaired < Some(position)
            && position < committed_end(&self.replica)
            && self.repair.repair(&self.replica, position).await.is_ok()
        {
            repaired = Some(position);
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState {
            last_purged_log_id: self.log.purged().map(LogId::from),
            last_log_id: self.log.last().map(LogId::from),
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader {
            replica: self.replica.clone(),
            repair: self.repair.clone(),
            throttle: CatchUpThrottle::default(),
            sent_end: 0,
            corruption: None,
        }
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.replica.pending_writes.wait_for_all().await?;
        let vote = Vote::from(*vote);
        let last_term = self.log.vote().map_or(0, |last| last.term);
        assert!(vote.term >= last_term, "the vote for {vote} is older than the saved term {last_term}");
        // `stage_vote` returns whether the save needs a sync.
        if !self.log.stage_vote(vote) {
            return self.replica.fatal.stop_on_error(self.log.save_vote(vote));
        }
        let replica = &self.replica;
        // Defers pre-votes meanwhile: the sync may outlast an election timeout.
        let _wait = replica.disk_waits.start();
        *replica.vote_sync_started_at.lock() = Some(replica.runtime.now());
        // Sync on another thread, so that this thread can still refuse pre-votes and serve handshakes.
        let log = self.log.clone();
        let saved = replica.runtime.run_blocking_fsync(move || log.save_vote(vote)).await;
        *replica.vote_sync_started_at.lock() = None;
        match saved {
            Err(error) if error.is_full() => {
                retry_while_disk_full(&self.replica, || self.log.save_vote(vote)).await
            }
            saved => self.replica.fatal.stop_on_error(saved),
        }
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // After a kill, a commit index past the log's end would look like corruption.
        if let Some(committed) = committed {
            self.replica.pending_writes.wait_for(committed.index).await?;
        }
        self.replica.fatal.stop_on_error(self.log.save_committed(committed.map(EntryId::from)))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log.committed().map(LogId::from))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let started_at = self.replica.runtime.now();
        let mut entries = entries.into_iter().peekable();
        let is_from_leader = entries.peek().is_some_and(|entry| matches!(entry.payload, Payload::Stored(_)));
        let log_end = self.replica.pending_writes.end().unwrap_or_else(|| self.log.end_cursor());
        let plan = self.log.plan(log_end, entries.map(NewEntry::from), &mut **self.stamper.get_mut());
        let plan = self.replica.fatal.stop_on_error(plan)?;
        if !is_from_leader && self.replica.applied.index().is_some_and(|last| last + 1 < plan.first_index()) {
            self.replica.record_overlap(plan.first_index());
        }
        self.writer
            .submit(PlannedAppend { plan, callback, may_sync_inline: is_from_leader, started_at })
            .await?;
        self.prepare_segment();
        self.save_checkpoints();
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.replica.pending_writes.wait_for_all().await?;
        let last = last.map(EntryId::from);
        let applied = self.replica.applied.index();
        assert!(
            last.map(|last| last.index) >= applied || self.log.committed().map(|id| id.index) >= applied,
            "truncating after {last:?} would remove applied entries, up to {applied:?}"
        );
        if let Some(last) = last {
            self.repair_headers_up_to(last.index).await;
        }
        retry_while_disk_full(&self.replica, || self.log.truncate_after(last)).await
    }

    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        self.replica.pending_writes.wait_for_all().await?;
        self.repair_headers_up_to(up_to.index).await;
        self.replica.fatal.stop_on_error(self.log.purge(up_to.into()))
    }
}

/// Reads entries for one follower's replication, or for the state machine.
#[derive(Clone)]
pub(crate) struct LogReader {
    replica: Arc<ReplicaState>,
    repair: Arc<OnlineRepair>,
    throttle: CatchUpThrottle,
    /// The index after the last entry read for a follower.
    sent_end: u64,
    /// The position of the last corrupt entry read, and since when its repair has been failing.
    corruption: Option<(u64, Instant)>,
}

impl LogReader {
    /// Flushes the log, and returns the index after its last entry. A learner must not hold entries that the only voter
    /// can lose in a power cut, because the voter would reuse their indexes.
    async fn durable_end(&self) -> io::Result<u64> {
        let log = self.replica.log.clone();
        let end = log.last().map_or(0, |last| last.index + 1);
        // The write thread adds an entry to the log a moment before it tells the flusher.
        self.replica.pending_writes.wait_for(end.saturating_sub(1)).await?;
        if log.durable() < log.end() {
            let flushed = self.replica.runtime.run_blocking(move || log.flush()).await;
            flushed.map_err(LogError::into_io)?;
        }
        Ok(end)
    }

    /// Reads entries, or tries to repair a corrupt one and returns `None`. Waiting for other members never times out; a
    /// repair that keeps failing for another reason stops the log.
    async fn read_or_repair(
        &mut self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Option<Vec<LogEntry>>> {
        let replica = &self.replica;
        let error = match replica.log.read(range, bytes_max, LogEntry::try_from) {
            Ok(entries) => {
                self.corruption = None;
                return Ok(Some(entries));
            }
            Err(error) => error,
        };
        let (LogError::Corrupt { position, .. } | LogError::EntryChecksum { position, .. }) = error else {
            return Err(error.into_io());
        };
        let failing_since = self.corruption.filter(|(known, _)| *known == position).map(|(_, since)| since);
        if failing_since.is_some() {
            tokio::time::sleep(REPAIR_RETRY_INTERVAL).await;
        }
        // Other members may have a different entry at an uncommitted position.
        let repaired = if position < committed_end(replica) {
            self.repair.repair(replica, position).await
        } else {
            Err(GroupError::Refused("the entry is not committed".to_owned()))
        };
        let repair_error =
            repaired.err().unwrap_or_else(|| GroupError::Refused("the entry is corrupt again".to_owned()));
        let now = replica.runtime.now();
        let since =
            failing_since.filter(|_| !matches!(repair_error, GroupError::Unrepaired(_))).unwrap_or(now);
        if matches!(repair_error, GroupError::Deleted { .. }) || now > since + REPAIR_TIMEOUT {
            return Err(self.fatal_error(error, &repair_error));
        }
        self.corruption = Some((position, since));
        Ok(None)
    }

    /// The error that stops the log. The next start finds the corruption, and repairs it before openraft reads.
    fn fatal_error(&self, corruption: LogError, failed: &GroupError) -> io::Error {
        let text = format!(
            "{corruption}, and its repair failed: {failed}. Check this disk, and start the replica again"
        );
        let _corrupt = self.replica.log.drop_checkpoints_if_corrupt::<()>(Err(corruption));
        io::Error::other(text)
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        self.replica.pending_writes.wait_for(end.saturating_sub(1)).await?;
        loop {
            if let Some(entries) = self.read_or_repair(start..end, usize::MAX).await? {
                return Ok(entries);
            }
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.replica.pending_writes.wait_for(start).await?;
        let (lag_bytes, log_end) = self.replica.log.distance_to_end(start);
        if start < self.sent_end {
            self.throttle.restart(log_end);
        }
        let bytes_max = match self.throttle.schedule(log_end, lag_bytes, self.replica.runtime.now()) {
            SendSchedule::Now => REQUEST_BYTES_MAX,
            SendSchedule::Throttled { from, charged_bytes } => {
                tokio::task::yield_now().await;
                tokio::time::sleep_until(from.into()).await;
                self.replica.bulk_budget.acquire_for_copy(charged_bytes).await;
                COPY_BYTES_MAX
            }
        };
        read_ahead(&self.replica.runtime, self.replica.log.segments(), log_end - lag_bytes..log_end).await;
        let end = if self.replica.is_only_voter() { end.min(self.durable_end().await?) } else { end };
        // A resend: the follower may have rejected these entries as corrupt, and would do so again.
        if start < self.sent_end {
            self.replica.log.require_checksums_on_read();
        }
        let entries = loop {
            if let Some(entries) = self.read_or_repair(start..end, bytes_max).await? {
                break entries;
            }
            // A pending read blocks purges, so corruption would stop retention. For an empty result openraft sends a
            // heartbeat.
            if start < self.replica.blocked_purge_index.load(Ordering::Relaxed) {
                self.replica.stalled_replication_index.store(start, Ordering::Relaxed);
                return Ok(Vec::new());
            }
        };
        // Flush before replicating a membership change: losing it in a power cut could make this node the only voter again.
        if entries.iter().any(|entry| entry.get_membership().is_some()) {
            self.durable_end().await?;
        }
        self.sent_end = start + entries.len() as u64;
        self.throttle.record_sent(entries.iter().map(LogEntry::stored_bytes).sum());
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.replica.log.vote().map(RaftVote::from))
    }
}

#[cfg(test)]
#[path = "log_store_tests.rs"]
mod tests;
