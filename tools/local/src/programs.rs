//! The other programs in this binary. Packages ship it once, with a link for each name.

use std::env::{args, args_os};
use std::path::PathBuf;
use std::process::ExitCode;

/// Runs the program that this process was called as. Returns `None` for any other name, which means `mqlocal`.
pub(crate) fn run_by_name() -> Option<ExitCode> {
    let called_as = PathBuf::from(args_os().next()?);
    let name = called_as.file_name()?.to_str()?;
    let run: fn() -> ExitCode = match name {
        "mqnamesrv" => || namesrv::run_command(args_os()),
        "mqbroker" => || broker::run_command(args_os()),
        "mqproxy" => || broker::run_proxy_command(args_os()),
        "mqconsole" => || web_console::run_command(args_os()),
        "mqadmin" => || admin::run_program(args().skip(1)),
        "mqshutdown" => daemon::process::run_command,
        "mqbench" => || std::process::Termination::report(bench::run_program()),
        _ => return None,
    };
    // `top` and `pkill` use this name. It is `mqlocal` if a launcher has set the first argument instead of following a link.
    let _ = std::fs::write("/proc/self/comm", name);
    Some(run())
}
