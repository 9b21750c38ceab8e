//! Polls the cluster in the background, and keeps time series for the charts.
//! - `brokers` polls every broker, using `cluster`.
//! - `groups` and `topics` poll each group and topic; `offset_sums` fetches all groups' offsets at once.
//! - `series` and `rate` keep values over time.
//! - `checkup` runs the rules of `mqadmin doctor`; one such run is a *checkup*.
//! - `pacing` decides when a poll is due, and when its results are too old.
//!
//! Invariant: a slow poll is followed by a longer pause, and polls become rare while no page is open. Pages get no
//! result that is too old.

mod brokers;
mod checkup;
mod cluster;
mod groups;
mod offset_sums;
mod pacing;
mod rate;
mod series;
mod topics;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use admin::console_users::ConsoleRole;
use admin::doctor::FindingScope;
use daemon::Tasks;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

pub(crate) use admin::groups::is_system_group;
pub(crate) use checkup::{Notice, PageFindings};
pub(crate) use cluster::{BrokerEvent, BrokerView, ClusterView};
pub(crate) use groups::{GroupView, TopicLag};
pub(crate) use series::{ChartPoint, TimeSeries};

use crate::console::Console;
use crate::error::ConsoleError;

/// Time between two polls of the brokers while a page is open.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum age of a broker poll that pages may show.
const CLUSTER_AGE_MAX_MS: i64 = 10_000;
/// The maximum age of errors and warnings that pages may show. Even an idle console checks more often.
const WARNING_AGE_MAX_MS: i64 = 90_000;
/// How long a page request waits for stale results to be refreshed.
const CATCH_UP_TIMEOUT_MS: i64 = 4_000;
/// The least time between two polls of the same group or topic.
const ROUND_PAUSE_MIN: Duration = Duration::from_secs(5);
/// The pause after polling all groups or topics, as a multiple of the poll's duration.
const PAUSE_FACTOR: u32 = 4;

/// The results of all polls.
#[derive(Debug, Default)]
pub(crate) struct ClusterMonitor {
    /// The brokers at the last poll.
    pub cluster: RwLock<Arc<ClusterView>>,
    /// Leader and reachability changes.
    pub events: Mutex<cluster::EventLog>,
    /// The rates of each broker name over time.
    pub traffic: Mutex<std::collections::BTreeMap<String, TimeSeries>>,
    pub groups: groups::PolledGroups,
    pub topics: topics::PolledTopics,
    /// The doctor's findings that pages show; `None` while they are unknown.
    pub checkup: RwLock<Option<Arc<checkup::Checkup>>>,
    /// The last findings, however old; `None` until the first checkup has ended.
    pub last_checkup: RwLock<Option<Arc<checkup::Checkup>>>,
    /// The unknown keys of the console's own configuration, which each checkup reports.
    pub unknown_settings: RwLock<diagnostics::UnknownSettings>,
    /// The time between checkups, which decides when one is stale.
    checkup_cycle: pacing::PollCycle,
    page_activity: pacing::PageActivity,
    /// Signals new results of `brokers`, `checkup` and `groups`.
    polled: Notify,
    /// The time of the last poll that found a change in leadership or reachability.
    changed_at: AtomicI64,
    /// Cuts short the pause between checkups when `changed_at` is updated.
    changed: Notify,
}

impl ClusterMonitor {
    /// Records a request from an open page.
    pub fn record_page_request(&self, now: i64) {
        self.page_activity.record_page_request(now);
    }

    /// Records that the poll at time `at` found the replicas changed, and triggers an early checkup.
    fn record_replica_change(&self, at: i64) {
        self.changed_at.store(at, Relaxed);
        self.changed.notify_one();
    }

    /// Waits briefly for the polls that a page has triggered, and withdraws stale findings. Results from before a page
    /// was opened count as stale, so that an operator who follows an alert never sees the state before that alert.
    pub async fn wait_for_fresh_polls(&self) {
        let active_since = self.page_activity.active_since();
        let is_current = |checkup: &checkup::Checkup| {
            checkup.at >= active_since && self.checkup_cycle.is_current(checkup.at)
        };
        let wait = async {
            loop {
                let polled = self.polled.notified();
                // A checkup and a count of members can take long, so only the first requests wait for them.
                let is_checked = self.checkup.read().as_deref().is_some_and(is_current);
                let is_complete = is_checked && !self.groups.has_stale_member_counts();
                if self.has_current_cluster()
                    && (is_complete || now_ms() - active_since > CATCH_UP_TIMEOUT_MS)
                {
                    return;
                }
                polled.await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_millis(CATCH_UP_TIMEOUT_MS.cast_unsigned()), wait).await;
        // A hung server delays the next checkup. Keep showing a stale warning, with its age, but never a stale
        // "healthy".
        let is_warning =
            |checkup: &checkup::Checkup| !checkup.is_healthy() && now_ms() - checkup.at < WARNING_AGE_MAX_MS;
        let cluster = self.cluster.read().clone();
        let is_outdated = |checkup: &checkup::Checkup| {
            checkup.at <= self.changed_at.load(Relaxed) && checkup.reports_stale_leader_loss(&cluster)
        };
        self.checkup
            .write()
            .take_if(|checkup| is_outdated(checkup) || (!is_current(checkup) && !is_warning(checkup)));
    }

    /// The brokers as a page shows them, with the processes that were down before the first poll.
    pub fn current_cluster(&self) -> Result<ClusterView, ConsoleError> {
        if !self.has_current_cluster() {
            return Err(ConsoleError::PollOverdue);
        }
        let mut cluster = ClusterView::clone(&self.cluster.read());
        if let Some(checkup) = &*self.last_checkup.read() {
            cluster.add_departed(&checkup.snapshot);
        }
        Ok(cluster)
    }

    /// The findings that concern a topic or a group.
    pub fn findings_for(&self, scope: FindingScope<'_>, role: ConsoleRole) -> PageFindings {
        let checkup = self.checkup.read().clone();
        checkup.map(|checkup| checkup.for_scope(scope, role)).unwrap_or_default()
    }

    fn has_current_cluster(&self) -> bool {
        self.cluster.read().at >= self.page_activity.active_since().max(now_ms() - CLUSTER_AGE_MAX_MS)
    }
}

/// Starts polling, which ends with `tasks`.
pub(crate) fn start(console: &Arc<Console>, tasks: &Tasks) {
    let for_brokers = Arc::clone(console);
    tasks.spawn("watch brokers", |shutdown| async move {
        let _ = shutdown.token().run_until_cancelled(Box::pin(brokers::run(&for_brokers))).await;
    });
    let for_checkups = Arc::clone(console);
    tasks.spawn("checkups", |shutdown| async move {
        let _ = shutdown.token().run_until_cancelled(Box::pin(checkup::run(&for_checkups))).await;
    });
    let for_groups = Arc::clone(console);
    tasks.spawn("watch groups", |shutdown| async move {
        let _ = shutdown.token().run_until_cancelled(Box::pin(groups::run(&for_groups))).await;
    });
    let for_topics = Arc::clone(console);
    tasks.spawn("watch topics", |shutdown| async move {
        let _ = shutdown.token().run_until_cancelled(Box::pin(topics::run(&for_topics))).await;
    });
}

/// The pause after a poll of all groups or topics that started at `start`.
fn pause_after_poll(start: Instant) -> Duration {
    ROUND_PAUSE_MIN.max(start.elapsed() * PAUSE_FACTOR)
}

/// The Unix time in milliseconds.
pub(crate) fn now_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
