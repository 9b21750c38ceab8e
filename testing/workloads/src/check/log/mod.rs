//! The log checker. It takes linear time apart from sorting, and is exact because every value is unique and every
//! offset is read at the end. Its rules:
//!
//! 1. each (queue, offset) has one value, and each value one offset;
//! 2. all replicas and readers agree at every offset, with no holes unless the mode allows gaps;
//! 3. every acknowledged value is at its acknowledged offset in every final drain;
//! 4. nothing is read that was never sent, or was definitely rejected;
//! 5. a send acknowledged before another was invoked has the smaller offset;
//! 6. a tail read includes every send acknowledged before it, a session never loses a message that it has read, and
//!    every message read is in the final log;
//! 7. a send of unknown outcome is ignored unless it appears, and then only its invocation time constrains it.
//!
//! Rules 1 to 4 are in `positions`, 5 and 6 in `ordering`; both apply rule 7.

mod input;
mod ordering;
mod positions;

pub use input::{Drain, LogHistory, LogRules, ReadOp, SendOp};

use crate::check::Finding;

/// Checks a history.
pub fn check(history: &LogHistory, rules: LogRules) -> Finding {
    let mut finding = Finding::new("log");
    let acked = history.sends.iter().filter(|sent| sent.placement.is_some()).count();
    finding.set_metric("sends", history.sends.len() as u64);
    finding.set_metric("acknowledged", acked as u64);
    finding.set_metric("reads", history.reads.len() as u64);
    if acked == 0 {
        finding.add_inconclusive("nothing acknowledged", || {
            "a run that wrote nothing proves nothing".to_owned()
        });
    }
    let positions = positions::check(history, rules, &mut finding);
    ordering::check(history, &positions, rules, &mut finding);
    finding
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
