//! The connected browsers, and the choice of the one that is disconnected when there are too many.
//!
//! Always true: at most [`CONNECTIONS_MAX`] are connected, and their requests and unread answers have at most [`BYTES_MAX`]. At the limit, the
//! console closes the connection of the browser for which it has waited longest. It never closes one whose request it is working on.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::error::ConsoleError;
use crate::http::response::HttpResponse;

/// Browsers that are served at a time.
pub(super) const CONNECTIONS_MAX: usize = 512;
/// Bytes of all requests that arrive or are in progress, and of all unread answers.
const BYTES_MAX: usize = 64 << 20;

/// The connected browsers.
#[derive(Debug, Default)]
pub(super) struct ConnectionLimiter {
    inner: Mutex<Inner>,
    /// Notified when a browser disconnects.
    disconnected: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    /// The browsers that have not been asked to leave.
    connections: BTreeMap<u64, ConnectionState>,
    /// The number of connections, with those that are about to close.
    count: usize,
    /// Counts events. It numbers the browsers, and orders them by how long the console has waited for them.
    sequence: u64,
}

#[derive(Debug)]
struct ConnectionState {
    /// The event since which the console waits for this browser; `None` while it works on a request of it.
    idle_since: Option<u64>,
    /// Bytes of its request, or of the answer that it has not read yet.
    bytes: usize,
    evict: Arc<Notify>,
}

impl Inner {
    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Closes the connection for which the console has waited longest, among those that `may_go`.
    fn evict_one(&mut self, is_evictable: impl Fn(u64, &ConnectionState) -> bool) -> bool {
        let idle = self.connections.iter().filter(|(id, state)| is_evictable(**id, state));
        let idle = idle.filter_map(|(id, state)| Some((state.idle_since?, *id)));
        let Some((_, id)) = idle.min() else { return false };
        if let Some(state) = self.connections.remove(&id) {
            state.evict.notify_one();
        }
        true
    }

    /// Closes connections until there is room for `bytes` more of this browser. Returns whether there is.
    fn evict_for(&mut self, id: u64, bytes: usize) -> bool {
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
    /// Admits a browser. At the limit it first disconnects another one, and returns `None` if the console is working on requests of all of
    /// them.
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

/// One browser; its place is free when this is dropped.
#[derive(Debug)]
pub(super) struct BrowserConnection {
    limiter: Arc<ConnectionLimiter>,
    id: u64,
    evict: Arc<Notify>,
}

impl BrowserConnection {
    /// Completes when the browser has to make room for another.
    pub async fn evicted(&self) {
        self.evict.notified().await;
    }

    /// While the returned value lives, the console counts as working on a request of this browser.
    pub fn mark_busy(&self) -> BusyGuard<'_> {
        if let Some(state) = self.limiter.inner.lock().connections.get_mut(&self.id) {
            state.idle_since = None;
        }
        BusyGuard(self)
    }

    /// Reserves memory for a request of `bytes`.
    pub fn reserve(&self, bytes: usize) -> Result<MemoryReservation, ConsoleError> {
        let mut inner = self.limiter.inner.lock();
        if inner.evict_for(self.id, bytes) {
            Ok(self.charge(&mut inner, bytes))
        } else {
            Err(ConsoleError::Busy)
        }
    }

    /// The same answer, whose bytes count until the browser has read it. There is always room for it, because the request may have changed
    /// something.
    pub fn track_response(&self, response: HttpResponse) -> HttpResponse {
        let mut inner = self.limiter.inner.lock();
        inner.evict_for(self.id, response.body().len());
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

/// Bytes that count until this is dropped.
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
        assert!(matches!(idle.reserve(PART * 3), Err(ConsoleError::Busy)), "an order is carried out");
        assert!(is_evicted(&next), "it was waited for");
        drop((busy, change, response, second));
        assert!(idle.reserve(BYTES_MAX).is_ok());
    }
}
