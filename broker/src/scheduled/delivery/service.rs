//! Runs the worker for delay levels or timers, and stops it only when its in-flight appends are stored.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use runtime::{NextStep, Runtime, Wake, Worker};
use tokio::sync::oneshot;

use crate::error::BrokerError;
use crate::feature::BackgroundService;
use crate::feature::catch_up::{CatchUpWaiters, DueWork};
use crate::log::{BrokerLog, Leadership};

/// How long a stop waits for the messages that are being appended.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest sleep of a service with pending messages: the wall clock or the configuration may change.
pub(crate) const PENDING_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The sleep of a service without pending messages. A new message or a leadership change wakes it.
pub(crate) const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Whether a broker that does not serve as leader still has that role, as during a leadership transfer. No service is woken when
/// such a pause ends.
pub(crate) fn is_paused_leader(log: &dyn BrokerLog) -> bool {
    matches!(*log.leadership().borrow(), Leadership::Leader { .. })
}

/// Carries a stop request to the worker, and the acknowledgement back.
#[derive(Debug, Clone, Default)]
pub(crate) struct StopSignal(Arc<Mutex<Option<oneshot::Sender<()>>>>);

impl StopSignal {
    /// Whether the worker must start nothing new.
    pub(crate) fn is_requested(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Acknowledges the stop, as the worker's last step.
    pub(crate) fn acknowledge(&self) -> NextStep {
        if let Some(sender) = self.0.lock().take() {
            let _ = sender.send(());
        }
        NextStep::Done
    }
}

#[derive(Debug)]
pub(crate) struct DeliveryService {
    name: &'static str,
    worker: Worker,
    stop_signal: StopSignal,
    /// Callers that wait until everything due is delivered.
    catch_up: CatchUpWaiters,
}

impl DeliveryService {
    /// Starts `work`, which must check `stop_signal` in each step.
    pub(crate) fn start(
        runtime: &Runtime,
        name: &'static str,
        wake: &Wake,
        stop_signal: StopSignal,
        work: impl DueWork,
    ) -> Result<Self, BrokerError> {
        let failed = |source| BrokerError::Threads { what: name, source: Arc::new(source) };
        let catch_up = CatchUpWaiters::default();
        let worker = runtime.spawn(name, wake, catch_up.watch(work)).map_err(failed)?;
        Ok(Self { name, worker, stop_signal, catch_up })
    }
}

impl BackgroundService for DeliveryService {
    fn catch_up(&self) -> BoxFuture<'static, ()> {
        self.catch_up.wait(&self.worker)
    }

    /// Stops once the messages that are being appended are stored, so that a clean restart delivers none of them again.
    fn stop(self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            *self.stop_signal.0.lock() = Some(sender);
            self.worker.wake();
            if tokio::time::timeout(STOP_TIMEOUT, receiver).await.is_err() {
                tracing::warn!(
                    service = self.name,
                    "timed out while stopping; delayed messages may be delivered twice"
                );
            }
            self.worker.stop();
        })
    }
}
