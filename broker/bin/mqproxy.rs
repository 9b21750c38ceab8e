//! `mqproxy`: the gRPC endpoint as a program of its own.

use std::process::ExitCode;

/// Every message needs a handful of small allocations, made on one thread and freed on another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    daemon::version::set_commit(daemon::version::commit_id!());
    broker::run_proxy_command(std::env::args_os())
}
