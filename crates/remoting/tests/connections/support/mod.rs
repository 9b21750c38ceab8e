//! A server and bare sockets for the tests of this crate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use net::Network;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode, ResponseCode, frame};
use remoting::{Connection, ConnectionLimits, Handler, Server, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Long enough for the busiest machine.
pub const TIMEOUT: Duration = Duration::from_secs(20);

pub fn request(opaque: i32, body: impl Into<Bytes>) -> RemotingCommand {
    let mut command = RemotingCommand::request(RequestCode::SendMessageV2).with_body(body);
    command.opaque = opaque;
    command
}

pub fn echo_response(request: &RemotingCommand) -> RemotingCommand {
    RemotingCommand::response(ResponseCode::Success).answers(request).with_body(request.body.clone())
}

pub fn encode_frame(command: &RemotingCommand) -> BytesMut {
    let mut out = BytesMut::new();
    frame::encode(command, &mut out);
    out
}

type HandleFn = Box<dyn Fn(&Arc<Connection>, &mut Vec<RemotingCommand>) + Send + Sync>;

/// Responds through the test's closure, and records connections.
pub struct TestHandler {
    handle_fn: HandleFn,
    pub connections: Mutex<Vec<Arc<Connection>>>,
    pub closed: AtomicUsize,
}

impl TestHandler {
    pub fn new(
        handle_fn: impl Fn(&Arc<Connection>, &mut Vec<RemotingCommand>) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            handle_fn: Box::new(handle_fn),
            connections: Mutex::default(),
            closed: AtomicUsize::new(0),
        })
    }

    /// Sends every request back.
    pub fn echo() -> Arc<Self> {
        Self::new(|connection, requests| {
            for request in requests.drain(..) {
                if !request.is_oneway() {
                    connection.send(echo_response(&request));
                }
            }
        })
    }

    pub fn closed(&self) -> usize {
        self.closed.load(Ordering::SeqCst)
    }
}

impl Handler for TestHandler {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        {
            let mut connections = self.connections.lock();
            if !connections.iter().any(|existing| existing.id() == connection.id()) {
                connections.push(connection.clone());
            }
        }
        (self.handle_fn)(connection, requests);
    }

    fn closed(&self, _connection: &Arc<Connection>) {
        self.closed.fetch_add(1, Ordering::SeqCst);
    }
}

pub fn config() -> ServerConfig {
    ServerConfig::new(SocketAddr::from(([127, 0, 0, 1], 0)))
}

pub fn serve(handler: &Arc<TestHandler>) -> Server {
    Server::bind(config(), &Network::Tcp, handler.clone()).unwrap()
}

pub fn serve_with(handler: &Arc<TestHandler>, limits: ConnectionLimits) -> Server {
    Server::bind(ServerConfig { limits, ..config() }, &Network::Tcp, handler.clone()).unwrap()
}

/// A peer that writes and reads frames itself.
pub struct RawPeer {
    pub stream: TcpStream,
    buffer: BytesMut,
}

impl RawPeer {
    pub async fn connect(server: &Server) -> Self {
        let stream = TcpStream::connect(server.local_addr()).await.unwrap();
        Self { stream, buffer: BytesMut::new() }
    }

    pub async fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    pub async fn send(&mut self, command: &RemotingCommand) {
        self.write(&encode_frame(command)).await;
    }

    /// The next frame; `None` when the other end closed.
    pub async fn next(&mut self) -> Option<RemotingCommand> {
        let read = async {
            loop {
                if let Some(command) = frame::decode(&mut self.buffer).unwrap() {
                    return Some(command);
                }
                match self.stream.read_buf(&mut self.buffer).await {
                    Ok(0) | Err(_) => return None,
                    Ok(_) => {}
                }
            }
        };
        tokio::time::timeout(TIMEOUT, read).await.expect("a frame or the end")
    }
}

/// Waits until `condition` holds.
pub async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let waited = tokio::time::timeout(TIMEOUT, async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    assert!(waited.await.is_ok(), "waited in vain until {what}");
}
