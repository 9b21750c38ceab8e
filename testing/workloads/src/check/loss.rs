//! Measures and excuses the losses that weaker modes document.
//!
//! A lost message that was acknowledged within the documented window before a power cut counts as a send of unknown
//! outcome. A loss outside the window remains an anomaly.

use std::collections::HashMap;

use super::log::LogHistory;
use super::spans::{FaultEffect, FaultSpan};
use super::{Excuse, Finding, Incidents};

/// How long after its start a fault may be recorded.
const RECORDING_DELAY_US: u64 = 2_000_000;

/// A mode's durability guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Nothing acknowledged is ever lost.
    NoLoss,
    /// Messages that were acknowledged in this time before the fault may be lost.
    MayLoseTail {
        /// Length of the window.
        window_ms: u64,
    },
}

/// The start and end times of power cuts, and of overlapping faults, which may have blocked flushes since their start.
pub fn power_cuts(incidents: &Incidents) -> Vec<u64> {
    let counts = |span: &&FaultSpan| {
        span.effect.is_some()
            && incidents.has_fault(
                &[FaultEffect::PowerCut],
                span.from,
                span.to.saturating_add(RECORDING_DELAY_US),
            )
    };
    incidents
        .spans
        .iter()
        .filter(counts)
        .flat_map(|span| [span.from, span.to])
        .filter(|at| *at < u64::MAX)
        .collect()
}

/// Removes the documented losses from a history, and reports their number and age.
pub fn excuse_losses(
    mut history: LogHistory,
    durability: Durability,
    faults: &[u64],
) -> (LogHistory, Finding) {
    let mut finding = Finding::new("documented loss");
    let Durability::MayLoseTail { window_ms } = durability else { return (history, finding) };
    let mut present: HashMap<u64, ()> = HashMap::new();
    for drain in &history.drains {
        present.extend(drain.values.iter().flatten().map(|value| (*value, ())));
    }
    let (mut lost, mut oldest) = (0_u64, 0_u64);
    for sent in &mut history.sends {
        let (Some(returned), Some(_)) = (sent.returned, sent.placement) else { continue };
        if present.contains_key(&sent.value) {
            continue;
        }
        let age = faults
            .iter()
            .filter(|at| returned <= **at + RECORDING_DELAY_US)
            .map(|at| at.saturating_sub(returned))
            .min();
        if let Some(age) = age.filter(|age| *age <= window_ms * 1_000) {
            sent.placement = None;
            sent.returned = None;
            lost += 1;
            finding.record_excuse(Excuse::PowerCut);
            oldest = oldest.max(age);
        }
    }
    finding.set_metric("lost as documented", lost);
    finding.set_metric("oldest lost, ms before the fault", oldest / 1_000);
    finding.set_metric("window, ms", window_ms);
    if lost > 0 {
        // Drop earlier reads: they may have seen lost messages whose offsets were then reused.
        let last = faults.iter().copied().max().unwrap_or(0);
        history.reads.retain(|seen| seen.invoked > last + RECORDING_DELAY_US);
    }
    (history, finding)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Verdict;
    use crate::check::log::{Drain, LogRules, SendOp, check};
    use crate::history::Placement;

    fn run(returned: u64) -> LogHistory {
        let sent = |value, offset, returned| SendOp {
            value,
            queue: 0,
            invoked: returned - 1,
            returned: Some(returned),
            placement: Some(Placement { queue: 0, offset, physical: offset }),
            refused: false,
        };
        LogHistory {
            sends: vec![sent(1, 0, 10), sent(2, 1, returned)],
            reads: vec![],
            drains: vec![Drain { source: "n0".to_owned(), queue: 0, first: 0, values: vec![Some(1)] }],
        }
    }

    #[test]
    fn a_loss_inside_the_window_is_measured_and_one_outside_stays_a_loss() {
        let durability = Durability::MayLoseTail { window_ms: 500 };
        let (excused, finding) = excuse_losses(run(9_900_000), durability, &[10_000_000]);
        assert_eq!(finding.count_of("lost as documented"), 1);
        assert_eq!(finding.count_of("oldest lost, ms before the fault"), 100);
        assert_eq!(check(&excused, LogRules::default()).verdict, Verdict::Valid);
        let (unchanged, finding) = excuse_losses(run(9_000_000), durability, &[10_000_000]);
        assert_eq!(finding.count_of("lost as documented"), 0);
        assert_eq!(check(&unchanged, LogRules::default()).verdict, Verdict::Invalid);
    }

    #[test]
    fn a_mode_without_loss_is_excused_nothing() {
        let (unchanged, _) = excuse_losses(run(9_999_999), Durability::NoLoss, &[10_000_000]);
        assert_eq!(unchanged, run(9_999_999));
    }

    #[test]
    fn a_kill_loses_nothing_unless_a_power_cut_follows() {
        let cut =
            Incidents::none(crate::view::Mode::RaftAsync).with_fault("power-all", &[0], 5_000_000, 6_000_000);
        let times = |healed| power_cuts(&cut.clone().with_fault("kill-all", &[0], 1, healed));
        assert_eq!(times(2_999_999), [5_000_000, 6_000_000]);
        assert!(times(3_000_000).contains(&1));
    }
}
