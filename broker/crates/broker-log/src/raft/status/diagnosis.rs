//! A replica that is *waiting*, unable to serve or follow, polls its peers, and publishes the result for diagnosis
//! (docs/design/replication.md#a-group-that-waits).

use std::sync::Arc;
use std::time::Duration;

use config::{Config, Identity};
use raft_log::Role;
use raft_rules::{
    ClaimObjection, DiagnosisCause, GroupView, MembershipStatus, ReplicaActivity, ReplicaFacts, UnfitReason,
    diagnose,
};

use crate::BrokerLog;
use crate::raft::RaftReplica;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A replica that finds a leader within this time was only starting, or in an election.
const REPORT_DELAY: Duration = Duration::from_secs(2);

pub(in crate::raft) fn diagnostics_from_config(config: &Config, identity: &Identity) -> ReplicaFacts {
    let [root, log] =
        [config.root_dir(), config.commit_log_dir()].map(|path| std::path::absolute(&path).unwrap_or(path));
    let directories = [Some(&root), Some(&log).filter(|log| !log.starts_with(&root))];
    ReplicaFacts {
        cluster: identity.cluster.to_string(),
        broker: identity.broker.to_string(),
        address: config.advertised(identity),
        options: config.start_options.clone(),
        directories: directories
            .iter()
            .flatten()
            .map(|path| path.components().as_path().display().to_string())
            .collect(),
        ..ReplicaFacts::default()
    }
}

impl RaftReplica {
    /// This replica's diagnostic report (its *facts*), and its peers' last reports while it was waiting.
    pub fn view(&self) -> GroupView {
        let unhealthy = match self.missing_bytes() {
            0 => self.integrity().state.differs().then_some(UnfitReason::Diverged),
            _ => Some(UnfitReason::Incomplete),
        };
        let mut own = self.log.facts(ReplicaFacts {
            identity: self.group_identity(),
            activity: self.activity(),
            unfit: unhealthy,
            objection: self.relevant_name_server_objection(),
            ..diagnostics_from_config(&self.config.get(), &self.identity)
        });
        let earlier = self.monitor.wait_diagnostics.view().filter(|_| self.is_waiting()).unwrap_or_default();
        own.waited_ms = earlier.own.waited_ms;
        for polled in earlier.own.peers {
            if let Some(peer) = own.peers.iter_mut().find(|peer| peer.node == polled.node) {
                peer.contact = polled.contact;
            }
        }
        GroupView { own, others: earlier.others }
    }

    pub(in crate::raft) fn required_action(&self) -> Option<String> {
        let is_excluded = self.log.status().borrow().exclusion.is_some();
        let has_responses = self.monitor.wait_diagnostics.view().is_some_and(|view| !self.is_outdated(&view));
        let is_due = is_excluded || (has_responses && self.is_waiting());
        let diagnosis = is_due.then(|| diagnose(&self.view()))??;
        (diagnosis.cause != DiagnosisCause::Electing).then(|| diagnosis.to_string())
    }

    /// Whether the bootstrap has advanced since this view was taken. The replicas that were empty may have the log by now, and
    /// must not be mistaken for replicas that lost their volumes.
    fn is_outdated(&self, view: &GroupView) -> bool {
        let has_first_entry = view.own.last.is_none() && self.log.last_entry().is_some();
        let has_first_commit = view.own.is_bootstrapping && self.log.status().borrow().committed.is_some();
        let knows_of_bootstrap = view.own.membership == MembershipStatus::Empty
            && view.own.objection.is_none()
            && self.relevant_name_server_objection().is_some();
        has_first_entry || has_first_commit || knows_of_bootstrap
    }

    /// A name server that disputes this replica's broker name or log, and why. Irrelevant while it follows a leader.
    fn relevant_name_server_objection(&self) -> Option<(String, ClaimObjection)> {
        self.objection().filter(|_| self.activity() != ReplicaActivity::Follows)
    }

    fn activity(&self) -> ReplicaActivity {
        let status = self.log.status().borrow().clone();
        let idle_timeout = self.config.get().raft.election_max.duration() + REPORT_DELAY;
        match status.role {
            Role::Leader if self.has_lease() => ReplicaActivity::Serves,
            Role::Leader => ReplicaActivity::Elected,
            Role::Follower | Role::Learner
                if status.leader.is_some() && self.log.lag().leader_idle_time < idle_timeout =>
            {
                ReplicaActivity::Follows
            }
            Role::Follower | Role::Learner | Role::Candidate | Role::Stopped => ReplicaActivity::Waits,
        }
    }

    fn is_waiting(&self) -> bool {
        let is_excluded = self.log.status().borrow().exclusion.is_some();
        let term = self.log.status().borrow().term;
        let participates = match self.activity() {
            ReplicaActivity::Serves => self.objection().is_none(),
            // The leader may be unable to send the entries before its own term.
            ReplicaActivity::Follows => self.log.last_entry().is_some_and(|last| last.term >= term),
            ReplicaActivity::Waits | ReplicaActivity::AwaitsRepair | ReplicaActivity::Elected => false,
        };
        is_excluded || self.log.has_unrepaired_corruption() || !participates
    }
}

pub(in crate::raft) async fn run_diagnosis(replica: Arc<RaftReplica>) {
    let mut since = None;
    loop {
        replica.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
        let now = replica.runtime.now();
        since = replica.is_waiting().then(|| since.unwrap_or(now));
        let Some(waited) = since.map(|since| now - since).filter(|waited| *waited >= REPORT_DELAY) else {
            replica.monitor.wait_diagnostics.end();
            continue;
        };
        let own = replica.view().own;
        let mut view = if own.membership == MembershipStatus::Retired {
            GroupView { own, others: Vec::new() }
        } else {
            let Ok(view) = replica.log.fetch_group_view(own).await else { continue };
            view
        };
        for other in view.others.iter_mut().filter(|other| other.address.is_empty()) {
            other.address = replica.addresses.get(other.node).unwrap_or_default();
        }
        if replica.is_waiting() && !replica.is_outdated(&view) {
            replica.monitor.wait_diagnostics.publish(view, waited);
        }
    }
}
