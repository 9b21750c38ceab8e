//! POP_LITE_MESSAGE: takes messages from a client's lite topics, round-robin.
//!
//! A receive *claims* (reserves) sessions, which are a group's state in one lite topic. It then reads their messages, commits the
//! delivery to the log, and only then responds.
//!
//! Invariant: the table is unlocked while messages are read, and a delivery takes effect only if its session is
//! unchanged since the claim.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use progress::{AttemptKey, LeaseOwner, ORDER_REVIVE_QUEUE, POP_COUNT_MAX};
use protocol::header::{
    NotificationRequestHeader, NotificationResponseHeader, PopLiteMessageRequestHeader,
    PopLiteMessageResponseHeader,
};
use protocol::message::MessageView;
use protocol::{RemotingCommand, ResponseCode, properties};
use remoting::ResponseReservation;
use runtime::inherit_simulated_process;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use super::acknowledge::delivered_message;
use super::{LiteService, TABLE_FULL, has_capacity};
use crate::clients::check_attempt_id;
use crate::consume::lite::change::{BoundGroup, LiteOperation, SessionDelivery};
use crate::consume::lite::claim::{ClaimResult, ClaimedSession, SessionClaimer};
use crate::consume::lite::session::{LoggedAck, ReceiveAttempt};
use crate::consume::lite::table::LiteGroupEntry;
use crate::consume::pop::{HOLD_MAX, ProxiedReceive, SUPERSEDED_FIELD, TagSet, attempt_finished_response};
use crate::error::BrokerError;
use crate::metadata::consumer_group::Group;
use crate::request::{Caller, Reply, Request, success, unsigned};

/// The request field in which a gRPC endpoint passes the consumer's tag expression.
pub(crate) const TAG_EXPRESSION_FIELD: &str = "exp";
/// The delay before a session is retried after a failed read or dead letter, or during a retention pause.
const RETRY_DELAY_MS: i64 = 1_000;
/// The minimum wait for buffer space on a congested connection, even without long polling.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct LiteReceive {
    pub(super) header: PopLiteMessageRequestHeader,
    pub(super) caller: Caller,
    /// Messages with other tags count as consumed.
    pub(super) tags: TagSet,
    deadline: Instant,
    /// Set behind nginx, where only the consumer's next receive shows that it has abandoned this one.
    proxied: Option<ProxiedReceive>,
}

pub(super) struct OutgoingMessage {
    pub(super) record: Bytes,
    pub(super) offset: u64,
    pub(super) position: u64,
    /// The number of its earlier deliveries.
    pub(super) count: u32,
}

pub(super) enum ReceiveResult {
    Messages {
        at_ms: i64,
        messages: Vec<OutgoingMessage>,
        reservation: Option<ResponseReservation>,
    },
    /// Messages exist, but the receive requested none.
    Available,
    Nothing,
    /// The messages of this attempt id were already acked, or went to another consumer.
    AttemptFinished,
    TooManyHeld,
}

pub(super) fn pop(service: &Arc<LiteService>, request: Request, reply: Reply) {
    match request.header() {
        Ok(header) => service.start_receive(header, request, reply, respond_pop),
        Err(error) => reply.respond(Err(error.into())),
    }
}

/// NOTIFICATION: waits for messages without taking any.
pub(super) fn notify(service: &Arc<LiteService>, request: Request, reply: Reply) {
    let read = || {
        let NotificationRequestHeader { consumer_group, topic, poll_time, born_time, .. } =
            request.header()?;
        let client_id = request.field::<String>("clientId")?.into();
        Ok(PopLiteMessageRequestHeader {
            client_id,
            consumer_group,
            topic,
            poll_time,
            born_time,
            ..Default::default()
        })
    };
    let respond = |_: &LiteReceive, reply: Reply, received| {
        let (has_msg, polling_full) =
            (matches!(received, ReceiveResult::Available), matches!(received, ReceiveResult::TooManyHeld));
        reply.respond(Ok(success().with_header(&NotificationResponseHeader { has_msg, polling_full })));
    };
    match read() {
        Ok(header) => service.start_receive(header, request, reply, respond),
        Err(error) => reply.respond(Err(error)),
    }
}

fn respond_pop(receive: &LiteReceive, reply: Reply, received: ReceiveResult) {
    let (pop_time, messages, _reservation) = match received {
        ReceiveResult::Messages { at_ms, messages, reservation } => (at_ms, messages, reservation),
        ReceiveResult::Available => (0, Vec::new(), None),
        ReceiveResult::Nothing => {
            return reply.respond(Ok(RemotingCommand::response(ResponseCode::PollingTimeout)));
        }
        ReceiveResult::AttemptFinished => return reply.respond(Ok(attempt_finished_response())),
        ReceiveResult::TooManyHeld => {
            return reply.respond(Ok(RemotingCommand::response(ResponseCode::PollingFull)));
        }
    };
    let mut counts = String::new();
    for OutgoingMessage { offset, count, .. } in &messages {
        // The format of RocketMQ's `orderCountInfo`, for queue 0.
        let _ = write!(counts, "0 qo0%{offset} {count};");
    }
    let header = PopLiteMessageResponseHeader {
        pop_time,
        invisible_time: receive.header.invisible_time,
        revive_qid: ORDER_REVIVE_QUEUE,
        order_count_info: counts.strip_suffix(';').map(Into::into),
    };
    let mut head = success().with_header(&header).with_remark("FOUND");
    if receive.proxied.as_ref().is_some_and(ProxiedReceive::is_superseded) {
        head = head.with_ext(SUPERSEDED_FIELD, "true");
    }
    let bytes = messages.iter().map(|message| message.record.len()).sum();
    reply.respond_slices(head, messages.into_iter().map(|message| message.record).collect(), bytes);
}

/// The requests that make the messages of an undelivered response visible again, without counting an attempt. A pop for
/// 0 messages is exempt: it only replays another pop's delivery, which may have reached the client.
pub(crate) fn undo(request: &Request, response: &RemotingCommand) -> Vec<RemotingCommand> {
    let header = request.header::<PopLiteMessageRequestHeader>().ok().filter(|header| header.max_msg_num > 0);
    let (Some(header), Ok(popped)) = (header, response.header::<PopLiteMessageResponseHeader>()) else {
        return Vec::new();
    };
    let counts = popped.order_count_info.as_deref().unwrap_or_default().split(';');
    let to_return_request = |(message, counted): (MessageView<'_>, &str)| {
        let (name, offset) = (message.property(properties::LITE_TOPIC)?, counted.split(['%', ' ']).nth(2)?);
        Some(
            delivered_message(&header.topic, name, popped.pop_time, offset.parse().ok()?)
                .return_request(&header.consumer_group),
        )
    };
    MessageView::iter(&response.body)
        .filter_map(Result::ok)
        .zip(counts)
        .filter_map(to_return_request)
        .collect()
}

impl LiteReceive {
    pub(super) fn bound_group(&self) -> BoundGroup<'_> {
        BoundGroup { parent: &self.header.topic, group: &self.header.consumer_group }
    }

    pub(super) fn attempt_id(&self) -> Option<&str> {
        self.header.attempt_id.as_deref().filter(|id| !id.is_empty())
    }

    /// Whether this is a push consumer, whose heartbeats keep its messages invisible.
    pub(super) fn is_leased(&self) -> bool {
        self.header.leased == Some(true)
    }

    fn attempt(&self) -> ReceiveAttempt {
        let id = self.attempt_id().unwrap_or_default().to_owned();
        ReceiveAttempt { client: self.header.client_id.as_str().to_owned(), id }
    }

    pub(super) fn owner(&self) -> LeaseOwner {
        LeaseOwner::from_client_id(self.is_leased().then_some(self.header.client_id.as_str()))
    }

    /// The key in the attempt cache; only push consumers have one. Sessions store the attempt ids of unacked deliveries.
    pub(super) fn attempt_key(&self) -> Option<AttemptKey> {
        let id = self.attempt_id().filter(|_| self.is_leased())?;
        Some(AttemptKey::new(&self.header.consumer_group, &self.header.topic, self.owner(), id))
    }
}

impl LiteService {
    fn start_receive(
        self: &Arc<Self>,
        header: PopLiteMessageRequestHeader,
        request: Request,
        mut reply: Reply,
        respond: fn(&LiteReceive, Reply, ReceiveResult),
    ) {
        if !(0..=POP_COUNT_MAX).contains(&header.max_msg_num) {
            let what = format!("invalid maxMsgNum {}: expected at most {POP_COUNT_MAX}", header.max_msg_num);
            return reply.respond(Err(BrokerError::NotLite { what }));
        }
        if let Err(error) = check_attempt_id(header.attempt_id.as_deref().unwrap_or_default()) {
            return reply.respond(Err(error));
        }
        let deadline =
            self.table().now().at + Duration::from_millis(unsigned(header.poll_time)).min(HOLD_MAX);
        let tags = TagSet::parse(request.command.ext_fields.get(TAG_EXPRESSION_FIELD));
        let proxied = ProxiedReceive::register(
            &self.parts.in_flight,
            &request.command,
            &header.consumer_group,
            &header.topic,
            &header.client_id,
            self.table().now().at,
        );
        let (service, receive) =
            (Arc::clone(self), LiteReceive { header, caller: request.caller, tags, deadline, proxied });
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            match service.receive(&receive, &mut reply).await {
                Ok(received) => respond(&receive, reply, received),
                Err(error) => reply.respond(Err(error)),
            }
        }));
    }

    async fn receive(
        self: &Arc<Self>,
        receive: &LiteReceive,
        reply: &mut Reply,
    ) -> Result<ReceiveResult, BrokerError> {
        let mut wakeup: Option<Arc<Notify>> = None;
        let received = self.receive_or_wait(receive, reply, &mut wakeup).await;
        // Pass the wakeup on: there may be more messages than this receive took.
        if let Some(wakeup) = wakeup
            .filter(|_| !matches!(received, Ok(ReceiveResult::Nothing)) || receive.caller.is_cancelled())
        {
            wakeup.notify_one();
        }
        received
    }

    async fn receive_or_wait(
        self: &Arc<Self>,
        receive: &LiteReceive,
        reply: &mut Reply,
        waits_on: &mut Option<Arc<Notify>>,
    ) -> Result<ReceiveResult, BrokerError> {
        while !receive.caller.is_cancelled() {
            let (group, lite) = self.check_consumer(receive.bound_group(), &receive.header.client_id)?;
            self.check_leader_lease()?;
            if let Some(replayed) = self.replay(receive, lite.is_wildcard).await? {
                return Ok(replayed);
            }
            let (claim_result, wakeup, woken) = self.claim_sessions(receive, &group, lite.is_wildcard)?;
            *waits_on = Some(wakeup);
            match claim_result {
                ClaimResult::Claimed(claimed) => {
                    drop(woken);
                    if let Some(received) = self.deliver(receive, &group, lite.is_wildcard, claimed).await? {
                        return Ok(received);
                    }
                }
                ClaimResult::Available => return Ok(ReceiveResult::Available),
                ClaimResult::TableFull => return Err(TABLE_FULL),
                ClaimResult::MoreToCheck => remoting::event_loop_tick::yield_now().await,
                ClaimResult::Nothing => {
                    let remaining = receive.deadline.saturating_duration_since(self.table().now().at);
                    if remaining.is_zero() || self.parts.feature.is_closed.load(Ordering::Acquire) {
                        break;
                    }
                    let is_full = self.held_count.fetch_add(1, Ordering::Relaxed)
                        >= self.parts.config.get().broker.held_pulls_max;
                    if !is_full {
                        reply.mark_held();
                        let _ = tokio::time::timeout(remaining, woken).await;
                    }
                    self.held_count.fetch_sub(1, Ordering::Relaxed);
                    if is_full {
                        return Ok(ReceiveResult::TooManyHeld);
                    }
                }
            }
        }
        Ok(ReceiveResult::Nothing)
    }

    /// Claims the next sessions with messages for the client. Also returns the ready queue's `Notify`, and a future
    /// registered under the lock so that no wakeup is lost.
    fn claim_sessions(
        &self,
        receive: &LiteReceive,
        group: &Group,
        is_wildcard: bool,
    ) -> Result<(ClaimResult, Arc<Notify>, OwnedNotified), BrokerError> {
        let (bound, client, now) = (receive.bound_group(), &*receive.header.client_id, self.table().now());
        let mut groups = self.table().lock();
        self.touch_consumer(&mut groups, bound, client)?.last_consume_ms = now.ms;
        let (leader_since, has_capacity, queues) =
            (groups.leader_since, has_capacity(&groups), self.parts.writer.store.light());
        let LiteGroupEntry { state, dispatch } = groups.get_or_add(bound);
        // An ordered push consumer processes a response sequentially, but several responses concurrently.
        let single_lite_topic = receive.is_leased() && group.config.consume_message_orderly;
        let claimer = SessionClaimer {
            state,
            queues,
            parent: bound.parent,
            client,
            is_wildcard,
            single_lite_topic,
            has_capacity,
            leader_since,
            now,
        };
        let (name, mut ready) = claimer.take_ready_queue(dispatch);
        let claim_result = claimer.claim(dispatch, &mut ready, unsigned(receive.header.max_msg_num.into()));
        let wakeup = Arc::clone(&ready.wakeup);
        dispatch.ready_queues.insert(name, ready);
        self.table().schedule_wakeup(&mut groups, bound);
        Ok((claim_result, Arc::clone(&wakeup), wakeup.notified_owned()))
    }

    /// Reads the claimed sessions and delivers their messages; `None` if there are none. Always releases the claims.
    async fn deliver(
        &self,
        receive: &LiteReceive,
        group: &Group,
        is_wildcard: bool,
        claimed: Vec<ClaimedSession>,
    ) -> Result<Option<ReceiveResult>, BrokerError> {
        let mut failed = Vec::new();
        let delivered = self.read_and_log(receive, group, is_wildcard, &claimed, &mut failed).await;
        let (bound, retry_ms) = (receive.bound_group(), self.table().now().ms + RETRY_DELAY_MS);
        let mut groups = self.table().lock();
        let entry = groups.get_or_add(bound);
        for ClaimedSession { name, .. } in &claimed {
            if failed.contains(name) {
                entry.dispatch.claimed.remove(name);
                entry.dispatch.set_timer(name, Some(retry_ms));
            } else {
                entry.release(name);
            }
        }
        self.table().schedule_wakeup(&mut groups, bound);
        delivered
    }

    async fn read_and_log(
        &self,
        receive: &LiteReceive,
        group: &Group,
        is_wildcard: bool,
        claimed: &[ClaimedSession],
        failed: &mut Vec<Arc<str>>,
    ) -> Result<Option<ReceiveResult>, BrokerError> {
        let bound = receive.bound_group();
        let (mut sessions, mut outgoing, mut last_error) = (Vec::<SessionDelivery>::new(), Vec::new(), None);
        for (one, read) in claimed.iter().zip(self.read(receive, claimed).await?) {
            let first = read.iter().flatten().find_map(|(_, messages)| messages.first());
            if first.is_some_and(|first| self.table().is_paused_by_retention(bound, first.position)) {
                failed.push(Arc::clone(&one.name));
                continue;
            }
            match self.deliverable(receive, group, one, read).await {
                Ok(messages) if messages.is_empty() => {}
                Ok(messages) => {
                    let entries = messages.iter().map(|one| (one.offset, one.position, one.count)).collect();
                    sessions.push((one.name.to_string(), one.session.expected(), entries));
                    outgoing.push(messages);
                }
                Err(error) => {
                    failed.push(Arc::clone(&one.name));
                    last_error = Some(error);
                }
            }
        }
        let bytes = outgoing.iter().flatten().map(|message| message.record.len()).sum();
        let mut reservation = receive.caller.channel().reserve(bytes);
        let deadline = receive.deadline.max(self.table().now().at + RESERVATION_TIMEOUT);
        if let Some(reservation) = reservation.as_mut().filter(|reservation| reservation.must_wait())
            && tokio::time::timeout_at(deadline.into(), reservation.wait_until_granted()).await.is_err()
        {
            return Ok(Some(ReceiveResult::Nothing));
        }
        if sessions.is_empty() || receive.caller.is_cancelled() {
            return last_error.map_or(Ok(None), Err);
        }
        // The pop time identifies a delivery, so it must differ from the session's last one.
        let (now_ms, last_ms) =
            (self.table().now().ms, sessions.iter().filter_map(|(_, (_, at_ms), _)| *at_ms).max());
        let at_ms = now_ms.max(last_ms.map_or(0, |last_ms| last_ms + 1));
        let visible_ms = now_ms.saturating_add(receive.header.invisible_time.max(0));
        let (to, is_leased) = (receive.attempt(), receive.is_leased());
        let operation =
            LiteOperation::Deliver { to: to.clone(), at_ms, visible_ms, is_leased, is_wildcard, sessions };
        self.change(bound.change(&operation)).await?;
        let LiteOperation::Deliver { sessions, .. } = operation else { return Ok(None) };
        let (mut messages, mut delivered_names) = (Vec::new(), Vec::new());
        {
            let groups = self.table().lock();
            for ((name, ..), session_messages) in sessions.into_iter().zip(outgoing) {
                let delivery =
                    groups.get(bound).and_then(|entry| entry.state.sessions.get(&name)?.delivery_at(at_ms));
                if delivery.is_some_and(|delivery| *delivery.attempt == to) {
                    // An unacked message with another tag waits for a member whose filter matches, and blocks later messages.
                    messages.extend(
                        session_messages.into_iter().take_while(|one| receive.tags.matches(&one.record)),
                    );
                    delivered_names.push(name);
                }
            }
        }
        // The caller is gone, so return the messages, unless a retry of the receive has replayed them.
        if receive.caller.is_cancelled()
            && !self.parts.in_flight.attempts.lock().was_replayed(bound.group, at_ms)
        {
            for name in delivered_names {
                self.propose(
                    bound.change(&LiteOperation::Ack(name, at_ms, LoggedAck::Suspend(0))),
                    Box::new(drop),
                );
            }
            return Ok(None);
        }
        if messages.is_empty() {
            return Ok(None);
        }
        self.record_attempt(receive, at_ms);
        let bytes: usize = messages.iter().map(|message| message.record.len()).sum();
        self.parts.stats.count_read(
            None,
            bound.parent,
            bound.group,
            messages.len() as u64,
            bytes as u64,
            false,
        );
        Ok(Some(ReceiveResult::Messages { at_ms, messages, reservation }))
    }
}
