//! Faults that are injected repeatedly at the moment of an election.
//!
//! Random faults rarely isolate a leader whose first entry is still in flight. Doing so leaves entries of many terms on
//! single replicas, and lets leaders return with entries that no other replica has: Figure 8 of the Raft paper. If the
//! voters also lose power at that moment, only their persisted votes record the new term.

use std::time::Duration;

use net::LinkDelay;
use tokio::time::Instant;
use workloads::Rng;
use workloads::history::Event;
use workloads::view::Member;

use super::FaultInjector;
use crate::world::{Machine, address};

/// The one-way network latency during this fault. A vote takes two of these, and so does an entry.
const LINK_DELAY: Duration = Duration::from_millis(20);
/// How often the injector checks for a new leader: much more often than an entry can arrive.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often the injector reads the terms of replicas after a power cut, to detect a decrease.
const TERM_POLL_INTERVAL: Duration = Duration::from_millis(50);
const TERM_POLL_COUNT: u32 = 10;

impl FaultInjector {
    /// Cuts off each new leader from the other brokers, until the time is up. With `is_power_cut`, the others lose their power too.
    pub(in crate::fault) async fn isolate_new_leaders(
        &self,
        brokers: &[u8],
        is_power_cut: bool,
        duration: Duration,
        rng: &mut Rng,
    ) {
        let Some(mut isolated) = self.latest_elected() else { return };
        let deadline = Instant::now() + duration;
        self.set_links(brokers, Some(LinkDelay { delay_min: LINK_DELAY, delay_max: LINK_DELAY }));
        self.isolate(isolated.1, brokers, true);
        while Instant::now() < deadline {
            if let Some(elected) = self.latest_elected().filter(|elected| elected.0 > isolated.0) {
                self.isolate(isolated.1, brokers, false);
                self.isolate(elected.1, brokers, true);
                isolated = elected;
                if is_power_cut {
                    let electors: Vec<u8> =
                        brokers.iter().copied().filter(|number| *number != elected.1).collect();
                    self.cut_power_of(&electors, rng).await;
                }
            }
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
        self.isolate(isolated.1, brokers, false);
        self.set_links(brokers, None);
    }

    /// Cuts the power of these replicas, and records their terms before and after for the term checker.
    async fn cut_power_of(&self, electors: &[u8], rng: &mut Rng) {
        self.record_terms(electors).await;
        self.on_machines(electors, |machine| {
            machine.cut_power(rng.next_u64());
            machine.start();
        });
        for _ in 0..TERM_POLL_COUNT {
            tokio::time::sleep(TERM_POLL_INTERVAL).await;
            self.record_terms(electors).await;
        }
    }

    async fn record_terms(&self, replicas: &[u8]) {
        for number in replicas {
            self.probe.record_state(&self.recorder, Event::NEMESIS, Member::from(number - 1)).await;
        }
    }

    /// The latest term in which a running replica was elected, and that replica.
    fn latest_elected(&self) -> Option<(u64, u8)> {
        let leads = |machine: &Machine| {
            let log = machine.broker()?.raft_log()?;
            let status = log.status();
            let status = status.borrow();
            (status.leader == Some(u64::from(machine.number()))).then_some((status.term, machine.number()))
        };
        self.cluster.lock().machines().filter_map(leads).max()
    }

    /// Cuts a broker off from the others, or connects it again.
    fn isolate(&self, number: u8, brokers: &[u8], is_cut: bool) {
        let network = self.cluster.lock().network().clone();
        for other in brokers.iter().copied().filter(|other| *other != number) {
            for (from, to) in [(number, other), (other, number)] {
                if is_cut {
                    network.cut_one_way(address(from), address(to));
                } else {
                    network.repair(address(from), address(to));
                }
            }
        }
    }

    fn set_links(&self, brokers: &[u8], link: Option<LinkDelay>) {
        let network = self.cluster.lock().network().clone();
        for (from, to) in brokers.iter().flat_map(|from| brokers.iter().map(move |to| (*from, *to))) {
            network.set_link_delay_between(address(from), address(to), link);
        }
    }
}
