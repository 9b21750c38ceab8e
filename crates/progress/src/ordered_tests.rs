//! The promises of ordered deliveries: a FIFO queue and a lite topic, each against the same model of every message.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::session::{Attempt, Session, StoredMessage, Verdict};
use crate::{FifoQueue, Repeat, Repeated};

const END: u64 = 12;
const INVISIBLE_MS: i64 = 1_000;

/// One message of the last delivery, as its consumer knows it.
#[derive(Debug, Clone, Copy)]
struct InHand {
    offset: u64,
    count: u32,
    /// `None` once it is acknowledged.
    visible_ms: Option<i64>,
    is_leased: bool,
    is_attempt: bool,
}

/// The model, and the two encodings beside it.
#[derive(Debug, Default)]
struct World {
    now_ms: i64,
    popped_ms: i64,
    in_hand: Vec<InHand>,
    /// The messages before this one are done.
    begin: u64,
    fifo: FifoQueue,
    lite: Session,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Receive,
    /// An answer for the n-th message, with the handle of the last delivery or of an earlier one.
    Answer(usize, Answer, bool),
    Wait(i64),
    Restart,
}

fn holder() -> Holder {
    Holder::of(Some("c"))
}

fn step() -> impl Strategy<Value = Step> {
    let answer = prop_oneof![
        4 => Just(Answer::Done),
        1 => (0..2 * INVISIBLE_MS).prop_map(Answer::After),
        1 => Just(Answer::Return),
    ];
    prop_oneof![
        3 => Just(Step::Receive),
        8 => (0..3_usize, answer, prop::bool::weighted(0.9)).prop_map(|(nth, it, is_last)| Step::Answer(nth, it, is_last)),
        2 => (1..2 * INVISIBLE_MS).prop_map(Step::Wait),
        1 => Just(Step::Restart),
    ]
}

impl World {
    fn open(&self) -> impl Iterator<Item = &InHand> {
        self.in_hand.iter().filter(|in_hand| in_hand.visible_ms.is_some())
    }

    fn receive(&mut self) {
        if self.open().any(|in_hand| in_hand.visible_ms > Some(self.now_ms)) || self.begin == END {
            return;
        }
        self.now_ms += 1;
        let (popped_ms, visible_ms) = (self.now_ms, self.now_ms + INVISIBLE_MS);
        let offsets: Vec<u64> = (self.begin..END).take(3).collect();
        let in_hand = |&offset: &u64| {
            let before = self.in_hand.iter().find(|in_hand| in_hand.offset == offset);
            let count = before.map_or(0, |in_hand| in_hand.count + u32::from(in_hand.is_attempt));
            InHand { offset, count, visible_ms: Some(visible_ms), is_leased: true, is_attempt: true }
        };
        self.in_hand = offsets.iter().map(in_hand).collect();
        self.popped_ms = popped_ms;

        self.fifo.deliver((None, holder()), &offsets, popped_ms, visible_ms);
        let message = |&offset: &u64| {
            let count =
                self.lite.delivery.as_ref().map_or(0, |last| last.next_count((offset, offset), false));
            OrderedMessage { offset, position: offset, is_done: false, visible_ms, count, held_by: holder() }
        };
        let attempt = Arc::new(Attempt { client: "c".to_owned(), id: String::new() });
        let messages = offsets.iter().map(message).collect();
        self.lite.delivery = Some(Box::new(OrderedDelivery { attempt, popped_ms, messages }));
    }

    fn answer(&mut self, nth: usize, answer: Answer, is_last: bool) {
        let Some(in_hand) = self.in_hand.get_mut(nth) else { return };
        let (offset, popped_ms) = (in_hand.offset, self.popped_ms - i64::from(!is_last));
        let (visible_ms, verdict) = match answer {
            Answer::After(ms) => (Some(self.now_ms + ms), Verdict::Hide(offset, self.now_ms + ms)),
            Answer::Return => (Some(0), Verdict::Return(offset)),
            _ => (None, Verdict::Done(offset)),
        };
        if is_last && in_hand.visible_ms.is_some() {
            *in_hand =
                InHand { visible_ms, is_leased: false, is_attempt: answer != Answer::Return, ..*in_hand };
        }
        let first_open = self.open().next().map(|in_hand| in_hand.offset);
        self.begin = first_open.unwrap_or_else(|| self.in_hand[self.in_hand.len() - 1].offset + 1);

        let expected = if is_last { Answered::Done } else { Answered::TooLate };
        assert_eq!(self.fifo.last.answer(offset, popped_ms, answer, self.now_ms), expected);
        self.lite.answer(popped_ms, verdict);
    }

    fn restart(&mut self) {
        self.fifo = serde_json::from_slice(&serde_json::to_vec(&self.fifo).unwrap()).unwrap();
        if let Some(OrderedDelivery { attempt, messages, .. }) = self.lite.delivery.as_deref_mut() {
            messages.iter_mut().for_each(|message| *message = StoredMessage::of(message).to_message(attempt));
        }
    }

    fn check<A>(&self, first_open: u64, last: &OrderedDelivery<A>) {
        assert_eq!(first_open, self.begin);
        let open: Vec<_> = last.open().map(|message| (message.offset, message.count)).collect();
        assert_eq!(open, self.open().map(|in_hand| (in_hand.offset, in_hand.count)).collect::<Vec<_>>());
        let visible_ms = self.open().filter_map(|in_hand| in_hand.visible_ms).max().unwrap_or(0);
        assert_eq!(last.visible_ms().max(self.now_ms), visible_ms.max(self.now_ms));
        assert_eq!(last.is_leased(), self.open().any(|in_hand| in_hand.is_leased));

        let mut repeat = Repeat::new(holder(), self.now_ms);
        repeat.add(last.deliveries().map(|(message, delivery)| (message.offset, delivery)));
        if let Repeated::Again(again) = repeat.decide(true) {
            assert!(again.len() <= open.len());
            for ((offset, delivery), in_hand) in again.iter().zip(self.open()) {
                assert_eq!((*offset, delivery.popped_ms), (in_hand.offset, self.popped_ms));
                assert!(in_hand.is_leased && in_hand.visible_ms > Some(self.now_ms));
            }
        }
    }
}

proptest! {
    /// Both pass no open message, block for as long as one is hidden, count the same attempts, and repeat only what is still held.
    #[test]
    fn a_fifo_queue_and_a_lite_topic_follow_the_same_rules(steps in prop::collection::vec(step(), 1..120)) {
        let mut world = World::default();
        let done = |nth| Step::Answer(nth, Answer::Done, true);
        let ends = (0..END).flat_map(|_| [Step::Wait(2 * INVISIBLE_MS), Step::Receive, done(0), done(1), done(2)]);
        for step in steps.into_iter().chain(ends) {
            match step {
                Step::Receive => world.receive(),
                Step::Answer(nth, answer, is_last) => world.answer(nth, answer, is_last),
                Step::Wait(ms) => world.now_ms += ms,
                Step::Restart => world.restart(),
            }
            world.check(world.fifo.first_open(), &world.fifo.last);
            world.check(world.lite.progress.offset, &world.lite.delivery.clone().unwrap_or_default());
        }
        prop_assert_eq!(world.begin, END);
    }
}

#[test]
fn only_the_holder_renews_a_message_and_a_renewal_never_shortens_its_time() {
    let mut queue = FifoQueue::at(0);
    queue.deliver((None, holder()), &[0, 1], 100, 200);
    assert_eq!(queue.last.answer(0, 100, Answer::Renew(900, Holder::of(Some("d"))), 100), Answered::NotYours);
    for ms in [400, 10] {
        assert_eq!(queue.last.answer(0, 100, Answer::Renew(ms, holder()), 100), Answered::Done);
        assert_eq!(queue.last.visible_ms(), 500);
    }
    queue.last.answer(1, 100, Answer::After(50), 100);
    let released = [0, 1].map(|offset| queue.last.answer(offset, 100, Answer::Release, 100));
    assert_eq!((released, queue.last.visible_ms()), ([Answered::Done, Answered::NotYours], 150));
}

#[test]
fn a_delivery_to_the_same_attempt_id_is_no_further_attempt() {
    let mut queue = FifoQueue::at(0);
    let counts = [("a", 100), ("a", 200), ("b", 300)].map(|(attempt, now_ms)| {
        queue.deliver((Some(attempt), holder()), &[0], now_ms, now_ms + 100);
        queue.last.messages[0].count
    });
    assert_eq!(counts, [0, 0, 1]);
}
