//! The phases that need a Raft group of the run's own: orderly restarts, and the kill of the leader.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use futures_util::future::try_join_all;
use protocol::body::RaftStatusBody;

use super::WAIT_MAX;
use super::consumer::Consumer;
use super::cost::wait_until_idle;
use super::producers::{TopicKind, send};
use super::sessions::LiteSessions;
use crate::cluster::{LocalCluster, REPLICAS};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Stops a replica with SIGTERM and starts it again. It serves when it has applied all that was committed, and takes a message.
pub(super) async fn restart(
    role: &str,
    cluster: &mut LocalCluster,
    number: usize,
    sessions: &LiteSessions<'_>,
) -> anyhow::Result<()> {
    let committed =
        cluster.status(cluster.leader().await?).await.context("the leader does not answer")?.committed;
    let started = Instant::now();
    cluster.terminate(number).await?;
    let stop = started.elapsed();
    cluster.restart_killed()?;
    let has_all = |status: &RaftStatusBody| status.applied >= committed && !status.leader.is_empty();
    let replica = wait_for_replica(cluster, &[number], has_all)
        .await
        .with_context(|| format!("starting the {role}"))?;
    send(sessions, replica, TopicKind::Ordinary, 0, 0..1).await?;
    let both = started.elapsed();
    println!("restart of the {role}: stop {stop:.2?}, start {:.2?}, together {both:.2?}", both - stop);
    wait_until_idle(&cluster.pids()).await
}

/// Kills the leader. Each client then connects to one of the other replicas, and pops without a new subscription. Returns the new
/// leader.
pub(super) async fn kill_leader(
    cluster: &mut LocalCluster,
    consumers: &mut [Consumer<'_>],
) -> anyhow::Result<SocketAddr> {
    let leader = cluster.leader().await?;
    let others = [1, 2].map(|step| (leader + step) % REPLICAS);
    let addresses = [cluster.address(others[0])?, cluster.address(others[1])?];
    let started = Instant::now();
    cluster.kill(leader)?;
    let resuming =
        consumers.iter_mut().zip(addresses.iter().cycle()).map(|(consumer, at)| consumer.resume(*at));
    let mut waits: Vec<Duration> =
        try_join_all(resuming).await?.into_iter().map(|received_at| received_at - started).collect();
    waits.sort_unstable();
    let [first, median, last] = [0, waits.len() / 2, waits.len() - 1].map(|nth| waits[nth].as_millis());
    println!("kill to next delivery: first client {first} ms, median {median} ms, last client {last} ms");
    cluster.kill_and_wait(leader).await?;
    wait_for_replica(cluster, &others, |status| status.ready).await.context("waiting for the new leader")
}

/// Waits until one of these replicas has such a status, and returns its address.
async fn wait_for_replica(
    cluster: &LocalCluster,
    replicas: &[usize],
    is_found: impl Fn(&RaftStatusBody) -> bool,
) -> anyhow::Result<SocketAddr> {
    let end = Instant::now() + WAIT_MAX;
    while Instant::now() < end {
        for number in replicas {
            if cluster.status(*number).await.as_ref().is_some_and(&is_found) {
                return cluster.address(*number);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("timed out after {WAIT_MAX:?}")
}
