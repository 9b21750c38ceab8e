//! Implements openraft's network traits: the RPCs to the other members.
//!
//! openraft waits for the end of every call, so each call has a timeout of its own here.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::Mutex;

use crate::consensus::append_stream::{AppendResult, AppendStream};
use crate::consensus::stages::Stage;
use crate::consensus::types::{LogId, RaftSnapshot, RaftVote, TypeConfig};
use crate::membership::replica::ReplicaState;
use crate::membership::term_limit::is_plausible_term;
use crate::net::connection::PeerConnection;
use crate::net::frame::{ControlRequest, ControlResponse, FrameType, RequestVote, TransferResult};
use crate::net::handshake::{CallError, Channel, Dialer, HandshakeRefusal, with_timeout};
use crate::net::snapshot::send_snapshot;
use crate::status::DataLoss;
use crate::storage::codec;
use crate::storage::entry_header::EntryId;
use crate::storage::members::Member;
use crate::storage::snapshots::Snapshot;

/// How long each round trip of a new connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The AppendEntries timeout; a follower's disk may stall.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The heartbeat timeout. The next heartbeat waits for the previous response.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long one call may hold the shared connection.
const CONNECTION_HOLD_MAX: Duration = Duration::from_millis(1500);
/// Long, because a voter syncs its vote. The wait costs a candidate nothing: it keeps requesting pre-votes.
const VOTE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type BoxStream<'a, T> = Pin<Box<dyn Stream<Item = T> + Send + 'a>>;

/// Creates clients; all clients of a member share one control connection.
pub(crate) struct PeerClients {
    replica: Arc<ReplicaState>,
    dialer: Dialer,
    send_stage: Stage,
    /// By node and store id (the random id of its data): after a disk replacement, the old disk's vote must not count.
    controls: BTreeMap<(u64, u128), SharedConnection>,
    refusals: BTreeMap<u64, LastRefusal>,
}

type SharedConnection = Arc<Mutex<Option<PeerConnection>>>;

type LastRefusal = Arc<parking_lot::Mutex<Option<HandshakeRefusal>>>;

impl PeerClients {
    pub(crate) fn new(replica: Arc<ReplicaState>, dialer: Dialer, send_stage: Stage) -> Self {
        Self { replica, dialer, send_stage, controls: BTreeMap::new(), refusals: BTreeMap::new() }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerClients {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, member: &Member) -> PeerClient {
        let (replica, dialer) = (self.replica.clone(), self.dialer.clone());
        let refusal = self.refusals.entry(target).or_default().clone();
        let send_stage = self.send_stage.clone();
        let peer = PeerEndpoint { replica, send_stage, dialer, target, member: member.clone(), refusal };
        self.controls.retain(|(node, store), _| *node != target || *store == member.store);
        let control = self.controls.entry((target, member.store)).or_default().clone();
        PeerClient { peer, idle: None, is_for_heartbeats: false, control }
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> PeerClient {
        PeerClient { is_for_heartbeats: true, ..self.new_client(target, member).await }
    }
}

pub(crate) struct PeerClient {
    pub(super) peer: PeerEndpoint,
    /// The connection for entries or heartbeats, while no stream uses it.
    pub(super) idle: Option<PeerConnection>,
    is_for_heartbeats: bool,
    control: SharedConnection,
}

#[derive(Clone)]
pub(super) struct PeerEndpoint {
    pub(super) replica: Arc<ReplicaState>,
    pub(super) send_stage: Stage,
    dialer: Dialer,
    target: u64,
    member: Member,
    refusal: LastRefusal,
}

impl PeerEndpoint {
    async fn connect(&self, channel: Channel) -> Result<PeerConnection, CallError> {
        let member = self.known_member()?;
        let acked = self.replica.acked.get(member.store);
        let connected = self.dialer.connect(self.target, &member, channel, acked, CONNECT_TIMEOUT).await;
        self.log_refusal(connected.as_ref().err());
        let (connection, welcome) = connected?;
        self.replica.detect_lost_entries(self.target, welcome.acked);
        Ok(connection)
    }

    /// Logs a refusal only when it changes: a member is dialed many times a minute.
    fn log_refusal(&self, error: Option<&CallError>) {
        let refusal = match error {
            None => None,
            Some(CallError::Refused(refusal)) => Some(refusal.clone()),
            // A connection error says nothing about whether the member still refuses.
            Some(_) => return,
        };
        let mut last = self.refusal.lock();
        if *last == refusal {
            return;
        }
        if let Some(refusal) = &refusal {
            let address = &self.member.address;
            tracing::warn!(node = self.target, %address, %refusal, "a member rejected the connection");
        }
        *last = refusal;
    }

    /// The member, once its store id is known: an ack from an unknown store must not count. For a member that was absent at
    /// bootstrap, the id may have been recorded after this client was created.
    pub(super) fn known_member(&self) -> Result<Member, CallError> {
        if self.member.store != 0 {
            return Ok(self.member.clone());
        }
        let members = self.replica.members.read();
        members.get(&self.target).filter(|member| member.store != 0).cloned().ok_or(CallError::UnknownStore)
    }

    pub(super) fn is_standby(&self) -> bool {
        self.member.is_standby && self.replica.is_standby(self.target)
    }

    fn unreachable(&self, error: &CallError) -> RPCError<TypeConfig> {
        tracing::debug!(node = self.target, %error, "a member cannot be reached");
        RPCError::Unreachable(Unreachable::from_string(error.to_string()))
    }
}

impl PeerClient {
    /// Records the response time if this client sends heartbeats. Each heartbeat has its own stream.
    pub(super) fn record_round_trip(&self, elapsed: Duration) {
        let replica = &self.peer.replica;
        if self.is_for_heartbeats
            && let Some(voters) = &*replica.voters.read()
        {
            replica.round_trips.lock().record(self.peer.target, elapsed, voters);
        }
    }

    async fn append_connection(&mut self) -> Result<PeerConnection, RPCError<TypeConfig>> {
        match self.idle.take() {
            Some(idle) => Ok(idle),
            None => self.peer.connect(Channel::Append).await.map_err(|error| self.peer.unreachable(&error)),
        }
    }

    async fn control(
        &self,
        request: &ControlRequest,
        option: &RPCOption,
    ) -> Result<ControlResponse, RPCError<TypeConfig>> {
        let bytes = codec::encode("request", request).map_err(|error| network_error(error.to_string()))?;
        let is_vote = matches!(request, ControlRequest::Vote(_) | ControlRequest::TransferVote { .. });
        let timeout = if is_vote { VOTE_TIMEOUT } else { CONNECTION_HOLD_MAX }.max(option.hard_ttl());
        let connect = self.peer.connect(Channel::Control);
        let call = call_shared(&self.control, connect, &bytes, option.hard_ttl(), timeout);
        let response = call.await.map_err(|error| self.peer.unreachable(&error))?;
        match &response {
            ControlResponse::Vote { vote, .. }
            | ControlResponse::Transferred(TransferResult::VoteChanged { actual: vote, .. })
            | ControlResponse::Installed(vote)
                if !is_plausible_term(*vote, &self.peer.replica) =>
            {
                Err(network_error("the term is implausibly high".to_owned()))
            }
            _ => Ok(response),
        }
    }

    async fn request_vote(
        &self,
        request: ControlRequest,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        match self.control(&request, option).await? {
            ControlResponse::Vote { vote, last, is_granted } => {
                // A voter that has lost entries signals that by omitting its last entry. Ignore this if the group is new, or if
                // the election is already decided.
                let has_entries =
                    |vote_request: &RequestVote| vote_request.last.is_some_and(|last| last.index > 0);
                if is_granted
                    && last.is_none()
                    && matches!(&request, ControlRequest::Vote(vote_request) | ControlRequest::TransferVote { request: vote_request, .. } if has_entries(vote_request))
                    && !self.peer.replica.log.vote().is_some_and(|own| own.is_committed)
                {
                    let recorded = self.peer.replica.eligibility.record_loss(DataLoss::PowerCut);
                    recorded.map_err(|error| network_error(error.to_string()))?;
                }
                Ok(VoteResponse::new(RaftVote::from(vote), last.map(LogId::from), is_granted))
            }
            ControlResponse::Transferred(_)
            | ControlResponse::Installed(_)
            | ControlResponse::Entries(_)
            | ControlResponse::QueryAck
            | ControlResponse::QueryResponse { .. } => Err(network_error("unexpected response".to_owned())),
        }
    }
}

/// Calls over a shared connection. It is not reused while a response is pending, which the next caller would mistake
/// for its own. A request that has waited `wait_max` for the connection is dropped: it would delay later elections.
async fn call_shared(
    shared: &Mutex<Option<PeerConnection>>,
    connect: impl Future<Output = Result<PeerConnection, CallError>>,
    bytes: &[u8],
    wait_max: Duration,
    timeout: Duration,
) -> Result<ControlResponse, CallError> {
    let mut guard = tokio::time::timeout(wait_max, shared.lock()).await.map_err(|_| CallError::TimedOut)?;
    let mut calling = pin!(call_or_connect(guard.take(), connect, bytes, timeout));
    if let Ok(result) = tokio::time::timeout(wait_max.max(CONNECTION_HOLD_MAX), &mut calling).await {
        let (connection, response) = result?;
        *guard = Some(connection);
        return Ok(response);
    }
    drop(guard);
    let (connection, response) = calling.await?;
    if let Ok(mut slot) = shared.try_lock() {
        slot.get_or_insert(connection);
    }
    Ok(response)
}

/// Calls over the cached connection, and reconnects once if that is broken.
async fn call_or_connect(
    cached: Option<PeerConnection>,
    connect: impl Future<Output = Result<PeerConnection, CallError>>,
    bytes: &[u8],
    timeout: Duration,
) -> Result<(PeerConnection, ControlResponse), CallError> {
    if let Some(mut connection) = cached {
        match with_timeout(timeout, call(&mut connection, bytes)).await {
            Ok(response) => return Ok((connection, response)),
            Err(CallError::TimedOut) => return Err(CallError::TimedOut),
            Err(_) => {}
        }
    }
    // Connecting has timeouts of its own: with TLS it takes three round trips.
    let mut connection = connect.await?;
    let response = with_timeout(timeout, call(&mut connection, bytes)).await?;
    Ok((connection, response))
}

async fn call(connection: &mut PeerConnection, bytes: &[u8]) -> Result<ControlResponse, CallError> {
    let (frame, payload) = connection.call(FrameType::Control, bytes).await?;
    match frame {
        FrameType::ControlResponse => codec::decode("response", &payload).map_err(|_| CallError::Unexpected),
        FrameType::Failed => Err(CallError::Failed(String::from_utf8_lossy(&payload).into_owned())),
        _ => Err(CallError::Unexpected),
    }
}

pub(super) fn network_error(text: String) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(text))
}

fn to_request_vote(request: &VoteRequest<TypeConfig>) -> RequestVote {
    RequestVote {
        vote: request.vote.into(),
        last: request.last_log_id.map(EntryId::from),
        is_transfer: request.leadership_transfer_from.is_some(),
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = Arc<Snapshot>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> AppendResult {
        let mut responses = RaftNetworkV2::stream_append(self, stream::iter([request]), option).await?;
        responses.next().await.unwrap_or_else(|| Err(network_error("no answer".to_owned())))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // A purge waits for a closed stream's pending read, which may wait long for a repair. Meanwhile openraft neither applies
        // nor appends. So end the input on every change that may close the stream; openraft restarts an open one.
        let mut changes = self.peer.replica.ticker.role_changes();
        let mut input = input.take_until(Box::pin(async move { changes.changed().await }));
        Box::pin(async move {
            let Some(first) = input.next().await else {
                let empty: BoxStream<'s, AppendResult> = Box::pin(stream::empty());
                return Ok(empty);
            };
            let connection =
                self.append_connection().await.inspect_err(|_| self.record_round_trip(Duration::MAX))?;
            let timeout = option.soft_ttl().max(if self.is_for_heartbeats {
                HEARTBEAT_TIMEOUT
            } else {
                APPEND_TIMEOUT
            });
            let append_stream =
                AppendStream::start(self, connection, stream::iter([first]).chain(input), timeout);
            let responses: BoxStream<'s, AppendResult> =
                Box::pin(stream::unfold(append_stream, |mut append_stream| async move {
                    Some((append_stream.next().await?, append_stream))
                }));
            Ok(responses)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let vote_request = to_request_vote(&request);
        let request = match request.leadership_transfer_from {
            Some(from_leader) => {
                ControlRequest::TransferVote { request: vote_request, from_leader: from_leader.into() }
            }
            None => ControlRequest::Vote(vote_request),
        };
        self.request_vote(request, &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let replica = &self.peer.replica;
        if replica.may_have_missed_leader() {
            tracing::debug!(
                "this node stalled; waiting for the leader's heartbeats before starting an election"
            );
            return Err(network_error("this node stalled".to_owned()));
        }
        if replica.lease_blocks_election() {
            return Err(network_error("the leader's lease was renewed".to_owned()));
        }
        self.request_vote(ControlRequest::PreVote(to_request_vote(&request)), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let replica = &self.peer.replica;
        let presumed_log_start =
            replica.presumed_log_start.load(Relaxed).max(replica.expired_before.load(Relaxed));
        // This node is missing old segments. The receiver would drop its own, which may be the last copy.
        if replica.log.segments().start() > presumed_log_start {
            return Err(StreamingError::Unreachable(Unreachable::from_string("this log is incomplete")));
        }
        let send = async {
            let mut connection = self.peer.connect(Channel::Control).await?;
            let replica = &self.peer.replica;
            send_snapshot(
                &replica.scanner(),
                &replica.bulk_budget,
                &mut connection,
                vote.into(),
                &snapshot.snapshot,
            )
            .await
        };
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => match sent {
                Ok(vote) if is_plausible_term(vote, &self.peer.replica) => Ok(SnapshotResponse::new(vote.into())),
                Ok(_) => Err(StreamingError::Unreachable(Unreachable::from_string("the term is implausibly high"))),
                Err(error) => {
                    tracing::warn!(node = self.peer.target, %error, "failed to send a snapshot");
                    Err(StreamingError::Unreachable(Unreachable::from_string(error.to_string())))
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let control = ControlRequest::Transfer {
            from_leader: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last: request.last_log_id().map(|id| EntryId::from(*id)),
        };
        let ControlResponse::Transferred(outcome) = self.control(&control, &option).await? else {
            return Err(network_error("unexpected response".to_owned()));
        };
        Ok(match outcome {
            TransferResult::Accepted => Ok(()),
            TransferResult::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() })
            }
            TransferResult::NotFlushed { expected, actual } => Err(TransferLeaderError::LogNotFlushed {
                expected: expected.map(LogId::from),
                actual: actual.map(LogId::from),
            }),
        })
    }

    fn backoff(&self) -> Option<Backoff> {
        let steps = [50, 100, 200, 300, 500].map(Duration::from_millis);
        Some(Backoff::new(steps.into_iter().chain(std::iter::repeat(Duration::from_millis(500)))))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use ::net::{Listener, Network};

    use super::*;
    use crate::storage::vote::Vote;

    const FRAME_BYTES_MAX: usize = 1024;
    const TIMEOUT: Duration = Duration::from_secs(30);

    fn response(term: u64) -> Vec<u8> {
        let vote = Vote { term, node: 1, is_committed: false };
        codec::encode("answer", &ControlResponse::Installed(vote)).unwrap()
    }

    fn listen() -> (Listener, String) {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, address)
    }

    async fn connect(address: &str) -> Result<PeerConnection, CallError> {
        Ok(PeerConnection::connect(&Network::Tcp, address, FRAME_BYTES_MAX, TIMEOUT).await?)
    }

    /// A peer that echoes each request only when the next one arrives.
    async fn late_peer(listener: Listener) {
        let mut connections = Vec::new();
        loop {
            let stream = listener.accept().await.unwrap();
            connections.push(tokio::spawn(async move {
                let mut connection = PeerConnection::from_stream(stream, FRAME_BYTES_MAX).unwrap();
                let (_, mut previous) = connection.reader.read().await.unwrap();
                while let Ok((_, next)) = connection.reader.read().await {
                    connection.writer.write(FrameType::ControlResponse, &previous).await.unwrap();
                    previous = next;
                }
            }));
        }
    }

    #[tokio::test]
    async fn a_response_to_an_abandoned_call_is_not_taken_for_the_next_one() {
        let (listener, address) = listen();
        tokio::spawn(late_peer(listener));
        let shared = Mutex::new(None);
        for term in 1..=2 {
            let request = response(term);
            let call = call_shared(&shared, connect(&address), &request, TIMEOUT, TIMEOUT);
            let outcome = tokio::time::timeout(Duration::from_millis(100), call).await;
            assert!(outcome.is_err(), "{term}: the peer has not answered this, but {outcome:?} came");
        }
    }

    #[tokio::test]
    async fn a_request_that_has_waited_too_long_for_the_connection_is_not_sent() {
        let shared = Mutex::new(None);
        let _in_use = shared.lock().await;
        let connect = std::future::ready(Err(CallError::Unexpected));
        let outcome = call_shared(&shared, connect, &response(1), Duration::ZERO, TIMEOUT).await;
        assert_matches!(outcome, Err(CallError::TimedOut));
    }
}
