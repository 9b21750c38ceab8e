//! Admin requests that the broker forwards to a client.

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
use runtime::BlockingPool;
use store::MessageStore;
use tokio::sync::oneshot;

use super::manager::{Clients, MEMBER_ADDRESS, MEMBER_ID};
use super::registry::Client;
use crate::config::Identity;
use crate::error::BrokerError;
use crate::request::{
    Access, HandlerResult, HandlerSpec, ReplicaClient, Request, Runner, header_fields, read_in_pool, signed,
    success,
};

/// How long a client may take. RocketMQ waits 10 s; tools have a shorter timeout of their own.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Older clients do not know these requests. Source: RocketMQ `MQVersion.V3_1_8_SNAPSHOT`.
const VERSION_MIN: i32 = 62;

pub(crate) struct ForwardedRequests {
    pub(crate) clients: Arc<Clients>,
    pub(crate) replicas: Arc<ReplicaClient>,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) workers: Arc<BlockingPool>,
    pub(crate) identity: Identity,
}

pub(super) fn handlers(service: &Arc<ForwardedRequests>) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    use RequestCode as Code;
    vec![
        HandlerSpec::new(Code::GetConsumerRunningInfo, Read, Runner::task(service, running_info))
            .gathered_from_replicas_by_leader(),
        HandlerSpec::new(Code::ConsumeMessageDirectly, Change, Runner::task(service, consume_directly))
            .audited(header_fields),
        HandlerSpec::new(Code::InvokeBrokerToGetConsumerStatus, Read, Runner::task(service, consumer_status))
            .without_read_barrier(),
    ]
}

async fn running_info(service: Arc<ForwardedRequests>, request: Request) -> HandlerResult {
    let header: GetConsumerRunningInfoRequestHeader = request.header()?;
    if let Some(address) = request.command.ext_fields.get(MEMBER_ADDRESS) {
        let client = service.find_by_address(&header.consumer_group, address)?;
        let command = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
        return Ok(forward(&client, command).await?.with_ext(MEMBER_ID, &client.client_id));
    }
    let found = service.find(&header.consumer_group, &header.client_id);
    if let Err(BrokerError::ConsumerOffline { .. }) = &found {
        // The client may be connected to another replica.
        let command = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
        let responses = service.replicas.call_all(&request, command, RESPONSE_TIMEOUT).await;
        if let Some(response) = responses.into_iter().next() {
            return Ok(success().with_body(response.body));
        }
    }
    let client = found?;
    if !client.channel.is_reachable()
        && !header.jstack_enable
        && let Some(group) = service.clients.read().consumer_group(&header.consumer_group)
    {
        return Ok(success().with_body(group.running_info().encode()));
    }
    forward(&client, RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header)).await
}

/// CONSUME_MESSAGE_DIRECTLY: the request names a message, which the broker reads and sends to the client.
async fn consume_directly(service: Arc<ForwardedRequests>, request: Request) -> HandlerResult {
    let mut header: ConsumeMessageDirectlyResultRequestHeader = request.header()?;
    let client = service.find(&header.consumer_group, header.client_id.as_deref().unwrap_or_default())?;
    header.broker_name = Some((&*service.identity.broker).into());
    let mut body = request.body().clone();
    if let Some(id) = &header.msg_id {
        let offset = OffsetMessageId::parse(id)?.physical_offset;
        let store = Arc::clone(&service.store);
        let found = read_in_pool(&service.workers, request.caller.connection_id(), move || {
            store.local_or_tiered_message_at(offset)
        })
        .await?;
        body = found.ok_or_else(|| BrokerError::MessageMissing { offset: signed(offset) })?;
        request.check_stored_message_access(&body)?;
    }
    let command = RemotingCommand::request_with(RequestCode::ConsumeMessageDirectly, &header);
    forward(&client, command.with_body(body)).await
}

/// INVOKE_BROKER_TO_GET_CONSUMER_STATUS: fetches the offsets of one member, or of all.
async fn consumer_status(service: Arc<ForwardedRequests>, request: Request) -> HandlerResult {
    let header: GetConsumerStatusRequestHeader = request.header()?;
    let members = service.requested_members(&header);
    if members.is_empty() {
        return Err(BrokerError::ConsumerOffline { group: header.group.as_str().to_owned() });
    }
    let call_member = |member: &Client| {
        call_client(member, RemotingCommand::request_with(RequestCode::GetConsumerStatusFromClient, &header))
    };
    // Send all requests before awaiting the first response.
    let calls: Vec<_> =
        members.iter().map(|member| (member.client_id.to_string(), call_member(member))).collect();
    let mut body = GetConsumerStatusBody::default();
    for (client_id, response) in calls {
        let response = response.await.ok().and_then(Result::ok);
        if let Some(status) = response.and_then(|response| GetConsumerStatusBody::decode(&response.body).ok())
        {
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

    fn find_by_address(&self, group: &str, address: &str) -> Result<Client, BrokerError> {
        let address = address.parse::<SocketAddr>().ok();
        let clients = self.clients.read();
        let mut members = clients.consumer_group(group).into_iter().flat_map(|group| group.members());
        let found = members.find(|client| Some(client.channel.peer()) == address).cloned();
        found.ok_or_else(|| BrokerError::ConsumerOffline { group: group.to_owned() })
    }

    fn requested_members(&self, header: &GetConsumerStatusRequestHeader) -> Vec<Client> {
        let requested_id = header.client_addr.as_deref().unwrap_or_default();
        let is_requested = |client: &&Client| requested_id.is_empty() || requested_id == &*client.client_id;
        let clients = self.clients.read();
        let group = clients.consumer_group(&header.group);
        group.into_iter().flat_map(|group| group.members()).filter(is_requested).cloned().collect()
    }
}

fn call_client(
    client: &Client,
    command: RemotingCommand,
) -> oneshot::Receiver<Result<RemotingCommand, RemotingError>> {
    let (sender, receiver) = oneshot::channel();
    client.channel.call(command, RESPONSE_TIMEOUT, Box::new(move |result| drop(sender.send(result))));
    receiver
}

async fn forward(client: &Client, command: RemotingCommand) -> HandlerResult {
    let unresponsive =
        |source| BrokerError::ClientUnresponsive { client: client.client_id.to_string(), source };
    let closed = RemotingError::Closed { peer: client.channel.peer() };
    let response = call_client(client, command).await.unwrap_or(Err(closed)).map_err(unresponsive)?;
    let code = response.response_code().unwrap_or(ResponseCode::SystemError);
    let mut forwarded = RemotingCommand::response(code).with_body(response.body);
    forwarded.remark = response.remark;
    Ok(forwarded)
}
