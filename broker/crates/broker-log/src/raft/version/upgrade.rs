//! Sets a Raft group's format version (docs/design/replication.md#the-group-version).
//!
//! Invariant: a leader serves only at version 8 or later, and never sets a version that a member has reported it cannot
//! read. A new group automatically takes the latest readable version, and an older group takes 8. After that only an
//! operator raises the version, once every member has responded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raft_log::GroupError;
use raft_rules::{Quorum, TransferReason};

use super::migrations;
use super::version_table::{VersionTable, version_max};
use crate::error::too_old_message;
use crate::raft::RaftReplica;
use crate::raft::retention::log_start::LogStart;
use crate::state::Change;
use crate::{BrokerLog, GroupVersion, LogError, OperationError, ReplicaError, commit_changes};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// By node, the latest version that it reads.
type MemberVersions = BTreeMap<u64, Result<GroupVersion, GroupError>>;

impl RaftReplica {
    /// Raises the version to the latest that this release reads. After that no replica can go back to a release that does not read it.
    pub async fn finalize_upgrade(&self) -> Result<(), OperationError> {
        let latest = GroupVersion::LATEST;
        let current = self.group_version();
        if current >= latest {
            return Ok(());
        }
        if !self.has_supported_group_version() {
            return Err(LogError::NotLeader { leader: None }.into());
        }
        for (node, response) in self.fetch_versions(BTreeMap::new()).await {
            let version = response.map_err(|error| ReplicaError::UpgradeMemberUnreachable {
                current,
                source: Arc::new(error),
            })?;
            if version < latest {
                return Err(ReplicaError::UpgradeMemberTooOld { current, node, version }.into());
            }
        }
        Ok(self.set_version(&[VersionTable::change_to(latest)]).await?)
    }

    /// Whether the group has a version at which this release serves, as far as this replica has applied the log.
    pub(in crate::raft) fn has_supported_group_version(&self) -> bool {
        self.group_version() >= GroupVersion::V8
    }

    /// Warns an operator who may rely on a rollback that is no longer possible, or soon will not be.
    pub(in crate::raft) fn warn_about_version_rollback(&self) {
        let version = self.group_version();
        let allowed = version_max(&self.config.get().raft);
        if version > allowed {
            tracing::warn!(
                "raftGroupVersionMax is {allowed}, but the group has version {version} already, and cannot go back. Remove that key: with \
                 it, this replica would not rejoin with an empty store"
            );
        } else if !self.has_supported_group_version() && !self.addresses.is_empty() {
            tracing::warn!(
                "the group has version {version}, and this release leads only from version 8 on. It raises the version once a majority \
                 runs, and no running member is too old or has another password. Upgrade all replicas together: no release before \
                 0.10.0 can run the group after that"
            );
        }
    }

    pub(in crate::raft) async fn add_compatible_member(
        &self,
        node: u64,
        address: &str,
    ) -> Result<(), GroupError> {
        self.check_compatible(node, address).await?;
        self.log.add_learner(node, address).await
    }

    pub(in crate::raft) async fn check_compatible(&self, node: u64, address: &str) -> Result<(), GroupError> {
        let needed = self.group_version();
        if node != self.node_id {
            let version = GroupVersion(self.log.fetch_version_max(node, address).await?);
            if version < needed {
                return Err(GroupError::TooOld(too_old_message(node, version, needed)));
            }
        }
        Ok(())
    }

    /// Queries all members, and the future members in `nodes`.
    async fn fetch_versions(&self, mut nodes: BTreeMap<u64, String>) -> MemberVersions {
        nodes.extend(self.log.status().borrow().peers.iter().map(|peer| (peer.node, peer.address.clone())));
        nodes.remove(&self.node_id);
        let own = version_max(&self.config.get().raft);
        let versions = nodes.iter().map(|(node, address)| self.log.fetch_version_max(*node, address));
        let versions = join_all(versions).await.into_iter().map(|response| response.map(GroupVersion));
        nodes.keys().copied().zip(versions).chain([(self.node_id, Ok(own))]).collect()
    }

    /// Gives a new group its version, or raises an old one. Absent members do not count, so that a majority can serve.
    async fn set_supported_version(&self) -> Result<(), OperationError> {
        // Every leader puts its address into the log.
        let is_new = self.addresses.is_empty();
        // A group that starts from a master's store has only one member at first.
        let future_members = if is_new { self.peer_addresses() } else { BTreeMap::new() };
        let mut responses = self.fetch_versions(future_members).await;
        // Version 8 shuts out a member with another password, and cannot be undone. A new group has nothing to lose by that.
        let is_unauthenticated =
            |_: &u64, response: &mut _| !is_new && matches!(response, Err(GroupError::PeerAuthFailed { .. }));
        if let Some((_, Err(error))) = responses.extract_if(.., is_unauthenticated).next() {
            return Err(ReplicaError::UpgradeAuthFailed {
                current: self.group_version(),
                source: Arc::new(error),
            }
            .into());
        }
        let version = match lowest_version(&responses, &self.log.committed_voters()) {
            Ok(version) => version,
            Err(error) => {
                // Transfer leadership to a member of an earlier release, which can serve at the current version.
                let old = if let ReplicaError::MemberTooOld { node, .. } = error { Some(node) } else { None };
                if let Err(error) = self.step_down(TransferReason::OldVersion, old).await {
                    tracing::debug!(%error, "leadership transfer has not succeeded yet");
                }
                return Err(error.into());
            }
        };
        let changes = if is_new {
            // A converted master's store may have deleted its first segments, which no entry records.
            vec![VersionTable::change_to(version), LogStart::change_to(self.retained().start)]
        } else {
            migrations::raise_version(self).await?
        };
        Ok(self.set_version(&changes).await?)
    }

    async fn set_version(&self, changes: &[Change]) -> Result<(), LogError> {
        commit_changes(self, changes).await?;
        tracing::info!(version = %self.group_version(), "group version set");
        Ok(())
    }
}

/// Makes the leader set a supported version if the group has none.
pub(in crate::raft) async fn run_version_upgrade(replica: Arc<RaftReplica>) {
    let mut status = replica.log.status();
    let mut logged = String::new();
    loop {
        if replica.has_supported_group_version() {
            replica.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
            continue;
        }
        if status.wait_for(|status| status.ready || replica.has_supported_group_version()).await.is_err() {
            return;
        }
        // Tables that are about to be replaced may be missing the version.
        if !replica.has_supported_group_version()
            && replica.applier.integrity.is_safe_to_persist()
            && let Err(error) = replica.set_supported_version().await
            && error.to_string() != logged
        {
            logged = error.to_string();
            tracing::warn!(%error, "this replica does not serve as the leader until it has set the group's version; will retry");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The latest version that all responding members read. They must include a majority of the voters.
fn lowest_version(responses: &MemberVersions, voters: &[u64]) -> Result<GroupVersion, ReplicaError> {
    let mut lowest = GroupVersion::LATEST;
    let mut responding = 0;
    for (&node, response) in responses {
        let Ok(version) = *response else { continue };
        if version < GroupVersion::V8 {
            return Err(ReplicaError::MemberTooOld { node, version });
        }
        lowest = lowest.min(version);
        responding += usize::from(voters.contains(&node));
    }
    if Quorum::for_voters(voters.len()).is_met_by(responding) {
        Ok(lowest)
    } else {
        Err(ReplicaError::NoMajorityToUpgrade { responding, voters: voters.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 3 has no vote.
    fn lowest_of(versions: [Option<u32>; 4]) -> Result<u32, String> {
        let response = |version: Option<u32>| version.map(GroupVersion).ok_or(GroupError::TimedOut);
        let responses = (0..).zip(versions.map(response)).collect();
        lowest_version(&responses, &[0, 1, 2]).map(|version| version.0).map_err(|error| error.to_string())
    }

    #[test]
    fn the_lowest_version_counts_once_a_majority_of_the_voters_has_responded() {
        assert_eq!(lowest_of([Some(8), Some(8), None, None]), Ok(8));
        assert_eq!(lowest_of([Some(8), Some(9), Some(9), Some(9)]), Ok(8));
        assert!(
            lowest_of([Some(8), None, None, Some(8)]).is_err_and(|error| error.contains("1 of 3 voters"))
        );
    }

    #[test]
    fn a_running_member_that_cannot_read_version_8_keeps_the_group_at_its_version() {
        let error = lowest_of([Some(8), Some(8), Some(7), None]).unwrap_err();
        assert!(error.starts_with("n2 reads group versions up to 7, not 8: upgrade it"), "{error}");
    }
}
