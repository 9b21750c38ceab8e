//! The passwords of a cluster. Always true: no run replaces one.

use anyhow::{Context, ensure};
use daemon::Properties;
use data_encoding::HEXLOWER;
use ring::rand::{SecureRandom, SystemRandom};

use super::directory::{Directory, File};

const PASSWORDS_FILE: &str = "secrets/passwords.properties";

/// The password of each user.
#[derive(Clone, PartialEq)]
pub(super) struct Passwords {
    pub admin: String,
    pub broker: String,
    pub example: String,
    /// Signs in at the console, and is no user of the brokers.
    pub operator: String,
}

impl Passwords {
    pub fn create(directory: &mut Directory) -> anyhow::Result<Self> {
        let mut text = "# The password of each user. No server reads this file.\n".to_owned();
        for user in ["admin", "broker", "example", "operator"] {
            text += &format!("{user}={}\n", random_hex::<16>()?);
        }
        directory.add(File::secret(PASSWORDS_FILE, text));
        Self::read(directory)
    }

    pub fn read(directory: &mut Directory) -> anyhow::Result<Self> {
        let text = directory.require(PASSWORDS_FILE)?;
        let mut stored = Properties::parse(&text).context(PASSWORDS_FILE)?;
        // Release 0.6.0 wrote no files for the console.
        if stored.get("operator").is_none() {
            let password = random_hex::<16>()?;
            directory
                .add(File::secret(PASSWORDS_FILE, format!("{}\noperator={password}\n", text.trim_end())));
            stored.insert("operator", password);
        }
        let of = |user: &str| -> anyhow::Result<String> {
            let password = stored.get(user).unwrap_or_default();
            let is_literal = |letter: char| letter.is_ascii_graphic() && !"'\"\\".contains(letter);
            ensure!(
                !password.is_empty() && password.chars().all(is_literal),
                "{PASSWORDS_FILE} needs a password for {user}, in ASCII without blanks, quotes or backslashes"
            );
            Ok(password.to_owned())
        };
        Ok(Self {
            admin: of("admin")?,
            broker: of("broker")?,
            example: of("example")?,
            operator: of("operator")?,
        })
    }

    /// The passwords of the last run, as this host's file has them. They differ after the operator has changed one in `secrets`.
    pub fn last_written(&self, directory: &Directory, host: &str) -> anyhow::Result<Self> {
        let text = directory.read(&format!("{host}/etc/trireme/namesrv.conf"))?.unwrap_or_default();
        let users = directory.read(&format!("{host}/console/console-users.properties"))?.unwrap_or_default();
        let users = Properties::parse(&users).unwrap_or_default();
        let operator = users.get("operator").and_then(|value| value.strip_suffix(",1"));
        let after = |start: &str| text.rsplit_once(start)?.1.split('"').next();
        Ok(Self {
            admin: after(r#""admin","password":""#).unwrap_or(&self.admin).to_owned(),
            broker: after(r#""broker","secretKey":""#).unwrap_or(&self.broker).to_owned(),
            operator: operator.unwrap_or(&self.operator).to_owned(),
            example: self.example.clone(),
        })
    }
}

pub(super) fn random_hex<const BYTES: usize>() -> anyhow::Result<String> {
    Ok(HEXLOWER.encode(&random_bytes::<BYTES>()?))
}

pub(super) fn random_bytes<const BYTES: usize>() -> anyhow::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    SystemRandom::new().fill(&mut bytes).ok().context("the operating system gives no random numbers")?;
    Ok(bytes)
}
