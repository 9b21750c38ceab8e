//! What keeps strangers out of a broker, a name server or a proxy (docs/adr/0102).
//!
//! Always true: a server that does not know its clients serves only its own machine, unless its operator has set `openToAll`.

use net::{Audience, Network, OPEN_VARIABLE, advice_to_open};

use crate::config::read;
use crate::error::DaemonError;
use crate::properties::Properties;
use crate::tls::TlsKeys;

const OPEN_KEY: &str = "openToAll";
/// Makes a closed server end at its start. The image for RocketMQ's compose files sets it.
const REFUSE_CLOSED_VARIABLE: &str = "TRIREME_REFUSE_CLOSED_START";

/// What keeps strangers out of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// Clients need a user or a certificate.
    Credentials,
    /// It refuses other machines.
    OwnMachine,
    /// Nothing does, as its operator has chosen.
    OpenToAll,
}

impl Protection {
    /// That of a server with these settings. Required certificates also close the replication ports, which have the same TLS
    /// or a stricter one.
    pub fn of(has_users: bool, tls: &TlsKeys, open_to_all: bool) -> Self {
        if has_users || tls.verifies_every_client() {
            Self::Credentials
        } else if open_to_all {
            Self::OpenToAll
        } else {
            Self::OwnMachine
        }
    }

    /// The machines that the server's client and replication ports serve.
    pub fn audience(self, network: &Network) -> Audience {
        match self {
            Self::OwnMachine => Audience::OwnMachine(network.clone()),
            Self::Credentials | Self::OpenToAll => Audience::Everybody,
        }
    }

    /// What the operator of a server without authentication has to know.
    pub fn notice(self) -> Option<String> {
        match self {
            Self::Credentials => None,
            Self::OwnMachine => {
                Some(format!("authentication is off, so this server serves only its own machine. {}", advice_to_open()))
            }
            Self::OpenToAll => Some(
                "authentication is off, and openToAll=true: any client that reaches this server may do everything. \
                 authenticationEnabled=true changes that; see SECURITY.md"
                    .to_owned(),
            ),
        }
    }

    /// Refuses a closed server where the environment asks for that. It would pass its health check, and serve no client.
    pub(crate) fn check_start(self) -> Result<(), DaemonError> {
        if self == Self::OwnMachine && switch(REFUSE_CLOSED_VARIABLE)? {
            return Err(DaemonError::Closed);
        }
        Ok(())
    }
}

/// Takes `openToAll` from the environment, unless the settings have that key.
pub fn add_open_to_all(properties: &mut Properties) -> Result<(), DaemonError> {
    if switch(OPEN_VARIABLE)? && properties.get(OPEN_KEY).is_none() {
        properties.insert(OPEN_KEY, "true");
    }
    Ok(())
}

/// Whether a variable is true. An empty one is not: Compose passes that for a `${NAME}` without a value.
fn switch(variable: &str) -> Result<bool, DaemonError> {
    match std::env::var_os(variable).unwrap_or_default().to_string_lossy().trim() {
        "" => Ok(false),
        value => read(variable, value, None).map_err(|wrong| DaemonError::ConfigWrong(vec![wrong])),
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

    fn with_tls(changed: &[(&str, &str)]) -> Protection {
        let mut properties = Properties::from_iter(CERTIFICATES);
        changed.iter().for_each(|(key, value)| properties.insert(*key, *value));
        let mut tls = TlsKeys::default();
        Binding::new(&properties).bind(&mut tls).finish().unwrap();
        Protection::of(false, &tls, false)
    }

    #[test]
    fn the_key_opens_only_a_server_without_users() {
        let tls = TlsKeys::default();
        assert_eq!(Protection::of(false, &tls, false), Protection::OwnMachine);
        assert_eq!(Protection::of(false, &tls, true), Protection::OpenToAll);
        assert_eq!(Protection::of(true, &tls, true), Protection::Credentials);
    }

    #[test]
    fn certificates_count_only_if_no_client_gets_in_without_a_trusted_one() {
        assert_eq!(with_tls(&[]), Protection::Credentials);
        for gap in [
            ("tls.server.mode", "permissive"),
            ("tls.test.mode.enable", "true"),
            ("tls.server.need.client.auth", "optional"),
        ] {
            assert_eq!(with_tls(&[gap]), Protection::OwnMachine, "{gap:?}");
        }
    }
}
