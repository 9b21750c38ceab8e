//! A replica that waits asks its peers for their facts, and publishes what it sees (docs/adr/0079).

use std::sync::Arc;
use std::time::Duration;

use config::{Config, Identity};
use raft_log::Role;
use raft_rules::{Activity, Cause, GroupView, Objection, Place, ReplicaFacts, Unfit, diagnose};

use crate::BrokerLog;
use crate::raft::replica::RaftReplica;

/// How often a replica looks whether it waits, and then asks its peers.
const PERIOD: Duration = Duration::from_secs(1);
/// A replica that finds a leader within this time was only starting, or in an election.
const REPORTED_AFTER: Duration = Duration::from_secs(2);

/// What the configuration says of a replica.
pub(in crate::raft) fn configured_facts(config: &Config, identity: &Identity) -> ReplicaFacts {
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
    /// This replica as it is now, and its peers as they last answered while it waited.
    pub fn view(&self) -> GroupView {
        let unfit = match self.missing_bytes() {
            0 => self.integrity().standing.differs().then_some(Unfit::Diverged),
            _ => Some(Unfit::Incomplete),
        };
        let mut own = self.log.facts(ReplicaFacts {
            identity: self.group_identity(),
            activity: self.activity(),
            unfit,
            objection: self.own_objection(),
            ..configured_facts(&self.config.get(), &self.identity)
        });
        let earlier = self.record.waiting.view().filter(|_| self.waits()).unwrap_or_default();
        own.waited_ms = earlier.own.waited_ms;
        for asked in earlier.own.peers {
            if let Some(peer) = own.peers.iter_mut().find(|peer| peer.node == asked.node) {
                peer.contact = asked.contact;
            }
        }
        GroupView { own, others: earlier.others }
    }

    /// What an operator has to do.
    pub(in crate::raft) fn needs(&self) -> Option<String> {
        let is_outcast = self.log.status().borrow().outcast.is_some();
        let has_answers = self.record.waiting.view().is_some_and(|view| !self.is_outdated(&view));
        let is_due = is_outcast || (has_answers && self.waits());
        let diagnosis = is_due.then(|| diagnose(&self.view()))??;
        (diagnosis.cause != Cause::Electing).then(|| diagnosis.to_string())
    }

    /// Whether the founding of the group has advanced since this view was taken. Its empty replicas may have the log by now, and
    /// must not be taken for replicas without their volumes.
    fn is_outdated(&self, view: &GroupView) -> bool {
        let has_first_entry = view.own.last.is_none() && self.log.last_entry().is_some();
        let has_first_commit = view.own.is_founding && self.log.status().borrow().committed.is_some();
        let knows_of_founding =
            view.own.place == Place::Empty && view.own.objection.is_none() && self.own_objection().is_some();
        has_first_entry || has_first_commit || knows_of_founding
    }

    /// What a name server holds against this replica. That does not matter while it follows a leader.
    fn own_objection(&self) -> Option<(String, Objection)> {
        self.objection().filter(|_| self.activity() != Activity::Follows)
    }

    fn activity(&self) -> Activity {
        let status = self.log.status().borrow().clone();
        let silence_max = self.config.get().raft.election_max.duration() + REPORTED_AFTER;
        match status.role {
            Role::Leader if self.has_lease() => Activity::Serves,
            Role::Leader => Activity::Elected,
            Role::Follower | Role::Learner
                if status.leader.is_some() && self.log.lag().silence < silence_max =>
            {
                Activity::Follows
            }
            Role::Follower | Role::Learner | Role::Candidate | Role::Stopped => Activity::Waits,
        }
    }

    fn waits(&self) -> bool {
        let is_outcast = self.log.status().borrow().outcast.is_some();
        let term = self.log.status().borrow().term;
        let takes_part = match self.activity() {
            Activity::Serves => self.objection().is_none(),
            // Its leader may be unable to send it the entries before its own.
            Activity::Follows => self.log.last_entry().is_some_and(|last| last.term >= term),
            Activity::Waits | Activity::AwaitsRepair | Activity::Elected => false,
        };
        is_outcast || self.log.is_unrepaired() || !takes_part
    }
}

/// Runs until it is dropped.
pub(in crate::raft) async fn keep_diagnosing(replica: Arc<RaftReplica>) {
    let mut since = None;
    loop {
        replica.runtime.grid().sleep(PERIOD).await;
        let now = replica.runtime.now();
        since = replica.waits().then(|| since.unwrap_or(now));
        let Some(waited) = since.map(|since| now - since).filter(|waited| *waited >= REPORTED_AFTER) else {
            replica.record.waiting.end();
            continue;
        };
        let own = replica.view().own;
        let mut view = if own.place == Place::Retired {
            GroupView { own, others: Vec::new() }
        } else {
            let Ok(view) = replica.log.ask_for_facts(own).await else { continue };
            view
        };
        for other in view.others.iter_mut().filter(|other| other.address.is_empty()) {
            other.address = replica.addresses.of(other.node).unwrap_or_default();
        }
        if replica.waits() && !replica.is_outdated(&view) {
            replica.record.waiting.publish(view, waited);
        }
    }
}
