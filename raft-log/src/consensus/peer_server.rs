//! Serves the other members: greets them, and hands their requests to openraft.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ::net::{Accepted, Acceptor, Listener, Stream};
use disk::{Bug, planted};
use futures_util::{StreamExt, stream};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};

use crate::consensus::async_runtime::spawn_unsupervised;
use crate::consensus::convert::raft_snapshot;
use crate::consensus::entry_chain::EntryChain;
use crate::consensus::follower_room::{FollowerRoom, REFUSAL_DELAY, header};
use crate::consensus::types::{LogEntry, LogId, RaftHandle, RaftVote, Types};
use crate::error::LogError;
use crate::membership::disk_waits::DiskWait;
use crate::membership::greeting::judge;
use crate::membership::greeting_limit::{ALL_MAX, GreetingLimit, NotGreeted};
use crate::membership::replica::Replica;
use crate::membership::term_limit::is_believable;
use crate::net::connection::{Connection, Reader, Writer};
use crate::net::frame::{
    AppendRequest, Appended, AskVote, Control, Controlled, FrameType, Transferred, decode_append,
    encode_appended,
};
use crate::net::handshake::{
    CallError, Channel, HELLO_BYTES_MAX, Hello, announce_version, encode_first, receive_hello,
};
use crate::net::question::write_answer;
use crate::net::snapshot::{RAW_BYTES_MAX, receive_install, receive_log, receive_state, send_state};
use crate::repair::serving::{Stock, serve_successor};
use crate::storage::codec;
use crate::storage::entry_header::EntryId;
use crate::storage::snapshots::Snapshot;
use crate::storage::vote::Vote;

/// Connections at the same time: a few for each member, and room for members that reconnect.
const CONNECTIONS_MAX: usize = 256;
const _: () = assert!(CONNECTIONS_MAX >= 2 * ALL_MAX, "strangers leave half of the places to the members");

/// How long a caller may take for its first frame.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests of one connection that are decoded and not yet taken by openraft.
const REQUESTS_WAITING_MAX: usize = 4;

/// Bytes of requests that one connection may have waiting for their answers.
const BYTES_WAITING_MAX: usize = 16 * 1024 * 1024;

/// The room that a snapshot needs beside its tables: for small files, and for the queues that are built again.
const SNAPSHOT_ROOM_BYTES: u64 = 4 * 1024 * 1024;

/// The size of a small request beyond raw bytes: above all the members' addresses.
const CONTROL_BYTES_MAX: usize = RAW_BYTES_MAX + 64 * 1024;

/// Serves the other members for as long as the log runs.
pub(crate) async fn serve(
    listener: Listener,
    replica: Arc<Replica>,
    raft: RaftHandle,
    request_bytes_max: usize,
    version_max: u32,
) {
    let mut acceptor = Acceptor::new(listener, CONNECTIONS_MAX);
    let limit = GreetingLimit::default();
    loop {
        let Accepted { stream, place } = acceptor.next().await;
        let Some(not_greeted) = limit.admit(stream.peer().ip()) else { continue };
        let (replica, raft) = (replica.clone(), raft.clone());
        spawn_unsupervised(Box::pin(async move {
            serve_one(stream, not_greeted, &replica, &raft, request_bytes_max, version_max).await;
            drop(place);
        }));
    }
}

async fn serve_one(
    stream: Stream,
    not_greeted: NotGreeted,
    replica: &Replica,
    raft: &RaftHandle,
    request_bytes_max: usize,
    version_max: u32,
) {
    let peer = stream.peer();
    let served = async {
        let mut connection = Connection::over(stream, HELLO_BYTES_MAX)?;
        let greeted = tokio::time::timeout(GREETING_TIMEOUT, greet(&mut connection, peer, replica)).await;
        let Hello { channel, from, from_store, .. } = greeted.map_err(|_| CallError::TimedOut)??;
        drop(not_greeted);
        match channel {
            Channel::Append => {
                connection.reader.set_frame_bytes_max(request_bytes_max);
                replica.leader_signs.note_connected(from);
                let served = serve_append(connection, replica, raft).await;
                replica.leader_signs.note_disconnected(from);
                replica.leader_hung_up.notify_one();
                served
            }
            Channel::Control => {
                connection.reader.set_frame_bytes_max(CONTROL_BYTES_MAX);
                serve_control(connection, from_store, replica, raft).await
            }
            Channel::Repair { .. } => serve_successor(connection, replica).await,
            Channel::Greeting | Channel::Retire { .. } => {
                announce_version(&mut connection, version_max).await
            }
        }
    };
    if let Err(error) = served.await {
        tracing::debug!(%peer, %error, "a member's connection ended");
    }
}

async fn greet(connection: &mut Connection, peer: SocketAddr, replica: &Replica) -> Result<Hello, CallError> {
    let has_data = replica.is_formed() || replica.has_data();
    let hello = receive_hello(connection, peer, &replica.proofs, has_data).await?;
    match judge(&hello, replica) {
        Ok(welcome) => {
            connection.writer.write(FrameType::Welcome, &encode_first(&welcome)?).await?;
            Ok(hello)
        }
        Err(refusal) => {
            connection.writer.write(FrameType::Refused, &encode_first(&refusal)?).await?;
            Err(refusal.into())
        }
    }
}

/// Serves one stream of requests to append: reads ahead while earlier requests are written to disk, and answers in
/// order.
async fn serve_append(connection: Connection, replica: &Replica, raft: &RaftHandle) -> Result<(), CallError> {
    let Connection { reader, mut writer } = connection;
    let (requests, waiting) = mpsc::channel(REQUESTS_WAITING_MAX);
    let waiting =
        stream::unfold(waiting, |mut waiting| async { waiting.recv().await.map(|next| (next, waiting)) });
    let unanswered = Unanswered::new(replica);
    let reading = read_requests(reader, replica, requests, &unanswered);
    let mut answers = Box::pin(raft.stream_append(waiting));
    let answering = async {
        while let Some(answer) = answers.next().await {
            unanswered.answered();
            let answer = answer.map_err(|error| CallError::Failed(error.to_string()))?;
            writer.write(FrameType::Appended, &encode_appended(&appended(answer))).await?;
        }
        Ok(())
    };
    let ended = tokio::select! {
        biased;
        ended = answering => return ended,
        ended = reading => ended,
    };
    send_reason(&mut writer, &ended).await;
    ended
}

/// The requests without an answer yet. Answers come in the order of the requests.
struct Unanswered<'a> {
    replica: &'a Replica,
    room: Semaphore,
    /// The bytes of each. The leader sends no further heartbeat before it has the response to the last one.
    requests: Mutex<VecDeque<(usize, Option<DiskWait<'a>>)>>,
}

impl<'a> Unanswered<'a> {
    fn new(replica: &'a Replica) -> Self {
        Self { replica, room: Semaphore::new(BYTES_WAITING_MAX), requests: Mutex::default() }
    }

    /// Waits until there is room for a request.
    async fn add(&self, bytes: usize, has_entries: bool) {
        let bytes = bytes.min(BYTES_WAITING_MAX);
        if let Ok(room) = self.room.acquire_many(bytes as u32).await {
            room.forget();
        }
        let mut requests = self.requests.lock();
        let is_heartbeat = !has_entries && requests.is_empty();
        requests.push_back((bytes, is_heartbeat.then(|| self.replica.disk_waits.begin())));
    }

    fn answered(&self) {
        let request = self.requests.lock().pop_front();
        self.room.add_permits(request.map_or(0, |(bytes, _)| bytes));
    }
}

fn appended(result: AppendResult<Types>) -> Appended {
    match result {
        Ok(matched) => Appended::Matched(matched.map(EntryId::from)),
        Err(AppendError::Conflict { log_id, .. }) => Appended::Conflict(log_id.into()),
        Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote.into()),
    }
}

/// Sends the caller the reason why its connection ends, if there is one.
async fn send_reason(writer: &mut Writer, ended: &Result<(), CallError>) {
    if let Err(CallError::Failed(text)) = ended {
        let _ = writer.write(FrameType::Failed, text.as_bytes()).await;
    }
}

async fn read_requests(
    mut reader: Reader,
    replica: &Replica,
    requests: mpsc::Sender<AppendEntriesRequest<Types>>,
    unanswered: &Unanswered<'_>,
) -> Result<(), CallError> {
    let (mut room, mut chain) = (FollowerRoom::default(), EntryChain::default());
    loop {
        let (FrameType::Append, payload) = reader.read().await? else { return Err(CallError::Unexpected) };
        let bytes = payload.len();
        let request = decode_append(payload, LogEntry::try_from);
        let request = request.map_err(|error| CallError::Failed(error.to_string()))?;
        check_term(replica, request.vote)?;
        if *replica.unsupported_term.lock() == Some(request.vote.term) {
            return Err(CallError::Failed(
                "a majority gets no response from this leader's client port".to_owned(),
            ));
        }
        replica.note_leader(request.vote, request.leader_last);
        if request.entries.is_empty() {
            note_heartbeat(replica, &request);
        }
        if begins_elsewhere(&request, replica) {
            return Err(CallError::Failed("an empty log must begin with this group's snapshot".to_owned()));
        }
        chain.check(&replica.log, &request)?;
        room.make(replica, &request.entries).await?;
        unanswered.add(bytes, !request.entries.is_empty()).await;
        let request = AppendEntriesRequest {
            vote: request.vote.into(),
            prev_log_id: request.previous.map(LogId::from),
            entries: request.entries,
            leader_commit: request.committed.map(LogId::from),
        };
        if requests.send(request).await.is_err() {
            return Ok(());
        }
    }
}

fn note_heartbeat(replica: &Replica, request: &AppendRequest<LogEntry>) {
    let now = replica.runtime.now();
    replica.pulse.note_heartbeat(request.vote, now);
    if let Some(committed) = request.committed
        && replica.log.vote().is_none_or(|own| own.leader() <= request.vote.leader())
    {
        replica.commit_marks.lock().note(committed.index, replica.applied.index(), now);
    }
}

/// Whether the request's first entry follows bytes that this log does not have.
fn begins_elsewhere(request: &AppendRequest<LogEntry>, replica: &Replica) -> bool {
    request.previous.is_none()
        && replica.log.last().is_none()
        && request.entries.first().and_then(header).is_some_and(|first| first.position != replica.log.end())
}

async fn serve_control(
    mut connection: Connection,
    from_store: u128,
    replica: &Replica,
    raft: &RaftHandle,
) -> Result<(), CallError> {
    let mut has_asked = false;
    loop {
        let payload = match connection.reader.read().await? {
            (FrameType::Control, payload) => payload,
            // Left over from a snapshot that was answered before all of it had arrived.
            (FrameType::Raw, _) => continue,
            _ => return Err(CallError::Unexpected),
        };
        let request: Control = codec::decode("request", &payload).map_err(|_| CallError::Unexpected)?;
        let outcome = match request {
            Control::Vote(AskVote { vote, .. })
            | Control::PreVote(AskVote { vote, .. })
            | Control::TransferVote { asked: AskVote { vote, .. }, .. }
            | Control::Transfer { from_leader: vote, .. }
            | Control::Snapshot { vote, .. }
                if !is_believable(vote, replica) =>
            {
                Err(impossible_term())
            }
            Control::Vote(asked) => vote(replica, raft, asked, None, true).await.map(Some),
            Control::TransferVote { asked, from_leader } => {
                vote(replica, raft, asked, Some(from_leader), true).await.map(Some)
            }
            Control::PreVote(asked) => vote(replica, raft, asked, None, false).await.map(Some),
            Control::Transfer { from_leader, to, last } => {
                replica.leader_signs.note_transfer(from_leader.term);
                if to != replica.node {
                    replica.await_transfer();
                }
                transfer(raft, from_leader, to, last).await.map(Some)
            }
            Control::Snapshot { vote, mut snapshot, state_bytes, first_position } => {
                snapshot.state = receive_state(&mut connection, state_bytes).await?;
                install(replica, raft, &mut connection, vote, *snapshot, first_position).await.map(Some)
            }
            Control::Fetch { position, len } => {
                replica.bulk_budget.take_for_copy((len as usize).min(RAW_BYTES_MAX)).await;
                Stock::of(replica, None)
                    .send_applied(&mut connection.writer, position, len)
                    .await
                    .map(|()| None)
            }
            Control::Entries { after, position } => {
                Stock::of(replica, after).send_entries(&mut connection.writer, position).await.map(|()| None)
            }
            Control::Install => Ok(None),
            // The greeting may be old. The caller connects again, and the new greeting decides.
            Control::Question(_) if has_asked && !are_members(replica, from_store) => return Ok(()),
            Control::Question(question) => {
                has_asked = true;
                ask_owner(replica, &mut connection.writer, question).await.map(|()| None)
            }
        };
        match outcome {
            Ok(None) => {}
            Ok(Some(answer)) => write_answer(&mut connection.writer, &answer).await?,
            Err(error) => {
                let ended = Err(error);
                send_reason(&mut connection.writer, &ended).await;
                return ended;
            }
        }
    }
}

/// Whether this node and the caller with this store both belong to the group.
fn are_members(replica: &Replica, from_store: u128) -> bool {
    replica.outcast().is_none() && replica.members.read().values().any(|member| member.store == from_store)
}

/// Has the log's owner answer a question. The first frame shows the caller at once that the connection still works.
async fn ask_owner(replica: &Replica, writer: &mut Writer, question: Vec<u8>) -> Result<(), CallError> {
    write_answer(writer, &Controlled::Understood).await?;
    let answering = replica.answering.lock().clone();
    let answering = answering.ok_or_else(|| CallError::Failed("it is still starting".to_owned()))?;
    let answer = answering.answer(question).await;
    write_answer(writer, &Controlled::Answer { bytes: answer.len() as u64 }).await?;
    send_state(writer, &answer).await
}

fn check_term(replica: &Replica, vote: Vote) -> Result<(), CallError> {
    if is_believable(vote, replica) { Ok(()) } else { Err(impossible_term()) }
}

fn impossible_term() -> CallError {
    CallError::Failed("the term is implausibly high".to_owned())
}

/// Answers a request for a vote, or a pre-vote.
async fn vote(
    replica: &Replica,
    raft: &RaftHandle,
    request: AskVote,
    transfer_from: Option<Vote>,
    is_real: bool,
) -> Result<Controlled, CallError> {
    let asked = VoteRequest {
        vote: request.vote.into(),
        last_log_id: request.last.map(LogId::from),
        leadership_transfer_from: transfer_from.map(RaftVote::from),
    };
    let missed_leader = !is_real && replica.may_have_missed_leader();
    let is_transfer = transfer_from.is_some() && transfer_from == replica.log.vote();
    let has_leader = !is_transfer && replica.holds_back_votes();
    let answer = if missed_leader || has_leader || !replica.eligibility.may_vote_for(request.last) {
        let none = Vote { term: 0, node: replica.node, is_committed: false };
        // The asker takes over the vote that a refusal names. It should not wait for this disk if the others can elect without it.
        let is_named = |own: &Vote| own.is_committed || !missed_leader || replica.is_needed_after_a_loss();
        let own = replica.log.vote().filter(is_named).unwrap_or(none);
        Ok(VoteResponse::new(RaftVote::from(own), replica.log.last().map(LogId::from), false))
    } else if is_real {
        raft.vote(asked).await
    } else {
        raft.pre_vote(asked).await
    };
    let answer = answer.map_err(|error| CallError::Failed(error.to_string()))?;
    let voted = (is_real && answer.vote_granted).then(|| replica.eligibility.voted()).transpose();
    let has_loss = voted.map_err(|error| CallError::Failed(error.to_string()))? == Some(true);
    Ok(Controlled::Vote {
        vote: answer.vote.into(),
        // A granted vote without a last entry reports a loss. Raft reads the entry only in a refusal.
        last: answer.last_log_id.map(EntryId::from).filter(|_| !has_loss),
        is_granted: answer.vote_granted,
    })
}

async fn transfer(
    raft: &RaftHandle,
    from_leader: Vote,
    to: u64,
    last: Option<EntryId>,
) -> Result<Controlled, CallError> {
    let request = TransferLeaderRequest::new(from_leader.into(), to, last.map(LogId::from));
    let answer = raft.handle_transfer_leader(request).await;
    Ok(Controlled::Transferred(match answer.map_err(|error| CallError::Failed(error.to_string()))? {
        Ok(()) => Transferred::Accepted,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            Transferred::VoteChanged { expected: expected.into(), actual: actual.into() }
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => Transferred::NotFlushed {
            expected: expected.map(EntryId::from),
            actual: actual.map(EntryId::from),
        },
    }))
}

/// Takes over a snapshot. A leader that missed the answer sends the snapshot again; then this node answers that it has
/// it.
async fn install(
    replica: &Replica,
    raft: &RaftHandle,
    connection: &mut Connection,
    vote: Vote,
    snapshot: Snapshot,
    first_position: u64,
) -> Result<Controlled, CallError> {
    let _installing = replica.installing.lock().await;
    if let Some(own) = replica.log.vote()
        && own.leader() > vote.leader()
    {
        return Ok(Controlled::Installed(own));
    }
    // A snapshot that cannot be installed ends the log. Its tables are written more than once.
    let room = SNAPSHOT_ROOM_BYTES + 4 * snapshot.state.len() as u64;
    if !replica.log.has_room_for(room) {
        tracing::warn!(
            room,
            "not enough disk space for the leader's snapshot; it is installed when space is freed"
        );
        tokio::time::sleep(REFUSAL_DELAY).await;
        return Err(CallError::Failed("not enough disk space for this snapshot".to_owned()));
    }
    let failed = |error: LogError| CallError::Failed(error.to_string());
    let is_known = snapshot.last.map_or(Ok(false), |last| replica.log.holds(last)).map_err(failed)?;
    let snapshot = raft_snapshot(&Arc::new(snapshot));
    let snapshot = snapshot.map_err(|error| CallError::Failed(error.to_string()))?;
    if !is_known || planted(Bug::CopyRefused) {
        let end = snapshot.snapshot.next_position;
        receive_log(&replica.runtime, &replica.log, connection, first_position, end).await?;
        receive_install(connection).await?;
    }
    let answer = raft.install_full_snapshot(vote.into(), snapshot).await;
    let answer = answer.map_err(|error| CallError::Failed(error.to_string()))?;
    Ok(Controlled::Installed(answer.vote.into()))
}

#[cfg(test)]
#[path = "peer_server_tests.rs"]
mod tests;
