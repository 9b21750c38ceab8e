//! The options that `pull` and `pop` share.

use std::net::SocketAddr;
use std::time::Instant;

use bench::cpu;

/// What to read, and for how long.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ReadOptions {
    /// Broker address.
    #[arg(long)]
    pub(crate) broker: SocketAddr,
    /// ID of a process whose CPU time is measured; repeat for a group of replicas.
    #[arg(long)]
    pub(crate) pid: Vec<u32>,
    /// Maximum messages per request; push consumers use 32.
    #[arg(long, default_value_t = 32)]
    pub(crate) batch: i32,
    /// Warm-up time, in seconds.
    #[arg(long, default_value_t = 1)]
    pub(crate) warmup: u64,
    /// Measurement time, in seconds.
    #[arg(long, default_value_t = 5)]
    pub(crate) seconds: u64,
    /// Use TLS.
    #[arg(long)]
    pub(crate) tls: bool,
    /// Topic.
    #[arg(long, default_value = "BENCH")]
    pub(crate) topic: String,
}

impl ReadOptions {
    /// The start and end of the measurement, if the load starts now.
    pub(crate) fn measurement_window(&self) -> (Instant, Instant) {
        cpu::measurement_window(self.warmup, self.seconds)
    }
}
