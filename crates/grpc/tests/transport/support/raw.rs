//! A client that writes and reads frames of HTTP/2.

use grpc::messages::*;
use grpc::{RequestLimits, Server};
use net::{Network, ReadHalf, WriteHalf};
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PUSH_PROMISE: u8 = 5;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

/// Flags.
pub const ACK: u8 = 1;
pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;
pub const PADDED: u8 = 8;
pub const HAS_PRIORITY: u8 = 0x20;

/// Error codes.
pub const PROTOCOL: u32 = 1;
pub const FLOW_CONTROL: u32 = 3;
pub const STREAM_CLOSED: u32 = 5;
pub const FRAME_SIZE: u32 = 6;
pub const COMPRESSION: u32 = 9;
pub const ENHANCE_YOUR_CALM: u32 = 11;

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

impl Frame {
    /// The code of RST_STREAM or GOAWAY.
    pub fn code(&self) -> u32 {
        u32::from_be_bytes(*self.payload.last_chunk().unwrap())
    }
}

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

pub fn setting(number: u16, value: u32) -> Vec<u8> {
    frame(SETTINGS, 0, 0, &[&number.to_be_bytes()[..], &value.to_be_bytes()].concat())
}

/// A block of headers without a table.
pub fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    fields.iter().flat_map(|(name, value)| [vec![0], text(name), text(value)].concat()).collect()
}

pub fn headers(method: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let path = format!("/apache.rocketmq.v2.MessagingService/{method}");
    let first =
        [(":method", "POST"), (":scheme", "http"), (":path", &path), ("content-type", "application/grpc")];
    block(&[&first[..], more].concat())
}

pub fn heartbeat_headers() -> Vec<u8> {
    headers("Heartbeat", &[("x-mq-client-id", "me")])
}

/// A message with its prefix.
pub fn prefixed(is_compressed: bool, message: &[u8]) -> Vec<u8> {
    [&[u8::from(is_compressed)], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

/// A whole request.
pub fn request(stream: u32, headers: &[u8], body: &[u8]) -> Vec<u8> {
    [frame(HEADERS, END_HEADERS, stream, headers), frame(DATA, END_STREAM, stream, body)].concat()
}

/// The body of a heartbeat whose response takes `ms` milliseconds.
pub fn heartbeat(ms: u32) -> Vec<u8> {
    let request = HeartbeatRequest { group: Some(Resource::named(ms.to_string())), client_type: 1 };
    prefixed(false, &request.encode_to_vec())
}

pub fn call(stream: u32, ms: u32) -> Vec<u8> {
    request(stream, &heartbeat_headers(), &heartbeat(ms))
}

/// A client that writes raw frames.
pub struct RawClient {
    pub reader: ReadHalf,
    pub writer: WriteHalf,
    pub _server: Option<Server>,
}

impl RawClient {
    pub async fn new() -> Self {
        Self::with_service(super::EchoService::default()).await
    }

    pub async fn with_service(echo: super::EchoService) -> Self {
        let (server, network) = super::serve_with(echo, RequestLimits::default());
        let client = Self::connect(&server, &network).await;
        Self { _server: Some(server), ..client }
    }

    /// One of several clients of a server.
    pub async fn connect(server: &Server, network: &Network) -> Self {
        let (reader, writer) = network.connect(&server.local_addr().to_string()).await.unwrap().into_split();
        Self { reader, writer, _server: None }
    }

    /// Like [`Self::new`], and completes the handshake.
    pub async fn open() -> Self {
        Self::new().await.handshake().await
    }

    pub async fn handshake(self) -> Self {
        let mut client = self;
        client.write(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await;
        let first: Vec<u8> =
            [client.next().await, client.next().await, client.next().await].map(|frame| frame.kind).into();
        assert_eq!(first, [SETTINGS, WINDOW_UPDATE, SETTINGS]);
        client
    }

    pub async fn write(&mut self, bytes: &[u8]) {
        self.writer.write_all(bytes).await.unwrap();
    }

    /// The next frame; `None` when the server closes the connection.
    pub async fn try_next(&mut self) -> Option<Frame> {
        let mut header = [0; 9];
        self.reader.read_exact(&mut header).await.ok()?;
        let [a, b, c, kind, flags, d, e, f, g] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.reader.read_exact(&mut payload).await.ok()?;
        Some(Frame { kind, flags, stream: u32::from_be_bytes([d, e, f, g]), payload })
    }

    pub async fn next(&mut self) -> Frame {
        self.try_next().await.expect("the server has closed the connection")
    }

    /// The next frame that ends a stream, in either way.
    pub async fn end_of_stream(&mut self) -> Frame {
        loop {
            let frame = self.next().await;
            if frame.kind == RST_STREAM || frame.kind == HEADERS && frame.flags & END_STREAM != 0 {
                return frame;
            }
        }
    }

    /// Reads until the connection ends, and returns why.
    pub async fn end(&mut self) -> u32 {
        let mut last = None;
        while let Some(frame) = self.try_next().await {
            last = Some(frame);
        }
        let last = last.expect("the server says why it closes a connection");
        assert_eq!(last.kind, GOAWAY);
        last.code()
    }

    /// The connection still works.
    pub async fn assert_still_serves(&mut self, stream: u32) {
        self.write(&call(stream, 0)).await;
        let end = self.end_of_stream().await;
        assert_eq!((end.kind, end.stream), (HEADERS, stream));
    }
}

/// A receive that gets this many messages of 100,000 bytes.
pub fn receive(stream: u32, messages: i32) -> Vec<u8> {
    let receive = ReceiveMessageRequest { batch_size: messages, ..ReceiveMessageRequest::default() };
    request(stream, &headers("ReceiveMessage", &[]), &prefixed(false, &receive.encode_to_vec()))
}

pub fn window_update(stream: u32, bytes: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes())
}

pub fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(work)
}
