//! Compares `dLegerPeers` with the actual members of the group.
//!
//! Always true: a replica that uses another's `dLegerSelfId` forms no group and gives no vote. A replica that is no member of its
//! group reports that. A leader adds the configured peers that have empty stores; a removed peer that still has its store stays
//! outside.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config::number_of;
use raft_log::{Answerer, GroupError, Role, Status};

use crate::raft::replica::RaftReplica;
use crate::{OperationError, ReplicaError};

/// How long a replica without a group waits to hear from a leader before it reports that it is no member.
const LEADER_WITHIN: Duration = Duration::from_secs(3);
/// How often a leader looks for configured peers that its group lacks.
const PERIOD: Duration = Duration::from_secs(1);

impl RaftReplica {
    /// Checks, before a replica belongs to a group, whether it has the id that its file says, and whether the group exists
    /// already.
    pub(in crate::raft) async fn check_place(&self) -> Result<(), OperationError> {
        if is_settled(&self.log.status().borrow()) {
            return Ok(());
        }
        let answers = self.log.who_answers(self.peer_addresses()).await?;
        self.check_id(&answers)?;
        if answers.values().any(|answer| *answer == Answerer::Taken) {
            self.expect_leader().await;
        }
        Ok(())
    }

    /// Waits a moment for the leader of a group that exists. Unless it calls, this replica is no member.
    pub(in crate::raft) async fn expect_leader(&self) {
        let mut status = self.log.status();
        let settled = status.wait_for(is_settled);
        if tokio::time::timeout(LEADER_WITHIN, settled).await.is_err() && self.log.stand_outside() {
            // The status changes a moment later, and the broker's start reads it.
            let outside = status.wait_for(|status| status.outcast.is_some());
            drop(tokio::time::timeout(LEADER_WITHIN, outside).await);
        }
    }

    /// Checks that its own address leads to this replica, and no other address does.
    fn check_id(&self, answers: &BTreeMap<u64, Answerer>) -> Result<(), OperationError> {
        let own = self.peer(self.number);
        let there =
            answers.iter().find(|(node, answer)| **node != self.number && **answer == Answerer::Itself);
        if let Some((node, _)) = there {
            Err(ReplicaError::AtOtherAddress { own, other: self.peer(*node) }.into())
        } else if matches!(answers.get(&self.number), Some(Answerer::New | Answerer::Taken)) {
            Err(ReplicaError::IdTaken { own }.into())
        } else {
            Ok(())
        }
    }

    /// The id of a peer as the file spells it.
    fn peer(&self, number: u64) -> String {
        let peer = self.peers.iter().find(|peer| number_of(&peer.id) == Some(number));
        peer.map_or_else(|| format!("n{number}"), |peer| peer.id.clone())
    }

    /// The configured peers that the group lacks, if this replica leads it.
    fn lacking(&self, status: &Status) -> BTreeMap<u64, String> {
        if status.role != Role::Leader || !status.ready || !self.log.can_be_copied() {
            return BTreeMap::new();
        }
        let mut lacking = self.peer_addresses();
        lacking.retain(|number, _| status.peers.iter().all(|peer| peer.node != *number));
        lacking
    }

    async fn take_in_new(&self, lacking: BTreeMap<u64, String>) -> Result<BTreeSet<u64>, GroupError> {
        let answers = self.log.who_answers(lacking.clone()).await?;
        let (mut taken_in, mut taken) = (BTreeSet::new(), BTreeSet::new());
        for (number, answer) in answers {
            match answer {
                // An operator may have added it meanwhile, as a standby.
                Answerer::New if self.log.store_of(number).is_some() => {}
                Answerer::New => {
                    self.add_reader(number, &lacking[&number]).await?;
                    taken_in.insert(number);
                }
                Answerer::Taken => drop(taken.insert(number)),
                Answerer::Nobody | Answerer::Itself => {}
            }
        }
        if !taken_in.is_empty() {
            tracing::info!(members = ?taken_in, "added the missing peers of dLegerPeers to the group");
        }
        Ok(taken)
    }
}

/// Whether the replica belongs to a group, has heard from a leader, or already reports why it stays outside.
fn is_settled(status: &Status) -> bool {
    !status.peers.is_empty() || status.leader.is_some() || status.outcast.is_some()
}

/// Runs until it is dropped.
pub(in crate::raft) async fn take_in(replica: Arc<RaftReplica>) {
    let mut logged = BTreeSet::new();
    loop {
        replica.runtime.grid().sleep(PERIOD).await;
        let lacking = replica.lacking(&replica.log.status().borrow());
        if lacking.is_empty() {
            continue;
        }
        match replica.take_in_new(lacking).await {
            // Their stores may be needed for repairs.
            Ok(_) if replica.log.unchecked_bytes().is_some() => {}
            Ok(taken) if taken != logged => {
                if !taken.is_empty() {
                    tracing::error!(
                        peers = ?taken,
                        "dLegerPeers names replicas that are not members and have messages or a group of their own, so nothing is replicated to them: move their stores away, and they will join"
                    );
                }
                logged = taken;
            }
            Ok(_) => {}
            Err(error) => tracing::info!(%error, "some peers of dLegerPeers have not joined the group yet"),
        }
    }
}
