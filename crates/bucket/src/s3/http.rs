//! A pooled HTTP/1.1 transport for `object_store`.
//!
//! A connection has no task: the request that uses it drives it, so dropping a request closes its connection. Only a
//! complete, successful response is returned; everything else is a `RequestError`.

use std::convert::Infallible;
use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderValue, RANGE};
use hyper::{Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use net::{Resolver, connect_tcp};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::{self, Handle};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::request_error::{RequestError, error_chain};

/// The timeout for the TCP and TLS handshakes. It excludes the first DNS lookup.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Amazon closes a connection that is idle for about 20 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const IDLE_CONNECTIONS_MAX: usize = 32;
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RESPONSE_BYTES_MAX: usize = 1 << 30;
const ERROR_BYTES_MAX: usize = 64 << 10;

/// Sends requests. Clones share the connection pool.
#[derive(Clone)]
pub(super) struct HttpTransport {
    tls: Option<TlsConnector>,
    idle: Arc<Mutex<Vec<Connection>>>,
    /// A request fails when no byte is transferred for this long.
    stall_timeout: Duration,
}

/// A request may reuse a connection only if their keys are equal.
#[derive(Clone, PartialEq, Eq)]
struct PoolKey {
    host: String,
    is_tls: bool,
    /// A socket is woken only by the tokio runtime that created it.
    runtime: runtime::Id,
}

type Driver = http1::Connection<TokioIo<ProgressStream>, HttpRequestBody>;

struct Connection {
    pool_key: PoolKey,
    sender: http1::SendRequest<HttpRequestBody>,
    /// `None` once the connection has closed. A queued request fails only when the driver is dropped.
    driver: Option<Pin<Box<Driver>>>,
    has_progress: Arc<AtomicBool>,
    last_used: Instant,
}

impl HttpTransport {
    pub(super) fn new(tls: Option<TlsConnector>, stall_timeout: Duration) -> Self {
        Self { tls, idle: Arc::default(), stall_timeout }
    }

    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, RequestError> {
        let uri = request.uri().clone();
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let is_tls = uri.scheme_str() == Some("https");
        let pool_key = PoolKey { host: host.to_owned(), is_tls, runtime: Handle::current().id() };
        request
            .headers_mut()
            .insert(HOST, HeaderValue::from_str(host).expect("a URI's authority is a valid header"));
        *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        if let Some(pooled) = self.take_idle(&pool_key) {
            match self.exchange(pooled, &request).await {
                // The server may have closed the idle connection: retry on a new one.
                Err(RequestError::Broken { .. }) => {}
                outcome => return outcome,
            }
        }
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let address = format!("{}:{port}", uri.host().unwrap_or_default());
        Resolver::System.await_first_lookups(&[&address]).await;
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(self.connect(&uri, &address, pool_key))).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let fresh = connected
            .map_err(|error| RequestError::Connect { host: host.to_owned(), reason: error.to_string() })?;
        self.exchange(fresh, &request).await
    }

    fn take_idle(&self, pool_key: &PoolKey) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|connection| connection.last_used.elapsed() < IDLE_TIMEOUT);
        let newest = idle.iter().rposition(|connection| connection.pool_key == *pool_key)?;
        Some(idle.remove(newest))
    }

    fn put_idle(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() == IDLE_CONNECTIONS_MAX {
            idle.remove(0);
        }
        idle.push(Connection { last_used: Instant::now(), ..connection });
    }

    async fn connect(&self, uri: &Uri, address: &str, pool_key: PoolKey) -> io::Result<Connection> {
        let name = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let socket = connect_tcp(address).await?;
        socket.set_nodelay(true)?;
        let stream: Box<dyn Stream> = if pool_key.is_tls {
            let tls = self.tls.as_ref().ok_or_else(|| io::Error::other("no root certificates"))?;
            let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
            Box::new(tls.connect(name, socket).await.map_err(net::name_signature_algorithm)?)
        } else {
            Box::new(socket)
        };
        let has_progress = Arc::new(AtomicBool::new(false));
        let tracked = TokioIo::new(ProgressStream { stream, has_progress: Arc::clone(&has_progress) });
        let (sender, driver) = http1::handshake(tracked).await.map_err(io::Error::other)?;
        Ok(Connection {
            pool_key,
            sender,
            driver: Some(Box::pin(driver)),
            has_progress,
            last_used: Instant::now(),
        })
    }

    async fn exchange(
        &self,
        mut connection: Connection,
        request: &HttpRequest,
    ) -> Result<HttpResponse, RequestError> {
        let Connection { pool_key: PoolKey { host, .. }, sender, driver, has_progress, .. } = &mut connection;
        let host = host.as_str();
        let broken = |error: hyper::Error| {
            let reason = error_chain(&error).map(ToString::to_string).collect::<Vec<_>>().join(": ");
            RequestError::Broken { host: host.to_owned(), reason }
        };
        let respond = async {
            sender.ready().await.map_err(broken)?;
            let response = sender.send_request(request.clone()).await.map_err(broken)?;
            read_response(request, response, broken).await
        };
        let drive = async {
            if let Some(running) = driver.as_mut() {
                // The request gets the error too.
                _ = running.await;
            }
            *driver = None;
            std::future::pending::<Infallible>().await
        };
        let response = tokio::select! {
            biased;
            never = drive => match never {},
            response = respond => response?,
            () = wait_for_stall(has_progress, self.stall_timeout) => {
                // The pooled connections have probably stalled too.
                self.idle.lock().clear();
                return Err(RequestError::Stalled { host: host.to_owned(), waited: self.stall_timeout });
            }
        };
        if connection.driver.is_some() {
            self.put_idle(connection);
        }
        Ok(response)
    }
}

async fn read_response(
    request: &HttpRequest,
    response: Response<Incoming>,
    broken: impl Fn(hyper::Error) -> RequestError,
) -> Result<HttpResponse, RequestError> {
    let (head, mut body) = response.into_parts();
    if head.status == StatusCode::OK && request.headers().contains_key(RANGE) {
        let message = "it ignores the Range header".to_owned();
        return Err(RequestError::Refused { status: head.status, code: "OK".to_owned(), message });
    }
    let is_success = head.status.is_success();
    let limit = if is_success { RESPONSE_BYTES_MAX } else { ERROR_BYTES_MAX };
    let content_length = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if is_success && content_length > limit {
        return Err(RequestError::TooLong { limit });
    }
    let mut bytes = Vec::with_capacity(content_length.min(limit));
    while bytes.len() <= limit
        && let Some(frame) = body.frame().await
    {
        match frame {
            Ok(frame) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Err(error) if is_success => return Err(broken(error)),
            Err(_) => break,
        }
    }
    if !is_success {
        return Err(RequestError::from_response(head.status, &bytes, request.headers()));
    }
    if bytes.len() > limit {
        return Err(RequestError::TooLong { limit });
    }
    Ok(Response::from_parts(head, bytes.into()))
}

/// Completes when no byte was transferred for `stall_timeout`. If this process is paused, the whole pause counts
/// as one check interval.
async fn wait_for_stall(has_progress: &AtomicBool, stall_timeout: Duration) {
    let mut idle_time = Duration::ZERO;
    while idle_time < stall_timeout {
        tokio::time::sleep(PROGRESS_CHECK_INTERVAL).await;
        idle_time = if has_progress.swap(false, Ordering::Relaxed) {
            Duration::ZERO
        } else {
            idle_time + PROGRESS_CHECK_INTERVAL
        };
    }
}

#[async_trait::async_trait]
impl HttpService for HttpTransport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        Ok(self.send(request).await?)
    }
}

impl HttpConnector for HttpTransport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl fmt::Debug for HttpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HttpTransport")
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A stream that sets a flag whenever it makes progress.
struct ProgressStream {
    stream: Box<dyn Stream>,
    has_progress: Arc<AtomicBool>,
}

impl ProgressStream {
    fn track_progress<T>(&mut self, poll: impl FnOnce(Pin<&mut dyn Stream>) -> Poll<T>) -> Poll<T> {
        let polled = poll(Pin::new(&mut *self.stream));
        if polled.is_ready() {
            self.has_progress.store(true, Ordering::Relaxed);
        }
        polled
    }
}

impl AsyncRead for ProgressStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().track_progress(|stream| stream.poll_read(cx, buffer))
    }
}

impl AsyncWrite for ProgressStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().track_progress(|stream| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().track_progress(|stream| stream.poll_write_vectored(cx, slices))
    }

    /// Without vectored writes, hyper copies each body.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
