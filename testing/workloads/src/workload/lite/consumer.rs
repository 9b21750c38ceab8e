//! Consumers of lite groups. They change and refresh their subscriptions; acknowledge, extend, suspend and abandon
//! messages; and die. Push consumers also renew leases and dead-letter messages.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::RETRY_INTERVAL;
use super::requests::LiteClient;
use crate::Rng;
use crate::check::lite::layout::{GROUPS, INVISIBLE_MAX_MS, SubscriptionModel};
use crate::history::{Call, Completion, LightCall, LightMessage, Response, SubscriptionAction};
use crate::workload::context::{BrokerSelector, WorkloadContext};

/// How often a client resends its subscriptions, as RocketMQ's do.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest and the longest life of a client, in seconds.
const LIFETIME_SECONDS: (u64, u64) = (10, 200);
/// The pause between two pops.
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// The pause between two heartbeats of a push consumer that is slow.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// The most messages of a pop.
const POP_MAX: u64 = 32;

/// Runs one client of a group after the other.
pub(super) async fn consume(ctx: WorkloadContext, group: usize, worker: u32) {
    let mut rng = ctx.rng.fork(&format!("lite consumer {group} {worker}"));
    while !ctx.is_stopped() {
        LiteConsumer::new(&ctx, group, Rng::new(rng.next_u64())).run().await;
    }
}

/// Subscribes to all lite topics, and acknowledges every message until it has received the `missing` values.
pub(super) async fn consume_up_to(ctx: &WorkloadContext, group: usize, mut missing: BTreeSet<u64>) {
    let mut consumer = LiteConsumer::new(ctx, group, ctx.rng.fork(&format!("last consumer {group}")));
    let action = if GROUPS[group].model == SubscriptionModel::Exclusive {
        SubscriptionAction::Add
    } else {
        SubscriptionAction::Replace
    };
    while !consumer.subscribe(action, GROUPS[group].queues.clone().collect()).await {
        sleep(RETRY_INTERVAL).await;
    }
    while !missing.is_empty() {
        let messages = consumer.pop(POP_MAX, false).await;
        for message in &messages {
            consumer.acknowledge(message).await;
            missing.remove(&message.value);
        }
        if messages.is_empty() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

struct LiteConsumer<'a> {
    ctx: &'a WorkloadContext,
    client: LiteClient,
    process: u32,
    group: usize,
    /// The desired lite topics. Evictions are ignored, as by a client that has not learned of them.
    subscriptions: BTreeSet<u32>,
    selector: BrokerSelector,
    rng: Rng,
}

impl<'a> LiteConsumer<'a> {
    fn new(ctx: &'a WorkloadContext, group: usize, mut rng: Rng) -> Self {
        let process = ctx.new_process_id();
        let client = LiteClient::new(ctx.new_client(), process, &GROUPS[group], &ctx.cluster);
        let selector = BrokerSelector::new(&ctx.cluster, rng.chance(30), rng.fork("target"));
        let is_subscribed = |_: &u32| GROUPS[group].model == SubscriptionModel::Wildcard || rng.chance(60);
        let subscriptions = GROUPS[group].queues.clone().filter(is_subscribed).collect();
        Self { ctx, client, process, group, subscriptions, selector, rng }
    }

    async fn run(mut self) {
        let exit_at =
            Instant::now() + Duration::from_secs(self.rng.between(LIFETIME_SECONDS.0, LIFETIME_SECONDS.1));
        let mut resubscribe_at = Instant::now();
        while !self.ctx.is_stopped() {
            if Instant::now() >= resubscribe_at {
                let subscriptions = self.subscriptions.iter().copied().collect();
                if self.subscribe(SubscriptionAction::Replace, subscriptions).await {
                    resubscribe_at = Instant::now() + RESUBSCRIBE_INTERVAL;
                }
            }
            self.change_subscriptions().await;
            let count_max = if self.rng.chance(25) { self.rng.between(1, 4) } else { POP_MAX };
            let has_attempt_id = self.rng.chance(50);
            let messages = self.pop(count_max, has_attempt_id).await;
            if GROUPS[self.group].is_push
                && let Some(first) = messages.first()
                && (self.rng.chance(3) || Instant::now() >= exit_at)
            {
                self.hold(first).await;
            }
            if Instant::now() >= exit_at {
                if self.rng.chance(40) {
                    self.release().await;
                    self.subscribe(SubscriptionAction::Leave, Vec::new()).await;
                }
                return;
            }
            self.process_messages(messages).await;
            self.ctx.pause(POLL_INTERVAL).await;
        }
    }

    /// Now and then subscribes to a few lite topics, or unsubscribes from them.
    async fn change_subscriptions(&mut self) {
        let group = &GROUPS[self.group];
        let percent = match group.model {
            SubscriptionModel::Shared => 15,
            SubscriptionModel::Exclusive => 30,
            SubscriptionModel::Wildcard => 0,
        };
        if !self.rng.chance(percent) {
            return;
        }
        let mut queues: Vec<u32> = group.queues.clone().collect();
        self.rng.shuffle(&mut queues);
        queues.truncate(self.rng.between(1, 4) as usize);
        if self.rng.chance(70) {
            self.subscriptions.extend(&queues);
            self.subscribe(SubscriptionAction::Add, queues).await;
        } else {
            self.subscriptions.retain(|queue| !queues.contains(queue));
            self.subscribe(SubscriptionAction::Remove, queues).await;
        }
    }

    async fn process_messages(&mut self, mut messages: Vec<LightMessage>) {
        if self.rng.chance(15) {
            self.rng.shuffle(&mut messages);
        }
        let mut suspended = Vec::new();
        for message in &messages {
            if suspended.contains(&message.queue) {
                continue;
            }
            match self.rng.below(100) {
                // Abandoned.
                0..4 => {}
                4..7 => self.hide(message, false).await,
                7..9 => {
                    self.hide(message, true).await;
                    suspended.push(message.queue);
                }
                9..12 => {
                    self.hide(message, false).await;
                    // The acknowledgement may come too late.
                    sleep(Duration::from_millis(self.rng.below(INVISIBLE_MAX_MS / 2))).await;
                    self.acknowledge(message).await;
                }
                12..15 if GROUPS[self.group].is_push => self.dead_letter(message).await,
                _ => self.acknowledge(message).await,
            }
        }
    }

    async fn subscribe(&mut self, action: SubscriptionAction, queues: Vec<u32>) -> bool {
        let call = LightCall::Subscribe { group: self.group, action, queues: queues.clone() };
        let request = self.client.subscribe(self.selector.next(), action, &queues);
        let completion = self.ctx.record(self.process, Call::Light(call), request).await;
        self.selector.record_outcome(&completion);
        matches!(completion, Completion::Ok(_))
    }

    /// Pops. With an attempt id, a pop of unknown outcome is retried once.
    async fn pop(&mut self, count_max: u64, has_attempt_id: bool) -> Vec<LightMessage> {
        let attempt = has_attempt_id.then(|| format!("{:x}", self.rng.next_u64()));
        let Self { ctx, client, selector, process, group, .. } = self;
        let request = async {
            let completion = client.pop(selector.next(), count_max, attempt.as_deref()).await;
            if attempt.is_none() || !matches!(completion, Completion::Unknown(_)) {
                return completion;
            }
            selector.switch();
            match client.pop(selector.next(), count_max, attempt.as_deref()).await {
                Completion::Ok(Response::Light(messages)) if !messages.is_empty() => {
                    Completion::Ok(Response::Light(messages))
                }
                _ => completion,
            }
        };
        let completion = ctx.record(*process, Call::Light(LightCall::Pop { group: *group }), request).await;
        self.selector.record_outcome(&completion);
        if let Completion::Ok(Response::Light(messages)) = completion { messages } else { Vec::new() }
    }

    async fn acknowledge(&mut self, message: &LightMessage) {
        let call = LightCall::Acknowledge { position: message.position };
        let request = self.client.acknowledge(self.selector.next(), message);
        let completion = self.ctx.record(self.process, Call::Light(call), request).await;
        self.selector.record_outcome(&completion);
    }

    async fn dead_letter(&mut self, message: &LightMessage) {
        let call = LightCall::GiveUp { position: message.position };
        let request = self.client.dead_letter(self.selector.next(), message);
        let completion = self.ctx.record(self.process, Call::Light(call), request).await;
        self.selector.record_outcome(&completion);
    }

    /// Holds a delivery with heartbeats, usually for longer than its invisible time.
    async fn hold(&mut self, message: &LightMessage) {
        for _ in 0..self.rng.between(1, 8) {
            let call = LightCall::Renew { position: message.position };
            let request = self.client.renew(self.selector.next(), message);
            let completion = self.ctx.record(self.process, Call::Light(call), request).await;
            self.selector.record_outcome(&completion);
            self.ctx.pause(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn release(&mut self) {
        if GROUPS[self.group].is_push {
            let request = self.client.release(self.selector.next());
            self.ctx.record(self.process, Call::Light(LightCall::Release), request).await;
        }
    }

    async fn hide(&mut self, message: &LightMessage, is_suspension: bool) {
        let hidden_ms = self.rng.between(100, INVISIBLE_MAX_MS);
        let call = LightCall::Hide { position: message.position, hidden_ms, is_suspension };
        let request = self.client.hide(self.selector.next(), message, hidden_ms, is_suspension);
        let completion = self.ctx.record(self.process, Call::Light(call), request).await;
        self.selector.record_outcome(&completion);
    }
}
