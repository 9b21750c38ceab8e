//! Forced recoveries, and the return of the replicas that they supersede.
//!
//! The store with the longest log takes over, so no acknowledged message may be lost, and the checkers need no excuse.

use std::time::{Duration, Instant};

use workloads::Dice;
use workloads::view::Member;

use super::act::{Struck, Undo};
use super::damage::join_empty;
use super::injector::Injector;
use crate::cluster::files;
use crate::error::Result;

/// Within this time a new generation serves, and a superseded replica that runs is retired.
const WITHIN: Duration = Duration::from_secs(30);
/// A take-over so much later has the later generation.
const LATER: Duration = Duration::from_millis(1_100);
/// A replica saves its group's generation once a second. Until then its store counts as outdated, and may not take over.
const GENERATION_SAVED: Duration = Duration::from_secs(3);

/// Kills all replicas, and lets one take over. With `has_rival`, another has taken over just before. The others then start with their
/// old stores, and are emptied and added again when they have retired.
pub(super) fn take_over(injector: &Injector, has_rival: bool, dice: &mut Dice) -> Result<Struck> {
    let cluster = &injector.cluster;
    if !cluster.plan.mode.is_raft() || cluster.is_classic() {
        return Ok(Struck::skipped("there is no Raft group"));
    }
    let members: Vec<Member> = cluster.plan.brokers().collect();
    members.iter().try_for_each(|member| cluster.server_of(*member).kill())?;
    let mut others = members.clone();
    dice.shuffle(&mut others);
    others.sort_by_cached_key(|member| files::log_end(&cluster.commit_log(*member)).unwrap_or(0));
    let Some(survivor) = others.pop() else { return Ok(Struck::skipped("there is no broker")) };
    let mut what = format!("n{survivor} takes over");
    if let Some(rival) = others.first().filter(|_| has_rival) {
        cluster.run_with(*rival, "--beginNewGroup")?;
        what.push_str(&format!(" after n{rival}"));
        injector.wait(LATER);
    }
    cluster.run_with(survivor, "--beginNewGroup")?;
    cluster.start_member(survivor)?;
    let failed = |why: String| Ok(Struck::indeterminate(members.clone(), why, Undo::starting(&members)));
    if injector.wait_for_leader(WITHIN) != Some(survivor) {
        return failed(format!("{what}, and does not serve"));
    }
    others.iter().try_for_each(|member| cluster.start_member(*member))?;
    let deadline = Instant::now() + WITHIN;
    for member in &others {
        while !injector.block_on(injector.probe.is_retired(*member)) {
            if Instant::now() > deadline || injector.stopping() {
                return failed(format!("{what}, and n{member} does not retire"));
            }
            injector.wait(Duration::from_millis(100));
        }
    }
    // Clients try the retired replicas meanwhile.
    injector.wait(Duration::from_secs(2));
    for member in others {
        if let Some(why) = join_empty(injector, survivor, member)? {
            return failed(why);
        }
    }
    injector.wait(GENERATION_SAVED);
    Ok(Struck::installed(
        members.clone(),
        format!("{what}; the others retire, and join again"),
        Undo::default(),
    ))
}
