//! A server as a child process: started from this very binary, in a process group of its own, ended by its id.
//!
//! Always true: no server outlives the `mqlocal` that started it, because the server is killed when `mqlocal` ends, for whatever
//! reason. Linux ties a child to the thread that started it, so servers are started from the main thread only.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::Context;
use launcher::Process;
use rustix::process::{Pid, getppid};

use crate::layout::Node;
use crate::platform;

/// Holds the id of the process that a server belongs to. Without it, `mqlocal broker` is just a broker.
const PARENT_VARIABLE: &str = "MQLOCAL_PARENT";
/// How many lines of a log are shown when a server has ended.
pub(crate) const LAST_LINES: usize = 8;

/// The kind of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Namesrv,
    Broker,
    Console,
}

impl Role {
    /// The word by which `mqlocal` starts itself again, and by which `mqshutdown` knows the process.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Namesrv => "namesrv",
            Self::Broker => "broker",
            Self::Console => "console",
        }
    }

    /// The role of that word.
    pub(crate) fn from_word(word: &str) -> Option<Self> {
        [Self::Namesrv, Self::Broker, Self::Console].into_iter().find(|role| role.word() == word)
    }
}

/// Ties this server to the process that started it; fails when that process has ended already.
pub(crate) fn follow_parent() -> Result<(), ExitCode> {
    let Some(parent) = std::env::var(PARENT_VARIABLE).ok().and_then(|text| text.parse::<i32>().ok()) else {
        return Ok(());
    };
    let tied = platform::end_with_parent().is_ok();
    // This check comes after the tie: it finds a parent that ended before, and the tie handles one that ends later.
    if tied && getppid() == Pid::from_raw(parent) { Ok(()) } else { Err(ExitCode::FAILURE) }
}

/// Starts a server with `settings` over those of its files; its output goes to its log file, from the beginning.
pub(crate) fn start(node: &Node, role: Role, settings: &[(String, String)]) -> anyhow::Result<Process> {
    File::create(&node.log).with_context(|| format!("creating {}", node.log.display()))?;
    let files = std::iter::once(&node.config).chain(&node.further);
    let mut command = Command::new(std::env::current_exe()?);
    command
        // How processes are listed, and found by `mqshutdown`.
        .arg0("mqlocal")
        .arg(role.word())
        .args(files.flat_map(|file| [OsStr::new("-c"), file.as_os_str()]))
        .args(settings.iter().map(|(key, value)| format!("--set={key}={value}")))
        .env(PARENT_VARIABLE, std::process::id().to_string())
        // Ctrl-C at the terminal must reach only `mqlocal`, which stops the servers in order.
        .process_group(0);
    let mut process = Process::new(&node.name, command, node.log.clone());
    process.start()?;
    Ok(process)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_are_known_by_the_words_that_mqshutdown_looks_for() {
        for role in [Role::Namesrv, Role::Broker] {
            assert_eq!(Role::from_word(role.word()), Some(role));
            let known = daemon::process::Role::from_word(role.word()).unwrap();
            assert!(known.is_played_by(&["mqlocal", role.word(), "-c", "x"]));
        }
        assert_eq!(Role::from_word("serve"), None);
    }
}
