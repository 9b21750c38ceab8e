//! The leader's part of tiered storage: it gets each finished segment uploaded, verifies the object, and commits it to the
//! *catalog*, the replicated list of objects. It then publishes a copy of the catalog, the *manifest*, in the bucket.
//! An object that leaves the catalog stays in the bucket for a *grace period*.
//!
//! Invariant: an object is committed only after it was read back and, if a follower created it, its queue list matches
//! the leader's queues. No replica deletes a segment before that entry.

pub(super) mod clock;
mod expiry;
mod prefix;
mod refill;
mod retention;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use store::QueueRange;
use tiered::grace::GarbageCollector;
use tiered::{
    CatalogChange, ExpiryScan, ListEdit, ManifestName, QueueSpan, QueueSpans, QueueSummary, SegmentObject,
    TieredError, TieredRetention,
};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::error::UploadError;
use super::feature::finished_segments_end;
use super::service::uploads::UploadJob;
use super::service::{SettingsVersion, TICK, TieredParts, TieredService};
use super::table;
use crate::config::FlushDiskType;
use crate::log::raft::RaftReplica;
use crate::log::{Leadership, LogError, commit_changes, fence};
use expiry::GcTask;
use prefix::PublishedManifest;

/// The pause after a failure doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The most queues or topics in one log entry.
const ENTRY_ROWS_MAX: usize = 2_000;

/// The leader's in-memory state for one term.
pub(super) struct TieredLeader {
    pub(super) service: Arc<TieredService>,
    published: Option<PublishedManifest>,
    /// Whether this store is confirmed to own its key prefix in the bucket.
    owns_key_prefix: bool,
    /// The last manifest of the prefix's previous owner whose objects were protected for the grace period.
    protected_previous_manifest: Option<ManifestName>,
    /// The effective retention, and the version of the settings applied to it.
    pub(super) retention: Option<TieredRetention>,
    settings: Option<SettingsVersion>,
    /// The clock by which objects expire, in Unix milliseconds, and when it had that value.
    last_retention_time: Option<(i64, Instant)>,
    /// The running or the latest search of the bucket for expired messages.
    pub(super) expiry_scan: Option<ExpiryScan>,
    /// Whether the expiry scan's next step is due at once.
    is_scanning: bool,
    /// When the last expiry scan started; initially the start of the term.
    last_scan_at: Instant,
    /// The last expiry scan's result; `None` before the first.
    scan_result: Option<Result<(), UploadError>>,
    /// The objects that are worth rewriting without their expired messages.
    pub(super) to_rewrite: Vec<SegmentObject>,
    /// The local segments before this position may have to be uploaded again.
    refill_before: u64,
    /// When, and at which revision, the catalog was last saved to protect removed objects for the grace period.
    pub(super) last_grace_save: Option<(Instant, u64)>,
    gc_task: Option<GcTask>,
    /// The state of the last garbage collection, and any deletion failure since it started.
    collector: Arc<GarbageCollector>,
    deletion_failure: Option<UploadError>,
    /// The term to which this state belongs.
    term: Option<u64>,
    /// Recent ends of the finished segments, each with the time when it was first seen.
    recent_ends: VecDeque<(Instant, u64)>,
    /// Advances on each failed upload, to rotate through the followers.
    next_follower: usize,
}

impl TieredLeader {
    pub(super) fn new(service: Arc<TieredService>) -> Self {
        Self {
            service,
            published: None,
            owns_key_prefix: false,
            protected_previous_manifest: None,
            retention: None,
            settings: None,
            last_retention_time: None,
            expiry_scan: None,
            is_scanning: false,
            last_scan_at: Instant::now(),
            scan_result: None,
            to_rewrite: Vec::new(),
            refill_before: u64::MAX,
            last_grace_save: None,
            gc_task: None,
            collector: Arc::default(),
            deletion_failure: None,
            term: None,
            recent_ends: VecDeque::new(),
            next_follower: 0,
        }
    }

    pub(super) fn parts(&self) -> &TieredParts {
        &self.service.parts
    }

    pub(super) async fn run(service: Arc<TieredService>, leader: Arc<Mutex<Self>>) {
        let (mut pause, mut last_state) = (TICK, None);
        loop {
            let result = leader.lock().await.step_and_report(pause > TICK).await;
            pause = if result.is_none() { BACKOFF_MAX.min(2 * pause) } else { TICK };
            if pause > TICK {
                sleep(pause).await;
            } else if result != Some(true) {
                service.pause(&mut last_state).await;
            }
        }
    }

    /// Resets the state if the term has changed. Returns whether this broker leads, with uploads enabled.
    fn refresh_leadership(&mut self) -> bool {
        let TieredParts { feature, log, .. } = &self.service.parts;
        let term = match *log.leadership().borrow() {
            Leadership::Leader { term } if !feature.config.get().tiered.is_disabled() => Some(term),
            _ => None,
        };
        let is_leader = term.is_some() && log.is_leader();
        if term != self.term {
            feature.shorter_settings.lock().clear();
            feature.refill_end.store(0, Relaxed);
            feature.clock_ahead_hours.store(0, Relaxed);
            *self = Self { term, ..Self::new(Arc::clone(&self.service)) };
        }
        is_leader
    }

    /// Runs a step, and records any failure. Returns whether more work is due; `None` after a failure.
    async fn step_and_report(&mut self, is_failing: bool) -> Option<bool> {
        let result = if self.refresh_leadership() { self.step(is_failing).await } else { Ok(false) };
        let result = if self.refresh_leadership() { result } else { Ok(false) };
        let scan_error = self.scan_result.as_ref().and_then(|scan_result| scan_result.as_ref().err());
        self.service.record_failure(result.as_ref().err().or(scan_error).or(self.deletion_failure.as_ref()));
        result.ok()
    }

    async fn confirm_leadership(&mut self) -> Result<(), UploadError> {
        if self.parts().feature.config.get().tiered.is_disabled() {
            return Err(UploadError::NotTiered);
        }
        fence(&*self.parts().log).await?;
        if self.refresh_leadership() { Ok(()) } else { Err(LogError::NotLeader { leader: None }.into()) }
    }

    /// Confirms leadership and prefix ownership. Precedes every change to the bucket.
    pub(super) async fn confirm_leader_and_owner(&mut self) -> Result<(), UploadError> {
        self.confirm_leadership().await?;
        self.claim_prefix().await
    }

    /// Runs the most urgent work that is due. Returns whether more may be due.
    async fn step(&mut self, is_failing: bool) -> Result<bool, UploadError> {
        self.poll_gc();
        self.sync_clock().await;
        let next = self.parts().feature.next_segment(&self.parts().store);
        let (is_finished, lost) = (next < self.durable_end(), *self.service.lost_object.lock());
        let is_due =
            self.is_scan_due() || self.is_manifest_due() || self.is_retention_due() || self.is_refill_due();
        if !(is_finished || is_failing || is_due || lost.is_some() || !self.to_rewrite.is_empty()) {
            return Ok(false);
        }
        self.confirm_leader_and_owner().await?;
        // Expire first: a full bucket accepts no manifest until something is deleted.
        if self.is_scan_due() {
            self.scan_result = Some(self.expire().await);
        }
        let (at, is_tail_too_long) = {
            let catalog = self.service.reader().catalog();
            (catalog.revision, catalog.objects.is_tail_too_long())
        };
        if is_tail_too_long {
            self.commit(at, at + 1, ListEdit::default()).await?;
        }
        match self.publish().await {
            Err(error @ UploadError::Tiered(TieredError::Bucket(_))) if is_finished => {
                self.publish_under_next_name(error).await?
            }
            published => published?,
        }
        // Uploads must be read back, so first check that reads work.
        if let Some(published) = self.published.filter(|_| is_failing) {
            published.name.check_readable(self.service.objects()?).await?;
        }
        if let Some(lost) = lost {
            self.service.lost_object.lock().take();
            if self.object_for_segment(lost.segment).await? == Some(lost) {
                tracing::warn!(
                    key = lost.key(),
                    "the bucket has lost an object; uploading its segment again"
                );
                self.reupload(lost.segment).await?;
            }
        } else if is_finished && next == self.parts().feature.next_segment(&self.parts().store) {
            self.upload(next).await?;
        } else if self.is_refill_due() {
            self.refill().await?;
        } else if let Some(old) = self.to_rewrite.pop() {
            let rewritten = self.rewrite(old).await;
            rewritten.inspect_err(|_| self.expiry_scan.iter_mut().for_each(|scan| scan.defer(&old)))?;
        } else {
            return Ok(self.is_scanning);
        }
        self.publish().await.map(|()| true)
    }

    /// The end of the finished segments that would survive a power cut.
    fn durable_end(&mut self) -> u64 {
        let TieredParts { feature, store, log, .. } = &self.service.parts;
        let (config, end, now) =
            (feature.config.get(), finished_segments_end(store, store.applied()), Instant::now());
        if !log.is_raft_replica() {
            return end.min(finished_segments_end(store, store.flushed()));
        } else if config.store.flush_disk_type == FlushDiskType::SyncFlush {
            return end;
        }
        // Each replica syncs its log once per flush interval, so an end seen two intervals ago is durable.
        let is_synced =
            |(seen, _): &(Instant, u64)| *seen + 2 * config.store.flush_interval.duration() <= now;
        if self.recent_ends.back().is_none_or(|(_, last)| *last != end) {
            self.recent_ends.push_back((now, end));
        }
        while self.recent_ends.get(1).is_some_and(is_synced) {
            self.recent_ends.pop_front();
        }
        self.recent_ends.front().filter(|first| is_synced(first)).map_or(0, |(_, end)| *end)
    }

    async fn upload(&mut self, segment: u64) -> Result<(), UploadError> {
        debug_assert!(self.owns_key_prefix, "only the owner of the prefix uploads");
        let (object, summaries) = self.create_object(segment, true).await?;
        let (at, end) = (object.revision, self.service.reader().catalog().end);
        if (1..segment).contains(&end) {
            tracing::error!(
                from = end,
                to = segment,
                "this part of the log was deleted here before it was uploaded"
            );
        }
        let spans = self.segment_spans(segment, summaries)?;
        self.commit_span_changes(spans, |queues| CatalogChange::Extend { at, queues }).await?;
        self.commit_object(object).await
    }

    /// Rewrites an object without its expired messages.
    async fn rewrite(&mut self, old: SegmentObject) -> Result<(), UploadError> {
        if self.object_for_segment(old.segment).await? != Some(old) {
            return Ok(());
        }
        let (object, _) = self.create_object(old.segment, false).await?;
        self.start_grace_period(&[old]).await?;
        self.commit_object(object).await
    }

    /// Recreates an uploaded segment's object from the log, and commits it.
    async fn reupload(&mut self, segment: u64) -> Result<SegmentObject, UploadError> {
        let mut object = self.service.upload_locally(self.new_job(segment), true).await?;
        if let Some(old) = self.object_for_segment(segment).await? {
            // Keep the old object's time range, although a topic may have been deleted since.
            (object.first_ms, object.last_ms) = (old.first_ms, old.last_ms);
            self.start_grace_period(&[old]).await?;
        }
        self.commit_object(object).await.map(|()| object)
    }

    async fn object_for_segment(&self, segment: u64) -> Result<Option<SegmentObject>, UploadError> {
        let list = self.service.reader().catalog().objects.clone();
        Ok(self.service.objects()?.object_for_segment(&list, segment).await?)
    }

    fn new_job(&self, segment: u64) -> UploadJob {
        let revision = self.service.reader().catalog().revision;
        UploadJob { segment, revision, attempt: self.parts().feature.runtime.random() }
    }

    /// Creates an object on a follower, or else locally. With `is_new`, a follower's object is compared with the local queues.
    async fn create_object(
        &mut self,
        segment: u64,
        is_new: bool,
    ) -> Result<(SegmentObject, QueueSummaries), UploadError> {
        let (job, followers) = (
            self.new_job(segment),
            self.parts().log.replica().map(RaftReplica::peer_client_addresses).unwrap_or_default(),
        );
        for _ in 0..followers.len() {
            let checked = async {
                let object = self
                    .service
                    .upload_on_follower(&followers[self.next_follower % followers.len()], job)
                    .await?;
                let summaries = self.queue_summaries(&object).await?;
                Ok::<_, UploadError>((
                    object,
                    if is_new { self.verify_object(&object, summaries).await? } else { summaries },
                ))
            };
            match checked.await {
                Ok(checked) => return Ok(checked),
                Err(error) => tracing::warn!(segment, %error, "a follower's upload failed"),
            }
            self.next_follower += 1;
        }
        if !self.parts().log.is_leader() || self.parts().feature.config.get().tiered.is_disabled() {
            return Err(LogError::NotLeader { leader: None }.into());
        }
        let object = self.service.upload_locally(job, false).await?;
        Ok((object, self.queue_summaries(&object).await?))
    }

    async fn commit_object(&self, object: SegmentObject) -> Result<(), UploadError> {
        self.commit(
            object.revision,
            object.revision + 1,
            ListEdit { chosen: vec![object], ..ListEdit::default() },
        )
        .await?;
        tracing::info!(
            segment = object.segment,
            bytes = object.bytes,
            key = object.key(),
            "segment uploaded"
        );
        Ok(())
    }

    async fn queue_summaries(&self, object: &SegmentObject) -> Result<QueueSummaries, UploadError> {
        let summaries = self.service.objects()?.queue_summaries(object).await?;
        Ok(summaries
            .into_iter()
            .map(|(topic, queue_id, summary)| ((Arc::from(topic), queue_id), summary))
            .collect())
    }

    /// Checks that an object has all local messages of its segment. Returns the summaries of the local queues: any
    /// other belongs to a topic deleted meanwhile.
    async fn verify_object(
        &self,
        object: &SegmentObject,
        mut summaries: QueueSummaries,
    ) -> Result<QueueSummaries, UploadError> {
        let (store, object) = (Arc::clone(&self.parts().store), *object);
        let verify = move || {
            let own = |range: QueueRange| {
                let name = (Arc::clone(&range.topic), range.queue_id);
                if let Some(summary) = summaries.remove(&name)
                    && store.covers_queue_range(&range, summary.first..summary.end)?
                    && store.store_time(&range.topic, range.queue_id, summary.first)?
                        == Some(summary.first_ms)
                {
                    return Ok((name, summary));
                }
                Err(UploadError::Mismatch {
                    object: object.key(),
                    topic: range.topic.to_string(),
                    queue_id: range.queue_id,
                })
            };
            store.segment_queue_ranges(object.segment..object.end)?.into_iter().map(own).collect()
        };
        self.parts().feature.runtime.run_blocking(verify).await
    }

    /// Each queue's offset range in a segment, except for topics deleted during the upload.
    fn segment_spans(&self, segment: u64, summaries: QueueSummaries) -> Result<QueueSpans, UploadError> {
        let (store, mut spans) = (&self.parts().store, QueueSpans::new());
        for ((topic, queue_id), summary) in summaries {
            if store.max_offset(&topic, queue_id) >= summary.end
                && store
                    .store_time(&topic, queue_id, summary.first)?
                    .is_none_or(|own| own == summary.first_ms)
            {
                let span = QueueSpan { since: segment, min: summary.first, end: summary.end };
                spans.entry(topic.to_string()).or_default().insert(queue_id, span);
            }
        }
        Ok(spans)
    }

    /// Commits changes to *spans*, the queues' uploaded offset ranges, in log entries of limited size.
    pub(super) async fn commit_span_changes(
        &self,
        spans: QueueSpans,
        as_change: impl Fn(QueueSpans) -> CatalogChange,
    ) -> Result<(), UploadError> {
        let all: Vec<_> =
            spans.iter().flat_map(|(topic, queues)| queues.iter().map(move |queue| (topic, queue))).collect();
        for chunk in all.chunks(ENTRY_ROWS_MAX) {
            let mut queues = QueueSpans::new();
            for (topic, (queue_id, start)) in chunk {
                queues.entry((*topic).clone()).or_default().insert(**queue_id, **start);
            }
            commit_changes(&*self.parts().log, &[table::change(&as_change(queues))]).await?;
        }
        Ok(())
    }

    /// Commits an edit that advances the catalog from revision `at` to `revision`. A random `token` shows whether this very edit
    /// was applied. `chosen` are the objects to add.
    pub(super) async fn commit(&self, at: u64, revision: u64, edit: ListEdit) -> Result<(), UploadError> {
        debug_assert!(revision > at, "a commit advances the catalog's revision");
        let (runtime, list) =
            (&self.parts().feature.runtime, self.service.reader().catalog().objects.clone());
        let edit = self.service.objects()?.write_pages(&list, at, edit, &|| runtime.random()).await?;
        let (ListEdit { chosen, removed, pages }, token) = (edit, runtime.random());
        let entry = CatalogChange::Commit { at, revision, token, chosen, removed, pages };
        commit_changes(&*self.parts().log, &[table::change(&entry)]).await?;
        if self.service.reader().catalog().token == token { Ok(()) } else { Err(UploadError::Superseded) }
    }
}

/// The offsets and store times that an object has of each queue, by topic and queue id.
type QueueSummaries = BTreeMap<(Arc<str>, u32), QueueSummary>;
