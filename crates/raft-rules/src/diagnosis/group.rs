//! Finds the first problem that keeps a Raft group from serving. A *store* is a replica's data on disk; a *take-over*
//! (`--beginNewGroup`) restarts the group from one store, and retires the other replicas.
//!
//! Invariant: a step that loses messages is only a last resort, and continues from the most recent reachable log.

use std::cmp::Reverse;

use super::advice::{
    Diagnosis, DiagnosisCause, RecoveryStep, ShellCommand, admin_address, join_with_and, move_store_step,
    node_list, take_over_step,
};
use super::facts::{
    GroupView, MembershipStatus, PeerContact, PeerFacts, ReplicaActivity, ReplicaFacts, UnfitReason,
};
use super::replica::{
    foreign_store, forget_broker_step, lost_bootstrap, name_refused, not_participating, retired,
    too_few_voters,
};
use crate::Quorum;
use crate::identity::CommitPoint;
use crate::known_group::ClaimObjection;

/// Explains why the group does not serve or, if it does, why `view.own` takes no part. `None` if nothing is wrong.
pub fn diagnose(view: &GroupView) -> Option<Diagnosis> {
    let (own, group) = (&view.own, GroupAnalysis::new(view));
    let with_activity = |activity| view.all().find(|replica| replica.activity == activity);
    let leader = with_activity(ReplicaActivity::Serves);
    if own.membership == MembershipStatus::Retired {
        return Some(retired(own, leader));
    }
    // A bootstrapping replica that finds a peer in another group (`Undisclosed`) has lost the race, and holds no message.
    let lost_bootstrap_race = |replica: &ReplicaFacts| {
        replica.is_bootstrapping
            && view.all().any(|replica| replica.membership == MembershipStatus::Undisclosed)
    };
    if lost_bootstrap_race(own) {
        return Some(lost_bootstrap(own));
    }
    if leader.is_some()
        || (with_activity(ReplicaActivity::Follows).is_some()
            && with_activity(ReplicaActivity::Elected).is_none())
    {
        return name_refused(own)
            .or_else(|| foreign_store(own, leader?))
            .or_else(|| own.is_corrupt().then(|| group.corrupt_with_majority(own)))
            .or_else(|| not_participating(own, leader))
            .or_else(|| too_few_voters(own));
    }
    // A name server's record of another group prevents no election, but explains why peers have other stores.
    let is_blocked = |replica: &&ReplicaFacts| {
        replica.activity == ReplicaActivity::Elected
            || !group.without_store.is_empty()
            || !matches!(replica.objection, Some((_, ClaimObjection::AnotherGroup { .. })))
    };
    if let Some(refused) = view.all().filter(is_blocked).find_map(name_refused) {
        return Some(refused);
    }
    let Some(best) = group.with_store.first().filter(|replica| !lost_bootstrap_race(replica)) else {
        return group
            .only_on_standbys()
            .or_else(|| not_participating(own, None))
            .or_else(|| group.not_bootstrapped());
    };
    if best.is_bootstrapping && group.awaits_first_election() {
        return group.partitioned().or_else(|| Some(group.electing()));
    }
    if let Some(replica) = view.all().find(|replica| replica.is_corrupt() && replica.corruption.is_none()) {
        let reason = format!("n{} is repairing its log from its peers", replica.node);
        return Some(Diagnosis::new(DiagnosisCause::Electing, reason, RecoveryStep::new("wait for it", [])));
    }
    let diagnosis = group
        .without_majority(best)
        .or_else(|| group.partitioned())
        .or_else(|| group.entries_in_doubt())
        .or_else(|| own.is_corrupt().then(|| group.corrupt_with_majority(own)))
        .or_else(|| group.unfit());
    let mut diagnosis = diagnosis.unwrap_or_else(|| group.electing());
    diagnosis.reason = join_clauses(
        std::iter::once(diagnosis.reason).chain(name_refused(own).map(|refused| refused.reason)),
    );
    Some(diagnosis)
}

/// The numbers of running voters and of all voters. Before the bootstrap, the configured peers count.
pub fn voter_counts(view: &GroupView) -> (usize, usize) {
    let GroupAnalysis { voters, .. } = GroupAnalysis::new(view);
    (view.all().filter(|replica| voters.contains(&replica.node)).count(), voters.len())
}

/// The members, classified by what they can contribute to a recovery.
struct GroupAnalysis<'a> {
    view: &'a GroupView,
    members: Vec<&'a PeerFacts>,
    voters: Vec<u64>,
    /// The members that run with the stores that the group knows, the most up-to-date first.
    with_store: Vec<&'a ReplicaFacts>,
    /// The members that do not respond.
    absent: Vec<&'a PeerFacts>,
    /// The members that run with an empty or different store.
    without_store: Vec<u64>,
    /// The last commit that the name servers saw.
    known_commit: Option<CommitPoint>,
}

impl<'a> GroupAnalysis<'a> {
    fn new(view: &'a GroupView) -> Self {
        let mut with_store =
            Vec::from_iter(view.all().filter(|replica| replica.membership == MembershipStatus::Member));
        with_store.sort_by_key(|replica| Reverse(replica.recency()));
        let knows_voters =
            with_store.iter().copied().find(|replica| replica.peers.iter().any(|peer| peer.is_voter));
        let peers = &knows_voters.unwrap_or(&view.own).peers;
        let members = Vec::from_iter(peers.iter().filter(|peer| peer.is_member || knows_voters.is_none()));
        let voters =
            members.iter().filter(|peer| peer.is_voter || (knows_voters.is_none() && !peer.is_standby));
        // `mqadmin` also reaches peers whose settings keep them out of the bootstrap. Count them as absent.
        let refuses =
            |peer: &PeerFacts| knows_voters.is_none() && matches!(peer.contact, PeerContact::Differs(_));
        let runs = |peer: &&PeerFacts| !refuses(peer) && view.all().any(|replica| replica.node == peer.node);
        let (running, absent): (Vec<&PeerFacts>, Vec<&PeerFacts>) = members.iter().copied().partition(runs);
        // A learner has yet to copy the log, so mounting its volume would not help.
        let had_log = |peer: &&&PeerFacts| peer.is_voter || peer.is_standby || knows_voters.is_none();
        let without_store = running
            .iter()
            .filter(had_log)
            .map(|peer| peer.node)
            .filter(|node| with_store.iter().all(|replica| replica.node != *node));
        let (voters, without_store) = (voters.map(|peer| peer.node).collect(), without_store.collect());
        let known_commit = with_store.iter().filter_map(|replica| replica.known_commit).max();
        Self { view, members, voters, with_store, absent, without_store, known_commit }
    }

    fn majority(&self) -> usize {
        Quorum::for_voters(self.voters.len()).size()
    }

    /// The voters that take part in elections, or would after `mqadmin trustReplica`.
    fn available_voters(&self) -> impl Iterator<Item = &'a ReplicaFacts> + Clone {
        let is_available = |replica: &&ReplicaFacts| {
            self.voters.contains(&replica.node) && replica.activity != ReplicaActivity::AwaitsRepair
        };
        self.with_store.iter().copied().filter(is_available)
    }

    /// Whether a majority could elect a bootstrapper. Voters are empty until their first leader has sent its log.
    fn awaits_first_election(&self) -> bool {
        let may_vote = |replica: &&ReplicaFacts| {
            self.voters.contains(&replica.node)
                && matches!(replica.membership, MembershipStatus::Member | MembershipStatus::Empty)
                && !replica.may_lack_entries
        };
        self.known_commit.is_none() && self.view.all().filter(may_vote).count() >= self.majority()
    }

    /// Diagnoses a group whose voters are empty, and whose data is only on standbys (non-voting replicas).
    fn only_on_standbys(&self) -> Option<Diagnosis> {
        let has_store = |peer: &&PeerFacts| {
            self.view.all().any(|replica| {
                replica.node == peer.node && replica.membership == MembershipStatus::Undisclosed
            })
        };
        let with_store = Vec::from_iter(self.members.iter().copied().filter(has_store));
        if with_store.is_empty() || with_store.iter().any(|peer| !peer.is_standby) {
            return None;
        }
        let standbys =
            join_with_and(with_store.iter().map(|peer| format!("n{} ({})", peer.node, peer.address)));
        let reason = format!(
            "no running voter has its store, and these standbys have the group's messages: {standbys}"
        );
        let mount =
            format!("restart {} with the right volume mounted", node_list(self.voters.iter().copied()));
        let take_over =
            "stop the most recent standby, run mqbroker --beginNewGroup there, and start it again";
        Some(
            Diagnosis::new(DiagnosisCause::NoMajority, reason, RecoveryStep::new(mount, []))
                .with_last_resort(
                    "the stores of the voters are all gone for good",
                    RecoveryStep::new(take_over, []),
                    "what that standby had not copied yet",
                ),
        )
    }

    fn not_bootstrapped(&self) -> Option<Diagnosis> {
        if self.view.all().any(|replica| replica.membership == MembershipStatus::Undisclosed) {
            // A group exists, and its leader may still add this replica.
            return None;
        }
        if let Some(joined) = self.view.all().find(|replica| replica.awaits_import) {
            return Some(self.awaiting_import(joined));
        }
        let Some((server, objection)) = self.view.all().find_map(|replica| replica.objection.as_ref()) else {
            let reason = format!("the group is not bootstrapped yet: {}", self.describe_absent());
            let diagnosis = Diagnosis::new(DiagnosisCause::NotBootstrapped, reason, self.start_absent_step());
            return Some(if self.absent.is_empty() {
                self.partitioned().unwrap_or_else(|| self.electing())
            } else {
                diagnosis
            });
        };
        let reason = join_clauses([format!("name server {server} {objection}"), self.describe_absent()]);
        // The absent majority may just have bootstrapped the group, and would then add the empty replicas.
        let absent_voters = self.absent.iter().filter(|peer| self.voters.contains(&peer.node)).count();
        let mut step = if absent_voters >= self.majority() {
            self.start_absent_step()
        } else {
            self.restore_stores_step()
        };
        step.description +=
            ". If these replicas belong to another system, correct brokerName or namesrvAddr instead";
        let diagnosis = Diagnosis::new(DiagnosisCause::NotBootstrapped, reason, step);
        let condition =
            "all stores of that group are lost and there is no backup, or its messages are not needed";
        let mut step = forget_broker_step(&self.view.own);
        step.description.insert_str(0, "while a majority of the replicas runs, ");
        Some(diagnosis.with_last_resort(condition, step, "all its messages"))
    }

    fn awaiting_import(&self, joined: &ReplicaFacts) -> Diagnosis {
        let reason = format!("n{} ran mqbroker import --join, and waits for the imported store", joined.node);
        let step = if self.absent.is_empty() {
            let description = "check that one replica runs on the imported store. If that store is lost, stop the replica with \
                        RocketMQ's newest log, delete its new store, and import there without --join";
            RecoveryStep::new(description, [])
        } else {
            self.start_absent_step()
        };
        Diagnosis::new(DiagnosisCause::NotBootstrapped, join_clauses([reason, self.describe_absent()]), step)
    }

    /// Too few voters can vote, or the only log that could win cannot be replicated.
    fn without_majority(&self, best: &ReplicaFacts) -> Option<Diagnosis> {
        // A member whose copy of the entry is also corrupt (`is_shared`) does not need it from the leader.
        let is_stuck = best.corruption.as_ref().is_some_and(|corruption| !corruption.is_shared)
            && best.activity != ReplicaActivity::AwaitsRepair;
        if self.available_voters().count() >= self.majority() && !is_stuck {
            return None;
        }
        let corrupt = Vec::from_iter(
            self.with_store
                .iter()
                .filter(|replica| replica.is_corrupt())
                .map(|replica| describe_corruption(replica)),
        );
        let cause = if corrupt.is_empty() { DiagnosisCause::NoMajority } else { DiagnosisCause::Corrupt };
        let needed = format!("the group needs {} of its {} voters", self.majority(), self.voters.len());
        let reason = join_clauses([needed, self.describe_unavailable()].into_iter().chain(corrupt));
        let diagnosis = Diagnosis::new(cause, reason, self.restore_stores_step());
        // Replicas that cannot reach each other have not tried a repair.
        let partitioned = if cause == DiagnosisCause::Corrupt { self.partitioned() } else { None };
        Some(partitioned.unwrap_or_else(|| {
            diagnosis.with_last_resort(
                self.last_resort_condition(),
                take_over_step(best),
                self.describe_loss(best),
            )
        }))
    }

    fn partitioned(&self) -> Option<Diagnosis> {
        let cannot_reach = |replica: &ReplicaFacts, other: &ReplicaFacts| {
            replica.peer(other.node).is_some_and(|peer| {
                matches!(peer.contact, PeerContact::Unreachable | PeerContact::Differs(_))
            })
        };
        let running: Vec<&ReplicaFacts> =
            if self.with_store.is_empty() { self.view.all().collect() } else { self.with_store.clone() };
        let reached =
            |replica: &ReplicaFacts| running.iter().filter(|other| !cannot_reach(replica, other)).count();
        let needed = self.majority().min(running.len());
        let reason = format!(
            "{} run, but cannot reach each other",
            node_list(running.iter().map(|replica| replica.node))
        );
        let is_partitioned = running.iter().all(|replica| reached(replica) < needed);
        is_partitioned.then(|| {
            Diagnosis::new(DiagnosisCause::Partitioned, reason, RecoveryStep::new(self.port_advice(), []))
        })
    }

    fn entries_in_doubt(&self) -> Option<Diagnosis> {
        let best = self.available_voters().next()?;
        let refused = self.available_voters().find_map(|replica| match replica.objection {
            Some((_, ClaimObjection::Behind { committed }))
                if replica.activity == ReplicaActivity::Elected =>
            {
                Some(committed)
            }
            _ => None,
        });
        let missing_commit =
            refused.or_else(|| self.known_commit.filter(|commit| !commit.may_be_in(best.last)));
        let all_voters_run = self.available_voters().count() == self.voters.len();
        let in_doubt = Vec::from_iter(
            self.available_voters().filter(|replica| replica.may_lack_entries).map(|replica| replica.node),
        );
        let has_trusted_majority =
            all_voters_run || self.available_voters().count() - in_doubt.len() >= self.majority();
        let problem = match missing_commit {
            Some(commit) => {
                format!("the name servers saw the group commit {commit}, which no running voter has")
            }
            None if has_trusted_majority => return None,
            None => format!(
                "{} may have lost acknowledged entries, as in a power cut under ASYNC_FLUSH, so no leader is elected before every \
                 voter has responded",
                node_list(in_doubt)
            ),
        };
        let step = if all_voters_run || refused.is_some() {
            forget_broker_step(best)
        } else {
            // Trust no more than a majority, so that a leader needs the vote of the most up-to-date voter.
            let trusted = self
                .available_voters()
                .take(self.majority())
                .filter(|replica| replica.may_lack_entries || missing_commit.is_some());
            let description = format!("let {} vote", node_list(trusted.clone().map(|replica| replica.node)));
            RecoveryStep::new(
                description,
                trusted
                    .map(|replica| ShellCommand::mqadmin(&["trustReplica", "-b", &admin_address(replica)])),
            )
        };
        let corrupt = self
            .with_store
            .iter()
            .filter(|replica| replica.is_corrupt())
            .map(|replica| describe_corruption(replica));
        let reason = join_clauses([problem, self.describe_unavailable()].into_iter().chain(corrupt));
        let diagnosis = Diagnosis::new(DiagnosisCause::EntriesInDoubt, reason, self.restore_stores_step());
        // A standby, or a replica with a corrupt log, may have entries that the available voters are missing.
        Some(match self.with_store.first().filter(|first| first.last > best.last) {
            Some(first) => diagnosis.with_last_resort(
                self.last_resort_condition(),
                solo_take_over_step(first),
                self.describe_loss(first),
            ),
            None => diagnosis.with_last_resort(self.last_resort_condition(), step, self.describe_loss(best)),
        })
    }

    fn corrupt_with_majority(&self, own: &ReplicaFacts) -> Diagnosis {
        let reason = join_clauses([describe_corruption(own), self.describe_unavailable()]);
        let is_shared = own.corruption.as_ref().is_some_and(|corruption| corruption.is_shared);
        if !is_shared && own.activity == ReplicaActivity::AwaitsRepair {
            return Diagnosis::new(DiagnosisCause::Corrupt, reason, move_store_step(own));
        }
        if let Some(bytes) = own.unchecked_bytes {
            return corrupt_after_take_over(own, bytes, reason);
        }
        // Prefer the leader: its log is the most recent, even if a follower that was polled later reports more.
        let leader = self.with_store.iter().find(|replica| replica.activity == ReplicaActivity::Serves);
        let best = leader.or_else(|| self.with_store.first()).copied().unwrap_or(own);
        let best = ReplicaFacts { corruption: own.corruption.clone(), ..best.clone() };
        let mut step = solo_take_over_step(&best);
        step.description.insert_str(0, "pause the producers; ");
        Diagnosis::new(DiagnosisCause::Corrupt, reason, self.restore_stores_step()).with_last_resort(
            self.last_resort_condition(),
            step,
            CORRUPT_ENTRIES,
        )
    }

    fn unfit(&self) -> Option<Diagnosis> {
        let first = self
            .available_voters()
            .next()
            .filter(|_| self.available_voters().all(|replica| replica.unfit.is_some()))?;
        let (reason, step) = match first.unfit? {
            UnfitReason::Incomplete => (
                "every running voter is missing the first segments of the group's log",
                "put those files back, or free disk space so that they can be fetched",
            ),
            UnfitReason::Diverged => (
                "the queues or metadata of the running voters differ",
                "wait for their rebuilds, and restart them if they stay diverged",
            ),
        };
        if self.absent.is_empty() {
            return Some(Diagnosis::new(DiagnosisCause::Unfit, reason, RecoveryStep::new(step, [])));
        }
        let diagnosis = Diagnosis::new(
            DiagnosisCause::Unfit,
            join_clauses([reason.to_owned(), self.describe_unavailable()]),
            self.start_absent_step(),
        );
        Some(diagnosis.with_last_resort(
            self.last_resort_condition(),
            solo_take_over_step(first),
            self.describe_loss(first),
        ))
    }

    fn electing(&self) -> Diagnosis {
        let step = format!(
            "wait for the election. If it takes more than seconds, check their logs for a password mismatch, and {}",
            self.port_advice()
        );
        let status = ShellCommand::mqadmin(&["raftStatus", "-b", &admin_address(&self.view.own)]);
        Diagnosis::new(
            DiagnosisCause::Electing,
            "enough replicas run to elect a leader",
            RecoveryStep::new(step, [status]),
        )
    }

    fn port_advice(&self) -> String {
        let ports = join_with_and(self.members.iter().map(|peer| peer.address.clone()));
        format!(
            "check that the replicas reach each other on their Raft ports ({ports}), with the same TLS settings"
        )
    }

    fn differing_setting(&self, node: u64) -> Option<&'a str> {
        self.view.all().find_map(|replica| match &replica.peer(node)?.contact {
            PeerContact::Differs(setting) => Some(setting.as_str()),
            PeerContact::NotContacted | PeerContact::Reachable | PeerContact::Unreachable => None,
        })
    }

    fn describe_absent(&self) -> String {
        let own = &self.view.own;
        join_clauses(self.absent.iter().map(|PeerFacts { node, address, .. }| {
            match self.differing_setting(*node) {
                Some(setting) => {
                    format!(
                        "n{node} ({address}) has a different {setting} from n{} of {}",
                        own.node, own.broker
                    )
                }
                None => format!("n{node} ({address}) does not respond"),
            }
        }))
    }

    fn describe_unavailable(&self) -> String {
        let without_store = self
            .without_store
            .iter()
            .map(|node| format!("n{node} runs without the store that the group knows"));
        join_clauses(std::iter::once(self.describe_absent()).chain(without_store))
    }

    fn start_absent_step(&self) -> RecoveryStep {
        if let Some(setting) = self.absent.iter().find_map(|peer| self.differing_setting(peer.node)) {
            let description = format!(
                "give all replicas the same {setting}, and restart those that you change. If the start refuses their stores, \
                 move them away and keep them"
            );
            return RecoveryStep::new(description, []);
        }
        let description = format!(
            "start {}, or restore the network connection",
            node_list(self.absent.iter().map(|peer| peer.node))
        );
        let services = self.absent.iter().filter(|_| self.view.own.options.is_none());
        RecoveryStep::new(
            description,
            services.map(|peer| ShellCommand::on_host(&peer.address, "systemctl start mqbroker")),
        )
    }

    fn restore_stores_step(&self) -> RecoveryStep {
        let mount = format!(
            "restart {} with the right volume mounted",
            node_list(self.without_store.iter().copied())
        );
        match (self.absent.is_empty(), self.without_store.is_empty()) {
            (true, true) => RecoveryStep::new(
                "restart a replica with a disk that has those entries intact, if there is one",
                [],
            ),
            (true, false) => RecoveryStep::new(mount, []),
            (false, true) => self.start_absent_step(),
            (false, false) => {
                let RecoveryStep { description, commands } = self.start_absent_step();
                RecoveryStep::new(format!("{description}; {mount}"), commands)
            }
        }
    }

    fn last_resort_condition(&self) -> String {
        let lost = Vec::from_iter(
            self.absent.iter().map(|peer| peer.node).chain(self.without_store.iter().copied()),
        );
        match lost.len() {
            0 => "there is none".to_owned(),
            1 => format!("the store of {} is gone for good", node_list(lost)),
            _ => format!("the stores of {} are all gone for good", node_list(lost)),
        }
    }

    /// What is lost if the group continues from this replica.
    fn describe_loss(&self, from: &ReplicaFacts) -> String {
        let mut missing = if from.is_corrupt() { format!("{CORRUPT_ENTRIES}, and ") } else { String::new() };
        if from.unfit == Some(UnfitReason::Incomplete) {
            missing += &format!("all messages in the oldest segments, which n{} is missing, and ", from.node);
        }
        let Some(last) = from.last else {
            return format!("{missing}what the group acknowledged after the last entry of n{}", from.node);
        };
        let known = match self.known_commit {
            None => String::new(),
            Some(commit) if commit.may_be_in(from.last) => ": the name servers saw no later entry".to_owned(),
            Some(commit) => {
                format!(": the name servers saw {} more", commit.index.saturating_sub(last.index).max(1))
            }
        };
        format!(
            "{missing}what the group acknowledged after entry {}, the last of n{}{known}",
            last.index, from.node
        )
    }
}

const CORRUPT_ENTRIES: &str = "the corrupt entries, whose messages the command lists";

/// Diagnoses corruption that the background check after a take-over has found. `--salvage` stops the group and reads its whole
/// log, so it is advised only after that check has repaired what it can.
fn corrupt_after_take_over(own: &ReplicaFacts, unchecked_bytes: u64, reason: String) -> Diagnosis {
    let step = "run the replicas that the take-over has superseded, on their old stores, so that they supply repairs";
    if unchecked_bytes > 0 {
        let left = unchecked_bytes.div_ceil(1 << 20);
        let step =
            format!("{step}. Then wait until n{} has checked the remaining {left} MiB of its log", own.node);
        return Diagnosis::new(DiagnosisCause::Corrupt, reason, RecoveryStep::new(step, []));
    }
    let mut salvage = take_over_step(own);
    salvage.description.insert_str(
        0,
        "pause the producers, and stop the replicas that have joined since the take-over; then ",
    );
    let condition = "each of them runs, or has lost its store";
    Diagnosis::new(DiagnosisCause::Corrupt, reason, RecoveryStep::new(step, [])).with_last_resort(
        condition,
        salvage,
        CORRUPT_ENTRIES,
    )
}

/// Stops the other replicas first, because `--beginNewGroup` is refused while a majority runs.
fn solo_take_over_step(replica: &ReplicaFacts) -> RecoveryStep {
    let RecoveryStep { description, commands } = take_over_step(replica);
    RecoveryStep::new(format!("stop the other replicas; then {description}"), commands)
}

fn describe_corruption(replica: &ReplicaFacts) -> String {
    let at = replica
        .corruption
        .as_ref()
        .map(|corruption| format!(" at {}", corruption.position))
        .unwrap_or_default();
    format!(
        "n{} runs and waits for a repair: its log is corrupt{at}, and no running replica has an intact copy",
        replica.node
    )
}

fn join_clauses(all: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter(all.into_iter().filter(|clause| !clause.is_empty())).join("; ")
}
