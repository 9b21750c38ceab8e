//! Confirms the deliveries that have reached their push consumer, so that its heartbeats renew them (docs/adr/0042).
//!
//! Always true: a delivery is confirmed only after the other end of the connection has read its whole response. Most are acknowledged
//! within a second, and cost no request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::Tasks;
use futures_util::{StreamExt, stream};
use grpc::Arrival;
use parking_lot::Mutex;
use runtime::Runtime;

use super::client::GrpcClient;
use super::leases;
use super::lite::Source;
use super::status::Outcome;
use crate::pop::LeaseAction;

/// The invisible time of a push consumer's message until it is renewed. It outlasts the 30 s between two heartbeats of Rust's client.
/// A long poll of a dead connection may take a message 20 s after the break, and that returns within a minute of the break too.
pub(super) const FIRST_LEASE: Duration = Duration::from_secs(37);
/// How long a delivery waits for its acknowledgement before it is confirmed, and how often that is checked.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);
/// The most confirmations in flight.
const IN_FLIGHT_MAX: usize = 256;

/// The written deliveries that are not confirmed yet, by client id.
#[derive(Debug, Default)]
pub(super) struct Renewals(Mutex<BTreeMap<Arc<str>, ByHandle>>);

/// A handle is in the response to each copy of a receive, and one of them may be on a dead connection.
type ByHandle = BTreeMap<String, Vec<Arc<Response>>>;

/// What the messages of one response have in common.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) client: Arc<GrpcClient>,
    pub(super) broker: Arc<str>,
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) source: Source,
    /// When the broker's response came.
    pub(super) at: Instant,
    /// `None` behind nginx, where a response that is written counts as arrived. Also for a simple consumer.
    pub(super) arrival: Option<Arrival>,
}

impl Response {
    /// Confirms or returns some of its messages.
    pub(super) async fn report(&self, action: LeaseAction, handles: &[String]) -> Outcome<()> {
        leases::report(&self.client, (&self.broker, &self.group), self.source, action, (&self.topic, handles))
            .await
    }

    fn is_due(&self, now: Instant) -> bool {
        self.at + CONFIRM_AFTER <= now && self.arrival.as_ref().is_none_or(Arrival::has_happened)
    }
}

/// A response, and the handles of its unacknowledged messages.
type Confirmation = (Arc<Response>, Vec<String>);

impl Renewals {
    /// Confirms these deliveries once they have arrived, unless their consumer acknowledges them first.
    pub(super) fn add(&self, (response, handles): Confirmation) {
        let mut clients = self.0.lock();
        let pending = clients.entry(Arc::clone(&response.client.id)).or_default();
        for handle in handles {
            pending.entry(handle).or_default().push(Arc::clone(&response));
        }
    }

    /// The consumer no longer holds this message.
    pub(super) fn end(&self, client: &GrpcClient, handle: &str) {
        if let Some(pending) = self.0.lock().get_mut(&client.id) {
            pending.remove(handle);
        }
    }

    /// Sends the confirmations, until the tasks stop.
    pub(super) fn start(self: &Arc<Self>, tasks: &Tasks, runtime: &Runtime) {
        let (renewals, runtime) = (Arc::clone(self), runtime.clone());
        tasks.spawn("confirmations of gRPC deliveries", |shutdown| async move {
            let confirm_all = async {
                loop {
                    tokio::time::sleep(CONFIRM_AFTER).await;
                    let due = stream::iter(renewals.take_due(runtime.now()));
                    due.for_each_concurrent(IN_FLIGHT_MAX, |due| renewals.confirm(due, &runtime)).await;
                }
            };
            tokio::select! {
                biased;
                () = shutdown.requested() => {}
                () = confirm_all => {}
            }
            renewals.0.lock().clear();
        });
    }

    fn take_due(&self, now: Instant) -> Vec<Confirmation> {
        let mut due: Vec<Confirmation> = Vec::new();
        self.0.lock().retain(|_, pending| {
            let first = due.len();
            pending.retain(|handle, responses| {
                // A proxy has read the copies for all connections of the client, and any of those may be the live one.
                while let Some(response) = responses.iter().find(|response| response.is_due(now)).cloned() {
                    responses.retain(|other| other.client.via != response.client.via);
                    match due[first..].iter_mut().find(|(other, _)| Arc::ptr_eq(other, &response)) {
                        Some((_, handles)) => handles.push(handle.clone()),
                        None => due.push((response, vec![handle.clone()])),
                    }
                }
                responses.retain(|response| now < response.at + FIRST_LEASE);
                !responses.is_empty()
            });
            !pending.is_empty()
        });
        due
    }

    /// A confirmation that fails is repeated for as long as the first lease lasts.
    async fn confirm(&self, (response, handles): Confirmation, runtime: &Runtime) {
        let has_failed = response.report(LeaseAction::Confirm, &handles).await.is_err();
        if has_failed && runtime.now() < response.at + FIRST_LEASE {
            self.add((response, handles));
        }
    }
}
