//! Fetches from other members the old segments that this log is missing.
//!
//! The bytes are not verified. A corrupt entry keeps its checksum, so a reader detects it and requests a repair.

use std::sync::Arc;

use bytes::Bytes;
use disk::StagedSegment;
use futures_util::future::BoxFuture;

use crate::error::{GroupError, LogError};
use crate::membership::replica::ReplicaState;
use crate::net::connection::PeerConnection;
use crate::net::handshake::{CallError, Channel, Dialer};
use crate::raft_log::RaftLog;
use crate::repair::peer_log::{RESPONSE_TIMEOUT, fetch};
use crate::storage::members::Member;

impl RaftLog {
    /// Fills `staged`, a segment file that is not yet part of the log, from the other members. If one fails, the next continues.
    pub fn fetch_segment(&self, staged: StagedSegment) -> BoxFuture<'_, Result<(), GroupError>> {
        let (replica, dialer) = (Arc::clone(&self.replica), self.dialer.clone());
        Box::pin(
            async move { self.executor.run(async move { fill(&replica, &dialer, staged).await }).await? },
        )
    }
}

async fn connect(
    replica: &ReplicaState,
    dialer: &Dialer,
    node: u64,
    member: &Member,
) -> Result<PeerConnection, CallError> {
    let acked = replica.acked.get(member.store);
    Ok(dialer.connect(node, member, Channel::Control, acked, RESPONSE_TIMEOUT).await?.0)
}

async fn fill(replica: &ReplicaState, dialer: &Dialer, staged: StagedSegment) -> Result<(), GroupError> {
    let (mut position, end) = (staged.start(), staged.start() + replica.log.segments().segment_bytes());
    loop {
        let round_start = position;
        for (node, member) in replica.other_members() {
            let Ok(mut connection) = connect(replica, dialer, node, &member).await else { continue };
            while let Ok(bytes) = fetch(&mut connection, position, end - position).await {
                position += write(replica, &staged, position, bytes).await?;
                if position >= end {
                    return Ok(());
                }
            }
        }
        if position == round_start {
            return Err(GroupError::Refused(format!(
                "no reachable member has position {position} of the log"
            )));
        }
    }
}

async fn write(
    replica: &ReplicaState,
    staged: &StagedSegment,
    position: u64,
    bytes: Bytes,
) -> Result<u64, LogError> {
    let (staged, count) = (staged.clone(), bytes.len() as u64);
    replica.runtime.run_blocking(move || staged.write_at(position, &bytes)).await?;
    Ok(count)
}
