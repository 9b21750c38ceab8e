//! Admin requests about a Raft group's status, membership and leadership.

use std::sync::Arc;

use ::diagnostics::GROUP_VIEW;
use protocol::body::Body;
use protocol::header::{
    RaftAddReplicaRequestHeader, RaftAnnounceReplicaRequestHeader, RaftRemoveReplicaRequestHeader,
    RaftTransferLeaderRequestHeader, RaftUpdateReplicaRequestHeader, ZONE_NAME,
};
use protocol::{RemotingCommand, RequestCode, trireme_fields};
use raft_log::{Freshness, Role};

use crate::config::parse_node_id;
use crate::error::BrokerError;
use crate::log::commit_changes;
use crate::log::raft::RaftReplica;
use crate::metadata::shared_config::GroupZone;
use crate::parts::BrokerParts;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, success};

/// Field of READY that queries whether the store was restored from a backup. In the response it is a Raft group's generation,
/// which rises with each restore, or the log position up to which a master was restored; otherwise 0.
pub(crate) const LAST_RESTORE: &str = "restored";

/// These requests are our own, and unknown to RocketMQ.
pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    use RequestCode as Code;
    vec![
        HandlerSpec::new(Code::RaftStatus, Read, Runner::inline(parts, status)).served_by_followers(),
        HandlerSpec::new(Code::Ready, Read, Runner::task(parts, ready)).served_by_followers(),
        HandlerSpec::new(Code::ReserveBulkRead, Read, Runner::task(parts, reserve_bulk_read))
            .served_by_followers(),
        HandlerSpec::new(Code::RaftAddReplica, Change, Runner::task(parts, add_replica)),
        HandlerSpec::new(Code::RaftUpdateReplica, Change, Runner::task(parts, update_replica)),
        HandlerSpec::new(Code::RaftRemoveReplica, Change, Runner::task(parts, remove_replica)),
        HandlerSpec::new(Code::RaftTransferLeader, Change, Runner::task(parts, transfer_leader)),
        HandlerSpec::new(Code::RaftFinalizeUpgrade, Change, Runner::task(parts, finalize_upgrade)),
        HandlerSpec::new(Code::RaftTrustReplica, Change, Runner::task(parts, trust_replica))
            .served_by_followers(),
    ]
}

/// The handler of RAFT_ANNOUNCE_REPLICA, with which a replica tells the leader its client address.
pub(super) fn announcement_handler(parts: &Arc<BrokerParts>) -> HandlerSpec {
    HandlerSpec::new(RequestCode::RaftAnnounceReplica, Access::Change, Runner::task(parts, announce_replica))
}

fn replica(parts: &BrokerParts) -> Result<&RaftReplica, BrokerError> {
    let mode = "Raft administration without enableDLegerCommitLog=true";
    parts.log.replica().ok_or(BrokerError::ModeUnsupported { mode })
}

/// RESERVE_BULK_READ: responds when the rate limit for reads of old data lets a backup copy its next chunk.
async fn reserve_bulk_read(parts: Arc<BrokerParts>, _request: Request) -> HandlerResult {
    replica(&parts)?;
    parts.consume.backlog_read_throttle.wait_for_backup().await;
    Ok(success())
}

/// RAFT_STATUS. With `GROUP_VIEW`, it adds this replica's view of the group, from which tools diagnose an outage.
fn status(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let replica = replica(parts)?;
    let response = success().with_body(replica.status().encode());
    if !request.command.ext_fields.contains(GROUP_VIEW) {
        return Ok(response);
    }
    Ok(response
        .with_ext(GROUP_VIEW, &serde_json::to_string(&replica.view()).expect("serialization cannot fail")))
}

/// Checks that this replica votes, has caught up, can forward to its leader and has the list of connected consumers. Another
/// replica may then be restarted safely.
pub(crate) async fn check_ready(parts: &BrokerParts) -> Result<(), BrokerError> {
    if parts.health.is_closing() {
        return Err(BrokerError::NotReady { what: "is shutting down" });
    }
    if let Some(replica) = parts.log.replica()
        && let Some(missing) = replica.rolling_restart_blocker().await
    {
        return Err(BrokerError::NotReady { what: missing });
    }
    if has_lost_leader(parts) {
        return Err(BrokerError::NotReady { what: "has lost contact with its leader" });
    }
    if !parts.health.is_leader_connected().await {
        let missing = "cannot connect to its leader's client port: check the leader's connectionsMax, its brokerIP1 and the firewall";
        return Err(BrokerError::NotReady { what: missing });
    }
    parts.clients.connected.wait_for_consumers_of_peers().await
}

/// Whether this follower has not heard from a leader for longer than an election timeout. Its role does not show that:
/// without a quorum, it keeps following a leader that has exited.
pub(crate) fn has_lost_leader(parts: &BrokerParts) -> bool {
    let Some(log) = parts.raft_log() else { return false };
    let role = log.status().borrow().role;
    // The lag comes last, because it may read the disk.
    role == Role::Follower
        && matches!(log.freshness(), Freshness::Disconnected | Freshness::Unknown)
        && log.lag().leader_idle_time > parts.config.get().raft.election_max.duration()
}

async fn ready(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    check_ready(&parts).await?;
    let role = if parts.log.is_leader() { trireme_fields::LEADER } else { trireme_fields::FOLLOWER };
    let response = success().with_ext(trireme_fields::ROLE, role);
    if !request.command.ext_fields.contains(LAST_RESTORE) {
        return Ok(response);
    }
    let restored = match parts.log.replica() {
        Some(replica) => replica.group_identity().generation,
        None => parts.metadata.offsets.surviving_log_end(&parts.store).unwrap_or(0),
    };
    Ok(response.with_ext(LAST_RESTORE, &restored.to_string()))
}

async fn add_replica(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: RaftAddReplicaRequestHeader = request.header()?;
    replica(&parts)?.add_replica(parse_node(&header.node)?, &header.address).await?;
    Ok(success())
}

/// RAFT_UPDATE_REPLICA. A standby is a replica that neither votes nor serves clients.
async fn update_replica(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: RaftUpdateReplicaRequestHeader = request.header()?;
    let (replica, node) = (replica(&parts)?, parse_node(&header.node)?);
    match &header.address {
        Some(address) if header.standby => replica.add_standby(node, address).await?,
        Some(address) => replica.add_replica(node, address).await?,
        None => replica.set_standby(node, header.standby).await?,
    }
    Ok(success())
}

async fn remove_replica(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: RaftRemoveReplicaRequestHeader = request.header()?;
    replica(&parts)?.remove_replica(parse_node(&header.node)?).await?;
    Ok(success())
}

/// RAFT_TRANSFER_LEADER. A Raft group registers in the zone (`rocketmq.zone`) of its *home* replica. Without a preferred
/// leader, the target becomes the home.
async fn transfer_leader(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: RaftTransferLeaderRequestHeader = request.header()?;
    let to = header.node.as_ref().map(|node| parse_node(node)).transpose()?;
    let zone =
        parts.metadata.shared_config.group_zone().filter(|_| parts.config.get().raft.preferred().is_empty());
    let moved = zone.zip(to);
    // A full disk refuses these changes, and must not prevent the transfer.
    if let Some((zone, to)) = &moved {
        let _ =
            commit_changes(&*parts.log, &[GroupZone { home: format!("n{to}"), ..zone.clone() }.to_change()])
                .await;
    }
    let result = replica(&parts)?.transfer_leader(to).await;
    if let Some((zone, _)) = moved.filter(|_| result.is_err()) {
        let _ = commit_changes(&*parts.log, &[zone.to_change()]).await;
    }
    result?;
    Ok(RemotingCommand { remark: replica(&parts)?.transfer_reversal_warning().await, ..success() })
}

/// RAFT_FINALIZE_UPGRADE. It raises the group's format version after a rolling upgrade. Other brokers have none, and succeed.
async fn finalize_upgrade(parts: Arc<BrokerParts>, _request: Request) -> HandlerResult {
    if let Some(replica) = parts.log.replica() {
        replica.finalize_upgrade().await?;
    }
    Ok(success())
}

/// RAFT_TRUST_REPLICA: lets this replica vote again, although it may be missing acknowledged entries.
async fn trust_replica(parts: Arc<BrokerParts>, _request: Request) -> HandlerResult {
    replica(&parts)?.force_vote_eligibility().await?;
    Ok(success())
}

/// RAFT_ANNOUNCE_REPLICA. Clients are sent to the announced address, so the replica must prove its identity with its store
/// id, which only its Raft group knows.
async fn announce_replica(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let header: RaftAnnounceReplicaRequestHeader = request.header()?;
    let (replica, node) = (replica(&parts)?, parse_node(&header.node)?);
    if !replica.has_member_store_id(node, &header.store) {
        return Err(BrokerError::ReplicaStoreUnknown { node: header.node.into() });
    }
    replica.announce(node, header.address.into()).await?;
    let zone = parts.metadata.shared_config.group_zone().filter(|zone| zone.home == header.node.as_str());
    if let Some((zone, name)) = zone.zip(request.command.ext_fields.get(ZONE_NAME)) {
        commit_changes(&*parts.log, &[GroupZone { name: name.to_owned(), ..zone }.to_change()]).await?;
    }
    Ok(success())
}

fn parse_node(name: &str) -> Result<u64, BrokerError> {
    parse_node_id(name).ok_or_else(|| BrokerError::Parameter {
        name: "node",
        value: name.to_owned(),
        allowed: "a replica's name, such as n0",
    })
}
