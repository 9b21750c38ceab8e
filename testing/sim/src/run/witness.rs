//! A client that judges by the rule: while one intact copy of an acknowledged message exists, no consumer skips it or gets other bytes.
//!
//! It sends ordinary, delayed and timed messages to one queue, and reads that queue from its beginning again and again, at any replica
//! and with a tag filter. It follows the broker's offsets as a consumer does. A refusal is no finding, unless it outlasts the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use workloads::Dice;
use workloads::history::{Answer, Ended, Placed};
use workloads::stored::{records, split_records};
use workloads::view::{ClusterView, Member, Probe};
use workloads::workload::Wire;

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
const SENDS_AGAIN: Duration = Duration::from_millis(600);
const READS_AGAIN: Duration = Duration::from_secs(4);
const RETRY: Duration = Duration::from_millis(200);
/// After the faults, every broker serves everything within this time after the last message is due.
const SERVED_WITHIN: Duration = Duration::from_secs(60);

/// The client, and what it has seen. Clones share that.
#[derive(Clone)]
pub(super) struct Witness {
    view: Arc<ClusterView>,
    wire: Wire,
    probe: Probe,
    notes: Arc<Mutex<Notes>>,
}

#[derive(Default)]
struct Notes {
    sent: u64,
    /// When each acknowledged value is due.
    due: BTreeMap<u64, Instant>,
    /// The value and the half message of a transaction that stays open until the faults are over.
    open: Option<(u64, Placed)>,
    /// The record that was first served at each offset.
    served: BTreeMap<u64, Bytes>,
    /// The first finding of each kind.
    findings: BTreeMap<&'static str, String>,
}

impl Witness {
    /// Creates its topic and its group; the cluster must come to serve.
    pub(super) async fn new(view: &ClusterView) -> Self {
        let view = Arc::new(ClusterView { topic: TOPIC.to_owned(), ..view.clone() });
        let (wire, probe) = (Wire::new(Arc::clone(&view)), Probe::new(Arc::clone(&view)));
        let is_done = |ended| matches!(ended, Ended::Ok(_));
        while !(is_done(wire.set_topic(0, TOPIC, 1).await) && is_done(wire.make_group(0, GROUP).await)) {
            sleep(RETRY).await;
        }
        Self { view, wire, probe, notes: Arc::default() }
    }

    /// Sends a timer that is due `due_in` from now, if the clocks are set forward by `skipped` meanwhile.
    pub(super) async fn send_timer(&self, at: Member, due_in: Duration, skipped: Duration) {
        self.send(at, due_in, &format!("TIMER_DELAY_MS\u{1}{}\u{2}", (due_in + skipped).as_millis())).await;
    }

    /// Sends a half message, which [`Self::finish`] commits.
    pub(super) async fn begin_transaction(&self) {
        let properties = half_properties();
        let value = self.next_value();
        if let Ended::Ok(Answer::Placed(half)) =
            self.wire.send_with(0, 0, value, BODY_BYTES, &properties).await
        {
            self.notes.lock().open = Some((value, half));
        }
    }

    /// Sends and reads until the tasks are dropped.
    pub(super) fn start(&self, dice: &Dice) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().keep_sending(dice.fork("sends")));
        tasks.spawn(self.clone().keep_reading(dice.fork("reads")));
        tasks
    }

    /// Commits the open transaction, waits until every broker that serves pulls has served all messages, and returns the findings.
    pub(super) async fn finish(&self) -> Vec<String> {
        self.commit().await;
        let due = self.notes.lock().due.clone();
        tokio::time::sleep_until(due.values().copied().max().unwrap_or_else(Instant::now)).await;
        let deadline = Instant::now() + SERVED_WITHIN;
        for member in self.members() {
            let (mut offset, mut values) = (0, BTreeSet::new());
            while let Some(missing) = due.keys().find(|value| !values.contains(*value)) {
                if Instant::now() > deadline {
                    let detail = format!("value {missing} at n{}, whose queue stops at {offset}", member + 1);
                    self.notes.lock().findings.entry("never delivered").or_insert(detail);
                    break;
                }
                if self.pull(member, &mut offset, &mut values).await != Some(true) {
                    sleep(RETRY).await;
                }
            }
        }
        let notes = self.notes.lock();
        notes.findings.iter().map(|(kind, detail)| format!("copies: {kind}: {detail}")).collect()
    }

    /// Names the half message's first position, as its producer would, although it has moved since.
    async fn commit(&self) {
        let Some((value, half)) = self.notes.lock().open.take() else { return };
        let request = commit_request(&half);
        let began = Instant::now();
        while !matches!(self.wire.ask(0, request.clone()).await, Ended::Ok(_))
            && began.elapsed() < SERVED_WITHIN
        {
            sleep(RETRY).await;
        }
        self.notes.lock().due.insert(value, began);
    }

    fn next_value(&self) -> u64 {
        let mut notes = self.notes.lock();
        notes.sent += 1;
        notes.sent
    }

    /// A slave serves no pulls while its master runs.
    fn members(&self) -> Vec<Member> {
        self.view.members().filter(|member| *member == 0 || self.view.mode.is_raft()).collect()
    }

    async fn keep_sending(self, mut dice: Dice) {
        loop {
            let at = *dice.pick(&self.members()).expect("there are brokers");
            match dice.below(4) {
                0 => self.send(at, LEVEL_DELAY, "DELAY\u{1}3\u{2}").await,
                1 => self.send_timer(at, Duration::from_secs(dice.between(2, 40)), Duration::ZERO).await,
                _ => self.send(at, Duration::ZERO, "").await,
            }
            sleep(SENDS_AGAIN).await;
        }
    }

    async fn send(&self, at: Member, due_in: Duration, delay: &str) {
        let value = self.next_value();
        let (due, properties) = (Instant::now() + due_in, format!("TAGS\u{1}{TAG}\u{2}{delay}"));
        if let Ended::Ok(_) = self.wire.send_with(at, 0, value, BODY_BYTES, &properties).await {
            self.notes.lock().due.insert(value, due);
        }
    }

    async fn keep_reading(self, mut dice: Dice) {
        let mut offset = 0;
        loop {
            let member = *dice.pick(&self.members()).expect("there are brokers");
            let mut found = Some(true);
            while found == Some(true) {
                found = self.pull(member, &mut offset, &mut BTreeSet::new()).await;
            }
            if found.is_some() {
                offset = 0;
            }
            sleep(if found.is_some() { READS_AGAIN } else { RETRY }).await;
        }
    }

    /// Pulls once, and moves the offset as the broker says. Returns whether it has moved forward; `None` after a refusal.
    async fn pull(&self, member: Member, offset: &mut u64, values: &mut BTreeSet<u64>) -> Option<bool> {
        let pull = Wire::pull_request(TOPIC, GROUP, 0, *offset).with_ext("subscription", TAG);
        let answer = self.probe.ask(self.view.broker(member), pull).await?;
        let next: u64 = answer.ext_fields.get("nextBeginOffset")?.parse().ok()?;
        values.extend(self.notes.lock().judge(&answer, *offset..next, member));
        Some(std::mem::replace(offset, next) < next)
    }
}

/// The properties of a half message whose producer answers no check-back.
pub(super) fn half_properties() -> String {
    format!("TAGS\u{1}{TAG}\u{2}TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{GROUP}\u{2}")
}

/// The request that commits such a message.
pub(super) fn commit_request(half: &Placed) -> RemotingCommand {
    RemotingCommand::request(RequestCode::EndTransaction)
        .with_ext("producerGroup", GROUP)
        .with_ext("tranStateTableOffset", &half.offset.to_string())
        .with_ext("commitLogOffset", &half.physical.to_string())
        .with_ext("commitOrRollback", COMMIT)
        .with_ext("msgId", "")
}

impl Notes {
    /// Judges an answer that takes a consumer past these offsets, and returns its values.
    fn judge(&mut self, answer: &RemotingCommand, mut passed: Range<u64>, member: Member) -> Vec<u64> {
        let mut note = |kind, offset: u64| {
            self.findings.entry(kind).or_insert_with(|| format!("offset {offset} at n{}", member + 1));
        };
        let (Some(raw), Some(kept)) = (split_records(&answer.body), records(&answer.body)) else {
            note("other bytes", passed.start);
            return Vec::new();
        };
        for (raw, kept) in raw.into_iter().zip(&kept) {
            let first = self.served.entry(kept.offset).or_insert_with(|| Bytes::copy_from_slice(raw));
            if *first != raw || kept.value == Answer::GARBLED || kept.topic != TOPIC {
                note("other bytes", kept.offset);
            }
            if self.due.get(&kept.value).is_some_and(|due| Instant::now() + EARLY_MAX < *due) {
                note("too early", kept.offset);
            }
        }
        // Every message of the queue has the tag.
        if let Some(skipped) = passed.find(|offset| kept.iter().all(|kept| kept.offset != *offset)) {
            note("skipped", skipped);
        }
        kept.into_iter().map(|kept| kept.value).collect()
    }
}
