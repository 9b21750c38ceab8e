//! Reports a slave's log end to its master. The thread that stored the bytes writes the report itself: waking a task
//! would cost more than the eight bytes, and SYNC_MASTER sends wait for them.
//!
//! Invariant: reports are written whole and in order, and never decrease. An unchanged end is repeated only as a
//! heartbeat. [`OffsetReporter::run`] writes whatever the socket does not accept at once.

use std::io::{Error, ErrorKind, Result};
use std::sync::Arc;
use std::time::Duration;

use net::WriteHalf;
use parking_lot::Mutex;
use runtime::Clock;
use store::StoreError;
use tokio::sync::Notify;

use super::frame::REPORT_BYTES;
use super::slave::SlaveStatus;

pub(crate) struct OffsetReporter {
    socket: WriteHalf,
    status: Arc<SlaveStatus>,
    clock: Arc<dyn Clock>,
    outgoing: Mutex<ReportBuffer>,
    /// Wakes `run` to finish a partly written report.
    has_unsent: Notify,
    /// Signals that an append completed, so the log may accept more.
    log_progress: Notify,
}

struct ReportBuffer {
    /// Where our log ends.
    end: u64,
    /// The last report, and how many of its bytes are still to be written.
    report: [u8; REPORT_BYTES],
    unsent: usize,
    /// The end in the last report.
    reported: u64,
    failed: Option<Error>,
}

impl OffsetReporter {
    /// For a new connection; `run` reports `end` first.
    pub(crate) fn new(socket: WriteHalf, status: Arc<SlaveStatus>, clock: Arc<dyn Clock>, end: u64) -> Self {
        let outgoing =
            ReportBuffer { end, report: [0; REPORT_BYTES], unsent: 0, reported: end, failed: None };
        Self {
            socket,
            status,
            clock,
            outgoing: Mutex::new(outgoing),
            has_unsent: Notify::new(),
            log_progress: Notify::new(),
        }
    }

    /// Reports the new log end, or records the append's error. Called on the log's threads.
    pub(crate) fn on_appended(&self, appended: std::result::Result<u64, StoreError>) {
        let mut outgoing = self.outgoing.lock();
        let written = match appended {
            Ok(end) => {
                outgoing.end = outgoing.end.max(end);
                self.write(&mut outgoing, false)
            }
            Err(error) => Err(Error::other(error)),
        };
        let is_done = matches!(written, Ok(true));
        outgoing.failed = outgoing.failed.take().or_else(|| written.err());
        drop(outgoing);
        if !is_done {
            self.has_unsent.notify_one();
        }
        self.log_progress.notify_one();
    }

    /// Waits, at most `timeout_max`, until an append of this connection has completed since the last call.
    pub(crate) async fn wait_for_log_progress(&self, timeout_max: Duration) {
        let _ = tokio::time::timeout(timeout_max, self.log_progress.notified()).await;
    }

    /// Sends the first report, writes what the log's threads could not, and reports at least every `heartbeat`. Returns the
    /// first error.
    pub(crate) async fn run(&self, heartbeat: Duration) -> Result<()> {
        let mut is_due = true;
        loop {
            while !self.write_rest(is_due)? {
                is_due = false;
                self.socket.writable().await?;
            }
            is_due = tokio::time::timeout(heartbeat, self.has_unsent.notified()).await.is_err();
        }
    }

    fn write_rest(&self, is_due: bool) -> Result<bool> {
        let mut outgoing = self.outgoing.lock();
        match outgoing.failed.take() {
            Some(error) => Err(error),
            None => self.write(&mut outgoing, is_due),
        }
    }

    /// Writes without blocking; returns false if bytes remain. Starts a new report if the end has moved, or a heartbeat `is_due`.
    fn write(&self, outgoing: &mut ReportBuffer, is_due: bool) -> Result<bool> {
        let mut is_due = is_due;
        loop {
            if outgoing.unsent == 0 {
                if outgoing.end == outgoing.reported && !is_due {
                    return Ok(true);
                }
                is_due = false;
                debug_assert!(outgoing.end >= outgoing.reported, "reports never decrease");
                outgoing.report = outgoing.end.to_be_bytes();
                (outgoing.unsent, outgoing.reported) = (REPORT_BYTES, outgoing.end);
            }
            match self.socket.try_write(&outgoing.report[REPORT_BYTES - outgoing.unsent..]) {
                Ok(written) => outgoing.unsent -= written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
            if outgoing.unsent == 0 {
                self.status.record_write(self.clock.now());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use net::{Network, ReadHalf};
    use runtime::SystemClock;
    use tokio::io::AsyncReadExt;

    /// Both ends of a connection: the master's reading half, and the slave's reports.
    async fn pair() -> (ReadHalf, OffsetReporter) {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (slave, master) = tokio::join!(Network::Tcp.connect(&address), listener.accept());
        let (_, writer) = slave.unwrap().into_split();
        let (reader, _) = master.unwrap().into_split();
        (reader, OffsetReporter::new(writer, Arc::default(), Arc::new(SystemClock), 7))
    }

    async fn next_report(master: &mut ReadHalf) -> u64 {
        master.read_u64().await.unwrap()
    }

    const LONG_HEARTBEAT: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn an_end_is_reported_by_its_writer_and_only_once() {
        let (mut master, reporter) = pair().await;
        tokio::select! {
            result = reporter.run(LONG_HEARTBEAT) => panic!("{result:?}"),
            first = next_report(&mut master) => assert_eq!(first, 7),
        }
        // The task does not run here.
        for end in [10, 10, 30, 20, 31] {
            reporter.on_appended(Ok(end));
        }
        for expected in [10, 30, 31] {
            assert_eq!(next_report(&mut master).await, expected);
        }
    }

    #[tokio::test]
    async fn an_unchanged_end_is_reported_again_after_the_heartbeat() {
        let (mut master, reporter) = pair().await;
        tokio::select! {
            result = reporter.run(Duration::from_millis(1)) => panic!("{result:?}"),
            () = async { for _ in 0..3 { assert_eq!(next_report(&mut master).await, 7) } } => {}
        }
    }

    #[tokio::test]
    async fn the_task_reports_the_newest_end_to_a_master_that_does_not_read() {
        let (mut master, reporter) = pair().await;
        // Overflows both socket buffers, so that many writes would block and one report is partly written.
        let ends = 2_000_000;
        for end in 8..ends {
            reporter.on_appended(Ok(end));
        }
        let mut last = 0;
        tokio::select! {
            result = reporter.run(LONG_HEARTBEAT) => panic!("{result:?}"),
            () = async {
                while last + 1 < ends {
                    let end = next_report(&mut master).await;
                    assert!(end > last || end == 7, "{end} after {last}");
                    last = end;
                }
            } => {}
        }
    }

    #[tokio::test]
    async fn an_error_of_the_log_ends_the_task() {
        let (_master, reporter) = pair().await;
        reporter.on_appended(Err(StoreError::Failed));
        assert!(reporter.run(LONG_HEARTBEAT).await.is_err());
    }
}
