//! Writes metrics with the labels that all metrics of a broker have, and limits the lines of each.

use std::fmt;

pub(super) use daemon::metrics::{Classes, classes_in};
use daemon::metrics::{DescriptorEncoder, Labels, write_counter, write_gauge, write_histogram};

/// One line of a metric: its own labels, and its value.
pub(super) type Line<T> = (Labels, T);

/// The page that is being written.
pub(super) struct Page<'p> {
    page: DescriptorEncoder<'p>,
    common: Labels,
    lines_max: usize,
}

impl<'p> Page<'p> {
    pub(super) fn new(
        page: DescriptorEncoder<'p>,
        common: &[(&'static str, &str)],
        lines_max: usize,
    ) -> Self {
        Self { page, common: labels(common), lines_max }
    }

    /// A value that goes up and down.
    pub(super) fn gauge(&mut self, name: &str, help: &str, lines: Vec<Line<f64>>) -> fmt::Result {
        let lines = self.kept(lines, |value| *value);
        write_gauge(&mut self.page, name, help, lines)
    }

    /// The same with one line.
    pub(super) fn one_gauge(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        self.gauge(name, help, vec![(Labels::new(), value)])
    }

    /// A value that only grows; the page adds `_total` to its name.
    pub(super) fn counter(&mut self, name: &str, help: &str, lines: Vec<Line<u64>>) -> fmt::Result {
        let lines = self.kept(lines, |value| *value as f64);
        write_counter(&mut self.page, name, help, lines)
    }

    /// Values by class.
    pub(super) fn histogram(&mut self, name: &str, help: &str, lines: Vec<Line<Classes>>) -> fmt::Result {
        let count = |(classes, _): &Classes| classes.iter().map(|(_, count)| *count as f64).sum();
        let lines = self.kept(lines, count);
        write_histogram(&mut self.page, name, help, lines)
    }

    /// The lines with all their labels. If there are too many, those with the highest values are kept.
    fn kept<T>(&self, mut lines: Vec<Line<T>>, value: impl Fn(&T) -> f64) -> Vec<Line<T>> {
        if lines.len() > self.lines_max {
            lines.sort_by(|one, other| value(&other.1).total_cmp(&value(&one.1)));
            lines.truncate(self.lines_max);
        }
        let with_common = |(own, value): Line<T>| (self.common.iter().cloned().chain(own).collect(), value);
        lines.into_iter().map(with_common).collect()
    }
}

/// Labels from texts.
pub(super) fn labels(labels: &[(&'static str, &str)]) -> Labels {
    labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect()
}

/// A boolean as a label.
pub(super) fn truth(is_true: bool) -> &'static str {
    if is_true { "true" } else { "false" }
}

/// Whether RocketMQ counts a topic or group as its own. Source: RocketMQ `BrokerMetricsManager.isSystem`.
pub(super) fn is_system(topic: &str, group: &str) -> &'static str {
    let prefix = protocol::topic::SYSTEM_GROUP_PREFIX;
    let is_of_system = group.get(..prefix.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(prefix));
    truth(protocol::topic::is_system(topic) || is_of_system)
}

#[cfg(test)]
mod tests {
    use super::*;
    use daemon::metrics::{Collector, Registry};

    #[derive(Debug)]
    struct Many;

    impl Collector for Many {
        fn encode(&self, page: DescriptorEncoder<'_>) -> fmt::Result {
            let mut page = Page::new(page, &[("node_id", "b")], 2);
            let line = |topic: &str, value| (labels(&[("topic", topic)]), value);
            page.gauge("lag", "how far", vec![line("A", 1.0), line("B", 3.0), line("C", 2.0)])
        }
    }

    #[test]
    fn of_too_many_lines_the_highest_are_kept() {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Many));
        let page = daemon::metrics::page(&registry).unwrap();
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
