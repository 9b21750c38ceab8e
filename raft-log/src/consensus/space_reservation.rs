//! Reserves disk space on a follower before it accepts entries.
//!
//! A failed append is fatal to openraft. So the task that reads the leader's requests first creates the segments that
//! they need. Without space it refuses them: the follower keeps its log, still receives heartbeats and votes, and the
//! leader retries.

use std::time::Duration;

use disk::{Bug, planted};

use crate::consensus::types::{LogEntry, Payload};
use crate::error::LogError;
use crate::membership::replica::ReplicaState;
use crate::net::handshake::CallError;
use crate::storage::entry_header::EntryHeader;

/// Delays a refusal for lack of space, to slow the leader's retries.
pub(crate) const REFUSAL_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct SpaceReservation {
    /// The end of the last accepted entry; it may not be in the log yet.
    end: u64,
}

impl SpaceReservation {
    /// Creates the segments for these entries.
    pub(crate) async fn reserve(
        &mut self,
        replica: &ReplicaState,
        entries: &[LogEntry],
    ) -> Result<(), CallError> {
        let (Some(first), Some(last)) = (entries.first().and_then(header), entries.last().and_then(header))
        else {
            return Ok(());
        };
        let segments = replica.log.segments();
        let (known_log_end, end) =
            (self.end.max(replica.log.end()), last.position + u64::from(last.total_bytes));
        // openraft refuses entries that do not continue this log, so they need no space. Entries may skip to the next segment
        // only if the current one has an entry: otherwise an empty log would start in its second segment.
        let start = segments.segment_start(known_log_end);
        if first.position <= known_log_end
            || ((known_log_end > start || planted(Bug::EmptyLogBeginsLate))
                && first.position == start + segments.segment_bytes())
        {
            if end > segments.end() {
                // Entries from before a snapshot may still arrive. Create no segments for them, or the log would start before the
                // snapshot.
                let (segments, from) = (segments.clone(), first.position.max(replica.log.end()));
                let reserve = move || segments.reserve(from, end).map_err(LogError::from);
                match replica.runtime.run_blocking(reserve).await {
                    Err(error) if error.is_full() => {
                        replica.background.record_disk_full(known_log_end.saturating_sub(1));
                        tokio::time::sleep(REFUSAL_DELAY).await;
                        return Err(CallError::Failed("not enough disk space for these entries".to_owned()));
                    }
                    // Any other disk error fails the append too.
                    _ => {}
                }
            }
            self.end = end;
        }
        Ok(())
    }
}

/// The header of an entry in a leader's request.
pub(super) fn header(entry: &LogEntry) -> Option<EntryHeader> {
    match &entry.payload {
        Payload::Stored(stored) => EntryHeader::decode(&stored.bytes),
        Payload::Blank | Payload::Proposed(_) | Payload::Membership(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::membership::vote_eligibility::PreviousRun;
    use crate::storage::entry::StoredEntry;
    use crate::storage::entry_header::EntryId;
    use crate::storage::flush::FlushMode;
    use crate::storage::log::ResetPoint;
    use crate::storage::recovery::header_at;
    use crate::test_replica::{SEGMENT_BYTES, TestReplica};

    fn entry_of_the_second_segment() -> LogEntry {
        let leader = TestReplica::new(1);
        leader.write_log(BTreeMap::new(), 30);
        let log = leader.open(FlushMode::Sync).unwrap();
        let header = header_at(log.segments(), SEGMENT_BYTES).unwrap().expect("an entry");
        let bytes = log.read_raw(SEGMENT_BYTES, header.total_bytes as usize).unwrap();
        LogEntry::try_from(StoredEntry::new(header, bytes).unwrap()).unwrap()
    }

    /// A leader sends such an entry when it overestimates a wiped replica's progress.
    #[tokio::test]
    async fn an_empty_log_reserves_no_space_for_an_entry_of_its_second_segment() {
        let empty = TestReplica::new(2).replica(PreviousRun::New);
        SpaceReservation::default().reserve(&empty, &[entry_of_the_second_segment()]).await.unwrap();
        assert_eq!(empty.log.segments().start(), 0);
    }

    #[tokio::test]
    async fn a_log_that_starts_after_a_snapshot_reserves_no_space_for_older_entries() {
        let replica = TestReplica::new(2).replica(PreviousRun::Member);
        let last = EntryId { term: 1, node: 1, index: 100 };
        let reset = ResetPoint { last, last_crc: 0, next_position: 9 * SEGMENT_BYTES, is_copied: false };
        replica.log.reset(reset).unwrap();
        SpaceReservation::default().reserve(&replica, &[entry_of_the_second_segment()]).await.unwrap();
        assert_eq!(replica.log.segments().start(), replica.log.segments().end());
    }
}
