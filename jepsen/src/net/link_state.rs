//! The delays and limits of a directed link, as a value that can be combined with others.

use std::time::Duration;

/// The state of one direction between two servers. The default is a healthy link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct LinkState {
    /// Nothing passes; bytes wait, as they do in a TCP connection without a network.
    pub cut: bool,
    /// The latency added to each chunk.
    pub delay: Duration,
    /// The maximum random latency on top of `delay`.
    pub jitter: Duration,
    /// Connections are reset after about this long.
    pub reset_after: Option<Duration>,
    /// The bandwidth limit.
    pub bytes_per_second: Option<u64>,
}

/// What one fault contributes to a link's state.
pub type LinkImpairment = LinkState;

impl LinkState {
    /// A link that carries nothing.
    pub const CUT: Self = Self {
        cut: true,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        reset_after: None,
        bytes_per_second: None,
    };

    /// Combines two states, taking the worse value of each field.
    pub fn combine(self, other: Self) -> Self {
        let least = |a: Option<u64>, b: Option<u64>| match (a, b) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (one, None) | (None, one) => one,
        };
        let soonest = |a: Option<Duration>, b: Option<Duration>| match (a, b) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (one, None) | (None, one) => one,
        };
        Self {
            cut: self.cut || other.cut,
            delay: self.delay.max(other.delay),
            jitter: self.jitter.max(other.jitter),
            reset_after: soonest(self.reset_after, other.reset_after),
            bytes_per_second: least(self.bytes_per_second, other.bytes_per_second),
        }
    }

    /// The delay of a chunk of `bytes`. `random` chooses the jitter.
    pub fn delay_for(self, bytes: usize, random: u64) -> Duration {
        let jitter = if self.jitter.is_zero() {
            Duration::ZERO
        } else {
            Duration::from_micros(
                random % (u64::try_from(self.jitter.as_micros()).unwrap_or(u64::MAX)).max(1),
            )
        };
        let pacing = self
            .bytes_per_second
            .map_or(Duration::ZERO, |rate| Duration::from_micros(bytes as u64 * 1_000_000 / rate.max(1)));
        self.delay + jitter + pacing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combined_faults_take_the_worse_value_of_each_field() {
        let slow = LinkState { delay: Duration::from_millis(50), ..LinkState::default() };
        let thin = LinkState { bytes_per_second: Some(1_000), ..LinkState::default() };
        let both =
            slow.combine(thin).combine(LinkState { bytes_per_second: Some(2_000), ..LinkState::default() });
        assert_eq!(both.delay, Duration::from_millis(50));
        assert_eq!(both.bytes_per_second, Some(1_000));
        assert!(both.combine(LinkState::CUT).cut);
        assert_eq!(LinkState::default().combine(LinkState::default()), LinkState::default());
    }

    #[test]
    fn a_throttled_link_delays_in_proportion_to_size() {
        let thin = LinkState { bytes_per_second: Some(1_000), ..LinkState::default() };
        assert_eq!(thin.delay_for(500, 0), Duration::from_millis(500));
        let jittery = LinkState { jitter: Duration::from_millis(10), ..LinkState::default() };
        assert!(jittery.delay_for(1, 123_456_789) < Duration::from_millis(10));
        assert_eq!(LinkState::default().delay_for(1 << 20, 7), Duration::ZERO);
    }
}
