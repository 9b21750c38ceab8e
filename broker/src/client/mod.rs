//! The connected clients: producers and consumers by group, from their heartbeats, and the broker's requests to them.

mod clients;
mod consumers;
mod copied;
mod departed;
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
mod topic_filters;
mod wanted;

pub(crate) use clients::{Clients, FilterOf};
pub use consumers::{ConsumerGroup, ConsumerSettings};
pub(crate) use filter_recorder::{FILTER_FILE, FilterRecorder};
pub(crate) use forwarded_requests::ForwardedRequests;
pub(crate) use heartbeat::{AUTHENTICATE, HeartbeatRequests};
pub(crate) use limits::{CLIENT_ID_BYTES_MAX, EXPRESSION_BYTES_MAX, check_attempt_id, check_name};
pub(crate) use lists::ClientLists;
pub(crate) use lock_file::{LOCK_FILE, LockFile, inherited_locks};
pub(crate) use lock_requests::LockRequests;
pub(crate) use mixed_read::{MixedRead, records};
pub(crate) use namespaces::{NAMESPACE, kept_namespace};
pub(crate) use offset_requests::{OffsetRequests, check_queue};
pub use order_locks::{LockQueue, OrderLocks};
pub(crate) use peer_consumers::PeerConsumers;
pub use pulled_offsets::PulledOffsets;
pub(crate) use registry::CLIENT_INNER_PRODUCER;
pub use registry::{Client, ClientRegistry, Expired, Registered, RegistryLimits};
pub(crate) use relayed_clients::RelayedClients;
pub use subscription::Subscription;
pub use wanted::{FilterError, Wanted};

use std::sync::Arc;

use crate::request::Row;
pub use crate::request::{ClientChannel, OnAnswered};

/// The requests of clients about themselves, and those that the broker forwards to them.
pub(crate) fn rows(
    heartbeats: &Arc<HeartbeatRequests>,
    locks: &LockRequests,
    offsets: &Arc<OffsetRequests>,
    forwarded: &Arc<ForwardedRequests>,
    lists: &Arc<ClientLists>,
) -> Vec<Row> {
    let mut rows = heartbeat::rows(heartbeats);
    rows.append(&mut relay_requests::rows(heartbeats));
    rows.append(&mut lock_requests::rows(locks));
    rows.append(&mut offset_requests::rows(offsets));
    rows.append(&mut forwarded_requests::rows(forwarded));
    rows.append(&mut lists::rows(lists));
    rows
}
