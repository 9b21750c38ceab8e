//! Applies consumers' acks to *sessions* (a group's state in one lite topic). The request handlers are shared with POP.
//!
//! Invariant: an ack is in the log before the consumer gets its response.

use std::sync::Arc;
use std::time::Duration;

use progress::{AckAction, AckResult, DeliveryId, LeaseOwner, ReceiptHandle};
use protocol::header::{AckMessageRequestHeader, LiteLeasesRequestHeader};
use protocol::{RequestCode, Text, light_queue};
use store::StoreError;

use super::LiteService;
use super::receive;
use crate::clients::check_name;
use crate::consume::lite::change::{BoundGroup, LiteOperation};
use crate::consume::lite::session::LoggedAck;
use crate::consume::lite::table::LiteGroupEntry;
use crate::consume::pop;
use crate::consume::pop::{
    AckTarget, DeliveredMessage, DeliveryTracker, InFlightState, LeaseAction, LeaseRequest, UnackedRecord,
    lite_topic_of, malformed_handle,
};
use crate::error::BrokerError;
use crate::log::LogError;
use crate::metadata::consumer_group::Group;
use crate::produce::SendBackService;
use crate::request::{self, HandlerSpec, Reply, Request, Runner, signed, unsigned};

/// Wraps a POP handler so that lite consumers' requests with the same code go to `service`.
pub(crate) fn wrap_pop_handler(service: &Arc<LiteService>, spec: HandlerSpec) -> HandlerSpec {
    let service = Arc::clone(service);
    let is_lite = |request: &Request| {
        !lite_topic_of(request).is_empty() || request.command.ext_fields.get("isLiteConsumer") == Some("true")
    };
    let handler: Option<fn(&Arc<LiteService>, Request, Reply)> = match spec.code {
        RequestCode::AckMessage => Some(pop::acknowledge),
        RequestCode::ChangeMessageInvisibleTime => Some(pop::change_invisible),
        RequestCode::Notification => Some(receive::notify),
        _ => None,
    };
    let runner = match (handler, spec.runner) {
        (Some(handler), Runner::Deferred(other)) => Runner::Deferred(Box::new(move |request, reply| {
            if is_lite(&request) { handler(&service, request, reply) } else { other(request, reply) }
        })),
        (None, Runner::Task(other)) if spec.code == RequestCode::ForwardToDeadLetters => {
            Runner::Task(Box::new(move |request| {
                if is_lite(&request) {
                    Box::pin(pop::forward_to_dead_letters(Arc::clone(&service), request))
                } else {
                    other(request)
                }
            }))
        }
        (_, runner) => runner,
    };
    HandlerSpec { runner, ..spec }
}

/// LITE_LEASES: confirms, renews or ends a push consumer's leases. The body has a line `popTime liteTopic` per delivery.
pub(super) fn leases(service: &Arc<LiteService>, request: &Request) -> request::HandlerResult {
    let LiteLeasesRequestHeader { client_id, consumer_group: group, lease_action } = request.header()?;
    check_name("clientId", &client_id)?;
    service.check_leader_lease()?;
    let parent = Text::from(service.group(&group)?.1.parent.as_str());
    let action = LeaseAction::from_name(&lease_action)?;
    if let Some(entry) = service.table().lock().get_mut(BoundGroup { parent: &parent, group: &group })
        && let Some(consumer) = entry.dispatch.consumers.get_mut(client_id.as_str())
    {
        consumer.last_seen_at = service.table().now().at;
    }
    let listed = std::str::from_utf8(request.body()).unwrap_or_default().lines().filter_map(|line| {
        let (popped_ms, name) = line.split_once(' ')?;
        Some(delivered_message(&parent, name, popped_ms.parse().ok()?, 0))
    });
    LeaseRequest { group: &group, client: &client_id, action, listed }.serve(service, request)
}

pub(in crate::consume::lite) fn delivered_message(
    parent: &Text,
    name: &str,
    popped_ms: i64,
    offset: u64,
) -> DeliveredMessage {
    let id = DeliveryId { popped_ms, is_ordered: true, queue: 0, offset };
    DeliveredMessage { topic: parent.clone(), lite_topic: name.into(), id }
}

fn bound_group(target: AckTarget<'_>) -> BoundGroup<'_> {
    BoundGroup { parent: target.topic, group: target.group }
}

impl DeliveryTracker for LiteService {
    fn in_flight(&self) -> &InFlightState {
        &self.parts.in_flight
    }

    fn dead_letters(&self) -> &SendBackService {
        &self.parts.dead_letters
    }

    fn find_group(&self, name: &str) -> Option<Arc<Group>> {
        self.table().configs.get(name)
    }

    fn check(&self, request: &Request, header: &AckMessageRequestHeader) -> Result<DeliveryId, BrokerError> {
        light_queue::validate_lite_topic(lite_topic_of(request))?;
        let popped_ms = ReceiptHandle::parse_popped_ms(&header.extra_info)
            .ok_or_else(|| malformed_handle(&header.extra_info))?;
        self.check_leader_lease()?;
        if header.offset < 0 {
            self.check_exists(&header.topic, lite_topic_of(request), header.offset)?;
        }
        Ok(DeliveryId { popped_ms, is_ordered: true, queue: 0, offset: unsigned(header.offset) })
    }

    /// `Suspend` and `Release` apply to all messages of the delivery.
    fn apply_ack(
        self: &Arc<Self>,
        target: AckTarget<'_>,
        action: AckAction,
        respond: impl FnOnce(Result<AckResult, BrokerError>) + Send + 'static,
    ) {
        let (bound, name, DeliveryId { popped_ms, offset, .. }) =
            (bound_group(target), target.lite_topic, target.id);
        let now_ms = self.table().now().ms;
        let after = |ms: i64| now_ms.saturating_add(ms.max(0));
        let logged_ack = match pop::make_retry_detectable(action, popped_ms, now_ms) {
            AckAction::Done => LoggedAck::Done(offset),
            AckAction::RetryAfter(ms) => LoggedAck::Hide(offset, after(ms)),
            AckAction::Suspend(ms) => LoggedAck::Suspend(after(ms)),
            AckAction::Return => LoggedAck::Return(offset),
            AckAction::Release => LoggedAck::Release,
            AckAction::Renew(ms, owner) => {
                return respond(Ok(if self.renew(target, ms, owner) {
                    AckResult::Accepted
                } else {
                    AckResult::Expired
                }));
            }
        };
        // A receive that is already reading this lite topic may commit first. No later receive reads it until this ack is
        // applied.
        let started = self.table().lock().get_mut(bound).and_then(|LiteGroupEntry { state, dispatch }| {
            let (name, session) = state.sessions.get_key_value(name)?;
            let is_unacked =
                session.delivery_at(popped_ms)?.find(offset).is_some_and(|message| !message.is_done);
            (is_unacked || matches!(logged_ack, LoggedAck::Suspend(_) | LoggedAck::Release)).then(|| {
                *dispatch.pending_acks.entry(Arc::clone(name)).or_default() += 1;
                (
                    Arc::clone(name),
                    if dispatch.claimed.contains(name) { AckResult::Expired } else { AckResult::Accepted },
                )
            })
        });
        let Some((name, ack_result)) = started else {
            return respond(
                self.check_exists(bound.parent, name, signed(offset)).map(|()| AckResult::Expired),
            );
        };
        let change = bound.change(&LiteOperation::Ack(name.to_string(), popped_ms, logged_ack));
        let (table, parent, group) =
            (Arc::clone(&self.parts.feature.table), target.topic.clone(), target.group.clone());
        let done = move |result: Result<(), LogError>| {
            let (mut groups, bound) = (table.lock(), BoundGroup { parent: &parent, group: &group });
            groups.get_mut(bound).into_iter().for_each(|entry| entry.finish_ack(&name));
            table.schedule_wakeup(&mut groups, bound);
            drop(groups);
            respond(result.map(|()| ack_result).map_err(Into::into));
        };
        self.propose(change, Box::new(done));
    }

    /// The lease is in the leader's memory, and covers the whole delivery.
    fn renew(&self, target: AckTarget<'_>, ms: i64, owner: LeaseOwner) -> bool {
        let (mut groups, popped_ms) = (self.table().lock(), target.id.popped_ms);
        let Some(LiteGroupEntry { state, dispatch }) = groups.get_mut(bound_group(target)) else {
            return false;
        };
        let Some((name, session)) = state.sessions.get_key_value(target.lite_topic) else { return false };
        let is_leased = session
            .delivery_at(popped_ms)
            .is_some_and(|last| last.unacked().any(|message| message.held_by == owner));
        if is_leased {
            let duration = Duration::from_millis(unsigned(ms.min(progress::RENEW_MS_MAX)));
            dispatch.renew(name, popped_ms, self.table().now().at + duration);
        }
        is_leased
    }

    fn leased_messages(&self, group: &str, client: &str) -> Result<Vec<DeliveredMessage>, BrokerError> {
        let parent = Text::from(self.group(group)?.1.parent.as_str());
        let groups = self.table().lock();
        let Some(LiteGroupEntry { state, .. }) = groups.get(BoundGroup { parent: &parent, group }) else {
            return Ok(Vec::new());
        };
        let mut messages = Vec::new();
        for name in state.sessions_held_by_client(client, None) {
            let Some(last) = &state.session(name).delivery else { continue };
            let leased = last.unacked().filter(|message| message.held_by.is_client());
            messages.extend(
                leased.map(|message| delivered_message(&parent, name, last.popped_ms, message.offset)),
            );
        }
        Ok(messages)
    }

    fn read_unacked(&self, target: AckTarget<'_>) -> Result<Option<UnackedRecord>, BrokerError> {
        let message = self.table().lock().get(bound_group(target)).and_then(|entry| {
            let last = entry.state.session(target.lite_topic).delivery_at(target.id.popped_ms)?;
            last.find(target.id.offset).filter(|message| !message.is_done).copied()
        });
        let (Some(message), store) = (message, &self.parts.writer.store) else { return Ok(None) };
        match store.local_or_tiered_message_at(message.position)? {
            None if message.position >= store.commit_log_min() => {
                Err(StoreError::RecordCorrupt { position: message.position }.into())
            }
            record => Ok(Some((record, message.count.saturating_add(1)))),
        }
    }
}

impl LiteService {
    /// Rejects an offset that never existed, as RocketMQ does.
    fn check_exists(&self, parent: &str, name: &str, offset: i64) -> Result<(), BrokerError> {
        if self.parts.topics.get(parent).is_none() {
            return Err(BrokerError::TopicUnknown { topic: parent.chars().take(255).collect() });
        }
        let end = self
            .parts
            .writer
            .store
            .light()
            .get(&light_queue::queue_of(parent, name))
            .map_or(0, |queue| queue.end);
        if offset < 0 || unsigned(offset) > end {
            Err(BrokerError::LiteOffsetUnknown { offset, end })
        } else {
            Ok(())
        }
    }
}
