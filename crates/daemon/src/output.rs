//! Non-blocking stdout, stderr and log output. Each destination has a bounded queue and a writer thread
//! (docs/adr/0073).
//!
//! Invariant: after [`start_writer_threads`], a failing or stalled destination drops lines, which are counted. It delays
//! only callers of [`flush`], once per stall.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use runtime::{Clock, SystemClock, critical};

/// Per destination: about 20,000 lines.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// A destination whose queue has not drained for this long counts as stalled, and is not waited for.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

static STDOUT: Output = Output::new();
pub(crate) static STDERR: Output = Output::new();
pub(crate) static LOG_FILE: Output = Output::new();
static ALL: [&Output; 3] = [&STDOUT, &STDERR, &LOG_FILE];

/// One destination.
pub(crate) struct Output {
    /// Set once the writer thread runs.
    started: OnceLock<()>,
    queue: Mutex<Queue>,
    changed: Condvar,
}

struct Queue {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Since when lines have been queued or in flight without a break.
    busy_since: Option<Instant>,
    dropped: u64,
}

/// Moves stdout and stderr to their writer threads. Until then, writes block.
pub fn start_writer_threads() -> io::Result<()> {
    STDOUT.start("stdout", io::stdout())?;
    STDERR.start("stderr", io::stderr())
}

/// Prints a line on stdout, after all that was logged.
pub fn print_line(line: &str) {
    STDOUT.print(line, io::stdout());
}

/// Like [`print_line`], on stderr.
pub fn print_error(line: &str) {
    STDERR.print(line, io::stderr());
}

/// The number of lines that this process could not write.
pub fn dropped_lines() -> u64 {
    ALL.iter().map(|output| output.queue.lock().dropped).sum()
}

/// Waits until every destination has written its queued lines, or has stalled.
pub fn flush() {
    ALL.iter().for_each(|output| output.wait(STALL_TIMEOUT));
}

impl Output {
    const fn new() -> Self {
        let queue = Queue { lines: VecDeque::new(), bytes: 0, busy_since: None, dropped: 0 };
        Self { started: OnceLock::new(), queue: Mutex::new(queue), changed: Condvar::new() }
    }

    /// Starts the thread, which runs as long as the process. Only the first call counts.
    pub(crate) fn start(
        &'static self,
        name: &'static str,
        to: impl Write + Send + 'static,
    ) -> io::Result<()> {
        if self.started.get().is_none() {
            let run = move || critical(name, || self.run_writer(name, to));
            std::thread::Builder::new().name(name.to_owned()).spawn(run)?;
            let _ = self.started.set(());
        }
        Ok(())
    }

    fn print(&self, line: &str, mut direct: impl Write) {
        let line = format!("{line}\n");
        if self.started.get().is_none() {
            let _ = direct.write_all(line.as_bytes());
            return;
        }
        flush();
        self.push(line.into_bytes());
        self.wait(STALL_TIMEOUT);
    }

    fn push(&self, line: Vec<u8>) {
        let mut queue = self.queue.lock();
        if queue.bytes + line.len() > QUEUED_BYTES_MAX {
            queue.dropped += 1;
            return;
        }
        queue.bytes += line.len();
        queue.lines.push_back(line);
        queue.busy_since.get_or_insert_with(|| SystemClock.now());
        self.changed.notify_all();
    }

    fn wait(&self, stall_timeout: Duration) {
        let mut queue = self.queue.lock();
        if let Some(since) = queue.busy_since {
            let is_busy = |queue: &mut Queue| queue.busy_since == Some(since);
            self.changed.wait_while_until(&mut queue, is_busy, since + stall_timeout);
        }
    }

    fn next_line(&self) -> Vec<u8> {
        let mut queue = self.queue.lock();
        loop {
            if let Some(line) = queue.lines.pop_front() {
                queue.bytes -= line.len();
                return line;
            }
            queue.busy_since = None;
            self.changed.notify_all();
            self.changed.wait(&mut queue);
        }
    }

    fn run_writer(&self, output: &str, mut to: impl Write) {
        let (mut has_failed, mut reported) = (false, 0);
        loop {
            let mut line = self.next_line();
            if has_failed {
                // The failed write may have left half a line.
                line.insert(0, b'\n');
            }
            has_failed = to.write_all(&line).is_err();
            let (total, has_space) = {
                let mut queue = self.queue.lock();
                queue.dropped += u64::from(has_failed);
                (queue.dropped, queue.bytes < QUEUED_BYTES_MAX / 2)
            };
            if !has_failed && has_space && total > reported {
                let lines = total - std::mem::replace(&mut reported, total);
                tracing::warn!(
                    output,
                    lines,
                    total,
                    "dropped log lines while the output could not be written"
                );
            }
        }
    }
}

/// Each write is one line, and none fails or waits.
impl Write for &Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    #[test]
    fn a_reader_that_stalls_gets_every_line_that_was_not_counted() {
        static OUTPUT: Output = Output::new();
        let (mut reader, writer) = io::pipe().unwrap();
        OUTPUT.start("stalled", writer).unwrap();
        (0..10_000).for_each(|_| OUTPUT.push(vec![b'x'; 1_000]));
        OUTPUT.wait(Duration::ZERO);
        let dropped = OUTPUT.queue.lock().dropped as usize;
        assert!((4_000..6_000).contains(&dropped), "{dropped}");
        reader.read_exact(&mut vec![0; (10_000 - dropped) * 1_000]).unwrap();
        OUTPUT.push(b"next".to_vec());
        let mut next = [0; 4];
        reader.read_exact(&mut next).unwrap();
        assert_eq!(&next, b"next");
    }

    #[test]
    fn a_full_disk_costs_its_lines_and_the_log_resumes_on_a_new_line() {
        static OUTPUT: Output = Output::new();
        static WRITTEN: Mutex<Vec<u8>> = Mutex::new(Vec::new());
        struct Disk;
        impl Write for Disk {
            fn write(&mut self, line: &[u8]) -> io::Result<usize> {
                if line.ends_with(b"full\n") {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                WRITTEN.lock().write(line)
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        OUTPUT.start("full", Disk).unwrap();
        ["one\n", "full\n", "full\n", "two\n"].into_iter().for_each(|line| OUTPUT.push(line.into()));
        OUTPUT.wait(LONG);
        assert_eq!(*WRITTEN.lock(), b"one\n\ntwo\n");
        assert_eq!(OUTPUT.queue.lock().dropped, 2);
    }
}
