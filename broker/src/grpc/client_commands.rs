//! Translates the broker's remoting requests to a client into commands on its telemetry stream.
//!
//! Invariant: a request that expects a response gets one, at the latest at its timeout. A client without a stream gets
//! no commands.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use grpc::messages::telemetry_command::Command;
use grpc::messages::{
    Code, NotifyUnsubscribeLiteCommand, PrintThreadStackTraceCommand, RecoverOrphanedTransactionCommand,
    Status, TelemetryCommand, VerifyMessageCommand,
};
use parking_lot::Mutex;
use protocol::body::{Body, CMResult, ConsumeMessageDirectlyResult, ConsumerRunningInfo};
use protocol::header::GetConsumerRunningInfoRequestHeader;
use protocol::{LanguageCode, RemotingCommand, RequestCode, ResponseCode, broker_name, light_queue};
use runtime::inherit_simulated_process;

use super::command_queue::CommandQueue;
use super::stored_message::StoredMessage;
use super::transaction_id::TransactionId;
use crate::request::{OnResponse, success};

/// Clients that, in some releases, do not mark an EndTransaction as the response to a check. Their applications never see
/// the check's transaction id, so the id can carry that flag. Rust applications see it, and must get the send's id.
const CLIENTS_WITHOUT_CHECK_SOURCE: [LanguageCode; 5] =
    [LanguageCode::Go, LanguageCode::Dotnet, LanguageCode::Cpp, LanguageCode::Java, LanguageCode::Http];

#[derive(Debug, Default)]
pub(super) struct ClientCommands {
    /// The queue of the newest telemetry stream; dropped with the stream.
    stream: Mutex<Weak<CommandQueue>>,
    pending: Arc<PendingRequests>,
}

/// Requests that await the client's response on its stream.
#[derive(Default)]
struct PendingRequests {
    callbacks: Mutex<BTreeMap<u64, OnResponse>>,
    next_nonce: AtomicU64,
}

impl std::fmt::Debug for PendingRequests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PendingRequests")
            .field("waiting", &self.callbacks.lock().len())
            .finish_non_exhaustive()
    }
}

impl PendingRequests {
    fn complete(&self, number: u64, response: RemotingCommand) {
        let done = self.callbacks.lock().remove(&number);
        if let Some(done) = done {
            done(Ok(response));
        }
    }
}

impl ClientCommands {
    /// Commands go to this stream from now on.
    pub(super) fn attach_stream(&self, stream: &Arc<CommandQueue>) {
        *self.stream.lock() = Arc::downgrade(stream);
    }

    /// Sends a command, if the client has a stream and reads it.
    fn push(&self, command: Command) -> bool {
        let stream = self.stream.lock().upgrade();
        let command = TelemetryCommand { status: Some(Status::ok()), command: Some(command) };
        stream.is_some_and(|stream| stream.push(command))
    }

    /// Ends the client's stream by queueing an empty command.
    pub(super) fn end_stream(&self) {
        let stream = self.stream.lock().upgrade();
        stream.into_iter().for_each(|stream| _ = stream.push(TelemetryCommand::default()));
    }

    pub(super) fn has_stream(&self) -> bool {
        self.stream.lock().strong_count() > 0
    }

    /// Forwards CHECK_TRANSACTION_STATE; false if the client will not get it.
    pub(super) fn check_transaction(&self, request: &RemotingCommand, language: LanguageCode) -> bool {
        let half = match StoredMessage::parse(&request.body) {
            Ok(half) => half,
            Err(error) => {
                tracing::warn!(%error, "cannot parse the half message of a transaction check");
                return false;
            }
        };
        let message = half.to_message(language);
        let transaction_id = TransactionId {
            physical_offset: half.view().physical_offset as i64,
            queue_offset: half.view().queue_offset as i64,
            broker: request.ext_fields.get(broker_name::FIELD).unwrap_or_default(),
            message_id: message.system_properties.as_ref().map_or("", |system| &system.message_id),
            is_from_check: CLIENTS_WITHOUT_CHECK_SOURCE.contains(&language),
        };
        let transaction_id = transaction_id.to_string();
        let command = RecoverOrphanedTransactionCommand { message: Some(message), transaction_id };
        self.push(Command::RecoverOrphanedTransactionCommand(command))
    }

    /// Forwards NOTIFY_UNSUBSCRIBE_LITE; false if the client will not get it.
    pub(super) fn unsubscribe_lite(&self, request: &RemotingCommand) -> bool {
        let lite_topic = request.ext_fields.get(light_queue::LITE_TOPIC_FIELD).unwrap_or_default().to_owned();
        self.push(Command::NotifyUnsubscribeLiteCommand(NotifyUnsubscribeLiteCommand { lite_topic }))
    }

    /// Handles a request that expects a response. `info` serves GET_CONSUMER_RUNNING_INFO without querying the client.
    pub(super) fn call(
        &self,
        request: &RemotingCommand,
        timeout: Duration,
        info: impl FnOnce() -> ConsumerRunningInfo,
        done: OnResponse,
    ) {
        match request.request_code() {
            Some(RequestCode::GetConsumerRunningInfo) => {
                let header = request.header::<GetConsumerRunningInfoRequestHeader>();
                if !header.is_ok_and(|header| header.jstack_enable) {
                    return done(Ok(success().with_body(info().encode())));
                }
                self.send_command(timeout, done, |nonce| {
                    Command::PrintThreadStackTraceCommand(PrintThreadStackTraceCommand { nonce })
                });
            }
            Some(RequestCode::ConsumeMessageDirectly) => match StoredMessage::parse(&request.body) {
                Ok(message) => self.send_command(timeout, done, |nonce| {
                    let message = Some(message.to_message(LanguageCode::Unknown));
                    Command::VerifyMessageCommand(VerifyMessageCommand { nonce, message })
                }),
                Err(error) => done(Ok(failure_response(&error.to_string()))),
            },
            _ => {
                let response = RemotingCommand::response(ResponseCode::RequestCodeNotSupported);
                done(Ok(response.with_remark("gRPC clients do not support this request")));
            }
        }
    }

    fn send_command(&self, timeout: Duration, done: OnResponse, command: impl FnOnce(String) -> Command) {
        let number = self.pending.next_nonce.fetch_add(1, Relaxed);
        self.pending.callbacks.lock().insert(number, done);
        if !self.push(command(number.to_string())) {
            return self.pending.complete(number, failure_response("the client has no telemetry stream"));
        }
        let pending = Arc::clone(&self.pending);
        tokio::spawn(inherit_simulated_process(async move {
            tokio::time::sleep(timeout).await;
            pending.complete(number, failure_response("the client did not respond in time"));
        }));
    }

    /// Handles the response to `print_thread_stack_trace`.
    pub(super) fn on_stack_trace(&self, nonce: &str, text: Option<String>) {
        let info = ConsumerRunningInfo { jstack: text, ..ConsumerRunningInfo::default() };
        self.complete(nonce, success().with_body(info.encode()));
    }

    /// Handles the response to `verify_message`. Source: RocketMQ 5.5.0 `ProxyClientRemotingProcessor`.
    pub(super) fn on_verify_result(&self, nonce: &str, status: Option<&Status>) {
        let result = match status.and_then(|status| Code::try_from(status.code).ok()) {
            Some(Code::Ok) => CMResult::CrSuccess,
            Some(Code::MessageCorrupted) => CMResult::CrReturnNull,
            _ => CMResult::CrLater,
        };
        let result = ConsumeMessageDirectlyResult {
            consume_result: Some(result),
            ..ConsumeMessageDirectlyResult::default()
        };
        self.complete(nonce, success().with_body(result.encode()));
    }

    fn complete(&self, nonce: &str, response: RemotingCommand) {
        if let Ok(number) = nonce.parse() {
            self.pending.complete(number, response);
        }
    }
}

pub(super) fn failure_response(reason: &str) -> RemotingCommand {
    RemotingCommand::response(ResponseCode::SystemError).with_remark(reason)
}
