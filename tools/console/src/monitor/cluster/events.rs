//! Derives events from consecutive polls: a leader change, or a process that became unreachable or came back.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;

use crate::monitor::cluster::ClusterView;

const EVENTS_MAX: usize = 200;

/// A change in a broker name's leader or in a replica's reachability.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct BrokerEvent {
    /// When the event was observed, in Unix milliseconds.
    pub at: i64,
    /// The broker name.
    pub broker: String,
    /// The event, as a sentence without its full stop.
    pub text: String,
    /// Whether the leader changed, which charts mark.
    pub is_leader: bool,
}

/// The last events, and the state that the next poll is compared with.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    entries: VecDeque<BrokerEvent>,
    leaders: BTreeMap<String, String>,
    /// By broker name, and by the id of a replica or the address of a master or slave.
    is_down: BTreeMap<(String, String), bool>,
}

impl EventLog {
    /// Records the events between the previous view and this one.
    pub fn update(&mut self, view: &ClusterView) {
        for broker in &view.brokers {
            if let Some(leader) = broker.leader() {
                let last = self.leaders.insert(broker.name.clone(), leader.name.clone());
                if let Some(last) = last.filter(|last| *last != leader.name) {
                    let text = format!("{} took over leadership from {last}", leader.name);
                    self.push(BrokerEvent {
                        at: view.at,
                        broker: broker.name.clone(),
                        text,
                        is_leader: true,
                    });
                }
            }
            for replica in &broker.replicas {
                let process = if broker.is_raft { &replica.name } else { &replica.address };
                let last = self.is_down.insert((broker.name.clone(), process.clone()), !replica.is_alive);
                let text = match (last, replica.is_alive) {
                    (Some(false), false) => format!("{} became unreachable", replica.name),
                    (Some(true), true) => format!("{} is reachable again", replica.name),
                    _ => continue,
                };
                self.push(BrokerEvent { at: view.at, broker: broker.name.clone(), text, is_leader: false });
            }
        }
    }

    fn push(&mut self, event: BrokerEvent) {
        self.entries.push_back(event);
        if self.entries.len() > EVENTS_MAX {
            self.entries.pop_front();
        }
    }

    /// All retained events, newest first.
    pub fn latest(&self) -> Vec<BrokerEvent> {
        self.entries.iter().rev().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::cluster::view::tests::{broker, replica};

    #[test]
    fn a_failover_is_recorded_in_order() {
        let mut events = EventLog::default();
        let mut poll = |at, replicas| {
            events.update(&ClusterView {
                at,
                brokers: vec![broker("b", replicas)],
                ..ClusterView::default()
            });
        };
        poll(1, vec![replica("n0", true, true), replica("n1", true, false)]);
        poll(2, vec![replica("n0", false, false), replica("n1", true, false)]);
        poll(3, vec![replica("n0", false, false), replica("n1", true, true)]);
        poll(4, vec![replica("n0", true, false), replica("n1", true, true)]);
        let texts: Vec<String> = events.latest().into_iter().rev().map(|event| event.text).collect();
        assert_eq!(
            texts,
            ["n0 became unreachable", "n1 took over leadership from n0", "n0 is reachable again"]
        );
    }
}
