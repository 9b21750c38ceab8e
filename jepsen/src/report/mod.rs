//! Output for people: the verdict as text and JSON, and the progress line.

mod progress;
mod verdict;

pub use progress::{ProgressLine, print_line};
pub use verdict::{RunSummary, write};
