//! Limits the number and the memory of browser connections.
//!
//! Invariant: at most [`CONNECTIONS_MAX`] connections are open, and their requests and unread responses take at most
//! [`BYTES_MAX`]. At either limit, the connection that has been idle longest is evicted. A connection whose request is
//! being processed is never evicted.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::error::ConsoleError;
use crate::http::response::HttpResponse;

pub(super) const CONNECTIONS_MAX: usize = 512;
/// The memory budget for all requests in flight and all unread responses.
const BYTES_MAX: usize = 64 << 20;

/// Tracks the open connections, and evicts idle ones.
#[derive(Debug, Default)]
pub(super) struct ConnectionLimiter {
    inner: Mutex<Inner>,
    /// Notified when a browser disconnects.
    disconnected: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    /// The connections that have not been evicted.
    connections: BTreeMap<u64, ConnectionState>,
    /// The number of connections, including evicted ones that are still closing.
    count: usize,
    /// A logical clock for connection ids and `idle_since`.
    sequence: u64,
}

#[derive(Debug)]
struct ConnectionState {
    /// The `sequence` at which the connection became idle; `None` while a request is being processed.
    idle_since: Option<u64>,
    /// The bytes of its request and its unread response.
    bytes: usize,
    evict: Arc<Notify>,
}

impl Inner {
    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Evicts the longest-idle connection that `is_evictable`. Returns whether there was one.
    fn evict_one(&mut self, is_evictable: impl Fn(u64, &ConnectionState) -> bool) -> bool {
        let idle = self.connections.iter().filter(|(id, state)| is_evictable(**id, state));
        let idle = idle.filter_map(|(id, state)| Some((state.idle_since?, *id)));
        let Some((_, id)) = idle.min() else { return false };
        if let Some(state) = self.connections.remove(&id) {
            state.evict.notify_one();
        }
        true
    }

    /// Evicts other connections until `bytes` more fit into the budget. Returns whether they fit.
    fn evict_to_fit(&mut self, id: u64, bytes: usize) -> bool {
        loop {
            let used: usize = self.connections.values().map(|state| state.bytes).sum();
            if used + bytes <= BYTES_MAX {
                return true;
            }
            if !self.evict_one(|other, state| other != id && state.bytes > 0) {
                return false;
            }
        }
    }
}

impl ConnectionLimiter {
    /// Admits a connection, at the limit after evicting an idle one. Returns `None` if all are busy.
    pub async fn admit(self: &Arc<Self>) -> Option<BrowserConnection> {
        loop {
            {
                let mut inner = self.inner.lock();
                if inner.count < CONNECTIONS_MAX {
                    return Some(self.register(&mut inner));
                }
                let is_one_closing = inner.count > inner.connections.len();
                if !is_one_closing && !inner.evict_one(|_, _| true) {
                    return None;
                }
            }
            self.disconnected.notified().await;
        }
    }

    fn register(self: &Arc<Self>, inner: &mut Inner) -> BrowserConnection {
        let (id, evict) = (inner.next_sequence(), Arc::new(Notify::new()));
        let state = ConnectionState { idle_since: Some(id), bytes: 0, evict: Arc::clone(&evict) };
        inner.connections.insert(id, state);
        inner.count += 1;
        BrowserConnection { limiter: Arc::clone(self), id, evict }
    }
}

/// An admitted connection. Dropping it frees its slot.
#[derive(Debug)]
pub(super) struct BrowserConnection {
    limiter: Arc<ConnectionLimiter>,
    id: u64,
    evict: Arc<Notify>,
}

impl BrowserConnection {
    /// Completes when this connection is evicted.
    pub async fn evicted(&self) {
        self.evict.notified().await;
    }

    /// Protects this connection from eviction while the guard lives.
    pub fn mark_busy(&self) -> BusyGuard<'_> {
        if let Some(state) = self.limiter.inner.lock().connections.get_mut(&self.id) {
            state.idle_since = None;
        }
        BusyGuard(self)
    }

    /// Reserves memory for a request of `bytes`.
    pub fn reserve(&self, bytes: usize) -> Result<MemoryReservation, ConsoleError> {
        let mut inner = self.limiter.inner.lock();
        if inner.evict_to_fit(self.id, bytes) {
            Ok(self.charge(&mut inner, bytes))
        } else {
            Err(ConsoleError::Busy)
        }
    }

    /// Charges a response to the budget until the browser has read it. Never fails, even over budget, because the
    /// request may have changed something.
    pub fn track_response(&self, response: HttpResponse) -> HttpResponse {
        let mut inner = self.limiter.inner.lock();
        inner.evict_to_fit(self.id, response.body().len());
        let reservation = self.charge(&mut inner, response.body().len());
        response.map(|body| Bytes::from_owner(UnreadBody { body, _reservation: reservation }))
    }

    fn charge(&self, inner: &mut Inner, bytes: usize) -> MemoryReservation {
        if let Some(state) = inner.connections.get_mut(&self.id) {
            state.bytes += bytes;
        }
        MemoryReservation { limiter: Arc::clone(&self.limiter), id: self.id, bytes }
    }
}

impl Drop for BrowserConnection {
    fn drop(&mut self) {
        let mut inner = self.limiter.inner.lock();
        inner.connections.remove(&self.id);
        inner.count -= 1;
        self.limiter.disconnected.notify_one();
    }
}

/// See [`BrowserConnection::mark_busy`].
#[derive(Debug)]
pub(super) struct BusyGuard<'a>(&'a BrowserConnection);

impl Drop for BusyGuard<'_> {
    fn drop(&mut self) {
        let mut inner = self.0.limiter.inner.lock();
        let now = inner.next_sequence();
        if let Some(state) = inner.connections.get_mut(&self.0.id) {
            state.idle_since = Some(now);
        }
    }
}

/// A share of the memory budget, released on drop.
#[derive(Debug)]
pub(super) struct MemoryReservation {
    limiter: Arc<ConnectionLimiter>,
    id: u64,
    bytes: usize,
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        if let Some(state) = self.limiter.inner.lock().connections.get_mut(&self.id) {
            state.bytes -= self.bytes;
        }
    }
}

struct UnreadBody {
    body: Bytes,
    _reservation: MemoryReservation,
}

impl AsRef<[u8]> for UnreadBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures_util::FutureExt;

    use super::*;
    use crate::http::response;

    fn is_evicted(browser: &BrowserConnection) -> bool {
        browser.evicted().now_or_never().is_some()
    }

    #[tokio::test]
    async fn the_longest_idle_connection_is_evicted_and_never_a_busy_one() {
        let limiter = Arc::new(ConnectionLimiter::default());
        let mut all = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            all.push(limiter.admit().await.unwrap());
        }
        let busy = all[0].mark_busy();
        let mut newcomer = Box::pin(limiter.admit());
        assert!((&mut newcomer).now_or_never().is_none(), "the other has not left yet");
        assert!(!is_evicted(&all[0]) && is_evicted(&all[1]) && !is_evicted(&all[2]));
        drop(busy);
        drop(all.remove(1));
        let newcomer = newcomer.await.unwrap();
        let busy: Vec<BusyGuard<'_>> =
            all.iter().chain([&newcomer]).map(BrowserConnection::mark_busy).collect();
        assert!(limiter.admit().await.is_none(), "the console works for all");
        drop(busy);
        assert!(limiter.admit().now_or_never().is_none() && is_evicted(&all[0]));
    }

    #[tokio::test]
    async fn request_bodies_and_unread_responses_have_a_memory_limit() {
        const PART: usize = BYTES_MAX / 4;
        let limiter = Arc::new(ConnectionLimiter::default());
        let admit = async || limiter.admit().await.unwrap();
        let (idle, changing, reading, next) = (admit().await, admit().await, admit().await, admit().await);
        let (busy, change) = (changing.mark_busy(), changing.reserve(PART * 2).unwrap());
        let response = reading.track_response(response::json(vec![0; PART * 2]));
        let second = next.reserve(PART).unwrap();
        assert!(is_evicted(&reading) && !is_evicted(&idle) && !is_evicted(&changing));
        assert_matches!(idle.reserve(PART * 3), Err(ConsoleError::Busy), "an order is carried out");
        assert!(is_evicted(&next), "it was waited for");
        drop((busy, change, response, second));
        assert!(idle.reserve(BYTES_MAX).is_ok());
    }
}
