//! What the configuration says of a replica and its group.

use config::{Config, RaftKeys, RaftPeer, number_of};
use store_dir::Replica;

use crate::{OperationError, ReplicaError};

/// The members that the configuration names, among them this replica, and its number.
pub(super) fn members(keys: &RaftKeys) -> Result<(Vec<RaftPeer>, RaftPeer, u64), OperationError> {
    let peers = keys
        .peer_list()
        .map_err(|wrong| ReplicaError::Peers { value: wrong.value, allowed: wrong.allowed })?;
    let me = peers.iter().find(|peer| peer.id == keys.self_id).cloned();
    let me = me.ok_or_else(|| ReplicaError::NotAPeer { id: keys.self_id.clone() })?;
    let number = number_of(&me.id).ok_or_else(|| ReplicaError::IdWithoutNumber { id: me.id.clone() })?;
    Ok((peers, me, number))
}

/// The checks of a replica's start that need neither its store nor its peers.
pub fn check_keys(config: &Config) -> Result<(), OperationError> {
    members(&config.raft)?;
    let (bytes, least) = (config.store.commit_log_segment.0, raft_log::SEGMENT_BYTES_MIN);
    if bytes < least {
        return Err(ReplicaError::SegmentTooSmall { bytes, least }.into());
    }
    Ok(())
}

/// The replica to which the store of this configuration must belong.
pub(crate) fn replica_of(config: &Config, broker: &str) -> Result<Replica, OperationError> {
    check_keys(config)?;
    let (_, me, node) = members(&config.raft)?;
    Ok(Replica {
        group: config.raft.group.clone(),
        log_name: log_name(&config.raft, broker),
        self_id: me.id,
        node,
        segment_bytes: config.store.commit_log_segment.0,
    })
}

/// The name that all members share. It contains brokerName: a replica with a mistyped one would present its messages as those
/// of another broker, and consumers would read everything twice.
pub(super) fn log_name(keys: &RaftKeys, broker: &str) -> String {
    format!("{} of broker {broker}", keys.group)
}
