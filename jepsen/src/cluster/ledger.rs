//! Records what a run creates on this machine, so that it can be cleaned up after a SIGKILL.
//!
//! A run normally cleans up after itself. The next run reads the ledgers of dead runs and removes what they list:
//! processes by id (if that id still runs the same program), mounts by path, and namespaces by name.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::tool;
use crate::error::{Error, Result};

const FILE: &str = "ledger";

/// The ledger of one run.
#[derive(Debug)]
pub struct CleanupLedger {
    path: PathBuf,
    write_lock: Mutex<()>,
}

/// A resource to clean up.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Entry {
    Harness { pid: u32 },
    Process { pid: u32, program: String },
    Mount { path: String },
    Namespaces { run: u8 },
}

impl Entry {
    fn to_line(&self) -> String {
        match self {
            Self::Harness { pid } => format!("harness {pid}"),
            Self::Process { pid, program } => format!("process {pid} {program}"),
            Self::Mount { path } => format!("mount {path}"),
            Self::Namespaces { run } => format!("namespaces {run}"),
        }
    }

    fn parse(line: &str) -> Option<Self> {
        let (kind, rest) = line.split_once(' ')?;
        match kind {
            "harness" => Some(Self::Harness { pid: rest.parse().ok()? }),
            "process" => {
                let (pid, program) = rest.split_once(' ')?;
                Some(Self::Process { pid: pid.parse().ok()?, program: program.to_owned() })
            }
            "mount" => Some(Self::Mount { path: rest.to_owned() }),
            "namespaces" => Some(Self::Namespaces { run: rest.parse().ok()? }),
            _ => None,
        }
    }
}

impl CleanupLedger {
    /// Where runs keep their stores and ledgers.
    pub fn home() -> PathBuf {
        std::env::temp_dir().join("trireme-jepsen")
    }

    /// Opens a ledger in the working directory of a run.
    pub fn open(work_dir: &Path) -> Result<Self> {
        let ledger = Self { path: work_dir.join(FILE), write_lock: Mutex::new(()) };
        ledger.write(&Entry::Harness { pid: std::process::id() })?;
        Ok(ledger)
    }

    /// Records a started process.
    pub fn record_process(&self, pid: u32, program: &str) -> Result<()> {
        self.write(&Entry::Process { pid, program: program.to_owned() })
    }

    /// Records a mount point, before it is mounted.
    pub fn record_mount(&self, path: &Path) -> Result<()> {
        self.write(&Entry::Mount { path: path.display().to_string() })
    }

    /// Records a run's namespaces and bridge, before they are created.
    pub fn record_namespaces(&self, run: u8) -> Result<()> {
        self.write(&Entry::Namespaces { run })
    }

    fn write(&self, entry: &Entry) -> Result<()> {
        let _guard = self.write_lock.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let to_error = |source| Error::File { action: "writing", path: self.path.clone(), source };
        let mut file = OpenOptions::new().create(true).append(true).open(&self.path).map_err(to_error)?;
        writeln!(file, "{}", entry.to_line()).map_err(to_error)
    }

    /// Removes what dead runs left; returns the working directories that were cleared.
    pub fn clear_dead_runs() -> Result<Vec<PathBuf>> {
        let home = Self::home();
        let mut cleared = Vec::new();
        let Ok(entries) = std::fs::read_dir(&home) else { return Ok(cleared) };
        for work_dir in entries.filter_map(|entry| entry.ok().map(|entry| entry.path())) {
            let Ok(text) = std::fs::read_to_string(work_dir.join(FILE)) else { continue };
            let entries: Vec<Entry> = text.lines().filter_map(Entry::parse).collect();
            let harness = entries.iter().find_map(|entry| match entry {
                Entry::Harness { pid } => Some(*pid),
                _ => None,
            });
            // A ledger without its first line belongs to a run that is just starting.
            if harness.is_none_or(|pid| is_running(pid, "jepsen")) {
                continue;
            }
            for entry in entries.iter().rev() {
                clear(entry);
            }
            std::fs::remove_dir_all(&work_dir).map_err(|source| Error::File {
                action: "removing",
                path: work_dir.clone(),
                source,
            })?;
            cleared.push(work_dir);
        }
        Ok(cleared)
    }
}

fn clear(entry: &Entry) {
    match entry {
        Entry::Harness { .. } => {}
        Entry::Process { pid, program } if is_running(*pid, program) => {
            let _ = tool::run(&["kill", "-KILL", &pid.to_string()]);
        }
        Entry::Process { .. } => {}
        Entry::Mount { path } => {
            let _ = tool::run(&["umount", "-l", path]);
        }
        Entry::Namespaces { run } => {
            for member in 0..20 {
                if Path::new(&format!("/run/netns/tj{run}-{member}")).exists() {
                    let _ = tool::ip(&["netns", "del", &format!("tj{run}-{member}")]);
                    let _ = tool::ip(&["link", "del", &format!("tjv{run}-{member}")]);
                }
            }
            let _ = tool::ip(&["link", "del", &format!("tjb{run}")]);
        }
    }
}

/// Whether a process of that id runs that program: the system reuses ids.
fn is_running(pid: u32, program: &str) -> bool {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line).contains(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip() {
        for entry in [
            Entry::Harness { pid: 1 },
            Entry::Process { pid: 2, program: "mqbroker".to_owned() },
            Entry::Mount { path: "/a b/c".to_owned() },
            Entry::Namespaces { run: 7 },
        ] {
            assert_eq!(Entry::parse(&entry.to_line()), Some(entry));
        }
        assert_eq!(Entry::parse("nonsense"), None);
    }

    #[test]
    fn a_process_is_identified_by_its_program() {
        assert!(!is_running(std::process::id(), "some other program"));
        assert!(!is_running(u32::MAX, "anything"));
    }
}
