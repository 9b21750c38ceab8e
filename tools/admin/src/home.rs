//! Finds the `conf` directory with mqadmin's credentials and, optionally, its name servers and CA.
//!
//! Invariant: all three come from one directory, so that two clusters' settings are never mixed.

use std::path::{Path, PathBuf};

use anyhow::Context;
use auth::Credentials;
use daemon::Properties;
use daemon::tls::TlsKeys;
use net::{ClientTls, Trust, TrustedCertificates};

use crate::session::read_credentials;

const CREDENTIALS_FILE: &str = "tools.yml";
const SETTINGS_FILE: &str = "mqadmin.properties";

/// Where to look if there are no configuration files under ROCKETMQ_HOME or the working directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HomeFallback {
    /// `~/.trireme`, which also works for cron jobs.
    UserHome,
    Disabled,
}

/// The configuration directory in use, and its settings.
pub(crate) struct AdminHome {
    conf: PathBuf,
    settings: Properties,
}

impl AdminHome {
    /// Uses ROCKETMQ_HOME, or the working directory if that is unset. Tries `fallback` if it has no configuration files.
    pub fn find(fallback: HomeFallback) -> anyhow::Result<Self> {
        let primary = std::env::var_os("ROCKETMQ_HOME").map(PathBuf::from).unwrap_or_default().join("conf");
        let has_files = [CREDENTIALS_FILE, SETTINGS_FILE].iter().any(|name| primary.join(name).exists());
        // A mistyped ROCKETMQ_HOME must not lead to another cluster. The release archive's launcher always sets a valid one.
        let is_mistyped = primary != Path::new("conf") && !primary.is_dir();
        let user_home = std::env::home_dir().filter(|_| fallback == HomeFallback::UserHome);
        let conf = match user_home.map(|home| home.join(".trireme/conf")) {
            // Require the settings file: older installations have only credentials there, to be used only through
            // ROCKETMQ_HOME.
            Some(user_conf) if !has_files && !is_mistyped && user_conf.join(SETTINGS_FILE).exists() => {
                user_conf
            }
            _ => primary,
        };
        let path = conf.join(SETTINGS_FILE);
        let bytes = if path.exists() { read(&path)? } else { Vec::new() };
        let malformed = || format!("{} is malformed", path.display());
        let settings = Properties::parse_bytes(&bytes).with_context(malformed)?;
        settings.check_utf8(|key| key.is_ascii()).with_context(malformed)?;
        Ok(Self { conf, settings })
    }

    pub fn name_servers(&self) -> Option<&str> {
        self.setting("namesrvAddr")
    }

    pub fn credentials(&self) -> Option<Credentials> {
        read_credentials(&self.credentials_file())
    }

    pub fn credentials_file(&self) -> PathBuf {
        self.conf.join(CREDENTIALS_FILE)
    }

    /// Says which files supplied the name servers and TLS settings, if any. The user may not know that mqadmin reads them.
    pub fn setting_sources(&self, has_default_name_servers: bool, has_tls: bool) -> Option<String> {
        let used = [("namesrvAddr", has_default_name_servers), ("caFile", has_tls)];
        let used = used.into_iter().filter(|(key, is_used)| *is_used && self.setting(key).is_some());
        let keys = Vec::from_iter(used.map(|(key, _)| key)).join(" and ");
        let mut setting_sources = Vec::new();
        if !keys.is_empty() {
            setting_sources.push(format!("{keys} from {}", self.conf.join(SETTINGS_FILE).display()));
        }
        if has_tls && self.setting("caFile").is_none() {
            setting_sources.push(format!("its TLS settings from {}", tls_origin()));
        }
        (!setting_sources.is_empty()).then(|| format!("mqadmin took {}", setting_sources.join(", and ")))
    }

    /// The client's TLS configuration: one that trusts `caFile` if that is set, or else RocketMQ's TLS settings.
    pub fn tls(&self) -> anyhow::Result<Option<ClientTls>> {
        let Some(name) = self.setting("caFile") else {
            return daemon::tls::client_from_environment()
                .with_context(|| format!("the TLS settings from {} cannot be used", tls_origin()));
        };
        let path = self.conf.join(name);
        let trusted =
            read(&path).and_then(|pem| Ok(TrustedCertificates::from_pem(&pem)?)).with_context(|| {
                format!(
                    "the caFile {} of {} cannot be used",
                    path.display(),
                    self.conf.join(SETTINGS_FILE).display()
                )
            })?;
        Ok(Some(ClientTls::new(Trust::SignedBy(trusted), None)))
    }

    fn setting(&self, key: &str) -> Option<&str> {
        self.settings.get(key).map(str::trim).filter(|value| !value.is_empty())
    }
}

fn tls_origin() -> String {
    let mut settings = Properties::new();
    // Ignore a failure: the caller's error already names an unreadable file.
    let _ = daemon::tls::add_file_and_java_settings(&mut settings);
    let file = settings.get("tls.config.file").map_or_else(|| TlsKeys::default().config_file, str::to_owned);
    if Path::new(&file).exists() { file } else { "JAVA_OPT or JAVA_OPT_EXT".to_owned() }
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}
