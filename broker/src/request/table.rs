//! The request table: request code → handler.

use std::sync::Arc;

use super::cancellation::{self, Cancellations};
use super::handler_spec::HandlerSpec;

#[derive(Debug)]
pub(crate) struct RequestTable {
    specs: Vec<HandlerSpec>,
    /// For each code its index in `specs` plus one; 0 for none. The highest code has four digits.
    by_code: Vec<u16>,
    /// The state of the GIVE_UP_CALL handler.
    cancellations: Arc<Cancellations>,
}

impl RequestTable {
    /// Panics if a code has two handlers.
    pub(crate) fn new(mut specs: Vec<HandlerSpec>) -> Self {
        let cancellations = Arc::default();
        specs.append(&mut cancellation::handlers(&cancellations));
        let highest = specs.iter().map(|spec| spec.code as usize).max().unwrap_or(0);
        let mut by_code = vec![0; highest + 1];
        for (index, spec) in specs.iter().enumerate() {
            let slot: &mut u16 = &mut by_code[spec.code as usize];
            assert!(*slot == 0, "{:?} has two handlers", spec.code);
            *slot = index as u16 + 1;
        }
        Self { specs, by_code, cancellations }
    }

    pub(crate) fn find(&self, code: i32) -> Option<&HandlerSpec> {
        let index = *self.by_code.get(usize::try_from(code).ok()?)?;
        self.specs.get(usize::from(index).checked_sub(1)?)
    }

    pub(crate) fn codes(&self) -> impl Iterator<Item = i32> {
        self.specs.iter().map(|spec| spec.code.number())
    }

    pub(super) fn cancellations(&self) -> &Arc<Cancellations> {
        &self.cancellations
    }

    #[cfg(test)]
    pub(crate) fn specs(&self) -> &[HandlerSpec] {
        &self.specs
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
