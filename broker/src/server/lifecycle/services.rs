//! Starts the background work of the features, each with the parts that it needs.

use std::sync::Arc;

use daemon::Tasks;
use runtime::Activity;

use super::group_zone;
use crate::admin;
use crate::auth::run_password_expiry;
use crate::error::BrokerError;
use crate::feature::BackgroundService;
use crate::parts::BrokerParts;
use crate::request::Forwarder;
use crate::retention::pin;
use crate::retention::pin::MoverParts;
use crate::scheduled::delay;
use crate::scheduled::delay::DelayServiceParts;
use crate::scheduled::timer;
use crate::scheduled::timer::TimerParts;
use crate::transaction::{self, CheckService};

/// Starts the periodic tasks, which end with `tasks`, and returns the services, which the broker stops before them.
pub(crate) fn start(
    parts: &Arc<BrokerParts>,
    tasks: &Tasks,
    forwarder: &Arc<Forwarder>,
) -> Result<Vec<Box<dyn BackgroundService>>, BrokerError> {
    // Subscribe before the services start, so that they miss no change.
    let mut leadership = parts.log.leadership();
    parts.consume.long_polling.start(tasks, &parts.runtime);
    parts.produce.retry_dedup.start(tasks, Arc::clone(&parts.metadata.topics), Arc::clone(&parts.store));
    parts.consume.pop.start(tasks);
    let delays = delay::start(DelayServiceParts {
        writer: Arc::clone(&parts.produce.writer),
        topics: Arc::clone(&parts.metadata.topics),
        feature: Arc::clone(&parts.scheduled.delay),
        timers: Arc::clone(&parts.scheduled.timer_progress),
        config: Arc::clone(&parts.config),
    })?;
    let timers = timer::start(TimerParts {
        writer: Arc::clone(&parts.produce.writer),
        topics: Arc::clone(&parts.metadata.topics),
        config: Arc::clone(&parts.config),
        disk: Arc::clone(&parts.env.disk),
        progress: Arc::clone(&parts.scheduled.timer_progress),
        rocketmq: Arc::clone(&parts.scheduled.timer.rocketmq),
    })?;
    transaction::start_check_relay(tasks, &parts.transaction.checker, forwarder);
    let transaction_checks =
        CheckService::start(&parts.transaction.checker, &parts.metadata.offsets, &parts.config)?;
    // Moves pending messages to the end of the log when retention needs their segments.
    pin::start(
        tasks,
        MoverParts {
            retention_pin: Arc::clone(&parts.retention.pin),
            writer: Arc::clone(&parts.produce.writer),
            delays: Arc::clone(&parts.scheduled.delay),
            timers: Arc::clone(&parts.scheduled.timer_progress),
            transactions: Arc::clone(&parts.transaction.service),
            pop: Arc::clone(&parts.consume.pop),
            lite: Arc::clone(&parts.consume.lite),
        },
    );
    // Wake the idle delay, timer and transaction loops at each change of leadership.
    let activities = [
        &parts.scheduled.delay.activity,
        &parts.scheduled.timer_progress.activity,
        &parts.transaction.table.activity,
    ]
    .map(Activity::clone);
    tasks.spawn_until_stopped("leadership of services", async move {
        while leadership.changed().await.is_ok() {
            activities.iter().for_each(Activity::signal);
        }
    });
    admin::follow_shared_config(parts, tasks);
    group_zone::start(tasks, parts);
    tasks.spawn_until_stopped(
        "expired passwords",
        run_password_expiry(Arc::clone(&parts.auth.users), Arc::clone(&parts.log), parts.runtime.clone()),
    );
    parts.auth.accounts.iter().for_each(|accounts| accounts.watch(tasks));
    Ok(vec![Box::new(delays), Box::new(timers), Box::new(transaction_checks)])
}
