//! Draws a run's fault plan: which faults, when, and for how long.

use std::time::Duration;

use workloads::Rng;

use super::kind::Fault;
use crate::world::ClusterShape;

/// The time in which a group bootstraps. Faults in it are short, because two new replicas that cannot reach the first
/// for ten seconds form a group without its messages.
pub(super) const BOOTSTRAP_MS: u64 = 15_000;

/// How long faults hit all machines before only a majority is healed.
pub(crate) const STORM_DURATION: Duration = Duration::from_secs(10);

/// The fault number of a lost volume.
const LOST_VOLUME_NUMBER: u32 = 200;
const LOST_VOLUME_PERCENT: u64 = 40;

/// A scheduled fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Planned {
    /// The fault's number: unique in its run, and stable when other faults are left out.
    pub number: u32,
    /// When the fault is injected, in simulated milliseconds after the first request.
    pub at_ms: u64,
    /// How long it lasts.
    pub lasts_ms: u64,
    /// The kind of fault.
    pub fault: Fault,
    /// The seed for its targets and its severity.
    pub seed: u64,
}

/// Draws bursts of overlapping faults, with quiet periods between them, up to `time_ms`.
pub fn draw(mut rng: Rng, shape: ClusterShape, time_ms: u64) -> Vec<Planned> {
    let mut planned = Vec::new();
    let mut burst_at_ms = rng.between(1_000, 10_000);
    while burst_at_ms < time_ms {
        let burst_ms = rng.between(1_000, 30_000);
        for _ in 0..rng.between(1, 4) {
            let at_ms = burst_at_ms + rng.below(burst_ms);
            // Short faults hit operations in progress, long ones last longer than timeouts.
            let lasts_ms = if rng.chance(50) { rng.between(1, 2_000) } else { rng.between(1_000, 20_000) };
            let fault = *rng.pick(Fault::ALL).expect("there are faults");
            planned.push((at_ms, lasts_ms, fault, rng.next_u64()));
        }
        burst_at_ms += burst_ms + rng.between(0, 30_000);
    }
    planned.retain(|(at_ms, ..)| *at_ms < time_ms);
    if matches!(shape, ClusterShape::Founding(_)) {
        planned.retain(|(at_ms, ..)| *at_ms >= BOOTSTRAP_MS);
        planned.push((0, 0, Fault::Found, rng.next_u64()));
        for _ in 0..rng.between(0, 5) {
            let fault = *rng.pick(Fault::BOOTSTRAP_FAULTS).expect("there are faults");
            planned.push((rng.between(1, 5_000), rng.between(1, 1_000), fault, rng.next_u64()));
        }
    }
    planned.sort_by_key(|(at_ms, ..)| *at_ms);
    let numbered = (0..).zip(planned);
    numbered
        .map(|(number, (at_ms, lasts_ms, fault, seed))| Planned { number, at_ms, lasts_ms, fault, seed })
        .collect()
}

/// Draws at most one start of a replica with an empty disk, after which no operator acts.
pub fn draw_lost_volume(mut rng: Rng, time_ms: u64) -> Option<Planned> {
    rng.chance(LOST_VOLUME_PERCENT).then(|| Planned {
        number: LOST_VOLUME_NUMBER,
        at_ms: rng.between(BOOTSTRAP_MS, time_ms),
        lasts_ms: rng.between(1, 30_000),
        fault: if rng.chance(50) { Fault::Emptied } else { Fault::VolumeMissing },
        seed: rng.next_u64(),
    })
}

/// Draws up to four faults that start within [`STORM_DURATION`]. About half of them outlast it.
pub(crate) fn draw_storm(mut rng: Rng) -> Vec<Planned> {
    let (time_ms, numbers) = (STORM_DURATION.as_millis() as u64, 0..rng.below(5) as u32);
    let plan = |number| Planned {
        number,
        at_ms: rng.below(time_ms),
        lasts_ms: rng.between(1, time_ms),
        fault: *rng.pick(Fault::STORM_FAULTS).expect("there are faults"),
        seed: rng.next_u64(),
    };
    numbers.map(plan).collect()
}
