//! Admin requests that create, update and list topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::body::{
    Body, CreateTopicListRequestBody, TopicConfig, TopicConfigAndMappingSerializeWrapper,
    TopicConfigAndQueueMapping, TopicFilterType, TopicList,
};
use protocol::header::{CreateTopicRequestHeader, GetTopicConfigRequestHeader};
use protocol::{RequestCode, json, topic};

use crate::config::queue_mapping::{MappingError, QueueMapping};
use crate::consume::lite::delete_lite_topics;
use crate::error::BrokerError;
use crate::log::fence;
use crate::metadata::initial_offset::StartOffsetSeeder;
use crate::metadata::topic::Topic;
use crate::metadata::topic::attributes;
use crate::metadata::topic::attributes::Attributes;
use crate::parts::BrokerParts;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, header_and_body, success};

/// The seeder gives a new topic offsets for the consumer groups that already consume it on other broker names.
type CreationContext = (Arc<BrokerParts>, Arc<StartOffsetSeeder>);

pub(super) fn handlers(parts: &Arc<BrokerParts>, offset_seeder: &Arc<StartOffsetSeeder>) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    use RequestCode as Code;
    let creation = (Arc::clone(parts), Arc::clone(offset_seeder));
    vec![
        HandlerSpec::new(Code::UpdateAndCreateTopic, Change, Runner::task(&creation, update)),
        HandlerSpec::new(Code::UpdateAndCreateTopicList, Change, Runner::task(&creation, update_list))
            .audited(header_and_body),
        HandlerSpec::new(Code::UpdateAndCreateStaticTopic, Change, Runner::task(&creation, update_static))
            .audited(header_and_body),
        HandlerSpec::new(Code::CleanUnusedTopic, Change, Runner::task(parts, delete_unused)),
        HandlerSpec::new(Code::GetAllTopicConfig, Read, Runner::worker(parts, get_all)),
        HandlerSpec::new(Code::GetTopicConfig, Read, Runner::inline(parts, get)),
        HandlerSpec::new(Code::GetSystemTopicListFromBroker, Read, Runner::inline(parts, system_list))
            .served_by_followers(),
    ]
}

/// UPDATE_AND_CREATE_TOPIC. Responds after registering at the name servers.
async fn update((parts, offset_seeder): CreationContext, request: Request) -> HandlerResult {
    let header: CreateTopicRequestHeader = request.header()?;
    let changes = attributes::parse(header.attributes.as_deref().unwrap_or_default())?;
    let existing = parts.metadata.topics.get(&header.topic);
    let attributes = merged_attributes(&parts, existing.as_deref(), &changes)?;
    let mut config = TopicConfig { attributes, ..config_of(&header)? };
    preserve_static_queues(existing.as_deref(), &mut config);
    put(&parts, &offset_seeder, vec![config]).await?;
    Ok(success())
}

fn merged_attributes(
    parts: &BrokerParts,
    existing: Option<&Topic>,
    changes: &Attributes,
) -> Result<Attributes, BrokerError> {
    if !parts.config.get().broker.mixed_message_type {
        attributes::refuse_mixed(changes)?;
    }
    if changes.contains_key("+reserve.time") && !parts.config.get().tiered.is_configured() {
        tracing::warn!(
            "reserve.time has no effect without tiered storage: messages expire after fileReservedTime"
        );
    }
    attributes::alter(existing.map(|topic| &topic.config.attributes), changes)
}

/// Keeps a static topic's queue counts: consumers of its logical queues would not see messages in an unmapped queue. The
/// request still succeeds, because rocketmq-streams sends the cluster-wide total to each broker name.
fn preserve_static_queues(existing: Option<&Topic>, config: &mut TopicConfig) {
    let Some(existing) = existing.filter(|topic| topic.mapping().is_some()) else { return };
    let kept = (existing.config.read_queue_nums, existing.config.write_queue_nums);
    let asked = (config.read_queue_nums, config.write_queue_nums);
    if asked != kept {
        let topic = existing.name();
        tracing::warn!(
            topic,
            ?asked,
            ?kept,
            "the queue count of a static topic is unchanged; add queues with updateStaticTopic"
        );
        (config.read_queue_nums, config.write_queue_nums) = kept;
    }
}

async fn update_static((parts, offset_seeder): CreationContext, request: Request) -> HandlerResult {
    let header: CreateTopicRequestHeader = request.header()?;
    let detail = json::parse(request.body())?;
    let mapping = match detail.field("bname").and_then(json::Value::as_str) {
        Some(name) if name == &*parts.identity.broker => QueueMapping::from_detail(&detail),
        Some(name) => Err(MappingError::OtherBroker(name.chars().take(64).collect())),
        None => Err(MappingError::Malformed("bname")),
    };
    let mapping = mapping.map_err(|source| BrokerError::static_topic(&header.topic, source))?;
    let config = config_of(&header)?;
    let growing = offset_seeder.new_or_enlarged_topics(std::slice::from_ref(&config));
    parts.metadata.topic_writer.put_static(config, mapping, header.force == Some(true)).await?;
    offset_seeder.seed(growing).await;
    Ok(success())
}

/// The topic that a request describes, without attributes.
fn config_of(header: &CreateTopicRequestHeader) -> Result<TopicConfig, BrokerError> {
    Ok(TopicConfig {
        topic_filter_type: filter_type(&header.topic_filter_type)?,
        topic_sys_flag: header.topic_sys_flag,
        order: header.order,
        ..TopicConfig::new(
            header.topic.as_str(),
            header.read_queue_nums,
            header.write_queue_nums,
            header.perm,
        )
    })
}

async fn update_list((parts, offset_seeder): CreationContext, request: Request) -> HandlerResult {
    let mut configs = CreateTopicListRequestBody::decode(request.body())?.topic_config_list;
    for config in &mut configs {
        let existing = parts.metadata.topics.get(&config.topic_name);
        preserve_static_queues(existing.as_deref(), config);
        config.attributes = merged_attributes(&parts, existing.as_deref(), &config.attributes)?;
    }
    put(&parts, &offset_seeder, configs).await?;
    Ok(success())
}

/// Creates or updates topics. First removes any lite topics (light queues below the topic) left by a leader that crashed while
/// deleting the topic.
async fn put(
    parts: &BrokerParts,
    offset_seeder: &StartOffsetSeeder,
    configs: Vec<TopicConfig>,
) -> Result<(), BrokerError> {
    for TopicConfig { topic_name: name, .. } in &configs {
        if parts.store.light().lite_topic_count(name) > 0 && parts.metadata.topics.get(name).is_none() {
            // A read barrier: the topic's creation may be in the log, but not applied yet.
            fence(&*parts.log).await?;
            if parts.metadata.topics.get(name).is_none()
                && (parts.log.is_raft_replica() || !parts.store.has_topic(name))
            {
                delete_lite_topics(&parts.produce.writer, name).await?;
            }
        }
    }
    let growing = offset_seeder.new_or_enlarged_topics(&configs);
    parts.metadata.topic_writer.put(configs).await?;
    offset_seeder.seed(growing).await;
    Ok(())
}

fn filter_type(text: &str) -> Result<TopicFilterType, BrokerError> {
    TopicFilterType::from_name(text).ok_or_else(|| BrokerError::Parameter {
        name: "topicFilterType",
        value: text.chars().take(64).collect(),
        allowed: "SINGLE_TAG or MULTI_TAG",
    })
}

/// CLEAN_UNUSED_TOPIC: deletes the queues of topics that have no configuration.
async fn delete_unused(parts: Arc<BrokerParts>, _request: Request) -> HandlerResult {
    let deleted = parts.metadata.topic_writer.delete_unused().await?;
    tracing::info!(?deleted, "deleted the queues of topics that are not configured");
    Ok(success())
}

/// GET_ALL_TOPIC_CONFIG, for tools and slaves.
fn get_all(parts: &Arc<BrokerParts>, _request: &Request) -> HandlerResult {
    let existing = parts.metadata.topics.read().body();
    let body = TopicConfigAndMappingSerializeWrapper {
        data_version: existing.data_version,
        topic_config_table: existing.topic_config_table,
        ..TopicConfigAndMappingSerializeWrapper::default()
    };
    Ok(success().with_body(body.encode()))
}

fn get(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let header: GetTopicConfigRequestHeader = request.header()?;
    let topic = parts.metadata.topics.get(&header.topic);
    let topic =
        topic.ok_or_else(|| BrokerError::AdminTopicUnknown { topic: header.topic.as_str().to_owned() })?;
    let config = &topic.config;
    let body = TopicConfigAndQueueMapping {
        attributes: config.attributes.clone(),
        mapping_detail: topic.mapping().map(|mapping| mapping.detail(topic.name(), &parts.identity.broker)),
        order: config.order,
        perm: config.perm,
        read_queue_nums: config.read_queue_nums,
        topic_filter_type: config.topic_filter_type,
        topic_name: config.topic_name.clone(),
        topic_sys_flag: config.topic_sys_flag,
        write_queue_nums: config.write_queue_nums,
    };
    Ok(success().with_body(body.encode()))
}

fn system_list(parts: &Arc<BrokerParts>, _request: &Request) -> HandlerResult {
    let identity = &parts.identity;
    let mut names: BTreeSet<String> = topic::SYSTEM_TOPICS.iter().map(|name| (*name).to_owned()).collect();
    names.insert(identity.cluster.to_string());
    names.insert(identity.broker.to_string());
    names.insert(format!("{}_{}", identity.cluster, topic::REPLY_SUFFIX));
    Ok(success().with_body(TopicList { topic_list: names, broker_addr: None }.encode()))
}
