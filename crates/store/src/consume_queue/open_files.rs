//! Limits the open consume queue files: there may be more queues than file descriptors.

use std::sync::atomic::{AtomicUsize, Ordering};

use disk::DiskFile;

#[derive(Debug)]
pub(crate) struct OpenFiles {
    open: AtomicUsize,
    max: usize,
    /// The file descriptors that these files share with the process's connections.
    descriptor_budget: u64,
}

impl OpenFiles {
    pub(crate) fn new(max: usize, descriptor_budget: u64) -> Self {
        Self { open: AtomicUsize::new(0), max, descriptor_budget }
    }

    pub(crate) fn is_open_file_limit_reached(&self) -> bool {
        self.open.load(Ordering::Relaxed) >= self.max
    }

    /// Counts a file as open, if it may stay open.
    pub(super) fn try_acquire(&self, file: &dyn DiskFile) -> bool {
        // The kernel hands out the lowest free descriptor, so a high one means that the whole budget is in use.
        if file.descriptor().is_some_and(|descriptor| descriptor >= self.descriptor_budget) {
            return false;
        }
        self.open
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |open| (open < self.max).then_some(open + 1))
            .is_ok()
    }

    pub(super) fn release(&self) {
        let open_before = self.open.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(open_before > 0, "only an acquired file is released");
    }
}
