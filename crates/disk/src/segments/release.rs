//! Drops the oldest segments, and frees their disk space gradually.
//!
//! When the last handle of an unlinked file is closed, the file system frees all its blocks at once, which stalls syncs
//! of other files. So dropped segments stay open, and a worker truncates them step by step. A reader that holds the
//! last reference to a segment then does not pay for freeing it either.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runtime::{NextStep, Runtime, Wake, Work, Worker};

use super::{Segment, Segments};
use crate::disk::ReleaseResult;
use crate::error::DiskError;

const STEP_BYTES: u64 = 4 << 20;
/// The pause after a step is this multiple of the step's duration, up to `PAUSE_MAX`.
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The pause after finding a segment that a reader holds.
const IN_USE_DELAY: Duration = Duration::from_millis(100);
/// Each pending segment is an open file. Segments beyond this limit are freed at once.
const PENDING_MAX: usize = 256;

/// Unlinked segments that still take disk space.
#[derive(Debug)]
pub(super) struct DroppedSegments {
    pending: VecDeque<Arc<Segment>>,
    wake: Wake,
}

impl Segments {
    /// Removes whole segments that end at or before `position`, oldest first, and returns their start positions. Their
    /// bytes stay valid for readers that hold them.
    pub fn drop_before(&self, position: u64) -> Result<Vec<u64>, DiskError> {
        let _directory_lock = self.directory_lock.lock();
        let (mut starts, mut open) = (Vec::new(), Vec::new());
        let free_slots = self
            .dropped
            .lock()
            .as_ref()
            .map_or(0, |dropped| PENDING_MAX.saturating_sub(dropped.pending.len()));
        while let Some((start, first)) = self.pop_expired_segment(position) {
            self.clear_unreadable(start);
            starts.push(start);
            let is_deferred = open.len() < free_slots && first.file(&*self.disk).is_ok();
            self.disk.remove(&first.path).map_err(|error| DiskError::io("remove", &first.path, error))?;
            open.extend(is_deferred.then_some(first));
        }
        if starts.is_empty() {
            return Ok(starts);
        }
        // Until this sync a power cut could bring a file back, so it must not be truncated yet.
        self.sync_directory()?;
        if let Some(dropped) = &mut *self.dropped.lock() {
            dropped.pending.extend(open);
            dropped.wake.wake();
        }
        Ok(starts)
    }

    /// Starts the worker `name`, which frees dropped segments in small steps.
    pub fn spawn_space_reclaimer(self: &Arc<Self>, runtime: &Runtime, name: &str) -> io::Result<Worker> {
        let work = ReleaseWork::new(self.clone(), runtime.clone());
        runtime.spawn(name, &work.wake.clone(), work)
    }

    /// Frees all dropped segments at once, for a disk that needs the space.
    pub fn free_dropped_segments_now(&self) {
        // Close the files under the lock, so that no other caller returns before the space is free.
        if let Some(dropped) = &mut *self.dropped.lock() {
            dropped.pending.clear();
        }
    }

    /// The start of the log, and an upper bound on the bytes of dropped segments that are not yet freed. Waits for a
    /// running drop, so that the two are consistent.
    pub fn start_and_unreleased_bytes(&self) -> (u64, u64) {
        let _directory_lock = self.directory_lock.lock();
        let pending = self.dropped.lock().as_ref().map_or(0, |dropped| dropped.pending.len());
        (self.start(), pending as u64 * self.segment_bytes)
    }

    fn pop_expired_segment(&self, position: u64) -> Option<(u64, Arc<Segment>)> {
        let mut list = self.segment_list.write();
        let start = list.start;
        let first = list.files.pop_front_if(|_| start + self.segment_bytes <= position)?;
        list.start += self.segment_bytes;
        Some((start, first))
    }

    /// Frees a part of one segment; `None` if no segment is pending.
    fn release_part(&self) -> Option<ReleaseResult> {
        // Locked during the step, so that `free_dropped_segments_now` misses no segment.
        let mut dropped = self.dropped.lock();
        let pending = &mut dropped.as_mut()?.pending;
        let segment = pending.pop_front()?;
        let released = match segment.file.get() {
            // Another thread reads or syncs it.
            _ if Arc::strong_count(&segment) > 1 => ReleaseResult::InUse,
            // After an error the file system releases the rest when the file is closed.
            Some(file) => file.release(STEP_BYTES).unwrap_or(ReleaseResult::All),
            None => ReleaseResult::All,
        };
        match released {
            ReleaseResult::All => {}
            ReleaseResult::Partial => pending.push_front(segment),
            ReleaseResult::InUse => pending.push_back(segment),
        }
        Some(released)
    }
}

struct ReleaseWork {
    segments: Arc<Segments>,
    runtime: Runtime,
    wake: Wake,
    due: Instant,
}

impl ReleaseWork {
    fn new(segments: Arc<Segments>, runtime: Runtime) -> Self {
        let wake = Wake::default();
        *segments.dropped.lock() = Some(DroppedSegments { pending: VecDeque::new(), wake: wake.clone() });
        Self { segments, wake, due: runtime.now(), runtime }
    }
}

impl Work for ReleaseWork {
    fn step(&mut self, now: Instant) -> NextStep {
        if self.due <= now {
            let Some(released) = self.segments.release_part() else { return NextStep::OnWake };
            let end = self.runtime.now();
            let pause = (end.saturating_duration_since(now) * PAUSE_FACTOR).min(PAUSE_MAX);
            self.due = end + if released == ReleaseResult::InUse { IN_USE_DELAY } else { pause };
        }
        NextStep::At(self.due)
    }
}

impl Drop for ReleaseWork {
    fn drop(&mut self) {
        *self.segments.dropped.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::IoSlice;

    use super::*;
    use crate::RealDisk;

    const SEGMENT_BYTES: u64 = 2 * STEP_BYTES;

    /// A log of three segments, and handles that show the sizes of their files.
    fn log(temp_dir: &tempfile::TempDir) -> (Arc<Segments>, Vec<File>) {
        let open =
            || Segments::open(Arc::new(RealDisk), temp_dir.path().to_path_buf(), SEGMENT_BYTES).unwrap();
        let starts = [0, SEGMENT_BYTES, 2 * SEGMENT_BYTES];
        let written = open();
        starts.iter().for_each(|start| written.write_at(*start, &[IoSlice::new(b"record")]).unwrap());
        let files = starts.map(|start| File::open(Segment::new(temp_dir.path(), start).path).unwrap());
        (Arc::new(open()), files.into())
    }

    /// Runs the next step, and returns the file sizes in units of `STEP_BYTES`.
    fn step(work: &mut ReleaseWork, files: &[File]) -> Vec<u64> {
        work.step(work.due);
        files.iter().map(|file| file.metadata().unwrap().len() / STEP_BYTES).collect()
    }

    #[test]
    fn dropped_segments_are_unlinked_at_once_and_freed_in_steps() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (segments, files) = log(&temp_dir);
        let mut work = ReleaseWork::new(segments.clone(), Runtime::system());
        assert_eq!(segments.drop_before(2 * SEGMENT_BYTES).unwrap(), [0, SEGMENT_BYTES]);
        assert_eq!(std::fs::read_dir(temp_dir.path()).unwrap().count(), 1);
        for sizes in [[1, 2, 2], [0, 2, 2], [0, 1, 2], [0, 0, 2]] {
            assert_eq!(step(&mut work, &files), sizes);
        }
        assert_eq!(work.step(work.due), NextStep::OnWake);
    }

    #[test]
    fn a_reader_keeps_its_bytes_and_blocks_no_other_segment() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (segments, files) = log(&temp_dir);
        let mut work = ReleaseWork::new(segments.clone(), Runtime::system());
        let held = segments.read(0, 6).unwrap();
        segments.drop_before(2 * SEGMENT_BYTES).unwrap();
        let sizes = (0..6).map(|_| step(&mut work, &files)).last().unwrap();
        assert_eq!((sizes[1], &held[..]), (0, &b"record"[..]));
        drop(held);
        step(&mut work, &files);
        assert_eq!(step(&mut work, &files), [0, 0, 2]);
    }

    #[test]
    fn no_segment_is_pending_when_space_is_needed_or_the_worker_has_stopped() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (segments, _) = log(&temp_dir);
        let work = ReleaseWork::new(segments.clone(), Runtime::system());
        segments.drop_before(SEGMENT_BYTES).unwrap();
        segments.free_dropped_segments_now();
        assert_eq!(segments.release_part(), None);
        drop(work);
        segments.drop_before(2 * SEGMENT_BYTES).unwrap();
        assert_eq!(segments.release_part(), None);
    }
}
