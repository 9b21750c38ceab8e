//! Repairs a running log: replaces an entry that does not match its checksum, or a part that the disk cannot read, by another
//! member's bytes.
//!
//! Only the committed part is repaired: it is the same on every replica, and no replica changes it.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};

use crate::error::{GroupError, LogError};
use crate::membership::replica::Replica;
use crate::net::handshake::{CallError, Caller, Channel};
use crate::repair::offline_repair::repair_parts;
use crate::repair::peer_log::{ANSWER_TIMEOUT, Failures, PeerLog};
use crate::storage::entry_header::EntryHeader;
use crate::storage::members::Member;
use crate::storage::recovery::{Start, header_at};

/// About this many bytes are repaired together.
const TOGETHER_BYTES: usize = 16 * 1024 * 1024;

/// Fetches entries from other members.
#[derive(Debug)]
pub(crate) struct OnlineRepair {
    pub(crate) caller: Caller,
}

/// What has to be fetched from another member.
enum Lost {
    /// The entry that begins here, behind good ones.
    Entry(u64, Start),
    /// The parts of one segment that the disk cannot read, and the end of the log.
    Parts(Vec<Range<u64>>, u64),
}

impl OnlineRepair {
    /// Repairs the entry that begins at `position`; the entries before it are good.
    pub(crate) async fn repair(&self, replica: &Replica, position: u64) -> Result<(), GroupError> {
        if self.refill(replica, position).await? && is_whole(replica, position)? {
            return Ok(());
        }
        let before = replica.log.before(position)?;
        self.replace(replica, &Lost::Entry(position, before)).await
    }

    /// Repairs the unreadable parts of the segment that holds `position`. Returns whether there were any.
    pub(crate) async fn refill(&self, replica: &Replica, position: u64) -> Result<bool, GroupError> {
        let segments = replica.log.segments().clone();
        let lost = replica.runtime.blocking(move || segments.unreadable_parts(position)).await;
        let (lost, end) = (lost.map_err(LogError::from)?, replica.log.end());
        if lost.is_empty() {
            return Ok(false);
        }
        let committed = committed_end(replica);
        if lost.iter().any(|part| part.start < end && part.end.min(end) > committed) {
            return Err(GroupError::Refused("the unreadable entries are not committed yet".to_owned()));
        }
        self.replace(replica, &Lost::Parts(lost, end)).await.map(|()| true)
    }

    /// Fetches the lost bytes from one of the other members and writes them in their place.
    async fn replace(&self, replica: &Replica, lost: &Lost) -> Result<(), GroupError> {
        let mut failures = Failures::default();
        for (id, member) in self.sources(replica) {
            match self.fetch(replica, (id, &member), lost).await {
                Ok(parts) => {
                    let (log, position) = (replica.log.clone(), parts.first().map(|(position, _)| *position));
                    let bytes: usize = parts.iter().map(|(_, bytes)| bytes.len()).sum();
                    replica.runtime.blocking(move || repair_parts(log.segments(), &parts)).await?;
                    disk::reached(disk::Rare::OnlineRepair);
                    tracing::error!(
                        position,
                        bytes,
                        from = id,
                        "the log is corrupt here; repairing it from another member. Check this disk"
                    );
                    return Ok(());
                }
                Err(error) => failures.note(id, &member.address, &error),
            }
        }
        let error = failures.into_error();
        if let GroupError::Deleted { before } = error {
            replica.deleted_elsewhere.fetch_max(before, Ordering::Relaxed);
        }
        Err(error)
    }

    /// The other members. A start that replays the log may not have reached their entry yet; it asks the configured ones.
    fn sources(&self, replica: &Replica) -> Vec<(u64, Member)> {
        let mut sources = replica.others();
        if sources.is_empty() {
            let configured = self.caller.addresses.iter().filter(|(id, _)| **id != replica.node);
            sources
                .extend(configured.map(|(id, address)| (*id, Member { address: address.clone(), store: 0 })));
            sources.sort_by_key(|(id, _)| *id);
        }
        sources
    }

    async fn fetch(
        &self,
        replica: &Replica,
        (id, member): (u64, &Member),
        lost: &Lost,
    ) -> Result<Vec<(u64, Bytes)>, CallError> {
        let acked = replica.acked.of(member.store);
        let connect = self.caller.connect(id, member, Channel::Control, acked, ANSWER_TIMEOUT);
        let (connection, _) = connect.await?;
        let mut peer = PeerLog::new(connection);
        match lost {
            Lost::Entry(position, before) => {
                Ok(vec![(*position, fetch_entries(replica, &mut peer, *position, *before).await?)])
            }
            Lost::Parts(lost, end) => peer.parts(lost, *end).await,
        }
    }
}

/// Fetches the entry at `position`, and damaged ones behind it: each repair copies a whole file.
async fn fetch_entries(
    replica: &Replica,
    peer: &mut PeerLog,
    position: u64,
    before: Start,
) -> Result<Bytes, CallError> {
    let mut fetched = BytesMut::from(peer.piece(position, before).await?);
    let limit = replica.applied.position().min(replica.log.durable());
    let mut last = EntryHeader::decode(&fetched);
    while let Some(EntryHeader { id, crc, .. }) = last {
        let next = position + fetched.len() as u64;
        if next >= limit || fetched.len() >= TOGETHER_BYTES {
            break;
        }
        let Ok(piece) = peer.piece(next, Start { last: Some(id), last_crc: crc, position: next }).await
        else {
            break;
        };
        if replica.log.raw(next, piece.len()).is_ok_and(|there| there == piece) {
            break;
        }
        last = EntryHeader::decode(piece);
        fetched.extend_from_slice(piece);
    }
    Ok(fetched.freeze())
}

/// How far the log is known to be committed. A start that replays it has applied less.
pub(crate) fn committed_end(replica: &Replica) -> u64 {
    let last = replica.log.committed().and_then(|id| replica.log.header(id.index).ok().flatten());
    last.map_or(0, |last| last.position + u64::from(last.total)).max(replica.applied.position())
}

/// Whether a good entry begins at `position`.
fn is_whole(replica: &Replica, position: u64) -> Result<bool, LogError> {
    let segments = replica.log.segments();
    let Some(header) = header_at(segments, position)? else { return Ok(false) };
    let bytes = segments.read(position, header.total as usize);
    Ok(bytes.is_ok_and(|bytes| EntryHeader::check(&bytes).is_ok()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ::net::Network;

    use super::*;
    use crate::membership::vote_eligibility::Past;
    use crate::net::connection::Connection;
    use crate::net::handshake::{Hello, decode_first};
    use crate::test_replica::{SEGMENT_BYTES, TestReplica};

    #[test]
    fn committed_entries_can_be_repaired_before_they_are_applied() {
        let started = TestReplica::new(1);
        started.make(std::collections::BTreeMap::new(), 30);
        let replica = started.replica(Past::Member);
        assert_eq!((replica.applied.position(), committed_end(&replica)), (0, replica.log.end()));
    }

    #[tokio::test]
    async fn a_member_that_is_asked_for_an_entry_learns_what_its_store_acknowledged() {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let replica = TestReplica::new(2).replica(Past::Member);
        replica.members.write().insert(1, Member { address, store: 7 });
        replica.acked.note_progress(true, None);
        replica.acked.recorder(7).note(100);
        let caller = Caller {
            network: Network::Tcp,
            group: "g".to_owned(),
            node: 2,
            store: replica.log.manifest().store,
            segment_bytes: SEGMENT_BYTES,
            addresses: Arc::default(),
        };
        let repair = OnlineRepair { caller };
        let asked = async {
            let mut connection = Connection::over(listener.accept().await.unwrap(), 1024).unwrap();
            connection.reader.read().await.unwrap().1
        };
        let (repaired, hello) = tokio::join!(repair.repair(&replica, 0), asked);
        assert!(repaired.is_err());
        assert_eq!(decode_first::<Hello>(&hello).unwrap().acked, Some(100));
    }
}
