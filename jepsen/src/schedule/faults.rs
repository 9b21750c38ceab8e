//! The fault plan: which faults, when, and for how long.
//!
//! Targets depend on which broker leads at the time. So each step has a seed instead of a node: the same seed and roles
//! give the same targets.

use workloads::Rng;

use super::kind::FaultKind;

/// The timing parameters of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultTiming {
    /// Length of the main phase.
    pub time_ms: u64,
    /// The mean time between the starts of faults. Each interval varies by up to half.
    pub interval_ms: u64,
    /// The time before the first fault.
    pub warmup_ms: u64,
}

impl FaultTiming {
    /// A timing that fits several faults into a run of `time_ms`.
    pub fn for_duration(time_ms: u64) -> Self {
        let interval_ms = (time_ms / 6).clamp(4_000, 20_000);
        Self { time_ms, interval_ms, warmup_ms: (time_ms / 8).min(5_000) }
    }
}

/// One planned fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    /// Number of the fault.
    pub id: u32,
    /// Milliseconds after the start of the main phase.
    pub at_ms: u64,
    /// What to do.
    pub kind: FaultKind,
    /// How long until it is undone.
    pub duration_ms: u64,
    /// The seed for choosing targets and intensity.
    pub seed: u64,
}

/// All faults of a run, ordered by start time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultPlan {
    /// The steps.
    pub steps: Vec<PlannedFault>,
}

impl FaultPlan {
    /// Faults of the given kinds one after the other, never two at once.
    pub fn sequential(kinds: &[FaultKind], timing: FaultTiming, rng: &Rng) -> Self {
        let mut rng = rng.fork("faults");
        let mut steps = Vec::new();
        let mut at_ms = timing.warmup_ms;
        for (id, kind) in (0_u32..).zip(kinds.iter().copied().cycle()) {
            let duration_ms = jittered(&mut rng, kind.default_duration_ms(timing.interval_ms / 2));
            if kinds.is_empty() || at_ms + duration_ms + timing.warmup_ms / 2 > timing.time_ms {
                break;
            }
            steps.push(PlannedFault { id, at_ms, kind, duration_ms, seed: rng.next_u64() });
            at_ms += duration_ms.max(1_000) + jittered(&mut rng, timing.interval_ms / 2);
        }
        Self { steps }
    }

    /// Bursts of random overlapping faults, with quiet periods between them.
    pub fn mixed(kinds: &[FaultKind], timing: FaultTiming, rng: &Rng) -> Self {
        let mut rng = rng.fork("mix");
        let mut steps = Vec::new();
        let mut burst_at_ms = timing.warmup_ms;
        let mut id = 0;
        while burst_at_ms + timing.interval_ms < timing.time_ms {
            let burst_ms = jittered(&mut rng, timing.interval_ms);
            for _ in 0..rng.between(1, 3) {
                let Some(kind) = rng.pick(kinds).copied() else { return Self { steps } };
                let at_ms = burst_at_ms + rng.below(burst_ms / 2 + 1);
                let duration_ms = jittered(&mut rng, kind.default_duration_ms(burst_ms / 2)).min(burst_ms);
                steps.push(PlannedFault { id, at_ms, kind, duration_ms, seed: rng.next_u64() });
                id += 1;
            }
            burst_at_ms += 2 * burst_ms;
        }
        steps.sort_by_key(|step| (step.at_ms, step.id));
        Self { steps }
    }
}

/// A random number from 0.5 to 1.5 times `mean`.
fn jittered(rng: &mut Rng, mean: u64) -> u64 {
    mean / 2 + rng.below(mean + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::kind::{FaultTarget, PartitionKind};

    const KINDS: &[FaultKind] = &[
        FaultKind::Kill(FaultTarget::Leader),
        FaultKind::Partition(PartitionKind::Leader),
        FaultKind::RollingRestart,
    ];

    #[test]
    fn a_seed_repeats_its_plan() {
        let timing = FaultTiming::for_duration(300_000);
        for plan in [FaultPlan::sequential, FaultPlan::mixed] {
            assert_eq!(plan(KINDS, timing, &Rng::new(5)), plan(KINDS, timing, &Rng::new(5)));
            assert_ne!(plan(KINDS, timing, &Rng::new(5)), plan(KINDS, timing, &Rng::new(6)));
        }
    }

    #[test]
    fn sequential_faults_never_overlap_and_end_before_the_run_does() {
        for seed in 0..50 {
            for time_ms in [20_000, 60_000, 300_000] {
                let timing = FaultTiming::for_duration(time_ms);
                let plan = FaultPlan::sequential(KINDS, timing, &Rng::new(seed));
                assert!(!plan.steps.is_empty(), "no fault in {time_ms} ms");
                assert!(plan.steps[0].at_ms >= timing.warmup_ms);
                for pair in plan.steps.windows(2) {
                    assert!(pair[0].at_ms + pair[0].duration_ms < pair[1].at_ms);
                }
                let last = plan.steps[plan.steps.len() - 1];
                assert!(last.at_ms + last.duration_ms < time_ms);
            }
        }
    }

    #[test]
    fn a_mix_overlaps_and_leaves_quiet_times() {
        let timing = FaultTiming::for_duration(300_000);
        let plan = FaultPlan::mixed(KINDS, timing, &Rng::new(3));
        let overlaps =
            plan.steps.windows(2).filter(|pair| pair[0].at_ms + pair[0].duration_ms > pair[1].at_ms);
        assert!(overlaps.count() > 0);
        assert!(
            plan.steps.windows(2).any(|pair| pair[1].at_ms > pair[0].at_ms + pair[0].duration_ms + 2_000)
        );
    }

    #[test]
    fn no_kinds_make_no_plan() {
        let timing = FaultTiming::for_duration(60_000);
        assert!(FaultPlan::sequential(&[], timing, &Rng::new(1)).steps.is_empty());
        assert!(FaultPlan::mixed(&[], timing, &Rng::new(1)).steps.is_empty());
    }
}
