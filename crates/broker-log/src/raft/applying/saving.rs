//! Saves the tables from time to time.

use std::sync::Arc;
use std::time::Duration;

use crate::raft::replica::RaftReplica;

/// How often the tables are saved, so that a restart has little to apply again.
const SAVE_PERIOD: Duration = Duration::from_secs(2);
/// Saving takes at most this fraction of the time (1/20): large tables are saved less often.
const SAVING_PART: u32 = 20;
/// A save that only waits for a busy disk may take a third of the time, beyond this pause: a restart applies the messages since the last
/// save again.
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(3);
const WAITING_PART: u32 = 3;
/// The bytes of tables that are encoded in a twentieth of a second.
const ENCODED_BYTES: f64 = 2e6;

/// Runs until it is dropped.
pub(in crate::raft) async fn keep_saving(replica: Arc<RaftReplica>) {
    let (mut due, mut saved_at) = (replica.runtime.now(), None);
    loop {
        replica.runtime.grid().sleep(SAVE_PERIOD).await;
        let (applier, began) = (Arc::clone(&replica.applier), replica.runtime.now());
        let is_due = due <= began && applier.integrity.is_sound();
        let position = replica.store.applied();
        if is_due && saved_at == Some(position) {
            continue;
        }
        let saved =
            replica.runtime.blocking(move || if is_due { applier.save() } else { applier.catch_up() }).await;
        saved_at = (is_due && saved.is_ok()).then_some(position);
        if let Err(error) = saved {
            tracing::error!(%error, "failed to save the tables; they can be rebuilt from the log");
        }
        if is_due {
            due = began + save_pause(replica.runtime.now() - began, replica.applier.saved_bytes());
        }
    }
}

/// The time from the beginning of one save to that of the next.
fn save_pause(took: Duration, table_bytes: usize) -> Duration {
    let for_tables = Duration::from_secs_f64(table_bytes as f64 / ENCODED_BYTES);
    (took * SAVING_PART).min(SAVE_PAUSE_MAX.max(took * WAITING_PART).max(for_tables))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_tables_are_saved_rarely_and_a_busy_disk_delays_the_next_save_little() {
        let pause_ms = |took_ms, bytes| save_pause(Duration::from_millis(took_ms), bytes).as_millis();
        assert_eq!(pause_ms(5, 10_000), 100);
        assert_eq!(pause_ms(800, 10_000), 3_000);
        assert_eq!(pause_ms(2_000, 10_000), 6_000);
        assert_eq!(pause_ms(2_000, 100_000_000), 40_000);
    }
}
