//! The program `mqlocal`, which contains all the others.

fn main() -> std::process::ExitCode {
    local::run_program(commit_id::commit_id!())
}
