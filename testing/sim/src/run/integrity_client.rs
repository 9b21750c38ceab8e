//! A client that checks one rule: while an intact copy of an acknowledged message exists, no consumer skips it or gets
//! different bytes.
//!
//! It sends ordinary, delayed and timer messages to one queue, and reads that queue repeatedly from the start, at any
//! replica and with a tag filter. It follows the broker's offsets as a consumer does. A rejected request is a finding
//! only if it outlasts the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use workloads::Rng;
use workloads::history::{Completion, Placement, Response};
use workloads::stored::{records, split_records};
use workloads::view::{ClusterView, Member, Probe};
use workloads::workload::BrokerClient;

const TOPIC: &str = "Witnessed";
const GROUP: &str = "Witnesses";
const TAG: &str = "kept";
const BODY_BYTES: usize = 200;
/// RocketMQ's `TRANSACTION_COMMIT_TYPE`.
const COMMIT: &str = "8";
/// The delay of level 3.
const LEVEL_DELAY: Duration = Duration::from_secs(5);
/// Timers have a precision of a second.
const EARLY_MAX: Duration = Duration::from_millis(1_100);
const SEND_INTERVAL: Duration = Duration::from_millis(600);
const READ_INTERVAL: Duration = Duration::from_secs(4);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// After the faults, every broker serves everything within this time after the last message is due.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The client and its observations, which clones share.
#[derive(Clone)]
pub(super) struct IntegrityClient {
    view: Arc<ClusterView>,
    client: BrokerClient,
    probe: Probe,
    observations: Arc<Mutex<Observations>>,
}

#[derive(Default)]
struct Observations {
    sent: u64,
    /// When each acknowledged value is due.
    due: BTreeMap<u64, Instant>,
    /// The value and the half message of a transaction that stays open until the faults are over.
    open_transaction: Option<(u64, Placement)>,
    /// The record that was first served at each offset.
    served: BTreeMap<u64, Bytes>,
    /// The first finding of each kind.
    findings: BTreeMap<&'static str, String>,
}

impl IntegrityClient {
    /// Creates the client's topic and group, retrying until the cluster serves.
    pub(super) async fn new(view: &ClusterView) -> Self {
        let view = Arc::new(ClusterView { topic: TOPIC.to_owned(), ..view.clone() });
        let (client, probe) = (BrokerClient::new(Arc::clone(&view)), Probe::new(Arc::clone(&view)));
        let is_ok = |completion| matches!(completion, Completion::Ok(_));
        while !(is_ok(client.set_topic(0, TOPIC, 1).await) && is_ok(client.create_group(0, GROUP).await)) {
            sleep(RETRY_DELAY).await;
        }
        Self { view, client, probe, observations: Arc::default() }
    }

    /// Sends a timer that is due `due_in` from now, if the clocks are set forward by `skipped` meanwhile.
    pub(super) async fn send_timer(&self, member: Member, due_in: Duration, skipped: Duration) {
        self.send(member, due_in, &format!("TIMER_DELAY_MS\u{1}{}\u{2}", (due_in + skipped).as_millis()))
            .await;
    }

    /// Sends a half message, which [`Self::finish`] commits.
    pub(super) async fn begin_transaction(&self) {
        let properties = half_properties();
        let value = self.next_value();
        if let Completion::Ok(Response::Placed(half)) =
            self.client.send_with_properties(0, 0, value, BODY_BYTES, &properties).await
        {
            self.observations.lock().open_transaction = Some((value, half));
        }
    }

    /// Sends and reads until the tasks are dropped.
    pub(super) fn start(&self, rng: &Rng) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().send_loop(rng.fork("sends")));
        tasks.spawn(self.clone().read_loop(rng.fork("reads")));
        tasks
    }

    /// Commits the open transaction, waits until every broker that serves pulls has served all messages, and returns the findings.
    pub(super) async fn finish(&self) -> Vec<String> {
        self.commit().await;
        let due = self.observations.lock().due.clone();
        tokio::time::sleep_until(due.values().copied().max().unwrap_or_else(Instant::now)).await;
        let deadline = Instant::now() + SERVE_TIMEOUT;
        for member in self.members() {
            let (mut offset, mut values) = (0, BTreeSet::new());
            while let Some(missing) = due.keys().find(|value| !values.contains(*value)) {
                if Instant::now() > deadline {
                    let detail = format!("value {missing} at n{}, whose queue stops at {offset}", member + 1);
                    self.observations.lock().findings.entry("never delivered").or_insert(detail);
                    break;
                }
                if self.pull(member, &mut offset, &mut values).await != Some(true) {
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        let observations = self.observations.lock();
        observations.findings.iter().map(|(kind, detail)| format!("copies: {kind}: {detail}")).collect()
    }

    /// Commits with the half message's original position, as its producer would, although it has moved since.
    async fn commit(&self) {
        let Some((value, half)) = self.observations.lock().open_transaction.take() else { return };
        let request = commit_request(&half);
        let started = Instant::now();
        while !matches!(self.client.execute(0, request.clone()).await, Completion::Ok(_))
            && started.elapsed() < SERVE_TIMEOUT
        {
            sleep(RETRY_DELAY).await;
        }
        self.observations.lock().due.insert(value, started);
    }

    fn next_value(&self) -> u64 {
        let mut observations = self.observations.lock();
        observations.sent += 1;
        observations.sent
    }

    /// A slave serves no pulls while its master runs.
    fn members(&self) -> Vec<Member> {
        self.view.members().filter(|member| *member == 0 || self.view.mode.is_raft()).collect()
    }

    async fn send_loop(self, mut rng: Rng) {
        loop {
            let member = *rng.pick(&self.members()).expect("there are brokers");
            match rng.below(4) {
                0 => self.send(member, LEVEL_DELAY, "DELAY\u{1}3\u{2}").await,
                1 => self.send_timer(member, Duration::from_secs(rng.between(2, 40)), Duration::ZERO).await,
                _ => self.send(member, Duration::ZERO, "").await,
            }
            sleep(SEND_INTERVAL).await;
        }
    }

    async fn send(&self, member: Member, due_in: Duration, delay: &str) {
        let value = self.next_value();
        let (due, properties) = (Instant::now() + due_in, format!("TAGS\u{1}{TAG}\u{2}{delay}"));
        if let Completion::Ok(_) =
            self.client.send_with_properties(member, 0, value, BODY_BYTES, &properties).await
        {
            self.observations.lock().due.insert(value, due);
        }
    }

    async fn read_loop(self, mut rng: Rng) {
        let mut offset = 0;
        loop {
            let member = *rng.pick(&self.members()).expect("there are brokers");
            let mut has_advanced = Some(true);
            while has_advanced == Some(true) {
                has_advanced = self.pull(member, &mut offset, &mut BTreeSet::new()).await;
            }
            if has_advanced.is_some() {
                offset = 0;
            }
            sleep(if has_advanced.is_some() { READ_INTERVAL } else { RETRY_DELAY }).await;
        }
    }

    /// Pulls once, and moves the offset as the broker says. Returns whether it advanced; `None` if the pull failed.
    async fn pull(&self, member: Member, offset: &mut u64, values: &mut BTreeSet<u64>) -> Option<bool> {
        let pull = BrokerClient::pull_request(TOPIC, GROUP, 0, *offset).with_ext("subscription", TAG);
        let response = self.probe.call(self.view.broker(member), pull).await?;
        let next: u64 = response.ext_fields.get("nextBeginOffset")?.parse().ok()?;
        values.extend(self.observations.lock().check_response(&response, *offset..next, member));
        Some(std::mem::replace(offset, next) < next)
    }
}

/// The properties of a half message whose producer ignores transaction checks.
pub(super) fn half_properties() -> String {
    format!("TAGS\u{1}{TAG}\u{2}TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{GROUP}\u{2}")
}

/// The request that commits a message sent with [`half_properties`].
pub(super) fn commit_request(half: &Placement) -> RemotingCommand {
    RemotingCommand::request(RequestCode::EndTransaction)
        .with_ext("producerGroup", GROUP)
        .with_ext("tranStateTableOffset", &half.offset.to_string())
        .with_ext("commitLogOffset", &half.physical.to_string())
        .with_ext("commitOrRollback", COMMIT)
        .with_ext("msgId", "")
}

impl Observations {
    /// Checks a response that moves a consumer past the offsets `covered`, and returns its values.
    fn check_response(
        &mut self,
        response: &RemotingCommand,
        mut covered: Range<u64>,
        member: Member,
    ) -> Vec<u64> {
        let mut report = |kind, offset: u64| {
            self.findings.entry(kind).or_insert_with(|| format!("offset {offset} at n{}", member + 1));
        };
        let (Some(raw), Some(stored)) = (split_records(&response.body), records(&response.body)) else {
            report("other bytes", covered.start);
            return Vec::new();
        };
        for (raw, stored) in raw.into_iter().zip(&stored) {
            let first = self.served.entry(stored.offset).or_insert_with(|| Bytes::copy_from_slice(raw));
            if *first != raw || stored.value == Response::GARBLED || stored.topic != TOPIC {
                report("other bytes", stored.offset);
            }
            if self.due.get(&stored.value).is_some_and(|due| Instant::now() + EARLY_MAX < *due) {
                report("too early", stored.offset);
            }
        }
        // Every message of the queue has the tag.
        if let Some(skipped) = covered.find(|offset| stored.iter().all(|stored| stored.offset != *offset)) {
            report("skipped", skipped);
        }
        stored.into_iter().map(|stored| stored.value).collect()
    }
}
