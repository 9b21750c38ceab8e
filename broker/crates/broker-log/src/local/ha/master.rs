//! The master's side of classic replication: streams the log to each slave, from where that slave's log ends.
//!
//! One task per slave reads its *reports* (acknowledged offsets) and writes *transfers* (slices of the mapped log).

use std::io::IoSlice;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use daemon::Tasks;
use net::{AcceptedConnection, Acceptor, Listener, ReadHalf, Stream, WriteHalf};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::admission::SlaveAdmission;
use super::connected_slaves::ConnectedSlaves;
use super::frame::{self, REPORT_BYTES, TransferHeader};
use super::log::HaLog;
use super::proof::AUTH_OFFER;

const SLAVES_MAX: usize = 64;
const TRANSFERS_PER_WRITE: usize = 32;

#[derive(Clone, Copy, Debug)]
pub struct HaMasterConfig {
    /// The heartbeat interval of an idle connection (`haSendHeartbeatInterval`).
    pub heartbeat: Duration,
    /// When an unresponsive slave is disconnected (`haHousekeepingInterval`).
    pub idle_timeout: Duration,
    /// Most bytes of one transfer (`haTransferBatchSize`).
    pub transfer_bytes: usize,
}

/// Called when a slave connects, disconnects or acknowledges.
pub type OnReplicated = Arc<dyn Fn() + Send + Sync>;

pub struct HaMaster {
    log: Arc<dyn HaLog>,
    slaves: Arc<ConnectedSlaves>,
    config: HaMasterConfig,
    admission: SlaveAdmission,
    on_replicated: OnReplicated,
    next_id: AtomicU64,
}

impl HaMaster {
    pub(super) fn start(
        tasks: &Tasks,
        listener: Listener,
        log: Arc<dyn HaLog>,
        slaves: Arc<ConnectedSlaves>,
        config: HaMasterConfig,
        admission: SlaveAdmission,
        on_replicated: OnReplicated,
    ) {
        let master =
            Arc::new(Self { log, slaves, config, admission, on_replicated, next_id: AtomicU64::new(1) });
        let connections = tasks.clone();
        tasks.spawn_until_stopped("ha accept", async move {
            master.accept(Acceptor::new(listener, SLAVES_MAX), &connections).await;
        });
    }

    async fn accept(self: &Arc<Self>, mut acceptor: Acceptor, tasks: &Tasks) {
        loop {
            let AcceptedConnection { stream, permit } = acceptor.accept().await;
            let (master, from) = (self.clone(), stream.peer());
            tasks.spawn_until_stopped(format!("ha slave {from}"), async move {
                let _permit = permit;
                master.serve(stream, from).await;
            });
        }
    }

    async fn serve(&self, stream: Stream, from: SocketAddr) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        match self.serve_slave(id, stream, from).await {
            Ok(()) => tracing::info!(%from, "slave disconnected"),
            Err(error) => tracing::warn!(%from, %error, "connection to slave lost"),
        }
        self.slaves.remove(id);
        (self.on_replicated)();
    }

    async fn serve_slave(&self, id: u64, stream: Stream, from: SocketAddr) -> std::io::Result<()> {
        let (mut reader, mut writer) = stream.into_split();
        let Some(reported) = self.admit(&mut reader, &mut writer, from).await? else { return Ok(()) };
        let end = self.log.end();
        if reported > end {
            // Neither log is truncated: only an operator can know which of the two is right.
            tracing::error!(%from, reported, end, "rejecting a slave whose log is longer than the master's");
            return Ok(());
        }
        let begin = self.log.start();
        if reported > 0 && reported < begin {
            tracing::error!(%from, reported, begin, "a slave needs messages that retention has deleted: empty its store");
            return Ok(());
        }
        // Source: RocketMQ 5.3.3 `DefaultHAConnection.WriteSocketService`: an empty slave gets the last file. With
        // tiered storage it also gets everything not yet uploaded, which it must upload if promoted.
        let start = if reported == 0 {
            (end - end % self.log.segment_bytes()).min(self.log.not_uploaded_from().max(begin))
        } else {
            reported
        };
        tracing::info!(%from, reported, start, "slave connected");
        self.slaves.add(id, from, reported);
        (self.on_replicated)();
        tokio::select! {
            biased;
            result = self.read_reports(id, reader) => result,
            result = self.stream_log(id, writer, start) => result,
        }
    }

    /// The slave's first report; `None` when the slave is refused, or closed the connection.
    async fn admit(
        &self,
        reader: &mut ReadHalf,
        writer: &mut WriteHalf,
        from: SocketAddr,
    ) -> std::io::Result<Option<u64>> {
        let mut first = [0; REPORT_BYTES];
        match tokio::time::timeout(self.config.idle_timeout, reader.read_exact(&mut first)).await? {
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        };
        // Only our own slaves start with an offer of challenge-response authentication.
        if first != AUTH_OFFER {
            return Ok(self.admission.admits_by_host(from).await.then_some(u64::from_be_bytes(first)));
        }
        let handshake = async {
            let reported = reader.read_u64().await?;
            Ok(self.admission.admits_by_proof(reader, writer, from).await?.then_some(reported))
        };
        tokio::time::timeout(self.config.idle_timeout, handshake).await?
    }

    async fn read_reports(&self, id: u64, mut reader: ReadHalf) -> std::io::Result<()> {
        let mut input = BytesMut::with_capacity(4096);
        while let Some(reported) = self.read_report(&mut reader, &mut input).await? {
            let end = self.log.end();
            if reported > end {
                let message = format!("a slave acknowledged {reported}, but this master's log ends at {end}");
                return Err(std::io::Error::other(message));
            }
            self.slaves.acknowledge(id, reported);
            (self.on_replicated)();
        }
        Ok(())
    }

    /// The next report; `None` when the slave closed the connection.
    async fn read_report(&self, reader: &mut ReadHalf, input: &mut BytesMut) -> std::io::Result<Option<u64>> {
        loop {
            if let Some(reported) = frame::take_report(input) {
                return Ok(Some(reported));
            }
            input.reserve(4096);
            let read = tokio::time::timeout(self.config.idle_timeout, reader.read_buf(input)).await??;
            if read == 0 {
                return Ok(None);
            }
        }
    }

    /// Streams the log from `next` on, with a heartbeat when there is nothing to send for a while.
    async fn stream_log(&self, id: u64, mut writer: WriteHalf, mut next: u64) -> std::io::Result<()> {
        let mut readable = self.log.watch_readable();
        loop {
            readable.borrow_and_update();
            let transfers = self.next_transfers(&mut next).map_err(std::io::Error::other)?;
            if transfers.is_empty() {
                if tokio::time::timeout(self.config.heartbeat, readable.changed()).await.is_err() {
                    writer.write_all(&TransferHeader { position: next, bytes: 0 }.encode()).await?;
                }
                continue;
            }
            let bytes: usize = transfers.iter().map(Bytes::len).sum();
            write_all(&mut writer, transfers).await?;
            self.slaves.record_sent(id, bytes as u64, next);
        }
    }

    /// The next transfers, as alternating headers and bodies. Advances `next` past them.
    fn next_transfers(&self, next: &mut u64) -> Result<Vec<Bytes>, store::StoreError> {
        let end = self.log.readable();
        let mut parts = Vec::new();
        while *next < end && parts.len() < 2 * TRANSFERS_PER_WRITE {
            let len = usize::try_from(end - *next).unwrap_or(usize::MAX).min(self.config.transfer_bytes);
            let body = self.log.read(*next, len)?;
            if body.is_empty() {
                break;
            }
            let header = TransferHeader { position: *next, bytes: body.len() as u32 };
            *next += body.len() as u64;
            parts.push(Bytes::copy_from_slice(&header.encode()));
            parts.push(body);
        }
        Ok(parts)
    }
}

async fn write_all(writer: &mut WriteHalf, mut parts: Vec<Bytes>) -> std::io::Result<()> {
    let mut first = 0;
    while first < parts.len() {
        let slices: Vec<IoSlice<'_>> = parts[first..].iter().map(|part| IoSlice::new(part)).collect();
        let mut written = writer.write_vectored(&slices).await?;
        if written == 0 {
            return Err(std::io::ErrorKind::WriteZero.into());
        }
        while first < parts.len() && written >= parts[first].len() {
            written -= parts[first].len();
            first += 1;
        }
        if written > 0 {
            parts[first].advance(written);
        }
    }
    Ok(())
}
