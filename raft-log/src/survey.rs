//! Asks the members of a stopped log whether it may take their group over, and for the entries that it lacks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use disk::{Disk, Segments};
use futures_util::future::{BoxFuture, join_all};
use raft_rules::{LogEnd, Survey, Survivor};

use crate::config::RaftLogConfig;
use crate::error::LogError;
use crate::membership::group_file::GroupFile;
use crate::membership::new_group::is_copy;
use crate::net::handshake::{CallError, Caller, Channel, Refusal};
use crate::repair::peer_log::{Lack, PeerLog, fetch};
use crate::repair::stopped_log::StoppedLog;
use crate::storage::entry_header::EntryKind;
use crate::storage::members::Member;

/// How long a member may take to answer. One that is only slow must not count as dead.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The most bytes of missing entries, which are held in memory until every store of a take-over has been checked.
const MISSING_BYTES_MAX: u64 = 256 << 20;

/// Greets the members that the log names, and the configured peers. The log may be damaged, and does not change.
/// `known_generation` is the latest that the name servers know.
pub fn survey<'a>(
    config: &'a RaftLogConfig,
    disk: &'a Arc<dyn Disk>,
    segments: &'a Arc<Segments>,
    is_backup: bool,
    known_generation: u64,
) -> BoxFuture<'a, Result<Survey, LogError>> {
    Box::pin(async move {
        let Some(mut log) = StoppedLog::examine(config, disk, segments)? else {
            return Ok(Survey::default());
        };
        let damage = log.damage()?;
        let members = log.members(damage.map_or(log.found.end, |damage| damage.until))?;
        let file = GroupFile::open(disk.clone(), &config.directory);
        // While the voters change, the new ones count.
        let voters = members.voters.last().cloned().unwrap_or_default();
        let mut survey = Survey {
            voters: voters.len(),
            is_voter: voters.contains(&config.node),
            is_backup,
            last: log.found.last.filter(|_| damage.is_none()).map(LogEnd::from),
            survivors: Vec::new(),
            longer_at: None,
            superseded_by: file.superseded_by(),
            outdated_by: Some(known_generation).filter(|known| file.identity().is_retired_by(*known)),
        };
        let caller = caller(config, &log);
        let is_copy = is_copy(&members, config, is_backup);
        let mut others = members.nodes;
        others.retain(|node, member| {
            *node != config.node
                && member.store != 0
                && (!is_copy || config.peer_addresses.contains_key(node))
        });
        let calls = others
            .iter()
            .map(|(node, member)| caller.connect(*node, member, Channel::Greeting, None, ANSWER_TIMEOUT));
        let answers = join_all(calls).await;
        let mut unknown = BTreeMap::from_iter(config.peer_addresses.clone());
        unknown.retain(|node, _| *node != config.node && !others.contains_key(node));
        for ((&node, member), answer) in others.iter().zip(answers) {
            match answer {
                Ok((_, welcome)) => {
                    let last = welcome.last.map(LogEnd::from);
                    survey.survivors.push(Survivor { node, is_voter: voters.contains(&node), last });
                }
                // A backup is restored after any number of take-overs, and would retire the store that has taken over.
                Err(CallError::Refused(Refusal::Superseded { .. })) if is_backup => {
                    survey.survivors.push(Survivor { node, is_voter: false, last: None });
                }
                Err(CallError::Refused(Refusal::Superseded { generation }))
                    if file.identity().is_retired_by(generation) =>
                {
                    survey.superseded_by = survey.superseded_by.max(Some(generation));
                }
                Err(CallError::Refused(Refusal::StoreReplaced)) => {
                    unknown.insert(node, member.address.clone());
                }
                Err(_) => {}
            }
        }
        let unknown = unknown.into_iter().map(|(node, address)| (node, Member::new(address, 0)));
        let unknown = BTreeMap::from_iter(unknown);
        let later = join_all(unknown.iter().map(|(node, member)| later_member(&caller, *node, member))).await;
        survey.survivors.extend(later.into_iter().flatten());
        others.extend(unknown);
        if let Some(position) = segments.start().checked_sub(segments.segment_bytes()) {
            for node in Vec::from_iter(survey.survivors.iter().map(|survivor| survivor.node)) {
                if holds(&caller, node, &others[&node], position).await {
                    survey.longer_at = Some(node);
                }
            }
        }
        Ok(survey)
    })
}

/// Fetches the entries by which the log of a survivor, whose last index is `last`, continues this one. The log does not change.
///
/// `None` if the logs have diverged or the entries are too many. Also if they change the members, or the survivor has got more
/// meanwhile: the survey may then have missed a live majority.
pub fn missing_entries<'a>(
    config: &'a RaftLogConfig,
    disk: &'a Arc<dyn Disk>,
    segments: &'a Arc<Segments>,
    node: u64,
    last: u64,
) -> BoxFuture<'a, Result<Option<Vec<Bytes>>, LogError>> {
    Box::pin(async move {
        let Some(mut log) = StoppedLog::examine(config, disk, segments)? else { return Ok(None) };
        if log.damage()?.is_some() {
            return Ok(None);
        }
        let Some(member) = log.members(log.found.end)?.nodes.remove(&node) else { return Ok(None) };
        let (caller, mut peer) = (caller(config, &log), PeerLog::new(node, member, None));
        let (mut here, mut entries) = (log.found.here(), Vec::new());
        while here.position - log.found.end <= MISSING_BYTES_MAX {
            let piece = match peer.piece(&caller, &log.pieces, here).await {
                Ok((piece, _)) => piece,
                Err(Lack::Never { .. })
                    if !entries.is_empty() && here.last.is_some_and(|id| id.index == last) =>
                {
                    return Ok(Some(entries));
                }
                Err(_) => break,
            };
            here = piece.next;
            match piece.header {
                Some(header) if header.kind == EntryKind::Membership || header.id.index > last => break,
                Some(_) => entries.push(piece.bytes),
                None => {}
            }
        }
        Ok(None)
    })
}

fn caller(config: &RaftLogConfig, log: &StoppedLog<'_>) -> Caller {
    Caller {
        network: config.network.clone(),
        group: config.group.clone(),
        node: config.node,
        store: log.manifest.store,
        segment_bytes: log.pieces.segments.segment_bytes(),
        addresses: Arc::new(config.peer_addresses.clone()),
    }
}

/// Whether the member can supply this position of the log.
async fn holds(caller: &Caller, node: u64, member: &Member, position: u64) -> bool {
    match caller.connect(node, member, Channel::Control, None, ANSWER_TIMEOUT).await {
        Ok((mut connection, _)) => fetch(&mut connection, position, 1).await.is_ok(),
        Err(_) => false,
    }
}

/// A member that has joined, or got a new store, while this one was away. It shows its last entry only to a store of its own group.
async fn later_member(caller: &Caller, node: u64, member: &Member) -> Option<Survivor> {
    let (_, welcome) = caller.connect(node, member, Channel::Greeting, None, ANSWER_TIMEOUT).await.ok()?;
    let last = welcome.last.filter(|_| welcome.is_formed)?;
    Some(Survivor { node, is_voter: false, last: Some(last.into()) })
}
