//! *tiered*: late and slow readers of a topic whose old messages are only in an object store.
//!
//! The log and pop checkers judge the history, and excuse nothing by retention. Replays and look-ups are compared at once with the
//! acknowledgements that have arrived. A read may fail while faults strike. It may never skip a message or return another one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use protocol::{RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep};

use super::field::{Field, Target};
use super::pace::Pace;
use super::reader::{self, READERS};
use super::wire::{SUCCESS, Wire, number};
use super::{Boxed, Run, Workload, body, pop};
use crate::Dice;
use crate::check::log::{self, Drain, LogHistory};
use crate::check::{Excuse, Finding, Incidents};
use crate::history::{Answer, Call, Ended, Placed};
use crate::stored::{Kept, records};
use crate::view::{Member, topic_request};

/// Lanes that replay queues. Every second one has a tag filter.
const REPLAYS: u32 = 2;
/// The pause of a slow reader, before the factor `calm`.
const PAUSE: Duration = Duration::from_millis(50);
/// Look-ups are for messages that are so old that every leader has them, even a deposed one.
const LOOKED_UP_AFTER_MS: i64 = 60_000;
/// The last look-ups are for one message in so many.
const LOOKED_UP_EVERY: usize = 40;
/// By how much the clocks of two machines differ without a fault.
const CLOCKS_DIFFER_MS: i64 = 2;
/// After the last fault, a read must succeed within this time.
const ANSWERED_WITHIN: Duration = Duration::from_secs(60);
/// The tag of one message in eight.
const RARE: &str = "Rare";
/// The anomaly of an offset that has no message, and that no acknowledgement has named.
const HOLE: &str = "hole";

#[derive(Debug, Default)]
pub(super) struct TieredWorkload {
    shared: Arc<Mutex<Shared>>,
}

#[derive(Debug, Default)]
struct Shared {
    /// By queue and offset.
    acknowledged: BTreeMap<(u32, u64), Acknowledged>,
    anomalies: Vec<Anomaly>,
}

#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    value: u64,
    placed: Placed,
    /// The wall clock before and after its send.
    between_ms: (i64, i64),
    /// The same on the clock of the history.
    sent: (u64, u64),
}

#[derive(Debug)]
struct Anomaly {
    kind: &'static str,
    detail: String,
    at: u64,
    unless: Option<Unless>,
}

/// What may explain an anomaly.
#[derive(Clone, Copy, Debug)]
enum Unless {
    IndexLost,
    /// Around a send between these times.
    ClockJumped((u64, u64)),
}

impl Anomaly {
    fn gap_excuse(&self, leaves_out: bool) -> Option<Excuse> {
        Excuse::OffsetGap.when(leaves_out && self.kind == HOLE)
    }

    fn excuse(&self, incidents: &Incidents) -> Option<Excuse> {
        match self.unless? {
            Unless::IndexLost => Excuse::IndexRebuilt.when(incidents.may_rebuild_index(self.at)),
            Unless::ClockJumped((from, to)) => {
                Excuse::TimesUnordered.when(incidents.may_disorder_times(from, to, self.at))
            }
        }
    }
}

impl Workload for TieredWorkload {
    fn prepare(&self, field: &Field) -> Boxed<bool> {
        let field = field.clone();
        Box::pin(async move {
            let Some(leader) = field.probe.leader().await else { return false };
            // Other topics may expire in the object store at once.
            let topic = topic_request(&field.cluster.topic, field.cluster.queues.into());
            let made = field.wire().ask(leader, topic.with_ext("attributes", "+reserve.time=72")).await;
            matches!(made, Ended::Ok(_)) && pop::PopWorkload.prepare(&field).await
        })
    }

    fn lanes(&self, field: &Field) -> Vec<Boxed<()>> {
        let count = Pace::lanes(field.rate);
        let client = |name: String| Client::new(field, &self.shared, &name);
        let writers = super::lanes(0..count, |lane| client(format!("writer {lane}")).write(lane, count));
        let replays = super::lanes(0..REPLAYS, |lane| client(format!("replay {lane}")).replay(lane % 2 == 1));
        let mut lanes: Vec<_> = writers.chain(replays).collect();
        lanes.push(Box::pin(client("look-ups".to_owned()).look_up_old_messages()));
        lanes.push(Box::pin(pop::consume_late(field.clone())));
        lanes
    }

    fn drain(&self, field: &Field) -> Boxed<Result<Vec<Drain>, String>> {
        let (mut client, popped) = (Client::new(field, &self.shared, "drain"), pop::PopWorkload.drain(field));
        let field = field.clone();
        Box::pin(async move {
            let mut drains = popped.await?;
            for member in field.cluster.members() {
                drains.extend(reader::drain(&field, &format!("consumer at n{member}"), member).await?);
            }
            client.drain().await?;
            Ok(drains)
        })
    }

    fn reads_files(&self) -> bool {
        false
    }

    fn check(&self, mut run: Run<'_>) -> Vec<Finding> {
        let mut finding = Finding::new("tiered");
        let anomalies = std::mem::take(&mut lock(&self.shared).anomalies);
        for anomaly in anomalies {
            let excuse = anomaly.gap_excuse(run.leaves_out).or_else(|| anomaly.excuse(&run.incidents));
            finding.documented(excuse, anomaly.kind, || anomaly.detail);
        }
        let history = LogHistory::from_operations(run.operations, std::mem::take(&mut run.drains));
        let mut findings = vec![log::check(&history, run.gaps()), finding];
        findings.extend(pop::PopWorkload.check(run));
        findings
    }
}

/// One lane.
struct Client {
    field: Field,
    wire: Wire,
    target: Target,
    dice: Dice,
    shared: Arc<Mutex<Shared>>,
}

impl Client {
    fn new(field: &Field, shared: &Arc<Mutex<Shared>>, name: &str) -> Self {
        let mut dice = field.dice.fork(name);
        let target = Target::new(&field.cluster, dice.chance(50), dice.fork("target"));
        Self { field: field.clone(), wire: field.wire(), target, dice, shared: Arc::clone(shared) }
    }

    /// Sends messages whose size, tag and key follow from their values.
    async fn write(mut self, lane: u32, lanes: u32) {
        let (field, process) = (self.field.clone(), self.field.process());
        let mut pace = Pace::new(field.rate, lanes, lane, self.dice.fork("pace"));
        let mut value = u64::from(process) << 32;
        while field.next_turn(&mut pace).await {
            value += 1;
            let (queue, before_ms) = (self.any_queue(), field.cluster.runtime.unix_ms());
            let bytes = body::BYTES_MIN + Dice::new(value).below(2 * field.body_bytes as u64) as usize;
            let properties = format!("TAGS\u{1}{}\u{2}KEYS\u{1}key-{value}\u{2}", tag(value));
            let send = self.wire.send_with(self.target.next(), queue, value, bytes, &properties);
            let invoked = field.recorder.now();
            let ended = field.record(process, Call::Send { queue, value }, send).await;
            if let Ended::Ok(Answer::Placed(placed)) = ended {
                field.acknowledged(value);
                let between_ms = (before_ms, field.cluster.runtime.unix_ms());
                let message =
                    Acknowledged { value, placed, between_ms, sent: (invoked, field.recorder.now()) };
                lock(&self.shared).acknowledged.insert((queue, placed.offset), message);
            }
            self.target.learn(&ended);
        }
    }

    /// Reads one queue after the other from offset 0, each for some time.
    async fn replay(mut self, is_filtered: bool) {
        while !self.field.stopped() {
            let (queue, mut from) = (self.any_queue(), 0);
            for _ in 0..self.dice.between(5, 30) {
                self.field.rest(PAUSE).await;
                if self.field.stopped() {
                    return;
                }
                from = self.pull(queue, from, is_filtered).await.unwrap_or(from);
            }
        }
    }

    async fn look_up_old_messages(mut self) {
        while !self.field.stopped() {
            let old_ms = self.field.cluster.runtime.unix_ms() - LOOKED_UP_AFTER_MS;
            let mut old = self.acknowledged();
            old.retain(|message| message.between_ms.1 < old_ms);
            if let Some(message) = self.dice.pick(&old) {
                self.look_up(message).await;
            }
            self.field.rest(2 * PAUSE).await;
        }
    }

    /// Replays every queue with the filter, and looks up messages of all ages. Every read must succeed now.
    async fn drain(&mut self) -> Result<(), String> {
        let all = self.acknowledged();
        for queue in 0..self.field.cluster.queues {
            let Some(last) = all.iter().rfind(|message| message.placed.queue == queue) else { continue };
            let (mut from, deadline) = (0, Instant::now() + ANSWERED_WITHIN);
            while from <= last.placed.offset {
                from = self.pull(queue, from, true).await.unwrap_or(from);
                wait(deadline, || format!("a filtered replay of queue {queue} stops at {from}")).await?;
            }
        }
        for message in all.iter().step_by(LOOKED_UP_EVERY) {
            let deadline = Instant::now() + ANSWERED_WITHIN;
            while !self.look_up(message).await {
                wait(deadline, || format!("look-ups of {:?} fail", message.placed)).await?;
            }
        }
        Ok(())
    }

    /// Pulls once, and returns the next offset.
    async fn pull(&mut self, queue: u32, from: u64, is_filtered: bool) -> Option<u64> {
        let request = Wire::pull_request(&self.field.cluster.topic, READERS, queue, from);
        let request = if is_filtered { request.with_ext("subscription", RARE) } else { request };
        let member = self.target.next();
        let answer = self.wire.call(member, request).await.ok();
        let Some((next, answer)) =
            answer.and_then(|answer| Some((number(&answer, "nextBeginOffset")?, answer)))
        else {
            self.target.turn();
            return None;
        };
        let place = format!("a pull of {queue}/{from} at n{member} (code {}, next {next})", answer.code);
        if let Some(min @ 1..) = number(&answer, "minOffset") {
            self.note("beginning is gone", format!("{place} begins at {min}"), None);
        }
        let Some(got) = records(&answer.body) else {
            self.note("wrong bytes", format!("{place} has no whole records"), None);
            return None;
        };
        let is_wanted = |value: u64| !is_filtered || tag(value) == RARE;
        let known =
            |offset: u64| lock(&self.shared).acknowledged.get(&(queue, offset)).map(|known| known.value);
        let is_right = |kept: &Kept| {
            (kept.topic == self.field.cluster.topic
                && kept.queue == queue
                && (from..next).contains(&kept.offset))
                && (kept.value != Answer::GARBLED && is_wanted(kept.value))
                && known(kept.offset).is_none_or(|value| value == kept.value)
        };
        if let Some(wrong) = got.iter().find(|kept| !is_right(kept)) {
            self.note("wrong bytes", format!("{place} has {wrong:?}"), None);
        }
        let mut lacking = (from..next).filter(|offset| got.iter().all(|kept| kept.offset != *offset));
        if let Some(offset) = lacking.clone().find(|offset| known(*offset).is_some_and(is_wanted)) {
            self.note("skipped", format!("{place} lacks offset {offset}"), None);
        } else if let Some(offset) = lacking.next().filter(|_| !is_filtered) {
            self.note(HOLE, format!("{place} lacks offset {offset}"), None);
        }
        Some(next)
    }

    /// Looks a message up by id, key and time. Returns whether all requests succeeded.
    async fn look_up(&mut self, message: &Acknowledged) -> bool {
        let member = self.target.next();
        let outcomes = [
            self.by_id(member, message).await,
            self.by_key(member, message).await,
            self.by_time(member, message).await,
        ];
        let is_answered = outcomes.iter().all(Option::is_some);
        if !is_answered {
            self.target.turn();
        }
        is_answered
    }

    async fn by_id(&self, member: Member, message: &Acknowledged) -> Option<()> {
        let request = RemotingCommand::request(RequestCode::ViewMessageById);
        let answer =
            self.ask(member, request.with_ext("offset", &message.placed.physical.to_string())).await?;
        let found = records(&answer.body).unwrap_or_default();
        if !matches!(&found[..], [kept] if message.is(kept)) {
            self.note("wrong bytes", format!("the id of {message:?} finds {found:?} at n{member}"), None);
        }
        Some(())
    }

    async fn by_key(&self, member: Member, message: &Acknowledged) -> Option<()> {
        let is_unique = message.placed.offset.is_multiple_of(2);
        let key = if is_unique { Wire::key(message.value) } else { format!("key-{}", message.value) };
        let found = self.wire.find(member, &key).await?;
        if found.is_empty() {
            // A broker answers from a local index that it is still rebuilding.
            let unless = Some(Unless::IndexLost);
            self.note("not found by key", format!("{key} of {message:?} at n{member}"), unless);
        } else if !matches!(&found[..], [kept] if message.is(kept)) {
            self.note("wrong bytes", format!("{key} of {message:?} finds {found:?} at n{member}"), None);
        }
        Some(())
    }

    async fn by_time(&self, member: Member, message: &Acknowledged) -> Option<()> {
        let Placed { queue, offset, .. } = message.placed;
        let (before_ms, after_ms) = message.between_ms;
        let first = self.offset_at(member, queue, before_ms - CLOCKS_DIFFER_MS).await?;
        let found = first..self.offset_at(member, queue, after_ms + CLOCKS_DIFFER_MS).await?;
        if !found.contains(&offset) {
            let detail = format!("the times of {message:?} have the offsets {found:?} at n{member}");
            self.note("not found by time", detail, Some(Unless::ClockJumped(message.sent)));
        }
        Some(())
    }

    async fn offset_at(&self, member: Member, queue: u32, time_ms: i64) -> Option<u64> {
        let request = RemotingCommand::request(RequestCode::SearchOffsetByTimestamp)
            .with_ext("queueId", &queue.to_string())
            .with_ext("timestamp", &time_ms.to_string());
        number(&self.ask(member, request).await?, "offset")
    }

    /// The successful answer to a request about the topic.
    async fn ask(&self, member: Member, request: RemotingCommand) -> Option<RemotingCommand> {
        let answer = self.wire.call(member, request.with_ext("topic", &self.field.cluster.topic)).await;
        answer.ok().filter(|answer| answer.code == SUCCESS)
    }

    fn any_queue(&mut self) -> u32 {
        self.dice.below(self.field.cluster.queues.into()) as u32
    }

    fn acknowledged(&self) -> Vec<Acknowledged> {
        lock(&self.shared).acknowledged.values().copied().collect()
    }

    fn note(&self, kind: &'static str, detail: String, unless: Option<Unless>) {
        let at = self.field.recorder.now();
        let detail = format!("{detail}, at {at} us");
        lock(&self.shared).anomalies.push(Anomaly { kind, detail, at, unless });
    }
}

impl Acknowledged {
    fn is(&self, kept: &Kept) -> bool {
        let Kept { value, queue, offset, physical, .. } = *kept;
        (value, Placed { queue, offset, physical }) == (self.value, self.placed)
    }
}

fn tag(value: u64) -> &'static str {
    if value.is_multiple_of(8) { RARE } else { "Common" }
}

/// Pauses before the next attempt, or fails after the deadline.
async fn wait(deadline: Instant, error: impl FnOnce() -> String) -> Result<(), String> {
    sleep(PAUSE).await;
    if Instant::now() < deadline { Ok(()) } else { Err(error()) }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultNote;
    use crate::view::Mode;

    const SECOND: u64 = 1_000_000;

    fn anomaly(second: u64, unless: Unless) -> Anomaly {
        Anomaly { kind: "", detail: String::new(), at: second * SECOND, unless: Some(unless) }
    }

    fn fault(nemesis: &str) -> Incidents {
        Incidents::none(Mode::Raft).with_fault(nemesis, &[0], 50 * SECOND, 55 * SECOND)
    }

    #[test]
    fn a_key_may_be_missed_only_until_a_lost_index_is_rebuilt() {
        let is_excused =
            |at, incidents: &Incidents| anomaly(at, Unless::IndexLost).excuse(incidents).is_some();
        let lost = fault("QueueFilesLost(Any)");
        assert_eq!([49, 50, 75, 76].map(|at| is_excused(at, &lost)), [false, true, true, false]);
        assert!(!is_excused(50, &fault("Kill(Any)")));
        let stalled = lost.with_fault("HangingDisk(Any)", &[0], 56 * SECOND, 70 * SECOND);
        assert_eq!([90, 91].map(|at| is_excused(at, &stalled)), [true, false]);
    }

    #[test]
    fn only_a_message_from_around_a_jump_may_be_missed_by_time() {
        let jump = fault(FaultNote::CLOCK_JUMP);
        let is_excused = |sent: u64| {
            anomaly(200, Unless::ClockJumped((sent * SECOND, sent * SECOND))).excuse(&jump).is_some()
        };
        assert_eq!([38, 39, 77, 78].map(is_excused), [false, true, true, false]);
    }

    #[test]
    fn a_gap_excuses_no_skipped_message() {
        let excuse = |kind, leaves_out| {
            Anomaly { kind, detail: String::new(), at: 0, unless: None }.gap_excuse(leaves_out)
        };
        assert_eq!(excuse(HOLE, true), Some(Excuse::OffsetGap));
        assert_eq!([excuse(HOLE, false), excuse("skipped", true)], [None; 2]);
    }
}
