//! Runs system tools and waits for them. Blocking: the fault injector has its own thread.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::error::{Error, Result};

/// Whether a program is on the path.
pub fn exists(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let system = ["/usr/sbin", "/sbin", "/usr/bin", "/bin"].map(std::path::PathBuf::from);
    std::env::split_paths(&path).chain(system).any(|directory| directory.join(name).exists())
}

/// Runs a command and returns what it printed.
pub fn run(args: &[&str]) -> Result<String> {
    let output = command(args).stdin(Stdio::null()).output();
    let output = output.map_err(|source| Error::ToolMissing { tool: args.join(" "), source })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let output = format!("{} {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    Err(Error::ToolFailed { command: args.join(" "), output })
}

/// Runs `ip` with these arguments.
pub fn ip(args: &[&str]) -> Result<()> {
    let all: Vec<&str> = std::iter::once("ip").chain(args.iter().copied()).collect();
    run(&all).map(|_| ())
}

/// Runs a command that reads `input`.
pub fn run_with_input(args: &[&str], input: &str) -> Result<()> {
    let to_error = |source| Error::ToolMissing { tool: args.join(" "), source };
    let mut child = command(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(to_error)?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes()).map_err(to_error)?;
    }
    let output = child.wait_with_output().map_err(to_error)?;
    if output.status.success() {
        return Ok(());
    }
    let output = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(Error::ToolFailed { command: args.join(" "), output })
}

/// Builds a command with the system directories appended to its `PATH`.
pub fn command(args: &[&str]) -> Command {
    let mut command = Command::new(args.first().copied().unwrap_or("true"));
    let path = std::env::var("PATH").unwrap_or_default();
    command.args(args.iter().skip(1)).env("PATH", format!("{path}:/usr/sbin:/sbin:/usr/bin:/bin"));
    command
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_failing_tool_returns_an_error() {
        assert_eq!(run(&["echo", "hello"]).unwrap().trim(), "hello");
        assert_matches!(run(&["false"]), Err(Error::ToolFailed { .. }));
        assert_matches!(run(&["no-such-tool-here"]), Err(Error::ToolMissing { .. }));
        assert!(run_with_input(&["grep", "-q", "needle"], "a needle\n").is_ok());
        assert!(run_with_input(&["grep", "-q", "needle"], "hay\n").is_err());
        assert!(exists("sh") && !exists("no-such-tool-here"));
    }
}
