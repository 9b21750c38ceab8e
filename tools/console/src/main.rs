//! `mqconsole`: the web console. Everything is in the library beside this file, because `mqlocal` starts one too.

use std::process::ExitCode;

fn main() -> ExitCode {
    daemon::version::set_commit(daemon::version::commit_id!());
    web_console::run_command(std::env::args_os())
}
