//! Parses and matches the accepted differences. `testing/interop/twin/differences.txt` describes the format.

use anyhow::ensure;

pub(super) struct KnownDifferences<'a>(Vec<KnownDifference<'a>>);

pub(super) struct KnownDifference<'a> {
    pattern: &'a str,
    /// Whether the sides have different states afterwards.
    pub(super) ends_episode: bool,
}

impl<'a> KnownDifferences<'a> {
    pub(super) fn parse(text: &'a str) -> anyhow::Result<Self> {
        let mut entries = Vec::new();
        for paragraph in text.split("\n\n") {
            ensure!(paragraph.starts_with("# "), "these differences have no reason: {paragraph}");
            let lines = paragraph.lines().filter(|line| !line.starts_with('#'));
            entries.extend(lines.map(|line| KnownDifference {
                pattern: line.trim_start_matches("! "),
                ends_episode: line.starts_with("! "),
            }));
        }
        Ok(Self(entries))
    }

    /// The entry for a difference between RocketMQ and this side.
    pub(super) fn find(&self, side: &str, line: &str) -> Option<&KnownDifference<'a>> {
        let side_prefix = format!("{side}: ");
        self.0.iter().find(|entry| matches(entry.pattern.trim_start_matches(&side_prefix), line))
    }
}

/// `*` stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('*') else { return pattern == text };
    text.strip_prefix(start).is_some_and(|text| {
        (0..=text.len()).filter_map(|at| text.get(at..)).any(|rest| matches(pattern, rest))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_explains_only_its_own_difference_and_needs_a_reason() {
        let known = KnownDifferences::parse("# Why.\npull *.a: 1 -> *\n! group: pop code: 0 -> 1").unwrap();
        let ends = |side, line| known.find(side, line).map(|entry| entry.ends_episode);
        assert_eq!(ends("master", "pull body.a: 1 -> 2"), Some(false));
        assert_eq!(ends("master", "pull body.a: 2 -> 1"), None);
        assert_eq!(ends("group", "pop code: 0 -> 1"), Some(true));
        assert_eq!(ends("group", "pop code: 0 -> 16"), None);
        assert_eq!(ends("master", "pop code: 0 -> 1"), None);
        assert!(KnownDifferences::parse("# Why.\na\n\nb").is_err());
    }

    #[test]
    fn the_list_explains_no_lost_or_changed_message() {
        let known = KnownDifferences::parse(include_str!("../../twin/differences.txt")).unwrap();
        for line in [
            "send code: 0 -> 1",
            "send header.queueOffset: 1 -> 0",
            "pull messages: m1 m2 -> m1",
            "pop messages: m1 m2 -> m2",
            "pull m1.crc: 1 -> 2",
            "pull m1.KEYS: k1 -> absent",
            "committed header.offset: 1 -> 2",
        ] {
            assert!(known.find("group", line).is_none() && known.find("master", line).is_none(), "{line}");
        }
    }
}
