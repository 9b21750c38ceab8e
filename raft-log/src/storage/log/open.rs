//! Opens and recovers a log: reads its metadata files, and scans the segments for its end.
//!
//! Invariant: the manifest describes how the last run ended until the caller has acted on that and calls
//! `record_start`, before any append. A saved commit index counts only as far as its entries still exist.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, Segments, boot_id, create_and_sync_dir};
use parking_lot::{Mutex, RwLock};
use runtime::Runtime;

use super::{LocalLog, LogTail};
use crate::error::LogError;
use crate::stage_latencies::StageLatencies;
use crate::storage::codec;
use crate::storage::entry_header::EntryId;
use crate::storage::flush::{FlushMode, FlushPolicy, Flusher, OnFlushed};
use crate::storage::log::recovery_checkpoints::RecoveryCheckpoints;
use crate::storage::manifest::{Manifest, ManifestFile, ManifestSpec};
use crate::storage::recovery::{self, ScanResult};
use crate::storage::slot_file::{OpenedSlotFile, SlotFile};
use crate::storage::vote::VoteFile;

pub(crate) struct LogOptions {
    pub(crate) node: u64,
    pub(crate) runtime: Runtime,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) directory: PathBuf,
    pub(crate) segments: Arc<Segments>,
    pub(crate) spec: ManifestSpec,
    pub(crate) flush: FlushMode,
    pub(crate) flush_interval: Duration,
    pub(crate) on_flushed: OnFlushed,
}

impl LocalLog {
    pub(crate) fn open(options: LogOptions) -> Result<Self, LogError> {
        let LogOptions { node, runtime, disk, directory, segments, spec, .. } = options;
        create_and_sync_dir(&*disk, &directory)?;
        let mut manifest = ManifestFile::open(&runtime, &*disk, &directory, &spec, &segments)?;
        let OpenedSlotFile { file: mut durable_watermark, record: watermark } =
            SlotFile::open(&*disk, &directory.join("durable"))?;
        let before = manifest.manifest.clone();
        // A crash interrupted the replacement of the log by a snapshot: finish clearing it.
        if before.is_resetting {
            segments.clear()?;
            durable_watermark.write(&0_u64.to_be_bytes(), true)?;
        }
        let durable = if before.is_resetting { 0 } else { decode_position(watermark.as_deref()) };
        let checkpoints = RecoveryCheckpoints::open(disk.clone(), directory.join("recovery_checkpoints"))?;
        let mut scanned = ScanResult::at(before.start_cursor());
        if before.is_resetting {
            drop(checkpoints.remove_from(0)?);
        } else {
            checkpoints.advance(&segments, &mut scanned)?;
        }
        let from = scanned.end;
        let durable = durable.max(from);
        let scanned = recovery::scan_to_end(&segments, scanned, durable)?;
        if scanned.end < segments.end() && scanned.end >= segments.start() {
            segments.truncate(scanned.end)?;
        }
        if durable < scanned.end {
            // These bytes are in the page cache, and perhaps not on the disk: a sync may have failed.
            segments.rewrite(durable, scanned.end)?;
        }
        let vote = VoteFile::open(&*disk, &directory.join("vote"))?;
        let OpenedSlotFile { file: committed_file, record: committed } =
            SlotFile::open(&*disk, &directory.join("committed"))?;
        let committed = committed.map(|bytes| codec::decode("commit index", &bytes)).transpose()?;
        let lost_power = !before.is_clean && before.boot_id != boot_id(&*disk);
        if before.is_resetting {
            manifest.replace(&*disk, Manifest { is_resetting: false, ..before.clone() })?;
        }
        let durable_watermark = Arc::new(Mutex::new(durable_watermark));
        let policy = FlushPolicy { mode: options.flush, interval: options.flush_interval };
        let latencies = Arc::<StageLatencies>::default();
        let flusher = Flusher::start(
            &runtime,
            policy,
            scanned.end,
            segments.clone(),
            durable_watermark.clone(),
            latencies.clone(),
            options.on_flushed,
        )?;
        let tail = LogTail {
            index: scanned.index,
            first: scanned.first,
            last: scanned.last,
            last_crc: scanned.last_crc,
            end: scanned.end,
            purged: before.purged,
            purged_crc: before.purged_crc,
            first_position: before.first_position,
        };
        tracing::info!(from, end = tail.end, last = ?tail.last, purged = ?tail.purged, lost_power, "log recovered");
        let log = Self {
            node,
            runtime,
            disk,
            segments,
            manifest: RwLock::new(manifest.manifest.clone()),
            manifest_file: Mutex::new(manifest),
            vote,
            committed: Mutex::new((committed_file, None)),
            durable_watermark,
            tail: RwLock::new(tail),
            verify_below: 0.into(),
            flusher,
            latencies,
            checkpoints,
            lost_power,
            is_copy_interrupted: before.is_resetting && before.purged.is_none(),
        };
        let committed = log.drop_checkpoints_if_corrupt(log.trusted_commit(committed))?;
        log.committed.lock().1 = committed;
        Ok(log)
    }

    /// Persists the boot id and flush mode of this run. That erases the evidence of an earlier power cut, so its
    /// consequences must already be durable.
    pub(crate) fn record_start(&self, flush: FlushMode) -> Result<(), LogError> {
        let boot_id = boot_id(&*self.disk);
        let is_clean = flush == FlushMode::Sync;
        self.change_manifest(|manifest| Manifest { boot_id, is_clean, ..manifest })
    }

    /// How far the log is committed for certain: up to the saved commit index, unless the log lost its tail since.
    fn trusted_commit(&self, saved: Option<EntryId>) -> Result<Option<EntryId>, LogError> {
        let (Some(saved), Some(last)) = (saved, self.last()) else { return Ok(self.purged()) };
        if self.header(saved.index)?.is_some_and(|found| found.id == saved) {
            return Ok(Some(saved));
        }
        // Entries that the same leader appended before a committed one are committed as well; of any others nothing is known.
        let is_prefix = last.index < saved.index && (last.term, last.node) == (saved.term, saved.node);
        Ok(if is_prefix { Some(last) } else { self.purged() })
    }
}

/// Decodes a [`SlotFile`]'s only record as a position; 0 if there is none.
pub(crate) fn decode_position(record: Option<&[u8]>) -> u64 {
    record.and_then(|record| record.first_chunk()).map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
