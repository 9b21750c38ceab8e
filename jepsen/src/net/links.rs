//! The directed links between servers, and the faults that affect them.
//!
//! Faults may overlap. Each adds a [`LinkEffect`] under its id, and a link's state combines all effects on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use workloads::view::Member;

use super::link_state::LinkState;

/// What one fault does to links: `(from, to, state)` for each affected direction.
pub type LinkEffect = Vec<(Member, Member, LinkState)>;

/// All directed links of a run. Shared with the proxies, which watch them.
#[derive(Clone, Debug)]
pub struct Links {
    states: Arc<BTreeMap<(Member, Member), watch::Sender<LinkState>>>,
    effects: Arc<std::sync::Mutex<BTreeMap<u32, LinkEffect>>>,
}

impl Links {
    /// Healthy links between every pair of `members`.
    pub fn between(members: u32) -> Self {
        let pairs = (0..members).flat_map(|from| (0..members).map(move |to| (from, to)));
        let states = pairs
            .filter(|(from, to)| from != to)
            .map(|pair| (pair, watch::Sender::new(LinkState::default())));
        Self { states: Arc::new(states.collect()), effects: Arc::default() }
    }

    /// Applies a fault's effect to the links. It replaces an earlier effect of the same fault.
    pub fn add_effect(&self, fault: u32, effect: LinkEffect) {
        let mut effects = self.effects.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        effects.insert(fault, effect);
        self.apply(&effects);
    }

    /// Removes a fault's effect.
    pub fn remove_effect(&self, fault: u32) {
        let mut effects = self.effects.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        effects.remove(&fault);
        self.apply(&effects);
    }

    /// Removes all effects.
    pub fn clear_effects(&self) {
        let mut effects = self.effects.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        effects.clear();
        self.apply(&effects);
    }

    /// Subscribes to the state of one direction.
    pub fn watch(&self, from: Member, to: Member) -> Option<watch::Receiver<LinkState>> {
        self.states.get(&(from, to)).map(watch::Sender::subscribe)
    }

    /// The directions that are currently cut.
    pub fn cuts(&self) -> Vec<(Member, Member)> {
        self.states.iter().filter(|(_, state)| state.borrow().cut).map(|(pair, _)| *pair).collect()
    }

    fn apply(&self, effects: &BTreeMap<u32, LinkEffect>) {
        for (pair, sender) in self.states.iter() {
            let applied = effects.values().flatten().filter(|(from, to, _)| (*from, *to) == *pair);
            let state = applied.fold(LinkState::default(), |sum, (_, _, state)| sum.combine(*state));
            sender.send_if_modified(|current| std::mem::replace(current, state) != state);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn overlapping_faults_are_removed_one_by_one() {
        let links = Links::between(3);
        let slow = LinkState { delay: Duration::from_millis(9), ..LinkState::default() };
        links.add_effect(1, vec![(0, 1, LinkState::CUT)]);
        links.add_effect(2, vec![(0, 1, slow), (1, 0, slow)]);
        assert_eq!(links.cuts(), [(0, 1)]);
        links.remove_effect(1);
        assert!(links.cuts().is_empty());
        assert_eq!(*links.watch(0, 1).unwrap().borrow(), slow);
        links.clear_effects();
        assert_eq!(*links.watch(1, 0).unwrap().borrow(), LinkState::default());
        assert!(links.watch(1, 1).is_none());
    }
}
