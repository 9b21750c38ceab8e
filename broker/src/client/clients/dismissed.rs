//! The consumers that a cut-off replica has disconnected (docs/adr/0091). One that finds no better replica returns, and relies on its
//! membership and its subscriptions before it sends another heartbeat.
//!
//! Always true: a client has one such connection at most. It stays in its groups until the client's next heartbeat arrives or is
//! overdue, or until the client unregisters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::Clients;
use crate::client::copied::HEARTBEAT_WITHIN;

/// By client id: the closed connection, and when the next heartbeat is overdue.
pub(super) type Dismissed = Mutex<BTreeMap<Arc<str>, (u64, Instant)>>;

impl Clients {
    /// Takes the place of [`Self::closed`] while this replica disconnects its clients.
    pub(crate) fn dismissed(&self, connection_id: u64) {
        let Some(client_id) = self.read().consumer_id(connection_id) else {
            return self.closed(connection_id);
        };
        self.registry.write().unregister_producers(connection_id);
        let overdue_at = self.runtime.now() + HEARTBEAT_WITHIN;
        let earlier = self.dismissed.lock().insert(client_id, (connection_id, overdue_at));
        earlier.into_iter().for_each(|(earlier, _)| self.closed(earlier));
    }

    /// Called after a heartbeat, which names all groups of its client.
    pub(super) fn end_dismissed(&self, client_id: &str) {
        let dismissed = self.dismissed.lock().remove(client_id);
        dismissed.into_iter().for_each(|(connection_id, _)| self.closed(connection_id));
    }

    /// Called when a client leaves a group on another connection.
    pub(in crate::client) fn unregister_dismissed(&self, group: &str, client_id: &str) {
        let dismissed = self.dismissed.lock().get(client_id).copied();
        dismissed
            .into_iter()
            .for_each(|(connection_id, _)| self.unregister(connection_id, None, Some(group)));
    }

    pub(super) fn expire_dismissed(&self, now: Instant) {
        let overdue = Vec::from_iter(self.dismissed.lock().extract_if(.., |_, (_, at)| *at <= now));
        overdue.into_iter().for_each(|(_, (connection_id, _))| self.closed(connection_id));
    }
}
