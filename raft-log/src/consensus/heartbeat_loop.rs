//! Sends a leader's heartbeats, and lets the log's thread sleep between them.
//!
//! openraft's own timers would wake the thread at other moments. So its heartbeat timer is always off, and its election timer is
//! off while a follower has a recent heartbeat.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use crate::consensus::role_watch::RoleWatch;
use crate::consensus::types::{RaftHandle, RaftVote};
use crate::membership::replica::ReplicaState;
use crate::membership::stall_guard;

/// The longest sleep. tokio wakes its thread up to 64 ms before a timer is due; with this length the next heartbeat comes first.
const SLEEP_MAX: Duration = Duration::from_millis(120);

pub(crate) async fn run(
    raft: RaftHandle,
    replica: Arc<ReplicaState>,
    heartbeat: Duration,
    election_min: Duration,
) {
    let mut role = RoleWatch::new(&raft);
    let mut next_heartbeat = replica.runtime.now();
    loop {
        let now = replica.runtime.now();
        let (is_leader, vote) = role.current();
        if is_leader && now >= next_heartbeat {
            // A leader that cannot write or apply sends no heartbeat, so that another one is elected.
            if replica.stage_stall(now) < heartbeat {
                // While openraft waits for its disk, heartbeats fill its queue. This task must not wait too.
                let _ = raft.trigger().heartbeat().now_or_never();
            }
            next_heartbeat = now + heartbeat;
        }
        let idle_until = if is_leader {
            Some(next_heartbeat)
        } else {
            let last_heartbeat =
                replica.ticker.last_heartbeat().filter(|(leader, _)| RaftVote::from(*leader) == vote);
            last_heartbeat.map(|(_, at)| at + election_min * 4 / 5).filter(|until| *until > now)
        };
        replica.ticker.set_recent_heartbeat(!is_leader && idle_until.is_some());
        update_election_timer(&raft, &replica);
        let due = idle_until.map_or(now + stall_guard::CHECK_INTERVAL, |until| until.min(now + SLEEP_MAX));
        replica.stall_guard.record_heartbeat_loop_run(now, due);
        // Run the periodic tasks now, while the thread is awake anyway.
        replica.ticker.tick(now);
        tokio::select! {
            biased;
            changed = role.changed() => match changed {
                Ok(()) => replica.ticker.notify_role_change(),
                Err(_) => return,
            },
            () = replica.ticker.wait_for_heartbeat() => {}
            () = tokio::time::sleep_until(due.into()) => {}
        }
    }
}

/// Enables openraft's election timer only while this node may campaign and has no recent heartbeat.
pub(crate) fn update_election_timer(raft: &RaftHandle, replica: &ReplicaState) {
    let is_on = !replica.ticker.has_recent_heartbeat() && replica.may_campaign();
    let config = raft.runtime_config();
    if config.is_elect_enabled() != is_on {
        config.elect(is_on);
    }
}
