//! Polls the name servers and brokers, and keeps their events and their traffic over time.

use admin::watch::{Rates, ReplicaView, look};

use crate::console::Console;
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
                let sum = |of: fn(&ReplicaView) -> f32| broker.replicas.iter().map(of).sum();
                let point = Point(view.at, sum(|one| one.put_rate), sum(|one| one.get_rate));
                traffic.entry(broker.name.clone()).or_default().add(point);
            }
            traffic.retain(|name, _| view.brokers.iter().any(|broker| broker.name == *name));
        }
        let period = if view.is_waiting() { PERIOD } else { console.watched.period(view.at) };
        *console.watched.cluster.write() = view.into();
        tokio::time::sleep(period).await;
    }
}
