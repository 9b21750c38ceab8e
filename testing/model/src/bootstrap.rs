//! Models several replicas that bootstrap a group at once: `LogContent` over a Raft of three machines whose first
//! entries differ.
//!
//! Each machine has done a handshake with the others while those were empty, and may have missed one. As in openraft, a
//! vote is a term and a candidate, so a term can have several leaders. A call and its response are one step, and so is
//! an election. All members stay voters here; `rejoining` checks the changes of voters.

use raft_rules::LogContent;
use stateright::{Model, Property};

const NO_DATA_LOSS: &str = "each leader that is elected or commits has every committed entry";
const ALL_JOIN: &str = "without a loss of entries, all three machines get the leader's log";
const ACKED_NOT_OVERWRITTEN: &str =
    "a store that has acknowledged an entry to a client or a leader is not overwritten";

/// A mistake in the use of the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// A bootstrapper reveals its identity only to the stores that it has reached.
    NeverOverwritten,
    /// The blank entry of an elected bootstrapper counts as data.
    BlankIsData,
    /// A bootstrapper's log may be overwritten although it lost entries in a power failure.
    LossIgnored,
    /// A log may be overwritten although it has replicated entries.
    CopiesIgnored,
}

/// The limits of a search.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BootstrapModel {
    elections: u8,
    bug: Option<Bug>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct ModelState {
    stores: [Store; 3],
    committed: Vec<Entry>,
    elections: u8,
    has_data_loss: bool,
}

/// A term, and a candidate.
type Vote = (u8, usize);

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Store {
    vote: Vote,
    log: Vec<Entry>,
    leads: bool,
    /// Whether it has committed an entry as a leader, and still knows that.
    has_committed: bool,
    is_missing_entries: bool,
    /// Ground truth that the rules do not see: whether this store has sent an ack to a client or a leader.
    has_acknowledged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Entry {
    vote: Vote,
    /// The member whose store is unknown from this entry on.
    unknown: Option<usize>,
    /// Whether the entry is a message or a later membership change.
    is_data: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ModelAction {
    Bootstrap { bootstrapper: usize, unknown: Option<usize> },
    Elect { candidate: usize, voter: usize },
    Replicate { leader: usize, follower: usize },
    CopyFirstEntry { leader: usize, follower: usize },
    Admit { leader: usize },
    Write { leader: usize },
    LoseTail(usize),
}

impl Store {
    fn end(&self) -> Option<(Vote, usize)> {
        Some((self.log.last()?.vote, self.log.len()))
    }

    fn knows(&self, node: usize) -> bool {
        self.log.last().is_none_or(|last| last.unknown != Some(node))
    }
}

impl BootstrapModel {
    /// The configurations to check, each with the property that it must violate, if any.
    pub(crate) fn cases(is_deep: bool) -> Vec<(Self, Option<&'static str>)> {
        let correct = Self { elections: 2 + u8::from(is_deep), bug: None };
        let with = |bug, violated| (Self { bug: Some(bug), ..correct }, Some(violated));
        vec![
            (correct, None),
            with(Bug::NeverOverwritten, ALL_JOIN),
            with(Bug::BlankIsData, ALL_JOIN),
            with(Bug::LossIgnored, ACKED_NOT_OVERWRITTEN),
            with(Bug::CopiesIgnored, ACKED_NOT_OVERWRITTEN),
        ]
    }

    fn has_bug(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn content(&self, state: &ModelState, node: usize) -> LogContent {
        let Store { log, has_committed, .. } = &state.stores[node];
        let has_data =
            log.iter().any(|entry| entry.is_data) || self.has_bug(Bug::BlankIsData) && log.len() > 1;
        let is_own = log.iter().all(|entry| entry.vote.1 == node) || self.has_bug(Bug::CopiesIgnored);
        if has_data {
            LogContent::Data
        } else if is_own && !has_committed {
            LogContent::OwnBootstrap
        } else {
            LogContent::SharedBootstrap
        }
    }

    fn may_be_overwritten(&self, state: &ModelState, node: usize) -> bool {
        let is_missing_entries = state.stores[node].is_missing_entries && !self.has_bug(Bug::LossIgnored);
        self.content(state, node).may_be_overwritten(is_missing_entries)
            && !self.has_bug(Bug::NeverOverwritten)
    }

    /// Whether a connection for votes or entries is made and accepted.
    fn connects(&self, state: &ModelState, from: usize, to: usize) -> bool {
        let accepts =
            state.stores[to].knows(from) || self.content(state, to).accepts_competing_bootstrapper();
        state.stores[from].knows(to) && accepts
    }

    fn elect(&self, state: &mut ModelState, from: usize, to: usize) -> Option<()> {
        let connects = self.connects(state, from, to);
        let [candidate, voter] = state.stores.get_disjoint_mut([from, to]).ok()?;
        let last = *candidate.log.last()?;
        if !connects
            || candidate.is_missing_entries
            || voter.is_missing_entries
            || voter.end() > candidate.end()
        {
            return None;
        }
        let vote = (candidate.vote.0 + 1..).map(|term| (term, from)).find(|vote| *vote > voter.vote)?;
        voter.vote = vote;
        voter.leads = false;
        candidate.vote = vote;
        candidate.leads = true;
        state.has_data_loss |= !candidate.log.starts_with(&state.committed);
        candidate.log.push(Entry { vote, is_data: false, ..last });
        state.elections += 1;
        Some(())
    }

    /// Replicates the leader's log, up to `entries` entries. Two machines are a majority, so a full copy commits it.
    fn replicate(&self, state: &mut ModelState, from: usize, to: usize, entries: usize) -> Option<()> {
        let connects = self.connects(state, from, to);
        let [leader, follower] = state.stores.get_disjoint_mut([from, to]).ok()?;
        if !connects || !leader.leads || leader.vote < follower.vote {
            return None;
        }
        let copied = &leader.log[..entries.min(leader.log.len())];
        if !follower.log.starts_with(copied) {
            copied.clone_into(&mut follower.log);
            follower.has_acknowledged = true;
        }
        follower.vote = leader.vote;
        follower.leads = false;
        if copied.len() == leader.log.len() {
            leader.has_committed = true;
            leader.has_acknowledged |= copied.iter().any(|entry| entry.is_data);
            if !state.committed.starts_with(copied) {
                state.has_data_loss |= !copied.starts_with(&state.committed);
                copied.clone_into(&mut state.committed);
            }
        }
        Some(())
    }

    /// The leader does a handshake with the member whose store it does not know, and records that store if it reports
    /// no entry after the first.
    fn admit(&self, state: &mut ModelState, leader: usize) -> Option<()> {
        let node = state.stores[leader].log.last()?.unknown?;
        let is_open = state.stores[node].knows(leader) && state.stores[node].log.len() <= 1;
        (is_open || self.may_be_overwritten(state, node)).then(|| Self::append(state, leader))?
    }

    /// Appends data, if the leader has committed its log.
    fn append(state: &mut ModelState, leader: usize) -> Option<()> {
        let store = &mut state.stores[leader];
        let entry = Entry { vote: store.vote, unknown: None, is_data: true };
        (store.leads && state.committed.starts_with(&store.log)).then(|| store.log.push(entry))
    }

    /// Whether, without further failures, a leader is elected, and every possible leader replicates its log to all
    /// machines.
    fn joins(&self, state: &ModelState) -> bool {
        let is_empty = state.stores.iter().all(|store| store.log.is_empty());
        if is_empty || state.stores.iter().any(|store| store.is_missing_entries) {
            return true;
        }
        let completes = |(leader, voter): (usize, usize)| {
            let mut state = state.clone();
            // A store with a higher vote causes one more election.
            state.stores[leader].vote = state.stores.iter().map(|store| store.vote).max()?;
            self.elect(&mut state, leader, voter)?;
            self.replicate(&mut state, leader, voter, usize::MAX);
            self.admit(&mut state, leader);
            (0..3).for_each(|follower| _ = self.replicate(&mut state, leader, follower, usize::MAX));
            Some(state.stores.iter().all(|store| store.log == state.committed))
        };
        let outcomes = Vec::from_iter(pairs().filter_map(completes));
        !outcomes.is_empty() && !outcomes.contains(&false)
    }
}

/// All ordered pairs of distinct machines.
fn pairs() -> impl Iterator<Item = (usize, usize)> {
    (0..3).flat_map(|node| [(node, (node + 1) % 3), (node, (node + 2) % 3)])
}

impl Model for BootstrapModel {
    type State = ModelState;
    type Action = ModelAction;

    fn init_states(&self) -> Vec<ModelState> {
        vec![ModelState::default()]
    }

    fn actions(&self, state: &ModelState, actions: &mut Vec<ModelAction>) {
        for (node, other) in pairs() {
            if state.stores[node] == Store::default() {
                actions.extend(
                    [None, Some(other)].map(|unknown| ModelAction::Bootstrap { bootstrapper: node, unknown }),
                );
            }
            if state.elections < self.elections {
                actions.push(ModelAction::Elect { candidate: node, voter: other });
            }
            if state.stores[node].leads {
                actions.push(ModelAction::Replicate { leader: node, follower: other });
                actions.push(ModelAction::CopyFirstEntry { leader: node, follower: other });
            }
        }
        for (node, store) in state.stores.iter().enumerate() {
            if store.leads {
                actions.extend([ModelAction::Admit { leader: node }, ModelAction::Write { leader: node }]);
            }
            if store.log.len() > 1 && !state.stores.iter().any(|store| store.is_missing_entries) {
                actions.push(ModelAction::LoseTail(node));
            }
        }
    }

    fn next_state(&self, before: &ModelState, action: ModelAction) -> Option<ModelState> {
        let mut state = before.clone();
        match action {
            ModelAction::Bootstrap { bootstrapper, unknown } => {
                state.stores[bootstrapper].log.push(Entry {
                    vote: (0, bootstrapper),
                    unknown,
                    is_data: false,
                });
            }
            ModelAction::Elect { candidate, voter } => self.elect(&mut state, candidate, voter)?,
            ModelAction::Replicate { leader, follower } => {
                self.replicate(&mut state, leader, follower, usize::MAX)?
            }
            ModelAction::CopyFirstEntry { leader, follower } => {
                self.replicate(&mut state, leader, follower, 1)?
            }
            ModelAction::Admit { leader } => self.admit(&mut state, leader)?,
            ModelAction::Write { leader } => {
                // A leader serves nothing while a voter's store is unknown. One message in a term is enough.
                before.stores[leader].log.last().filter(|last| last.unknown.is_none() && !last.is_data)?;
                Self::append(&mut state, leader)?;
            }
            ModelAction::LoseTail(node) => {
                let store = &mut state.stores[node];
                store.log.truncate(1);
                store.leads = false;
                store.has_committed = false;
                store.is_missing_entries = true;
            }
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_DATA_LOSS, |_, state: &ModelState| !state.has_data_loss),
            Property::always(ALL_JOIN, |model: &Self, state: &ModelState| model.joins(state)),
            Property::always(ACKED_NOT_OVERWRITTEN, |model: &Self, state: &ModelState| {
                (0..3).all(|node| {
                    !(state.stores[node].has_acknowledged && model.may_be_overwritten(state, node))
                })
            }),
        ]
    }
}
