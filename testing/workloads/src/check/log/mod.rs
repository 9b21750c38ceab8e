//! The log checker: seven rules, linear but for sorting, exact because every value is unique and
//! every position is read at the end.
//!
//! 1. one value per (queue, offset), one offset per value;
//! 2. all replicas and all readers agree at every offset, and there are no holes but where the mode may leave offsets out;
//! 3. every acknowledged value is at the offset of its acknowledgement, in every final drain;
//! 4. nothing is read that was never sent, or that was definitely refused;
//! 5. a send acknowledged before another began has the smaller offset;
//! 6. a tail read that began after an acknowledgement includes it, messages that a session got stay,
//!    and no read has a message that is missing in the final log;
//! 7. a send of unknown outcome that appears is bounded only from below, else it is ignored.
//!
//! Rules 1 to 4 are in `places`, 5 and 6 in `moments`; both treat unknown outcomes by rule 7.

mod input;
mod ordering;
mod positions;

pub use input::{Drain, LogHistory, LogRules, ReadOp, SendOp};

use crate::check::Finding;

/// Judges a history.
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
