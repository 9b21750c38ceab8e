//! Authentication and authorization: users, policies and accounts, and the guard that checks every request.
//!
//! The rules are in the crate `auth`. Users and policies (RocketMQ 5) are replicated like topics; accounts (RocketMQ 4)
//! are in files that administrators edit. Invariant: a broker without authentication has no guard and no overhead.

mod account_files;
mod account_requests;
mod configured_users;
mod feature;
mod former_passwords;
mod guard;
mod last_signatures;
mod leader_auth_cache;
mod oversized_account;
mod policies;
mod requests;
mod route_deletion;
mod self_change;
mod signature_history;
mod table;
mod trusted_links;
mod user_deletion;
mod users;

use std::sync::Arc;

pub(crate) use account_files::AccountFiles;
pub(crate) use configured_users::ConfiguredUsers;
pub(crate) use feature::AuthFeature;
pub(crate) use former_passwords::run_password_expiry;
pub(crate) use guard::{AuthGuard, GuardParts};
pub(crate) use oversized_account::OversizedAccount;
pub(crate) use policies::{PolicyChange, PolicyTable};
pub(crate) use route_deletion::NameServerRelay;
pub(crate) use users::{UserChange, UserTable};

use crate::log::BrokerLog;
use crate::request::{HandlerSpec, ReplicaClient};

pub(crate) struct AuthRequests {
    pub(crate) users: Arc<UserTable>,
    pub(crate) policies: Arc<PolicyTable>,
    pub(crate) log: Arc<dyn BrokerLog>,
    /// The accounts of RocketMQ 4, if they are enabled.
    pub(crate) accounts: Option<Arc<AccountFiles>>,
    pub(crate) is_authentication_enabled: bool,
    pub(crate) guard: Option<Arc<AuthGuard>>,
    pub(crate) identity: crate::config::Identity,
    pub(crate) configured: Arc<ConfiguredUsers>,
    /// Queries the other replicas of the Raft group.
    pub(crate) replicas: ReplicaClient,
    pub(crate) name_servers: NameServerRelay,
    pub(crate) runtime: runtime::Runtime,
}

pub(crate) fn handlers(service: &Arc<AuthRequests>) -> Vec<HandlerSpec> {
    let mut specs = requests::handlers(service);
    specs.append(&mut account_requests::handlers(service));
    specs
}
