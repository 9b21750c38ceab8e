//! Applies resource files, which declare topics, groups, users and ACL rules, for `--resources` and the test kit. Also
//! supplies their passwords, and the settings that enforce their rules.
//!
//! Invariant: authentication is on if and only if the files have a user.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use admin::resources::{MissingPassword, ResourceFiles, apply_to_local_cluster};
use admin::session::Session;
use anyhow::{Context, ensure};
use protocol::Secret;
use serde_json::json;
use trireme_client::ClientConfig;

use crate::layout::BROKER_NAME;
use crate::passwords::GeneratedPasswords;

/// The super user as which the brokers, the console and `mqlocal` itself sign.
const SUPER_USER: &str = "mqlocal";

/// Resource files in which every user has a password.
#[derive(Debug)]
pub(crate) struct LocalResources {
    pub(crate) files: ResourceFiles,
    /// The users whose password the files and the environment do not supply.
    generated_users: BTreeSet<String>,
    /// The password of [`SUPER_USER`]; `None` if the files have no user.
    super_password: Option<Secret>,
}

impl LocalResources {
    /// Reads the files, if there are any. Generates the missing passwords, and persists them in the cluster's `directory`.
    pub(crate) fn read(paths: &[String], directory: &Path) -> anyhow::Result<Option<Self>> {
        if paths.is_empty() {
            return Ok(None);
        }
        // A developer does not have the secrets of production, which the files refer to.
        let mut files = ResourceFiles::read(paths.iter().map(String::as_str), MissingPassword::LeaveUnset)?;
        let (mut generated_users, mut super_password) = (BTreeSet::new(), None);
        if let Some(users) = files.users.as_mut().filter(|users| !users.is_empty()) {
            ensure!(
                !users.contains_key(SUPER_USER),
                "the resource files have the user {SUPER_USER}, as which mqlocal itself signs: give it another name"
            );
            let mut passwords = GeneratedPasswords::read(directory)?;
            for (name, user) in users.iter_mut().filter(|(_, user)| user.password.is_none()) {
                user.password = Some(passwords.get_or_generate(name)?);
                generated_users.insert(name.clone());
            }
            super_password = Some(passwords.get_or_generate(SUPER_USER)?);
            passwords.persist()?;
        }
        Ok(Some(Self { files, generated_users, super_password }))
    }

    /// The settings with which brokers enforce the rules; empty if the files have no user.
    pub(crate) fn broker_settings(&self) -> Vec<(String, String)> {
        let Some(password) = &self.super_password else { return Vec::new() };
        let credentials = json!({"accessKey": SUPER_USER, "secretKey": password.reveal()});
        vec![
            ("authenticationEnabled".to_owned(), "true".to_owned()),
            ("authorizationEnabled".to_owned(), "true".to_owned()),
            ("innerClientAuthenticationCredentials".to_owned(), credentials.to_string()),
        ]
    }

    /// Each user's password at the first broker name.
    pub(crate) fn passwords(&self) -> BTreeMap<String, String> {
        let users = self.files.users.iter().flatten();
        let passwords = users.filter_map(|(name, user)| {
            let overridden = user.brokers.get(BROKER_NAME).and_then(|overrides| overrides.password.as_ref());
            Some((name.clone(), overridden.or(user.password.as_ref())?.reveal().to_owned()))
        });
        passwords.collect()
    }

    /// The passwords that `mqlocal` has generated for the files' users. Any other may be a real secret, and is never printed.
    pub(crate) fn generated_passwords(&self) -> BTreeMap<&str, &str> {
        let users =
            self.files.users.iter().flatten().filter(|(name, _)| self.generated_users.contains(*name));
        users.filter_map(|(name, user)| Some((name.as_str(), user.password.as_ref()?.reveal()))).collect()
    }

    /// Creates and changes the resources, and returns the number of changes. Followers may apply them a moment later.
    pub(crate) async fn apply(self, client: &ClientConfig) -> anyhow::Result<usize> {
        let name_servers = client.name_servers.join(";");
        let session = Session::start(Some(&name_servers), client.tls.clone(), client.credentials.clone());
        let applied = apply_to_local_cluster(&session, self.files).await;
        session.stop().await;
        applied.context("applying the resource files")
    }
}
