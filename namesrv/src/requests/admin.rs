//! Admin requests that change topics, permissions, the KV configuration or the name server's configuration.
//!
//! A persistent change runs on the *file thread*, which writes the file, then updates memory, then responds. A change
//! that cannot be written is not applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use daemon::{DaemonError, Properties, TEXT_BYTES_MAX};
use protocol::body::{Body, KVTable, QueueData, TopicRouteData};
use protocol::header::{
    AddWritePermOfBrokerRequestHeader, AddWritePermOfBrokerResponseHeader, DeleteKVConfigRequestHeader,
    DeleteTopicFromNamesrvRequestHeader, ForgetBrokerRequestHeader, GetKVConfigRequestHeader,
    GetKVConfigResponseHeader, GetKVListByNamespaceRequestHeader, PutKVConfigRequestHeader,
    RegisterTopicRequestHeader, WipeWritePermOfBrokerRequestHeader, WipeWritePermOfBrokerResponseHeader,
};
use protocol::{Bytes, ExtFields, RemotingCommand, Text};

use super::{NamesrvRequest, RequestResult, reply, success};
use crate::config::Config;
use crate::error::{RequestError, truncate_name};
use crate::kv_config::KvConfig;
use crate::route_table::TopicQueues;
use crate::state::{NamesrvState, persist_file};

pub(super) fn delete_topic(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    let header: DeleteTopicFromNamesrvRequestHeader = command.header()?;
    let cluster = header.cluster_name.as_deref().filter(|cluster| !cluster.is_empty());
    state.table.write().delete_topic(&header.topic, cluster);
    tracing::info!(topic = %header.topic, cluster, "topic deleted from the routes");
    Ok(success())
}

pub(super) fn register_topic(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    let header: RegisterTopicRequestHeader = command.header()?;
    let route = TopicRouteData::decode(&command.body)?;
    let queues: BTreeMap<String, TopicQueues> = route.queue_datas.into_iter().map(queues_of).collect();
    if !state.table.write().register_topic(&header.topic, &queues.into_iter().collect::<Vec<_>>()) {
        tracing::warn!(topic = %header.topic, "topic not registered: a broker name is unknown, or a limit is reached");
    }
    Ok(success())
}

fn queues_of(data: QueueData) -> (String, TopicQueues) {
    let queues = TopicQueues {
        read_nums: data.read_queue_nums,
        write_nums: data.write_queue_nums,
        perm: data.perm,
        sys_flag: data.topic_sys_flag,
        is_ordered: false,
        is_lite: false,
        is_write_perm_wiped: false,
    };
    (data.broker_name, queues.with_clamped_counts())
}

pub(super) fn wipe_write_perm(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    let header: WipeWritePermOfBrokerRequestHeader = command.header()?;
    let count = state.table.write().wipe_write_perm(&header.broker_name);
    tracing::info!(broker_name = %header.broker_name, count, "write permission removed");
    let wipe_topic_count = i32::try_from(count).unwrap_or(i32::MAX);
    Ok(success().with_header(&WipeWritePermOfBrokerResponseHeader { wipe_topic_count }))
}

pub(super) fn add_write_perm(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    let header: AddWritePermOfBrokerRequestHeader = command.header()?;
    let count = state.table.write().add_write_perm(&header.broker_name);
    tracing::info!(broker_name = %header.broker_name, count, "write permission added");
    let add_topic_count = i32::try_from(count).unwrap_or(i32::MAX);
    Ok(success().with_header(&AddWritePermOfBrokerResponseHeader { add_topic_count }))
}

/// FORGET_BROKER: a broker name that is gone no longer counts as down, and any Raft group may have it. The message keys
/// of its ordered topics move to the other names.
pub(super) fn forget_broker(
    state: &Arc<NamesrvState>,
    request: &NamesrvRequest<'_>,
) -> Result<(), RequestError> {
    let ForgetBrokerRequestHeader { broker_name } = request.command.header()?;
    run_file_job(state, request, move |state| {
        let table = state.table.read();
        // A name with registered replicas, which may be waiting for this command, is not reported as forgotten.
        if !table.brokers.contains_key(&*broker_name) {
            state.forgotten.lock().add(&broker_name);
        }
        drop(table);
        state.table.write().unpin_sharding_keys(&broker_name);
        state.departures.lock().remove(&broker_name);
        // Takes effect even if the write fails: a full disk must not keep a broker out.
        let was_known = state.group_file.change(|names| names.forget(&broker_name));
        // A name that is still registered gets a new record of its topics.
        state.table.write().mark_name_changed(&broker_name);
        state.notify_table_change();
        if was_known {
            state.group_file.save()?;
        }
        state.save_ordered_topics()?;
        Ok(success())
    })
}

pub(super) fn get_kv(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    let GetKVConfigRequestHeader { namespace, key } = command.header()?;
    match state.kv.read().get(&namespace, &key) {
        Some(value) => {
            Ok(success().with_header(&GetKVConfigResponseHeader { value: Some(Text::from(value)) }))
        }
        None => {
            Err(RequestError::KeyUnknown { namespace: truncate_name(&namespace), key: truncate_name(&key) })
        }
    }
}

pub(super) fn list_kv(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    let GetKVListByNamespaceRequestHeader { namespace } = command.header()?;
    match state.kv.read().namespace(&namespace) {
        Some(table) => Ok(success().with_body(KVTable { table: table.clone() }.encode())),
        None => Err(RequestError::NamespaceUnknown { namespace: truncate_name(&namespace) }),
    }
}

pub(super) fn put_kv(state: &Arc<NamesrvState>, request: &NamesrvRequest<'_>) -> Result<(), RequestError> {
    let PutKVConfigRequestHeader { namespace, key, value } = request.command.header()?;
    change_kv(state, request, move |kv| {
        if kv.put(&namespace, &key, &value) { Ok(()) } else { Err(RequestError::KvFull) }
    })
}

pub(super) fn delete_kv(state: &Arc<NamesrvState>, request: &NamesrvRequest<'_>) -> Result<(), RequestError> {
    let DeleteKVConfigRequestHeader { namespace, key } = request.command.header()?;
    change_kv(state, request, move |kv| {
        kv.delete(&namespace, &key);
        Ok(())
    })
}

/// Changes the KV configuration on the file thread, which is its only writer.
fn change_kv(
    state: &Arc<NamesrvState>,
    request: &NamesrvRequest<'_>,
    change: impl FnOnce(&mut KvConfig) -> Result<(), RequestError> + Send + 'static,
) -> Result<(), RequestError> {
    run_file_job(state, request, move |state| {
        let mut kv = state.kv.read().clone();
        change(&mut kv)?;
        if kv != *state.kv.read() {
            persist_file(state.disk.as_ref(), &state.config().kv_config_path(), &kv.to_json())?;
            *state.kv.write() = kv;
            state.table.write().bump_generation();
        }
        Ok(success())
    })
}

pub(super) fn get_config(state: &NamesrvState) -> RemotingCommand {
    success().with_body(state.config().effective(false).to_text())
}

pub(super) fn update_config(
    state: &Arc<NamesrvState>,
    request: &NamesrvRequest<'_>,
) -> Result<(), RequestError> {
    let text = String::from_utf8_lossy(&request.command.body);
    let changes = Properties::parse(&text).map_err(DaemonError::from)?;
    let peer = request.connection.peer();
    run_file_job(state, request, move |state| {
        let config = state.config();
        if changes.iter().any(|(key, _)| config.is_black_listed(key)) {
            return Err(RequestError::ConfigForbidden);
        }
        let updated = updated_config(&config, &changes)?;
        persist_config(state, &config, &changes)?;
        tracing::info!(%peer, changes = config.without_secrets(&changes), "configuration changed");
        let mut table = state.table.write();
        table.set_rules(updated.route_rules());
        *state.config.write() = Arc::new(updated);
        Ok(success())
    })
}

fn updated_config(config: &Config, changes: &Properties) -> Result<Config, RequestError> {
    let mut updated = config.clone();
    let bound = updated.update(changes)?;
    for key in &bound.unknown {
        tracing::warn!(key, "unknown configuration key");
    }
    for key in bound.set.iter().filter(|key| !config.applies_without_restart(key)) {
        tracing::warn!(key, "this setting takes effect after a restart");
    }
    Ok(updated)
}

/// Writes the changes into the configuration file; the rest of it stays unchanged.
fn persist_config(state: &NamesrvState, config: &Config, changes: &Properties) -> Result<(), RequestError> {
    let path = std::path::Path::new(&config.namesrv.config_store_path);
    let before = disk::read_or_bak(state.disk.as_ref(), path, |text| Some(text.to_vec()))?;
    let text = Properties::edit_bytes(&before.unwrap_or_default(), changes).map_err(DaemonError::from)?;
    // A longer file could not be read at the next start.
    if text.len() > TEXT_BYTES_MAX {
        return Err(RequestError::ConfigFull);
    }
    Ok(persist_file(state.disk.as_ref(), path, &text)?)
}

/// Runs `change` on the file thread, and then responds.
fn run_file_job(
    state: &Arc<NamesrvState>,
    request: &NamesrvRequest<'_>,
    change: impl FnOnce(&NamesrvState) -> RequestResult + Send + 'static,
) -> Result<(), RequestError> {
    let owner = Arc::clone(state);
    let connection = Arc::clone(request.connection);
    // The response needs only the request's opaque, not its fields or body.
    let command =
        RemotingCommand { ext_fields: ExtFields::new(), body: Bytes::new(), ..request.command.clone() };
    let job = move || {
        let response = change(&owner);
        reply(&owner, &connection, &command, response);
    };
    let bytes = request.command.body.len() + request.command.ext_fields.bytes_held();
    state
        .file_jobs
        .try_submit(request.connection.id(), bytes, job, |job| job())
        .map_err(|_| RequestError::WriteQueueFull)
}
