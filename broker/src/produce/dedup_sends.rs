//! Serves sends to a topic with `dedup.window`, which stores each unique key once within that time.
//!
//! An in-memory check proves almost every new key new, and its send is appended at once. Any other send waits until it can
//! *claim* (lock) its keys, and then searches the key index on disk. Invariant: the client's later sends queue after it, to keep
//! their order.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::message::MessageView;
use runtime::inherit_simulated_process;
use tokio::time::{Instant, timeout_at};

use super::dedup_window::KeyClaim;
use super::light_queues::light_queues_of;
use super::send::{PreparedSend, SendService, SentMessage};
use super::send_requests::{SendRequests, SendResponder};
use super::send_retries::ConnectionHash;
use crate::log::LogError;
use crate::request::Caller;

/// How long a send waits for another one with its key: clients time out after 3 s.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The most bytes of queued sends, in total and per client.
const QUEUED_BYTES_MAX: usize = 128 << 20;
const CLIENT_BYTES_MAX: usize = QUEUED_BYTES_MAX / 4;
/// The approximate cost of a queued send besides its records.
const SEND_OVERHEAD_BYTES: usize = 1_024;

#[derive(Default)]
pub(crate) struct DedupSendQueue(Mutex<ClientQueues>);

#[derive(Default)]
struct ClientQueues {
    /// A client has an entry while a task drains its queue.
    by_client: HashMap<ConnectionHash, ClientQueue>,
    bytes: usize,
}

#[derive(Default)]
struct ClientQueue {
    sends: VecDeque<QueuedSend>,
    bytes: usize,
}

struct QueuedSend {
    message: PreparedSend,
    responder: SendResponder,
    deadline: Instant,
}

/// Takes one client's queued sends in order.
struct ClientDrainer {
    sends: Arc<SendRequests>,
    /// `None` once the client's queue is removed.
    client: Option<ConnectionHash>,
}

#[derive(Clone, Copy)]
enum MessageLocation {
    /// At this position of the log.
    Stored(u64),
    /// At the position that the new message with this index will get.
    New(usize),
}

/// Stores the messages whose keys are not in the window, and responds with the positions of all.
pub(super) fn send(
    sends: &Arc<SendRequests>,
    message: PreparedSend,
    caller: &Caller,
    responder: SendResponder,
) {
    let (sender, client) = (&sends.sender, ConnectionHash::new(caller.connection_id(), caller.address()));
    let is_first_in_line = !sends.dedup_queue.0.lock().by_client.contains_key(&client);
    if is_first_in_line && let Some(claim) = claim_new(sender, &message) {
        return put(sender, message, claim, Vec::new(), responder);
    }
    let queued = QueuedSend { message, responder, deadline: Instant::now() + CLAIM_TIMEOUT };
    match sends.dedup_queue.push(client, queued) {
        Ok(true) => {
            let mut drainer = ClientDrainer { sends: Arc::clone(sends), client: Some(client) };
            sends.tasks.spawn(inherit_simulated_process(async move {
                while let Some(queued) = drainer.pop() {
                    serve(&drainer.sends, queued).await;
                }
            }));
        }
        Ok(false) => {}
        Err(responder) => responder.refuse(LogError::Busy.into()),
    }
}

/// Claims the keys of a send, if all are known to be new.
fn claim_new(sender: &SendService, message: &PreparedSend) -> Option<KeyClaim> {
    let (topic, keys) = (message.topic(), message.unique_keys());
    let claim = sender.dedup_window.try_claim(topic, keys.iter().flatten().copied())?;
    are_new(sender, message, &keys).then_some(claim)
}

/// Whether these claimed keys are distinct, and new according to the in-memory check.
fn are_new(sender: &SendService, message: &PreparedSend, keys: &[Option<&str>]) -> bool {
    let now_ms = sender.writer.runtime.unix_ms();
    let has_duplicates = keys.len() > 1 && {
        let mut sorted: Vec<_> = keys.iter().flatten().collect();
        sorted.sort_unstable();
        sorted.windows(2).any(|pair| pair[0] == pair[1])
    };
    !has_duplicates
        && !keys.iter().flatten().any(|key| sender.dedup_window.may_contain(message.topic(), key, now_ms))
}

async fn serve(sends: &Arc<SendRequests>, queued: QueuedSend) {
    let QueuedSend { mut message, responder, deadline } = queued;
    let (sender, log) = (&sends.sender, &sends.sender.writer.log);
    let keys = message.unique_keys();
    let Ok(claim) = timeout_at(deadline, sender.dedup_window.claim(message.topic(), &keys)).await else {
        return responder.refuse(LogError::Busy.into());
    };
    // The search would miss what another leader stores meanwhile, so the term must not change.
    let term = || log.is_leader().then(|| log.registration().term);
    let (term_before, is_new) = (term(), are_new(sender, &message, &keys));
    drop(keys);
    let (mut locations, mut first) = (Vec::new(), None);
    if !is_new {
        let task_sender = Arc::clone(sender);
        let search = move || (find_locations(&task_sender, &message), message);
        ((locations, first), message) = sender.writer.runtime.run_blocking(search).await;
    }
    // Take the guard before checking the term, so that a leadership transfer waits for this send.
    let _request_guard = log.delay_leader_transfer();
    if term_before.is_none() || term_before != term() {
        return responder.refuse(LogError::NotLeader { leader: None }.into());
    }
    // Every message is a duplicate: append nothing, and respond with the stored positions.
    if let Some(mut first) =
        first.filter(|_| locations.iter().all(|location| matches!(location, MessageLocation::Stored(_))))
    {
        first.put.physical_offsets = positions(&locations, &[]).collect();
        let sender = Arc::clone(sender);
        sends.tasks.spawn(inherit_simulated_process(async move {
            match sender.confirm_first_attempt(first).await {
                Ok(first) => _ = responder.respond(&sender, &first),
                Err(error) => responder.refuse(error),
            }
        }));
        return;
    }
    if !locations.is_empty() {
        // Keep only the first occurrence of each new message; a batch may repeat a key.
        let mut new = 0;
        message.retain(|index| {
            let is_next = matches!(locations[index], MessageLocation::New(nth) if nth == new);
            new += usize::from(is_next);
            is_next
        });
        debug_assert!(new > 0, "a send of duplicates only is not appended");
    }
    put(sender, message, claim, locations, responder);
}

/// The location of each message, and the send result of the first one already stored. May read from the disk.
fn find_locations(
    sender: &SendService,
    message: &PreparedSend,
) -> (Vec<MessageLocation>, Option<SentMessage>) {
    let (topic, now_ms) = (sender.topics.get(message.topic().name()), sender.writer.runtime.unix_ms());
    let (mut by_key, mut first, mut new) = (HashMap::new(), None, 0);
    let mut find = |key: Option<&str>, record: &MessageView<'_>| {
        let copy = topic.as_ref().zip(key);
        let copy =
            copy.and_then(|(topic, key)| sender.dedup_window.find_first_copy(topic, key, record, &[now_ms]));
        let Some(copy) = copy else {
            new += 1;
            return MessageLocation::New(new - 1);
        };
        let location = MessageLocation::Stored(copy.put.physical_offsets[0]);
        first.get_or_insert(copy);
        location
    };
    let mut locations = Vec::new();
    for (key, record) in message.unique_keys().into_iter().zip(MessageView::iter(message.records()).flatten())
    {
        locations.push(match key {
            Some(key) => {
                *by_key.entry((key, light_queues_of(&record))).or_insert_with(|| find(Some(key), &record))
            }
            None => find(None, &record),
        });
    }
    (locations, first)
}

fn positions(locations: &[MessageLocation], new: &[u64]) -> impl Iterator<Item = u64> {
    locations.iter().map(|location| match *location {
        MessageLocation::Stored(position) => position,
        MessageLocation::New(nth) => new[nth],
    })
}

/// Appends the new messages of a send. `locations` is empty if all are new.
fn put(
    sender: &Arc<SendService>,
    message: PreparedSend,
    claim: KeyClaim,
    locations: Vec<MessageLocation>,
    responder: SendResponder,
) {
    sender.put(message, move |sender, outcome| {
        match outcome {
            Ok(mut sent) => {
                claim.release_when_indexed(&sent.put);
                if !locations.is_empty() {
                    sent.put.physical_offsets = positions(&locations, &sent.put.physical_offsets).collect();
                }
                responder.respond(sender, &sent);
            }
            Err(error @ LogError::Unknown(_)) => {
                responder.refuse(error.into());
                return Some(claim.hold_until_late_outcome());
            }
            Err(error) => {
                drop(claim);
                responder.refuse(error.into());
            }
        }
        None
    });
}

impl QueuedSend {
    fn bytes(&self) -> usize {
        // The responder may retain the request to forward it to another leader.
        2 * self.message.records().len() + SEND_OVERHEAD_BYTES
    }
}

impl DedupSendQueue {
    /// Returns whether the client needs a task that serves its sends.
    fn push(&self, client: ConnectionHash, queued: QueuedSend) -> Result<bool, Box<SendResponder>> {
        let mut queues = self.0.lock();
        let ClientQueues { by_client, bytes } = &mut *queues;
        let client_bytes = by_client.get(&client).map_or(0, |queue| queue.bytes);
        if *bytes >= QUEUED_BYTES_MAX || client_bytes >= CLIENT_BYTES_MAX {
            return Err(Box::new(queued.responder));
        }
        let entry = by_client.entry(client);
        let is_first = matches!(entry, Entry::Vacant(_));
        let queue = entry.or_default();
        queue.bytes += queued.bytes();
        *bytes += queued.bytes();
        queue.sends.push_back(queued);
        Ok(is_first)
    }
}

impl ClientDrainer {
    /// The client's next queued send. After `None`, its sends bypass the queue again.
    fn pop(&mut self) -> Option<QueuedSend> {
        let client = self.client?;
        let mut queues = self.sends.dedup_queue.0.lock();
        let queue = queues.by_client.get_mut(&client)?;
        let Some(next) = queue.sends.pop_front() else {
            debug_assert_eq!(queue.bytes, 0, "an empty queue is charged no bytes");
            queues.by_client.remove(&client);
            self.client = None;
            return None;
        };
        queue.bytes -= next.bytes();
        queues.bytes -= next.bytes();
        Some(next)
    }
}

impl Drop for ClientDrainer {
    /// After a panic the remaining sends are dropped, which closes their connection.
    fn drop(&mut self) {
        while self.pop().is_some() {}
    }
}
