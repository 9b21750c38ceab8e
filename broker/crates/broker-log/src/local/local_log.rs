//! The log of a master or slave: messages go to the store, and metadata changes to the tables' files.

use std::collections::BTreeSet;
use std::fmt::{self, Debug, Formatter};
use std::sync::Arc;

use config::{Identity, LiveConfig};
use daemon::Tasks;
use disk::DiskReserve;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use protocol::body::HARuntimeInfo;
use remoting::event_loop_tick::{self, DeferredWork};
use runtime::watch;
use runtime::{Runtime, Worker, critical};
use store::{MessageStore, Put, PutSource};
use store_dir::WritableStoreDir;

use super::ha::{HaRole, HaService, SlaveRole, load_slave_count};
use super::state_files::{EffectTargets, StateFiles};
use crate::state::{Change, ChangeStamp, TableId};
use crate::{
    BUFFERED_BATCHES_MAX, BrokerLog, Leadership, LogError, LogOwner, MessageAppend, MissingOffsetPolicy,
    OnApplied, OperationError, RecoveryKind, Registration,
};

pub(crate) struct LocalLogParts {
    pub(crate) store: Arc<MessageStore>,
    pub(crate) files: StateFiles,
    pub(crate) owner: Arc<dyn LogOwner>,
    pub(crate) role: HaRole,
    pub(crate) identity: Identity,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) runtime: Runtime,
    pub(crate) network: net::Network,
    pub(crate) ha_listener: Option<net::Listener>,
    pub(crate) reserve: Arc<DiskReserve>,
    pub(crate) directory: Arc<WritableStoreDir>,
}

pub(crate) struct LocalLog {
    pub(super) store: Arc<MessageStore>,
    pub(super) files: StateFiles,
    pub(super) owner: Arc<dyn LogOwner>,
    pub(super) role: HaRole,
    pub(super) config: Arc<LiveConfig>,
    pub(super) runtime: Runtime,
    pub(super) network: net::Network,
    pub(super) identity: Identity,
    /// How many slaves the last master on this store expected.
    pub(super) slaves_at_start: usize,
    ha_listener: Mutex<Option<net::Listener>>,
    leadership: watch::Sender<Leadership>,
    /// Appends and acknowledges a network thread's puts at the end of its event loop tick, without waking another
    /// thread.
    append_at_tick_end: DeferredWork,
    /// Held while buffered changes (consumer offsets and the like) are taken and applied, to keep them in order.
    flush_lock: Mutex<()>,
    writer: Mutex<Option<Worker>>,
    /// Disk space set aside, so that retention and shutdown can write on a full disk.
    reserve: Arc<DiskReserve>,
    pub(super) directory: Arc<WritableStoreDir>,
    /// Whether this master has persisted its recovery, and may mark its store as the original. A start on a copy (such as a
    /// backup) rewinds consumers, which may have read further on the original.
    may_mark_original: bool,
}

impl Debug for LocalLog {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalLog").field("role", &self.role).finish_non_exhaustive()
    }
}

impl LocalLog {
    /// Creates the log, and the system topics and consumer groups.
    pub(crate) fn open(parts: LocalLogParts) -> Result<Arc<Self>, OperationError> {
        let LocalLogParts {
            store,
            files,
            owner,
            role,
            identity,
            config,
            runtime,
            network,
            ha_listener,
            reserve,
            directory,
        } = parts;
        let appended = Arc::clone(&store);
        // `critical` aborts the process on a panic.
        let append_at_tick_end: DeferredWork =
            Arc::new(move || critical("an append", || appended.append_inline()));
        let leadership = match role {
            HaRole::Master(_) => Leadership::Leader { term: 0 },
            HaRole::Slave(_) => Leadership::Slave,
        };
        let mut log = Self {
            store,
            files,
            owner,
            role,
            config,
            runtime,
            network,
            identity,
            slaves_at_start: load_slave_count(&directory),
            ha_listener: Mutex::new(ha_listener),
            leadership: watch::Sender::new(leadership),
            append_at_tick_end,
            flush_lock: Mutex::default(),
            writer: Mutex::default(),
            reserve,
            directory,
            may_mark_original: false,
        };
        let expects_slaves = log.is_leader() && log.slaves_at_start > 0;
        if expects_slaves {
            log.store.retain_for_slaves(0);
        }
        log.recover()?;
        // Enabled after recovery: reads during startup cannot wait for a repair, but later reads must.
        log.store.set_repairable(expects_slaves);
        Ok(Arc::new(log))
    }

    /// Corrects metadata that refers to a lost log tail. The corrections are persisted at once: after a crash, new
    /// messages would hide the loss.
    fn recover(&mut self) -> Result<(), OperationError> {
        let recovery =
            if self.is_leader() { self.directory.facts().origin.into() } else { RecoveryKind::Slave };
        let mut corrections = self.owner.reconcile(&self.store, recovery);
        if recovery == RecoveryKind::Slave {
            // Copied tables refer to the master's log, so leave them alone. The exception is the table of RocketMQ 5's lite
            // topics: this log will grow past its positions, and the next master may have no table to replace it.
            let local_tables = self
                .files
                .files()
                .filter(|(id, file)| file.slave_sync_request_code().is_none() || *id == TableId::Lite);
            let local_tables: Vec<_> = local_tables.map(|(table, _)| table).collect();
            corrections.retain(|change| local_tables.contains(&change.table));
            if let Err(error) = self.directory.mark_as_slave_copy() {
                tracing::warn!(%error, "failed to write the marker file `origin`; consumers may skip messages if this slave becomes the master");
            }
        }
        let tables: BTreeSet<_> = corrections.iter().map(|change| change.table).collect();
        let mut changes =
            self.owner.bootstrap_changes(ChangeStamp { at_ms: self.runtime.unix_ms(), term: 0 });
        changes.append(&mut corrections);
        match self.files.apply_now(&changes, &self.effects()) {
            // Start even on a full disk, so that an operator can free space.
            Ok(()) | Err(LogError::File(_)) => {}
            Err(error) => return Err(error.into()),
        }
        match tables.into_iter().try_for_each(|table| self.files.write_now(table)) {
            Ok(()) => self.may_mark_original = recovery != RecoveryKind::Slave,
            Err(error) => {
                tracing::warn!(%error, "failed to save the corrected offsets; a crash would undo the corrections")
            }
        }
        self.renew_origin();
        Ok(())
    }

    /// Rewrites the marker file `origin`, so that existing copies of the store are recognized as copies.
    fn renew_origin(&self) {
        if self.may_mark_original
            && let Err(error) = self.directory.mark_store_as_original()
        {
            tracing::warn!(%error, "failed to write the marker file `origin`; a restore of this store may not be noticed");
        }
    }

    /// The receivers of a change's side effects, such as deleting a topic's queues.
    pub(super) fn effects(&self) -> EffectTargets {
        EffectTargets { store: Arc::clone(&self.store), owner: Arc::clone(&self.owner) }
    }

    /// Applies the buffered changes. Tries all, and returns the first error.
    fn apply_buffered(&self) -> Result<(), LogError> {
        let _flush_guard = self.flush_lock.lock();
        let mut outcome = Ok(());
        for _ in 0..BUFFERED_BATCHES_MAX {
            let buffered = self.owner.take_buffered_changes();
            if buffered.is_empty() {
                break;
            }
            let (sender, receiver) = std::sync::mpsc::channel();
            self.files.propose(
                &buffered,
                Box::new(move |outcome| drop(sender.send(outcome))),
                &self.effects(),
            );
            // `propose` applies buffered changes synchronously, because their tables need no write-ahead.
            let applied = receiver.try_recv().unwrap_or(Ok(()));
            outcome = outcome.and(applied);
        }
        outcome
    }

    /// Deletes expired segments if `is_manual` or the disk is full, and refills the reserve. The store deletes nothing
    /// after its last checkpoint, and a new checkpoint needs space.
    async fn clean_with_reserve(&self, is_manual: bool) -> Result<usize, OperationError> {
        let (store, reserve) = (Arc::clone(&self.store), Arc::clone(&self.reserve));
        let clean = move || {
            let deleted =
                if reserve.release_if_disk_full() || is_manual { store.clean(is_manual) } else { Ok(0) };
            reserve.refill(0);
            deleted
        };
        Ok(self.runtime.run_blocking(clean).await?)
    }

    /// Writes everything to disk. Continues after an error, and returns the first one.
    fn flush(&self) -> Result<(), OperationError> {
        self.writer.lock().take().iter().for_each(Worker::stop);
        let is_released = self.reserve.release_if_disk_full();
        let buffered = self.apply_buffered();
        // A backup of this run may later be copied over `origin`, which would preserve the file's creation time.
        self.renew_origin();
        // Write the tables first: after a kill the store recovers from the log, but consumer offsets cannot.
        let written = self.files.close(&self.effects());
        self.store.request_fast_close();
        let closed = self.store.close();
        if is_released {
            self.reserve.refill(0);
        }
        self.directory.release();
        buffered?;
        closed?;
        Ok(written?)
    }
}

impl BrokerLog for LocalLog {
    fn append(&self, append: MessageAppend) {
        let MessageAppend { queue, records, wait, has_waiting_producer, admission, done } = append;
        if let HaRole::Slave(_) = self.role {
            return done.complete(Err(LogError::NotLeader { leader: None }));
        }
        let is_appended_here = event_loop_tick::defer(&self.append_at_tick_end);
        let requester = if has_waiting_producer { PutSource::Producer } else { PutSource::Other };
        self.store.put_with_admission(
            admission,
            requester,
            Put { queue, records, wait, done },
            is_appended_here,
        );
    }

    fn propose(&self, changes: &[Change], done: OnApplied) {
        // The master's tables would overwrite whatever a slave changed by itself.
        if let HaRole::Slave(_) = self.role {
            return done(Err(LogError::NotLeader { leader: None }));
        }
        self.files.propose(changes, done, &self.effects());
    }

    fn fence(&self, done: OnApplied) {
        done(self.apply_buffered());
    }

    fn persist_tables(&self, tables: &[TableId]) -> Result<(), LogError> {
        // On a full disk, no segment can be deleted before the tiered storage table is written.
        let is_released = self.reserve.release_if_disk_full();
        let written = tables.iter().try_for_each(|table| self.files.write_now(*table));
        if is_released {
            self.reserve.refill(0);
        }
        written
    }

    fn persist_table_changes(&self, table: TableId) -> Result<(), LogError> {
        self.files.write_changes_now(table)
    }

    fn flush_buffered(&self) {
        if let Err(error) = self.apply_buffered() {
            tracing::error!(%error, "failed to store buffered consumer offsets");
        }
    }

    fn is_leader(&self) -> bool {
        matches!(self.role, HaRole::Master(_))
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    fn missing_offset_policy(&self) -> MissingOffsetPolicy {
        match &self.role {
            HaRole::Slave(slave) if !self.config.get().store.offset_check_in_slave => {
                MissingOffsetPolicy::MasterMayHaveIt { is_connected: slave.status.is_connected() }
            }
            HaRole::Slave(_) | HaRole::Master(_) => MissingOffsetPolicy::Invalid,
        }
    }

    fn registration(&self) -> Registration {
        Registration { broker_id: self.identity.broker_id, own_id: self.identity.broker_id, term: None }
    }

    fn slave(&self) -> Option<&SlaveRole> {
        match &self.role {
            HaRole::Slave(slave) => Some(slave),
            HaRole::Master(_) => None,
        }
    }

    fn ha_status(&self) -> HARuntimeInfo {
        super::ha::runtime_info(&self.role, &self.store, &self.runtime)
    }

    fn record_slave_host(&self, host: std::net::IpAddr) {
        if let HaRole::Master(master) = &self.role {
            master.hosts.record(host, self.runtime.now());
        }
    }

    fn delete_expired(&self) -> BoxFuture<'_, Result<usize, OperationError>> {
        Box::pin(self.clean_with_reserve(/* is_manual */ true))
    }

    fn start(self: Arc<Self>, tasks: &Tasks) -> Result<(), OperationError> {
        let writer = self.files.start(&self.runtime, &self.config.get(), self.effects());
        let failed =
            |source| OperationError::Threads { what: "the metadata writer", source: Arc::new(source) };
        *self.writer.lock() = Some(writer.map_err(failed)?);
        HaService::start(tasks, &self, self.ha_listener.lock().take());
        tasks.spawn_until_stopped("disk reserve", async move {
            loop {
                self.runtime.aligned_timer().sleep(self.config.get().store.clean_interval.duration()).await;
                if let Err(error) = self.clean_with_reserve(/* is_manual */ false).await {
                    tracing::warn!(%error, "retention failed on a full disk; will retry");
                }
            }
        });
        Ok(())
    }

    fn close(&self) -> BoxFuture<'_, Result<(), OperationError>> {
        // This blocks on the disk, but the broker no longer serves requests.
        Box::pin(async move { self.flush() })
    }
}
