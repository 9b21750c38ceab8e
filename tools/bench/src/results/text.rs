//! The results as text.

use std::fmt::Write as _;

use super::{Latency, ProcessUsage, RunResults};

/// What the run did, in a few words.
pub(super) fn headline(results: &RunResults) -> String {
    let number = |name| results.number(name);
    let is_on = |name| results.settings.get(name).and_then(serde_json::Value::as_bool) == Some(true);
    let mut words = format!("{} producers x {}", number("producers"), number("in_flight"));
    if number("consumers") > 0 {
        let how = if is_on("pop") { " that pop" } else { "" };
        let _ = write!(words, ", {} consumers{how}", number("consumers"));
    }
    let _ = write!(words, ", {} B", number("size"));
    if number("batch") > 1 {
        let _ = write!(words, " in batches of {}", number("batch"));
    }
    for (name, kind) in [("one_way", "one-way"), ("transactions", "transactions")] {
        if is_on(name) {
            let _ = write!(words, ", {kind}");
        }
    }
    if number("delay_ms") > 0 {
        let _ = write!(words, ", delivered after {} ms", number("delay_ms"));
    }
    match results.rate() {
        Some(rate) => {
            let _ = write!(words, ", {rate:.0} msg/s");
        }
        None => words.push_str(", as fast as possible"),
    }
    let _ = write!(words, ", {:.0} s", results.seconds);
    if results.brokers.len() > 1 {
        let _ = write!(words, ", {} brokers", results.brokers.len());
    }
    words
}

/// The results of one run.
pub(crate) fn describe(results: &RunResults) -> String {
    let mut text = format!("{}\n", headline(results));
    let mut rate = |name: &str, per_second: f64| {
        let megabytes = per_second * results.number("size") as f64 / 1e6;
        let _ = writeln!(text, "{name:<14}{per_second:>10.0} msg/s {megabytes:>9.1} MB/s");
    };
    rate("acknowledged", results.acknowledged_per_second);
    if results.end_to_end.is_some() {
        rate("received", results.received_per_second);
    }
    let _ = write!(text, "{:<14}", "latency, ms");
    for name in Latency::NAMES {
        let _ = write!(text, "{name:>10}");
    }
    text.push('\n');
    let (end_to_end, late) = (results.end_to_end.as_ref(), results.late.as_ref());
    for (name, latency) in [("send", Some(&results.send)), ("end to end", end_to_end), ("mqbench late", late)]
    {
        let Some(latency) = latency else { continue };
        let _ = write!(text, "{name:<14}");
        for us in latency.percentiles() {
            let _ = write!(text, "{:>10.3}", us as f64 / 1e3);
        }
        text.push('\n');
    }
    let _ = writeln!(text, "{:<24}{:>10}{:>14}{:>14}", "process", "CPU cores", "msg/CPU-s", "memory, MiB");
    for process in results.processes.iter().chain([&results.generator]) {
        let name = format!("{} {}", process.pid, process.name);
        let _ = writeln!(
            text,
            "{name:<24}{:>10.2}{:>14.0}{:>14.1}",
            process.cpu_seconds / results.seconds.max(0.001),
            results.messages_per_cpu_second(std::slice::from_ref(process)),
            mebibytes(process),
        );
    }
    let counts = results.counts;
    let _ = writeln!(
        text,
        "refused {}  repeated {}  lost connections {}  longest time without an acknowledgement {:.1} ms",
        counts.refused,
        counts.repeated,
        counts.lost_connections,
        results.longest_silence_us as f64 / 1e3,
    );
    for refusal in &results.refusals {
        let _ = writeln!(text, "response code {} x {}: {}", refusal.code, refusal.count, refusal.remark);
    }
    for warning in results.warnings() {
        let _ = writeln!(text, "{warning}");
    }
    text
}

pub(super) fn mebibytes(process: &ProcessUsage) -> f64 {
    process.memory_bytes as f64 / f64::from(1 << 20)
}
