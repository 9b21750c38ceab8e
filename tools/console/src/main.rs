//! The `mqconsole` binary. The code is in the library, because `mqlocal` embeds a console too.

use std::process::ExitCode;

fn main() -> ExitCode {
    daemon::version::set_commit(daemon::version::commit_id!());
    web_console::run_command(std::env::args_os())
}
