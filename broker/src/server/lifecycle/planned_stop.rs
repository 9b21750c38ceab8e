//! The planned stop of a replica: it transfers leadership, and forwards requests until clients have moved.
//!
//! A producer sends to the address that it knows as broker id 0 until its next route refresh, which no response can trigger.
//! Without this wait its sends would fail until then. Through a group address (a load balancer or virtual IP) a producer may
//! be connected to any replica, so every stopping replica points the routes at the leader and waits likewise. gRPC clients
//! have no other address, so the replica then serves until its virtual IP or load balancer has moved away.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::grpc::GrpcEndpoint;
use crate::log::raft::RaftReplica;
use crate::parts::BrokerParts;
use crate::request::{Forwarder, Listeners};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A stop continues when no producer is connected, and no request was forwarded for this long.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1_000);
/// How long a stop waits for another leader if there is none.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(1);
/// The most leadership transfers of one stop: a group that is stopped as a whole would otherwise pass the leadership in a circle.
const TRANSFERS_MAX: u32 = 2;
/// How long a stop waits for a virtual IP to leave. keepalived needs up to three failed checks, which are a second apart or more.
const VIRTUAL_IP_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets the brokers of one process wait until all have redirected their remoting clients. Each holds a receiver until then.
#[derive(Debug, Clone, Default)]
pub(crate) struct RedirectBarrier(tokio::sync::watch::Sender<()>);

/// Returns when the broker may stop.
pub(crate) async fn transfer_and_drain(
    parts: &BrokerParts,
    forwarder: &Forwarder,
    listeners: &Listeners,
    grpc: Option<&GrpcEndpoint>,
    redirects: &RedirectBarrier,
) {
    let redirect_guard = redirects.0.subscribe();
    redirect_remoting_clients(parts, forwarder).await;
    drop(redirect_guard);
    // Wait for the others: one ready broker keeps a virtual IP here, so a stopped broker's routes would lead to a closed port.
    redirects.0.closed().await;
    // A failed check moves a virtual IP, and makes some balancers reset connections. So the remoting clients leave first.
    let drained_at = parts.health.close();
    release_virtual_ip(parts, listeners, grpc).await;
    let left = drained_at.saturating_duration_since(tokio::time::Instant::now());
    if !left.is_zero() {
        tracing::info!(
            ?left,
            "serving until the load balancer has noticed that /readyz fails; a second signal ends the wait"
        );
        tokio::time::sleep(left).await;
    }
}

/// Serves until the group's address has left this machine.
async fn release_virtual_ip(parts: &BrokerParts, listeners: &Listeners, grpc: Option<&GrpcEndpoint>) {
    let config = parts.config.get();
    let Ok(ip) = config.raft.group_address.trim().parse().map(|address: SocketAddr| address.ip()) else {
        return;
    };
    // These belong to a load balancer on this machine, and never move.
    if ip.is_loopback() || ip == parts.identity.address.ip() {
        return;
    }
    // Reset now: once the address has moved, no close reaches a client, and a later send on its idle connection would fail.
    if parts.env.network.has_ip(ip) {
        listeners.reset_connections_at_ip(ip);
    }
    let deadline = parts.runtime.now() + VIRTUAL_IP_TIMEOUT.min(config.raft.hand_over_wait.duration());
    while parts.runtime.now() < deadline && parts.env.network.has_ip(ip) {
        grpc.into_iter().for_each(GrpcEndpoint::refuse_receives_unless_ready);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn redirect_remoting_clients(parts: &BrokerParts, forwarder: &Forwarder) {
    let wait = parts.config.get().raft.hand_over_wait.duration();
    let deadline = parts.runtime.now() + wait;
    let withdrawn_at = parts.config.get().has_shared_client_address().then(|| {
        parts.metadata.registration.withdraw_group_address();
        parts.runtime.now()
    });
    // A replica that becomes the leader again while it waits transfers the leadership again.
    for _ in 0..TRANSFERS_MAX {
        let Some(replica) = parts.log.replica() else { return };
        if !replica.transfer_before_stop().await {
            return;
        }
        wait_for_clients(parts, forwarder, wait, deadline, withdrawn_at).await;
        if !parts.log.is_leader() || parts.runtime.now() >= deadline {
            return;
        }
    }
}

/// Explains the wait to the operator, who sees nothing else for half a minute. A producer that has sent no heartbeat yet is not
/// counted.
fn log_wait(parts: &BrokerParts, wait: Duration) {
    let producers = parts.clients.connected.read().producer_count();
    let seconds = wait.as_secs();
    tracing::info!(
        producers,
        "another replica leads. Producers keep sending here until they refresh their routes, so their messages are forwarded for up to {seconds} s (handOverWaitTimeSeconds). A second signal ends the wait, and sends may then fail"
    );
}

/// Waits until no client's route leads its sends here any more, or there is no other leader.
async fn wait_for_clients(
    parts: &BrokerParts,
    forwarder: &Forwarder,
    wait: Duration,
    deadline: Instant,
    withdrawn_at: Option<Instant>,
) {
    let started = parts.runtime.now();
    let mut last_forwarded = (forwarder.forwarded_count(), started);
    let mut last_followed = started;
    let mut is_logged = false;
    loop {
        let now = parts.runtime.now();
        let follower_since = parts.log.replica().and_then(RaftReplica::follower_since);
        if follower_since.is_some() {
            last_followed = now;
        }
        // Since then the routes lead to the new leader, and no longer through the group address.
        let rerouted_since = follower_since.map(|since| since.max(withdrawn_at.unwrap_or(since)));
        let until = rerouted_since.map_or(last_followed + SUCCESSOR_TIMEOUT, |since| since + wait);
        if now >= until.min(deadline) || parts.log.is_leader() {
            return;
        }
        let forwarded_count = forwarder.forwarded_count();
        if forwarded_count != last_forwarded.0 {
            last_forwarded = (forwarded_count, now);
        }
        // A producer keeps its connection when it moves to the new leader, so its move cannot be detected.
        let has_producers = parts.clients.connected.read().has_producers();
        if !is_logged && follower_since.is_some() && (has_producers || last_forwarded.1 > started) {
            log_wait(parts, wait);
            is_logged = true;
        }
        if follower_since.is_some() && !has_producers && now >= last_forwarded.1 + IDLE_TIMEOUT {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
