//! Repairs a running log, a segment at a time: each repair copies a whole file, so it checks all of it.
//!
//! Only the committed part is repaired: it is the same on every replica, and no replica changes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_rules::LogCorruption;

use crate::error::{GroupError, LogError};
use crate::membership::replica::ReplicaState;
use crate::net::handshake::Dialer;
use crate::repair::attempt::{LogHole, RepairAttempt};
use crate::repair::peer_log::PeerLog;
use crate::repair::{REPAIR_LOG_INTERVAL, REPAIR_RETRY_INTERVAL};
use crate::storage::members::Member;
use crate::storage::recovery::ScanCursor;

/// How often to poll for readers' reports of corrupt or unreadable data.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct OnlineRepair {
    dialer: Dialer,
    attempt_lock: tokio::sync::Mutex<()>,
    attempts: AtomicUsize,
    /// The segments whose last repair failed, by their start.
    failed: Mutex<BTreeMap<u64, FailedRepair>>,
}

#[derive(Debug, Clone)]
struct FailedRepair {
    /// `None` if the segment's messages have expired, or the disk has failed.
    corruption: Option<LogCorruption>,
    attempted_at: Instant,
    logged_at: Instant,
}

impl OnlineRepair {
    pub(crate) fn new(dialer: Dialer) -> Self {
        Self {
            dialer,
            attempt_lock: Default::default(),
            attempts: AtomicUsize::new(0),
            failed: Mutex::default(),
        }
    }

    /// The first corruption that the last attempts left unrepaired.
    pub(crate) fn unrepaired(&self) -> Option<LogCorruption> {
        self.failed.lock().values().find_map(|failed| failed.corruption.clone())
    }

    pub(super) fn has_repaired_all(&self) -> bool {
        self.failed.lock().is_empty()
    }

    /// Repairs what readers report, and tries again where that failed. Runs as long as the log does.
    pub(crate) async fn run(self: Arc<Self>, replica: Arc<ReplicaState>) {
        let segments = replica.log.segments();
        let mut requested: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
        loop {
            tell_readers_if_repairable(&replica);
            replica.sleep_at_least(POLL_INTERVAL).await;
            for position in segments.take_repair_requests() {
                requested.entry(segments.segment_start(position)).or_default().insert(position);
            }
            if let Some(position) = segments.unreadable_position() {
                requested.entry(segments.segment_start(position)).or_default();
            }
            let mut starts: BTreeSet<u64> = self.failed.lock().keys().copied().collect();
            starts.extend(requested.keys());
            for start in starts {
                let pause =
                    if requested.contains_key(&start) { REPAIR_RETRY_INTERVAL } else { REPAIR_LOG_INTERVAL };
                let attempted_at = self.failed.lock().get(&start).map(|failed| failed.attempted_at);
                if attempted_at.is_none_or(|attempted_at| replica.runtime.now() >= attempted_at + pause) {
                    let _logged = self
                        .repair_segment(
                            &replica,
                            ScanCursor::at(start),
                            requested.remove(&start).unwrap_or_default(),
                        )
                        .await;
                }
            }
        }
    }

    /// Repairs the segment that holds `position`. Fails if that position is still corrupt.
    pub(crate) async fn repair(&self, replica: &ReplicaState, position: u64) -> Result<(), GroupError> {
        let start = replica.log.segments().segment_start(position);
        let holes = self.repair_segment(replica, ScanCursor::at(start), BTreeSet::new()).await?;
        match holes.iter().rfind(|hole| hole.range.start <= position && !hole.is_classic) {
            Some(hole) if position <= hole.range.end => Err(match hole.expired_before() {
                Some(before) => GroupError::Deleted { before },
                None => GroupError::Unrepaired(hole.to_string()),
            }),
            _ => Ok(()),
        }
    }

    /// Repairs the rest of a segment, and logs and returns the ranges that stay corrupt. `suspects` are readers' reports.
    pub(super) async fn repair_segment(
        &self,
        replica: &ReplicaState,
        from: ScanCursor,
        suspects: BTreeSet<u64>,
    ) -> Result<Vec<LogHole>, LogError> {
        let _busy = self.attempt_lock.lock().await;
        let start = replica.log.segments().segment_start(from.position);
        let outcome = self.attempt(replica, from, suspects).await;
        let hole = outcome.iter().flatten().find(|hole| !(hole.is_classic && hole.has_all_responses()));
        let corruption = hole.filter(|hole| hole.expired_before().is_none()).map(LogHole::corruption);
        let remains = match &outcome {
            Ok(_) => hole.map(|hole| format!("{hole}. Check this disk")),
            Err(error) => Some(format!("the log cannot be repaired at {start}: {error}")),
        };
        let (mut failed, now) = (self.failed.lock(), replica.runtime.now());
        let logged_at = failed
            .remove(&start)
            .map(|failed| failed.logged_at)
            .filter(|logged_at| now < *logged_at + REPAIR_LOG_INTERVAL);
        if let Some(remains) = remains {
            if logged_at.is_none() {
                tracing::error!("{remains}");
            }
            failed.insert(
                start,
                FailedRepair { corruption, attempted_at: now, logged_at: logged_at.unwrap_or(now) },
            );
        }
        outcome
    }

    async fn attempt(
        &self,
        replica: &ReplicaState,
        from: ScanCursor,
        suspects: BTreeSet<u64>,
    ) -> Result<Vec<LogHole>, LogError> {
        let (log, scanner) = (&replica.log, replica.scanner());
        let start = log.segments().segment_start(from.position);
        if start < log.segments().start() {
            // Clears the deleted segment's unreadable state.
            return Ok(log.segments().unreadable_ranges(start).map(|_| Vec::new())?);
        }
        let attempt = RepairAttempt {
            runtime: &replica.runtime,
            dialer: &self.dialer,
            scanner: &scanner,
            peers: self.peers(replica),
            leader: log.vote().map_or((u64::MAX, 0), |vote| vote.leader()),
            is_committed: true,
            suspects: suspects.clone(),
            running_log_end: Some(log.end()),
            attempt: self.attempts.fetch_add(1, Ordering::Relaxed),
        };
        let from = Some(log.start_cursor()).filter(|first| first.position == from.position).unwrap_or(from);
        let (repaired, holes) =
            attempt.run(from, scanner.segment_end(start).min(committed_end(replica))).await?;
        if repaired.bytes > 0 {
            disk::record_coverage(disk::RareBranch::OnlineRepair);
            // Drop the requests for this segment that readers have repeated meanwhile.
            let mut requests = log.segments().take_repair_requests();
            requests.retain(|position| log.segments().segment_start(*position) != start);
            requests.into_iter().for_each(|position| _ = log.segments().request_repair(position));
            tracing::error!(
                segment = start,
                entries = repaired.entries,
                bytes = repaired.bytes,
                "this segment of the log was corrupt, and is repaired from the other members. Check this disk"
            );
        }
        skip_lost_classic_records(log.segments(), &holes, &suspects);
        Ok(holes)
    }

    /// The other members, or the configured ones while startup has not yet replayed a membership entry.
    fn peers(&self, replica: &ReplicaState) -> Vec<PeerLog> {
        let mut members = replica.other_members();
        if members.is_empty() && !replica.is_running.load(Ordering::Relaxed) {
            let configured = self.dialer.addresses.iter().filter(|(id, _)| **id != replica.node);
            members.extend(configured.map(|(id, address)| (*id, Member::new(address.clone(), 0))));
            members.sort_by_key(|(id, _)| *id);
        }
        let peer = |(node, member): (u64, Member)| {
            let acked = replica.acked.get(member.store);
            PeerLog::new(node, member, acked)
        };
        members
            .into_iter()
            .map(peer)
            .chain(PeerLog::superseded(&replica.group_file, &replica.take_over_check))
            .collect()
    }
}

/// Lets readers skip corrupt classic records (stored without Raft) of which no member has a better copy, as without Raft.
pub(crate) fn skip_lost_classic_records(
    segments: &disk::Segments,
    holes: &[LogHole],
    suspects: &BTreeSet<u64>,
) {
    let lost = holes.iter().filter(|hole| hole.is_classic && hole.has_all_responses());
    for position in lost.map(|hole| hole.range.start).filter(|position| suspects.contains(position)) {
        tracing::error!(
            position,
            "a message of the classic store is corrupt, and no member has an intact copy"
        );
        segments.mark_unrepairable(position);
    }
}

/// The whole log is repairable if there is another member, or one from before a take-over (`--beginNewGroup`).
pub(crate) fn tell_readers_if_repairable(replica: &ReplicaState) {
    let has_other_copy = replica.members.read().len() > 1 || replica.take_over_check.is_set();
    replica.log.segments().set_repairable(has_other_copy.then_some(0));
}

/// How far the log is known to be committed. During the replay at startup this is ahead of the applied position.
pub(crate) fn committed_end(replica: &ReplicaState) -> u64 {
    replica.log.committed_end().max(replica.applied.position())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use ::net::Network;

    use super::*;
    use crate::membership::vote_eligibility::PreviousRun;
    use crate::net::connection::PeerConnection;
    use crate::net::handshake::{Hello, decode_handshake};
    use crate::test_replica::{SEGMENT_BYTES, TestReplica};

    #[test]
    fn committed_entries_can_be_repaired_before_they_are_applied() {
        let started = TestReplica::new(1);
        started.write_log(BTreeMap::new(), 30);
        let replica = started.replica(PreviousRun::Member);
        assert_eq!((replica.applied.position(), committed_end(&replica)), (0, replica.log.end()));
    }

    #[tokio::test]
    async fn a_member_that_an_entry_is_fetched_from_learns_what_its_store_acknowledged() {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let started = TestReplica::new(2);
        started.write_log(BTreeMap::new(), 1);
        let replica = started.replica(PreviousRun::Member);
        started.disk.corrupt(Path::new("/commitlog/00000000000000000000"), replica.log.end() - 1);
        replica.members.write().insert(1, Member::new(address, 7));
        replica.acked.record_progress(true, None);
        replica.acked.recorder(7).record(100);
        let repair = OnlineRepair::new(Dialer {
            network: Network::Tcp,
            group: "g".to_owned(),
            node: 2,
            store: replica.log.manifest().store,
            segment_bytes: SEGMENT_BYTES,
            addresses: Arc::default(),
            authenticator: Arc::default(),
        });
        let received = async {
            let mut connection = PeerConnection::from_stream(listener.accept().await.unwrap(), 1024).unwrap();
            connection.reader.read().await.unwrap().1
        };
        let (repaired, hello) = tokio::join!(repair.repair(&replica, replica.log.end() - 1), received);
        assert!(repaired.is_err());
        assert_eq!(decode_handshake::<Hello>(&hello).unwrap().acked, Some(100));
    }
}
