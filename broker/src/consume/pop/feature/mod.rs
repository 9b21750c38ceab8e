//! Connects the state of POP groups to the log, retention and leader changes.

pub(super) mod inspection;
mod message_state;
pub(super) mod moves;

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use disk::{Bug, planted};
use protocol::light_queue;
use runtime::Runtime;
use store::{LightArrival, QueuePositions};

use super::delivery_owner::InFlightState;
use super::modes::RequestModes;
use super::pending_pops::PendingPops;
use super::service::redelivery::RedeliveryHistory;
use super::table::PopTable;
use crate::consume::held;
use crate::feature::{Feature, OnArrival};
use crate::metadata::consumer_offset::{OffsetTable, QueueOffsets};
use crate::state::{Change, Table};

/// How often idle consumers' leases and old attempt ids are removed.
const LEASE_EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct PopFeature {
    pub(crate) table: Arc<PopTable>,
    pub(crate) pending_pops: Arc<PendingPops>,
    /// Push consumers' leases and the attempt ids of receives, also for lite groups.
    pub(crate) in_flight: Arc<InFlightState>,
    /// Whether a group pops or pulls a topic.
    pub(crate) modes: Arc<RequestModes>,
    /// The redeliveries that operators requested.
    pub(crate) redeliveries: Arc<RedeliveryHistory>,
    pub(super) runtime: Runtime,
}

impl PopFeature {
    /// An empty state in which at most `pending_max` pops wait. Its groups' consumer offsets are buffered in `offsets`.
    pub(crate) fn new(
        offsets: &Arc<OffsetTable>,
        pending_max: usize,
        memory_bytes: u64,
        runtime: &Runtime,
    ) -> Self {
        let table = Arc::new(PopTable::new(offsets, memory_bytes));
        Self {
            pending_pops: Arc::new(PendingPops::new(pending_max, table.alarms.activity.clone())),
            table,
            in_flight: Arc::default(),
            modes: Arc::default(),
            redeliveries: Arc::default(),
            runtime: runtime.clone(),
        }
    }

    pub(crate) fn start(&self, tasks: &Tasks) {
        held::spawn_expiry_tasks(
            &self.pending_pops,
            "pops",
            tasks,
            &self.runtime,
            &self.table.alarms.activity,
            PendingPops::expire,
            PendingPops::discard_closed,
        );
        let (in_flight, runtime) = (Arc::clone(&self.in_flight), self.runtime.clone());
        tasks.spawn_periodic("leases of push consumers", LEASE_EXPIRY_INTERVAL, move || {
            in_flight.leases.lock().expire(runtime.now());
            in_flight.attempts.lock().expire(runtime.now());
            in_flight.proxied_receives.lock().expire(runtime.now());
            in_flight.restart_counts.lock().expire(runtime.now());
        });
    }
}

impl Feature for PopFeature {
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        vec![Arc::clone(&self.table) as _, Arc::clone(&self.modes) as _]
    }

    fn arrival_listener(&self) -> Option<OnArrival> {
        let pending_pops = Arc::clone(&self.pending_pops);
        Some(Box::new(move |arrival| pending_pops.arrived(arrival)))
    }

    fn on_light_queue_arrival(&self, arrival: &LightArrival<'_>) {
        self.pending_pops.on_light_queue_arrival(arrival);
    }

    fn first_pending_position(&self, queues: &dyn QueuePositions) -> u64 {
        self.table.first_pending_position(queues, self.runtime.unix_ms())
    }

    fn truncation_corrections(
        &self,
        _store: &store::MessageStore,
        end: &dyn Fn(&str, u32) -> i64,
    ) -> Vec<Change> {
        self.table.truncation_changes(end)
    }

    /// Removes the group's deliveries, which would override the reset offsets after a restart.
    fn reset_changes(&self, group: &str, topic: &str, offsets: &QueueOffsets) -> Vec<Change> {
        if planted(Bug::OffsetResetLost) {
            return Vec::new();
        }
        self.table.persisted_removal_changes(|name| {
            &*name.group == group && &*name.topic == topic && offsets.contains_key(&name.queue)
        })
    }

    fn deleted_group_cleanup(&self, is_missing: &dyn Fn(&str) -> bool) -> Vec<Change> {
        self.table
            .persisted_removal_changes(|name| is_missing(&name.group) && !light_queue::is_light(&name.group))
    }

    fn take_buffered_changes(&self) -> Vec<Change> {
        self.table.take_buffered(self.runtime.unix_ms())
    }

    fn before_leader_transfer(&self) {
        self.table.log_all_at_next_flush();
    }

    fn leadership_changed(&self) {
        self.table.leadership_changed();
        self.pending_pops.wake_all();
    }

    fn wake_topic(&self, topic: &str) {
        self.pending_pops.wake_topic(topic);
    }

    fn before_stop(&self) {
        self.table.stop();
    }

    fn close(&self) {
        self.pending_pops.close();
    }
}
