//! Restores messages that were removed from the *catalog*, the replicated list of uploaded objects. The bucket keeps their
//! objects for a *grace period*.
//!
//! Expired messages return to their offsets. Those of a deleted topic are copied into the recreated topic, because the
//! local log and the slaves may already use later offsets.

use std::sync::Arc;

use bytes::Bytes;
use diagnostics::TieredChange;
use futures_util::StreamExt;
use protocol::message::MessageView;
use tiered::undelete::{self, DeletedMessages, ExpiredMessages};
use tiered::{CatalogChange, ListEdit};

use super::{TieredCommands, describe_by_topic};
use crate::error::BrokerError;
use crate::log::{LogError, UnknownCause, on_appended};
use crate::retention::tiered::error::UploadError;
use crate::retention::tiered::service::{TICK, TieredParts};

/// The most objects in one log entry.
const OBJECT_BATCH_MAX: usize = 1_024;
const COPY_BATCH_MAX: usize = 256;
/// Copying pauses while this many segments await upload.
const UPLOAD_LAG_SEGMENTS_MAX: u64 = 3;

impl TieredCommands {
    /// Moves the start of one topic's queues, or of all, as far back as the bucket and the retention allow.
    pub(super) async fn undelete(
        &self,
        topic: &str,
        should_apply: bool,
    ) -> Result<TieredChange, UploadError> {
        let (service, mut leader) = (&self.service, self.lock_prepared_leader().await?);
        let (catalog, params) = (
            service.reader().catalog().clone(),
            service.expiry_params(leader.retention(), 0, leader.retention_time().0),
        );
        let oldest_ms = |name: &str| {
            let retention_ms = params.retention_ms.get(name).filter(|_| topic.is_empty() || name == topic)?;
            Some(params.now_ms.saturating_sub(*retention_ms))
        };
        // `chosen`: the objects to put back into the catalog.
        let ExpiredMessages { chosen, queues, too_old_topics } =
            undelete::find_expired(service.objects()?, &catalog, &oldest_ms).await?;
        let mut change = TieredChange {
            steps: describe_by_topic("restore", &catalog.queues, &queues),
            ..Default::default()
        };
        if let Some(first) = too_old_topics.first() {
            change.notes.push(format!(
                "{first} and {} other topics have messages that would expire again at once: raise tieredStoreFileReservedTime or \
                 their reserve.time, and repeat the command",
                too_old_topics.len() - 1
            ));
        } else if queues.is_empty() {
            change.notes.push(
                "the bucket has no expired messages. For those of a deleted topic, add -t and --deleted"
                    .to_owned(),
            );
        }
        if should_apply {
            // The expiry scan's results and the catalog last saved for the grace period do not have these objects.
            (leader.expiry_scan, leader.last_grace_save, leader.to_rewrite) = (None, None, Vec::new());
            for chunk in chosen.chunks(OBJECT_BATCH_MAX) {
                let at = service.reader().catalog().revision;
                leader.commit(at, at + 1, ListEdit { chosen: chunk.to_vec(), ..ListEdit::default() }).await?;
            }
            let at = service.reader().catalog().revision;
            leader.commit_span_changes(queues, |queues| CatalogChange::Revive { at, queues }).await?;
            service.persist_catalog().await?;
        }
        Ok(change)
    }

    /// Appends the uploaded messages of a deleted topic to the recreated topic of that name.
    pub(super) async fn copy_deleted(
        &self,
        topic: &str,
        should_apply: bool,
    ) -> Result<TieredChange, UploadError> {
        let (service, (retention, (now_ms, _))) = (&self.service, self.effective_retention().await?);
        let (objects, catalog) = (service.objects()?, service.reader().catalog().clone());
        let known = service.parts.topics.get(topic);
        let retention_ms = known.as_ref().map_or(i64::MAX, |_| retention.topic_ms(topic));
        let oldest_ms = now_ms.saturating_sub(retention_ms);
        let DeletedMessages { objects: found, count, bytes, queues, topics, has_older } =
            undelete::find_deleted(objects, &catalog, topic, oldest_ms).await?;
        let mut change = TieredChange::default();
        if has_older {
            let hours = retention.topic_hours(topic);
            change.notes.push(format!(
                "messages older than {hours} h are left out: raise the topic's reserve.time first"
            ));
        } else if count == 0 {
            change.notes.push(format!("the bucket has no messages of a deleted topic {topic}"));
        }
        if count == 0 {
            return Ok(change);
        } else if known.is_none_or(|known| known.read_queues() < queues) {
            return Err(UploadError::TooFewQueues { topic: topic.to_owned(), count, queues });
        }
        change.steps.push(format!(
            "append {count} messages of the deleted topic {topic} to its queues, with {bytes} bytes"
        ));
        if topics > 1 {
            change.notes.push(format!("they come from {topics} deleted topics with this name, oldest first"));
        }
        change.notes.push(
            "they get new offsets and store times. Each run of the command appends them again. It pauses while uploads lag \
             or the disk is nearly full"
                .to_owned(),
        );
        let mut copied = 0;
        for object in found.iter().take(if should_apply { usize::MAX } else { 0 }) {
            let stopped = |copied, reason| UploadError::CopyStopped { copied, reason };
            let records = undelete::records(objects, object).await;
            let mut records = records.map_err(|error| stopped(copied, error.to_string()))?;
            while let Some(records) = records.next().await {
                for chunk in
                    records.map_err(|error| stopped(copied, error.to_string()))?.chunks(COPY_BATCH_MAX)
                {
                    self.wait_for_space(topic).await.map_err(|error| stopped(copied, error.to_string()))?;
                    self.append(chunk).await.map_err(|error| stopped(copied, error.to_string()))?;
                    copied += chunk.len();
                }
            }
        }
        Ok(change)
    }

    /// Throttles copying so that sends are not refused: a topic may be larger than the disk, and copying outruns
    /// uploading.
    async fn wait_for_space(&self, topic: &str) -> Result<(), UploadError> {
        let TieredParts { feature, store, log, topics, .. } = &self.service.parts;
        while log.is_leader() {
            let task_store = Arc::clone(store);
            let is_low_on_space = feature
                .runtime
                .run_blocking(move || task_store.disk_pressure())
                .await?
                .usage
                .is_low_on_space();
            let upload_lag = store.applied().saturating_sub(store.not_uploaded_from());
            if topics.get(topic).is_none() {
                return Err(UploadError::TopicDeleted { topic: topic.to_owned() });
            } else if !is_low_on_space && upload_lag < UPLOAD_LAG_SEGMENTS_MAX * store.segment_bytes() {
                break;
            }
            tokio::time::sleep(TICK).await;
        }
        Ok(())
    }

    /// Appends copies of these records to their queues, in their order.
    async fn append(&self, records: &[Bytes]) -> Result<(), BrokerError> {
        let (writer, mut appends) = (&self.service.parts.writer, Vec::new());
        for record in records {
            let (sender, appended) = tokio::sync::oneshot::channel();
            let original = MessageView::parse(record)?;
            let queue = u32::try_from(original.queue_id).unwrap_or(0);
            let copy = writer.copy_fields(&original, original.properties, original.topic, queue);
            writer.append_message(&copy, false, on_appended(move |outcome| drop(sender.send(outcome))))?;
            appends.push(appended);
        }
        for appended in appends {
            appended.await.unwrap_or(Err(LogError::Unknown(UnknownCause::Interrupted)))?;
        }
        Ok(())
    }
}
