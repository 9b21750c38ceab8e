//! The background tasks of a replica.

use std::sync::Arc;

use daemon::Tasks;

use crate::raft::appending::read_fence;
use crate::raft::applying::saving;
use crate::raft::clock::clock_comparison;
use crate::raft::identity::group_identity;
use crate::raft::leading::{hand_over, obstacles, support, watcher};
use crate::raft::members::{answers, configured_peers, rejoining};
use crate::raft::replica::RaftReplica;
use crate::raft::status::diagnosis;
use crate::raft::version::{migrations, upgrade};
use crate::raft::{comparison, retention};

/// Starts the tasks.
pub(in crate::raft) fn start(tasks: &Tasks, replica: &Arc<RaftReplica>) {
    let watched = Arc::clone(replica);
    tasks.spawn("raft role", |shutdown| watcher::follow_role(watched, shutdown));
    let forming = Arc::clone(replica);
    tasks.until_stopped("raft form", async move { forming.form().await });
    tasks.until_stopped("raft members", configured_peers::take_in(Arc::clone(replica)));
    tasks.until_stopped("raft rejoining", rejoining::keep_taking_back(Arc::clone(replica)));
    tasks.until_stopped("raft version", upgrade::keep_version_served(Arc::clone(replica)));
    tasks.until_stopped("raft migration", migrations::settle_log_start(Arc::clone(replica)));
    tasks.until_stopped("raft identity", group_identity::keep_identified(Arc::clone(replica)));
    tasks.until_stopped("raft retention", retention::run_retention(Arc::clone(replica)));
    tasks.until_stopped("raft followers' room", retention::watch_followers(Arc::clone(replica)));
    tasks.until_stopped("raft reads", read_fence::confirm_reads(Arc::clone(replica)));
    tasks.until_stopped("raft clocks", clock_comparison::keep_comparing(Arc::clone(replica)));
    tasks.until_stopped("raft machine", obstacles::keep_examining(Arc::clone(replica)));
    tasks.until_stopped("raft handover", hand_over::keep_handing_over(Arc::clone(replica)));
    tasks.until_stopped("raft support", support::keep_probing(Arc::clone(replica), replica.network.clone()));
    tasks.until_stopped("raft diagnosis", diagnosis::keep_diagnosing(Arc::clone(replica)));
    answers::start(tasks, replica);
    comparison::start(tasks, replica);
    tasks.until_stopped("raft state", saving::keep_saving(Arc::clone(replica)));
}
