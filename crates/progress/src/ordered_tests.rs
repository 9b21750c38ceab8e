//! Tests of ordered deliveries: a FIFO queue and a lite topic, against the same per-message model.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::session::{LiteSession, LoggedAck, ReceiveAttempt, StoredLiteMessage};
use crate::{FifoQueue, ReplayCheck, ReplayDecision};

const END: u64 = 12;
const INVISIBLE_MS: i64 = 1_000;

/// One message of the last delivery, as its consumer knows it.
#[derive(Debug, Clone, Copy)]
struct InFlight {
    offset: u64,
    count: u32,
    /// `None` once it is acknowledged.
    visible_ms: Option<i64>,
    is_leased: bool,
    is_attempt: bool,
}

/// The model, and the two encodings beside it.
#[derive(Debug, Default)]
struct Model {
    now_ms: i64,
    popped_ms: i64,
    in_flight: Vec<InFlight>,
    /// The messages before this one are done.
    start: u64,
    fifo: FifoQueue,
    lite: LiteSession,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Receive,
    /// An ack of the n-th message, with the handle of the last delivery or of an earlier one.
    Ack(usize, AckAction, bool),
    Wait(i64),
    Restart,
}

fn owner() -> LeaseOwner {
    LeaseOwner::from_client_id(Some("c"))
}

fn step() -> impl Strategy<Value = Step> {
    let action = prop_oneof![
        4 => Just(AckAction::Done),
        1 => (0..2 * INVISIBLE_MS).prop_map(AckAction::RetryAfter),
        1 => Just(AckAction::Return),
    ];
    prop_oneof![
        3 => Just(Step::Receive),
        8 => (0..3_usize, action, prop::bool::weighted(0.9)).prop_map(|(nth, it, is_last)| Step::Ack(nth, it, is_last)),
        2 => (1..2 * INVISIBLE_MS).prop_map(Step::Wait),
        1 => Just(Step::Restart),
    ]
}

impl Model {
    fn unacked(&self) -> impl Iterator<Item = &InFlight> {
        self.in_flight.iter().filter(|in_flight| in_flight.visible_ms.is_some())
    }

    fn receive(&mut self) {
        if self.unacked().any(|in_flight| in_flight.visible_ms > Some(self.now_ms)) || self.start == END {
            return;
        }
        self.now_ms += 1;
        let (popped_ms, visible_ms) = (self.now_ms, self.now_ms + INVISIBLE_MS);
        let offsets: Vec<u64> = (self.start..END).take(3).collect();
        let in_flight = |&offset: &u64| {
            let before = self.in_flight.iter().find(|in_flight| in_flight.offset == offset);
            let count = before.map_or(0, |in_flight| in_flight.count + u32::from(in_flight.is_attempt));
            InFlight { offset, count, visible_ms: Some(visible_ms), is_leased: true, is_attempt: true }
        };
        self.in_flight = offsets.iter().map(in_flight).collect();
        self.popped_ms = popped_ms;

        self.fifo.deliver(None, owner(), &offsets, popped_ms, visible_ms);
        let message = |&offset: &u64| {
            let count = self.lite.delivery.as_ref().map_or(0, |last| last.next_count(offset, offset, false));
            OrderedMessage { offset, position: offset, is_done: false, visible_ms, count, held_by: owner() }
        };
        let attempt = Arc::new(ReceiveAttempt { client: "c".to_owned(), id: String::new() });
        let messages = offsets.iter().map(message).collect();
        self.lite.delivery = Some(Box::new(OrderedDelivery { attempt, popped_ms, messages }));
    }

    fn apply_ack(&mut self, nth: usize, action: AckAction, is_last: bool) {
        let Some(in_flight) = self.in_flight.get_mut(nth) else { return };
        let (offset, popped_ms) = (in_flight.offset, self.popped_ms - i64::from(!is_last));
        let (visible_ms, logged) = match action {
            AckAction::RetryAfter(ms) => (Some(self.now_ms + ms), LoggedAck::Hide(offset, self.now_ms + ms)),
            AckAction::Return => (Some(0), LoggedAck::Return(offset)),
            _ => (None, LoggedAck::Done(offset)),
        };
        if is_last && in_flight.visible_ms.is_some() {
            *in_flight = InFlight {
                visible_ms,
                is_leased: false,
                is_attempt: action != AckAction::Return,
                ..*in_flight
            };
        }
        let first_unacked = self.unacked().next().map(|in_flight| in_flight.offset);
        self.start = first_unacked.unwrap_or_else(|| self.in_flight[self.in_flight.len() - 1].offset + 1);

        let expected = if is_last { AckResult::Accepted } else { AckResult::Expired };
        assert_eq!(self.fifo.last.apply_ack(offset, popped_ms, action, self.now_ms), expected);
        self.lite.apply_ack(popped_ms, logged);
    }

    fn restart(&mut self) {
        self.fifo = serde_json::from_slice(&serde_json::to_vec(&self.fifo).unwrap()).unwrap();
        if let Some(OrderedDelivery { attempt, messages, .. }) = self.lite.delivery.as_deref_mut() {
            messages
                .iter_mut()
                .for_each(|message| *message = StoredLiteMessage::from_message(message).to_message(attempt));
        }
    }

    fn check<A>(&self, first_unacked: u64, last: &OrderedDelivery<A>) {
        assert_eq!(first_unacked, self.start);
        let unacked: Vec<_> = last.unacked().map(|message| (message.offset, message.count)).collect();
        assert_eq!(
            unacked,
            self.unacked().map(|in_flight| (in_flight.offset, in_flight.count)).collect::<Vec<_>>()
        );
        let visible_ms = self.unacked().filter_map(|in_flight| in_flight.visible_ms).max().unwrap_or(0);
        assert_eq!(last.visible_ms().max(self.now_ms), visible_ms.max(self.now_ms));
        assert_eq!(last.is_leased(), self.unacked().any(|in_flight| in_flight.is_leased));

        let mut check = ReplayCheck::new(owner(), self.now_ms);
        check.add(last.deliveries().map(|(message, delivery)| (message.offset, delivery)));
        if let ReplayDecision::Replay(again) = check.decide(true) {
            assert!(again.len() <= unacked.len());
            for ((offset, delivery), in_flight) in again.iter().zip(self.unacked()) {
                assert_eq!((*offset, delivery.popped_ms), (in_flight.offset, self.popped_ms));
                assert!(in_flight.is_leased && in_flight.visible_ms > Some(self.now_ms));
            }
        }
    }
}

proptest! {
    /// Neither skips an unacked message. Both block while one is invisible, count the same attempts, and replay only
    /// what is still held.
    #[test]
    fn a_fifo_queue_and_a_lite_topic_follow_the_same_rules(steps in prop::collection::vec(step(), 1..120)) {
        let mut model = Model::default();
        let done = |nth| Step::Ack(nth, AckAction::Done, true);
        let ends = (0..END).flat_map(|_| [Step::Wait(2 * INVISIBLE_MS), Step::Receive, done(0), done(1), done(2)]);
        for step in steps.into_iter().chain(ends) {
            match step {
                Step::Receive => model.receive(),
                Step::Ack(nth, action, is_last) => model.apply_ack(nth, action, is_last),
                Step::Wait(ms) => model.now_ms += ms,
                Step::Restart => model.restart(),
            }
            model.check(model.fifo.first_unacked(), &model.fifo.last);
            model.check(model.lite.progress.offset, &model.lite.delivery.clone().unwrap_or_default());
        }
        prop_assert_eq!(model.start, END);
    }
}

#[test]
fn only_the_owner_renews_a_message_and_a_renewal_never_shortens_its_time() {
    let mut queue = FifoQueue::new(0);
    queue.deliver(None, owner(), &[0, 1], 100, 200);
    assert_eq!(
        queue.last.apply_ack(0, 100, AckAction::Renew(900, LeaseOwner::from_client_id(Some("d"))), 100),
        AckResult::UnknownDelivery
    );
    for ms in [400, 10] {
        assert_eq!(queue.last.apply_ack(0, 100, AckAction::Renew(ms, owner()), 100), AckResult::Accepted);
        assert_eq!(queue.last.visible_ms(), 500);
    }
    queue.last.apply_ack(1, 100, AckAction::RetryAfter(50), 100);
    let released = [0, 1].map(|offset| queue.last.apply_ack(offset, 100, AckAction::Release, 100));
    assert_eq!((released, queue.last.visible_ms()), ([AckResult::Accepted, AckResult::UnknownDelivery], 150));
}

#[test]
fn a_delivery_to_the_same_attempt_id_is_no_further_attempt() {
    let mut queue = FifoQueue::new(0);
    let counts = [("a", 100), ("a", 200), ("b", 300)].map(|(attempt, now_ms)| {
        queue.deliver(Some(attempt), owner(), &[0], now_ms, now_ms + 100);
        queue.last.messages[0].count
    });
    assert_eq!(counts, [0, 0, 1]);
}
