//! Whole runs: one test, a matrix of tests, the planted bugs.

mod build;
mod matrix;
mod outages;
mod planted;
mod settings;
mod test;

pub use build::{binaries, build, planted_directory, previous_binaries};
pub use matrix::{MatrixLength, matrix};
pub use planted::{PLANTED_BUGS, PlantedBug, planted};
pub use settings::{Nemesis, TestSettings, results_root};
pub use test::{recheck, test};
