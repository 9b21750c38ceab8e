//! The slave's side of classic replication: copies a master's log byte by byte and acknowledges what it has.
//!
//! The master's address comes from the name servers and may change at any time. Each *transfer* (a frame of log bytes)
//! must start exactly where this log ends. Anything else closes the connection, because diverged logs must never be joined.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use auth::Credentials;
use bytes::{Buf, Bytes, BytesMut};
use daemon::Tasks;
use net::{Network, ReadHalf};
use parking_lot::Mutex;
use protocol::message::{RecordHead, record_head};
use runtime::Clock;
use tokio::io::AsyncReadExt;
use tokio::sync::{oneshot, watch};

use super::frame;
use super::log::HaLog;
use super::log_match_check::LogMatchCheck;
use super::offset_reporter::OffsetReporter;
use super::proof;

const READ_BYTES: usize = 256 * 1024;

/// When to retry an append that the store refused as busy. An earlier connection's appends may keep it busy, and
/// their completion does not notify this connection.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The backoff after reaching another broker than the master. Long, because that broker takes our acks for its own slave's.
const WRONG_BROKER_BACKOFF: Duration = Duration::from_secs(10);
const WRONG_BROKER_MESSAGE: &str = "this address sends a log that is not the master's: correct brokerIP2 and haListenPort on the master, \
    or haMasterAddress on this slave. If this slave has copied that log before, empty its store";

#[derive(Clone, Copy, Debug)]
pub struct HaSlaveConfig {
    /// The heartbeat interval of an idle connection (`haSendHeartbeatInterval`).
    pub heartbeat: Duration,
    /// When an unresponsive master is disconnected (`haHousekeepingInterval`).
    pub idle_timeout: Duration,
    /// The reconnect delay, and the connect timeout. RocketMQ waits 5 s.
    pub retry: Duration,
}

/// The state of the slave's own connection, for `haStatus`.
#[derive(Debug, Default)]
pub struct SlaveStatus {
    connected: AtomicBool,
    received: AtomicU64,
    /// The value of `received` a second ago, and its growth in the second before that.
    sampled: AtomicU64,
    bytes_per_second: AtomicU64,
    master: Mutex<String>,
    /// How often this slave refused a master because its log is not a prefix of the master's.
    refused: AtomicU64,
    /// When and why the last connection, or attempt at one, failed.
    pub(super) last_failure: Mutex<Option<(Instant, String)>>,
    /// Why a metadata table could not be copied; cleared once all are.
    pub(super) metadata_copy_error: Mutex<Option<String>>,
    last_read: Mutex<Option<Instant>>,
    last_write: Mutex<Option<Instant>>,
}

impl SlaveStatus {
    pub fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Acquire)
    }

    /// Bytes of the log received since the start.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    pub fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed)
    }

    /// Called each second.
    pub fn sample(&self) {
        let now = self.received();
        let before = self.sampled.swap(now, Ordering::Relaxed);
        self.bytes_per_second.store(now - before, Ordering::Relaxed);
    }

    /// The master's HA address; empty before the first connection.
    pub fn master(&self) -> String {
        self.master.lock().clone()
    }

    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    pub fn last_read(&self) -> Option<Instant> {
        *self.last_read.lock()
    }

    pub(crate) fn record_write(&self, at: Instant) {
        *self.last_write.lock() = Some(at);
    }

    pub fn last_write(&self) -> Option<Instant> {
        *self.last_write.lock()
    }
}

/// Called when the connection to the master is lost: another broker may be the master now, and the name servers know which.
pub type OnDisconnected = Arc<dyn Fn() + Send + Sync>;

pub(super) struct HaSlave {
    pub(super) log: Arc<dyn HaLog>,
    pub(super) config: HaSlaveConfig,
    pub(super) status: Arc<SlaveStatus>,
    pub(super) log_match: LogMatchCheck,
    /// Whether the master's client and replication addresses both come from the name servers, so that `log_match`
    /// queries the broker that sends the log.
    pub(super) checks_same_master: bool,
    /// Whether the last log that was checked came from another broker than the master.
    pub(super) is_wrong_broker: AtomicBool,
    pub(super) on_disconnected: OnDisconnected,
    /// The credentials for the master's challenge.
    pub(super) credentials: Option<Credentials>,
    pub(super) network: Network,
    pub(super) clock: Arc<dyn Clock>,
}

impl HaSlave {
    pub(super) fn start(self, tasks: &Tasks, mut master: watch::Receiver<Option<String>>) {
        tasks.spawn_until_stopped("ha follow", async move { self.run(&mut master).await });
    }

    async fn run(&self, master: &mut watch::Receiver<Option<String>>) {
        // Log an outage of the master once, however many connections fail.
        let mut logged = String::new();
        loop {
            let Some(address) = master.borrow_and_update().clone() else {
                if master.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let result = tokio::select! {
                biased;
                result = self.follow(&address) => result,
                changed = master.changed() => match changed {
                    Ok(()) => Ok(()),
                    Err(_) => return,
                },
            };
            if self.status.connected.swap(false, Ordering::AcqRel) {
                (self.on_disconnected)();
                logged.clear();
            }
            let retry = if self.is_wrong_broker.load(Ordering::Relaxed) {
                WRONG_BROKER_BACKOFF
            } else {
                self.config.retry
            };
            if let Err(error) = result {
                let error = error.to_string();
                *self.status.last_failure.lock() = Some((self.clock.now(), format!("{address}: {error}")));
                if logged != error {
                    tracing::warn!(
                        master = address,
                        error,
                        "connection to master lost; retrying every {retry:?}"
                    );
                    logged = error;
                }
            }
            let _ = tokio::time::timeout(retry, master.changed()).await;
        }
    }

    async fn follow(&self, address: &str) -> std::io::Result<()> {
        let stream = tokio::time::timeout(self.config.retry, self.network.connect(address)).await??;
        let (mut reader, mut writer) = stream.into_split();
        self.wait_until_flushed().await;
        let logs_match = self.log_match.check().await.map_err(|diverged| {
            self.status.refused.fetch_add(1, Ordering::Relaxed);
            std::io::Error::other(diverged)
        })?;
        let end = self.log.end();
        let mut input = BytesMut::new();
        if let Some(credentials) = &self.credentials {
            let offered = proof::offer(&mut reader, &mut writer, credentials, end);
            input = tokio::time::timeout(self.config.idle_timeout, offered).await??;
        }
        let reporter =
            Arc::new(OffsetReporter::new(writer, Arc::clone(&self.status), Arc::clone(&self.clock), end));
        tracing::info!(master = address, end, "replicating from master");
        *self.status.master.lock() = address.to_owned();
        self.status.connected.store(true, Ordering::Release);
        let (check_later, unchecked) = oneshot::channel();
        tokio::select! {
            biased;
            result = self.check_when_possible(unchecked) => result,
            result = self.receive(reader, input, end, logs_match, &reporter, check_later) => result,
            result = reporter.run(self.config.heartbeat) => result,
        }
    }

    /// Fails if the bytes come from another broker's log. If the master does not respond, the previous result applies,
    /// and `Ok(false)` means unchecked.
    async fn check_sender(&self, position: u64, bytes: &[u8]) -> std::io::Result<bool> {
        let is_foreign = self.log_match.is_foreign(position, bytes).await;
        if let Some(is_foreign) = is_foreign {
            self.is_wrong_broker.store(is_foreign, Ordering::Relaxed);
        }
        if self.is_wrong_broker.load(Ordering::Relaxed) {
            self.status.refused.fetch_add(1, Ordering::Relaxed);
            return Err(std::io::Error::other(WRONG_BROKER_MESSAGE));
        }
        Ok(is_foreign.is_some())
    }

    /// Repeats `check_sender` alongside replication until the master responds. Returns only if the check fails.
    async fn check_when_possible(&self, unchecked: oneshot::Receiver<(u64, Bytes)>) -> std::io::Result<()> {
        if let Ok((position, bytes)) = unchecked.await {
            while !self.check_sender(position, &bytes).await? {
                tokio::time::sleep(self.config.heartbeat).await;
            }
        }
        std::future::pending().await
    }

    /// Waits until everything received is as durable as the flush mode requires, because the first report acknowledges
    /// it.
    async fn wait_until_flushed(&self) {
        let mut readable = self.log.watch_readable();
        while self.log.readable() < self.log.end() {
            if readable.changed().await.is_err() {
                return;
            }
        }
    }

    /// Appends what the master sends. If our log is known to be a prefix of the master's, even a corrupt first record
    /// is stored as is.
    async fn receive(
        &self,
        mut reader: ReadHalf,
        mut input: BytesMut,
        mut next: u64,
        logs_match: bool,
        reporter: &Arc<OffsetReporter>,
        check_later: oneshot::Sender<(u64, Bytes)>,
    ) -> std::io::Result<()> {
        // The master can only look up a record boundary.
        let mut first_check = self.log.ends_at_record_boundary().then_some(check_later);
        // Whether the first transfer must start with a record: a weak check, for logs that could not be compared.
        let mut is_first = !(logs_match && self.checks_same_master) && self.log.ends_at_record_boundary();
        loop {
            if input.capacity() - input.len() < READ_BYTES / 2 {
                input.reserve(READ_BYTES);
            }
            let read = tokio::time::timeout(self.config.idle_timeout, reader.read_buf(&mut input)).await??;
            if read == 0 {
                // The protocol carries no reason; the master logs it.
                return Err(std::io::Error::other("the master closed the connection"));
            }
            *self.status.last_read.lock() = Some(self.clock.now());
            let mut bodies = Vec::new();
            let taken = take_bodies(&mut input, &mut next, &mut is_first, &mut bodies);
            // Append the valid transfers that precede an invalid one.
            let bytes: usize = bodies.iter().map(Bytes::len).sum();
            if let Some(first) = bodies.first() {
                let position = next - bytes as u64;
                if let Some(check_later) = first_check.take()
                    && !self.check_sender(position, first).await?
                {
                    let _ = check_later.send((position, first.clone()));
                }
                self.status.received.fetch_add(bytes as u64, Ordering::Relaxed);
                append(&*self.log, position, bodies, reporter).await?;
            }
            taken?;
        }
    }
}

async fn append(
    log: &dyn HaLog,
    position: u64,
    parts: Vec<Bytes>,
    reporter: &Arc<OffsetReporter>,
) -> std::io::Result<()> {
    loop {
        // The callback must not keep the connection open until a slow disk has stored the bytes.
        let weak = Arc::downgrade(reporter);
        let done = Box::new(move |result: Result<u64, store::StoreError>| {
            if let Some(reporter) = weak.upgrade() {
                reporter.on_appended(result);
            }
        });
        match log.append(position, parts.clone(), done) {
            Ok(()) => return Ok(()),
            Err(store::StoreError::Busy { .. }) => reporter.wait_for_log_progress(BUSY_RETRY_DELAY).await,
            Err(error) => return Err(std::io::Error::other(error)),
        }
    }
}

/// Takes the whole transfers off the front of `input`, as long as each continues the one before. Advances `next` past them.
fn take_bodies(
    input: &mut BytesMut,
    next: &mut u64,
    is_first: &mut bool,
    bodies: &mut Vec<Bytes>,
) -> std::io::Result<()> {
    while let Some((header, body)) = frame::take_transfer(input).map_err(std::io::Error::other)? {
        let position = header.position;
        // An empty slave begins at the master's position.
        if position != *next && *next != 0 {
            return Err(std::io::Error::other(format!(
                "a transfer at {position} does not continue {next}, where this slave's log ends: check that its \
                 mappedFileSizeCommitLog is the size of the master's commit log files"
            )));
        }
        if body.is_empty() {
            continue;
        }
        if *is_first && !starts_with_record(position, &body) {
            let message =
                format!("no record starts at {position}: this slave's log is not a prefix of the master's");
            return Err(std::io::Error::other(message));
        }
        *is_first = false;
        *next = position + body.len() as u64;
        bodies.push(body);
    }
    Ok(())
}

/// Where a record holds its own position. Source: RocketMQ `CommitLog.calMsgLength`: four words and the queue offset come before
/// it.
const PHYSICAL_OFFSET_AT: usize = 28;

/// Whether these bytes start at a record boundary. The protocol does not identify the log, but a foreign log is usually
/// in mid-record where ours ends.
fn starts_with_record(position: u64, body: &[u8]) -> bool {
    match record_head(body) {
        RecordHead::Message { .. } => match body.get(PHYSICAL_OFFSET_AT..PHYSICAL_OFFSET_AT + 8) {
            Some(mut own) => own.get_u64() == position,
            None => true,
        },
        RecordHead::Filler { .. } => true,
        // An incomplete record header is inconclusive. A restored log starts with a padding record.
        RecordHead::Unknown { .. } | RecordHead::End => {
            body.len() < 8 || body[..8] == store::PADDING_RECORD[..8]
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use runtime::SystemClock;
    use store::StoreError;

    use super::super::frame::TransferHeader;
    use super::super::log::HaAppendCallback;
    use super::*;

    /// A log that is busy with other work for this many appends, and never calls back.
    struct BusyLog {
        busy: AtomicUsize,
        appended: Mutex<Vec<(u64, Vec<Bytes>)>>,
    }

    impl HaLog for BusyLog {
        fn start(&self) -> u64 {
            0
        }

        fn end(&self) -> u64 {
            0
        }

        fn readable(&self) -> u64 {
            0
        }

        fn ends_at_record_boundary(&self) -> bool {
            true
        }

        fn segment_bytes(&self) -> u64 {
            1024
        }

        fn read(&self, _position: u64, _bytes_max: usize) -> Result<Bytes, StoreError> {
            Ok(Bytes::new())
        }

        fn watch_readable(&self) -> watch::Receiver<u64> {
            watch::Sender::new(0).subscribe()
        }

        fn append(
            &self,
            position: u64,
            parts: Vec<Bytes>,
            _done: HaAppendCallback,
        ) -> Result<(), StoreError> {
            let one_less = |left: usize| left.checked_sub(1);
            if self.busy.try_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok() {
                return Err(StoreError::Busy { puts: 1, bytes: 1 });
            }
            self.appended.lock().push((position, parts));
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_log_that_an_earlier_connection_filled_is_retried_without_a_notification() {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (_, writer) = Network::Tcp.connect(&address).await.unwrap().into_split();
        let reporter = Arc::new(OffsetReporter::new(writer, Arc::default(), Arc::new(SystemClock), 7));
        let log = BusyLog { busy: AtomicUsize::new(3), appended: Mutex::default() };
        append(&log, 7, vec![Bytes::from("abc")], &reporter).await.unwrap();
        assert_eq!(*log.appended.lock(), [(7, vec![Bytes::from("abc")])]);
    }

    #[test]
    fn the_transfers_before_a_discontinuous_one_are_kept() {
        let mut input = BytesMut::new();
        for (position, body) in [(10, "abc"), (13, ""), (13, "de"), (99, "never"), (15, "never")] {
            input.extend_from_slice(&TransferHeader { position, bytes: body.len() as u32 }.encode());
            input.extend_from_slice(body.as_bytes());
        }
        let (mut next, mut bodies) = (10, Vec::new());
        let error = take_bodies(&mut input, &mut next, &mut false, &mut bodies).unwrap_err();
        assert!(error.to_string().contains("mappedFileSizeCommitLog"), "{error}");
        assert_eq!((next, bodies), (15, vec![Bytes::from("abc"), Bytes::from("de")]));
    }
}
