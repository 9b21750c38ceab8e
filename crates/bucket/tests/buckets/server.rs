//! An HTTP server that responds as a test tells it to.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

pub enum Reply {
    KeepAlive(String),
    Close(String),
    Hang,
}

pub fn response(status: u16, body: &str) -> String {
    let headers = "ETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT";
    format!("HTTP/1.1 {status} X\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

pub fn error_reply(status: u16, code: &str) -> Reply {
    Reply::KeepAlive(response(status, &format!("<Error><Code>{code}</Code></Error>")))
}

pub struct MockServer {
    pub port: u16,
    /// The head of each request, with the number of its connection.
    requests: Arc<Mutex<Vec<(usize, String)>>>,
}

impl MockServer {
    pub async fn start(reply: impl Fn(&str) -> Reply + Send + Sync + 'static) -> Self {
        Self::with_tls(None, reply).await
    }

    pub async fn with_tls(
        tls: Option<TlsAcceptor>,
        reply: impl Fn(&str) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { port: listener.local_addr().unwrap().port(), requests: Arc::default() };
        let (requests, reply) = (Arc::clone(&server.requests), Arc::new(reply));
        tokio::spawn(async move {
            for number in 0..usize::MAX {
                let (socket, _) = listener.accept().await.unwrap();
                let (requests, reply, tls) = (Arc::clone(&requests), Arc::clone(&reply), tls.clone());
                let reply = move |head: &str| {
                    requests.lock().push((number, head.to_owned()));
                    reply(head)
                };
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => serve(tls.accept(socket).await?, reply).await,
                        None => serve(socket, reply).await,
                    }
                });
            }
        });
        server
    }

    pub fn heads(&self) -> Vec<String> {
        self.requests.lock().iter().map(|(_, head)| head.clone()).collect()
    }

    pub fn connections(&self) -> Vec<usize> {
        self.requests.lock().iter().map(|(number, _)| *number).collect()
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    reply: impl Fn(&str) -> Reply,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        stream.read_exact(&mut vec![0; length.unwrap_or(0)]).await?;
        match reply(&head) {
            Reply::KeepAlive(text) => stream.write_all(text.as_bytes()).await?,
            Reply::Close(text) => return stream.write_all(text.as_bytes()).await,
            Reply::Hang => std::future::pending().await,
        }
        stream.flush().await?;
    }
}
