//! The log of a server process: stderr, or a file that rotates by size.
//!
//! The level comes from `TRIREME_LOG`, else `RUST_LOG`, else `info`, in tracing-subscriber's filter syntax
//! (`info,broker=debug`). Invariant: the newest file has the plain name, older ones `.1`, `.2`, …, and at most the
//! configured bytes are retained. Called once, by each program's `main`.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::panic::PanicHookInfo;
use std::path::{Path, PathBuf};

use tracing_subscriber::EnvFilter;

use crate::error::DaemonError;
use crate::log_limiter::RateLimitedWriter;
use crate::output::{self, LOG_FILE, STDERR};

/// By precedence.
const LEVEL_VARIABLES: [&str; 2] = ["TRIREME_LOG", "RUST_LOG"];

/// Openraft logs every failed heartbeat; `raft-log` reports the events that matter.
const DEFAULT_FILTER: &str = "info,openraft=off";

/// Where log lines go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogTarget {
    /// To stderr.
    Stderr,
    /// To `<directory>/<name>.log`.
    File {
        /// The directory; created if missing.
        directory: PathBuf,
        /// Name of the process, without `.log`.
        name: String,
        /// The size at which the file is rotated.
        file_bytes_max: u64,
        /// How many older files are kept.
        backups_max: u32,
    },
}

impl LogTarget {
    /// A file with RocketMQ's defaults: `<directory>/<name>.log`, 128 MiB a file, ten older ones.
    pub fn file(directory: impl Into<PathBuf>, name: impl Into<String>) -> Self {
        Self::File {
            directory: directory.into(),
            name: name.into(),
            file_bytes_max: 128 * 1024 * 1024,
            backups_max: 10,
        }
    }
}

/// Starts logging for the whole process. The first line has the version and the commit.
pub fn start(target: LogTarget) -> Result<(), DaemonError> {
    let filter = filter()?;
    let is_file = target != LogTarget::Stderr;
    let log = match target {
        LogTarget::Stderr => &STDERR,
        LogTarget::File { directory, name, file_bytes_max, backups_max } => {
            let path = directory.join(format!("{name}.log"));
            let file = RotatingFile::open(&path, file_bytes_max, backups_max)
                .or_else(|error| {
                    RotatingFile::full_disk_placeholder(error, &path, file_bytes_max, backups_max)
                })
                .map_err(|source| DaemonError::LogUnwritable { path, source })?;
            LOG_FILE.start("log-file", file).map_err(DaemonError::LogThread)?;
            &LOG_FILE
        }
    };
    output::start_writer_threads().map_err(DaemonError::LogThread)?;
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
    lines.with_writer(RateLimitedWriter::new(move || log)).try_init().map_err(|_| DaemonError::LogStarted)?;
    std::panic::set_hook(Box::new(move |panic| report_panic(panic, is_file)));
    tracing::info!("starting {}", crate::version::describe());
    Ok(())
}

/// Logs a panic before unwinding, which may abort the process. The default hook would block forever on a stalled stderr.
fn report_panic(panic: &PanicHookInfo<'_>, has_log_file: bool) {
    let mut text = format!("thread '{}' {panic}", std::thread::current().name().unwrap_or("<unnamed>"));
    if has_log_file {
        tracing::error!("{text}");
    }
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text = format!("{text}\n{backtrace}");
    }
    output::print_error(&text);
}

fn filter() -> Result<EnvFilter, DaemonError> {
    let set =
        LEVEL_VARIABLES.into_iter().find_map(|variable| Some((variable, std::env::var(variable).ok()?)));
    let Some((variable, value)) = set else { return Ok(EnvFilter::new(DEFAULT_FILTER)) };
    let to_error = |reason: tracing_subscriber::filter::ParseError| DaemonError::LogFilter {
        variable,
        value: value.clone(),
        reason: reason.to_string(),
    };
    EnvFilter::builder().parse(&value).map_err(to_error)
}

struct RotatingFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    bytes_max: u64,
    backups_max: u32,
}

impl RotatingFile {
    fn open(path: &Path, bytes_max: u64, backups_max: u32) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, bytes, bytes_max, backups_max })
    }

    /// A placeholder for a log file that cannot be created on a full disk; writes fail until it can. Other errors are
    /// returned.
    fn full_disk_placeholder(
        error: io::Error,
        path: &Path,
        bytes_max: u64,
        backups_max: u32,
    ) -> io::Result<Self> {
        if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            return Err(error);
        }
        let name = path.display();
        output::print_error(&format!(
            "warning: cannot create {name}: {error}; dropping log lines until there is space"
        ));
        let file = OpenOptions::new().write(true).open("/dev/full").map_err(|_| error)?;
        Ok(Self { path: path.to_owned(), file, bytes: 0, bytes_max, backups_max })
    }

    /// Reopens the file if a tool such as logrotate has moved or deleted it, and notices a truncation.
    fn follow_path(&mut self) -> io::Result<()> {
        let open = self.file.metadata()?;
        self.bytes = open.len();
        let is_open = |named: Metadata| (named.dev(), named.ino()) == (open.dev(), open.ino());
        if !self.path.metadata().is_ok_and(is_open) {
            *self = Self::open(&self.path, self.bytes_max, self.backups_max)?;
        }
        Ok(())
    }

    /// Creates a new file, and then renames every older one to the next number, which removes the oldest. Whichever step fails,
    /// the next attempt continues there and removes no second file.
    fn rotate(&mut self) -> io::Result<()> {
        let new_path = self.sibling_path("new");
        let file = OpenOptions::new().create(true).append(true).open(&new_path)?;
        file.set_len(0)?;
        if self.backups_max > 0 && self.path.try_exists()? {
            let numbered = |number: u32| self.sibling_path(&number.to_string());
            // Only the files before a free number have to move.
            let free =
                (1..self.backups_max).find(|number| !numbered(*number).exists()).unwrap_or(self.backups_max);
            for number in (1..free).rev() {
                std::fs::rename(numbered(number), numbered(number + 1))?;
            }
            std::fs::rename(&self.path, numbered(1))?;
        }
        std::fs::rename(&new_path, &self.path)?;
        (self.file, self.bytes) = (file, 0);
        Ok(())
    }

    fn sibling_path(&self, extension: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(".");
        name.push(extension);
        name.into()
    }
}

impl Write for RotatingFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // If either step fails, as with too many open files, keep writing to the open file.
        let _ = self.follow_path();
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.bytes_max {
            let _ = self.rotate();
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_is_rotated_and_the_oldest_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("deep/er/broker.log");
        let mut file = RotatingFile::open(&path, 10, 2).unwrap();
        for line in ["one 6\n", "two 6\n", "three 8\n", "four 7\n", "a line longer than a whole file\n"] {
            file.write_all(line.as_bytes()).unwrap();
        }
        let read = |name: &str| std::fs::read_to_string(path.with_file_name(name)).ok();
        assert_eq!(read("broker.log").unwrap(), "a line longer than a whole file\n");
        assert_eq!(read("broker.log.1").unwrap(), "four 7\n");
        assert_eq!(read("broker.log.2").unwrap(), "three 8\n");
        assert_eq!(read("broker.log.3"), None);
    }

    #[test]
    fn a_log_that_cannot_rotate_continues_and_the_older_files_stay() {
        for in_the_way in ["broker.log.new", "broker.log.3"] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("broker.log");
            let mut file = RotatingFile::open(&path, 10, 3).unwrap();
            ["one 6\n", "two 6\n", "three 8\n"]
                .iter()
                .for_each(|line| file.write_all(line.as_bytes()).unwrap());
            let blocked = directory.path().join(in_the_way);
            std::fs::create_dir_all(blocked.join("not empty")).unwrap();
            for _ in 0..5 {
                file.write_all(b"more 7\n").unwrap();
            }
            let read = |name: &str| std::fs::read_to_string(path.with_file_name(name)).unwrap();
            assert_eq!(read("broker.log"), format!("three 8\n{}", "more 7\n".repeat(5)));
            assert_eq!((read("broker.log.1"), read("broker.log.2")), ("two 6\n".into(), "one 6\n".into()));
            std::fs::remove_dir_all(blocked).unwrap();
            file.write_all(b"last 7\n").unwrap();
            assert_eq!(read("broker.log"), "last 7\n");
            assert_eq!((read("broker.log.2"), read("broker.log.3")), ("two 6\n".into(), "one 6\n".into()));
        }
    }

    #[test]
    fn an_existing_file_is_appended_to() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("namesrv.log");
        for _ in 0..2 {
            RotatingFile::open(&path, 100, 2).unwrap().write_all(b"line\n").unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "line\nline\n");
    }

    #[test]
    fn a_log_that_cannot_be_written_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let taken = directory.path().join("taken");
        std::fs::write(&taken, "a file, no directory").unwrap();
        let error = start(LogTarget::file(&taken, "broker")).unwrap_err();
        assert!(error.to_string().contains("taken/broker.log"), "{error}");
    }

    #[test]
    fn the_log_follows_a_rotation_by_another_program() {
        let rotations: [fn(&Path) -> io::Result<()>; 3] = [
            |path| std::fs::rename(path, path.with_extension("old")),
            |path| std::fs::remove_dir_all(path.parent().unwrap()),
            |path| std::fs::write(path, ""),
        ];
        for rotate in rotations {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("logs/broker.log");
            let mut file = RotatingFile::open(&path, 10, 2).unwrap();
            file.write_all(b"before\n").unwrap();
            rotate(&path).unwrap();
            file.write_all(b"after\n").unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "after\n");
            assert!(!file.sibling_path("1").exists());
        }
    }

    #[test]
    fn a_log_that_a_full_disk_prevented_starts_once_it_can_be_created() {
        let directory = tempfile::tempdir().unwrap();
        let obstacle = directory.path().join("logs");
        std::fs::write(&obstacle, "").unwrap();
        let path = obstacle.join("broker.log");
        let mut file =
            RotatingFile::full_disk_placeholder(io::ErrorKind::StorageFull.into(), &path, 100, 2).unwrap();
        assert!(file.write_all(b"dropped\n").is_err());
        std::fs::remove_file(obstacle).unwrap();
        file.write_all(b"kept\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "kept\n");
    }
}
