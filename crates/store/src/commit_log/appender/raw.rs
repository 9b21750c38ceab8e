//! On a slave, appends the log bytes that its master replicates, unchanged ("raw").

use std::io::IoSlice;

use bytes::Bytes;
use disk::DiskError;

use super::CommitLogAppender;
use crate::commit_log::append_queue::RawCallback;
use crate::config::FlushDiskType;
use crate::error::StoreError;
use crate::light::LightBatch;
use crate::state::LogEnd;
use crate::state::group_commit::AppendedBatch;

/// A master's bytes that are written together.
#[derive(Default)]
pub(super) struct RawBuffer {
    parts: Vec<Bytes>,
    pub(super) bytes: u64,
    done: Vec<RawCallback>,
}

impl CommitLogAppender {
    fn is_empty(&self) -> bool {
        let segments = &self.state.segments;
        segments.start() == segments.end() && segments.end() == self.end.position
    }

    /// Starts an empty log at the first segment that the master sends.
    fn start_at(&mut self, position: u64) {
        tracing::info!(position, "starting the log at the master's newest segment");
        self.end = LogEnd { position, last_record: position, timestamp: self.end.timestamp };
        self.flush.restart_at(position);
        self.state.restart_at(self.end);
    }

    /// Buffers a master's bytes if they continue the log, and rejects them otherwise.
    pub(super) fn buffer_raw(
        &mut self,
        run: &mut RawBuffer,
        position: u64,
        parts: Vec<Bytes>,
        done: RawCallback,
    ) {
        let end = self.end.position + run.bytes;
        if position != end {
            let may_start = run.bytes == 0 && self.is_empty();
            if !may_start {
                return done(Err(StoreError::NotContiguous { position, end }));
            }
            if !position.is_multiple_of(self.state.segments.segment_bytes()) {
                return done(Err(self.state.segment_size_mismatch_error(position)));
            }
            self.start_at(position);
        }
        run.bytes += parts.iter().map(|part| part.len() as u64).sum::<u64>();
        run.parts.extend(parts);
        run.done.push(done);
    }

    /// Writes a master's bytes and queues them for group commit.
    pub(super) fn write_raw(&mut self, run: RawBuffer) {
        if run.done.is_empty() {
            return;
        }
        if let Err(error) = self.write_parts(&run.parts) {
            let error = self.discard_failed_write(error);
            return run.done.into_iter().for_each(|done| done(Err(error.clone())));
        }
        self.end.position += run.bytes;
        let deadline = self.state.now() + self.state.config.sync_flush_timeout;
        // The messages are found later, by a scan of the log, so the batch lists none.
        let (puts, units, keys, light) = (Vec::new(), Vec::new(), Vec::new(), LightBatch::default());
        let batch =
            AppendedBatch { end: self.end, puts, units, keys, light, is_raw: true, raw: run.done, deadline };
        self.publish(batch, self.state.config.flush == FlushDiskType::Async);
    }

    /// Writes bytes at the log's end, with one call per segment.
    fn write_parts(&self, parts: &[Bytes]) -> Result<(), DiskError> {
        let segment_bytes = self.state.segments.segment_bytes();
        let mut start = self.end.position;
        let mut end = start;
        let mut slices = Vec::with_capacity(parts.len());
        for part in parts {
            let mut rest = &part[..];
            while !rest.is_empty() {
                let left = usize::try_from(segment_bytes - end % segment_bytes).unwrap_or(usize::MAX);
                let (chunk, remainder) = rest.split_at(rest.len().min(left));
                slices.push(IoSlice::new(chunk));
                end += chunk.len() as u64;
                rest = remainder;
                if chunk.len() == left {
                    self.state.segments.write_at(start, &slices)?;
                    slices.clear();
                    start = end;
                }
            }
        }
        if slices.is_empty() { Ok(()) } else { self.state.segments.write_at(start, &slices) }
    }
}
