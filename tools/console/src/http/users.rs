//! The console's users and their sessions.
//!
//! Invariant: a session token is 128 random bits from the OS, a session lasts 12 hours, and there are at most 1,000.
//! Failed sign-ins end no session. A session has its user's current role, and ends when the user is removed or the
//! password changes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use admin::console_users::{ConsoleAccounts, ConsoleRole};
use admin::random::random_hex;
use parking_lot::Mutex;

use crate::error::ConsoleError;
use crate::http::audit;
use crate::http::login_throttle::LoginThrottle;
use crate::http::users_file::UsersFile;

const SESSION_TTL: Duration = Duration::from_secs(12 * 3600);
/// At this limit, a sign-in evicts the oldest session of the user who has the most.
const SESSIONS_MAX: usize = 1000;

/// The user who has sent a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConsoleUser {
    /// Empty if the console has no sign-in.
    pub name: String,
    /// What the user may do.
    pub role: ConsoleRole,
    /// Whether a sign-on proxy authenticated the user, who then has no session here.
    pub is_proxied: bool,
}

/// The users of a file, and their sessions.
#[derive(Debug)]
pub(crate) struct Users {
    file: Mutex<UsersFile>,
    /// A single lock, so that concurrent sign-ins cannot share an attempt, and no session starts with a password that
    /// was just replaced.
    state: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    accounts: ConsoleAccounts,
    /// The user name and start time of each session, by token.
    sessions: BTreeMap<String, (String, Instant)>,
    /// When the audit log last recorded each user's sign-in through the proxy.
    proxied: BTreeMap<String, Instant>,
    throttle: LoginThrottle,
    /// Why the file's current content was rejected.
    reload_error: Option<String>,
}

impl Users {
    /// Reads the file.
    pub fn read(path: &Path) -> Result<Self, ConsoleError> {
        let (file, accounts) = UsersFile::open(path)?;
        Ok(Self { file: Mutex::new(file), state: Mutex::new(Inner { accounts, ..Inner::default() }) })
    }

    /// Creates the file with the user `admin` if it does not exist, and returns that user's new password.
    pub fn create_file(path: &Path) -> Result<Option<String>, ConsoleError> {
        let failed = |error: std::io::Error| ConsoleError::UsersFile {
            path: path.display().to_string(),
            reason: format!("cannot be created: {error}"),
        };
        if path.exists() {
            return Ok(None);
        }
        let password = random_hex::<16>().map_err(failed)?;
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let written = file.and_then(|mut file| file.write_all(format!("admin={password},1\n").as_bytes()));
        written.map_err(failed)?;
        Ok(Some(password))
    }

    /// Polls the users file, and applies a change or logs why it is invalid.
    pub fn reload(&self) {
        match self.file.lock().poll_change() {
            None => {}
            Some(Ok(accounts)) => {
                self.state.lock().replace_accounts(accounts);
                tracing::info!(target: "audit", "console users reloaded");
            }
            Some(Err(error)) => {
                tracing::error!(target: "audit", %error, "failed to reload the console users; keeping the previous ones");
                self.state.lock().reload_error = Some(error.to_string());
            }
        }
    }

    /// The error of the last reload, if it failed.
    pub fn reload_error(&self) -> Option<String> {
        self.state.lock().reload_error.clone()
    }

    /// Starts a session for a user, and returns its token.
    pub fn sign_in(&self, name: &str, password: &str, now: Instant) -> Result<String, ConsoleError> {
        let mut state = self.state.lock();
        state.check_password(name, password, now)?;
        let token = random_hex::<16>().map_err(ConsoleError::Threads)?;
        let sessions = &mut state.sessions;
        sessions.retain(|_, (_, since)| now.duration_since(*since) < SESSION_TTL);
        if sessions.len() >= SESSIONS_MAX {
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            sessions.values().for_each(|(name, _)| *counts.entry(name).or_default() += 1);
            let oldest =
                sessions.iter().min_by_key(|(_, (name, since))| (Reverse(counts[name.as_str()]), *since));
            oldest.map(|(token, _)| token.clone()).map(|token| sessions.remove(&token));
        }
        sessions.insert(token.clone(), (name.to_owned(), now));
        Ok(token)
    }

    /// The user whose session has this token.
    pub fn session_user(&self, token: &str, now: Instant) -> Option<ConsoleUser> {
        let state = self.state.lock();
        let (name, since) = state.sessions.get(token)?;
        let role = state.accounts.get(name)?.role;
        (now.duration_since(*since) < SESSION_TTL).then(|| ConsoleUser {
            name: name.clone(),
            role,
            is_proxied: false,
        })
    }

    /// Looks up a user named by the sign-on proxy. Audits a sign-in once per `SESSION_TTL`.
    pub fn proxied_user(&self, name: &str, proxy: IpAddr, now: Instant) -> Result<ConsoleUser, ConsoleError> {
        let mut state = self.state.lock();
        let unlisted = || ConsoleError::UnlistedUser { name: name.to_owned() };
        let role = state.accounts.get(name).ok_or_else(unlisted)?.role;
        if state.proxied.get(name).is_none_or(|since| now.duration_since(*since) >= SESSION_TTL) {
            state.proxied.insert(name.to_owned(), now);
            audit::signed_in(name, proxy, "proxy");
        }
        Ok(ConsoleUser { name: name.to_owned(), role, is_proxied: true })
    }

    /// Ends a session, and returns the name of its user.
    pub fn sign_out(&self, token: &str) -> Option<String> {
        self.state.lock().sessions.remove(token).map(|(name, _)| name)
    }
}

impl Inner {
    /// Checks a password if the name has an attempt left.
    fn check_password(&mut self, name: &str, password: &str, now: Instant) -> Result<(), ConsoleError> {
        if let Some(wait) = self.throttle.retry_after(name, now) {
            return Err(ConsoleError::TooManyAttempts { seconds: wait.as_secs() + 1 });
        }
        // Compare for an unknown name too, so that timing does not reveal which users exist.
        let expected = self.accounts.get(name).map_or("", |account| &account.password);
        if !constant_time_eq(expected.as_bytes(), password.as_bytes()) || expected.is_empty() {
            self.throttle.record_failure(name, !expected.is_empty(), now);
            return Err(ConsoleError::WrongPassword);
        }
        Ok(())
    }

    fn replace_accounts(&mut self, accounts: ConsoleAccounts) {
        let before = std::mem::replace(&mut self.accounts, accounts);
        self.reload_error = None;
        for (name, old) in before.iter().filter(|(name, _)| !self.accounts.contains_key(*name)) {
            audit::user_edited(name, "removed", old.role);
        }
        for (name, new) in self.accounts.iter().filter(|(name, new)| before.get(*name) != Some(new)) {
            audit::user_edited(name, if before.contains_key(name) { "changed" } else { "added" }, new.role);
        }
        let is_unchanged = |name: &str| {
            before
                .get(name)
                .zip(self.accounts.get(name))
                .is_some_and(|(old, new)| old.password == new.password)
        };
        self.sessions.retain(|_, (name, _)| is_unchanged(name));
        self.proxied.retain(|name, _| is_unchanged(name));
    }
}

fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    let differences = one.iter().zip(other).fold(0, |all, (one, other)| all | (one ^ other));
    differences == 0 && one.len() == other.len()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::http::login_throttle::{BURST, REFILL_INTERVAL};

    fn users() -> Users {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "# people\nann=se,cret,1\nbob=look\nempty=,1\n").unwrap();
        Users::read(file.path()).unwrap()
    }

    #[test]
    fn sessions_follow_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "same=pw\ndemoted=pw,1\nchanged=pw\nremoved=pw\n").unwrap();
        let users = Users::read(file.path()).unwrap();
        let now = Instant::now();
        let tokens =
            ["same", "demoted", "changed", "removed"].map(|name| users.sign_in(name, "pw", now).unwrap());
        let roles_after = |text: &str| {
            std::fs::write(&file, text).unwrap();
            users.reload();
            users.reload();
            tokens.each_ref().map(|token| users.session_user(token, now).map(|user| user.role))
        };
        let reader = Some(ConsoleRole::Reader);
        assert_eq!(roles_after("same=pw,admin\n"), [reader, Some(ConsoleRole::Operator), reader, reader]);
        let expected = [reader, Some(ConsoleRole::Observer), None, None];
        assert_eq!(roles_after("same=pw\ndemoted=pw,observer\nchanged=new\n"), expected);
        assert!(users.sign_in("changed", "new", now).is_ok());
        assert_eq!(roles_after("same=pw\ndemoted=pw,observer\nchanged=pw\nremoved=pw\n"), expected);
    }

    #[test]
    fn passwords_open_sessions_that_end() {
        let (users, now) = (users(), Instant::now());
        assert!(users.sign_in("ann", "wrong", now).is_err());
        assert!(users.sign_in("nobody", "", now).is_err());
        assert!(users.sign_in("empty", "", now).is_err());
        let token = users.sign_in("ann", "se,cret", now).unwrap();
        let ann = ConsoleUser { name: "ann".to_owned(), role: ConsoleRole::Operator, is_proxied: false };
        assert_eq!(users.session_user(&token, now), Some(ann));
        assert_eq!(users.session_user(&token, now + SESSION_TTL), None);
        assert_eq!(users.session_user("", now), None);
        users.sign_out(&token);
        assert_eq!(users.session_user(&token, now), None);
        let token = users.sign_in("bob", "look", now).unwrap();
        assert_eq!(users.session_user(&token, now).unwrap().role, ConsoleRole::Reader);
    }

    #[test]
    fn a_file_of_users_is_made_once_and_others_cannot_read_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("users.properties");
        let password = Users::create_file(&path).unwrap().expect("there was none");
        assert_eq!(Users::create_file(&path).unwrap(), None, "the password stays");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let users = Users::read(&path).unwrap();
        let token = users.sign_in("admin", &password, Instant::now()).unwrap();
        assert_eq!(users.session_user(&token, Instant::now()).unwrap().role, ConsoleRole::Operator);
    }

    #[test]
    fn the_number_of_sessions_is_limited() {
        let (users, now) = (users(), Instant::now());
        let other_token = users.sign_in("ann", "se,cret", now).unwrap();
        let first = users.sign_in("bob", "look", now).unwrap();
        for _ in 0..SESSIONS_MAX {
            users.sign_in("bob", "look", now + Duration::from_secs(1)).unwrap();
        }
        assert_eq!(users.session_user(&first, now), None);
        assert!(users.session_user(&other_token, now).is_some());
        assert_eq!(users.state.lock().sessions.len(), SESSIONS_MAX);
    }

    #[test]
    fn parallel_guesses_share_one_limit_and_end_no_session() {
        let (users, now) = (users(), Instant::now());
        let token = users.sign_in("ann", "se,cret", now).unwrap();
        for name in ["ann", "no such user"] {
            let guess = || {
                (0..50)
                    .filter(|_| matches!(users.sign_in(name, "guess", now), Err(ConsoleError::WrongPassword)))
                    .count()
            };
            let checked: usize = std::thread::scope(|scope| {
                [(); 8].map(|()| scope.spawn(guess)).into_iter().map(|thread| thread.join().unwrap()).sum()
            });
            assert_eq!(checked, BURST as usize, "{name}");
        }
        assert_matches!(users.sign_in("ann", "se,cret", now), Err(ConsoleError::TooManyAttempts { .. }));
        assert!(users.session_user(&token, now).is_some());
        assert!(users.sign_in("bob", "look", now).is_ok());
        assert!(users.sign_in("ann", "se,cret", now + REFILL_INTERVAL).is_ok());
    }
}
