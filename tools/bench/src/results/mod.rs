//! The results of a run, and their output as JSON, text and HTML. The JSON file suffices to regenerate the others.

mod chart;
mod latency;
mod machine;
mod page;
mod table;
mod text;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use table::{NamedRun, compare};

pub(crate) use latency::{Latency, new_histogram};
pub(crate) use machine::Machine;
pub(crate) use page::page;
pub(crate) use text::describe;

/// The version of the JSON format. Increment it when an older reader would misinterpret a file.
pub(crate) const FORMAT: u32 = 1;
/// The target rate counts as reached if this fraction of it was acknowledged.
const REACHED_RATIO: f64 = 0.99;
/// Above this CPU utilization, the generator may be the bottleneck.
const SATURATED_RATIO: f64 = 0.9;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RunResults {
    /// [`FORMAT`]
    pub(crate) format: u32,
    /// The version of this program.
    pub(crate) version: String,
    /// When the measurement started, in Unix milliseconds.
    pub(crate) started_unix_ms: u64,
    /// The machine that generated the load.
    pub(crate) machine: Machine,
    /// The options of the run, by name.
    pub(crate) settings: BTreeMap<String, Value>,
    /// The names of the brokers under load.
    pub(crate) brokers: Vec<String>,
    /// The measured time.
    pub(crate) seconds: f64,
    /// Messages acknowledged per second within the measured time.
    pub(crate) acknowledged_per_second: f64,
    /// Messages that consumers received per second within the measured time.
    pub(crate) received_per_second: f64,
    /// Counts of the messages that were scheduled within the measured time.
    pub(crate) counts: MessageCounts,
    /// The responses other than success.
    pub(crate) refusals: Vec<RefusalCount>,
    /// The longest time in which a broker acknowledged no message, in microseconds.
    pub(crate) longest_silence_us: u64,
    /// The latency from a message's scheduled send time to its acknowledgement.
    pub(crate) send: Latency,
    /// The latency from a message's scheduled send time to its receipt by a consumer.
    pub(crate) end_to_end: Option<Latency>,
    /// At a fixed rate: how late this program woke up for each request. Both latencies include that delay.
    #[serde(default)]
    pub(crate) late: Option<Latency>,
    /// The statistics of each measured second.
    pub(crate) series: Vec<SecondStats>,
    /// The monitored server processes.
    pub(crate) processes: Vec<ProcessUsage>,
    /// This program itself.
    pub(crate) generator: ProcessUsage,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MessageCounts {
    /// Acknowledged.
    pub(crate) sent: u64,
    /// Received by a consumer.
    pub(crate) received: u64,
    /// Refused, and not retried.
    pub(crate) refused: u64,
    /// Sent, and still without a response at the end.
    pub(crate) unanswered: u64,
    /// Scheduled but never sent, because the producers were backed up.
    pub(crate) never_sent: u64,
    /// Retried after a refusal or a lost connection.
    pub(crate) repeated: u64,
    pub(crate) lost_connections: u64,
}

impl MessageCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.sent += other.sent;
        self.received += other.received;
        self.refused += other.refused;
        self.unanswered += other.unanswered;
        self.never_sent += other.never_sent;
        self.repeated += other.repeated;
        self.lost_connections += other.lost_connections;
    }
}

/// The refusals with one response code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RefusalCount {
    pub(crate) code: i32,
    pub(crate) count: u64,
    /// The remark of the first such response.
    pub(crate) remark: String,
}

/// One second of the measurement. The last one of a run that was interrupted is shorter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SecondStats {
    /// The end of this second, in seconds since the start of the measurement.
    pub(crate) at: f64,
    pub(crate) acknowledged_per_second: f64,
    pub(crate) received_per_second: f64,
    /// The latency of the messages acknowledged in this second.
    pub(crate) send: LatencySummary,
    /// The latency of the messages received in this second.
    pub(crate) end_to_end: LatencySummary,
}

/// Latencies in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LatencySummary {
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
    pub(crate) max_us: u64,
}

/// What a process used during the measurement.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProcessUsage {
    pub(crate) pid: u32,
    pub(crate) name: String,
    /// User and system time of all threads.
    pub(crate) cpu_seconds: f64,
    /// Resident memory at the end.
    pub(crate) memory_bytes: u64,
}

/// Prints the results in these files, and optionally writes an HTML page.
pub(crate) fn report(files: &[PathBuf], html: Option<&Path>) -> anyhow::Result<()> {
    let read = |file: &PathBuf| Ok((name_of(file), RunResults::read(file)?));
    let runs = files.iter().map(read).collect::<anyhow::Result<Vec<NamedRun>>>()?;
    match &runs[..] {
        [(_, results)] => print!("{}", describe(results)),
        runs => print!("{}", compare(runs)),
    }
    if let Some(html) = html {
        std::fs::write(html, page(&runs)).with_context(|| format!("writing {}", html.display()))?;
    }
    Ok(())
}

/// A run is named after its file's stem.
fn name_of(file: &Path) -> String {
    file.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

impl RunResults {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let context = || format!("reading {}", path.display());
        let bytes = std::fs::read(path).with_context(context)?;
        Self::parse(&bytes).with_context(context)
    }

    fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let Head { format } = serde_json::from_slice(bytes).context("not an mqbench result file")?;
        ensure!(format == FORMAT, "the file has format {format}; this program reads format {FORMAT}");
        Ok(serde_json::from_slice(bytes)?)
    }

    pub(crate) fn write(&self, path: &Path) -> anyhow::Result<()> {
        let mut text = serde_json::to_vec(self)?;
        text.push(b'\n');
        std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
    }

    /// The target rate, if any.
    pub(crate) fn rate(&self) -> Option<f64> {
        self.settings.get("rate")?.as_f64()
    }

    /// A setting that is a number.
    fn number(&self, setting: &str) -> u64 {
        self.settings.get(setting).and_then(Value::as_u64).unwrap_or_default()
    }

    /// Messages per CPU second of these processes together.
    fn messages_per_cpu_second(&self, processes: &[ProcessUsage]) -> f64 {
        let cpu: f64 = processes.iter().map(|process| process.cpu_seconds).sum();
        self.acknowledged_per_second * self.seconds / cpu.max(0.01)
    }

    /// Warnings about conditions that make the results unreliable.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(rate) = self.rate()
            && self.acknowledged_per_second < rate * REACHED_RATIO
        {
            warnings.push(format!(
                "The rate was not reached: {:.0} of {rate:.0} messages per second were acknowledged.",
                self.acknowledged_per_second
            ));
        }
        let threads = self.number("threads").max(1) as f64;
        let busy = self.generator.cpu_seconds / self.seconds.max(0.001) / threads;
        if busy > SATURATED_RATIO {
            warnings.push(format!(
                "mqbench itself was busy for {:.0} % of the time, and may have been the bottleneck: give it more --threads.",
                busy * 100.0
            ));
        }
        let MessageCounts { sent, received, refused, unanswered, never_sent, .. } = self.counts;
        if refused > 0 {
            warnings.push(format!("The brokers refused {refused} messages."));
        }
        if unanswered > 0 {
            warnings.push(format!("{unanswered} messages were sent and got no response."));
        }
        if never_sent > 0 {
            warnings.push(format!(
                "{never_sent} messages were due but never sent. The time that they waited counts as their latency."
            ));
        }
        if self.end_to_end.is_some() && received < sent {
            warnings.push(format!("{} messages were acknowledged but not received.", sent - received));
        }
        warnings
    }
}

#[cfg(test)]
#[path = "results_tests.rs"]
mod tests;
