//! Consumers that pop: everything acknowledged is delivered, nothing else is, and no message has two holders or comes again after its
//! acknowledgement, except for the last moments before its leader or master fails.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::incidents::{SAVED_WITHIN, SECOND};
use super::{Excuse, Finding, Incidents};
use crate::history::{Call, FaultNote, Operation, Outcome, QUEUES_PER_NAME};

/// What the mode promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PopRules {
    /// No other consumer gets a message for so long, in microseconds.
    pub invisible_us: u64,
    /// Whether an acknowledgement without effect is refused, as over gRPC.
    pub is_effect_known: bool,
    /// Whether no fault makes a broker forget a delivery: the log has those to an ordered group before their consumers do.
    pub is_delivery_logged: bool,
    /// Whether the group is an ordered one: when a message comes again, everything behind it in its queue comes with it.
    pub is_ordered: bool,
    /// Whether the number of a queue tells its broker name. Otherwise all are of the first.
    pub has_names: bool,
}

impl PopRules {
    /// The rules of an ordinary group over the remoting protocol.
    pub fn new(invisible: Duration) -> Self {
        Self { invisible_us: u64::try_from(invisible.as_micros()).unwrap_or(u64::MAX), ..Self::default() }
    }
}

/// Answers that a hanging disk has stalled arrive within this time after it.
const THAWED_WITHIN_US: u64 = SECOND / 5;

/// A stored message: its value, its queue and its offset there. A repeated send may have stored a value twice.
type StoredMessage = (u64, u32, u64);

/// Judges a run whose consumers pop.
pub fn check(operations: &[Operation], incidents: &Incidents, rules: PopRules) -> Finding {
    let mut finding = Finding::new("pop");
    let mut sent: HashMap<u64, Outcome> = HashMap::new();
    let mut delivered: HashMap<u64, u64> = HashMap::new();
    let mut held: HashMap<StoredMessage, Vec<&Operation>> = HashMap::new();
    let mut hidden: HashMap<StoredMessage, Vec<&Operation>> = HashMap::new();
    let mut terminated: HashMap<u32, u64> = HashMap::new();
    let with_earlier = if rules.is_ordered { come_with_earlier(operations) } else { HashSet::new() };
    for operation in operations {
        match operation.call {
            Call::Send { value, .. } | Call::SendOrdered { value, .. } => {
                // Several consumers may dead-letter one message. It counts as refused only if every attempt was.
                let outcome = sent.entry(value).or_insert(Outcome::Fail);
                if *outcome != Outcome::Ok && operation.outcome != Outcome::Fail {
                    *outcome = operation.outcome;
                }
            }
            Call::Consume { queue, offset, value, .. } => {
                *delivered.entry(value).or_default() += 1;
                held.entry((value, queue, offset)).or_default().push(operation);
            }
            Call::Hide { queue, offset, value, .. } => {
                hidden.entry((value, queue, offset)).or_default().push(operation);
            }
            Call::Disconnect { is_announced: true } => {
                terminated.insert(operation.process, operation.invoked);
            }
            _ => {}
        }
    }
    let acked = sent.values().filter(|outcome| **outcome == Outcome::Ok).count();
    finding.figure("acknowledged", acked as u64);
    finding.figure("delivered", delivered.len() as u64);
    if acked == 0 {
        finding.doubt("nothing acknowledged", || "a run that wrote nothing proves nothing".to_owned());
    }
    for (value, outcome) in &sent {
        match (outcome, delivered.contains_key(value)) {
            (Outcome::Ok, false) => {
                finding.anomaly("never delivered", || format!("value {value} was acknowledged"))
            }
            (Outcome::Fail, true) => finding.anomaly("refused but delivered", || format!("value {value}")),
            _ => {}
        }
    }
    for value in delivered.keys().filter(|value| !sent.contains_key(value)) {
        finding.anomaly("phantom", || format!("value {value} was never sent"));
    }
    for (place, holders) in &mut held {
        holders.sort_unstable_by_key(|holder| holder.invoked);
        let hidden = hidden.get(place).map_or(&[][..], Vec::as_slice);
        for pair in holders.windows(2) {
            let mut first = Hold::of(pair[0], pair[1], hidden, rules);
            // A consumer that terminates releases its messages.
            first.until = terminated.get(&pair[0].process).map_or(first.until, |at| first.until.min(*at));
            let (value, queue, _) = *place;
            let (again, done) = (pair[1].invoked, first.done(rules));
            let kind = match done {
                Some(at) if at < again => "came again after its acknowledgement",
                _ if again < first.until => "two holders",
                _ => {
                    finding.count("delivered again");
                    continue;
                }
            };
            let excuse = Excuse::WithEarlierMessage.when(with_earlier.contains(&pair[1].op));
            finding.documented(excuse.or_else(|| first.excuse(queue, again, incidents, rules)), kind, || {
                format!("value {value}: held from {} us, {done:?}, and from {again} us", pair[0].invoked)
            });
        }
    }
    finding
}

/// The deliveries that come with an earlier message of the queue. When an ordered group goes back to a message that is not done, it gets all
/// behind it again, perhaps in several deliveries.
fn come_with_earlier(operations: &[Operation]) -> HashSet<u64> {
    // The newest offset that was delivered of each queue, and the one that follows the last redelivery.
    let mut reached: HashMap<u32, (u64, Option<u64>)> = HashMap::new();
    let mut found = HashSet::new();
    for operation in operations {
        let Call::Consume { queue, offset, .. } = operation.call else { continue };
        let (newest, next) = reached.entry(queue).or_default();
        if offset <= *newest && *next == Some(offset) {
            found.insert(operation.op);
        }
        *next = (offset <= *newest).then_some(offset + 1);
        *newest = offset.max(*newest);
    }
    found
}

/// One delivery of a message.
struct Hold<'a> {
    operation: &'a Operation,
    /// When the broker was last asked to keep the message from others.
    since: u64,
    /// No other consumer may get it before.
    until: u64,
}

impl<'a> Hold<'a> {
    /// What was promised for a delivery before the next one.
    fn of(operation: &'a Operation, next: &Operation, hidden: &[&Operation], rules: PopRules) -> Self {
        let (begun, ended) = (operation.invoked, operation.returned.unwrap_or(u64::MAX));
        let mut hold = Self { operation, since: begun, until: begun + rules.invisible_us };
        let is_of_this = |hide: &&&Operation| {
            hide.process == operation.process && (begun..next.invoked.min(ended)).contains(&hide.invoked)
        };
        for hide in hidden.iter().filter(is_of_this) {
            let Call::Hide { hidden_ms, .. } = hide.call else { continue };
            // A broker counts from the beginning of the current millisecond.
            let until = hide.invoked + 1_000 * hidden_ms.saturating_sub(1);
            // A request that arrives after the next holder's acknowledgement succeeds without an effect.
            let is_overtaken = next.outcome == Outcome::Ok && next.returned <= hide.returned;
            match hide.outcome {
                Outcome::Ok if !is_overtaken => (hold.since, hold.until) = (hide.invoked, until),
                // One of the two times is in force.
                Outcome::Ok | Outcome::Unknown => hold.until = hold.until.min(until),
                Outcome::Fail => {}
            }
        }
        hold
    }

    /// When it was acknowledged. A late acknowledgement may have come after the next delivery, and then it had no effect.
    fn done(&self, rules: PopRules) -> Option<u64> {
        let counts =
            |at: &u64| self.operation.outcome == Outcome::Ok && (rules.is_effect_known || *at < self.until);
        self.operation.returned.filter(counts)
    }

    /// Why the message may come `again`, although it is acknowledged or still hidden.
    fn excuse(&self, queue: u32, again: u64, incidents: &Incidents, rules: PopRules) -> Option<Excuse> {
        let (&Self { operation, since, until }, done) = (self, self.done(rules));
        let name = if rules.has_names { queue / QUEUES_PER_NAME } else { 0 };
        let is_lost = |at| incidents.losses(name, at..=at, again, SAVED_WITHIN).next().is_some();
        let delivered = (!rules.is_delivery_logged).then_some(operation.invoked);
        let hidden = Some(since).filter(|since| *since != operation.invoked);
        if [delivered, hidden, done].into_iter().flatten().any(is_lost) {
            return Some(Excuse::PopUnsaved);
        }
        // Brokers measure the invisible time with the wall clock.
        let ended_by = |at| incidents.clock_excuse(operation.invoked, at, until.saturating_sub(at));
        if let Some(done) = done.filter(|at| *at < again) {
            return ended_by(done).filter(|_| !rules.is_effect_known);
        }
        let is_stalled = incidents.spans.iter().any(|span| {
            span.nemesis.starts_with(FaultNote::HANGING_DISK)
                && span.to - span.from >= rules.invisible_us
                && (span.to..span.to.saturating_add(THAWED_WITHIN_US)).contains(&since)
        });
        ended_by(again).or_else(|| Excuse::PopHeldUp.when(is_stalled && operation.outcome != Outcome::Ok))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{OutageKind, Verdict};
    use crate::history::Answer;
    use crate::view::Mode;

    const RULES: PopRules = PopRules {
        invisible_us: 5_000,
        is_effect_known: false,
        is_delivery_logged: false,
        is_ordered: false,
        has_names: false,
    };

    fn operation(call: Call, invoked: u64, returned: u64, outcome: Outcome) -> Operation {
        let answer = Some(Answer::Done);
        Operation {
            op: invoked,
            process: 0,
            invoked,
            returned: Some(returned),
            outcome,
            call,
            answer,
            error: None,
        }
    }

    fn send(value: u64, outcome: Outcome) -> Operation {
        operation(Call::Send { queue: 0, value }, 1, 2, outcome)
    }

    fn hold(value: u64, invoked: u64, returned: u64, outcome: Outcome) -> Operation {
        operation(Call::Consume { consumer: 0, queue: 0, offset: value, value }, invoked, returned, outcome)
    }

    fn calm() -> Incidents {
        Incidents::none(Mode::Raft)
    }

    fn failover(at: u64) -> Incidents {
        calm().with_outage(OutageKind::Failover, at, at + 10)
    }

    #[test]
    fn what_is_lost_invented_or_refused_is_caught() {
        let history = [
            send(1, Outcome::Ok),
            send(2, Outcome::Fail),
            hold(2, 3, 4, Outcome::Ok),
            hold(9, 3, 4, Outcome::Ok),
        ];
        let finding = check(&history, &calm(), RULES);
        for kind in ["never delivered", "refused but delivered", "phantom"] {
            assert_eq!(finding.of(kind), 1, "{kind}");
        }
    }

    #[test]
    fn a_later_attempt_does_not_undo_an_acknowledged_dead_letter() {
        for later in [Outcome::Fail, Outcome::Unknown] {
            let sends = [send(1, Outcome::Ok), send(1, later)];
            assert_eq!(check(&sends, &calm(), RULES).of("never delivered"), 1, "{later:?}");
            let delivered = [&sends[..], &[hold(1, 3, 4, Outcome::Ok)]].concat();
            assert_eq!(check(&delivered, &calm(), RULES).of("refused but delivered"), 0, "{later:?}");
        }
    }

    #[test]
    fn a_message_comes_again_when_it_was_left_alone_and_at_no_other_time() {
        let second = |first: Operation, at: u64| {
            check(&[send(1, Outcome::Ok), first, hold(1, at, at + 9, Outcome::Ok)], &calm(), RULES)
        };
        assert_eq!(second(hold(1, 10, 20, Outcome::Fail), 5_010).verdict, Verdict::Valid);
        assert_eq!(second(hold(1, 10, 20, Outcome::Fail), 5_009).of("two holders"), 1);
        assert_eq!(second(hold(1, 10, 20, Outcome::Ok), 9_000).of("came again after its acknowledgement"), 1);
    }

    #[test]
    fn a_failover_may_make_a_broker_forget_the_last_moments_and_no_more() {
        for (acked, verdict) in
            [(1_999_999, Verdict::Invalid), (2_000_000, Verdict::Valid), (6_000_100, Verdict::Invalid)]
        {
            let first = hold(1, acked - 50, acked, Outcome::Ok);
            let history = [send(1, Outcome::Ok), first, hold(1, 20 * SECOND, 21 * SECOND, Outcome::Ok)];
            assert_eq!(check(&history, &failover(5 * SECOND), RULES).verdict, verdict, "{acked}");
        }
    }

    #[test]
    fn a_fault_that_leaves_the_leader_in_place_excuses_nothing() {
        for first in [Outcome::Ok, Outcome::Fail] {
            let history = [send(1, Outcome::Ok), hold(1, 10, 20, first), hold(1, 60, 70, Outcome::Ok)];
            assert_eq!(check(&history, &failover(30), RULES).excused, [(Excuse::PopUnsaved, 1)].into());
            for nemesis in ["Kill(NameServer)", "Kill(Any)", "Partition", "SlowDisk(Leader)"] {
                let fault = calm().with_fault(nemesis, &[1], 30, 40);
                assert_eq!(check(&history, &fault, RULES).verdict, Verdict::Invalid, "{nemesis}");
            }
        }
    }

    #[test]
    fn a_message_may_come_early_while_a_clock_jumps_and_at_no_other_time() {
        let jump = calm().with_fault(FaultNote::CLOCK_JUMP, &[0, 1], 20_000, 30_000);
        let of = |first: Operation, second| {
            check(&[send(1, Outcome::Ok), first, hold(1, second, second + 9, Outcome::Ok)], &jump, RULES)
        };
        for (first, second, times) in [
            (10_000, 14_000, 1),
            (18_000, 20_001, 0),
            (25_000, 26_000, 0),
            (31_000, 32_000, 0),
            (2_032_000, 2_033_000, 1),
        ] {
            let finding = of(hold(1, first, first + 9, Outcome::Fail), second);
            assert_eq!(finding.of("two holders"), times, "{first}");
        }
        // An acknowledgement before the jump does not depend on a clock.
        assert_eq!(
            of(hold(1, 18_000, 18_010, Outcome::Ok), 20_001).of("came again after its acknowledgement"),
            1
        );
    }

    #[test]
    fn a_message_that_is_hidden_for_longer_stays_with_its_consumer() {
        let hide = |at, outcome| {
            let call = Call::Hide { queue: 0, offset: 1, value: 1, hidden_ms: 9 };
            operation(call, at, at + 1, outcome)
        };
        let holders = |hide: Operation, second, faults: &Incidents| {
            let history = [send(1, Outcome::Ok), hold(1, 10, 9_500, Outcome::Fail), hide];
            let history = [&history[..], &[hold(1, second, second + 9, Outcome::Ok)]].concat();
            check(&history, faults, RULES).of("two holders")
        };
        assert_eq!(holders(hide(4_000, Outcome::Ok), 11_999, &calm()), 1);
        assert_eq!(holders(hide(4_000, Outcome::Ok), 12_000, &calm()), 0);
        assert_eq!(holders(hide(4_000, Outcome::Fail), 5_010, &calm()), 0);
        assert_eq!(holders(hide(4_000, Outcome::Unknown), 5_009, &calm()), 1);
        let slow = || Operation { returned: Some(9_000), ..hide(4_000, Outcome::Ok) };
        assert_eq!([5_009, 5_010, 8_995].map(|second| holders(slow(), second, &calm())), [1, 0, 1]);
        // The next leader knows what was hidden some time before the failover.
        let long = || {
            operation(
                Call::Hide { queue: 0, offset: 1, value: 1, hidden_ms: 9_000 },
                4_000,
                4_001,
                Outcome::Ok,
            )
        };
        assert_eq!(holders(long(), 8 * SECOND, &failover(3_004_000)), 0);
        assert_eq!(holders(long(), 8 * SECOND, &failover(3_004_001)), 1);
    }

    #[test]
    fn a_delivery_that_the_log_has_is_not_forgotten() {
        let faults = failover(20);
        let history = [send(1, Outcome::Ok), hold(1, 10, 2_000, Outcome::Fail), hold(1, 60, 70, Outcome::Ok)];
        let holders = |is_delivery_logged| {
            check(&history, &faults, PopRules { is_delivery_logged, ..RULES }).of("two holders")
        };
        assert_eq!((holders(false), holders(true)), (0, 1));
    }

    #[test]
    fn a_delivery_may_be_over_when_it_arrives_only_after_a_long_hang_of_a_disk() {
        let holders = |hangs_from, arrived: u64| {
            let faults = calm().with_fault("HangingDisk(Leader)", &[0], hangs_from, 9_000);
            let held = |after: u64, outcome| hold(1, arrived + after, arrived + after + 9, outcome);
            let history = [send(1, Outcome::Ok), held(0, Outcome::Fail), held(50, Outcome::Ok)];
            check(&history, &faults, PopRules { is_delivery_logged: true, ..RULES }).of("two holders")
        };
        assert_eq!([holders(10, 9_010), holders(8_000, 9_010), holders(10, 300_000)], [0, 1, 1]);
    }

    #[test]
    fn in_an_ordered_group_only_the_first_message_of_a_delivery_needs_an_excuse() {
        let get = |offset, at, outcome| {
            let call = Call::Consume { consumer: 0, queue: 0, offset, value: offset };
            operation(call, at, at + 100, outcome)
        };
        let again_at = |first: Outcome, is_ordered, at| {
            let sent = [send(1, Outcome::Ok), send(2, Outcome::Ok)];
            let got = [get(1, 10, first), get(2, 10, Outcome::Ok)];
            let then = [get(1, 9_000, Outcome::Ok), get(2, at, Outcome::Ok)];
            let history = [&sent[..], &got, &then].concat();
            let history: Vec<_> = (0..).zip(history).map(|(op, one)| Operation { op, ..one }).collect();
            let rules = PopRules { is_ordered, ..RULES };
            check(&history, &calm(), rules).of("came again after its acknowledgement")
        };
        let again = |first, is_ordered| again_at(first, is_ordered, 9_000);
        assert_eq!((again(Outcome::Fail, false), again(Outcome::Fail, true)), (1, 0));
        assert_eq!(again(Outcome::Ok, true), 1);
        assert_eq!(again_at(Outcome::Fail, true, 9_200), 0, "in the next delivery");
    }
}
