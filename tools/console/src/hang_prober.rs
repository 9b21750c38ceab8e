//! Detects hung servers, so that no page or poll waits for them.
//!
//! Invariant: a request to a hung server fails within three seconds, and further ones fail at once until the server
//! responds again. A server that is merely slow on one request responds to the probe, so that request keeps its full
//! timeout.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use admin::session::{HangDetector, Session};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// A server is probed once a request has waited this long.
const PROBE_DELAY: Duration = Duration::from_secs(1);
/// A server counts as hung if the probe gets no response within this time.
const HANG_TIMEOUT: Duration = Duration::from_secs(2);
/// Stop probing a hung server after this time, because it may have left the cluster.
const PROBE_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs at most one probe per server.
#[derive(Debug)]
pub(crate) struct HangProber {
    /// A separate session, so that no probe queues behind a large response. Stopping it ends the probes.
    session: Arc<Session>,
    /// By address: whether the server that is being probed is hung.
    probes: Mutex<BTreeMap<String, watch::Receiver<bool>>>,
}

impl HangProber {
    pub fn new(session: Session) -> Self {
        Self { session: Arc::new(session), probes: Mutex::default() }
    }

    /// Ends the probes.
    pub async fn stop(&self) {
        self.session.stop().await;
    }

    /// The probe in flight for `address`. Starts one if there is none and `is_due`.
    fn probe(&self, address: &str, is_due: bool) -> Option<watch::Receiver<bool>> {
        let mut probes = self.probes.lock();
        probes.retain(|_, probe| probe.has_changed().is_ok());
        if is_due && !probes.contains_key(address) {
            let (is_hung, receiver) = watch::channel(false);
            probes.insert(address.to_owned(), receiver);
            tokio::spawn(probe(Arc::clone(&self.session), address.to_owned(), is_hung));
        }
        probes.get(address).cloned()
    }
}

impl HangDetector for HangProber {
    fn wait_for_hang<'a>(&'a self, address: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut is_due = false;
            loop {
                if let Some(mut probe) = self.probe(address, is_due)
                    && probe.wait_for(|is_hung| *is_hung).await.is_ok()
                {
                    return;
                }
                sleep(PROBE_DELAY).await;
                is_due = true;
            }
        })
    }
}

async fn probe(session: Arc<Session>, address: String, is_hung: watch::Sender<bool>) {
    let mut response = pin!(await_response(&session, &address));
    if timeout(HANG_TIMEOUT, &mut response).await.is_err() {
        is_hung.send_replace(true);
        let _ = timeout(PROBE_TIMEOUT, response).await;
        is_hung.send_replace(false);
    }
}

/// Completes when a server responds, or when requests to it fail fast. Every server handles `RaftStatus` locally, if
/// only with an error.
async fn await_response(session: &Session, address: &str) {
    loop {
        let started = Instant::now();
        let outcome = session
            .call_allowing_error_code(address, RemotingCommand::request(RequestCode::RaftStatus))
            .await;
        if outcome.is_ok() || started.elapsed() < PROBE_DELAY {
            return;
        }
    }
}
