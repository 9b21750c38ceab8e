//! Drops the former passwords that have expired, and reports the others to the doctor (docs/adr/0104-two-passwords.md).
//!
//! Invariant: [`AuthGuard`] rejects an expired password by its own clock, so the expiry needs no leader. The drop makes it final: it
//! also reaches replicas that do not know the expiry, and it survives a rollback and a clock that is set back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use diagnostics::{FormerPassword, PasswordUse};
use protocol::body::PasswordKind;
use runtime::Runtime;

use super::guard::AuthGuard;
use super::users::{UserChange, UserTable};
use crate::log::{BrokerLog, LogError, commit_changes};
use crate::state::Change;

/// How often a leader or master looks for expired passwords.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The most passwords that one check drops. A name has at most 1 KiB, so their changes fit into one log entry.
const DROPPED_MAX: usize = 500;
/// The most former passwords in the diagnostics.
const REPORTED_MAX: usize = 100;

/// Drops expired passwords whenever this broker is the leader or master. Runs until it is cancelled.
pub(crate) async fn run_password_expiry(users: Arc<UserTable>, log: Arc<dyn BrokerLog>, runtime: Runtime) {
    loop {
        runtime.grid().sleep(CHECK_INTERVAL).await;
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

/// Drops the expired former passwords of these users.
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

impl AuthGuard {
    /// The former passwords in the table that are still valid, each with its last use at this process.
    pub(crate) fn former_passwords(&self) -> Vec<FormerPassword> {
        let (now, now_ms) = (self.parts.runtime.now(), self.parts.runtime.unix_ms());
        let mut valid = BTreeMap::new();
        for user in self.parts.users.entries.read().values() {
            let info = user.info();
            if info.former_password.is_some() && !user.has_expired_password(|| now_ms) {
                let expires_in_ms = info.former_password_expiry_ms.map(|expiry_ms| expiry_ms - now_ms);
                let former = FormerPassword { user: info.username.clone(), expires_in_ms, last_use: None };
                valid.insert(info.username.clone(), former);
            }
        }
        for (user, signature) in self.last_signatures(|user| valid.contains_key(user)) {
            if self.password_kind(&user, signature.key) == Some(PasswordKind::Former)
                && let Some(former) = valid.get_mut(&user)
            {
                let ago_ms = now.saturating_duration_since(signature.at).as_millis() as i64;
                former.last_use = Some(PasswordUse { client: signature.client.to_string(), ago_ms });
            }
        }
        let mut reported = Vec::from_iter(valid.into_values());
        reported.sort_by_key(|former| former.last_use.as_ref().map_or(i64::MAX, |last| last.ago_ms));
        reported.truncate(REPORTED_MAX);
        reported
    }
}
