//! Latency histograms and their JSON form. The file keeps every bucket, so that any percentile can be recomputed, also
//! across runs.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Longer latencies are clamped to this: an hour, in microseconds.
const MAX_US: u64 = 3_600_000_000;
/// The histogram's significant digits.
const DIGITS: u8 = 3;

/// An empty histogram of microseconds. Its memory is bounded, and so is its error: 0.1 %.
pub(crate) fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, MAX_US, DIGITS).expect("the bounds are valid")
}

/// The latencies of many messages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "File", into = "File")]
pub(crate) struct Latency(pub(crate) Histogram<u64>);

/// The JSON form. The percentiles are redundant, for the convenience of other tools.
#[derive(Serialize, Deserialize)]
struct File {
    mean_us: f64,
    p50_us: u64,
    p90_us: u64,
    p99_us: u64,
    p999_us: u64,
    p9999_us: u64,
    max_us: u64,
    /// Pairs of microseconds and the number of messages.
    histogram: Vec<(u64, u64)>,
}

impl From<Latency> for File {
    fn from(latency: Latency) -> Self {
        let [p50_us, p90_us, p99_us, p999_us, p9999_us, max_us] = latency.percentiles();
        let recorded = latency.0.iter_recorded();
        let histogram = recorded.map(|step| (step.value_iterated_to(), step.count_at_value())).collect();
        Self { mean_us: latency.0.mean(), p50_us, p90_us, p99_us, p999_us, p9999_us, max_us, histogram }
    }
}

impl From<File> for Latency {
    fn from(file: File) -> Self {
        let mut histogram = new_histogram();
        for (value, count) in file.histogram {
            histogram.saturating_record_n(value, count);
        }
        Self(histogram)
    }
}

impl Latency {
    /// The names of [`Self::percentiles`].
    pub(crate) const NAMES: [&'static str; 6] = ["p50", "p90", "p99", "p99.9", "p99.99", "max"];

    /// The usual percentiles and the maximum, in microseconds.
    pub(crate) fn percentiles(&self) -> [u64; 6] {
        let at = |quantile| self.0.value_at_quantile(quantile);
        [at(0.5), at(0.9), at(0.99), at(0.999), at(0.9999), self.0.max()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_exact_to_three_digits_up_to_an_hour() {
        let mut histogram = new_histogram();
        (1..=100_000).for_each(|value| histogram.saturating_record(value * 10));
        let percentiles = Latency(histogram).percentiles();
        for (actual, exact) in
            percentiles.into_iter().zip([500_000, 900_000, 990_000, 999_000, 999_900, 1_000_000])
        {
            assert!(actual.abs_diff(exact) * 1_000 <= exact, "{actual} {exact}");
        }
        let mut histogram = new_histogram();
        histogram.saturating_record(u64::MAX);
        assert!(histogram.max() >= MAX_US);
    }

    #[test]
    fn a_file_has_enough_for_every_percentile() {
        let mut histogram = new_histogram();
        (0..5_000_u64).for_each(|value| histogram.saturating_record_n(value * value, value % 7 + 1));
        let latency = Latency(histogram);
        let text = serde_json::to_string(&latency).unwrap();
        let read: Latency = serde_json::from_str(&text).unwrap();
        for per_mille in 0..=1_000 {
            let quantile = f64::from(per_mille) / 1_000.0;
            assert_eq!(
                read.0.value_at_quantile(quantile),
                latency.0.value_at_quantile(quantile),
                "{quantile}"
            );
        }
        assert_eq!((read.percentiles(), read.0.len()), (latency.percentiles(), latency.0.len()));
    }
}
