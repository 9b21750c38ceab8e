//! Queues the leader's requests to gRPC clients, until the *endpoint* (a broker's or proxy's gRPC server) with the client's
//! telemetry stream fetches them and responds.
//!
//! Invariant: every request gets a response. If the endpoint is late or gone, this module responds with an error.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use parking_lot::Mutex;
use protocol::{RemotingCommand, ResponseCode, frame};
use runtime::Runtime;
use tokio::sync::Notify;

use crate::error::BrokerError;
use crate::request::{OnResponse, fits_response};

/// How long a fetch waits for a request. The endpoint fetches again at once.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The mailbox of an endpoint that has not fetched for this long is removed.
const ENDPOINT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const ENDPOINTS_MAX: usize = 4_096;
/// Limits across all endpoints: pending requests, and bytes not yet fetched.
const PENDING_MAX: usize = 100_000;
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The limits of one fetch. The request that reaches a limit is still included.
const FETCHED_REQUESTS_MAX: usize = 128;
const FETCHED_BYTES_MAX: usize = 1 << 20;

/// A mailbox for each gRPC endpoint, which a random `u128` identifies.
pub(super) struct Mailboxes {
    state: Mutex<Inner>,
    runtime: Runtime,
}

#[derive(Default)]
struct Inner {
    mailboxes: BTreeMap<u128, Mailbox>,
    /// The requests that await a response, with their deadlines, by endpoint and request id (`opaque`).
    pending: BTreeMap<(u128, i32), (Instant, OnResponse)>,
    last_opaque: i32,
    queued_bytes: usize,
}

struct Mailbox {
    queued: VecDeque<RemotingCommand>,
    posted: Arc<Notify>,
    fetched_at: Instant,
    /// Whether its endpoint has never fetched from it.
    is_new: bool,
}

impl std::fmt::Debug for Mailboxes {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Mailboxes").finish_non_exhaustive()
    }
}

impl Mailboxes {
    pub(super) fn new(runtime: Runtime) -> Self {
        Self { state: Mutex::default(), runtime }
    }

    pub(super) fn open(&self, endpoint: u128) -> Result<(), BrokerError> {
        let mailboxes = &mut self.state.lock().mailboxes;
        if mailboxes.len() >= ENDPOINTS_MAX && !mailboxes.contains_key(&endpoint) {
            return Err(BrokerError::LimitReached { what: "gRPC endpoints", max: ENDPOINTS_MAX });
        }
        let fetched_at = self.runtime.now();
        let new = || Mailbox { queued: VecDeque::new(), posted: Arc::default(), fetched_at, is_new: true };
        mailboxes.entry(endpoint).or_insert_with(new);
        Ok(())
    }

    /// Whether this endpoint has fetched recently.
    pub(super) fn is_open(&self, endpoint: u128) -> bool {
        self.state.lock().mailboxes.get(&endpoint).is_some_and(|mailbox| mailbox.is_alive(self.runtime.now()))
    }

    pub(super) fn post(
        &self,
        endpoint: u128,
        mut request: RemotingCommand,
        timeout: Duration,
        on_response: OnResponse,
    ) {
        let mut state = self.state.lock();
        let Inner { mailboxes, pending, last_opaque, queued_bytes } = &mut *state;
        let has_capacity = pending.len() < PENDING_MAX && *queued_bytes < QUEUED_BYTES_MAX;
        let Some(mailbox) = mailboxes.get_mut(&endpoint).filter(|_| has_capacity) else {
            drop(state);
            return fail(on_response, "the client's gRPC endpoint does not fetch its requests");
        };
        *last_opaque = last_opaque.wrapping_add(1);
        request.opaque = *last_opaque;
        pending.insert((endpoint, request.opaque), (self.runtime.now() + timeout, on_response));
        *queued_bytes += request.body.len();
        mailbox.queued.push_back(request);
        mailbox.posted.notify_one();
    }

    /// Long-polls for an endpoint's next requests, as frames. `None` if the endpoint must report its telemetry streams again.
    pub(super) async fn fetch(&self, endpoint: u128) -> Option<BytesMut> {
        let (frames, posted) = self.take(endpoint)?;
        if !frames.is_empty() {
            return Some(frames);
        }
        let _ = tokio::time::timeout(FETCH_TIMEOUT, posted.notified()).await;
        Some(self.take(endpoint)?.0)
    }

    fn take(&self, endpoint: u128) -> Option<(BytesMut, Arc<Notify>)> {
        let Inner { mailboxes, queued_bytes, .. } = &mut *self.state.lock();
        let mailbox = mailboxes.get_mut(&endpoint)?;
        mailbox.fetched_at = self.runtime.now();
        if std::mem::take(&mut mailbox.is_new) {
            return None;
        }
        let mut frames = BytesMut::new();
        for _ in 0..FETCHED_REQUESTS_MAX {
            let next = mailbox.queued.pop_front_if(|next| fits_response(frames.len(), next.body.len()));
            let Some(request) = next else { break };
            *queued_bytes -= request.body.len();
            frame::encode(&request, &mut frames);
            if frames.len() >= FETCHED_BYTES_MAX {
                break;
            }
        }
        Some((frames, Arc::clone(&mailbox.posted)))
    }

    /// Completes pending requests with an endpoint's responses.
    pub(super) fn respond(&self, endpoint: u128, mut frames: BytesMut) {
        while let Ok(Some(response)) = frame::decode(&mut frames) {
            let pending = self.state.lock().pending.remove(&(endpoint, response.opaque));
            if let Some((_, on_response)) = pending {
                on_response(Ok(response));
            }
        }
    }

    /// Removes the mailboxes of endpoints that are gone, and fails the requests that are overdue.
    pub(super) fn expire(&self) {
        let now = self.runtime.now();
        let overdue: Vec<_> = {
            let Inner { mailboxes, pending, queued_bytes, .. } = &mut *self.state.lock();
            mailboxes.retain(|_, mailbox| mailbox.is_alive(now));
            let queued = mailboxes.values().flat_map(|mailbox| &mailbox.queued);
            *queued_bytes = queued.map(|request| request.body.len()).sum();
            pending.extract_if(.., |_, (deadline, _)| *deadline <= now).collect()
        };
        for (_, (_, on_response)) in overdue {
            fail(on_response, "the client's gRPC endpoint did not respond in time");
        }
    }
}

impl Mailbox {
    fn is_alive(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.fetched_at) < ENDPOINT_IDLE_TIMEOUT
    }
}

/// Completes a request that did not reach its client with an error response.
pub(super) fn fail(on_response: OnResponse, reason: &str) {
    on_response(Ok(RemotingCommand::response(ResponseCode::SystemError).with_remark(reason)));
}
