//! Repairs a log before it runs, and serves the other members meanwhile: they may all be waiting for each other.
//!
//! Always true: a replica with a bad entry that it may have acknowledged does not run, so it does not vote. It drops that entry only
//! when the answers of the other members show that it is not committed, and then only if nothing here says that it is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ::net::{Accepted, Acceptor, Listener, Stream};
use disk::{Bug, Disk, Segments, planted};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use raft_rules::{Activity, Quorum, ReplicaFacts};

use crate::config::RaftLogConfig;
use crate::error::{GroupError, LogError};
use crate::membership::greeting_limit::{ALL_MAX, GreetingLimit, NotGreeted};
use crate::net::connection::Connection;
use crate::net::facts::{FACTS_QUESTION, ask_peers};
use crate::net::frame::{Control, Controlled, EntriesAnswer, FrameType};
use crate::net::handshake::{
    CallError, Caller, Channel, HELLO_BYTES_MAX, Welcome, encode_first, receive_hello, within,
};
use crate::net::proof::Proofs;
use crate::net::question::write_answer;
use crate::net::snapshot::send_state;
use crate::repair::deleted_segments::expire_stopped;
use crate::repair::mend::{Hole, Mend, Repaired};
use crate::repair::peer_log::{Lack, PeerLog};
use crate::repair::running::give_up_classic;
use crate::repair::serving::Stock;
use crate::repair::stopped_log::{Damage, StoppedLog};
use crate::repair::{ASK_AGAIN, SAY_AGAIN};
use crate::storage::codec;
use crate::storage::members::{Member, Members};
use crate::storage::recovery::Start;

/// How long a caller may take for its first frame.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks a log that does not run for damage that a start would find or that a reader has reported. Returns where the first bad
/// entry or unreadable part begins, and up to where the log was durable. Call it before anything else is built on the log's
/// bytes, and before the log is opened, which takes every bad entry behind the durable mark for its end.
pub fn damage(
    config: &RaftLogConfig,
    disk: &Arc<dyn Disk>,
    segments: &Arc<Segments>,
) -> Result<Option<(u64, u64)>, LogError> {
    let Some(mut log) = StoppedLog::examine(config, disk, segments)? else { return Ok(None) };
    let position = log.damage()?.map(|damage| damage.position);
    let position = position.or_else(|| segments.unreadable()).or_else(|| segments.first_repair_request());
    Ok(position.map(|position| (position, log.durable())))
}

/// Whether the entries are sound that a take-over reads: those that a start would read, and the one with the members.
pub fn has_sound_end(
    config: &RaftLogConfig,
    disk: &Arc<dyn Disk>,
    segments: &Arc<Segments>,
) -> Result<bool, LogError> {
    let Some(mut log) = StoppedLog::examine(config, disk, segments)? else { return Ok(false) };
    if log.damage()?.is_some() || segments.unreadable().is_some() {
        return Ok(false);
    }
    let Some(members) = log.found.index.membership_at(u64::MAX) else { return Ok(true) };
    Ok(log.pieces.at(Start::at(members))?.is_some())
}

/// Repairs the log of `config` with entries from its members and `peers` (node and address), and removes damaged segments that the
/// group has deleted. Waits as long as it takes. Fails if there is no member to ask.
pub async fn repair(
    config: &RaftLogConfig,
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    peers: &[(u64, String)],
) -> Result<Repaired, GroupError> {
    repair_serving(config, disk, segments, peers, None).await
}

/// The same, while members that call `listener` get every sound entry of this log.
pub fn repair_serving<'a>(
    config: &'a RaftLogConfig,
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    peers: &'a [(u64, String)],
    listener: Option<Listener>,
) -> BoxFuture<'a, Result<Repaired, GroupError>> {
    Box::pin(async move {
        let Some(log) = StoppedLog::examine(config, &disk, &segments)? else {
            return Ok(Repaired::default());
        };
        let caller = caller_of_stopped(config, &log);
        let shown = Mutex::new(None);
        let mut repair = Repair {
            config,
            disk: &disk,
            peers,
            caller: &caller,
            shown: &shown,
            log,
            repaired: Repaired::default(),
            turn: 0,
        };
        tokio::select! {
            biased;
            () = keep_superseded_on_duty(&disk, config, &caller) => {}
            outcome = repair.run() => outcome?,
            () = serve(listener.filter(|_| !planted(Bug::RepairServesNobody)), &caller, &shown) => {}
            () = keep_diagnosing(config, &caller, &shown) => {}
        }
        config.waiting.end();
        Ok(repair.repaired)
    })
}

/// How a log that does not run calls the members.
pub(crate) fn caller_of_stopped(config: &RaftLogConfig, log: &StoppedLog<'_>) -> Caller {
    Caller {
        network: config.network.clone(),
        group: config.group.clone(),
        node: config.node,
        store: log.manifest.store,
        segment_bytes: log.pieces.segments.segment_bytes(),
        addresses: Arc::new(config.peer_addresses.clone()),
        proofs: Arc::new(Proofs::new(config.secret.clone(), config.runtime.clone())),
    }
}

/// Tells the members that this store has superseded that they are still needed, as a running log does. Never ends.
async fn keep_superseded_on_duty(disk: &Arc<dyn Disk>, config: &RaftLogConfig, caller: &Caller) {
    let superseded = PeerLog::superseded_of_stopped(disk, &config.directory);
    while !superseded.is_empty() {
        join_all(superseded.iter().map(|peer| peer.runs(caller))).await;
        tokio::time::sleep(ASK_AGAIN).await;
    }
    std::future::pending().await
}

/// What the other members are served.
#[derive(Clone)]
struct Served {
    stock: Stock,
    members: Members,
    /// They name damage once an attempt to repair it has failed.
    facts: ReplicaFacts,
}

type Shown = Mutex<Option<Served>>;

struct Repair<'a> {
    config: &'a RaftLogConfig,
    disk: &'a Arc<dyn Disk>,
    peers: &'a [(u64, String)],
    caller: &'a Caller,
    shown: &'a Shown,
    log: StoppedLog<'a>,
    repaired: Repaired,
    turn: usize,
}

/// What becomes of a bad entry that no member has supplied.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Wait,
    /// It is not committed.
    Drop,
    /// If it is committed, other members have it. This node does not vote until it has caught up.
    DropAndCatchUp,
}

impl Repair<'_> {
    async fn run(&mut self) -> Result<(), GroupError> {
        let segments = self.log.pieces.segments.clone();
        let (mut members, mut reported) = (Members::default(), BTreeSet::new());
        let (mut say_at, mut has_read_on) = (self.config.runtime.now(), false);
        let (mut facts, mut stuck_at) = (ReplicaFacts::default(), None);
        loop {
            let damage = self.log.damage()?;
            reported.extend(segments.take_repair_requests());
            reported.retain(|position| *position >= segments.start());
            let first = damage.map(|damage| damage.position).or_else(|| segments.unreadable());
            let Some(position) = first.or_else(|| reported.first().copied()) else { return Ok(()) };
            if members.nodes.is_empty() {
                (members, facts) = self.log.facts(damage.map_or(0, |damage| damage.until))?;
            }
            facts.damage.take_if(|_| stuck_at != Some(position));
            self.show(damage, &members, &facts);
            let (start, end) = (segments.segment_start(position), self.log.pieces.segment_end(position));
            let suspects: BTreeSet<u64> = reported.range(start..end).copied().collect();
            let (repaired, holes) = self.mend(position, damage, &members, suspects.clone()).await?;
            give_up_classic(&segments, &holes, &suspects);
            let hole = match damage {
                Some(_) => holes.iter().find(|hole| hole.range.contains(&position)),
                None => holes.iter().find(|hole| !(hole.is_classic && hole.is_final())),
            };
            let Some(hole) = hole else {
                match damage {
                    Some(damage) if self.log.damage()?.is_some_and(|still| still.position == position) => {
                        // This disk does not return what was written to it a moment ago.
                        return Err(LogError::Damaged { position, durable: damage.until }.into());
                    }
                    None if repaired.bytes == 0 => self.log.make_readable(position)?,
                    _ => {}
                }
                reported.retain(|position| damage.is_some() || !suspects.contains(position));
                continue;
            };
            if self.expire(hole)? {
                continue;
            }
            if let Some(damage) = damage.filter(|_| hole.range.start == position) {
                if self.drop_if_agreed(hole, damage, &members)? {
                    return Ok(());
                }
                let may_stay = hole.is_final() || hole.damage().is_shared;
                if !std::mem::replace(&mut has_read_on, may_stay) && may_stay {
                    // A salvage then loses only what no member has.
                    for start in (end..damage.until).step_by(segments.segment_bytes() as usize) {
                        self.mend(start, Some(damage), &members, BTreeSet::new()).await?;
                    }
                }
            }
            if hole.lacks.is_empty() {
                return Err(LogError::LastCopy { position: hole.range.start }.into());
            }
            (facts.damage, stuck_at) = (Some(hole.damage()), Some(position));
            self.show(damage, &members, &facts);
            if self.config.runtime.now() >= say_at {
                say_at = self.config.runtime.now() + SAY_AGAIN;
                tracing::error!("this replica neither starts nor votes: {hole}");
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    fn show(&self, damage: Option<Damage>, members: &Members, facts: &ReplicaFacts) {
        let had = damage.filter(|damage| damage.is_durable || damage.is_committed);
        let stock = Stock {
            pieces: self.log.pieces.clone(),
            expired_before: 0,
            applied_end: self.config.applied_end.max(self.log.manifest.first_position),
            had_end: had.map_or(self.log.found.end, |damage| damage.until),
            end: u64::MAX,
            beyond: EntriesAnswer::Never { is_sure: false },
        };
        let facts = ReplicaFacts { activity: Activity::AwaitsRepair, ..facts.clone() };
        *self.shown.lock() = Some(Served { stock, members: members.clone(), facts });
    }

    /// One attempt at the segment that holds `position`.
    async fn mend(
        &mut self,
        position: u64,
        damage: Option<Damage>,
        members: &Members,
        suspects: BTreeSet<u64>,
    ) -> Result<(Repaired, Vec<Hole>), LogError> {
        let (log, segments) = (&self.log, &self.log.pieces.segments);
        let (start, end) = (segments.segment_start(position), log.pieces.segment_end(position));
        let is_first = damage.is_some_and(|damage| damage.position == position);
        // What the disk cannot read before the damage is replaced in the same copy of the file.
        let from =
            if is_first && (position == start || segments.unreadable().is_none_or(|lost| lost >= position)) {
                Start { position, ..log.found.here() }
            } else {
                Start::at(start)
            };
        let configured = self.peers.iter().map(|(node, address)| (*node, Member::new(address.clone(), 0)));
        let mut peers: BTreeMap<u64, Member> = configured.collect();
        if members.nodes.len() == 1 && damage.is_none_or(|damage| !damage.is_committed) {
            peers.clear();
        }
        peers.extend(members.nodes.clone());
        peers.remove(&self.config.node);
        let mut peers =
            Vec::from_iter(peers.into_iter().map(|(node, member)| PeerLog::new(node, member, None)));
        let is_committed = damage.is_none_or(|damage| damage.is_committed);
        if is_committed {
            peers.extend(PeerLog::superseded_of_stopped(self.disk, &self.config.directory));
        }
        self.turn += 1;
        let mend = Mend {
            runtime: &self.config.runtime,
            caller: self.caller,
            pieces: &log.pieces,
            peers,
            leader: log.leader,
            is_committed,
            suspects,
            running_end: None,
            turn: self.turn,
        };
        let (repaired, holes) =
            mend.run(from, end.min(damage.map_or(log.found.end, |damage| damage.until))).await?;
        self.repaired.entries += repaired.entries;
        self.repaired.bytes += repaired.bytes;
        Ok((repaired, holes))
    }

    /// Removes the hole if its messages have expired. Returns whether it did.
    fn expire(&mut self, hole: &Hole) -> Result<bool, GroupError> {
        let Some(before) = hole.expired_before() else { return Ok(false) };
        let segments = self.log.pieces.segments.clone();
        match expire_stopped(self.config, self.disk, &segments, before) {
            Ok(()) => {}
            Err(GroupError::Deleted { .. }) => return Ok(false),
            Err(error) => return Err(error),
        }
        tracing::warn!(
            first_position = segments.start(),
            "old messages are corrupt on this disk and deleted by the group; deleting them here too. Check this disk"
        );
        // This forgets a deleted part that was unreadable.
        segments.unreadable_parts(hole.range.start).map_err(LogError::from)?;
        self.log = StoppedLog::examine(self.config, self.disk, &segments)?.ok_or(GroupError::Stopped)?;
        Ok(true)
    }

    /// Cuts the log at the damage if the members' answers allow it. Returns whether it did.
    fn drop_if_agreed(&self, hole: &Hole, damage: Damage, members: &Members) -> Result<bool, LogError> {
        match verdict(hole, damage, members, self.config.node) {
            Verdict::Wait => return Ok(false),
            Verdict::Drop => {}
            Verdict::DropAndCatchUp => self.log.lose_vote()?,
        }
        tracing::warn!("the log ends at an entry that the group does not need from it: {hole}");
        self.log.cut(self.log.found.end).map(|()| true)
    }
}

fn verdict(hole: &Hole, damage: Damage, members: &Members, own: u64) -> Verdict {
    if hole.expired_before().is_some_and(|before| before >= damage.until) {
        // The leader's snapshot replaces all of this log.
        return Verdict::DropAndCatchUp;
    }
    if damage.is_committed {
        return Verdict::Wait;
    }
    if hole.lacks.values().any(|lack| *lack == Lack::Superseded) {
        return Verdict::Drop;
    }
    // A member whose store the group does not know has never had an entry.
    let has_joined = |node: &u64| members.nodes.get(node).is_none_or(|member| member.store != 0);
    let mut voters: BTreeSet<u64> = members.voters.iter().flatten().copied().collect();
    if voters.is_empty() {
        voters.extend(hole.lacks.keys());
    }
    voters.retain(|node| *node != own && has_joined(node));
    let all = |is_it: fn(&Lack) -> bool| voters.iter().all(|node| hole.lacks.get(node).is_some_and(is_it));
    let is_sure = |node: &&u64| hole.lacks.get(node) == Some(&Lack::Never { is_sure: true });
    if voters.is_empty() && damage.is_durable {
        // The only voter commits whatever is durable.
        Verdict::Wait
    } else if all(|lack| matches!(lack, Lack::Never { .. })) {
        Verdict::Drop
    } else if all(|lack| matches!(lack, Lack::Never { .. } | Lack::Differs))
        || members
            .voters
            .iter()
            .any(|set| Quorum::of(set.len()).is_met_by(set.iter().filter(is_sure).count()))
    {
        Verdict::DropAndCatchUp
    } else {
        Verdict::Wait
    }
}

/// Publishes what this replica sees while its repair is stuck. Never returns.
async fn keep_diagnosing(config: &RaftLogConfig, caller: &Caller, shown: &Shown) {
    let since = config.runtime.now();
    loop {
        tokio::time::sleep(2 * ASK_AGAIN).await;
        let stuck = shown.lock().clone().filter(|served| served.facts.damage.is_some());
        match stuck {
            Some(Served { members, facts, .. }) => {
                let view = ask_peers(caller, facts, &members.nodes, |_| None).await;
                config.waiting.publish(view, config.runtime.now() - since);
            }
            None => config.waiting.end(),
        }
    }
}

/// Serves the members that repair their logs or ask for facts, and hangs up on all other callers: for them this replica is down. Never returns.
async fn serve(listener: Option<Listener>, own: &Caller, shown: &Shown) {
    let Some(listener) = listener else { return std::future::pending().await };
    let (mut acceptor, limit) = (Acceptor::new(listener, 2 * ALL_MAX), GreetingLimit::default());
    let mut served = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(_ended) = served.next() => {}
            Accepted { stream, place } = acceptor.next() => {
                let Some(not_greeted) = limit.admit(stream.peer().ip()) else { continue };
                served.push(async move { (serve_one(stream, not_greeted, own, shown).await, place) });
            }
        }
    }
}

async fn serve_one(
    stream: Stream,
    not_greeted: NotGreeted,
    own: &Caller,
    shown: &Shown,
) -> Result<(), CallError> {
    let peer = stream.peer();
    let mut connection = Connection::over(stream, HELLO_BYTES_MAX)?;
    let hello = within(GREETING_TIMEOUT, receive_hello(&mut connection, peer, &own.proofs, true)).await?;
    let Connection { mut reader, mut writer } = connection;
    let stock = || shown.lock().as_ref().map(|served| served.stock.clone()).ok_or(CallError::Unexpected);
    let known = shown.lock().as_ref().and_then(|served| Some(served.members.nodes.get(&hello.from)?.store));
    // The same proof as a running replica wants: see `membership::greeting`.
    let is_member =
        known.is_some_and(|store| store != 0 && store == hello.from_store) || hello.to_store == own.store;
    let is_here =
        hello.group == own.group && hello.to == own.node && hello.segment_bytes == own.segment_bytes;
    if !is_member || !is_here || !matches!(hello.channel, Channel::Control | Channel::Repair { .. }) {
        return Err(CallError::Unexpected);
    }
    drop(not_greeted);
    let welcome = Welcome { store: own.store, is_formed: true, ..Welcome::default() };
    writer.write(FrameType::Welcome, &encode_first(&welcome)?).await?;
    loop {
        let (frame, payload) = reader.read().await?;
        match (frame, codec::decode("request", &payload)) {
            (FrameType::Control, Ok(Control::Fetch { position, len })) => {
                stock()?.send_applied(&mut writer, position, len).await?;
            }
            (FrameType::Control, Ok(Control::Entries { position, .. })) => {
                stock()?.send_entries(&mut writer, position).await?;
            }
            (FrameType::Control, Ok(Control::Question(question))) if question == FACTS_QUESTION => {
                let facts = serde_json::to_vec(&shown.lock().as_ref().map(|served| &served.facts))
                    .expect("it has no maps");
                write_answer(&mut writer, &Controlled::Understood).await?;
                write_answer(&mut writer, &Controlled::Answer { bytes: facts.len() as u64 }).await?;
                send_state(&mut writer, &facts).await?;
            }
            _ => return Err(CallError::Unexpected),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: Lack = Lack::Never { is_sure: true };
    const UNSURE: Lack = Lack::Never { is_sure: false };

    /// The verdict of node 0, whose peers answer so.
    fn judge(lacks: &[Lack], is_committed: bool) -> Verdict {
        let nodes: BTreeMap<u64, Member> =
            (0..=lacks.len() as u64).map(|node| (node, Member::new(String::new(), 7))).collect();
        let members = Members { voters: vec![nodes.keys().copied().collect()], nodes };
        let hole =
            Hole { range: 100..200, is_classic: false, lacks: (1..).zip(lacks.iter().cloned()).collect() };
        verdict(&hole, Damage { position: 100, until: 200, is_durable: true, is_committed }, &members, 0)
    }

    #[test]
    fn an_entry_is_dropped_only_when_the_answers_show_that_the_group_does_not_need_it() {
        let silent = || Lack::Silent(String::new());
        let deleted = |is_by_group| Lack::Deleted { before: 500, is_by_group };
        for (lacks, expected) in [
            (vec![], Verdict::Wait),
            (vec![NEVER, silent()], Verdict::Wait),
            (vec![NEVER, Lack::NoCopy], Verdict::Wait),
            (vec![NEVER, UNSURE], Verdict::Drop),
            (vec![Lack::Superseded, silent()], Verdict::Drop),
            (vec![NEVER, Lack::Differs], Verdict::DropAndCatchUp),
            (vec![NEVER, NEVER, NEVER, silent()], Verdict::DropAndCatchUp),
            (vec![NEVER, NEVER, UNSURE, silent()], Verdict::Wait),
            (vec![deleted(false), silent()], Verdict::Wait),
            (vec![deleted(false), deleted(false)], Verdict::DropAndCatchUp),
            (vec![deleted(true), silent()], Verdict::DropAndCatchUp),
        ] {
            assert_eq!(judge(&lacks, false), expected, "{lacks:?}");
        }
        assert_eq!(judge(&[NEVER, NEVER], true), Verdict::Wait);
    }
}
