//! Creates the broker's registries of connected clients.

use std::sync::Arc;

use super::base::BaseParts;
use crate::clients::{Clients, RelayedClients};
use crate::stats::Stats;

#[derive(Debug)]
pub(crate) struct ClientParts {
    pub(crate) connected: Arc<Clients>,
    /// The gRPC clients, whose heartbeats their endpoints relay to this broker.
    pub(crate) relayed: Arc<RelayedClients>,
}

impl ClientParts {
    pub(super) fn new(base: &BaseParts, connected: Arc<Clients>) -> Self {
        let relayed = Arc::new(RelayedClients::new(Arc::clone(&connected), base.runtime.clone()));
        Self { connected, relayed }
    }
}

pub(super) fn connected_clients(base: &BaseParts, stats: &Arc<Stats>) -> Arc<Clients> {
    Arc::new(Clients::new(
        Arc::clone(&base.tables.groups),
        Arc::clone(&base.tables.shared_config),
        Arc::clone(&base.config),
        Arc::clone(stats),
        base.env.machine_runtime.clone(),
    ))
}
