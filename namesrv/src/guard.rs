//! Authorizes the requests that change a name server: registrations, the KV configuration, write permissions and its
//! own configuration.
//!
//! A name server has no user table: its configuration names two users, one for brokers and one for tools. Reads need
//! neither, because a client must find its brokers before it can authenticate with them.

use std::time::Instant;

use auth::{ACCESS_KEY, Action, AuthError, LoginThrottle, Permission, User, is_admin_request, permission};
use daemon::Secret;
use protocol::RequestCode;
use protocol::body::UserInfo;
use protocol::json::Json;

use crate::kv_config::ORDER_TOPIC_CONFIG;
use crate::requests::NamesrvRequest;

/// The configuration keys of the brokers' and the tools' credentials.
const BROKER_USER_KEY: &str = "innerClientAuthenticationCredentials";
const TOOL_USER_KEY: &str = "initAuthenticationUser";

daemon::settings! {
    /// Authentication. RocketMQ has these keys for brokers.
    pub struct AuthKeys {
        /// Whether brokers and tools must sign requests that change state. Route queries need no signature.
        authentication_enabled: bool = false, "authenticationEnabled", important, local;
        /// Credentials that brokers sign with, as {"accessKey":"…","secretKey":"…"}. Must match the brokers' setting. While the
        /// password changes, "otherSecretKey" names a second one.
        inner_credentials: Secret = Secret::default(), "innerClientAuthenticationCredentials", local;
        /// Credentials that admin tools sign with, as {"username":"…","password":"…"}.
        init_user: Secret = Secret::default(), "initAuthenticationUser", local;
        /// Whether a server without users or required client certificates serves other machines. Every client that reaches it
        /// may then do everything. Not a key of RocketMQ.
        open_to_all: bool = false, "openToAll", important, local;
        /// Whether admin requests from other hosts are rejected. Not a key of RocketMQ.
        local_admin_only: bool = false, "localAdminOnly", important, local;
    }
}

impl AuthKeys {
    /// The first invalid key, and the format it allows.
    pub(crate) fn first_invalid_key(&self) -> Option<(&'static str, &'static str)> {
        if !self.inner_credentials.text().is_empty() && self.broker_user().is_none() {
            return Some((BROKER_USER_KEY, r#"{"accessKey":"…","secretKey":"…"}"#));
        }
        if !self.init_user.text().is_empty() && self.tool_user().is_none() {
            return Some((TOOL_USER_KEY, r#"{"username":"…","password":"…"}"#));
        }
        let is_broker_user_missing = self.authentication_enabled && self.broker_user().is_none();
        is_broker_user_missing
            .then_some((BROKER_USER_KEY, "the brokers' credentials, which they need to register"))
    }

    /// The brokers' user. It is an administrator only if no user for tools is configured.
    fn broker_user(&self) -> Option<User> {
        let kind = if self.init_user.text().is_empty() { "Super" } else { "Normal" };
        let change = UserInfo { user_type: Some(kind.to_owned()), ..UserInfo::default() };
        User::from_inner_credentials(self.inner_credentials.text())?.updated(&change).ok()
    }

    fn tool_user(&self) -> Option<User> {
        let user = UserInfo::from_json(self.init_user.text().as_bytes()).ok()?;
        User::create(UserInfo { user_type: Some("Super".to_owned()), user_status: None, ..user }).ok()
    }
}

/// Checks each request before it is served.
#[derive(Debug)]
pub(crate) struct AuthGuard {
    /// Each user with its configuration key; `None` when requests need no signature.
    users: Option<Vec<(&'static str, User)>>,
    is_admin_local: bool,
    attempts: LoginThrottle,
}

impl AuthGuard {
    pub(crate) fn new(keys: &AuthKeys) -> Self {
        // The tools' user comes first, in case both have the same name.
        let named = [(TOOL_USER_KEY, keys.tool_user()), (BROKER_USER_KEY, keys.broker_user())];
        let named = named.into_iter().filter_map(|(key, user)| Some((key, user?)));
        let users = keys.authentication_enabled.then(|| named.collect());
        Self { users, is_admin_local: keys.local_admin_only, attempts: LoginThrottle::default() }
    }

    /// Authorizes a request.
    pub(crate) fn check(
        &self,
        code: RequestCode,
        request: &NamesrvRequest<'_>,
        now: Instant,
    ) -> Result<(), AuthError> {
        if self.is_admin_local && is_admin_request(code) && !request.connection.addrs().is_local() {
            return Err(AuthError::AdminNotLocal);
        }
        let is_update =
            matches!(permission(code), Permission::Cluster(actions) if actions.contains(Action::Update));
        let Some(users) = self.users.as_ref().filter(|_| is_update) else { return Ok(()) };
        let name = request.command.ext_fields.get(ACCESS_KEY).ok_or(AuthError::NoUser)?;
        // The request was pipelined behind a failed login.
        if request.connection.throttle_remaining().is_some() {
            return Err(AuthError::TooManyAttempts);
        }
        let outcome = check_user(users, name, code, request);
        if outcome.as_ref().is_err_and(AuthError::is_wrong_credential) {
            self.record_failure(name, request, now);
        }
        outcome
    }

    /// Checks the optional signature of a read request. If it names a configured user but was made with another password,
    /// returns that user's configuration key, for `mqadmin doctor`.
    pub(crate) fn key_with_other_password(
        &self,
        request: &NamesrvRequest<'_>,
        now: Instant,
    ) -> Option<&'static str> {
        let name = request.command.ext_fields.get(ACCESS_KEY)?;
        let (key, user) = self.users.as_ref()?.iter().find(|(_, user)| user.name() == name)?;
        // The result reveals whether a password is right, so throttle guesses as `check` does.
        if request.connection.throttle_remaining().is_some() || user.check_signature(request.command).is_ok()
        {
            return None;
        }
        self.record_failure(name, request, now);
        Some(key)
    }

    fn record_failure(&self, name: &str, request: &NamesrvRequest<'_>, now: Instant) {
        let delay = self.attempts.record_failure(request.connection.peer().ip().to_canonical(), name, now);
        delay.into_iter().for_each(|delay| request.connection.throttle(delay));
    }
}

fn check_user(
    users: &[(&str, User)],
    name: &str,
    code: RequestCode,
    request: &NamesrvRequest<'_>,
) -> Result<(), AuthError> {
    // Both keys may name the same user, with different passwords during a rotation.
    let named = users.iter().filter(|(_, user)| user.name() == name);
    let checked = named.map(|(_, user)| user.check_signature(request.command).map(|_| user));
    let user = checked.reduce(Result::or).ok_or_else(|| AuthError::UserUnknown(name.to_owned()))??;
    // Brokers delete a topic's route and order configuration on behalf of their super users.
    let is_order_config = request.command.ext_fields.get("namespace") == Some(ORDER_TOPIC_CONFIG);
    let deletes_topic =
        code == RequestCode::DeleteTopicInNamesrv || (code == RequestCode::DeleteKvConfig && is_order_config);
    if is_admin_request(code) && !deletes_topic && !user.is_super() {
        return Err(AuthError::NotAdmin { code: code.number(), access_key: name.to_owned() });
    }
    Ok(())
}
