//! A minimal log owner for benchmarks: it completes proposals and stores nothing.

use raft_log::*;

/// Completes each proposal when its entry is applied.
pub struct AckSink;

impl ApplySink for AckSink {
    fn apply(&mut self, _: AppliedEntry, completions: Completions) -> Result<(), SinkError> {
        completions.complete();
        Ok(())
    }
    fn checkpoint(&self) -> Option<u64> {
        None
    }
    fn system_state(&mut self) -> Result<SystemState, SinkError> {
        Ok(Box::new(|| Ok(Vec::new())))
    }
    fn restore(&mut self, _: SnapshotRestore<'_>) -> Result<(), SinkError> {
        Ok(())
    }
}

/// Leaves records as they are.
pub struct NoopStamper;

impl OffsetStamper for NoopStamper {
    fn stamp(&mut self, _: u64, _: u64, _: u64, _: &mut ProposalBatch) {}
    fn reset(&mut self) {}
}
