//! `mqadmin`: RocketMQ's administration tool. The code is in the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    admin::run_program(std::env::args().skip(1))
}
