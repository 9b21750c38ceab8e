//! Requests of clients and tools: routes, the cluster, lists of topics.
//!
//! A *second name* is an alias of a Raft group's broker name, at which producers retry. A *group address* leads to any replica.

use diagnostics::{
    DEPARTED_BROKERS, DISPLACED_BROKERS, KNOWN_GROUPS, LOST_BROKERS, LostBroker, NAME_SERVER_FACTS, REFUSALS,
    WAITING_REPLICAS,
};
use protocol::body::{STANDARD_JSON_VERSION, TopicList, TopicRouteData};
use protocol::header::{GetRouteInfoRequestHeader, GetTopicsByClusterRequestHeader, ZONE_NAME};
use protocol::json::{Dialect, Json};
use protocol::{Bytes, LanguageCode, RemotingCommand, RequestCode, trireme_fields};

use super::{NamesrvRequest, RequestResult, success, tool_connection};
use crate::error::{RequestError, truncate_name};
use crate::kv_config::ORDER_TOPIC_CONFIG;
use crate::placeholders;
use crate::route_cache::RouteVariant;
use crate::route_table::RouteTable;
use crate::route_table::advertised::RouteAudience;
use crate::route_table::route::retain_zone;
use crate::route_table::second_name;
use crate::route_table::topics::UnitTopics;
use crate::state::NamesrvState;

pub(super) fn route(state: &NamesrvState, request: &NamesrvRequest<'_>) -> RequestResult {
    let command = request.command;
    let header: GetRouteInfoRequestHeader = command.header()?;
    let config = state.config();
    let wait = config.namesrv.wait_seconds_for_service.duration();
    if config.namesrv.need_wait_for_service
        && state.runtime.now().saturating_duration_since(state.started) < wait
    {
        return Err(RequestError::NotReady);
    }
    let standard = command.version >= STANDARD_JSON_VERSION || header.accept_standard_json_only == Some(true);
    let dialect = if standard { Dialect::Standard } else { Dialect::FastJson };
    let is_tool = tool_connection::expects_cluster_info_masters(state, request);
    let has_second_name = config.namesrv.raft_group_second_name_enable
        && !is_tool
        && second_name::is_java_client(command, header.accept_standard_json_only);
    let wants_leader = is_tool || command.ext_fields.get(trireme_fields::REAL_LEADER) == Some("true");
    let audience = RouteAudience { is_external: request.is_external, wants_leader };
    let keep_queues_enabled = config.namesrv.ordered_topic_keep_queues;
    let keeps_down_queues = keep_queues_enabled && follows_order_conf(command, &header);
    let may_be_proxy = keeps_down_queues && placeholders::may_be_proxy(command);
    let variant = RouteVariant { dialect, has_second_name, keeps_down_queues, may_be_proxy, audience };
    // Hold one lock for the body and `DOWN_BROKERS`, so that a broker name that leaves or returns is in one of them.
    let table = state.table.read();
    let body = match zone_of(command) {
        Some(zone) => zone_route(state, &table, &header.topic, zone, variant),
        None => cached_route(state, &table, &header.topic, variant),
    };
    let body = body.ok_or_else(|| RequestError::TopicUnknown { topic: truncate_name(&header.topic) })?;
    let mut response = success().with_body(body);
    if keep_queues_enabled
        && command.ext_fields.contains(trireme_fields::DOWN_BROKERS)
        && let Some(down) = table.down_queues_conf(&header.topic)
    {
        response.ext_fields.insert(trireme_fields::DOWN_BROKERS, &down);
    }
    Ok(response)
}

/// Whether the client learns of down broker names through the route's `orderTopicConf`. Trireme's programs request standard
/// JSON, and get `DOWN_BROKERS`. Go's client would not notice the removal of `orderTopicConf`, and would not retry
/// a send without a key. Source: rocketmq-client-go `TopicRouteData.equals` and `defaultProducer.sendSync`.
fn follows_order_conf(request: &RemotingCommand, header: &GetRouteInfoRequestHeader) -> bool {
    header.accept_standard_json_only.is_none() && request.language != LanguageCode::Go
}

/// The zone that the client restricts itself to, if any.
fn zone_of(command: &RemotingCommand) -> Option<&str> {
    let is_zone_mode =
        command.ext_fields.get("__ZONE_MODE").is_some_and(|mode| mode.eq_ignore_ascii_case("true"));
    command.ext_fields.get(ZONE_NAME).filter(|zone| is_zone_mode && !zone.is_empty())
}

fn cached_route(
    state: &NamesrvState,
    table: &RouteTable,
    topic: &str,
    variant: RouteVariant,
) -> Option<Bytes> {
    if let Some(body) = state.cache.lock().get(table.generation(), topic, variant) {
        state.counters.count_cache_hit();
        return Some(body);
    }
    let body = current_route(state, table, topic, None, variant)?.to_json_as(variant.dialect);
    state.cache.lock().put(table.generation(), topic, variant, body.clone());
    Some(body)
}

fn zone_route(
    state: &NamesrvState,
    table: &RouteTable,
    topic: &str,
    zone: &str,
    variant: RouteVariant,
) -> Option<Bytes> {
    Some(current_route(state, table, topic, Some(zone), variant)?.to_json_as(variant.dialect))
}

fn current_route(
    state: &NamesrvState,
    table: &RouteTable,
    topic: &str,
    zone: Option<&str>,
    variant: RouteVariant,
) -> Option<TopicRouteData> {
    let mut route = table.route(topic)?;
    // Read the order configuration under the table's lock: a change to it invalidates the route cache afterwards.
    route.order_topic_conf = order_conf(state, topic);
    let is_configured = route.order_topic_conf.is_some();
    if !is_configured && variant.keeps_down_queues {
        route.order_topic_conf = table.order_conf_in_outage(topic, zone);
    }
    if variant.has_second_name
        && route.broker_datas.iter().all(|data| table.group_address(data, variant.audience).is_none())
    {
        table.add_second_name(topic, &mut route);
    }
    route.broker_datas.iter_mut().for_each(|data| table.advertise(data, variant.audience));
    if let Some(zone) = zone {
        retain_zone(&mut route, zone);
    }
    if !is_configured && variant.may_be_proxy {
        placeholders::add(&mut route);
    }
    Some(route)
}

fn order_conf(state: &NamesrvState, topic: &str) -> Option<String> {
    let is_enabled = state.config.read().namesrv.order_message_enable;
    is_enabled.then(|| state.kv.read().get(ORDER_TOPIC_CONFIG, topic).map(str::to_owned)).flatten()
}

pub(super) fn cluster_info(state: &NamesrvState, request: &NamesrvRequest<'_>) -> RequestResult {
    tool_connection::record_cluster_info(state, request);
    // Tools assume that each address is one process, so list no group address.
    let audience = RouteAudience { is_external: request.is_external, wants_leader: true };
    let table = state.table.read();
    let mut info = table.cluster_info();
    info.broker_addr_table.values_mut().for_each(|data| table.advertise(data, audience));
    drop(table);
    let response = success().with_body(info.to_json());
    if !request.command.ext_fields.contains(LOST_BROKERS) {
        return Ok(response);
    }
    let now = state.runtime.now();
    let lost = lost_brokers(state, None);
    let departed =
        serde_json::to_string(&state.departures.lock().recent(now)).expect("all map keys are strings");
    let response = response.with_ext(LOST_BROKERS, &lost).with_ext(DEPARTED_BROKERS, &departed);
    if request.is_external {
        return Ok(response);
    }
    let table = state.table.read();
    let names = state.group_file.names.lock();
    let groups = serde_json::to_string(&names.known_groups(&table)).expect("all map keys are strings");
    let mut displaced_brokers = table.displaced_brokers();
    displaced_brokers.extend(names.refused(now));
    let displaced_brokers = serde_json::to_string(&displaced_brokers).expect("all map keys are strings");
    drop(names);
    drop(table);
    let response = response.with_ext(KNOWN_GROUPS, &groups).with_ext(DISPLACED_BROKERS, &displaced_brokers);
    let waiting =
        serde_json::to_string(&state.waiting_replicas.lock().recent(now)).expect("serializes to JSON");
    let response = response.with_ext(WAITING_REPLICAS, &waiting);
    let doctor_facts = state.doctor_facts(state.guard.key_with_other_password(request, now));
    let doctor_facts = serde_json::to_string(&doctor_facts).expect("serializes to JSON");
    let response = response.with_ext(NAME_SERVER_FACTS, &doctor_facts);
    let refusals = state.refusals.lock().recent(now);
    Ok(response.with_ext(REFUSALS, &serde_json::to_string(&refusals).expect("serializes to JSON")))
}

/// The broker names that are down, as JSON. With a topic, the names that did not have it are left out.
pub(super) fn lost_brokers(state: &NamesrvState, topic: Option<&str>) -> String {
    let now_ms = state.runtime.unix_ms();
    let table = state.table.read();
    let names = state.group_file.names.lock();
    let mut lost = names.absent(&table, state.started_ms, now_ms);
    // Ordered sends fail while their broker name is down. So report that name even if `names` has no record of it, as
    // after an upgrade.
    for (name, last) in table.down_brokers_of_ordered_topics() {
        lost.entry(name).or_insert_with(|| LostBroker {
            cluster: last.cluster.clone(),
            address: last.address.clone(),
            ago_ms: (now_ms - state.started_ms).max(0),
            ..LostBroker::default()
        });
    }
    lost.retain(|name, _| topic.is_none_or(|topic| names.may_have_had_topic(name, topic)));
    serde_json::to_string(&lost).expect("all map keys are strings")
}

pub(super) fn all_topics(state: &NamesrvState) -> RequestResult {
    if !state.config.read().namesrv.enable_all_topic_list {
        return Err(RequestError::ListDisabled);
    }
    Ok(list_response(state.table.read().all_topics(), None))
}

pub(super) fn topics_of_cluster(state: &NamesrvState, command: &RemotingCommand) -> RequestResult {
    check_lists_enabled(state)?;
    let header: GetTopicsByClusterRequestHeader = command.header()?;
    Ok(list_response(state.table.read().topics_of_cluster(&header.cluster), None))
}

pub(super) fn system_topics(state: &NamesrvState, request: &NamesrvRequest<'_>) -> RequestResult {
    check_lists_enabled(state)?;
    let table = state.table.read();
    let (topics, address) = table.system_topics();
    let external =
        address.as_ref().filter(|_| request.is_external).and_then(|inner| table.external_address(inner));
    drop(table);
    Ok(list_response(topics, external.or(address)))
}

pub(super) fn unit_topics(state: &NamesrvState, code: RequestCode) -> RequestResult {
    check_lists_enabled(state)?;
    let which = match code {
        RequestCode::GetUnitTopicList => UnitTopics::Unit,
        RequestCode::GetHasUnitSubTopicList => UnitTopics::HasUnitSubscription,
        _ => UnitTopics::HasUnitSubscriptionAndNoUnit,
    };
    Ok(list_response(state.table.read().unit_topics(which), None))
}

fn check_lists_enabled(state: &NamesrvState) -> Result<(), RequestError> {
    if state.config.read().namesrv.enable_topic_list { Ok(()) } else { Err(RequestError::ListDisabled) }
}

fn list_response(topics: Vec<String>, broker_addr: Option<String>) -> RemotingCommand {
    let list = TopicList { topic_list: topics.into_iter().collect(), broker_addr };
    success().with_body(list.to_json())
}
