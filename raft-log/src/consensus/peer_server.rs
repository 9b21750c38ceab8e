//! Serves the other members: performs the handshake, and passes their requests to openraft.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ::net::{AcceptedConnection, Acceptor, Listener, Stream};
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
use crate::consensus::space_reservation::{REFUSAL_DELAY, SpaceReservation, header};
use crate::consensus::types::{LogEntry, LogId, RaftHandle, RaftVote, TypeConfig};
use crate::error::LogError;
use crate::membership::disk_waits::DiskWait;
use crate::membership::handshake_limit::{HANDSHAKES_MAX, HandshakeLimit, HandshakePermit};
use crate::membership::handshake_policy::check_hello;
use crate::membership::replica::ReplicaState;
use crate::membership::term_limit::is_plausible_term;
use crate::net::connection::{FrameReader, FrameWriter, PeerConnection};
use crate::net::frame::{
    AppendRequest, AppendResponse, ControlRequest, ControlResponse, FrameType, RequestVote, TransferResult,
    decode_append, encode_append_response,
};
use crate::net::handshake::{
    CallError, Channel, HELLO_BYTES_MAX, Hello, announce_version, encode_handshake, receive_hello,
};
use crate::net::query::write_response;
use crate::net::snapshot::{RAW_BYTES_MAX, receive_chunked, receive_install, receive_log, send_chunked};
use crate::repair::source::{RepairSource, serve_take_over_repairs};
use crate::storage::codec;
use crate::storage::entry_header::EntryId;
use crate::storage::snapshots::Snapshot;
use crate::storage::vote::Vote;

/// The connection limit: a few per member, plus headroom for reconnects.
const CONNECTIONS_MAX: usize = 256;
const _: () = assert!(
    CONNECTIONS_MAX >= 2 * HANDSHAKES_MAX,
    "handshakes must leave half of the connections to the members"
);

/// How long a caller may take for its first frame.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests of one connection that are decoded and not yet taken by openraft.
const QUEUED_REQUESTS_MAX: usize = 4;

/// The most bytes of pending requests per connection.
const PENDING_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The free space that a snapshot needs besides its metadata: for small files and rebuilt queues.
const SNAPSHOT_SPACE_BYTES: u64 = 4 * 1024 * 1024;

/// The largest control frame: a chunk of log bytes plus overhead, mainly the members' addresses.
const CONTROL_BYTES_MAX: usize = RAW_BYTES_MAX + 64 * 1024;

pub(crate) async fn serve(
    listener: Listener,
    replica: Arc<ReplicaState>,
    raft: RaftHandle,
    request_bytes_max: usize,
    version_max: u32,
) {
    let mut acceptor = Acceptor::new(listener, CONNECTIONS_MAX);
    let limit = HandshakeLimit::default();
    loop {
        let AcceptedConnection { stream, permit: connection_permit } = acceptor.accept().await;
        let Some(permit) = limit.admit(stream.peer().ip()) else { continue };
        let (replica, raft) = (replica.clone(), raft.clone());
        spawn_unsupervised(Box::pin(async move {
            serve_connection(stream, permit, &replica, &raft, request_bytes_max, version_max).await;
            drop(connection_permit);
        }));
    }
}

async fn serve_connection(
    stream: Stream,
    permit: HandshakePermit,
    replica: &ReplicaState,
    raft: &RaftHandle,
    request_bytes_max: usize,
    version_max: u32,
) {
    let peer = stream.peer();
    let served = async {
        let mut connection = PeerConnection::from_stream(stream, HELLO_BYTES_MAX)?;
        let handshake_result =
            tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(&mut connection, peer, replica)).await;
        let Hello { channel, from, from_store, .. } = handshake_result.map_err(|_| CallError::TimedOut)??;
        drop(permit);
        match channel {
            Channel::Append => {
                connection.reader.set_frame_bytes_max(request_bytes_max);
                replica.leader_liveness.record_connected(from);
                let served = serve_append(connection, replica, raft).await;
                replica.leader_liveness.record_disconnected(from);
                replica.leader_disconnected.notify_one();
                served
            }
            Channel::Control => {
                connection.reader.set_frame_bytes_max(CONTROL_BYTES_MAX);
                serve_control(connection, from_store, replica, raft).await
            }
            // The caller has restarted the group from its own data (a take-over), and repairs that from this log.
            Channel::Repair { .. } => serve_take_over_repairs(connection, replica).await,
            Channel::Handshake | Channel::Retire { .. } => {
                announce_version(&mut connection, version_max).await
            }
        }
    };
    if let Err(error) = served.await {
        tracing::debug!(%peer, %error, "a member's connection ended");
    }
}

async fn handshake(
    connection: &mut PeerConnection,
    peer: SocketAddr,
    replica: &ReplicaState,
) -> Result<Hello, CallError> {
    let has_data = replica.is_formed() || replica.has_data();
    let hello = receive_hello(connection, peer, &replica.authenticator, has_data).await?;
    match check_hello(&hello, replica) {
        Ok(welcome) => {
            connection.writer.write(FrameType::Welcome, &encode_handshake(&welcome)?).await?;
            Ok(hello)
        }
        Err(refusal) => {
            connection.writer.write(FrameType::Refused, &encode_handshake(&refusal)?).await?;
            Err(refusal.into())
        }
    }
}

/// Serves one AppendEntries stream: reads ahead while earlier requests are written to disk, and responds in order.
async fn serve_append(
    connection: PeerConnection,
    replica: &ReplicaState,
    raft: &RaftHandle,
) -> Result<(), CallError> {
    let PeerConnection { reader, mut writer } = connection;
    let (requests, queued) = mpsc::channel(QUEUED_REQUESTS_MAX);
    let queued =
        stream::unfold(queued, |mut queued| async { queued.recv().await.map(|next| (next, queued)) });
    let pending = PendingAppends::new(replica);
    let reading = read_requests(reader, replica, requests, &pending);
    let mut responses = Box::pin(raft.stream_append(queued));
    let responding = async {
        while let Some(response) = responses.next().await {
            pending.complete_oldest();
            let response = response.map_err(|error| CallError::Failed(error.to_string()))?;
            writer
                .write(FrameType::AppendResponse, &encode_append_response(&to_append_response(response)))
                .await?;
        }
        Ok(())
    };
    let ended = tokio::select! {
        biased;
        ended = responding => return ended,
        ended = reading => ended,
    };
    send_reason(&mut writer, &ended).await;
    ended
}

/// The requests that await a response. Responses come in request order.
struct PendingAppends<'a> {
    replica: &'a ReplicaState,
    byte_permits: Semaphore,
    /// Each request's size, and for a heartbeat a [`DiskWait`], which defers elections: the leader sends no further heartbeat
    /// until it has the response.
    requests: Mutex<VecDeque<(usize, Option<DiskWait<'a>>)>>,
}

impl<'a> PendingAppends<'a> {
    fn new(replica: &'a ReplicaState) -> Self {
        Self { replica, byte_permits: Semaphore::new(PENDING_BYTES_MAX), requests: Mutex::default() }
    }

    /// Waits until the request fits the byte limit.
    async fn add(&self, bytes: usize, has_entries: bool) {
        let bytes = bytes.min(PENDING_BYTES_MAX);
        if let Ok(permits) = self.byte_permits.acquire_many(bytes as u32).await {
            permits.forget();
        }
        let mut requests = self.requests.lock();
        let is_heartbeat = !has_entries && requests.is_empty();
        requests.push_back((bytes, is_heartbeat.then(|| self.replica.disk_waits.start())));
    }

    fn complete_oldest(&self) {
        let request = self.requests.lock().pop_front();
        self.byte_permits.add_permits(request.map_or(0, |(bytes, _)| bytes));
    }
}

fn to_append_response(result: AppendResult<TypeConfig>) -> AppendResponse {
    match result {
        Ok(matched) => AppendResponse::Matched(matched.map(EntryId::from)),
        Err(AppendError::Conflict { log_id, .. }) => AppendResponse::Conflict(log_id.into()),
        Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote.into()),
    }
}

/// Sends the caller the reason why its connection ends, if there is one.
async fn send_reason(writer: &mut FrameWriter, ended: &Result<(), CallError>) {
    if let Err(CallError::Failed(text)) = ended {
        let _ = writer.write(FrameType::Failed, text.as_bytes()).await;
    }
}

async fn read_requests(
    mut reader: FrameReader,
    replica: &ReplicaState,
    requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    pending: &PendingAppends<'_>,
) -> Result<(), CallError> {
    let (mut reservation, mut chain) = (SpaceReservation::default(), EntryChain::default());
    let mut has_received_entries = false;
    loop {
        let (FrameType::Append, payload) = reader.read().await? else { return Err(CallError::Unexpected) };
        let bytes = payload.len();
        let request = decode_append(payload, LogEntry::try_from);
        let request = request.map_err(|error| CallError::Failed(error.to_string()))?;
        check_term(replica, request.vote)?;
        if *replica.rejected_term.lock() == Some(request.vote.term) {
            return Err(CallError::Failed(
                "a majority gets no response from this leader's client port".to_owned(),
            ));
        }
        replica.record_leader(request.vote, request.leader_last_index);
        if request.entries.is_empty() {
            record_heartbeat(replica, &request);
        }
        if let Some(last) = request.entries.last()
            && (request.entries.len() > 1 || request.committed < request.previous)
        {
            replica.record_overlap(last.id.index);
        }
        if !request.entries.is_empty() && !std::mem::replace(&mut has_received_entries, true) {
            // The checks below know only the entries of the log and those of this connection.
            let written = replica.pending_writes.wait_for_all().await;
            written.map_err(|error| CallError::Failed(error.to_string()))?;
        }
        // A failed append is fatal to openraft, so check the position, the checksum chain and the free space first.
        if starts_at_other_position(&request, replica) {
            return Err(CallError::Failed("an empty log must start with this group's snapshot".to_owned()));
        }
        chain.check(&replica.log, &request)?;
        reservation.reserve(replica, &request.entries).await?;
        // Backpressure: stop reading while too many bytes await their response.
        pending.add(bytes, !request.entries.is_empty()).await;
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

fn record_heartbeat(replica: &ReplicaState, request: &AppendRequest<LogEntry>) {
    let now = replica.runtime.now();
    replica.ticker.record_heartbeat(request.vote, now);
    if let Some(committed) = request.committed
        && replica.log.vote().is_none_or(|own| own.leader() <= request.vote.leader())
    {
        replica.commit_history.lock().record(committed.index, replica.applied.index(), now);
    }
}

/// Whether the request's first entry follows bytes that this log does not have.
fn starts_at_other_position(request: &AppendRequest<LogEntry>, replica: &ReplicaState) -> bool {
    request.previous.is_none()
        && replica.log.last().is_none()
        && request.entries.first().and_then(header).is_some_and(|first| first.position != replica.log.end())
}

async fn serve_control(
    mut connection: PeerConnection,
    from_store: u128,
    replica: &ReplicaState,
    raft: &RaftHandle,
) -> Result<(), CallError> {
    let mut has_queried = false;
    loop {
        let payload = match connection.reader.read().await? {
            (FrameType::Control, payload) => payload,
            // Left over from a snapshot that got its response before all of it had arrived.
            (FrameType::Raw, _) => continue,
            _ => return Err(CallError::Unexpected),
        };
        let request: ControlRequest =
            codec::decode("request", &payload).map_err(|_| CallError::Unexpected)?;
        let outcome = match request {
            ControlRequest::Vote(RequestVote { vote, .. })
            | ControlRequest::PreVote(RequestVote { vote, .. })
            | ControlRequest::TransferVote { request: RequestVote { vote, .. }, .. }
            | ControlRequest::Transfer { from_leader: vote, .. }
            | ControlRequest::Snapshot { vote, .. }
                if !is_plausible_term(vote, replica) =>
            {
                Err(impossible_term())
            }
            ControlRequest::Vote(vote_request) => {
                vote(replica, raft, vote_request, None, true).await.map(Some)
            }
            ControlRequest::TransferVote { request: vote_request, from_leader } => {
                vote(replica, raft, vote_request, Some(from_leader), true).await.map(Some)
            }
            ControlRequest::PreVote(vote_request) => {
                vote(replica, raft, vote_request, None, false).await.map(Some)
            }
            ControlRequest::Transfer { from_leader, to, last } => {
                replica.leader_liveness.record_transfer(from_leader.term);
                if to != replica.node {
                    replica.defer_elections_for_transfer();
                }
                transfer(raft, from_leader, to, last).await.map(Some)
            }
            ControlRequest::Snapshot { vote, mut snapshot, state_bytes, first_position } => {
                snapshot.state = receive_chunked(&mut connection, state_bytes).await?;
                install(replica, raft, &mut connection, vote, *snapshot, first_position).await.map(Some)
            }
            ControlRequest::Fetch { position, len } => {
                replica.bulk_budget.acquire_for_copy((len as usize).min(RAW_BYTES_MAX)).await;
                RepairSource::for_replica(replica, None)
                    .send_applied(&mut connection.writer, position, len)
                    .await
                    .map(|()| None)
            }
            ControlRequest::Entries { after, position } => RepairSource::for_replica(replica, after)
                .send_entries(&mut connection.writer, position)
                .await
                .map(|()| None),
            ControlRequest::Install => Ok(None),
            // The membership may have changed since the handshake. Close, so that the caller must prove it again.
            ControlRequest::Query(_) if has_queried && !are_members(replica, from_store) => return Ok(()),
            ControlRequest::Query(query) => {
                has_queried = true;
                query_broker(replica, &mut connection.writer, query).await.map(|()| None)
            }
        };
        match outcome {
            Ok(None) => {}
            Ok(Some(response)) => write_response(&mut connection.writer, &response).await?,
            Err(error) => {
                let ended = Err(error);
                send_reason(&mut connection.writer, &ended).await;
                return ended;
            }
        }
    }
}

/// Whether both this node and the caller, known by the random id of its data, belong to the Raft group.
fn are_members(replica: &ReplicaState, from_store: u128) -> bool {
    replica.exclusion().is_none() && replica.members.read().values().any(|member| member.store == from_store)
}

/// Passes a query to the broker's handler. An immediate ack shows the caller that the connection works.
async fn query_broker(
    replica: &ReplicaState,
    writer: &mut FrameWriter,
    query: Vec<u8>,
) -> Result<(), CallError> {
    write_response(writer, &ControlResponse::QueryAck).await?;
    let handler = replica.query_handler.lock().clone();
    let handler = handler.ok_or_else(|| CallError::Failed("it is still starting".to_owned()))?;
    let response = handler.handle(query).await;
    write_response(writer, &ControlResponse::QueryResponse { bytes: response.len() as u64 }).await?;
    send_chunked(writer, &response).await
}

fn check_term(replica: &ReplicaState, vote: Vote) -> Result<(), CallError> {
    if is_plausible_term(vote, replica) { Ok(()) } else { Err(impossible_term()) }
}

fn impossible_term() -> CallError {
    CallError::Failed("the term is implausibly high".to_owned())
}

/// Handles a vote request, or a pre-vote request unless `is_binding`.
async fn vote(
    replica: &ReplicaState,
    raft: &RaftHandle,
    request: RequestVote,
    transfer_from: Option<Vote>,
    is_binding: bool,
) -> Result<ControlResponse, CallError> {
    let vote_request = VoteRequest {
        vote: request.vote.into(),
        last_log_id: request.last.map(LogId::from),
        leadership_transfer_from: transfer_from.map(RaftVote::from),
    };
    let missed_leader = !is_binding && replica.may_have_missed_leader();
    let is_transfer = transfer_from.is_some() && transfer_from == replica.log.vote();
    let has_leader = !is_transfer && replica.lease_blocks_votes();
    let response = if missed_leader || has_leader || !replica.eligibility.may_vote_for(request.last) {
        let no_vote = Vote { term: 0, node: replica.node, is_committed: false };
        // A candidate adopts the vote in a refusal, and then waits for that election. So a slow node hides its uncommitted vote
        // if the others can elect without it.
        let is_reported = |own: &Vote| own.is_committed || !missed_leader || replica.is_needed_for_quorum();
        let own = replica.log.vote().filter(is_reported).unwrap_or(no_vote);
        Ok(VoteResponse::new(RaftVote::from(own), replica.log.last().map(LogId::from), false))
    } else if is_binding {
        raft.vote(vote_request).await
    } else {
        raft.pre_vote(vote_request).await
    };
    let response = response.map_err(|error| CallError::Failed(error.to_string()))?;
    // `record_vote` returns whether the group may have lost committed entries.
    let voted = (is_binding && response.vote_granted).then(|| replica.eligibility.record_vote()).transpose();
    let has_loss = voted.map_err(|error| CallError::Failed(error.to_string()))? == Some(true);
    Ok(ControlResponse::Vote {
        vote: response.vote.into(),
        // Omit the last entry to signal data loss to the candidate. Raft needs that entry only in a refusal.
        last: response.last_log_id.map(EntryId::from).filter(|_| !has_loss),
        is_granted: response.vote_granted,
    })
}

async fn transfer(
    raft: &RaftHandle,
    from_leader: Vote,
    to: u64,
    last: Option<EntryId>,
) -> Result<ControlResponse, CallError> {
    let request = TransferLeaderRequest::new(from_leader.into(), to, last.map(LogId::from));
    let response = raft.handle_transfer_leader(request).await;
    Ok(ControlResponse::Transferred(
        match response.map_err(|error| CallError::Failed(error.to_string()))? {
            Ok(()) => TransferResult::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                TransferResult::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => TransferResult::NotFlushed {
                expected: expected.map(EntryId::from),
                actual: actual.map(EntryId::from),
            },
        },
    ))
}

/// Installs a snapshot. Idempotent: a leader that missed the response sends the snapshot again.
async fn install(
    replica: &ReplicaState,
    raft: &RaftHandle,
    connection: &mut PeerConnection,
    vote: Vote,
    snapshot: Snapshot,
    first_position: u64,
) -> Result<ControlResponse, CallError> {
    let _installing = replica.install_lock.lock().await;
    if let Some(own) = replica.log.vote()
        && own.leader() > vote.leader()
    {
        return Ok(ControlResponse::Installed(own));
    }
    // A failed install is fatal, so check the space first. The metadata is written more than once.
    let needed_bytes = SNAPSHOT_SPACE_BYTES + 4 * snapshot.state.len() as u64;
    if !replica.log.has_space_for(needed_bytes) {
        tracing::warn!(
            room = needed_bytes,
            "not enough disk space for the leader's snapshot; it is installed when space is freed"
        );
        tokio::time::sleep(REFUSAL_DELAY).await;
        return Err(CallError::Failed("not enough disk space for this snapshot".to_owned()));
    }
    let failed = |error: LogError| CallError::Failed(error.to_string());
    let is_known = snapshot.last.map_or(Ok(false), |last| replica.log.contains(last)).map_err(failed)?;
    let snapshot = raft_snapshot(&Arc::new(snapshot));
    let snapshot = snapshot.map_err(|error| CallError::Failed(error.to_string()))?;
    if !is_known || planted(Bug::CopyRefused) {
        let end = snapshot.snapshot.next_position;
        receive_log(&replica.runtime, &replica.log, connection, first_position, end).await?;
        receive_install(connection).await?;
    }
    let response = raft.install_full_snapshot(vote.into(), snapshot).await;
    let response = response.map_err(|error| CallError::Failed(error.to_string()))?;
    Ok(ControlResponse::Installed(response.vote.into()))
}

#[cfg(test)]
#[path = "peer_server_tests.rs"]
mod tests;
