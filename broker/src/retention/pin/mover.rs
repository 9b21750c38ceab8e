//! On the leader, moves *pending* messages (delayed, half, or popped and unacked) to the end of the log when they *pin* old
//! segments: retention deletes nothing from the first pending message on.
//!
//! Invariant: a message stops pinning the log only when its copy is stored. A restart or leader change in between may
//! deliver it twice, but never loses it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use daemon::Tasks;
use disk::{Bug, planted};
use store::PinnedSegments;
use tokio::time::sleep;

use super::plan::{MovePlan, MovePlanInput, plan_move};
use super::retention_pin::RetentionPin;
use crate::consume::lite::LiteFeature;
use crate::consume::pop::PopFeature;
use crate::error::BrokerError;
use crate::feature::Feature;
use crate::produce::MessageWriter;
use crate::scheduled::delay::DelayFeature;
use crate::scheduled::timer::{PendingTimers, TimerProgress};
use crate::transaction::TransactionService;

/// A move clears at least 1/8 of what retention could delete (`PinnedSegments::horizon`), because each move scans all timers.
const HORIZON_DIVISOR: u64 = 8;
/// How often the pin is checked during a move, and for how long. A longer move continues in the background.
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MOVE_TIMEOUT: Duration = Duration::from_secs(30);
/// After a scan that led to no move, the mover sleeps this many times the scan's duration.
const SCAN_BACKOFF_FACTOR: u32 = 20;

pub(crate) struct MoverParts {
    pub(crate) retention_pin: Arc<RetentionPin>,
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) delays: Arc<DelayFeature>,
    pub(crate) timers: Arc<TimerProgress>,
    pub(crate) transactions: Arc<TransactionService>,
    pub(crate) pop: Arc<PopFeature>,
    pub(crate) lite: Arc<LiteFeature>,
}

/// Exposes the features' pending messages to retention, and starts the mover.
pub(crate) fn start(tasks: &Tasks, parts: MoverParts) {
    parts.retention_pin.mark_loaded();
    let mover =
        PendingMessageMover { parts: Arc::new(parts), disk_full_position: None, has_warned_of_pin: false };
    tasks.spawn_until_stopped("pending message mover", mover.run());
}

struct PendingMessageMover {
    parts: Arc<MoverParts>,
    /// Set while the disk is too full to deliver pending messages: the log's end after the last delivery. Moves that free
    /// little space stop there, so that they terminate.
    disk_full_position: Option<u64>,
    /// Whether the warning about pinned segments has been logged.
    has_warned_of_pin: bool,
}

/// The segments that one move clears.
struct MoveRange {
    before: u64,
    /// Whether space can be freed only by turning the popped messages there into dead letters.
    must_dead_letter_popped: bool,
}

#[derive(Debug, thiserror::Error)]
enum MoveBlocker {
    #[error("moving them would write more than it frees")]
    TooCostly,
    #[error("the disk has no space for their copies")]
    NoSpace,
    #[error(
        "the first one awaits redelivery to a POP consumer, and is moved only when the disk is low on space"
    )]
    PendingRedelivery,
    #[error("failed to move them: {0}")]
    Failed(#[from] BrokerError),
}

impl PendingMessageMover {
    async fn run(mut self) {
        let writer = Arc::clone(&self.parts.writer);
        loop {
            let pinned = self.parts.retention_pin.wait_for_pinned().await;
            if !writer.log.is_leader() {
                self.disk_full_position = None;
                continue;
            }
            let started = writer.runtime.now();
            let Err(reason) = self.clear_segments(pinned).await else {
                self.has_warned_of_pin = false;
                continue;
            };
            // Not on the first failure: retention may be about to delete what the last move cleared.
            if std::mem::replace(&mut self.has_warned_of_pin, true) {
                self.admit_more_deliveries();
            } else {
                tracing::warn!(
                    before = pinned.before,
                    "pending messages keep retention from deleting the oldest segments: {reason}. Sends are refused if the disk \
                     fills before they are delivered"
                );
            }
            sleep(
                ((writer.runtime.now() - started) * SCAN_BACKOFF_FACTOR)
                    .min(MOVE_TIMEOUT * SCAN_BACKOFF_FACTOR),
            )
            .await;
        }
    }

    /// If the disk is too full for deliveries and no move helps, only deliveries can make a move worthwhile. Admits
    /// half a segment of them.
    fn admit_more_deliveries(&self) {
        let MessageWriter { store, space_reserve, .. } = &*self.parts.writer;
        let end = store.commit_log_max();
        if self.disk_full_position.is_some() && end >= space_reserve.admit_deliveries_until.load(Relaxed) {
            space_reserve.admit_deliveries_until.store(end + store.segment_bytes() / 2, Relaxed);
        }
    }

    async fn clear_segments(&mut self, pinned: PinnedSegments) -> Result<(), MoveBlocker> {
        let MoverParts { writer, delays, timers, transactions, pop, lite, .. } = &*self.parts;
        let store = &writer.store;
        let since = self.disk_full_position.unwrap_or_else(|| store.commit_log_max());
        let delivered_at = writer.space_reserve.last_delivery_position.load(Relaxed);
        self.disk_full_position = (!store.has_space_for_deliveries()).then_some(since.max(delivered_at));
        let snapshot = timers.snapshot().await.map_err(BrokerError::from)?.map(|(_, snapshot)| snapshot);
        let (parts, disk_full_position) = (Arc::clone(&self.parts), self.disk_full_position);
        let choose = move || parts.choose_range(pinned, snapshot, disk_full_position);
        let Some(MoveRange { before, must_dead_letter_popped }) = writer.runtime.run_blocking(choose).await?
        else {
            if writer.log.is_raft_replica() {
                // Only the followers still pin the log. This logs the timers' progress, which advances their pins.
                timers.move_before(pinned.before);
            }
            return Ok(());
        };
        tracing::info!(before, "moving pending messages to the end of the log");
        writer.space_reserve.admit_deliveries_until.store(0, Relaxed);
        delays.move_before(before);
        timers.move_before(before);
        transactions.move_before(before).await?;
        if pinned.is_low_on_space {
            let needed = before.min(pinned.before);
            pop.move_before(before, needed, must_dead_letter_popped).await?;
            lite.dead_letter_before(needed).await?;
        } else if store.queue_positions().is_tiered() {
            // No segment must go now (0), so no popped message becomes a dead letter.
            pop.move_before(before, 0, false).await?;
        }
        let deadline = writer.runtime.now() + MOVE_TIMEOUT;
        while writer.log.is_leader() && writer.runtime.now() < deadline {
            let parts = Arc::clone(&self.parts);
            let is_done = move || {
                let store = &parts.writer.store;
                let pin = store.first_pending_position();
                if pin >= before {
                    store.on_pending_messages_moved();
                }
                // A popped message that became pending meanwhile is left for the next move.
                pin >= before.min(parts.first_popped_position())
            };
            if writer.runtime.run_blocking(is_done).await {
                break;
            }
            sleep(MOVE_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl MoverParts {
    /// The position of the first message that waits for its redelivery to a POP or lite consumer.
    fn first_popped_position(&self) -> u64 {
        let queues = self.writer.store.queue_positions();
        self.pop.first_pending_position(queues).min(self.lite.first_pending_position(queues))
    }

    /// Which pending messages to move; `None` if they no longer pin anything. Reads the disk.
    fn choose_range(
        &self,
        pinned: PinnedSegments,
        snapshot: Option<timer::TimerSnapshot>,
        disk_full_position: Option<u64>,
    ) -> Result<Option<MoveRange>, MoveBlocker> {
        let store = &self.writer.store;
        let (queues, segment_bytes) = (store.queue_positions(), store.segment_bytes());
        let pin = store.first_pending_position().max(store.commit_log_min());
        let before = queues.segment_start(pinned.before.min(store.applied()));
        if pin >= before {
            return Ok(None);
        }
        let start = queues.segment_start(pin);
        // Popped messages are pending for a day at most, which a disk with free space can afford. With tiered storage
        // only their copies pin the log, without that limit.
        let moves_popped = (pinned.is_low_on_space || queues.is_tiered()) && !planted(Bug::PoppedNeverMoves);
        let popped = if moves_popped { u64::MAX } else { self.first_popped_position() };
        let horizon = queues.segment_start(pinned.horizon.min(store.applied()).min(popped));
        if horizon <= start {
            return Err(MoveBlocker::PendingRedelivery);
        }
        let segments_max =
            (before - start).max((horizon - start) / HORIZON_DIVISOR).min(horizon - start) / segment_bytes;
        // Once a delay-level message has moved, its delivery frees nothing at the start of the log. So leave a margin of
        // free space.
        let margin = if self.delays.first_pending_position(queues) < start + segment_bytes {
            segment_bytes / 8
        } else {
            0
        };
        let free_bytes = store.disk_usage().map_err(BrokerError::from)?.log_free_bytes.saturating_sub(margin);
        let timers = PendingTimers::from_snapshot(snapshot);
        let plan_until = |until: u64, with_popped: bool| {
            let mut pending_bytes = vec![0; ((until - start) / segment_bytes) as usize];
            let mut count = |position: u64, bytes: u32| {
                let segment = position.saturating_sub(start) / segment_bytes;
                pending_bytes[segment as usize] += u64::from(bytes);
            };
            // A delay-level message becomes a timer, which is written twice: to the log and to the timer files.
            self.delays.for_each_before(store, until, &mut |position, bytes| {
                count(position, bytes.saturating_mul(2))
            })?;
            timers.for_each_before(store, &self.timers, until, &mut count)?;
            self.transactions.for_each_before(until, &mut count)?;
            if with_popped {
                self.pop.for_each_pending_before(store, until, &mut count)?;
                self.lite.for_each_pending_before(store, until, &mut count);
            }
            Ok::<_, BrokerError>(plan_move(MovePlanInput {
                pending_bytes: &pending_bytes,
                segment_bytes,
                segments_max: segments_max as usize,
                free_bytes,
                is_too_full_for_deliveries: disk_full_position.is_some_and(|end| start < end),
            }))
        };
        let near_end = start + segments_max * segment_bytes;
        debug_assert!(start < near_end, "a plan covers at least the pinned segment");
        debug_assert!(near_end <= horizon, "a plan covers only what retention could delete");
        let planned = match plan_until(near_end, moves_popped)? {
            MovePlan::TooCostly if near_end < horizon => plan_until(horizon, moves_popped)?,
            planned => planned,
        };
        match planned {
            MovePlan::Clear(segments) => Ok(Some(MoveRange {
                before: start + segments as u64 * segment_bytes,
                must_dead_letter_popped: false,
            })),
            MovePlan::TooCostly
                if pinned.is_low_on_space && matches!(plan_until(horizon, false)?, MovePlan::Clear(_)) =>
            {
                Ok(Some(MoveRange { before: start + segment_bytes, must_dead_letter_popped: true }))
            }
            MovePlan::TooCostly => Err(MoveBlocker::TooCostly),
            MovePlan::NoSpace => Err(MoveBlocker::NoSpace),
        }
    }
}
