//! Compares the replicas' logs at the end of a run: all must be equal.

use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, OpenMode};
use parking_lot::Mutex;
use tokio::time::Instant;
use workloads::check::{Finding, replicas};
use workloads::stored::{LogContents, LogScanner};

use crate::world::{BrokerGroup, Machine, SimCluster};

/// Time between two comparisons of the logs' ends.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until all logs of a group end at the same position, and compares them.
pub(super) async fn compare(
    cluster: &Mutex<SimCluster>,
    group: BrokerGroup,
    time_limit: Duration,
) -> Finding {
    let deadline = Instant::now() + time_limit;
    loop {
        let digests: Vec<_> = {
            let cluster = cluster.lock();
            let brokers = cluster.brokers().map(|number| cluster.machine(number));
            brokers.map(|machine| read_commit_log(machine, group).digest).collect()
        };
        let is_over = digests.iter().all(|digest| digest.end == digests[0].end) || Instant::now() > deadline;
        if is_over {
            return replicas::check(&digests);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads a machine's commit log of a group.
pub(crate) fn read_commit_log(machine: &Machine, group: BrokerGroup) -> LogContents {
    let disk: Arc<dyn Disk> = Arc::new(machine.disk().clone());
    let directory = &group.commit_log();
    let files = disk.list(directory).unwrap_or_default();
    let mut files = files.iter().filter_map(|file| Some((file.name.parse::<u64>().ok()?, file))).peekable();
    let mut scanner = LogScanner::new(&machine.name(), files.peek().map_or(0, |(start, _)| *start));
    for (start, file) in files {
        let opened = disk.open(&directory.join(&file.name), OpenMode::Read);
        let bytes = opened.and_then(|opened| opened.read_bytes(0, file.bytes as usize)).unwrap_or_default();
        if !scanner.scan_file(start, &bytes) {
            break;
        }
    }
    scanner.finish()
}
