//! Process faults: kill, pause, graceful stop, and rolling restart.

use std::time::{Duration, Instant};

use workloads::view::Member;

use super::injection::{Injection, Undo};
use super::injector::Injector;
use crate::error::Result;
use crate::schedule::Release;

/// How long a server has to exit after SIGTERM before it is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

/// How long a rolling restart waits for a restarted replica to respond.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// How long each mixed-release phase lasts: the restarted replica first follows, then leads.
const MIXED_RELEASE_TIME: Duration = Duration::from_secs(2);

/// Sends SIGKILL to the members.
pub(super) fn kill(injector: &Injector, members: &[Member]) -> Result<Injection> {
    let alive = alive(injector, members);
    for member in &alive {
        injector.cluster.server(*member).kill()?;
    }
    injector.record_slave_log_end(&alive)?;
    Ok(injection(&alive, "SIGKILL", Undo::restart(&alive)))
}

/// Sends SIGSTOP to the members.
pub(super) fn pause(injector: &Injector, members: &[Member]) -> Result<Injection> {
    let alive = alive(injector, members);
    for member in &alive {
        injector.cluster.server(*member).pause()?;
    }
    let undo = Undo { resume: alive.clone(), ..Undo::default() };
    Ok(injection(&alive, "SIGSTOP", undo))
}

/// Sends SIGTERM to the members.
pub(super) fn stop(injector: &Injector, members: &[Member]) -> Result<Injection> {
    let alive = alive(injector, members);
    let mut description = "SIGTERM".to_owned();
    for member in &alive {
        let started = Instant::now();
        let graceful = injector.cluster.server(*member).stop(GRACE_PERIOD)?;
        let exit = if graceful { "went" } else { "had to be killed" };
        description.push_str(&format!(", n{member} {exit} after {} ms", started.elapsed().as_millis()));
    }
    Ok(injection(&alive, &description, Undo::restart(&alive)))
}

/// Restarts the brokers one at a time, the leader last. Each restarts on `release`, if given.
pub(super) fn rolling_restart(injector: &Injector, release: Option<Release>) -> Result<Injection> {
    let roles = injector.roles();
    let mut order: Vec<Member> = roles.brokers.clone();
    // Brokers that are already down go first, or the next stop would lose the quorum.
    let running = alive(injector, &order);
    order.sort_by_key(|member| (running.contains(member), Some(*member) == roles.leader));
    let mut description = format!("in the order {order:?}");
    for member in order.clone() {
        let graceful = injector.cluster.server(member).stop(GRACE_PERIOD)?;
        release.into_iter().for_each(|release| injector.cluster.install(member, release));
        injector.cluster.start_member(member)?;
        let deadline = Instant::now() + RESTART_TIMEOUT;
        while injector.role(member).is_none() {
            if Instant::now() > deadline || injector.is_stopping() {
                return Ok(Injection::indeterminate(
                    order,
                    format!("{description}; n{member} is not back"),
                    Undo::default(),
                ));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        if !graceful {
            description.push_str(&format!("; n{member} had to be killed"));
        }
        if release.is_some() {
            injector.wait(MIXED_RELEASE_TIME);
            transfer_leader_to(injector, member);
            injector.wait(MIXED_RELEASE_TIME);
        }
    }
    Ok(Injection::installed(order, description, Undo::default()))
}

/// Asks a replica to take the leadership, so that replicas of the other release have to read what it writes.
fn transfer_leader_to(injector: &Injector, member: Member) {
    if injector.cluster.topology.mode.is_raft() {
        injector.block_on(injector.probe.transfer_leader(member, &injector.cluster.topology.name(member)));
    }
}

/// Those of `members` that have a process, even a frozen one.
pub(super) fn alive(injector: &Injector, members: &[Member]) -> Vec<Member> {
    let is_running = |member: &Member| injector.cluster.server(*member).pid().is_some();
    members.iter().copied().filter(is_running).collect()
}

fn injection(targets: &[Member], description: &str, undo: Undo) -> Injection {
    if targets.is_empty() {
        return Injection::skipped("all targets were down already");
    }
    Injection::installed(targets.to_vec(), description, undo)
}
