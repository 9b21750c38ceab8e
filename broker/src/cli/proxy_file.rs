//! Reads `rmq-proxy.json`, the configuration file of RocketMQ's proxy, as settings of a broker or of `mqproxy`. Source
//! of the names: RocketMQ 5.5.0 `ProxyConfig`, `ProxyStartup`.
//!
//! Invariant: a key without effect is reported, and a file that requires authentication never yields an open endpoint.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use daemon::suggestion::suggestions_by_name;
use daemon::{BindReport, Properties};
use diagnostics::UnknownSettings;
use protocol::json::{Json, Value};

use crate::config::{Config, json_file};
use crate::error::BrokerError;

/// The keys that concern only the gRPC endpoint. They override a broker's own file.
const ENDPOINT_KEYS: [&str; 4] =
    ["grpcServerPort", "enableTopicMessageTypeCheck", "maxDelayTimeMills", "defaultTopicMessageType"];
/// Keys that a broker uses unless its own file sets them, like all keys with [`TLS_PREFIX`].
const SHARED_KEYS: [&str; 2] = ["namesrvAddr", "proxyProtocolTrustedPeers"];
const TLS_PREFIX: &str = "tls.";
/// Keys that only `mqproxy` uses; a broker has them in its own file.
const PROXY_KEYS: [&str; 9] = [
    AUTHENTICATION_KEY,
    "authenticationWhitelist",
    "bindAddress",
    "connectionsMax",
    "innerClientAuthenticationCredentials",
    "logDirectory",
    "maxMessageSize",
    "openToAll",
    "shutdownWaitTimeSeconds",
];
const AUTHENTICATION_KEY: &str = "authenticationEnabled";
/// Any of these keys enables authentication. Authorization is left to the brokers.
const AUTH_SWITCH_KEYS: [&str; 3] = [AUTHENTICATION_KEY, "authorizationEnabled", "enableACL"];
/// The proxy's names for settings that brokers have too.
const RENAMED_KEYS: [(&str, &str); 3] = [
    ("tlsTestModeEnable", "tls.test.mode.enable"),
    ("tlsKeyPath", "tls.server.keyPath"),
    ("tlsCertPath", "tls.server.certPath"),
];
/// Substrings of keys that have no effect here.
const INERT_KEY_PARTS: [&str; 6] =
    ["ClusterName", "LoopNum", "ThreadPool", "Epoll", "proxyMode", "useEndpointPortFromRequest"];
/// The keys of the proxy's remoting port, and what replaces that port.
const REMOTING_KEYS: [&str; 2] = ["remotingListenPort", "remotingAccessAddr"];
const REMOTING_ADVICE: &str = "no effect: remoting clients connect to the brokers. For those outside the brokers' network, set \
    externalAddress on each broker and externalListenPort on the name servers";
const HOME_VARIABLES: [&str; 2] = ["RMQ_PROXY_HOME", "ROCKETMQ_HOME"];

/// The contents of the file, with the keys renamed to the broker's.
#[derive(Debug, Default)]
pub(crate) struct ProxyFile {
    path: PathBuf,
    settings: Properties,
    unknown: Vec<String>,
    /// RocketMQ's keys that have no effect here.
    inert: Vec<String>,
    remoting_keys: Vec<String>,
}

impl ProxyFile {
    /// Reads the named file, or else `conf/rmq-proxy.json` of the installation, which may be missing.
    pub(crate) fn read(named: Option<&Path>) -> Result<Self, BrokerError> {
        let home =
            HOME_VARIABLES.into_iter().find_map(std::env::var_os).map(PathBuf::from).unwrap_or_default();
        let default_path = home.join("conf").join("rmq-proxy.json");
        let Some(path) = named.or_else(|| default_path.exists().then_some(default_path.as_path())) else {
            return Ok(Self::default());
        };
        let file =
            std::fs::read(path).map_err(|error| error.to_string()).and_then(|bytes| Self::parse(&bytes));
        let path = path.to_owned();
        match file {
            Ok(file) => Ok(Self { path, ..file }),
            Err(reason) => Err(BrokerError::ProxyFile { path, reason }),
        }
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let Value::Object(members) = json_file::read::<Value>(bytes)? else {
            return Err("expected a JSON object".to_owned());
        };
        let mut file = Self::default();
        let text_of = |value| match value {
            Value::String(text) => text,
            other => String::from_utf8_lossy(&other.to_json()).into_owned(),
        };
        for (key, value) in members {
            let key = text_of(key);
            if value.is_null() {
                file.inert.push(key);
                continue;
            }
            let value = text_of(value);
            let name = RENAMED_KEYS
                .iter()
                .find(|(proxy_name, _)| *proxy_name == key)
                .map_or(key.as_str(), |(_, broker_name)| broker_name);
            if AUTH_SWITCH_KEYS.contains(&name) {
                if !value.trim().eq_ignore_ascii_case("false") {
                    file.settings.insert(AUTHENTICATION_KEY, value);
                }
            } else if is_proxy_setting(name) {
                file.settings.insert(name, value);
            } else if REMOTING_KEYS.contains(&name) {
                file.remoting_keys.push(key);
            } else if INERT_KEY_PARTS.iter().any(|part| key.contains(part)) {
                file.inert.push(key);
            } else {
                file.unknown.push(key);
            }
        }
        Ok(file)
    }

    pub(crate) fn settings(&self) -> &Properties {
        &self.settings
    }

    pub(crate) fn add_to_broker(&self, own: &mut Properties) {
        for (key, value) in self.settings.iter() {
            if ENDPOINT_KEYS.contains(&key) || !PROXY_KEYS.contains(&key) && own.get(key).is_none() {
                own.insert(key, value);
            }
        }
    }

    /// Refuses a broker that would serve gRPC without the authentication that the file requires.
    pub(crate) fn check_broker(&self, config: &Config) -> Result<(), BrokerError> {
        if self.settings.get(AUTHENTICATION_KEY).is_none() || config.auth.requires_authentication() {
            return Ok(());
        }
        let reason =
            format!("it requires authentication; set {AUTHENTICATION_KEY}=true in the broker's own file");
        Err(BrokerError::ProxyFile { path: self.path.clone(), reason })
    }

    /// The unknown keys, each with the most similar proxy key. Broker keys are not suggested: they have no effect here.
    pub(crate) fn unknown_settings(&self) -> UnknownSettings {
        let renamed = RENAMED_KEYS.map(|(proxy_name, _)| proxy_name);
        let known = [&ENDPOINT_KEYS[..], &SHARED_KEYS, &PROXY_KEYS, &AUTH_SWITCH_KEYS, &renamed].concat();
        suggestions_by_name(&self.unknown, &known)
    }

    /// Adds the keys that have no effect to the startup report: those in a broker if `is_broker`, otherwise in `mqproxy`.
    pub(crate) fn report(&self, report: &mut BindReport, is_broker: bool) {
        let proxy_keys =
            self.settings.iter().map(|(key, _)| key).filter(|key| is_broker && PROXY_KEYS.contains(key));
        report.inert.extend(self.inert.iter().cloned().chain(proxy_keys.map(str::to_owned)));
        report.unknown.extend(self.unknown.iter().cloned());
        report
            .ignored_with_advice
            .extend(self.remoting_keys.iter().map(|key| (key.clone(), REMOTING_ADVICE)));
    }
}

pub(crate) fn is_proxy_setting(key: &str) -> bool {
    key.starts_with(TLS_PREFIX)
        || ENDPOINT_KEYS.iter().chain(&SHARED_KEYS).chain(&PROXY_KEYS).any(|known| *known == key)
}

/// Rewrites RocketMQ's `-pc` and `-pm` as long options, which would otherwise parse as two short ones.
pub(crate) fn with_long_options(
    arguments: impl IntoIterator<Item = OsString>,
) -> impl Iterator<Item = OsString> {
    arguments.into_iter().map(|argument| {
        let text = argument.to_str().unwrap_or_default();
        let (option, rest) = text.split_at(text.find('=').unwrap_or(text.len()));
        match option {
            "-pc" => format!("--proxyConfigPath{rest}").into(),
            "-pm" => format!("--proxyMode{rest}").into(),
            _ => argument,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_taken_or_reported() {
        let text =
            br#"{"rocketMQClusterName": "A", "grpcServerPort": 9081, "enableTopicMessageTypeCheck": false,
            "namesrvAddr": "ns:9876", "tlsKeyPath": "/k", "maxMessageSize": 1024, "grpcServerPrt": 1,
            "remotingListenPort": 8080}"#;
        let file = ProxyFile::parse(text).unwrap();
        let (config, mut report) = Config::parse(file.settings()).unwrap();
        assert_eq!((config.broker.grpc_server_port, config.broker.check_message_type), (9081, false));
        assert_eq!(
            (config.store.max_message_size.0, file.settings().get("tls.server.keyPath")),
            (1024, Some("/k"))
        );
        file.report(&mut report, true);
        assert_eq!(report.unknown, ["grpcServerPrt"]);
        assert_eq!(report.ignored_with_advice, [("remotingListenPort".to_owned(), REMOTING_ADVICE)]);
        assert_eq!(report.inert, ["rocketMQClusterName", "maxMessageSize"]);

        let mut own = Properties::from_iter([("grpcServerPort", "0"), ("namesrvAddr", "own:9876")]);
        file.add_to_broker(&mut own);
        let taken = ["grpcServerPort", "namesrvAddr", "maxMessageSize"].map(|key| own.get(key));
        assert_eq!(taken, [Some("9081"), Some("own:9876"), None]);
        assert!(ProxyFile::parse(b"grpcServerPort=1").is_err());
    }

    #[test]
    fn only_a_key_of_the_file_is_suggested_for_an_unknown_one() {
        let file = ProxyFile::parse(br#"{"grpcServerPrt": 1, "metricsPromExporterPort": 5557}"#).unwrap();
        let unknown = file.unknown_settings();
        assert_eq!(unknown["grpcServerPrt"].as_deref(), Some("grpcServerPort"));
        assert_eq!(unknown["metricsPromExporterPort"], None, "a real key of RocketMQ's proxy");
    }

    #[test]
    fn a_file_is_read_as_leniently_as_rocketmq_reads_it() {
        let file =
            ProxyFile::parse("\u{feff}{ // 8081 is taken\n \"grpcServerPort\": 9081, }".as_bytes()).unwrap();
        assert_eq!(file.settings().get("grpcServerPort"), Some("9081"));
    }

    #[test]
    fn a_file_that_requires_authentication_starts_no_open_broker() {
        for key in AUTH_SWITCH_KEYS {
            let file = |value| ProxyFile::parse(format!(r#"{{"{key}": {value}}}"#).as_bytes()).unwrap();
            assert!(file(true).check_broker(&Config::default()).is_err(), "{key}");
            assert!(file(false).check_broker(&Config::default()).is_ok(), "{key}");
        }
    }

    #[test]
    fn options_of_two_letters_are_not_two_options() {
        let arguments = ["-pc", "f", "-pm=local", "-p", "-pcx"].map(OsString::from);
        let long: Vec<_> = with_long_options(arguments).collect();
        assert_eq!(long, ["--proxyConfigPath", "f", "--proxyMode=local", "-p", "-pcx"]);
    }
}
