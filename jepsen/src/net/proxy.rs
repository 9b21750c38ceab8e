//! A TCP relay for one directed link: `from` connects here instead of to `to`.
//!
//! Each direction of a connection follows the link state of that direction, whichever side connected. A cut holds bytes
//! back until it heals, as TCP retransmission would. Bytes are never dropped from the middle of a stream; only whole
//! connections break.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use workloads::Rng;

use super::link_state::LinkState;
use crate::error::{Error, Result};

/// The most delayed bytes that one direction buffers.
const DELAYED_BYTES_MAX: usize = 4 << 20;

/// Bytes of one read.
const CHUNK_BYTES: usize = 64 << 10;

/// A running relay; dropping it closes everything.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    task: JoinHandle<()>,
}

/// Both directions of a link.
#[derive(Clone, Debug)]
struct Directions {
    forward: watch::Receiver<LinkState>,
    reverse: watch::Receiver<LinkState>,
}

impl Proxy {
    /// Listens on `listen` and relays to `target`.
    pub fn start(
        listen: SocketAddr,
        target: SocketAddr,
        forward: watch::Receiver<LinkState>,
        reverse: watch::Receiver<LinkState>,
        seed: u64,
    ) -> Result<Self> {
        let to_error = |source| Error::Socket { address: listen.to_string(), source };
        let socket =
            if listen.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.map_err(to_error)?;
        socket.set_reuseaddr(true).map_err(to_error)?;
        socket.bind(listen).map_err(to_error)?;
        let listener = socket.listen(256).map_err(to_error)?;
        let address = listener.local_addr().map_err(to_error)?;
        let task = tokio::spawn(accept(listener, target, Directions { forward, reverse }, Rng::new(seed)));
        Ok(Self { address, task })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, target: SocketAddr, directions: Directions, mut rng: Rng) {
    let mut relays = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    relays.spawn(relay(stream, target, directions.clone(), Rng::new(rng.next_u64())));
                }
                // Keep listening after errors such as running out of file descriptors or an aborted connection.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            },
            Some(_) = relays.join_next() => {}
        }
    }
}

/// Relays one connection until it closes or is reset.
async fn relay(client: TcpStream, target: SocketAddr, mut directions: Directions, mut rng: Rng) {
    let _ = client.set_nodelay(true);
    // Connecting needs both directions, as SYN and SYN-ACK do.
    let wait_open = async {
        let _ = directions.forward.wait_for(|state| !state.cut).await;
        let _ = directions.reverse.wait_for(|state| !state.cut).await;
    };
    if tokio::time::timeout(Duration::from_secs(30), wait_open).await.is_err() {
        reset(&client);
        return;
    }
    let Ok(Ok(server)) = tokio::time::timeout(Duration::from_secs(5), TcpStream::connect(target)).await
    else {
        reset(&client);
        return;
    };
    let _ = server.set_nodelay(true);
    let reset_due = wait_for_reset(directions.forward.clone(), directions.reverse.clone(), rng.next_u64());
    let (forward_rng, reverse_rng) = (Rng::new(rng.next_u64()), Rng::new(rng.next_u64()));
    let (mut client_read, mut client_write) = client.into_split();
    let (mut server_read, mut server_write) = server.into_split();
    let broken = {
        let forward = pump(&mut client_read, &mut server_write, directions.forward, forward_rng);
        let reverse = pump(&mut server_read, &mut client_write, directions.reverse, reverse_rng);
        tokio::select! {
            _ = async { tokio::join!(forward, reverse) } => false,
            () = reset_due => true,
        }
    };
    if broken {
        reset(client_write.as_ref());
        reset(server_write.as_ref());
    }
}

/// Makes closing the stream send an RST.
fn reset(stream: &TcpStream) {
    let _ = stream.set_zero_linger();
}

/// Completes when the connection is due for a reset: at a random time around the link's `reset_after`.
async fn wait_for_reset(
    mut forward: watch::Receiver<LinkState>,
    mut reverse: watch::Receiver<LinkState>,
    seed: u64,
) {
    let mut rng = Rng::new(seed);
    loop {
        let after = forward.borrow_and_update().combine(*reverse.borrow_and_update()).reset_after;
        let changed = async {
            tokio::select! {
                Ok(()) = forward.changed() => {}
                Ok(()) = reverse.changed() => {}
                else => std::future::pending().await,
            }
        };
        match after {
            None => changed.await,
            Some(after) => {
                let micros = u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
                let lifetime = Duration::from_micros(micros / 2 + rng.below(micros + 1));
                tokio::select! {
                    () = tokio::time::sleep(lifetime) => return,
                    () = changed => {}
                }
            }
        }
    }
}

/// Relays one direction, reading ahead while earlier chunks are delayed.
async fn pump(
    from: &mut OwnedReadHalf,
    to: &mut OwnedWriteHalf,
    mut state: watch::Receiver<LinkState>,
    mut rng: Rng,
) {
    let mut delayed: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut delayed_bytes = 0;
    let mut last_due = Instant::now();
    let mut open = true;
    let mut buffer = vec![0; CHUNK_BYTES];
    while open || !delayed.is_empty() {
        let cut = state.borrow().cut;
        let due = delayed.front().map(|(due, _)| *due);
        tokio::select! {
            read = from.read(&mut buffer), if open && delayed_bytes < DELAYED_BYTES_MAX => match read {
                Ok(0) | Err(_) => open = false,
                Ok(bytes) => {
                    let delay = state.borrow().delay_for(bytes, rng.next_u64());
                    last_due = last_due.max(Instant::now() + delay);
                    delayed.push_back((last_due, buffer[..bytes].to_vec()));
                    delayed_bytes += bytes;
                }
            },
            () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() && !cut => {
                if let Some((_, chunk)) = delayed.pop_front() {
                    delayed_bytes -= chunk.len();
                    if to.write_all(&chunk).await.is_err() {
                        return;
                    }
                }
            }
            changed = state.changed() => if changed.is_err() {
                return;
            },
        }
    }
    let _ = to.shutdown().await;
}

#[cfg(test)]
#[path = "proxy_tests.rs"]
mod tests;
