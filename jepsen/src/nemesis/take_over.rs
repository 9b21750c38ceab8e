//! Forced recoveries, and the return of the replicas that they supersede.
//!
//! The store with the longest log takes over, so no acknowledged message may be lost, and the checkers need no excuse.

use std::time::{Duration, Instant};

use workloads::Rng;
use workloads::view::Member;

use super::disk_fault::join_empty;
use super::injection::{Injection, Undo};
use super::injector::Injector;
use crate::cluster::files;
use crate::error::Result;

/// The time limit for a new generation to serve, and for a running superseded replica to retire.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay between two take-overs that gives the second a higher generation.
const GENERATION_GAP: Duration = Duration::from_millis(1_100);
/// A replica persists its group's generation once a second. Until then its store counts as outdated and may not take
/// over.
const GENERATION_SAVE_DELAY: Duration = Duration::from_secs(3);

/// Kills all replicas and lets one take over; with `has_contender`, just after another did. The others restart with
/// their old stores, retire, and are then wiped and added again.
pub(super) fn take_over(injector: &Injector, has_contender: bool, rng: &mut Rng) -> Result<Injection> {
    let cluster = &injector.cluster;
    if !cluster.topology.mode.is_raft() || cluster.is_classic() {
        return Ok(Injection::skipped("there is no Raft group"));
    }
    let members: Vec<Member> = cluster.topology.brokers().collect();
    members.iter().try_for_each(|member| cluster.server(*member).kill())?;
    let mut others = members.clone();
    rng.shuffle(&mut others);
    others.sort_by_cached_key(|member| files::log_end(&cluster.commit_log(*member)).unwrap_or(0));
    let Some(survivor) = others.pop() else { return Ok(Injection::skipped("there is no broker")) };
    let mut description = format!("n{survivor} takes over");
    if let Some(contender) = others.first().filter(|_| has_contender) {
        cluster.run_with_option(*contender, "--beginNewGroup")?;
        description.push_str(&format!(" after n{contender}"));
        injector.wait(GENERATION_GAP);
    }
    cluster.run_with_option(survivor, "--beginNewGroup")?;
    cluster.start_member(survivor)?;
    let indeterminate =
        |reason: String| Ok(Injection::indeterminate(members.clone(), reason, Undo::restart(&members)));
    if injector.wait_for_leader(TAKE_OVER_TIMEOUT) != Some(survivor) {
        return indeterminate(format!("{description}, and does not serve"));
    }
    others.iter().try_for_each(|member| cluster.start_member(*member))?;
    let deadline = Instant::now() + TAKE_OVER_TIMEOUT;
    for member in &others {
        while !injector.block_on(injector.probe.is_retired(*member)) {
            if Instant::now() > deadline || injector.is_stopping() {
                return indeterminate(format!("{description}, and n{member} does not retire"));
            }
            injector.wait(Duration::from_millis(100));
        }
    }
    // Clients try the retired replicas meanwhile.
    injector.wait(Duration::from_secs(2));
    for member in others {
        if let Some(reason) = join_empty(injector, survivor, member)? {
            return indeterminate(reason);
        }
    }
    injector.wait(GENERATION_SAVE_DELAY);
    Ok(Injection::installed(
        members.clone(),
        format!("{description}; the others retire, and join again"),
        Undo::default(),
    ))
}
