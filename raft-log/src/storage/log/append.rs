//! Appends in three steps (plan, write, commit), so that the write can be retried on a full disk.

use disk::{Bug, planted};

use super::LocalLog;
use crate::error::LogError;
use crate::storage::append_plan::AppendPlan;
use crate::storage::entry::NewEntry;
use crate::storage::flush::FlushMode;
use crate::storage::recovery::ScanCursor;
use crate::storage::stamper::OffsetStamper;

impl LocalLog {
    /// Appends entries. `on_written` gets the log's new end before the flusher reports it as durable.
    pub(crate) fn append(
        &self,
        entries: impl IntoIterator<Item = NewEntry>,
        stamper: &mut dyn OffsetStamper,
        on_written: impl FnOnce(u64),
    ) -> Result<(), LogError> {
        let plan = self.plan(self.end_cursor(), entries, stamper)?;
        self.write(&plan)?;
        self.commit(plan, on_written);
        Ok(())
    }

    /// Gives each entry its position, from `log_end` on.
    pub(crate) fn plan(
        &self,
        log_end: ScanCursor,
        entries: impl IntoIterator<Item = NewEntry>,
        stamper: &mut dyn OffsetStamper,
    ) -> Result<AppendPlan, LogError> {
        let (segment_bytes, now) = (self.segments.segment_bytes(), self.runtime.unix_ms());
        let mut plan = AppendPlan::after(log_end, segment_bytes, now);
        for entry in entries {
            if planted(Bug::ConflictNotTruncated)
                && log_end.last.is_some_and(|last| entry.id.index <= last.index)
            {
                continue;
            }
            plan.add(entry, stamper)?;
        }
        Ok(plan)
    }

    /// Writes entries where they were planned. If that fails the log is unchanged, and the write may be repeated.
    pub(crate) fn write(&self, plan: &AppendPlan) -> Result<(), LogError> {
        plan.write(&self.segments)?;
        if self.flusher.mode == FlushMode::Sync {
            // Zero the next blocks in advance, so that later syncs need not persist file metadata.
            self.segments.prefill_after(plan.span(), self.node);
        }
        Ok(())
    }

    /// Makes the written entries part of the log; this is not a Raft commit. `on_written` gets the log's new end before
    /// the flusher reports it as durable.
    pub(crate) fn commit(&self, plan: AppendPlan, on_written: impl FnOnce(u64)) {
        self.flusher.on_appended(self.extend(plan, on_written));
    }

    /// Like `commit`, but leaves a fast sync to the caller. If this returns true, the caller must call `sync_appended`.
    pub(crate) fn commit_leaving_sync(&self, plan: AppendPlan, on_written: impl FnOnce(u64)) -> bool {
        self.flusher.on_appended_inline(self.extend(plan, on_written))
    }

    /// Syncs what `commit_leaving_sync` has left.
    pub(crate) fn sync_appended(&self) {
        self.flusher.sync_appended();
    }

    fn extend(&self, plan: AppendPlan, on_written: impl FnOnce(u64)) -> u64 {
        let end = {
            let mut tail = self.tail.write();
            plan.commit(&mut tail);
            tail.end
        };
        on_written(end);
        end
    }
}
