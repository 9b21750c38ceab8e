//! Checks who may change the data of a name server: registrations, the KV configuration, write permissions, its own configuration.
//!
//! A name server has no table of users: its configuration names two, one for brokers and one for tools. Reading needs neither of
//! them: a client finds its brokers here before it signs in there.

use std::time::Instant;

use auth::{ACCESS_KEY, Action, Attempts, AuthError, Permission, User, is_administration, permission};
use daemon::Secret;
use protocol::RequestCode;
use protocol::body::UserInfo;
use protocol::json::Json;

use crate::kv_config::ORDER_TOPIC_CONFIG;
use crate::requests::Request;

/// The keys with the users of brokers and of tools.
const BROKERS: &str = "innerClientAuthenticationCredentials";
const TOOLS: &str = "initAuthenticationUser";

daemon::settings! {
    /// Authentication. RocketMQ has these keys for brokers.
    pub struct GuardKeys {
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

impl GuardKeys {
    /// The first wrong key, and what it allows.
    pub(crate) fn wrong(&self) -> Option<(&'static str, &'static str)> {
        if !self.inner_credentials.text().is_empty() && self.broker().is_none() {
            return Some((BROKERS, r#"{"accessKey":"…","secretKey":"…"}"#));
        }
        if !self.init_user.text().is_empty() && self.tool().is_none() {
            return Some((TOOLS, r#"{"username":"…","password":"…"}"#));
        }
        let is_open_to_nobody = self.authentication_enabled && self.broker().is_none();
        is_open_to_nobody.then_some((BROKERS, "the brokers' credentials, which they need to register"))
    }

    /// The brokers' user. It is an administrator only if no user for tools is configured.
    fn broker(&self) -> Option<User> {
        let kind = if self.init_user.text().is_empty() { "Super" } else { "Normal" };
        let change = UserInfo { user_type: Some(kind.to_owned()), ..UserInfo::default() };
        User::of_brokers(self.inner_credentials.text())?.updated(&change).ok()
    }

    fn tool(&self) -> Option<User> {
        let user = UserInfo::from_json(self.init_user.text().as_bytes()).ok()?;
        User::create(UserInfo { user_type: Some("Super".to_owned()), user_status: None, ..user }).ok()
    }
}

/// Checks each request before it is served.
#[derive(Debug)]
pub(crate) struct Guard {
    /// Each user with its configuration key; `None` when requests need no signature.
    users: Option<Vec<(&'static str, User)>>,
    is_admin_local: bool,
    attempts: Attempts,
}

impl Guard {
    pub(crate) fn new(keys: &GuardKeys) -> Self {
        // A tool that uses the brokers' name is found first.
        let named = [(TOOLS, keys.tool()), (BROKERS, keys.broker())];
        let named = named.into_iter().filter_map(|(key, user)| Some((key, user?)));
        let users = keys.authentication_enabled.then(|| named.collect());
        Self { users, is_admin_local: keys.local_admin_only, attempts: Attempts::default() }
    }

    /// Lets a request pass, or says why not.
    pub(crate) fn check(
        &self,
        code: RequestCode,
        request: &Request<'_>,
        now: Instant,
    ) -> Result<(), AuthError> {
        if self.is_admin_local && is_administration(code) && !request.connection.ends().is_local() {
            return Err(AuthError::NotHere);
        }
        let changes = matches!(permission(code), Permission::Cluster(actions) if actions.has(Action::Update));
        let Some(users) = self.users.as_ref().filter(|_| changes) else { return Ok(()) };
        let name = request.command.ext_fields.get(ACCESS_KEY).ok_or(AuthError::NoUser)?;
        // This request arrived together with one that failed.
        if request.connection.rest_left().is_some() {
            return Err(AuthError::TooManyAttempts);
        }
        let outcome = check_user(users, name, code, request);
        if outcome.as_ref().is_err_and(AuthError::is_wrong_credential) {
            self.note_failure(name, request, now);
        }
        outcome
    }

    /// The configuration key that has another password for the signer of a request which needs no signature.
    pub(crate) fn key_with_other_password(
        &self,
        request: &Request<'_>,
        now: Instant,
    ) -> Option<&'static str> {
        let name = request.command.ext_fields.get(ACCESS_KEY)?;
        let (key, user) = self.users.as_ref()?.iter().find(|(_, user)| user.name() == name)?;
        // The result tells whether a password is right, so guesses are slowed down as in `check`.
        if request.connection.rest_left().is_some() || user.check_signature(request.command).is_ok() {
            return None;
        }
        self.note_failure(name, request, now);
        Some(key)
    }

    fn note_failure(&self, name: &str, request: &Request<'_>, now: Instant) {
        let rest = self.attempts.note(request.connection.peer().ip().to_canonical(), name, now);
        rest.into_iter().for_each(|rest| request.connection.rest(rest));
    }
}

fn check_user(
    users: &[(&str, User)],
    name: &str,
    code: RequestCode,
    request: &Request<'_>,
) -> Result<(), AuthError> {
    // Both keys may name one user, whose passwords differ while they change.
    let named = users.iter().filter(|(_, user)| user.name() == name);
    let checked = named.map(|(_, user)| user.check_signature(request.command).map(|_| user));
    let user = checked.reduce(Result::or).ok_or_else(|| AuthError::UserUnknown(name.to_owned()))??;
    // Brokers delete a topic's route and its order for their super users.
    let is_of_order = request.command.ext_fields.get("namespace") == Some(ORDER_TOPIC_CONFIG);
    let deletes_topic =
        code == RequestCode::DeleteTopicInNamesrv || (code == RequestCode::DeleteKvConfig && is_of_order);
    if is_administration(code) && !deletes_topic && !user.is_super() {
        return Err(AuthError::NotAdmin { code: code.number(), access_key: name.to_owned() });
    }
    Ok(())
}
