//! QueryRoute and QueryAssignment.
//!
//! Invariant: every broker name is listed with the addresses that the client was configured with, since every endpoint
//! serves every call. So a route survives leader changes, and works through mapped ports and load balancers.

use std::sync::Arc;

use grpc::messages::{
    Address, AddressScheme, Assignment, Broker, Code, Endpoints, MessageQueue, MessageType, Permission,
    QueryAssignmentRequest, QueryRouteRequest,
};
use protocol::topic;

use super::client::GrpcClient;
use super::cluster::RouteEntry;
use super::name_checks::check_topic;
use super::status::{CallResult, refused};
use crate::config::{Config, DefaultMessageType};

/// Stands for all queues of a broker.
const ALL_QUEUES: i32 = -1;

/// The ids and permissions of a broker name's queues. Read-write queues come first: some clients send only to queue 0.
fn queues(reads: u32, writes: u32) -> impl Iterator<Item = (i32, Permission)> {
    (0..reads.max(writes)).map(move |queue| {
        let permission = match (queue < reads, queue < writes) {
            (true, true) => Permission::ReadWrite,
            (true, false) => Permission::Read,
            _ => Permission::Write,
        };
        (queue as i32, permission)
    })
}

/// The message types that a topic with this `message.type` attribute accepts.
pub(super) fn accepted_types(attribute: Option<&str>, config: &Config) -> &'static [MessageType] {
    use MessageType::{Delay, Fifo, Lite, Normal, Priority, Transaction, Unspecified};
    match (attribute, config.broker.default_message_type) {
        (Some("FIFO"), _) => &[Fifo],
        (Some("DELAY"), _) => &[Delay],
        (Some("TRANSACTION"), _) => &[Transaction],
        (Some("PRIORITY"), _) => &[Priority],
        (Some("LITE"), _) => &[Lite],
        (Some("UNSPECIFIED"), _) => &[Unspecified],
        (Some("MIXED"), _) | (None, DefaultMessageType::Mixed) => &[Normal, Fifo, Delay, Transaction],
        (Some(_), _) | (None, DefaultMessageType::Normal) => &[Normal],
    }
}

pub(super) async fn route(
    client: &Arc<GrpcClient>,
    request: QueryRouteRequest,
) -> CallResult<Vec<MessageQueue>> {
    let topic = request.topic.unwrap_or_default();
    check_topic(&topic.name)?;
    let route = client.shared.cluster.current_route(&topic.name).await?;
    let types = accepted_types(route.topic.message_type(), &route.config.get());
    let endpoints = endpoints(client, request.endpoints);
    let mut all = Vec::new();
    for entry in &route.entries {
        all.extend(queues(entry.read_queues, entry.write_queues).map(|(id, permission)| MessageQueue {
            topic: Some(topic.clone()),
            id,
            permission: permission as i32,
            broker: Some(broker(entry, &endpoints)),
            accept_message_types: types.iter().map(|kind| *kind as i32).collect(),
        }));
    }
    if all.is_empty() {
        return refused(
            Code::Forbidden,
            format!("{} has no readable or writable queue; check its permission", topic.name),
        );
    }
    Ok(all)
}

/// QueryAssignment. Every consumer receives from all queues: with one assignment per broker name, or one per queue if its
/// group is ordered and does not read lite topics.
pub(super) async fn assignment(
    client: &Arc<GrpcClient>,
    request: QueryAssignmentRequest,
) -> CallResult<Vec<Assignment>> {
    let topic = request.topic.unwrap_or_default();
    check_topic(&topic.name)?;
    let (cluster, group) = (&client.shared.cluster, request.group.unwrap_or_default().name);
    let route = cluster.route(&topic.name).await?;
    // A client drops the messages of an assignment that changes, and keeps its assignments when this call fails.
    let is_ordered = topic::validate_group(&group).is_ok()
        && cluster
            .group_for_route(&group, &route)
            .await?
            .is_some_and(|group| group.config.consume_message_orderly && group.lite().is_none());
    let endpoints = endpoints(client, request.endpoints);
    let mut all = Vec::new();
    for entry in &route.entries {
        let readable = queues(entry.read_queues, entry.write_queues)
            .filter(|(_, permission)| *permission != Permission::Write);
        let assigned = readable.take(if is_ordered { usize::MAX } else { 1 });
        all.extend(assigned.map(|(id, permission)| Assignment {
            message_queue: Some(MessageQueue {
                topic: Some(topic.clone()),
                id: if is_ordered { id } else { ALL_QUEUES },
                permission: permission as i32,
                broker: Some(broker(entry, &endpoints)),
                accept_message_types: Vec::new(),
            }),
        }));
    }
    if all.is_empty() {
        return refused(
            Code::Forbidden,
            format!("{} has no readable queue; check its permission", topic.name),
        );
    }
    Ok(all)
}

fn broker(entry: &RouteEntry, endpoints: &Endpoints) -> Broker {
    Broker { name: entry.broker.name().to_string(), id: 0, endpoints: Some(endpoints.clone()) }
}

/// The addresses in the client's request; if none, this process's address with the port that the client connected to.
fn endpoints(client: &GrpcClient, requested: Option<Endpoints>) -> Endpoints {
    requested.filter(|endpoints| !endpoints.addresses.is_empty()).unwrap_or_else(|| {
        let broker = client.shared.cluster.local_brokers().next();
        let ip = broker.map_or_else(
            || client.addrs.local.ip().to_canonical(),
            |broker| {
                broker
                    .parts
                    .log
                    .replica()
                    .map_or(broker.parts.identity.address, |replica| replica.address())
                    .ip()
            },
        );
        let scheme = if ip.is_ipv4() { AddressScheme::Ipv4 } else { AddressScheme::Ipv6 };
        let port = i32::from(client.addrs.local.port());
        Endpoints { scheme: scheme as i32, addresses: vec![Address { host: ip.to_string(), port }] }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_zero_can_be_written_whenever_the_topic_can() {
        use Permission::{Read, ReadWrite, Write};
        let queues = |read, write| queues(read, write).map(|(_, permission)| permission).collect::<Vec<_>>();
        assert_eq!(queues(3, 1), [ReadWrite, Read, Read]);
        assert_eq!(queues(1, 2), [ReadWrite, Write]);
        assert_eq!(queues(2, 0), [Read, Read]);
        assert_eq!(queues(0, 0), []);
    }

    #[test]
    fn a_topic_without_a_type_takes_what_the_configuration_says() {
        let mut config = Config::default();
        assert_eq!(accepted_types(None, &config), [MessageType::Normal]);
        config.broker.default_message_type = DefaultMessageType::Mixed;
        assert_eq!(accepted_types(None, &config).len(), 4);
        assert_eq!(accepted_types(Some("FIFO"), &config), [MessageType::Fifo]);
    }
}
