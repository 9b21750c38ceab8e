//! Starts the background tasks of tiered storage, and holds their shared state. The *catalog* lists the uploaded objects.

pub(super) mod uploads;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use parking_lot::Mutex;
use protocol::RequestCode;
use store::MessageStore;
use tiered::{ExpiryParams, ObjectStore, SegmentObject, TieredReader, TieredRetention};

use super::commands::{self, TieredCommands};
use super::error::UploadError;
use super::feature::{TieredFeature, finished_segments_end};
use super::table::TABLE;
use crate::log::{BrokerLog, Leadership};
use crate::metadata::topic::{Topic, TopicTable};
use crate::produce::MessageWriter;
use crate::request::{
    Access, HandlerResult, HandlerSpec, ReplicaClient, Request, Runner, header_fields, success,
};
use crate::retention::pin::RetentionPin;
use crate::state::{Table, TableFile};
use uploads::RunningUpload;

/// How often the loops look for work while the log or the catalog changes.
pub(super) const TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_secs(1);
const UNCONFIGURED_TICK: Duration = Duration::from_secs(10);
/// The pause after a failure to copy indexes or to read an object.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The most objects that are verified before retention may delete their segments.
const SEGMENT_BATCH_MAX: u64 = 64;

pub(crate) struct TieredParts {
    pub(crate) feature: Arc<TieredFeature>,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) retention_pin: Arc<RetentionPin>,
    /// The metadata that is published in the bucket with the catalog, for restores.
    pub(crate) manifest_tables: Vec<Arc<dyn Table>>,
    pub(crate) replicas: ReplicaClient,
    pub(crate) own_address: String,
}

/// Changes whenever the configured retention may have changed: in the broker's settings, or in a topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SettingsVersion {
    pub(super) keys: RetentionSettings,
    topics_revision: u64,
    topic_count: usize,
}

/// The configured retention and grace period.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RetentionSettings {
    hours: u64,
    /// How long an object stays in the bucket after it has left the catalog.
    grace_hours: u64,
}

/// The progress of the log and the catalog.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LogAndCatalogProgress {
    applied_position: u64,
    catalog_revision: u64,
}

pub(crate) struct TieredService {
    pub(super) parts: TieredParts,
    /// The upload that this follower runs for its leader.
    running_upload: Mutex<Option<RunningUpload>>,
    /// An object missing from the bucket, whose segment is still local.
    pub(super) lost_object: Mutex<Option<SegmentObject>>,
}

impl TieredService {
    pub(crate) fn start(parts: TieredParts, tasks: &Tasks) -> Vec<HandlerSpec> {
        let service =
            Arc::new(Self { parts, running_upload: Mutex::default(), lost_object: Mutex::default() });
        let commands = Arc::new(TieredCommands::new(&service));
        let specs = vec![
            HandlerSpec::new(
                RequestCode::UploadSegment,
                Access::Read,
                Runner::task(&service, uploads::serve),
            )
            .served_by_followers(),
            HandlerSpec::new(
                RequestCode::GetTieredCatalog,
                Access::Read,
                Runner::worker(&service, get_catalog),
            ),
            HandlerSpec::new(
                RequestCode::ChangeTieredStorage,
                Access::Change,
                Runner::task(&commands, commands::serve),
            )
            .audited(header_fields),
        ];
        let Some((_, executor)) = service.reader().bucket() else {
            tasks.spawn_until_stopped("catalog of objects", Arc::clone(&service).watch_catalog());
            return specs;
        };
        tasks.spawn_until_stopped("uploads", executor.run(commands.run_leader()));
        tasks.spawn_until_stopped("catalog of objects", executor.run(Arc::clone(&service).watch_catalog()));
        tasks.spawn_until_stopped("object verification", executor.run(Arc::clone(&service).verify_objects()));
        tasks.spawn_until_stopped("indexes of objects", executor.run(Arc::clone(&service).copy_indexes()));
        tasks.spawn("upload for the leader", |shutdown| async move {
            shutdown.requested().await;
            commands.service.running_upload.lock().take();
            commands.cancel();
        });
        specs
    }

    pub(super) fn reader(&self) -> &Arc<TieredReader> {
        self.parts.feature.reader()
    }

    pub(super) fn objects(&self) -> Result<&Arc<ObjectStore>, UploadError> {
        self.reader().bucket().map(|(objects, _)| objects).ok_or(UploadError::Unconfigured)
    }

    /// Persists the catalog, and lets retention delete the segments that it lists.
    pub(super) async fn persist_catalog(&self) -> Result<(), UploadError> {
        let (log, end) = (Arc::clone(&self.parts.log), self.reader().catalog().end);
        self.parts.feature.runtime.run_blocking(move || log.persist_tables(&[TABLE])).await?;
        self.reader().set_durable_end(end);
        Ok(())
    }

    /// Sets the failure that admin tools show. Logs when failures start and stop.
    pub(super) fn record_failure(&self, error: Option<&UploadError>) {
        let text = error.map(ToString::to_string);
        match (std::mem::replace(&mut *self.parts.feature.failure.lock(), text.clone()), text) {
            (None, Some(error)) => {
                tracing::error!(%error, "tiered storage is failing; segments stay on the disk until they are uploaded");
            }
            (Some(_), None) => tracing::info!("tiered storage has recovered"),
            _ => {}
        }
    }

    /// Sleeps between a loop's iterations; longer if neither the log nor the catalog has changed since `last_state`.
    pub(super) async fn pause(&self, last_state: &mut Option<LogAndCatalogProgress>) {
        let TieredParts { feature, store, .. } = &self.parts;
        let state = LogAndCatalogProgress {
            applied_position: store.applied(),
            catalog_revision: feature.table.revision(),
        };
        let has_changed = last_state.replace(state) != Some(state);
        let tick = match self.reader().bucket() {
            None => UNCONFIGURED_TICK,
            Some(_) if has_changed => TICK,
            Some(_) => IDLE_TICK,
        };
        feature.runtime.aligned_timer().sleep(tick).await;
    }

    /// On every broker: saves each new catalog, tracks the upload lag, and frees unused memory.
    async fn watch_catalog(self: Arc<Self>) {
        let (TieredParts { feature, store, .. }, mut saved_end, mut last_state) = (&self.parts, 0, None);
        for ticks in (0..10).cycle() {
            let end = self.reader().catalog().end;
            if end != saved_end && self.persist_catalog().await.is_ok() {
                saved_end = end;
            }
            let next = feature.next_segment(store);
            {
                let mut next_upload = feature.next_upload.lock();
                let since = next_upload
                    .filter(|(segment, _)| *segment == next)
                    .unwrap_or_else(|| (next, feature.runtime.now()));
                *next_upload = (next < finished_segments_end(store, store.applied())).then_some(since);
            }
            if ticks == 0 {
                self.reader().expire();
            }
            self.update_origin();
            if self.reader().bucket().is_none() {
                let is_needed =
                    self.reader().catalog().revision > 0 && !feature.config.get().tiered.is_disabled();
                self.record_failure(is_needed.then_some(&UploadError::Unconfigured));
            }
            self.pause(&mut last_state).await;
        }
    }

    /// A follower or slave gets its catalog from its leader, so its store no longer counts as a restored or cloned copy.
    fn update_origin(&self) {
        let TieredParts { feature, log, .. } = &self.parts;
        if matches!(
            *log.leadership().borrow(),
            Leadership::Slave | Leadership::Follower { leader: Some(_), .. }
        ) {
            feature.origin.mark_store_as_original();
        }
        if self.reader().bucket().is_some()
            && let Err(error) = feature.origin.write()
        {
            tracing::debug!(%error, "cannot write the file tiered-origin; will retry");
        }
    }

    /// On every broker: reads the object of each local segment. Retention keeps the segment until then, because the
    /// uploader's access to the bucket does not prove this broker's.
    async fn verify_objects(self: Arc<Self>) {
        let (TieredParts { feature, store, .. }, reader, mut last_state) = (&self.parts, self.reader(), None);
        loop {
            let (from, end) = (reader.verified_end().max(store.commit_log_min()), reader.catalog().end);
            let to = end.min(finished_segments_end(store, store.commit_log_max()));
            let to = to.min(from + SEGMENT_BATCH_MAX * store.segment_bytes());
            if to <= reader.verified_end() || feature.config.get().tiered.is_disabled() {
                (*feature.read_error.lock(), *self.lost_object.lock()) = (None, None);
                self.pause(&mut last_state).await;
            } else if let Err(error) = self.verify_object_range(from..to).await {
                let text = format!("{error}. This broker keeps its segments until it has read their objects");
                if feature.read_error.lock().replace(text).is_none() {
                    tracing::error!(%error, "cannot read an uploaded object; its segment stays on this disk");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            } else {
                reader.set_verified_end(to);
            }
        }
    }

    async fn verify_object_range(&self, positions: Range<u64>) -> Result<(), UploadError> {
        let (objects, list) = (self.objects()?, self.reader().catalog().objects.clone());
        let outcome = objects.check_all_exist(objects.objects_in_range(&list, positions).await?).await;
        let lost_object = outcome.as_ref().err().filter(|(_, error)| error.is_missing());
        *self.lost_object.lock() = lost_object.map(|(object, _)| *object);
        outcome.map_err(|(_, error)| error.into())
    }

    /// On every broker: keeps the indexes of the newest objects on the local disk.
    async fn copy_indexes(self: Arc<Self>) {
        let (Ok(bucket), mut copied, mut last_state) = (self.objects(), None, None) else { return };
        let mut copied_changes = None;
        loop {
            let changes = self.parts.feature.table.revision();
            if bucket.take_index_copy_missing() {
                copied = None;
            }
            let is_due = copied.is_none() || copied_changes != Some(changes);
            if is_due && !self.parts.feature.config.get().tiered.is_disabled() {
                let (list, revision) = {
                    let catalog = self.reader().catalog();
                    (catalog.objects.clone(), catalog.revision)
                };
                let has_space = !self.parts.store.is_disk_full();
                copied =
                    bucket.copy_indexes(list, revision, copied, has_space).await.ok().filter(|_| has_space);
                copied_changes = Some(changes);
                if copied.is_none() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            self.pause(&mut last_state).await;
        }
    }

    pub(super) fn settings_version(&self) -> SettingsVersion {
        let (keys, topics) = (&self.parts.feature.config.get().tiered, self.parts.topics.read());
        SettingsVersion {
            keys: RetentionSettings { hours: keys.retention_hours(), grace_hours: keys.grace.0 },
            topics_revision: topics.revision(),
            topic_count: topics.len(),
        }
    }

    pub(super) fn desired_retention(&self) -> TieredRetention {
        let keys = &self.parts.feature.config.get().tiered;
        let (hours, topics) = (keys.retention_hours(), self.parts.topics.read());
        let topic_hours = |topic: &Arc<Topic>| {
            let hours = topic.reserved_hours().filter(|_| keys.delete_enabled)?;
            Some((topic.name().to_owned(), hours))
        };
        TieredRetention {
            hours,
            grace_hours: keys.grace.0,
            topics: topics.iter().filter_map(topic_hours).collect(),
        }
    }

    pub(super) fn expiry_params(
        &self,
        retention: &TieredRetention,
        before: u64,
        now_ms: i64,
    ) -> ExpiryParams {
        let deletions = self.parts.feature.table.deletions();
        let topics: Vec<String> = self.reader().catalog().queues.keys().cloned().collect();
        let topic_retention = |topic: String| {
            let retention_ms = self.parts.topics.get(&topic).map_or(i64::MAX, |_| retention.topic_ms(&topic));
            (topic, retention_ms)
        };
        let retention_ms: HashMap<String, i64> = topics.into_iter().map(topic_retention).collect();
        ExpiryParams { retention_ms, deletions, before, now_ms }
    }
}

/// GET_TIERED_CATALOG, for slaves.
fn get_catalog(service: &Arc<TieredService>, _: &Request) -> HandlerResult {
    Ok(success().with_body(service.parts.feature.table.text()))
}
