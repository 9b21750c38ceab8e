//! Derives a message's [`ConsumptionState`] in one consumer group from the collected [`GroupFacts`], without I/O.
//!
//! A group "is past" a message once its committed offset, or for POP its acknowledgements, cover that message.

use protocol::body::{ConsumeType, OffsetWrapper};
use protocol::message::MessageExt;
use protocol::topic;

use super::display::format_due;
use super::group_facts::{FollowUpCopy, GroupFacts, LitePosition, MessagePopState, UnackedDelivery};
use super::origin::{SearchGaps, UNINDEXED_TEXT};
use super::{ConsumerKind, ConsumptionState, GroupMessageHistory, MessageStatus};
use crate::doctor::formatting::{format_duration, pluralize};
use crate::error::AdminError;
use crate::messages::LocatedMessage;

/// A state, the number of the delivery attempt, and the evidence as text.
type StateEvidence = (ConsumptionState, Option<u32>, String);

const LISTED_MAX: usize = 3;

const POPPED_TEXT: &str = "it was popped; the broker does not report whether it was acknowledged";

pub(super) const REMOVED_FROM_QUEUE_TEXT: &str =
    "its queue no longer has it; the topic may have been deleted since";

pub(super) fn evaluate(
    subject: &LocatedMessage,
    facts: &GroupFacts,
    follow_up: Option<&FollowUpCopy>,
    gaps: &SearchGaps,
) -> GroupMessageHistory {
    let evaluator = GroupEvaluator {
        message: &subject.message,
        offset: subject.message.queue_offset.cast_signed(),
        facts,
        gaps,
    };
    let (state, attempt, detail) = evaluator.resolve(follow_up);
    let (group, members) = (facts.group.clone(), facts.connection.connection_set.len());
    GroupMessageHistory {
        group,
        state,
        attempt,
        detail,
        ahead: evaluator.ahead(),
        members,
        consumers: facts.consumers(),
    }
}

pub(super) fn unknown(group: &str, error: &AdminError) -> GroupMessageHistory {
    without_facts(group.to_owned(), ConsumptionState::Unknown, error.to_string())
}

/// A group's state for a half or delayed message, which is not in its topic yet; `None` if it never will be.
pub(super) fn for_hidden_message(group: String, status: MessageStatus) -> Option<GroupMessageHistory> {
    let (state, detail) = match status {
        MessageStatus::TransactionOpen => (ConsumptionState::Waiting, "the transaction is not committed"),
        MessageStatus::Delayed => (ConsumptionState::Waiting, "the message is delayed"),
        MessageStatus::Unknown => (ConsumptionState::Unknown, "the message is not found in its topic"),
        MessageStatus::RolledBack
        | MessageStatus::Recalled
        | MessageStatus::Stored
        | MessageStatus::Committed => return None,
    };
    Some(without_facts(group, state, detail.to_owned()))
}

/// Resets an offset-based state to unknown: a recreated topic's offsets say nothing about a message of the deleted one.
/// Retries and dead letters stay valid.
pub(super) fn invalidate_offset_state(history: &mut GroupMessageHistory) {
    if !matches!(history.state, ConsumptionState::Retrying | ConsumptionState::DeadLettered) {
        (history.state, history.attempt, history.detail) =
            (ConsumptionState::Unknown, None, REMOVED_FROM_QUEUE_TEXT.to_owned());
    }
}

fn without_facts(group: String, state: ConsumptionState, detail: String) -> GroupMessageHistory {
    GroupMessageHistory {
        group,
        state,
        attempt: None,
        detail,
        ahead: Some(0),
        members: 0,
        consumers: ConsumerKind::Passive,
    }
}

struct GroupEvaluator<'a> {
    message: &'a MessageExt,
    offset: i64,
    facts: &'a GroupFacts,
    gaps: &'a SearchGaps,
}

impl GroupEvaluator<'_> {
    fn resolve(&self, follow_up: Option<&FollowUpCopy>) -> StateEvidence {
        let facts = self.facts;
        let is_latest = |ms: i64| follow_up.is_none_or(|last| ms > last.copy.message.store_timestamp);
        if let Some(pop) = facts.pop() {
            if let Some(delivery) = pop.delivery.as_ref().filter(|delivery| is_latest(delivery.popped_ms)) {
                return self.delivery_state(pop, delivery);
            }
            if pop.is_done
                && facts.state.as_ref().and_then(|state| state.redelivered_ms).is_some_and(is_latest)
            {
                return self.consumed(None, "acknowledged after a redelivery".to_owned());
            }
        }
        if let Some(follow_up) = follow_up {
            return self.follow_up_state(follow_up);
        }
        if let Some(position) = &facts.lite {
            return self.lite_state(position);
        }
        let matches = facts.filter_matches(self.message);
        if matches == Some(false) {
            let filter = facts
                .subscription(&self.message.topic)
                .map(|subscription| format!(" `{}`", subscription.expression));
            return (
                ConsumptionState::Filtered,
                None,
                format!("the group's filter{} excludes it", filter.unwrap_or_default()),
            );
        }
        if facts.is_broadcasting() {
            return self.broadcast_state();
        }
        match (self.ahead(), &facts.offsets) {
            (None, _) => self.committed_state(matches.is_some()),
            (Some(ahead), Some(offsets)) => self.pending_state(ahead, offsets),
            (Some(_), None) => (
                ConsumptionState::Unknown,
                None,
                "the broker reports no offset for its queue; check readQueueNums and the subscription"
                    .to_owned(),
            ),
        }
    }

    /// The unconsumed messages before this one; `None` if the group is past it.
    fn ahead(&self) -> Option<i64> {
        if let Some(position) = &self.facts.lite {
            return (position.ahead >= 0).then_some(position.ahead);
        }
        let offsets = self.facts.offsets.as_ref();
        let committed = offsets.map_or(0, |offsets| offsets.consumer_offset.max(0));
        let is_past = self.facts.pop().map_or(committed > self.offset, |pop| pop.is_done);
        let acknowledged = offsets.and_then(|offsets| offsets.acknowledged).unwrap_or(0);
        (!is_past).then(|| (self.offset - committed - acknowledged).max(0))
    }

    fn lite_state(&self, LitePosition { lite_topic, ahead, owner }: &LitePosition) -> StateEvidence {
        if *ahead < 0 {
            let detail = format!(
                "the group is past it in lite topic {lite_topic}; an offset option may have skipped it"
            );
            return self.consumed(None, detail);
        }
        match owner {
            // `open` counts the owner's unacknowledged messages.
            Some(owner) if *ahead < owner.open => {
                let detail = format!(
                    "client {} has the unacknowledged delivery of lite topic {lite_topic}",
                    owner.client_id
                );
                (ConsumptionState::InFlight, None, detail)
            }
            _ => (
                ConsumptionState::Waiting,
                None,
                format!("it waits in lite topic {lite_topic} behind {}", pluralize(*ahead, "message")),
            ),
        }
    }

    fn delivery_state(&self, pop: &MessagePopState, delivery: &UnackedDelivery) -> StateEvidence {
        let (attempts, now_ms) = (delivery.attempts, self.facts.now_ms);
        let blocks = if pop.is_ordered { "; later messages of its queue wait for it" } else { "" };
        if delivery.visible_ms > now_ms && !delivery.is_returned {
            let client = delivery
                .client
                .as_deref()
                .map_or_else(|| "a consumer".to_owned(), |id| format!("client {id}"));
            let (held, remaining) =
                (format_duration(now_ms - delivery.popped_ms), format_duration(delivery.visible_ms - now_ms));
            let detail =
                format!("delivered to {client} {held} ago, invisible for another {remaining}{blocks}");
            return (
                if attempts > 1 { ConsumptionState::Retrying } else { ConsumptionState::InFlight },
                Some(attempts),
                detail,
            );
        }
        let next = if delivery.visible_ms > now_ms {
            format!("in {}", format_duration(delivery.visible_ms - now_ms))
        } else {
            "when a consumer receives".to_owned()
        };
        if attempts == 0 {
            (ConsumptionState::Waiting, None, format!("it is delivered again {next}"))
        } else if pop.is_exhausted {
            let detail = format!("the last attempt was not acknowledged; it is dead-lettered {next}");
            (ConsumptionState::Retrying, Some(attempts), detail)
        } else {
            let detail = format!("attempt {attempts} was not acknowledged; the next follows {next}{blocks}");
            (ConsumptionState::Retrying, Some(attempts.saturating_add(1)), detail)
        }
    }

    fn follow_up_state(&self, follow_up: &FollowUpCopy) -> StateEvidence {
        let (copy, now_ms) = (&follow_up.copy.message, self.facts.now_ms);
        let failed = u32::try_from(copy.reconsume_times).unwrap_or(0);
        let attempt = Some(failed + 1);
        if topic::is_dlq(&copy.topic) {
            let mut detail =
                format!("moved to {} {} ago", copy.topic, format_duration(now_ms - copy.store_timestamp));
            if self.ahead().is_some() && self.facts.pop().is_none() {
                detail += "; the committed offset is not past the original yet";
            }
            return (ConsumptionState::DeadLettered, Some(failed.max(1)), detail);
        }
        if copy.topic == topic::SCHEDULE {
            let detail =
                format!("attempt {failed} failed; the next is {}", format_due(follow_up.due_ms, now_ms));
            return (ConsumptionState::Retrying, attempt, detail);
        }
        let offsets = self.facts.retry_offsets.get(&(follow_up.copy.broker.clone(), copy.queue_id));
        let Some(offsets) = offsets.filter(|_| copy.topic == topic::retry_topic(&self.facts.group)) else {
            return (
                ConsumptionState::Unknown,
                attempt,
                format!("retried through {}; the broker does not report the outcome", copy.topic),
            );
        };
        let (offset, is_retry) = (copy.queue_offset.cast_signed(), failed > 0);
        if offsets.consumer_offset > offset {
            let detail = format!("the committed offset is past its copy in {}", copy.topic);
            self.consumed(attempt.filter(|_| is_retry), detail)
        } else if offsets.pull_offset > offset {
            let detail = format!("a consumer has pulled it from {} and not committed it", copy.topic);
            (if is_retry { ConsumptionState::Retrying } else { ConsumptionState::InFlight }, attempt, detail)
        } else {
            let detail = format!("it waits in {}{}", copy.topic, self.unconsumed_reason());
            if is_retry {
                (ConsumptionState::Retrying, attempt, detail)
            } else {
                (ConsumptionState::Waiting, None, detail)
            }
        }
    }

    /// The state if the group is past the message, and no retry or dead letter was found.
    fn committed_state(&self, is_filter_known: bool) -> StateEvidence {
        if self.facts.state.is_none() && self.facts.connection.consume_type == Some(ConsumeType::ConsumePop) {
            return (ConsumptionState::Unknown, None, POPPED_TEXT.to_owned());
        }
        match self.consumed(None, "the group is past it without a retry or dead letter; a reset or a later start may have skipped it".to_owned()) {
            (ConsumptionState::Consumed, ..) if !is_filter_known => {
                let detail = "the group is past it, but the broker does not know the group's filter";
                (ConsumptionState::ConsumedOrFiltered, None, detail.to_owned())
            }
            other => other,
        }
    }

    /// `Consumed`, or `Unknown` if the search may have missed a retry or dead letter. For a POP group, those can only be on
    /// the broker that stores the message.
    fn consumed(&self, attempt: Option<u32>, detail: String) -> StateEvidence {
        let gap = if self.gaps.is_unindexed {
            UNINDEXED_TEXT.to_owned()
        } else if !self.gaps.unresponsive.is_empty() && self.facts.pop().is_none() {
            format!("{} did not respond", self.gaps.unresponsive.join(", "))
        } else {
            return (ConsumptionState::Consumed, attempt, detail);
        };
        (
            ConsumptionState::Unknown,
            None,
            format!("the group is past it, but it may have a retry or a dead letter: {gap}"),
        )
    }

    fn pending_state(&self, ahead: i64, offsets: &OffsetWrapper) -> StateEvidence {
        let before = pluralize(ahead, "message");
        if self.facts.pop().is_some() || offsets.pull_offset <= self.offset {
            let position =
                if ahead == 0 { "next in its queue".to_owned() } else { format!("{before} ahead of it") };
            return (ConsumptionState::Waiting, None, position + self.unconsumed_reason());
        }
        if offsets.acknowledged.is_some() {
            return (ConsumptionState::Unknown, None, POPPED_TEXT.to_owned());
        }
        let is_orderly = self.facts.state.as_ref().is_some_and(|state| state.is_orderly);
        match (is_orderly, ahead) {
            (true, 0) => {
                let detail = "an orderly consumer has pulled it and not committed it; such a consumer retries by itself, \
                              and later messages of the queue wait";
                (ConsumptionState::InFlight, None, detail.to_owned())
            }
            (true, _) => (
                ConsumptionState::Waiting,
                None,
                format!("an orderly consumer has pulled it, with {before} ahead of it"),
            ),
            (false, 0) => {
                (ConsumptionState::InFlight, None, "a consumer has pulled it and not committed it".to_owned())
            }
            (false, _) => {
                let detail = format!(
                    "a consumer has pulled it and may have processed it; the committed offset is {before} behind"
                );
                (ConsumptionState::InFlight, None, detail)
            }
        }
    }

    fn broadcast_state(&self) -> StateEvidence {
        let members = &self.facts.member_offsets;
        let describe_members = |is_match: &dyn Fn(Option<i64>) -> bool| {
            let ids: Vec<&str> =
                members.iter().filter(|(_, at)| is_match(*at)).map(|(id, _)| id.as_str()).collect();
            let list = ids[..ids.len().min(LISTED_MAX)].join(", ")
                + if ids.len() > LISTED_MAX { ", …" } else { "" };
            (!ids.is_empty()).then(|| format!("{} of {} consumers ({list})", ids.len(), members.len()))
        };
        if members.is_empty() {
            (
                ConsumptionState::Unknown,
                None,
                "broadcasting consumers keep their own offsets, and none is connected".to_owned(),
            )
        } else if let Some(behind) = describe_members(&|at| at.is_some_and(|at| at <= self.offset)) {
            (ConsumptionState::Waiting, None, format!("broadcasting: {behind} are not past it"))
        } else if let Some(unresponsive) = describe_members(&|at| at.is_none()) {
            (
                ConsumptionState::Unknown,
                None,
                format!("broadcasting: {unresponsive} did not report an offset"),
            )
        } else {
            let detail = format!(
                "broadcasting: every connected consumer ({}) is past it; they do not retry",
                members.len()
            );
            (ConsumptionState::Consumed, None, detail)
        }
    }

    /// A suffix that says why no consumer fetches the message; empty if there is no evident reason.
    fn unconsumed_reason(&self) -> &'static str {
        let facts = self.facts;
        if facts.offline.is_some() {
            "; no consumer is connected"
        } else if facts.pop().is_none() && facts.subscription(&self.message.topic).is_none() {
            "; the connected consumers do not subscribe to the topic"
        } else {
            ""
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::body::SubscriptionData;

    use super::*;
    use crate::message_text::tests::message;

    /// A group of a broker that does not know GET_MESSAGE_STATES. The message is at offset 0, with the tag `TagA`.
    fn group(expression: &str, consumer_offset: i64, pull_offset: i64) -> GroupFacts {
        let offsets = OffsetWrapper { consumer_offset, pull_offset, ..OffsetWrapper::default() };
        let mut facts = GroupFacts { group: "G".to_owned(), offsets: Some(offsets), ..GroupFacts::default() };
        let subscription = SubscriptionData::of_tags("TopicA", expression, 1).unwrap();
        facts.connection.subscription_table.insert("TopicA".to_owned(), subscription);
        facts
    }

    fn found(message: MessageExt) -> LocatedMessage {
        LocatedMessage { broker: "b".to_owned(), address: String::new(), message }
    }

    fn state(facts: &GroupFacts, gaps: &SearchGaps) -> ConsumptionState {
        evaluate(&found(message()), facts, None, gaps).state
    }

    #[test]
    fn offsets_and_tags_decide_without_the_brokers_own_state() {
        for (facts, expected) in [
            (group("*", 0, 0), ConsumptionState::Waiting),
            (group("*", 0, 1), ConsumptionState::InFlight),
            (group("TagA || TagB", 1, 1), ConsumptionState::Consumed),
            (group("TagB", 1, 1), ConsumptionState::Filtered),
            // This tag has the hash of TagA.
            (group("Tah\"", 1, 1), ConsumptionState::Filtered),
        ] {
            assert_eq!(state(&facts, &SearchGaps::default()), expected, "{facts:?}");
        }
    }

    #[test]
    fn a_message_is_not_reported_as_consumed_without_evidence() {
        let committed = || group("*", 1, 1);
        assert_eq!(
            state(&committed(), &SearchGaps { is_unindexed: true, ..SearchGaps::default() }),
            ConsumptionState::Unknown
        );
        assert_eq!(
            state(&committed(), &SearchGaps { unresponsive: vec!["b2".to_owned()], ..SearchGaps::default() }),
            ConsumptionState::Unknown
        );
        let mut pops = committed();
        pops.connection.consume_type = Some(ConsumeType::ConsumePop);
        assert_eq!(state(&pops, &SearchGaps::default()), ConsumptionState::Unknown);
        let offline = GroupFacts { connection: Default::default(), ..committed() };
        assert_eq!(state(&offline, &SearchGaps::default()), ConsumptionState::ConsumedOrFiltered);
    }

    #[test]
    fn a_retry_is_consumed_when_the_offset_in_the_retry_topic_is_past_it() {
        let copy = found(MessageExt { topic: "%RETRY%G".to_owned(), reconsume_times: 2, ..message() });
        let follow_up = FollowUpCopy { copy, due_ms: None, records: Vec::new() };
        for (consumer_offset, expected) in [(0, ConsumptionState::Retrying), (1, ConsumptionState::Consumed)]
        {
            let mut facts = group("*", 1, 1);
            let offsets = OffsetWrapper { consumer_offset, ..OffsetWrapper::default() };
            facts.retry_offsets.insert(("b".to_owned(), 1), offsets);
            let history = evaluate(&found(message()), &facts, Some(&follow_up), &SearchGaps::default());
            assert_eq!((history.state, history.attempt), (expected, Some(3)));
        }
    }
}
