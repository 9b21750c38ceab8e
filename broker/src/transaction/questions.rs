//! Checks back with producers about the outcome of a transaction. The sender gets the check, whichever replica it is connected to:
//! another producer of the group may belong to a service that knows nothing of the transaction.
//!
//! The leader keeps each check until its producer has room for it. It asks the producers that are connected to it, and each follower
//! fetches the checks for its own producers, in portions. The answers reach the leader like all requests.
//!
//! Always true: a check counts towards `transactionCheckMax` only if it was sent to a producer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use protocol::header::CheckTransactionStateRequestHeader;
use protocol::message::{MessageFields, MessageView, encode_record, patch_record};
use protocol::topic::TRANSACTION_HALF;
use protocol::{RemotingCommand, RequestCode, broker_name, frame, properties as names};
use roaring::RoaringTreemap;

use super::backlog::Backlog;
use super::end::{Transactions, destination};
use super::kept_checks::{Addressee, KeptChecks, Offer};
use super::rounds::Due;
use crate::client::{CLIENT_INNER_PRODUCER, Client, Clients};
use crate::error::BrokerError;
use crate::message::{ClientHash, Closeness, Origin};
use crate::request::{Guard, fits_response, signed, signed_id};

/// The most bytes of checks for a follower at once. The first check is always included.
const BYTES_MAX: usize = 1 << 20;

/// Checks back with producers.
#[derive(Debug)]
pub(crate) struct Questions {
    pub(crate) clients: Arc<Clients>,
    pub(super) transactions: Arc<Transactions>,
    /// Knows which producers may see the messages of a topic; `None` without authentication.
    guard: Option<Arc<dyn Guard>>,
    pub(super) kept: Mutex<KeptChecks>,
    /// Half messages whose last check was sent to a producer.
    sent: Arc<Mutex<RoaringTreemap>>,
    /// The number of checks sent to producers.
    pub(crate) count: AtomicU64,
}

/// A producer that can get a check.
struct Producer {
    origin: Origin,
    /// `None` if it is connected to a follower.
    here: Option<Client>,
    is_stalled: bool,
}

impl Questions {
    pub(crate) fn new(
        clients: Arc<Clients>,
        transactions: Arc<Transactions>,
        guard: Option<Arc<dyn Guard>>,
    ) -> Self {
        Self { clients, transactions, guard, kept: Mutex::default(), sent: Arc::default(), count: 0.into() }
    }

    /// Keeps a check for the sender of a half message, or for any producer of its group if the sender is gone. With
    /// `awaits_sender` it may only be on its way to this leader, and another service's rollback would lose the message.
    pub(super) fn ask(&self, record: &[u8], due: Due, awaits_sender: bool) -> Result<(), BrokerError> {
        let half = MessageView::parse(record)?;
        let group = half.property(names::PRODUCER_GROUP).unwrap_or_default();
        let (topic, _) = destination(&half)?;
        let sender = Origin::of_half(&half);
        let mut producers = self.producers_here(group, topic);
        let mut there = self.kept.lock().producers(group, self.transactions.writer.runtime.now());
        there.retain(|(origin, user)| self.may_send(user, origin, topic));
        producers.extend(there.into_iter().map(|(origin, _)| self.producer(group, origin, None)));
        // The sender's host is only a hint, because another service may run there.
        let least = if due.asked == 0 { Closeness::SameHost } else { Closeness::SameConnection };
        let closeness = |producer: &Producer| sender.closeness(&producer.origin);
        let best = producers.iter().map(closeness).max().filter(|best| *best >= least);
        if awaits_sender && sender.client.is_some() && best < Some(Closeness::SameConnection) {
            return Ok(());
        }
        let (closest, others) =
            producers.into_iter().partition(|producer| best.is_none_or(|best| closeness(producer) == best));
        let first = in_turn(closest, due);
        let asked_sender = first.as_ref().filter(|first| closeness(first) >= Closeness::SameConnection);
        let stand_in = in_turn(others, due);
        let needs_stand_in = self.transactions.table.current().hear(due.half, |heard| {
            let is_needed =
                asked_sender.is_some_and(|sender| heard.needs_stand_in(due.asked, sender.is_stalled));
            heard.check(is_needed && stand_in.is_some());
            is_needed
        });
        // RocketMQ's proxy marks a gRPC client's half message as the endpoint does: its topic is its group, and it names its host.
        let is_of_grpc = group == topic && half.property(names::BORN_HOST).is_some();
        let mut kept = self.kept.lock();
        if let Some(stand_in) = stand_in.filter(|_| needs_stand_in == Some(true)) {
            kept.keep(Addressee::new(group, Some(stand_in.origin)), stand_in.here, due, is_of_grpc);
        }
        // Without a producer, the first one that connects to a follower gets the check.
        if first.is_some() || self.transactions.writer.log.has_peers() {
            let addressee = Addressee::new(group, first.as_ref().map(|first| first.origin));
            kept.keep(addressee, first.and_then(|first| first.here), due, is_of_grpc);
        }
        Ok(())
    }

    /// Sends the checks for which this leader's producers have room, and returns whether any producer's checks are held back.
    pub(super) fn send_kept(&self, now: Instant) -> Result<bool, BrokerError> {
        let mut here = Vec::new();
        self.kept.lock().backlogs.retain(|addressee, backlog| {
            here.extend(backlog.here.clone().map(|client| (addressee.clone(), client)));
            !backlog.is_empty() && backlog.here.as_ref().is_none_or(|client| client.channel.is_reachable())
        });
        for (addressee, client) in here {
            while has_room(&client)
                && let Some((due, record)) = self.take_next(&addressee)?
            {
                let question = self.named(question(&MessageView::parse(&record)?, due.asked)?);
                self.note_sent(&addressee, due.half, now);
                let sent = Arc::clone(&self.sent);
                client.channel.send_confirmed(question, Box::new(move || _ = sent.lock().insert(due.half)));
            }
        }
        Ok(self.kept.lock().backlogs.values().any(Backlog::waits_for_room))
    }

    /// The next check for which an addressee has room, with its half message.
    fn take_next(&self, addressee: &Addressee) -> Result<Option<(Due, Bytes)>, BrokerError> {
        let Transactions { table, writer, .. } = &*self.transactions;
        loop {
            let Some(due) = self.kept.lock().take_next(addressee) else { return Ok(None) };
            if table.is_asked_about(due.half)
                && let Some(record) = writer.store.message_in_queue(TRANSACTION_HALF, 0, due.half)?
            {
                return Ok(Some((due, record)));
            }
        }
    }

    fn note_sent(&self, addressee: &Addressee, half: u64, now: Instant) {
        self.count.fetch_add(1, Relaxed);
        if let Some(backlog) = self.kept.lock().backlogs.get_mut(addressee) {
            backlog.note_sent(half, now);
        }
    }

    /// Ends the round of a half message, and returns whether its check was sent; `None` while a producer may still answer.
    pub(super) fn end_round(&self, due: Due) -> Option<bool> {
        let mut kept = self.kept.lock();
        if kept.backlogs.values().any(|backlog| backlog.sent_at(due.half).is_some()) {
            return None;
        }
        kept.backlogs.values_mut().for_each(|backlog| backlog.remove(due));
        Some(self.sent.lock().remove(due.half))
    }

    /// Sends a check that this follower got from the leader to the producer that it names, or else to any of its group.
    /// Returns false if there is none here.
    pub(super) fn pass_on(&self, question: RemotingCommand) -> Result<bool, BrokerError> {
        let half = MessageView::parse(&question.body)?;
        let group = half.property(names::PRODUCER_GROUP).unwrap_or_default();
        let number =
            half.property(names::TRANSACTION_CHECK_TIMES).and_then(|number| number.parse::<u32>().ok());
        let due = Due { half: half.queue_offset, asked: number.unwrap_or(0).saturating_sub(1) };
        let (addressee, mut producers) =
            (ClientHash::named_in(&question), self.producers_here(group, half.topic));
        producers.retain(|producer| addressee.is_none() || producer.origin.client == addressee);
        let client = in_turn(producers, due).and_then(|producer| producer.here);
        Ok(client.is_some_and(|client| client.channel.send_oneway(self.named(question)).is_ok()))
    }

    /// Adds this broker's name to a check, for the transaction id of a gRPC client.
    fn named(&self, question: RemotingCommand) -> RemotingCommand {
        question.with_ext(broker_name::FIELD, &self.transactions.writer.identity.broker)
    }

    /// The groups with a producer that this broker can send checks to.
    pub(crate) fn reachable_groups(&self) -> Vec<String> {
        let clients = self.clients.read();
        let mut groups = clients.producer_groups();
        groups.retain(|group| {
            clients.producers_of(group).iter().any(|producer| producer.channel.is_reachable())
        });
        groups
    }

    /// What this follower can send checks to. The leader counts the checks that a follower fetches as sent, so the follower fetches
    /// none that it would have to drop. Single producers are listed only while a transaction is open.
    pub(super) fn offers(&self) -> Vec<Offer> {
        let has_open = self.transactions.table.open() > 0;
        let mut offers = Vec::new();
        for (group, producers) in self.clients.read().all_producers() {
            offers.extend(producers.iter().any(has_room).then(|| Offer::of_group(&group)));
            let lists_producers = has_open && group != CLIENT_INNER_PRODUCER;
            let listed =
                producers.iter().filter(|producer| lists_producers && producer.channel.is_reachable());
            offers.extend(listed.map(|producer| Offer {
                addressee: Addressee::new(&group, Some(Origin::of_producer(producer))),
                user: (*producer.user).into(),
                has_room: has_room(producer),
            }));
        }
        offers
    }

    /// Any client can claim any producer group, and a check contains the message, so it goes only to producers that may send to
    /// the message's topic.
    fn may_send(&self, user: &str, producer: &Origin, topic: &str) -> bool {
        self.guard.as_ref().is_none_or(|guard| guard.may_send(user, producer.address.ip(), topic))
    }

    /// The producers of a group on this broker that may get a check about a topic.
    fn producers_here(&self, group: &str, topic: &str) -> Vec<Producer> {
        let mut clients = self.clients.read().producers_of(group);
        clients.sort_unstable_by_key(|client| client.connection_id);
        let producer = |client: Client| {
            let origin = Origin::of_producer(&client);
            let may_ask = client.channel.is_reachable() && self.may_send(&client.user, &origin, topic);
            may_ask.then(|| self.producer(group, origin, Some(client)))
        };
        clients.into_iter().filter_map(producer).collect()
    }

    fn producer(&self, group: &str, origin: Origin, here: Option<Client>) -> Producer {
        let addressee = Addressee::new(group, Some(origin));
        let is_stalled = self.kept.lock().backlogs.get(&addressee).is_some_and(Backlog::is_stalled);
        Producer { origin, here, is_stalled }
    }

    /// The checks for what a follower offers, as frames back to back. Checks that do not fit stay for the next fetch.
    pub(super) fn take_for(&self, follower: u64, offers: &[Offer]) -> Result<BytesMut, BrokerError> {
        self.kept.lock().note_fetch(follower, offers, self.transactions.writer.runtime.now());
        let mut out = BytesMut::new();
        for Offer { addressee, .. } in offers.iter().filter(|offer| offer.has_room) {
            while out.len() < BYTES_MAX
                && let Some((due, record)) = self.take_next(addressee)?
            {
                if !fits_response(out.len(), record.len()) {
                    self.kept.lock().put_back(addressee, due);
                    return Ok(out);
                }
                let mut question = question(&MessageView::parse(&record)?, due.asked)?;
                if let Some(client) = addressee.producer.and_then(|producer| producer.client) {
                    client.name_in(&mut question);
                }
                frame::encode(&question, &mut out);
                self.note_sent(addressee, due.half, self.transactions.table.now());
                self.sent.lock().insert(due.half);
            }
        }
        Ok(out)
    }

    /// Drops the kept checks: followers do not fetch them from a broker that no longer leads.
    pub(super) fn forget(&self) {
        *self.kept.lock() = KeptChecks::default();
        self.sent.lock().clear();
        self.transactions.table.current().forget_heard();
    }
}

/// The producer that gets a check. Each check of a transaction goes to the next one: any of them may know the outcome.
fn in_turn(mut producers: Vec<Producer>, Due { half, asked }: Due) -> Option<Producer> {
    let is_free = |producer: &Producer| !producer.is_stalled && producer.here.as_ref().is_none_or(has_room);
    if producers.iter().any(is_free) {
        producers.retain(is_free);
    }
    let turn = (half as usize).wrapping_add(asked as usize).checked_rem(producers.len())?;
    Some(producers.swap_remove(turn))
}

fn has_room(producer: &Client) -> bool {
    producer.channel.is_reachable() && !producer.channel.is_congested()
}

/// The check for a half message. It contains the message as the producer sent it, with its own topic and queue, and the number of
/// the check.
fn question(half: &MessageView<'_>, asked: u32) -> Result<RemotingCommand, BrokerError> {
    let (topic, queue) = destination(half)?;
    let mut properties = names::without(&half.all_properties(), &[names::TRANSACTION_CHECK_TIMES]);
    names::append(&mut properties, names::TRANSACTION_CHECK_TIMES, &(asked + 1).to_string());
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
        ..MessageFields::copy_of(half, topic, signed_id(queue), half.store_host)
    };
    let mut body = BytesMut::new();
    encode_record(&message, &mut body)?;
    patch_record(&mut body, half.queue_offset, half.physical_offset, half.store_timestamp);
    Ok(RemotingCommand::request_with(RequestCode::CheckTransactionState, &header).with_body(body.freeze()))
}
