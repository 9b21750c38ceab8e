//! The request table: request code → row.

use std::sync::Arc;

use super::cancellation::{self, Cancellations};
use super::handler_spec::HandlerSpec;

/// All rows of one broker.
#[derive(Debug)]
pub(crate) struct RequestTable {
    specs: Vec<HandlerSpec>,
    /// For each code the place of its row plus one; 0 for none. The highest code has four digits.
    by_code: Vec<u16>,
    /// What the row for GIVE_UP_CALL changes.
    cancellations: Arc<Cancellations>,
}

impl RequestTable {
    /// Each code has one row.
    pub(crate) fn new(mut specs: Vec<HandlerSpec>) -> Self {
        let cancellations = Arc::default();
        specs.append(&mut cancellation::handlers(&cancellations));
        let highest = specs.iter().map(|spec| spec.code as usize).max().unwrap_or(0);
        let mut by_code = vec![0; highest + 1];
        for (index, spec) in specs.iter().enumerate() {
            let slot: &mut u16 = &mut by_code[spec.code as usize];
            assert!(*slot == 0, "{:?} has two rows", spec.code);
            *slot = index as u16 + 1;
        }
        Self { specs, by_code, cancellations }
    }

    /// The row of a code from the wire.
    pub(crate) fn find(&self, code: i32) -> Option<&HandlerSpec> {
        let index = *self.by_code.get(usize::try_from(code).ok()?)?;
        self.specs.get(usize::from(index).checked_sub(1)?)
    }

    /// The codes that are served.
    pub(crate) fn codes(&self) -> impl Iterator<Item = i32> {
        self.specs.iter().map(|spec| spec.code.number())
    }

    /// The forwarded requests that their clients have given up.
    pub(super) fn cancellations(&self) -> &Arc<Cancellations> {
        &self.cancellations
    }

    /// All rows.
    #[cfg(test)]
    pub(crate) fn specs(&self) -> &[HandlerSpec] {
        &self.specs
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
