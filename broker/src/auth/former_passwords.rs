//! Drops expired former passwords. After a rotation, a user's former password stays valid beside the new one for a while
//! (docs/adr/0104-two-passwords.md).
//!
//! Invariant: `AuthGuard` rejects an expired password by its own clock, so expiry needs no leader. The drop makes the expiry
//! final: it also reaches replicas that do not know the expiry time, and survives a downgrade or a clock rollback.

use std::sync::Arc;
use std::time::Duration;

use runtime::Runtime;

use super::users::{UserChange, UserTable};
use crate::log::{BrokerLog, LogError, commit_changes};
use crate::state::Change;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The most passwords that one check drops. A name has at most 1 KiB, so their changes fit into one log entry.
const DROPPED_MAX: usize = 500;

/// Drops expired passwords whenever this broker is the leader or master. Runs until it is cancelled.
pub(crate) async fn run_password_expiry(users: Arc<UserTable>, log: Arc<dyn BrokerLog>, runtime: Runtime) {
    loop {
        runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
        if !log.is_leader() {
            continue;
        }
        let expired = expired_users(&users, runtime.unix_ms());
        if !expired.is_empty()
            && let Err(error) = drop_expired(&*log, &expired).await
        {
            tracing::debug!(%error, "failed to drop expired passwords, which are rejected already; will retry");
        }
    }
}

pub(super) async fn drop_expired(log: &dyn BrokerLog, users: &[String]) -> Result<(), LogError> {
    let drops: Vec<Change> = users.iter().map(|user| UserChange::drop_former_password(user).into()).collect();
    commit_changes(log, &drops).await?;
    for user in users {
        tracing::info!(target: "audit", user = user.as_str(), "former password expired");
    }
    Ok(())
}

fn expired_users(users: &UserTable, now_ms: i64) -> Vec<String> {
    let users = users.entries.read();
    let expired = users.values().filter(|user| user.has_expired_password(|| now_ms));
    expired.take(DROPPED_MAX).map(|user| user.name().to_owned()).collect()
}
