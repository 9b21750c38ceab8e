//! Validates a pull and determines its filter. The checks run in the order of RocketMQ's `PullMessageProcessor`.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use protocol::body::{EXPRESSION_TAG, MessageModel};
use protocol::header::PullMessageRequestHeader;
use protocol::sys_flag::pull as flags;
use protocol::{perm, topic};

use super::filter_memory::FilterMemoryPermit;
use super::response::PullResult;
use super::{PullRequest, PullService};
use crate::clients::{
    EXPRESSION_BYTES_MAX, FilterError, FilterSource, MixedFilterRead, Subscription, SubscriptionFilter,
};
use crate::config::Config;
use crate::error::BrokerError;
use crate::metadata::consumer_group::Group;
use crate::metadata::topic::Topic;
use crate::request::Responder;

/// The longest wait of a pull, whatever the client requests; RocketMQ's clients request 15 to 30 s.
const HOLD_MAX: Duration = Duration::from_secs(120);

/// The filter that matches everything, shared by all pulls without tags.
pub(crate) static MATCH_ALL: LazyLock<Arc<SubscriptionFilter>> =
    LazyLock::new(|| Arc::new(SubscriptionFilter::All));

type RefusedPull = (BrokerError, Responder<PullResult>);

struct CheckedHeader {
    topic: Arc<Topic>,
    queue: u32,
    filter: Arc<SubscriptionFilter>,
    filter_permit: Option<FilterMemoryPermit>,
    subscription: Option<Arc<Subscription>>,
}

impl PullService {
    pub(crate) fn check(
        &self,
        header: &PullMessageRequestHeader,
        group: Arc<Group>,
        reply: Responder<PullResult>,
    ) -> Result<PullRequest, RefusedPull> {
        let CheckedHeader { topic, queue, filter, filter_permit, subscription } =
            match self.check_header(header, &group) {
                Ok(checked) => checked,
                Err(error) => return Err((error, reply)),
            };
        let bytes_max = header.max_msg_bytes.and_then(|bytes| usize::try_from(bytes).ok());
        Ok(PullRequest {
            reply,
            light_first_position: self.light_first_position(&topic),
            downloads: 0,
            topic,
            queue,
            group,
            offset: header.queue_offset,
            count_max: usize::try_from(header.max_msg_nums).unwrap_or(0).max(1),
            bytes_max: bytes_max.filter(|bytes| *bytes > 0),
            filter,
            _filter_permit: filter_permit,
            subscription,
            commit: offset_to_commit(header),
            hold_until: self.hold_until(header.sys_flag, header.suspend_timeout_millis),
            has_passed_read_barrier: false,
            is_blocked_by_other_filter: false,
        })
    }

    fn check_header(
        &self,
        header: &PullMessageRequestHeader,
        group: &Group,
    ) -> Result<CheckedHeader, BrokerError> {
        let parts = &self.parts;
        let group_name = || header.consumer_group.as_str().to_owned();
        if !perm::is_readable(parts.config.get().broker.broker_permission) {
            return Err(BrokerError::BrokerNotReadable);
        }
        if !group.config.consume_enable {
            return Err(BrokerError::ConsumeDisabled { group: group_name() });
        }
        let topic = parts.topics.get_or_light(&header.topic, &parts.store, &parts.config);
        let topic =
            topic.ok_or_else(|| BrokerError::TopicUnknown { topic: header.topic.as_str().to_owned() })?;
        if !topic.is_readable() {
            return Err(BrokerError::TopicNotReadable { topic: topic.name().to_owned() });
        }
        if parts.groups.table.read().is_forbidden(&header.consumer_group, topic.name()) {
            return Err(BrokerError::GroupForbidden { group: group_name(), topic: topic.name().to_owned() });
        }
        let queue = check_queue(&topic, header.queue_id)?;
        if header.sys_flag & flags::SUBSCRIPTION != 0 {
            let filter_permit =
                self.filter_memory.reserve(header.subscription.as_deref().unwrap_or_default())?;
            let filter = self.filter_for_retry_topic(
                &topic,
                filter_from_request(
                    &parts.config.get(),
                    header.expression_type.as_deref(),
                    header.subscription.as_deref(),
                )?,
            );
            return Ok(CheckedHeader { topic, queue, filter, filter_permit, subscription: None });
        }
        let subscription = self.registered_subscription(header, group)?;
        let missing = |error: &FilterError| BrokerError::FilterMissing { reason: error.to_string() };
        let filter = Arc::clone(subscription.filter.as_ref().map_err(missing)?);
        let filter = self.filter_for_retry_topic(&topic, filter);
        Ok(CheckedHeader { topic, queue, filter, filter_permit: None, subscription: Some(subscription) })
    }

    /// Updates a pull's filter before each read, because members may have joined or left while it waited. If the members' filters
    /// differ, returns how to read without skipping another member's messages.
    pub(crate) fn update_filter(&self, pull: &mut PullRequest) -> Option<MixedFilterRead> {
        let clients = &self.parts.clients;
        let group = &pull.group.config.group_name;
        let topic = pull.topic.name();
        if !clients.has_filter_changes() {
            return None;
        }
        let connection_id = pull.reply.caller().connection_id();
        if topic::is_retry(topic) {
            return clients.mixed_retry_read(group, topic, connection_id, &pull.filter);
        }
        let Some(subscription) = &pull.subscription else {
            return clients.mixed_read(group, topic, FilterSource::Pull(&pull.filter, connection_id));
        };
        let mixed = clients.mixed_read(group, topic, FilterSource::Connection(connection_id));
        let successor = || clients.replacement_for_unused_filter(group, &subscription.data);
        if let Some(filter) = mixed.as_ref().map(|mixed| Arc::clone(&mixed.wake_filter)).or_else(successor) {
            pull.filter = filter;
        }
        mixed
    }

    /// The filter for a retry topic, to which clients subscribe without one. With `filterSupportRetry`, a message is
    /// redelivered only if it still matches the group's filter. Source: RocketMQ `ExpressionForRetryMessageFilter`,
    /// which never takes effect: it expects an expression in the retry topic's own subscription, and no client sends
    /// one.
    fn filter_for_retry_topic(
        &self,
        topic: &Topic,
        filter: Arc<SubscriptionFilter>,
    ) -> Arc<SubscriptionFilter> {
        let group = topic.name().strip_prefix(topic::RETRY_PREFIX);
        let Some(group) = group.filter(|_| self.parts.config.get().broker.filter_retries) else {
            return filter;
        };
        let filters = self.parts.clients.read().property_filters(group);
        if filters.is_empty() { filter } else { Arc::new(SubscriptionFilter::Retried(filters)) }
    }

    /// The group's subscription to the topic, from its heartbeats.
    fn registered_subscription(
        &self,
        header: &PullMessageRequestHeader,
        group: &Group,
    ) -> Result<Arc<Subscription>, BrokerError> {
        let group_name = || header.consumer_group.as_str().to_owned();
        let topic_name = || header.topic.as_str().to_owned();
        let found = self.parts.clients.read().subscription(&header.consumer_group, &header.topic);
        let (settings, subscription) =
            found.ok_or_else(|| BrokerError::SubscriptionUnknown { group: group_name() })?;
        if !group.config.consume_broadcast_enable && settings.message_model == MessageModel::Broadcasting {
            return Err(BrokerError::BroadcastDisabled { group: group_name() });
        }
        let unsubscribed = || BrokerError::TopicUnsubscribed { group: group_name(), topic: topic_name() };
        let subscription = subscription.ok_or_else(unsubscribed)?;
        let (current, requested) = (subscription.data.sub_version, header.sub_version);
        if current < requested {
            return Err(BrokerError::SubscriptionOutdated {
                group: group_name(),
                topic: topic_name(),
                current,
                requested,
            });
        }
        if !subscription.data.is_tag() {
            check_filter_supported(
                &self.parts.config.get(),
                subscription.data.expression_type.as_deref().unwrap_or_default(),
            )?;
        }
        Ok(subscription)
    }

    /// The end of the long poll; `None` if the pull does not wait.
    fn hold_until(&self, sys_flag: i32, requested_ms: i64) -> Option<Instant> {
        if sys_flag & flags::SUSPEND == 0 {
            return None;
        }
        let config = self.parts.config.get();
        let requested = Duration::from_millis(u64::try_from(requested_ms).unwrap_or(0));
        let hold = if config.broker.long_polling {
            requested.min(HOLD_MAX)
        } else {
            config.broker.short_polling.duration()
        };
        (hold > Duration::ZERO).then(|| self.parts.runtime.now() + hold)
    }
}

pub(crate) fn filter_from_request(
    config: &Config,
    expression_type: Option<&str>,
    expression: Option<&str>,
) -> Result<Arc<SubscriptionFilter>, BrokerError> {
    let (expression_type, expression) = (expression_type.unwrap_or_default(), expression.unwrap_or_default());
    if !matches!(expression_type, "" | EXPRESSION_TAG) {
        check_filter_supported(config, expression_type)?;
    } else if expression.is_empty() || expression == "*" {
        return Ok(Arc::clone(&MATCH_ALL));
    }
    let malformed =
        || BrokerError::SubscriptionMalformed { expression: expression.chars().take(256).collect() };
    if expression.len() > EXPRESSION_BYTES_MAX {
        return Err(malformed());
    }
    Ok(Arc::new(SubscriptionFilter::parse(expression_type, expression).map_err(|_| malformed())?))
}

fn check_filter_supported(config: &Config, expression_type: &str) -> Result<(), BrokerError> {
    if config.broker.property_filter {
        return Ok(());
    }
    Err(BrokerError::FilterUnsupported(expression_type.chars().take(64).collect()))
}

fn offset_to_commit(header: &PullMessageRequestHeader) -> Option<i64> {
    let has_offset = header.sys_flag & flags::COMMIT_OFFSET != 0 && header.commit_offset >= 0;
    has_offset.then_some(header.commit_offset)
}

fn check_queue(topic: &Topic, requested: i32) -> Result<u32, BrokerError> {
    let queues = topic.read_queues();
    let illegal = || BrokerError::QueueIllegal { topic: topic.name().to_owned(), queue: requested, queues };
    u32::try_from(requested).ok().filter(|queue| *queue < queues).ok_or_else(illegal)
}
