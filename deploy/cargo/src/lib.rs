//! Launchers for `cargo install`: each execs the `mqlocal` in its directory, with the launcher's name as `argv[0]`.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// Replaces this process with the program `name`. Returns only if that fails.
pub fn launch(name: &str) -> ExitCode {
    let shared = std::env::current_exe().unwrap_or_default().with_file_name("mqlocal");
    let error = Command::new(&shared).arg0(name).args(std::env::args_os().skip(1)).exec();
    eprintln!(
        "{name}: cannot run {}: {error}. Install all programs again: cargo install --git URL trireme",
        shared.display()
    );
    ExitCode::from(127)
}
