//! Authenticates and authorizes each request before it is served, against RocketMQ 5's *users* and policies, which are
//! replicated, or RocketMQ 4's *accounts*, which are in files. A *proof* is a request's signature; a `KeyId` names a password.
//!
//! Invariants (docs/adr/0082):
//! - One table, `auth::permission`, has the permission for each request code.
//! - A request forwarded within the Raft group was checked by the forwarding replica, or carries its client's signature. Its
//!   user is checked again here.
//! - Every refusal is logged.
//! - A replica that is catching up never admits a message based on its own users and policies.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::slice::from_ref;
use std::sync::Arc;

use auth::{
    ACCESS_KEY, Acl, Action, Actions, AuthError, KeyId, LoginThrottle, PeerPasswords, Permission, Proof,
    ResourceAccess, User, permission, required_accesses, stored_message_ref, topic_access,
};
use diagnostics::{FormerPassword, PasswordUse};
use futures_util::future::BoxFuture;
use protocol::body::PasswordKind;
use protocol::header::TrustedLinkHeader;
use protocol::{RemotingCommand, RequestCode, trireme_fields};
use raft_log::Freshness;
use runtime::Runtime;

use super::account_files::AccountFiles;
use super::leader_auth_cache::{AuthTables, LeaderAuthCache};
use super::policies::PolicyTable;
use super::self_change::signer_of_duplicate;
use super::signature_history::{SignatureHistory, SignatureRecord};
use super::trusted_links::TrustedLinks;
use super::users::UserTable;
use crate::config::{AuthKeys, Config};
use crate::error::BrokerError;
use crate::log::BrokerLog;
use crate::log::raft::RaftReplica;
use crate::request::{Forwarder, GuardDecision, HandlerResult, Request, RequestGuard, success};

/// The most former passwords (still valid after a rotation) in the diagnostics.
const FORMER_PASSWORDS_MAX: usize = 100;

pub(crate) struct GuardParts {
    pub(crate) users: Arc<UserTable>,
    pub(crate) policies: Arc<PolicyTable>,
    pub(crate) accounts: Option<Arc<AccountFiles>>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) runtime: Runtime,
}

pub(crate) struct AuthGuard {
    parts: GuardParts,
    own_tables: AuthTables,
    leader_tables: LeaderAuthCache,
    keys: AuthKeys,
    cluster: String,
    is_replica: bool,
    /// The brokers' user: the one that they sign their own requests as. It is valid even before the user table contains it.
    inner_user: Option<Arc<User>>,
    /// The administrator that the configuration creates.
    initial_user: Option<User>,
    /// The passwords that authenticate other brokers of the group.
    peer_passwords: PeerPasswords,
    /// The request codes in `authenticationWhitelist`.
    unauthenticated_codes: Vec<i32>,
    /// The request codes in `authorizationWhitelist`.
    unrestricted_codes: Vec<i32>,
    attempts: LoginThrottle,
    /// The connections on which another broker of the group has authenticated.
    links: TrustedLinks,
    signers: SignatureHistory,
}

impl std::fmt::Debug for AuthGuard {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("AuthGuard").field("keys", &self.keys).finish_non_exhaustive()
    }
}

impl AuthGuard {
    /// The guard for this configuration; `None` if the configuration restricts no request.
    pub(crate) fn new(config: &Config, parts: GuardParts) -> Option<Arc<Self>> {
        let keys = config.auth.clone();
        if !keys.requires_authentication() && !keys.local_admin_only {
            return None;
        }
        let codes = |list: &str| list.split(',').filter_map(|code| code.trim().parse().ok()).collect();
        Some(Arc::new(Self {
            cluster: config.broker.cluster_name.clone(),
            is_replica: config.raft.enabled,
            inner_user: keys.inner_user().and_then(|user| User::create(user).ok()).map(Arc::new),
            initial_user: keys.init_user().and_then(|user| User::create(user).ok()),
            peer_passwords: keys.peer_passwords(),
            unauthenticated_codes: codes(&keys.authentication_whitelist),
            unrestricted_codes: codes(&keys.authorization_whitelist),
            attempts: LoginThrottle::default(),
            links: TrustedLinks::default(),
            signers: SignatureHistory::default(),
            own_tables: AuthTables { users: Arc::clone(&parts.users), policies: Arc::clone(&parts.policies) },
            leader_tables: LeaderAuthCache::default(),
            parts,
            keys,
        }))
    }

    /// TRUSTED_LINK: another broker of the group proves its identity.
    pub(super) fn authenticate_peer(&self, request: &Request) -> HandlerResult {
        let connection = request.caller.connection_id();
        let header: TrustedLinkHeader = request.header()?;
        if self.peer_passwords.0.is_empty() {
            return Err(BrokerError::CodeUnsupported(request.command.code));
        }
        match header.proof {
            None => {
                let challenge = Some(self.links.challenge(connection, &self.parts.runtime).into());
                Ok(success().with_header(&TrustedLinkHeader { challenge, proof: None }))
            }
            Some(proof)
                if self.links.verify_proof(
                    connection,
                    request.caller.address(),
                    &proof,
                    &self.peer_passwords,
                ) =>
            {
                Ok(success())
            }
            Some(_) => Err(self.record_refusal(request, AuthError::SignatureWrong).into()),
        }
    }

    /// The last signature per password of each matching user. An authenticated peer connection counts as signing now.
    pub(super) fn last_signatures(&self, matches: impl Fn(&str) -> bool) -> Vec<(String, SignatureRecord)> {
        let mut all = self.signers.select(&matches);
        if let Some(inner_user) = self.inner_user.as_ref().filter(|inner_user| matches(inner_user.name())) {
            let at = self.parts.runtime.now();
            let links = self.links.trusted().into_iter();
            all.extend(
                links
                    .map(|(key, client)| (inner_user.name().to_owned(), SignatureRecord { key, client, at })),
            );
        }
        all
    }

    /// The name of the brokers' user, if this process still signs with that user's former password.
    pub(super) fn inner_user_with_former_password(&self) -> Option<&str> {
        let inner_user = self.inner_user.as_ref()?;
        let kind = self.password_kind(inner_user.name(), inner_user.current_key());
        (kind == Some(PasswordKind::Former)).then(|| inner_user.name())
    }

    /// Whether a password is the user's current one, its former one, or no longer valid (`Ended`); `None` if the user is deleted.
    pub(super) fn password_kind(&self, name: &str, key: KeyId) -> Option<PasswordKind> {
        let user = self.user(&self.own_tables, name).ok()?;
        let is_known = user.has_key(key)
            || self.inner_user_if_named(name).is_some_and(|inner_user| inner_user.has_key(key));
        Some(if !is_known || user.check_enabled().is_err() {
            PasswordKind::Ended
        } else if user.current_key() == key {
            PasswordKind::Current
        } else {
            PasswordKind::Former
        })
    }

    /// How up to date this broker's own users and policies are. Without a leader they are `Disconnected` if they were current
    /// at the last contact, and otherwise `Unknown`.
    fn freshness(&self) -> Freshness {
        let replica = self.parts.log.replica().filter(|_| self.keys.authentication_enabled);
        replica.map_or(Freshness::Current, RaftReplica::freshness)
    }

    /// Whether a replica whose users and policies may be stale must check this request against the leader's.
    fn needs_leader(&self, code: RequestCode, request: &Request) -> bool {
        let name = request.user();
        let is_from_broker = request.caller.is_verified_by_peer()
            || self
                .inner_user_if_named(name)
                .is_some_and(|inner_user| inner_user.check_proof(request.proof()).is_ok());
        let is_exempt = self.unauthenticated_codes.contains(&code.number())
            && (!self.keys.authorization_enabled || self.unrestricted_codes.contains(&code.number()));
        // Diagnosing a replica must not depend on its link to the leader.
        let is_diagnosis = is_status(code) && self.check_sender(&self.own_tables, code, request).is_ok();
        !(name.is_empty() || is_from_broker || is_exempt || is_diagnosis)
    }

    /// Looks up a user, omitting an expired password that the leader or master has not dropped yet.
    pub(super) fn user(&self, tables: &AuthTables, name: &str) -> Result<Arc<User>, AuthError> {
        let user = tables.users.get(name);
        let user = user.or_else(|| self.inner_user_if_named(name).cloned());
        let user = user.ok_or_else(|| AuthError::UserUnknown(name.to_owned()))?;
        if user.has_expired_password(|| self.parts.runtime.unix_ms()) {
            return user.with_former_password(None, None).map(Arc::new);
        }
        Ok(user)
    }

    pub(super) fn inner_user_if_named(&self, name: &str) -> Option<&Arc<User>> {
        self.inner_user.as_ref().filter(|inner_user| inner_user.name() == name)
    }

    /// Checks a signature. The brokers' user may also sign with the passwords in this broker's configuration file, which allows
    /// rotation without downtime.
    fn check_proof(&self, user: &User, proof: Proof<'_>) -> Result<KeyId, AuthError> {
        let result = user.check_proof(proof);
        if result != Err(AuthError::SignatureWrong) {
            return result;
        }
        if let Some(Ok(key)) =
            self.inner_user_if_named(user.name()).map(|inner_user| inner_user.check_proof(proof))
        {
            return Ok(key);
        }
        // The user as it was before its last change. Its password is invalid, but gets a clearer error.
        let former = self.parts.users.former(user.name());
        if former.is_some_and(|former| former.check_proof(proof).is_ok()) {
            Err(AuthError::OldPassword)
        } else {
            result
        }
    }

    /// Whether the brokers' user has a password in the configuration file that differs from the user table's. Both are accepted.
    pub(crate) fn inner_password_differs(&self) -> bool {
        let differs = |inner_user: &Arc<User>| {
            self.parts.users.get(inner_user.name()).is_some_and(|user| {
                user.current_key() != inner_user.current_key() || inner_user.info().former_password.is_some()
            })
        };
        self.keys.authentication_enabled
            && self.freshness() == Freshness::Current
            && self.inner_user.as_ref().is_some_and(differs)
    }

    /// Whether the request really comes from the user that it names. Admission does not prove that: requests in
    /// `authenticationWhitelist`, and those from hosts in the accounts' white list, need no signature.
    pub(super) fn is_sender_verified(&self, request: &Request) -> bool {
        let was_checked =
            self.parts.accounts.is_none() && !self.unauthenticated_codes.contains(&request.command.code);
        let is_signed = |user: Arc<User>| self.check_proof(&user, request.proof()).is_ok();
        was_checked || self.user(&self.own_tables, request.user()).is_ok_and(is_signed)
    }

    /// The configured administrator, if it requests the status of a replica that has no users yet. It may do nothing else,
    /// because its password may have been changed in log entries that this replica is missing.
    fn initial_status_user(&self, code: RequestCode, request: &Request) -> Option<&User> {
        let applies = is_status(code) && self.is_replica && self.parts.users.len() == 0;
        self.initial_user.as_ref().filter(|user| applies && user.name() == request.user())
    }

    fn check_user(
        &self,
        tables: &AuthTables,
        code: RequestCode,
        request: &Request,
        host: IpAddr,
    ) -> Result<(), AuthError> {
        if self
            .initial_status_user(code, request)
            .is_some_and(|user| user.check_proof(request.proof()).is_ok())
        {
            return Ok(());
        }
        let number = code.number();
        let name = Some(request.user()).filter(|name| !name.is_empty());
        if !self.unauthenticated_codes.contains(&number) {
            let user = self.user(tables, name.ok_or(AuthError::NoUser)?)?;
            if request.caller.is_verified_by_peer() {
                user.check_enabled()?;
            } else {
                let key = self.check_proof(&user, request.proof())?;
                let signature =
                    SignatureRecord { key, client: request.caller.address(), at: self.parts.runtime.now() };
                self.signers.record(user.name(), signature, |name| self.user(tables, name).is_ok());
            }
        }
        if self.unrestricted_codes.contains(&number) {
            return Ok(());
        }
        let resources = || required_accesses(permission(code), &request.command, &self.cluster);
        if !self.keys.authorization_enabled {
            return match policies_with_denials(tables, request.user()) {
                // These need an explicit permission, or the user could delete its denials, or sign as a user that it creates.
                Some(acl) if changes_users(code) => acl.check(request.user(), &resources()?, host),
                Some(acl) => acl.check_not_denied(request.user(), &resources()?, host),
                None => Ok(()),
            };
        }
        let user = self.user(tables, name.ok_or(AuthError::NoUser)?)?;
        // A request in `authenticationWhitelist` has skipped the check above.
        user.check_enabled()?;
        if user.is_super() {
            return Ok(());
        }
        check_policies(tables, &user, &resources()?, host)
    }

    /// Checks whether a user may use one resource; the signature was checked before.
    fn check_resource(
        &self,
        user: &str,
        resource: &ResourceAccess<'_>,
        host: IpAddr,
    ) -> Result<(), AuthError> {
        match &self.parts.accounts {
            // Brokers need no account.
            Some(_) if self.inner_user_if_named(user).is_some() => Ok(()),
            Some(accounts) => accounts.current().check_resource(user, resource, host),
            None if self.keys.authentication_enabled => {
                let is_catching_up = matches!(self.freshness(), Freshness::CatchingUp | Freshness::Unknown);
                let leader_tables = if is_catching_up { self.leader_tables.last() } else { None };
                let tables = leader_tables.as_deref().unwrap_or(&self.own_tables);
                if !self.keys.authorization_enabled {
                    let denials = policies_with_denials(tables, user);
                    return denials
                        .map_or(Ok(()), |acl| acl.check_not_denied(user, from_ref(resource), host));
                }
                let user = self.user(tables, user)?;
                if user.is_super() { Ok(()) } else { check_policies(tables, &user, from_ref(resource), host) }
            }
            None => Ok(()),
        }
    }

    /// Wraps the error in RocketMQ 4's or 5's wording.
    fn to_broker_error(&self, error: AuthError) -> BrokerError {
        if self.parts.accounts.is_some() { BrokerError::Account(error) } else { BrokerError::Auth(error) }
    }

    /// Whether the request comes from this machine, or from a broker of the cluster.
    fn is_local_or_peer(&self, code: RequestCode, request: &Request) -> bool {
        let is_inner = || {
            let needs_signature =
                self.keys.requires_authentication() && !self.unauthenticated_codes.contains(&code.number());
            let name = request.command.ext_fields.get(ACCESS_KEY);
            needs_signature && name.is_some_and(|name| self.inner_user_if_named(name).is_some())
        };
        // Replicas query each other's producers, unsigned if authentication is off.
        let is_from_replica = self.is_replica
            && !self.keys.requires_authentication()
            && matches!(code, RequestCode::GetProducerConnectionList | RequestCode::GetAllProducerInfo)
            && request.command.ext_fields.contains(trireme_fields::LOCAL_CLIENTS_ONLY);
        request.caller.channel().is_local() || is_from_replica || is_inner()
    }

    fn check_sender(
        &self,
        tables: &AuthTables,
        code: RequestCode,
        request: &Request,
    ) -> Result<(), AuthError> {
        let host = request.caller.address().ip().to_canonical();
        let is_forwarded = request.caller.is_forwarded();
        match &self.parts.accounts {
            // Each broker has its own account files, and the forwarding broker has already checked the request.
            Some(_) if request.caller.is_verified_by_peer() => {}
            Some(accounts) => {
                let (command, proof) = (&request.command, request.proof());
                let name = command.ext_fields.get(ACCESS_KEY);
                match name.and_then(|name| self.inner_user_if_named(name)) {
                    // Brokers need no account.
                    Some(inner_user) => inner_user.check_proof(proof).map(drop)?,
                    None => accounts.current().check_proof(code, command, proof, host)?,
                }
            }
            None if self.keys.authentication_enabled => self.check_user(tables, code, request, host)?,
            None => {}
        }
        // Last, because it relies on the user name that was checked above.
        let is_local_only = self.keys.local_admin_only && !is_forwarded && auth::is_admin_request(code);
        if is_local_only && !self.is_local_or_peer(code, request) {
            Err(AuthError::AdminNotLocal)
        } else {
            Ok(())
        }
    }

    /// Whether this request duplicates one that has just changed its own signer (see `self_change`).
    fn is_duplicate_self_change(&self, code: RequestCode, request: &Request) -> bool {
        let signer = || signer_of_duplicate(&self.parts.users, &self.parts.policies, code, request);
        let has_signed = |user: Arc<User>| {
            request.caller.is_verified_by_peer() || user.check_proof(request.proof()).is_ok()
        };
        self.is_replica && signer().is_some_and(has_signed)
    }

    /// Logs a refusal, and throttles clients with wrong credentials.
    fn record_refusal(&self, request: &Request, error: AuthError) -> AuthError {
        let (user, client) = (request.user(), request.caller.address());
        // A broker is not throttled for requests that it forwards.
        if error.is_wrong_credential() && !request.caller.is_forwarded() {
            let penalty =
                self.attempts.record_failure(client.ip().to_canonical(), user, self.parts.runtime.now());
            penalty.into_iter().for_each(|penalty| request.caller.channel().throttle(penalty));
        }
        tracing::warn!(target: "audit", user, %client, code = request.command.code, reason = %error, "request refused");
        error
    }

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
        reported.truncate(FORMER_PASSWORDS_MAX);
        reported
    }

    /// Whether the signer may replicate the log as a slave: the brokers' user, a super user, an administrator's account, or a
    /// host in the accounts' white list. Each of them can already read every message through the client port.
    pub(crate) fn admits_slave(&self, name: &str, proof: Proof<'_>, host: IpAddr) -> Result<bool, AuthError> {
        match (&self.parts.accounts, self.inner_user_if_named(name)) {
            (Some(_), Some(inner)) => inner.check_proof(proof).map(|_| true),
            (Some(accounts), None) => {
                // Test for an administrator with a request that only an administrator may send.
                let code = RequestCode::GetBrokerClusterAclConfig;
                let request = RemotingCommand::request(code).with_ext(ACCESS_KEY, name);
                match accounts.current().check_proof(code, &request, proof, host) {
                    Err(AuthError::NotAdmin { .. }) => Ok(false),
                    result => result.map(|()| true),
                }
            }
            (None, inner) => {
                let user = self.user(&self.own_tables, name)?;
                self.check_proof(&user, proof)?;
                Ok(inner.is_some() || user.is_super())
            }
        }
    }

    /// Allows the host of a slave that signs its requests to replicate. RocketMQ's slaves offer no other authentication.
    fn record_slave(&self, code: RequestCode, request: &Request) {
        let is_from_slave = match code {
            RequestCode::GetAllDelayOffset => true,
            // An administrator's tools send these too, and may share the brokers' user.
            RequestCode::GetTimerCheckPoint | RequestCode::ViewMessageById => {
                let is_from_tools =
                    self.initial_user.as_ref().is_none_or(|user| user.name() == request.user());
                self.inner_user_if_named(request.user()).is_some() && !is_from_tools
            }
            _ => false,
        };
        // Trireme's slaves set `PROVES_PASSWORD`: they authenticate on the replication port itself.
        if !is_from_slave || request.command.ext_fields.contains(trireme_fields::PROVES_PASSWORD) {
            return;
        }
        let host = request.caller.address().ip().to_canonical();
        if self.admits_slave(request.user(), request.proof(), host) == Ok(true) {
            self.parts.log.record_slave_host(host);
        }
    }
}

impl RequestGuard for AuthGuard {
    fn check(
        &self,
        code: RequestCode,
        request: &Request,
        is_served_here: &dyn Fn() -> bool,
        has_waited: bool,
    ) -> Result<GuardDecision, BrokerError> {
        if permission(code) == Permission::Nothing {
            return Ok(GuardDecision::Admitted);
        }
        // Requests that arrived together with a failed login are refused unchecked, and not logged: a client that guesses
        // passwords can neither continue nor fill the log.
        if request.caller.channel().is_throttled() {
            return Err(self.to_broker_error(AuthError::TooManyAttempts));
        }
        let freshness = self.freshness();
        let mut leader_tables = None;
        if freshness != Freshness::Current && self.needs_leader(code, request) {
            leader_tables = self.leader_tables.get_valid(&self.own_tables, self.parts.runtime.now());
            let may_use_own = match freshness {
                Freshness::Current => true,
                // The leader may be unable to respond until an operator has freed this replica's disk.
                Freshness::CatchingUp => has_waited && is_needed_without_leader(code),
                Freshness::Disconnected => is_served_here(),
                Freshness::Unknown => is_needed_without_leader(code),
            };
            if leader_tables.is_none() && !may_use_own {
                return Ok(GuardDecision::Undecided);
            }
        }
        self.check_sender(leader_tables.as_deref().unwrap_or(&self.own_tables), code, request).map_err(
            |error| {
                if self.is_duplicate_self_change(code, request) {
                    return BrokerError::AlreadyApplied;
                }
                self.to_broker_error(self.record_refusal(request, error))
            },
        )?;
        self.record_slave(code, request);
        Ok(GuardDecision::Admitted)
    }

    fn refresh<'a>(&'a self, forwarder: &'a Forwarder) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let inner_user = self.inner_user.as_deref().map_or("", User::name);
            let mut leadership = self.parts.log.leadership();
            drop(leadership.borrow_and_update());
            tokio::select! {
                biased;
                () = self.leader_tables.refresh(&self.own_tables, inner_user, forwarder, &self.parts.runtime) => {}
                // A leader that was replaced may never respond.
                Ok(()) = leadership.changed() => {}
            }
        })
    }

    fn check_topic(&self, request: &Request, topic: &str) -> Result<(), BrokerError> {
        let stored = request.command.request_code().and_then(stored_message_ref);
        let actions = stored.map_or(Actions::from_slice(&[Action::Pub]), |stored| stored.actions);
        if self.unrestricted_codes.contains(&request.command.code) {
            return Ok(());
        }
        let resource = topic_access(topic, actions);
        let result =
            self.check_resource(request.user(), &resource, request.caller.address().ip().to_canonical());
        result.map_err(|error| self.to_broker_error(self.record_refusal(request, error)))
    }

    fn may_send(&self, user: &str, host: IpAddr, topic: &str) -> bool {
        let resource = topic_access(topic, Actions::from_slice(&[Action::Pub]));
        self.check_resource(user, &resource, host.to_canonical()).is_ok()
    }

    fn is_trusted_peer(&self, connection: u64) -> Option<bool> {
        self.keys.requires_authentication().then(|| self.links.is_trusted(connection))
    }

    fn closed(&self, connection: u64) {
        self.links.closed(connection);
    }
}

fn check_policies(
    tables: &AuthTables,
    user: &User,
    resources: &[ResourceAccess<'_>],
    host: IpAddr,
) -> Result<(), AuthError> {
    let (acl, empty) = (tables.policies.get(user.name()), Acl::default());
    let acl = acl.as_deref().unwrap_or(&empty);
    acl.check(user.name(), resources, host)
}

/// The policies of a non-super user, if they deny something. Denials apply even without `authorizationEnabled`.
fn policies_with_denials(tables: &AuthTables, user: &str) -> Option<Arc<Acl>> {
    let acl = tables.policies.get(user).filter(|acl| acl.has_denials())?;
    tables.users.get(user).is_none_or(|user| !user.is_super()).then_some(acl)
}

fn changes_users(code: RequestCode) -> bool {
    use RequestCode::{
        AddPassword, AuthCreateAcl, AuthCreateUser, AuthDeleteAcl, AuthDeleteUser, AuthUpdateAcl,
        AuthUpdateUser, DropFormerPassword,
    };
    matches!(
        code,
        AuthCreateUser
            | AuthUpdateUser
            | AuthDeleteUser
            | AddPassword
            | DropFormerPassword
            | AuthCreateAcl
            | AuthUpdateAcl
            | AuthDeleteAcl
    )
}

/// Whether a request only reads the status of one process.
fn is_status(code: RequestCode) -> bool {
    use RequestCode::{GetBrokerConfig, GetBrokerHaStatus, GetBrokerRuntimeInfo, GetDiagnostics, RaftStatus};
    matches!(code, RaftStatus | GetDiagnostics | GetBrokerRuntimeInfo | GetBrokerHaStatus | GetBrokerConfig)
}

/// Whether a request diagnoses or repairs a group that has no leader, or lets the gRPC endpoint serve the other groups. None of
/// these sends or reads a message.
fn is_needed_without_leader(code: RequestCode) -> bool {
    use RequestCode::{CheckClientConfig, DeleteExpiredCommitLog, RaftTrustReplica, UpdateBrokerConfig};
    is_status(code)
        || matches!(code, RaftTrustReplica | UpdateBrokerConfig | DeleteExpiredCommitLog | CheckClientConfig)
}
