//! The keys for authentication and authorization. Source of names and defaults: RocketMQ 5.3.3 `AuthConfig`, and
//! `aclEnable` of 4.9.7 `BrokerConfig`. Flags: `important`, printed by `-m`; `local`, set only by the file.

use std::path::PathBuf;

use auth::{Credentials, PeerPasswords, User};
use daemon::Secret;
use protocol::body::{SessionCredentials, UserInfo};
use protocol::json::Json;

daemon::settings! {
    /// Authentication and authorization. These settings cannot be changed at runtime.
    pub struct AuthKeys {
        /// Whether clients must authenticate as a user, as in RocketMQ 5.
        authentication_enabled: bool = false, "authenticationEnabled", important, local;
        /// Whether a user may do only what its ACL policies allow. If false, it may do whatever they do not deny. Requires
        /// authenticationEnabled.
        authorization_enabled: bool = false, "authorizationEnabled", important, local;
        /// Comma-separated request codes that need no authentication.
        authentication_whitelist: String = String::new(), "authenticationWhitelist", local, commas;
        /// Comma-separated request codes that need no authorization.
        authorization_whitelist: String = String::new(), "authorizationWhitelist", local, commas;
        /// The initial super user, as {"username":"…","password":"…"}. Created if no user of that name exists.
        init_user: Secret = Secret::default(), "initAuthenticationUser", local;
        /// Credentials that sign this broker's requests to other brokers and to name servers, as
        /// {"accessKey":"…","secretKey":"…"}. Must be the same on all brokers of a cluster. During a password rotation,
        /// "otherSecretKey" adds a second accepted password.
        inner_credentials: Secret = Secret::default(), "innerClientAuthenticationCredentials", local;
        /// Whether the RocketMQ 4 accounts in plainAclFile are migrated to users and policies at startup.
        migrate_accounts: bool = false, "migrateAuthFromV1Enabled", local;
        /// Whether clients must authenticate with a RocketMQ 4 account from plainAclFile. Cannot be combined with
        /// authenticationEnabled.
        acl_enable: bool = false, "aclEnable", important, local;
        /// File of RocketMQ 4 accounts. If empty, conf/plain_acl.yml under ROCKETMQ_HOME or the working directory. Not
        /// a key of RocketMQ.
        plain_acl_file: String = String::new(), "plainAclFile", local, path;
        /// Whether a server that requires neither users nor client certificates serves other machines. Any client may then do
        /// anything. Not a key of RocketMQ.
        open_to_all: bool = false, "openToAll", important, local;
        /// Whether admin requests from other hosts are rejected. Not a key of RocketMQ.
        local_admin_only: bool = false, "localAdminOnly", important, local;
    }
}

/// The warning for operators whose RocketMQ brokers only store the users that the proxy checks.
pub const PROXY_USERS_WARNING: &str = "this broker stores users without checking them, but in Trireme brokers authenticate for their \
    proxies: before starting it, set authenticationEnabled, authorizationEnabled and innerClientAuthenticationCredentials in its file. \
    Otherwise it serves every client that reaches it, and a proxy that checks users refuses all clients";

/// The installation directory of RocketMQ, which contains its account files.
const HOME_VARIABLE: &str = "ROCKETMQ_HOME";

impl AuthKeys {
    /// Whether clients have to authenticate.
    pub fn requires_authentication(&self) -> bool {
        self.authentication_enabled || self.acl_enable
    }

    /// The credentials with which this broker signs its requests.
    pub fn credentials(&self) -> Option<Credentials> {
        self.inner_session().map(|inner| Credentials::from(&inner))
    }

    /// Like [`Self::credentials`], but `None` unless authentication is required.
    pub fn required_credentials(&self) -> Option<Credentials> {
        self.credentials().filter(|_| self.requires_authentication())
    }

    /// The passwords that this broker accepts from other brokers: the `secretKey`, then the `otherSecretKey`.
    pub fn peer_passwords(&self) -> PeerPasswords {
        let Some(user) = self.inner_user() else { return PeerPasswords::default() };
        let passwords = user.password.iter().chain(&user.former_password);
        PeerPasswords(passwords.map(|password| Credentials::new(&user.username, password.reveal())).collect())
    }

    /// The user as which brokers authenticate to each other. Its `former_password` is the `otherSecretKey`.
    pub fn inner_user(&self) -> Option<UserInfo> {
        User::from_inner_credentials(self.inner_credentials.text()).map(|user| user.info().clone())
    }

    /// The initial super user.
    pub fn init_user(&self) -> Option<UserInfo> {
        let user = UserInfo::from_json(self.init_user.text().as_bytes()).ok()?;
        Some(UserInfo { user_type: Some("Super".to_owned()), user_status: None, ..user })
    }

    /// The path of the RocketMQ 4 accounts file.
    pub fn plain_acl_path(&self) -> PathBuf {
        if !self.plain_acl_file.is_empty() {
            return PathBuf::from(&self.plain_acl_file);
        }
        let home = std::env::var_os(HOME_VARIABLE).map(PathBuf::from).unwrap_or_default();
        home.join("conf").join("plain_acl.yml")
    }

    fn inner_session(&self) -> Option<SessionCredentials> {
        let inner = SessionCredentials::from_json(self.inner_credentials.text().as_bytes()).ok()?;
        (!inner.access_key.is_empty() && !inner.secret_key.is_blank()).then_some(inner)
    }

    /// The invalid keys, each with its allowed values. The actual values are omitted, because two are secrets. `has_peers` means
    /// that the broker must authenticate to other brokers.
    pub fn validate(&self, has_peers: bool) -> Vec<(&'static str, &'static str)> {
        let is_user = |user: Option<UserInfo>| user.is_some_and(|user| User::create(user).is_ok());
        let (init, inner) = (self.init_user.text(), self.inner_credentials.text());
        let rules = [
            (
                init.trim().is_empty() || is_user(self.init_user()),
                "initAuthenticationUser",
                r#"{"username":"…","password":"…"}"#,
            ),
            (
                inner.trim().is_empty() || is_user(self.inner_user()),
                "innerClientAuthenticationCredentials",
                r#"{"accessKey":"…","secretKey":"…"}"#,
            ),
            (
                !self.requires_authentication() || !has_peers || !inner.trim().is_empty(),
                "innerClientAuthenticationCredentials",
                r#"credentials as {"accessKey":"…","secretKey":"…"}, the same on every broker, because they must authenticate to each other"#,
            ),
            (
                !self.authorization_enabled || self.authentication_enabled,
                "authorizationEnabled",
                "true only with authenticationEnabled=true, or a client could claim any user name",
            ),
            (
                !self.acl_enable || !self.authentication_enabled,
                "aclEnable",
                "false with authenticationEnabled=true; migrateAuthFromV1Enabled=true migrates the accounts",
            ),
        ];
        rules.into_iter().filter(|(is_valid, ..)| !is_valid).map(|(_, key, allowed)| (key, allowed)).collect()
    }
}
