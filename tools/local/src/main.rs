//! The program `mqlocal`.

fn main() -> std::process::ExitCode {
    local::run_program(daemon::version::commit_id!())
}
