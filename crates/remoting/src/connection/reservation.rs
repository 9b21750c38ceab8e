//! Backpressure for large responses on a congested connection.
//!
//! One message can wake hundreds of long polls on one connection, such as those that a follower forwards for its clients.
//! Queued at once, their responses would exceed the connection's limit, however fast the peer reads. So each response reserves
//! its bytes before it is built.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Mutex;

use super::Connection;

/// Responses wait while more bytes than this are queued or reserved.
const CONGESTED_BYTES: usize = 24 << 20;
/// A response up to this size skips the wait, until `SMALL_CONGESTED_BYTES` are queued or reserved.
const SMALL_BYTES: usize = 16 << 10;
const SMALL_CONGESTED_BYTES: usize = 32 << 20;
/// How often the first waiter checks for congestion. The interval grows while it waits.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// The bytes of all granted reservations.
    granted: AtomicUsize,
    /// Held by the first waiter; the others queue behind it.
    turn: Mutex<()>,
}

/// Queue space for one response. Drop it once the response is queued.
#[derive(Debug)]
pub struct ResponseReservation {
    connection: Arc<Connection>,
    bytes: usize,
    is_granted: bool,
}

impl Connection {
    /// Reserves queue space for a response of `bytes`.
    pub fn reserve(&self, bytes: usize) -> ResponseReservation {
        let connection = self.this.upgrade().expect("a connection in use is alive");
        let Reservations { granted, turn } = &self.reservations;
        let ahead = granted.load(Relaxed) + self.queued_bytes();
        let has_space = if bytes <= SMALL_BYTES {
            ahead <= SMALL_CONGESTED_BYTES
        } else {
            ahead <= CONGESTED_BYTES && turn.try_lock().is_ok()
        };
        if has_space {
            granted.fetch_add(bytes, Relaxed);
        }
        ResponseReservation { connection, bytes, is_granted: has_space }
    }
}

impl ResponseReservation {
    /// Whether the connection is congested, so that the response has to wait for [`Self::wait_until_granted`].
    pub fn must_wait(&self) -> bool {
        !self.is_granted
    }

    /// Waits until earlier responses are written, which lets the connection read requests in between. Also returns when
    /// it closes.
    pub async fn wait_until_granted(&mut self) {
        if self.is_granted {
            return;
        }
        let connection = &self.connection;
        let Reservations { granted, turn } = &connection.reservations;
        let _turn = turn.lock().await;
        // Above `pause_bytes`, a server stops reading from the connection.
        let is_congested = || {
            connection.queued_bytes() > connection.limits.pause_bytes
                || granted.load(Relaxed) > CONGESTED_BYTES
        };
        let mut interval = POLL_INTERVAL_MIN;
        while is_congested() && !connection.is_closed() {
            tokio::time::sleep(interval).await;
            interval = (interval * 9 / 8).min(POLL_INTERVAL_MAX);
        }
        granted.fetch_add(self.bytes, Relaxed);
        self.is_granted = true;
    }
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        if self.is_granted {
            self.connection.reservations.granted.fetch_sub(self.bytes, Relaxed);
        }
    }
}
