//! CHANGE_TIERED_STORAGE: operator commands. Each returns its plan, and executes it only if the request sets `apply`.
//!
//! A command may take long, so `mqadmin` polls by repeating its request. One command runs at a time. Only `copyDeleted`
//! runs alongside, because it may wait for uploads that only another command can unblock.

mod undelete;

use std::sync::Arc;
use std::time::Duration;

use diagnostics::TieredChange;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tiered::{ExpiryScan, QueueSpans, TieredRetention, grace};
use tokio::sync::{Mutex as AsyncMutex, MutexGuard};
use tokio::time::timeout;

use super::error::UploadError;
use super::leader::TieredLeader;
use super::leader::clock::describe_clock_ahead;
use super::service::TieredService;
use crate::error::BrokerError;
use crate::request::{HandlerResult, Request, success};
use crate::state::encode;

/// How long a request waits for its command. Tools time out after 5 s.
const HOLD_TIMEOUT: Duration = Duration::from_secs(2);
/// The most lines about topics in a response.
const TOPICS_MAX: usize = 1_000;

pub(super) struct TieredCommands {
    pub(super) service: Arc<TieredService>,
    leader: Arc<AsyncMutex<TieredLeader>>,
    /// The last command, by the id of its requests. Dropping it abandons the command.
    running: Mutex<Option<(u64, CommandFuture)>>,
    /// The last `copyDeleted` command, like `running`.
    copying: Mutex<Option<(u64, CommandFuture)>>,
}

type CommandFuture = Shared<BoxFuture<'static, Result<TieredChange, UploadError>>>;

enum TieredAction {
    Shorten,
    /// For all topics, if the name is empty.
    Undelete(String),
    CopyDeleted(String),
    ClaimPrefix,
}

/// The fields `action`, `id`, `apply` and `topic` describe the command; `continues` marks a repetition.
pub(super) async fn serve(commands: Arc<TieredCommands>, request: Request) -> HandlerResult {
    let action = match request.field::<String>("action")?.as_str() {
        "shorten" => TieredAction::Shorten,
        "undelete" => TieredAction::Undelete(request.field("topic").unwrap_or_default()),
        "copyDeleted" => TieredAction::CopyDeleted(request.field("topic")?),
        "takeOver" => TieredAction::ClaimPrefix,
        other => {
            let (value, allowed) =
                (other.chars().take(64).collect(), "shorten, undelete, copyDeleted or takeOver");
            return Err(BrokerError::Parameter { name: "action", value, allowed });
        }
    };
    let (id, should_apply) = (request.field("id")?, request.field("apply")?);
    let refused = |error: UploadError| BrokerError::TieredRefused { what: error.to_string() };
    let running =
        commands.find_or_start(id, request.field("continues").unwrap_or(false), action, should_apply);
    let still_running = TieredChange { is_running: true, ..TieredChange::default() };
    let change = timeout(HOLD_TIMEOUT, running.map_err(refused)?).await.unwrap_or(Ok(still_running));
    Ok(success().with_body(encode(&change.map_err(refused)?)))
}

impl TieredCommands {
    pub(super) fn new(service: &Arc<TieredService>) -> Self {
        let leader = Arc::new(AsyncMutex::new(TieredLeader::new(Arc::clone(service))));
        Self { service: Arc::clone(service), leader, running: Mutex::default(), copying: Mutex::default() }
    }

    /// The leader's loop. Commands run between its steps.
    pub(super) fn run_leader(&self) -> impl Future<Output = ()> + Send + use<> {
        TieredLeader::run(Arc::clone(&self.service), Arc::clone(&self.leader))
    }

    pub(super) fn cancel(&self) {
        self.running.lock().take();
        self.copying.lock().take();
    }

    /// Locks the leader's state, and confirms that this broker leads and owns its key prefix in the bucket.
    async fn lock_prepared_leader(&self) -> Result<MutexGuard<'_, TieredLeader>, UploadError> {
        let mut leader = self.leader.lock().await;
        leader.confirm_leader_and_owner().await?;
        Ok(leader)
    }

    /// The effective retention, and the result of [`TieredLeader::retention_time`].
    async fn effective_retention(&self) -> Result<(TieredRetention, (i64, i64)), UploadError> {
        self.lock_prepared_leader().await.map(|leader| (leader.retention().clone(), leader.retention_time()))
    }

    fn find_or_start(
        self: &Arc<Self>,
        id: u64,
        continues: bool,
        action: TieredAction,
        should_apply: bool,
    ) -> Result<CommandFuture, UploadError> {
        let (_, executor) = self.service.reader().bucket().ok_or(UploadError::NotTiered)?;
        let last = if matches!(action, TieredAction::CopyDeleted(_)) { &self.copying } else { &self.running };
        let mut running = last.lock();
        match &*running {
            Some((last_id, running)) if *last_id == id => return Ok(running.clone()),
            _ if continues => return Err(UploadError::Interrupted),
            Some((_, other)) if other.clone().now_or_never().is_none() => {
                return Err(UploadError::OtherCommandRunning);
            }
            _ => {}
        }
        let commands = Arc::clone(self);
        let run = async move {
            match action {
                TieredAction::Shorten => commands.shorten(should_apply).await,
                TieredAction::Undelete(topic) => commands.undelete(&topic, should_apply).await,
                TieredAction::CopyDeleted(topic) => commands.copy_deleted(&topic, should_apply).await,
                TieredAction::ClaimPrefix => commands.leader.lock().await.take_over(should_apply).await,
            }
        };
        Ok(running.insert((id, executor.run(run).boxed().shared())).1.clone())
    }

    /// Applies the configured retention even if it is shorter, and confirms a clock jump.
    async fn shorten(&self, should_apply: bool) -> Result<TieredChange, UploadError> {
        let (service, (current, (_, ahead_hours))) = (&self.service, self.effective_retention().await?);
        let now_ms = service.parts.feature.runtime.unix_ms();
        let (desired, catalog) = (service.desired_retention(), service.reader().catalog().clone());
        let mut steps: Vec<String> =
            current.describe_reductions(&desired).iter().map(|time| format!("shorten {time}")).collect();
        steps.extend(describe_clock_ahead(ahead_hours).map(|clock| format!("accept {clock}")));
        let mut change = TieredChange { steps, ..TieredChange::default() };
        if change.steps.is_empty() {
            let note = "no setting is shorter than the retention in effect. Lower tieredStoreFileReservedTime, \
                        tieredStoreDeleteGraceTime or a topic's reserve.time first";
            return Ok(TieredChange { notes: vec![note.to_owned()], ..change });
        }
        if desired.grace_hours < current.grace_hours || ahead_hours > 0 {
            let until_ms = now_ms.saturating_sub(desired.grace_ms());
            let count = grace::count_expiring(service.objects()?, &catalog, until_ms).await?;
            change.steps.push(format!("permanently delete {count} removed objects"));
        }
        let mut scan = ExpiryScan::for_expired_only(service.expiry_params(&desired, catalog.end, now_ms));
        let (mut queues, mut objects, mut bytes) = (QueueSpans::new(), 0, 0);
        while !scan.is_finished() {
            let batch = scan.step(service.objects()?, &catalog).await?;
            scan.advance(&batch);
            objects += batch.removed.len();
            bytes += batch.removed.iter().map(|object| object.bytes).sum::<u64>();
            batch
                .queues
                .into_iter()
                .for_each(|(topic, spans)| queues.entry(topic).or_default().extend(spans));
        }
        change.steps.extend(describe_by_topic("remove", &catalog.queues, &queues));
        change
            .steps
            .push(format!("remove {objects} of {} objects, with {bytes} bytes", catalog.objects.count()));
        change.steps.truncate(2 * TOPICS_MAX);
        change.notes.push(format!(
            "messages are removed once the local disk no longer has them. mqadmin undeleteTiered can restore them for {} h",
            desired.grace_hours
        ));
        if should_apply {
            let mut leader = self.lock_prepared_leader().await?;
            leader.shorten(&desired).await?;
            if ahead_hours > 0 {
                leader.set_retention_time(now_ms).await?;
            }
        }
        Ok(change)
    }
}

/// Describes for each topic how many messages lie between the current and the target starts of its queues.
fn describe_by_topic(verb: &str, current: &QueueSpans, target: &QueueSpans) -> Vec<String> {
    let mut lines = Vec::new();
    for (topic, spans) in target.iter().take(TOPICS_MAX) {
        let current_min = |queue_id: &u32| Some(current.get(topic)?.get(queue_id)?.min);
        let count: u64 =
            spans.iter().filter_map(|(id, span)| Some(current_min(id)?.abs_diff(span.min))).sum();
        lines.push(format!("{verb} {count} messages of topic {topic}"));
    }
    let further = target.len().saturating_sub(TOPICS_MAX);
    lines.extend((further > 0).then(|| format!("{verb} messages of {further} more topics")));
    lines
}
