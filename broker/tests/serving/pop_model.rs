//! A model of POP that runs beside a real broker: random pops, acknowledgements, resets, deletions, restarts and kills, on
//! simulated time.
//!
//! No message is lost. No consumer gets a message that another one holds or that is acknowledged, except those of the last seconds
//! before a kill. An ordered group gets each queue in order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use broker::Broker;
use protocol::RequestCode;
use protocol::header::{DeleteSubscriptionGroupRequestHeader, ResetOffsetRequestHeader};

use crate::popping::{ANY, Ask, INVISIBLE, Popped, acknowledge, delete_topic, hide, make_topic, pass, pop};
use crate::simulated::World;
use crate::support::{Client, reset_header, stop};

const TOPIC: &str = "TopicA";
const QUEUES: i32 = 2;
/// `POP_SEEDS=500 cargo test -p broker --test serving pop_model` runs more seeds.
const SEEDS: u64 = 3;
/// A killed classic broker forgets at most the last actions of its consumers, within this time.
const FORGOTTEN_MS: i64 = 6_000;

/// A generator that gives the same numbers for the same seed.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

/// A message's queue and offset.
type Position = (i32, i64);

/// A message that a consumer holds.
#[derive(Debug, Clone)]
struct InHand {
    message: Popped,
    until_ms: i64,
}

/// The progress of a group, as its consumers know it.
#[derive(Debug, Default)]
struct Group {
    name: &'static str,
    is_ordered: bool,
    in_hand: BTreeMap<Position, InHand>,
    done: BTreeSet<Position>,
    /// When the group last popped, hid or acknowledged a message.
    touched: BTreeMap<Position, i64>,
    /// Messages that the broker may deliver again although they are acknowledged or held.
    may_repeat: BTreeSet<Position>,
    /// Receipts that are no longer valid.
    stale: Vec<Popped>,
}

impl Group {
    fn begin_again(&mut self, is_again: impl Fn(&Position) -> bool) {
        let again = self.in_hand.extract_if(.., |place, _| is_again(place));
        self.stale.extend(again.map(|(_, in_hand)| in_hand.message));
        self.done.retain(|place| !is_again(place));
        self.may_repeat.retain(|place| !is_again(place));
    }

    fn delivered(&mut self, got: &[Popped], now_ms: i64) {
        for message in got {
            let place = (message.queue, message.offset);
            let may_repeat = self.may_repeat.remove(&place);
            let was_done = self.done.remove(&place);
            // An ordered group gets the messages behind an open one again.
            assert!(!was_done || may_repeat || self.is_ordered, "{place:?} was done: {self:?}");
            let until_ms = now_ms + INVISIBLE.as_millis() as i64;
            let before = self.in_hand.insert(place, InHand { message: message.clone(), until_ms });
            if let Some(before) = before {
                assert!(before.until_ms <= now_ms || may_repeat, "{place:?} has two holders: {self:?}");
                self.stale.push(before.message);
            }
            self.touched.insert(place, now_ms);
        }
    }

    /// Checks that an ordered group gets a queue from its first open message on, without gaps.
    fn check_order(&self, got: &[Popped]) {
        for queue in 0..QUEUES {
            let offsets: Vec<i64> =
                got.iter().filter(|message| message.queue == queue).map(|message| message.offset).collect();
            assert!(offsets.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{offsets:?}");
            let Some(first) = offsets.first() else { continue };
            let is_next = (0..*first).all(|offset| self.done.contains(&(queue, offset)));
            assert!(is_next, "queue {queue} goes on at {first}: {self:?}");
        }
    }
}

struct Run {
    world: World,
    broker: Option<Broker>,
    client: Client,
    dice: Dice,
    groups: [Group; 2],
    ends: [i64; QUEUES as usize],
    changed_ms: i64,
}

impl Run {
    async fn begin(seed: u64) -> Self {
        let world = World::new();
        let broker = Some(world.start(&[]).await);
        let client = world.client();
        let groups = [
            Group { name: "ordinary", ..Group::default() },
            Group { name: "ordered", is_ordered: true, ..Group::default() },
        ];
        let run = Self {
            world,
            broker,
            client,
            dice: Dice(seed),
            groups,
            ends: [0; QUEUES as usize],
            changed_ms: 0,
        };
        make_topic(&run.client, TOPIC, QUEUES).await;
        run
    }

    fn now_ms(&self) -> i64 {
        self.world.runtime.unix_ms()
    }

    async fn pop(&mut self, which: usize, count: i32) -> usize {
        let (group, attempt) = (&self.groups[which], format!("{}", self.dice.below(u64::MAX >> 33)));
        let order = group.is_ordered.then_some(attempt.as_str());
        let ask = Ask { group: group.name, topic: TOPIC, count, order, ..ANY };
        let got = pop(&self.world, &self.client, ask).await;
        let now_ms = self.now_ms();
        let group = &mut self.groups[which];
        if group.is_ordered {
            group.check_order(&got);
        }
        group.delivered(&got, now_ms);
        got.len()
    }

    async fn answer(&mut self, which: usize) {
        let count = self.groups[which].in_hand.len() as u64;
        if count == 0 {
            return;
        }
        let nth = self.dice.below(count) as usize;
        let (place, in_hand) =
            self.groups[which].in_hand.iter().nth(nth).map(|(at, of)| (*at, of.clone())).expect("one");
        let now_ms = self.now_ms();
        let is_ordered = self.groups[which].is_ordered;
        if self.dice.below(5) == 0 && !is_ordered {
            let ms = self.dice.below(15_000);
            hide(&self.client, &in_hand.message, Duration::from_millis(ms)).await;
            if let Some(in_hand) = self.groups[which].in_hand.get_mut(&place) {
                in_hand.until_ms = now_ms + ms as i64;
            }
        } else {
            let code = acknowledge(&self.client, &in_hand.message).await;
            assert!(code == 0 || is_ordered, "{in_hand:?}: {code}");
            self.groups[which].in_hand.remove(&place);
            self.groups[which].done.insert(place);
        }
        self.groups[which].touched.insert(place, now_ms);
    }

    /// Acknowledges an expired delivery, which changes nothing.
    async fn answer_late(&mut self, which: usize) {
        if let Some(late) = self.groups[which].stale.pop() {
            acknowledge(&self.client, &late).await;
        }
    }

    async fn send(&mut self) {
        let queue = self.dice.below(QUEUES as u64) as usize;
        self.client.send(TOPIC, queue as i32, "m", "").await;
        self.ends[queue] += 1;
    }

    async fn commit(&mut self) {
        let queue = self.dice.below(QUEUES as u64) as i32;
        let is_done = |offset: &i64| self.groups[0].done.contains(&(queue, *offset));
        let first_open = (0..).take_while(is_done).count() as i64;
        let left = self.ends[queue as usize] - first_open;
        let offset = first_open + self.dice.below(left as u64 + 1) as i64;
        if self.client.commit("ordinary", TOPIC, queue, offset).await != 0 {
            return;
        }
        let group = &mut self.groups[0];
        for offset in 0..offset {
            let place = (queue, offset);
            group.stale.extend(group.in_hand.remove(&place).map(|in_hand| in_hand.message));
            group.done.insert(place);
            group.touched.insert(place, self.world.runtime.unix_ms());
        }
    }

    async fn reset(&mut self) {
        let queue = self.dice.below(QUEUES as u64) as i32;
        let offset = self.dice.below(self.ends[queue as usize] as u64 + 1) as i64;
        let header = ResetOffsetRequestHeader {
            queue_id: queue,
            offset: Some(offset),
            ..reset_header("ordinary", TOPIC)
        };
        if self.client.ask(RequestCode::InvokeBrokerToResetOffset, &header).await.code != 0 {
            return;
        }
        let group = &mut self.groups[0];
        let older = (0..offset).map(|offset| (queue, offset));
        let delivered = group.in_hand.keys().chain(&group.done).filter(|place| place.0 == queue);
        let position = delivered.map(|place| place.1 + 1).max().unwrap_or(0);
        if offset > position {
            group.begin_again(|place| place.0 == queue);
            group.done.extend(older);
        } else {
            // After a crash the broker's position may be lower, and then this reset goes forward.
            if group.may_repeat.iter().any(|place| place.0 == queue && place.1 + 1 >= offset) {
                group.in_hand.retain(|place, _| place.0 != queue || place.1 >= offset);
                group.done.extend(older.clone());
                group.may_repeat.extend(older);
            }
            group.begin_again(|place| place.0 == queue && place.1 >= offset);
        }
        pass(Duration::from_millis(2)).await;
        // The next pop applies the reset.
        self.pop(0, 1).await;
        self.changed_ms = self.now_ms();
    }

    async fn delete_group(&mut self, which: usize) {
        let group_name = self.groups[which].name.into();
        let header = DeleteSubscriptionGroupRequestHeader { group_name, clean_offset: true };
        assert_eq!(self.client.ask(RequestCode::DeleteSubscriptionGroup, &header).await.code, 0);
        self.groups[which].begin_again(|_| true);
        pass(Duration::from_millis(2)).await;
    }

    async fn delete_topic(&mut self) {
        delete_topic(&self.client, TOPIC).await;
        make_topic(&self.client, TOPIC, QUEUES).await;
        self.groups.iter_mut().for_each(|group| group.begin_again(|_| true));
        self.ends = [0; QUEUES as usize];
        pass(Duration::from_millis(2)).await;
    }

    async fn stop(&mut self) {
        stop(self.broker.take().expect("it runs")).await;
        self.broker = Some(self.world.start(&[]).await);
        self.client = self.world.client();
    }

    async fn kill(&mut self) {
        // The broker may lose a reset together with the offsets that it changed.
        if self.now_ms() - self.changed_ms < FORGOTTEN_MS {
            pass(Duration::from_millis(FORGOTTEN_MS as u64)).await;
        }
        let broker = self.broker.take().expect("it runs");
        self.world.kill(broker).await;
        let since_ms = self.now_ms() - FORGOTTEN_MS;
        for group in &mut self.groups {
            let recent = group.touched.iter().filter(|(_, at)| **at >= since_ms).map(|(place, _)| *place);
            group.may_repeat.extend(recent);
            group.stale.clear();
        }
        self.broker = Some(self.world.start(&[]).await);
        self.client = self.world.client();
    }

    async fn step(&mut self) {
        let which = self.dice.below(2) as usize;
        match self.dice.below(100) {
            0..25 => self.send().await,
            25..45 => {
                let count = 1 + self.dice.below(8) as i32;
                self.pop(which, count).await;
            }
            45..70 => self.answer(which).await,
            70..78 => self.answer_late(which).await,
            78..90 => pass(Duration::from_millis(self.dice.below(6_000))).await,
            90..92 => self.commit().await,
            92..94 => self.reset().await,
            94 => self.delete_group(which).await,
            95 => self.delete_topic().await,
            96 => self.stop().await,
            _ => self.kill().await,
        }
    }

    /// Both groups pop and acknowledge until no message is left.
    async fn end(mut self) {
        for which in 0..2 {
            let mut rounds = 0;
            loop {
                pass(Duration::from_secs(20)).await;
                let mut got = self.pop(which, 32).await;
                while got > 0 {
                    while !self.groups[which].in_hand.is_empty() {
                        let (place, in_hand) = self.groups[which].in_hand.pop_first().expect("one");
                        acknowledge(&self.client, &in_hand.message).await;
                        self.groups[which].done.insert(place);
                    }
                    got = self.pop(which, 32).await;
                    rounds += 1;
                    assert!(rounds < 1_000, "it never ends: {:?}", self.groups[which]);
                }
                let group = &self.groups[which];
                let all =
                    (0..QUEUES).flat_map(|queue| (0..self.ends[queue as usize]).map(move |at| (queue, at)));
                let left: Vec<Position> = all.filter(|place| !group.done.contains(place)).collect();
                if left.is_empty() {
                    break;
                }
                rounds += 1;
                assert!(rounds < 10, "{left:?} never came: {group:?}");
            }
        }
        stop(self.broker.take().expect("it runs")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_lost_nothing_has_two_holders_and_order_is_kept() {
    let seeds = std::env::var("POP_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(SEEDS);
    for seed in 0..seeds {
        let mut run = Run::begin(seed).await;
        for _ in 0..120 {
            run.step().await;
        }
        run.end().await;
    }
}
