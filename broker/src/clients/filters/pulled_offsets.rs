//! How far a consumer group has pulled each queue of a topic. Messages from the committed offset up to there are in flight.
//!
//! Every pull writes here, so it is lock-free. Queues are kept in chunks, each twice as large as the previous one. So a topic can
//! get more queues at any time, and no existing entry has to move.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};

/// Enough for 2¹⁷ − 1 queues; a topic has at most 65,536.
const CHUNKS: usize = 17;
/// Means "never pulled".
const NONE: i64 = -1;

/// The offset after the last pull, by queue.
#[derive(Debug, Default)]
pub struct PulledOffsets {
    chunks: [OnceLock<Box<[AtomicI64]>>; CHUNKS],
}

/// A queue's chunk number, and its index in it.
fn locate(queue: u32) -> (usize, usize) {
    let number = queue as usize + 1;
    let chunk = number.ilog2() as usize;
    (chunk, number - (1 << chunk))
}

impl PulledOffsets {
    /// Records the offset of the queue's next pull.
    pub(crate) fn record(&self, queue: u32, next: i64) {
        let (chunk, index) = locate(queue);
        if let Some(chunk_of_queue) = self.chunks.get(chunk) {
            let make = || (0..1 << chunk).map(|_| AtomicI64::new(NONE)).collect();
            chunk_of_queue.get_or_init(make)[index].store(next, Ordering::Relaxed);
        }
    }

    pub(crate) fn get(&self, queue: u32) -> Option<i64> {
        let (chunk, index) = locate(queue);
        let offset = self.chunks.get(chunk)?.get()?[index].load(Ordering::Relaxed);
        Some(offset).filter(|offset| *offset != NONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_queue_has_a_slot_of_its_own() {
        let pulled = PulledOffsets::default();
        let queues = [0, 1, 2, 3, 7, 8, 1_000, 65_535];
        for queue in queues {
            assert_eq!(pulled.get(queue), None);
            pulled.record(queue, i64::from(queue) * 10);
        }
        for queue in queues {
            assert_eq!(pulled.get(queue), Some(i64::from(queue) * 10));
        }
        assert_eq!(pulled.get(4), None);
        pulled.record(u32::MAX, 5);
        assert_eq!(pulled.get(u32::MAX), None);
    }
}
