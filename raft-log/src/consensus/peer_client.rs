//! Calls the other members, behind openraft's network traits.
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
use crate::consensus::types::{LogId, RaftSnapshot, RaftVote, Types};
use crate::membership::replica::Replica;
use crate::membership::term_limit::is_believable;
use crate::net::connection::Connection;
use crate::net::frame::{AskVote, Control, Controlled, FrameType, Transferred};
use crate::net::handshake::{CallError, Caller, Channel, Refusal, within};
use crate::net::snapshot::send_snapshot;
use crate::status::Loss;
use crate::storage::codec;
use crate::storage::entry_header::EntryId;
use crate::storage::members::Member;
use crate::storage::snapshots::Snapshot;

/// How long each round trip of a new connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a follower may take for a request to append; its disk may stall.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a heartbeat. The next one waits for its answer.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a call keeps the shared connection from other calls.
const TURN_MAX: Duration = Duration::from_millis(1500);
/// How long a voter may take: it syncs its vote. A candidate loses nothing by this wait, because it keeps asking for pre-votes.
const VOTE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type BoxStream<'a, T> = Pin<Box<dyn Stream<Item = T> + Send + 'a>>;

/// Creates clients; all clients of a member share one control connection.
pub(crate) struct PeerClients {
    replica: Arc<Replica>,
    caller: Caller,
    /// By node and store: the vote of a replaced store must not count for its successor.
    controls: BTreeMap<(u64, u128), SharedConnection>,
    refusals: BTreeMap<u64, LastRefusal>,
}

type SharedConnection = Arc<Mutex<Option<Connection>>>;

/// The member's last refusal, if it still refuses.
type LastRefusal = Arc<parking_lot::Mutex<Option<Refusal>>>;

impl PeerClients {
    pub(crate) fn new(replica: Arc<Replica>, caller: Caller) -> Self {
        Self { replica, caller, controls: BTreeMap::new(), refusals: BTreeMap::new() }
    }
}

impl RaftNetworkFactory<Types> for PeerClients {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, member: &Member) -> PeerClient {
        let (replica, caller) = (self.replica.clone(), self.caller.clone());
        let refusal = self.refusals.entry(target).or_default().clone();
        let peer = Peer { replica, caller, target, member: member.clone(), refusal };
        self.controls.retain(|(node, store), _| *node != target || *store == member.store);
        let control = self.controls.entry((target, member.store)).or_default().clone();
        PeerClient { peer, idle: None, is_for_heartbeats: false, control }
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> PeerClient {
        PeerClient { is_for_heartbeats: true, ..self.new_client(target, member).await }
    }
}

/// Calls one member.
pub(crate) struct PeerClient {
    pub(super) peer: Peer,
    /// The connection for entries or heartbeats, while no stream uses it.
    pub(super) idle: Option<Connection>,
    is_for_heartbeats: bool,
    control: SharedConnection,
}

/// A member, and how to reach it.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) replica: Arc<Replica>,
    caller: Caller,
    target: u64,
    member: Member,
    refusal: LastRefusal,
}

impl Peer {
    async fn connect(&self, channel: Channel) -> Result<Connection, CallError> {
        let member = self.known()?;
        let acked = self.replica.acked.of(member.store);
        let connected = self.caller.connect(self.target, &member, channel, acked, CONNECT_TIMEOUT).await;
        self.log_refusal(connected.as_ref().err());
        let (connection, welcome) = connected?;
        self.replica.compare_acked(self.target, welcome.acked);
        Ok(connection)
    }

    /// A member is called many times a minute, and may refuse each time: the log has one line when that begins.
    fn log_refusal(&self, error: Option<&CallError>) {
        let refusal = match error {
            None => None,
            Some(CallError::Refused(refusal)) => Some(refusal.clone()),
            // An unreachable member has not changed its answer.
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

    /// The member, once the group knows its store: an acknowledgement of an unknown store is worth nothing. The store of a
    /// member that was absent when the group was formed may have become known after this client was created.
    pub(super) fn known(&self) -> Result<Member, CallError> {
        if self.member.store != 0 {
            return Ok(self.member.clone());
        }
        let members = self.replica.members.read();
        members.get(&self.target).filter(|member| member.store != 0).cloned().ok_or(CallError::Unknown)
    }

    pub(super) fn is_standby(&self) -> bool {
        self.member.is_standby && self.replica.is_standby(self.target)
    }

    fn unreachable(&self, error: &CallError) -> RPCError<Types> {
        tracing::debug!(node = self.target, %error, "a member cannot be reached");
        RPCError::Unreachable(Unreachable::from_string(error.to_string()))
    }
}

impl PeerClient {
    /// Notes how long a response took, if this client sends heartbeats. Each heartbeat has a stream of its own.
    pub(super) fn note_round_trip(&self, took: Duration) {
        let replica = &self.peer.replica;
        if self.is_for_heartbeats
            && let Some(voters) = &*replica.voters.read()
        {
            replica.round_trips.lock().note(self.peer.target, took, voters);
        }
    }

    /// A connection for requests to append.
    async fn append_connection(&mut self) -> Result<Connection, RPCError<Types>> {
        match self.idle.take() {
            Some(idle) => Ok(idle),
            None => self.peer.connect(Channel::Append).await.map_err(|error| self.peer.unreachable(&error)),
        }
    }

    /// Calls over the shared control connection.
    async fn control(&self, request: &Control, option: &RPCOption) -> Result<Controlled, RPCError<Types>> {
        let bytes = codec::encode("request", request).map_err(|error| network_error(error.to_string()))?;
        let is_vote = matches!(request, Control::Vote(_) | Control::TransferVote { .. });
        let timeout = if is_vote { VOTE_TIMEOUT } else { TURN_MAX }.max(option.hard_ttl());
        let connect = self.peer.connect(Channel::Control);
        let call = call_over(&self.control, connect, &bytes, option.hard_ttl(), timeout);
        let answer = call.await.map_err(|error| self.peer.unreachable(&error))?;
        match &answer {
            Controlled::Vote { vote, .. }
            | Controlled::Transferred(Transferred::VoteChanged { actual: vote, .. })
            | Controlled::Installed(vote)
                if !is_believable(*vote, &self.peer.replica) =>
            {
                Err(network_error("an impossible term".to_owned()))
            }
            _ => Ok(answer),
        }
    }

    async fn ask_for_vote(
        &self,
        request: Control,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.control(&request, option).await? {
            Controlled::Vote { vote, last, is_granted } => {
                // The voter reports a loss, unless the group is new. A vote that comes after the election has decided nothing.
                let has_entries = |asked: &AskVote| asked.last.is_some_and(|last| last.index > 0);
                if is_granted
                    && last.is_none()
                    && matches!(&request, Control::Vote(asked) | Control::TransferVote { asked, .. } if has_entries(asked))
                    && !self.peer.replica.log.vote().is_some_and(|own| own.is_committed)
                {
                    let recorded = self.peer.replica.eligibility.record_loss(Loss::PowerCut);
                    recorded.map_err(|error| network_error(error.to_string()))?;
                }
                Ok(VoteResponse::new(RaftVote::from(vote), last.map(LogId::from), is_granted))
            }
            Controlled::Transferred(_)
            | Controlled::Installed(_)
            | Controlled::Entries(_)
            | Controlled::Understood
            | Controlled::Answer { .. } => Err(network_error("wrong answer".to_owned())),
        }
    }
}

/// Calls over a shared connection. That is kept for the next call, but not while an answer is still to come, which the next caller
/// would take for its own. A request that has waited `wait_max` for its turn is not sent: it would hold up those of later elections.
async fn call_over(
    shared: &Mutex<Option<Connection>>,
    connect: impl Future<Output = Result<Connection, CallError>>,
    bytes: &[u8],
    wait_max: Duration,
    timeout: Duration,
) -> Result<Controlled, CallError> {
    let mut turn = tokio::time::timeout(wait_max, shared.lock()).await.map_err(|_| CallError::TimedOut)?;
    let mut calling = pin!(call_or_connect(turn.take(), connect, bytes, timeout));
    if let Ok(called) = tokio::time::timeout(wait_max.max(TURN_MAX), &mut calling).await {
        let (connection, answer) = called?;
        *turn = Some(connection);
        return Ok(answer);
    }
    drop(turn);
    let (connection, answer) = calling.await?;
    if let Ok(mut free) = shared.try_lock() {
        free.get_or_insert(connection);
    }
    Ok(answer)
}

/// Calls over the kept connection. One that broke since its last use is replaced once.
async fn call_or_connect(
    kept: Option<Connection>,
    connect: impl Future<Output = Result<Connection, CallError>>,
    bytes: &[u8],
    timeout: Duration,
) -> Result<(Connection, Controlled), CallError> {
    if let Some(mut connection) = kept {
        match within(timeout, call(&mut connection, bytes)).await {
            Ok(answer) => return Ok((connection, answer)),
            Err(CallError::TimedOut) => return Err(CallError::TimedOut),
            Err(_) => {}
        }
    }
    // Connecting has timeouts of its own: with TLS it takes three round trips.
    let mut connection = connect.await?;
    let answer = within(timeout, call(&mut connection, bytes)).await?;
    Ok((connection, answer))
}

async fn call(connection: &mut Connection, bytes: &[u8]) -> Result<Controlled, CallError> {
    let (frame, payload) = connection.call(FrameType::Control, bytes).await?;
    match frame {
        FrameType::Controlled => codec::decode("answer", &payload).map_err(|_| CallError::Unexpected),
        FrameType::Failed => Err(CallError::Failed(String::from_utf8_lossy(&payload).into_owned())),
        _ => Err(CallError::Unexpected),
    }
}

pub(super) fn network_error(text: String) -> RPCError<Types> {
    RPCError::Network(NetworkError::from_string(text))
}

fn ask_vote(request: &VoteRequest<Types>) -> AskVote {
    AskVote {
        vote: request.vote.into(),
        last: request.last_log_id.map(EntryId::from),
        is_transfer: request.leadership_transfer_from.is_some(),
    }
}

impl RaftNetworkV2<Types> for PeerClient {
    type SnapshotData = Arc<Snapshot>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> AppendResult {
        let mut answers = RaftNetworkV2::stream_append(self, stream::iter([request]), option).await?;
        answers.next().await.unwrap_or_else(|| Err(network_error("no answer".to_owned())))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        // openraft stops applying and appending while a purge waits for the read of a stream that it has closed, and a read
        // may wait long for a repair. So the requests end with each change that may close the stream; an open one begins again.
        let mut changes = self.peer.replica.pulse.role_changes();
        let mut input = input.take_until(Box::pin(async move { changes.changed().await }));
        Box::pin(async move {
            let Some(first) = input.next().await else {
                let nothing: BoxStream<'s, AppendResult> = Box::pin(stream::empty());
                return Ok(nothing);
            };
            let connection =
                self.append_connection().await.inspect_err(|_| self.note_round_trip(Duration::MAX))?;
            let timeout = option.soft_ttl().max(if self.is_for_heartbeats {
                HEARTBEAT_TIMEOUT
            } else {
                APPEND_TIMEOUT
            });
            let appending =
                AppendStream::begin(self, connection, stream::iter([first]).chain(input), timeout);
            let answers: BoxStream<'s, AppendResult> =
                Box::pin(stream::unfold(appending, |mut appending| async move {
                    Some((appending.next().await?, appending))
                }));
            Ok(answers)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let asked = ask_vote(&request);
        let request = match request.leadership_transfer_from {
            Some(from_leader) => Control::TransferVote { asked, from_leader: from_leader.into() },
            None => Control::Vote(asked),
        };
        self.ask_for_vote(request, &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let replica = &self.peer.replica;
        if replica.may_have_missed_leader() {
            tracing::debug!(
                "this node stalled; waiting for the leader's heartbeats before starting an election"
            );
            return Err(network_error("this node stalled".to_owned()));
        }
        if replica.holds_back_election() {
            return Err(network_error("the leader's lease was renewed".to_owned()));
        }
        self.ask_for_vote(Control::PreVote(ask_vote(&request)), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let replica = &self.peer.replica;
        let needed_from = replica.needed_from.load(Relaxed).max(replica.expired_before.load(Relaxed));
        if replica.log.segments().start() > needed_from {
            return Err(StreamingError::Unreachable(Unreachable::from_string("this log is incomplete")));
        }
        let send = async {
            let mut connection = self.peer.connect(Channel::Control).await?;
            let replica = &self.peer.replica;
            send_snapshot(
                &replica.pieces(),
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
                Ok(vote) if is_believable(vote, &self.peer.replica) => Ok(SnapshotResponse::new(vote.into())),
                Ok(_) => Err(StreamingError::Unreachable(Unreachable::from_string("an impossible term"))),
                Err(error) => {
                    tracing::warn!(node = self.peer.target, %error, "failed to send a snapshot");
                    Err(StreamingError::Unreachable(Unreachable::from_string(error.to_string())))
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let control = Control::Transfer {
            from_leader: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last: request.last_log_id().map(|id| EntryId::from(*id)),
        };
        let Controlled::Transferred(outcome) = self.control(&control, &option).await? else {
            return Err(network_error("wrong answer".to_owned()));
        };
        Ok(match outcome {
            Transferred::Accepted => Ok(()),
            Transferred::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() })
            }
            Transferred::NotFlushed { expected, actual } => Err(TransferLeaderError::LogNotFlushed {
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
    use ::net::{Listener, Network};

    use super::*;
    use crate::storage::vote::Vote;

    const FRAME_BYTES_MAX: usize = 1024;
    const TIMEOUT: Duration = Duration::from_secs(30);

    fn answer(term: u64) -> Vec<u8> {
        let vote = Vote { term, node: 1, is_committed: false };
        codec::encode("answer", &Controlled::Installed(vote)).unwrap()
    }

    fn listen() -> (Listener, String) {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, address)
    }

    async fn connect(address: &str) -> Result<Connection, CallError> {
        Ok(Connection::connect(&Network::Tcp, address, FRAME_BYTES_MAX, TIMEOUT).await?)
    }

    /// A peer that answers with the request itself, and answers each request only when the next one has come.
    async fn late_peer(listener: Listener) {
        let mut connections = Vec::new();
        loop {
            let stream = listener.accept().await.unwrap();
            connections.push(tokio::spawn(async move {
                let mut connection = Connection::over(stream, FRAME_BYTES_MAX).unwrap();
                let (_, mut asked) = connection.reader.read().await.unwrap();
                while let Ok((_, next)) = connection.reader.read().await {
                    connection.writer.write(FrameType::Controlled, &asked).await.unwrap();
                    asked = next;
                }
            }));
        }
    }

    #[tokio::test]
    async fn an_answer_to_an_abandoned_call_is_not_taken_for_the_next_one() {
        let (listener, address) = listen();
        tokio::spawn(late_peer(listener));
        let shared = Mutex::new(None);
        for term in 1..=2 {
            let request = answer(term);
            let call = call_over(&shared, connect(&address), &request, TIMEOUT, TIMEOUT);
            let outcome = tokio::time::timeout(Duration::from_millis(100), call).await;
            assert!(outcome.is_err(), "{term}: the peer has not answered this, but {outcome:?} came");
        }
    }

    #[tokio::test]
    async fn a_request_that_has_waited_too_long_for_the_connection_is_not_sent() {
        let shared = Mutex::new(None);
        let _in_use = shared.lock().await;
        let connect = std::future::ready(Err(CallError::Unexpected));
        let outcome = call_over(&shared, connect, &answer(1), Duration::ZERO, TIMEOUT).await;
        assert!(matches!(outcome, Err(CallError::TimedOut)), "{outcome:?}");
    }
}
