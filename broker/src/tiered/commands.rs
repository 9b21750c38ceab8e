//! CHANGE_TIERED_STORAGE: an operator's commands. Each returns what it would do, and does it only if the request says so.
//!
//! A command may take long, so `mqadmin` repeats its request until it has ended. One runs at a time, beside one copy of a deleted topic:
//! that may wait for uploads which only another command lets go on.

use std::sync::Arc;
use std::time::Duration;

use diagnostics::TieredChange;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tiered::{QueueSpans, Retention, Review, grace};
use tokio::sync::{Mutex as AsyncMutex, MutexGuard};
use tokio::time::timeout;

use super::clock::describe_ahead;
use super::error::UploadError;
use super::leader::Leader;
use super::service::TieredService;
use crate::error::BrokerError;
use crate::request::{Answer, Request, success};
use crate::state::encode;

/// Tools give up after 5 s.
const HELD_FOR: Duration = Duration::from_secs(2);
/// The most lines about topics in a response.
const TOPICS_MAX: usize = 1_000;

pub(super) struct Commands {
    pub(super) service: Arc<TieredService>,
    leader: Arc<AsyncMutex<Leader>>,
    /// The last command, by the id of its requests. Dropping it abandons the command.
    running: Mutex<Option<(u64, Running)>>,
    /// The same for the last copy.
    copying: Mutex<Option<(u64, Running)>>,
}

type Running = Shared<BoxFuture<'static, Result<TieredChange, UploadError>>>;

enum Action {
    Shorten,
    /// For all topics, if the name is empty.
    Undelete(String),
    CopyDeleted(String),
    ClaimPrefix,
}

/// The fields `action`, `id`, `apply` and `topic` describe the command; `continues` marks a repetition.
pub(super) async fn serve(commands: Arc<Commands>, request: Request) -> Answer {
    let action = match request.field::<String>("action")?.as_str() {
        "shorten" => Action::Shorten,
        "undelete" => Action::Undelete(request.field("topic").unwrap_or_default()),
        "copyDeleted" => Action::CopyDeleted(request.field("topic")?),
        "takeOver" => Action::ClaimPrefix,
        other => {
            let (value, allowed) =
                (other.chars().take(64).collect(), "shorten, undelete, copyDeleted or takeOver");
            return Err(BrokerError::Parameter { name: "action", value, allowed });
        }
    };
    let (id, applies) = (request.field("id")?, request.field("apply")?);
    let refused = |error: UploadError| BrokerError::TieredRefused { what: error.to_string() };
    let running = commands.find_or_start((id, request.field("continues").unwrap_or(false)), action, applies);
    let running_on = TieredChange { is_running: true, ..TieredChange::default() };
    let change = timeout(HELD_FOR, running.map_err(refused)?).await.unwrap_or(Ok(running_on));
    Ok(success().with_body(encode(&change.map_err(refused)?)))
}

impl Commands {
    pub(super) fn new(service: &Arc<TieredService>) -> Self {
        let leader = Arc::new(AsyncMutex::new(Leader::new(Arc::clone(service))));
        Self { service: Arc::clone(service), leader, running: Mutex::default(), copying: Mutex::default() }
    }

    /// The leader's loop. Commands come between its steps.
    pub(super) fn lead(&self) -> impl Future<Output = ()> + Send + use<> {
        Leader::run(Arc::clone(&self.service), Arc::clone(&self.leader))
    }

    pub(super) fn abandon(&self) {
        self.running.lock().take();
        self.copying.lock().take();
    }

    /// The leader, with its prefix claimed.
    pub(super) async fn owner(&self) -> Result<MutexGuard<'_, Leader>, UploadError> {
        let mut leader = self.leader.lock().await;
        leader.prepare().await?;
        Ok(leader)
    }

    /// The retention in force, and [its time](Leader::time).
    pub(super) async fn in_force(&self) -> Result<(Retention, (i64, i64)), UploadError> {
        self.owner().await.map(|leader| (leader.retention().clone(), leader.time()))
    }

    fn find_or_start(
        self: &Arc<Self>,
        (id, continues): (u64, bool),
        action: Action,
        applies: bool,
    ) -> Result<Running, UploadError> {
        let (_, threads) = self.service.reader().bucket().ok_or(UploadError::NotTiered)?;
        let last = if matches!(action, Action::CopyDeleted(_)) { &self.copying } else { &self.running };
        let mut running = last.lock();
        match &*running {
            Some((known, running)) if *known == id => return Ok(running.clone()),
            _ if continues => return Err(UploadError::Interrupted),
            Some((_, other)) if other.clone().now_or_never().is_none() => {
                return Err(UploadError::OtherCommand);
            }
            _ => {}
        }
        let commands = Arc::clone(self);
        let run = async move {
            match action {
                Action::Shorten => commands.shorten(applies).await,
                Action::Undelete(topic) => commands.undelete(&topic, applies).await,
                Action::CopyDeleted(topic) => commands.copy_deleted(&topic, applies).await,
                Action::ClaimPrefix => commands.leader.lock().await.take_over(applies).await,
            }
        };
        Ok(running.insert((id, threads.run(run).boxed().shared())).1.clone())
    }

    /// Puts the retention of the settings into force, and the time of the clock.
    async fn shorten(&self, applies: bool) -> Result<TieredChange, UploadError> {
        let (service, (kept, (_, ahead_hours))) = (&self.service, self.in_force().await?);
        let now_ms = service.parts.feature.runtime.unix_ms();
        let (wanted, catalog) = (service.wanted(), service.reader().catalog().clone());
        let mut steps: Vec<String> =
            kept.shorter_in(&wanted).iter().map(|time| format!("shorten {time}")).collect();
        steps.extend(describe_ahead(ahead_hours).map(|clock| format!("go by {clock}")));
        let mut change = TieredChange { steps, ..TieredChange::default() };
        if change.steps.is_empty() {
            let note = "no setting asks for a shorter time than the one in force. Lower tieredStoreFileReservedTime, \
                        tieredStoreDeleteGraceTime or a topic's reserve.time first";
            return Ok(TieredChange { notes: vec![note.to_owned()], ..change });
        }
        if wanted.grace_hours < kept.grace_hours || ahead_hours > 0 {
            let until_ms = now_ms.saturating_sub(wanted.grace_ms());
            let count = grace::ending(service.objects()?, &catalog, until_ms).await?;
            change.steps.push(format!("delete {count} removed objects for good"));
        }
        let mut review = Review::of_expired(service.terms(&wanted, catalog.end, now_ms));
        let (mut queues, mut objects, mut bytes) = (QueueSpans::new(), 0, 0);
        while !review.has_ended() {
            let expiry = review.step(service.objects()?, &catalog).await?;
            review.pass(&expiry);
            objects += expiry.removed.len();
            bytes += expiry.removed.iter().map(|object| object.bytes).sum::<u64>();
            expiry
                .queues
                .into_iter()
                .for_each(|(topic, spans)| queues.entry(topic).or_default().extend(spans));
        }
        change.steps.extend(by_topic("remove", &catalog.queues, &queues));
        change
            .steps
            .push(format!("remove {objects} of {} objects, with {bytes} bytes", catalog.objects.count()));
        change.steps.truncate(2 * TOPICS_MAX);
        change.notes.push(format!(
            "messages go once they have left the disk. mqadmin undeleteTiered brings them back for {} h after that",
            wanted.grace_hours
        ));
        if applies {
            let mut leader = self.owner().await?;
            leader.shorten(&wanted).await?;
            if ahead_hours > 0 {
                leader.set_time(now_ms).await?;
            }
        }
        Ok(change)
    }
}

/// Says for each topic how many messages lie between the beginnings of its queues and other ones.
pub(super) fn by_topic(verb: &str, now: &QueueSpans, then: &QueueSpans) -> Vec<String> {
    let mut lines = Vec::new();
    for (topic, spans) in then.iter().take(TOPICS_MAX) {
        let min_now = |queue_id: &u32| Some(now.get(topic)?.get(queue_id)?.min);
        let count: u64 = spans.iter().filter_map(|(id, span)| Some(min_now(id)?.abs_diff(span.min))).sum();
        lines.push(format!("{verb} {count} messages of topic {topic}"));
    }
    let further = then.len().saturating_sub(TOPICS_MAX);
    lines.extend((further > 0).then(|| format!("{verb} messages of {further} further topics")));
    lines
}
