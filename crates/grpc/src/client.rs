//! A small gRPC client with one connection, for the availability probe, tests and benchmarks.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{self, SendRequest};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, TE};
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use net::Network;
use prost::Message;
use runtime::inherit_simulated_process;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::budget::MemoryReservation;
use crate::compression::Encoding;
use crate::error::GrpcError;
use crate::framing::{MessageDecoder, decode, encode};

const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// The text that a user signs. Brokers do not compare it with their clocks.
const SIGNED_TIME: &str = "20260101T000000Z";

type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, std::convert::Infallible>>>;

/// A connection to a server. Clones share it. A call names a method of `MessagingService`, or a whole path that begins with `/`.
#[derive(Debug, Clone)]
pub struct Client {
    sender: SendRequest<Body>,
    headers: HeaderMap,
    authority: Arc<str>,
}

/// The messages of a streaming response.
pub struct ResponseStream<A> {
    body: Incoming,
    messages: MessageDecoder,
    trailers: HeaderMap,
    message_type: PhantomData<A>,
}

impl<A: Message + Default> ResponseStream<A> {
    /// The next message; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<A>, GrpcError> {
        loop {
            if let Some(message) = self.messages.next()? {
                self.messages.release_returned_messages();
                return decode(message).map(Some);
            }
            let Some(frame) = self.body.frame().await else { break };
            match frame.map_err(connection_error)?.into_data() {
                Ok(message) => self.messages.push(message)?,
                Err(frame) => self.trailers = frame.into_trailers().unwrap_or_default(),
            }
        }
        self.messages.check_end()?;
        self.check_status()?;
        Ok(None)
    }

    fn check_status(&self) -> Result<(), GrpcError> {
        let text = |name| self.trailers.get(name).and_then(|value| value.to_str().ok());
        match text("grpc-status").and_then(|status| status.parse().ok()) {
            Some(0) => Ok(()),
            Some(status) => {
                Err(GrpcError::Refused { status, message: text("grpc-message").unwrap_or_default().into() })
            }
            None => Err(GrpcError::Broken("the response has no grpc-status".into())),
        }
    }

    /// All remaining messages.
    pub async fn collect_all(mut self) -> Result<Vec<A>, GrpcError> {
        let mut all = Vec::new();
        while let Some(message) = self.next().await? {
            all.push(message);
        }
        Ok(all)
    }
}

impl Client {
    /// Connects to `host:port`. Every call has this client id. Must be called on a tokio runtime.
    pub async fn connect(network: &Network, address: &str, client_id: &str) -> Result<Self, GrpcError> {
        let io_error = |error: std::io::Error| GrpcError::Broken(error.to_string().into());
        let (reader, writer) = network.connect(address).await.map_err(io_error)?.into_split();
        Self::with_connection(tokio::io::join(reader, writer), address, client_id).await
    }

    /// Like [`Self::connect`], over an open connection, such as one that a test breaks.
    pub async fn with_connection(
        connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        address: &str,
        client_id: &str,
    ) -> Result<Self, GrpcError> {
        let handshake = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(16 << 20)
            .handshake(TokioIo::new(connection));
        let (sender, connection) = handshake.await.map_err(connection_error)?;
        tokio::spawn(inherit_simulated_process(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "the connection broke");
            }
        }));
        let client = Self { sender, headers: HeaderMap::new(), authority: address.into() };
        Ok(client.with_header("x-mq-client-id", client_id))
    }

    /// Adds a header to every call. An invalid name or value is ignored.
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        let (name, value) = (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_str(value));
        if let (Ok(name), Ok(value)) = (name, value) {
            self.headers.insert(name, value);
        }
        self
    }

    /// Signs every call as `user`. `mac` computes the HMAC-SHA1 of a text with the user's password.
    pub fn with_user(self, user: &str, mac: impl FnOnce(&[u8]) -> [u8; 20]) -> Self {
        let signature = mac(SIGNED_TIME.as_bytes()).map(|byte| format!("{byte:02X}")).concat();
        let header =
            format!("MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, Signature={signature}");
        self.with_header("authorization", &header).with_header("x-mq-date-time", SIGNED_TIME)
    }

    /// Makes a unary call.
    pub async fn call<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, GrpcError> {
        let mut responses = self.server_streaming(method, request).await?;
        responses.next().await?.ok_or(GrpcError::Truncated { bytes: 0 })
    }

    /// Makes a server-streaming call.
    pub async fn server_streaming<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<ResponseStream<A>, GrpcError> {
        let request = encode(request);
        self.open(method, stream::iter([request])).await
    }

    /// Makes a bidirectional streaming call.
    pub async fn bidi_streaming<Q: Message, A: Message + Default>(
        &self,
        method: &str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<ResponseStream<A>, GrpcError> {
        self.open(method, requests.map(|request| encode(&request))).await
    }

    async fn open<A>(
        &self,
        method: &str,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<ResponseStream<A>, GrpcError> {
        let body: Body = StreamBody::new(requests.map(|request| Ok(Frame::data(request))).boxed());
        let service = if method.starts_with('/') { "" } else { "/apache.rocketmq.v2.MessagingService/" };
        let path = format!("http://{}{service}{method}", self.authority);
        let mut request = Request::post(path)
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(body)
            .map_err(|error| GrpcError::Malformed(error.to_string().into()))?;
        request.headers_mut().extend(self.headers.clone());
        let mut sender = self.sender.clone();
        sender.ready().await.map_err(connection_error)?;
        let response: Response<Incoming> = sender.send_request(request).await.map_err(connection_error)?;
        let messages =
            MessageDecoder::new(MESSAGE_BYTES_MAX, Encoding::Identity, MemoryReservation::default());
        let (body, trailers) = (response.into_body(), HeaderMap::new());
        Ok(ResponseStream { body, messages, trailers, message_type: PhantomData })
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn connection_error(error: hyper::Error) -> GrpcError {
    GrpcError::Broken(error.to_string().into())
}
