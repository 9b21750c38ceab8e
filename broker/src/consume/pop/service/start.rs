//! Starts a pop: finds or creates its consumer group, and validates the request.

use std::sync::Arc;
use std::time::Duration;

use progress::{LeaseOwner, POP_COUNT_MAX};
use protocol::body::SubscriptionGroupConfig;
use protocol::header::PopMessageRequestHeader;
use protocol::perm;
use runtime::inherit_simulated_process;

use super::first_pop::InitMode;
use super::{PopRequest, PopService};
use crate::clients::{SubscriptionFilter, check_attempt_id};
use crate::consume::check_queue;
use crate::consume::pop::pop_result::PopResult;
use crate::consume::pop::tag_set::TagSet;
use crate::consume::pull::filter_from_request;
use crate::error::BrokerError;
use crate::metadata::consumer_group::Group;
use crate::metadata::topic::Topic;
use crate::request::{Responder, unsigned};

/// The longest wait of a pop, whatever the client requests.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(120);
/// A pop that arrives this long after its deadline is not served. Source: RocketMQ `PopMessageRequestHeader.isTimeoutTooMuch`.
const LATE_MAX_MS: i64 = 500;

struct CheckedPop {
    topic: Arc<Topic>,
    queue: Option<u32>,
    filter: Arc<SubscriptionFilter>,
}

impl PopService {
    /// Creates its group first where that is allowed, unless the request takes no messages.
    pub(in crate::consume::pop) fn pop(
        self: &Arc<Self>,
        header: PopMessageRequestHeader,
        init_mode: InitMode,
        reply: Responder<PopResult>,
    ) {
        let name = &header.consumer_group;
        if let Some(group) = self.parts.groups.find(name) {
            return self.check_and_start(&header, init_mode, group, reply);
        }
        if header.max_msg_nums == 0 {
            return match self.parts.groups.check_auto_creation(name) {
                Ok(()) => {
                    let group = Group::new(SubscriptionGroupConfig::new(name.as_str()));
                    self.check_and_start(&header, init_mode, Arc::new(group), reply)
                }
                Err(error) => reply.respond(Err(error)),
            };
        }
        let this = Arc::clone(self);
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            match this.parts.groups.get_or_create(&header.consumer_group).await {
                Ok(group) => this.check_and_start(&header, init_mode, group, reply),
                Err(error) => reply.respond(Err(error)),
            }
        }));
    }

    fn check_and_start(
        self: &Arc<Self>,
        header: &PopMessageRequestHeader,
        init_mode: InitMode,
        group: Arc<Group>,
        reply: Responder<PopResult>,
    ) {
        let now_ms = self.parts.runtime.unix_ms();
        // RocketMQ's proxy does not set `bornTime`. `advance` is how far a test has set this broker's clock ahead.
        let born_ms = if header.born_time == 0 {
            now_ms
        } else {
            header.born_time.saturating_add(self.parts.advance.ms())
        };
        let late_ms = now_ms.saturating_sub(born_ms.saturating_add(header.poll_time));
        if header.poll_time > 0 && late_ms > LATE_MAX_MS {
            return reply.respond(Ok(PopResult::Empty));
        }
        let CheckedPop { topic, queue, filter } = match self.check_pop(header, &group) {
            Ok(checked) => checked,
            Err(error) => return reply.respond(Err(error)),
        };
        let left_ms = header.poll_time.min(late_ms.saturating_neg());
        let hold = Duration::from_millis(unsigned(left_ms)).min(HOLD_MAX);
        let started_at = self.parts.runtime.now();
        let is_ordered =
            header.order || header.order_of_group == Some(true) && group.config.consume_message_orderly;
        let tags =
            TagSet::parse(header.exp.as_deref().filter(|_| matches!(*filter, SubscriptionFilter::Tags(_))));
        self.submit(PopRequest {
            reply,
            topic,
            queue,
            group,
            count_max: usize::try_from(header.max_msg_nums).unwrap_or(0),
            invisible_ms: header.invisible_time.max(0),
            owner: LeaseOwner::from_client_id(header.held_by.as_deref()),
            init_mode,
            filter,
            tags,
            // Only gRPC endpoints set this field.
            filters_redeliveries: header.order_of_group.is_some(),
            is_ordered,
            attempt_id: header.attempt_id.as_deref().filter(|id| !id.is_empty()).map(Into::into),
            deadline: started_at + hold,
            started_at,
            has_read_budget: false,
            reservation: None,
        });
    }

    /// Validates a pop, in the order of RocketMQ's `PopMessageProcessor`.
    fn check_pop(&self, header: &PopMessageRequestHeader, group: &Group) -> Result<CheckedPop, BrokerError> {
        let parts = &self.parts;
        if !perm::is_readable(parts.config.get().broker.broker_permission) {
            return Err(BrokerError::BrokerNotReadable);
        }
        if header.max_msg_nums > POP_COUNT_MAX {
            let value = header.max_msg_nums.to_string();
            return Err(BrokerError::Parameter { name: "maxMsgNums", value, allowed: "at most 32" });
        }
        check_attempt_id(header.attempt_id.as_deref().unwrap_or_default())?;
        let topic = self.topic(&header.topic);
        let topic =
            topic.ok_or_else(|| BrokerError::TopicUnknown { topic: header.topic.as_str().to_owned() })?;
        if !topic.is_readable() {
            return Err(BrokerError::TopicNotReadable { topic: topic.name().to_owned() });
        }
        let queue = (header.queue_id >= 0).then(|| check_queue(&topic, header.queue_id)).transpose()?;
        if !group.config.consume_enable {
            return Err(BrokerError::ConsumeDisabled { group: group.config.group_name.clone() });
        }
        if parts.groups.table.read().is_forbidden(&header.consumer_group, topic.name()) {
            let (group, topic) = (group.config.group_name.clone(), topic.name().to_owned());
            return Err(BrokerError::GroupForbidden { group, topic });
        }
        let (kind, expression) = (header.exp_type.as_deref(), header.exp.as_deref());
        Ok(CheckedPop { topic, queue, filter: filter_from_request(&parts.config.get(), kind, expression)? })
    }
}
