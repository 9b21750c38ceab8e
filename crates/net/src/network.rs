//! Binds ports and opens connections, over TCP or the in-memory network, with optional TLS.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

use crate::allowed_hosts::AllowedHosts;
use crate::dns::{Resolver, connect_tcp};
use crate::memory::{MemoryListener, MemoryNetwork};
use crate::proxy::{ProxyRules, TrustedProxies};
use crate::stream::Stream;
use crate::tls::{ServerTls, Tls};

/// How many connections may wait to be accepted. Source: RocketMQ 5.3.3 `serverSocketBacklog`.
const BACKLOG: i32 = 1024;

/// The network as one host sees it. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub enum Network {
    /// TCP.
    #[default]
    Tcp,
    /// A host of an in-memory network.
    Memory {
        /// The network.
        network: MemoryNetwork,
        /// The host's address, from which its connections come.
        host: IpAddr,
    },
    /// TLS over TCP or over an in-memory network.
    Tls {
        /// The underlying network.
        under: Arc<Network>,
        /// The settings for all connections that `members` does not cover.
        tls: Tls,
        /// The settings for connections between the servers of a cluster, its *members*. See [`Network::among_members`].
        members: Tls,
    },
}

/// A bound port.
#[derive(Debug)]
pub enum Listener {
    /// A TCP port.
    Tcp {
        /// The socket.
        socket: TcpListener,
        /// The requested address, with the assigned port.
        address: SocketAddr,
    },
    /// A port of a simulated host.
    Memory(MemoryListener),
    /// A listener whose connections may start with a PROXY header.
    Proxied {
        /// The wrapped listener.
        under: Box<Listener>,
        /// The port's rules.
        rules: Arc<ProxyRules>,
    },
    /// A listener with TLS.
    Tls {
        /// The wrapped listener.
        under: Box<Listener>,
        /// The TLS settings.
        tls: ServerTls,
    },
    /// A listener that closes connections from hosts that are not allowed.
    Restricted {
        /// The wrapped listener.
        under: Box<Listener>,
        /// The machines that it serves.
        allowed_hosts: AllowedHosts,
    },
}

impl Network {
    /// Binds an address; port 0 picks a free one. As in Java, `0.0.0.0` means every address of this machine, including
    /// IPv6. Must be called on a tokio runtime.
    pub fn bind(&self, address: SocketAddr) -> io::Result<Listener> {
        match self {
            Self::Tcp => listen(address),
            Self::Memory { network, host } => Ok(Listener::Memory(network.bind(*host, address)?)),
            Self::Tls { under, tls, .. } => {
                let under = under.bind(address)?;
                Ok(match &tls.server {
                    None => under,
                    Some(tls) => Listener::Tls { under: Box::new(under), tls: tls.clone() },
                })
            }
        }
    }

    /// Connects to `host:port`.
    pub async fn connect(&self, address: &str) -> io::Result<Stream> {
        match self {
            Self::Tcp => {
                let socket = connect_tcp(address).await?;
                let peer = socket.peer_addr()?;
                Stream::tcp(socket, peer)
            }
            Self::Memory { network, host } => {
                Ok(Stream::Memory(self.resolver().connect(address, |to| network.connect(*host, to)).await?))
            }
            Self::Tls { under, .. } => self.start_tls(Box::pin(under.connect(address)).await?).await,
        }
    }

    /// The network below TLS, for callers that connect first and call [`Self::start_tls`] later.
    pub fn without_tls(&self) -> &Self {
        match self {
            Self::Tls { under, .. } => under,
            plain => plain,
        }
    }

    /// Runs the TLS handshake on a new connection, if this network's outgoing connections have TLS.
    pub async fn start_tls(&self, stream: Stream) -> io::Result<Stream> {
        match self {
            Self::Tls { tls: Tls { client: Some(tls), .. }, .. } => tls.connect(stream).await,
            _ => Ok(stream),
        }
    }

    /// Connects without TLS and closes again, to test whether a process listens. The kernel accepts even if that
    /// process is busy or paused.
    pub async fn probe(&self, address: &str) -> io::Result<()> {
        self.without_tls().connect(address).await.map(drop)
    }

    /// Returns this network with TLS: `members` for connections through [`Self::among_members`], `tls` for all others.
    pub fn with_tls(&self, tls: Tls, members: Tls) -> Self {
        let under = match self {
            Self::Tls { under, .. } => Arc::clone(under),
            plain => Arc::new(plain.clone()),
        };
        Self::Tls { under, tls, members }
    }

    /// Returns this network with outgoing TLS connections that request `protocol` through ALPN. Source: RFC 7301.
    pub fn with_alpn(&self, protocol: &'static str) -> Self {
        let mut network = self.clone();
        if let Self::Tls { tls, .. } = &mut network {
            tls.client = tls.client.take().map(|client| client.with_alpn(protocol));
        }
        network
    }

    /// Returns this network with the TLS settings for connections between the servers of a cluster.
    pub fn among_members(&self) -> Self {
        match self {
            Self::Tls { under, members, .. } => {
                Self::Tls { under: Arc::clone(under), tls: members.clone(), members: members.clone() }
            }
            plain => plain.clone(),
        }
    }
}

impl Network {
    /// This host's DNS resolver.
    pub fn resolver(&self) -> Resolver<'_> {
        match self {
            Self::Tcp => Resolver::System,
            Self::Memory { network, host } => Resolver::Memory(network, *host),
            Self::Tls { under, .. } => under.resolver(),
        }
    }

    /// Whether this is an address of this host.
    pub fn has_ip(&self, ip: IpAddr) -> bool {
        match self {
            Self::Tcp => is_local(ip),
            Self::Memory { host, .. } => ip == *host || ip.is_loopback(),
            Self::Tls { under, .. } => under.has_ip(ip),
        }
    }

    /// The address by which others on the network see this host; the loopback if there is none.
    pub fn local_ip(&self) -> IpAddr {
        match self {
            Self::Tcp => source_ip(Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into())
                .or_else(|| source_ip(Ipv6Addr::UNSPECIFIED.into(), DOCUMENTATION_V6.into()))
                .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            Self::Memory { host, .. } => *host,
            Self::Tls { under, .. } => under.local_ip(),
        }
    }

    /// The address by which `remote` sees this host; `None` if there is no route to it.
    pub fn ip_towards(&self, remote: IpAddr) -> Option<IpAddr> {
        match self {
            Self::Tcp => {
                let any = if remote.is_ipv4() {
                    Ipv4Addr::UNSPECIFIED.into()
                } else {
                    Ipv6Addr::UNSPECIFIED.into()
                };
                source_ip(any, remote)
            }
            Self::Memory { host, .. } => Some(*host),
            Self::Tls { under, .. } => under.ip_towards(remote),
        }
    }
}

/// An address that is reserved for documentation, like 192.0.2.1, so the default route applies. Source: RFC 3849.
const DOCUMENTATION_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);

/// Whether `ip` belongs to this machine. A bind alone proves nothing: with `ip_nonlocal_bind`, Linux binds any address.
fn is_local(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        // The kernel finds no route from a foreign source address.
        ip @ IpAddr::V4(_) => UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect((ip, 9))).is_ok(),
        // A local destination is its own source. Source: RFC 6724, 5, rule 1.
        IpAddr::V6(_) => source_ip(Ipv6Addr::UNSPECIFIED.into(), ip) == Some(ip),
    }
}

/// The source address that this machine would use to reach `remote`.
fn source_ip(any: IpAddr, remote: IpAddr) -> Option<IpAddr> {
    // Connecting a datagram socket sends nothing, but chooses the interface. Any port would do; 9 is "discard".
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((remote, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

impl Listener {
    /// The bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp { address, .. } => Ok(*address),
            Self::Memory(listener) => Ok(listener.local_addr()),
            Self::Proxied { under, .. } | Self::Tls { under, .. } | Self::Restricted { under, .. } => {
                under.local_addr()
            }
        }
    }

    /// Offers `protocol` through ALPN. Source: RFC 7301.
    ///
    /// A port with ALPN detects protocols by their first bytes. It accepts plaintext [health checks](crate::is_http1) even
    /// if it enforces TLS, and must serve nothing else on those connections.
    pub fn with_alpn(self, protocol: &'static str) -> Self {
        match self {
            Self::Tls { under, tls } => Self::Tls { under, tls: tls.with_alpn(protocol) },
            plain => plain,
        }
    }

    /// Accepts an optional PROXY header. If the header comes from one of `trusted`, its client address becomes the
    /// connection's peer.
    pub fn with_trusted_proxies(self, trusted: TrustedProxies) -> Self {
        self.with_proxy_rules(ProxyRules::new(trusted, AllowedHosts::Any))
    }

    /// Closes connections whose peer, or whose client in a PROXY header, is outside `allowed_hosts`. Meant for ports that have
    /// no trusted proxies, and whose protocol cannot tell the peer why it is refused.
    pub fn with_allowed_hosts(self, allowed_hosts: AllowedHosts) -> Self {
        if matches!(allowed_hosts, AllowedHosts::Any) {
            return self;
        }
        let under = self.with_proxy_rules(ProxyRules::new(TrustedProxies::default(), allowed_hosts.clone()));
        Self::Restricted { under: Box::new(under), allowed_hosts }
    }

    fn with_proxy_rules(self, rules: Arc<ProxyRules>) -> Self {
        match self {
            Self::Tls { under, tls } => Self::Tls { under: Box::new(under.with_proxy_rules(rules)), tls },
            plain => Self::Proxied { under: Box::new(plain), rules },
        }
    }

    /// Moves the port to the caller's tokio runtime, away from the one on which it was bound.
    pub fn move_to_current_runtime(self) -> io::Result<Self> {
        match self {
            Self::Tcp { socket, address } => {
                Ok(Self::Tcp { socket: TcpListener::from_std(socket.into_std()?)?, address })
            }
            Self::Memory(_) => Ok(self),
            Self::Proxied { under, rules } => {
                Ok(Self::Proxied { under: Box::new(under.move_to_current_runtime()?), rules })
            }
            Self::Tls { under, tls } => {
                Ok(Self::Tls { under: Box::new(under.move_to_current_runtime()?), tls })
            }
            Self::Restricted { under, allowed_hosts } => {
                Ok(Self::Restricted { under: Box::new(under.move_to_current_runtime()?), allowed_hosts })
            }
        }
    }

    /// The next connection. An error concerns the port or this machine. A connection that broke before it was accepted is
    /// skipped, since a client can cause any number of those.
    pub async fn accept(&self) -> io::Result<Stream> {
        match self {
            Self::Tcp { socket, .. } => loop {
                let accepted = match socket.accept().await {
                    Ok((socket, peer)) => Stream::tcp(socket, peer),
                    Err(error) if !is_connection_error(&error) => return Err(error),
                    Err(error) => Err(error),
                };
                match accepted {
                    Ok(stream) => return Ok(stream),
                    Err(error) => tracing::debug!(%error, "a connection closed before it was accepted"),
                }
            },
            Self::Memory(listener) => Ok(Stream::Memory(listener.accept().await)),
            Self::Proxied { under, rules } => Ok(rules.accept(Box::pin(under.accept()).await?)),
            Self::Tls { under, tls } => Ok(tls.accept(Box::pin(under.accept()).await?)),
            Self::Restricted { under, allowed_hosts } => loop {
                let stream = Box::pin(under.accept()).await?;
                // This checks the socket's peer. The read half checks the client of a PROXY header.
                if allowed_hosts.admit(stream.shared_peer().addrs(stream.local())).is_ok() {
                    return Ok(stream);
                }
            },
        }
    }
}

/// Whether an `accept` error concerns only the incoming connection. Source: `accept(2)`, which lists them.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ConnectionAborted, ConnectionReset, HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut,
    };
    [ConnectionAborted, ConnectionReset, HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut]
        .contains(&error.kind())
}

fn listen(address: SocketAddr) -> io::Result<Listener> {
    let is_wildcard = address.ip().is_unspecified();
    let wildcard_v6 = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), address.port());
    // Prefer a dual-stack socket, and fall back on a machine without IPv6.
    let bound = if is_wildcard { bind_socket(wildcard_v6) } else { bind_socket(address) };
    let socket = bound.or_else(|error| if is_wildcard { bind_socket(address) } else { Err(error) })?;
    let address = SocketAddr::new(address.ip(), socket.local_addr()?.port());
    Ok(Listener::Tcp { socket, address })
}

fn bind_socket(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_has_its_loopback_address_and_no_foreign_one() {
        assert!(Network::Tcp.has_ip(Ipv4Addr::LOCALHOST.into()));
        assert!(!Network::Tcp.has_ip(Ipv4Addr::new(203, 0, 113, 77).into()));
        assert!(!Network::Tcp.has_ip(DOCUMENTATION_V6.into()));
    }

    #[tokio::test]
    async fn every_address_means_both_families() {
        let listener = Network::Tcp.bind("0.0.0.0:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(address.ip(), IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        for host in [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)] {
            if host.is_ipv6() && bind_socket(SocketAddr::new(host, 0)).is_err() {
                // This machine has no IPv6.
                continue;
            }
            let text = SocketAddr::new(host, address.port()).to_string();
            let (dialed, accepted) = tokio::join!(Network::Tcp.connect(&text), listener.accept());
            assert_eq!((accepted.unwrap().peer().ip(), dialed.unwrap().peer().ip()), (host, host));
        }
        assert!(Network::Tcp.bind(address).is_err(), "the port is taken");
    }
}
