//! Lets a thread write its responses to many connections itself.
//!
//! A thread that completes many requests at once, as after a group commit, would spend more on waking each connection's
//! task than on the writes. So it opens a batch, sends as usual, and at the end does a non-blocking write on each
//! connection. If a connection's task is already awake, that task writes instead.
//!
//! Invariant: responses are written when the batch ends, or earlier if it has too many connections.

use std::cell::RefCell;
use std::sync::Arc;

use crate::connection::Connection;

/// A batch with this many connections is written at once, so that the first of them need not wait for the last.
const CONNECTIONS_MAX: usize = 256;

thread_local! {
    static OPEN: RefCell<Option<Vec<Arc<Connection>>>> = const { RefCell::new(None) };
}

/// Opens a batch on this thread, unless one is open already.
pub fn begin() {
    OPEN.with_borrow_mut(|open| {
        open.get_or_insert_default();
    });
}

/// Writes everything that was sent since `begin` on this thread; does nothing without a batch.
pub fn end() {
    if let Some(mut connections) = OPEN.take() {
        write(&mut connections);
    }
}

/// Runs `work` as one batch.
pub fn run<T>(work: impl FnOnce() -> T) -> T {
    struct BatchGuard;
    impl Drop for BatchGuard {
        fn drop(&mut self) {
            end();
        }
    }
    begin();
    let _guard = BatchGuard;
    work()
}

pub(crate) fn is_open() -> bool {
    OPEN.with_borrow(Option::is_some)
}

pub(crate) fn add(connection: Arc<Connection>) {
    let full = OPEN.with_borrow_mut(|open| {
        let connections = open.get_or_insert_default();
        connections.push(connection);
        (connections.len() >= CONNECTIONS_MAX).then(|| std::mem::take(connections))
    });
    if let Some(mut connections) = full {
        write(&mut connections);
    }
}

fn write(connections: &mut Vec<Arc<Connection>>) {
    for connection in connections.drain(..) {
        connection.end_write_batch();
    }
}
