//! Logs how full the disk is before messages are deleted or refused: one line when a level is reached, and one when there is room
//! again. The store itself logs when it begins to refuse messages.

use std::time::Duration;

use store::{Figures, MessageStore};

use super::disk_forecast::DiskForecast;
use crate::config::Config;

/// How much emptier a disk must be for a lower level, in percent: usage that stays near a limit would otherwise cross it all day.
const SLACK: f64 = 2.0;

/// The fill level of a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// There is room.
    #[default]
    Normal,
    /// Expired files are deleted at any hour.
    Filling,
    /// The oldest files are deleted, whatever their age.
    Deleting,
}

impl Level {
    fn of(used_percent: f64, config: &Config) -> Self {
        let keys = &config.store;
        if used_percent > f64::from(keys.disk_clean_forcibly) {
            Self::Deleting
        } else if used_percent > f64::from(config.disk_used_max()) {
            Self::Filling
        } else {
            Self::Normal
        }
    }

    /// The level after a new measurement.
    fn next(self, used_percent: f64, config: &Config) -> Self {
        Self::of(used_percent, config).max(Self::of(used_percent + SLACK, config).min(self))
    }
}

/// Measures the disk; called every `cleanResourceInterval`.
pub(crate) fn look(
    level: &mut Level,
    store: &MessageStore,
    forecast: &DiskForecast,
    config: &Config,
    now_ms: i64,
) {
    let figures = match store.figures() {
        Ok(figures) => figures,
        Err(error) => return tracing::warn!(%error, "cannot measure disk usage"),
    };
    forecast.sample(now_ms, figures.disk_used);
    let used = used_percent(&figures);
    let next = level.next(used, config);
    if std::mem::replace(level, next) != next {
        log_level(next, used, time_until_full(forecast, &figures, config), config);
    }
}

/// How long it takes until messages are refused because the disk is full; `None` when its usage does not grow.
pub(crate) fn time_until_full(
    forecast: &DiskForecast,
    figures: &Figures,
    config: &Config,
) -> Option<Duration> {
    let reachable = figures.disk_used + figures.disk_available;
    forecast.time_until(reachable / 100 * u64::from(config.store.disk_warning))
}

fn used_percent(figures: &Figures) -> f64 {
    figures.commit_log_disk_ratio.max(figures.consume_queue_disk_ratio) * 100.0
}

fn log_level(level: Level, used: f64, left: Option<Duration>, config: &Config) {
    let keys = &config.store;
    let (forced, refused) = (keys.disk_clean_forcibly, keys.disk_warning);
    let left =
        left.map_or_else(String::new, |left| format!(" At the present rate that is in {}.", in_words(left)));
    match level {
        Level::Normal => tracing::info!("the disk is {used:.0} % full: usage is back to normal"),
        Level::Filling if keys.clean_forcibly => tracing::warn!(
            "the disk is {used:.0} % full: expired messages are deleted at any hour now, above {forced} % the oldest ones whatever \
             their age, and above {refused} % messages are refused.{left}"
        ),
        Level::Filling => tracing::warn!(
            "the disk is {used:.0} % full: expired messages are deleted at any hour now, and above {refused} % messages are \
             refused.{left}"
        ),
        Level::Deleting if keys.clean_forcibly => tracing::error!(
            "the disk is {used:.0} % full: the oldest messages are deleted before they expire (fileReservedTime). Free disk space: above {refused} % messages are refused.{left}"
        ),
        Level::Deleting => {
            tracing::error!(
                "the disk is {used:.0} % full. Free disk space: above {refused} % messages are refused.{left}"
            );
        }
    }
}

fn in_words(time: Duration) -> String {
    let minutes = time.as_secs() / 60;
    match minutes {
        0..120 => format!("{minutes} minutes"),
        120..2_880 => format!("{} hours", minutes / 60),
        _ => format!("{} days", minutes / 1_440),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_begins_at_its_limit_and_ends_a_little_below() {
        let config = Config::default();
        let mut level = Level::Normal;
        for (used, expected) in [
            (75.0, Level::Normal),
            (75.5, Level::Filling),
            (74.0, Level::Filling),
            (86.0, Level::Deleting),
            (84.0, Level::Deleting),
            (82.9, Level::Filling),
            (73.0, Level::Normal),
            (99.0, Level::Deleting),
            (10.0, Level::Normal),
        ] {
            level = level.next(used, &config);
            assert_eq!(level, expected, "{used} %");
        }
    }

    #[test]
    fn a_time_has_the_unit_that_people_plan_with() {
        for (minutes, words) in [(5, "5 minutes"), (300, "5 hours"), (10_000, "6 days")] {
            assert_eq!(in_words(Duration::from_secs(minutes * 60)), words);
        }
    }
}
