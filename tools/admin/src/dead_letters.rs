//! Lists, resends and dismisses a consumer group's open dead letters
//! (docs/design/consumers.md#retries-and-dead-letters).
//!
//! A dead letter is *open* until it is resent or dismissed. The open ones start at their queue's *position*: the
//! committed offset of the system consumer group [`DEAD_LETTERS_GROUP`].
//!
//! Invariants: a resend advances the position only after a broker has acknowledged the redelivery. A tool resends or
//! advances only while it holds the queue's lock, and has reread the position under that lock.

use std::io;
use std::ops::Range;

use protocol::body::{Body, MessageQueue, SubscriptionGroupConfig};
use protocol::header::{SendMessageRequestHeader, SendMessageResponseHeader};
use protocol::message::{MessageExt, compress};
use protocol::message_id::OffsetMessageId;
use protocol::topic::{self, DEAD_LETTERS_GROUP};
use protocol::{RemotingCommand, RequestCode, ResponseCode, sys_flag};
use trireme_client::Message;

use crate::error::AdminError;
use crate::message_history::{Redelivery, RedeliveryPlan};
use crate::messages::LocatedMessage;
use crate::queue_lock::QueueLock;
use crate::reset::OffsetReset;
use crate::session::Session;
use crate::text::now_millis;
use crate::{offsets, topics};

/// A larger body is compressed. Source: RocketMQ `DefaultMQProducer.compressMsgBodyOverHowmuch`.
const UNCOMPRESSED_BYTES_MAX: usize = 4 << 10;

/// One queue of a group's dead-letter topic; usually one per broker name.
#[derive(Debug)]
#[non_exhaustive]
pub struct DeadLetterQueue {
    group: String,
    address: String,
    lock: QueueLock,
    /// The queue.
    pub queue: MessageQueue,
    /// The offsets of its open dead letters. The end is fixed, so a resend terminates even if its messages fail again.
    pub open: Range<i64>,
}

/// How a dead letter is resent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResendMode {
    /// Only predicts the outcome.
    DryRun,
    /// Sends it unless it is closed, or its broker shows an earlier resend.
    Once,
    /// Sends it unconditionally.
    Force,
    /// Only closes it, because the caller has already sent it.
    Skip,
}

/// What a resend has done with one dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResendOutcome {
    /// The group gets the message.
    Resent,
    /// It was resent before, and is not sent again.
    AlreadyResent,
    /// The retry topic has a copy, but the group may not receive it, for the given reason. The dead letter stays open.
    Uncertain(String),
    /// The group would not receive it, for the given reason. The dead letter stays open.
    Refused(String),
}

/// The offset of a queue's first dead letter that is neither resent nor dismissed. Retention may have deleted it.
pub async fn first_open_offset(
    session: &Session,
    address: &str,
    queue: &MessageQueue,
) -> Result<i64, AdminError> {
    Ok(offsets::consumer_offset(session, address, DEAD_LETTERS_GROUP, queue).await?.unwrap_or(0))
}

impl DeadLetterQueue {
    /// The dead letter queues of a consumer group at one master, in the order of their ids.
    pub async fn fetch_all(session: &Session, address: &str, group: &str) -> Result<Vec<Self>, AdminError> {
        let stats = match topics::stats_at_broker(session, address, &topic::dlq_topic(group)).await {
            Err(error) if error.has_code(ResponseCode::TopicNotExist) => return Ok(Vec::new()),
            stats => stats?,
        };
        let mut all = Vec::new();
        for (queue, range) in stats.offset_table {
            let first = first_open_offset(session, address, &queue).await?.max(range.min_offset);
            let open = first.min(range.max_offset)..range.max_offset;
            all.push(Self {
                group: group.to_owned(),
                address: address.to_owned(),
                lock: QueueLock::new(),
                queue,
                open,
            });
        }
        Ok(all)
    }

    /// Takes or renews the queue's lock, and removes from [`Self::open`] what other tools have closed meanwhile.
    /// Mutating methods call this themselves. Always call [`Self::unlock`] afterwards, even on error, or other tools
    /// are locked out for a minute.
    pub async fn lock(&mut self, session: &Session) -> Result<(), AdminError> {
        if self.lock.is_recently_renewed() {
            return Ok(());
        }
        if !self.lock.acquire(session, &self.address, &self.queue).await? {
            let (group, broker) = (self.group.clone(), self.queue.broker_name.clone());
            return Err(AdminError::DeadLettersLocked { group, broker });
        }
        match first_open_offset(session, &self.address, &self.queue).await {
            Ok(position) => {
                self.open.start = self.open.start.max(position.min(self.open.end));
                Ok(())
            }
            Err(error) => {
                self.unlock(session).await;
                Err(error)
            }
        }
    }

    /// Releases the queue's lock, if it was taken.
    pub async fn unlock(&mut self, session: &Session) {
        self.lock.release(session, &self.address, &self.queue).await;
    }

    /// Reads the first dead letter from `offset` on, and moves `offset` past it. Returns `None` at the end of the open ones.
    pub async fn read_next(
        &mut self,
        session: &Session,
        offset: &mut i64,
    ) -> Result<Option<LocatedMessage>, AdminError> {
        while *offset < self.open.end {
            // One at a time: messages may be large.
            let mut pulled = offsets::pull(session, &self.address, &self.queue, "*", *offset, 1).await?;
            if pulled.next_offset <= *offset {
                break;
            }
            let message = pulled.messages.pop();
            let message_offset =
                message.as_ref().map_or(pulled.next_offset, |message| message.queue_offset.cast_signed());
            if self.open.start == *offset {
                // Advance past the gap before this message, left by retention or skipped offsets.
                self.open.start = message_offset.min(self.open.end);
            }
            *offset = pulled.next_offset;
            if let Some(message) = message.filter(|_| message_offset < self.open.end) {
                return Ok(Some(self.locate(message)));
            }
        }
        Ok(None)
    }

    /// Calls `show` with each open dead letter. Pulls in batches, but decodes one at a time.
    pub(crate) async fn list(
        &self,
        session: &Session,
        mut show: impl FnMut(&LocatedMessage) -> io::Result<()>,
    ) -> anyhow::Result<()> {
        let Range { start: mut offset, end } = self.open;
        while offset < end {
            let mut result = Ok(());
            let on_message = |message: MessageExt| {
                if result.is_ok() && message.queue_offset.cast_signed() < end {
                    result = show(&self.locate(message));
                }
            };
            let (_, next) = offsets::pull_each(
                session,
                &self.address,
                &self.queue,
                "*",
                offset,
                end - offset,
                on_message,
            )
            .await?;
            result?;
            if next <= offset {
                break;
            }
            offset = next;
        }
        Ok(())
    }

    /// Resends a dead letter of this queue, and closes it if it is the first open one.
    pub async fn resend(
        &mut self,
        session: &Session,
        letter: &LocatedMessage,
        mode: ResendMode,
    ) -> Result<ResendOutcome, AdminError> {
        let outcome = match self.deliver(session, letter, mode).await {
            Err(AdminError::Redelivery { reason, .. }) => ResendOutcome::Refused(reason),
            outcome => outcome?,
        };
        let offset = letter.message.queue_offset.cast_signed();
        if matches!(outcome, ResendOutcome::Resent | ResendOutcome::AlreadyResent)
            && offset == self.open.start
        {
            if mode == ResendMode::DryRun {
                self.open.start = offset + 1;
            } else {
                self.dismiss_before(session, offset + 1).await?;
            }
        }
        Ok(outcome)
    }

    /// Whether the broker shows that a dead letter of this queue was resent before.
    pub async fn was_resent(&self, session: &Session, letter: &LocatedMessage) -> Result<bool, AdminError> {
        RedeliveryPlan::new(session, letter, &self.group).await?.is_already_redelivered(session, letter).await
    }

    /// Closes the open dead letters before the offset `end` without delivering them, and returns their number.
    pub async fn dismiss_before(&mut self, session: &Session, end: i64) -> Result<i64, AdminError> {
        self.lock(session).await?;
        let count = (end.min(self.open.end) - self.open.start).max(0);
        if count > 0 {
            self.commit(session, self.open.start + count).await?;
            self.open.start += count;
        }
        Ok(count)
    }

    fn locate(&self, message: MessageExt) -> LocatedMessage {
        LocatedMessage { broker: self.queue.broker_name.clone(), address: self.address.clone(), message }
    }

    async fn deliver(
        &mut self,
        session: &Session,
        letter: &LocatedMessage,
        mode: ResendMode,
    ) -> Result<ResendOutcome, AdminError> {
        if mode == ResendMode::Skip {
            return Ok(ResendOutcome::AlreadyResent);
        }
        if mode != ResendMode::DryRun {
            self.lock(session).await?;
        }
        // The lock may have expired while this process was suspended, and another tool may have closed the dead letter then.
        if mode == ResendMode::Once && letter.message.queue_offset.cast_signed() < self.open.start {
            return Ok(ResendOutcome::AlreadyResent);
        }
        let plan = RedeliveryPlan::new(session, letter, &self.group).await?;
        let is_duplicate = mode != ResendMode::Force && plan.is_already_redelivered(session, letter).await?;
        let outcome = match &plan {
            RedeliveryPlan::Send { warning: Some(warning), .. } => ResendOutcome::Uncertain(warning.clone()),
            _ if is_duplicate => ResendOutcome::AlreadyResent,
            _ => ResendOutcome::Resent,
        };
        if !is_duplicate
            && mode != ResendMode::DryRun
            && let Redelivery::Send { copy, .. } = plan.execute(session, &self.group).await?
        {
            self.send(session, letter, &copy).await?;
        }
        Ok(outcome)
    }

    /// Stores a copy in the retry topic of the dead letter's broker, where a later resend looks for it. A broker accepts it even
    /// while `drainBroker` has closed it to producers.
    async fn send(
        &self,
        session: &Session,
        letter: &LocatedMessage,
        copy: &Message,
    ) -> Result<(), AdminError> {
        let refused = |reason| Err(AdminError::Redelivery { group: self.group.clone(), reason });
        match session.fetch_header::<SendMessageResponseHeader>(&self.address, send_request(copy)).await {
            Ok(sent) => match OffsetMessageId::parse(&sent.msg_id) {
                Ok(id) if id.physical_offset < letter.message.physical_offset => refused(
                    "the broker deduplicated the copy as a retry of an earlier resend; try again later"
                        .to_owned(),
                ),
                _ => Ok(()),
            },
            Err(error) if error.has_code(ResponseCode::MessageIllegal) => refused(error.to_string()),
            Err(error) => Err(error),
        }
    }

    async fn commit(&self, session: &Session, offset: i64) -> Result<(), AdminError> {
        let Self { address, queue, .. } = self;
        let commit = || offsets::commit_offset(session, address, DEAD_LETTERS_GROUP, queue, offset);
        match commit().await {
            Err(error) if error.has_code(ResponseCode::SubscriptionGroupNotExist) => {
                let config = SubscriptionGroupConfig::new(DEAD_LETTERS_GROUP);
                let create = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup);
                session.call(address, create.with_body(config.encode())).await?;
                commit().await?;
            }
            outcome => outcome?,
        }
        // After an offset reset, a broker ignores commits until the next pull. This group never pulls, so fall back to
        // a reset.
        if first_open_offset(session, address, queue).await? < offset {
            let reset = OffsetReset {
                group: DEAD_LETTERS_GROUP,
                topic: &queue.topic,
                timestamp: 0,
                is_force: true,
                cluster: None,
            };
            reset.reset_queue(session, address, queue.queue_id, Some(offset)).await?;
        }
        Ok(())
    }
}

fn send_request(copy: &Message) -> RemotingCommand {
    let is_large = copy.body.len() > UNCOMPRESSED_BYTES_MAX;
    let header = SendMessageRequestHeader {
        producer_group: DEAD_LETTERS_GROUP.into(),
        topic: copy.topic.as_str().into(),
        default_topic: topic::AUTO_CREATE_TEMPLATE.into(),
        default_topic_queue_nums: 1,
        sys_flag: if is_large { sys_flag::COMPRESSED } else { 0 },
        born_timestamp: now_millis(),
        flag: copy.flag,
        properties: Some(copy.properties.to_text().as_str().into()),
        ..SendMessageRequestHeader::default()
    };
    let body = if is_large { compress(&copy.body).into() } else { copy.body.clone() };
    RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(body)
}
