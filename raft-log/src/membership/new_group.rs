//! Performs a *take-over*: starts a new Raft group from one replica's store, after the permanent loss of a majority or a restore
//! from a backup.
//!
//! Raft cannot do this: without a majority no replica may lead, since the others may hold entries that this store is missing. An
//! operator decides that those are lost. The store keeps its entries and gets a new id, and one more entry makes this node the
//! only member. The new group has a later *generation*, so it refuses the old members, and they retire. The log must be stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use disk::{Bug, Disk, Segments, planted};
use raft_rules::GroupIdentity;

use crate::config::RaftLogConfig;
use crate::error::LogError;
use crate::membership::group_file::{GroupFile, GroupState};
use crate::membership::marker_file::{MarkerFile, TAKE_OVER_CHECK_MARKER};
use crate::membership::vote_eligibility::{PreviousRun, VoteEligibility};
use crate::status::DataLoss;
use crate::storage::batch::ProposalBatch;
use crate::storage::entry::{EntryContent, NewEntry};
use crate::storage::entry_header::{ENTRY_HEADER_BYTES, EntryHeader, EntryId, EntryKind};
use crate::storage::log::{LocalLog, LogOptions};
use crate::storage::members::{Member, Members};
use crate::storage::slot_file::SlotFile;
use crate::storage::snapshots::SnapshotStore;
use crate::storage::stamper::OffsetStamper;
use crate::storage::vote::Vote;

struct NoopStamper;

impl OffsetStamper for NoopStamper {
    fn stamp(&mut self, _: u64, _: u64, _: u64, _: &mut ProposalBatch) {}
    fn reset(&mut self) {}
}

/// The most entries read at a time in the search for the last records. The search starts with one, because each may be
/// large.
const SEARCH_BATCH_MAX: u64 = 64;

/// The terms that a take-over skips. Members of earlier releases and RocketMQ's name servers know no generations, but every name
/// server prefers the higher term. A backup or moved store skips none: it may be a restore rehearsal.
const TERMS_SKIPPED: u64 = 10_000;

/// Options for starting a new group.
#[derive(Debug, Clone, Copy, Default)]
pub struct NewGroupOptions<'a> {
    /// Whether the store is a backup.
    pub is_backup: bool,
    /// Whether to take the broker name even from a running group.
    pub is_forced: bool,
    /// `--rescue`: the store is superseded, and becomes a separate group that retires no member.
    pub is_rescue: bool,
    /// Whether only the end of the log was checked. The new group then checks the rest while it serves.
    pub is_unchecked: bool,
    /// The latest generation that the name servers know.
    pub known_generation: u64,
    /// Entries from a surviving member that continue the log.
    pub missing: &'a [Bytes],
}

/// Describes a newly started group.
#[derive(Debug, Clone)]
pub struct NewGroupInfo {
    /// The number of entries.
    pub entries: u64,
    /// The group's identity.
    pub identity: GroupIdentity,
    /// The body of the last entry with records.
    pub last_records: Option<Bytes>,
}

/// Makes this node the only member of a new group that has its whole log. Can be repeated after a crash.
pub fn start_new_group(
    config: &RaftLogConfig,
    disk: &Arc<dyn Disk>,
    segments: &Arc<Segments>,
    options: NewGroupOptions<'_>,
) -> Result<NewGroupInfo, LogError> {
    if !disk.exists(&config.directory) {
        return Err(LogError::NoGroup);
    }
    let log = LocalLog::open(LogOptions {
        node: config.node,
        runtime: config.runtime.clone(),
        disk: disk.clone(),
        directory: config.directory.clone(),
        segments: segments.clone(),
        spec: config.manifest_spec(segments.segment_bytes()),
        flush: config.flush,
        flush_interval: config.flush_interval,
        on_flushed: Box::new(|_| {}),
    })?;
    for bytes in options.missing {
        let entry =
            NewEntry { id: EntryHeader::check(bytes)?.id, content: EntryContent::Stored(bytes.clone()) };
        log.append([entry], &mut NoopStamper, |_| {})?;
    }
    // Flush first: once the store has a new id, the survivor no longer supplies these entries.
    log.flush()?;
    let last = log.last().ok_or(LogError::NoGroup)?;
    let last_records = log.drop_checkpoints_if_corrupt(last_records(&log, last.index))?;
    let old_members = match log.members_at(u64::MAX)?.and_then(|entry| entry.members) {
        Some(members) => members,
        None => {
            let snapshots = SnapshotStore::open(disk.clone(), config.directory.join("snapshots"), false)?;
            snapshots.current().map(|snapshot| snapshot.members.members.clone()).unwrap_or_default()
        }
    };
    let take_over_check = MarkerFile::open(disk.clone(), &config.directory, TAKE_OVER_CHECK_MARKER);
    if options.is_unchecked && !planted(Bug::TakeOverTrustsLog) {
        take_over_check.set()?;
    } else {
        take_over_check.clear()?;
    }
    let store = log.renew_store_id()?;
    let file = GroupFile::open(disk.clone(), &config.directory);
    let is_backup_or_moved = is_backup_or_moved(&old_members, config, options.is_backup);
    file.update(|state| {
        if options.is_rescue {
            *state = GroupState {
                identity: state.identity.rescued(config.runtime.random()),
                ..GroupState::default()
            };
        } else {
            take_over(state, old_members, config, options, is_backup_or_moved);
        }
    })?;
    let voted = log.vote().map_or(0, |vote| vote.term);
    let skipped = if is_backup_or_moved || options.is_rescue { 0 } else { TERMS_SKIPPED };
    let (term, node) = (voted.max(last.term) + 1 + skipped, config.node);
    log.save_vote(Vote { term, node, is_committed: true })?;
    let nodes = BTreeMap::from([(node, Member::new(config.address.clone(), store))]);
    let members = Members { voters: vec![BTreeSet::from([node])], nodes };
    let id = EntryId { term, node, index: last.index + 1 };
    log.append([NewEntry { id, content: EntryContent::Members(members) }], &mut NoopStamper, |_| {})?;
    // Record the loss, and restore the vote: there is no other member to catch up from.
    let eligibility = SlotFile::open(&**disk, &config.directory.join("vote_eligibility"))?;
    let eligibility = VoteEligibility::open(eligibility, PreviousRun::LostEntries)?;
    eligibility.record_loss(DataLoss::Restore)?;
    eligibility.restore_vote()?;
    log.close()?;
    Ok(NewGroupInfo { entries: last.index + 1, identity: file.identity(), last_records })
}

/// Starts the next generation, and records the members that it supersedes.
fn take_over(
    state: &mut GroupState,
    members: Members,
    config: &RaftLogConfig,
    options: NewGroupOptions<'_>,
    is_backup_or_moved: bool,
) {
    let seconds = config.runtime.unix_ms().unsigned_abs() / 1000;
    state.identity =
        state.identity.after_take_over(options.known_generation, seconds, config.runtime.random());
    // A store that retires the old members must also get their broker name at once, or no group would serve.
    let retires = |(node, member): (&u64, &Member)| {
        *node != config.node && config.peer_addresses.get(node) == Some(&member.address)
    };
    if is_backup_or_moved && !options.is_forced && (options.is_backup || !members.nodes.iter().any(retires)) {
        // Name servers give such a group the broker name only while the old one is down.
        state.identity = state.identity.restored();
    }
    for (node, Member { address, store, .. }) in
        members.nodes.into_iter().filter(|(_, member)| member.store != 0)
    {
        if node == config.node {
            state.former_stores.push(store);
        } else {
            state.superseded.insert(store, (node, address));
        }
    }
    state.superseded.retain(|_, (node, address)| {
        let configured =
            config.peer_addresses.get(&*node).inspect(|configured| address.clone_from(configured));
        configured.is_some() || !is_backup_or_moved
    });
}

/// Whether the store is a backup, or has moved to another address. It may be a rehearsal beside the running group, so it
/// contacts only the peers of its own configuration.
pub(crate) fn is_backup_or_moved(members: &Members, config: &RaftLogConfig, is_backup: bool) -> bool {
    is_backup
        || members.nodes.get(&config.node).is_some_and(|own_member| own_member.address != config.address)
}

/// The body of the newest entry with records, up to index `last`.
fn last_records(log: &LocalLog, last: u64) -> Result<Option<Bytes>, LogError> {
    let (first, mut end) = (log.purged().map_or(0, |purged| purged.index + 1), last + 1);
    while end > first {
        let count = (last + 1 - end).clamp(1, SEARCH_BATCH_MAX);
        let start = end.saturating_sub(count).max(first);
        let bodies = log.read(start..end, usize::MAX, |entry| {
            Ok((entry.header.kind == EntryKind::Records).then(|| entry.bytes.slice(ENTRY_HEADER_BYTES..)))
        })?;
        if let Some(body) = bodies.into_iter().flatten().next_back() {
            return Ok(Some(Bytes::copy_from_slice(&body)));
        }
        end = start;
    }
    Ok(None)
}
