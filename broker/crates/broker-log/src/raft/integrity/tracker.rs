//! Tracks whether a replica's consume queues and metadata match its group's, and retains its latest [`DigestPoint`]s:
//! its state at the entries where all replicas take a digest.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use runtime::watch;
use store::MessageStore;
use tokio::sync::Notify;

use super::digest_point::DigestPoint;
use super::evaluation::DigestReport;
use crate::state::ShadowedTables;

/// How many points are retained for late requests.
const POINTS_MAX: usize = 4;

/// Whether a replica's queues and tables are those of its group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IntegrityState {
    /// Not compared since startup, a snapshot, or an entry that did not apply cleanly.
    #[default]
    Unchecked,
    /// The last comparison passed.
    Consistent,
    /// Differs from another replica, with no majority for either. The state is kept until there is one.
    Disputed,
    /// Differs from the group, and is being rebuilt.
    Diverged,
}

impl IntegrityState {
    /// Whether the state differs from another replica's, and must not be served.
    pub fn differs(self) -> bool {
        matches!(self, Self::Disputed | Self::Diverged)
    }
}

/// The comparisons of a replica since its start, for operators.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IntegrityStatus {
    /// The current result.
    pub state: IntegrityState,
    /// The index and the digest of the last comparison that this replica passed.
    pub digest: Option<(u64, u64)>,
    /// When that was, in Unix milliseconds.
    pub compared_ms: i64,
    /// How often the replica has diverged.
    pub divergences: u64,
    /// How often it has rebuilt its state.
    pub rebuilds: u64,
}

#[derive(Default)]
pub(in crate::raft) struct IntegrityInner {
    pub(in crate::raft) status: IntegrityStatus,
    /// The template of this replica's reports, without the digests.
    base_report: DigestReport,
    pub(in crate::raft) digest_points: VecDeque<Arc<DigestPoint>>,
    pub(in crate::raft) is_comparing: bool,
}

/// Shared between the thread that applies entries, the comparisons, and the requests.
pub(in crate::raft) struct IntegrityTracker {
    inner: watch::Sender<IntegrityInner>,
    /// Read on each pull of a follower.
    is_readable: AtomicBool,
    /// Makes a leader append an entry at which all replicas take a digest.
    pub(in crate::raft) digest_point_requested: Notify,
}

impl Default for IntegrityTracker {
    fn default() -> Self {
        let inner = watch::Sender::new(IntegrityInner::default());
        Self { inner, is_readable: AtomicBool::new(true), digest_point_requested: Notify::new() }
    }
}

impl IntegrityTracker {
    pub(in crate::raft) fn status(&self) -> IntegrityStatus {
        self.inner.borrow().status
    }

    /// Whether nothing suggests that the state is wrong.
    pub(in crate::raft) fn is_readable(&self) -> bool {
        self.is_readable.load(Ordering::Acquire)
    }

    /// Whether the state may be saved. A disputed state may: retention needs saves, however long the dispute lasts.
    pub(in crate::raft) fn is_safe_to_persist(&self) -> bool {
        let inner = self.inner.borrow();
        inner.status.state != IntegrityState::Diverged && !inner.base_report.is_in_doubt
    }

    pub(in crate::raft) fn subscribe(&self) -> watch::Receiver<IntegrityInner> {
        self.inner.subscribe()
    }

    pub(in crate::raft) fn capture(&self, index: u64, tables: &ShadowedTables, store: &MessageStore) {
        let base_report = self.inner.borrow().base_report.clone();
        let point = Arc::new(DigestPoint::capture(index, base_report, tables, store));
        self.update(|inner| {
            if inner.digest_points.len() == POINTS_MAX {
                inner.digest_points.pop_front();
            }
            inner.digest_points.push_back(point);
        });
    }

    /// Records that entry `index` did not apply cleanly. The next comparison shows whether the entry or the state is
    /// wrong.
    pub(in crate::raft) fn mark_in_doubt(&self, index: u64) {
        self.update(|inner| {
            (inner.base_report.mismatch_index, inner.base_report.is_in_doubt) = (Some(index), true);
            if inner.status.state == IntegrityState::Consistent {
                inner.status.state = IntegrityState::Unchecked;
            }
        });
    }

    pub(in crate::raft) fn set_comparing(&self, is_comparing: bool) {
        self.update(|inner| inner.is_comparing = is_comparing);
    }

    /// Records a passed comparison at `point`, unless the state was replaced or put in doubt since. `is_confirmed` is false
    /// if it passed only because no replica contradicted it.
    pub(in crate::raft) fn record_pass(
        &self,
        point: &Arc<DigestPoint>,
        report: &DigestReport,
        is_confirmed: bool,
        now_ms: i64,
    ) {
        self.update(|inner| {
            if inner.descends_from(point) && inner.base_report.mismatch_index == report.mismatch_index {
                inner.base_report.is_in_doubt = false;
                inner.base_report.has_agreed |= is_confirmed;
                inner.status.state = IntegrityState::Consistent;
                if is_confirmed {
                    inner.status.digest = Some((point.index, report.hash()));
                    inner.status.compared_ms = now_ms;
                }
            }
        });
    }

    pub(in crate::raft) fn descends_from(&self, point: &Arc<DigestPoint>) -> bool {
        self.inner.borrow().descends_from(point)
    }

    /// Records that, without a majority, another replica's state wins the tie-break.
    pub(in crate::raft) fn mark_disputed(&self) {
        self.update(|inner| {
            if inner.status.state != IntegrityState::Diverged {
                inner.status.state = IntegrityState::Disputed;
            }
        });
    }

    pub(in crate::raft) fn mark_diverged(&self) {
        self.update(|inner| {
            inner.status.divergences += u64::from(inner.status.state != IntegrityState::Diverged);
            inner.status.state = IntegrityState::Diverged;
            inner.digest_points.clear();
        });
    }

    /// Forces a rebuild without counting a divergence: earlier segments were backfilled.
    pub(in crate::raft) fn mark_for_rebuild(&self) {
        self.update(|inner| inner.status.state = IntegrityState::Diverged);
    }

    pub(in crate::raft) fn mark_replaced(&self) {
        self.update(|inner| {
            inner.status.rebuilds += u64::from(inner.status.state == IntegrityState::Diverged);
            inner.status.state = IntegrityState::Unchecked;
            inner.base_report = DigestReport::default();
            inner.digest_points.clear();
        });
    }

    fn update(&self, update: impl FnOnce(&mut IntegrityInner)) {
        self.inner.send_if_modified(|inner| {
            update(inner);
            let is_readable = !inner.status.state.differs() && !inner.base_report.is_in_doubt;
            self.is_readable.store(is_readable, Ordering::Release);
            true
        });
    }
}

impl IntegrityInner {
    fn descends_from(&self, point: &Arc<DigestPoint>) -> bool {
        self.status.state != IntegrityState::Diverged
            && self.digest_points.iter().any(|retained| Arc::ptr_eq(retained, point))
    }
}
