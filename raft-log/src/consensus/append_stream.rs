//! The leader's side of a pipelined AppendEntries stream to one member.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError};
use parking_lot::Mutex;
use tokio::time::Sleep;

use crate::config::PROPOSAL_BYTES_DEFAULT;
use crate::consensus::peer_client::{BoxFuture, PeerClient, PeerEndpoint, network_error};
use crate::consensus::types::{LogId, Payload, TypeConfig};
use crate::membership::acked_index::AckRecorder;
use crate::membership::term_limit::is_plausible_term;
use crate::net::connection::{FrameReader, FrameWriter, PeerConnection};
use crate::net::frame::{AppendRequest, AppendResponse, FrameType, decode_append_response, encode_append};
use crate::storage::entry_header::EntryId;

/// How long the leader may delay a commit index update. The next heartbeat carries it anyway.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(5);

/// The pause between two requests to a caught-up standby (non-voter). No commit waits for it, and each request costs the leader
/// time.
const STANDBY_SEND_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) type AppendResult = Result<openraft::raft::AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Sends all requests, and returns the writer when there are no more.
type SendFuture = BoxFuture<'static, io::Result<FrameWriter>>;

/// Sends requests and receives responses concurrently.
pub(super) struct AppendStream<'s> {
    client: &'s mut PeerClient,
    reader: Option<FrameReader>,
    sending: Option<SendFuture>,
    /// The writer, once all requests are sent.
    writer: Option<FrameWriter>,
    in_flight: Arc<Mutex<InFlightRequests>>,
    timeout: Duration,
    /// Records the member's acks, so that a later rollback of its disk is detected.
    acked: AckRecorder,
    started_at: Instant,
}

#[derive(Default)]
struct InFlightRequests {
    /// The bytes of their entries, oldest first.
    sizes: VecDeque<usize>,
    /// The timeouts elapsed while the oldest request was pending. The first may have started before it was sent.
    timeouts: usize,
}

impl InFlightRequests {
    fn record_response(&mut self) {
        self.sizes.pop_front();
        self.timeouts = 0;
    }

    /// Records a timeout, and returns whether the stream has failed. A large entry gets more time: a new stream would
    /// resend it from the start, so it would never cross a slow link.
    fn record_timeout(&mut self) -> bool {
        let Some(bytes) = self.sizes.front() else { return false };
        self.timeouts += 1;
        self.timeouts >= 2 * (1 + bytes / PROPOSAL_BYTES_DEFAULT)
    }
}

async fn send_all(
    peer: PeerEndpoint,
    mut writer: FrameWriter,
    mut requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    in_flight: Arc<Mutex<InFlightRequests>>,
) -> io::Result<FrameWriter> {
    // Never delay the first request: openraft waits for its response.
    let mut next = requests.next().await;
    let mut delay = pin!(tokio::time::sleep(COMMIT_DELAY_MAX));
    while let Some(request) = next {
        let mut request = to_wire_request(request, peer.replica.log.last().map_or(0, |last| last.index));
        // A new leader may send no commit index until its first entry commits. A follower with a full disk must apply
        // entries to free space for that entry.
        let applied = || Some(peer.replica.log.header(peer.replica.applied.index()?).ok()??.id);
        request.committed = request.committed.or_else(applied);
        let head = encode_append(&request);
        let AppendRequest { previous, entries, leader_last_index, .. } = request;
        let (count, bytes) = (entries.len() as u64, entries.iter().map(Bytes::len).sum());
        in_flight.lock().sizes.push_back(bytes);
        let is_handed_off = peer.send_stage.should_hand_off(previous.map_or(0, |id| id.index + 1), bytes);
        let send =
            async move { writer.write_slices(FrameType::Append, &head, &entries).await.map(|()| writer) };
        writer = peer.send_stage.run(is_handed_off, send).await?;
        let is_caught_up = count > 0 && previous.is_some_and(|id| id.index + count >= leader_last_index);
        if is_caught_up && peer.is_standby() {
            tokio::time::sleep(STANDBY_SEND_INTERVAL).await;
        }
        next = next_worth_sending(&mut requests, delay.as_mut()).await;
    }
    Ok(writer)
}

fn to_wire_request(
    request: AppendEntriesRequest<TypeConfig>,
    leader_last_index: u64,
) -> AppendRequest<Bytes> {
    let mut entries = Vec::with_capacity(request.entries.len());
    for entry in request.entries {
        match entry.payload {
            Payload::Stored(stored) => entries.push(stored.bytes),
            Payload::Blank | Payload::Proposed(_) | Payload::Membership(_) => {
                unreachable!("replication reads entries back from the log")
            }
        }
    }
    AppendRequest {
        vote: request.vote.into(),
        previous: request.prev_log_id.map(EntryId::from),
        committed: request.leader_commit.map(EntryId::from),
        leader_last_index,
        entries,
    }
}

/// The next request worth sending. A request without entries only carries the commit index, so it is delayed briefly,
/// and dropped if another request follows.
///
/// `delay` stays armed until the next commit replaces it. Otherwise each new timer would be tokio's earliest, and cost two system
/// calls to wake the thread.
async fn next_worth_sending(
    requests: &mut (impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin),
    mut delay: Pin<&mut Sleep>,
) -> Option<AppendEntriesRequest<TypeConfig>> {
    let mut request = requests.next().await?;
    if !request.entries.is_empty() {
        return Some(request);
    }
    // After a `reset` the thread would still wake at the old time.
    delay.set(tokio::time::sleep(COMMIT_DELAY_MAX));
    loop {
        tokio::select! {
            biased;
            next = requests.next() => match next {
                Some(next) if next.entries.is_empty() => request = next,
                Some(next) => return Some(next),
                None => return Some(request),
            },
            () = &mut delay => return Some(request),
        }
    }
}

impl<'s> AppendStream<'s> {
    pub(super) fn start(
        client: &'s mut PeerClient,
        PeerConnection { reader, writer }: PeerConnection,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin + Send + 'static,
        timeout: Duration,
    ) -> Self {
        let peer = &client.peer;
        let acked = peer.replica.acked.recorder(peer.known_member().map_or(0, |member| member.store));
        let in_flight = Arc::new(Mutex::new(InFlightRequests::default()));
        let sending = send_all(peer.clone(), writer, requests, in_flight.clone());
        Self {
            started_at: peer.replica.runtime.now(),
            client,
            reader: Some(reader),
            sending: Some(Box::pin(sending)),
            writer: None,
            in_flight,
            timeout,
            acked,
        }
    }

    /// The next response; `None` after the last, when the connection is cached for the next stream.
    pub(super) async fn next(&mut self) -> Option<AppendResult> {
        let outcome = self.next_response().await?;
        match outcome {
            // openraft purges no entry that an open stream has still to send.
            Ok(Ok(matched)) if self.blocks_purge(matched.map_or(0, |id| id.index + 1)) => {
                self.reader = None;
                Some(Err(network_error("the entries that this member is missing have expired".to_owned())))
            }
            Ok(Ok(matched)) => {
                self.client.record_round_trip(self.client.peer.replica.runtime.now() - self.started_at);
                self.in_flight.lock().record_response();
                if let Some(matched) = matched {
                    self.acked.record(matched.index);
                }
                Some(Ok(Ok(matched)))
            }
            Ok(Err(AppendError::HigherVote(vote)))
                if !is_plausible_term(vote.into(), &self.client.peer.replica) =>
            {
                self.reader = None;
                Some(Err(network_error("the term is implausibly high".to_owned())))
            }
            // After any other response the member closes the connection.
            other => {
                self.reader = None;
                Some(other)
            }
        }
    }

    /// Whether a purge waits for this stream, which goes to a standby or is stalled by a corrupt entry.
    fn blocks_purge(&self, next: u64) -> bool {
        let PeerEndpoint { replica, .. } = &self.client.peer;
        let below = replica.blocked_purge_index.load(Ordering::Relaxed);
        (below > 0 && next <= below)
            && (self.client.peer.is_standby()
                || next == replica.stalled_replication_index.load(Ordering::Relaxed))
    }

    async fn next_response(&mut self) -> Option<AppendResult> {
        loop {
            if self.in_flight.lock().sizes.is_empty()
                && let Some(writer) = self.writer.take()
            {
                self.client.idle = self.reader.take().map(|reader| PeerConnection { reader, writer });
                return None;
            }
            let reader = self.reader.as_mut()?;
            let sending = async {
                match self.sending.as_mut() {
                    Some(sending) => sending.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                response = reader.read() => return Some(decode_response(response)),
                sent = sending => {
                    self.sending = None;
                    match sent {
                        Ok(writer) => self.writer = Some(writer),
                        Err(error) => return Some(Err(network_error(error.to_string()))),
                    }
                }
                () = tokio::time::sleep(self.timeout) => {
                    if self.in_flight.lock().record_timeout() {
                        return Some(Err(network_error("no answer in time".to_owned())));
                    }
                }
            }
        }
    }
}

fn decode_response(response: io::Result<(FrameType, Bytes)>) -> AppendResult {
    match response {
        Ok((FrameType::AppendResponse, payload)) => match decode_append_response(payload) {
            Ok(AppendResponse::Matched(matched)) => Ok(Ok(matched.map(LogId::from))),
            Ok(AppendResponse::Conflict(at)) => {
                Ok(Err(AppendError::Conflict { log_id: at.into(), hint: None }))
            }
            Ok(AppendResponse::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(vote.into()))),
            Err(error) => Err(network_error(error.to_string())),
        },
        Ok((FrameType::Failed, payload)) => {
            let text = String::from_utf8_lossy(&payload).into_owned();
            Err(RPCError::Unreachable(Unreachable::from_string(text)))
        }
        Ok(_) => Err(network_error("unexpected response".to_owned())),
        Err(error) => Err(network_error(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;
    use crate::consensus::types::LogEntry;
    use crate::storage::vote::Vote;

    fn id(index: u64) -> LogId {
        EntryId { term: 1, node: 1, index }.into()
    }

    fn request(commit: u64, entry: Option<u64>) -> AppendEntriesRequest<TypeConfig> {
        let entry = entry.map(|index| LogEntry { id: id(index), payload: Payload::Blank });
        AppendEntriesRequest {
            vote: Vote { term: 1, node: 1, is_committed: true }.into(),
            prev_log_id: None,
            entries: entry.into_iter().collect(),
            leader_commit: Some(id(commit)),
        }
    }

    async fn next_request(
        requests: &mut (impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin),
    ) -> Option<AppendEntriesRequest<TypeConfig>> {
        next_worth_sending(requests, pin!(tokio::time::sleep(Duration::ZERO))).await
    }

    #[test]
    fn only_a_large_request_gets_more_than_two_timeouts() {
        let mut in_flight = InFlightRequests::default();
        assert!((0..10).all(|_| !in_flight.record_timeout()), "no answer is due");
        in_flight.sizes.extend([0, 16 << 20, 4 << 20]);
        for allowed in [2, 8, 2] {
            assert_eq!((1..10).find(|_| in_flight.record_timeout()), Some(allowed));
            in_flight.record_response();
        }
    }

    #[tokio::test]
    async fn a_commit_travels_with_the_entries_that_follow_it() {
        let mut requests = stream::iter([request(1, None), request(2, None), request(2, Some(3))]);
        let next = next_request(&mut requests).await.unwrap();
        assert_eq!((next.leader_commit, next.entries.len()), (Some(id(2)), 1));
        assert!(next_request(&mut requests).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_that_nothing_follows_travels_alone() {
        let mut ending = stream::iter([request(1, None), request(2, None)]);
        let last = next_request(&mut ending).await.unwrap();
        assert_eq!((last.leader_commit, last.entries.len()), (Some(id(2)), 0));
        let mut idle = stream::iter([request(1, None)]).chain(stream::pending());
        let started_at = tokio::time::Instant::now();
        let first = next_request(&mut idle).await.unwrap();
        assert_eq!(started_at.elapsed(), COMMIT_DELAY_MAX);
        assert_eq!((first.leader_commit, first.entries.len()), (Some(id(1)), 0));
    }
}
