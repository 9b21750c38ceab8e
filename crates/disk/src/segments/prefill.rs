//! Writes zeros just ahead of a log that syncs small appends (docs/design/storage.md#the-commit-log). The first write
//! to a block changes the file's metadata, which a sync must persist too. With the zeros, one sync pays that cost for
//! many appends.
//!
//! Invariant: only whole blocks after the end of the log are written, and they were zero before. So a concurrent repair
//! can ignore these writes.

use std::ops::Range;

use super::Segments;

/// The block size of common file systems.
const BLOCK_BYTES: u64 = 4096;
/// The append that enters a region of this size prefills the rest of it.
const REGION_BYTES: u64 = 256 * 1024;
/// Larger appends trigger no prefill: it would save few metadata changes, and the disk would write everything twice
/// when it is busiest.
const APPEND_BYTES_MAX: u64 = REGION_BYTES / 8;
/// The offset between the regions of successive replicas. The sync after a prefill is slow, so the replicas of a quorum
/// must not prefill at the same position.
const STAGGER_BYTES: u64 = REGION_BYTES / 8 * 3;

impl Segments {
    /// Prefills the blocks after an append, if it has entered a new region. The number `replica` staggers the regions. Only
    /// the writer may call this, with the log's last append.
    pub fn prefill_after(&self, appended: Range<u64>, replica: u64) {
        let (at, len) = (appended.end % self.segment_bytes, appended.end - appended.start);
        let Some(bytes) = prefill_bytes(at, len, replica) else { return };
        let Some(segment) = self.segment_at(appended.end) else { return };
        let Some(file) = segment.file.get() else { return };
        let end = (at + bytes).min(self.segment_bytes);
        // Write block by block: one large write would get a large folio, which each sync would write in full. Ignore
        // errors: the next append or sync reports them.
        let _ = (at.div_ceil(BLOCK_BYTES)..end / BLOCK_BYTES)
            .try_for_each(|block| file.write_at(block * BLOCK_BYTES, &[0; BLOCK_BYTES as usize]));
    }
}

/// How many bytes to prefill, if an append of `len` bytes that ends at `at` in its segment has entered a new region.
fn prefill_bytes(at: u64, len: u64, replica: u64) -> Option<u64> {
    let entered = at.wrapping_add(replica.wrapping_mul(STAGGER_BYTES)) % REGION_BYTES;
    (len <= APPEND_BYTES_MAX && at >= REGION_BYTES && entered < len).then_some(REGION_BYTES - entered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_replica_fills_all_blocks_and_no_two_do_so_for_the_same_append() {
        for len in [100, 1_200, APPEND_BYTES_MAX] {
            let mut filled_to = [None; 5];
            for at in (len..8 * REGION_BYTES).step_by(len as usize) {
                let due =
                    (0..5).filter_map(|replica| Some((replica, prefill_bytes(at, len, replica as u64)?)));
                assert!(due.clone().count() <= 1, "{len} bytes before {at}");
                for (replica, bytes) in due {
                    let before = filled_to[replica].replace(at + bytes);
                    assert!(before.is_none_or(|end| end + REGION_BYTES == at + bytes));
                }
            }
            assert!(filled_to.iter().all(|end| *end > Some(7 * REGION_BYTES)), "{filled_to:?}");
        }
    }
}
