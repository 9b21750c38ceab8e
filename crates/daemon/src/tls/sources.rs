//! Reads TLS settings from `tls.properties` and Java's `-D` options, so that a cluster migrating from RocketMQ does not
//! silently lose its encryption.

use std::path::Path;

use net::ClientTls;

use super::files::TlsFiles;
use super::keys::{TlsEnable, TlsKeys, TlsServerMode};
use crate::config::{Binding, read_file};
use crate::error::DaemonError;
use crate::java_options;
use crate::properties::Properties;

const CONFIG_FILE: &str = "tls.config.file";
/// With this Java option, the default file is read even if `-Dtls.config.file` names another one. The Helm chart sets it, because
/// it cannot see whether the keys are in the broker's configuration file or in the default file.
const READ_DEFAULT_FILE: &str = "trireme.tls.readDefaultFile";
/// The old name of `tls.server.mode`, which RocketMQ's documentation still uses for brokers.
const OLD_MODE: &str = "org.apache.rocketmq.remoting.ssl.mode";
const MODE: &str = "tls.server.mode";
const ROCKETMQ_PREFIXES: [&str; 3] = ["rocketmq.", "com.rocketmq.", "org.apache.rocketmq."];

/// Adds TLS settings from other sources. Precedence: `properties`, the file in `tls.config.file`, then Java options.
/// Returns the options without effect, for [`crate::BindReport::ignored_with_advice`].
pub fn add_file_and_java_settings(
    properties: &mut Properties,
) -> Result<Vec<(String, &'static str)>, DaemonError> {
    let java = java_options::from_environment();
    merge_external_settings(properties, &java, Path::new(&TlsKeys::default().config_file))?;
    Ok(ignored_options(properties, &java, &java_options::from_image_variable()))
}

fn merge_external_settings(
    properties: &mut Properties,
    java: &Properties,
    default_path: &Path,
) -> Result<(), DaemonError> {
    // `useTLS` is the name of `tls.enable` in a RocketMQ broker's file.
    if let Some(value) = properties.get("useTLS").map(str::to_owned)
        && properties.get("tls.enable").is_none()
    {
        properties.insert("tls.enable", value);
    }
    let named = properties.get(CONFIG_FILE).or_else(|| java.get(CONFIG_FILE)).map(str::to_owned);
    let reads_default = properties.get(CONFIG_FILE).is_none()
        && (named.is_none() || java.get(READ_DEFAULT_FILE) == Some("true"));
    let named_file = match named {
        Some(named) if !named.trim().is_empty() => read_file(Path::new(named.trim()))?,
        _ => Properties::new(),
    };
    // The default file was not requested: it may be missing.
    let default_file =
        if reads_default && default_path.exists() { read_file(default_path)? } else { Properties::new() };
    for file in [&named_file, &default_file] {
        file.check_utf8(|key| key.starts_with("tls.") && properties.get(key).is_none())?;
    }
    let old_mode = java.get(OLD_MODE).map(|mode| (MODE, mode));
    for (key, value) in named_file.iter().chain(default_file.iter()).chain(java.iter()).chain(old_mode) {
        if key.starts_with("tls.") && properties.get(key).is_none() {
            properties.insert(key, value);
        }
    }
    Ok(())
}

/// RocketMQ's Java options that are not applied, each with its warning. Values are omitted, since they may be
/// passwords.
fn ignored_options(
    properties: &Properties,
    java: &Properties,
    image_options: &Properties,
) -> Vec<(String, &'static str)> {
    let mut warnings = Vec::new();
    for (options, tls_warning) in [
        (
            java,
            "this Java option is ignored, because the configuration has another value: remove one of them",
        ),
        (image_options, "this Java option is ignored in JAVA_OPTS: move it to JAVA_OPT_EXT"),
    ] {
        for (option, value) in options.iter() {
            let key = if option == OLD_MODE { MODE } else { option };
            let warning = if key.starts_with("tls.") {
                tls_warning
            } else if ROCKETMQ_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) {
                "this Java option is ignored: if you need it, look for its setting in docs/configuration.md"
            } else {
                continue;
            };
            if properties.get(key) != Some(value) {
                warnings.push((format!("-D{option}"), warning));
            }
        }
    }
    warnings
}

/// The TLS client for tools, if the external settings set `tls.enable` or make servers enforce TLS.
pub fn client_from_environment() -> Result<Option<ClientTls>, DaemonError> {
    let mut properties = Properties::new();
    add_file_and_java_settings(&mut properties)?;
    let mut keys = TlsKeys::default();
    Binding::new(&properties).bind(&mut keys).finish()?;
    // A tool has no listeners, whatever the file sets for servers.
    keys.enable = if keys.uses_tls_outbound() { TlsEnable::Yes } else { TlsEnable::No };
    keys.mode = TlsServerMode::Disabled;
    keys.members_trust.clear();
    Ok(TlsFiles::open(&keys)?.client().cloned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_settings_override_the_file_which_overrides_java_options() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tls.properties");
        std::fs::write(&path, "tls.server.certPath=file\ntls.server.keyPath=file\nlistenPort=1\n").unwrap();
        let java = java_options::parse(&format!(
            "-server -Xmx1g -Dtls.config.file={} \"-Dtls.server.keyPath=java\" -Dorg.apache.rocketmq.remoting.ssl.mode=enforcing \
             -Dtls.enable=true -Duser.home=x",
            path.display()
        ));
        let mut properties = Properties::parse("tls.server.certPath=own").unwrap();
        merge_external_settings(&mut properties, &java, Path::new("missing")).unwrap();
        let get = |key| properties.get(key).unwrap_or("<none>");
        assert_eq!((get("tls.server.certPath"), get("tls.server.keyPath")), ("own", "file"));
        assert_eq!((get("tls.server.mode"), get("tls.enable")), ("enforcing", "true"));
        assert_eq!((get("listenPort"), get("user.home")), ("<none>", "<none>"));
    }

    #[test]
    fn a_named_file_hides_the_default_file_unless_a_java_option_asks_for_both() {
        let directory = tempfile::tempdir().unwrap();
        let named = directory.path().join("broker.conf");
        let default_path = directory.path().join("tls.properties");
        let completed = |own: &str, options: &str| {
            let mut properties = Properties::parse(own).unwrap();
            merge_external_settings(&mut properties, &java_options::parse(options), &default_path).unwrap();
            ["tls.server.certPath", "tls.server.keyPath"]
                .map(|key| properties.get(key).unwrap_or("none"))
                .join(" ")
        };
        let only_named = format!("-Dtls.config.file={}", named.display());
        let both = format!("{only_named} -Dtrireme.tls.readDefaultFile=true");
        std::fs::write(&named, "tls.server.certPath=named\n").unwrap();
        assert_eq!(completed("", &both), "named none");
        std::fs::write(&default_path, "tls.server.certPath=default\ntls.server.keyPath=default\n").unwrap();
        assert_eq!(completed("", ""), "default default");
        assert_eq!(completed("", &only_named), "named none");
        assert_eq!(completed("", &both), "named default");
        assert_eq!(completed("tls.config.file=", &both), "none none");
    }

    #[test]
    fn a_configured_file_must_exist() {
        let mut properties = Properties::parse("tls.config.file=no/such/file").unwrap();
        let error = merge_external_settings(&mut properties, &Properties::new(), Path::new("missing"))
            .unwrap_err()
            .to_string();
        assert!(error.contains("no/such/file"), "{error}");
    }

    #[test]
    fn options_of_rocketmq_that_have_no_effect_are_named() {
        let java = java_options::parse(
            "-Dtls.config.file= -Dtls.enable='true' -Dtls.server.mode=enforcing -Drocketmq.namesrv.addr=a:1 -Dfile.encoding=GBK",
        );
        let image_options = java_options::parse("-Dtls.enable=true -Dtls.server.authClient=true");
        let mut properties = Properties::parse("tls.server.mode=permissive").unwrap();
        merge_external_settings(&mut properties, &java, Path::new("missing")).unwrap();
        let named = Vec::from_iter(
            ignored_options(&properties, &java, &image_options).into_iter().map(|(option, _)| option),
        );
        assert_eq!(named, ["-Drocketmq.namesrv.addr", "-Dtls.server.mode", "-Dtls.server.authClient"]);
    }
}
