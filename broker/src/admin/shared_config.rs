//! Changes of the configuration that hold for all replicas of a Raft group.
//!
//! Always true: a request succeeds only if the log has its shared keys. A value in the table
//! overrides the configuration file, at every start: a file may be read-only, or be written anew by a deployment tool. A replica
//! reports such values in its log and to the doctor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::{Properties, Tasks};
use diagnostics::OverriddenSetting;
use protocol::{RemotingCommand, RequestCode, trireme_fields};

use super::config;
use crate::config::Config;
use crate::error::BrokerError;
use crate::log::raft::RaftReplica;
use crate::log::{Leadership, LogError, commit_changes};
use crate::metadata::shared_config::{TABLE, UNSET, longer_retention};
use crate::parts::BrokerParts;
use crate::request::{ReplicaClient, Request};
use crate::state::Change;

/// How long a replica waits for a leader, and then for another replica's response. Tools give up after 5 s.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a change that no leader took is proposed again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Puts the values into force that have changed since the last call. This writes the configuration file.
fn apply_shared_settings(parts: &BrokerParts) {
    let is_restored = parts.log.replica().is_some_and(RaftReplica::is_being_restored);
    parts.metadata.shared_config.apply_pending(|key, value| {
        let Some(value) = value.map(str::to_owned).or_else(|| parts.startup_config.value(key)) else {
            return;
        };
        // The file must keep a raised retention until the log has it: the broker may be restarted before it leads.
        let raised = longer_retention(&parts.startup_config, key, &value).filter(|_| is_restored);
        let value = raised.as_deref().unwrap_or(&value);
        match config::apply(parts, &Properties::from_iter([(key, value)])) {
            Ok(mut effect) => {
                effect.mark_durable(|_| true);
                tracing::info!(value, "configuration of the group: {effect}");
                let effective = || parts.config.get().effective(&parts.identity, false);
                if !effect.needs_restart.is_empty() && effective().get(key) != Some(value) {
                    tracing::warn!(
                        key,
                        value,
                        "a setting of the group needs a restart of this replica to take effect"
                    );
                }
                if effect.needs_registration {
                    parts.metadata.registration.request();
                }
            }
            Err(error) => {
                tracing::error!(key, value, %error, "this replica cannot use a setting of its group")
            }
        }
    });
}

/// Applies the table's values to this replica's configuration, now and whenever they change.
pub(crate) fn follow(parts: &Arc<BrokerParts>, tasks: &Tasks) {
    // At once: the first registration and the first retention must not use the file's older values.
    apply_shared_settings(parts);
    if parts.log.has_peers() {
        tasks.spawn_until_stopped("overridden settings", report_overridden(Arc::clone(parts)));
    }
    let parts = Arc::clone(parts);
    tasks.spawn_until_stopped("shared configuration", async move {
        loop {
            parts.metadata.shared_config.changed.notified().await;
            let task_parts = Arc::clone(&parts);
            parts.runtime.run_blocking(move || apply_shared_settings(&task_parts)).await;
        }
    });
}

/// Compares the settings that this replica was started with to those of its group, once it has caught up.
async fn report_overridden(parts: Arc<BrokerParts>) {
    let Some(replica) = parts.log.replica() else { return };
    while replica.restart_blocker().await.is_some() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let startup_config = &parts.startup_config;
    parts.metadata.shared_config.find_overridden(|key, shared| {
        let (changed, _) = startup_config.with(&Properties::from_iter([(key, shared)])).ok()?;
        startup_config.value(key).filter(|value| changed.value(key).as_ref() != Some(value))
    });
    for (key, OverriddenSetting { given, shared }) in parts.metadata.shared_config.overridden() {
        // A default was probably not chosen.
        if Config::default().value(&key).as_ref() != Some(&given) {
            tracing::warn!(
                "{key}={given} is ignored: the group's log has {key}={shared}. Remove that with mqadmin updateBrokerConfig -k {key} --unset"
            );
        }
    }
}

/// Whether the group's log keeps a change of this key.
pub(super) fn is_replicated(parts: &BrokerParts, key: &str) -> bool {
    parts.log.has_peers() && parts.config.get().is_shared(key)
}

/// Passes the shared keys of a change, which this replica has made, on to its group. Returns the end of the response's remark.
pub(super) async fn replicate(
    parts: &BrokerParts,
    request: &Request,
    changes: &Properties,
) -> Result<String, BrokerError> {
    if !parts.log.has_peers() {
        return Ok(String::new());
    }
    let config = parts.config.get();
    let (shared, local): (BTreeMap<_, _>, BTreeMap<_, _>) =
        changes.iter().partition(|(key, _)| config.is_shared(key.trim_start_matches(UNSET)));
    let names = |keys: &BTreeMap<&str, &str>| {
        keys.keys().copied().filter(|key| !key.starts_with(UNSET)).collect::<Vec<_>>().join(", ")
    };
    let mut scope = String::new();
    if !shared.is_empty() {
        let is_forwarded = request.command.ext_fields.contains(trireme_fields::FORWARDED_BY);
        let result = replicate_with_retries(parts, &shared, is_forwarded).await;
        result.map_err(|cause| BrokerError::ConfigNotReplicated { keys: names(&shared), cause })?;
        scope += &format!("; {}: for every replica of the group", names(&shared));
        if shared
            .keys()
            .any(|key| is_replicated(parts, key) && changes.get(&format!("{UNSET}{key}")).is_none())
        {
            scope += ", and overrides configuration files and --set at every start, until updateBrokerConfig --unset";
        }
    }
    if !local.is_empty() {
        scope += &format!("; {}: for this replica only", names(&local));
    }
    Ok(scope)
}

/// The leader may change meanwhile, and the change can be repeated. The replica that got the request does that.
async fn replicate_with_retries(
    parts: &BrokerParts,
    shared: &BTreeMap<&str, &str>,
    is_forwarded: bool,
) -> Result<(), String> {
    let deadline = parts.runtime.now() + LEADER_TIMEOUT;
    loop {
        let result = replicate_once(parts, shared, is_forwarded).await;
        if result.is_ok() || is_forwarded || parts.runtime.now() >= deadline {
            return result;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn replicate_once(
    parts: &BrokerParts,
    shared: &BTreeMap<&str, &str>,
    is_forwarded: bool,
) -> Result<(), String> {
    let mut leadership = parts.log.leadership();
    let has_leader = |now: &Leadership| {
        matches!(now, Leadership::Leader { .. } | Leadership::Follower { leader: Some(_), .. })
    };
    drop(tokio::time::timeout(LEADER_TIMEOUT, leadership.wait_for(has_leader)).await);
    let current = leadership.borrow().clone();
    match current {
        Leadership::Leader { .. } => commit_changes(&*parts.log, &[Change::new(TABLE, shared)])
            .await
            .map_err(|error| error.to_string()),
        Leadership::Follower { leader: Some(leader), .. } if !is_forwarded => {
            forward_to_leader(parts, &leader, shared).await
        }
        _ => Err(LogError::NotLeader { leader: None }.to_string()),
    }
}

async fn forward_to_leader(
    parts: &BrokerParts,
    address: &str,
    shared: &BTreeMap<&str, &str>,
) -> Result<(), String> {
    let text = shared.iter().map(|(key, value)| (*key, *value)).collect::<Properties>().to_text();
    let command = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text);
    let replicas = ReplicaClient::for_client(Arc::clone(&parts.log), &parts.config.get(), &parts.env.network);
    replicas.forward(address, &parts.identity.address.to_string(), command, LEADER_TIMEOUT).await.map(drop)
}
