//! Reads the whole log again and again, slowly, and repairs the entries that the disk returns changed.
//!
//! A pass over a large log takes longer than many processes run, so the next process continues it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use disk::{Bug, planted};

use crate::error::LogError;
use crate::membership::replica::Replica;
use crate::repair::running::{OnlineRepair, committed_end};
use crate::storage::log::position_of;
use crate::storage::recovery::Start;
use crate::storage::slot_file::SlotFile;

/// How much is read at a time. A sync may have to wait for it.
const STEP_BYTES: u64 = 1024 * 1024;

/// How far the pass has come, in a file of its own. Without the file each start begins a new pass.
pub(crate) struct Cursor {
    file: Option<SlotFile>,
    position: u64,
}

impl Cursor {
    pub(crate) fn new(opened: Result<(SlotFile, Option<Vec<u8>>), LogError>) -> Self {
        let (file, record) = opened.ok().filter(|_| !planted(Bug::ScrubStartsOver)).unzip();
        Self { file, position: position_of(record.flatten().as_deref()) }
    }

    /// The write is not synced: after a power cut a little is read again.
    fn set(&mut self, position: u64) {
        if std::mem::replace(&mut self.position, position) != position
            && let Some(Err(error)) =
                self.file.as_mut().map(|file| file.write(&position.to_be_bytes(), false))
        {
            tracing::debug!(%error, "cannot save how far the scrub has come");
        }
    }
}

/// Runs as long as the log does.
pub(crate) async fn run(
    replica: Arc<Replica>,
    repair: Arc<OnlineRepair>,
    mut cursor: Cursor,
    interval: Duration,
    bytes_per_second: u64,
) {
    loop {
        match finish_pass(&replica, &repair, &mut cursor, bytes_per_second).await {
            Ok(()) => cursor.set(0),
            Err(error) => tracing::warn!(%error, "the scrub of the log did not finish"),
        }
        tokio::time::sleep(interval).await;
    }
}

/// Reads on to the end of what is committed and durable.
async fn finish_pass(
    replica: &Replica,
    repair: &OnlineRepair,
    cursor: &mut Cursor,
    bytes_per_second: u64,
) -> Result<(), LogError> {
    let mut here = Start::at(cursor.position);
    loop {
        let pieces = replica.pieces();
        // Retention may remove the next part meanwhile, and a snapshot may replace it.
        if here.position < pieces.segments.start() {
            here = Start::at(pieces.segments.start());
        }
        let limit = committed_end(replica).min(replica.log.durable()).min(pieces.segments.end());
        let to = limit.min(here.position + STEP_BYTES);
        let from = here.position;
        here = replica.runtime.blocking(move || pieces.pass_once(here, to)).await?;
        // The last entry of a step may be larger than a step. Only a filler, which is not read, is much larger.
        let read = (here.position - from).clamp(STEP_BYTES, 8 * STEP_BYTES);
        if here.position < to {
            // The repair checks the rest of the segment, logs what it cannot repair, and tries that again. It needs the entry before:
            // a segment of another group is sound in itself.
            let _logged = repair.segment(replica, here, BTreeSet::new()).await;
            here = Start::at(replica.pieces().segment_end(here.position));
        }
        if here.position >= limit {
            return Ok(());
        }
        cursor.set(here.position);
        tokio::time::sleep(Duration::from_millis(read * 1_000 / bytes_per_second.max(1))).await;
    }
}
