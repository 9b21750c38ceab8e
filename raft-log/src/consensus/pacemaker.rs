//! Sends a leader's heartbeats, and lets the log's thread sleep between them.
//!
//! openraft checks its timeouts five times in each heartbeat interval, in every role. Its tick is switched off here while no
//! election timeout can expire: on a leader, and on a follower that has just had a heartbeat from its leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;

use crate::consensus::types::{RaftHandle, RaftVote};
use crate::membership::replica::Replica;
use crate::membership::stall_guard;

/// The longest sleep. tokio wakes its thread up to 64 ms before a timer is due; with this length the next heartbeat comes first.
const SLEEP_MAX: Duration = Duration::from_millis(120);

/// Runs as long as the log does.
pub(crate) async fn run(
    raft: RaftHandle,
    replica: Arc<Replica>,
    heartbeat: Duration,
    election_min: Duration,
) {
    let mut server = raft.server_metrics();
    let mut next_heartbeat = replica.runtime.now();
    loop {
        let now = replica.runtime.now();
        let (leads, vote) = {
            let server = server.borrow_watched();
            (server.state.is_leader(), server.vote)
        };
        if leads && now >= next_heartbeat {
            // While openraft waits for its disk, heartbeats fill its queue. This task must not wait too.
            let _ = raft.trigger().heartbeat().now_or_never();
            next_heartbeat = now + heartbeat;
        }
        let calm_until = if leads {
            Some(next_heartbeat)
        } else {
            let heard = replica.pulse.last_heartbeat().filter(|(leader, _)| RaftVote::from(*leader) == vote);
            heard.map(|(_, at)| at + election_min * 4 / 5).filter(|until| *until > now)
        };
        raft.runtime_config().tick(calm_until.is_none());
        let due = calm_until.map_or(now + stall_guard::INTERVAL, |until| until.min(now + SLEEP_MAX));
        replica.stalls.ran(now, due);
        replica.pulse.beat(now);
        tokio::select! {
            biased;
            changed = server.changed() => if changed.is_err() { return },
            () = replica.pulse.heartbeat() => {}
            () = tokio::time::sleep_until(due.into()) => {}
        }
    }
}
