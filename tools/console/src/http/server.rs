//! The HTTP server and its request routing.
//!
//! Invariant: headers and bodies have size and time limits, idle connections are evicted for new ones, and only
//! requests that [`AccessPolicy`] allows are served.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::console_users::ConsoleRole;
use bytes::Bytes;
use daemon::Tasks;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::IF_NONE_MATCH;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request};
use hyper_util::rt::{TokioIo, TokioTimer};
use net::{AcceptedConnection, Acceptor, Network, Stream};
use serde::{Deserialize, Serialize};
use tracing::Instrument;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::access_policy::{self, AccessPolicy};
use crate::http::assets;
use crate::http::audit;
use crate::http::connections::{BrowserConnection, ConnectionLimiter, MemoryReservation};
use crate::http::query_string::QueryString;
use crate::http::response::{self, HttpResponse};
use crate::http::users::Users;
use crate::http::write_timeout::WriteTimeout;
use crate::pages;

const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Fits a message of the brokers' default maximum size, encoded as JSON.
const BODY_BYTES_MAX: usize = 8 << 20;
/// The body limit of a sign-in, which is read before authentication.
const SIGN_IN_BYTES_MAX: usize = 4 << 10;
/// The body of a refused change is read up to this size, for the audit log.
const REFUSED_BYTES_MAX: usize = 64 << 10;
/// The read buffer size, which also limits the request headers.
const BUFFER_BYTES: usize = 64 << 10;
/// The delay before the response to a refused sign-in.
const WRONG_PASSWORD_DELAY: Duration = Duration::from_secs(1);
/// How often the users file is polled. A change applies at the second poll that sees it.
const USERS_RELOAD_INTERVAL: Duration = Duration::from_millis(500);

/// A listening console; it stops with the [`Tasks`] that own it.
#[derive(Debug)]
pub(crate) struct HttpServer {
    local: SocketAddr,
}

/// The state that all requests share.
#[derive(Debug)]
struct HttpHandler {
    console: Arc<Console>,
    policy: AccessPolicy,
}

impl HttpServer {
    /// Listens until `tasks` stop. Must be called on a tokio runtime.
    pub fn start(
        address: SocketAddr,
        network: &Network,
        console: Arc<Console>,
        policy: AccessPolicy,
        tasks: &Tasks,
    ) -> Result<Self, ConsoleError> {
        let failed = |source| ConsoleError::Bind { address, source };
        let acceptor = Acceptor::new(network.bind(address).map_err(failed)?, usize::MAX);
        let local = acceptor.local_addr().map_err(failed)?;
        let (handler, owner) = (Arc::new(HttpHandler { console, policy }), tasks.clone());
        if handler.policy.users().is_some() {
            let handler = Arc::clone(&handler);
            tasks.spawn_periodic("users file reload", USERS_RELOAD_INTERVAL, move || {
                handler.policy.users().into_iter().for_each(Users::reload)
            });
        }
        tasks.spawn_until_stopped("console", accept(acceptor, handler, owner));
        Ok(Self { local })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

async fn accept(mut acceptor: Acceptor, handler: Arc<HttpHandler>, tasks: Tasks) {
    let limiter = Arc::new(ConnectionLimiter::default());
    loop {
        let AcceptedConnection { stream, permit } = acceptor.accept().await;
        let Some(browser) = limiter.admit().await else {
            tracing::warn!(peer = %stream.peer(), "connection limit reached; refusing a browser");
            continue;
        };
        let handler = Arc::clone(&handler);
        tasks.spawn_until_stopped("browser", async move {
            let _permit = permit;
            serve(stream, &handler, &browser).await;
        });
    }
}

async fn serve(stream: Stream, handler: &HttpHandler, browser: &BrowserConnection) {
    let peer = stream.peer();
    let (reader, writer) = stream.into_split();
    let client = peer.ip().to_canonical();
    let respond =
        async |request| Ok::<_, Infallible>(handler.respond(request, client, browser).await.map(Full::new));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(
            TokioIo::new(WriteTimeout::new(tokio::io::join(reader, writer))),
            service_fn(respond),
        );
    tokio::select! {
        biased;
        () = browser.evicted() => tracing::debug!(%peer, "evicted an idle browser connection"),
        outcome = connection => {
            if let Err(error) = outcome {
                tracing::debug!(%peer, %error, "a browser connection failed");
            }
        }
    }
}

impl HttpHandler {
    async fn respond(
        &self,
        request: Request<Incoming>,
        client: IpAddr,
        browser: &BrowserConnection,
    ) -> HttpResponse {
        let response = self.route(request, client, browser).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "refused");
            response::error(&error)
        });
        browser.track_response(response)
    }

    async fn route(
        &self,
        request: Request<Incoming>,
        client: IpAddr,
        browser: &BrowserConnection,
    ) -> Result<HttpResponse, ConsoleError> {
        self.policy.check_host(request.headers())?;
        let path = request.uri().path().to_owned();
        if path.starts_with("/api/") {
            AccessPolicy::check_same_site(request.headers())?;
        }
        match (request.method(), path.strip_prefix("/api/")) {
            (&Method::GET, None) => {
                let client_etag = request.headers().get(IF_NONE_MATCH).and_then(|tag| tag.to_str().ok());
                assets::file(&path, client_etag).ok_or(ConsoleError::NoSuchPath { path })
            }
            (&Method::GET, Some("session")) => self.session(&request, client),
            (&Method::GET, Some(endpoint)) => {
                let user = self.policy.user(request.headers(), client, Instant::now())?;
                let query = QueryString::parse(request.uri().query().unwrap_or_default());
                let _busy = browser.mark_busy();
                self.show(user.role, endpoint, &query).instrument(audit::user_span(&user.name, client)).await
            }
            (&Method::POST, Some(endpoint)) => {
                AccessPolicy::check_csrf(request.headers())?;
                match endpoint {
                    "sign-in" => self.sign_in(request, client, browser).await,
                    "sign-out" => Ok(self.sign_out(&request, client)),
                    endpoint => {
                        let user = self.policy.user(request.headers(), client, Instant::now())?;
                        let change = self.change(user.role, request, endpoint, browser);
                        change.instrument(audit::user_span(&user.name, client)).await
                    }
                }
            }
            _ => Err(ConsoleError::NoSuchPath { path }),
        }
    }

    async fn show(
        &self,
        role: ConsoleRole,
        endpoint: &str,
        query: &QueryString,
    ) -> Result<HttpResponse, ConsoleError> {
        if !pages::OBSERVER_ENDPOINTS.contains(&endpoint) {
            if role < ConsoleRole::Reader {
                audit::refused(endpoint, &query.fields());
                return Err(ConsoleError::DeniedToObserver);
            }
            audit::read(endpoint, &query.fields());
        }
        Ok(response::json(pages::show(&self.console, role, endpoint, query).await?))
    }

    async fn change(
        &self,
        role: ConsoleRole,
        request: Request<Incoming>,
        endpoint: &str,
        browser: &BrowserConnection,
    ) -> Result<HttpResponse, ConsoleError> {
        if role < ConsoleRole::Operator {
            // Read the body only so that the audit log names what was attempted.
            let body = read_body(request, REFUSED_BYTES_MAX, browser).await;
            audit::refused(
                endpoint,
                &body.and_then(|(body, _reservation)| pages::parse_json(&body)).unwrap_or_default(),
            );
            return Err(ConsoleError::ReadOnly);
        }
        let (body, _reservation) = read_body(request, BODY_BYTES_MAX, browser).await?;
        // Mark busy only after the body has arrived, so that a slow upload stays evictable.
        let _busy = browser.mark_busy();
        // Require an object. The endpoints would also accept an array, in which the audit log could not redact a
        // password.
        let fields = pages::parse_json(&body)?;
        let change = Box::pin(pages::change(&self.console, endpoint, &body));
        Ok(response::json(audit::change(endpoint, &fields, change).await?))
    }

    fn session(&self, request: &Request<Incoming>, client: IpAddr) -> Result<HttpResponse, ConsoleError> {
        #[derive(Serialize)]
        struct SessionInfo {
            user: String,
            may_change: bool,
            may_read: bool,
            has_users: bool,
            is_proxied: bool,
            version: &'static str,
            /// When the console started, in Unix milliseconds: its charts and events go no further back.
            started: i64,
            /// Why the users file could not be reloaded.
            users_refusal: Option<String>,
        }
        let user = self.policy.user(request.headers(), client, Instant::now())?;
        let has_users = self.policy.users().is_some();
        pages::json(&SessionInfo {
            user: user.name,
            may_change: user.role >= ConsoleRole::Operator,
            may_read: user.role >= ConsoleRole::Reader,
            has_users,
            is_proxied: user.is_proxied,
            version: env!("CARGO_PKG_VERSION"),
            started: self.console.started_ms,
            users_refusal: self.policy.users().and_then(Users::reload_error),
        })
        .map(response::json)
    }

    async fn sign_in(
        &self,
        request: Request<Incoming>,
        client: IpAddr,
        browser: &BrowserConnection,
    ) -> Result<HttpResponse, ConsoleError> {
        #[derive(Deserialize)]
        struct SignInRequest {
            name: String,
            password: String,
        }
        let headers = request.headers().clone();
        let credentials: SignInRequest =
            pages::parse_json(&read_body(request, SIGN_IN_BYTES_MAX, browser).await?.0)?;
        let Some(users) = self.policy.users() else { return Ok(response::json(b"{}".to_vec())) };
        match users.sign_in(&credentials.name, &credentials.password, Instant::now()) {
            Ok(token) => {
                audit::signed_in(&credentials.name, client, "password");
                Ok(response::with_cookie(
                    response::json(b"{}".to_vec()),
                    &self.policy.cookie(&headers, &token),
                ))
            }
            Err(error) => {
                // Logged before the pause, which a client can end by closing its connection.
                audit::sign_in_refused(&credentials.name, client, &error);
                tokio::time::sleep(WRONG_PASSWORD_DELAY).await;
                Err(error)
            }
        }
    }

    fn sign_out(&self, request: &Request<Incoming>, client: IpAddr) -> HttpResponse {
        if let (Some(users), Some(token)) = (self.policy.users(), access_policy::token(request.headers()))
            && let Some(name) = users.sign_out(token)
        {
            audit::signed_out(&name, client);
        }
        response::with_cookie(response::json(b"{}".to_vec()), &self.policy.cookie(request.headers(), ""))
    }
}

/// The body of a request, and the memory reserved for it.
async fn read_body(
    request: Request<Incoming>,
    bytes_max: usize,
    browser: &BrowserConnection,
) -> Result<(Bytes, MemoryReservation), ConsoleError> {
    let size = request.body().size_hint();
    if size.lower() > bytes_max as u64 {
        return Err(ConsoleError::MalformedBody(format!("it has more than {bytes_max} bytes")));
    }
    let size = size.upper().and_then(|bytes| usize::try_from(bytes).ok());
    let reservation = browser.reserve(size.unwrap_or(bytes_max))?;
    let body = Limited::new(request.into_body(), bytes_max).collect();
    match tokio::time::timeout(BODY_TIMEOUT, body).await {
        Ok(Ok(body)) => Ok((body.to_bytes(), reservation)),
        Ok(Err(error)) => Err(ConsoleError::MalformedBody(error.to_string())),
        Err(_) => Err(ConsoleError::MalformedBody("it took too long to arrive".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use net::MemoryNetwork;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::http::connections::CONNECTIONS_MAX;

    #[tokio::test]
    async fn a_sign_in_of_more_than_a_few_kib_is_refused_before_it_is_read() {
        let (console, tasks) = (Console::start("127.0.0.1:9", None, None), Tasks::new());
        let policy = AccessPolicy::new(None, Vec::new(), false);
        let address = ([127, 0, 0, 1], 0).into();
        let server = HttpServer::start(address, &Network::Tcp, console, policy, &tasks).unwrap();
        let stream = Network::Tcp.connect(&server.local_addr().to_string()).await.unwrap();
        let (mut reader, mut writer) = stream.into_split();
        let head = "POST /api/sign-in HTTP/1.1\r\nHost: localhost\r\nX-Mqconsole: 1\r\nContent-Type: application/json\r\n";
        writer.write_all(format!("{head}Content-Length: 4097\r\n\r\n").as_bytes()).await.unwrap();
        // Nothing of the body is sent.
        let mut response = Vec::new();
        while response.last() != Some(&b'}') {
            response.push(reader.read_u8().await.unwrap());
        }
        let response = String::from_utf8(response).unwrap();
        assert!(response.contains(" 400 ") && response.contains("more than 4096 bytes"), "{response}");
    }

    #[tokio::test]
    async fn a_new_browser_is_served_while_all_connections_have_unread_responses() {
        let network =
            Network::Memory { network: MemoryNetwork::new(1), host: IpAddr::V4(Ipv4Addr::LOCALHOST) };
        let (console, tasks) = (Console::start("127.0.0.1:9", None, None), Tasks::new());
        let policy = AccessPolicy::new(None, Vec::new(), false);
        let server =
            HttpServer::start("127.0.0.1:1".parse().unwrap(), &network, console, policy, &tasks).unwrap();
        let address = server.local_addr().to_string();
        let send_get = async |path: &str| {
            let (reader, mut writer) = network.connect(&address).await.unwrap().into_split();
            let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
            writer.write_all(request.as_bytes()).await.unwrap();
            (reader, writer)
        };
        let mut others = Vec::new();
        for _ in 0..CONNECTIONS_MAX * 2 {
            others.push(send_get("/main.js").await);
        }
        let (mut reader, _writer) = send_get("/").await;
        let mut status = [0; 12];
        reader.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }
}
