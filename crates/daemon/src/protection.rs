//! Decides which clients may connect to a broker, a name server or a proxy (docs/adr/0102).
//!
//! Invariant: a server without authentication serves only its own machine, unless `openToAll` is set.

use net::{AllowedHosts, Network, OPEN_TO_ALL_VARIABLE, open_to_all_advice};

use crate::config::read;
use crate::error::DaemonError;
use crate::properties::Properties;
use crate::tls::TlsKeys;

const OPEN_KEY: &str = "openToAll";
/// Makes a local-only server fail at startup. The image for RocketMQ's compose files sets it.
const REFUSE_LOCAL_ONLY_VARIABLE: &str = "TRIREME_REFUSE_CLOSED_START";

/// How a server keeps out unknown clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessProtection {
    /// Clients need a user or a certificate.
    Credentials,
    /// Other machines are refused.
    LocalOnly,
    /// No protection, by the operator's choice.
    OpenToAll,
}

impl AccessProtection {
    /// The protection that these settings give. Required client certificates also protect the replication ports, whose
    /// TLS is at least as strict.
    pub fn from_settings(has_users: bool, tls: &TlsKeys, open_to_all: bool) -> Self {
        if has_users || tls.verifies_every_client() {
            Self::Credentials
        } else if open_to_all {
            Self::OpenToAll
        } else {
            Self::LocalOnly
        }
    }

    /// The machines that the server's client and replication ports serve.
    pub fn allowed_hosts(self, network: &Network) -> AllowedHosts {
        match self {
            Self::LocalOnly => AllowedHosts::LocalOnly(network.clone()),
            Self::Credentials | Self::OpenToAll => AllowedHosts::Any,
        }
    }

    /// The startup log line of a server without authentication.
    pub fn notice(self) -> Option<String> {
        match self {
            Self::Credentials => None,
            Self::LocalOnly => {
                Some(format!("authentication is off, so this server serves only its own machine. {}", open_to_all_advice()))
            }
            Self::OpenToAll => Some(
                "authentication is off, and openToAll=true: any client that reaches this server may do everything. \
                 Set authenticationEnabled=true to restrict access; see SECURITY.md"
                    .to_owned(),
            ),
        }
    }

    /// Fails for a local-only server if [`REFUSE_LOCAL_ONLY_VARIABLE`] is set: it would pass its health check but serve no
    /// client.
    pub(crate) fn check_start(self) -> Result<(), DaemonError> {
        if self == Self::LocalOnly && env_flag(REFUSE_LOCAL_ONLY_VARIABLE)? {
            return Err(DaemonError::LocalOnlyRefused);
        }
        Ok(())
    }
}

/// Takes `openToAll` from the environment, unless the settings have that key.
pub fn add_open_to_all_from_env(properties: &mut Properties) -> Result<(), DaemonError> {
    if env_flag(OPEN_TO_ALL_VARIABLE)? && properties.get(OPEN_KEY).is_none() {
        properties.insert(OPEN_KEY, "true");
    }
    Ok(())
}

/// Reads a boolean environment variable. An empty one is false: Compose passes that for a `${NAME}` without a value.
fn env_flag(variable: &str) -> Result<bool, DaemonError> {
    match std::env::var_os(variable).unwrap_or_default().to_string_lossy().trim() {
        "" => Ok(false),
        value => read(variable, value, None).map_err(|invalid| DaemonError::ConfigInvalid(vec![invalid])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Binding, Properties};

    const CERTIFICATES: [(&str, &str); 4] = [
        ("tls.server.mode", "enforcing"),
        ("tls.test.mode.enable", "false"),
        ("tls.server.need.client.auth", "require"),
        ("tls.server.authClient", "true"),
    ];

    fn with_tls(changed: &[(&str, &str)]) -> AccessProtection {
        let mut properties = Properties::from_iter(CERTIFICATES);
        changed.iter().for_each(|(key, value)| properties.insert(*key, *value));
        let mut tls = TlsKeys::default();
        Binding::new(&properties).bind(&mut tls).finish().unwrap();
        AccessProtection::from_settings(false, &tls, false)
    }

    #[test]
    fn the_key_opens_only_a_server_without_users() {
        let tls = TlsKeys::default();
        assert_eq!(AccessProtection::from_settings(false, &tls, false), AccessProtection::LocalOnly);
        assert_eq!(AccessProtection::from_settings(false, &tls, true), AccessProtection::OpenToAll);
        assert_eq!(AccessProtection::from_settings(true, &tls, true), AccessProtection::Credentials);
    }

    #[test]
    fn certificates_count_only_if_no_client_gets_in_without_a_trusted_one() {
        assert_eq!(with_tls(&[]), AccessProtection::Credentials);
        for gap in [
            ("tls.server.mode", "permissive"),
            ("tls.test.mode.enable", "true"),
            ("tls.server.need.client.auth", "optional"),
        ] {
            assert_eq!(with_tls(&[gap]), AccessProtection::LocalOnly, "{gap:?}");
        }
    }
}
