//! Resends and dismisses dead letters. A dead letter is *open* until it is resent or dismissed, and then *closed*.
//!
//! Invariant: a request that locks a queue unlocks it, even if the browser disconnects. No lock outlasts a request, so
//! a page cancels a resend by sending no further request.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::AdminError;
use admin::dead_letters::{DeadLetterQueue, ResendMode, ResendOutcome};
use admin::messages::LocatedMessage;
use protocol::topic;
use serde::{Deserialize, Serialize};
use tracing::Instrument;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::error_causes::describe;
use crate::pages::ranges::QueueCursor;
use crate::pages::{all_brokers, messages};

/// How long one request resends. To resend all, a page repeats the request, and shows the progress in between.
const BATCH_DURATION: Duration = Duration::from_millis(250);

/// A request to resend dead letters to their consumer group.
#[derive(Debug, Deserialize)]
pub(super) struct ResendRequest {
    group: String,
    /// The offset message id of one message; `None` means all open ones, from `next` on.
    #[serde(rename = "place")]
    offset_id: Option<String>,
    next: Option<ResendCursor>,
    /// The queues' end offsets when the dialog counted the dead letters. Later ones are not resent.
    #[serde(default)]
    before: QueueCursor,
    /// Whether to send the message `offset_id` even if it was resent before.
    #[serde(default)]
    again: bool,
}

/// The position in a group's dead letters at which the next request continues.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct ResendCursor {
    broker: String,
    queue: i32,
    offset: i64,
    /// The end of the queue at the first request. Messages that fail again are stored after it.
    end: Option<i64>,
}

/// The result of one resend request.
#[derive(Debug, Default, Serialize)]
pub(super) struct ResendSummary {
    sent: usize,
    /// The messages that were resent before, and not sent again.
    already_sent: usize,
    /// The messages that may not arrive, and so stay open.
    open: usize,
    /// How many of `open` were not sent at all.
    refused: usize,
    /// Why the last of the `open` messages stays open.
    warning: Option<String>,
    /// Where the next request continues; `None` when all are sent.
    next: Option<ResendCursor>,
    /// The broker names that this request skipped, because they have no master or do not respond.
    down: Vec<String>,
}

impl ResendSummary {
    fn add(&mut self, outcome: ResendOutcome) {
        match &outcome {
            ResendOutcome::Resent | ResendOutcome::Uncertain(_) => self.sent += 1,
            ResendOutcome::AlreadyResent => self.already_sent += 1,
            ResendOutcome::Refused(_) => self.refused += 1,
        }
        if let ResendOutcome::Uncertain(reason) | ResendOutcome::Refused(reason) = outcome {
            self.open += 1;
            self.warning = Some(reason);
        }
    }
}

/// A request to close dead letters without delivering them.
#[derive(Debug, Deserialize)]
pub(super) struct DismissRequest {
    group: String,
    /// The exclusive end offset in each queue, so that a dead letter that arrived after the page was loaded stays open.
    before: QueueCursor,
}

/// Resends one dead letter, or the next batch of the open ones.
pub(super) async fn resend_dead_letters(
    console: &Arc<Console>,
    request: ResendRequest,
) -> Result<ResendSummary, ConsoleError> {
    let console = Arc::clone(console);
    detached(async move {
        match &request.offset_id {
            Some(offset_id) => send_one(&console, &request, offset_id).await,
            None => send_batch(&console, &request).await,
        }
    })
    .await
}

/// Dismisses dead letters, and returns their number. Continues with the other broker names if one fails.
pub(super) async fn dismiss(console: &Arc<Console>, request: DismissRequest) -> Result<i64, ConsoleError> {
    let console = Arc::clone(console);
    detached(async move {
        let (mut count, mut applied, mut failed, mut reason) = (0, Vec::new(), Vec::new(), None);
        for broker in request.before.brokers() {
            match dismiss_on_broker(&console, broker, &request).await {
                Ok(dismissed) => {
                    count += dismissed;
                    applied.push(broker.clone());
                }
                Err(error) => {
                    reason.get_or_insert_with(|| describe(&error));
                    failed.push(broker.clone());
                }
            }
        }
        match reason {
            Some(reason) => Err(ConsoleError::Incomplete { applied, failed, reason }),
            None => Ok(count),
        }
    })
    .await
}

/// Runs `work` in its own task, because the server drops a request's future when the browser disconnects.
async fn detached<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    tokio::spawn(Box::pin(work).in_current_span()).await.expect("the task does not panic")
}

async fn send_one(
    console: &Console,
    request: &ResendRequest,
    offset_id: &str,
) -> Result<ResendSummary, ConsoleError> {
    let permit = console.message_read_permits.acquire().await;
    let (mut letters, letter) = find(console, &request.group, offset_id).await?;
    let sent = async {
        letters.lock(&console.session).await?;
        if !request.again
            && (is_resent(console, &letter) || letters.was_resent(&console.session, &letter).await?)
        {
            return Ok(ResendOutcome::AlreadyResent);
        }
        let outcome = resend(console, &mut letters, &letter, ResendMode::Force).await?;
        drop(permit);
        close_resent(console, &mut letters).await;
        Ok::<_, AdminError>(outcome)
    };
    let outcome = sent.await;
    letters.unlock(&console.session).await;
    let mut summary = ResendSummary::default();
    match outcome.map_err(|error| ConsoleError::for_broker(&letter.broker, error))? {
        ResendOutcome::Refused(reason) => {
            return Err(AdminError::Redelivery { group: request.group.clone(), reason }.into());
        }
        outcome => summary.add(outcome),
    }
    Ok(summary)
}

async fn send_batch(console: &Console, request: &ResendRequest) -> Result<ResendSummary, ConsoleError> {
    let mut summary = ResendSummary::default();
    let masters = console.metadata.fresh_or_cached_masters(&console.session).await?;
    let mut brokers = all_brokers(console, &masters);
    brokers.retain(|broker, _| request.next.as_ref().is_none_or(|next| next.broker <= *broker));
    for (broker, master) in brokers {
        let response = match master {
            Some(address) => DeadLetterQueue::fetch_all(&console.session, &address, &request.group).await,
            None => Err(AdminError::BrokerUnknown { broker: broker.clone() }),
        };
        if response.as_ref().is_err_and(AdminError::is_unavailable) {
            summary.down.push(broker);
            continue;
        }
        for mut letters in response? {
            let queue = letters.queue.queue_id;
            let mut from = letters.open.start;
            letters.open.end = letters.open.end.min(request.before.get(&letters.queue).unwrap_or(i64::MAX));
            match request.next.as_ref().filter(|next| next.broker == broker) {
                Some(next) if next.queue > queue => continue,
                Some(next) if next.queue == queue => {
                    from = from.max(next.offset);
                    letters.open.end = letters.open.end.min(next.end.unwrap_or(i64::MAX));
                }
                _ => {}
            }
            if from < letters.open.end {
                let outcome = send_from(console, &mut letters, from, &mut summary).await;
                letters.unlock(&console.session).await;
                let offset = outcome.map_err(|error| ConsoleError::for_broker(&broker, error))?;
                summary.next = Some(ResendCursor { broker, queue, offset, end: Some(letters.open.end) });
                return Ok(summary);
            }
        }
    }
    Ok(summary)
}

/// Resends one batch, and returns the offset at which the next request continues.
async fn send_from(
    console: &Console,
    letters: &mut DeadLetterQueue,
    from: i64,
    summary: &mut ResendSummary,
) -> Result<i64, AdminError> {
    letters.lock(&console.session).await?;
    let (first, started) = (from.max(letters.open.start), Instant::now());
    let mut offset = first;
    while offset < letters.open.end && (offset == first || started.elapsed() < BATCH_DURATION) {
        match send_next(console, letters, offset, summary).await {
            Ok(next) => offset = next,
            Err(error) if offset == first => return Err(error),
            // Report the progress so far. The next request resumes here, and returns the error.
            Err(_) => break,
        }
    }
    Ok(offset)
}

/// Resends the first dead letter at or after `offset`, and returns the offset after it.
async fn send_next(
    console: &Console,
    letters: &mut DeadLetterQueue,
    mut offset: i64,
    summary: &mut ResendSummary,
) -> Result<i64, AdminError> {
    let _permit = console.message_read_permits.acquire().await;
    let Some(letter) = letters.read_next(&console.session, &mut offset).await? else {
        return Ok(letters.open.end);
    };
    let mode = if is_resent(console, &letter) { ResendMode::Skip } else { ResendMode::Once };
    summary.add(resend(console, letters, &letter, mode).await?);
    Ok(offset)
}

async fn resend(
    console: &Console,
    letters: &mut DeadLetterQueue,
    letter: &LocatedMessage,
    mode: ResendMode,
) -> Result<ResendOutcome, AdminError> {
    let outcome = letters.resend(&console.session, letter, mode).await?;
    // Only a dead letter that stays open needs to be recorded as resent.
    let is_open = letters.open.contains(&letter.message.queue_offset.cast_signed());
    if is_open && matches!(outcome, ResendOutcome::Resent | ResendOutcome::AlreadyResent) {
        console.resent.add(letter);
    }
    Ok(outcome)
}

/// Closes the leading run of open dead letters that this console has resent. If that fails, the next resend closes
/// them.
async fn close_resent(console: &Console, letters: &mut DeadLetterQueue) {
    let _permit = console.message_read_permits.acquire().await;
    let (mut offset, mut end) = (letters.open.start, letters.open.start);
    while let Ok(Some(letter)) = letters.read_next(&console.session, &mut offset).await
        && is_resent(console, &letter)
    {
        end = offset;
    }
    let _ = letters.dismiss_before(&console.session, end).await;
}

fn is_resent(console: &Console, LocatedMessage { broker, message, .. }: &LocatedMessage) -> bool {
    console.resent.contains(broker, message.store_timestamp, message.physical_offset)
}

/// The dead letter with an offset message id, and its queue.
async fn find(
    console: &Console,
    group: &str,
    offset_id: &str,
) -> Result<(DeadLetterQueue, LocatedMessage), ConsoleError> {
    let letter = messages::require(console, &topic::dlq_topic(group), offset_id, None).await?;
    let address = console.session.address_of_broker(&letter.broker).await?;
    let mut queues = DeadLetterQueue::fetch_all(&console.session, &address, group).await?.into_iter();
    let message = &letter.message;
    let letters =
        queues.find(|one| one.queue.topic == message.topic && one.queue.queue_id == message.queue_id);
    let unknown = || ConsoleError::NotFound { what: "dead letter", name: offset_id.to_owned() };
    Ok((letters.ok_or_else(unknown)?, letter))
}

async fn dismiss_on_broker(
    console: &Console,
    broker: &str,
    request: &DismissRequest,
) -> Result<i64, AdminError> {
    let address = console.session.address_of_broker(broker).await?;
    let mut count = 0;
    for mut letters in DeadLetterQueue::fetch_all(&console.session, &address, &request.group).await? {
        let Some(end) = request.before.get(&letters.queue).filter(|end| *end > letters.open.start) else {
            continue;
        };
        let outcome = letters.dismiss_before(&console.session, end).await;
        if let Ok(closed) = outcome {
            let end = letters.open.start;
            count += console.resent.count_not_resent(&letters.queue, end - closed..end);
            close_resent(console, &mut letters).await;
        }
        letters.unlock(&console.session).await;
        outcome?;
    }
    Ok(count)
}
