//! Records every replica's term, and whether it leads, for `check::terms`.
//!
//! Clients cannot observe a lost vote, but they can observe a term that decreases.

use std::time::Duration;

use super::context::WorkloadContext;
use crate::view::Member;

/// Time between two requests to a replica.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls one replica until the workers stop.
pub async fn observe(ctx: WorkloadContext, member: Member) {
    let process = ctx.new_process_id();
    while !ctx.is_stopped() {
        ctx.probe.record_state(&ctx.recorder, process, member).await;
        ctx.pause(POLL_INTERVAL).await;
    }
}
