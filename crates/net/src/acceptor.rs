//! Accepts connections up to a limit.
//!
//! Each connection holds a permit: a regular one, or a *spare* one beyond the limit, meant for the cluster's other
//! servers. Invariant: a connection that gets neither is closed at once, so that the peer does not wait in the backlog.
//! An `accept` error, such as too many open files, is retried.
//! Connections never use up the *reserve*, the file descriptors that the process needs for files.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::network::Listener;
use crate::stream::Stream;

/// Prevents a busy loop when `accept` keeps failing.
const ACCEPT_ERROR_BACKOFF: Duration = Duration::from_millis(50);

/// The size of the reserve, or a quarter of `ulimit -n` if that is less. Failing to open a file is fatal for the store.
const FD_RESERVE_MAX: u64 = 1_024;
/// Each port may use an eighth of the reserve, so that clients on one port cannot lock replicas or operators out of another.
const FD_RESERVE_DIVISOR: u64 = 8;

/// A listener with a limited number of connection permits.
#[derive(Debug)]
pub struct Acceptor {
    listener: Listener,
    permits: PermitPool,
    spare_permits: PermitPool,
    /// The number of consecutive connections that got no regular permit.
    refused_in_a_row: u64,
}

#[derive(Debug)]
struct PermitPool {
    semaphore: Arc<Semaphore>,
    capacity: usize,
}

/// A connection and its permit.
#[derive(Debug)]
pub struct AcceptedConnection {
    /// The connection.
    pub stream: Stream,
    /// Released on drop, so keep it while the connection is open.
    pub permit: ConnectionPermit,
}

/// Counts one connection against an acceptor's limit.
#[derive(Debug)]
pub struct ConnectionPermit {
    _permit: OwnedSemaphorePermit,
    overflow_reason: Option<&'static str>,
}

impl ConnectionPermit {
    /// For a spare permit, why no regular one was available.
    pub fn overflow_reason(&self) -> Option<&'static str> {
        self.overflow_reason
    }
}

impl Acceptor {
    /// Accepts at most `connections_max` at a time.
    pub fn new(listener: Listener, connections_max: usize) -> Self {
        Self {
            listener,
            permits: PermitPool::new(connections_max),
            spare_permits: PermitPool::new(0),
            refused_in_a_row: 0,
        }
    }

    /// Accepts `count` connections beyond the limit. The caller decides which of them to keep.
    pub fn with_spare_permits(self, count: usize) -> Self {
        Self { spare_permits: PermitPool::new(count), ..self }
    }

    /// The bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Returns the next connection that gets a permit. Cancel safe.
    pub async fn accept(&mut self) -> AcceptedConnection {
        self.accept_with(|_, _| {}).await
    }

    /// Like [`Self::accept`], but calls `on_refused` with the peer and the reason for each refused connection.
    pub async fn accept_with(&mut self, on_refused: impl Fn(SocketAddr, &str)) -> AcceptedConnection {
        loop {
            let stream = match self.listener.accept().await {
                Ok(stream) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_ERROR_BACKOFF).await;
                    continue;
                }
            };
            let reason = match self.permits.try_acquire(&stream) {
                Ok(permit) => {
                    self.refused_in_a_row = 0;
                    return AcceptedConnection {
                        stream,
                        permit: ConnectionPermit { _permit: permit, overflow_reason: None },
                    };
                }
                Err(reason) => reason,
            };
            self.refused_in_a_row += 1;
            if self.refused_in_a_row.is_power_of_two() {
                let (peer, limit) = (stream.peer(), self.permits.capacity);
                tracing::warn!(%peer, limit, refused = self.refused_in_a_row, reason, "connection limit reached; refusing connections");
            }
            if let Ok(permit) = self.spare_permits.try_acquire(&stream) {
                return AcceptedConnection {
                    stream,
                    permit: ConnectionPermit { _permit: permit, overflow_reason: Some(reason) },
                };
            }
            on_refused(stream.peer(), reason);
        }
    }
}

impl PermitPool {
    fn new(capacity: usize) -> Self {
        let capacity = capacity.min(Semaphore::MAX_PERMITS);
        Self { semaphore: Arc::new(Semaphore::new(capacity)), capacity }
    }

    /// On failure, returns why no permit is available.
    fn try_acquire(&self, stream: &Stream) -> Result<OwnedSemaphorePermit, &'static str> {
        if self.uses_fd_reserve(stream) {
            return Err("the process is near its limit of open files (ulimit -n)");
        }
        let semaphore = Arc::clone(&self.semaphore);
        semaphore
            .try_acquire_owned()
            .or(Err("the port has reached its limit of connections (connectionsMax)"))
    }

    fn uses_fd_reserve(&self, stream: &Stream) -> bool {
        let Some(socket) = stream.socket() else { return false };
        let connections = self.capacity - self.semaphore.available_permits();
        exceeds_reserve_share(
            socket.as_raw_fd().unsigned_abs().into(),
            open_files_limit(),
            connections as u64,
        )
    }
}

/// The number of descriptors that all connections and cached files of the process share. Higher descriptors are the reserve.
pub fn descriptor_budget() -> u64 {
    let limit = open_files_limit();
    limit - fd_reserve(limit)
}

fn open_files_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

fn fd_reserve(limit: u64) -> u64 {
    FD_RESERVE_MAX.min(limit / 4)
}

/// Whether a port that has `connections` open must close this descriptor to protect the reserve. The kernel assigns the
/// lowest free descriptor, so its number shows how many are in use.
fn exceeds_reserve_share(descriptor: u64, limit: u64, connections: u64) -> bool {
    let reserve = fd_reserve(limit);
    descriptor >= limit - reserve && connections >= reserve / FD_RESERVE_DIVISOR
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use std::time::Duration;

    use socket2::SockRef;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpStream;

    use super::*;
    use crate::{MemoryNetwork, Network};

    #[tokio::test]
    async fn a_connection_beyond_the_limit_is_closed_and_permits_are_reused() {
        let network =
            Network::Memory { network: MemoryNetwork::new(1), host: IpAddr::V4(Ipv4Addr::LOCALHOST) };
        let listener = network.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut acceptor = Acceptor::new(listener, 1);
        let (_first_peer, second) =
            (network.connect(&address).await.unwrap(), network.connect(&address).await.unwrap());
        let first = acceptor.accept().await;
        let mut third = Box::pin(acceptor.accept());
        let (mut reader, _writer) = second.into_split();
        let refused = async { reader.read_u8().await.unwrap_err().kind() };
        tokio::select! {
            biased;
            _ = &mut third => panic!("there is no place"),
            kind = refused => assert_eq!(kind, io::ErrorKind::UnexpectedEof),
        }
        drop(first);
        let _third_peer = network.connect(&address).await.unwrap();
        third.await;
    }

    /// The paused clock advances only if a task sleeps.
    #[tokio::test(start_paused = true)]
    async fn connections_that_are_reset_at_once_delay_no_other() {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let mut acceptor = Acceptor::new(listener, 10);
        for _ in 0..100 {
            let socket = TcpStream::connect(address).await.unwrap();
            SockRef::from(&socket).set_linger(Some(Duration::ZERO)).unwrap();
        }
        let healthy = TcpStream::connect(address).await.unwrap();
        let started = tokio::time::Instant::now();
        while acceptor.accept().await.stream.peer() != healthy.local_addr().unwrap() {}
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    #[test]
    fn only_the_first_connections_of_a_port_get_the_last_descriptors() {
        assert!(!exceeds_reserve_share(767, 1_024, 700) && exceeds_reserve_share(768, 1_024, 700));
        assert!(!exceeds_reserve_share(900, 1_024, 31) && exceeds_reserve_share(900, 1_024, 32));
        assert!(
            !exceeds_reserve_share(64_000, 65_536, 20_000) && exceeds_reserve_share(65_000, 65_536, 20_000)
        );
    }
}
