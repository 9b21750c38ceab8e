//! Moves waiting messages to the end of the log when they pin old segments, while this broker leads.
//!
//! Always true: a message stops pinning the log only when the log has its copy. A restart or a change of leaders in between may
//! deliver it twice, and loses none.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use daemon::Tasks;
use disk::{Bug, planted};
use store::PinnedSegments;
use tokio::time::sleep;

use super::hook::Floor;
use super::plan::{Plan, Survey, plan};
use crate::delay::DelayFeature;
use crate::error::BrokerError;
use crate::feature::Feature;
use crate::lite::LiteFeature;
use crate::message::MessageWriter;
use crate::pop::PopFeature;
use crate::timer::{TimerProgress, WaitingTimers};
use crate::transaction::Transactions;

/// One move clears at least this fraction (1/8) of what retention can reach, because each one visits all timers.
const PART_OF_REACH: u64 = 8;
/// How often the floor is checked during a move, and for how long. A move that takes longer continues by itself.
const MOVED_YET: Duration = Duration::from_millis(50);
const MOVED_WITHIN: Duration = Duration::from_secs(30);
/// After a survey that led to no move, the mover rests so many times as long as the survey took.
const SURVEY_REST: u32 = 20;

/// What the mover needs.
pub(crate) struct MoverParts {
    pub(crate) floor: Arc<Floor>,
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) delays: Arc<DelayFeature>,
    pub(crate) timers: Arc<TimerProgress>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) pop: Arc<PopFeature>,
    pub(crate) lite: Arc<LiteFeature>,
}

/// Lets retention see the features' waiting messages, and starts the mover.
pub(crate) fn start(tasks: &Tasks, parts: MoverParts) {
    parts.floor.loaded();
    let mover = Mover { parts: Arc::new(parts), stuck_at: None, is_reported: false };
    tasks.until_stopped("waiting messages", mover.run());
}

struct Mover {
    parts: Arc<MoverParts>,
    /// The end of the log behind the last deliveries, while the disk is too full for them. Moves that free little stop there, so
    /// that they end.
    stuck_at: Option<u64>,
    /// Whether the broker's log says that segments are pinned.
    is_reported: bool,
}

/// The segments that one move clears.
struct Clearing {
    before: u64,
    /// Whether that frees space only if their popped messages stop waiting.
    is_crowded: bool,
}

/// Why waiting messages stay where they are.
#[derive(Debug, thiserror::Error)]
enum Stays {
    #[error("moving them would write more than it frees")]
    NotWorthIt,
    #[error("the disk has no space for their copies")]
    NoRoom,
    #[error(
        "a POP consumer has yet to get the first one again, and it moves only when the disk is short of space"
    )]
    Popped,
    #[error("failed to move them: {0}")]
    Failed(#[from] BrokerError),
}

impl Mover {
    async fn run(mut self) {
        let writer = Arc::clone(&self.parts.writer);
        loop {
            let pinned = self.parts.floor.until_pinned().await;
            if !writer.log.is_leader() {
                self.stuck_at = None;
                continue;
            }
            let began = writer.runtime.now();
            let Err(reason) = self.clear(pinned).await else {
                self.is_reported = false;
                continue;
            };
            // At the first time, retention may be about to delete what the last move has cleared.
            if std::mem::replace(&mut self.is_reported, true) {
                self.let_deliveries_in();
            } else {
                tracing::warn!(
                    before = pinned.before,
                    "waiting messages keep retention from deleting the oldest segments: {reason}. Sends are refused if the disk \
                     fills before they are delivered"
                );
            }
            sleep(((writer.runtime.now() - began) * SURVEY_REST).min(MOVED_WITHIN * SURVEY_REST)).await;
        }
    }

    /// When the disk takes no delivery and no move helps, only deliveries can make one worthwhile. They get half a segment at a time.
    fn let_deliveries_in(&self) {
        let MessageWriter { store, last_room, .. } = &*self.parts.writer;
        let end = store.commit_log_max();
        if self.stuck_at.is_some() && end >= last_room.delivers_until.load(Relaxed) {
            last_room.delivers_until.store(end + store.segment_bytes() / 2, Relaxed);
        }
    }

    async fn clear(&mut self, pinned: PinnedSegments) -> Result<(), Stays> {
        let MoverParts { writer, delays, timers, transactions, pop, lite, .. } = &*self.parts;
        let store = &writer.store;
        let since = self.stuck_at.unwrap_or_else(|| store.commit_log_max());
        let delivered_at = writer.last_room.delivered_at.load(Relaxed);
        self.stuck_at = (!store.has_room_for_deliveries()).then_some(since.max(delivered_at));
        let snapshot = timers.snapshot().await.map_err(BrokerError::from)?.map(|(_, snapshot)| snapshot);
        let (parts, stuck_at) = (Arc::clone(&self.parts), self.stuck_at);
        let choose = move || parts.choose(pinned, snapshot, stuck_at);
        let Some(Clearing { before, is_crowded }) = writer.runtime.blocking(choose).await? else {
            if writer.log.has_peers() {
                // The floors of the followers pin the log. They rise with the timers' note.
                timers.move_before(pinned.before);
            }
            return Ok(());
        };
        tracing::info!(before, "moving waiting messages to the end of the log");
        writer.last_room.delivers_until.store(0, Relaxed);
        delays.move_before(before);
        timers.move_before(before);
        transactions.move_before(before).await?;
        if pinned.is_short {
            let needed = before.min(pinned.before);
            pop.move_before(before, needed, is_crowded).await?;
            lite.dead_letter_before(needed).await?;
        } else if store.queue_positions().is_tiered() {
            pop.move_before(before, 0, false).await?;
        }
        let deadline = writer.runtime.now() + MOVED_WITHIN;
        while writer.log.is_leader() && writer.runtime.now() < deadline {
            let parts = Arc::clone(&self.parts);
            let is_over = move || {
                let store = &parts.writer.store;
                let floor = store.waiting_from();
                if floor >= before {
                    store.waiting_moved();
                }
                // A message that has failed meanwhile needs the next move.
                floor >= before.min(parts.popped_from())
            };
            if writer.runtime.blocking(is_over).await {
                break;
            }
            sleep(MOVED_YET).await;
        }
        Ok(())
    }
}

impl MoverParts {
    /// The position of the first message that waits for its redelivery to a POP or lite consumer.
    fn popped_from(&self) -> u64 {
        let queues = self.writer.store.queue_positions();
        self.pop.waiting_from(queues).min(self.lite.waiting_from(queues))
    }

    /// Which waiting messages move; `None` if they pin nothing any more. Reads the disk.
    fn choose(
        &self,
        pinned: PinnedSegments,
        snapshot: Option<timer::Snapshot>,
        stuck_at: Option<u64>,
    ) -> Result<Option<Clearing>, Stays> {
        let store = &self.writer.store;
        let (queues, segment_bytes) = (store.queue_positions(), store.segment_bytes());
        let floor = store.waiting_from().max(store.commit_log_min());
        let before = queues.segment_start(pinned.before.min(store.applied()));
        if floor >= before {
            return Ok(None);
        }
        let start = queues.segment_start(floor);
        // Popped messages wait for a day at most, which a disk with free space can afford. With tiered storage only their copies
        // wait in the log, and without that limit.
        let moves_popped = (pinned.is_short || queues.is_tiered()) && !planted(Bug::PoppedNeverMoves);
        let popped = if moves_popped { u64::MAX } else { self.popped_from() };
        let reach = queues.segment_start(pinned.reach.min(store.applied()).min(popped));
        if reach <= start {
            return Err(Stays::Popped);
        }
        let wanted = (before - start).max((reach - start) / PART_OF_REACH).min(reach - start) / segment_bytes;
        // The delivery of a moved level frees nothing at the start of the log. More than a segment must be left after it.
        let margin =
            if self.delays.waiting_from(queues) < start + segment_bytes { segment_bytes / 8 } else { 0 };
        let room = store.disk_usage().map_err(BrokerError::from)?.log_room.saturating_sub(margin);
        let timers = WaitingTimers::of(snapshot);
        let plan_until = |until: u64, with_popped: bool| {
            let mut waiting = vec![0; ((until - start) / segment_bytes) as usize];
            let mut count = |position: u64, bytes: u32| {
                let segment = position.saturating_sub(start) / segment_bytes;
                waiting[segment as usize] += u64::from(bytes);
            };
            // A message with a level becomes a timer, which is written twice: to the log, and to the timers' files.
            self.delays
                .each_before(store, until, &mut |position, bytes| count(position, bytes.saturating_mul(2)))?;
            timers.each_before(store, &self.timers, until, &mut count)?;
            self.transactions.each_before(until, &mut count)?;
            if with_popped {
                self.pop.each_before(store, until, &mut count)?;
                self.lite.each_before(store, until, &mut count);
            }
            Ok::<_, BrokerError>(plan(Survey {
                waiting: &waiting,
                segment_bytes,
                wanted: wanted as usize,
                room,
                is_stuck: stuck_at.is_some_and(|end| start < end),
            }))
        };
        let near = start + wanted * segment_bytes;
        let planned = match plan_until(near, moves_popped)? {
            Plan::NotWorthIt if near < reach => plan_until(reach, moves_popped)?,
            planned => planned,
        };
        match planned {
            Plan::Clear(segments) => {
                Ok(Some(Clearing { before: start + segments as u64 * segment_bytes, is_crowded: false }))
            }
            Plan::NotWorthIt if pinned.is_short && matches!(plan_until(reach, false)?, Plan::Clear(_)) => {
                Ok(Some(Clearing { before: start + segment_bytes, is_crowded: true }))
            }
            Plan::NotWorthIt => Err(Stays::NotWorthIt),
            Plan::NoRoom => Err(Stays::NoRoom),
        }
    }
}
