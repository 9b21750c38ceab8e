//! Reads and changes the configuration at run time.
//!
//! Invariant: an update is validated as a whole before any of it is applied, so one blacklisted or unknown key rejects
//! it. Keys that need a restart are only written to the file. In a Raft group, `shared_config` replicates the update.

use std::fmt;
use std::sync::Arc;

use daemon::{DaemonError, Properties};
use disk::replace_file;
use protocol::body::Body;
use protocol::header::GetBrokerConfigResponseHeader;

use super::shared_config;
use crate::config::Config;
use crate::error::BrokerError;
use crate::log::LogError;
use crate::metadata::shared_config::UNSET;
use crate::parts::BrokerParts;
use crate::request::remote_host_check;
use crate::request::{HandlerResult, Request, success};
use crate::store_config;

/// Limits a value's length, because it may become part of every snapshot.
const VALUE_BYTES_MAX: usize = 4_096;

/// Keys that RocketMQ 4's `exportConfigs` requires in the response. They have no effect here.
const EXPORT_PLACEHOLDERS: [(&str, &str); 2] = [("filterServerNums", "0"), ("useTLS", "false")];

/// In the response to GET_BROKER_CONFIG: the values that wait for a restart, as a JSON object.
const PENDING_SETTINGS: &str = "pendingSettings";

/// Changing one of these keys requires a new registration at the name servers.
const REGISTRATION_KEYS: [&str; 8] = [
    "brokerIP1",
    "brokerPermission",
    "externalAddress",
    "listenPort",
    "namesrvAddr",
    "raftGroupAddress",
    "raftGroupExternalAddress",
    "rocketmq.zone",
];

/// GET_BROKER_CONFIG: all values as properties text.
pub(super) fn get(parts: &Arc<BrokerParts>, _request: &Request) -> HandlerResult {
    let version = parts.metadata.topics.read().version().encode();
    let version = String::from_utf8_lossy(&version).into_owned();
    let header = GetBrokerConfigResponseHeader { version: version.into() };
    // `false`: all values, not only the important ones.
    let mut values = parts.config.get().effective(&parts.identity, false);
    EXPORT_PLACEHOLDERS.iter().for_each(|(key, value)| values.insert(*key, *value));
    let mut response = success().with_header(&header).with_body(values.to_text());
    let pending = parts.pending_settings.lock();
    if !pending.is_empty() {
        response = response.with_ext(PENDING_SETTINGS, &serde_json::json!(*pending).to_string());
    }
    Ok(response)
}

/// UPDATE_BROKER_CONFIG. The response lists the keys that were applied and those that need a restart. A key prefixed
/// with `-` reverts to its startup value.
pub(super) async fn update(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let mut changes = parse_properties(&request)?;
    let unset: Vec<String> =
        changes.iter().filter_map(|(key, _)| key.strip_prefix(UNSET)).map(str::to_owned).collect();
    let mut values = String::new();
    for key in &unset {
        let startup_config = &parts.startup_config;
        let unknown =
            || BrokerError::SettingUnknown { key: key.clone(), similar: startup_config.similar_key(key) };
        let value = startup_config.value(key).ok_or_else(unknown)?;
        values += &format!("; {key}={value} here, its startup value");
        changes.insert(key, value);
    }
    let requested: Properties = changes.iter().filter(|(key, _)| !key.starts_with(UNSET)).collect();
    remote_host_check::check_change(&parts.config.get(), &requested, &parts.env.network).await?;
    let task_parts = Arc::clone(&parts);
    // Runs on a worker, because it writes the file. The 0 below is the job's size in bytes.
    let work = move || {
        check_allowed(&task_parts.config.get(), &requested)?;
        apply(&task_parts, &requested)
    };
    let mut effect = parts
        .pools
        .workers
        .run(request.caller.connection_id(), 0, work)
        .await
        .map_err(|_| LogError::Busy)??;
    let scope = shared_config::replicate(&parts, &request, &changes).await;
    if effect.needs_registration {
        parts.metadata.registration.register().await;
    }
    effect.mark_durable(|key| {
        shared_config::is_replicated(&parts, key) || unset.iter().any(|unset| unset == key)
    });
    Ok(success().with_remark(format!("{effect}{}{values}", scope?)))
}

/// Changes the configuration of this broker, and its file.
pub(super) fn apply(parts: &BrokerParts, changes: &Properties) -> Result<ConfigUpdate, BrokerError> {
    let mut effect = ConfigUpdate::default();
    parts.config.update(|current| {
        let (next, new_effect) = apply_and_persist(parts, current, changes)?;
        effect = new_effect;
        parts.store.reconfigure(store_config::read_limits(&next), store_config::retention(&next));
        if changes.get("raftBulkReadBytesPerSecond").is_some() {
            parts.consume.backlog_read_throttle.set_limit(&next);
        }
        // With DNS names, the registrar sets the servers after resolving them.
        if !next.broker.name_servers_by_dns {
            parts.metadata.registration.set_servers(&next.name_servers());
        }
        Ok::<_, BrokerError>(next)
    })?;
    Ok(effect)
}

/// Describes an update for the audit log: its keys, and the values that cannot be secrets.
pub(super) fn describe(request: &Request) -> String {
    let changes = parse_properties(request);
    changes.map_or_else(|_| "malformed properties".to_owned(), |changes| Config::without_secrets(&changes))
}

fn parse_properties(request: &Request) -> Result<Properties, DaemonError> {
    Ok(Properties::parse(&String::from_utf8_lossy(request.body()))?)
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ConfigUpdate {
    applied: Vec<String>,
    /// Applied keys that survive a restart although the file was not written: they are in the Raft log, or were reverted.
    durable: Vec<String>,
    /// Keys in the file that take effect after the next start.
    pub(super) needs_restart: Vec<String>,
    /// Keys of RocketMQ that have no effect here.
    no_effect: Vec<String>,
    /// Why the change could not be written to a file.
    unsaved_reason: Option<String>,
    pub(super) needs_registration: bool,
}

impl ConfigUpdate {
    /// Records which applied keys survive a restart even though the file was not written.
    pub(super) fn mark_durable(&mut self, is_durable: impl Fn(&str) -> bool) {
        if self.unsaved_reason.is_some() {
            (self.durable, self.applied) = self.applied.drain(..).partition(|key| is_durable(key));
        }
    }
}

impl fmt::Display for ConfigUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let until = self.unsaved_reason.as_ref().map(|reason| format!(" until the next start: {reason}"));
        let until = until.unwrap_or_default();
        let parts = [
            (&self.durable, "in effect now".to_owned()),
            (&self.applied, format!("in effect now{until}")),
            (
                &self.needs_restart,
                "saved in the configuration file, in effect after the next start".to_owned(),
            ),
            (&self.no_effect, "no effect in this broker".to_owned()),
        ];
        let parts = parts.iter().filter(|(keys, _)| !keys.is_empty());
        let mut text: Vec<String> =
            parts.map(|(keys, description)| format!("{}: {description}", keys.join(", "))).collect();
        if self.applied.iter().any(|key| key == "listenPort") {
            text.push(
                "routes have the new listenPort, but the broker listens on the old one until it is restarted"
                    .to_owned(),
            );
        }
        f.write_str(&text.join("; "))
    }
}

/// Writes the changes to the file, and returns the new live configuration.
fn apply_and_persist(
    parts: &BrokerParts,
    current: &Config,
    changes: &Properties,
) -> Result<(Config, ConfigUpdate), BrokerError> {
    let (desired, key_report) = current.with(changes)?;
    if let Some(key) = key_report.unknown.first() {
        return Err(BrokerError::SettingUnknown { key: key.clone(), similar: current.similar_key(key) });
    }
    let (applied, needs_restart): (Vec<_>, Vec<_>) =
        key_report.set.into_iter().partition(|key| current.applies_without_restart(key));
    if let Some(key) = needs_restart.first().filter(|_| parts.config_file.is_none()) {
        return Err(BrokerError::ConfigKeyNeedsFile { key: key.clone() });
    }
    let live: Properties = changes.iter().filter(|(key, _)| current.applies_without_restart(key)).collect();
    let (next, _) = current.with(&live)?;
    let unsaved_reason = match write_file(parts, changes) {
        Ok(true) => None,
        Ok(false) => Some("this broker has no configuration file".to_owned()),
        // In a container the file is often mounted read-only.
        Err(error) if needs_restart.is_empty() => {
            Some(format!("the configuration file cannot be written: {error}"))
        }
        Err(error) => return Err(error),
    };
    let mut pending = parts.pending_settings.lock();
    pending.retain(|key, _| !needs_restart.contains(key));
    for key in needs_restart.iter().filter(|key| current.value(key) != desired.value(key)) {
        pending.insert(key.clone(), desired.value(key).unwrap_or_default());
    }
    let needs_registration = REGISTRATION_KEYS.iter().any(|key| current.value(key) != next.value(key));
    Ok((
        next,
        ConfigUpdate {
            applied,
            durable: Vec::new(),
            needs_restart,
            no_effect: key_report.inert,
            unsaved_reason,
            needs_registration,
        },
    ))
}

fn check_allowed(config: &Config, changes: &Properties) -> Result<(), BrokerError> {
    for (key, value) in changes.iter() {
        // A local key is one that only the configuration file may set.
        if config.is_local(key)
            || config.broker.config_black_list.split(';').any(|listed| listed.trim() == key)
        {
            return Err(BrokerError::ConfigKeyForbidden { key: key.to_owned() });
        }
        if value.len() > VALUE_BYTES_MAX {
            let value = format!("{} bytes long", value.len());
            return Err(BrokerError::Parameter { name: "value", value, allowed: "at most 4096 bytes" });
        }
    }
    Ok(())
}

/// Writes the changes into the configuration file, preserving comments and order. Returns false if there is no file.
fn write_file(parts: &BrokerParts, changes: &Properties) -> Result<bool, BrokerError> {
    let Some(path) = &parts.config_file else { return Ok(false) };
    let before =
        std::fs::read(path).map_err(|source| DaemonError::ConfigUnreadable { path: path.clone(), source })?;
    let after = Properties::edit_bytes(&before, changes).map_err(DaemonError::from)?;
    if after != before {
        replace_file(&*parts.env.disk, path, &after).map_err(|error| BrokerError::Disk(Arc::new(error)))?;
    }
    Ok(true)
}
