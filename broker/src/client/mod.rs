//! The connected clients: producers and consumers by group, from their heartbeats, and the broker's requests to them.

mod clients;
mod consumers;
mod copied_groups;
mod departed_groups;
mod filter_recorder;
mod forwarded_requests;
mod heartbeat;
mod known_filters;
mod limits;
mod lists;
mod lite_channels;
mod lock_file;
mod lock_requests;
mod mailboxes;
mod members;
mod mixed_read;
mod namespaces;
mod offset_requests;
mod order_locks;
mod peer_consumers;
mod producers;
mod pulled_offsets;
mod registry;
pub(crate) mod relay;
mod relay_requests;
mod relayed_clients;
mod subscription;
mod subscription_filter;
mod topic_filters;

pub(crate) use clients::{Clients, FilterSource};
pub use consumers::{ConsumerGroup, ConsumerSettings};
pub(crate) use filter_recorder::{FILTER_FILE, FilterRecorder};
pub(crate) use forwarded_requests::ForwardedRequests;
pub(crate) use heartbeat::{AUTHENTICATE, HeartbeatRequests};
pub(crate) use limits::{CLIENT_ID_BYTES_MAX, EXPRESSION_BYTES_MAX, check_attempt_id, check_name};
pub(crate) use lists::ClientLists;
pub(crate) use lock_file::{LOCK_FILE, LockFile, inherited_locks};
pub(crate) use lock_requests::LockRequests;
pub(crate) use mixed_read::{MixedRead, split_records};
pub(crate) use namespaces::{NAMESPACE, truncate_namespace};
pub(crate) use offset_requests::{OffsetRequests, check_queue};
pub use order_locks::{LockQueue, OrderLocks};
pub(crate) use peer_consumers::PeerConsumers;
pub use pulled_offsets::PulledOffsets;
pub(crate) use registry::CLIENT_INNER_PRODUCER;
pub use registry::{Client, ClientRegistry, ExpiredClients, RegisterResult, RegistryLimits};
pub(crate) use relayed_clients::RelayedClients;
pub use subscription::Subscription;
pub use subscription_filter::{FilterError, SubscriptionFilter};

use std::sync::Arc;

use crate::request::HandlerSpec;
pub use crate::request::{ClientChannel, OnResponse};

/// The requests of clients about themselves, and those that the broker forwards to them.
pub(crate) fn handlers(
    heartbeats: &Arc<HeartbeatRequests>,
    locks: &LockRequests,
    offsets: &Arc<OffsetRequests>,
    forwarded: &Arc<ForwardedRequests>,
    lists: &Arc<ClientLists>,
) -> Vec<HandlerSpec> {
    let mut specs = heartbeat::handlers(heartbeats);
    specs.append(&mut relay_requests::handlers(heartbeats));
    specs.append(&mut lock_requests::handlers(locks));
    specs.append(&mut offset_requests::handlers(offsets));
    specs.append(&mut forwarded_requests::handlers(forwarded));
    specs.append(&mut lists::handlers(lists));
    specs
}
