//! Starts the background work of tiered storage, and has what its parts share.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use parking_lot::Mutex;
use protocol::RequestCode;
use store::MessageStore;
use tiered::{Object, Objects, Reader};

use super::commands::{self, Commands};
use super::error::UploadError;
use super::feature::{TieredFeature, finished_end};
use super::table::TABLE;
use super::uploads::{self, Running};
use crate::floor::Floor;
use crate::log::{BrokerLog, Leadership};
use crate::message::MessageWriter;
use crate::request::{Access, Answer, OtherReplicas, Request, Row, Run, header_fields, success};
use crate::state::{Table, TableFile};
use crate::topic::TopicTable;

/// How often the loops look for work while the log or the catalog changes.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// The same while neither does.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The same while no bucket is configured.
const UNCONFIGURED_TICK: Duration = Duration::from_secs(10);
/// The pause after the local copies of indexes could not be made, or an object not be read.
const TRY_AGAIN: Duration = Duration::from_secs(2);
/// The objects of so many segments are read before retention learns of it.
const SEGMENTS_TOGETHER: u64 = 64;

/// What tiered storage needs.
pub(crate) struct TieredParts {
    pub(crate) feature: Arc<TieredFeature>,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) floor: Arc<Floor>,
    /// The tables that a manifest has.
    pub(crate) saved: Vec<Arc<dyn Table>>,
    pub(crate) replicas: OtherReplicas,
    pub(crate) own_address: String,
}

pub(crate) struct TieredService {
    pub(super) parts: TieredParts,
    /// The upload that this follower makes for its leader.
    pub(super) running: Mutex<Option<Running>>,
    /// An object that the bucket lacks, and whose segment is here.
    pub(super) lost: Mutex<Option<Object>>,
}

impl TieredService {
    /// Returns its requests.
    pub(crate) fn start(parts: TieredParts, tasks: &Tasks) -> Vec<Row> {
        let service = Arc::new(Self { parts, running: Mutex::default(), lost: Mutex::default() });
        let commands = Arc::new(Commands::new(&service));
        let rows = vec![
            Row::new(RequestCode::UploadSegment, Access::Read, Run::waits(&service, uploads::serve))
                .served_by_followers(),
            Row::new(RequestCode::GetTieredCatalog, Access::Read, Run::worker(&service, catalog)),
            Row::new(
                RequestCode::ChangeTieredStorage,
                Access::Change,
                Run::waits(&commands, commands::serve),
            )
            .audited(header_fields),
        ];
        let Some((_, threads)) = service.reader().bucket() else {
            tasks.until_stopped("catalog of objects", Arc::clone(&service).follow());
            return rows;
        };
        tasks.until_stopped("uploads", threads.run(commands.lead()));
        tasks.until_stopped("catalog of objects", threads.run(Arc::clone(&service).follow()));
        tasks.until_stopped("reads of new objects", threads.run(Arc::clone(&service).read_objects()));
        tasks.until_stopped("indexes of objects", threads.run(Arc::clone(&service).copy_indexes()));
        tasks.spawn("upload for the leader", |shutdown| async move {
            shutdown.requested().await;
            commands.service.running.lock().take();
            commands.abandon();
        });
        rows
    }

    pub(super) fn reader(&self) -> &Arc<Reader> {
        self.parts.feature.reader()
    }

    pub(super) fn objects(&self) -> Result<&Arc<Objects>, UploadError> {
        self.reader().bucket().map(|(objects, _)| objects).ok_or(UploadError::Unconfigured)
    }

    /// Makes the catalog survive a crash, and lets retention delete what it has.
    pub(super) async fn save(&self) -> Result<(), UploadError> {
        let (log, end) = (Arc::clone(&self.parts.log), self.reader().catalog().end);
        self.parts.feature.runtime.blocking(move || log.write_tables(&[TABLE])).await?;
        self.reader().note_saved(end);
        Ok(())
    }

    /// Keeps a failure for operators, and logs a new one.
    pub(super) fn note_failure(&self, error: Option<&UploadError>) {
        let text = error.map(ToString::to_string);
        match (std::mem::replace(&mut *self.parts.feature.failure.lock(), text.clone()), text) {
            (None, Some(error)) => {
                tracing::error!(%error, "tiered storage fails; segments stay on the disk until they are uploaded");
            }
            (Some(_), None) => tracing::info!("tiered storage no longer fails"),
            _ => {}
        }
    }

    /// The pause of a loop. `seen` has the state of the log and the catalog at its previous pause.
    pub(super) async fn pause(&self, seen: &mut Option<(u64, u64)>) {
        let TieredParts { feature, store, .. } = &self.parts;
        let has_changed = seen.replace((store.applied(), feature.table.changes())) != *seen;
        let tick = match self.reader().bucket() {
            None => UNCONFIGURED_TICK,
            Some(_) if has_changed => TICK,
            Some(_) => IDLE_TICK,
        };
        feature.runtime.grid().sleep(tick).await;
    }

    /// On every broker: saves each new catalog, notes for how long a segment waits, and frees unused memory.
    async fn follow(self: Arc<Self>) {
        let (TieredParts { feature, store, .. }, mut saved_end, mut seen) = (&self.parts, 0, None);
        for ticks in (0..10).cycle() {
            let end = self.reader().catalog().end;
            if end != saved_end && self.save().await.is_ok() {
                saved_end = end;
            }
            let next = feature.next_segment(store);
            {
                let mut waiting = feature.waiting.lock();
                let since = waiting
                    .filter(|(segment, _)| *segment == next)
                    .unwrap_or_else(|| (next, feature.runtime.now()));
                *waiting = (next < finished_end(store, store.applied())).then_some(since);
            }
            if ticks == 0 {
                self.reader().expire();
            }
            self.keep_origin();
            if self.reader().bucket().is_none() {
                let is_needed =
                    self.reader().catalog().revision > 0 && !feature.config.get().tiered.is_disabled();
                self.note_failure(is_needed.then_some(&UploadError::Unconfigured));
            }
            self.pause(&mut seen).await;
        }
    }

    /// A store that follows another broker has its catalog from there, whatever it is a copy of.
    fn keep_origin(&self) {
        let TieredParts { feature, log, .. } = &self.parts;
        if matches!(
            *log.leadership().borrow(),
            Leadership::Copies | Leadership::Follows { leader: Some(_), .. }
        ) {
            feature.origin.settle();
        }
        if self.reader().bucket().is_some()
            && let Err(error) = feature.origin.write()
        {
            tracing::debug!(%error, "cannot write the file tiered-origin; will retry");
        }
    }

    /// On every broker: reads the object of each segment that it has. Retention keeps the segment until then, because the uploader's
    /// way to the bucket says nothing about this broker's.
    async fn read_objects(self: Arc<Self>) {
        let (TieredParts { feature, store, .. }, reader, mut seen) = (&self.parts, self.reader(), None);
        loop {
            let (from, end) = (reader.read_end().max(store.commit_log_min()), reader.catalog().end);
            let to = end.min(finished_end(store, store.commit_log_max()));
            let to = to.min(from + SEGMENTS_TOGETHER * store.segment_bytes());
            if to <= reader.read_end() || feature.config.get().tiered.is_disabled() {
                (*feature.unread.lock(), *self.lost.lock()) = (None, None);
                self.pause(&mut seen).await;
            } else if let Err(error) = self.read_objects_of(from..to).await {
                let text = format!("{error}. This broker keeps its segments until it has read their objects");
                if feature.unread.lock().replace(text).is_none() {
                    tracing::error!(%error, "cannot read an uploaded object; its segment stays on this disk");
                }
                tokio::time::sleep(TRY_AGAIN).await;
            } else {
                reader.note_read(to);
            }
        }
    }

    async fn read_objects_of(&self, positions: Range<u64>) -> Result<(), UploadError> {
        let (objects, list) = (self.objects()?, self.reader().catalog().objects.clone());
        let outcome = objects.find_all(objects.within(&list, positions).await?).await;
        let lost = outcome.as_ref().err().filter(|(_, error)| error.is_missing());
        *self.lost.lock() = lost.map(|(object, _)| *object);
        outcome.map_err(|(_, error)| error.into())
    }

    /// On every broker: keeps the indexes of the newest objects on the local disk.
    async fn copy_indexes(self: Arc<Self>) {
        let (Ok(bucket), mut copied, mut seen) = (self.objects(), None, None) else { return };
        let mut copied_changes = None;
        loop {
            let changes = self.parts.feature.table.changes();
            if bucket.take_lacks_index() {
                copied = None;
            }
            let is_due = copied.is_none() || copied_changes != Some(changes);
            if is_due && !self.parts.feature.config.get().tiered.is_disabled() {
                let list = {
                    let catalog = self.reader().catalog();
                    (catalog.objects.clone(), catalog.revision)
                };
                let has_room = !self.parts.store.is_disk_full();
                copied = bucket.copy_indexes(list, copied, has_room).await.ok().filter(|_| has_room);
                copied_changes = Some(changes);
                if copied.is_none() {
                    tokio::time::sleep(TRY_AGAIN).await;
                }
            }
            self.pause(&mut seen).await;
        }
    }
}

/// GET_TIERED_CATALOG, for slaves.
fn catalog(service: &Arc<TieredService>, _: &Request) -> Answer {
    Ok(success().with_body(service.parts.feature.table.text()))
}
