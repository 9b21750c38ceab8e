//! Saves a replica's metadata tables periodically.

use std::sync::Arc;
use std::time::Duration;

use crate::raft::RaftReplica;

/// How often the tables are saved, so that a restart has little to apply again.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// Saving takes at most this fraction of the time (1/20): large tables are saved less often.
const SAVE_TIME_FACTOR: u32 = 20;
/// Caps the delay when a save is slow only because the disk is busy, unless saving would exceed a third of the time. A
/// restart replays everything since the last save.
const SAVE_DELAY_MAX: Duration = Duration::from_secs(3);
const BUSY_DISK_FACTOR: u32 = 3;
/// Large tables raise the cap by a second per this many bytes, which take a twentieth of a second to encode.
const TABLE_BYTES_PER_DELAY_SECOND: f64 = 2e6;

pub(in crate::raft) async fn run_saver(replica: Arc<RaftReplica>) {
    let (mut due, mut saved_at) = (replica.runtime.now(), None);
    loop {
        replica.runtime.aligned_timer().sleep(SAVE_INTERVAL).await;
        let (applier, started_at) = (Arc::clone(&replica.applier), replica.runtime.now());
        let is_due = due <= started_at && applier.integrity.is_safe_to_persist();
        let position = replica.store.applied();
        if is_due && saved_at == Some(position) {
            continue;
        }
        let saved = replica
            .runtime
            .run_blocking(move || if is_due { applier.save() } else { applier.catch_up_shadow_copies() })
            .await;
        saved_at = (is_due && saved.is_ok()).then_some(position);
        if let Err(error) = saved {
            tracing::error!(%error, "failed to save the metadata; it can be rebuilt from the log");
        }
        if is_due {
            due = started_at + save_delay(replica.runtime.now() - started_at, replica.applier.saved_bytes());
        }
    }
}

/// The time from the start of one save to that of the next.
fn save_delay(took: Duration, table_bytes: usize) -> Duration {
    let for_tables = Duration::from_secs_f64(table_bytes as f64 / TABLE_BYTES_PER_DELAY_SECOND);
    (took * SAVE_TIME_FACTOR).min(SAVE_DELAY_MAX.max(took * BUSY_DISK_FACTOR).max(for_tables))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_tables_are_saved_rarely_and_a_busy_disk_delays_the_next_save_little() {
        let delay_ms = |took_ms, bytes| save_delay(Duration::from_millis(took_ms), bytes).as_millis();
        assert_eq!(delay_ms(5, 10_000), 100);
        assert_eq!(delay_ms(800, 10_000), 3_000);
        assert_eq!(delay_ms(2_000, 10_000), 6_000);
        assert_eq!(delay_ms(2_000, 100_000_000), 40_000);
    }
}
