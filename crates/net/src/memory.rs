//! An in-memory network for simulation, with link delays, partitions and host crashes.
//!
//! Invariant: an open connection delivers its bytes in order and without loss. Bytes sent over a cut link arrive when
//! it is repaired, as with TCP. A crash resets all connections of the host. Delays derive from the seed, so runs are
//! reproducible.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::dns::{DnsFault, MemoryDns};

mod pipe;

use pipe::Pipe;
pub use pipe::{MemoryReader, MemoryWriter};

/// How many connections may wait to be accepted.
const BACKLOG: usize = 1024;
/// The first port that is assigned when port 0 is requested.
const EPHEMERAL_PORT_MIN: u16 = 32_768;

/// A handle to an in-memory network. Clones share it.
#[derive(Clone)]
pub struct MemoryNetwork {
    inner: Arc<Mutex<Inner>>,
}

/// The range of one-way latency between two hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkDelay {
    /// The minimum.
    pub delay_min: Duration,
    /// The maximum.
    pub delay_max: Duration,
}

impl Default for LinkDelay {
    fn default() -> Self {
        Self { delay_min: Duration::from_micros(50), delay_max: Duration::from_micros(250) }
    }
}

struct Inner {
    rng_state: u64,
    next_port: u16,
    default_delay: LinkDelay,
    /// Overrides of the default delay, by sender and receiver.
    link_delays: BTreeMap<(IpAddr, IpAddr), LinkDelay>,
    listeners: BTreeMap<SocketAddr, mpsc::Sender<MemoryStream>>,
    /// The cut links, as (sender, receiver).
    cuts: BTreeSet<(IpAddr, IpAddr)>,
    /// The (client, server) pairs that a firewall rejects.
    refused: BTreeSet<(IpAddr, IpAddr)>,
    /// Hosts that send nothing, not even a reset.
    powered_off: BTreeSet<IpAddr>,
    /// Ports whose connections deliver no bytes.
    hanging: BTreeSet<SocketAddr>,
    /// Each is one direction of a connection.
    pipes: Vec<Weak<Pipe>>,
    dns: MemoryDns,
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryNetwork").finish_non_exhaustive()
    }
}

impl MemoryNetwork {
    /// An empty network whose delays follow from `seed`.
    pub fn new(seed: u64) -> Self {
        let inner = Inner {
            rng_state: seed | 1,
            next_port: EPHEMERAL_PORT_MIN,
            default_delay: LinkDelay::default(),
            link_delays: BTreeMap::new(),
            listeners: BTreeMap::new(),
            cuts: BTreeSet::new(),
            refused: BTreeSet::new(),
            powered_off: BTreeSet::new(),
            hanging: BTreeSet::new(),
            pipes: Vec::new(),
            dns: MemoryDns::default(),
        };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Sets the default delay of all links.
    pub fn set_link_delay(&self, link: LinkDelay) {
        self.inner.lock().default_delay = link;
    }

    /// Sets or clears the delay override for one direction of a link.
    pub fn set_link_delay_between(&self, from: IpAddr, to: IpAddr, link: Option<LinkDelay>) {
        let links = &mut self.inner.lock().link_delays;
        match link {
            Some(link) => _ = links.insert((from, to), link),
            None => _ = links.remove(&(from, to)),
        }
    }

    /// Cuts the link between two hosts, both ways.
    pub fn cut(&self, one: IpAddr, other: IpAddr) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Blocks traffic from `from` to `to` only. New connections need both directions.
    pub fn cut_one_way(&self, from: IpAddr, to: IpAddr) {
        self.inner.lock().cuts.insert((from, to));
    }

    /// Resets the connections between two hosts and refuses new ones, as a firewall does.
    pub fn refuse(&self, one: IpAddr, other: IpAddr) {
        let links = [(one, other), (other, one)];
        let pipes = {
            let mut inner = self.inner.lock();
            inner.refused.extend(links);
            inner.pipes()
        };
        pipes.iter().filter(|pipe| links.contains(&pipe.link())).for_each(|pipe| pipe.reset());
    }

    /// Restores the link between two hosts: bytes sent meanwhile arrive.
    pub fn repair(&self, one: IpAddr, other: IpAddr) {
        let pipes = {
            let mut inner = self.inner.lock();
            inner.cuts.retain(|link| *link != (one, other) && *link != (other, one));
            inner.refused.retain(|link| *link != (one, other) && *link != (other, one));
            inner.pipes()
        };
        let is_repaired = |pipe: &&Arc<Pipe>| pipe.link() == (one, other) || pipe.link() == (other, one);
        pipes.iter().filter(is_repaired).for_each(|pipe| pipe.wake_reader());
    }

    /// Stalls or resumes delivery on the connections to `port`. New connections are still accepted.
    pub fn set_hanging(&self, port: SocketAddr, hangs: bool) {
        let mut inner = self.inner.lock();
        if hangs {
            inner.hanging.insert(port);
        } else if inner.hanging.remove(&port) {
            let pipes = inner.pipes();
            drop(inner);
            pipes.iter().filter(|pipe| pipe.port == port).for_each(|pipe| pipe.wake_reader());
        }
    }

    /// Crashes a host: closes its ports and resets its connections.
    pub fn crash(&self, host: IpAddr) {
        let pipes = self.close_ports(host);
        pipes.iter().filter(|pipe| pipe.from == host || pipe.to == host).for_each(|pipe| pipe.reset());
    }

    /// Closes a host's ports. Returns the pipes of all hosts.
    fn close_ports(&self, host: IpAddr) -> Vec<Arc<Pipe>> {
        let mut inner = self.inner.lock();
        inner.listeners.retain(|address, _| address.ip() != host);
        inner.dns.clear_cache(host);
        inner.pipes()
    }

    /// Simulates a clean exit of a host's processes: its ports close, and peers read what it has sent before EOF.
    pub fn shut_down_host(&self, host: IpAddr) {
        for pipe in self.close_ports(host) {
            if pipe.to == host {
                pipe.reset();
            } else if pipe.from == host {
                pipe.finish();
            }
        }
    }

    /// Cuts a host's power. Peers get no reset, and what they send is lost.
    pub fn power_off(&self, host: IpAddr) {
        let mut inner = self.inner.lock();
        inner.listeners.retain(|address, _| address.ip() != host);
        inner.powered_off.insert(host);
    }

    /// Restores a host's power, which resets the connections that peers still have to it.
    pub fn power_on(&self, host: IpAddr) {
        if self.inner.lock().powered_off.remove(&host) {
            self.crash(host);
        }
    }

    pub(crate) fn dns(&self) -> MappedMutexGuard<'_, MemoryDns> {
        MutexGuard::map(self.inner.lock(), |inner| &mut inner.dns)
    }

    pub(crate) fn bind(&self, host: IpAddr, requested: SocketAddr) -> io::Result<MemoryListener> {
        let mut inner = self.inner.lock();
        let ip = if requested.ip().is_unspecified() { host } else { requested.ip() };
        if ip != host {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let port = if requested.port() == 0 { inner.free_port(host) } else { requested.port() };
        let address = SocketAddr::new(host, port);
        if inner.listeners.get(&address).is_some_and(|listener| !listener.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (sender, incoming) = mpsc::channel(BACKLOG);
        inner.listeners.insert(address, sender);
        Ok(MemoryListener { address, incoming: tokio::sync::Mutex::new(incoming) })
    }

    pub(crate) async fn connect(&self, host: IpAddr, to: SocketAddr) -> io::Result<MemoryStream> {
        // A connection takes a round trip; over a cut link it is never made, and the caller times out.
        let delay = loop {
            let (is_cut, delay) = {
                let mut inner = self.inner.lock();
                let (forward, back) = ((host, to.ip()), (to.ip(), host));
                (inner.is_cut(forward) || inner.is_cut(back), inner.delay(forward) + inner.delay(back))
            };
            if !is_cut {
                break delay;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        tokio::time::sleep(delay).await;
        let mut inner = self.inner.lock();
        let listener = inner.listeners.get(&to).filter(|_| !inner.refused.contains(&(host, to.ip())));
        let listener = listener.cloned().ok_or(io::ErrorKind::ConnectionRefused)?;
        let from = SocketAddr::new(host, inner.free_port(host));
        let (out, back) = (inner.pipe(self, host, to.ip(), to), inner.pipe(self, to.ip(), host, to));
        drop(inner);
        let server_end = MemoryStream::new(from, to, out.clone(), back.clone());
        let client_end = MemoryStream::new(to, from, back, out);
        listener.try_send(server_end).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(client_end)
    }

    fn arrival_time(&self, link: (IpAddr, IpAddr)) -> Instant {
        Instant::now() + self.inner.lock().delay(link)
    }

    fn is_blocked(&self, pipe: &Pipe) -> bool {
        let inner = self.inner.lock();
        inner.is_cut(pipe.link()) || inner.hanging.contains(&pipe.port)
    }

    /// Sets the addresses of a host name. With none, the name does not exist.
    pub fn set_dns_record(&self, name: &str, addresses: &[IpAddr]) {
        self.dns().set_record(name, addresses);
    }

    /// Injects or clears a fault in a host's DNS lookups.
    pub fn set_dns_fault(&self, host: IpAddr, fault: Option<DnsFault>) {
        self.dns().set_fault(host, fault);
    }
}

impl Inner {
    fn pipes(&mut self) -> Vec<Arc<Pipe>> {
        self.pipes.retain(|pipe| pipe.strong_count() > 0);
        self.pipes.iter().filter_map(Weak::upgrade).collect()
    }

    fn is_cut(&self, (from, to): (IpAddr, IpAddr)) -> bool {
        self.cuts.contains(&(from, to)) || self.powered_off.contains(&from) || self.powered_off.contains(&to)
    }

    fn pipe(&mut self, network: &MemoryNetwork, from: IpAddr, to: IpAddr, port: SocketAddr) -> Arc<Pipe> {
        let pipe = Arc::new(Pipe::new(network.clone(), from, to, port));
        self.pipes.push(Arc::downgrade(&pipe));
        pipe
    }

    fn free_port(&mut self, host: IpAddr) -> u16 {
        loop {
            let port = self.next_port;
            self.next_port = port.checked_add(1).unwrap_or(EPHEMERAL_PORT_MIN);
            if !self.listeners.contains_key(&SocketAddr::new(host, port)) {
                return port;
            }
        }
    }

    /// Draws a random latency for the link. Source: Marsaglia, "Xorshift RNGs", 2003.
    fn delay(&mut self, link: (IpAddr, IpAddr)) -> Duration {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        let link = self.link_delays.get(&link).copied().unwrap_or(self.default_delay);
        let span = (link.delay_max - link.delay_min).as_nanos() as u64;
        link.delay_min + Duration::from_nanos(self.rng_state % (span + 1))
    }
}

/// A listening port of a simulated host.
pub struct MemoryListener {
    address: SocketAddr,
    incoming: tokio::sync::Mutex<mpsc::Receiver<MemoryStream>>,
}

impl fmt::Debug for MemoryListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryListener").field("address", &self.address).finish_non_exhaustive()
    }
}

impl MemoryListener {
    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.address
    }

    pub(crate) async fn accept(&self) -> MemoryStream {
        match self.incoming.lock().await.recv().await {
            Some(stream) => stream,
            // The host crashed: no more connections come.
            None => std::future::pending().await,
        }
    }
}

/// One end of a connection. Dropping it closes the connection, as dropping both halves does.
#[derive(Debug)]
pub struct MemoryStream {
    peer: SocketAddr,
    local: SocketAddr,
    reader: MemoryReader,
    writer: MemoryWriter,
}

impl MemoryStream {
    fn new(peer: SocketAddr, local: SocketAddr, incoming: Arc<Pipe>, outgoing: Arc<Pipe>) -> Self {
        let reader = MemoryReader::new(incoming);
        Self { peer, local, reader, writer: MemoryWriter { pipe: outgoing } }
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        self.peer
    }

    pub(crate) fn local(&self) -> SocketAddr {
        self.local
    }

    pub(crate) fn into_split(self) -> (MemoryReader, MemoryWriter) {
        (self.reader, self.writer)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::{Network, Stream};

    fn host(number: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, number))
    }

    async fn connected(network: &MemoryNetwork) -> (Stream, Stream) {
        let [one, other] =
            [1, 2].map(|number| Network::Memory { network: network.clone(), host: host(number) });
        let listener = one.bind("0.0.0.0:9876".parse().unwrap()).unwrap();
        let dialed = other.connect("10.0.0.1:9876").await.unwrap();
        let accepted = listener.accept().await.unwrap();
        assert_eq!((accepted.peer(), accepted.local()), (dialed.local(), dialed.peer()));
        (dialed, accepted)
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_arrive_in_order_and_eof_after_them() {
        let (dialed, accepted) = connected(&MemoryNetwork::new(3)).await;
        let ((_, mut writer), (mut reader, _other_half)) = (dialed.into_split(), accepted.into_split());
        let sent: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_be_bytes).collect();
        let expected = sent.clone();
        let sending = tokio::spawn(async move { writer.write_all(&sent).await.unwrap() });
        let mut received = Vec::new();
        reader.read_to_end(&mut received).await.unwrap();
        assert!(received == expected);
        sending.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_sent_into_a_cut_link_arrive_when_it_is_repaired() {
        let network = MemoryNetwork::new(3);
        let (dialed, accepted) = connected(&network).await;
        let ((_other_half, mut writer), (mut reader, _)) = (dialed.into_split(), accepted.into_split());
        network.cut(host(1), host(2));
        writer.write_u8(7).await.unwrap();
        assert!(tokio::time::timeout(Duration::from_secs(60), reader.read_u8()).await.is_err());
        network.repair(host(2), host(1));
        assert_eq!(reader.read_u8().await.unwrap(), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_can_be_cut_one_way() {
        let network = MemoryNetwork::new(3);
        let (dialed, accepted) = connected(&network).await;
        let ((mut client_end, mut writer), (mut server_end, mut back)) =
            (dialed.into_split(), accepted.into_split());
        network.cut_one_way(host(1), host(2));
        writer.write_u8(7).await.unwrap();
        back.write_u8(8).await.unwrap();
        assert_eq!(server_end.read_u8().await.unwrap(), 7);
        assert!(tokio::time::timeout(Duration::from_secs(60), client_end.read_u8()).await.is_err());
        network.repair(host(2), host(1));
        assert_eq!(client_end.read_u8().await.unwrap(), 8);
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_without_power_is_unresponsive_until_it_is_back() {
        let network = MemoryNetwork::new(3);
        let (dialed, accepted) = connected(&network).await;
        let (mut reader, mut writer) = dialed.into_split();
        network.power_off(host(1));
        drop(accepted);
        writer.write_u8(7).await.unwrap();
        assert!(tokio::time::timeout(Duration::from_secs(60), reader.read_u8()).await.is_err());
        network.power_on(host(1));
        assert_eq!(reader.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        connected(&network).await;
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_program_sent_before_it_ended_arrives() {
        let network = MemoryNetwork::new(3);
        let (dialed, accepted) = connected(&network).await;
        let (mut reader, _writer) = dialed.into_split();
        let (_, mut final_writer) = accepted.into_split();
        final_writer.write_u8(7).await.unwrap();
        network.shut_down_host(host(1));
        assert_eq!(reader.read_u8().await.unwrap(), 7);
        assert_eq!(reader.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        connected(&network).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_crash_breaks_connections_and_frees_ports() {
        let network = MemoryNetwork::new(3);
        let (dialed, _accepted) = connected(&network).await;
        let (mut reader, _writer) = dialed.into_split();
        network.crash(host(1));
        assert_eq!(reader.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        connected(&network).await;
    }
}
