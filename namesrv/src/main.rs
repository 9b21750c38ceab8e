//! `mqnamesrv`: the name server as a program.

use std::process::ExitCode;

fn main() -> ExitCode {
    daemon::version::set_commit(daemon::version::commit_id!());
    namesrv::run_command(std::env::args_os())
}
