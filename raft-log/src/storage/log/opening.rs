//! Opens a log: reads its small files, finds out what the segments hold, and where the log therefore ends.
//!
//! Always true: the manifest describes how the last run ended until the caller has drawn its conclusions and calls
//! `begin_run`, which it does before anything is appended. A saved commit index counts only as far as its entries are still
//! there.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, Segments, boot_id, take_directory};
use parking_lot::{Mutex, RwLock};
use runtime::Runtime;

use super::{Log, Tail};
use crate::error::LogError;
use crate::stages::Stages;
use crate::storage::codec;
use crate::storage::entry_header::EntryId;
use crate::storage::flush::{FlushMode, Flusher, OnFlushed};
use crate::storage::manifest::{Manifest, ManifestFile, Shape};
use crate::storage::recovery::{self, Recovered};
use crate::storage::recovery_checkpoints::RecoveryCheckpoints;
use crate::storage::slot_file::SlotFile;
use crate::storage::vote::VoteFile;

/// The input to open a log.
pub(crate) struct Opening {
    pub(crate) node: u64,
    pub(crate) runtime: Runtime,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) directory: PathBuf,
    pub(crate) segments: Arc<Segments>,
    pub(crate) shape: Shape,
    pub(crate) flush: FlushMode,
    pub(crate) flush_interval: Duration,
    pub(crate) on_flushed: OnFlushed,
}

impl Log {
    /// Opens and recovers a log.
    pub(crate) fn open(opening: Opening) -> Result<Self, LogError> {
        let Opening { node, runtime, disk, directory, segments, shape, .. } = opening;
        take_directory(&*disk, &directory)?;
        let mut manifest = ManifestFile::open(&runtime, &*disk, &directory, &shape, &segments)?;
        let (mut durable_mark, marked) = SlotFile::open(&*disk, &directory.join("durable"))?;
        let before = manifest.manifest.clone();
        if before.is_resetting {
            segments.clear()?;
            durable_mark.write(&0_u64.to_be_bytes(), true)?;
        }
        let durable = if before.is_resetting { 0 } else { position_of(marked.as_deref()) };
        let checkpoints = RecoveryCheckpoints::open(disk.clone(), directory.join("recovery_checkpoints"))?;
        let mut found = Recovered::at(before.beginning());
        if before.is_resetting {
            drop(checkpoints.forget_from(0)?);
        } else {
            checkpoints.advance(&segments, &mut found)?;
        }
        let from = found.end;
        let durable = durable.max(from);
        let found = recovery::walk_on(&segments, found, durable)?;
        if found.end < segments.end() && found.end >= segments.start() {
            segments.truncate(found.end)?;
        }
        if durable < found.end {
            // These bytes are in the page cache, and perhaps not on the disk: a sync may have failed.
            segments.write_again(durable, found.end)?;
        }
        let vote = VoteFile::open(&*disk, &directory.join("vote"))?;
        let (committed_file, committed) = SlotFile::open(&*disk, &directory.join("committed"))?;
        let committed = committed.map(|bytes| codec::decode("commit index", &bytes)).transpose()?;
        let lost_power = !before.is_clean && before.boot_id != boot_id(&*disk);
        if before.is_resetting {
            manifest.replace(&*disk, Manifest { is_resetting: false, ..before.clone() })?;
        }
        let durable_mark = Arc::new(Mutex::new(durable_mark));
        let mode = (opening.flush, opening.flush_interval);
        let stages = Arc::<Stages>::default();
        let flusher = Flusher::start(
            &runtime,
            mode,
            found.end,
            segments.clone(),
            durable_mark.clone(),
            stages.clone(),
            opening.on_flushed,
        )?;
        let tail = Tail {
            index: found.index,
            first: found.first,
            last: found.last,
            last_crc: found.last_crc,
            end: found.end,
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
            durable_mark,
            tail: RwLock::new(tail),
            doubted_below: 0.into(),
            flusher,
            stages,
            checkpoints,
            lost_power,
            lost_copy: before.is_resetting && before.purged.is_none(),
        };
        let committed = log.read_whole_after_damage(log.trusted_commit(committed))?;
        log.committed.lock().1 = committed;
        Ok(log)
    }

    /// Notes, durably, the boot and flush mode in which the log runs from now on. The manifest then no longer shows an earlier
    /// power cut: everything that follows from it must be durable by now.
    pub(crate) fn begin_run(&self, flush: FlushMode) -> Result<(), LogError> {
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

/// Reads the durable mark of a closed log.
pub(crate) fn position_of(record: Option<&[u8]>) -> u64 {
    record.and_then(|record| record.first_chunk()).map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
