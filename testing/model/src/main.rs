//! Checks the rules of `raft-rules` in every state of a group of three, and checks that planted bugs are found.
//!
//! `cargo run --manifest-path testing/model/Cargo.toml`; with `-- deep` the limits are higher.

mod founding;
mod generations;
mod moving_in;
mod rejoining;
mod votes;

use std::fmt::Debug;
use std::hash::{Hash, Hasher};
use std::process::ExitCode;
use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use self::founding::Founding;
use self::generations::Generations;
use self::moving_in::MovingIn;
use self::rejoining::Rejoining;
use self::votes::Votes;

fn main() -> ExitCode {
    let is_deep = std::env::args().any(|word| word == "deep");
    let votes = Votes::cases(is_deep).into_iter().map(|(model, broken)| check(model, broken));
    let generations = Generations::cases(is_deep).into_iter().map(|(model, broken)| check(model, broken));
    let rejoining = Rejoining::cases(is_deep).into_iter().map(|(model, broken)| check(model, broken));
    let founding = Founding::cases(is_deep).into_iter().map(|(model, broken)| check(model, broken));
    let moving_in = MovingIn::cases().into_iter().map(|(model, broken)| check(model, broken));
    let failures = moving_in
        .chain(founding)
        .chain(rejoining)
        .chain(generations)
        .chain(votes)
        .filter(|is_as_expected| !is_as_expected)
        .count();
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Searches all states, or up to the first that breaks a property. Returns whether exactly the expected property breaks.
fn check<M>(model: M, broken: Option<&'static str>) -> bool
where
    M: Model + Debug + Send + Sync + 'static,
    M::State: Hash + Clone + PartialEq + Send + Sync,
    M::Action: Debug + Clone + PartialEq,
{
    let (name, began) = (format!("{model:?}"), Instant::now());
    let until = broken.map_or(HasDiscoveries::Any, |property| HasDiscoveries::AnyOf([property].into()));
    let checker = model.checker().threads(1).finish_when(until).spawn_bfs().join();
    let found = checker.discoveries();
    let is_as_expected = broken.map_or(found.is_empty(), |property| found.contains_key(property));
    let verdict = if is_as_expected { "ok" } else { "FAILED" };
    println!("{verdict}: {name}: {} states in {:.1?}", checker.unique_state_count(), began.elapsed());
    for (property, path) in found {
        println!("    not true: {property}\n    after {:?}", path.into_actions());
    }
    is_as_expected
}

/// Hashes the machines of a state so that their order does not count. The search then visits one of six states that differ only in it.
fn hash_in_any_order<T: Hash>(machines: &[T; 3], hasher: &mut impl Hasher) {
    let mut hashes =
        machines.each_ref().map(|machine| ahash::RandomState::with_seeds(1, 2, 3, 4).hash_one(machine));
    hashes.sort_unstable();
    hashes.hash(hasher);
}
