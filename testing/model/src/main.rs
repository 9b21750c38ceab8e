//! Checks the rules of `raft-rules` in every state of a group of three, and checks that planted bugs are found.
//!
//! `cargo run --manifest-path testing/model/Cargo.toml`; with `-- deep` the limits are higher.

mod bootstrap;
mod generations;
mod import;
mod rejoining;
mod votes;

use std::fmt::Debug;
use std::hash::{Hash, Hasher};
use std::process::ExitCode;
use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use self::bootstrap::BootstrapModel;
use self::generations::GenerationModel;
use self::import::ImportModel;
use self::rejoining::RejoinModel;
use self::votes::VotingModel;

fn main() -> ExitCode {
    let is_deep = std::env::args().any(|word| word == "deep");
    let votes = VotingModel::cases(is_deep).into_iter().map(|(model, violated)| check(model, violated));
    let generations =
        GenerationModel::cases(is_deep).into_iter().map(|(model, violated)| check(model, violated));
    let rejoining = RejoinModel::cases(is_deep).into_iter().map(|(model, violated)| check(model, violated));
    let bootstrap =
        BootstrapModel::cases(is_deep).into_iter().map(|(model, violated)| check(model, violated));
    let import = ImportModel::cases().into_iter().map(|(model, violated)| check(model, violated));
    let failures = import
        .chain(bootstrap)
        .chain(rejoining)
        .chain(generations)
        .chain(votes)
        .filter(|is_as_expected| !is_as_expected)
        .count();
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Searches all states, or up to the first that breaks a property. Returns whether exactly the expected property breaks.
fn check<M>(model: M, violated: Option<&'static str>) -> bool
where
    M: Model + Debug + Send + Sync + 'static,
    M::State: Hash + Clone + PartialEq + Send + Sync,
    M::Action: Debug + Clone + PartialEq,
{
    let (name, started) = (format!("{model:?}"), Instant::now());
    let until = violated.map_or(HasDiscoveries::Any, |property| HasDiscoveries::AnyOf([property].into()));
    let checker = model.checker().threads(1).finish_when(until).spawn_bfs().join();
    let discoveries = checker.discoveries();
    let is_as_expected =
        violated.map_or(discoveries.is_empty(), |property| discoveries.contains_key(property));
    let status = if is_as_expected { "ok" } else { "FAILED" };
    println!("{status}: {name}: {} states in {:.1?}", checker.unique_state_count(), started.elapsed());
    for (property, path) in discoveries {
        println!("    not true: {property}\n    after {:?}", path.into_actions());
    }
    is_as_expected
}

/// Hashes a state's machines regardless of their order, so that the search visits only one of six symmetric states.
fn hash_in_any_order<T: Hash>(machines: &[T; 3], hasher: &mut impl Hasher) {
    let mut hashes =
        machines.each_ref().map(|machine| ahash::RandomState::with_seeds(1, 2, 3, 4).hash_one(machine));
    hashes.sort_unstable();
    hashes.hash(hasher);
}
