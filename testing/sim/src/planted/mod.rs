//! Proves that runs find bugs: a limited number of seeds has to find each planted bug.

mod bugs;
mod build;
mod search;

pub(crate) use search::{SearchArgs, search_all};
