//! Short histories, with times in milliseconds. A message's value is its position.

use super::layout::{EXPIRING, LASTING, PLAIN};
use super::*;
use crate::check::OutageKind;
use crate::history::{FaultNote, Outcome, Placed, SetAction};
use crate::view::Mode;

const SHARED: usize = 0;
const EXCLUSIVE: usize = 1;
const OF_EXPIRING: usize = 3;
const PUSH: usize = 5;

const TWO_HOLDERS: &str = "two holders";
const SKIPPED: &str = "delivered behind an unacknowledged message";
const AGAIN: &str = "came again after its acknowledgement";
const REUSED: &str = "a light offset was given out twice";
const UNSUBSCRIBED: &str = "delivered to a client without the subscription";

/// What clients of one group did with one queue. Each operation takes a millisecond.
#[derive(Clone)]
struct Story {
    group: usize,
    queue: u32,
    operations: Vec<Operation>,
    incidents: Incidents,
}

impl Story {
    /// Client 1 subscribes, and the messages 10 and 20 are sent.
    fn of(group: usize) -> Self {
        let queue = if group == OF_EXPIRING { EXPIRING.start } else { LASTING.start };
        let story = Self { group, queue, operations: Vec::new(), incidents: Incidents::none(Mode::Raft) };
        story.set(0, 1, SetAction::Add).send(10, 10).send(20, 20)
    }

    fn with(mut self, at: u64, process: u32, call: Call, answer: Answer) -> Self {
        self.operations.push(Operation {
            op: self.operations.len() as u64,
            process,
            invoked: 1_000 * at,
            returned: Some(1_000 * (at + 1)),
            outcome: Outcome::Ok,
            call,
            answer: Some(answer),
            error: None,
        });
        self
    }

    /// Changes how the last operation ended.
    fn ended(mut self, outcome: Outcome) -> Self {
        let last = self.operations.last_mut().unwrap();
        (last.outcome, last.answer) = (outcome, None);
        self
    }

    fn send(self, at: u64, value: u64) -> Self {
        let call = Call::Send { queue: self.queue, value };
        self.with(at, 0, call, Answer::Placed(Placed { queue: 0, offset: 0, physical: value }))
    }

    fn set(self, at: u64, client: u32, action: SetAction) -> Self {
        let call = LightCall::Subscribe { group: self.group, action, queues: vec![self.queue] };
        self.with(at, client, Call::Light(call), Answer::Done)
    }

    /// `got` has the position and the offset of each message.
    fn read(self, at: u64, client: u32, call: LightCall, got: &[(u64, u64)]) -> Self {
        let queue = self.queue;
        let got =
            got.iter().map(|&(position, offset)| LightMessage { queue, offset, position, value: position });
        self.with(at, client, Call::Light(call), Answer::Light(got.collect()))
    }

    fn pop(self, at: u64, client: u32, got: &[(u64, u64)]) -> Self {
        let call = LightCall::Pop { group: self.group };
        self.read(at, client, call, got)
    }

    fn ack(self, at: u64, position: u64) -> Self {
        self.with(at, 1, Call::Light(LightCall::Acknowledge { position }), Answer::Done)
    }

    fn hide(self, at: u64, position: u64, hidden_ms: u64, is_suspension: bool) -> Self {
        self.with(at, 1, Call::Light(LightCall::Hide { position, hidden_ms, is_suspension }), Answer::Done)
    }

    fn call(self, at: u64, call: LightCall) -> Self {
        self.with(at, 1, Call::Light(call), Answer::Done)
    }

    fn log_start(self, at: u64, start: u64) -> Self {
        self.with(at, 9, Call::Light(LightCall::LogStart { node: 0 }), Answer::End(start))
    }

    fn fault(self, at: u64, nemesis: &str) -> Self {
        Self { incidents: self.incidents.with_fault(nemesis, &[0], 1_000 * at, 1_000 * (at + 10)), ..self }
    }

    fn crash(self, at: u64) -> Self {
        Self {
            incidents: self.incidents.with_outage(OutageKind::Crash, 1_000 * at, 1_000 * (at + 10)),
            ..self
        }
    }

    fn classic(mut self) -> Self {
        self.incidents.mode = Mode::SingleSync;
        self
    }

    fn has(&self, kind: &str) -> bool {
        check(&self.operations, &self.incidents).of(kind) > 0
    }
}

const BOTH: &[(u64, u64)] = &[(10, 0), (20, 1)];

#[test]
fn every_group_must_reach_the_end_of_each_lite_topic() {
    let lacking = |story: Story| check(&story.operations, &story.incidents).of("never delivered");
    assert_eq!(lacking(Story::of(SHARED).pop(100, 1, &[(10, 0)])), 4);
    assert_eq!(lacking(Story::of(SHARED).pop(100, 1, BOTH)), 3);
}

#[test]
fn invented_refused_and_changed_messages_are_caught() {
    assert!(Story::of(SHARED).pop(100, 1, &[(5, 0)]).has("phantom"));
    assert!(Story::of(SHARED).ended(Outcome::Fail).pop(100, 1, BOTH).has("refused but delivered"));
    assert!(!Story::of(SHARED).ended(Outcome::Unknown).pop(100, 1, BOTH).has("refused but delivered"));
    assert!(Story::of(SHARED).pop(100, 1, BOTH).pop(9_000, 1, &[(10, 1)]).has("a message changed"));
    assert!(Story::of(SHARED).pop(100, 1, &[(10, 0), (20, 0)]).has(REUSED));
    assert!(Story::of(SHARED).pop(100, 1, &[(20, 1), (10, 0)]).has("out of order"));
}

#[test]
fn a_lite_topic_goes_on_only_behind_acknowledged_messages() {
    let held = || Story::of(SHARED).send(30, 30).pop(100, 1, BOTH);
    assert!(held().ack(110, 20).pop(9_000, 1, &[(30, 2)]).has(SKIPPED));
    assert!(!held().ack(110, 10).ended(Outcome::Unknown).ack(120, 20).pop(9_000, 1, &[(30, 2)]).has(SKIPPED));
    assert!(Story::of(SHARED).send(30, 30).pop(100, 1, &[(10, 0), (30, 2)]).has(SKIPPED));
}

#[test]
fn retention_excuses_only_what_it_may_have_deleted_by_then() {
    let passed = |still_there, start| {
        Story::of(SHARED).log_start(still_there, 0).log_start(900, start).pop(100, 1, &[(20, 1)]).has(SKIPPED)
    };
    assert_eq!([passed(50, 15), passed(50, 10), passed(500, 15)], [false, true, true]);
}

#[test]
fn a_classic_broker_begins_a_queue_again_only_when_it_has_lost_both_its_files_and_its_messages() {
    let story = |start, nemesis| {
        let deleted = Story::of(SHARED).pop(100, 1, BOTH).log_start(200, start).fault(300, nemesis);
        deleted.send(400, 30).pop(500, 1, &[(30, 0)])
    };
    let lost = FaultNote::QUEUE_FILES_LOST;
    assert!(!story(25, lost).classic().has(REUSED) && story(25, lost).has(REUSED));
    assert!(story(15, lost).classic().has(REUSED) && story(25, "kill").classic().has(REUSED));
}

#[test]
fn a_delivery_blocks_its_lite_topic_until_each_message_is_done_or_visible() {
    let held = || Story::of(SHARED).pop(100, 1, BOTH);
    let is_early = |story: Story, at| story.pop(at, 2, &[(20, 1)]).has(TWO_HOLDERS);
    assert!(is_early(held(), 6_000) && !is_early(held(), 6_100));
    assert!(is_early(held().ack(110, 10), 200) && !is_early(held().ack(110, 10).ack(120, 20), 200));
    assert!(is_early(held().hide(200, 10, 8_000, false), 8_000));
    assert!(!is_early(held().hide(200, 10, 8_000, false).ended(Outcome::Unknown), 8_000));
    assert!(is_early(held().hide(200, 10, 500, false), 800));
    assert!(!is_early(held().hide(200, 10, 500, true), 800));
    let jumped = || held().fault(150, FaultNote::CLOCK_JUMP);
    assert!(!is_early(jumped().classic(), 200) && is_early(jumped(), 200) && !is_early(jumped(), 5_000));
}

#[test]
fn only_a_classic_broker_may_forget_and_only_at_a_crash() {
    let held = Story::of(SHARED).pop(100, 1, BOTH).pop(3_000, 2, BOTH);
    let done = Story::of(SHARED).pop(100, 1, BOTH).ack(110, 10).pop(30_000, 1, BOTH);
    for (story, kind) in [(held, TWO_HOLDERS), (done, AGAIN)] {
        assert!(story.clone().crash(1_000).has(kind), "{kind}");
        assert!(story.clone().classic().crash(20_000).has(kind), "{kind}");
        assert!(story.clone().classic().fault(1_000, "Kill(NameServer)").has(kind), "{kind}");
        assert!(!story.classic().crash(1_000).has(kind), "{kind}");
    }
}

#[test]
fn an_acknowledged_message_comes_again_behind_an_open_one() {
    let held = || Story::of(SHARED).pop(100, 1, BOTH);
    assert!(
        !held().ack(110, 20).pop(9_000, 1, &[(10, 0)]).ack(9_010, 10).pop(9_100, 1, &[(20, 1)]).has(AGAIN)
    );
    assert!(!held().ack(110, 10).ended(Outcome::Unknown).ack(120, 20).pop(9_000, 1, BOTH).has(AGAIN));
    assert!(held().ack(110, 20).ack(120, 10).pop(9_000, 1, &[(20, 1)]).has(AGAIN));
}

#[test]
fn an_evicted_client_gets_nothing_until_it_subscribes_again() {
    let evicted = |group| Story::of(group).set(50, 2, SetAction::Add);
    let is_wrong = |story: Story| story.pop(100, 1, BOTH).has(UNSUBSCRIBED);
    assert!(is_wrong(evicted(EXCLUSIVE)) && !is_wrong(evicted(SHARED)));
    assert!(!is_wrong(evicted(EXCLUSIVE).ended(Outcome::Unknown)));
    assert!(!is_wrong(evicted(EXCLUSIVE).set(60, 1, SetAction::Add)));
    assert!(is_wrong(evicted(EXCLUSIVE).set(60, 1, SetAction::Replace)));
    assert!(!is_wrong(evicted(EXCLUSIVE).set(55, 2, SetAction::Leave).set(60, 1, SetAction::Replace)));
    assert!(is_wrong(Story::of(SHARED).set(50, 1, SetAction::Remove)));
}

#[test]
fn a_lite_topic_expires_only_after_a_minute_without_a_message() {
    let begins_again = |group, at| Story::of(group).send(at, 30).pop(at + 10, 1, &[(30, 0)]);
    assert!(!begins_again(OF_EXPIRING, 60_020).has(SKIPPED));
    assert!(begins_again(OF_EXPIRING, 59_000).has(SKIPPED) && begins_again(SHARED, 70_000).has(SKIPPED));
    // The message 30 came just before the expiry, and was deleted by it.
    let late = || Story::of(OF_EXPIRING).pop(100, 1, BOTH).send(60_050, 30);
    assert!(late().send(61_000, 40).pop(61_010, 1, &[(40, 0)]).has(SKIPPED));
    assert!(late().pop(60_052, 1, &[(30, 2)]).send(61_000, 40).pop(61_010, 1, &[(40, 0)]).has(REUSED));
    assert!(!late().pop(60_052, 1, &[(30, 0)]).has(REUSED));
}

#[test]
fn a_subscriber_gets_a_waiting_message_in_a_calm_period() {
    let is_withheld = |story: Story, client, at| story.pop(at, client, &[]).has("withheld from a subscriber");
    assert!(is_withheld(Story::of(SHARED), 1, 5_000) && !is_withheld(Story::of(SHARED), 2, 5_000));
    assert!(!is_withheld(Story::of(SHARED).fault(1_000, "kill"), 1, 5_000));
    let held = || Story::of(SHARED).pop(100, 1, BOTH);
    assert!(!is_withheld(held(), 1, 5_000) && is_withheld(held(), 1, 20_000));
    assert!(!is_withheld(Story::of(SHARED).pop(100, 2, &[]).ended(Outcome::Unknown), 1, 5_000));
}

#[test]
fn a_lease_blocks_its_lite_topic_until_it_is_over_or_released() {
    let renewed = |at| Story::of(PUSH).pop(100, 1, BOTH).call(at, LightCall::Renew { position: 10 });
    let is_early = |story: Story, at| story.pop(at, 2, BOTH).has(TWO_HOLDERS);
    assert!(is_early(renewed(3_000), 50_000) && !is_early(renewed(3_000), 53_100));
    assert!(!is_early(renewed(7_000), 9_000), "the delivery may have ended before");
    assert!(!is_early(renewed(3_000).call(4_000, LightCall::Release), 5_000));
    let is_withheld =
        |at| renewed(3_000).set(at - 10, 1, SetAction::Add).pop(at, 1, &[]).has("withheld from a subscriber");
    assert!(!is_withheld(50_000) && is_withheld(60_000));
}

#[test]
fn a_new_leader_leaves_a_push_consumer_its_earlier_delivery_for_a_minute() {
    let held = |group| Story::of(group).pop(1_000, 1, BOTH);
    let is_withheld = |story: Story, transfer_at: u64, at| {
        let mut story = story.set(at - 10, 1, SetAction::Add).pop(at, 1, &[]);
        let transfer_at = 1_000 * transfer_at;
        story.incidents =
            story.incidents.with_outage(OutageKind::Transfer, transfer_at, transfer_at + 10_000);
        story.has("withheld from a subscriber")
    };
    assert!(!is_withheld(held(PUSH), 3_000, 63_000) && is_withheld(held(PUSH), 3_000, 65_000));
    assert!(is_withheld(held(PUSH), 500, 20_000) && is_withheld(held(SHARED), 3_000, 20_000));
    assert!(is_withheld(held(PUSH).ack(1_100, 10).ack(1_200, 20).send(4_000, 30), 3_000, 20_000));
}

#[test]
fn a_message_that_is_passed_unacknowledged_is_a_dead_letter_for_a_reason() {
    const EARLY: &str = "a dead letter with attempts left";
    let once = || Story::of(PUSH).pop(100, 1, BOTH);
    let given_up = || once().call(200, LightCall::GiveUp { position: 10 });
    let passed = |story: Story| story.pop(20_000, 1, &[(20, 1)]);
    let dead =
        |story: Story| passed(story).read(30_000, 9, LightCall::DeadLetters { group: PUSH }, &[(10, 0)]);
    assert!(passed(given_up()).has(SKIPPED) && !dead(given_up()).has(SKIPPED));
    assert!(dead(once()).has(EARLY) && !dead(given_up()).has(EARLY));
    assert!(!dead(once().pop(9_000, 1, BOTH)).has(EARLY));
}

#[test]
fn a_full_disk_dead_letters_only_delivered_messages() {
    let held = || Story::of(SHARED).pop(100, 1, BOTH);
    let passed = |story: Story, at, nemesis| story.fault(at, nemesis).pop(20_000, 1, &[(20, 1)]);
    let dead = |story: Story| story.read(30_000, 9, LightCall::DeadLetters { group: SHARED }, &[(10, 0)]);
    let full = || passed(held(), 9_000, "FullDisk");
    assert!(full().has(SKIPPED) && !dead(full()).has(SKIPPED));
    assert!(
        !full().log_start(25_000, 0).log_start(26_000, 15).has(SKIPPED),
        "the dead letter may be deleted"
    );
    for (at, nemesis) in [(50, "FullDisk"), (21_000, "FullDisk"), (9_000, "Kill")] {
        assert!(dead(passed(held(), at, nemesis)).has(SKIPPED), "{nemesis} at {at}");
    }
    assert!(dead(passed(Story::of(SHARED), 9_000, "FullDisk")).has(SKIPPED));
}

#[test]
fn a_full_disk_pauses_a_group_for_three_checks_of_retention() {
    let is_withheld = |nemesis, at| {
        Story::of(SHARED).fault(1_000, nemesis).pop(at, 1, &[]).has("withheld from a subscriber")
    };
    assert!(!is_withheld("FullDisk", 34_000) && is_withheld("FullDisk", 34_100));
    assert!(is_withheld("Kill", 34_000));
}

#[test]
fn a_pull_passes_no_message() {
    let passes = |got: &[(u64, u64)]| {
        let story = Story { queue: PLAIN, ..Story::of(SHARED) }.send(30, 30).send(40, 40);
        story.read(100, 5, LightCall::Pull { from: 0, node: 0 }, got).has("passed by a pull")
    };
    assert!(passes(&[(40, 1)]) && !passes(&[(30, 0), (40, 1)]));
}
