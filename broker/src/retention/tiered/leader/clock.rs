//! The retention clock, by which objects expire and grace periods end.
//!
//! Invariant: one machine's wall clock can delay deletions, but not advance them by more than a day. The retention
//! clock follows the wall clock backwards. After a longer forward jump it runs on the monotonic clock, until the wall
//! clock returns or an operator confirms it. The clock is persisted, so that downtime counts as a jump too. A Raft group
//! of several replicas uses its majority's time instead.

use std::sync::atomic::Ordering::Relaxed;

use tiered::CatalogChange;
use tokio::time::Instant;

use super::TieredLeader;
use crate::log::commit_changes;
use crate::retention::tiered::error::UploadError;
use crate::retention::tiered::table;

const HOUR_MS: i64 = 3_600_000;
/// The longest forward jump that needs no confirmation.
const UNCONFIRMED_JUMP_MAX_MS: i64 = 24 * HOUR_MS;
/// The persisted time is updated when it is off by this much.
const RECORD_INTERVAL_MS: u64 = HOUR_MS as u64;

impl TieredLeader {
    /// The retention clock in Unix milliseconds, and how many hours the wall clock is ahead of it.
    pub(in crate::retention::tiered) fn retention_time(&self) -> (i64, i64) {
        let clock_ms = self.parts().feature.runtime.unix_ms();
        let extrapolated =
            self.last_retention_time.map(|(ms, at)| ms.saturating_add(at.elapsed().as_millis() as i64));
        let now_ms = extrapolated
            .or_else(|| self.service.reader().catalog().time_ms)
            .filter(|ms| clock_ms.saturating_sub(*ms) > UNCONFIRMED_JUMP_MAX_MS && self.is_sole_replica())
            .unwrap_or(clock_ms);
        debug_assert!(now_ms <= clock_ms, "the retention clock is never ahead of the wall clock");
        (now_ms, clock_ms.saturating_sub(now_ms) / HOUR_MS)
    }

    fn is_sole_replica(&self) -> bool {
        self.parts().log.replica().is_none_or(|replica| replica.peer_client_addresses().is_empty())
    }

    /// Advances the retention clock, and warns of a jump of the wall clock.
    pub(super) async fn sync_clock(&mut self) {
        let (now_ms, ahead_hours) = self.retention_time();
        if self.parts().feature.clock_ahead_hours.swap(ahead_hours, Relaxed) == 0 && ahead_hours > 0 {
            tracing::warn!(
                ahead_hours,
                "the clock has jumped, or the broker was down for a long time: expiry in the object store is delayed by that \
                 much. Correct the clock, or confirm it with mqadmin shortenTieredRetention"
            );
        }
        // Uploads must continue while a full disk refuses the entry.
        let _retried_by_next_step = self.set_retention_time(now_ms).await;
    }

    /// Sets the retention clock, and persists it if that is due.
    pub(in crate::retention::tiered) async fn set_retention_time(
        &mut self,
        ms: i64,
    ) -> Result<(), UploadError> {
        self.last_retention_time = Some((ms, Instant::now()));
        let is_due = {
            let catalog = self.service.reader().catalog();
            catalog.revision > 0
                && catalog.time_ms.is_none_or(|recorded| recorded.abs_diff(ms) >= RECORD_INTERVAL_MS)
        };
        if is_due && self.is_sole_replica() {
            commit_changes(&*self.parts().log, &[table::change(&CatalogChange::Time { ms })]).await?;
            self.service.persist_catalog().await?;
        }
        Ok(())
    }
}

pub(in crate::retention::tiered) fn describe_clock_ahead(hours: i64) -> Option<String> {
    (hours > 0)
        .then(|| format!("this machine's clock, which is {hours} h ahead of the time that retention uses"))
}
