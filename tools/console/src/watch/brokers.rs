//! Polls the name servers and brokers, and keeps their events and their traffic over time.

use crate::console::Console;
use crate::watch::cluster::{BrokerView, ClusterView, Rates, ReplicaView, look};
use crate::watch::{PERIOD, Point};

/// Polls until it is dropped.
pub(crate) async fn watch(console: &Console) {
    let mut rates = Rates::default();
    loop {
        let last = console.watched.cluster.read().clone();
        let view = look(&console.session, &last, &mut rates).await;
        console.watched.events.lock().take(&view);
        {
            let mut traffic = console.watched.traffic.lock();
            for broker in &view.brokers {
                let point = Point(view.at, sum(broker, |one| one.put_rate), sum(broker, |one| one.get_rate));
                traffic.entry(broker.name.clone()).or_default().add(point);
            }
            traffic.retain(|name, _| view.brokers.iter().any(|broker| broker.name == *name));
        }
        let (at, attention) = (view.at, &console.watched.attention);
        let period = if view.is_waiting() { PERIOD } else { attention.period(PERIOD) };
        if last.at > 0 && roles(&last) != roles(&view) {
            console.watched.record_change(at);
        }
        *console.watched.cluster.write() = view.into();
        console.watched.polled.notify_waiters();
        attention.pause(at, period).await;
    }
}

/// The address of each process that has responded, and whether it leads.
fn roles(view: &ClusterView) -> Vec<(&str, bool)> {
    let replicas = view.brokers.iter().flat_map(|broker| &broker.replicas);
    let responding = replicas.filter(|replica| replica.is_alive && replica.missed == 0);
    responding.map(|replica| (replica.address.as_str(), replica.is_leader)).collect()
}

/// A rate of all processes of a broker name. It is unknown without the leader's, or without any.
fn sum(broker: &BrokerView, rate: fn(&ReplicaView) -> Option<f32>) -> f32 {
    if broker.leader().is_some_and(|leader| rate(leader).is_none()) {
        return Point::UNKNOWN;
    }
    broker.replicas.iter().filter_map(rate).reduce(|sum, rate| sum + rate).unwrap_or(Point::UNKNOWN)
}
