//! Before a take-over (`--beginNewGroup`, which restarts the Raft group from this store in a later *generation*), polls a stopped
//! log's members for their state, and for the entries that the log is missing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use disk::{Disk, Segments};
use futures_util::future::{BoxFuture, join, join_all};
use raft_rules::{
    GroupView, LogCorruption, LogEnd, MembershipStatus, ReplicaActivity, ReplicaFacts, SurvivingMember,
    TakeOverFacts,
};

use crate::config::RaftLogConfig;
use crate::error::LogError;
use crate::membership::group_file::GroupFile;
use crate::membership::new_group::is_backup_or_moved;
use crate::net::facts::fetch_group_view;
use crate::net::handshake::{CallError, Channel, Dialer, HandshakeRefusal};
use crate::repair::offline::dialer_for_stopped;
use crate::repair::peer_log::{FetchFailure, PeerLog, fetch};
use crate::repair::salvage::Salvage;
use crate::repair::stopped_log::StoppedLog;
use crate::storage::entry_header::EntryKind;
use crate::storage::members::Member;
use crate::storage::recovery::ScanCursor;

/// Long enough that a slow member does not count as dead.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The most bytes of missing entries, which are held in memory until every store of a take-over has been checked.
const MISSING_BYTES_MAX: u64 = 256 << 20;

/// The result of polling the members.
#[derive(Debug, Default)]
pub struct TakeOverPollResult {
    /// The input to the take-over decision.
    pub poll: TakeOverFacts,
    /// What this replica would see if it ran. Lists corruption only if no survivor can repair any of it.
    pub view: GroupView,
    /// Whether the log may be verified after the take-over, because every running member would supply repairs. Never for a backup
    /// or a moved store.
    pub may_verify_after_take_over: bool,
}

/// Polls the log's members and the configured peers. The log may be corrupt, and is not changed. `known_generation` is
/// the latest that the name servers know. With `is_salvage` (`--salvage` discards corrupt entries) the whole log is read.
pub fn poll_members<'a>(
    config: &'a RaftLogConfig,
    disk: &'a Arc<dyn Disk>,
    segments: &'a Arc<Segments>,
    is_backup: bool,
    known_generation: u64,
    is_salvage: bool,
) -> BoxFuture<'a, Result<TakeOverPollResult, LogError>> {
    Box::pin(async move {
        let Some(mut log) = StoppedLog::open(config, disk, segments)? else {
            return Ok(TakeOverPollResult::default());
        };
        if is_backup {
            // A backup is refused if any member responds, so only the membership is needed.
            log.skip_to_last_boundary()?;
        }
        let corruption = log.find_corruption()?;
        let (members, mut own) =
            log.facts(corruption.map_or(log.scanned.end, |corruption| corruption.known_log_end))?;
        let file = GroupFile::open(disk.clone(), &config.directory);
        // While the voters change, the new ones count.
        let voters = members.voters.last().cloned().unwrap_or_default();
        let mut poll = TakeOverFacts {
            voters: voters.len(),
            is_voter: voters.contains(&config.node),
            is_backup,
            last: log.scanned.last.filter(|_| corruption.is_none()).map(LogEnd::from),
            survivors: Vec::new(),
            node_with_older_segments: None,
            superseded_by: file.superseded_by(),
            later_known_generation: Some(known_generation)
                .filter(|known| file.identity().is_retired_by(*known)),
        };
        let dialer = dialer_for_stopped(config, &log);
        let is_backup_or_moved = is_backup_or_moved(&members, config, is_backup);
        let mut others = members.nodes;
        others.retain(|node, member| {
            *node != config.node
                && member.store != 0
                && (!is_backup_or_moved || config.peer_addresses.contains_key(node))
        });
        let calls = others
            .iter()
            .map(|(node, member)| dialer.connect(*node, member, Channel::Handshake, None, RESPONSE_TIMEOUT));
        own.peers.retain(|peer| !is_backup_or_moved || config.peer_addresses.contains_key(&peer.node));
        let (responses, mut view) =
            join(join_all(calls), fetch_group_view(&dialer, own, &others, |_| None)).await;
        let mut unknown = BTreeMap::from_iter(config.peer_addresses.clone());
        unknown.retain(|node, _| *node != config.node && !others.contains_key(node));
        for ((&node, member), response) in others.iter().zip(responses) {
            match response {
                Ok((_, welcome)) => {
                    let last = welcome.last.map(LogEnd::from);
                    poll.survivors.push(SurvivingMember { node, is_voter: voters.contains(&node), last });
                }
                // Count this member as live: a restored backup would retire even a store that has taken over since.
                Err(CallError::Refused(HandshakeRefusal::Superseded { .. })) if is_backup => {
                    poll.survivors.push(SurvivingMember { node, is_voter: false, last: None });
                }
                Err(CallError::Refused(HandshakeRefusal::Superseded { generation }))
                    if file.identity().is_retired_by(generation) =>
                {
                    poll.superseded_by = poll.superseded_by.max(Some(generation));
                }
                // The member runs, and may have more entries than this log.
                Err(CallError::Refused(HandshakeRefusal::AuthFailed { has_data: true })) => {
                    return Err(LogError::MemberAuthFailed { node });
                }
                Err(CallError::Refused(HandshakeRefusal::StoreReplaced)) => {
                    unknown.insert(node, member.address.clone());
                }
                Err(_) => {
                    let awaiting_repair = view
                        .others
                        .iter()
                        .find(|facts| facts.node == node && facts.activity == ReplicaActivity::AwaitsRepair);
                    let is_voter = voters.contains(&node) && corruption.is_none();
                    poll.survivors
                        .extend(awaiting_repair.map(|facts| corrupt_survivor(facts, is_voter, &log)));
                }
            }
        }
        let unknown = unknown.into_iter().map(|(node, address)| (node, Member::new(address, 0)));
        let unknown = BTreeMap::from_iter(unknown);
        let newer_members =
            join_all(unknown.iter().map(|(node, member)| probe_newer_member(&dialer, *node, member))).await;
        poll.survivors.extend(newer_members.into_iter().flatten());
        others.extend(unknown);
        if let Some(position) = segments.start().checked_sub(segments.segment_bytes()) {
            for node in Vec::from_iter(poll.survivors.iter().map(|survivor| survivor.node)) {
                if has_position(&dialer, node, &others[&node], position).await {
                    poll.node_with_older_segments = Some(node);
                }
            }
        }
        others.retain(|node, _| poll.survivors.iter().any(|survivor| survivor.node == *node));
        let mut sources =
            Vec::from_iter(others.into_iter().map(|(node, member)| PeerLog::new(node, member, None)));
        // An earlier take-over has not checked this log yet, so the members that it has superseded can repair it too.
        let mut superseded = PeerLog::superseded_from_disk(disk, &config.directory);
        superseded.retain(|_| !is_backup_or_moved);
        let responses = join_all(superseded.iter().map(|peer| peer.is_running(&dialer))).await;
        for (peer, _) in superseded.into_iter().zip(responses).filter(|(_, is_running)| *is_running) {
            poll.survivors.push(SurvivingMember { node: peer.node, is_voter: false, last: None });
            sources.push(peer);
        }
        let mut holes = Vec::from_iter(
            corruption.map(|corruption| ScanCursor { position: corruption.position, ..log.scanned.cursor() }),
        );
        if is_salvage && poll.node_with_older_segments.is_none() && !poll.survivors.is_empty() {
            let lost =
                Salvage::plan(config, disk, segments)?.map(|salvage| salvage.lost()).unwrap_or_default();
            let starts = lost.iter().map(|lost| lost.positions.start);
            holes.extend(
                starts.filter(|start| corruption.is_none() || *start != log.scanned.end).map(ScanCursor::at),
            );
        }
        view.own.corruption = unrepairable_corruption(&dialer, &log, sources, &holes).await;
        if view.own.corruption.is_some() {
            view.own.activity = ReplicaActivity::AwaitsRepair;
            if is_salvage {
                // Starting this replica would give the group no vote.
                (poll.is_voter, poll.last) = (false, view.own.last);
            }
        }
        let would_repair = |facts: &ReplicaFacts| {
            // A release that supplies no repairs leaves the field out.
            facts.membership != MembershipStatus::Member || facts.supplies_repairs.is_some()
        };
        Ok(TakeOverPollResult {
            poll,
            may_verify_after_take_over: !is_backup_or_moved && view.others.iter().all(would_repair),
            view,
        })
    })
}

/// A member that waits for a repair. It will vote only if this log can repair it.
fn corrupt_survivor(facts: &ReplicaFacts, is_voter: bool, log: &StoppedLog<'_>) -> SurvivingMember {
    let is_repairable = facts
        .corruption
        .as_ref()
        .is_none_or(|corruption| corruption.position < log.scanned.end && !corruption.is_shared);
    // A member that names no last entry may have more.
    let next = log.scanned.last.map(|last| LogEnd { index: last.index + 1, ..LogEnd::from(last) });
    SurvivingMember { node: facts.node, is_voter: is_voter && is_repairable, last: facts.last.or(next) }
}

/// The first corrupt range in `holes`, if no survivor has a copy of any of them.
async fn unrepairable_corruption(
    dialer: &Dialer,
    log: &StoppedLog<'_>,
    survivors: Vec<PeerLog>,
    holes: &[ScanCursor],
) -> Option<LogCorruption> {
    let mut corruption = LogCorruption { position: holes.first()?.position, is_shared: false };
    for mut peer in survivors {
        for hole in holes {
            match peer.fetch_item(dialer, &log.scanner, *hole).await.err()? {
                FetchFailure::NoCopy => corruption.is_shared = true,
                FetchFailure::NeverStored { .. } | FetchFailure::MayDiffer => {}
                FetchFailure::Unreachable(_)
                | FetchFailure::RetiredUnreachable(_)
                | FetchFailure::Superseded
                | FetchFailure::Deleted { .. } => return None,
            }
        }
    }
    Some(corruption)
}

/// Fetches the entries by which a survivor's log, whose last index is `last`, continues this one. The log is not
/// changed.
///
/// `None` if the logs have diverged or the entries are too many. Also `None` if they change the membership, or the
/// survivor's log has grown: the poll may then have missed a live majority.
pub fn fetch_missing_entries<'a>(
    config: &'a RaftLogConfig,
    disk: &'a Arc<dyn Disk>,
    segments: &'a Arc<Segments>,
    node: u64,
    last: u64,
) -> BoxFuture<'a, Result<Option<Vec<Bytes>>, LogError>> {
    Box::pin(async move {
        let Some(mut log) = StoppedLog::open(config, disk, segments)? else { return Ok(None) };
        if log.find_corruption()?.is_some() {
            return Ok(None);
        }
        let Some(member) = log.members(log.scanned.end)?.nodes.remove(&node) else { return Ok(None) };
        let (dialer, mut peer) = (dialer_for_stopped(config, &log), PeerLog::new(node, member, None));
        let (mut cursor, mut entries) = (log.scanned.cursor(), Vec::new());
        while cursor.position - log.scanned.end <= MISSING_BYTES_MAX {
            let item = match peer.fetch_item(&dialer, &log.scanner, cursor).await {
                Ok((item, _)) => item,
                Err(FetchFailure::NeverStored { .. })
                    if !entries.is_empty() && cursor.last.is_some_and(|id| id.index == last) =>
                {
                    return Ok(Some(entries));
                }
                Err(_) => break,
            };
            cursor = item.next;
            match item.header {
                Some(header) if header.kind == EntryKind::Membership || header.id.index > last => break,
                Some(_) => entries.push(item.bytes),
                None => {}
            }
        }
        Ok(None)
    })
}

async fn has_position(dialer: &Dialer, node: u64, member: &Member, position: u64) -> bool {
    match dialer.connect(node, member, Channel::Control, None, RESPONSE_TIMEOUT).await {
        Ok((mut connection, _)) => fetch(&mut connection, position, 1).await.is_ok(),
        Err(_) => false,
    }
}

/// Probes a member that joined or got a new store while this node was down. It shows its last entry only within its group.
async fn probe_newer_member(dialer: &Dialer, node: u64, member: &Member) -> Option<SurvivingMember> {
    let (_, welcome) = dialer.connect(node, member, Channel::Handshake, None, RESPONSE_TIMEOUT).await.ok()?;
    let last = welcome.last.filter(|_| welcome.is_formed)?;
    Some(SurvivingMember { node, is_voter: false, last: Some(last.into()) })
}
