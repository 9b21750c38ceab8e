//! Sends transaction checks to producers. A check goes to the half message's *sender*, whichever replica it is connected
//! to: another producer of the group may belong to a service that does not know the transaction.
//!
//! The leader queues each check until its producer has capacity. It sends to its own producers directly, and each
//! follower fetches batches for its own. Responses reach the leader like any request.
//!
//! Invariant: a check counts towards `transactionCheckMax` only if it was sent to a producer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use protocol::header::CheckTransactionStateRequestHeader;
use protocol::message::{MessageFields, MessageView, encode_record, set_offsets_and_store_time};
use protocol::topic::TRANSACTION_HALF;
use protocol::{RemotingCommand, RequestCode, broker_name, frame, properties as names};
use roaring::RoaringTreemap;

use super::check_backlog::CheckBacklog;
use super::check_schedule::DueCheck;
use super::pending_checks::{CheckOffer, CheckRecipient, PendingChecks};
use super::service::{TransactionService, destination};
use crate::clients::{CLIENT_INNER_PRODUCER, Client, Clients};
use crate::error::BrokerError;
use crate::produce::{ClientHash, OriginMatch, ProducerOrigin};
use crate::request::{RequestGuard, fits_response, signed, signed_id};

/// The most bytes of checks in one fetch of a follower. The first check is always included.
const BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct TransactionChecker {
    pub(crate) clients: Arc<Clients>,
    pub(super) transactions: Arc<TransactionService>,
    /// Authorizes producers to see a topic's messages; `None` without authentication.
    guard: Option<Arc<dyn RequestGuard>>,
    pub(super) pending: Mutex<PendingChecks>,
    /// The offsets of the half messages whose latest check was sent to a producer, not only queued.
    sent: Arc<Mutex<RoaringTreemap>>,
    /// The number of checks sent to producers.
    pub(crate) count: AtomicU64,
}

struct CheckCandidate {
    origin: ProducerOrigin,
    /// `None` if it is connected to a follower.
    local_client: Option<Client>,
    is_stalled: bool,
}

impl TransactionChecker {
    pub(crate) fn new(
        clients: Arc<Clients>,
        transactions: Arc<TransactionService>,
        guard: Option<Arc<dyn RequestGuard>>,
    ) -> Self {
        Self {
            clients,
            transactions,
            guard,
            pending: Mutex::default(),
            sent: Arc::default(),
            count: 0.into(),
        }
    }

    /// Queues a check for the sender of a half message, or for any producer of its group if the sender is gone. With
    /// `awaits_sender` there is no such fallback: the sender may still be reconnecting, and another service's rollback
    /// would lose the message.
    pub(super) fn enqueue_check(
        &self,
        record: &[u8],
        due: DueCheck,
        awaits_sender: bool,
    ) -> Result<(), BrokerError> {
        let half = MessageView::parse(record)?;
        let group = half.property(names::PRODUCER_GROUP).unwrap_or_default();
        let (topic, _) = destination(&half)?;
        let sender = ProducerOrigin::from_half(&half);
        let mut producers = self.local_producers(group, topic);
        let mut remote = self.pending.lock().producers(group, self.transactions.writer.runtime.now());
        remote.retain(|(origin, user)| self.may_send(user, origin, topic));
        producers.extend(remote.into_iter().map(|(origin, _)| self.candidate(group, origin, None)));
        // The sender's host is only a hint, because another service may run there.
        let min_level =
            if due.check_count == 0 { OriginMatch::SameHost } else { OriginMatch::SameConnection };
        let match_level = |producer: &CheckCandidate| sender.match_level(&producer.origin);
        let best = producers.iter().map(match_level).max().filter(|best| *best >= min_level);
        if awaits_sender && sender.client.is_some() && best < Some(OriginMatch::SameConnection) {
            return Ok(());
        }
        let (closest, others) =
            producers.into_iter().partition(|producer| best.is_none_or(|best| match_level(producer) == best));
        let first = pick_round_robin(closest, due);
        let checked_sender = first.as_ref().filter(|first| match_level(first) >= OriginMatch::SameConnection);
        let substitute = pick_round_robin(others, due);
        let needs_substitute = self.transactions.table.lock_states().update_history(due.half, |history| {
            let is_needed = checked_sender
                .is_some_and(|sender| history.needs_substitute(due.check_count, sender.is_stalled));
            history.record_check(is_needed && substitute.is_some());
            is_needed
        });
        // Both Trireme and RocketMQ's proxy give a gRPC client's half message its topic as its group, and a born host.
        let is_grpc_sender = group == topic && half.property(names::BORN_HOST).is_some();
        let mut pending = self.pending.lock();
        if let Some(substitute) = substitute.filter(|_| needs_substitute == Some(true)) {
            pending.enqueue(
                CheckRecipient::new(group, Some(substitute.origin)),
                substitute.local_client,
                due,
                is_grpc_sender,
            );
        }
        // Without a producer, the first one that connects to a follower gets the check.
        if first.is_some() || self.transactions.writer.log.is_raft_replica() {
            let recipient = CheckRecipient::new(group, first.as_ref().map(|first| first.origin));
            pending.enqueue(recipient, first.and_then(|first| first.local_client), due, is_grpc_sender);
        }
        Ok(())
    }

    /// Sends checks to this leader's producers that have capacity, and returns whether any backlog is backpressured.
    pub(super) fn send_pending(&self, now: Instant) -> Result<bool, BrokerError> {
        let mut local = Vec::new();
        self.pending.lock().backlogs.retain(|recipient, backlog| {
            local.extend(backlog.local_client.clone().map(|client| (recipient.clone(), client)));
            !backlog.is_empty()
                && backlog.local_client.as_ref().is_none_or(|client| client.channel.is_reachable())
        });
        for (recipient, client) in local {
            while has_capacity(&client)
                && let Some((due, record)) = self.take_next(&recipient)?
            {
                let check =
                    self.with_broker_name(build_check(&MessageView::parse(&record)?, due.check_count)?);
                self.record_sent(&recipient, due.half, now);
                let sent = Arc::clone(&self.sent);
                client
                    .channel
                    .send_oneway_with_callback(check, Box::new(move || _ = sent.lock().insert(due.half)));
            }
        }
        Ok(self.pending.lock().backlogs.values().any(CheckBacklog::is_backpressured))
    }

    /// The next check for which a recipient has capacity, with its half message.
    fn take_next(&self, recipient: &CheckRecipient) -> Result<Option<(DueCheck, Bytes)>, BrokerError> {
        let TransactionService { table, writer, .. } = &*self.transactions;
        loop {
            let Some(due) = self.pending.lock().take_next(recipient) else { return Ok(None) };
            if table.needs_check(due.half)
                && let Some(record) = writer.store.message_in_queue(TRANSACTION_HALF, 0, due.half)?
            {
                return Ok(Some((due, record)));
            }
        }
    }

    fn record_sent(&self, recipient: &CheckRecipient, half: u64, now: Instant) {
        self.count.fetch_add(1, Relaxed);
        if let Some(backlog) = self.pending.lock().backlogs.get_mut(recipient) {
            backlog.record_sent(half, now);
        }
    }

    /// Dequeues a half message's previous check, and returns whether it was sent; `None` while a producer may still respond.
    pub(super) fn end_previous_check(&self, due: DueCheck) -> Option<bool> {
        let mut pending = self.pending.lock();
        if pending.backlogs.values().any(|backlog| backlog.sent_at(due.half).is_some()) {
            return None;
        }
        pending.backlogs.values_mut().for_each(|backlog| backlog.remove(due));
        Some(self.sent.lock().remove(due.half))
    }

    /// Sends a check that this follower got from the leader to the producer that it names, or else to any of its group.
    /// Returns false if there is none here.
    pub(super) fn relay(&self, check: RemotingCommand) -> Result<bool, BrokerError> {
        let half = MessageView::parse(&check.body)?;
        let group = half.property(names::PRODUCER_GROUP).unwrap_or_default();
        let number =
            half.property(names::TRANSACTION_CHECK_TIMES).and_then(|number| number.parse::<u32>().ok());
        let due = DueCheck { half: half.queue_offset, check_count: number.unwrap_or(0).saturating_sub(1) };
        let (recipient, mut producers) =
            (ClientHash::from_command(&check), self.local_producers(group, half.topic));
        producers.retain(|producer| recipient.is_none() || producer.origin.client == recipient);
        let client = pick_round_robin(producers, due).and_then(|producer| producer.local_client);
        Ok(client.is_some_and(|client| client.channel.send_oneway(self.with_broker_name(check)).is_ok()))
    }

    /// Adds this broker's name to a check, for the transaction id of a gRPC client.
    fn with_broker_name(&self, check: RemotingCommand) -> RemotingCommand {
        check.with_ext(broker_name::FIELD, &self.transactions.writer.identity.broker)
    }

    /// The groups with a producer that this broker can send checks to.
    pub(crate) fn reachable_producer_groups(&self) -> Vec<String> {
        let clients = self.clients.read();
        let mut groups = clients.producer_groups();
        groups.retain(|group| {
            clients.producers_in_group(group).iter().any(|producer| producer.channel.is_reachable())
        });
        groups
    }

    /// The groups and producers that this follower can send checks to. The leader counts fetched checks as sent, so the
    /// follower fetches none that it would drop. Individual producers are listed only while a transaction is open.
    pub(super) fn offers(&self) -> Vec<CheckOffer> {
        let has_open = self.transactions.table.open_count() > 0;
        let mut offers = Vec::new();
        for (group, producers) in self.clients.read().all_producers() {
            offers.extend(producers.iter().any(has_capacity).then(|| CheckOffer::for_group(&group)));
            let lists_producers = has_open && group != CLIENT_INNER_PRODUCER;
            let listed =
                producers.iter().filter(|producer| lists_producers && producer.channel.is_reachable());
            offers.extend(listed.map(|producer| CheckOffer {
                recipient: CheckRecipient::new(&group, Some(ProducerOrigin::from_producer(producer))),
                user: (*producer.user).into(),
                has_capacity: has_capacity(producer),
            }));
        }
        offers
    }

    /// Any client can claim any producer group, and a check contains the message, so it goes only to producers that may send to
    /// the message's topic.
    fn may_send(&self, user: &str, producer: &ProducerOrigin, topic: &str) -> bool {
        self.guard.as_ref().is_none_or(|guard| guard.may_send(user, producer.address.ip(), topic))
    }

    /// The producers of a group on this broker that may get a check about a topic.
    fn local_producers(&self, group: &str, topic: &str) -> Vec<CheckCandidate> {
        let mut clients = self.clients.read().producers_in_group(group);
        clients.sort_unstable_by_key(|client| client.connection_id);
        let producer = |client: Client| {
            let origin = ProducerOrigin::from_producer(&client);
            let may_check = client.channel.is_reachable() && self.may_send(&client.user, &origin, topic);
            may_check.then(|| self.candidate(group, origin, Some(client)))
        };
        clients.into_iter().filter_map(producer).collect()
    }

    fn candidate(&self, group: &str, origin: ProducerOrigin, local_client: Option<Client>) -> CheckCandidate {
        let recipient = CheckRecipient::new(group, Some(origin));
        let is_stalled = self.pending.lock().backlogs.get(&recipient).is_some_and(CheckBacklog::is_stalled);
        CheckCandidate { origin, local_client, is_stalled }
    }

    /// Takes the checks for a follower's producers, as concatenated frames. Those that do not fit stay for the next fetch.
    pub(super) fn take_for_follower(
        &self,
        follower: u64,
        offers: &[CheckOffer],
    ) -> Result<BytesMut, BrokerError> {
        self.pending.lock().record_fetch(follower, offers, self.transactions.writer.runtime.now());
        let mut out = BytesMut::new();
        for CheckOffer { recipient, .. } in offers.iter().filter(|offer| offer.has_capacity) {
            while out.len() < BYTES_MAX
                && let Some((due, record)) = self.take_next(recipient)?
            {
                if !fits_response(out.len(), record.len()) {
                    self.pending.lock().requeue(recipient, due);
                    return Ok(out);
                }
                let mut check = build_check(&MessageView::parse(&record)?, due.check_count)?;
                if let Some(client) = recipient.producer.and_then(|producer| producer.client) {
                    client.add_to_request(&mut check);
                }
                frame::encode(&check, &mut out);
                self.record_sent(recipient, due.half, self.transactions.table.now());
                self.sent.lock().insert(due.half);
            }
        }
        Ok(out)
    }

    /// Drops the queued checks, when this broker stops leading.
    pub(super) fn clear(&self) {
        *self.pending.lock() = PendingChecks::default();
        self.sent.lock().clear();
        self.transactions.table.lock_states().clear_histories();
    }
}

/// Picks a producer for a check. A transaction's checks rotate through the producers: any of them may know the outcome.
fn pick_round_robin(
    mut producers: Vec<CheckCandidate>,
    DueCheck { half, check_count }: DueCheck,
) -> Option<CheckCandidate> {
    let is_free = |producer: &CheckCandidate| {
        !producer.is_stalled && producer.local_client.as_ref().is_none_or(has_capacity)
    };
    if producers.iter().any(is_free) {
        producers.retain(is_free);
    }
    let turn = (half as usize).wrapping_add(check_count as usize).checked_rem(producers.len())?;
    Some(producers.swap_remove(turn))
}

fn has_capacity(producer: &Client) -> bool {
    producer.channel.is_reachable() && !producer.channel.is_congested()
}

/// The check for a half message. It contains the message as the producer sent it, with its own topic and queue, and the number of
/// the check.
fn build_check(half: &MessageView<'_>, check_count: u32) -> Result<RemotingCommand, BrokerError> {
    let (topic, queue) = destination(half)?;
    let mut properties = names::without(&half.all_properties(), &[names::TRANSACTION_CHECK_TIMES]);
    names::append(&mut properties, names::TRANSACTION_CHECK_TIMES, &(check_count + 1).to_string());
    let unique_key = half.property(names::UNIQ_KEY);
    let header = CheckTransactionStateRequestHeader {
        topic: Some(topic.into()),
        tran_state_table_offset: signed(half.queue_offset),
        commit_log_offset: signed(half.physical_offset),
        msg_id: unique_key.map(Into::into),
        transaction_id: unique_key.map(Into::into),
        offset_msg_id: Some(half.offset_message_id().text().into()),
    };
    let message = MessageFields {
        properties: &properties,
        ..MessageFields::from_stored(half, topic, signed_id(queue), half.store_host)
    };
    let mut body = BytesMut::new();
    encode_record(&message, &mut body)?;
    set_offsets_and_store_time(&mut body, half.queue_offset, half.physical_offset, half.store_timestamp);
    Ok(RemotingCommand::request_with(RequestCode::CheckTransactionState, &header).with_body(body.freeze()))
}
