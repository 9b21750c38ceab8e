//! Uploads a segment: preferably on a follower, which has the same segment and serves no clients, or else locally.
//!
//! The leader polls with UPLOAD_SEGMENT until the follower responds with the object. The follower picks the object's
//! random name itself, so no request can make it overwrite another.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use protocol::{RemotingCommand, RequestCode};
use serde::{Deserialize, Serialize};
use tiered::SegmentObject;
use tokio::time::{Instant, sleep, timeout};

use super::{TICK, TieredService};
use crate::error::BrokerError;
use crate::log::LogError;
use crate::log::raft::RaftReplica;
use crate::request::{HandlerResult, Request, success};
use crate::retention::tiered::error::UploadError;
use crate::retention::tiered::table::TABLE;
use crate::state::{decode, encode};

/// A follower responds after this time at the latest, and waits as long for entries that the leader has applied.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// An upload on a follower is abandoned after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// An object to create: a segment's first one, or a smaller replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::retention::tiered) struct UploadJob {
    pub(in crate::retention::tiered) segment: u64,
    /// The revision of the leader's catalog (its list of objects).
    pub(in crate::retention::tiered) revision: u64,
    /// A random id that distinguishes a new attempt from a repeated request.
    pub(in crate::retention::tiered) attempt: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum UploadProgress {
    /// The bytes that the follower has transferred since its start.
    Running(u64),
    Done(SegmentObject),
    Failed(String),
}

/// A follower's last job. Dropping it cancels the job.
pub(in crate::retention::tiered) type RunningUpload =
    (UploadJob, Shared<BoxFuture<'static, Result<SegmentObject, UploadError>>>);

pub(in crate::retention::tiered) async fn serve(
    service: Arc<TieredService>,
    request: Request,
) -> HandlerResult {
    let job: UploadJob =
        decode(TABLE, request.body()).map_err(|error| BrokerError::from(LogError::from(error)))?;
    let respond = |progress| Ok(success().with_body(encode(&progress)));
    let Some((objects, executor)) = service.reader().bucket() else {
        return respond(UploadProgress::Failed("it has no object store configured".to_owned()));
    };
    let done = {
        let mut running = service.running_upload.lock();
        running.take_if(|(known, _)| *known != job);
        let task_service = Arc::clone(&service);
        let start = || {
            (job, executor.run(async move { task_service.upload_locally(job, false).await }).boxed().shared())
        };
        running.get_or_insert_with(start).1.clone()
    };
    respond(match timeout(HOLD_TIMEOUT, done).await {
        Ok(Ok(object)) => UploadProgress::Done(object),
        Ok(Err(error)) => UploadProgress::Failed(error.to_string()),
        Err(_) => UploadProgress::Running(
            objects.metrics.uploaded.load(Relaxed) + objects.metrics.downloaded.load(Relaxed),
        ),
    })
}

impl TieredService {
    /// Creates an object on this broker. For an uploaded segment it rewrites the existing object, unless `from_log` is
    /// set.
    pub(in crate::retention::tiered) async fn upload_locally(
        &self,
        job: UploadJob,
        from_log: bool,
    ) -> Result<SegmentObject, UploadError> {
        let (parts, reader, objects) = (&self.parts, self.reader(), self.objects()?);
        let (store, runtime) = (&parts.store, &parts.feature.runtime);
        let (UploadJob { segment, revision, .. }, id) = (job, runtime.random());
        let end = segment.saturating_add(store.segment_bytes());
        let is_ready = || {
            reader.catalog().revision == revision
                && store.applied() >= end
                && parts.log.replica().is_none_or(RaftReplica::is_readable)
        };
        let deadline = Instant::now() + HOLD_TIMEOUT;
        while !is_ready() && Instant::now() < deadline {
            sleep(TICK / 10).await;
        }
        if !is_ready() || segment % store.segment_bytes() != 0 {
            return Err(UploadError::NotReady);
        }
        let is_uploaded = segment < reader.catalog().end;
        let object = if is_uploaded && !from_log {
            let catalog = reader.catalog().clone();
            let old =
                objects.object_for_segment(&catalog.objects, segment).await?.ok_or(UploadError::NotReady)?;
            tiered::rewrite(objects, &catalog, &old, id).await?
        } else {
            let has_keys = parts.feature.config.get().store.index;
            tiered::upload(objects, store, runtime, SegmentObject::new(segment..end, revision, id), has_keys)
                .await?
        };
        // A replica that was rebuilt meanwhile may have read an incomplete queue.
        if is_ready() { Ok(object) } else { Err(UploadError::NotReady) }
    }

    /// Requests an upload from the follower at `address`, and waits for the object.
    pub(in crate::retention::tiered) async fn upload_on_follower(
        &self,
        address: &str,
        job: UploadJob,
    ) -> Result<SegmentObject, UploadError> {
        let failed = |reason: String| UploadError::Follower { address: address.to_owned(), reason };
        let mut last = (0, Instant::now());
        while self.parts.log.is_leader() {
            let command = RemotingCommand::request(RequestCode::UploadSegment).with_body(encode(&job));
            let response =
                self.parts.replicas.forward(address, &self.parts.own_address, command, RESPONSE_TIMEOUT);
            match decode(TABLE, &response.await.map_err(failed)?.body)
                .map_err(|error| failed(error.to_string()))?
            {
                UploadProgress::Done(object) => return Ok(object),
                UploadProgress::Failed(reason) => return Err(failed(reason)),
                UploadProgress::Running(bytes) if bytes != last.0 => last = (bytes, Instant::now()),
                UploadProgress::Running(_) if last.1.elapsed() < STALL_TIMEOUT => {}
                UploadProgress::Running(_) => {
                    return Err(failed(format!("no progress for {} s", STALL_TIMEOUT.as_secs())));
                }
            }
        }
        Err(LogError::NotLeader { leader: None }.into())
    }
}
