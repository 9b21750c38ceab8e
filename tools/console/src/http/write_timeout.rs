//! Fails a connection whose peer reads a response too slowly.
//!
//! Invariant: a browser has [`WRITE_TIMEOUT`] to read a response, plus one second for every 32 KiB. Then the connection
//! closes, which frees its slot.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// How long a response may stay unread.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Reading this many bytes extends the deadline by one second.
const BYTES_PER_SECOND_MIN: usize = 32 * 1024;

/// A stream whose writes fail when the peer does not read them in time.
#[derive(Debug)]
pub(super) struct WriteTimeout<S> {
    stream: S,
    /// The deadline of the current response; `None` until a write blocks.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S> WriteTimeout<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, timer: None }
    }

    /// The result of a write, or an error when the deadline has passed.
    fn check_deadline(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(written) = written {
            if let (Some(timer), Ok(bytes)) = (&mut self.timer, &written) {
                let extension = Duration::from_secs(1).mul_f64(*bytes as f64 / BYTES_PER_SECOND_MIN as f64);
                let deadline: Instant = timer.deadline() + extension;
                timer.as_mut().reset(deadline);
            }
            return Poll::Ready(written);
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_deadline(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.check_deadline(context, written)
    }

    /// Returns `true`, so that hyper does not copy a response, and frees it as soon as it is written.
    fn is_write_vectored(&self) -> bool {
        true
    }

    /// A completed flush ends the response, and clears its deadline.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.timer = None;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_does_not_read_times_out_after_ten_seconds() {
        let (browser, server) = duplex(1024);
        let (mut server, started) = (WriteTimeout::new(server), Instant::now());
        let error = server.write_all(&[0; 4096]).await.unwrap_err();
        assert_eq!((error.kind(), started.elapsed().as_secs()), (io::ErrorKind::TimedOut, 10));
        drop(browser);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_gets_the_whole_response() {
        const BYTES: usize = 4 << 20;
        let (mut browser, server) = duplex(64 * 1024);
        let reading = tokio::spawn(async move {
            let (mut all, mut part) = (0, vec![0; 64 * 1024]);
            while all < BYTES {
                tokio::time::sleep(Duration::from_secs(1)).await;
                all += browser.read(&mut part).await.unwrap();
            }
        });
        let mut server = WriteTimeout::new(server);
        server.write_all(&vec![0; BYTES]).await.unwrap();
        server.flush().await.unwrap();
        reading.await.unwrap();
    }
}
