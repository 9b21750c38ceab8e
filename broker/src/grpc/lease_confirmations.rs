//! Confirms to the leader that a delivery has reached its push consumer. Only then do heartbeats renew its *lease*, which
//! keeps the messages invisible (docs/design/consumers.md#leases-of-grpc-push-consumers).
//!
//! Invariant: a delivery is confirmed only after the peer has read the whole response. Most are acknowledged within a
//! second, and need no confirmation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::Tasks;
use futures_util::{StreamExt, stream};
use grpc::ReadReceipt;
use parking_lot::Mutex;
use runtime::Runtime;

use super::client::GrpcClient;
use super::leases;
use super::lite::ConsumeSource;
use super::status::CallResult;
use crate::consume::pop::LeaseAction;

/// The invisible time of a push consumer's message until its first renewal. It exceeds the Rust client's 30 s heartbeat
/// interval. A long poll may pop a message 20 s after its connection broke; that message still returns within a minute.
pub(super) const FIRST_LEASE: Duration = Duration::from_secs(37);
/// How long a delivery waits for its acknowledgement before it is confirmed, and how often that is checked.
const CONFIRM_DELAY: Duration = Duration::from_secs(1);
const IN_FLIGHT_MAX: usize = 256;

/// The written deliveries that are not confirmed yet, by client id.
#[derive(Debug, Default)]
pub(super) struct LeaseConfirmations(Mutex<BTreeMap<Arc<str>, ContextsByHandle>>);

/// A retried receive gets the same handles, so a handle can be in several responses, some on dead connections.
type ContextsByHandle = BTreeMap<String, Vec<Arc<DeliveryContext>>>;

/// What the messages of one response have in common.
#[derive(Debug)]
pub(super) struct DeliveryContext {
    pub(super) client: Arc<GrpcClient>,
    pub(super) broker: Arc<str>,
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) source: ConsumeSource,
    /// When the broker's response arrived.
    pub(super) popped_at: Instant,
    /// `None` for a simple consumer, and behind nginx, where a written response counts as read.
    pub(super) read_receipt: Option<ReadReceipt>,
}

impl DeliveryContext {
    /// Confirms or returns the messages with these receipt handles.
    pub(super) async fn report(&self, action: LeaseAction, handles: &[String]) -> CallResult<()> {
        leases::report(&self.client, &self.broker, &self.group, self.source, action, &self.topic, handles)
            .await
    }

    fn is_due(&self, now: Instant) -> bool {
        self.popped_at + CONFIRM_DELAY <= now && self.read_receipt.as_ref().is_none_or(ReadReceipt::is_read)
    }
}

/// A response, and the handles of its unacknowledged messages.
struct Confirmation {
    context: Arc<DeliveryContext>,
    handles: Vec<String>,
}

impl LeaseConfirmations {
    /// Confirms these deliveries once they have arrived, unless their consumer acknowledges them first.
    pub(super) fn add(&self, context: &Arc<DeliveryContext>, handles: Vec<String>) {
        let mut clients = self.0.lock();
        let pending = clients.entry(Arc::clone(&context.client.id)).or_default();
        for handle in handles {
            pending.entry(handle).or_default().push(Arc::clone(context));
        }
    }

    /// The consumer no longer holds this message.
    pub(super) fn remove(&self, client: &GrpcClient, handle: &str) {
        if let Some(pending) = self.0.lock().get_mut(&client.id) {
            pending.remove(handle);
        }
    }

    /// Sends the confirmations, until the tasks stop.
    pub(super) fn start(self: &Arc<Self>, tasks: &Tasks, runtime: &Runtime) {
        let (delivery_confirmations, runtime) = (Arc::clone(self), runtime.clone());
        tasks.spawn("confirmations of gRPC deliveries", |shutdown| async move {
            let confirm_all = async {
                loop {
                    tokio::time::sleep(CONFIRM_DELAY).await;
                    let due = stream::iter(delivery_confirmations.take_due(runtime.now()));
                    due.for_each_concurrent(IN_FLIGHT_MAX, |due| {
                        delivery_confirmations.confirm(due, &runtime)
                    })
                    .await;
                }
            };
            tokio::select! {
                biased;
                () = shutdown.requested() => {}
                () = confirm_all => {}
            }
            delivery_confirmations.0.lock().clear();
        });
    }

    fn take_due(&self, now: Instant) -> Vec<Confirmation> {
        let mut due: Vec<Confirmation> = Vec::new();
        self.0.lock().retain(|_, pending| {
            let first = due.len();
            pending.retain(|handle, contexts| {
                // A proxy has read the duplicate responses for all of the client's connections, and any of them may be
                // the live one.
                while let Some(context) = contexts.iter().find(|context| context.is_due(now)).cloned() {
                    contexts.retain(|other| other.client.proxy_connection != context.client.proxy_connection);
                    match due[first..].iter_mut().find(|other| Arc::ptr_eq(&other.context, &context)) {
                        Some(confirmation) => confirmation.handles.push(handle.clone()),
                        None => due.push(Confirmation { context, handles: vec![handle.clone()] }),
                    }
                }
                contexts.retain(|context| now < context.popped_at + FIRST_LEASE);
                !contexts.is_empty()
            });
            !pending.is_empty()
        });
        due
    }

    /// Sends a confirmation; on failure it is retried until the first lease expires.
    async fn confirm(&self, confirmation: Confirmation, runtime: &Runtime) {
        let Confirmation { context, handles } = confirmation;
        let has_failed = context.report(LeaseAction::Confirm, &handles).await.is_err();
        if has_failed && runtime.now() < context.popped_at + FIRST_LEASE {
            self.add(&context, handles);
        }
    }
}
