//! Creates unique keys, the ids that clients give to messages.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use protocol::message_id::UniqueKey;
use runtime::Runtime;

/// A key generator. Generators of one process differ by a random number, and processes by their id.
#[derive(Debug)]
pub struct UniqueKeyGenerator {
    runtime: Runtime,
    ip: IpAddr,
    pid: u16,
    number: u32,
    counter: AtomicU32,
}

impl UniqueKeyGenerator {
    #[expect(clippy::cast_possible_truncation, reason = "the low 16 bits are what the format takes")]
    pub fn new(ip: IpAddr, runtime: &Runtime) -> Self {
        // A random number distinguishes a restarted process with the same pid, as the hash of Java's class loader does.
        let number = runtime.random() as u32;
        let pid = process_id(runtime) as u16;
        Self { runtime: runtime.clone(), ip, pid, number, counter: AtomicU32::new(0) }
    }

    #[expect(clippy::cast_possible_truncation, reason = "the counter wraps after 65536 keys, as Java's does")]
    pub fn generate(&self) -> String {
        let key = UniqueKey {
            ip: self.ip,
            pid: self.pid,
            loader_hash: self.number,
            month_millis: month_millis(self.runtime.unix_ms()),
            counter: self.counter.fetch_add(1, Ordering::Relaxed) as u16,
        };
        key.text()
    }
}

/// The process id; constant in a simulation, so that runs are reproducible.
pub fn process_id(runtime: &Runtime) -> u32 {
    if runtime.is_simulated() { 1 } else { std::process::id() }
}

/// Milliseconds since the start of the month, in UTC.
fn month_millis(now: i64) -> u32 {
    const DAY: i64 = 86_400_000;
    let day_of_month = civil_day(now.div_euclid(DAY)) - 1;
    u32::try_from(day_of_month * DAY + now.rem_euclid(DAY)).unwrap_or_default()
}

/// Converts days since 1970 to the day of the month. Years are counted from March, so that leap days come last: 719,468 days
/// lie between 0000-03-01 and 1970, and an era of 400 years has 146,097 days.
fn civil_day(days: i64) -> i64 {
    let day_of_era = (days + 719_468).rem_euclid(146_097);
    let year = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * day_of_year + 2) / 153;
    day_of_year - (153 * month + 2) / 5 + 1
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn keys_never_repeat_across_generators() {
        let (runtime, ip) = (Runtime::system(), [10, 0, 0, 1].into());
        let (one, other) = (UniqueKeyGenerator::new(ip, &runtime), UniqueKeyGenerator::new(ip, &runtime));
        let keys: HashSet<String> = (0..1000).flat_map(|_| [one.generate(), other.generate()]).collect();
        assert_eq!(keys.len(), 2000);
        assert!(keys.iter().all(|key| UniqueKey::parse(key).is_ok()));
    }

    #[test]
    fn the_month_is_counted_from_its_first_millisecond() {
        // 2024-03-01T00:00:00Z, 2024-02-29T00:00:00Z, 1970-01-01T00:00:00.001Z, 2023-12-31T00:00:00Z
        let table = [(1_709_251_200_000, 0), (1_709_164_800_000, 28), (1, 0), (1_703_980_800_000, 30)];
        for (millis, days) in table {
            assert_eq!(i64::from(month_millis(millis)) / 86_400_000, days, "{millis}");
        }
    }
}
