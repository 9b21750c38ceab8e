//! Caches the leader's users and policies, so that a replica can check requests while its own tables may be stale
//! (docs/adr/0082).
//!
//! Invariant: the copy is fetched only on demand, and never enters the replica's own tables.

use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::UserType;
use parking_lot::Mutex;
use protocol::body::{Body, UserInfo};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use runtime::Runtime;
use tokio::sync::Notify;

use super::policies::PolicyTable;
use super::users::UserTable;
use crate::request::Forwarder;
use crate::state::{Table, TableFile};

/// How long a copy is valid. It is refreshed at half this age, so that steady traffic never waits.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// An unused copy is evicted after this time. Clients send a heartbeat every 30 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(super) struct AuthTables {
    pub(super) users: Arc<UserTable>,
    pub(super) policies: Arc<PolicyTable>,
}

impl AuthTables {
    /// Grows with each change of a user or a policy.
    fn combined_revision(&self) -> u64 {
        self.users.revision() + self.policies.revision()
    }

    /// Parses the leader's responses. The error is a text to log.
    fn from_responses(users: &RemotingCommand, policies: &RemotingCommand) -> Result<Self, String> {
        let read = |table: &dyn Table, response: &RemotingCommand| {
            if ResponseCode::Success != response.code {
                return Err(response.remark.clone().unwrap_or_default());
            }
            table.restore(&response.body).map_err(|error| error.to_string())
        };
        // `false`: no slave fetches these copies.
        let tables =
            Self { users: Arc::new(UserTable::new(false)), policies: Arc::new(PolicyTable::new(false)) };
        read(&*tables.users, users)?;
        read(&*tables.policies, policies)?;
        Ok(tables)
    }
}

struct CachedTables {
    tables: Arc<AuthTables>,
    at: Instant,
    /// The revision of the replica's own tables before the fetch. If it has grown, they may be newer than the copy.
    own_revision: u64,
}

#[derive(Default)]
pub(super) struct LeaderAuthCache {
    cached: Mutex<Option<CachedTables>>,
    refresh_needed: Notify,
}

impl LeaderAuthCache {
    /// Returns the copy if it is valid, and triggers a refresh when due.
    pub(super) fn get_valid(&self, own: &AuthTables, now: Instant) -> Option<Arc<AuthTables>> {
        self.younger_than(CACHE_TTL / 2, own, now).or_else(|| {
            self.refresh_needed.notify_one();
            self.younger_than(CACHE_TTL, own, now)
        })
    }

    /// The last copy, whatever its age.
    pub(super) fn last(&self) -> Option<Arc<AuthTables>> {
        self.cached.lock().as_ref().map(|cached| Arc::clone(&cached.tables))
    }

    /// Waits until a refresh is requested, and attempts one fetch. `inner` is the user that brokers sign as.
    pub(super) async fn refresh(
        &self,
        own: &AuthTables,
        inner: &str,
        forwarder: &Forwarder,
        runtime: &Runtime,
    ) {
        if tokio::time::timeout(IDLE_TIMEOUT, self.refresh_needed.notified()).await.is_err() {
            *self.cached.lock() = None;
            self.refresh_needed.notified().await;
        }
        if self.younger_than(CACHE_TTL / 2, own, runtime.now()).is_some() {
            return;
        }
        let own_revision = own.combined_revision();
        let fetch = |code| async move {
            let response = forwarder.call_leader(RemotingCommand::request(code)).await;
            response.filter(|response| ResponseCode::ServiceNotAvailable != response.code)
        };
        let (Some(users), Some(policies)) =
            tokio::join!(fetch(RequestCode::AuthListUser), fetch(RequestCode::AuthListAcl))
        else {
            return tokio::time::sleep(RETRY_DELAY).await;
        };
        let own = own.clone();
        let inner = inner.to_owned();
        let read = move || match AuthTables::from_responses(&users, &policies) {
            Err(_) if has_auth_disabled(&users, &inner) => Ok(own),
            read => read,
        };
        match runtime.run_blocking(read).await {
            Ok(tables) => {
                *self.cached.lock() =
                    Some(CachedTables { tables: Arc::new(tables), at: runtime.now(), own_revision })
            }
            Err(reason) => {
                tracing::warn!(
                    reason,
                    "cannot read the leader's users, so this replica serves no user until it has caught up: check that \
                     innerClientAuthenticationCredentials names a super user"
                );
                tokio::time::sleep(CACHE_TTL).await;
            }
        }
    }

    fn younger_than(&self, age: Duration, own: &AuthTables, now: Instant) -> Option<Arc<AuthTables>> {
        let is_fresh =
            |cached: &&CachedTables| now < cached.at + age && cached.own_revision == own.combined_revision();
        self.cached.lock().as_ref().filter(is_fresh).map(|cached| Arc::clone(&cached.tables))
    }
}

/// Whether the leader runs without authentication, as during the rolling restart that enables it. Such a leader hides the
/// passwords even from a super user, and serves every client.
fn has_auth_disabled(response: &RemotingCommand, inner: &str) -> bool {
    let users = Vec::<UserInfo>::decode(&response.body).unwrap_or_default();
    let inner = users.iter().find(|user| user.username == inner);
    inner.is_some_and(|user| {
        user.user_type.as_deref() == Some(UserType::Super.name()) && user.password.is_none()
    })
}
