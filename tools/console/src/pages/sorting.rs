//! The order of a list, as a request names it: `sort=COLUMN`, and `reverse=1`. Pure.

use std::cmp::Reverse;

use crate::http::QueryString;
use crate::monitor::TopicStatistics;

/// The value of one row in a column. Texts rise, whatever their case, and numbers fall.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SortKey {
    Number(Reverse<i64>),
    Text(String),
}

impl SortKey {
    pub fn number(number: impl TryInto<i64>) -> Self {
        Self::Number(Reverse(number.try_into().unwrap_or(i64::MAX)))
    }

    #[expect(clippy::cast_possible_truncation, reason = "a thousandth of a message a second is fine enough")]
    pub fn rate(rate: f64) -> Self {
        Self::number((rate * 1000.0) as i64)
    }

    pub fn text(text: &str) -> Self {
        Self::Text(text.to_lowercase())
    }

    /// The columns that lists of topics have in common; the name for any other.
    pub fn for_topic(name: &str, statistics: Option<TopicStatistics>, column: &str) -> Self {
        let statistics = statistics.unwrap_or_default();
        match column {
            "kept" => Self::number(statistics.message_count),
            "rate" => Self::rate(statistics.rate),
            "last" => Self::number(statistics.last),
            _ => Self::text(name),
        }
    }
}

/// Sorts rows by `key`, which gets the column's name: an empty one if the request names none. Equal rows keep their order.
pub(super) fn sort<T>(rows: &mut [T], query: &QueryString, key: impl Fn(&T, &str) -> SortKey) {
    let column = query.text("sort").unwrap_or_default();
    match query.text("reverse") {
        Some(_) => rows.sort_by_cached_key(|row| Reverse(key(row, column))),
        None => rows.sort_by_cached_key(|row| key(row, column)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_ascend_numbers_descend_and_equal_rows_keep_their_order() {
        let sorted = |query| {
            let mut rows = [("b", 9), ("C", 10), ("a", 9)];
            sort(&mut rows, &QueryString::parse(query), |(name, lag), column| match column {
                "lag" => SortKey::number(*lag),
                _ => SortKey::text(name),
            });
            rows.map(|(name, _)| name).concat()
        };
        assert_eq!(
            ["", "reverse=1", "sort=lag", "sort=lag&reverse=1"].map(sorted),
            ["abC", "Cba", "Cba", "baC"]
        );
    }
}
