//! Finds running servers and asks them to stop: `mqshutdown broker|namesrv`.
//!
//! A server is recognized by its command line: `mqbroker`, `mqnamesrv`, or the all-in-one program's `mqlocal broker` or
//! `mqlocal namesrv`. It gets a SIGTERM, which starts a graceful shutdown.

use std::io::Write;
use std::process::ExitCode;

use rustix::process::{Pid, Signal};

use crate::platform;

/// The servers that can be asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRole {
    /// `mqbroker`.
    Broker,
    /// `mqnamesrv`.
    Namesrv,
}

impl ServerRole {
    /// From the argument of `mqshutdown`.
    pub fn from_word(word: &str) -> Option<Self> {
        match word {
            "broker" => Some(Self::Broker),
            "namesrv" => Some(Self::Namesrv),
            _ => None,
        }
    }

    /// The name of its program.
    pub fn program(self) -> &'static str {
        match self {
            Self::Broker => "mqbroker",
            Self::Namesrv => "mqnamesrv",
        }
    }

    fn word(self) -> &'static str {
        match self {
            Self::Broker => "broker",
            Self::Namesrv => "namesrv",
        }
    }

    /// Whether a process with these arguments has this role.
    pub fn matches_command_line(self, arguments: &[&str]) -> bool {
        let Some(program) = arguments.first() else { return false };
        let program = program.rsplit('/').next().unwrap_or(program);
        let first = arguments.get(1).copied().unwrap_or_default();
        program == self.program()
            || (program == "mqlocal" && (first == self.word() || first == self.program()))
    }
}

/// The processes with this role, except this one, in ascending order.
pub fn find(role: ServerRole) -> Vec<u32> {
    matching_pids(&platform::command_lines(), role, std::process::id())
}

fn matching_pids(lines: &[(u32, String)], role: ServerRole, own_pid: u32) -> Vec<u32> {
    let has_role = |line: &str| role.matches_command_line(&line.split('\0').collect::<Vec<_>>());
    let mut pids: Vec<u32> =
        lines.iter().filter(|(pid, line)| *pid != own_pid && has_role(line)).map(|(pid, _)| *pid).collect();
    pids.sort_unstable();
    pids
}

/// Sends SIGTERM.
pub fn terminate(pid: u32) -> std::io::Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(std::io::ErrorKind::InvalidInput)?;
    Ok(rustix::process::kill_process(pid, Signal::TERM)?)
}

/// Runs `mqshutdown` with the arguments of this process.
pub fn run_command() -> ExitCode {
    let word = std::env::args().nth(1).unwrap_or_default();
    let (lines, status) = match word.as_str() {
        "-V" | "--version" => (vec![concat!("mqshutdown ", env!("CARGO_PKG_VERSION")).to_owned()], 0),
        word => shut_down(word, find, terminate),
    };
    writeln!(std::io::stdout(), "{}", lines.join("\n")).map_or(ExitCode::FAILURE, |()| ExitCode::from(status))
}

/// What `mqshutdown` does: its output, line by line, and its exit status, as in RocketMQ's script.
pub fn shut_down(
    word: &str,
    find: impl Fn(ServerRole) -> Vec<u32>,
    stop: impl Fn(u32) -> std::io::Result<()>,
) -> (Vec<String>, u8) {
    let Some(role) = ServerRole::from_word(word) else {
        return (vec!["Usage: mqshutdown broker | namesrv".to_owned()], 1);
    };
    let program = role.program();
    let pids = find(role);
    if pids.is_empty() {
        return (vec![format!("No {program} running.")], 1);
    }
    let pid_list = pids.iter().map(u32::to_string).collect::<Vec<_>>().join(" ");
    let mut lines = vec![format!("The {program}({pid_list}) is running...")];
    for pid in pids {
        if let Err(error) = stop(pid) {
            lines.push(format!("Send shutdown request to {program}({pid}) failed: {error}"));
            return (lines, 1);
        }
    }
    lines.push(format!("Send shutdown request to {program}({pid_list}) OK"));
    (lines, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_recognized_by_its_program_or_its_subcommand() {
        for arguments in [&["mqbroker"][..], &["/opt/mq/bin/mqbroker", "-c", "x"], &["./mqlocal", "broker"]] {
            assert!(ServerRole::Broker.matches_command_line(arguments), "{arguments:?}");
            assert!(!ServerRole::Namesrv.matches_command_line(arguments), "{arguments:?}");
        }
        for arguments in
            [&[][..], &["vim", "mqbroker"], &["mqbroker-old"], &["mqlocal", "--demo"], &["mqlocal"]]
        {
            assert!(!ServerRole::Broker.matches_command_line(arguments), "{arguments:?}");
        }
        assert!(ServerRole::Namesrv.matches_command_line(&["target/release/mqnamesrv", ""]));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn processes_are_found_by_their_command_lines() {
        let proc = tempfile::tempdir().unwrap();
        for (pid, line) in
            [("30", "mqbroker\0-c\0a\0"), ("4", "bin/mqbroker\0"), ("5", "sh\0"), ("self", "mqbroker\0")]
        {
            std::fs::create_dir(proc.path().join(pid)).unwrap();
            std::fs::write(proc.path().join(pid).join("cmdline"), line).unwrap();
        }
        std::fs::create_dir(proc.path().join("6")).unwrap();
        let lines = platform::linux::read_command_lines(proc.path());
        assert_eq!(matching_pids(&lines, ServerRole::Broker, 1), [4, 30]);
        assert_eq!(matching_pids(&lines, ServerRole::Broker, 30), [4], "never itself");
        assert_eq!(matching_pids(&lines, ServerRole::Namesrv, 1), [0; 0]);
    }

    #[test]
    fn mqshutdown_prints_what_rocketmq_prints() {
        let (lines, status) = shut_down("broker", |_| vec![7, 8], |_| Ok(()));
        assert_eq!(lines, ["The mqbroker(7 8) is running...", "Send shutdown request to mqbroker(7 8) OK"]);
        assert_eq!(status, 0);
        assert_eq!(
            shut_down("namesrv", |_| vec![], |_| Ok(())),
            (vec!["No mqnamesrv running.".to_owned()], 1)
        );
        assert_eq!(shut_down("proxy", |_| vec![], |_| Ok(())).1, 1);
        let refused = shut_down("broker", |_| vec![7], |_| Err(std::io::ErrorKind::PermissionDenied.into()));
        assert_eq!(refused.1, 1);
    }

    #[test]
    fn a_process_that_was_asked_to_stop_stops() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        terminate(child.id()).unwrap();
        assert!(!child.wait().unwrap().success());
        assert!(terminate(0).is_err());
    }
}
