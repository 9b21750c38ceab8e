//! Lets large responses take turns on a congested connection.
//!
//! One message can wake hundreds of held requests of one connection, as that of a follower. Queued together, their responses would
//! exceed the connection's limit, however fast its peer reads. So each response reserves its bytes before it is built.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::Connection;

/// Responses wait while more bytes than this are queued or reserved.
const CONGESTED_BYTES: usize = 16 << 20;
/// How often the next response looks whether the peer has read the others.
const PERIOD: Duration = Duration::from_millis(1);

/// The reservations of one connection.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    bytes: AtomicUsize,
    turn: Arc<Mutex<()>>,
}

/// Room for one response. It is dropped when that is queued.
#[derive(Debug)]
pub struct Reservation {
    connection: Arc<Connection>,
    bytes: usize,
    must_wait: bool,
    turn: Option<OwnedMutexGuard<()>>,
}

impl Connection {
    /// Reserves room for a response of this size.
    pub fn reserve(&self, bytes: usize) -> Reservation {
        let connection = self.this.upgrade().expect("a connection in use is alive");
        let ahead = self.reservations.bytes.fetch_add(bytes, Relaxed) + self.queued_bytes();
        Reservation { connection, bytes, must_wait: ahead > CONGESTED_BYTES, turn: None }
    }
}

impl Reservation {
    /// Whether the connection is congested, so that the response has to wait for [`Self::until_due`].
    pub fn must_wait(&self) -> bool {
        self.must_wait
    }

    /// Waits until earlier responses have left, so that the connection reads requests again in between. Also returns when it closes.
    pub async fn until_due(&mut self) {
        let connection = &self.connection;
        self.turn = Some(Arc::clone(&connection.reservations.turn).lock_owned().await);
        while connection.queued_bytes() > connection.limits.pause_bytes && !connection.is_closed() {
            tokio::time::sleep(PERIOD).await;
        }
        self.must_wait = false;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.connection.reservations.bytes.fetch_sub(self.bytes, Relaxed);
    }
}
