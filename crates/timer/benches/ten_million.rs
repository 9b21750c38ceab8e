//! Ten million timers on a real disk: memory use, time to open, and the delivery rate of those due in one second. Run
//! `cargo bench -p timer`, optionally with another count as argument.
#![allow(missing_docs, clippy::print_stdout)]

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use disk::RealDisk;
use timer::{BatchLimit, TimerStore};

/// A tenth of all timers is due in one second, the others within the next year.
const SECOND_MS: i64 = 1_000_000;
const YEAR_MS: i64 = 365 * 86_400_000;
const MESSAGE: [u8; 200] = [7; 200];

fn main() -> Result<(), timer::TimerError> {
    let count = std::env::args().find_map(|word| word.parse().ok()).unwrap_or(10_000_000_u64);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for the timers");
    let open =
        |path: &Path| TimerStore::open(Arc::new(RealDisk), path.to_path_buf(), TimerStore::JOURNAL_BYTES);
    let mut random = fastrand::Rng::with_seed(1);

    let mut store = open(directory.path())?;
    let started = Instant::now();
    let mut slowest_ms = 0;
    for position in 1..=count {
        let due_ms = if position % 10 == 0 {
            SECOND_MS + random.i64(0..1_000)
        } else {
            SECOND_MS + random.i64(1_000..YEAR_MS)
        };
        store.add(position, due_ms, &position.to_le_bytes(), &MESSAGE)?;
        if position % 1_000 == 0 {
            let before = Instant::now();
            store.maintain()?;
            slowest_ms = slowest_ms.max(before.elapsed().as_millis());
        }
    }
    store.sync()?;
    let rate = |count: u64, started: Instant| count as f64 / started.elapsed().as_secs_f64();
    println!("added {count} timers, {:.0} a second, the longest pause {slowest_ms} ms", rate(count, started));
    println!("memory of the process without mapped files: {}", anonymous_memory());

    drop(store);
    let started = Instant::now();
    let mut store = open(directory.path())?;
    println!("opened in {} ms", started.elapsed().as_millis());

    let started = Instant::now();
    let (mut delivered, mut bytes) = (0, 0);
    while let Some(batch) = store.due(SECOND_MS + 999, BatchLimit { count: 4_096, bytes: 4 << 20 }) {
        delivered += batch.timers.len() as u64;
        bytes += batch.timers.iter().map(|timer| timer.message.len()).sum::<usize>();
        store.remove_delivered(batch.delivered)?;
        store.sync()?;
        store.maintain()?;
    }
    println!(
        "delivered {delivered} timers of one second ({bytes} bytes), {:.0} a second",
        rate(delivered, started)
    );
    println!("memory of the process without mapped files: {}", anonymous_memory());
    Ok(())
}

/// The process's memory without mapped files, as Linux reports it.
fn anonymous_memory() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap_or("unknown").trim().to_owned()
}
