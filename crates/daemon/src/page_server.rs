//! A minimal HTTP server for metrics and other pages that the caller provides.
//!
//! Invariant: a request's head is bounded and must arrive within five seconds. Connections beyond the limit are closed
//! at once. Each connection serves one request.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use net::{AcceptedConnection, Acceptor, Network, Stream};
use runtime::Runtime;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::error::DaemonError;
use crate::tasks::Tasks;

/// Of a request; hyper allows no less.
const HEAD_BYTES_MAX: usize = 8 * 1024;
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// For clients that stop reading.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);
const CONNECTIONS_MAX: usize = 32;

/// A request for a page.
#[derive(Debug, Clone, Copy)]
pub struct PageRequest<'a> {
    /// The path, without the query.
    pub path: &'a str,
    /// The `Host` header.
    pub host: &'a str,
}

/// The response to a [`PageRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Page {
    /// A text of this content type.
    Text(&'static str, String),
    /// The page does not exist; the text names those that do.
    Missing(&'static str),
    /// Rendering failed; the text gives the reason.
    Failed(&'static str),
}

/// Plain text.
pub const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// The function that renders pages, and where it runs.
#[derive(Clone)]
struct PageHandler {
    render: Arc<dyn Fn(PageRequest<'_>) -> Page + Send + Sync>,
    /// `None` to render on the connection's thread.
    blocking_runtime: Option<Runtime>,
}

impl PageHandler {
    async fn render_page(&self, path: &str, host: &str) -> Page {
        let Some(runtime) = &self.blocking_runtime else { return (self.render)(PageRequest { path, host }) };
        let (render, path, host) = (Arc::clone(&self.render), path.to_owned(), host.to_owned());
        runtime.run_blocking(move || render(PageRequest { path: &path, host: &host })).await
    }
}

/// A running page server; it stops with the [`Tasks`] that own it.
#[derive(Debug)]
pub struct PageServer {
    local: SocketAddr,
}

impl PageServer {
    /// Listens, and serves `pages` until `tasks` stop. Must be called on a tokio runtime.
    pub fn start(
        name: &'static str,
        address: SocketAddr,
        network: &Network,
        tasks: &Tasks,
        pages: impl Fn(PageRequest<'_>) -> Page + Send + Sync + 'static,
    ) -> Result<Self, DaemonError> {
        Self::listen(
            name,
            address,
            network,
            tasks,
            PageHandler { render: Arc::new(pages), blocking_runtime: None },
        )
    }

    /// Like [`Self::start`], for pages that may block on disk I/O.
    pub fn start_blocking(
        runtime: &Runtime,
        name: &'static str,
        address: SocketAddr,
        network: &Network,
        tasks: &Tasks,
        pages: impl Fn(PageRequest<'_>) -> Page + Send + Sync + 'static,
    ) -> Result<Self, DaemonError> {
        let pages = PageHandler { render: Arc::new(pages), blocking_runtime: Some(runtime.clone()) };
        Self::listen(name, address, network, tasks, pages)
    }

    fn listen(
        name: &'static str,
        address: SocketAddr,
        network: &Network,
        tasks: &Tasks,
        pages: PageHandler,
    ) -> Result<Self, DaemonError> {
        let failed = |source| DaemonError::PageBind { name, address, source };
        let acceptor = Acceptor::new(network.bind(address).map_err(failed)?, CONNECTIONS_MAX);
        let local = acceptor.local_addr().map_err(failed)?;
        let owner = tasks.clone();
        tasks.spawn_until_stopped(name, accept(acceptor, pages, owner));
        Ok(Self { local })
    }

    /// The bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

async fn accept(mut acceptor: Acceptor, pages: PageHandler, tasks: Tasks) {
    loop {
        let AcceptedConnection { stream, permit } = acceptor.accept().await;
        let pages = pages.clone();
        tasks.spawn_until_stopped("page reader", async move {
            let _permit = permit;
            serve(stream, &pages).await;
        });
    }
}

async fn serve(stream: Stream, pages: &PageHandler) {
    let peer = stream.peer();
    let (reader, writer) = stream.into_split();
    let handler = |request: Request<Incoming>| async move { respond_to(&request, pages).await };
    serve_request(tokio::io::join(reader, writer), peer, handler).await;
}

/// Responds to one request within the limits, and closes the connection.
pub(crate) async fn serve_request<F: Future<Output = Response<Full<Bytes>>>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: SocketAddr,
    respond: impl Fn(Request<Incoming>) -> F,
) {
    let handler = move |request: Request<Incoming>| {
        let response = respond(request);
        async move { Ok::<_, Infallible>(response.await) }
    };
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(false)
        .half_close(true)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service_fn(handler));
    match tokio::time::timeout(CONNECTION_TIMEOUT, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%peer, %error, "failed to serve an HTTP request"),
        Err(_) => tracing::debug!(%peer, "an HTTP client timed out"),
    }
}

async fn respond_to(request: &Request<Incoming>, pages: &PageHandler) -> Response<Full<Bytes>> {
    if request.method() != Method::GET {
        return build_response(StatusCode::METHOD_NOT_ALLOWED, PLAIN_TEXT, "only GET is allowed\n");
    }
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    match pages.render_page(request.uri().path(), host).await {
        Page::Text(content_type, text) => build_response(StatusCode::OK, content_type, text),
        Page::Missing(text) => build_response(StatusCode::NOT_FOUND, PLAIN_TEXT, text),
        Page::Failed(text) => build_response(StatusCode::INTERNAL_SERVER_ERROR, PLAIN_TEXT, text),
    }
}

pub(crate) fn build_response(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    fn started() -> (PageServer, Tasks) {
        let tasks = Tasks::new();
        let pages = |request: PageRequest<'_>| match request.path {
            "/" => Page::Text(PLAIN_TEXT, format!("asked at {}\n", request.host)),
            _ => Page::Missing("there is one page\n"),
        };
        let server = PageServer::start("pages", ([127, 0, 0, 1], 0).into(), &Network::Tcp, &tasks, pages);
        (server.unwrap(), tasks)
    }

    async fn fetch(server: &PageServer, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(server.local_addr()).await.unwrap();
        stream.write_all(request).await.unwrap();
        let mut response = Vec::new();
        // A refused request may end in a reset after the response.
        let _ = stream.read_to_end(&mut response).await;
        String::from_utf8(response).unwrap()
    }

    #[tokio::test]
    async fn a_reader_gets_the_page() {
        let (server, tasks) = started();
        let response = fetch(&server, b"GET /?x=1 HTTP/1.1\r\nHost: a:1\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        assert!(response.contains("text/plain; charset=utf-8\r\n"), "{response}");
        assert!(response.ends_with("asked at a:1\n"), "{response}");
        assert!(tasks.stop(Duration::from_secs(10)).await.is_empty());
    }

    #[tokio::test]
    async fn other_paths_methods_and_noise_are_refused() {
        let (server, _tasks) = started();
        assert!(fetch(&server, b"GET /other HTTP/1.1\r\n\r\n").await.starts_with("HTTP/1.1 404"));
        assert!(fetch(&server, b"POST /metrics HTTP/1.1\r\n\r\n").await.starts_with("HTTP/1.1 405"));
        assert!(!fetch(&server, b"noise\r\n\r\n").await.contains("200"));
        let _ = fetch(&server, &vec![b'x'; HEAD_BYTES_MAX + 1]).await;
        assert!(fetch(&server, b"GET / HTTP/1.1\r\n\r\n").await.starts_with("HTTP/1.1 200"));
    }

    #[tokio::test]
    async fn idle_readers_do_not_delay_a_stop_and_too_many_are_closed() {
        let (server, tasks) = started();
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            idle.push(TcpStream::connect(server.local_addr()).await.unwrap());
        }
        let mut refused = TcpStream::connect(server.local_addr()).await.unwrap();
        assert_eq!(refused.read(&mut [0; 1]).await.unwrap_or(0), 0, "closed without an answer");
        assert!(tasks.stop(Duration::from_secs(10)).await.is_empty());
    }

    #[tokio::test]
    async fn a_taken_port_is_named() {
        let (server, _tasks) = started();
        let address = server.local_addr();
        let pages = |_: PageRequest<'_>| Page::Missing("");
        let again = PageServer::start("pages", address, &Network::Tcp, &Tasks::new(), pages);
        assert!(again.unwrap_err().to_string().contains(&address.to_string()));
    }
}
