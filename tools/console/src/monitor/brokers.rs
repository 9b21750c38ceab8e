//! The poll loop for name servers and brokers, which also records their events and traffic history.

use crate::console::Console;
use crate::monitor::cluster::{BrokerView, ClusterView, CounterRates, ReplicaView, poll_cluster};
use crate::monitor::{ChartPoint, POLL_INTERVAL};

/// Polls until it is dropped.
pub(crate) async fn run(console: &Console) {
    let mut rates = CounterRates::default();
    loop {
        let last = console.monitor.cluster.read().clone();
        let view = poll_cluster(&console.session, &last, &mut rates).await;
        console.monitor.events.lock().update(&view);
        {
            let mut traffic = console.monitor.traffic.lock();
            for broker in &view.brokers {
                let point = ChartPoint(
                    view.at,
                    total_rate(broker, |one| one.put_rate),
                    total_rate(broker, |one| one.get_rate),
                );
                traffic.entry(broker.name.clone()).or_default().add(point);
            }
            traffic.retain(|name, _| view.brokers.iter().any(|broker| broker.name == *name));
        }
        let (at, page_activity) = (view.at, &console.monitor.page_activity);
        let period =
            if view.has_missed_poll() { POLL_INTERVAL } else { page_activity.interval(POLL_INTERVAL) };
        if last.at > 0 && roles(&last) != roles(&view) {
            console.monitor.record_replica_change(at);
        }
        *console.monitor.cluster.write() = view.into();
        console.monitor.polled.notify_waiters();
        page_activity.pause(at, period).await;
    }
}

/// The address of each process that has responded, and whether it leads.
fn roles(view: &ClusterView) -> Vec<(&str, bool)> {
    let replicas = view.brokers.iter().flat_map(|broker| &broker.replicas);
    let responding = replicas.filter(|replica| replica.is_alive && replica.missed == 0);
    responding.map(|replica| (replica.address.as_str(), replica.is_leader)).collect()
}

/// Sums a rate over the processes of a broker name. Unknown if the leader's rate is unknown, or all rates are.
fn total_rate(broker: &BrokerView, rate: fn(&ReplicaView) -> Option<f32>) -> f32 {
    if broker.leader().is_some_and(|leader| rate(leader).is_none()) {
        return ChartPoint::UNKNOWN;
    }
    broker.replicas.iter().filter_map(rate).reduce(|sum, rate| sum + rate).unwrap_or(ChartPoint::UNKNOWN)
}
