//! What the configuration says of a replica and its group.

use config::{Config, RaftKeys, RaftPeer, number_of};

use crate::OperationError;

/// The members that the configuration names, among them this replica, and its number.
pub(super) fn members(keys: &RaftKeys) -> Result<(Vec<RaftPeer>, RaftPeer, u64), OperationError> {
    let peers = keys
        .peer_list()
        .map_err(|wrong| OperationError::Raft(format!("{} is {}", wrong.key, wrong.value)))?;
    let me = peers.iter().find(|peer| peer.id == keys.self_id).cloned();
    let me = me.ok_or_else(|| OperationError::Raft(format!("{} is not among dLegerPeers", keys.self_id)))?;
    let number = number_of(&me.id);
    let number =
        number.ok_or_else(|| OperationError::Raft(format!("dLegerSelfId {} has no number", me.id)))?;
    Ok((peers, me, number))
}

/// The checks of a replica's start that need neither its store nor its peers.
pub fn check_keys(config: &Config) -> Result<(), OperationError> {
    members(&config.raft)?;
    let (bytes, least) = (config.store.commit_log_segment.0, raft_log::SEGMENT_BYTES_MIN);
    if bytes < least {
        return Err(OperationError::Raft(format!(
            "the largest entry does not fit into a segment: mappedFileSizeCommitLog is {bytes}, and a Raft group needs at least \
             {least}. A store with such files can run as a classic master"
        )));
    }
    Ok(())
}
