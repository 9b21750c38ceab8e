//! The ports of all rows of a run.

use std::sync::{LazyLock, Mutex, PoisonError};

use launcher::PortAllocator;

static PORTS: LazyLock<Mutex<PortAllocator>> = LazyLock::new(Mutex::default);

/// Allocates a broker's port and its neighbours: fast (− 2), HA (+ 1), Raft (+ 2) and metrics (+ 3).
pub(crate) fn allocate() -> anyhow::Result<u16> {
    Ok(PORTS.lock().unwrap_or_else(PoisonError::into_inner).take([], &[-2, 1, 2, 3])?)
}

/// The value of `dLegerPeers` for brokers with these ports.
pub(crate) fn peers(ports: &[u16]) -> String {
    launcher::peers(ports.iter().map(|port| format!("127.0.0.1:{}", port + 2)))
}
