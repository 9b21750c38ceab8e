//! Repairs a log before it starts, and serves the other members meanwhile: they may all be waiting for each other.
//!
//! Invariant: a replica with a corrupt entry that it may have acknowledged does not start, so it does not vote. It
//! drops that entry only if the members' responses show that it is not committed, and nothing local says that it is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ::net::{AcceptedConnection, Acceptor, Listener, Stream};
use disk::{Bug, Disk, Segments, planted};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use raft_rules::{Quorum, ReplicaActivity, ReplicaFacts};

use crate::config::RaftLogConfig;
use crate::error::{GroupError, LogError};
use crate::membership::handshake_limit::{HANDSHAKES_MAX, HandshakeLimit, HandshakePermit};
use crate::net::authenticator::PeerAuthenticator;
use crate::net::connection::PeerConnection;
use crate::net::facts::{FACTS_QUERY, fetch_group_view};
use crate::net::frame::{ControlRequest, ControlResponse, EntriesResponse, FrameType};
use crate::net::handshake::{
    CallError, Channel, Dialer, HELLO_BYTES_MAX, Welcome, encode_handshake, receive_hello, with_timeout,
};
use crate::net::query::write_response;
use crate::net::snapshot::send_chunked;
use crate::repair::attempt::{LogHole, RepairAttempt, RepairStats};
use crate::repair::deleted_segments::expire_stopped_log;
use crate::repair::online::skip_lost_classic_records;
use crate::repair::peer_log::{FetchFailure, PeerLog};
use crate::repair::source::RepairSource;
use crate::repair::stopped_log::{CorruptEntry, StoppedLog};
use crate::repair::{REPAIR_LOG_INTERVAL, REPAIR_RETRY_INTERVAL};
use crate::storage::codec;
use crate::storage::members::{Member, Members};
use crate::storage::recovery::ScanCursor;

/// How long a caller may take for its first frame.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks a stopped log for corruption that recovery would find or that a reader has reported. Returns the first
/// corrupt or unreadable position, and the end of the synced bytes. Call it before anything is built on the log's bytes,
/// and before opening the log, which treats any later bad entry as its end.
pub fn find_corruption(
    config: &RaftLogConfig,
    disk: &Arc<dyn Disk>,
    segments: &Arc<Segments>,
) -> Result<Option<(u64, u64)>, LogError> {
    let Some(mut log) = StoppedLog::open(config, disk, segments)? else { return Ok(None) };
    let position = log.find_corruption()?.map(|corruption| corruption.position);
    let position =
        position.or_else(|| segments.unreadable_position()).or_else(|| segments.first_repair_request());
    Ok(position.map(|position| (position, log.durable())))
}

/// Whether the entries that `--beginNewGroup` reads are intact: those that recovery reads, and the last membership entry.
pub fn has_intact_tail(
    config: &RaftLogConfig,
    disk: &Arc<dyn Disk>,
    segments: &Arc<Segments>,
) -> Result<bool, LogError> {
    let Some(mut log) = StoppedLog::open(config, disk, segments)? else { return Ok(false) };
    if log.find_corruption()?.is_some() || segments.unreadable_position().is_some() {
        return Ok(false);
    }
    let Some(members) = log.scanned.index.membership_at(u64::MAX) else { return Ok(true) };
    Ok(log.scanner.item_at(ScanCursor::at(members))?.is_some())
}

/// Repairs the log of `config` from its members and `peers` (node and address), and removes corrupt segments that the group has
/// deleted. Waits indefinitely. Fails if there is no other member.
pub async fn repair(
    config: &RaftLogConfig,
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    peers: &[(u64, String)],
) -> Result<RepairStats, GroupError> {
    repair_while_serving(config, disk, segments, peers, None).await
}

/// Like [`repair()`], and meanwhile serves this log's intact entries to members that connect to `listener`.
pub fn repair_while_serving<'a>(
    config: &'a RaftLogConfig,
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    peers: &'a [(u64, String)],
    listener: Option<Listener>,
) -> BoxFuture<'a, Result<RepairStats, GroupError>> {
    Box::pin(async move {
        let Some(log) = StoppedLog::open(config, &disk, &segments)? else {
            return Ok(RepairStats::default());
        };
        let dialer = dialer_for_stopped(config, &log);
        let published = Mutex::new(None);
        let mut repair = OfflineRepair {
            config,
            disk: &disk,
            peers,
            dialer: &dialer,
            published: &published,
            log,
            repaired: RepairStats::default(),
            attempts: 0,
        };
        tokio::select! {
            biased;
            () = notify_superseded_loop(&disk, config, &dialer) => {}
            outcome = repair.run() => outcome?,
            () = serve(listener.filter(|_| !planted(Bug::RepairServesNobody)), &dialer, &published) => {}
            () = diagnosis_loop(config, &dialer, &published) => {}
        }
        config.wait_diagnostics.end();
        Ok(repair.repaired)
    })
}

pub(crate) fn dialer_for_stopped(config: &RaftLogConfig, log: &StoppedLog<'_>) -> Dialer {
    Dialer {
        network: config.network.clone(),
        group: config.group.clone(),
        node: config.node,
        store: log.manifest.store,
        segment_bytes: log.scanner.segments.segment_bytes(),
        addresses: Arc::new(config.peer_addresses.clone()),
        authenticator: Arc::new(PeerAuthenticator::new(config.secret.clone(), config.runtime.clone())),
    }
}

/// After a take-over (`--beginNewGroup`), tells the old members that they are still needed for repairs. Never returns.
async fn notify_superseded_loop(disk: &Arc<dyn Disk>, config: &RaftLogConfig, dialer: &Dialer) {
    let superseded = PeerLog::superseded_from_disk(disk, &config.directory);
    while !superseded.is_empty() {
        join_all(superseded.iter().map(|peer| peer.is_running(dialer))).await;
        tokio::time::sleep(REPAIR_RETRY_INTERVAL).await;
    }
    std::future::pending().await
}

/// What this replica serves to other members meanwhile.
#[derive(Clone)]
struct ServedState {
    source: RepairSource,
    members: Members,
    /// Lists corruption only once a repair of it has failed.
    facts: ReplicaFacts,
}

type PublishedState = Mutex<Option<ServedState>>;

struct OfflineRepair<'a> {
    config: &'a RaftLogConfig,
    disk: &'a Arc<dyn Disk>,
    peers: &'a [(u64, String)],
    dialer: &'a Dialer,
    published: &'a PublishedState,
    log: StoppedLog<'a>,
    repaired: RepairStats,
    attempts: usize,
}

/// What to do with a corrupt entry that no member has supplied.
#[derive(Debug, PartialEq, Eq)]
enum RepairDecision {
    Wait,
    /// The entry is not committed.
    Drop,
    /// If the entry is committed, other members have it. This node does not vote until it has caught up.
    DropAndCatchUp,
}

impl OfflineRepair<'_> {
    async fn run(&mut self) -> Result<(), GroupError> {
        let segments = self.log.scanner.segments.clone();
        let (mut members, mut reported) = (Members::default(), BTreeSet::new());
        let (mut next_log_time, mut has_repaired_rest) = (self.config.runtime.now(), false);
        let (mut facts, mut stuck_at) = (ReplicaFacts::default(), None);
        loop {
            let corruption = self.log.find_corruption()?;
            reported.extend(segments.take_repair_requests());
            reported.retain(|position| *position >= segments.start());
            let first =
                corruption.map(|corruption| corruption.position).or_else(|| segments.unreadable_position());
            let Some(position) = first.or_else(|| reported.first().copied()) else { return Ok(()) };
            if members.nodes.is_empty() {
                (members, facts) =
                    self.log.facts(corruption.map_or(0, |corruption| corruption.known_log_end))?;
            }
            facts.corruption.take_if(|_| stuck_at != Some(position));
            self.publish(corruption, &members, &facts);
            let (start, end) = (segments.segment_start(position), self.log.scanner.segment_end(position));
            let suspects: BTreeSet<u64> = reported.range(start..end).copied().collect();
            let (repaired, holes) = self.attempt(position, corruption, &members, suspects.clone()).await?;
            skip_lost_classic_records(&segments, &holes, &suspects);
            // A hole is a range that is still corrupt. Among classic (pre-Raft) records it may be skipped.
            let hole = match corruption {
                Some(_) => holes.iter().find(|hole| hole.range.contains(&position)),
                None => holes.iter().find(|hole| !(hole.is_classic && hole.has_all_responses())),
            };
            let Some(hole) = hole else {
                match corruption {
                    Some(corruption)
                        if self.log.find_corruption()?.is_some_and(|still| still.position == position) =>
                    {
                        // This disk does not return what was written to it a moment ago.
                        return Err(LogError::Corrupt { position, durable: corruption.known_log_end }.into());
                    }
                    None if repaired.bytes == 0 => self.log.make_readable(position)?,
                    _ => {}
                }
                reported.retain(|position| corruption.is_some() || !suspects.contains(position));
                continue;
            };
            if self.expire(hole)? {
                continue;
            }
            if let Some(corruption) = corruption.filter(|_| hole.range.start == position) {
                if self.drop_if_agreed(hole, corruption, &members)? {
                    return Ok(());
                }
                let may_be_permanent = hole.has_all_responses() || hole.corruption().is_shared;
                if !std::mem::replace(&mut has_repaired_rest, may_be_permanent) && may_be_permanent {
                    // Repair the rest, so that `--salvage` discards only what no member has.
                    for start in (end..corruption.known_log_end).step_by(segments.segment_bytes() as usize) {
                        self.attempt(start, Some(corruption), &members, BTreeSet::new()).await?;
                    }
                }
            }
            if hole.failures.is_empty() {
                return Err(LogError::LastCopyCorrupt { position: hole.range.start }.into());
            }
            (facts.corruption, stuck_at) = (Some(hole.corruption()), Some(position));
            self.publish(corruption, &members, &facts);
            if self.config.runtime.now() >= next_log_time {
                next_log_time = self.config.runtime.now() + REPAIR_LOG_INTERVAL;
                tracing::error!("this replica neither starts nor votes: {hole}");
            }
            tokio::time::sleep(REPAIR_RETRY_INTERVAL).await;
        }
    }

    fn publish(&self, corruption: Option<CorruptEntry>, members: &Members, facts: &ReplicaFacts) {
        let persisted = corruption.filter(|corruption| corruption.is_durable || corruption.is_committed);
        let source = RepairSource {
            scanner: self.log.scanner.clone(),
            expired_before: 0,
            applied_end: self.config.applied_end.max(self.log.manifest.first_position),
            written_end: persisted.map_or(self.log.scanned.end, |corruption| corruption.known_log_end),
            end: u64::MAX,
            response_past_end: EntriesResponse::NeverStored { is_certain: false },
        };
        let facts = ReplicaFacts { activity: ReplicaActivity::AwaitsRepair, ..facts.clone() };
        *self.published.lock() = Some(ServedState { source, members: members.clone(), facts });
    }

    async fn attempt(
        &mut self,
        position: u64,
        corruption: Option<CorruptEntry>,
        members: &Members,
        suspects: BTreeSet<u64>,
    ) -> Result<(RepairStats, Vec<LogHole>), LogError> {
        let (log, segments) = (&self.log, &self.log.scanner.segments);
        let (start, end) = (segments.segment_start(position), log.scanner.segment_end(position));
        let is_first = corruption.is_some_and(|corruption| corruption.position == position);
        // Unreadable parts before the corruption are replaced in the same copy of the file.
        let from = if is_first
            && (position == start || segments.unreadable_position().is_none_or(|lost| lost >= position))
        {
            ScanCursor { position, ..log.scanned.cursor() }
        } else {
            ScanCursor::at(start)
        };
        let configured = self.peers.iter().map(|(node, address)| (*node, Member::new(address.clone(), 0)));
        let mut peers: BTreeMap<u64, Member> = configured.collect();
        if members.nodes.len() == 1 && corruption.is_none_or(|corruption| !corruption.is_committed) {
            peers.clear();
        }
        peers.extend(members.nodes.clone());
        peers.remove(&self.config.node);
        let mut peers =
            Vec::from_iter(peers.into_iter().map(|(node, member)| PeerLog::new(node, member, None)));
        let is_committed = corruption.is_none_or(|corruption| corruption.is_committed);
        if is_committed {
            peers.extend(PeerLog::superseded_from_disk(self.disk, &self.config.directory));
        }
        self.attempts += 1;
        let attempt = RepairAttempt {
            runtime: &self.config.runtime,
            dialer: self.dialer,
            scanner: &log.scanner,
            peers,
            leader: log.leader,
            is_committed,
            suspects,
            running_log_end: None,
            attempt: self.attempts,
        };
        let (repaired, holes) = attempt
            .run(from, end.min(corruption.map_or(log.scanned.end, |corruption| corruption.known_log_end)))
            .await?;
        self.repaired.entries += repaired.entries;
        self.repaired.bytes += repaired.bytes;
        Ok((repaired, holes))
    }

    /// Removes the hole if its messages have expired. Returns whether it did.
    fn expire(&mut self, hole: &LogHole) -> Result<bool, GroupError> {
        let Some(before) = hole.expired_before() else { return Ok(false) };
        let segments = self.log.scanner.segments.clone();
        match expire_stopped_log(self.config, self.disk, &segments, before) {
            Ok(()) => {}
            Err(GroupError::Deleted { .. }) => return Ok(false),
            Err(error) => return Err(error),
        }
        tracing::warn!(
            first_position = segments.start(),
            "old messages are corrupt on this disk and deleted by the group; deleting them here too. Check this disk"
        );
        // Clears the deleted range's unreadable state.
        segments.unreadable_ranges(hole.range.start).map_err(LogError::from)?;
        self.log = StoppedLog::open(self.config, self.disk, &segments)?.ok_or(GroupError::Stopped)?;
        Ok(true)
    }

    /// Truncates the log at the corruption if the members' responses allow it. Returns whether it did.
    fn drop_if_agreed(
        &self,
        hole: &LogHole,
        corruption: CorruptEntry,
        members: &Members,
    ) -> Result<bool, LogError> {
        match decide(hole, corruption, members, self.config.node) {
            RepairDecision::Wait => return Ok(false),
            RepairDecision::Drop => {}
            RepairDecision::DropAndCatchUp => self.log.record_missing_entries()?,
        }
        tracing::warn!(
            "truncating the log, which now ends at a corrupt entry that the group does not need: {hole}"
        );
        self.log.truncate(self.log.scanned.end).map(|()| true)
    }
}

fn decide(hole: &LogHole, corruption: CorruptEntry, members: &Members, own_node: u64) -> RepairDecision {
    if hole.expired_before().is_some_and(|before| before >= corruption.known_log_end) {
        // The leader's snapshot replaces all of this log.
        return RepairDecision::DropAndCatchUp;
    }
    if corruption.is_committed {
        return RepairDecision::Wait;
    }
    if hole.failures.values().any(|failure| *failure == FetchFailure::Superseded) {
        return RepairDecision::Drop;
    }
    // A member whose store id the group does not know (0) has never had an entry.
    let has_joined = |node: &u64| members.nodes.get(node).is_none_or(|member| member.store != 0);
    let mut voters: BTreeSet<u64> = members.voters.iter().flatten().copied().collect();
    if voters.is_empty() {
        voters.extend(hole.failures.keys());
    }
    voters.retain(|node| *node != own_node && has_joined(node));
    let all = |predicate: fn(&FetchFailure) -> bool| {
        voters.iter().all(|node| hole.failures.get(node).is_some_and(predicate))
    };
    let is_certain =
        |node: &&u64| hole.failures.get(node) == Some(&FetchFailure::NeverStored { is_certain: true });
    if voters.is_empty() && corruption.is_durable {
        // The only voter commits whatever is durable.
        RepairDecision::Wait
    } else if all(|failure| matches!(failure, FetchFailure::NeverStored { .. })) {
        RepairDecision::Drop
    } else if all(|failure| matches!(failure, FetchFailure::NeverStored { .. } | FetchFailure::MayDiffer))
        || members
            .voters
            .iter()
            .any(|set| Quorum::for_voters(set.len()).is_met_by(set.iter().filter(is_certain).count()))
    {
        RepairDecision::DropAndCatchUp
    } else {
        RepairDecision::Wait
    }
}

/// Publishes what this replica sees while its repair is stuck. Never returns.
async fn diagnosis_loop(config: &RaftLogConfig, dialer: &Dialer, published: &PublishedState) {
    let since = config.runtime.now();
    loop {
        tokio::time::sleep(2 * REPAIR_RETRY_INTERVAL).await;
        let stuck = published.lock().clone().filter(|served| served.facts.corruption.is_some());
        match stuck {
            Some(ServedState { members, facts, .. }) => {
                let view = fetch_group_view(dialer, facts, &members.nodes, |_| None).await;
                config.wait_diagnostics.publish(view, config.runtime.now() - since);
            }
            None => config.wait_diagnostics.end(),
        }
    }
}

/// Serves repair and facts requests, and disconnects all other callers, for whom this replica is down. Never returns.
async fn serve(listener: Option<Listener>, dialer: &Dialer, published: &PublishedState) {
    let Some(listener) = listener else { return std::future::pending().await };
    let (mut acceptor, limit) = (Acceptor::new(listener, 2 * HANDSHAKES_MAX), HandshakeLimit::default());
    let mut served = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(_ended) = served.next() => {}
            AcceptedConnection { stream, permit: connection_permit } = acceptor.accept() => {
                let Some(permit) = limit.admit(stream.peer().ip()) else { continue };
                served.push(async move { (serve_connection(stream, permit, dialer, published).await, connection_permit) });
            }
        }
    }
}

async fn serve_connection(
    stream: Stream,
    permit: HandshakePermit,
    dialer: &Dialer,
    published: &PublishedState,
) -> Result<(), CallError> {
    let peer = stream.peer();
    let mut connection = PeerConnection::from_stream(stream, HELLO_BYTES_MAX)?;
    let hello =
        with_timeout(HANDSHAKE_TIMEOUT, receive_hello(&mut connection, peer, &dialer.authenticator, true))
            .await?;
    let PeerConnection { mut reader, mut writer } = connection;
    let source =
        || published.lock().as_ref().map(|served| served.source.clone()).ok_or(CallError::Unexpected);
    let known =
        published.lock().as_ref().and_then(|served| Some(served.members.nodes.get(&hello.from)?.store));
    // Require the store id that a running replica requires: see `membership::handshake_policy`.
    let is_member =
        known.is_some_and(|store| store != 0 && store == hello.from_store) || hello.to_store == dialer.store;
    let is_for_this_node =
        hello.group == dialer.group && hello.to == dialer.node && hello.segment_bytes == dialer.segment_bytes;
    if !is_member || !is_for_this_node || !matches!(hello.channel, Channel::Control | Channel::Repair { .. })
    {
        return Err(CallError::Unexpected);
    }
    drop(permit);
    let welcome = Welcome { store: dialer.store, is_formed: true, ..Welcome::default() };
    writer.write(FrameType::Welcome, &encode_handshake(&welcome)?).await?;
    loop {
        let (frame, payload) = reader.read().await?;
        match (frame, codec::decode("request", &payload)) {
            (FrameType::Control, Ok(ControlRequest::Fetch { position, len })) => {
                source()?.send_applied(&mut writer, position, len).await?;
            }
            (FrameType::Control, Ok(ControlRequest::Entries { position, .. })) => {
                source()?.send_entries(&mut writer, position).await?;
            }
            (FrameType::Control, Ok(ControlRequest::Query(query))) if query == FACTS_QUERY => {
                let facts = serde_json::to_vec(&published.lock().as_ref().map(|served| &served.facts))
                    .expect("the facts have no maps, so they always serialize");
                write_response(&mut writer, &ControlResponse::QueryAck).await?;
                write_response(&mut writer, &ControlResponse::QueryResponse { bytes: facts.len() as u64 })
                    .await?;
                send_chunked(&mut writer, &facts).await?;
            }
            _ => return Err(CallError::Unexpected),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: FetchFailure = FetchFailure::NeverStored { is_certain: true };
    const UNCERTAIN: FetchFailure = FetchFailure::NeverStored { is_certain: false };

    /// The decision of node 0 for these responses of its peers.
    fn decide_for(failures: &[FetchFailure], is_committed: bool) -> RepairDecision {
        let nodes: BTreeMap<u64, Member> =
            (0..=failures.len() as u64).map(|node| (node, Member::new(String::new(), 7))).collect();
        let members = Members { voters: vec![nodes.keys().copied().collect()], nodes };
        let hole = LogHole {
            range: 100..200,
            is_classic: false,
            failures: (1..).zip(failures.iter().cloned()).collect(),
        };
        decide(
            &hole,
            CorruptEntry { position: 100, known_log_end: 200, is_durable: true, is_committed },
            &members,
            0,
        )
    }

    #[test]
    fn an_entry_is_dropped_only_when_the_responses_show_that_the_group_does_not_need_it() {
        let unreachable = || FetchFailure::Unreachable(String::new());
        let deleted = |is_group_wide| FetchFailure::Deleted { before: 500, is_group_wide };
        for (failures, expected) in [
            (vec![], RepairDecision::Wait),
            (vec![NEVER, unreachable()], RepairDecision::Wait),
            (vec![NEVER, FetchFailure::NoCopy], RepairDecision::Wait),
            (vec![NEVER, UNCERTAIN], RepairDecision::Drop),
            (vec![FetchFailure::Superseded, unreachable()], RepairDecision::Drop),
            (vec![NEVER, FetchFailure::MayDiffer], RepairDecision::DropAndCatchUp),
            (vec![NEVER, NEVER, NEVER, unreachable()], RepairDecision::DropAndCatchUp),
            (vec![NEVER, NEVER, UNCERTAIN, unreachable()], RepairDecision::Wait),
            (vec![deleted(false), unreachable()], RepairDecision::Wait),
            (vec![deleted(false), deleted(false)], RepairDecision::DropAndCatchUp),
            (vec![deleted(true), unreachable()], RepairDecision::DropAndCatchUp),
        ] {
            assert_eq!(decide_for(&failures, false), expected, "{failures:?}");
        }
        assert_eq!(decide_for(&[NEVER, NEVER], true), RepairDecision::Wait);
    }
}
