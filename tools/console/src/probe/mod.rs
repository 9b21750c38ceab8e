//! Measures availability as applications see it: once a second, it sends a message to each writable broker name and
//! reads it back. With `probeGrpcAddress`, it does so over both protocols at once.
//!
//! `results` tracks these broker names, and counts the outcomes. Invariant: an attempt ends within its second, so each
//! failure stands for one second of unavailability.

mod grpc_probe;
mod results;

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use futures_util::future::{join, join_all};
use net::Network;
use protocol::topic::SELF_TEST;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use trireme_client::{Client, ClientError, Probe, TopicRouteData};

use grpc_probe::GrpcProbe;
use results::ProbeOutcome;
pub(crate) use results::{Availability, ProbeResults};

use crate::config::ConsoleKeys;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::monitor::now_ms;

/// The time between attempts, and also their timeout.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The probe of each protocol.
struct Probes {
    remoting: Probe,
    grpc: Option<GrpcProbe>,
}

/// Starts probing, which ends with `tasks`.
pub(crate) fn start(
    console: &Arc<Console>,
    keys: &ConsoleKeys,
    network: &Network,
    tasks: &Tasks,
) -> Result<(), ConsoleError> {
    let (client, console) = (Client::start(console.session.client_config()?)?, Arc::clone(console));
    let probes = Probes {
        remoting: Probe::new(&client, PROBE_INTERVAL),
        grpc: GrpcProbe::new(keys, network, client.id()),
    };
    tasks.spawn("probe", |shutdown| async move {
        // Separate loops, so that a hung name server delays no attempt.
        let work = join(follow_routes(&console, &client), make_attempts(&console, &probes, client.id()));
        let _ = shutdown.token().run_until_cancelled(Box::pin(work)).await;
        client.stop().await;
    });
    Ok(())
}

fn ticker() -> Interval {
    let mut interval = tokio::time::interval(PROBE_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

/// Polls the route of a topic that every broker has. While no name server responds, the last route stays in use, as in
/// applications.
async fn follow_routes(console: &Console, client: &Client) {
    let mut interval = ticker();
    loop {
        interval.tick().await;
        let route = match client.routes().refresh(SELF_TEST).await {
            Ok(route) => route.data.clone(),
            Err(ClientError::NoRoute { .. }) => TopicRouteData::default(),
            Err(_) => continue,
        };
        let checkup = console.monitor.last_checkup.read().clone();
        let mut results = console.probe_results.lock();
        results.record_route(&route, now_ms());
        if let Some(checkup) = checkup {
            let lost = checkup.snapshot.absent_processes(0).map(|(cluster, broker, _)| (broker, cluster));
            results.record_lost(&lost.collect(), checkup.at);
        }
    }
}

async fn make_attempts(console: &Console, probes: &Probes, client_id: &str) {
    let mut interval = ticker();
    loop {
        interval.tick().await;
        let (at, targets) = (now_ms(), console.probe_results.lock().targets());
        // Several consoles send to one queue, so the body identifies this console.
        let body = format!("{client_id} {at}");
        let attempts = targets.iter().map(|(broker, cluster)| attempt(probes, cluster, broker, &body));
        let outcomes = join_all(attempts).await;
        console
            .probe_results
            .lock()
            .record_round(at, targets.into_iter().map(|(broker, _)| broker).zip(outcomes));
    }
}

async fn attempt(probes: &Probes, cluster: &str, broker: &str, body: &str) -> ProbeOutcome {
    let deadline = Instant::now() + PROBE_INTERVAL;
    let remoting = measure(probes.remoting.round_trip(cluster, broker, body), body, deadline, |error| {
        ProbeOutcome::from_error(error.to_string(), error.is_denial())
    });
    let Some(probe) = &probes.grpc else { return remoting.await };
    let body = format!("{body} gRPC");
    let grpc = measure(probe.round_trip(broker, &body, deadline), &body, deadline, |status| {
        let is_denial = grpc_probe::is_denial(&status);
        ProbeOutcome::from_error(status.message, is_denial)
    });
    let (remoting, grpc) = Box::pin(join(remoting, grpc)).await;
    remoting.with_grpc(probe.ignore_failures_before_first_success(grpc))
}

/// Times a round trip, which must return `body` by `deadline`.
async fn measure<E>(
    round_trip: impl Future<Output = Result<Vec<u8>, E>>,
    body: &str,
    deadline: Instant,
    classify: impl FnOnce(E) -> ProbeOutcome,
) -> ProbeOutcome {
    let started = Instant::now();
    match tokio::time::timeout_at(deadline, round_trip).await {
        Ok(Ok(read)) if read == body.as_bytes() => ProbeOutcome::Success(started.elapsed()),
        Ok(Ok(_)) => {
            ProbeOutcome::Failure("a different message is stored at the acknowledged offset".to_owned())
        }
        Ok(Err(error)) => classify(error),
        Err(_) => ProbeOutcome::Failure("the message did not come back within a second".to_owned()),
    }
}
