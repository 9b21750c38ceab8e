//! A model-based test of POP against a real broker: random pops, acks, resets, deletions, restarts and kills, in
//! simulated time.
//!
//! Invariants: No message is lost. A held or acknowledged message is not redelivered, unless it was touched in the last
//! seconds before a kill. An ordered group gets each queue in order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use broker::Broker;
use protocol::RequestCode;
use protocol::header::{DeleteSubscriptionGroupRequestHeader, ResetOffsetRequestHeader};

use crate::pop_support::{
    INVISIBLE_TIME, POP_ALL, PopParams, PoppedMessage, acknowledge, change_invisible, create_topic,
    delete_topic, pop, sleep_for,
};
use crate::simulated::SimWorld;
use crate::support::{Client, reset_header, stop};

const TOPIC: &str = "TopicA";
const QUEUES: i32 = 2;
/// `POP_SEEDS=500 cargo test -p broker --test serving pop_model` runs more seeds.
const SEEDS: u64 = 3;
/// A killed classic broker loses at most the consumer actions of this last period.
const LOSS_WINDOW_MS: i64 = 6_000;

/// A seeded linear congruential generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

/// A message's queue and offset.
type Position = (i32, i64);

#[derive(Debug, Clone)]
struct HeldMessage {
    message: PoppedMessage,
    until_ms: i64,
}

/// The progress of a group, as its consumers know it.
#[derive(Debug, Default)]
struct GroupModel {
    name: &'static str,
    is_ordered: bool,
    held: BTreeMap<Position, HeldMessage>,
    acked: BTreeSet<Position>,
    /// When the group last popped, acknowledged or changed the invisible time of each message.
    touched: BTreeMap<Position, i64>,
    /// Messages that the broker may deliver again although they are acknowledged or held.
    may_repeat: BTreeSet<Position>,
    /// Receipts that are no longer valid.
    stale: Vec<PoppedMessage>,
}

impl GroupModel {
    fn rewind(&mut self, is_rewound: impl Fn(&Position) -> bool) {
        let again = self.held.extract_if(.., |position, _| is_rewound(position));
        self.stale.extend(again.map(|(_, held)| held.message));
        self.acked.retain(|position| !is_rewound(position));
        self.may_repeat.retain(|position| !is_rewound(position));
    }

    fn record_delivery(&mut self, received: &[PoppedMessage], now_ms: i64) {
        for message in received {
            let position = (message.queue, message.offset);
            let may_repeat = self.may_repeat.remove(&position);
            let was_acked = self.acked.remove(&position);
            // An ordered group also redelivers the messages after an unacked one.
            assert!(!was_acked || may_repeat || self.is_ordered, "{position:?} was done: {self:?}");
            let until_ms = now_ms + INVISIBLE_TIME.as_millis() as i64;
            let before = self.held.insert(position, HeldMessage { message: message.clone(), until_ms });
            if let Some(before) = before {
                assert!(before.until_ms <= now_ms || may_repeat, "{position:?} has two holders: {self:?}");
                self.stale.push(before.message);
            }
            self.touched.insert(position, now_ms);
        }
    }

    /// Asserts that an ordered group gets each queue from its first unacked message on, without gaps.
    fn check_order(&self, received: &[PoppedMessage]) {
        for queue in 0..QUEUES {
            let offsets: Vec<i64> = received
                .iter()
                .filter(|message| message.queue == queue)
                .map(|message| message.offset)
                .collect();
            assert!(offsets.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{offsets:?}");
            let Some(first) = offsets.first() else { continue };
            let is_next = (0..*first).all(|offset| self.acked.contains(&(queue, offset)));
            assert!(is_next, "queue {queue} goes on at {first}: {self:?}");
        }
    }
}

struct Simulation {
    world: SimWorld,
    broker: Option<Broker>,
    client: Client,
    rng: Rng,
    groups: [GroupModel; 2],
    ends: [i64; QUEUES as usize],
    changed_ms: i64,
}

impl Simulation {
    async fn start(seed: u64) -> Self {
        let world = SimWorld::new();
        let broker = Some(world.start(&[]).await);
        let client = world.client();
        let groups = [
            GroupModel { name: "ordinary", ..GroupModel::default() },
            GroupModel { name: "ordered", is_ordered: true, ..GroupModel::default() },
        ];
        let simulation =
            Self { world, broker, client, rng: Rng(seed), groups, ends: [0; QUEUES as usize], changed_ms: 0 };
        create_topic(&simulation.client, TOPIC, QUEUES).await;
        simulation
    }

    fn now_ms(&self) -> i64 {
        self.world.runtime.unix_ms()
    }

    async fn pop(&mut self, group_index: usize, count: i32) -> usize {
        let (group, attempt) = (&self.groups[group_index], format!("{}", self.rng.below(u64::MAX >> 33)));
        let order = group.is_ordered.then_some(attempt.as_str());
        let params = PopParams { group: group.name, topic: TOPIC, count, attempt_id: order, ..POP_ALL };
        let received = pop(&self.world, &self.client, params).await;
        let now_ms = self.now_ms();
        let group = &mut self.groups[group_index];
        if group.is_ordered {
            group.check_order(&received);
        }
        group.record_delivery(&received, now_ms);
        received.len()
    }

    async fn ack_or_extend(&mut self, group_index: usize) {
        let count = self.groups[group_index].held.len() as u64;
        if count == 0 {
            return;
        }
        let nth = self.rng.below(count) as usize;
        let (position, held) = self.groups[group_index]
            .held
            .iter()
            .nth(nth)
            .map(|(at, entry)| (*at, entry.clone()))
            .expect("one");
        let now_ms = self.now_ms();
        let is_ordered = self.groups[group_index].is_ordered;
        if self.rng.below(5) == 0 && !is_ordered {
            let ms = self.rng.below(15_000);
            change_invisible(&self.client, &held.message, Duration::from_millis(ms)).await;
            if let Some(held) = self.groups[group_index].held.get_mut(&position) {
                held.until_ms = now_ms + ms as i64;
            }
        } else {
            let code = acknowledge(&self.client, &held.message).await;
            assert!(code == 0 || is_ordered, "{held:?}: {code}");
            self.groups[group_index].held.remove(&position);
            self.groups[group_index].acked.insert(position);
        }
        self.groups[group_index].touched.insert(position, now_ms);
    }

    /// Acknowledges an expired delivery, which changes nothing.
    async fn ack_late(&mut self, group_index: usize) {
        if let Some(late) = self.groups[group_index].stale.pop() {
            acknowledge(&self.client, &late).await;
        }
    }

    async fn send(&mut self) {
        let queue = self.rng.below(QUEUES as u64) as usize;
        self.client.send(TOPIC, queue as i32, "m", "").await;
        self.ends[queue] += 1;
    }

    async fn commit(&mut self) {
        let queue = self.rng.below(QUEUES as u64) as i32;
        let is_acked = |offset: &i64| self.groups[0].acked.contains(&(queue, *offset));
        let first_unacked = (0..).take_while(is_acked).count() as i64;
        let left = self.ends[queue as usize] - first_unacked;
        let offset = first_unacked + self.rng.below(left as u64 + 1) as i64;
        if self.client.commit("ordinary", TOPIC, queue, offset).await != 0 {
            return;
        }
        let group = &mut self.groups[0];
        for offset in 0..offset {
            let position = (queue, offset);
            group.stale.extend(group.held.remove(&position).map(|held| held.message));
            group.acked.insert(position);
            group.touched.insert(position, self.world.runtime.unix_ms());
        }
    }

    async fn reset(&mut self) {
        let queue = self.rng.below(QUEUES as u64) as i32;
        let offset = self.rng.below(self.ends[queue as usize] as u64 + 1) as i64;
        let header = ResetOffsetRequestHeader {
            queue_id: queue,
            offset: Some(offset),
            ..reset_header("ordinary", TOPIC)
        };
        if self.client.call_with(RequestCode::InvokeBrokerToResetOffset, &header).await.code != 0 {
            return;
        }
        let group = &mut self.groups[0];
        let older = (0..offset).map(|offset| (queue, offset));
        let delivered = group.held.keys().chain(&group.acked).filter(|position| position.0 == queue);
        let next_offset = delivered.map(|position| position.1 + 1).max().unwrap_or(0);
        if offset > next_offset {
            group.rewind(|position| position.0 == queue);
            group.acked.extend(older);
        } else {
            // After a crash the broker's offset may be lower than the model's, which makes this a forward reset.
            if group.may_repeat.iter().any(|position| position.0 == queue && position.1 + 1 >= offset) {
                group.held.retain(|position, _| position.0 != queue || position.1 >= offset);
                group.acked.extend(older.clone());
                group.may_repeat.extend(older);
            }
            group.rewind(|position| position.0 == queue && position.1 >= offset);
        }
        sleep_for(Duration::from_millis(2)).await;
        // The next pop applies the reset.
        self.pop(0, 1).await;
        self.changed_ms = self.now_ms();
    }

    async fn delete_group(&mut self, group_index: usize) {
        let group_name = self.groups[group_index].name.into();
        let header = DeleteSubscriptionGroupRequestHeader { group_name, clean_offset: true };
        assert_eq!(self.client.call_with(RequestCode::DeleteSubscriptionGroup, &header).await.code, 0);
        self.groups[group_index].rewind(|_| true);
        sleep_for(Duration::from_millis(2)).await;
    }

    async fn delete_topic(&mut self) {
        delete_topic(&self.client, TOPIC).await;
        create_topic(&self.client, TOPIC, QUEUES).await;
        self.groups.iter_mut().for_each(|group| group.rewind(|_| true));
        self.ends = [0; QUEUES as usize];
        sleep_for(Duration::from_millis(2)).await;
    }

    async fn stop(&mut self) {
        stop(self.broker.take().expect("it runs")).await;
        self.broker = Some(self.world.start(&[]).await);
        self.client = self.world.client();
    }

    async fn kill(&mut self) {
        // The broker may lose a reset together with the offsets that it changed.
        if self.now_ms() - self.changed_ms < LOSS_WINDOW_MS {
            sleep_for(Duration::from_millis(LOSS_WINDOW_MS as u64)).await;
        }
        let broker = self.broker.take().expect("it runs");
        self.world.kill(broker).await;
        let since_ms = self.now_ms() - LOSS_WINDOW_MS;
        for group in &mut self.groups {
            let recent =
                group.touched.iter().filter(|(_, at)| **at >= since_ms).map(|(position, _)| *position);
            group.may_repeat.extend(recent);
            group.stale.clear();
        }
        self.broker = Some(self.world.start(&[]).await);
        self.client = self.world.client();
    }

    async fn step(&mut self) {
        let group_index = self.rng.below(2) as usize;
        match self.rng.below(100) {
            0..25 => self.send().await,
            25..45 => {
                let count = 1 + self.rng.below(8) as i32;
                self.pop(group_index, count).await;
            }
            45..70 => self.ack_or_extend(group_index).await,
            70..78 => self.ack_late(group_index).await,
            78..90 => sleep_for(Duration::from_millis(self.rng.below(6_000))).await,
            90..92 => self.commit().await,
            92..94 => self.reset().await,
            94 => self.delete_group(group_index).await,
            95 => self.delete_topic().await,
            96 => self.stop().await,
            _ => self.kill().await,
        }
    }

    /// Both groups pop and acknowledge until no message is left.
    async fn drain(mut self) {
        for group_index in 0..2 {
            let mut rounds = 0;
            loop {
                sleep_for(Duration::from_secs(20)).await;
                let mut received = self.pop(group_index, 32).await;
                while received > 0 {
                    while !self.groups[group_index].held.is_empty() {
                        let (position, held) = self.groups[group_index].held.pop_first().expect("one");
                        acknowledge(&self.client, &held.message).await;
                        self.groups[group_index].acked.insert(position);
                    }
                    received = self.pop(group_index, 32).await;
                    rounds += 1;
                    assert!(rounds < 1_000, "it never ends: {:?}", self.groups[group_index]);
                }
                let group = &self.groups[group_index];
                let all =
                    (0..QUEUES).flat_map(|queue| (0..self.ends[queue as usize]).map(move |at| (queue, at)));
                let left: Vec<Position> = all.filter(|position| !group.acked.contains(position)).collect();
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
async fn nothing_is_lost_nothing_has_two_owners_and_order_is_kept() {
    let seeds = std::env::var("POP_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(SEEDS);
    for seed in 0..seeds {
        let mut simulation = Simulation::start(seed).await;
        for _ in 0..120 {
            simulation.step().await;
        }
        simulation.drain().await;
    }
}
