//! Users of RocketMQ 5. Source: RocketMQ 5.3.3 `User`, `UserConverter`, `AuthenticationMetadataManagerImpl`.

use protocol::body::{OtherSecretKey, SessionCredentials, UserInfo};
use protocol::json::Json;
use protocol::{RemotingCommand, Secret};

use crate::error::AuthError;
use crate::signature::{KeyId, Proof, SigningKey};

/// The type of a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserType {
    /// May do everything.
    Super,
    /// May do what its policies allow.
    Normal,
}

impl UserType {
    /// RocketMQ's name.
    pub fn name(self) -> &'static str {
        if self == Self::Super { "Super" } else { "Normal" }
    }

    fn from_name(name: &str) -> Option<Self> {
        [Self::Super, Self::Normal].into_iter().find(|one| one.name().eq_ignore_ascii_case(name))
    }
}

const ENABLED: &str = "enable";
const DISABLED: &str = "disable";

/// A user, with its keys for checking signatures.
#[derive(Debug, Clone)]
pub struct User {
    info: UserInfo,
    kind: UserType,
    is_enabled: bool,
    /// The key of the current password, then that of the former one, which stays valid during a rotation.
    keys: Vec<(KeyId, SigningKey)>,
}

impl User {
    /// Creates a user from an administrator's input; the defaults are `Normal` and `enable`.
    pub fn create(info: UserInfo) -> Result<Self, AuthError> {
        if info.username.trim().is_empty() {
            return Err(AuthError::Illegal("username can not be blank"));
        }
        let Some(password) = info.password.as_ref().filter(|password| !password.is_blank()) else {
            return Err(AuthError::Illegal("password can not be blank"));
        };
        let former_password =
            info.former_password.clone().filter(|former| !former.is_blank() && former != password);
        let keys = [password].into_iter().chain(&former_password).map(|one| SigningKey::new(one.reveal()));
        let keys = keys.map(|key| (key.id(), key)).collect();
        let kind = info.user_type.as_deref().and_then(UserType::from_name).unwrap_or(UserType::Normal);
        let is_enabled = !info.user_status.as_deref().is_some_and(|word| word.eq_ignore_ascii_case(DISABLED));
        let user_status = Some(if is_enabled { ENABLED } else { DISABLED }.to_owned());
        let user_type = Some(kind.name().to_owned());
        let former_password_expiry_ms = info.former_password_expiry_ms.filter(|_| former_password.is_some());
        let is_replaced_by_hand = info.is_replaced_by_hand.filter(|_| former_password_expiry_ms.is_some());
        let info = UserInfo {
            user_type,
            user_status,
            former_password,
            former_password_expiry_ms,
            is_replaced_by_hand,
            ..info
        };
        Ok(Self { info, kind, is_enabled, keys })
    }

    /// The super user that the setting `innerClientAuthenticationCredentials` names. The JSON key `otherSecretKey` gives
    /// it a second password, for rotation.
    pub fn from_inner_credentials(credentials: &str) -> Option<Self> {
        let signing = SessionCredentials::from_json(credentials.as_bytes()).ok()?;
        let info = UserInfo {
            username: signing.access_key,
            password: Some(signing.secret_key),
            former_password: OtherSecretKey::from_json(credentials.as_bytes()).ok()?.other_secret_key,
            user_type: Some(UserType::Super.name().to_owned()),
            ..UserInfo::default()
        };
        Self::create(info).ok()
    }

    /// Returns this user with `change` applied; missing and unknown values are ignored. Setting a password revokes all
    /// others.
    pub fn updated(&self, change: &UserInfo) -> Result<Self, AuthError> {
        let password = change.password.as_ref().filter(|password| !password.is_blank());
        let kind = change.user_type.as_deref().and_then(UserType::from_name);
        let is_status = |word: &&String| [ENABLED, DISABLED].iter().any(|one| word.eq_ignore_ascii_case(one));
        let status = change.user_status.as_ref().filter(is_status);
        Self::create(UserInfo {
            username: self.info.username.clone(),
            password: password.or(self.info.password.as_ref()).cloned(),
            former_password: self.info.former_password.clone().filter(|_| password.is_none()),
            former_password_expiry_ms: self.info.former_password_expiry_ms,
            is_replaced_by_hand: self.info.is_replaced_by_hand,
            user_type: kind.map(|kind| kind.name().to_owned()).or_else(|| self.info.user_type.clone()),
            user_status: status.or(self.info.user_status.as_ref()).cloned(),
        })
    }

    /// Returns this user with a new password. The current one becomes the former password, valid until `expiry_ms` or
    /// until it is dropped.
    ///
    /// If `password` is already current, a call with an expiry changes nothing, so a retry cannot postpone the expiry.
    /// A call without an expiry cancels the former password's expiry.
    pub fn with_added_password(&self, password: &Secret, expiry_ms: Option<i64>) -> Result<Self, AuthError> {
        let mut info = self.info.clone();
        if info.password.as_ref() != Some(password) {
            info.former_password = info.password.replace(password.clone());
            info.former_password_expiry_ms = expiry_ms;
        } else if expiry_ms.is_none() {
            info.former_password_expiry_ms = None;
        }
        Self::create(info)
    }

    /// Records whether an operator's command replaced the former password, rather than a declarative resource file.
    pub fn with_replaced_by_operator(self, is_by_hand: bool) -> Result<Self, AuthError> {
        Self::create(UserInfo { is_replaced_by_hand: is_by_hand.then_some(true), ..self.info })
    }

    /// This user with another former password, or with none.
    pub fn with_former_password(
        &self,
        former_password: Option<Secret>,
        expiry_ms: Option<i64>,
    ) -> Result<Self, AuthError> {
        Self::create(UserInfo { former_password, former_password_expiry_ms: expiry_ms, ..self.info.clone() })
    }

    /// Whether the user still has a former password that has expired. The clock is read only if that password has an expiry.
    pub fn has_expired_password(&self, now_ms: impl FnOnce() -> i64) -> bool {
        self.info.former_password_expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms())
    }

    /// Identifies the current password.
    pub fn current_key(&self) -> KeyId {
        self.keys[0].0
    }

    /// Whether this is one of the user's valid passwords.
    pub fn has_key(&self, key: KeyId) -> bool {
        self.keys.iter().any(|(id, _)| *id == key)
    }

    /// The user as tools and files represent it, including the password.
    pub fn info(&self) -> &UserInfo {
        &self.info
    }

    /// The user's name.
    pub fn name(&self) -> &str {
        &self.info.username
    }

    /// Whether the user may do everything.
    pub fn is_super(&self) -> bool {
        self.kind == UserType::Super
    }

    /// Fails if the user is disabled.
    pub fn check_enabled(&self) -> Result<(), AuthError> {
        if self.is_enabled { Ok(()) } else { Err(AuthError::UserDisabled(self.name().to_owned())) }
    }

    /// Verifies that this user is enabled and has signed the remoting request.
    pub fn check_signature(&self, request: &RemotingCommand) -> Result<(), AuthError> {
        self.check_proof(Proof::Request(request)).map(drop)
    }

    /// Verifies that this user is enabled and has signed `proof`. Returns the id of the password used.
    pub fn check_proof(&self, proof: Proof<'_>) -> Result<KeyId, AuthError> {
        self.check_enabled()?;
        self.keys
            .iter()
            .find(|(_, key)| key.verify(proof))
            .map(|(id, _)| *id)
            .ok_or(AuthError::SignatureWrong)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(password: &str, user_type: Option<&str>, status: Option<&str>) -> UserInfo {
        UserInfo {
            username: "u".to_owned(),
            password: Some(Secret::new(password)),
            user_type: user_type.map(str::to_owned),
            user_status: status.map(str::to_owned),
            ..UserInfo::default()
        }
    }

    #[test]
    fn a_new_user_is_normal_and_enabled_by_default() {
        let user = User::create(info("p", None, None)).unwrap();
        assert!(!user.is_super() && user.check_enabled().is_ok());
        assert_eq!(
            (user.info().user_type.as_deref(), user.info().user_status.as_deref()),
            (Some("Normal"), Some("enable"))
        );
        assert!(User::create(info("p", Some("super"), None)).unwrap().is_super());
        assert!(User::create(info("p", None, Some("disable"))).unwrap().check_enabled().is_err());
        assert!(User::create(info(" ", None, None)).is_err());
    }

    /// Which of the passwords `old`, `new` and `third` the user accepts.
    fn accepted(user: &User) -> Vec<&'static str> {
        let is_accepted = |password: &&str| {
            let mac = SigningKey::new(password).mac(b"text");
            user.check_proof(Proof::Mac { text: b"text", mac: &mac }) == Ok(SigningKey::new(password).id())
        };
        ["old", "new", "third"].into_iter().filter(is_accepted).collect()
    }

    #[test]
    fn a_former_password_is_valid_until_it_is_dropped_or_an_update_names_a_password() {
        let new = Secret::new("new");
        let both = User::create(info("old", None, None)).unwrap().with_added_password(&new, None).unwrap();
        assert_eq!(accepted(&both), ["old", "new"]);
        assert_eq!(accepted(&both.with_added_password(&new, None).unwrap()), ["old", "new"]);
        assert_eq!(accepted(&both.updated(&info("", Some("Super"), None)).unwrap()), ["old", "new"]);
        assert_eq!(accepted(&both.with_former_password(None, None).unwrap()), ["new"]);
        assert_eq!(accepted(&both.updated(&info("third", None, None)).unwrap()), ["third"]);
        assert!(accepted(&both.updated(&info("", None, Some("disable"))).unwrap()).is_empty());
    }

    #[test]
    fn a_repeat_never_postpones_an_expiry_and_an_explicit_keep_cancels_it() {
        let (old, new) = (Secret::new("old"), Secret::new("new"));
        let expiry = |user: Result<User, AuthError>| user.unwrap().info().former_password_expiry_ms;
        let user = User::create(info("old", None, None)).unwrap();
        let expiring = user.with_added_password(&new, Some(100)).unwrap();
        assert!(!expiring.has_expired_password(|| 99) && expiring.has_expired_password(|| 100));
        assert_eq!(expiry(expiring.with_added_password(&new, Some(200))), Some(100));
        assert_eq!(expiry(expiring.updated(&info("", Some("Super"), None))), Some(100));
        assert_eq!(expiry(expiring.updated(&info("third", None, None))), None);
        assert_eq!(expiry(expiring.with_added_password(&old, Some(200))), Some(200));
        let retained = expiring.with_added_password(&new, None).unwrap();
        assert_eq!(accepted(&retained), ["old", "new"]);
        assert_eq!(expiry(retained.with_added_password(&new, Some(200))), None);
    }

    #[test]
    fn the_brokers_user_accepts_the_other_secret_key_unless_that_is_blank() {
        let user_with = |more: &str| {
            User::from_inner_credentials(&format!(r#"{{"accessKey":"b","secretKey":"new"{more}}}"#)).unwrap()
        };
        assert_eq!(accepted(&user_with(r#","otherSecretKey":"old""#)), ["old", "new"]);
        assert_eq!(user_with(r#","otherSecretKey":"""#).info(), user_with("").info());
    }

    #[test]
    fn an_update_changes_what_it_names() {
        let user = User::create(info("old", Some("Super"), None)).unwrap();
        let changed = user.updated(&info("", None, Some("disable"))).unwrap();
        assert!(changed.is_super() && changed.check_enabled().is_err());
        assert_eq!(changed.info().password, Some(Secret::new("old")));
        let changed = changed.updated(&info("new", Some("nonsense"), Some("nonsense"))).unwrap();
        assert!(changed.is_super() && changed.check_enabled().is_err());
        assert_eq!(changed.info().password, Some(Secret::new("new")));
    }
}
