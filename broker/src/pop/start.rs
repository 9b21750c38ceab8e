//! The start of a pop: its group, and the checks before it reads anything.

use std::sync::Arc;
use std::time::Duration;

use progress::{COUNT_MAX, Holder};
use protocol::body::SubscriptionGroupConfig;
use protocol::header::PopMessageRequestHeader;
use protocol::perm;
use runtime::of_process;

use super::first_pop::Begin;
use super::popped::Popped;
use super::popper::{Pop, Popper};
use super::tags::Tags;
use crate::client::{Wanted, check_attempt_id, check_queue};
use crate::consumer_group::Group;
use crate::error::BrokerError;
use crate::message::wanted_of_request;
use crate::request::{Responder, unsigned};
use crate::topic::Topic;

/// The longest wait of a pop, whatever the client requests.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(120);
/// A pop that arrives this long after its deadline is not served. Source: RocketMQ `PopMessageRequestHeader.isTimeoutTooMuch`.
const LATE_MAX_MS: i64 = 500;

/// The objects that the header names.
struct Checked {
    topic: Arc<Topic>,
    queue: Option<u32>,
    wanted: Arc<Wanted>,
}

impl Popper {
    /// Serves one pop. Creates its group first where that is allowed, unless the request takes no messages.
    pub(super) fn pop(
        self: &Arc<Self>,
        header: PopMessageRequestHeader,
        begin: Begin,
        reply: Responder<Popped>,
    ) {
        let name = &header.consumer_group;
        if let Some(group) = self.parts.groups.find(name) {
            return self.check_and_start(&header, begin, group, reply);
        }
        if header.max_msg_nums == 0 {
            return match self.parts.groups.check_new(name) {
                Ok(()) => {
                    let group = Group::new(SubscriptionGroupConfig::new(name.as_str()));
                    self.check_and_start(&header, begin, Arc::new(group), reply)
                }
                Err(error) => reply.answer(Err(error)),
            };
        }
        let there = Arc::clone(self);
        self.parts.tasks.spawn(of_process(async move {
            match there.parts.groups.get_or_create(&header.consumer_group).await {
                Ok(group) => there.check_and_start(&header, begin, group, reply),
                Err(error) => reply.answer(Err(error)),
            }
        }));
    }

    fn check_and_start(
        self: &Arc<Self>,
        header: &PopMessageRequestHeader,
        begin: Begin,
        group: Arc<Group>,
        reply: Responder<Popped>,
    ) {
        let now_ms = self.parts.runtime.unix_ms();
        // RocketMQ's proxy does not set the time.
        let born_ms = if header.born_time == 0 {
            now_ms
        } else {
            header.born_time.saturating_add(self.parts.advance.ms())
        };
        let late_ms = now_ms.saturating_sub(born_ms.saturating_add(header.poll_time));
        if header.poll_time > 0 && late_ms > LATE_MAX_MS {
            return reply.answer(Ok(Popped::None));
        }
        let Checked { topic, queue, wanted } = match self.check_pop(header, &group) {
            Ok(checked) => checked,
            Err(error) => return reply.answer(Err(error)),
        };
        let left_ms = header.poll_time.min(late_ms.saturating_neg());
        let hold = Duration::from_millis(unsigned(left_ms)).min(HOLD_MAX);
        let began = self.parts.runtime.now();
        let is_ordered =
            header.order || header.order_of_group == Some(true) && group.config.consume_message_orderly;
        let tags = Tags::of(header.exp.as_deref().filter(|_| matches!(*wanted, Wanted::Tags(_))));
        self.start(Pop {
            reply,
            topic,
            queue,
            group,
            count_max: usize::try_from(header.max_msg_nums).unwrap_or(0),
            invisible_ms: header.invisible_time.max(0),
            held_by: Holder::of(header.held_by.as_deref()),
            begin,
            wanted,
            tags,
            // Only endpoints set this field.
            filters_all: header.order_of_group.is_some(),
            is_ordered,
            attempt_id: header.attempt_id.as_deref().filter(|id| !id.is_empty()).map(Into::into),
            deadline: began + hold,
            began,
            has_turn: false,
            room: None,
        });
    }

    /// The checks, in RocketMQ's order. Source: `PopMessageProcessor`.
    fn check_pop(&self, header: &PopMessageRequestHeader, group: &Group) -> Result<Checked, BrokerError> {
        let parts = &self.parts;
        if !perm::is_readable(parts.config.get().broker.broker_permission) {
            return Err(BrokerError::BrokerNotReadable);
        }
        if header.max_msg_nums > COUNT_MAX {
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
        Ok(Checked { topic, queue, wanted: wanted_of_request(&parts.config.get(), kind, expression)? })
    }
}
