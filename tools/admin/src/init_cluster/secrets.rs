//! Generates and reads a cluster's passwords for `initCluster`. Invariant: no run replaces a password.

use anyhow::{Context, ensure};
use daemon::Properties;

use super::directory::{ClusterDirectory, SECRET_MODE};
use super::users::MACHINE_COPY_PATH;
use crate::random::random_hex;

pub(super) const PASSWORDS_FILE: &str = "secrets/passwords.properties";
/// A copy of the password line of the user `example` in `application/env`. An operator may edit `env`, but not this file.
pub(super) const EXAMPLE_FILE: &str = "admin/.password-of-example";
const USERS: [&str; 4] = ["admin", "broker", "example", "operator"];

/// The password of each user. `operator` signs in at the console, and is not a broker user.
pub(super) type Passwords = Properties;

pub(super) fn create(directory: &mut ClusterDirectory) -> anyhow::Result<()> {
    let mut text = "# The password of each user. No server reads this file.\n".to_owned();
    for user in USERS {
        text += &format!("{user}={}\n", random_hex::<16>()?);
    }
    directory.add(PASSWORDS_FILE, text, SECRET_MODE);
    Ok(())
}

pub(super) fn read(directory: &ClusterDirectory) -> anyhow::Result<Passwords> {
    let stored = Properties::parse(&directory.require(PASSWORDS_FILE)?).context(PASSWORDS_FILE)?;
    let password_of = |user: &'static str| {
        let password = stored.get(user).unwrap_or_default();
        let is_literal = |letter: char| letter.is_ascii_graphic() && !"'\"\\".contains(letter);
        ensure!(
            !password.is_empty() && password.chars().all(is_literal),
            "{PASSWORDS_FILE} needs a password for {user}, in ASCII without spaces, quotes or backslashes"
        );
        Ok((user, password))
    };
    USERS.into_iter().map(password_of).collect()
}

/// The passwords in the files that the last run generated. They differ from `current` if the operator has edited one since.
pub(super) fn last_generated_passwords(
    files: &ClusterDirectory,
    host: &str,
    current: &Passwords,
) -> Passwords {
    let mut written = current.clone();
    for (user, path, before, after) in [
        ("admin", format!("{host}/etc/trireme/namesrv.conf"), r#""admin","password":""#, "\""),
        ("broker", format!("{host}/etc/trireme/namesrv.conf"), r#""broker","secretKey":""#, "\""),
        ("operator", format!("{host}/{MACHINE_COPY_PATH}"), "\noperator=", ",1"),
        ("example", EXAMPLE_FILE.to_owned(), "MQ_PASSWORD='", "'"),
    ] {
        let text = files.read(&path).ok().flatten().unwrap_or_default();
        let found = text.rsplit_once(before).and_then(|(_, rest)| rest.split_once(after));
        if let Some((password, _)) = found {
            written.insert(user, password);
        }
    }
    written
}
