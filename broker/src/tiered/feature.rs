//! The part of tiered storage that exists before the log is opened: its table, and the store's way to the objects.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bucket::Bucket;
use disk::Disk;
use parking_lot::Mutex;
use runtime::Runtime;
use store::{MessageStore, StoreError};
use store_dir::OwnedStore;
use tiered::{CatalogChange, Mode, Objects, Reader, ReaderConfig, Threads};

use super::clock::describe_ahead;
use super::origin::{Origin, Provenance};
use super::table::{TieredTable, change};
use crate::config::{BrokerRole, Identity, LiveConfig};
use crate::error::BrokerError;
use crate::feature::Feature;
use crate::log::{OperationError, StoreOrigin};
use crate::state::{Change, Table};

/// The directory in the store that has the local copies of indexes.
const INDEXES: &str = "tiered";
/// Diagnostics have so many of the settings that ask for a shorter retention.
const SHORTER_SHOWN: usize = 10;

#[derive(Debug)]
pub(crate) struct TieredFeature {
    pub(super) table: Arc<TieredTable>,
    pub(super) config: Arc<LiveConfig>,
    pub(super) runtime: Runtime,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) origin: Origin,
    /// Why this broker cannot read the object of a segment that it has.
    pub(super) unread: Mutex<Option<String>>,
    /// What the leader's settings would shorten.
    pub(super) shorter_settings: Mutex<Vec<String>>,
    /// By how much the leader's clock is ahead of the time that retention goes by.
    pub(super) clock_ahead_hours: AtomicI64,
    /// Why the leader's last step failed.
    pub(super) failure: Mutex<Option<String>>,
    /// The segment that is uploaded next, if it is finished, and since when this broker knows that.
    pub(super) waiting: Mutex<Option<(u64, Instant)>>,
    /// The leader uploads the local segments before this position again.
    pub(super) refill_end: AtomicU64,
}

impl TieredFeature {
    /// `handed` replaces the configured bucket.
    pub(crate) fn open(
        (live, identity): (&Arc<LiveConfig>, &Identity),
        handed: Option<Arc<dyn Bucket>>,
        directory: &Arc<OwnedStore>,
        runtime: &Runtime,
    ) -> Result<Self, BrokerError> {
        let (config, there, disk) = (live.get(), Arc::clone(live), directory.disk());
        let with_threads = |settings| {
            let bucket = handed.map_or_else(|| bucket::open(&settings, Arc::clone(disk)), Ok)?;
            let objects = Objects::new(bucket, Some((Arc::clone(disk), config.root_dir().join(INDEXES))));
            let failed = |source| BrokerError::Threads { what: "tiered storage", source: Arc::new(source) };
            Ok::<_, BrokerError>((Arc::new(objects), Threads::start(runtime).map_err(failed)?))
        };
        let bucket = config.bucket_settings().map(with_threads).transpose()?;
        let keys = &config.tiered;
        let limits = ReaderConfig {
            cache_bytes: keys.cache_bytes,
            read_ahead_bytes: if keys.read_ahead { keys.read_ahead_bytes } else { 0 },
            expiry: keys.read_ahead_expiry.duration(),
        };
        let mode = move || if there.get().tiered.is_disabled() { Mode::Disabled } else { Mode::Enabled };
        let table = Arc::new(TieredTable::new(Reader::new(bucket, limits, mode, runtime.clone())));
        let (unread, shorter_settings, failure, waiting) = Default::default();
        Ok(Self {
            table,
            config: Arc::clone(live),
            runtime: runtime.clone(),
            disk: Arc::clone(disk),
            origin: Origin::read(directory, &config, identity),
            unread,
            shorter_settings,
            failure,
            waiting,
            refill_end: AtomicU64::new(0),
            clock_ahead_hours: AtomicI64::new(0),
        })
    }

    pub(crate) fn reader(&self) -> &Arc<Reader> {
        &self.table.reader
    }

    /// Where the segment begins that is uploaded next. The log has a gap before it if tiered storage was off.
    pub(super) fn next_segment(&self, store: &MessageStore) -> u64 {
        self.reader().catalog().end.max(store.commit_log_min())
    }

    /// What operators see; `None` unless a bucket is configured, or was used.
    pub(crate) fn status(&self, store: &MessageStore) -> Option<diagnostics::Tiered> {
        let (reader, next) = (self.reader(), self.next_segment(store));
        let (revision, uploaded_to, objects, reads_only, hours) = {
            let catalog = reader.catalog();
            let hours = catalog.retention.as_ref().map(|retention| (retention.hours, retention.grace_hours));
            (catalog.revision, catalog.end, catalog.objects.clone(), catalog.reads_only(), hours)
        };
        let bucket = reader.bucket().map(|(objects, _)| objects);
        let count = |counter: fn(&tiered::Traffic) -> &AtomicU64| {
            bucket.map_or(0, |objects| counter(&objects.traffic).load(Relaxed))
        };
        let waited =
            self.waiting.lock().map(|(_, since)| self.runtime.now().saturating_duration_since(since));
        (bucket.is_some() || revision > 0).then(|| diagnostics::Tiered {
            location: bucket.map(|objects| objects.location().to_owned()).unwrap_or_default(),
            is_disabled: self.config.get().tiered.is_disabled(),
            objects: objects.count(),
            object_bytes: objects.bytes(),
            oldest_ms: objects.first_ms().map(|first_ms| self.runtime.unix_ms() - first_ms),
            uploaded_from: objects.start().unwrap_or(uploaded_to),
            uploaded_to,
            local_from: store.commit_log_min(),
            local_to: store.commit_log_max(),
            behind_bytes: finished_end(store, store.applied()).saturating_sub(next)
                + self.refill_end.load(Relaxed).saturating_sub(store.commit_log_min()),
            behind_ms: waited.map_or(0, |waited| i64::try_from(waited.as_millis()).unwrap_or(i64::MAX)),
            upload_error: self.failure.lock().clone(),
            read_error: reader.last_failure().or_else(|| self.unread.lock().clone()),
            upload_bytes: count(|traffic| &traffic.uploaded),
            download_bytes: count(|traffic| &traffic.downloaded),
            requests: count(|traffic| &traffic.requests),
            failed_requests: count(|traffic| &traffic.failed),
            request_us: count(|traffic| &traffic.micros),
            cache_bytes: reader.cache_bytes(),
            reads_only,
            kept_hours: hours.map(|(hours, _)| hours),
            grace_hours: hours.map(|(_, grace_hours)| grace_hours),
            shorter_settings: describe_ahead(self.clock_ahead_hours.load(Relaxed))
                .into_iter()
                .chain(self.shorter_settings.lock().iter().take(SHORTER_SHOWN).cloned())
                .collect(),
        })
    }
}

/// The end of the last segment that is finished at a position.
pub(super) fn finished_end(store: &MessageStore, position: u64) -> u64 {
    position - position % store.segment_bytes()
}

impl Feature for TieredFeature {
    fn tables(&self) -> Vec<Arc<dyn Table>> {
        vec![Arc::clone(&self.table) as _]
    }

    /// A replica has the ends of its queues from its snapshot. A classic store may lack those whose messages are all uploaded: a slave
    /// that began later does, and a store whose queues were built again from the log.
    fn store_opened(&self, store: &Arc<MessageStore>, origin: StoreOrigin) -> Result<(), OperationError> {
        if origin != StoreOrigin::Classic {
            return Ok(());
        }
        let (catalog, config) = (self.reader().catalog().clone(), self.config.get());
        let is_master = config.store.broker_role != BrokerRole::Slave;
        if store.commit_log_max() == 0 && catalog.end > 0 && is_master {
            return Err(StoreError::UploadedLogMissing { end: catalog.end }.into());
        }
        let indexes = config.root_dir().join(INDEXES);
        if catalog.revision == 0 && is_master && self.disk.list(&indexes).is_ok_and(|files| !files.is_empty())
        {
            return Err(StoreError::CatalogMissing { indexes }.into());
        }
        for (topic, spans) in &catalog.queues {
            spans.iter().try_for_each(|(queue_id, span)| store.continue_queue(topic, *queue_id, span.end))?;
        }
        Ok(())
    }

    /// A copy that runs at another site gives up the prefix, for all replicas and slaves that join it.
    fn founding_changes(&self) -> Vec<Change> {
        let catalog = self.reader().catalog();
        if self.origin.provenance() != Provenance::Elsewhere || catalog.identity == 0 {
            return Vec::new();
        }
        catalog.identify(0, catalog.revision).iter().map(change).collect()
    }

    fn corrections(&self, store: &MessageStore, _end: &dyn Fn(&str, u32) -> i64) -> Vec<Change> {
        let end = finished_end(store, store.commit_log_max());
        let is_ahead = end < self.reader().catalog().end;
        is_ahead.then(|| change(&CatalogChange::Truncate { end })).into_iter().collect()
    }
}
