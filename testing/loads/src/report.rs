//! Prints one line per run, with fixed columns for easy comparison.

use crate::load::{LoadResult, SendOptions};

/// Prints the results of one run.
pub(crate) fn print_one(name: &str, load: &SendOptions, result: &LoadResult) {
    println!(
        "{name:<8} {:>3} x {:<4} {:>5} B  {:>9.0} msg/s  {:>9.0} msg/CPU-s  p50 {:>6} us  p99 {:>6} us  p99.9 {:>7} us  max {:>7} us  refused {}",
        load.connections,
        load.in_flight,
        load.size,
        result.per_second(),
        result.per_cpu_second(),
        result.latency.value_at_quantile(0.50),
        result.latency.value_at_quantile(0.99),
        result.latency.value_at_quantile(0.999),
        result.latency.max(),
        result.refused,
    );
}
