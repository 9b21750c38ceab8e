//! The promises of one queue's table, against a model of every message.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::super::persisted::{ChangeBatch, Persisted, PersistedQueues, QueueName};
use super::*;

/// Pops messages of a queue with this end.
fn pop(deliveries: &mut Deliveries, end: u64, now_ms: i64, count_max: usize) -> Vec<(u64, u32)> {
    let claim = deliveries.claim(now_ms, end, count_max);
    let mut got = Vec::new();
    for (offset, last) in claim.again {
        if deliveries.deliver_again(offset, last, now_ms, now_ms + 10) {
            got.push((offset, last.count));
        }
    }
    if let Some(mut offset) = claim.from {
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

fn is(answered: Answered) -> Known {
    Known::Is(answered)
}

#[test]
fn what_is_not_acknowledged_comes_again_when_its_time_is_over() {
    let mut deliveries = Deliveries::at(5, 0);
    assert_eq!(pop(&mut deliveries, 8, 100, 2), [(5, 0), (6, 0)]);
    assert_eq!(deliveries.acknowledge(6, 100), is(Answered::Done));
    assert_eq!((deliveries.first_open(), deliveries.next_due()), (5, Some(110)));
    assert_eq!(pop(&mut deliveries, 8, 109, 9), [(7, 0)]);
    assert_eq!(pop(&mut deliveries, 8, 110, 9), [(5, 1)]);
    assert_eq!(deliveries.acknowledge(5, 100), is(Answered::TooLate));
    assert_eq!(deliveries.first_open(), 5);
    assert_eq!(deliveries.acknowledge(5, 110), is(Answered::Done));
    assert_eq!(deliveries.acknowledge(5, 110), is(Answered::Done), "a repeated answer counts");
    deliveries.acknowledge(7, 109);
    assert!(deliveries.is_idle() && deliveries.first_open() == 8);
}

#[test]
fn a_hidden_message_comes_when_it_was_asked_for() {
    let mut deliveries = Deliveries::at(0, 0);
    pop(&mut deliveries, 1, 100, 1);
    deliveries.hide(0, 100, 500);
    assert_eq!(pop(&mut deliveries, 1, 499, 1), []);
    deliveries.hide(0, 100, 300);
    assert_eq!(pop(&mut deliveries, 1, 300, 1), [(0, 1)]);
    assert_eq!(deliveries.hide(0, 100, 900), is(Answered::TooLate));
    assert_eq!(pop(&mut deliveries, 1, 310, 1), [(0, 2)]);
}

#[test]
fn only_a_million_open_messages_keep_new_ones_back() {
    let (mut deliveries, end) = (Deliveries::at(0, 0), 2 * OPEN_MAX as u64);
    assert_eq!(pop(&mut deliveries, end, 100, OPEN_MAX - 1).len(), OPEN_MAX - 1);
    assert_eq!([(); 2].map(|()| pop(&mut deliveries, end, 100, 1).len()), [1, 0]);
    deliveries.acknowledge(7, 100);
    assert_eq!(pop(&mut deliveries, end, 100, 1), [(OPEN_MAX as u64, 0)]);
}

#[test]
fn old_messages_leave_new_ones_room() {
    let (mut deliveries, end) = (Deliveries::at(0, 0), 1_000);
    pop(&mut deliveries, end, 100, 100);
    (0..100).for_each(|offset| assert_eq!(deliveries.hide(offset, 100, 500), is(Answered::Done)));
    let mixed = pop(&mut deliveries, end, 600, 32);
    assert_eq!(mixed.iter().filter(|(_, count)| *count == 0).count(), 16, "half of them are new");
    let single: Vec<u32> = (0..4).map(|_| pop(&mut deliveries, end, 600, 1)[0].1).collect();
    assert_eq!(single.iter().sum::<u32>(), 2, "they take turns: {single:?}");
}

#[test]
fn no_other_pop_gets_what_one_reads_and_what_it_does_not_deliver_comes_back() {
    let mut deliveries = Deliveries::at(0, 0);
    pop(&mut deliveries, 1, 100, 1);
    let first = deliveries.claim(200, 5, 9);
    assert_eq!((first.again.len(), first.from), (1, Some(1)));
    assert_eq!(deliveries.claim(200, 5, 9), Claim { is_busy: true, ..Claim::default() });
    // The late acknowledgement counts as long as the message was not delivered again.
    assert_eq!(deliveries.acknowledge(0, 100), is(Answered::Done));
    assert!(!deliveries.deliver_again(0, first.again[0].1, 200, 300));
    deliveries.end_read(1);
    assert_eq!(pop(&mut deliveries, 5, 200, 9), [(1, 0), (2, 0), (3, 0), (4, 0)]);
    let second = deliveries.claim(300, 5, 9);
    second.again.iter().for_each(|(offset, last)| deliveries.give_back(*offset, *last));
    assert_eq!(pop(&mut deliveries, 5, 300, 9).len(), 4);
}

#[test]
fn receipts_from_before_a_reset_count_no_more() {
    let mut deliveries = Deliveries::at(3, 500);
    assert_eq!(deliveries.acknowledge(7, 400), is(Answered::NotYours));
    assert_eq!(deliveries.acknowledge(7, 501), Known::IfOlder);
    deliveries.acknowledge_ahead(7);
    assert_eq!(pop(&mut deliveries, 9, 600, 9), [(3, 0), (4, 0), (5, 0), (6, 0), (8, 0)]);
}

#[test]
fn a_message_that_an_earlier_leader_had_handed_out_is_done_once() {
    let mut deliveries = Deliveries::at(0, 0);
    assert_eq!(deliveries.hide(3, 100, 200), Known::IfOlder);
    deliveries.answer_ahead(3, 100, Answer::After(100), 100);
    assert_eq!(pop(&mut deliveries, 2, 200, 9), [(3, 1), (0, 0), (1, 0)]);
    assert_eq!(deliveries.acknowledge(3, 200), is(Answered::Done));
    assert_eq!(pop(&mut deliveries, 5, 300, 9), [(0, 1), (1, 1), (2, 0), (4, 0)]);
}

#[derive(Debug, Clone)]
enum Step {
    Pop(usize),
    Acknowledge(usize),
    Hide(usize, i64),
    Wait(i64),
    /// Writes the changes to the log; some are lost on their way.
    Log(u8),
    ChangeLeader,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..6_usize).prop_map(Step::Pop),
        6 => any::<usize>().prop_map(Step::Acknowledge),
        1 => (any::<usize>(), 0..9_000_i64).prop_map(|(which, ms)| Step::Hide(which, ms)),
        3 => (1..1_500_i64).prop_map(Step::Wait),
        3 => any::<u8>().prop_map(Step::Log),
        1 => Just(Step::ChangeLeader),
    ]
}

#[derive(Debug, Clone, Copy)]
struct InHand {
    popped_ms: i64,
    visible_ms: i64,
}

/// The state of the group's consumers and of the log.
struct Model {
    deliveries: Deliveries,
    kept: PersistedQueues,
    /// The consumer offset in the log.
    committed: u64,
    name: QueueName,
    in_hand: BTreeMap<u64, InHand>,
    done: BTreeSet<u64>,
    /// Messages that were popped or done since the log got changes: a new leader may repeat these, and no others.
    recent: BTreeMap<u64, i64>,
    may_repeat: BTreeSet<u64>,
    logged_ms: i64,
    /// Messages that were done before the leader reached them, when the log got changes.
    ahead: BTreeSet<u64>,
}

impl Model {
    fn log(&mut self, now_ms: i64, lost: u8) {
        let mut batch = ChangeBatch::of(1_000);
        let known = self.kept.0.get(&self.name).cloned();
        batch.of_deliveries(&self.name, &mut self.deliveries, known.as_ref(), now_ms);
        if lost & 3 == 0 {
            return;
        }
        for change in batch.into_changes() {
            self.kept.apply(change);
        }
        self.committed = self.deliveries.first_open();
        self.logged_ms = now_ms;
        self.ahead.clone_from(&self.deliveries.ahead);
    }

    fn change_leader(&mut self) {
        let mut deliveries = match self.kept.0.get(&self.name).cloned() {
            Some(Persisted::Ordinary(kept)) => Deliveries::kept(kept.next, kept.since_ms, kept.open),
            _ => Deliveries::at(self.committed, 0),
        };
        deliveries.done_before(self.committed);
        // The log only gets the state of an earlier leader's deliveries once this leader has reached them.
        self.may_repeat.extend(self.ahead.iter().chain(&self.deliveries.ahead));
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
        let name = QueueName { group: "G".into(), topic: "T".into(), queue: 0 };
        let mut now_ms = 100_000_i64;
        let mut model = Model {
            deliveries: Deliveries::at(0, 0), kept: PersistedQueues::default(), committed: 0, name, in_hand: BTreeMap::new(),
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
                        let in_hand = InHand { popped_ms: now_ms, visible_ms: now_ms + 10 };
                        let before = model.in_hand.insert(offset, in_hand);
                        let is_free = before.is_none_or(|before| before.visible_ms <= now_ms);
                        prop_assert!(is_free || may_repeat, "{} has two holders", offset);
                        model.recent.insert(offset, now_ms);
                    }
                    // Two deliveries of one message never have the same identity.
                    now_ms += 1;
                }
                Step::Acknowledge(which) if !model.in_hand.is_empty() => {
                    let nth = which % model.in_hand.len();
                    let (offset, in_hand) = model.in_hand.iter().nth(nth).map(|(at, of)| (*at, *of)).unwrap();
                    if model.deliveries.acknowledge(offset, in_hand.popped_ms) == Known::IfOlder {
                        model.deliveries.acknowledge_ahead(offset);
                    }
                    model.in_hand.remove(&offset);
                    model.done.insert(offset);
                    model.recent.insert(offset, now_ms);
                }
                Step::Hide(which, ms) if !model.in_hand.is_empty() => {
                    let count = model.in_hand.len();
                    let (offset, in_hand) = model.in_hand.iter_mut().nth(which % count).unwrap();
                    in_hand.visible_ms = now_ms + ms;
                    if model.deliveries.hide(*offset, in_hand.popped_ms, in_hand.visible_ms) == Known::IfOlder {
                        model.deliveries.answer_ahead(*offset, in_hand.popped_ms, Answer::After(ms), now_ms);
                    }
                    model.recent.insert(*offset, now_ms);
                }
                Step::Acknowledge(_) | Step::Hide(..) => {}
                Step::Wait(ms) => now_ms += ms,
                Step::Log(lost) => model.log(now_ms, lost),
                Step::ChangeLeader => model.change_leader(),
            }
        }
        prop_assert_eq!(model.done.len() as u64, END);
        prop_assert_eq!(model.deliveries.first_open(), END);
    }
}
