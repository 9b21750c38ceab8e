//! The deliveries to one group, and their rules.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::layout::{
    GROUPS, Group, HIDDEN_MAX_MS, INHERITED_LEASE_MS, INVISIBLE_MS, LEASE_MS, Model, RETRIES_MAX,
};
use super::messages::{Messages, Stored};
use super::subscriptions::Subscriptions;
use super::{SECOND, got, returned};
use crate::check::spans::Effect;
use crate::check::{Excuse, Finding, Incidents};
use crate::history::{Answer, Call, LightCall, Operation, Outcome};

/// A broker counts whole milliseconds, so that it may end an invisible time so much earlier.
const ROUNDING: u64 = 1_000;
/// In a calm period, a pop sees a message or an ended invisible time after this time.
const NOTICED: u64 = SECOND;

/// The messages of one lite topic that one pop returned.
struct Delivery<'a> {
    pop: &'a Operation,
    messages: Vec<InHand<'a>>,
    /// The heartbeats that confirmed it, in their order.
    renewals: Vec<&'a Operation>,
    /// When its consumer began to end its leases.
    released: u64,
}

/// One of them, with the consumer's requests about it.
struct InHand<'a> {
    position: u64,
    hide: Option<&'a Operation>,
    /// Also the request that gives it up.
    acknowledgement: Option<&'a Operation>,
}

impl Delivery<'_> {
    fn first(&self) -> u64 {
        self.messages[0].position
    }

    fn last(&self) -> u64 {
        self.messages[self.messages.len() - 1].position
    }

    fn has(&self, position: u64) -> bool {
        self.messages.iter().any(|in_hand| in_hand.position == position)
    }

    /// Whether its consumer had not yet released it at this time, and one of its messages may be unacknowledged.
    fn is_open(&self, at: u64) -> bool {
        let is_done = |done: &Operation| done.outcome == Outcome::Ok && returned(done) < at;
        at <= self.released
            && !self.messages.iter().all(|in_hand| in_hand.acknowledgement.is_some_and(is_done))
    }

    fn hides(&self) -> impl Iterator<Item = &Operation> {
        self.messages.iter().filter_map(|in_hand| in_hand.hide)
    }

    /// The lite topic has no other delivery before this time.
    fn blocks_until(&self) -> u64 {
        let mut leased = self.pop.invoked + 1_000 * INVISIBLE_MS - ROUNDING;
        for renewal in self.renewals.iter().filter(|renewal| renewal.outcome == Outcome::Ok) {
            // A later one may have found the lite topic with another consumer.
            if returned(renewal) < leased {
                leased = renewal.invoked + 1_000 * LEASE_MS - ROUNDING;
            }
        }
        let (mut latest, mut suspended) = (0, u64::MAX);
        for in_hand in &self.messages {
            let mut until = leased;
            if let Some(hide) = in_hand.hide
                && let Call::Light(LightCall::Hide { hidden_ms, is_suspension, .. }) = hide.call
            {
                let asked = (hide.invoked + 1_000 * hidden_ms).saturating_sub(ROUNDING);
                until = if hide.outcome == Outcome::Ok { asked } else { until.min(asked) };
                suspended = if is_suspension { suspended.min(asked) } else { suspended };
            }
            latest = latest.max(in_hand.acknowledgement.map_or(until, |done| until.min(done.invoked)));
        }
        latest.min(suspended).min(self.released)
    }
}

/// What the clients of one group did.
pub(super) struct GroupHistory<'a> {
    group: &'static Group,
    pops: Vec<&'a Operation>,
    /// The deliveries of each lite topic, in the order of their arrival.
    deliveries: BTreeMap<u32, Vec<Delivery<'a>>>,
    /// When a client first began to acknowledge each message.
    answered: HashMap<u64, u64>,
    /// The same for giving it up.
    given_up: HashMap<u64, u64>,
    /// The values in the dead letter queue.
    dead: HashSet<u64>,
    /// The heartbeats of each client.
    heartbeats: HashMap<u32, Vec<&'a Operation>>,
    subscriptions: Subscriptions<'a>,
    messages: &'a Messages<'a>,
    incidents: &'a Incidents,
}

impl<'a> GroupHistory<'a> {
    pub(super) fn of(
        number: usize,
        operations: &'a [Operation],
        messages: &'a Messages<'a>,
        incidents: &'a Incidents,
    ) -> Self {
        let (mut pops, mut answered) = (Vec::new(), HashMap::new());
        let (mut given_up, mut dead) = (HashMap::new(), HashSet::new());
        let mut heartbeats: HashMap<u32, Vec<&Operation>> = HashMap::new();
        let mut deliveries: BTreeMap<u32, Vec<Delivery<'a>>> = BTreeMap::new();
        // The lite topic, delivery and place of each message that a client has got.
        let mut places: HashMap<(u32, u64), (u32, usize, usize)> = HashMap::new();
        for operation in operations {
            match operation.call {
                Call::Light(LightCall::Pop { group }) if group == number => {
                    pops.push(operation);
                    for message in got(operation) {
                        let of_queue = deliveries.entry(message.queue).or_default();
                        if of_queue.last().is_none_or(|last| last.pop.op != operation.op) {
                            of_queue.push(Delivery {
                                pop: operation,
                                messages: Vec::new(),
                                renewals: Vec::new(),
                                released: u64::MAX,
                            });
                        }
                        let (index, position) = (of_queue.len() - 1, message.position);
                        let in_hand = &mut of_queue[index].messages;
                        places.insert((operation.process, position), (message.queue, index, in_hand.len()));
                        in_hand.push(InHand { position, hide: None, acknowledgement: None });
                    }
                }
                Call::Light(
                    ref call @ (LightCall::Acknowledge { position }
                    | LightCall::Hide { position, .. }
                    | LightCall::GiveUp { position }
                    | LightCall::Renew { position }),
                ) => {
                    let Some(&(queue, index, place)) = places.get(&(operation.process, position)) else {
                        continue;
                    };
                    let delivery = &mut deliveries.entry(queue).or_default()[index];
                    match call {
                        LightCall::Hide { .. } => delivery.messages[place].hide = Some(operation),
                        LightCall::Renew { .. } => {
                            delivery.renewals.push(operation);
                            heartbeats.entry(operation.process).or_default().push(operation);
                        }
                        _ => {
                            delivery.messages[place].acknowledgement = Some(operation);
                            let first = if matches!(call, LightCall::GiveUp { .. }) {
                                &mut given_up
                            } else {
                                &mut answered
                            };
                            first.entry(position).or_insert(operation.invoked);
                        }
                    }
                }
                Call::Light(LightCall::Release) => {
                    let own =
                        deliveries.values_mut().flatten().filter(|one| one.pop.process == operation.process);
                    own.for_each(|delivery| delivery.released = operation.invoked);
                }
                Call::Light(LightCall::DeadLetters { group }) if group == number => {
                    if let Some(Answer::Light(letters)) = &operation.answer {
                        dead.extend(letters.iter().map(|letter| letter.value));
                    }
                }
                _ => {}
            }
        }
        deliveries.values_mut().for_each(|of_queue| of_queue.sort_by_key(|one| returned(one.pop)));
        let subscriptions = Subscriptions::of(number, operations, incidents);
        Self {
            group: &GROUPS[number],
            pops,
            deliveries,
            answered,
            given_up,
            dead,
            heartbeats,
            subscriptions,
            messages,
            incidents,
        }
    }

    pub(super) fn check(&self, finding: &mut Finding) {
        for queue in self.group.queues.clone() {
            let deliveries = self.deliveries_of(queue);
            self.check_order(queue, finding);
            self.check_dead_letters(queue, finding);
            for (index, delivery) in deliveries.iter().enumerate() {
                finding.count("deliveries");
                delivery.renewals.iter().for_each(|_| finding.count("renewals"));
                self.check_subscriber(queue, delivery, finding);
                self.check_done(queue, delivery, &deliveries[index + 1..], finding);
            }
            deliveries.windows(2).for_each(|pair| self.check_holders(queue, &pair[0], &pair[1], finding));
        }
        self.check_empty_pops(finding);
    }

    fn deliveries_of(&self, queue: u32) -> &[Delivery<'a>] {
        self.deliveries.get(&queue).map_or(&[], Vec::as_slice)
    }

    fn is_answered(&self, position: u64, by: u64) -> bool {
        self.answered.get(&position).is_some_and(|at| *at <= by)
    }

    /// Whether the message is a dead letter by that time. Retention deletes that copy after the original.
    fn may_be_dead(&self, queue: u32, position: u64, stored: &Stored, by: u64) -> bool {
        (self.dead.contains(&stored.value) || self.messages.may_be_deleted(position, u64::MAX))
            && (self.group.is_push || self.has_met_full_disk(queue, position, stored, by))
    }

    /// Whether a disk was full between a delivery of the message and that time. A full disk dead-letters the retries of any group.
    fn has_met_full_disk(&self, queue: u32, position: u64, stored: &Stored, by: u64) -> bool {
        let seen = self.deliveries_of(queue).iter().filter(|one| one.has(position)).map(|one| one.pop);
        let unseen = self
            .pops
            .iter()
            .copied()
            .filter(|pop| pop.outcome != Outcome::Ok && stored.sent <= returned(pop));
        let first = seen.chain(unseen).map(|pop| pop.invoked.max(stored.sent)).min();
        first.is_some_and(|first| first <= by && self.incidents.has(&[Effect::FullDisk], first, by))
    }

    /// In a calm period, a message becomes a dead letter only if a consumer gave it up, or its attempts are used up.
    fn check_dead_letters(&self, queue: u32, finding: &mut Finding) {
        let dead =
            self.messages.of_queue(queue).iter().filter(|(_, stored)| self.dead.contains(&stored.value));
        for (&position, stored) in dead {
            finding.count("dead letters");
            let deliveries = self.deliveries_of(queue);
            let passed = deliveries
                .iter()
                .find(|one| one.first() > position)
                .map_or(u64::MAX, |one| returned(one.pop));
            // During a fault, a pop may have made a delivery that its client did not see.
            let is_unseen = |pop: &&Operation| {
                pop.outcome != Outcome::Ok && stored.sent <= returned(pop) && pop.invoked <= passed
            };
            let has_attempts_left = deliveries.iter().filter(|one| one.has(position)).count() <= RETRIES_MAX
                && !self.pops.iter().any(is_unseen)
                && self.incidents.is_calm(stored.sent, passed);
            if has_attempts_left && !self.given_up.contains_key(&position) {
                finding.anomaly("a dead letter with attempts left", || {
                    format!("{} got {position} of queue {queue} at most {RETRIES_MAX} times", self.group.name)
                });
            }
        }
    }

    /// A delivery passes only messages that are acknowledged, dead letters, expired or deleted, and the last one reaches the end.
    fn check_order(&self, queue: u32, finding: &mut Finding) {
        let (name, stored) = (self.group.name, self.messages.of_queue(queue));
        let (mut judged_before, mut reached) = (0, 0);
        for delivery in self.deliveries_of(queue) {
            let (at, first, last) = (returned(delivery.pop), delivery.first(), delivery.last());
            if !delivery.messages.is_sorted_by(|one, next| one.position < next.position) {
                finding.anomaly("out of order", || format!("{name}, queue {queue}, the pop of {at} us"));
            }
            for (&position, passed) in stored.range(judged_before..last.max(judged_before)) {
                let is_gone = self.messages.may_be_deleted(position, at)
                    || self.may_be_dead(queue, position, passed, at)
                    || self.messages.may_expire_between(queue, position, first);
                if !delivery.has(position) && !self.is_answered(position, at) && !is_gone {
                    finding.anomaly("delivered behind an unacknowledged message", || {
                        format!("{name} got {last} of queue {queue} at {at} us, and {position} is open")
                    });
                }
            }
            (judged_before, reached) = (judged_before.max(first), reached.max(last + 1));
        }
        // A workload ends with a message to each lite topic, which has no time to expire.
        if let Some((position, _)) = stored.range(reached..).next() {
            finding.anomaly("never delivered", || format!("{name} lacks queue {queue} from {position} on"));
        }
    }

    /// A client gets no lite topic that it has given up, or from which it was evicted. A wildcard client needs no set.
    fn check_subscriber(&self, queue: u32, delivery: &Delivery<'_>, finding: &mut Finding) {
        if self.group.model == Model::Wildcard {
            return;
        }
        let Delivery { pop, .. } = delivery;
        // A pop that waits takes a message only after it was sent.
        let sent = self.messages.of_queue(queue).get(&delivery.last()).map_or(0, |stored| stored.sent);
        if self.subscriptions.is_unsubscribed(pop.process, queue, pop.invoked.max(sent), returned(pop)) {
            finding.anomaly("delivered to a client without the subscription", || {
                format!("{} of {} got queue {queue} at {} us", pop.process, self.group.name, returned(pop))
            });
        }
    }

    /// A message does not come again once it and those before it in its delivery are acknowledged.
    fn check_done(&self, queue: u32, delivery: &Delivery<'_>, later: &[Delivery<'_>], finding: &mut Finding) {
        let (mut done_at, mut is_excused) = (0, false);
        for InHand { position, acknowledgement, .. } in &delivery.messages {
            let Some(done) = acknowledgement.filter(|done| done.outcome == Outcome::Ok) else { return };
            done_at = returned(done).max(done_at);
            is_excused |= self.incidents.classic_may_forget(returned(done), u64::MAX);
            if let Some(again) =
                later.iter().find(|again| again.pop.invoked > done_at && again.has(*position))
            {
                finding.documented(Excuse::PopUnsaved.when(is_excused), "came again after its acknowledgement", || {
                    let (name, at) = (self.group.name, returned(again.pop));
                    format!(
                        "{name} finished {position} of queue {queue} at {done_at} us, and got it at {at} us"
                    )
                });
            }
        }
    }

    /// One of two deliveries has ended before the other was made.
    fn check_holders(&self, queue: u32, one: &Delivery<'_>, next: &Delivery<'_>, finding: &mut Finding) {
        let (arrived, next_arrived, until) = (returned(one.pop), returned(next.pop), one.blocks_until());
        if until <= next_arrived
            || next.blocks_until() <= arrived
            || self.messages.may_expire_between(queue, one.last(), next.first())
            || self.messages.may_expire_between(queue, next.last(), one.first())
        {
            return;
        }
        let mut requests = one.hides().chain(one.renewals.iter().copied()).chain([one.pop]);
        let is_forgotten = requests
            .any(|request| self.incidents.classic_may_forget(returned(request), next_arrived.max(arrived)));
        // Brokers measure the invisible time with the wall clock.
        let of_clock = self.incidents.clock_excuse(
            one.pop.invoked.min(next.pop.invoked),
            next_arrived,
            until - next_arrived,
        );
        finding.documented(Excuse::PopUnsaved.when(is_forgotten).or(of_clock), "two holders", || {
            let (name, first, second) = (self.group.name, one.pop.process, next.pop.process);
            format!(
                "{first} of {name} holds queue {queue} until {until} us, and {second} got it at {next_arrived} us"
            )
        });
    }

    /// In a calm period, a subscriber's pop is not empty while a message waits that no client can hold.
    fn check_empty_pops(&self, finding: &mut Finding) {
        let inherited = if self.group.is_push { 1_000 * INHERITED_LEASE_MS } else { 0 };
        let blocks = 1_000 * HIDDEN_MAX_MS.max(INVISIBLE_MS) + NOTICED;
        let unanswered: Vec<_> = self.pops.iter().filter(|pop| pop.outcome != Outcome::Ok).collect();
        for pop in self.pops.iter().filter(|pop| pop.outcome == Outcome::Ok && got(pop).is_empty()) {
            let (from, to) = (pop.invoked, returned(pop));
            let may_block =
                |other: &Operation| other.invoked <= to && from <= returned(other).saturating_add(blocks);
            // A heartbeat renews all confirmed deliveries of its client.
            let may_renew = |other: &Operation| {
                other.invoked <= to && from <= returned(other).saturating_add(1_000 * LEASE_MS + NOTICED)
            };
            let is_leased = |one: &Delivery<'_>| {
                let heartbeats = self.heartbeats.get(&one.pop.process).filter(|_| !one.renewals.is_empty());
                // A message stays hidden for less than that when its consumer fails to give it up.
                let failed = one.messages.iter().filter_map(|in_hand| in_hand.acknowledgement);
                let failed = failed.filter(|done| self.group.is_push && done.outcome != Outcome::Ok);
                heartbeats.into_iter().flatten().copied().chain(failed).any(may_renew)
            };
            // A new leader does not know which open deliveries were renewed. The preferred one returns without a fault.
            let is_inherited = |one: &Delivery<'_>| {
                let since = one.pop.invoked.max(from.saturating_sub(inherited + NOTICED));
                self.group.is_push && one.is_open(from) && self.incidents.has_outage(0, since, to)
            };
            if !self.incidents.is_calm(from.saturating_sub(inherited), to)
                || self.incidents.may_pause_groups(from, to)
                || unanswered.iter().any(|other| may_block(other))
            {
                continue;
            }
            for queue in self.group.queues.clone() {
                let mut stored = self.messages.of_queue(queue).iter().rev();
                let Some((&position, last)) = stored.find(|(_, one)| one.known + NOTICED < from) else {
                    continue;
                };
                let is_held = |one: &Delivery<'_>| {
                    may_block(one.pop) || one.hides().any(may_block) || is_leased(one) || is_inherited(one)
                };
                let waits = !self.is_answered(position, to)
                    && !self.may_be_dead(queue, position, last, to)
                    && !self.messages.may_expire_by(queue, last, to)
                    && !self.messages.may_be_deleted(position, to)
                    && !self.deliveries_of(queue).iter().any(is_held);
                if waits && self.subscriptions.is_subscribed(pop.process, queue, from, to) {
                    finding.anomaly("withheld from a subscriber", || {
                        let (client, name) = (pop.process, self.group.name);
                        format!(
                            "{client} of {name} got nothing at {to} us, and {position} of queue {queue} waits"
                        )
                    });
                }
            }
        }
    }
}
