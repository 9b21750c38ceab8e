//! Models how a member with a different store becomes a voter again: `RecordedMember` over a Raft of three machines
//! with joint consensus.
//!
//! A machine restarts with an empty volume, or with the one that it had before. A call and its response are one step,
//! and so is an election. A learner may be promoted however little it has copied.

use raft_rules::{RecordedMember, RejoinStep};
use stateright::{Model, Property};

const NO_DATA_LOSS: &str = "each leader that is elected or commits has every committed entry";
const ALL_REJOIN: &str = "while a majority has its stores, all three machines become voters";

/// A set of machines, one bit for each.
type MachineSet = u8;
const ALL: MachineSet = 0b111;

/// A mistake in the use of the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// A candidate counts the vote of any store at a member's address.
    AnyStoreVotes,
    /// The new store is recorded while the member has its vote.
    VoteInherited,
    /// A new store campaigns as the voter that its partial log still lists for its predecessor.
    CampaignsWhileCopying,
    /// A remounted volume is never readmitted.
    OnlyEmptyStores,
}

/// The limits of a search.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RejoinModel {
    volume_changes: u8,
    elections: u8,
    bug: Option<Bug>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ModelState {
    stores: [Store; 3],
    unmounted: [Option<Store>; 3],
    committed: Vec<Entry>,
    volume_changes: u8,
    elections: u8,
    has_data_loss: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Store {
    id: u8,
    term: u8,
    log: Vec<Entry>,
    /// Leaders only: how many entries each machine has acknowledged. As in openraft, this survives a change of the
    /// machine's store.
    matched: Option<[u8; 3]>,
}

/// An entry, with the membership in effect from it on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Entry {
    term: u8,
    stores: [u8; 3],
    /// The old and the new voters; the same, unless they are changing.
    voters: [MachineSet; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ModelAction {
    Elect { candidate: usize, reached: MachineSet },
    Replicate { leader: usize, follower: usize },
    CopyFirstEntry { leader: usize, follower: usize },
    ChangeMembers { leader: usize, member: usize },
    Empty(usize),
    Remount(usize),
}

fn machines(is_one: impl Fn(usize) -> bool) -> MachineSet {
    (0..3).filter(|node| is_one(*node)).map(|node| 1 << node).sum()
}

impl Entry {
    fn is_majority(self, some: MachineSet) -> bool {
        self.voters.iter().all(|voters| 2 * (voters & some).count_ones() > voters.count_ones())
    }

    fn has_vote(self, node: usize) -> bool {
        (self.voters[0] | self.voters[1]) >> node & 1 == 1
    }

    /// The machines that run on the stores which this entry names.
    fn mounted(self, state: &ModelState) -> MachineSet {
        machines(|node| state.stores[node].id == self.stores[node])
    }
}

impl Store {
    fn end(&self) -> Option<(u8, usize)> {
        Some((self.log.last()?.term, self.log.len()))
    }

    /// Whether this is a leader whose last entry a majority has acknowledged.
    fn has_committed(&self, own: usize) -> bool {
        self.matched.zip(self.log.last()).is_some_and(|(matched, last)| {
            last.is_majority(machines(|node| node == own || usize::from(matched[node]) == self.log.len()))
        })
    }
}

impl RejoinModel {
    /// The configurations to check, each with the property that it must violate, if any.
    pub(crate) fn cases(is_deep: bool) -> Vec<(Self, Option<&'static str>)> {
        let more = u8::from(is_deep);
        let correct = Self { volume_changes: 2 + more, elections: 1, bug: None };
        let with = |bug, violated| (Self { volume_changes: 3, bug: Some(bug), ..correct }, Some(violated));
        vec![
            (correct, None),
            (Self { volume_changes: 1 + more, elections: 2, ..correct }, None),
            with(Bug::AnyStoreVotes, NO_DATA_LOSS),
            with(Bug::VoteInherited, NO_DATA_LOSS),
            with(Bug::CampaignsWhileCopying, NO_DATA_LOSS),
            with(Bug::OnlyEmptyStores, ALL_REJOIN),
        ]
    }

    fn has_bug(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn elect(&self, state: &mut ModelState, candidate: usize, reached: MachineSet) -> Option<()> {
        let (end, last) = (state.stores[candidate].end(), *state.stores[candidate].log.last()?);
        let known = match self.bug {
            Some(Bug::AnyStoreVotes) => ALL,
            Some(Bug::CampaignsWhileCopying) => last.mounted(state) | 1 << candidate,
            _ => last.mounted(state),
        };
        let granted =
            reached & known & machines(|node| last.has_vote(node) && state.stores[node].end() <= end);
        if granted >> candidate & 1 == 0 || !last.is_majority(granted) {
            return None;
        }
        let voters = || (0..3).filter(|node| granted >> node & 1 == 1);
        let term = voters().map(|node| state.stores[node].term).max()? + 1;
        voters().for_each(|node| (state.stores[node].term, state.stores[node].matched) = (term, None));
        let leader = &mut state.stores[candidate];
        state.has_data_loss |= !leader.log.starts_with(&state.committed);
        leader.log.push(Entry { term, ..last });
        leader.matched = Some([0; 3]);
        state.elections += 1;
        Some(())
    }

    /// Replicates the leader's log, up to `entries` entries.
    fn replicate(state: &mut ModelState, from: usize, to: usize, entries: usize) -> Option<()> {
        let [leader, follower] = state.stores.get_disjoint_mut([from, to]).ok()?;
        if leader.log.last()?.stores[to] != follower.id || leader.term < follower.term {
            return None;
        }
        let copied = &leader.log[..entries.min(leader.log.len())];
        leader.matched.as_mut()?[to] = copied.len() as u8;
        copied.clone_into(&mut follower.log);
        (follower.term, follower.matched) = (leader.term, None);
        if leader.has_committed(from) && !state.committed.starts_with(&leader.log) {
            state.has_data_loss |= !leader.log.starts_with(&state.committed);
            state.committed.clone_from(&leader.log);
        }
        Some(())
    }

    /// Appends the next change for this member.
    fn change_members(&self, state: &mut ModelState, from: usize, node: usize) -> Option<()> {
        let (leader, responding) = (&state.stores[from], &state.stores[node]);
        let mut next = *leader.log.last().filter(|_| leader.has_committed(from))?;
        let has_vote = next.has_vote(node);
        let recorded = RecordedMember {
            store: next.stores[node].into(),
            has_vote: has_vote && !self.has_bug(Bug::VoteInherited),
        };
        match recorded.next_step(responding.id.into()) {
            _ if next.voters[0] != next.voters[1] => next.voters[0] = next.voters[1],
            Some(_) if self.has_bug(Bug::OnlyEmptyStores) && !responding.log.is_empty() => return None,
            Some(RejoinStep::RemoveVote) if next.is_majority(next.mounted(state)) => {
                next.voters[1] &= !(1 << node)
            }
            Some(RejoinStep::RecordStore) => next.stores[node] = responding.id,
            None if !has_vote => next.voters[1] |= 1 << node,
            Some(RejoinStep::RemoveVote) | None => return None,
        }
        state.stores[from].log.push(next);
        Some(())
    }

    fn mount(state: &mut ModelState, node: usize, store: Store) {
        let before = std::mem::replace(&mut state.stores[node], store);
        state.unmounted[node] = Some(Store { matched: None, ..before });
        state.volume_changes += 1;
    }

    /// Whether all three become voters without further failures. Also true if no majority has its stores.
    fn rejoins(&self, state: &ModelState) -> bool {
        let pending = state.stores.iter().flat_map(|store| store.log.iter().skip(state.committed.len()));
        let mut possible = state.committed.last().into_iter().chain(pending);
        if state.has_data_loss || !possible.all(|members| members.is_majority(members.mounted(state))) {
            return true;
        }
        let mut state = state.clone();
        // A store with a higher term causes one more election.
        let term = state.stores.iter().map(|store| store.term).max().unwrap_or(0);
        state.stores.iter_mut().for_each(|store| store.term = term);
        let Some(leader) = (0..3).find(|node| self.elect(&mut state, *node, ALL).is_some()) else {
            return false;
        };
        loop {
            (0..3).for_each(|follower| _ = Self::replicate(&mut state, leader, follower, usize::MAX));
            if !(0..3).any(|node| self.change_members(&mut state, leader, node).is_some()) {
                return state
                    .committed
                    .last()
                    .is_some_and(|last| last.voters == [ALL; 2] && last.mounted(&state) == ALL);
            }
        }
    }
}

impl Model for RejoinModel {
    type State = ModelState;
    type Action = ModelAction;

    /// Machine 0 leads, and has appended an entry that the others do not have.
    fn init_states(&self) -> Vec<ModelState> {
        let first = Entry { term: 1, stores: [0; 3], voters: [ALL; 2] };
        let follower = Store { id: 0, term: 1, log: vec![first], matched: None };
        let leader = Store { log: vec![first; 2], matched: Some([0; 3]), ..follower };
        vec![ModelState {
            stores: [leader, follower.clone(), follower],
            unmounted: Default::default(),
            committed: vec![first],
            volume_changes: 0,
            elections: 0,
            has_data_loss: false,
        }]
    }

    fn actions(&self, state: &ModelState, actions: &mut Vec<ModelAction>) {
        for node in (0..3).filter(|_| !state.has_data_loss) {
            if state.volume_changes < self.volume_changes {
                actions.extend([ModelAction::Empty(node), ModelAction::Remount(node)]);
            }
            for other in (0..3).filter(|other| *other != node) {
                if state.elections < self.elections {
                    actions.push(ModelAction::Elect { candidate: node, reached: 1 << node | 1 << other });
                }
                if state.stores[node].matched.is_some() {
                    actions.push(ModelAction::Replicate { leader: node, follower: other });
                    actions.push(ModelAction::ChangeMembers { leader: node, member: other });
                    let is_empty = state.stores[other].log.is_empty();
                    actions.extend(
                        is_empty.then_some(ModelAction::CopyFirstEntry { leader: node, follower: other }),
                    );
                }
            }
        }
    }

    fn next_state(&self, before: &ModelState, action: ModelAction) -> Option<ModelState> {
        let mut state = before.clone();
        match action {
            ModelAction::Elect { candidate, reached } => self.elect(&mut state, candidate, reached)?,
            ModelAction::Replicate { leader, follower } => {
                Self::replicate(&mut state, leader, follower, usize::MAX)?
            }
            ModelAction::CopyFirstEntry { leader, follower } => {
                Self::replicate(&mut state, leader, follower, 1)?
            }
            ModelAction::ChangeMembers { leader, member } => {
                self.change_members(&mut state, leader, member)?
            }
            ModelAction::Empty(node) => {
                Self::mount(&mut state, node, Store { id: before.volume_changes + 1, ..Store::default() })
            }
            ModelAction::Remount(node) => Self::mount(&mut state, node, before.unmounted[node].clone()?),
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_DATA_LOSS, |_, state: &ModelState| !state.has_data_loss),
            Property::always(ALL_REJOIN, |model: &Self, state: &ModelState| model.rejoins(state)),
        ]
    }
}
