//! The console's users and their sessions.
//!
//! The file has the format of RocketMQ's dashboard: `name=password` for a user who may only read, `name=password,1` for one who may change
//! things. Always true: a session's token is 128 random bits from the system, a session ends after half a day, and there are at most a
//! thousand. Failed sign-ins end no session.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use daemon::Properties;
use parking_lot::Mutex;

use crate::error::ConsoleError;
use crate::http::attempts::Attempts;

/// How long a session lasts.
const SESSION_MAX: Duration = Duration::from_secs(12 * 3600);
/// Sessions at the same time. One more ends the oldest of the user who has the most.
const SESSIONS_MAX: usize = 1000;

/// A user who has signed in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct User {
    /// The name.
    pub name: String,
    /// Whether the user may change things.
    pub may_change: bool,
}

/// The users of a file, and their sessions.
#[derive(Debug)]
pub(crate) struct Users {
    known: BTreeMap<String, (String, bool)>,
    sessions: Mutex<BTreeMap<String, (User, Instant)>>,
    attempts: Mutex<Attempts>,
}

impl Users {
    /// Reads the file.
    pub fn read(path: &Path) -> Result<Self, ConsoleError> {
        let failed = |reason: String| ConsoleError::Users { path: path.display().to_string(), reason };
        let bytes = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
        let file = Properties::parse_bytes(&bytes).map_err(|error| failed(error.to_string()))?;
        let users = Self::of(&file);
        if users.known.is_empty() {
            return Err(failed("no line like `name=password` or `name=password,1`".to_owned()));
        }
        Ok(users)
    }

    /// Creates the file with the user `admin` if it does not exist, and returns that user's new password.
    pub fn make(path: &Path) -> Result<Option<String>, ConsoleError> {
        let failed = |error: std::io::Error| ConsoleError::Users {
            path: path.display().to_string(),
            reason: format!("cannot be made: {error}"),
        };
        if path.exists() {
            return Ok(None);
        }
        let password = token().map_err(failed)?;
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let written = file.and_then(|mut file| file.write_all(format!("admin={password},1\n").as_bytes()));
        written.map_err(failed)?;
        Ok(Some(password))
    }

    fn of(file: &Properties) -> Self {
        let user = |(name, value): (&str, &str)| {
            let (password, role) = value.rsplit_once(',').unwrap_or((value, "0"));
            let is_used = !name.is_empty() && !password.is_empty();
            is_used.then(|| (name.to_owned(), (password.to_owned(), role.trim() == "1")))
        };
        Self {
            known: file.iter().filter_map(user).collect(),
            sessions: Mutex::default(),
            attempts: Mutex::default(),
        }
    }

    /// Starts a session for a user, and returns its token.
    pub fn sign_in(&self, name: &str, password: &str, now: Instant) -> Result<String, ConsoleError> {
        let may_change = self.check(name, password, now)?;
        let token = token().map_err(ConsoleError::Threads)?;
        let mut sessions = self.sessions.lock();
        sessions.retain(|_, (_, since)| now.duration_since(*since) < SESSION_MAX);
        if sessions.len() >= SESSIONS_MAX {
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            sessions.values().for_each(|(user, _)| *counts.entry(&user.name).or_default() += 1);
            let oldest = sessions
                .iter()
                .min_by_key(|(_, (user, since))| (Reverse(counts[user.name.as_str()]), *since));
            oldest.map(|(token, _)| token.clone()).map(|token| sessions.remove(&token));
        }
        sessions.insert(token.clone(), (User { name: name.to_owned(), may_change }, now));
        Ok(token)
    }

    /// Checks a password if the name has an attempt left, and returns whether the user may change things.
    fn check(&self, name: &str, password: &str, now: Instant) -> Result<bool, ConsoleError> {
        // Held until the failure is recorded, so that parallel requests cannot share an attempt.
        let mut attempts = self.attempts.lock();
        if let Some(wait) = attempts.wait(name, now) {
            return Err(ConsoleError::TooManyAttempts { seconds: wait.as_secs() + 1 });
        }
        // An unknown name takes as long as a wrong password.
        let unknown = (String::new(), false);
        let (known, may_change) = self.known.get(name).unwrap_or(&unknown);
        if !is_same(known.as_bytes(), password.as_bytes()) || known.is_empty() {
            attempts.fail(name, !known.is_empty(), now);
            return Err(ConsoleError::WrongPassword);
        }
        Ok(*may_change)
    }

    /// The user whose session has this token.
    pub fn signed_in(&self, token: &str, now: Instant) -> Option<User> {
        let sessions = self.sessions.lock();
        let (user, since) = sessions.get(token)?;
        (now.duration_since(*since) < SESSION_MAX).then(|| user.clone())
    }

    /// Ends a session.
    pub fn sign_out(&self, token: &str) {
        self.sessions.lock().remove(token);
    }
}

/// Compares in a time that does not depend on where the difference is.
fn is_same(one: &[u8], other: &[u8]) -> bool {
    let differences = one.iter().zip(other).fold(0, |all, (one, other)| all | (one ^ other));
    differences == 0 && one.len() == other.len()
}

fn token() -> std::io::Result<String> {
    let mut bytes = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::http::attempts::{BURST, INTERVAL};

    fn users() -> Users {
        Users::of(&Properties::parse("# people\nann=se,cret,1\nbob=look\nempty=\n").unwrap())
    }

    #[test]
    fn passwords_open_sessions_that_end() {
        let (users, now) = (users(), Instant::now());
        assert!(users.sign_in("ann", "wrong", now).is_err());
        assert!(users.sign_in("nobody", "", now).is_err());
        assert!(users.sign_in("empty", "", now).is_err());
        let token = users.sign_in("ann", "se,cret", now).unwrap();
        assert_eq!(users.signed_in(&token, now), Some(User { name: "ann".to_owned(), may_change: true }));
        assert_eq!(users.signed_in(&token, now + SESSION_MAX), None);
        assert_eq!(users.signed_in("", now), None);
        users.sign_out(&token);
        assert_eq!(users.signed_in(&token, now), None);
        let token = users.sign_in("bob", "look", now).unwrap();
        assert!(!users.signed_in(&token, now).unwrap().may_change);
    }

    #[test]
    fn a_file_of_users_is_made_once_and_others_cannot_read_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("users.properties");
        let password = Users::make(&path).unwrap().expect("there was none");
        assert_eq!(Users::make(&path).unwrap(), None, "the password stays");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let users = Users::read(&path).unwrap();
        let token = users.sign_in("admin", &password, Instant::now()).unwrap();
        assert!(users.signed_in(&token, Instant::now()).unwrap().may_change);
    }

    #[test]
    fn there_is_an_end_to_sessions() {
        let (users, now) = (users(), Instant::now());
        let of_another = users.sign_in("ann", "se,cret", now).unwrap();
        let first = users.sign_in("bob", "look", now).unwrap();
        for _ in 0..SESSIONS_MAX {
            users.sign_in("bob", "look", now + Duration::from_secs(1)).unwrap();
        }
        assert_eq!(users.signed_in(&first, now), None);
        assert!(users.signed_in(&of_another, now).is_some());
        assert_eq!(users.sessions.lock().len(), SESSIONS_MAX);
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
        assert!(matches!(users.sign_in("ann", "se,cret", now), Err(ConsoleError::TooManyAttempts { .. })));
        assert!(users.signed_in(&token, now).is_some());
        assert!(users.sign_in("bob", "look", now).is_ok());
        assert!(users.sign_in("ann", "se,cret", now + INTERVAL).is_ok());
    }
}
