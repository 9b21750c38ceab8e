//! SEND_MESSAGE in all its forms, and SEND_REPLY_MESSAGE, whose replies are messages too.

use std::sync::Arc;
use std::time::Duration;

use diagnostics::RefusalKind;
use protocol::body::TopicConfig;
use protocol::frame::SendAnswer;
use protocol::header::SendMessageView;
use protocol::message::batch_messages;
use protocol::message_id::{OFFSET_ID_V4_LEN, OffsetMessageId};
use protocol::{RecallHandle, RemotingCommand, RequestCode, ResponseCode, own_fields, properties, topic};
use runtime::of_process;
use smallvec::SmallVec;
use store::{PutResult, PutStatus};
use tokio::runtime::Handle;

use super::dedup_sends::{self, WaitingSends};
use super::first_send::Begun;
use super::half_message::begins_transaction;
use super::half_origin::{ClientHash, name_sender};
use super::repeated_sends::InProgress;
use super::reply_message;
use super::send::{IncomingMessage, NotSent, Prepared, Sender, SentMessage};
use super::send_limiter::{SendLimiter, Usage};
use crate::beginning::StartOffsets;
use crate::client::Clients;
use crate::config::queue_mapping::QueueMapping;
use crate::config::{SendLimit, SendLimits};
use crate::error::BrokerError;
use crate::log::{LogError, on_appended};
use crate::request::{Access, OtherReplicas, Reply, Request, Row, Run, success};
use crate::topic::TopicWriter;

/// Clients of this version or later may set the most attempts of a message. Source: RocketMQ `MQVersion.V3_4_9`.
const MAX_RECONSUME_VERSION: i32 = 121;

/// How long the refusal of a send limit is held back. RocketMQ's remoting clients repeat a send at once, whatever its response is.
const BACKOFF: Duration = Duration::from_millis(50);

/// A unique key; one of Java's has 32 characters.
type UniqueKeyText = SmallVec<u8, 32>;

/// What the requests that send messages need.
pub(crate) struct SendRequests {
    pub(crate) sender: Arc<Sender>,
    pub(crate) topics: Arc<TopicWriter>,
    pub(crate) start_offsets: Arc<StartOffsets>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) replicas: OtherReplicas,
    /// Sends to topics with a dedup window that wait for their turn.
    pub(crate) waiting: WaitingSends,
    pub(crate) limiter: Arc<SendLimiter>,
    /// Runs requests that wait for the creation of their topic, or for their refusal.
    pub(crate) tasks: Handle,
}

pub(super) fn rows(sends: &Arc<SendRequests>) -> Vec<Row> {
    use Access::Change;
    use RequestCode as Code;
    let single = |code| {
        let clients = Arc::clone(&sends.clients);
        Row::new(code, Change, Run::replies(sends, send))
            .naming_refusals()
            .amended_for_leader(move |request| name_sender(&clients, request))
    };
    vec![
        single(Code::SendMessage),
        single(Code::SendMessageV2),
        Row::new(Code::SendBatchMessage, Change, Run::replies(sends, send)).naming_refusals(),
        Row::new(Code::SendReplyMessage, Change, Run::replies(sends, reply_message::pass_on)),
        Row::new(Code::SendReplyMessageV2, Change, Run::replies(sends, reply_message::pass_on)),
        Row::new(Code::PushReplyMessageToClient, Change, Run::waits(sends, reply_message::push))
            .served_by_followers(),
    ]
}

impl SendRequests {
    /// Prepares a message after the creation of its topic.
    async fn prepare_for_new(
        &self,
        config: TopicConfig,
        message: &IncomingMessage<'_>,
    ) -> Result<Prepared, BrokerError> {
        let topic = config.topic_name.clone();
        self.topics.create(vec![config]).await?;
        self.start_offsets.give_later(topic.clone());
        self.prepare_again(message, &topic)
    }

    /// Prepares a message whose topic has to exist by now.
    fn prepare_again(&self, message: &IncomingMessage<'_>, topic: &str) -> Result<Prepared, BrokerError> {
        let prepared = self.sender.prepare(&self.sender.config.get(), message);
        prepared.map_err(|not_sent| not_sent.without_topic(topic))
    }

    /// Refuses a send that exceeds a limit, after a pause.
    fn throttle(&self, limit: SendLimit, request: &Request, mut reply: Reply) {
        reply.keep_names(request);
        reply.release_request();
        self.tasks.spawn(of_process(async move {
            tokio::time::sleep(BACKOFF).await;
            reply.answer(Err(BrokerError::SendLimit { limit }));
        }));
    }
}

/// Why a send continues in a task, and not on the network thread.
enum Deferred {
    /// The broker has to create this topic first.
    NeedsTopic(TopicConfig),
    /// The send may repeat an earlier one, and has to wait for that one's outcome.
    MayRepeat,
}

/// SEND_MESSAGE, SEND_MESSAGE_V2, SEND_BATCH_MESSAGE.
pub(super) fn send(sends: &Arc<SendRequests>, request: Request, mut reply: Reply) {
    let deferred = {
        let header = match SendMessageView::of(&request.command.ext_fields) {
            Ok(header) => header,
            Err(error) => return reply.answer_to(&request, Err(error.into())),
        };
        let message = incoming(sends, &request, &header);
        let config = sends.sender.config.get();
        let limits = &config.broker.send_limits;
        let mut usage = usage(limits, &request, &message);
        match usage.and_then(|usage| sends.limiter.exceeded(limits, &usage, message.began)) {
            // Its producer would not learn of a refusal. It is not charged, so that the debt ends with the flood.
            Some(SendLimit { of, name, .. }) if reply.is_oneway() => {
                usage = None;
                let reason =
                    format_args!("one-way sends exceed the limit of {} {name}, and are stored", of.name());
                reply.keep_names(&request);
                reply.note_refusal(RefusalKind::SendLimit, "STORED_OVER_LIMIT", &reason);
            }
            Some(limit) => return sends.throttle(limit.clone(), &request, reply),
            None => {}
        }
        let prepared = sends.sender.prepare(&config, &message);
        if let Some(usage) = usage.filter(|_| !matches!(prepared, Err(NotSent::Refused(_)))) {
            sends.limiter.charge(limits, &usage, message.began);
        }
        match prepared {
            Ok(prepared) if prepared.is_deduplicated() => {
                let response = Response::new(&message, Some(&prepared), reply);
                return dedup_sends::send(sends, prepared, &request.caller, response);
            }
            Ok(prepared) => match sends.sender.begin(&prepared, &request.caller, reply.is_oneway()) {
                Some(sending) => {
                    let response = Response::new(&message, Some(&prepared), reply);
                    return put(&sends.sender, prepared, sending, response);
                }
                None => Deferred::MayRepeat,
            },
            Err(NotSent::Refused(error)) => return reply.answer_to(&request, Err(error)),
            Err(NotSent::Needs(topic)) => Deferred::NeedsTopic(topic),
        }
    };
    reply.keep_names(&request);
    let there = Arc::clone(sends);
    sends.tasks.spawn(of_process(async move { send_later(&there, request, reply, deferred).await }));
}

/// What a send costs, if a limit applies to it. None does to a message that a consumer returns, or to a reply that was delivered.
fn usage(limits: &SendLimits, request: &Request, message: &IncomingMessage<'_>) -> Option<Usage> {
    if limits.all().is_empty() {
        return None;
    }
    let (Request { command, caller, .. }, header) = (request, message.header);
    let is_reply = matches!(
        command.request_code(),
        Some(RequestCode::SendReplyMessage | RequestCode::SendReplyMessageV2)
    );
    let is_exempt = is_reply || topic::is_retry(header.topic) || topic::is_dlq(header.topic);
    let usage = Usage::of(limits, header.topic, caller.user()).filter(|_| !is_exempt)?;
    let call = command.ext_fields.get(own_fields::SEND_CALL).and_then(|call| call.parse().ok());
    Some(Usage {
        messages: if message.is_batch { batch_messages(message.body).count() as u64 } else { 1 },
        bytes: (message.body.len() + header.properties.map_or(0, str::len)) as u64,
        is_oneway: command.is_oneway(),
        call: call.map(|call| (caller.address(), call)),
        ..usage
    })
}

/// Serves a send that needs a new topic, or that may repeat an earlier one.
async fn send_later(sends: &Arc<SendRequests>, request: Request, reply: Reply, deferred: Deferred) {
    let header = match SendMessageView::of(&request.command.ext_fields) {
        Ok(header) => header,
        Err(error) => return reply.answer(Err(error.into())),
    };
    let message = incoming(sends, &request, &header);
    let prepared = match deferred {
        Deferred::NeedsTopic(topic) => sends.prepare_for_new(topic, &message).await,
        Deferred::MayRepeat => sends.prepare_again(&message, header.topic),
    };
    let (sender, is_oneway) = (&sends.sender, reply.is_oneway());
    let response = Response::new(&message, prepared.as_ref().ok(), reply);
    let begun = match prepared {
        Ok(prepared) if prepared.is_deduplicated() => {
            return dedup_sends::send(sends, prepared, &request.caller, response);
        }
        Ok(prepared) => sender.begin_after_first(prepared, &request, is_oneway).await,
        Err(error) => Err(error),
    };
    match begun {
        Ok(Begun::New(prepared, sending)) => put(sender, prepared, sending, response),
        Ok(Begun::Again(first, retry)) => sender.end_retry(retry, response.answer(sender, &first)),
        Err(error) => response.refuse(error),
    }
}

fn incoming<'a>(
    sends: &SendRequests,
    request: &'a Request,
    header: &'a SendMessageView<'a>,
) -> IncomingMessage<'a> {
    let Request { command, caller, .. } = request;
    let now = sends.sender.writer.runtime.now();
    let mut message = IncomingMessage {
        is_batch: header.is_batch() || RequestCode::SendBatchMessage == command.code,
        retries_max: header.max_reconsume_times.filter(|_| command.version >= MAX_RECONSUME_VERSION),
        request: Some(request),
        ..IncomingMessage::new(header, &command.body, caller.address(), now)
    };
    if begins_transaction(&message) {
        message.client = ClientHash::of_sender(&sends.clients, request, header.producer_group);
    }
    message
}

/// Passes a message to the log, and answers its producer with the outcome.
fn put(sender: &Arc<Sender>, prepared: Prepared, sending: InProgress, response: Response) {
    let key = prepared.key();
    sender.put(prepared, move |sender, outcome| {
        match outcome {
            Ok(sent) => {
                if !response.answer(sender, &sent) {
                    sender.note_unanswered(key, &sent.put);
                }
            }
            // The send stays in progress: its client may repeat it before the log knows more.
            Err(error @ LogError::Unknown(_)) => {
                sender.repeated.go_on_without_client(&sending);
                response.refuse(error.into());
                let sender = Arc::clone(sender);
                return Some(on_appended(move |outcome| {
                    outcome.iter().for_each(|put| sender.note_unanswered(key, put));
                    sender.repeated.end(sending);
                }));
            }
            Err(error) => response.refuse(error.into()),
        }
        sender.repeated.end(sending);
        None
    });
}

/// The way back to the producer of a send.
pub(super) struct Response {
    reply: Reply,
    /// A copy: a slice would pin the read buffer.
    unique_key: Option<UniqueKeyText>,
    needs_offset_only: bool,
    /// Set for a producer that knows logical queues.
    mapping: Option<Arc<QueueMapping>>,
}

impl Response {
    fn new(message: &IncomingMessage<'_>, prepared: Option<&Prepared>, reply: Reply) -> Self {
        let unique_key = message.properties.unique_key.map(|key| UniqueKeyText::from(key.as_bytes()));
        // The id of a half message is needed to end its transaction.
        let needs_offset_only = reply.is_for_endpoint() && !message.properties.is_transaction;
        let mapping = prepared.and_then(|prepared| message.mapping(prepared.topic())).cloned();
        Self { reply, unique_key, needs_offset_only, mapping }
    }

    /// Returns false if the client had gone.
    pub(super) fn answer(self, sender: &Sender, sent: &SentMessage) -> bool {
        if self.reply.is_oneway() {
            true
        } else if self.needs_offset_only && sent.is_plain() {
            self.reply.answer_waiting(offset_answer(sent))
        } else if let Some(logical) = self.mapping.and_then(|mapping| mapping.logical(sent.queue as i32)) {
            let mut answer = answer(sender, self.unique_key.as_deref(), sent);
            answer.ext_fields.insert_i64("queueId", logical.into());
            self.reply.answer_waiting(answer)
        } else {
            answer_sent(sender, self.unique_key.as_deref(), sent, self.reply)
        }
    }

    pub(super) fn refuse(self, error: BrokerError) {
        self.reply.answer(Err(error));
    }
}

/// Returns false if the client had gone.
fn answer_sent(sender: &Sender, unique_key: Option<&[u8]>, sent: &SentMessage, reply: Reply) -> bool {
    let answer_command = |reply: Reply| reply.answer_waiting(answer(sender, unique_key, sent));
    if !sent.is_plain() {
        return answer_command(reply);
    }
    let config = sender.config.get();
    let encode = |opaque, out: &mut _| {
        let answer = SendAnswer {
            opaque,
            store_host: sender.writer.store_host(),
            physical_offsets: &sent.put.physical_offsets,
            queue_id: sent.queue,
            queue_offset: sent.put.queue_offset,
            transaction_id: unique_key,
            region: &config.broker.region_id,
            is_traced: config.broker.trace_on,
        };
        answer.encode(out);
    };
    reply.answer_encoded(encode).unwrap_or_else(answer_command)
}

impl SentMessage {
    /// Whether it was stored as its mode promises, and waits for no delivery time.
    fn is_plain(&self) -> bool {
        self.put.status == PutStatus::Ok && self.waits.is_none()
    }
}

/// What the endpoint of another protocol needs of a plain answer.
fn offset_answer(sent: &SentMessage) -> RemotingCommand {
    let mut answer = success();
    answer.ext_fields.insert_i64("queueOffset", sent.put.queue_offset as i64);
    answer
}

impl Sender {
    /// The handle with which a producer recalls a message that waits for its delivery time; `None` for any other message.
    pub(crate) fn recall_handle(&self, sent: &SentMessage, unique_key: &str) -> Option<String> {
        let (topic, due_ms) = sent.waits.as_ref()?;
        let handle = RecallHandle {
            topic: topic.name().to_owned(),
            broker_name: self.writer.identity.broker.to_string(),
            deliver_ms: *due_ms,
            unique_key: unique_key.to_owned(),
        };
        Some(handle.encode())
    }
}

fn answer(sender: &Sender, unique_key: Option<&[u8]>, sent: &SentMessage) -> RemotingCommand {
    let mut answer = match sent.put.status {
        PutStatus::Ok => RemotingCommand::response(ResponseCode::Success),
        PutStatus::FlushDiskTimeout => RemotingCommand::response(ResponseCode::FlushDiskTimeout)
            .with_remark("the message is stored, and was not flushed in time"),
        PutStatus::FlushSlaveTimeout => RemotingCommand::response(ResponseCode::FlushSlaveTimeout)
            .with_remark("the message is stored, and did not reach a slave in time"),
        PutStatus::SlaveNotAvailable => RemotingCommand::response(ResponseCode::SlaveNotAvailable)
            .with_remark("the message is stored, and there is no slave"),
    };
    let config = sender.config.get();
    let fields = &mut answer.ext_fields;
    fields.insert("msgId", &message_ids(sender, &sent.put));
    fields.insert_i64("queueId", i64::from(sent.queue));
    fields.insert_i64("queueOffset", sent.put.queue_offset as i64);
    if let Some(unique_key) = unique_key {
        let unique_key = std::str::from_utf8(unique_key).unwrap_or_default();
        fields.insert("transactionId", unique_key);
        sender
            .recall_handle(sent, unique_key)
            .iter()
            .for_each(|handle| fields.insert("recallHandle", handle));
    }
    // Java's client reads these two without a null check: they make sure that there are ext fields.
    fields.insert(properties::MSG_REGION, &config.broker.region_id);
    fields.insert_bool(properties::TRACE_ON, config.broker.trace_on);
    answer
}

/// The offset message id; those of a batch are joined by commas.
fn message_ids(sender: &Sender, put: &PutResult) -> String {
    let store_host = sender.writer.store_host();
    let mut ids = String::with_capacity(put.physical_offsets.len() * (OFFSET_ID_V4_LEN + 1));
    for &physical_offset in &put.physical_offsets {
        if !ids.is_empty() {
            ids.push(',');
        }
        OffsetMessageId { store_host, physical_offset }.append(&mut ids);
    }
    ids
}
