//! The second stage of startup: opens the log and the store, which load the metadata.

use std::sync::{Arc, OnceLock};

use raft_log::BulkBudget;
use store::{MessageStore, StoreError, StoreHooks};

use super::base::BaseParts;
use super::callbacks::{ArrivalFanout, LogCallbacks};
use super::retention::RetentionParts;
use crate::error::BrokerError;
use crate::log::{self, BrokerLog, LogPorts, OpenParams, OpenedLog};
use crate::state::Tables;
use crate::stats::RefusalRecorder;

pub(super) struct LogParts {
    pub(super) store: Arc<MessageStore>,
    pub(super) log: Arc<dyn BrokerLog>,
    pub(super) callbacks: Arc<LogCallbacks>,
    pub(super) refusals: Arc<RefusalRecorder>,
    pub(super) retention: RetentionParts,
}

/// `bulk_budget` is the process's rate limit for reads of old data, such as backlogs and backups.
pub(super) async fn open_log(
    base: &BaseParts,
    ports: LogPorts,
    bulk_budget: &Arc<BulkBudget>,
) -> Result<LogParts, BrokerError> {
    let tables = base.tables.log_tables(&base.features);
    let retention = RetentionParts::new(base);
    let arrivals =
        ArrivalFanout::new(&base.tables.long_polling, &base.features, Arc::clone(&base.registration));
    let refusals = Arc::new(RefusalRecorder::new(base.env.machine_runtime.clone()));
    let callbacks = log_callbacks(base, &refusals);
    let OpenedLog { log, store } = log::open(OpenParams {
        config: Arc::clone(&base.config),
        identity: base.identity.clone(),
        directory: Arc::clone(&base.directory),
        hooks: store_hooks(base, &retention, arrivals),
        tables: Arc::new(Tables::new(tables)),
        addresses: Arc::clone(&base.tables.addresses),
        version: Arc::clone(&base.tables.version),
        log_start: Arc::clone(&base.tables.log_start),
        clock: Arc::clone(&base.clock),
        owner: Arc::clone(&callbacks) as _,
        runtime: base.env.machine_runtime.clone(),
        network: base.env.network.clone(),
        ports,
        bulk_budget: Arc::clone(bulk_budget),
    })
    .await?;
    Ok(LogParts { store, log, callbacks, refusals, retention })
}

fn log_callbacks(base: &BaseParts, refusals: &Arc<RefusalRecorder>) -> Arc<LogCallbacks> {
    Arc::new(LogCallbacks {
        startup_config: base.config.get(),
        config: Arc::clone(&base.config),
        identity: base.identity.clone(),
        disk: Arc::clone(&base.env.disk),
        topics: Arc::clone(&base.tables.topics),
        groups: Arc::clone(&base.tables.groups),
        offsets: Arc::clone(&base.tables.offsets),
        shared_config: Arc::clone(&base.tables.shared_config),
        features: Arc::clone(&base.features),
        registration: Arc::clone(&base.registration),
        refusals: Arc::clone(refusals),
        guard: OnceLock::new(),
    })
}

fn store_hooks(base: &BaseParts, retention: &RetentionParts, arrivals: ArrivalFanout) -> StoreHooks {
    let fatal = |error: &StoreError| daemon::fatal(format_args!("the store failed: {error}"));
    StoreHooks {
        remote: Some(Arc::clone(retention.tiered.reader()) as _),
        // Retention never deletes pending (delayed or half) messages, and spares unread ones while the disk has space.
        pending: Some(Arc::clone(&retention.pin) as _),
        unread: Some(Arc::clone(&retention.pin) as _),
        ..StoreHooks::new(Arc::new(arrivals), Arc::new(fatal), base.runtime.clone())
    }
}
