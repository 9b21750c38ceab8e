//! Requests of tools that the broker forwards to a client.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use protocol::body::{Body, GetConsumerStatusBody};
use protocol::header::{
    ConsumeMessageDirectlyResultRequestHeader, GetConsumerRunningInfoRequestHeader,
    GetConsumerStatusRequestHeader,
};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::RemotingError;
use runtime::Pool;
use store::MessageStore;
use tokio::sync::oneshot;

use super::clients::{Clients, MEMBER_ADDRESS, MEMBER_ID};
use super::registry::Client;
use crate::config::Identity;
use crate::error::BrokerError;
use crate::request::{
    Access, Answer, OtherReplicas, Request, Row, Run, header_fields, read_in, signed, success,
};

/// How long a client may take. RocketMQ waits 10 s; tools have a shorter timeout of their own.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Older clients do not know these requests. Source: RocketMQ `MQVersion.V3_1_8_SNAPSHOT`.
const VERSION_MIN: i32 = 62;

/// What forwarding to clients needs.
pub(crate) struct ForwardedRequests {
    pub(crate) clients: Arc<Clients>,
    pub(crate) replicas: Arc<OtherReplicas>,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) workers: Arc<Pool>,
    pub(crate) identity: Identity,
}

pub(super) fn rows(service: &Arc<ForwardedRequests>) -> Vec<Row> {
    use Access::{Change, Read};
    use RequestCode as Code;
    vec![
        Row::new(Code::GetConsumerRunningInfo, Read, Run::waits(service, running_info)).collected(),
        Row::new(Code::ConsumeMessageDirectly, Change, Run::waits(service, consume_directly))
            .audited(header_fields),
        Row::new(Code::InvokeBrokerToGetConsumerStatus, Read, Run::waits(service, consumer_status))
            .unfenced(),
    ]
}

/// GET_CONSUMER_RUNNING_INFO.
async fn running_info(service: Arc<ForwardedRequests>, request: Request) -> Answer {
    let header: GetConsumerRunningInfoRequestHeader = request.header()?;
    if let Some(address) = request.command.ext_fields.get(MEMBER_ADDRESS) {
        let client = service.find_at(&header.consumer_group, address)?;
        let command = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
        return Ok(pass_on(&client, command).await?.with_ext(MEMBER_ID, &client.client_id));
    }
    let found = service.find(&header.consumer_group, &header.client_id);
    if let Err(BrokerError::ConsumerOffline { .. }) = &found {
        // It may be connected to another replica.
        let command = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
        let answers = service.replicas.ask(&request, command, ANSWER_WITHIN).await;
        if let Some(answer) = answers.into_iter().next() {
            return Ok(success().with_body(answer.body));
        }
    }
    let client = found?;
    if !client.channel.is_reachable()
        && !header.jstack_enable
        && let Some(group) = service.clients.read().consumer_group(&header.consumer_group)
    {
        return Ok(success().with_body(group.running_info().encode()));
    }
    pass_on(&client, RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header)).await
}

/// CONSUME_MESSAGE_DIRECTLY: the broker adds the message itself.
async fn consume_directly(service: Arc<ForwardedRequests>, request: Request) -> Answer {
    let mut header: ConsumeMessageDirectlyResultRequestHeader = request.header()?;
    let client = service.find(&header.consumer_group, header.client_id.as_deref().unwrap_or_default())?;
    header.broker_name = Some((&*service.identity.broker).into());
    let mut body = request.body().clone();
    if let Some(id) = &header.msg_id {
        let offset = OffsetMessageId::parse(id)?.physical_offset;
        let store = Arc::clone(&service.store);
        let found =
            read_in(&service.workers, request.caller.number(), move || store.any_message_at(offset)).await?;
        body = found.ok_or_else(|| BrokerError::MessageMissing { offset: signed(offset) })?;
        request.check_stored(&body)?;
    }
    let command = RemotingCommand::request_with(RequestCode::ConsumeMessageDirectly, &header);
    pass_on(&client, command.with_body(body)).await
}

/// INVOKE_BROKER_TO_GET_CONSUMER_STATUS: asks every member of the group, or one, for its offsets.
async fn consumer_status(service: Arc<ForwardedRequests>, request: Request) -> Answer {
    let header: GetConsumerStatusRequestHeader = request.header()?;
    let members = service.asked_members(&header);
    if members.is_empty() {
        return Err(BrokerError::ConsumerOffline { group: header.group.as_str().to_owned() });
    }
    let ask_member = |member: &Client| {
        ask(member, RemotingCommand::request_with(RequestCode::GetConsumerStatusFromClient, &header))
    };
    // All requests are sent before the first answer is awaited.
    let asked: Vec<_> =
        members.iter().map(|member| (member.client_id.to_string(), ask_member(member))).collect();
    let mut body = GetConsumerStatusBody::default();
    for (client_id, answer) in asked {
        let answer = answer.await.ok().and_then(Result::ok);
        if let Some(status) = answer.and_then(|answer| GetConsumerStatusBody::decode(&answer.body).ok()) {
            body.consumer_table.insert(client_id, status.message_queue_table);
        }
    }
    Ok(success().with_body(body.encode()))
}

impl ForwardedRequests {
    fn find(&self, group: &str, client_id: &str) -> Result<Client, BrokerError> {
        let clients = self.clients.read();
        let client = clients.consumer_group(group).and_then(|members| members.find(client_id)).cloned();
        let client = client.ok_or_else(|| BrokerError::ConsumerOffline { group: group.to_owned() })?;
        if client.version < VERSION_MIN {
            let (client_id, group, version) =
                (client.client_id.to_string(), group.to_owned(), client.version);
            return Err(BrokerError::ClientTooOld { client: client_id, group, version });
        }
        Ok(client)
    }

    /// The member that is connected from this address.
    fn find_at(&self, group: &str, address: &str) -> Result<Client, BrokerError> {
        let address = address.parse::<SocketAddr>().ok();
        let clients = self.clients.read();
        let mut members = clients.consumer_group(group).into_iter().flat_map(|group| group.members());
        let found = members.find(|client| Some(client.channel.peer()) == address).cloned();
        found.ok_or_else(|| BrokerError::ConsumerOffline { group: group.to_owned() })
    }

    fn asked_members(&self, header: &GetConsumerStatusRequestHeader) -> Vec<Client> {
        let asked = header.client_addr.as_deref().unwrap_or_default();
        let is_asked = |client: &&Client| asked.is_empty() || asked == &*client.client_id;
        let clients = self.clients.read();
        let group = clients.consumer_group(&header.group);
        group.into_iter().flat_map(|group| group.members()).filter(is_asked).cloned().collect()
    }
}

/// Sends a request to a client; the receiver gets the answer.
fn ask(
    client: &Client,
    command: RemotingCommand,
) -> oneshot::Receiver<Result<RemotingCommand, RemotingError>> {
    let (sender, receiver) = oneshot::channel();
    client.channel.ask(command, ANSWER_WITHIN, Box::new(move |outcome| drop(sender.send(outcome))));
    receiver
}

/// Forwards a request to a client, and converts the answer.
async fn pass_on(client: &Client, command: RemotingCommand) -> Answer {
    let silent = |source| BrokerError::ClientSilent { client: client.client_id.to_string(), source };
    let closed = RemotingError::Closed { peer: client.channel.peer() };
    let answer = ask(client, command).await.unwrap_or(Err(closed)).map_err(silent)?;
    let code = answer.response_code().unwrap_or(ResponseCode::SystemError);
    let mut back = RemotingCommand::response(code).with_body(answer.body);
    back.remark = answer.remark;
    Ok(back)
}
