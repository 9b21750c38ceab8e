//! Ends the process after an unrecoverable error.

use std::fmt;

use runtime::SimulatedProcess;

/// Exit status of [`fatal`]: `EX_SOFTWARE` of `sysexits.h`, distinct from that of a failed start.
pub const EXIT_FATAL: i32 = 70;

/// Logs the reason, prints it on stderr and ends the process at once, without any clean-up: after a failed fsync or a
/// panic none can be trusted. In a simulation only the simulated process ends.
pub fn fatal(reason: impl fmt::Display) -> ! {
    tracing::error!("fatal: {reason}");
    SimulatedProcess::exit_simulated(&reason.to_string());
    crate::output::print_error(&format!("fatal: {reason}"));
    std::process::exit(EXIT_FATAL)
}
