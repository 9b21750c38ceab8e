//! Records the term of every replica, and whether it leads, while the workload runs.
//!
//! The answers are part of the history, and `check::terms` judges them. Clients cannot see a forgotten vote, but they can see a term that
//! goes back.

use std::time::Duration;

use super::context::WorkloadContext;
use crate::view::Member;

/// Time between two requests to a replica.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls one replica until the lanes end.
pub async fn observe(ctx: WorkloadContext, member: Member) {
    let process = ctx.new_process_id();
    while !ctx.is_stopped() {
        ctx.probe.record_state(&ctx.recorder, process, member).await;
        ctx.pause(POLL_INTERVAL).await;
    }
}
