//! Decides what to log about failed registrations at one name server. Does no I/O.

use std::time::{Duration, Instant};

/// Compose and systemd start a broker together with its name servers, so these may not listen yet.
const STARTUP_GRACE: Duration = Duration::from_secs(10);

/// The current streak of failed registrations, if there is one.
#[derive(Debug)]
pub(super) struct RegistrationOutage {
    grace_end: Instant,
    since: Option<Instant>,
    has_warned: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct OutageFailure {
    pub(super) is_first: bool,
    /// Whether it is the outage's first failure after the startup grace period.
    pub(super) needs_warning: bool,
}

impl RegistrationOutage {
    pub(super) fn new(started: Instant) -> Self {
        Self { grace_end: started + STARTUP_GRACE, since: None, has_warned: false }
    }

    pub(super) fn record_failure(&mut self, now: Instant) -> OutageFailure {
        let is_first = self.since.is_none();
        self.since.get_or_insert(now);
        let needs_warning = !self.has_warned && now >= self.grace_end;
        self.has_warned |= needs_warning;
        OutageFailure { is_first, needs_warning }
    }

    /// Records a successful registration, and returns the duration of the outage that it ends.
    pub(super) fn end(&mut self, now: Instant) -> Option<Duration> {
        self.has_warned = false;
        self.since.take().map(|since| now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use runtime::{Clock, SystemClock};

    use super::*;

    #[test]
    fn each_outage_has_one_warning_unless_it_ends_during_startup() {
        let started = SystemClock.now();
        let at = |seconds| started + Duration::from_secs(seconds);
        let mut outage = RegistrationOutage::new(started);
        assert_eq!(outage.record_failure(at(0)), OutageFailure { is_first: true, needs_warning: false });
        let warnings = [8, 10, 12].map(|seconds| outage.record_failure(at(seconds)).needs_warning);
        assert_eq!(warnings, [false, true, false]);
        assert_eq!(outage.end(at(14)), Some(Duration::from_secs(14)));
        assert_eq!(outage.end(at(44)), None);
        assert_eq!(outage.record_failure(at(74)), OutageFailure { is_first: true, needs_warning: true });
    }
}
