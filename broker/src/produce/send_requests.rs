//! SEND_MESSAGE in all its forms, and SEND_REPLY_MESSAGE, whose replies are messages too.

use std::sync::Arc;
use std::time::Duration;

use diagnostics::RefusalKind;
use protocol::body::TopicConfig;
use protocol::frame::SendResponse;
use protocol::header::SendMessageView;
use protocol::message::batch_messages;
use protocol::message_id::{OFFSET_ID_V4_LEN, OffsetMessageId};
use protocol::{RemotingCommand, RequestCode, ResponseCode, properties, topic, trireme_fields};
use runtime::inherit_simulated_process;
use smallvec::SmallVec;
use store::{PutResult, PutStatus};
use tokio::runtime::Handle;

use super::dedup_sends::{self, DedupSendQueue};
use super::producer_origin::{ClientHash, add_sender_id};
use super::reply_message;
use super::send::half_message::begins_transaction;
use super::send::retry_merge::SendAttempt;
use super::send::{IncomingMessage, PrepareError, PreparedSend, SendService, SentMessage};
use super::send_limiter::{SendLimiter, SendUsage};
use super::send_retries::InFlightSend;
use crate::clients::Clients;
use crate::config::queue_mapping::QueueMapping;
use crate::config::{SendLimit, SendLimits};
use crate::error::BrokerError;
use crate::log::{LogError, on_appended};
use crate::metadata::initial_offset::StartOffsetSeeder;
use crate::metadata::topic::TopicWriter;
use crate::request::{Access, HandlerSpec, ReplicaClient, Reply, Request, Runner, success};

/// Clients of this version or later may set a message's retry limit. Source: RocketMQ `MQVersion.V3_4_9`.
const MAX_RECONSUME_VERSION: i32 = 121;

/// The delay before a rate-limited send is rejected. RocketMQ's remoting clients retry at once, whatever the response.
const THROTTLE_DELAY: Duration = Duration::from_millis(50);

/// A unique key; one of Java's has 32 characters.
type UniqueKeyText = SmallVec<u8, 32>;

pub(crate) struct SendRequests {
    pub(crate) sender: Arc<SendService>,
    pub(crate) topics: Arc<TopicWriter>,
    pub(crate) offset_seeder: Arc<StartOffsetSeeder>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) replicas: ReplicaClient,
    /// Queued sends to topics with `dedup.window`.
    pub(crate) dedup_queue: DedupSendQueue,
    pub(crate) limiter: Arc<SendLimiter>,
    /// Runs requests that wait for the creation of their topic, or for [`THROTTLE_DELAY`].
    pub(crate) tasks: Handle,
}

pub(super) fn handlers(sends: &Arc<SendRequests>) -> Vec<HandlerSpec> {
    use Access::Change;
    use RequestCode as Code;
    let single = |code| {
        let clients = Arc::clone(&sends.clients);
        HandlerSpec::new(code, Change, Runner::deferred(sends, send))
            .copying_names_only_on_refusal()
            .amended_before_forwarding(move |request| add_sender_id(&clients, request))
    };
    vec![
        single(Code::SendMessage),
        single(Code::SendMessageV2),
        HandlerSpec::new(Code::SendBatchMessage, Change, Runner::deferred(sends, send))
            .copying_names_only_on_refusal(),
        HandlerSpec::new(
            Code::SendReplyMessage,
            Change,
            Runner::deferred(sends, reply_message::push_and_store),
        ),
        HandlerSpec::new(
            Code::SendReplyMessageV2,
            Change,
            Runner::deferred(sends, reply_message::push_and_store),
        ),
        HandlerSpec::new(Code::PushReplyMessageToClient, Change, Runner::task(sends, reply_message::push))
            .served_by_followers(),
    ]
}

impl SendRequests {
    async fn create_topic_and_prepare(
        &self,
        config: TopicConfig,
        message: &IncomingMessage<'_>,
    ) -> Result<PreparedSend, BrokerError> {
        let topic = config.topic_name.clone();
        self.topics.create(vec![config]).await?;
        self.offset_seeder.seed_for_existing_groups(topic.clone());
        self.prepare_again(message, &topic)
    }

    /// Prepares a message whose topic has to exist by now.
    fn prepare_again(&self, message: &IncomingMessage<'_>, topic: &str) -> Result<PreparedSend, BrokerError> {
        let prepared = self.sender.prepare(&self.sender.config.get(), message);
        prepared.map_err(|error| error.into_error(topic))
    }

    fn throttle(&self, limit: SendLimit, request: &Request, mut reply: Reply) {
        reply.copy_names_for_refusal(request);
        reply.drop_retry_copy();
        self.tasks.spawn(inherit_simulated_process(async move {
            tokio::time::sleep(THROTTLE_DELAY).await;
            reply.respond(Err(BrokerError::SendLimit { limit }));
        }));
    }
}

/// Why a send continues in a task, and not on the network thread.
enum DeferReason {
    /// The broker has to create this topic first.
    NeedsTopic(TopicConfig),
    /// The send may be a retry, and must wait for the first attempt's outcome.
    MayBeRetry,
}

/// SEND_MESSAGE, SEND_MESSAGE_V2, SEND_BATCH_MESSAGE.
pub(super) fn send(sends: &Arc<SendRequests>, request: Request, mut reply: Reply) {
    let deferred = {
        let header = match SendMessageView::parse(&request.command.ext_fields) {
            Ok(header) => header,
            Err(error) => return reply.respond_to(&request, Err(error.into())),
        };
        let message = incoming_message(sends, &request, &header);
        let config = sends.sender.config.get();
        let limits = &config.broker.send_limits;
        let mut usage = usage(limits, &request, &message);
        match usage.and_then(|usage| sends.limiter.find_exceeded(limits, &usage, message.received_at)) {
            // A one-way producer would not see a rejection. Store the send without charging the limit, or other sends would be
            // refused long after the flood.
            Some(SendLimit { scope: of, name, .. }) if reply.is_oneway() => {
                usage = None;
                let reason =
                    format_args!("one-way sends exceed the limit of {} {name}, but are stored", of.name());
                reply.copy_names_for_refusal(&request);
                reply.record_refusal(RefusalKind::SendLimit, "STORED_OVER_LIMIT", &reason);
            }
            Some(limit) => return sends.throttle(limit.clone(), &request, reply),
            None => {}
        }
        let prepared = sends.sender.prepare(&config, &message);
        if let Some(usage) = usage.filter(|_| !matches!(prepared, Err(PrepareError::Refused(_)))) {
            sends.limiter.charge(limits, &usage, message.received_at);
        }
        match prepared {
            Ok(prepared) if prepared.is_deduplicated() => {
                let responder = SendResponder::new(&message, Some(&prepared), reply);
                return dedup_sends::send(sends, prepared, &request.caller, responder);
            }
            Ok(prepared) => match sends.sender.start_send(&prepared, &request.caller, reply.is_oneway()) {
                Some(in_flight) => {
                    let responder = SendResponder::new(&message, Some(&prepared), reply);
                    return put(&sends.sender, prepared, in_flight, responder);
                }
                None => DeferReason::MayBeRetry,
            },
            Err(PrepareError::Refused(error)) => return reply.respond_to(&request, Err(error)),
            Err(PrepareError::NeedsTopic(topic)) => DeferReason::NeedsTopic(topic),
        }
    };
    reply.copy_names_for_refusal(&request);
    let task_sends = Arc::clone(sends);
    sends.tasks.spawn(inherit_simulated_process(async move {
        send_deferred(&task_sends, request, reply, deferred).await
    }));
}

/// What a send costs, if a limit applies to it. Retries, dead letters and replies are exempt.
fn usage(limits: &SendLimits, request: &Request, message: &IncomingMessage<'_>) -> Option<SendUsage> {
    if limits.all().is_empty() {
        return None;
    }
    let (Request { command, caller, .. }, header) = (request, message.header);
    let is_reply = matches!(
        command.request_code(),
        Some(RequestCode::SendReplyMessage | RequestCode::SendReplyMessageV2)
    );
    let is_exempt = is_reply || topic::is_retry(header.topic) || topic::is_dlq(header.topic);
    let usage = SendUsage::new(limits, header.topic, caller.user()).filter(|_| !is_exempt)?;
    let call = command.ext_fields.get(trireme_fields::SEND_CALL_ID).and_then(|call| call.parse().ok());
    Some(SendUsage {
        messages: if message.is_batch { batch_messages(message.body).count() as u64 } else { 1 },
        bytes: (message.body.len() + header.properties.map_or(0, str::len)) as u64,
        is_oneway: command.is_oneway(),
        call: call.map(|call| (caller.address(), call)),
        ..usage
    })
}

/// Serves a send that needs a new topic, or may be a retry.
async fn send_deferred(sends: &Arc<SendRequests>, request: Request, reply: Reply, deferred: DeferReason) {
    let header = match SendMessageView::parse(&request.command.ext_fields) {
        Ok(header) => header,
        Err(error) => return reply.respond(Err(error.into())),
    };
    let message = incoming_message(sends, &request, &header);
    let prepared = match deferred {
        DeferReason::NeedsTopic(topic) => sends.create_topic_and_prepare(topic, &message).await,
        DeferReason::MayBeRetry => sends.prepare_again(&message, header.topic),
    };
    let (sender, is_oneway) = (&sends.sender, reply.is_oneway());
    let responder = SendResponder::new(&message, prepared.as_ref().ok(), reply);
    let attempt = match prepared {
        Ok(prepared) if prepared.is_deduplicated() => {
            return dedup_sends::send(sends, prepared, &request.caller, responder);
        }
        Ok(prepared) => sender.start_after_first_attempt(prepared, &request, is_oneway).await,
        Err(error) => Err(error),
    };
    match attempt {
        Ok(SendAttempt::New(prepared, in_flight)) => put(sender, prepared, in_flight, responder),
        Ok(SendAttempt::Retry(first, retry)) => sender.end_retry(retry, responder.respond(sender, &first)),
        Err(error) => responder.refuse(error),
    }
}

fn incoming_message<'a>(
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
        message.client = ClientHash::for_sender(&sends.clients, request, header.producer_group);
    }
    message
}

fn put(sender: &Arc<SendService>, prepared: PreparedSend, in_flight: InFlightSend, responder: SendResponder) {
    let key = prepared.key();
    sender.put(prepared, move |sender, outcome| {
        match outcome {
            Ok(sent) => {
                if !responder.respond(sender, &sent) {
                    sender.record_unacked(key, &sent.put);
                }
            }
            // Keep the send in flight: its client may retry before the outcome is known.
            Err(error @ LogError::Unknown(_)) => {
                sender.retries.detach_client(&in_flight);
                responder.refuse(error.into());
                let sender = Arc::clone(sender);
                return Some(on_appended(move |outcome| {
                    outcome.iter().for_each(|put| sender.record_unacked(key, put));
                    sender.retries.finish(in_flight);
                }));
            }
            Err(error) => responder.refuse(error.into()),
        }
        sender.retries.finish(in_flight);
        None
    });
}

pub(super) struct SendResponder {
    reply: Reply,
    /// A copy: a slice would pin the read buffer.
    unique_key: Option<UniqueKeyText>,
    /// Set for a gRPC endpoint, which builds its own response.
    needs_offset_only: bool,
    /// Set if the topic is static, and the producer uses its logical queue ids.
    mapping: Option<Arc<QueueMapping>>,
}

impl SendResponder {
    fn new(message: &IncomingMessage<'_>, prepared: Option<&PreparedSend>, reply: Reply) -> Self {
        let unique_key = message.properties.unique_key.map(|key| UniqueKeyText::from(key.as_bytes()));
        // The id of a half message is needed to end its transaction.
        let needs_offset_only = reply.is_for_endpoint() && !message.properties.is_transaction;
        let mapping = prepared.and_then(|prepared| message.mapping(prepared.topic())).cloned();
        Self { reply, unique_key, needs_offset_only, mapping }
    }

    /// Returns false if the client has disconnected.
    pub(super) fn respond(self, sender: &SendService, sent: &SentMessage) -> bool {
        if self.reply.is_oneway() {
            true
        } else if self.needs_offset_only && sent.is_ok_without_timer() {
            self.reply.try_respond(offset_response(sent))
        } else if let Some(logical) = self.mapping.and_then(|mapping| mapping.logical(sent.queue as i32)) {
            let mut respond = build_response(sender, self.unique_key.as_deref(), sent);
            respond.ext_fields.insert_i64("queueId", logical.into());
            self.reply.try_respond(respond)
        } else {
            respond_sent(sender, self.unique_key.as_deref(), sent, self.reply)
        }
    }

    pub(super) fn refuse(self, error: BrokerError) {
        self.reply.respond(Err(error));
    }
}

/// Returns false if the client has disconnected.
fn respond_sent(sender: &SendService, unique_key: Option<&[u8]>, sent: &SentMessage, reply: Reply) -> bool {
    let respond_with_command = |reply: Reply| reply.try_respond(build_response(sender, unique_key, sent));
    if !sent.is_ok_without_timer() {
        return respond_with_command(reply);
    }
    let config = sender.config.get();
    let encode = |opaque, out: &mut _| {
        let response = SendResponse {
            opaque,
            store_host: sender.writer.store_host(),
            physical_offsets: &sent.put.physical_offsets,
            queue_id: sent.queue,
            queue_offset: sent.put.queue_offset,
            transaction_id: unique_key,
            region: &config.broker.region_id,
            is_traced: config.broker.trace_on,
        };
        response.encode(out);
    };
    reply.respond_encoded(encode).unwrap_or_else(respond_with_command)
}

/// The minimal success response for another protocol's endpoint, such as gRPC's.
fn offset_response(sent: &SentMessage) -> RemotingCommand {
    let mut response = success();
    response.ext_fields.insert_i64("queueOffset", sent.put.queue_offset as i64);
    response
}

fn build_response(sender: &SendService, unique_key: Option<&[u8]>, sent: &SentMessage) -> RemotingCommand {
    let mut response = match sent.put.status {
        PutStatus::Ok => RemotingCommand::response(ResponseCode::Success),
        PutStatus::FlushDiskTimeout => RemotingCommand::response(ResponseCode::FlushDiskTimeout)
            .with_remark("the message is stored, but was not flushed in time"),
        PutStatus::FlushSlaveTimeout => RemotingCommand::response(ResponseCode::FlushSlaveTimeout)
            .with_remark("the message is stored, but did not reach a slave in time"),
        PutStatus::SlaveNotAvailable => RemotingCommand::response(ResponseCode::SlaveNotAvailable)
            .with_remark("the message is stored, but no slave is available"),
    };
    let config = sender.config.get();
    let fields = &mut response.ext_fields;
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
    // These two ensure that the response has ext fields, which Java's client reads without a null check.
    fields.insert(properties::MSG_REGION, &config.broker.region_id);
    fields.insert_bool(properties::TRACE_ON, config.broker.trace_on);
    response
}

/// The offset message id; those of a batch are joined by commas.
fn message_ids(sender: &SendService, put: &PutResult) -> String {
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
