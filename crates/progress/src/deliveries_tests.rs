//! Tests of `Deliveries`, also against a per-message model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::super::persisted::{GroupQueue, PersistedQueue, PersistedQueues, PopChangeBatch};
use super::*;

/// Pops messages of a queue with this end.
fn pop(deliveries: &mut Deliveries, end: u64, now_ms: i64, count_max: usize) -> Vec<(u64, u32)> {
    let claim = deliveries.claim(now_ms, end, count_max);
    let mut got = Vec::new();
    for (offset, last) in claim.redeliveries {
        if deliveries.redeliver(offset, last, now_ms, now_ms + 10) {
            got.push((offset, last.count));
        }
    }
    if let Some(mut offset) = claim.first_new_offset {
        while got.len() < count_max && offset < end {
            if deliveries.deliver(offset, now_ms, now_ms + 10) {
                got.push((offset, 0));
            }
            offset += 1;
        }
        deliveries.end_read(offset);
    }
    got
}

fn resolved(result: AckResult) -> AckLookup {
    AckLookup::Resolved(result)
}

#[test]
fn an_unacknowledged_message_is_redelivered_after_its_invisible_time() {
    let mut deliveries = Deliveries::new(5, 0);
    assert_eq!(pop(&mut deliveries, 8, 100, 2), [(5, 0), (6, 0)]);
    assert_eq!(deliveries.acknowledge(6, 100), resolved(AckResult::Accepted));
    assert_eq!((deliveries.first_unacked(), deliveries.next_due_ms()), (5, Some(110)));
    assert_eq!(pop(&mut deliveries, 8, 109, 9), [(7, 0)]);
    assert_eq!(pop(&mut deliveries, 8, 110, 9), [(5, 1)]);
    assert_eq!(deliveries.acknowledge(5, 100), resolved(AckResult::Expired));
    assert_eq!(deliveries.first_unacked(), 5);
    assert_eq!(deliveries.acknowledge(5, 110), resolved(AckResult::Accepted));
    assert_eq!(deliveries.acknowledge(5, 110), resolved(AckResult::Accepted), "a repeated answer counts");
    deliveries.acknowledge(7, 109);
    assert!(deliveries.is_idle() && deliveries.first_unacked() == 8);
}

#[test]
fn an_invisible_message_is_redelivered_at_the_requested_time() {
    let mut deliveries = Deliveries::new(0, 0);
    pop(&mut deliveries, 1, 100, 1);
    deliveries.change_invisible(0, 100, 500);
    assert_eq!(pop(&mut deliveries, 1, 499, 1), []);
    deliveries.change_invisible(0, 100, 300);
    assert_eq!(pop(&mut deliveries, 1, 300, 1), [(0, 1)]);
    assert_eq!(deliveries.change_invisible(0, 100, 900), resolved(AckResult::Expired));
    assert_eq!(pop(&mut deliveries, 1, 310, 1), [(0, 2)]);
}

#[test]
fn only_a_million_unacknowledged_messages_block_new_ones() {
    let (mut deliveries, end) = (Deliveries::new(0, 0), 2 * UNACKED_MAX as u64);
    assert_eq!(pop(&mut deliveries, end, 100, UNACKED_MAX - 1).len(), UNACKED_MAX - 1);
    assert_eq!([(); 2].map(|()| pop(&mut deliveries, end, 100, 1).len()), [1, 0]);
    deliveries.acknowledge(7, 100);
    assert_eq!(pop(&mut deliveries, end, 100, 1), [(UNACKED_MAX as u64, 0)]);
}

#[test]
fn redeliveries_do_not_starve_new_messages() {
    let (mut deliveries, end) = (Deliveries::new(0, 0), 1_000);
    pop(&mut deliveries, end, 100, 100);
    (0..100).for_each(|offset| {
        assert_eq!(deliveries.change_invisible(offset, 100, 500), resolved(AckResult::Accepted))
    });
    let mixed = pop(&mut deliveries, end, 600, 32);
    assert_eq!(mixed.iter().filter(|(_, count)| *count == 0).count(), 16, "half of them are new");
    let single: Vec<u32> = (0..4).map(|_| pop(&mut deliveries, end, 600, 1)[0].1).collect();
    assert_eq!(single.iter().sum::<u32>(), 2, "they take turns: {single:?}");
}

#[test]
fn no_other_pop_gets_what_one_reads_and_what_it_does_not_deliver_comes_back() {
    let mut deliveries = Deliveries::new(0, 0);
    pop(&mut deliveries, 1, 100, 1);
    let first = deliveries.claim(200, 5, 9);
    assert_eq!((first.redeliveries.len(), first.first_new_offset), (1, Some(1)));
    assert_eq!(deliveries.claim(200, 5, 9), PopClaim { is_busy: true, ..PopClaim::default() });
    // The late acknowledgement counts as long as the message was not delivered again.
    assert_eq!(deliveries.acknowledge(0, 100), resolved(AckResult::Accepted));
    assert!(!deliveries.redeliver(0, first.redeliveries[0].1, 200, 300));
    deliveries.end_read(1);
    assert_eq!(pop(&mut deliveries, 5, 200, 9), [(1, 0), (2, 0), (3, 0), (4, 0)]);
    let second = deliveries.claim(300, 5, 9);
    second.redeliveries.iter().for_each(|(offset, last)| deliveries.release_claim(*offset, *last));
    assert_eq!(pop(&mut deliveries, 5, 300, 9).len(), 4);
}

#[test]
fn receipts_from_before_a_reset_count_no_more() {
    let mut deliveries = Deliveries::new(3, 500);
    assert_eq!(deliveries.acknowledge(7, 400), resolved(AckResult::UnknownDelivery));
    assert_eq!(deliveries.acknowledge(7, 501), AckLookup::AcceptIfStoredBeforePop);
    deliveries.acknowledge_ahead(7);
    assert_eq!(pop(&mut deliveries, 9, 600, 9), [(3, 0), (4, 0), (5, 0), (6, 0), (8, 0)]);
}

#[test]
fn a_message_that_an_earlier_leader_delivered_is_acknowledged_once() {
    let mut deliveries = Deliveries::new(0, 0);
    assert_eq!(deliveries.change_invisible(3, 100, 200), AckLookup::AcceptIfStoredBeforePop);
    deliveries.apply_ack_of_untracked_delivery(3, 100, AckAction::RetryAfter(100), 100);
    assert_eq!(pop(&mut deliveries, 2, 200, 9), [(3, 1), (0, 0), (1, 0)]);
    assert_eq!(deliveries.acknowledge(3, 200), resolved(AckResult::Accepted));
    assert_eq!(pop(&mut deliveries, 5, 300, 9), [(0, 1), (1, 1), (2, 0), (4, 0)]);
}

#[derive(Debug, Clone)]
enum Step {
    Pop(usize),
    Acknowledge(usize),
    ChangeInvisible(usize, i64),
    Wait(i64),
    /// Writes the changes to the log; some are lost in flight.
    Log(u8),
    ChangeLeader,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..6_usize).prop_map(Step::Pop),
        6 => any::<usize>().prop_map(Step::Acknowledge),
        1 => (any::<usize>(), 0..9_000_i64).prop_map(|(which, ms)| Step::ChangeInvisible(which, ms)),
        3 => (1..1_500_i64).prop_map(Step::Wait),
        3 => any::<u8>().prop_map(Step::Log),
        1 => Just(Step::ChangeLeader),
    ]
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    popped_ms: i64,
    visible_ms: i64,
}

/// The state of the group's consumers and of the log.
struct Model {
    deliveries: Deliveries,
    persisted: PersistedQueues,
    /// The consumer offset in the log.
    committed: u64,
    name: GroupQueue,
    in_flight: BTreeMap<u64, InFlight>,
    done: BTreeSet<u64>,
    /// Messages that were popped or acked since the last log write: a new leader may redeliver only these.
    recent: BTreeMap<u64, i64>,
    may_repeat: BTreeSet<u64>,
    logged_ms: i64,
    /// The messages that were acked ahead at the last log write.
    ahead: BTreeSet<u64>,
}

impl Model {
    fn log(&mut self, now_ms: i64, lost: u8) {
        let mut batch = PopChangeBatch::new(1_000);
        let logged = self.persisted.0.get(&self.name).cloned();
        batch.add_deliveries(&self.name, &mut self.deliveries, logged.as_ref(), now_ms);
        if lost & 3 == 0 {
            return;
        }
        for change in batch.into_changes() {
            self.persisted.apply(change);
        }
        self.committed = self.deliveries.first_unacked();
        self.logged_ms = now_ms;
        self.ahead.clone_from(&self.deliveries.acked_ahead);
    }

    fn change_leader(&mut self) {
        let mut deliveries = match self.persisted.0.get(&self.name).cloned() {
            Some(PersistedQueue::Ordinary(persisted)) => {
                Deliveries::from_persisted(persisted.next, persisted.since_ms, persisted.open)
            }
            _ => Deliveries::new(self.committed, 0),
        };
        deliveries.ack_before(self.committed);
        // The log only gets the state of an earlier leader's deliveries once this leader has reached them.
        self.may_repeat.extend(self.ahead.iter().chain(&self.deliveries.acked_ahead));
        self.ahead.clear();
        self.deliveries = deliveries;
        // The log gets a delivery after a second.
        let since = self.logged_ms - 1_000;
        self.may_repeat.extend(self.recent.iter().filter(|(_, at)| **at >= since).map(|(offset, _)| *offset));
    }
}

proptest! {
    /// No consumer gets a message that another one holds or that is done, except for the last second before a change of leaders,
    /// and for messages that the leader before that one had delivered. In the end every message was done.
    #[test]
    fn no_message_is_lost_and_none_has_two_holders(steps in prop::collection::vec(step(), 1..150)) {
        const END: u64 = 40;
        let name = GroupQueue { group: "G".into(), topic: "T".into(), queue: 0 };
        let mut now_ms = 100_000_i64;
        let mut model = Model {
            deliveries: Deliveries::new(0, 0), persisted: PersistedQueues::default(), committed: 0, name, in_flight: BTreeMap::new(),
            done: BTreeSet::new(), recent: BTreeMap::new(), may_repeat: BTreeSet::new(), logged_ms: now_ms,
            ahead: BTreeSet::new(),
        };
        let ends = (0..300).flat_map(|_| [Step::Wait(9_001), Step::Log(1), Step::Pop(9), Step::Acknowledge(0)]);
        for step in steps.into_iter().chain(ends) {
            match step {
                Step::Pop(count) => {
                    for (offset, _) in pop(&mut model.deliveries, END, now_ms, count) {
                        let may_repeat = model.may_repeat.remove(&offset);
                        prop_assert!(!model.done.remove(&offset) || may_repeat, "{} was done", offset);
                        let in_flight = InFlight { popped_ms: now_ms, visible_ms: now_ms + 10 };
                        let before = model.in_flight.insert(offset, in_flight);
                        let is_free = before.is_none_or(|before| before.visible_ms <= now_ms);
                        prop_assert!(is_free || may_repeat, "{} has two holders", offset);
                        model.recent.insert(offset, now_ms);
                    }
                    // Two deliveries of one message never have the same identity.
                    now_ms += 1;
                }
                Step::Acknowledge(which) if !model.in_flight.is_empty() => {
                    let nth = which % model.in_flight.len();
                    let (offset, in_flight) = model.in_flight.iter().nth(nth).map(|(at, of)| (*at, *of)).unwrap();
                    if model.deliveries.acknowledge(offset, in_flight.popped_ms) == AckLookup::AcceptIfStoredBeforePop {
                        model.deliveries.acknowledge_ahead(offset);
                    }
                    model.in_flight.remove(&offset);
                    model.done.insert(offset);
                    model.recent.insert(offset, now_ms);
                }
                Step::ChangeInvisible(which, ms) if !model.in_flight.is_empty() => {
                    let count = model.in_flight.len();
                    let (offset, in_flight) = model.in_flight.iter_mut().nth(which % count).unwrap();
                    in_flight.visible_ms = now_ms + ms;
                    if model.deliveries.change_invisible(*offset, in_flight.popped_ms, in_flight.visible_ms) == AckLookup::AcceptIfStoredBeforePop {
                        model.deliveries.apply_ack_of_untracked_delivery(*offset, in_flight.popped_ms, AckAction::RetryAfter(ms), now_ms);
                    }
                    model.recent.insert(*offset, now_ms);
                }
                Step::Acknowledge(_) | Step::ChangeInvisible(..) => {}
                Step::Wait(ms) => now_ms += ms,
                Step::Log(lost) => model.log(now_ms, lost),
                Step::ChangeLeader => model.change_leader(),
            }
        }
        prop_assert_eq!(model.done.len() as u64, END);
        prop_assert_eq!(model.deliveries.first_unacked(), END);
    }
}
