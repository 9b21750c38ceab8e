//! The requests that a receive becomes, and their responses.

use protocol::header::{NotificationRequestHeader, PopLiteMessageRequestHeader, PopMessageRequestHeader};
use protocol::{RemotingCommand, RequestCode, ResponseCode, own_fields};

use super::client::GrpcClient;
use super::lite::Source;
use super::popped::PoppedMessage;
use super::status::{Outcome, status_of_answer, status_of_lite_answer};
use crate::client::relay;
use crate::lite;
use crate::pop::ProxiedCall;

/// What a receive asks of each broker name.
#[derive(Debug, Clone)]
pub(super) struct Pop {
    pub(super) header: PopMessageRequestHeader,
    pub(super) source: Source,
    /// `None` unless it is a push consumer's, behind nginx.
    pub(super) proxied: Option<ProxiedCall>,
}

impl Pop {
    /// The request that takes messages.
    pub(super) fn request(&self, client: &GrpcClient) -> RemotingCommand {
        let pop = &self.header;
        let request = match self.source {
            Source::Queues => {
                let request = RemotingCommand::request_with(RequestCode::PopMessage, pop);
                request.with_ext(relay::CLIENT, &client.id)
            }
            Source::LiteTopics => {
                let header = PopLiteMessageRequestHeader {
                    client_id: (&*client.id).into(),
                    consumer_group: pop.consumer_group.clone(),
                    topic: pop.topic.clone(),
                    max_msg_num: pop.max_msg_nums,
                    invisible_time: pop.invisible_time,
                    poll_time: pop.poll_time,
                    born_time: pop.born_time,
                    attempt_id: pop.attempt_id.clone(),
                    leased: pop.held_by.is_some().then_some(true),
                };
                let request = RemotingCommand::request_with(RequestCode::PopLiteMessage, &header);
                request.with_ext(lite::TAGS, pop.exp.as_deref().unwrap_or_default())
            }
        };
        match &self.proxied {
            Some(call) => call.mark(request, client.shared.parts.runtime.now()),
            None => request,
        }
    }

    /// The request that asks what its attempt id has got before, and takes nothing else; `None` unless it is a push consumer's, and has one.
    pub(super) fn repetition(&self, client: &GrpcClient) -> Option<RemotingCommand> {
        self.header.held_by.as_ref().and(self.header.attempt_id.as_ref()).filter(|id| !id.is_empty())?;
        let header = PopMessageRequestHeader { max_msg_nums: 0, poll_time: 0, ..self.header.clone() };
        Some(Self { header, source: self.source, proxied: self.proxied }.request(client))
    }

    /// The request that waits for messages, and takes none.
    pub(super) fn notification(&self, client: &GrpcClient, poll_time: i64) -> RemotingCommand {
        let pop = &self.header;
        let header = NotificationRequestHeader {
            consumer_group: pop.consumer_group.clone(),
            topic: pop.topic.clone(),
            queue_id: pop.queue_id,
            poll_time,
            born_time: 0,
            // The broker looks at the attempt id only for a queue that is consumed in order.
            order: pop.order || pop.attempt_id.is_some(),
            attempt_id: pop.attempt_id.clone(),
        };
        let request = RemotingCommand::request_with(RequestCode::Notification, &header);
        match self.source {
            Source::Queues => request,
            Source::LiteTopics => request.with_ext("isLiteConsumer", "true").with_ext("clientId", &client.id),
        }
    }

    /// A response that ends the receive: it has messages, or says that the attempt id has had them. `None` if the broker has none.
    pub(super) fn found(&self, response: RemotingCommand, broker: &str) -> Outcome<Option<RemotingCommand>> {
        match (response.response_code(), self.source) {
            (Some(ResponseCode::Success | ResponseCode::PollingTimeout), _) => {
                let ends =
                    !response.body.is_empty() || response.ext_fields.contains(own_fields::ATTEMPT_OVER);
                Ok(ends.then_some(response))
            }
            (_, Source::Queues) => Err(status_of_answer(&response)),
            (_, Source::LiteTopics) => Err(status_of_lite_answer(&response, broker)),
        }
    }

    /// The messages of such a response.
    pub(super) fn messages(&self, response: &RemotingCommand, broker: &str) -> Vec<PoppedMessage> {
        match self.source {
            Source::Queues => PoppedMessage::of_queues(response, broker),
            Source::LiteTopics => PoppedMessage::of_lite_topics(response, broker),
        }
    }
}
