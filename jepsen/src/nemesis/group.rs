//! Faults of the group itself: replacing a replica, moving to another site, deleting under a lagging one.

use std::time::Duration;

use workloads::Dice;

use super::act::{Struck, Undo};
use super::injector::{Injector, MASTER};
use super::targets::{Scene, pick};
use crate::cluster::Retention;
use crate::error::Result;
use crate::schedule::Target;

/// A master that stops in order has ended within this time.
const STOPS_WITHIN: Duration = Duration::from_secs(20);
/// While a group forms on a classic store, so many replicas are killed, each within this time after the last.
const KILLS_WHILE_FOUNDING: u32 = 6;
const FOUNDING_MS: u64 = 1_500;
/// How long a group that moves works at each site.
const AT_EACH_SITE: Duration = Duration::from_secs(1);

/// Takes a running follower out of the group, wipes its disk and lets it join again as a new replica.
pub(super) fn replace(injector: &Injector, scene: &Scene, dice: &mut Dice) -> Result<Struck> {
    let Ok(followers) = pick(Target::Follower, scene, dice) else {
        return Ok(Struck::skipped("there is no follower"));
    };
    let member = followers[0];
    Ok(match super::damage::rebuild(injector, member)? {
        None => {
            let what = format!("n{member} left and joined again with an empty disk");
            Struck::installed(vec![member], what, Undo::default())
        }
        Some(why) => Struck::indeterminate(vec![member], why, Undo::starting(&[member])),
    })
}

/// Makes a follower a standby, moves the group there, and back.
pub(super) fn move_site(injector: &Injector, scene: &Scene, dice: &mut Dice) -> Struck {
    let plan = &injector.cluster.plan;
    let Some(followers) = pick(Target::Follower, scene, dice).ok().filter(|_| plan.mode.is_raft()) else {
        return Struck::skipped("there is no follower of a Raft group");
    };
    let far = plan.name(followers[0]);
    let near = scene.brokers.iter().map(|member| plan.name(*member)).filter(|name| *name != far);
    match injector.block_on(injector.probe.move_there_and_back(&Vec::from_iter(near), &far, AT_EACH_SITE)) {
        Ok(()) => Struck::installed(followers, format!("the group moved to {far} and back"), Undo::default()),
        Err(why) => Struck::indeterminate(followers, why, Undo::default()),
    }
}

/// Makes the single master's store the beginning of a group. Meanwhile random replicas are killed and started again.
pub(super) fn found(injector: &Injector, dice: &mut Dice) -> Result<Struck> {
    let cluster = &injector.cluster;
    if !cluster.is_classic() {
        return Ok(Struck::skipped("the group was founded before"));
    }
    cluster.server_of(MASTER).stop(STOPS_WITHIN)?;
    cluster.found()?;
    let members: Vec<_> = cluster.plan.brokers().collect();
    let mut what = "n0 is the first replica of a group; killed meanwhile:".to_owned();
    for _ in 0..KILLS_WHILE_FOUNDING {
        members.iter().try_for_each(|member| cluster.start_member(*member))?;
        let after = dice.below(FOUNDING_MS);
        std::thread::sleep(Duration::from_millis(after));
        let killed = dice.pick(&members).copied().unwrap_or(MASTER);
        cluster.server_of(killed).kill()?;
        what.push_str(&format!(" n{killed} after {after} ms"));
    }
    Ok(Struck::installed(members.clone(), what, Undo::starting(&members)))
}

/// Stops a follower, and lets the others delete old files.
pub(super) fn retention_lag(injector: &Injector, scene: &Scene, dice: &mut Dice) -> Result<Struck> {
    if injector.cluster.settings.retention != Retention::AtOnce {
        return Ok(Struck::skipped("no file expires in this run"));
    }
    let Ok(followers) = pick(Target::Follower, scene, dice) else {
        return Ok(Struck::skipped("there is no follower"));
    };
    let lagging = followers[0];
    let first = |member| first_kept(injector, member);
    let others: Vec<_> = scene.brokers.iter().copied().filter(|member| *member != lagging).collect();
    let before: Vec<_> = others.iter().map(|member| first(*member)).collect();
    injector.cluster.server_of(lagging).kill()?;
    injector.wait(Duration::from_secs(3));
    for member in &others {
        injector.block_on(injector.probe.delete_expired(*member));
    }
    injector.wait(Duration::from_secs(2));
    let after: Vec<_> = others.iter().map(|member| first(*member)).collect();
    let what = format!("n{lagging} is down while the others' logs begin at {after:?} instead of {before:?}");
    if after == before {
        return Ok(Struck::indeterminate(vec![lagging], what, Undo::starting(&[lagging])));
    }
    Ok(Struck::installed(vec![lagging], what, Undo::starting(&[lagging])))
}

/// The first position that a replica's files hold.
pub(super) fn first_kept(injector: &Injector, member: u32) -> u64 {
    let names = std::fs::read_dir(injector.cluster.commit_log(member)).into_iter().flatten();
    let starts = names.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    starts.min().unwrap_or(0)
}
