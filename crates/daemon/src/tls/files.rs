//! Loads the configured TLS files at startup, and reloads them when they change.
//!
//! Invariant: an unusable file fails the start with one line that names the file and the error. At run time, it is
//! logged once and changes nothing. New certificates apply only to new connections.

use std::collections::BTreeMap;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use net::{
    ClientCertificates, ClientTls, Expiry, Identity, Network, ServerTls, Tls, TlsError, TlsMode, Trust,
    TrustedCertificates,
};
use parking_lot::Mutex;
use runtime::Runtime;

use super::keys::{NeedClientAuth, TlsKeys, TlsServerMode};
use crate::error::DaemonError;
use crate::secret::Secret;
use crate::tasks::Tasks;

/// RocketMQ checks twice a second.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// From this many days before the expiry, a warning is logged daily.
const EXPIRY_WARNING_DAYS: i64 = 14;

/// The TLS configuration of a server or tool. Clones share it.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    keys: Arc<TlsKeys>,
    /// The hash of all files when they were read last.
    content_hash: u64,
    status: Arc<Mutex<TlsStatus>>,
    default_tls: Tls,
    /// Between replicas, and between master and slave.
    replication: Tls,
}

/// The expiry dates and load errors of a server's certificates.
#[derive(Debug, Clone, Default)]
pub struct TlsStatus {
    /// When the certificates in use expire, by path.
    pub expiries: BTreeMap<String, Expiry>,
    /// Why the files cannot be loaded as they are now, by path.
    pub errors: BTreeMap<String, String>,
}

struct TlsMaterial {
    expiries: BTreeMap<String, Expiry>,
    content_hash: u64,
    server: Option<(Identity, ClientCertificates)>,
    client: Option<(Trust, Option<Identity>)>,
    replication: Option<TrustedCertificates>,
}

impl TlsFiles {
    /// Reads all files that the keys name.
    pub fn open(keys: &TlsKeys) -> Result<Self, DaemonError> {
        let invalid = keys.validate();
        if !invalid.is_empty() {
            return Err(DaemonError::ConfigInvalid(invalid));
        }
        let TlsMaterial { expiries, content_hash, server, client, replication } =
            TlsLoader::new(keys).load()?;
        let mode =
            if keys.mode == TlsServerMode::Enforcing { TlsMode::Enforcing } else { TlsMode::Permissive };
        let unusable = |source| unusable("tls.server.certPath", &keys.server_cert, source);
        let port = |mode, (identity, clients): &(Identity, ClientCertificates)| {
            ServerTls::new(mode, identity, clients).map_err(unusable)
        };
        let default_tls = Tls {
            server: server.as_ref().map(|server| port(mode, server)).transpose()?,
            client: client.map(|(trust, identity)| ClientTls::new(trust, identity.as_ref())),
        };
        let replication = match (replication, &server) {
            (Some(trusted), Some((identity, _))) => Tls {
                server: Some(port(
                    TlsMode::Enforcing,
                    &(identity.clone(), ClientCertificates::ReplicationPeers(trusted.clone())),
                )?),
                client: Some(ClientTls::new(Trust::SignedBy(trusted), Some(identity))),
            },
            _ => default_tls.clone(),
        };
        let status = Arc::new(Mutex::new(TlsStatus { expiries, errors: BTreeMap::new() }));
        Ok(Self { keys: Arc::new(keys.clone()), content_hash, status, default_tls, replication })
    }

    /// Returns `network` with this TLS configuration.
    pub fn apply_to(&self, network: &Network) -> Network {
        network.with_tls(self.default_tls.clone(), self.replication.clone())
    }

    /// For outgoing connections, if they use TLS.
    pub fn client(&self) -> Option<&ClientTls> {
        self.default_tls.client.as_ref()
    }

    /// The state as of the last check by [`Self::watch`].
    pub fn status(&self) -> TlsStatus {
        self.status.lock().clone()
    }

    /// Watches the files and applies new certificates until the tasks are stopped.
    pub fn watch(mut self, tasks: &Tasks, runtime: &Runtime) {
        if self.keys.test_mode {
            if !self.keys.server_cert.is_empty() {
                tracing::warn!("tls.server.certPath has no effect, because tls.test.mode.enable=true");
            }
            if self.keys.uses_tls_outbound() && self.keys.auth_server {
                tracing::warn!("tls.client.authServer has no effect, because tls.test.mode.enable=true");
            }
            return;
        }
        if self.keys.need_client_auth == NeedClientAuth::Optional && !self.keys.auth_client {
            tracing::warn!(
                "any client certificate is accepted unverified, because tls.server.authClient=false"
            );
        }
        let runtime = runtime.clone();
        tasks.spawn("certificates", |shutdown| async move {
            let mut last_error = None;
            let mut checks = 0;
            loop {
                if checks % (DAY.as_secs() / RELOAD_INTERVAL.as_secs()) == 0 {
                    self.log_expiry(runtime.unix_ms());
                }
                checks += 1;
                tokio::select! {
                    biased;
                    () = shutdown.requested() => return,
                    () = runtime.aligned_timer().sleep(RELOAD_INTERVAL) => {}
                }
                let keys = Arc::clone(&self.keys);
                let read = runtime.run_blocking(move || TlsLoader::new(&keys).load()).await;
                let mut errors = BTreeMap::new();
                match read.and_then(|material| self.replace(material)) {
                    Ok(false) => last_error = None,
                    Ok(true) => {
                        (last_error, checks) = (None, 0);
                        tracing::info!("certificates reloaded; new connections use them");
                    }
                    Err(error) => {
                        let message = error.to_string();
                        // Report it in the status only if it repeats: a certificate may have been replaced a moment before its
                        // key.
                        if last_error.as_ref() == Some(&message) {
                            errors.insert(self.failing_file(&error), message);
                        } else {
                            tracing::error!(
                                "failed to reload certificates; keeping the previous ones: {message}"
                            );
                            last_error = Some(message);
                        }
                    }
                }
                self.status.lock().errors = errors;
            }
        });
    }

    /// Returns whether the files have changed.
    fn replace(&mut self, material: TlsMaterial) -> Result<bool, DaemonError> {
        let TlsMaterial { expiries, content_hash, server, client, replication } = material;
        if content_hash == self.content_hash {
            return Ok(false);
        }
        let unusable = |source| unusable("tls.server.certPath", &self.keys.server_cert, source);
        if let (Some(tls), Some((identity, clients))) = (&self.default_tls.server, &server) {
            tls.replace(identity, clients).map_err(unusable)?;
        }
        if let (Some(tls), Some((trust, identity))) = (&self.default_tls.client, client) {
            tls.replace(trust, identity.as_ref());
        }
        if let (Some(trusted), Some((identity, _))) = (replication, &server) {
            if let Some(tls) = &self.replication.server {
                tls.replace(identity, &ClientCertificates::ReplicationPeers(trusted.clone()))
                    .map_err(unusable)?;
            }
            if let Some(tls) = &self.replication.client {
                tls.replace(Trust::SignedBy(trusted), Some(identity));
            }
        }
        self.status.lock().expiries = expiries;
        self.content_hash = content_hash;
        Ok(true)
    }

    fn failing_file(&self, error: &DaemonError) -> String {
        match error {
            DaemonError::TlsFileUnreadable { path, .. } | DaemonError::TlsFileInvalid { path, .. } => {
                path.display().to_string()
            }
            _ => self.keys.server_cert.clone(),
        }
    }

    fn log_expiry(&self, unix_ms: i64) {
        for (file, Expiry { at, is_ca_certificate }) in self.status().expiries {
            let days = (at as i64 - unix_ms / 1000).div_euclid(DAY.as_secs() as i64);
            let whose = if is_ca_certificate { "a certificate authority of " } else { "" };
            if days < 0 {
                tracing::error!(
                    file,
                    "{whose}the server's certificate has expired; clients that verify it cannot connect"
                );
            } else if days < EXPIRY_WARNING_DAYS {
                tracing::warn!(file, days, "{whose}the server's certificate expires soon");
            }
        }
    }
}

/// Reads all configured TLS files once, and hashes their content.
struct TlsLoader<'a> {
    keys: &'a TlsKeys,
    hasher: DefaultHasher,
    /// By the path of their certificates.
    identities: BTreeMap<String, Identity>,
    authorities: Vec<TrustedCertificates>,
}

impl<'a> TlsLoader<'a> {
    fn new(keys: &'a TlsKeys) -> Self {
        Self { keys, hasher: DefaultHasher::new(), identities: BTreeMap::new(), authorities: Vec::new() }
    }

    fn load(mut self) -> Result<TlsMaterial, DaemonError> {
        let keys = self.keys;
        let replication = match keys.members_trust.as_str() {
            "" => None,
            path => Some(self.trusted("tls.replication.trustCertPath", path)?),
        };
        let is_server = keys.mode != TlsServerMode::Disabled;
        let server = if is_server { Some(self.server(replication.as_ref())?) } else { None };
        let client = if keys.uses_tls_outbound() { Some(self.client()?) } else { None };
        let expiry = |(path, identity): (String, Identity)| Some((path, identity.expiry(&self.authorities)?));
        let expiries = self.identities.into_iter().filter_map(expiry).collect();
        Ok(TlsMaterial { expiries, content_hash: self.hasher.finish(), server, client, replication })
    }

    fn server(
        &mut self,
        replication: Option<&TrustedCertificates>,
    ) -> Result<(Identity, ClientCertificates), DaemonError> {
        let keys = self.keys;
        if keys.test_mode {
            // Self-signed.
            let identity =
                Identity::made_up().map_err(|source| unusable("tls.test.mode.enable", "true", source))?;
            return Ok((identity, ClientCertificates::NotRequested));
        }
        let certificate = ConfiguredFile { key: "tls.server.certPath", path: &keys.server_cert };
        let key = ConfiguredFile { key: "tls.server.keyPath", path: &keys.server_key };
        let identity = self.identity(certificate, key, &keys.server_password)?;
        let clients = match keys.need_client_auth {
            NeedClientAuth::None => ClientCertificates::NotRequested,
            client_auth => {
                let trust = self.trust(keys.auth_client, "tls.server.trustCertPath", &keys.server_trust)?;
                // Replicas and slaves also connect to the port for clients, and present their replication certificates.
                let trust = match (trust, replication) {
                    (Trust::SignedBy(clients), Some(replication)) => {
                        Trust::SignedBy(clients.and(replication))
                    }
                    (trust, _) => trust,
                };
                match client_auth {
                    NeedClientAuth::Require => ClientCertificates::Required(trust),
                    _ => ClientCertificates::Optional(trust),
                }
            }
        };
        Ok((identity, clients))
    }

    fn client(&mut self) -> Result<(Trust, Option<Identity>), DaemonError> {
        let keys = self.keys;
        if keys.test_mode {
            return Ok((Trust::Everybody, None));
        }
        let trust = self.trust(keys.auth_server, "tls.client.trustCertPath", &keys.client_trust)?;
        if keys.client_cert.is_empty() {
            return Ok((trust, None));
        }
        let certificate = ConfiguredFile { key: "tls.client.certPath", path: &keys.client_cert };
        let key = ConfiguredFile { key: "tls.client.keyPath", path: &keys.client_key };
        Ok((trust, Some(self.identity(certificate, key, &keys.client_password)?)))
    }

    fn identity(
        &mut self,
        certificate: ConfiguredFile<'_>,
        key: ConfiguredFile<'_>,
        password: &Secret,
    ) -> Result<Identity, DaemonError> {
        let (certificates, private) = (self.read(certificate)?, self.read(key)?);
        let identity = Identity::from_pem(&certificates, &private, Some(password.text()));
        if let Ok(identity) = &identity {
            self.identities.insert(certificate.path.to_owned(), identity.clone());
        }
        identity.map_err(|source| {
            let file = match source {
                TlsError::NoCertificate | TlsError::CertificateDamaged { .. } | TlsError::KeyOfAnother => {
                    certificate
                }
                _ => key,
            };
            unusable(file.key, file.path, source)
        })
    }

    fn trust(&mut self, is_verified: bool, key: &'static str, path: &str) -> Result<Trust, DaemonError> {
        if is_verified { Ok(Trust::SignedBy(self.trusted(key, path)?)) } else { Ok(Trust::Everybody) }
    }

    fn trusted(&mut self, key: &'static str, path: &str) -> Result<TrustedCertificates, DaemonError> {
        let trusted = TrustedCertificates::from_pem(&self.read(ConfiguredFile { key, path })?)
            .map_err(|source| unusable(key, path, source))?;
        self.authorities.push(trusted.clone());
        Ok(trusted)
    }

    fn read(&mut self, ConfiguredFile { key, path }: ConfiguredFile<'_>) -> Result<Vec<u8>, DaemonError> {
        let bytes = std::fs::read(Path::new(path)).map_err(|source| DaemonError::TlsFileUnreadable {
            key,
            path: PathBuf::from(path),
            source,
        })?;
        bytes.hash(&mut self.hasher);
        Ok(bytes)
    }
}

#[derive(Clone, Copy)]
struct ConfiguredFile<'a> {
    key: &'static str,
    path: &'a str,
}

fn unusable(key: &'static str, path: &str, source: TlsError) -> DaemonError {
    DaemonError::TlsFileInvalid { key, path: PathBuf::from(path), source }
}

#[cfg(test)]
#[path = "files_tests.rs"]
mod tests;
