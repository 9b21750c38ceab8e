//! A tiny Wing-and-Gong search: the model that the fast checkers are measured against in tests.
//!
//! It knows one queue and one register, and tries every order that real time allows. It is far too slow for real histories, but so simple
//! that it is obviously correct.

use std::collections::BTreeSet;

/// What an operation does to the state, and what it must find.
pub(crate) trait Transition<S> {
    /// The next state, or `None` if the operation is impossible in `state`.
    fn apply(&self, state: &S) -> Option<S>;
}

/// One operation with its interval; `returned` is `None` if it may take effect at any later time or never.
#[derive(Clone, Debug)]
pub(crate) struct TimedOp<O> {
    pub(crate) invoked: u64,
    pub(crate) returned: Option<u64>,
    pub(crate) step: O,
}

/// Whether some order of all returned operations, and any subset of the others, is legal and ends in a state that
/// satisfies `accept`.
pub(crate) fn linearizable<S: Clone + Ord, O: Transition<S>>(
    operations: &[TimedOp<O>],
    state: &S,
    accept: &dyn Fn(&S) -> bool,
) -> bool {
    search(operations, &mut vec![false; operations.len()], state, accept, &mut BTreeSet::new())
}

fn search<S: Clone + Ord, O: Transition<S>>(
    operations: &[TimedOp<O>],
    done: &mut Vec<bool>,
    state: &S,
    accept: &dyn Fn(&S) -> bool,
    visited: &mut BTreeSet<(Vec<bool>, S)>,
) -> bool {
    // Skip visited states: every order of concurrent reads leads to the same one.
    if !visited.insert((done.clone(), state.clone())) {
        return false;
    }
    let open = |index: &usize| !done[*index];
    let required: Vec<usize> =
        (0..operations.len()).filter(open).filter(|index| operations[*index].returned.is_some()).collect();
    if required.is_empty() && accept(state) {
        return true;
    }
    let first_return =
        required.iter().filter_map(|index| operations[*index].returned).min().unwrap_or(u64::MAX);
    for index in 0..operations.len() {
        if done[index] || operations[index].invoked > first_return {
            continue;
        }
        if let Some(next) = operations[index].step.apply(state) {
            done[index] = true;
            if search(operations, done, &next, accept, visited) {
                return true;
            }
            done[index] = false;
        }
    }
    false
}
