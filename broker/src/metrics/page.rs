//! Writes metrics with the broker's common labels, and caps each metric's series.

use std::fmt;

use daemon::metrics::{DescriptorEncoder, Labels, write_counter, write_gauge, write_histogram};
pub(super) use daemon::metrics::{HistogramBuckets, duration_buckets};

/// One series of a metric: its own labels and its value.
pub(super) type Series<T> = (Labels, T);

pub(super) struct MetricsPage<'p> {
    page: DescriptorEncoder<'p>,
    common: Labels,
    series_max: usize,
}

impl<'p> MetricsPage<'p> {
    pub(super) fn new(
        page: DescriptorEncoder<'p>,
        common: &[(&'static str, &str)],
        series_max: usize,
    ) -> Self {
        Self { page, common: labels(common), series_max }
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, series: Vec<Series<f64>>) -> fmt::Result {
        let series = self.limit_and_label(series, |value| *value);
        write_gauge(&mut self.page, name, help, series)
    }

    pub(super) fn single_gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.gauge(name, help, vec![(Labels::new(), value)])
    }

    /// Writes a counter; the encoder appends `_total` to its name.
    pub(super) fn counter(&mut self, name: &str, help: &str, series: Vec<Series<u64>>) -> fmt::Result {
        let series = self.limit_and_label(series, |value| *value as f64);
        write_counter(&mut self.page, name, help, series)
    }

    pub(super) fn histogram(
        &mut self,
        name: &str,
        help: &str,
        series: Vec<Series<HistogramBuckets>>,
    ) -> fmt::Result {
        let count = |(classes, _): &HistogramBuckets| classes.iter().map(|(_, count)| *count as f64).sum();
        let series = self.limit_and_label(series, count);
        write_histogram(&mut self.page, name, help, series)
    }

    /// Adds the common labels. If there are too many series, keeps those with the highest values.
    fn limit_and_label<T>(&self, mut series: Vec<Series<T>>, value: impl Fn(&T) -> f64) -> Vec<Series<T>> {
        if series.len() > self.series_max {
            series.sort_by(|one, other| value(&other.1).total_cmp(&value(&one.1)));
            series.truncate(self.series_max);
        }
        let with_common = |(line_labels, value): Series<T>| {
            (self.common.iter().cloned().chain(line_labels).collect(), value)
        };
        series.into_iter().map(with_common).collect()
    }
}

pub(super) fn labels(labels: &[(&'static str, &str)]) -> Labels {
    labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect()
}

pub(super) fn bool_label(is_true: bool) -> &'static str {
    if is_true { "true" } else { "false" }
}

/// Whether RocketMQ counts a topic or group as its own. Source: RocketMQ `BrokerMetricsManager.isSystem`.
pub(super) fn is_system(topic: &str, group: &str) -> &'static str {
    let prefix = protocol::topic::SYSTEM_GROUP_PREFIX;
    let is_system_group = group.get(..prefix.len()).is_some_and(|head| head.eq_ignore_ascii_case(prefix));
    bool_label(protocol::topic::is_system(topic) || is_system_group)
}

#[cfg(test)]
mod tests {
    use super::*;
    use daemon::metrics::{Collector, Registry};

    #[derive(Debug)]
    struct ManySeries;

    impl Collector for ManySeries {
        fn encode(&self, page: DescriptorEncoder<'_>) -> fmt::Result {
            let mut page = MetricsPage::new(page, &[("node_id", "b")], 2);
            let line = |topic: &str, value| (labels(&[("topic", topic)]), value);
            page.gauge("lag", "how far", vec![line("A", 1.0), line("B", 3.0), line("C", 2.0)])
        }
    }

    #[test]
    fn the_highest_series_are_kept_when_there_are_too_many() {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(ManySeries));
        let page = daemon::metrics::encode_page(&registry).unwrap();
        let lines: Vec<&str> = page.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(lines, [r#"lag{node_id="b",topic="B"} 3.0"#, r#"lag{node_id="b",topic="C"} 2.0"#]);
    }

    #[test]
    fn the_label_is_system_follows_the_name_of_the_topic_or_group() {
        for (topic, group, expected) in [
            ("Orders", "billing", "false"),
            ("RMQ_SYS_TRACE_TOPIC", "", "true"),
            ("Orders", "cid_rmq_sys_trans", "true"),
        ] {
            assert_eq!(is_system(topic, group), expected, "{topic} {group}");
        }
    }
}
