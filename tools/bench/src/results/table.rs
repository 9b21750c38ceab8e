//! Runs side by side, with their ratios to the first.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::text::{headline, mebibytes};
use super::{Latency, RunResults};

/// A run and its name.
pub(crate) type NamedRun = (String, RunResults);

/// One metric across all runs.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Row {
    pub(super) name: String,
    /// Decimal places.
    pub(super) decimals: usize,
    pub(super) cells: Vec<Option<f64>>,
}

impl Row {
    /// A cell as text, with its ratio to the first.
    pub(super) fn cell(&self, run: usize) -> (String, String) {
        let Some(value) = self.cells[run] else { return ("-".to_owned(), String::new()) };
        let ratio = match self.cells[0] {
            Some(first) if run > 0 && first > 0.0 => format!("x {:.2}", value / first),
            _ => String::new(),
        };
        (format!("{value:.*}", self.decimals), ratio)
    }
}

/// The metrics that can be compared.
pub(super) fn rows(runs: &[NamedRun]) -> Vec<Row> {
    let row = |name: &str, decimals, metric: &dyn Fn(&RunResults) -> Option<f64>| Row {
        name: name.to_owned(),
        decimals,
        cells: runs.iter().map(|(_, results)| metric(results)).collect(),
    };
    let received = |results: &RunResults| results.end_to_end.as_ref().map(|_| results.received_per_second);
    let mut rows = vec![
        row("target rate, msg/s", 0, &RunResults::rate),
        row("acknowledged, msg/s", 0, &|results| Some(results.acknowledged_per_second)),
        row("received, msg/s", 0, &received),
    ];
    for (at, name) in Latency::NAMES.iter().enumerate() {
        let ms = |latency: &Latency| latency.percentiles()[at] as f64 / 1e3;
        rows.push(row(&format!("send {name}, ms"), 3, &|results| Some(ms(&results.send))));
    }
    for (at, name) in Latency::NAMES.iter().enumerate() {
        let ms = |latency: &Latency| latency.percentiles()[at] as f64 / 1e3;
        rows.push(row(&format!("end to end {name}, ms"), 3, &|results| results.end_to_end.as_ref().map(ms)));
    }
    let if_processes = |metric: &dyn Fn(&RunResults) -> f64, results: &RunResults| {
        (!results.processes.is_empty()).then(|| metric(results))
    };
    let per_cpu = |results: &RunResults| results.messages_per_cpu_second(&results.processes);
    let memory = |results: &RunResults| results.processes.iter().map(mebibytes).sum::<f64>();
    rows.extend([
        row("msg/CPU-s of the processes", 0, &|results| if_processes(&per_cpu, results)),
        row("memory of the processes, MiB", 1, &|results| if_processes(&memory, results)),
        row("msg/CPU-s of mqbench", 0, &|results| {
            Some(results.messages_per_cpu_second(std::slice::from_ref(&results.generator)))
        }),
        row("longest ack gap, ms", 1, &|results| Some(results.longest_silence_us as f64 / 1e3)),
        row("refused", 0, &|results| Some(results.counts.refused as f64)),
        row("lost connections", 0, &|results| Some(results.counts.lost_connections as f64)),
    ]);
    rows.retain(|row| row.cells.iter().any(Option::is_some));
    rows
}

/// The settings in which the runs differ, with each run's value. The rate is listed with the metrics instead.
pub(super) fn differing_settings(runs: &[NamedRun]) -> Vec<(String, Vec<String>)> {
    let names: BTreeSet<&String> =
        runs.iter().flat_map(|(_, results)| results.settings.keys()).filter(|name| *name != "rate").collect();
    let values = |name: &String| {
        let value = |(_, results): &NamedRun| match results.settings.get(name) {
            Some(serde_json::Value::String(text)) => text.clone(),
            Some(value) => value.to_string(),
            None => "-".to_owned(),
        };
        runs.iter().map(value).collect::<Vec<_>>()
    };
    let all = names.into_iter().map(|name| (name.clone(), values(name)));
    all.filter(|(_, values)| values.iter().any(|value| *value != values[0])).collect()
}

/// The table as text.
pub(crate) fn compare(runs: &[NamedRun]) -> String {
    let mut lines = vec![vec![String::new()]];
    lines[0].extend(runs.iter().map(|(name, _)| name.clone()));
    for (name, values) in differing_settings(runs) {
        lines.push([name].into_iter().chain(values).collect());
    }
    for row in rows(runs) {
        let cells = (0..runs.len()).map(|run| {
            let (value, ratio) = row.cell(run);
            if run == 0 { value } else { format!("{value}  {ratio:>8}") }
        });
        lines.push([row.name.clone()].into_iter().chain(cells).collect());
    }
    let widths: Vec<usize> = (0..=runs.len())
        .map(|column| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or_default())
        .collect();
    let mut text = String::new();
    for (name, results) in runs {
        let _ = writeln!(text, "{name}: {}", headline(results));
        for warning in results.warnings() {
            let _ = writeln!(text, "{name}: {warning}");
        }
    }
    for line in lines {
        let _ = write!(text, "{:<width$}", line[0], width = widths[0]);
        for (cell, width) in line.iter().zip(&widths).skip(1) {
            let _ = write!(text, "   {cell:>width$}");
        }
        text.push('\n');
    }
    text
}
