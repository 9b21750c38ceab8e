//! Handlers that list connected clients. The lists for admin tools merge the clients of all replicas.
//!
//! A client that is connected to several replicas is listed once, with its connection to the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use protocol::body::{
    Body, Connection as ConnectionBody, ConsumerConnection, GetConsumerListByGroupResponseBody,
    ProducerConnection, ProducerInfo, ProducerTableInfo,
};
use protocol::header::{
    GetConsumerConnectionListRequestHeader, GetConsumerListByGroupRequestHeader,
    GetProducerConnectionListRequestHeader,
};
use protocol::{RemotingCommand, RequestCode};

use super::consumers::ConsumerSettings;
use super::filters::subscription::Subscription;
use super::manager::Clients;
use super::peer_consumers::{COPY_COUNT, FILTER_CHANGES, PeerConsumers, WITH_COPIES};
use super::registry::Client;
use crate::error::BrokerError;
use crate::request::{Access, HandlerResult, HandlerSpec, ReplicaClient, Request, Runner, success};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct ClientLists {
    pub(crate) clients: Arc<Clients>,
    pub(crate) replicas: Arc<ReplicaClient>,
    pub(crate) peers: Arc<PeerConsumers>,
}

pub(super) fn handlers(lists: &Arc<ClientLists>) -> Vec<HandlerSpec> {
    use RequestCode as Code;
    let spec = |code, run| HandlerSpec::new(code, Access::Read, run).gathered_from_replicas_by_leader();
    vec![
        HandlerSpec::new(Code::GetConsumerListByGroup, Access::Read, Runner::task(lists, members))
            .without_read_barrier(),
        spec(Code::GetConsumerConnectionList, Runner::task(lists, consumers)),
        spec(Code::GetProducerConnectionList, Runner::task(lists, producers)),
        spec(Code::GetAllProducerInfo, Runner::task(lists, all_producers)),
    ]
}

/// GET_CONSUMER_LIST_BY_GROUP. A group without members is an error: an empty list would make its consumers drop all
/// their queues.
async fn members(lists: Arc<ClientLists>, request: Request) -> HandlerResult {
    let GetConsumerListByGroupRequestHeader { consumer_group: group } = request.header()?;
    lists.clients.wait_for_consumers_of_peers().await?;
    lists.clients.record_member_activity(&group, &request.caller);
    lists.peers.refresh(&group).await;
    let consumer_id_list = lists.clients.read().member_ids(&group);
    if consumer_id_list.is_empty() {
        return Err(BrokerError::GroupWithoutMembers { group: group.as_str().to_owned() });
    }
    Ok(success().with_body(GetConsumerListByGroupResponseBody { consumer_id_list }.encode()))
}

async fn consumers(lists: Arc<ClientLists>, request: Request) -> HandlerResult {
    let header: GetConsumerConnectionListRequestHeader = request.header()?;
    let command = RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header);
    let remote_lists = lists.fetch_from_replicas::<ConsumerConnection>(&request, command).await;
    let with_copies = request.command.ext_fields.contains(WITH_COPIES);
    if with_copies {
        lists.clients.check_peer_members_copied()?;
    }
    let (local, copied) = lists.local_and_copied_members(&header.consumer_group, with_copies);
    let copy_count = copied.as_ref().map(|copied| copied.connection_set.len());
    let mut all = local.into_iter().chain(remote_lists).chain(copied);
    let offline = || BrokerError::ConsumerOffline { group: header.consumer_group.as_str().to_owned() };
    let mut merged = all.next().ok_or_else(offline)?;
    for more in all {
        add_clients(&mut merged.connection_set, more.connection_set, |client| &client.client_id);
        for (topic, subscription) in more.subscription_table {
            merged.subscription_table.entry(topic).or_insert(subscription);
        }
    }
    // A replica that copies the list needs every connection: it recognises a member's forwarded commits by address.
    if !with_copies {
        lists.clients.dedup_by_client_id(&mut merged.connection_set, |client| &client.client_id);
    }
    let mut response = success().with_body(merged.encode());
    if let Some(count) = copy_count {
        response = response.with_ext(COPY_COUNT, &count.to_string());
    }
    let waits = with_copies && lists.clients.is_waiting_for_filter_agreement(&header.consumer_group);
    Ok(if waits { response.with_ext(FILTER_CHANGES, "true") } else { response })
}

async fn producers(lists: Arc<ClientLists>, request: Request) -> HandlerResult {
    let header: GetProducerConnectionListRequestHeader = request.header()?;
    let command = RemotingCommand::request_with(RequestCode::GetProducerConnectionList, &header);
    let remote_lists = lists.fetch_from_replicas::<ProducerConnection>(&request, command).await;
    let local = lists.clients.read().producers_in_group(&header.producer_group);
    let mut connection_set: Vec<_> = local.iter().map(connection_body).collect();
    for more in remote_lists {
        add_clients(&mut connection_set, more.connection_set, |client| &client.client_id);
    }
    lists.clients.dedup_by_client_id(&mut connection_set, |client| &client.client_id);
    if connection_set.is_empty() {
        return Err(BrokerError::ProducerOffline { group: header.producer_group.as_str().to_owned() });
    }
    Ok(success().with_body(ProducerConnection { connection_set }.encode()))
}

async fn all_producers(lists: Arc<ClientLists>, request: Request) -> HandlerResult {
    let command = RemotingCommand::request(RequestCode::GetAllProducerInfo);
    let remote_lists = lists.fetch_from_replicas::<ProducerTableInfo>(&request, command).await;
    let info = |client: &Client| ProducerInfo {
        client_id: client.client_id.to_string(),
        language: client.language,
        last_update_timestamp: client.last_heartbeat_ms,
        // Java prints a socket address with a leading slash.
        remote_ip: format!("/{}", client.channel.peer()),
        version: client.version,
    };
    let local = lists.clients.read().all_producers().into_iter();
    let mut merged = ProducerTableInfo {
        data: local.map(|(group, members)| (group, members.iter().map(info).collect())).collect(),
    };
    for (group, members) in remote_lists.into_iter().flat_map(|more| more.data) {
        add_clients(merged.data.entry(group).or_default(), members, |info| &info.client_id);
    }
    merged
        .data
        .values_mut()
        .for_each(|members| lists.clients.dedup_by_client_id(members, |info| &info.client_id));
    Ok(success().with_body(merged.encode()))
}

impl ClientLists {
    async fn fetch_from_replicas<B: Body>(&self, request: &Request, command: RemotingCommand) -> Vec<B> {
        let responses = self.replicas.call_all(request, command, RESPONSE_TIMEOUT).await;
        responses.iter().filter_map(|response| B::decode(&response.body).ok()).collect()
    }

    /// The members connected to this broker, and those known only from other replicas' lists (*copies*). None is in both.
    fn local_and_copied_members(
        &self,
        group: &str,
        with_copies: bool,
    ) -> (Option<ConsumerConnection>, Option<ConsumerConnection>) {
        let clients = self.clients.read();
        let local = clients.consumer_group(group).map(|group| {
            group_body(group.members().map(connection_body), group.settings, &group.subscriptions)
        });
        let copied = clients.copied.get(group).filter(|_| with_copies);
        let copied =
            copied.map(|group| group_body(group.members().cloned(), group.settings, &group.subscriptions));
        (local, copied)
    }
}

fn group_body(
    members: impl Iterator<Item = ConnectionBody>,
    settings: ConsumerSettings,
    subscriptions: &BTreeMap<Box<str>, Arc<Subscription>>,
) -> ConsumerConnection {
    ConsumerConnection {
        connection_set: members.collect(),
        consume_from_where: Some(settings.consume_from_where),
        consume_type: Some(settings.consume_type),
        message_model: Some(settings.message_model),
        subscription_table: subscriptions
            .iter()
            .map(|(topic, subscription)| (topic.to_string(), subscription.data.clone()))
            .collect(),
    }
}

fn connection_body(client: &Client) -> ConnectionBody {
    ConnectionBody {
        client_addr: client.channel.peer().to_string(),
        client_id: client.client_id.to_string(),
        language: client.language,
        version: client.version,
    }
}

fn add_clients<T>(known: &mut Vec<T>, more: Vec<T>, id: fn(&T) -> &str) {
    let ids: BTreeSet<String> = known.iter().map(|client| id(client).to_owned()).collect();
    known.extend(more.into_iter().filter(|client| !ids.contains(id(client))));
}
