//! Requests of brokers: registration, unregistration, heartbeats, and queries about their own broker name.

use std::sync::Arc;
use std::time::Duration;

use diagnostics::{GROUP_STANDBYS, GROUP_VIEW, RefusalKey, RefusalKind, SECOND_GROUP};
use protocol::body::{
    DataVersion, GetBrokerMemberGroupResponseBody, KVTable, RegisterBrokerBody, TopicConfig,
};
use protocol::header::{
    BrokerHeartbeatRequestHeader, GetBrokerMemberGroupRequestHeader, QueryDataVersionRequestHeader,
    QueryDataVersionResponseHeader, RegisterBrokerRequestHeader, RegisterBrokerResponseHeader,
    UnRegisterBrokerRequestHeader, ZONE_NAME,
};
use protocol::json::Json;
use protocol::message::body_crc;
use protocol::topic::MESSAGE_TYPE;
use protocol::{RemotingCommand, RequestCode, Text, trireme_fields};
use raft_rules::{ClaimDecision, ClaimObjection, GroupClaim};

use super::{NamesrvRequest, RequestResult, masters, success};
use crate::departures::DepartureReason;
use crate::error::{NameTaken, RequestError, truncate_name};
use crate::known_names::Claimant;
use crate::kv_config::ORDER_TOPIC_CONFIG;
use crate::route_table::advertised::AdvertisedAddresses;
use crate::route_table::registration::{MasterAddresses, Registration, RegistrationResult};
use crate::route_table::{BrokerAddress, MASTER_ID, RouteTable, TopicQueues};
use crate::state::NamesrvState;

/// Ext field of REGISTER_BROKER by which a broker declares that its broker name is a Raft group. Trireme's own; other
/// name servers ignore it.
pub const RAFT_GROUP: &str = "raftGroup";

/// The first byte of every zlib stream, and of no JSON. A 5.3.3 broker with compressedRegister=true compresses the body
/// and sends `compressed=false` in the header (recorded in `tests/golden`).
const ZLIB: u8 = 0x78;

/// The longest heartbeat timeout that a registration may request: a day.
const HEARTBEAT_TIMEOUT_MAX_MS: i64 = 24 * 60 * 60 * 1000;

pub(super) fn register(
    state: &Arc<NamesrvState>,
    request: &NamesrvRequest<'_>,
    probed_master: Option<u64>,
) -> RequestResult {
    let header: RegisterBrokerRequestHeader = request.command.header()?;
    let new = registration(&header, request)?;
    // Track the connection first, so that a close during the registration still removes the broker.
    state.track_connection(request.connection);
    let (broker, version, is_classic) = (new.broker.clone(), new.data_version.state_version, !new.raft_group);
    let claimant = claimant(request.command, &header.broker_name, &header.broker_addr);
    let has_field = |name| request.command.ext_fields.get(name).is_some();
    let is_delta = has_field(trireme_fields::IS_INCREMENTAL);
    let applicant = masters::applicant(request, &header, &new, probed_master);
    let mut table = state.table.write();
    if let Some(response) =
        applicant.and_then(|applicant| masters::check_admission(state, &table, request, applicant))
    {
        return response;
    }
    let evaluated =
        claimant.map(|claimant| (claimant, state.group_file.names.lock().evaluate_claim(&table, claimant)));
    if let Some((claimant, decision)) = evaluated
        && let Some(response) = apply_decision(state, &mut table, request, &new, claimant, decision)
    {
        return response;
    }
    // Check only after `apply_decision`, which may have removed the broker name and its topics.
    if is_delta && !table.is_delta_continuation(&new) {
        // The broker sends all of its topics next.
        return Ok(success());
    }
    let is_first = table.data_version(&broker).is_none();
    let accepts_deltas =
        table.accepts_deltas() && (is_delta || has_field(trireme_fields::SUPPORTS_INCREMENTAL));
    // Displaced: left without any id. RocketMQ's replicas also take id 0 from each other, but keep another id.
    let was_displaced = !is_first && is_classic && !table.has_broker_id(&new.broker_name, &broker.address);
    let contender = table.owner(&new.broker_name, new.broker_id).filter(|owner| *owner != broker.address);
    let contender = contender.map(str::to_owned);
    let is_arrival = !table.brokers.contains_key(&new.broker_name);
    let registered = table.register(new, state.runtime.now());
    if matches!(registered, RegistrationResult::Accepted { .. }) {
        state.group_file.change(|names| {
            if is_arrival {
                let store = applicant.filter(|master| !master.is_copy).and_then(|master| master.store);
                names.record_arrival(&table, &header.broker_name, &broker, store, state.runtime.unix_ms());
            }
            applicant
                .into_iter()
                .for_each(|applicant| names.record_owner(&table, applicant, state.runtime.now()));
            match evaluated {
                Some((claimant, decision)) => names.record_claim(&table, claimant, decision),
                None => names.record_non_member(&header.broker_name, &header.broker_addr),
            }
        });
    }
    drop(table);
    // RocketMQ silently ignores such a registration. Trireme's masters are told that they have no route.
    if let Some(applicant) = applicant.filter(|applicant| applicant.store.is_some())
        && matches!(registered, RegistrationResult::Fenced { .. } | RegistrationResult::ForeignProcess)
    {
        return Err(masters::refuse(state, request, applicant, NameTaken::Fenced));
    }
    let is_fenced = is_classic && matches!(registered, RegistrationResult::Fenced { .. });
    if registered == RegistrationResult::ForeignProcess
        || ((was_displaced || is_fenced) && contender.is_some())
    {
        record_id_conflict(state, request, &header, contender.as_deref());
    }
    match registered {
        RegistrationResult::Accepted { master, min_id_change } => {
            if is_first {
                state.forgotten.lock().remove(&header.broker_name);
                tracing::info!(
                    cluster = broker.cluster, address = broker.address, name = %header.broker_name,
                    id = header.broker_id, state_version = version, "broker registered"
                );
            }
            min_id_change.iter().for_each(|change| state.notify_members(change));
            let mut response = registration_response(state, master);
            if accepts_deltas {
                response.ext_fields.insert(trireme_fields::SUPPORTS_INCREMENTAL, "true");
            }
            if let Some(store) = applicant.and_then(|applicant| applicant.store) {
                response.ext_fields.insert(trireme_fields::STORE_ID, &store.to_string());
            }
            Ok(response)
        }
        RegistrationResult::Fenced { by } => {
            tracing::warn!(
                address = broker.address, name = %header.broker_name, id = header.broker_id, state_version = version, by,
                "registration ignored: a broker with a newer state version owns the id"
            );
            Ok(registration_response(state, None))
        }
        RegistrationResult::ForeignProcess => {
            tracing::warn!(
                address = broker.address, name = %header.broker_name, id = header.broker_id, state_version = version,
                "registration ignored: a live replica owns the id, and this broker does not belong to its Raft group"
            );
            Ok(registration_response(state, None))
        }
        RegistrationResult::SingleTopic => Err(RequestError::SingleTopic),
        RegistrationResult::LimitExceeded => Err(RequestError::LimitExceeded),
    }
}

/// The Raft group that a replica claims to belong to; `None` from other brokers, and from a replica without a group.
fn claimant<'a>(
    command: &'a RemotingCommand,
    broker_name: &'a str,
    address: &'a str,
) -> Option<Claimant<'a>> {
    let claim: GroupClaim =
        serde_json::from_str(command.ext_fields.get(trireme_fields::GROUP_CLAIM)?).ok()?;
    Some(Claimant { broker_name, address, claim, standbys: command.ext_fields.get(GROUP_STANDBYS) })
}

/// Applies the decision on a claim, and returns a response if the registration must not proceed. A group that takes the
/// name removes its predecessor from the routes.
fn apply_decision(
    state: &NamesrvState,
    table: &mut RouteTable,
    request: &NamesrvRequest<'_>,
    new: &Registration,
    claimant: Claimant<'_>,
    decision: ClaimDecision,
) -> Option<RequestResult> {
    let Claimant { broker_name: name, address, claim, .. } = claimant;
    match decision {
        ClaimDecision::Replaces => {
            tracing::warn!(address, name, "the broker name passes to {}", claim.identity);
            state.after_removal(
                &table.unregister_name(&new.broker.cluster, name),
                DepartureReason::Unregistered,
            );
            None
        }
        ClaimDecision::Belongs => {
            // Empty replicas of another cluster may have registered while the group was down. They must not keep its leader out.
            let waiting = table.brokers.get(name).filter(|broker| {
                broker.raft_group
                    && broker.cluster != new.broker.cluster
                    && !broker.addresses.contains_key(&MASTER_ID)
            });
            let cluster = waiting.filter(|_| new.broker_id == MASTER_ID)?.cluster.clone();
            state.after_removal(&table.unregister_name(&cluster, name), DepartureReason::Unregistered);
            None
        }
        // The replica stays in the routes under its own id, where tools find it.
        ClaimDecision::Refused(ClaimObjection::Behind { .. }) if new.broker_id != MASTER_ID => None,
        ClaimDecision::Refused(objection @ ClaimObjection::Behind { .. }) => {
            tracing::warn!(address, name, "registration as id 0 ignored: this name server {objection}");
            Some(Ok(registration_response(state, None)))
        }
        ClaimDecision::Refused(objection) => {
            if table.has_broker_id(name, address) {
                state.after_removal(&table.unregister(&new.broker), DepartureReason::Unregistered);
            }
            // A new member is refused too, until it has applied the log entry that starts the group's current generation.
            let refusal = match (objection, claim.committed) {
                (ClaimObjection::Superseded { known, claimed }, None) => {
                    RequestError::EarlierGeneration { known, claimed }
                }
                _ => RequestError::GroupRejected { broker_name: truncate_name(name), objection },
            };
            if claim.committed.is_some() {
                let (kind, request_name) = (RefusalKind::Registration, RequestCode::RegisterBroker.name());
                let refused = RefusalKey {
                    kind,
                    request: request_name,
                    code: SECOND_GROUP,
                    group: name,
                    ..RefusalKey::default()
                };
                let reason =
                    format!("{address} leads a second group under the name {name}: {}", claim.identity);
                state.record_refusal(refused, request.connection.peer(), &reason);
            }
            Some(Err(refusal))
        }
    }
}

/// Records that two processes claim one id of a broker name. Routes then have only one of them, or each in turn.
fn record_id_conflict(
    state: &NamesrvState,
    request: &NamesrvRequest<'_>,
    header: &RegisterBrokerRequestHeader,
    contender: Option<&str>,
) {
    let RegisterBrokerRequestHeader { broker_addr, broker_name, broker_id, .. } = header;
    let contender = contender.unwrap_or("a group in another cluster");
    let reason =
        format!("{broker_addr} registers as id {broker_id} of {broker_name}, and so does {contender}");
    record_conflict(state, request, broker_name, &reason);
}

/// Records a conflict over a broker name for `mqadmin doctor`.
pub(super) fn record_conflict(
    state: &NamesrvState,
    request: &NamesrvRequest<'_>,
    broker_name: &str,
    reason: &str,
) {
    let (kind, name) = (RefusalKind::Registration, RequestCode::RegisterBroker.name());
    let refused =
        RefusalKey { kind, request: name, code: "CONFLICT", group: broker_name, ..RefusalKey::default() };
    state.record_refusal(refused, request.connection.peer(), &reason);
}

fn registration_response(state: &NamesrvState, master: Option<MasterAddresses>) -> RemotingCommand {
    let header =
        master.map_or_else(RegisterBrokerResponseHeader::default, |master| RegisterBrokerResponseHeader {
            ha_server_addr: Some(Text::from(master.ha_address)),
            master_addr: Some(Text::from(master.address)),
        });
    let response = success().with_header(&header);
    if !state.config.read().namesrv.return_order_topic_config_to_broker {
        return response;
    }
    let order = state.kv.read().namespace(ORDER_TOPIC_CONFIG).cloned();
    match order {
        Some(table) => response.with_body(KVTable { table }.to_json()),
        None => response,
    }
}

fn registration(
    header: &RegisterBrokerRequestHeader,
    request: &NamesrvRequest<'_>,
) -> Result<Registration, RequestError> {
    let command = request.command;
    if header.body_crc32 != 0 && i64::from(body_crc(&command.body)) != i64::from(header.body_crc32) {
        return Err(RequestError::BodyCrc);
    }
    let compressed = header.compressed || command.body.first() == Some(&ZLIB);
    let body = RegisterBrokerBody::decode_versioned(&command.body, command.version, compressed)?;
    let wrapper = body.topic_config_serialize_wrapper;
    let heartbeat_timeout = header
        .heartbeat_timeout_millis
        .map(|millis| millis.clamp(1, HEARTBEAT_TIMEOUT_MAX_MS).unsigned_abs());
    let field = |name: &str| command.ext_fields.get(name).filter(|text| !text.is_empty()).map(str::to_owned);
    Ok(Registration {
        broker: broker(&header.cluster_name, &header.broker_addr),
        broker_name: header.broker_name.to_string(),
        broker_id: header.broker_id,
        ha_address: header.ha_server_addr.to_string(),
        advertised: AdvertisedAddresses {
            external: field(trireme_fields::EXTERNAL_ADDRESS),
            group: field(trireme_fields::GROUP_ADDRESS),
            group_external: field(trireme_fields::GROUP_EXTERNAL_ADDRESS),
            replica_id: field(trireme_fields::REPLICA_ID).and_then(|id| id.parse().ok()).filter(|id| *id > 0),
        },
        zone: field(ZONE_NAME),
        heartbeat_timeout: heartbeat_timeout.map(Duration::from_millis),
        acting_master: header.enable_acting_master,
        raft_group: command.ext_fields.get(RAFT_GROUP).is_some_and(|raft| raft.eq_ignore_ascii_case("true")),
        data_version: wrapper.data_version,
        topics: wrapper
            .topic_config_table
            .into_iter()
            .map(|(key, topic)| named_queues(key, &topic))
            .collect(),
        mappings: wrapper.topic_queue_mapping_info_map,
        filter_servers: Some(body.filter_server_list),
        connection: request.connection.id(),
    })
}

pub(super) fn unregister(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    let header: UnRegisterBrokerRequestHeader = command.header()?;
    let removal = state.table.write().unregister(&broker(&header.cluster_name, &header.broker_addr));
    state.after_removal(&removal, DepartureReason::Unregistered);
    Ok(success())
}

pub(super) fn heartbeat(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    let header: BrokerHeartbeatRequestHeader = command.header()?;
    state.table.write().heartbeat(&broker(&header.cluster_name, &header.broker_addr), state.runtime.now());
    Ok(success())
}

/// QUERY_DATA_VERSION. A replica also uses it to report its group's commit point, and to learn which group owns its
/// name.
pub(super) fn query_data_version(state: &NamesrvState, request: &NamesrvRequest<'_>) -> RequestResult {
    let command = request.command;
    if let Some(view) = command.ext_fields.get(GROUP_VIEW) {
        state.waiting_replicas.lock().record(request.connection.id(), view, state.runtime.now());
        return Ok(success());
    }
    let header: QueryDataVersionRequestHeader = command.header()?;
    let reported = DataVersion::from_json(&command.body)?;
    let broker = broker(&header.cluster_name, &header.broker_addr);
    let mut table = state.table.write();
    table.heartbeat(&broker, state.runtime.now());
    let known = table.data_version(&broker);
    let mut response =
        success().with_header(&QueryDataVersionResponseHeader { changed: known != Some(reported) });
    if command.ext_fields.contains(trireme_fields::GROUP_CLAIM) {
        let claimant = claimant(command, &header.broker_name, &header.broker_addr);
        if let Some(claimant) = claimant {
            state.group_file.change(|names| {
                // Only a registration transfers the name to another group, because it also replaces the routes.
                if names.evaluate_claim(&table, claimant) == ClaimDecision::Belongs {
                    names.record_claim(&table, claimant, ClaimDecision::Belongs);
                }
            });
        }
        let claim = claimant.map(|claimant| claimant.claim).unwrap_or_default();
        let names = state.group_file.names.lock();
        let standbys = serde_json::to_string(&names.standbys(&header.broker_name));
        response.ext_fields.insert(GROUP_STANDBYS, &standbys.expect("numeric keys serialize to JSON"));
        let group = names.last_group(&table, &header.broker_name, claim);
        response
            .ext_fields
            .insert(trireme_fields::KNOWN_GROUP, &serde_json::to_string(&group).expect("serializes to JSON"));
    }
    drop(table);
    Ok(match known {
        Some(version) => response.with_body(version.to_json()),
        None => response,
    })
}

pub(super) fn member_group(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    let header: GetBrokerMemberGroupRequestHeader = command.header()?;
    let group = state.table.read().member_group(&header.cluster_name, &header.broker_name);
    let body = GetBrokerMemberGroupResponseBody { broker_member_group: Some(group) };
    Ok(success().with_body(body.to_json()))
}

fn broker(cluster: &Text, address: &Text) -> BrokerAddress {
    BrokerAddress { cluster: cluster.to_string(), address: address.to_string() }
}

/// A topic's name and queues. `key` is the fallback for a missing name.
fn named_queues(key: String, topic: &TopicConfig) -> (String, TopicQueues) {
    let name = if topic.topic_name.is_empty() { key } else { topic.topic_name.clone() };
    let queues = TopicQueues {
        read_nums: topic.read_queue_nums,
        write_nums: topic.write_queue_nums,
        perm: topic.perm,
        sys_flag: topic.topic_sys_flag,
        is_ordered: topic.order || topic.attributes.get(MESSAGE_TYPE).is_some_and(|kind| kind == "FIFO"),
        is_lite: topic.attributes.get(MESSAGE_TYPE).is_some_and(|kind| kind == "LITE"),
        is_write_perm_wiped: false,
    };
    (name, queues.with_clamped_counts())
}
