//! Counts the slaves that may have a copy of a master's log: those connected now or recently.
//!
//! A read of a corrupt message waits for these slaves' copies. The count is persisted, because a restarted master serves
//! consumers before its slaves reconnect.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use disk::{DiskError, read_file, replace_file};
use store_dir::WritableStoreDir;

/// How long a slave still counts after it disconnects, or after the master starts. Covers a reboot.
pub(super) const DISCONNECTED_TTL: Duration = Duration::from_secs(30 * 60);

/// Holds the count, in the store's root directory (`facts().root`).
const FILE: &str = "slaves";

/// The slaves of one master. The HA protocol does not name them, so they are only counted.
#[derive(Debug)]
pub(super) struct ExpectedSlaves {
    /// Element `n` is when at least `n + 1` slaves were last connected.
    last_seen: Vec<Instant>,
}

impl ExpectedSlaves {
    pub(super) fn new(count: usize, now: Instant) -> Self {
        Self { last_seen: vec![now; count] }
    }

    /// Records how many slaves are connected, and returns how many are expected.
    pub(super) fn update(&mut self, connected: usize, now: Instant) -> usize {
        self.last_seen.resize(connected.max(self.last_seen.len()), now);
        self.last_seen[..connected].fill(now);
        self.last_seen.retain(|seen| now < *seen + DISCONNECTED_TTL);
        self.last_seen.len()
    }
}

/// How many slaves the last master on this store expected. A corrupt file counts as one slave.
pub(in crate::local) fn load_slave_count(directory: &WritableStoreDir) -> usize {
    let parse = |bytes: Vec<u8>| String::from_utf8(bytes).ok()?.trim().parse::<u8>().ok();
    match read_file(&**directory.disk(), &path(directory)) {
        Ok(None) => 0,
        read => read.ok().flatten().and_then(parse).map_or(1, usize::from),
    }
}

pub(super) fn save_slave_count(directory: &WritableStoreDir, count: usize) -> Result<(), DiskError> {
    replace_file(&**directory.disk(), &path(directory), format!("{count}\n").as_bytes())
}

fn path(directory: &WritableStoreDir) -> PathBuf {
    directory.facts().root.join(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slave_is_expected_until_it_has_been_disconnected_for_half_an_hour() {
        let started_at = Instant::now();
        let mut slaves = ExpectedSlaves::new(1, started_at);
        for (minutes, connected, expected) in
            [(29, 0, 1), (30, 0, 0), (31, 2, 2), (60, 1, 2), (61, 1, 1), (91, 0, 0)]
        {
            let now = started_at + Duration::from_secs(60 * minutes);
            assert_eq!(slaves.update(connected, now), expected, "after {minutes} minutes");
        }
    }
}
