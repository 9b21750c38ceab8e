//! A buffered broker connection for producers and consumers, with one call that waits for a write, a read or a
//! deadline.

use std::io;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::BytesMut;
use net::{Network, ReadHalf, WriteHalf};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The connect timeout, also used as `TCP_USER_TIMEOUT`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const READ_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(crate) struct Connection {
    /// The address that it was opened to.
    pub(crate) address: String,
    pub(crate) input: BytesMut,
    pub(crate) out: BytesMut,
    reader: ReadHalf,
    writer: WriteHalf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionEvent {
    /// The kernel took bytes from `out`.
    Written,
    /// Bytes came into `input`.
    Read,
    /// The deadline has passed.
    Timeout,
}

impl Connection {
    pub(crate) async fn open(network: &Network, address: String) -> anyhow::Result<Self> {
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, network.connect(&address)).await;
        let context = || format!("connecting to {address}");
        let stream = connecting.map_err(io::Error::from).and_then(|stream| stream).with_context(context)?;
        stream.set_user_timeout(CONNECT_TIMEOUT)?;
        let (reader, writer) = stream.into_split();
        let (input, out) = (BytesMut::new(), BytesMut::with_capacity(READ_BYTES));
        Ok(Self { address, input, out, reader, writer })
    }

    /// Waits until bytes were written or read, or `until` has passed.
    pub(crate) async fn next_event(&mut self, until: Instant) -> io::Result<ConnectionEvent> {
        for buffer in [&mut self.input, &mut self.out].into_iter().filter(|buffer| buffer.is_empty()) {
            // Rewind the buffer: otherwise thousands of connections would fault in new pages at the same moment and
            // stall the load.
            let _ = buffer.try_reclaim(READ_BYTES);
        }
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        tokio::select! {
            biased;
            written = self.writer.write_buf(&mut self.out), if !self.out.is_empty() => {
                if written? == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(ConnectionEvent::Written) }
            }
            read = self.reader.read_buf(&mut self.input) => {
                if read? == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(ConnectionEvent::Read) }
            }
            () = tokio::time::sleep_until(until.into()) => Ok(ConnectionEvent::Timeout),
        }
    }
}
