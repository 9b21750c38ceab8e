//! The guard: checks whether the sender may make a request, before it is served.
//!
//! Always true: the permission for each request code is in one table (`auth::permission`). A request that another broker of the
//! group forwards was checked there, and its user is checked again here. Every refusal is logged.

use std::net::IpAddr;
use std::slice::from_ref;
use std::sync::Arc;

use auth::{
    ACCESS_KEY, Acl, Action, Actions, Attempts, AuthError, Permission, Proof, Requested, SigningKey, User,
    permission, requested, stored_message, topic_requested,
};
use protocol::header::TrustedLinkHeader;
use protocol::{RequestCode, own_fields};
use runtime::Runtime;

use super::account_files::AccountFiles;
use super::links::Links;
use super::own_change::signer_of_repeat;
use super::policies::PolicyTable;
use super::users::UserTable;
use crate::config::{AuthKeys, Config};
use crate::error::BrokerError;
use crate::request::{Answer, Guard, Request, success};

/// What a guard needs.
pub(crate) struct GuardParts {
    pub(crate) users: Arc<UserTable>,
    pub(crate) policies: Arc<PolicyTable>,
    pub(crate) accounts: Option<Arc<AccountFiles>>,
    pub(crate) runtime: Runtime,
}

/// Checks every request of one broker.
pub(crate) struct AuthGuard {
    parts: GuardParts,
    keys: AuthKeys,
    cluster: String,
    is_replica: bool,
    /// The user of this cluster's brokers, even before the tables contain it.
    inner: Option<Arc<User>>,
    /// The administrator that the configuration creates.
    initial: Option<User>,
    /// The key with which other brokers of the group prove that they are.
    link_key: Option<SigningKey>,
    unsigned: Vec<i32>,
    unlimited: Vec<i32>,
    attempts: Attempts,
    links: Links,
}

impl std::fmt::Debug for AuthGuard {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("AuthGuard").field("keys", &self.keys).finish_non_exhaustive()
    }
}

impl AuthGuard {
    /// The guard for this configuration; `None` if it needs none.
    pub(crate) fn new(config: &Config, parts: GuardParts) -> Option<Arc<Self>> {
        let keys = config.auth.clone();
        if !keys.is_closed() && !keys.local_admin_only {
            return None;
        }
        let codes = |list: &str| list.split(',').filter_map(|code| code.trim().parse().ok()).collect();
        Some(Arc::new(Self {
            cluster: config.broker.cluster_name.clone(),
            is_replica: config.raft.enabled,
            inner: keys.inner_user().and_then(|user| User::create(user).ok()).map(Arc::new),
            initial: keys.init_user().and_then(|user| User::create(user).ok()),
            link_key: keys.credentials().map(|credentials| credentials.link_key()),
            unsigned: codes(&keys.authentication_whitelist),
            unlimited: codes(&keys.authorization_whitelist),
            attempts: Attempts::default(),
            links: Links::default(),
            parts,
            keys,
        }))
    }

    /// TRUSTED_LINK: another broker of the group proves its identity.
    pub(super) fn link(&self, request: &Request) -> Answer {
        let connection = request.caller.number();
        let header: TrustedLinkHeader = request.header()?;
        let Some(key) = &self.link_key else {
            return Err(BrokerError::CodeUnsupported(request.command.code));
        };
        match header.proof {
            None => {
                let challenge = Some(self.links.challenge(connection, &self.parts.runtime).into());
                Ok(success().with_header(&TrustedLinkHeader { challenge, proof: None }))
            }
            Some(proof) if self.links.prove(connection, &proof, key) => Ok(success()),
            Some(_) => Err(self.refused(request, AuthError::SignatureWrong).into()),
        }
    }

    fn user(&self, name: &str) -> Result<Arc<User>, AuthError> {
        let known = self.parts.users.get(name);
        let known = known.or_else(|| self.inner_called(name).cloned());
        known.ok_or_else(|| AuthError::UserUnknown(name.to_owned()))
    }

    fn inner_called(&self, name: &str) -> Option<&Arc<User>> {
        self.inner.as_ref().filter(|inner| inner.name() == name)
    }

    /// Checks a signature. Brokers may also sign with the password in this one's file, so that it can be changed while they run.
    fn check_proof(&self, user: &User, proof: Proof<'_>) -> Result<(), AuthError> {
        let outcome = user.check_proof(proof);
        match self.inner_called(user.name()) {
            Some(inner) if outcome == Err(AuthError::SignatureWrong) => inner.check_proof(proof),
            _ => outcome,
        }
    }

    /// Whether the user that the request names has sent it. Requests in `authenticationWhitelist` are served without a signature,
    /// and so are those from hosts in the white list of accounts.
    pub(super) fn knows_sender(&self, request: &Request) -> bool {
        let was_checked = self.parts.accounts.is_none() && !self.unsigned.contains(&request.command.code);
        let is_signed = |user: Arc<User>| self.check_proof(&user, request.proof()).is_ok();
        was_checked || self.user(request.user()).is_ok_and(is_signed)
    }

    /// The configured administrator, if it asks for the status of a replica that has no users yet. It may do nothing else: the group
    /// may have changed its password.
    fn initial_asking(&self, code: RequestCode, request: &Request) -> Option<&User> {
        use RequestCode::{
            GetBrokerConfig, GetBrokerHaStatus, GetBrokerRuntimeInfo, GetDiagnostics, RaftStatus,
        };
        let is_status = matches!(
            code,
            RaftStatus | GetDiagnostics | GetBrokerRuntimeInfo | GetBrokerHaStatus | GetBrokerConfig
        );
        let applies = is_status && self.is_replica && self.parts.users.len() == 0;
        self.initial.as_ref().filter(|user| applies && user.name() == request.user())
    }

    fn check_user(&self, code: RequestCode, request: &Request, host: IpAddr) -> Result<(), AuthError> {
        if self.initial_asking(code, request).is_some_and(|user| user.check_proof(request.proof()).is_ok()) {
            return Ok(());
        }
        let number = code.number();
        let name = Some(request.user()).filter(|name| !name.is_empty());
        if !self.unsigned.contains(&number) {
            let user = self.user(name.ok_or(AuthError::NoUser)?)?;
            if request.caller.is_forwarded() {
                user.check_enabled()?;
            } else {
                self.check_proof(&user, request.proof())?;
            }
        }
        if !self.keys.authorization_enabled || self.unlimited.contains(&number) {
            return Ok(());
        }
        let user = self.user(name.ok_or(AuthError::NoUser)?)?;
        if user.is_super() {
            return Ok(());
        }
        self.check_policies(&user, &requested(permission(code), &request.command, &self.cluster)?, host)
    }

    /// Checks whether the user's policies allow these resources.
    fn check_policies(&self, user: &User, wanted: &[Requested<'_>], host: IpAddr) -> Result<(), AuthError> {
        let (acl, nothing) = (self.parts.policies.get(user.name()), Acl::default());
        let acl = acl.as_deref().unwrap_or(&nothing);
        wanted.iter().try_for_each(|one| acl.check(user.name(), one, host))
    }

    /// Checks whether a user may use one resource; the signature was checked before.
    fn check_resource(&self, user: &str, wanted: &Requested<'_>, host: IpAddr) -> Result<(), AuthError> {
        match &self.parts.accounts {
            // Brokers need no account.
            Some(_) if self.inner_called(user).is_some() => Ok(()),
            Some(accounts) => accounts.current().check_resource(user, wanted, host),
            None if self.keys.authentication_enabled && self.keys.authorization_enabled => {
                let user = self.user(user)?;
                if user.is_super() { Ok(()) } else { self.check_policies(&user, from_ref(wanted), host) }
            }
            None => Ok(()),
        }
    }

    /// The error in the wording of the protocol's version.
    fn in_version(&self, error: AuthError) -> BrokerError {
        if self.parts.accounts.is_some() { BrokerError::Account(error) } else { BrokerError::Auth(error) }
    }

    /// Whether the request comes from this machine, or from a broker of the cluster.
    fn is_near(&self, code: RequestCode, request: &Request) -> bool {
        let host = request.caller.address().ip().to_canonical();
        let own = request.caller.channel().local().map(|own| own.to_canonical());
        let is_inner = || {
            let needs_signature = self.keys.is_closed() && !self.unsigned.contains(&code.number());
            let name = request.command.ext_fields.get(ACCESS_KEY);
            needs_signature && name.is_some_and(|name| self.inner_called(name).is_some())
        };
        // Replicas ask each other for their producers, and sign nothing where there are no users.
        let is_of_replica = self.is_replica
            && !self.keys.is_closed()
            && matches!(code, RequestCode::GetProducerConnectionList | RequestCode::GetAllProducerInfo)
            && request.command.ext_fields.contains(own_fields::OWN_CLIENTS);
        host.is_loopback() || Some(host) == own || is_of_replica || is_inner()
    }

    /// Checks whether the sender may make this request.
    fn check_sender(&self, code: RequestCode, request: &Request) -> Result<(), AuthError> {
        let host = request.caller.address().ip().to_canonical();
        let is_forwarded = request.caller.is_forwarded();
        match &self.parts.accounts {
            // Each broker has its own file of accounts, and the one that the client asked has decided.
            Some(_) if is_forwarded => {}
            Some(accounts) => {
                let (command, proof) = (&request.command, request.proof());
                let name = command.ext_fields.get(ACCESS_KEY);
                match name.and_then(|name| self.inner_called(name)) {
                    // Brokers need no account.
                    Some(inner) => inner.check_proof(proof)?,
                    None => accounts.current().check_proof(code, command, proof, host)?,
                }
            }
            None if self.keys.authentication_enabled => self.check_user(code, request, host)?,
            None => {}
        }
        // Last, because it relies on the user name that was checked above.
        let is_closed = self.keys.local_admin_only && !is_forwarded && auth::is_administration(code);
        if is_closed && !self.is_near(code, request) { Err(AuthError::NotHere) } else { Ok(()) }
    }

    /// Whether this is a tool's next copy of a request that has changed its own signer.
    fn is_repeat(&self, code: RequestCode, request: &Request) -> bool {
        let signer = || signer_of_repeat(&self.parts.users, &self.parts.policies, code, request);
        let has_signed =
            |user: Arc<User>| request.caller.is_forwarded() || user.check_proof(request.proof()).is_ok();
        self.is_replica && signer().is_some_and(has_signed)
    }

    /// Logs a refusal, and slows down clients with wrong credentials.
    fn refused(&self, request: &Request, error: AuthError) -> AuthError {
        let (user, client) = (request.user(), request.caller.address());
        // A broker is not slowed down for requests that it forwards.
        if error.is_wrong_credential() && !request.caller.is_forwarded() {
            let rest = self.attempts.note(client.ip().to_canonical(), user, self.parts.runtime.now());
            rest.into_iter().for_each(|rest| request.caller.channel().rest(rest));
        }
        tracing::warn!(target: "audit", user, %client, code = request.command.code, reason = %error, "request refused");
        error
    }
}

impl Guard for AuthGuard {
    fn check(&self, code: RequestCode, request: &Request) -> Result<(), BrokerError> {
        if permission(code) == Permission::Nothing {
            return Ok(());
        }
        // Requests that arrived together with a failed one are refused unchecked, and not logged: a client that guesses
        // passwords can neither continue nor fill the log.
        if request.caller.channel().rests() {
            return Err(self.in_version(AuthError::HeldUp));
        }
        self.check_sender(code, request).map_err(|error| {
            if self.is_repeat(code, request) {
                return BrokerError::AlreadyApplied;
            }
            self.in_version(self.refused(request, error))
        })
    }

    fn check_topic(&self, request: &Request, topic: &str) -> Result<(), BrokerError> {
        let stored = request.command.request_code().and_then(stored_message);
        let actions = stored.map_or(Actions::of(&[Action::Pub]), |stored| stored.actions);
        if self.unlimited.contains(&request.command.code) {
            return Ok(());
        }
        let wanted = topic_requested(topic, actions);
        let outcome =
            self.check_resource(request.user(), &wanted, request.caller.address().ip().to_canonical());
        outcome.map_err(|error| self.in_version(self.refused(request, error)))
    }

    fn may_send(&self, user: &str, host: IpAddr, topic: &str) -> bool {
        let wanted = topic_requested(topic, Actions::of(&[Action::Pub]));
        self.check_resource(user, &wanted, host.to_canonical()).is_ok()
    }

    fn trusts(&self, connection: u64) -> Option<bool> {
        self.keys.is_closed().then(|| self.links.is_trusted(connection))
    }

    fn closed(&self, connection: u64) {
        self.links.closed(connection);
    }
}
