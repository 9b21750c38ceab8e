//! A follower keeps the connection open over which it forwards requests, and is not ready without it.
//!
//! Always true: a leader that is only slow costs no follower its readiness. A connection counts from its first response until it closes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::ResponseCode;

use super::forward::Forwarder;
use super::link;
use crate::health::Health;
use crate::log::Leadership;

/// How often a follower checks that it has the connection, and how soon it tries again to open one.
const PERIOD: Duration = Duration::from_secs(1);
const AGAIN_AFTER: Duration = Duration::from_millis(250);
/// How long the leader may take for the first response.
const RESPONSE_WITHIN: Duration = Duration::from_secs(2);
/// The time between two requests that keep the leader from closing an idle connection.
const KEEP_ALIVE_PERIOD: Duration = Duration::from_secs(30);

/// A connection on which the leader has responded.
struct Confirmed {
    id: u64,
    used_at: Instant,
}

impl Forwarder {
    /// Runs as long as a replica does.
    pub(crate) async fn keep_linked(self: Arc<Self>, health: Arc<Health>) {
        let Some(replica) = self.log.replica() else { return };
        let (mut leadership, mut confirmed) = (self.log.leadership(), None);
        loop {
            let current = leadership.borrow_and_update().clone();
            let check = async {
                match current {
                    // A standby is in no route.
                    Leadership::Follows { leader: Some(address), .. } if !replica.is_standby() => {
                        while !self.is_linked(&address, &mut confirmed).await {
                            health.set_linked(false);
                            tokio::time::sleep(AGAIN_AFTER).await;
                        }
                        health.set_linked(true);
                    }
                    Leadership::Leaderless { .. } => health.set_linked(false),
                    _ => health.set_linked(true),
                }
                self.runtime.grid().sleep(PERIOD).await;
            };
            tokio::select! {
                biased;
                Ok(()) = leadership.changed() => {}
                () = check => {}
            }
        }
    }

    /// Connects if necessary. The proof of the password waits for the first forwarded request: a new leader may lack the user yet.
    async fn is_linked(&self, address: &str, confirmed: &mut Option<Confirmed>) -> bool {
        let Ok(leader) = self.client.connect(address).await else { return false };
        let now = self.runtime.now();
        if let Some(known) = confirmed.as_mut().filter(|known| known.id == leader.id()) {
            if now >= known.used_at + KEEP_ALIVE_PERIOD {
                known.used_at = now;
                leader.call_with(link::offer(), RESPONSE_WITHIN, drop);
            }
            return true;
        }
        let response = leader.call(link::offer(), RESPONSE_WITHIN).await;
        let responds = response.is_ok_and(|response| ResponseCode::Success == response.code);
        *confirmed = responds.then(|| Confirmed { id: leader.id(), used_at: now });
        if !responds && leader.calls_waiting() == 0 {
            // A firewall may have forgotten this one connection.
            leader.close();
        }
        responds
    }
}
