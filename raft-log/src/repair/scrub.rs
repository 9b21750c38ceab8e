//! Reads the whole log again and again, slowly, and repairs the entries that the disk returns changed.
//!
//! A start does not read the entries that recovery checkpoints describe. The scrub reads them soon after it.

use std::sync::Arc;
use std::time::Duration;

use crate::error::{GroupError, LogError};
use crate::membership::replica::Replica;
use crate::repair::online_repair::OnlineRepair;
use crate::storage::recovery::{Start, Verified, verify};

/// How much is read at a time, and the pause after it: 16 MiB a second, which no disk feels.
const STEP_BYTES: u64 = 4 * 1024 * 1024;
const PAUSE: Duration = Duration::from_millis(250);
/// How soon the repair is tried again after every member failed to help.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// How soon the scrub notices that a reader, a consumer above all, met a part of the log that is damaged or unreadable.
const NOTICE_INTERVAL: Duration = Duration::from_millis(200);

/// Runs as long as the log does.
pub(crate) async fn run(replica: Arc<Replica>, repair: Arc<OnlineRepair>, interval: Duration) {
    tokio::join!(read_over_and_over(&replica, &repair, interval), mend_for_readers(&replica, &repair));
}

/// Tells readers which damage is repaired: that in entries, if there is another member.
pub(crate) fn offer_repair(replica: &Replica) {
    let has_others = replica.members.read().len() > 1;
    replica.log.segments().offer_repair(has_others.then(|| replica.log.beginning().position));
}

/// Repairs what a reader could not read, or found damaged.
async fn mend_for_readers(replica: &Arc<Replica>, repair: &OnlineRepair) {
    let (segments, mut logged) = (replica.log.segments(), None);
    loop {
        replica.rest(NOTICE_INTERVAL).await;
        offer_repair(replica);
        let (position, mended) = if let Some(position) = segments.unreadable() {
            (position, repair.refill(replica, position).await.map(drop))
        } else if let Some(position) = segments.take_repair_request() {
            (position, mend_up_to(replica, repair, position).await)
        } else {
            continue;
        };
        if let Err(error) = mended {
            if logged.replace(position) != Some(position) {
                tracing::error!(position, %error, "the log cannot be read here, and no member could repair it yet");
            }
            tokio::time::sleep(NOTICE_INTERVAL * 4).await;
        }
    }
}

/// Repairs the first damaged entry on the way to `position`. If that was another one, the reader asks again.
async fn mend_up_to(replica: &Arc<Replica>, repair: &OnlineRepair, position: u64) -> Result<(), GroupError> {
    let log = replica.log.clone();
    let read = move || {
        let start = log.shortly_before(position)?;
        verify(log.segments(), start, position + 1, (position + 1).saturating_sub(start.position))
    };
    match replica.runtime.blocking(read).await? {
        Verified::Damaged(_, entry) => repair.repair(replica, entry).await,
        Verified::End | Verified::Upto(_) => Ok(()),
    }
}

async fn read_over_and_over(replica: &Arc<Replica>, repair: &OnlineRepair, interval: Duration) {
    loop {
        if let Err(error) = read_all(replica, repair).await {
            tracing::warn!(%error, "the scrub of the log did not finish");
        }
        tokio::time::sleep(interval).await;
    }
}

/// Reads everything that is applied and durable once.
async fn read_all(replica: &Arc<Replica>, repair: &OnlineRepair) -> Result<(), LogError> {
    let mut cursor = replica.log.beginning();
    // Retention may remove the next part meanwhile, and a snapshot may replace it.
    let is_gone = |cursor: Start| cursor.position < replica.log.beginning().position;
    loop {
        if is_gone(cursor) {
            cursor = replica.log.beginning();
        }
        match read_step(replica, cursor).await? {
            Verified::End => return Ok(()),
            Verified::Upto(upto) => {
                cursor = upto;
                tokio::time::sleep(PAUSE).await;
            }
            Verified::Damaged(good, position) => {
                cursor = good;
                if !is_gone(cursor)
                    && let Err(error) = repair.repair(replica, position).await
                {
                    tracing::error!(position, %error, "the log is corrupt here, and no member could repair it yet");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

async fn read_step(replica: &Arc<Replica>, cursor: Start) -> Result<Verified, LogError> {
    let reading = replica.clone();
    let read = move || {
        let limit = reading.applied.position().min(reading.log.durable());
        verify(reading.log.segments(), cursor, limit, STEP_BYTES)
    };
    replica.runtime.blocking(read).await
}
