//! The log lines of each server in a run, with the simulated time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::SimulatedProcess;
use tokio::time::Instant;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// The name for log lines outside of any server.
const SIMULATOR: &str = "simulator";

/// The logs, by the names of the servers. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct ServerLogs(Arc<Mutex<BTreeMap<String, Vec<u8>>>>);

impl ServerLogs {
    /// Collects the log lines of `run`.
    pub fn capture<T>(run: impl FnOnce() -> T) -> (T, BTreeMap<String, Vec<u8>>) {
        let logs = Self::default();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::INFO)
            .with_ansi(false)
            .with_timer(SimulatedTime)
            .with_writer(logs.clone())
            .finish();
        CURRENT.set(logs.clone());
        let result = tracing::subscriber::with_default(subscriber, run);
        let logs = std::mem::take(&mut *logs.0.lock());
        (result, logs)
    }

    /// The lines of this thread's run so far that have the level ERROR, each after the name of its server.
    pub fn errors() -> Vec<String> {
        let server_errors = |(server, log): (&String, &Vec<u8>)| {
            let log = String::from_utf8_lossy(log);
            Vec::from_iter(
                log.lines().filter(|line| line.contains(" ERROR ")).map(|line| format!("{server}: {line}")),
            )
        };
        CURRENT.with_borrow(|logs| logs.0.lock().iter().flat_map(server_errors).collect())
    }
}

/// Seconds since the run began.
struct SimulatedTime;

thread_local! {
    /// When the run of this thread began.
    static STARTED: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The logs of this thread's run.
    static CURRENT: RefCell<ServerLogs> = RefCell::default();
}

/// Marks the beginning of this thread's run.
pub(super) fn start_clock() {
    STARTED.set(Some(Instant::now()));
}

impl FormatTime for SimulatedTime {
    fn format_time(&self, line: &mut Writer<'_>) -> fmt::Result {
        let since = STARTED.get().map_or(Duration::ZERO, |started| started.elapsed());
        write!(line, "{:.3}", since.as_secs_f64())
    }
}

/// Adds lines to the log of the server whose task writes them.
pub struct ServerLogWriter {
    logs: ServerLogs,
    server: String,
}

impl<'a> MakeWriter<'a> for ServerLogs {
    type Writer = ServerLogWriter;

    fn make_writer(&'a self) -> ServerLogWriter {
        let server =
            SimulatedProcess::current().map_or_else(|| SIMULATOR.to_owned(), |process| process.name());
        ServerLogWriter { logs: self.clone(), server }
    }
}

impl Write for ServerLogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.logs.0.lock().entry(self.server.clone()).or_default().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
