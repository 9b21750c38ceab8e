//! Keeps a follower's forwarding connection to the leader open. Without it the follower is not ready.
//!
//! Invariant: a slow leader does not make a follower unready. A connection counts as open from its first response until it
//! closes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::ResponseCode;

use super::Forwarder;
use crate::log::Leadership;
use crate::request::handshake;
use crate::request::health::BrokerHealth;

/// How often a follower checks the connection, and the delay before it reconnects.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between requests that keep the leader from closing an idle connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// A connection on which the leader has responded.
struct ConfirmedConnection {
    id: u64,
    used_at: Instant,
}

impl Forwarder {
    /// Keeps the connection to the leader open, and reports its state to `health`. Runs as long as the replica does.
    pub(crate) async fn keep_leader_connected(self: Arc<Self>, health: Arc<BrokerHealth>) {
        let Some(replica) = self.log.replica() else { return };
        let (mut leadership, mut confirmed) = (self.log.leadership(), None);
        loop {
            let current = leadership.borrow_and_update().clone();
            let check = async {
                match current {
                    // A standby (a non-voting replica) is in no route, so it needs no connection.
                    Leadership::Follower { leader: Some(address), .. } if !replica.is_standby() => {
                        while !self.ensure_connected(&address, &mut confirmed).await {
                            health.set_leader_connected(false);
                            tokio::time::sleep(RECONNECT_DELAY).await;
                        }
                        health.set_leader_connected(true);
                    }
                    Leadership::Leaderless { .. } => health.set_leader_connected(false),
                    _ => health.set_leader_connected(true),
                }
                self.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
            };
            tokio::select! {
                biased;
                Ok(()) = leadership.changed() => {}
                () = check => {}
            }
        }
    }

    /// Connects if necessary. Authentication is deferred to the first forwarded request: a new leader may not have the
    /// user yet.
    async fn ensure_connected(&self, address: &str, confirmed: &mut Option<ConfirmedConnection>) -> bool {
        let Ok(leader) = self.client.connect(address).await else { return false };
        let now = self.runtime.now();
        if let Some(current) = confirmed.as_mut().filter(|current| current.id == leader.id()) {
            if now >= current.used_at + KEEP_ALIVE_INTERVAL {
                current.used_at = now;
                leader.call_with(handshake::signature_offer(), RESPONSE_TIMEOUT, drop);
            }
            return true;
        }
        // The offer serves only as a ping here: it needs no user.
        let response = leader.call(handshake::signature_offer(), RESPONSE_TIMEOUT).await;
        let responds = response.is_ok_and(|response| ResponseCode::Success == response.code);
        *confirmed = responds.then(|| ConfirmedConnection { id: leader.id(), used_at: now });
        if !responds && leader.pending_calls() == 0 {
            // A firewall may have dropped this connection's state.
            leader.close();
        }
        responds
    }
}
