//! The keys for TLS. All but `tls.replication.trustCertPath` are RocketMQ's.
//! Flags: `important`, printed by `-m`; `local`, set only by the file.

use crate::error::InvalidValue;
use crate::secret::Secret;

crate::settings! {
    /// TLS on every port and on every connection that the server makes. Source of names and defaults: RocketMQ 5.3.3
    /// `TlsSystemConfig`.
    pub struct TlsKeys {
        /// Which connections the listeners accept: plaintext only (disabled), plaintext and TLS (permissive), or TLS
        /// only (enforcing).
        mode: TlsServerMode = TlsServerMode::Permissive, "tls.server.mode", important, local;
        /// Whether outgoing connections use TLS: true, false, or auto, which means true if tls.server.mode is
        /// enforcing.
        enable: TlsEnable = TlsEnable::Auto, "tls.enable", local;
        /// File with further TLS settings. The server's own configuration file overrides it.
        config_file: String = String::from("/etc/rocketmq/tls.properties"), "tls.config.file", local;
        /// Whether the server generates a self-signed certificate and verifies no peer. The configured certificate and
        /// key files are then ignored.
        test_mode: bool = true, "tls.test.mode.enable", local;
        /// Whether clients must present a certificate: none, optional or require. `require` needs tls.server.authClient=true and
        /// tls.test.mode.enable=false.
        need_client_auth: NeedClientAuth = NeedClientAuth::None, "tls.server.need.client.auth", local;
        /// PEM file with the server's certificate, followed by its intermediate certificates.
        server_cert: String = String::new(), "tls.server.certPath", local;
        /// PEM file with the server's private key.
        server_key: String = String::new(), "tls.server.keyPath", local;
        /// Password of the key in tls.server.keyPath, if it is encrypted.
        server_password: Secret = Secret::default(), "tls.server.keyPassword", local;
        /// Whether client certificates are verified against tls.server.trustCertPath. If false, any certificate is
        /// accepted.
        auth_client: bool = false, "tls.server.authClient", local;
        /// PEM file with the CA certificates for verifying clients.
        server_trust: String = String::new(), "tls.server.trustCertPath", local;
        /// PEM file with the client certificate for outgoing connections.
        client_cert: String = String::new(), "tls.client.certPath", local;
        /// PEM file with the private key for tls.client.certPath.
        client_key: String = String::new(), "tls.client.keyPath", local;
        /// Password of the key in tls.client.keyPath, if it is encrypted.
        client_password: Secret = Secret::default(), "tls.client.keyPassword", local;
        /// Whether server certificates are verified against tls.client.trustCertPath. If false, any certificate is
        /// accepted.
        auth_server: bool = false, "tls.client.authServer", local;
        /// PEM file with the CA certificates for verifying servers.
        client_trust: String = String::new(), "tls.client.trustCertPath", local;
        /// PEM file with the CA certificates for the brokers of this cluster. If set, Raft and master-slave replication
        /// require mutual TLS with certificates signed by one of them. Not a key of RocketMQ.
        members_trust: String = String::new(), "tls.replication.trustCertPath", local;
    }
}

crate::setting_words! {
    /// Which connections the listeners accept.
    pub enum TlsServerMode {
        /// Plaintext only.
        Disabled = "disabled",
        /// Plaintext and TLS.
        Permissive = "permissive",
        /// TLS.
        Enforcing = "enforcing",
    }
}

crate::setting_words! {
    /// Whether outgoing connections use TLS.
    pub enum TlsEnable {
        /// Only if the listeners enforce TLS. Source: RocketMQ `BrokerStartup`, default of `useTLS`.
        Auto = "auto",
        /// Always.
        Yes = "true",
        /// Never.
        No = "false",
    }
}

crate::setting_words! {
    /// Whether clients must present a certificate.
    pub enum NeedClientAuth {
        /// No certificate is requested.
        None = "none",
        /// A certificate is requested, but not required.
        Optional = "optional",
        /// A client without a certificate is rejected.
        Require = "require",
    }
}

impl TlsKeys {
    /// Whether outgoing connections use TLS.
    pub fn uses_tls_outbound(&self) -> bool {
        match self.enable {
            TlsEnable::Auto => self.mode == TlsServerMode::Enforcing,
            TlsEnable::Yes => true,
            TlsEnable::No => false,
        }
    }

    /// Whether the ports serve only clients with a certificate of a trusted authority.
    pub fn verifies_every_client(&self) -> bool {
        self.mode == TlsServerMode::Enforcing
            && !self.test_mode
            && self.need_client_auth == NeedClientAuth::Require
            && self.auth_client
    }

    /// The values that contradict each other.
    pub fn validate(&self) -> Vec<InvalidValue> {
        let mut invalid = Vec::new();
        let mut reject_if = |is_invalid: bool, key: &str, value: &str, allowed: &str| {
            if is_invalid {
                let (key, value, allowed) = (key.to_owned(), value.to_owned(), allowed.to_owned());
                invalid.push(InvalidValue { key, value, allowed });
            }
        };
        let (is_production, has_members) = (!self.test_mode, !self.members_trust.is_empty());
        let is_server = self.mode != TlsServerMode::Disabled && is_production;
        let file = "a file, because tls.test.mode.enable=false";
        reject_if(is_server && self.server_cert.is_empty(), "tls.server.certPath", "", file);
        reject_if(is_server && self.server_key.is_empty(), "tls.server.keyPath", "", file);
        let requires_certificates =
            self.mode != TlsServerMode::Disabled && self.need_client_auth == NeedClientAuth::Require;
        reject_if(
            requires_certificates && self.test_mode,
            "tls.test.mode.enable",
            "true",
            "false, because tls.server.need.client.auth=require, and test mode requests no client certificate",
        );
        reject_if(
            requires_certificates && !self.auth_client,
            "tls.server.authClient",
            "false",
            "true, because tls.server.need.client.auth=require, and otherwise any certificate would be accepted",
        );
        let checks_clients = is_server && self.auth_client && self.need_client_auth != NeedClientAuth::None;
        reject_if(
            checks_clients && self.server_trust.is_empty(),
            "tls.server.trustCertPath",
            "",
            "a file, because tls.server.authClient=true",
        );
        reject_if(
            self.uses_tls_outbound() && is_production && self.auth_server && self.client_trust.is_empty(),
            "tls.client.trustCertPath",
            "",
            "a file, because tls.client.authServer=true",
        );
        reject_if(
            self.client_cert.is_empty() != self.client_key.is_empty(),
            "tls.client.keyPath",
            &self.client_key,
            "a file if tls.client.certPath is set, and otherwise empty",
        );
        // Replicas, masters and slaves authenticate each other by their server certificates, so these must be configured.
        let members = "false, because tls.replication.trustCertPath is set";
        reject_if(has_members && self.test_mode, "tls.test.mode.enable", "true", members);
        let members = "permissive or enforcing, because tls.replication.trustCertPath is set";
        reject_if(
            has_members && self.mode == TlsServerMode::Disabled,
            "tls.server.mode",
            "disabled",
            members,
        );
        invalid
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Binding, ConfigSection, Properties};

    fn keys(text: &str) -> TlsKeys {
        let mut keys = TlsKeys::default();
        Binding::new(&Properties::parse(text).unwrap()).bind(&mut keys).finish().unwrap();
        keys
    }

    #[test]
    fn rocketmqs_defaults_fit_together() {
        assert_eq!(TlsKeys::default().validate(), []);
        assert!(!TlsKeys::default().uses_tls_outbound());
        assert!(keys("tls.server.mode=enforcing").uses_tls_outbound());
        assert!(!keys("tls.server.mode=enforcing\ntls.enable=false").uses_tls_outbound());
    }

    #[test]
    fn words_are_accepted_in_any_case() {
        assert!(keys("tls.enable=TRUE").uses_tls_outbound());
        assert_eq!(
            keys("tls.enable=False\ntls.server.mode=ENFORCING\ntls.server.need.client.auth=REQUIRE"),
            keys("tls.enable=false\ntls.server.mode=enforcing\ntls.server.need.client.auth=require")
        );
    }

    #[test]
    fn what_is_missing_is_named() {
        let invalid = |text: &str| -> Vec<String> {
            keys(text).validate().into_iter().map(|invalid| invalid.key).collect()
        };
        assert_eq!(invalid("tls.test.mode.enable=false"), ["tls.server.certPath", "tls.server.keyPath"]);
        assert_eq!(invalid("tls.test.mode.enable=false\ntls.server.mode=disabled"), [""; 0]);
        let files = "tls.test.mode.enable=false\ntls.server.certPath=a\ntls.server.keyPath=b\n";
        let checked = "tls.server.need.client.auth=require\ntls.server.authClient=true\n";
        assert_eq!(invalid(&format!("{files}{checked}")), ["tls.server.trustCertPath"]);
        assert_eq!(
            invalid(&format!("{files}tls.enable=true\ntls.client.authServer=true")),
            ["tls.client.trustCertPath"]
        );
        assert_eq!(invalid("tls.client.certPath=a"), ["tls.client.keyPath"]);
        assert_eq!(invalid("tls.replication.trustCertPath=a"), ["tls.test.mode.enable"]);
    }

    #[test]
    fn required_client_certificates_are_checked_or_the_keys_are_refused() {
        let files = "tls.server.certPath=a\ntls.server.keyPath=b\ntls.server.trustCertPath=c\n";
        let invalid = |more: &str| -> Vec<String> {
            let keys = keys(&format!("{files}tls.server.need.client.auth=require\n{more}"));
            keys.validate().into_iter().map(|invalid| invalid.key).collect()
        };
        assert_eq!(invalid("tls.server.authClient=true"), ["tls.test.mode.enable"]);
        assert_eq!(invalid("tls.test.mode.enable=false"), ["tls.server.authClient"]);
        assert_eq!(invalid("tls.test.mode.enable=false\ntls.server.authClient=true"), [""; 0]);
        // Tools read the servers' file, and have no ports.
        assert_eq!(invalid("tls.server.mode=disabled"), [""; 0]);
    }

    #[test]
    fn the_sample_names_every_key_with_its_default() {
        let sample = include_str!("../../../../conf/tls.properties");
        let lines = sample.lines().filter_map(|line| line.strip_prefix("#tls."));
        let text: String = lines.map(|line| format!("tls.{line}\n")).collect();
        assert_eq!(keys(&text), TlsKeys::default());
        for key in TlsKeys::default().keys() {
            assert!(text.contains(&format!("{}=", key.name)), "{} is not explained in the sample", key.name);
        }
    }

    #[test]
    fn passwords_are_never_printed() {
        let keys = keys("tls.server.keyPassword=123456");
        assert_eq!(keys.get("tls.server.keyPassword").unwrap(), "******");
        assert!(!format!("{keys:?}").contains("123456"));
        assert_eq!(keys.server_password.text(), "123456");
    }
}
