//! Handlers for client heartbeats, unregistration and subscription checks.
//!
//! Invariant: when a leader responds to a heartbeat, the group and its retry topic exist, and the name servers know the
//! topic. All members of a group, new ones included, are notified of each change of its members or subscriptions.

use std::sync::Arc;

use diagnostics::{RefusalKey, RefusalKind};
use protocol::body::{
    Body, CheckClientRequestBody, ConsumerData, HeartbeatData, SubscriptionGroupConfig, TopicConfig,
};
use protocol::header::UnregisterClientRequestHeader;
use protocol::{RequestCode, perm, sys_flag, topic};

use super::filters::subscription_filter::{FilterError, SubscriptionFilter};
use super::limits::{check_client_id, check_heartbeat, check_name};
use super::manager::{Clients, HeartbeatSender};
use super::namespaces::namespace_of;
use super::relayed_clients::RelayedClients;
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::log::{BrokerLog, LogError};
use crate::metadata::consumer_group::GroupWriter;
use crate::metadata::initial_offset::{InitialOffsets, StartFrom};
use crate::metadata::topic::TopicWriter;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, success};
use crate::stats::RefusalRecorder;

/// A CHECK_CLIENT_CONFIG field. A gRPC endpoint sets it to have only its client's credentials checked. A broker returns it
/// if it requires authentication.
pub(crate) const AUTHENTICATE_ONLY_FIELD: &str = "authenticate";

pub(crate) struct HeartbeatRequests {
    pub(crate) clients: Arc<Clients>,
    pub(crate) initial_offsets: Arc<InitialOffsets>,
    pub(crate) relayed: Arc<RelayedClients>,
    pub(crate) groups: Arc<GroupWriter>,
    pub(crate) topics: Arc<TopicWriter>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) refusals: Arc<RefusalRecorder>,
}

/// Consumers send heartbeats to all replicas, so a new leader already knows them.
pub(super) fn handlers(heartbeats: &Arc<HeartbeatRequests>) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    use RequestCode as Code;
    vec![
        HandlerSpec::new(Code::HeartBeat, Change, Runner::task(heartbeats, heartbeat)).served_by_followers(),
        HandlerSpec::new(Code::UnregisterClient, Change, Runner::inline(heartbeats, unregister))
            .served_by_followers(),
        HandlerSpec::new(Code::CheckClientConfig, Read, Runner::inline(heartbeats, check_subscription))
            .served_by_followers(),
    ]
}

async fn heartbeat(service: Arc<HeartbeatRequests>, request: Request) -> HandlerResult {
    let mut data = HeartbeatData::decode(request.body())?;
    check_heartbeat(&data)?;
    if data.client_id.is_empty() {
        service.report_missing_id(&request, &data);
    }
    // A follower creates nothing: it only keeps the registry up to date, and the leader gets the same heartbeat.
    if service.log.is_leader() {
        service.create_missing(&mut data).await?;
    }
    let (language, version) = (request.command.language, request.command.version);
    let user = request.user().into();
    let channel = Arc::clone(request.caller.channel());
    let namespace = namespace_of(&request.command).into();
    let groups: Vec<String> =
        data.consumer_data_set.iter().map(|consumer| consumer.group_name.clone()).collect();
    service.clients.register(HeartbeatSender { channel, user, namespace, language, version }, data)?;
    if service.log.is_leader() {
        groups.iter().for_each(|group| {
            service.set_initial_offsets_of_added_topics(group, request.caller.connection_id())
        });
    }
    Ok(success())
}

impl HeartbeatRequests {
    /// Sets initial offsets for topics that only some members subscribe to. In a rolling deployment, old members may be
    /// assigned all queues of such a topic, so no pull would set them.
    fn set_initial_offsets_of_added_topics(&self, group: &str, connection_id: u64) {
        if let Some((settings, topics)) = self.clients.member_topics_if_group_differs(group, connection_id)
            && settings.starts_at_committed_offsets()
            && StartFrom::from_consume_from_where(settings.consume_from_where) == StartFrom::End
        {
            topics.into_iter().for_each(|topic| self.initial_offsets.start_new_group_at_end(group, topic));
        }
    }

    /// Reports a heartbeat without a client id to `mqadmin doctor`. It still succeeds, because a producer works without an id.
    fn report_missing_id(&self, request: &Request, data: &HeartbeatData) {
        let refusal_key = RefusalKey {
            kind: RefusalKind::Invalid,
            request: RequestCode::HeartBeat.name(),
            code: "CLIENT_ID_REQUIRED",
            topic: "",
            group: data.consumer_data_set.first().map_or("", |consumer| &consumer.group_name),
            user: request.user(),
            missing: &[],
        };
        let reason = "the heartbeat has no clientID, so its consumers may get no queues: give the client an id, or upgrade its library";
        self.refusals.record(refusal_key, request.caller.address(), &reason);
    }

    /// Creates missing groups and retry topics, batched into one change each because every change is a disk write.
    /// Groups that must not be created are removed from the heartbeat.
    pub(super) async fn create_missing(&self, data: &mut HeartbeatData) -> Result<(), BrokerError> {
        match self.try_create_missing(data).await {
            // The disk may be full, and the client's other groups must keep consuming to free it. The next heartbeat retries.
            Err(BrokerError::Log(error @ LogError::Unfinished(_))) => {
                tracing::warn!(client = data.client_id, %error, "cannot create a consumer group named in a heartbeat");
                Ok(())
            }
            created => created,
        }
    }

    async fn try_create_missing(&self, data: &mut HeartbeatData) -> Result<(), BrokerError> {
        let is_known = |consumer: &ConsumerData| {
            self.groups.find(&consumer.group_name).is_some_and(|group| {
                group.is_light()
                    || self.topics.table.get(&topic::retry_topic(&consumer.group_name)).is_some()
                    || !has_retry_topic(&consumer)
            })
        };
        if data.consumer_data_set.iter().all(is_known) {
            return Ok(());
        }
        data.consumer_data_set.retain(|consumer| {
            let group = &consumer.group_name;
            let checked =
                if self.groups.find(group).is_some() { Ok(()) } else { self.groups.check_auto_creation(group) };
            if let Err(error) = &checked {
                tracing::warn!(client = data.client_id, %error, "ignoring a consumer group named in a heartbeat");
            }
            checked.is_ok()
        });
        // A group that consumes light queues (LMQ) has no stored configuration and no retry topic.
        let is_light = |name: &str| self.groups.find(name).is_some_and(|group| group.is_light());
        let created: Vec<&ConsumerData> =
            data.consumer_data_set.iter().filter(|consumer| !is_light(&consumer.group_name)).collect();
        let names = created.iter().map(|consumer| &consumer.group_name);
        self.groups.create(names.map(SubscriptionGroupConfig::new).collect()).await?;
        let retry_topics =
            created.into_iter().filter(has_retry_topic).map(|consumer| self.retry_topic(consumer));
        let retry_topics = retry_topics.collect::<Result<Vec<_>, _>>()?;
        self.topics.create(retry_topics).await
    }

    fn retry_topic(&self, consumer: &ConsumerData) -> Result<TopicConfig, BrokerError> {
        let group = self
            .groups
            .table
            .get(&consumer.group_name)
            .ok_or_else(|| self.groups.missing_group_error(&consumer.group_name))?;
        let queues = group.retry_queues().max(1);
        let topic_sys_flag = if consumer.unit_mode { sys_flag::topic::UNIT_SUBSCRIPTION } else { 0 };
        let name = topic::retry_topic(&consumer.group_name);
        Ok(TopicConfig { topic_sys_flag, ..TopicConfig::new(name, queues, queues, perm::READ | perm::WRITE) })
    }
}

/// Whether the group's name is short enough to take the retry topic prefix.
fn has_retry_topic(consumer: &&ConsumerData) -> bool {
    topic::RETRY_PREFIX.len() + consumer.group_name.len() <= topic::RETRY_OR_DLQ_LEN_MAX
}

/// UNREGISTER_CLIENT: a client leaves a group.
fn unregister(service: &Arc<HeartbeatRequests>, request: &Request) -> HandlerResult {
    let header: UnregisterClientRequestHeader = request.header()?;
    let (producers, consumers) = (header.producer_group.as_deref(), header.consumer_group.as_deref());
    service.clients.unregister(request.caller.connection_id(), producers, consumers);
    if let Some(group) = consumers {
        check_client_id(&header.client_id)?;
        check_name("consumerGroup", group)?;
        service.clients.remove_copied_member(group, &header.client_id);
        service.clients.remove_client_filters(group, &header.client_id);
    }
    Ok(success())
}

/// CHECK_CLIENT_CONFIG: validates a subscription. Clients send it for non-tag expressions.
fn check_subscription(service: &Arc<HeartbeatRequests>, request: &Request) -> HandlerResult {
    if request.command.ext_fields.contains(AUTHENTICATE_ONLY_FIELD)
        && service.config.get().auth.requires_authentication()
    {
        return Ok(success().with_ext(AUTHENTICATE_ONLY_FIELD, "true"));
    }
    if request.body().is_empty() {
        return Ok(success());
    }
    let subscription = CheckClientRequestBody::decode(request.body())?.subscription_data;
    let expression_type = subscription.expression_type.as_deref().unwrap_or_default();
    if !subscription.is_tag() && !service.config.get().broker.property_filter {
        return Err(BrokerError::FilterUnsupported(expression_type.chars().take(64).collect()));
    }
    let malformed = |error: FilterError| BrokerError::FilterMalformed { reason: error.to_string() };
    SubscriptionFilter::parse(expression_type, &subscription.sub_string).map_err(malformed)?;
    Ok(success())
}
