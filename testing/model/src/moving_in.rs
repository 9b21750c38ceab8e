//! The machines of a group start after an import, in any order: `may_found` and `welcomes_founder` over three or five stores.
//!
//! Machine 0 has the imported store. Each other store is empty, or has joined the import. A founder reaches any subset of the
//! machines, and remembers none that it has met. `founding` checks what follows the first entry.

use raft_rules::{Bootstrap, Founder, Witness, may_found, welcomes_founder};
use stateright::{Model, Property};

const WAITS: &str = "no founder that is or meets a joined store begins an empty group";
const FOUNDS: &str = "the imported store founds the group when all machines respond";

/// A mistake in the use of the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// A joined store founds nothing itself, but counts for the majority of an empty one.
    WelcomesAll,
    /// A joined store also refuses the imported one.
    WelcomesNone,
    /// A joined store founds a group as an empty one does.
    FoundsItself,
}

/// The limits of a search.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MovingIn {
    machines: usize,
    bug: Option<Bug>,
}

/// A set of machines, with one bit for each.
type Machines = u8;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    joined: Machines,
    founded: Option<Attempt>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Attempt {
    founder: usize,
    /// Includes the founder.
    reached: Machines,
}

const IMPORTED: usize = 0;

fn has(machines: Machines, node: usize) -> bool {
    machines & (1 << node) != 0
}

impl MovingIn {
    /// The searches, each with the property that it must break.
    pub(crate) fn cases() -> Vec<(Self, Option<&'static str>)> {
        let sound = |machines| (Self { machines, bug: None }, None);
        let with = |bug, broken| (Self { machines: 3, bug: Some(bug) }, Some(broken));
        vec![
            sound(3),
            sound(5),
            with(Bug::WelcomesAll, WAITS),
            with(Bug::WelcomesNone, FOUNDS),
            with(Bug::FoundsItself, WAITS),
        ]
    }

    fn all(&self) -> Machines {
        (1 << self.machines) - 1
    }

    fn succeeds(&self, state: &State, Attempt { founder, reached }: Attempt) -> bool {
        let welcomes = |node| match self.bug {
            Some(Bug::WelcomesAll) if node != founder => true,
            Some(Bug::FoundsItself) if node == founder => true,
            Some(Bug::WelcomesNone) => !has(state.joined, node),
            _ => welcomes_founder(has(state.joined, node), founder == IMPORTED),
        };
        let member = |node| match node {
            _ if !has(reached, node) => Founder::Absent { had_data: false },
            _ if !welcomes(node) => Founder::AwaitsImport,
            IMPORTED if founder != IMPORTED => Founder::HasRecords,
            _ => Founder::Ready,
        };
        let bootstrap = if founder == IMPORTED { Bootstrap::Everybody } else { Bootstrap::Majority };
        may_found(&Vec::from_iter((0..self.machines).map(member)), bootstrap, Witness::Nothing).is_ok()
    }
}

impl Model for MovingIn {
    type State = State;
    type Action = Attempt;

    fn init_states(&self) -> Vec<State> {
        let sets = (0..=self.all()).filter(|joined| !has(*joined, IMPORTED));
        sets.map(|joined| State { joined, founded: None }).collect()
    }

    fn actions(&self, _: &State, attempts: &mut Vec<Attempt>) {
        for founder in 0..self.machines {
            let sets = (0..=self.all()).filter(|reached| has(*reached, founder));
            attempts.extend(sets.map(|reached| Attempt { founder, reached }));
        }
    }

    fn next_state(&self, state: &State, attempt: Attempt) -> Option<State> {
        let founds = state.founded.is_none() && self.succeeds(state, attempt);
        founds.then_some(State { joined: state.joined, founded: Some(attempt) })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(WAITS, |_, state: &State| {
                state
                    .founded
                    .is_none_or(|group| group.founder == IMPORTED || group.reached & state.joined == 0)
            }),
            Property::always(FOUNDS, |model: &Self, state: &State| {
                model.succeeds(state, Attempt { founder: IMPORTED, reached: model.all() })
            }),
        ]
    }
}
