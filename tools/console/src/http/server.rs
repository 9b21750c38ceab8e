//! The HTTP server.
//!
//! Always true: heads and bodies have limits in size and time, a browser that keeps the console waiting makes room for others, and only
//! requests that the rules of [`Gate`] allow are answered.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::console_users::Role;
use bytes::Bytes;
use daemon::Tasks;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::IF_NONE_MATCH;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request};
use hyper_util::rt::{TokioIo, TokioTimer};
use net::{Accepted, Acceptor, Network, Stream};
use serde::{Deserialize, Serialize};
use tracing::Instrument;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::answer::{self, Answer};
use crate::http::audit;
use crate::http::browsers::{Browser, Browsers, Room};
use crate::http::gate::{self, Gate};
use crate::http::hurried::Hurried;
use crate::http::query_string::QueryString;
use crate::http::users::Users;
use crate::http::web;
use crate::pages;

const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest message that a broker takes by default, written as JSON.
const BODY_BYTES_MAX: usize = 8 << 20;
/// A name and a password, before a user is known.
const SIGN_IN_BYTES_MAX: usize = 4 << 10;
/// The body of a refused change is read up to this size, for the audit log.
const REFUSED_BYTES_MAX: usize = 64 << 10;
/// The longest head, and what is read at a time.
const BUFFER_BYTES: usize = 64 << 10;
/// The delay before the response to a refused sign-in.
const WRONG_PASSWORD_PAUSE: Duration = Duration::from_secs(1);
/// The time between two looks at the file of users. A change applies at the second look.
const USERS_PERIOD: Duration = Duration::from_millis(500);

/// A listening console; it stops with the [`Tasks`] that own it.
#[derive(Debug)]
pub(crate) struct Server {
    local: SocketAddr,
}

/// What the requests share.
#[derive(Debug)]
struct Desk {
    console: Arc<Console>,
    gate: Gate,
}

impl Server {
    /// Listens until `tasks` stop. Must be called on a tokio runtime.
    pub fn start(
        address: SocketAddr,
        network: &Network,
        console: Arc<Console>,
        gate: Gate,
        tasks: &Tasks,
    ) -> Result<Self, ConsoleError> {
        let failed = |source| ConsoleError::Bind { address, source };
        let acceptor = Acceptor::new(network.bind(address).map_err(failed)?, usize::MAX);
        let local = acceptor.local_addr().map_err(failed)?;
        let (desk, owner) = (Arc::new(Desk { console, gate }), tasks.clone());
        if desk.gate.users().is_some() {
            let desk = Arc::clone(&desk);
            tasks.every("file of users", USERS_PERIOD, move || {
                desk.gate.users().into_iter().for_each(Users::follow_file)
            });
        }
        tasks.until_stopped("console", accept(acceptor, desk, owner));
        Ok(Self { local })
    }

    /// Where it listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

async fn accept(mut acceptor: Acceptor, desk: Arc<Desk>, tasks: Tasks) {
    let browsers = Arc::new(Browsers::default());
    loop {
        let Accepted { stream, place } = acceptor.next().await;
        let Some(browser) = browsers.enter().await else {
            tracing::warn!(peer = %stream.peer(), "connection limit reached; refusing a browser");
            continue;
        };
        let desk = Arc::clone(&desk);
        tasks.until_stopped("browser", async move {
            let _place = place;
            serve(stream, &desk, &browser).await;
        });
    }
}

async fn serve(stream: Stream, desk: &Desk, browser: &Browser) {
    let peer = stream.peer();
    let (reader, writer) = stream.into_split();
    let client = peer.ip().to_canonical();
    let respond =
        async |request| Ok::<_, Infallible>(desk.respond(request, client, browser).await.map(Full::new));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(Hurried::new(tokio::io::join(reader, writer))), service_fn(respond));
    tokio::select! {
        biased;
        () = browser.has_to_leave() => tracing::debug!(%peer, "a browser made room for another one"),
        outcome = connection => {
            if let Err(error) = outcome {
                tracing::debug!(%peer, %error, "a browser was not answered");
            }
        }
    }
}

impl Desk {
    async fn respond(&self, request: Request<Incoming>, client: IpAddr, browser: &Browser) -> Answer {
        let answer = self.answer(request, client, browser).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "refused");
            answer::error(&error)
        });
        browser.take(answer)
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
        client: IpAddr,
        browser: &Browser,
    ) -> Result<Answer, ConsoleError> {
        self.gate.check_host(request.headers())?;
        let path = request.uri().path().to_owned();
        if path.starts_with("/api/") {
            Gate::check_site(request.headers())?;
        }
        match (request.method(), path.strip_prefix("/api/")) {
            (&Method::GET, None) => {
                let known = request.headers().get(IF_NONE_MATCH).and_then(|tag| tag.to_str().ok());
                web::file(&path, known).ok_or(ConsoleError::NoSuchPath { path })
            }
            (&Method::GET, Some("session")) => self.session(&request, client),
            (&Method::GET, Some(question)) => {
                let user = self.gate.user(request.headers(), client, Instant::now())?;
                let values = QueryString::parse(request.uri().query().unwrap_or_default());
                let _work = browser.work();
                self.show(user.role, question, &values).instrument(audit::of_user(&user.name, client)).await
            }
            (&Method::POST, Some(order)) => {
                Gate::check_origin(request.headers())?;
                match order {
                    "sign-in" => self.sign_in(request, client, browser).await,
                    "sign-out" => Ok(self.sign_out(&request, client)),
                    order => {
                        let user = self.gate.user(request.headers(), client, Instant::now())?;
                        let change = self.change(user.role, request, order, browser);
                        change.instrument(audit::of_user(&user.name, client)).await
                    }
                }
            }
            _ => Err(ConsoleError::NoSuchPath { path }),
        }
    }

    async fn show(&self, role: Role, question: &str, values: &QueryString) -> Result<Answer, ConsoleError> {
        if !pages::FOR_OBSERVERS.contains(&question) {
            if role < Role::Reader {
                audit::refused(question, &values.fields());
                return Err(ConsoleError::ObserverOnly);
            }
            audit::read(question, &values.fields());
        }
        Ok(answer::json(pages::show(&self.console, role, question, values).await?))
    }

    async fn change(
        &self,
        role: Role,
        request: Request<Incoming>,
        order: &str,
        browser: &Browser,
    ) -> Result<Answer, ConsoleError> {
        if role < Role::Operator {
            let body = body(request, REFUSED_BYTES_MAX, browser).await;
            audit::refused(order, &body.and_then(|(body, _room)| pages::read(&body)).unwrap_or_default());
            return Err(ConsoleError::ReadOnly);
        }
        let (body, _room) = body(request, BODY_BYTES_MAX, browser).await?;
        let _work = browser.work();
        // The pages would also take the fields as an array, in which the log could not tell a name from a password.
        let fields = pages::read(&body)?;
        let change = Box::pin(pages::change(&self.console, order, &body));
        Ok(answer::json(audit::change(order, &fields, change).await?))
    }

    fn session(&self, request: &Request<Incoming>, client: IpAddr) -> Result<Answer, ConsoleError> {
        #[derive(Serialize)]
        struct Session {
            user: String,
            may_change: bool,
            may_read: bool,
            has_users: bool,
            is_proxied: bool,
            version: &'static str,
            /// When the console started: its charts and events begin there.
            started: i64,
            /// Why the file of users is not in force.
            users_refusal: Option<String>,
        }
        let user = self.gate.user(request.headers(), client, Instant::now())?;
        let has_users = self.gate.users().is_some();
        pages::json(&Session {
            user: user.name,
            may_change: user.role >= Role::Operator,
            may_read: user.role >= Role::Reader,
            has_users,
            is_proxied: user.is_proxied,
            version: env!("CARGO_PKG_VERSION"),
            started: self.console.started,
            users_refusal: self.gate.users().and_then(Users::refusal),
        })
        .map(answer::json)
    }

    async fn sign_in(
        &self,
        request: Request<Incoming>,
        client: IpAddr,
        browser: &Browser,
    ) -> Result<Answer, ConsoleError> {
        #[derive(Deserialize)]
        struct Given {
            name: String,
            password: String,
        }
        let headers = request.headers().clone();
        let given: Given = pages::read(&body(request, SIGN_IN_BYTES_MAX, browser).await?.0)?;
        let Some(users) = self.gate.users() else { return Ok(answer::json(b"{}".to_vec())) };
        match users.sign_in(&given.name, &given.password, Instant::now()) {
            Ok(token) => {
                audit::signed_in(&given.name, client, "password");
                Ok(answer::with_cookie(answer::json(b"{}".to_vec()), &self.gate.cookie(&headers, &token)))
            }
            Err(error) => {
                // Logged before the pause, which a client can end by closing its connection.
                audit::sign_in_refused(&given.name, client, &error);
                tokio::time::sleep(WRONG_PASSWORD_PAUSE).await;
                Err(error)
            }
        }
    }

    fn sign_out(&self, request: &Request<Incoming>, client: IpAddr) -> Answer {
        if let (Some(users), Some(token)) = (self.gate.users(), gate::token(request.headers()))
            && let Some(name) = users.sign_out(token)
        {
            audit::signed_out(&name, client);
        }
        answer::with_cookie(answer::json(b"{}".to_vec()), &self.gate.cookie(request.headers(), ""))
    }
}

/// The body of a request, and the memory reserved for it.
async fn body(
    request: Request<Incoming>,
    bytes_max: usize,
    browser: &Browser,
) -> Result<(Bytes, Room), ConsoleError> {
    let size = request.body().size_hint();
    if size.lower() > bytes_max as u64 {
        return Err(ConsoleError::Body(format!("it has more than {bytes_max} bytes")));
    }
    let size = size.upper().and_then(|bytes| usize::try_from(bytes).ok());
    let room = browser.send(size.unwrap_or(bytes_max))?;
    let body = Limited::new(request.into_body(), bytes_max).collect();
    match tokio::time::timeout(BODY_TIMEOUT, body).await {
        Ok(Ok(body)) => Ok((body.to_bytes(), room)),
        Ok(Err(error)) => Err(ConsoleError::Body(error.to_string())),
        Err(_) => Err(ConsoleError::Body("it took too long to arrive".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use net::MemoryNetwork;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::http::browsers::BROWSERS_MAX;

    #[tokio::test]
    async fn a_sign_in_of_more_than_a_few_kib_is_refused_before_it_is_read() {
        let (console, tasks) = (Console::start("127.0.0.1:9", None, None), Tasks::new());
        let gate = Gate::new(None, Vec::new(), false);
        let address = ([127, 0, 0, 1], 0).into();
        let server = Server::start(address, &Network::Tcp, console, gate, &tasks).unwrap();
        let stream = Network::Tcp.connect(&server.local_addr().to_string()).await.unwrap();
        let (mut reader, mut writer) = stream.into_split();
        let head = "POST /api/sign-in HTTP/1.1\r\nHost: localhost\r\nX-Mqconsole: 1\r\nContent-Type: application/json\r\n";
        writer.write_all(format!("{head}Content-Length: 4097\r\n\r\n").as_bytes()).await.unwrap();
        // Nothing of the body is sent.
        let mut answer = Vec::new();
        while answer.last() != Some(&b'}') {
            answer.push(reader.read_u8().await.unwrap());
        }
        let answer = String::from_utf8(answer).unwrap();
        assert!(answer.contains(" 400 ") && answer.contains("more than 4096 bytes"), "{answer}");
    }

    #[tokio::test]
    async fn one_more_browser_is_answered_while_as_many_as_there_is_room_for_leave_theirs_unread() {
        let network =
            Network::Memory { network: MemoryNetwork::new(1), host: IpAddr::V4(Ipv4Addr::LOCALHOST) };
        let (console, tasks) = (Console::start("127.0.0.1:9", None, None), Tasks::new());
        let gate = Gate::new(None, Vec::new(), false);
        let server = Server::start("127.0.0.1:1".parse().unwrap(), &network, console, gate, &tasks).unwrap();
        let address = server.local_addr().to_string();
        let ask = async |path: &str| {
            let (reader, mut writer) = network.connect(&address).await.unwrap().into_split();
            let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
            writer.write_all(request.as_bytes()).await.unwrap();
            (reader, writer)
        };
        let mut others = Vec::new();
        for _ in 0..BROWSERS_MAX * 2 {
            others.push(ask("/main.js").await);
        }
        let (mut reader, _writer) = ask("/").await;
        let mut status = [0; 12];
        reader.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }
}
