//! Finds the first thing that keeps a group from serving.
//!
//! Always true: a step that loses messages is only a last resort, and continues from the most recent log that answers.

use std::cmp::Reverse;

use super::advice::{Cause, Command, Diagnosis, Step, listed, names};
use super::facts::{Activity, Contact, GroupView, Peer, Place, ReplicaFacts, Unfit};
use super::of_replica::{
    forget, lost_founding, name_refused, of_another_group, outside, retired, too_few_voters,
};
use crate::Quorum;
use crate::identity::Mark;
use crate::known_group::Objection;

/// Why the group does not serve. If it does: why the replica with this view takes no part. `None` if nothing is wrong.
pub fn diagnose(view: &GroupView) -> Option<Diagnosis> {
    let (own, group) = (&view.own, Group::of(view));
    let doing = |activity| view.all().find(|one| one.activity == activity);
    let leader = doing(Activity::Serves);
    if own.place == Place::Retired {
        return Some(retired(own, leader));
    }
    // A founder beside a store that is not disclosed has lost to a rival, and has no message.
    let has_lost =
        |one: &ReplicaFacts| one.is_founding && view.all().any(|one| one.place == Place::Undisclosed);
    if has_lost(own) {
        return Some(lost_founding(own));
    }
    if leader.is_some() || (doing(Activity::Follows).is_some() && doing(Activity::Elected).is_none()) {
        return name_refused(own)
            .or_else(|| of_another_group(own, leader?))
            .or_else(|| own.is_damaged().then(|| group.damaged_beside_majority(own)))
            .or_else(|| outside(own, leader))
            .or_else(|| too_few_voters(own));
    }
    // The record of another group prevents no election. It explains why the peers have other stores.
    let is_hindered = |one: &&ReplicaFacts| {
        one.activity == Activity::Elected
            || !group.emptied.is_empty()
            || !matches!(one.objection, Some((_, Objection::AnotherGroup { .. })))
    };
    if let Some(refused) = view.all().filter(is_hindered).find_map(name_refused) {
        return Some(refused);
    }
    let Some(best) = group.holders.first().filter(|one| !has_lost(one)) else {
        return group.only_on_standbys().or_else(|| outside(own, None)).or_else(|| group.unfounded());
    };
    if best.is_founding && group.awaits_first_election() {
        return group.cut_off().or_else(|| Some(group.electing()));
    }
    if let Some(one) = view.all().find(|one| one.is_damaged() && one.damage.is_none()) {
        let why = format!("n{} is repairing its log from its peers", one.node);
        return Some(Diagnosis::new(Cause::Electing, why, Step::new("wait for it", [])));
    }
    let found = group
        .without_majority(best)
        .or_else(|| group.cut_off())
        .or_else(|| group.entries_in_doubt())
        .or_else(|| own.is_damaged().then(|| group.damaged_beside_majority(own)))
        .or_else(|| group.unfit());
    let mut found = found.unwrap_or_else(|| group.electing());
    found.why = clauses(std::iter::once(found.why).chain(name_refused(own).map(|refused| refused.why)));
    Some(found)
}

impl GroupView {
    /// How many voters run, and how many there are. Before a group is founded, the configured peers count.
    pub fn attendance(&self) -> (usize, usize) {
        let Group { voters, .. } = Group::of(self);
        (self.all().filter(|one| voters.contains(&one.node)).count(), voters.len())
    }
}

/// The members, sorted by what they can contribute.
struct Group<'a> {
    view: &'a GroupView,
    members: Vec<&'a Peer>,
    voters: Vec<u64>,
    /// Those that run with their stores, the most recent first.
    holders: Vec<&'a ReplicaFacts>,
    /// Those that do not answer.
    absent: Vec<&'a Peer>,
    /// Those that run without their stores.
    emptied: Vec<u64>,
    witnessed: Option<Mark>,
}

impl<'a> Group<'a> {
    fn of(view: &'a GroupView) -> Self {
        let mut holders = Vec::from_iter(view.all().filter(|one| one.place == Place::Member));
        holders.sort_by_key(|one| Reverse(one.recency()));
        let informed = holders.iter().copied().find(|one| one.peers.iter().any(|peer| peer.is_voter));
        let peers = &informed.unwrap_or(&view.own).peers;
        let members = Vec::from_iter(peers.iter().filter(|peer| peer.is_member || informed.is_none()));
        let voters = members.iter().filter(|peer| peer.is_voter || (informed.is_none() && !peer.is_standby));
        // A tool also sees the peers that refuse to found the group.
        let refuses = |peer: &Peer| informed.is_none() && matches!(peer.contact, Contact::Differs(_));
        let runs = |peer: &&Peer| !refuses(peer) && view.all().any(|one| one.node == peer.node);
        let (running, absent): (Vec<&Peer>, Vec<&Peer>) = members.iter().copied().partition(runs);
        // A learner has yet to copy the log, so no volume of it would help.
        let had_log = |peer: &&&Peer| peer.is_voter || peer.is_standby || informed.is_none();
        let emptied = running
            .iter()
            .filter(had_log)
            .map(|peer| peer.node)
            .filter(|node| holders.iter().all(|one| one.node != *node));
        let (voters, emptied) = (voters.map(|peer| peer.node).collect(), emptied.collect());
        let witnessed = holders.iter().filter_map(|one| one.witnessed).max();
        Self { view, members, voters, holders, absent, emptied, witnessed }
    }

    fn majority(&self) -> usize {
        Quorum::of(self.voters.len()).size()
    }

    /// The voters that take part in elections, or would if they were trusted.
    fn electors(&self) -> impl Iterator<Item = &'a ReplicaFacts> + Clone {
        let is_elector =
            |one: &&ReplicaFacts| self.voters.contains(&one.node) && one.activity != Activity::AwaitsRepair;
        self.holders.iter().copied().filter(is_elector)
    }

    /// Whether a majority could elect a founder. Voters are empty until their first leader has sent them its log.
    fn awaits_first_election(&self) -> bool {
        let may_vote = |one: &&ReplicaFacts| {
            self.voters.contains(&one.node)
                && matches!(one.place, Place::Member | Place::Empty)
                && !one.may_lack_entries
        };
        self.witnessed.is_none() && self.view.all().filter(may_vote).count() >= self.majority()
    }

    /// Empty voters beside standbys that have stores. A standby tells a stranger no more than that.
    fn only_on_standbys(&self) -> Option<Diagnosis> {
        let has_store = |peer: &&Peer| {
            self.view.all().any(|one| one.node == peer.node && one.place == Place::Undisclosed)
        };
        let holders = Vec::from_iter(self.members.iter().copied().filter(has_store));
        if holders.is_empty() || holders.iter().any(|peer| !peer.is_standby) {
            return None;
        }
        let standbys = listed(holders.iter().map(|peer| format!("n{} ({})", peer.node, peer.address)));
        let why = format!(
            "no running voter has its store, and these standbys have the group's messages: {standbys}"
        );
        let mount = format!("restart {} with the right volume mounted", names(self.voters.iter().copied()));
        let take_over =
            "stop the most recent standby, run mqbroker --beginNewGroup there, and start it again";
        Some(Diagnosis::new(Cause::NoMajority, why, Step::new(mount, [])).or(
            "the stores of the voters are all gone for good",
            Step::new(take_over, []),
            "what that standby had not copied yet",
        ))
    }

    fn unfounded(&self) -> Option<Diagnosis> {
        if self.view.all().any(|one| one.place == Place::Undisclosed) {
            // There is a group, and its leader may yet take this replica in.
            return None;
        }
        if let Some(joined) = self.view.all().find(|one| one.awaits_import) {
            return Some(self.without_import(joined));
        }
        let Some((server, objection)) = self.view.all().find_map(|one| one.objection.as_ref()) else {
            let why = format!("the group is not founded yet: {}", self.absence());
            let waits = Diagnosis::new(Cause::Unfounded, why, self.start_absent());
            return Some(if self.absent.is_empty() {
                self.cut_off().unwrap_or_else(|| self.electing())
            } else {
                waits
            });
        };
        let why = clauses([format!("name server {server} {objection}"), self.absence()]);
        // A majority takes empty replicas in, and may just have founded the group without them.
        let absent_voters = self.absent.iter().filter(|peer| self.voters.contains(&peer.node)).count();
        let mut step = if absent_voters >= self.majority() { self.start_absent() } else { self.bring_back() };
        step.what +=
            ". If these replicas belong to another system, correct brokerName or namesrvAddr instead";
        let waits = Diagnosis::new(Cause::Unfounded, why, step);
        let only_if =
            "all stores of that group are lost and there is no backup, or its messages are not needed";
        let mut step = forget(&self.view.own);
        step.what.insert_str(0, "while a majority of the replicas runs, ");
        Some(waits.or(only_if, step, "all its messages"))
    }

    fn without_import(&self, joined: &ReplicaFacts) -> Diagnosis {
        let waits = format!("n{} ran mqbroker import --join, and waits for the imported store", joined.node);
        let step = if self.absent.is_empty() {
            let what = "check that one replica runs on the imported store. If that store is lost, stop the replica with \
                        RocketMQ's newest log, delete its new store, and import there without --join";
            Step::new(what, [])
        } else {
            self.start_absent()
        };
        Diagnosis::new(Cause::Unfounded, clauses([waits, self.absence()]), step)
    }

    /// Too few voters can vote, or the only log that could win cannot be replicated.
    fn without_majority(&self, best: &ReplicaFacts) -> Option<Diagnosis> {
        // A member that has the entry damaged too does not need it from the leader.
        let is_stuck = best.damage.as_ref().is_some_and(|damage| !damage.is_shared)
            && best.activity != Activity::AwaitsRepair;
        if self.electors().count() >= self.majority() && !is_stuck {
            return None;
        }
        let damaged =
            Vec::from_iter(self.holders.iter().filter(|one| one.is_damaged()).map(|one| damage_of(one)));
        let cause = if damaged.is_empty() { Cause::NoMajority } else { Cause::Damaged };
        let needed = format!("the group needs {} of its {} voters", self.majority(), self.voters.len());
        let why = clauses([needed, self.missing()].into_iter().chain(damaged));
        let waits = Diagnosis::new(cause, why, self.bring_back());
        // Replicas that do not reach each other have not tried a repair.
        let cut_off = if cause == Cause::Damaged { self.cut_off() } else { None };
        Some(cut_off.unwrap_or_else(|| waits.or(self.if_gone(), best.take_over(), self.loss(best))))
    }

    fn cut_off(&self) -> Option<Diagnosis> {
        let misses = |one: &ReplicaFacts, other: &ReplicaFacts| {
            one.peer(other.node)
                .is_some_and(|peer| matches!(peer.contact, Contact::Silent | Contact::Differs(_)))
        };
        let running: Vec<&ReplicaFacts> =
            if self.holders.is_empty() { self.view.all().collect() } else { self.holders.clone() };
        let reached = |one: &ReplicaFacts| running.iter().filter(|other| !misses(one, other)).count();
        let needed = self.majority().min(running.len());
        let why = format!("{} run, and do not reach each other", names(running.iter().map(|one| one.node)));
        let is_cut = running.iter().all(|one| reached(one) < needed);
        is_cut.then(|| Diagnosis::new(Cause::CutOff, why, Step::new(self.check_ports(), [])))
    }

    fn entries_in_doubt(&self) -> Option<Diagnosis> {
        let best = self.electors().next()?;
        let refused = self.electors().find_map(|one| match one.objection {
            Some((_, Objection::Behind { committed })) if one.activity == Activity::Elected => {
                Some(committed)
            }
            _ => None,
        });
        let lacked = refused.or_else(|| self.witnessed.filter(|mark| !mark.fits(best.last)));
        let has_all = self.electors().count() == self.voters.len();
        let doubted = Vec::from_iter(self.electors().filter(|one| one.may_lack_entries).map(|one| one.node));
        let are_enough = has_all || self.electors().count() - doubted.len() >= self.majority();
        let doubt = match lacked {
            Some(mark) => format!("the name servers saw the group commit {mark}, which no running voter has"),
            None if are_enough => return None,
            None => format!(
                "{} may have lost acknowledged entries, as in a power cut under ASYNC_FLUSH, so no leader is elected before every \
                 voter has answered",
                names(doubted)
            ),
        };
        let step = if has_all || refused.is_some() {
            forget(best)
        } else {
            // No more than a majority, so that the leader needs the vote of the most recent one.
            let trusted =
                self.electors().take(self.majority()).filter(|one| one.may_lack_entries || lacked.is_some());
            let what = format!("let {} vote", names(trusted.clone().map(|one| one.node)));
            Step::new(what, trusted.map(|one| Command::mqadmin(&["trustReplica", "-b", &one.target()])))
        };
        let damaged = self.holders.iter().filter(|one| one.is_damaged()).map(|one| damage_of(one));
        let why = clauses([doubt, self.missing()].into_iter().chain(damaged));
        let waits = Diagnosis::new(Cause::EntriesInDoubt, why, self.bring_back());
        // A standby or a damaged log may have what the voters lack.
        Some(match self.holders.first().filter(|first| first.last > best.last) {
            Some(first) => waits.or(self.if_gone(), alone(first), self.loss(first)),
            None => waits.or(self.if_gone(), step, self.loss(best)),
        })
    }

    fn damaged_beside_majority(&self, own: &ReplicaFacts) -> Diagnosis {
        let why = clauses([damage_of(own), self.missing()]);
        let is_shared = own.damage.as_ref().is_some_and(|damage| damage.is_shared);
        if !is_shared && own.activity == Activity::AwaitsRepair {
            return Diagnosis::new(Cause::Damaged, why, own.move_store_away());
        }
        if let Some(bytes) = own.unchecked_bytes {
            return damaged_after_take_over(own, bytes, why);
        }
        // A leader's log stays the most recent one, whenever the others were asked.
        let leader = self.holders.iter().find(|one| one.activity == Activity::Serves);
        let best = leader.or_else(|| self.holders.first()).copied().unwrap_or(own);
        let best = ReplicaFacts { damage: own.damage.clone(), ..best.clone() };
        let mut step = alone(&best);
        step.what.insert_str(0, "pause the producers; ");
        Diagnosis::new(Cause::Damaged, why, self.bring_back()).or(self.if_gone(), step, DAMAGED_ENTRIES)
    }

    fn unfit(&self) -> Option<Diagnosis> {
        let first = self.electors().next().filter(|_| self.electors().all(|one| one.unfit.is_some()))?;
        let (why, step) = match first.unfit? {
            Unfit::Incomplete => (
                "every running voter lacks the first segments of the group's log",
                "put those files back, or make room on the disks so that they can be fetched",
            ),
            Unfit::Diverged => (
                "the queues or tables of the running voters differ",
                "wait for their rebuilds, and restart them if they stay diverged",
            ),
        };
        if self.absent.is_empty() {
            return Some(Diagnosis::new(Cause::Unfit, why, Step::new(step, [])));
        }
        let waits =
            Diagnosis::new(Cause::Unfit, clauses([why.to_owned(), self.missing()]), self.start_absent());
        Some(waits.or(self.if_gone(), alone(first), self.loss(first)))
    }

    fn electing(&self) -> Diagnosis {
        let step = format!(
            "wait for the election. If it takes more than seconds, read their logs for a differing password, and {}",
            self.check_ports()
        );
        let status = Command::mqadmin(&["raftStatus", "-b", &self.view.own.target()]);
        Diagnosis::new(Cause::Electing, "enough replicas run to elect a leader", Step::new(step, [status]))
    }

    fn check_ports(&self) -> String {
        let ports = listed(self.members.iter().map(|peer| peer.address.clone()));
        format!(
            "check that the replicas reach each other on their Raft ports ({ports}), with the same TLS settings"
        )
    }

    /// The setting because of which this peer refuses calls.
    fn differing(&self, node: u64) -> Option<&'a str> {
        self.view.all().find_map(|one| match &one.peer(node)?.contact {
            Contact::Differs(setting) => Some(setting.as_str()),
            Contact::Unasked | Contact::Answers | Contact::Silent => None,
        })
    }

    fn absence(&self) -> String {
        let own = &self.view.own;
        clauses(self.absent.iter().map(|Peer { node, address, .. }| match self.differing(*node) {
            Some(setting) => {
                format!("n{node} ({address}) has another {setting} than n{} of {}", own.node, own.broker)
            }
            None => format!("n{node} ({address}) does not answer"),
        }))
    }

    fn missing(&self) -> String {
        let emptied =
            self.emptied.iter().map(|node| format!("n{node} runs without the store that the group knows"));
        clauses(std::iter::once(self.absence()).chain(emptied))
    }

    fn start_absent(&self) -> Step {
        if let Some(setting) = self.absent.iter().find_map(|peer| self.differing(peer.node)) {
            let what = format!(
                "give all replicas the same {setting}, and restart those that you change. If the start refuses their stores, \
                 move them away and keep them"
            );
            return Step::new(what, []);
        }
        let what = format!(
            "start {}, or restore the network to there",
            names(self.absent.iter().map(|peer| peer.node))
        );
        let services = self.absent.iter().filter(|_| self.view.own.options.is_none());
        Step::new(what, services.map(|peer| Command::on(&peer.address, "systemctl start mqbroker")))
    }

    /// The step that brings back what the running replicas lack.
    fn bring_back(&self) -> Step {
        let mount = format!("restart {} with the right volume mounted", names(self.emptied.iter().copied()));
        match (self.absent.is_empty(), self.emptied.is_empty()) {
            (true, true) => {
                Step::new("restart a replica with a disk that has those entries intact, if there is one", [])
            }
            (true, false) => Step::new(mount, []),
            (false, true) => self.start_absent(),
            (false, false) => {
                let Step { what, commands } = self.start_absent();
                Step::new(format!("{what}; {mount}"), commands)
            }
        }
    }

    fn if_gone(&self) -> String {
        let gone =
            Vec::from_iter(self.absent.iter().map(|peer| peer.node).chain(self.emptied.iter().copied()));
        match gone.len() {
            0 => "there is none".to_owned(),
            1 => format!("the store of {} is gone for good", names(gone)),
            _ => format!("the stores of {} are all gone for good", names(gone)),
        }
    }

    /// What is lost if the group continues from this replica.
    fn loss(&self, from: &ReplicaFacts) -> String {
        let mut lacking = if from.is_damaged() { format!("{DAMAGED_ENTRIES}, and ") } else { String::new() };
        if from.unfit == Some(Unfit::Incomplete) {
            lacking += &format!("all messages in the oldest segments, which n{} lacks, and ", from.node);
        }
        let Some(last) = from.last else {
            return format!("{lacking}what the group acknowledged after the last entry of n{}", from.node);
        };
        let known = match self.witnessed {
            None => String::new(),
            Some(mark) if mark.fits(from.last) => ": the name servers saw no later entry".to_owned(),
            Some(mark) => {
                format!(": the name servers saw {} more", mark.index.saturating_sub(last.index).max(1))
            }
        };
        format!(
            "{lacking}what the group acknowledged after entry {}, the last of n{}{known}",
            last.index, from.node
        )
    }
}

const DAMAGED_ENTRIES: &str = "the damaged entries, whose messages the command lists";

/// A salvage stops the group and reads its whole log. So it waits until the check has found all damage, and repaired what it can.
fn damaged_after_take_over(own: &ReplicaFacts, unchecked_bytes: u64, why: String) -> Diagnosis {
    let step = "run the replicas that the take-over has superseded, on their old stores, so that they supply repairs";
    if unchecked_bytes > 0 {
        let left = unchecked_bytes.div_ceil(1 << 20);
        let step =
            format!("{step}. Then wait until n{} has checked the remaining {left} MiB of its log", own.node);
        return Diagnosis::new(Cause::Damaged, why, Step::new(step, []));
    }
    let mut salvage = own.take_over();
    salvage.what.insert_str(
        0,
        "pause the producers, and stop the replicas that have joined since the take-over; then ",
    );
    let only_if = "each of them runs, or has lost its store";
    Diagnosis::new(Cause::Damaged, why, Step::new(step, [])).or(only_if, salvage, DAMAGED_ENTRIES)
}

/// A take-over that a live majority would refuse.
fn alone(replica: &ReplicaFacts) -> Step {
    let Step { what, commands } = replica.take_over();
    Step::new(format!("stop the other replicas; then {what}"), commands)
}

fn damage_of(replica: &ReplicaFacts) -> String {
    let at = replica.damage.as_ref().map(|damage| format!(" at {}", damage.position)).unwrap_or_default();
    format!(
        "n{} runs and waits for a repair: its log is corrupt{at}, and no running replica has an intact copy",
        replica.node
    )
}

fn clauses(all: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter(all.into_iter().filter(|clause| !clause.is_empty())).join("; ")
}
