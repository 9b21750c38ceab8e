//! The connected clients: producers and consumers by group, from their heartbeats, and the broker's requests to them.

mod consumers;
mod copied_groups;
mod departed_groups;
mod filters;
mod forwarded_requests;
mod heartbeat;
mod limits;
mod lists;
mod lite_channels;
pub mod locks;
mod mailboxes;
pub(crate) mod manager;
mod members;
mod namespaces;
mod peer_consumers;
mod producers;
mod registry;
pub(crate) mod relay;
mod relay_requests;
mod relayed_clients;

pub use consumers::{ConsumerGroup, ConsumerSettings};
pub(crate) use filters::filter_recorder::{FILTER_FILE, FilterRecorder};
pub(crate) use filters::mixed_read::{MixedFilterRead, split_records};
pub use filters::pulled_offsets::PulledOffsets;
pub use filters::subscription::Subscription;
pub use filters::subscription_filter::{FilterError, SubscriptionFilter};
pub(crate) use forwarded_requests::ForwardedRequests;
pub(crate) use heartbeat::{AUTHENTICATE_ONLY_FIELD, HeartbeatRequests};
pub(crate) use limits::{
    CLIENT_ID_BYTES_MAX, EXPRESSION_BYTES_MAX, check_attempt_id, check_client_id, check_name,
};
pub(crate) use lists::ClientLists;
pub(crate) use manager::{Clients, FilterSource};
pub(crate) use namespaces::{NAMESPACE_FIELD, truncate_namespace};
pub(crate) use peer_consumers::PeerConsumers;
pub(crate) use registry::CLIENT_INNER_PRODUCER;
pub use registry::{Client, ClientRegistry, ExpiredClients, RegisterResult, RegistryLimits};
pub(crate) use relayed_clients::RelayedClients;

use std::sync::Arc;

use crate::request::HandlerSpec;
pub use crate::request::{ClientChannel, OnResponse};

pub(crate) fn handlers(
    heartbeats: &Arc<HeartbeatRequests>,
    forwarded: &Arc<ForwardedRequests>,
    lists: &Arc<ClientLists>,
) -> Vec<HandlerSpec> {
    let mut specs = heartbeat::handlers(heartbeats);
    specs.append(&mut relay_requests::handlers(heartbeats));
    specs.append(&mut forwarded_requests::handlers(forwarded));
    specs.append(&mut lists::handlers(lists));
    specs
}
