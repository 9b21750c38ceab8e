//! Opens a store: locks the directory, recovers, and starts the background threads.
//!
//! Invariant: one process at a time uses a directory. While the file `abort` exists, the store is open, crashed, or has
//! units (entries) missing from its queue files.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::{Disk, DiskError, DiskLock, OpenMode, Segments};
use parking_lot::Mutex;

use super::workers::start_writer;
use super::{MessageStore, OpenResources};
use crate::commit_log::{self, FlushMarker};
use crate::config::StoreConfig;
use crate::consume_queue::{OffsetBoundsFile, QueueEndsFile, QueueTable};
use crate::error::{StoreError, ignore_disk_full};
use crate::hooks::StoreHooks;
use crate::index::KeyIndex;
use crate::light::LightQueues;
use crate::maintenance::periodic::{CheckpointFiles, Maintenance};
use crate::recovery::checkpoint::CheckpointFile;
use crate::recovery::index_rebuild::IndexRebuild;
use crate::recovery::light_recovery;
use crate::recovery::startup::{self, RecoveredQueues, RecoveryInput, STARTUP_CHECK_TIMEOUT};
use crate::state::StoreState;
use crate::state::exposed_offsets::ExposedOffsets;

/// How long startup rebuilds corrupt queues before it continues in the background.
const STARTUP_REBUILD_TIMEOUT: Duration = Duration::from_secs(10);

impl MessageStore {
    /// Opens the store under `config.root` and recovers it.
    pub fn open(
        config: StoreConfig,
        disk: Arc<dyn Disk>,
        hooks: StoreHooks,
    ) -> Result<Arc<Self>, StoreError> {
        check(&config)?;
        Self::open_locked(lock(&config, &*disk)?, config, disk, hooks)
    }

    /// Like [`Self::open`], for a caller that holds the directory's lock. The store keeps `lock` until it is closed.
    pub fn open_locked(
        lock: DiskLock,
        config: StoreConfig,
        disk: Arc<dyn Disk>,
        hooks: StoreHooks,
    ) -> Result<Arc<Self>, StoreError> {
        check(&config)?;
        let directory = config.commit_log_directory();
        let segment_bytes = commit_log::detect_size_and_fill_gaps(&disk, &directory, config.segment_bytes)?;
        let segments = Segments::open_only_copy(disk.clone(), directory, segment_bytes)?;
        Self::start(Arc::new(segments), config, disk, hooks, lock, true)
    }

    /// Opens the store on a log that the caller writes, as on a Raft replica. The caller applies everything from `applied` on.
    pub fn open_with_external_log(
        segments: Arc<Segments>,
        config: StoreConfig,
        disk: Arc<dyn Disk>,
        hooks: StoreHooks,
    ) -> Result<Arc<Self>, StoreError> {
        check(&config)?;
        Self::open_locked_with_external_log(lock(&config, &*disk)?, segments, config, disk, hooks)
    }

    /// Like [`Self::open_with_external_log`], for a caller that holds the directory's lock.
    pub fn open_locked_with_external_log(
        lock: DiskLock,
        segments: Arc<Segments>,
        config: StoreConfig,
        disk: Arc<dyn Disk>,
        hooks: StoreHooks,
    ) -> Result<Arc<Self>, StoreError> {
        check(&config)?;
        Self::start(segments, config, disk, hooks, lock, false)
    }

    /// `is_writer` is true if the store appends to the log itself, and false on a Raft replica.
    fn start(
        segments: Arc<Segments>,
        config: StoreConfig,
        disk: Arc<dyn Disk>,
        hooks: StoreHooks,
        lock: DiskLock,
        is_writer: bool,
    ) -> Result<Arc<Self>, StoreError> {
        let abort = config.root.join("abort");
        let file = CheckpointFile::new(disk.clone(), &config.root);
        let checkpoint = file.load()?;
        let was_open = disk.exists(&abort);
        // `abort` can get lost, so a checkpoint that is not marked closed also means a crash.
        let is_crash = was_open || (checkpoint.position.is_some() && !checkpoint.is_closed);
        if is_writer && checkpoint.is_raft_log {
            return Err(StoreError::RaftOwnedLog { position: checkpoint.position.unwrap_or_default() });
        }
        let queue_ends = QueueEndsFile::new(disk.clone(), &config.root);
        let queues = QueueTable::new(disk.clone(), &config);
        let mut newest = queue_ends.load(None)?;
        let (ends, buffered) = match &mut newest {
            _ if checkpoint.position.is_none() => None,
            Some(newest) if newest.crc == checkpoint.queue_ends => {
                Some((newest.queues.clone(), std::mem::take(&mut newest.buffered)))
            }
            // A crash occurred between storing the ends and their checkpoint: find the file that matches.
            _ => queue_ends.load(Some(checkpoint.queue_ends))?.map(|ends| (ends.queues, ends.buffered)),
        }
        .unzip();
        let (newest, buffered) = (newest.unwrap_or_default(), buffered.unwrap_or_default());
        let ends_position =
            checkpoint.position.map_or(newest.position, |position| position.min(newest.position));
        let checkpoint_ends = ends.as_ref().filter(|_| !is_writer && !checkpoint.is_corrupt).cloned();
        // An earlier release may have stored light queue (LMQ) messages without indexing them. In a Raft group, the log
        // format version that every replica must support rules that out.
        let is_light_indexed =
            !is_writer || checkpoint.is_light_indexed || segments.start() == segments.end();
        let uses_light = config.light_enabled || checkpoint.has_light_queues;
        let has_unindexed = !is_light_indexed && uses_light && light_recovery::has_messages(&segments);
        let (mut light, loaded) =
            LightQueues::open(disk.clone(), &config.root, checkpoint.has_light_queues || has_unindexed);
        light.covers_whole_log = is_light_indexed || uses_light;
        let needs_light_rebuild =
            has_unindexed || !light_recovery::catch_up(&light, loaded, &segments, checkpoint.position);
        let input = RecoveryInput {
            segments: &segments,
            checkpoint: &checkpoint,
            ends,
            buffered,
            newest,
            is_writer,
            is_crash,
            needs_light_rebuild,
        };
        let RecoveredQueues { start, known_ends } = startup::recover_queues(&queues, input, &hooks.runtime)?;
        if needs_light_rebuild || !start.is_from_checkpoint {
            light_recovery::rebuild(&light, &segments, &start)?;
        }
        let (index, is_index_intact) = if config.index_enabled {
            let (root, log_end) = (&config.root, start.end.position);
            let opened = KeyIndex::open(
                disk.clone(),
                root,
                config.index_memory_entries_max,
                log_end,
                &checkpoint.index,
            )?;
            (Some(opened.0), opened.1 && start.is_from_checkpoint)
        } else {
            (None, true)
        };
        let mut state =
            StoreState::new(config, hooks, disk.clone(), segments, (queues, light), index, start.end);
        if is_writer {
            let root = &state.config.root;
            let file = OffsetBoundsFile::new(disk.clone(), root);
            state.exposed = Some(ExposedOffsets::open(file, disk.boot_and_mount_id(root), is_crash)?);
        }
        let state = Arc::new(state);
        if start.is_from_checkpoint {
            *state.clock_rollbacks.write() = checkpoint.clock_rollbacks.clone();
        }
        state.is_raft_log.store(checkpoint.is_raft_log, Ordering::Release);
        // Recovery may truncate below the last run's flush marker, so remove it first. Creating `abort` syncs the directory.
        let flushed = FlushMarker::take(&*disk, &state.config.root)?;
        create_abort_file(&*disk, &abort)?;
        let mut rebuild =
            if is_index_intact { None } else { Some(IndexRebuild::start(&state, start.end.position)?) };
        let end = if is_writer {
            let end = startup::replay(&state, &start, is_crash, flushed)?;
            startup::resume_offsets(&state.queues, &known_ends)?;
            state.exposed.iter().try_for_each(|exposed| exposed.resume_queues(&state.queues))?;
            end
        } else {
            // The replica applies the rest of the log itself.
            if !start.is_from_checkpoint {
                *state.checkpoint_ends.lock() = checkpoint.position.zip(checkpoint_ends);
                startup::restore_expired_queue_ends(&state, known_ends, ends_position)?;
            }
            start.end
        };
        state.restart_at(end);
        *state.unchecked_queues.lock() = state.queues.filter(|queue| !queue.are_files_verified());
        let deadline = state.now() + STARTUP_CHECK_TIMEOUT;
        // Rebuild the index for a short time here; a background thread does the rest.
        while let Some(work) = &mut rebuild
            && (state.now() <= deadline || state.config.maintenance_paused)
        {
            match work.advance() {
                Ok(true) => {}
                Ok(false) => rebuild = None,
                // The log is repaired, and retention frees space, once the store runs.
                Err(error) if IndexRebuild::is_retryable(&error) => break,
                Err(error) => return Err(error),
            }
        }
        let writer = if is_writer { Some(start_writer(&state, end)?) } else { None };
        let flush = writer.as_ref().map(|writer| writer.flush.clone());
        let files = CheckpointFiles { checkpoint: file, queue_ends };
        let maintenance = Arc::new(Maintenance::new(state.clone(), flush, files, checkpoint));
        ignore_disk_full(maintenance.mark_open(), "a checkpoint")?;
        if !start.is_from_checkpoint {
            // On a full disk the old checkpoint stays valid, and maintenance retries.
            ignore_disk_full(maintenance.checkpoint(), "a checkpoint")?;
        }
        let deadline = (!state.config.maintenance_paused).then(|| state.now() + STARTUP_REBUILD_TIMEOUT);
        ignore_disk_full(maintenance.rebuild_queues(deadline), "corrupt queues")?;
        maintenance.trim_index(state.segments.start())?;
        let store = Self {
            state,
            maintenance,
            writer,
            open: Mutex::new(Some(OpenResources { workers: Vec::new(), release: None, abort, _lock: lock })),
            // A replica that closes without writing all its queues may set `is_crash`, although every send was acknowledged.
            is_after_crash: if is_writer { is_crash } else { was_open },
        };
        store.start_workers(rebuild)?;
        Ok(Arc::new(store))
    }
}

fn check(config: &StoreConfig) -> Result<(), StoreError> {
    let violations = config.validate();
    if violations.is_empty() { Ok(()) } else { Err(StoreError::Config(violations)) }
}

/// Creates the store's directory, and locks it against other processes.
fn lock(config: &StoreConfig, disk: &dyn Disk) -> Result<DiskLock, StoreError> {
    let root = &config.root;
    disk.create_dir_all(root).map_err(|error| DiskError::io("create", root, error))?;
    let path = root.join("lock");
    disk.lock(&path).map_err(|error| {
        if error.kind() == std::io::ErrorKind::WouldBlock {
            DiskError::Locked { path }.into()
        } else {
            DiskError::io("lock", &path, error).into()
        }
    })
}

/// Creates the marker of a store that is open, crashed, or has units missing from its queue files.
fn create_abort_file(disk: &dyn Disk, path: &std::path::Path) -> Result<(), StoreError> {
    let failed = |error| DiskError::io("create", path, error);
    disk.open(path, OpenMode::Create).map_err(failed)?;
    if let Some(root) = path.parent() {
        disk.sync_dir(root).map_err(failed)?;
    }
    Ok(())
}
