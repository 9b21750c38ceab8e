//! The fuzz targets of this crate, on their seeds and on generated input.

#[path = "transport/support/mod.rs"]
mod support;

use std::path::Path;

use peak_alloc::PeakAlloc;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use support::fuzz;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// Runs a target on its seeds, and on seeds in which some bytes are changed.
fn run_target(name: &str, target: impl Fn(&[u8])) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/fuzz/seeds").join(name);
    let seeds: Vec<Vec<u8>> =
        folder.read_dir().unwrap().map(|seed| std::fs::read(seed.unwrap().path()).unwrap()).collect();
    seeds.iter().for_each(|seed| target(seed));
    let changed =
        (prop::sample::select(seeds), vec((any::<usize>(), prop_oneof![0_u8..12, any::<u8>()]), 1..5));
    let result = TestRunner::new(Config::with_cases(200)).run(&changed, |(mut seed, changes)| {
        let length = seed.len();
        changes.into_iter().for_each(|(at, byte)| seed[at % length] = byte);
        target(&seed);
        Ok(())
    });
    result.unwrap_or_else(|error| panic!("{name}: {error}"));
}

/// One test, because the allocator counts for all threads.
#[test]
fn no_input_panics_or_exceeds_the_budget() {
    run_target("http2", fuzz::http2);
    run_target("hpack", fuzz::hpack);
    run_target("protobuf", |data| fuzz::protobuf(data, &ALLOCATOR));
}
