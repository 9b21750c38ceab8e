//! Compares our metrics page with RocketMQ's after the same operations.
//!
//! Series about the scenario's topics and groups must have the same labels, and counters the same values. For all
//! others, the metric and label names must exist. Ours may have more.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};

use crate::report::CheckResult;

/// The name prefix of the scenario's topics and groups.
const SCENARIO_PREFIX: &str = "tools-tools-say-";

/// Metrics whose values must be equal. The others are durations, or depend on the scrape time.
const COUNTERS: [&str; 11] = [
    "rocketmq_messages_in_total",
    "rocketmq_messages_out_total",
    "rocketmq_throughput_in_total",
    "rocketmq_throughput_out_total",
    "rocketmq_message_size_bucket",
    "rocketmq_message_size_count",
    "rocketmq_consumer_lag_messages",
    "rocketmq_consumer_inflight_messages",
    "rocketmq_consumer_ready_messages",
    "rocketmq_consumer_connections",
    "rocketmq_broker_permission",
];

/// Metrics that ours need not have: the exporter's self-description, POP metrics, and timer due times, which would take
/// a scan of all timers.
const EXCLUDED: [&str; 4] =
    ["otel_scope_info", "target_info", "rocketmq_pop_", "rocketmq_timer_message_snapshot"];

/// A metric name and its labels.
type Series = (String, BTreeMap<String, String>);

/// One check for the whole page.
pub(crate) fn compare(reference: &Path, trireme: &Path) -> anyhow::Result<CheckResult> {
    let started = Instant::now();
    let read =
        |path: &Path| std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()));
    let (reference, trireme) = (parse(&read(reference)?), parse(&read(trireme)?));
    ensure!(reference.keys().any(is_scenario_series), "the scenario left no trace on RocketMQ's page");
    let violations = differences(&reference, &trireme);
    let millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let details = format!("{} lines", reference.len());
    Ok(CheckResult { name: "the metrics page".to_owned(), violations, details, millis })
}

fn differences(reference: &BTreeMap<Series, f64>, trireme: &BTreeMap<Series, f64>) -> Vec<String> {
    let shapes = |page: &BTreeMap<Series, f64>| -> BTreeSet<String> {
        let names =
            page.keys().filter(|(name, _)| !EXCLUDED.iter().any(|excluded| name.starts_with(excluded)));
        names.map(shape).collect()
    };
    let known = shapes(trireme);
    let mut violations: Vec<String> =
        shapes(reference).difference(&known).map(|shape| format!("missing: {shape}")).collect();
    for (series, value) in reference.iter().filter(|(series, _)| is_scenario_series(series)) {
        let (name, labels) = series;
        match trireme.get(series) {
            None => violations.push(format!("missing: {name}{labels:?} {value}")),
            Some(other) if other != value && COUNTERS.contains(&name.as_str()) => {
                violations.push(format!("{name}{labels:?} is {other}, RocketMQ's {value}"));
            }
            Some(_) => {}
        }
    }
    violations
}

fn is_scenario_series((_, labels): &Series) -> bool {
    labels.values().any(|value| value.contains(SCENARIO_PREFIX))
}

/// A name with the names of its labels.
fn shape((name, labels): &Series) -> String {
    format!("{name}{:?}", labels.keys().collect::<Vec<_>>())
}

fn parse(page: &str) -> BTreeMap<Series, f64> {
    page.lines().filter(|line| !line.starts_with('#')).filter_map(parse_line).collect()
}

/// Parses one line. No compared label contains a comma or a quote.
fn parse_line(line: &str) -> Option<(Series, f64)> {
    // Some exporters write a timestamp after the value.
    let end = line.rfind('}').map_or_else(|| line.find(' '), |end| Some(end + 1))?;
    let value = line[end..].split_whitespace().next()?.parse().ok()?;
    let (name, labels) = line[..end].split_once('{').unwrap_or((&line[..end], ""));
    let labels = labels.trim_end_matches('}').split(',').filter_map(|label| {
        let (name, value) = label.split_once('=')?;
        let value = value.trim_matches('"');
        // 1024 and 1024.0 are the same bucket bound.
        let bound = (name == "le").then(|| value.parse::<f64>().ok()).flatten();
        let value = bound.map_or_else(|| value.to_owned(), |bound| bound.to_string());
        // RocketMQ's library writes its own name on each line.
        (!name.starts_with("otel_scope_")).then(|| (name.to_owned(), value))
    });
    Some(((name.to_owned(), labels.collect()), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROCKETMQ: &str = "# TYPE rocketmq_messages_in_total counter\n\
        rocketmq_messages_in_total{otel_scope_name=\"m\",topic=\"tools-tools-say-t\",node_id=\"b\"} 12.0 1700000000000\n\
        rocketmq_topic_number{node_id=\"b\"} 7\n";

    #[test]
    fn the_scenarios_topics_need_equal_counts_and_other_series_only_their_names() {
        let differ = |trireme: &str| differences(&parse(ROCKETMQ), &parse(trireme));
        let same = "rocketmq_messages_in_total{node_id=\"b\",topic=\"tools-tools-say-t\"} 12\n\
            rocketmq_topic_number{node_id=\"b\"} 9\nrocketmq_more 1\n";
        assert!(differ(same).is_empty());
        assert_eq!(differ(&same.replace(" 12", " 11")).len(), 1);
        assert_eq!(differ(&same.replace("node_id=\"b\",", "")).len(), 2);
        assert_eq!(differ(&same.replace("_topic_number", "_topics")).len(), 1);
    }
}
