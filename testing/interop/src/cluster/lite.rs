//! The lite consumers of the 5.x clients: every acknowledged message reaches each group in the order of its lite topic, and an
//! evicted consumer gets no later one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::machines::Machines;
use super::worker::{ClientWorker, WorkerEvent};
use super::workload::{OUTAGE_MAX, RETRY_BACKOFF};
use crate::test_env::TestEnv;

/// The keys of a broker that serves lite topics.
pub(super) const KEYS: [&str; 2] = ["enableLmq", "enableMultiDispatch"];
/// The parent topic.
pub(super) const PARENT: &str = "LITE";
/// The groups, and their `lite.sub.model`.
pub(super) const GROUPS: [(&str, &str); 3] =
    [("lite-push", "Shared"), ("lite-simple", "Shared"), ("lite-exclusive", "Exclusive")];

/// Enough that every broker name has some.
const LITE_TOPICS: usize = 12;
/// The messages per lite topic in each phase.
const ROUNDS: usize = 3;
/// The consumers of the exclusive group.
const EVICTED: &str = "evicted";
const EVICTING: &str = "evicting";

/// The clients of a row, and their history.
struct LiteWorkload {
    worker: ClientWorker,
    /// The consumers that are currently subscribed.
    subscribers: Vec<&'static str>,
    /// The body of a message is its index here.
    sent: Vec<SentMessage>,
    /// The consumer and the message of each delivery.
    received: Vec<(String, usize)>,
}

struct SentMessage {
    lite_topic: usize,
    is_acknowledged: bool,
    subscribers: Vec<&'static str>,
}

/// Runs a row. `record_check` records a check, and returns whether the row continues.
pub(super) fn run_row(
    env: &mut TestEnv<'_>,
    machines: &Machines,
    mut worker: ClientWorker,
    has_simple_consumer: bool,
    mut record_check: impl FnMut(&str, String, Vec<String>) -> bool,
) -> anyhow::Result<()> {
    worker.require(&format!("producer {PARENT}"))?;
    let mut workload =
        LiteWorkload { worker, subscribers: Vec::new(), sent: Vec::new(), received: Vec::new() };
    workload.subscribe("litepush", GROUPS[0].0, "push")?;
    if has_simple_consumer {
        workload.subscribe("litesimple", GROUPS[1].0, "simple")?;
    }
    workload.subscribe("litepush", GROUPS[2].0, EVICTED)?;
    workload.send(Duration::ZERO)?;
    let violations = [workload.await_deliveries()?, machines.unused_topics(&[PARENT])?].concat();
    if !record_check("all machines", workload.summary(), violations) {
        return Ok(());
    }

    workload.subscribers.retain(|consumer| *consumer != EVICTED);
    workload.subscribe("litepush", GROUPS[2].0, EVICTING)?;
    workload.send(Duration::ZERO)?;
    let victim = machines.victim(env)?;
    env.server(victim)?.kill()?;
    workload.send(OUTAGE_MAX)?;
    let violations = workload.await_deliveries()?;
    if !record_check("an eviction, and a machine killed", workload.summary(), violations) {
        return Ok(());
    }

    env.server(victim)?.start()?;
    workload.send(OUTAGE_MAX)?;
    machines.await_preferred_leaders(env)?;
    workload.send(OUTAGE_MAX)?;
    let violations = workload.await_deliveries()?;
    record_check("the machine restarted", workload.summary(), violations);
    Ok(())
}

impl LiteWorkload {
    /// Starts a consumer of all lite topics.
    fn subscribe(&mut self, kind: &str, group: &str, consumer: &'static str) -> anyhow::Result<()> {
        self.worker.require(&format!("{kind} {group} {PARENT} {consumer}"))?;
        self.subscribers.push(consumer);
        (0..LITE_TOPICS)
            .try_for_each(|number| self.worker.require(&format!("subscribe {consumer} chat-{number}")))
    }

    /// Sends to every lite topic. Each attempt has a body of its own, because the outcome of a failed one is unknown.
    fn send(&mut self, outage_max: Duration) -> anyhow::Result<()> {
        for lite_topic in (0..ROUNDS).flat_map(|_| 0..LITE_TOPICS) {
            let deadline = Instant::now() + outage_max;
            loop {
                let command = format!("lite {PARENT} {} chat-{lite_topic}", self.sent.len());
                let response = self.worker.execute(&command)?;
                let subscribers = self.subscribers.clone();
                self.sent.push(SentMessage { lite_topic, is_acknowledged: response.is_ok(), subscribers });
                let Err(reason) = response else { break };
                ensure!(Instant::now() < deadline, "`{command}` failed: {reason}");
                std::thread::sleep(RETRY_BACKOFF);
            }
        }
        Ok(())
    }

    /// Waits until nothing is outstanding or the timeout passes, and returns the violations.
    fn await_deliveries(&mut self) -> anyhow::Result<Vec<String>> {
        let deadline = Instant::now() + super::DELIVERY_TIMEOUT;
        while !self.outstanding().is_empty()
            && let Ok(event) =
                self.worker.events.recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            if let WorkerEvent::Received { group: consumer, body, .. } = event {
                let number = body.parse().unwrap_or(usize::MAX);
                ensure!(number < self.sent.len(), "{consumer} received {body}, which was not sent");
                self.received.push((consumer, number));
            }
        }
        Ok([self.violations(), self.outstanding()].concat())
    }

    fn delivered(&self) -> BTreeSet<(&str, usize)> {
        self.received.iter().map(|(consumer, number)| (consumer.as_str(), *number)).collect()
    }

    fn outstanding(&self) -> Vec<String> {
        let (delivered, mut missing) = (self.delivered(), Vec::new());
        for (number, sent) in self.sent.iter().enumerate().filter(|(_, sent)| sent.is_acknowledged) {
            let pending =
                sent.subscribers.iter().filter(|consumer| !delivered.contains(&(**consumer, number)));
            missing
                .extend(pending.map(|consumer| {
                    format!("{number} of chat-{} did not reach {consumer}", sent.lite_topic)
                }));
        }
        missing
    }

    /// Any message may arrive twice, so order is checked only on the first deliveries of acknowledged messages.
    fn violations(&self) -> Vec<String> {
        let (mut seen, mut last, mut violations) = (BTreeSet::new(), BTreeMap::new(), Vec::new());
        for (consumer, number) in self.received.iter().filter(|delivery| seen.insert(*delivery)) {
            let SentMessage { lite_topic, is_acknowledged, subscribers } = &self.sent[*number];
            if consumer == EVICTED && !subscribers.contains(&EVICTED) {
                violations
                    .push(format!("{consumer} received {number} of chat-{lite_topic} after its eviction"));
            } else if *is_acknowledged && last.insert((consumer, lite_topic), number) > Some(number) {
                violations
                    .push(format!("{consumer} received {number} after a later message of chat-{lite_topic}"));
            }
        }
        violations
    }

    fn summary(&self) -> String {
        let failed = self.sent.iter().filter(|sent| !sent.is_acknowledged).count();
        let redeliveries = self.received.len() - self.delivered().len();
        format!("{} sends, {failed} failed, {redeliveries} redeliveries", self.sent.len())
    }
}
