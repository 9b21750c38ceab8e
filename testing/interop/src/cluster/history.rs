//! Records sends and deliveries, and checks the delivery guarantees against them.
//!
//! A message whose send failed may or may not arrive, and any message may arrive twice. So order is checked only on the
//! first deliveries of acknowledged messages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use super::worker::WorkerEvent;

/// RocketMQ's broker rounds delivery times down by up to its `timerPrecisionMs`.
const TIMER_PRECISION: Duration = Duration::from_secs(1);

/// The type of a message, which decides the guarantees to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageKind {
    Normal,
    Fifo {
        message_group: usize,
    },
    Delayed {
        due: SystemTime,
    },
    /// With `is_open`, the producer leaves the outcome to the broker's transaction check.
    Transactional {
        commits: bool,
        is_open: bool,
    },
}

#[derive(Debug)]
struct SentMessage {
    body: String,
    kind: MessageKind,
    is_acknowledged: bool,
}

impl SentMessage {
    fn is_rolled_back(&self) -> bool {
        matches!(self.kind, MessageKind::Transactional { commits: false, .. })
    }

    /// The consumer groups that subscribe to its topic.
    fn groups(&self) -> [&'static str; 2] {
        if matches!(self.kind, MessageKind::Fifo { .. }) { ORDERED_GROUPS } else { UNORDERED_GROUPS }
    }
}

/// The groups that consume the FIFO topic: that of a simple consumer, and that of a push consumer.
pub(super) const ORDERED_GROUPS: [&str; 2] = ["simple-fifo", "push-fifo"];
/// The simple and the push consumer group of all other topics.
pub(super) const UNORDERED_GROUPS: [&str; 2] = ["simple", "push"];

#[derive(Debug, Default)]
pub(super) struct DeliveryHistory {
    sent: Vec<SentMessage>,
    /// The position and the time of the first delivery, by consumer group and body.
    received: BTreeMap<(String, String), (usize, SystemTime)>,
    checked: BTreeSet<String>,
    redeliveries: usize,
}

impl DeliveryHistory {
    /// Records a completed send.
    pub(super) fn record_send(&mut self, body: String, kind: MessageKind, is_acknowledged: bool) {
        self.sent.push(SentMessage { body, kind, is_acknowledged });
    }

    /// Records what the client has reported.
    pub(super) fn record(&mut self, event: WorkerEvent) {
        match event {
            WorkerEvent::Received { group, body, at } => {
                let position = self.received.len();
                self.received.entry((group, body)).or_insert((position, at));
                self.redeliveries += usize::from(self.received.len() == position);
            }
            WorkerEvent::Checked { body } => drop(self.checked.insert(body)),
        }
    }

    /// The deliveries and transaction checks that are still missing.
    pub(super) fn outstanding(&self) -> Vec<String> {
        let mut missing = Vec::new();
        for sent in self.sent.iter().filter(|sent| sent.is_acknowledged) {
            let is_open = matches!(sent.kind, MessageKind::Transactional { is_open: true, .. });
            if is_open && !self.checked.contains(&sent.body) {
                missing.push(format!("{} was not checked", sent.body));
            } else if !sent.is_rolled_back() {
                let pending = sent.groups().into_iter().filter(|group| self.delivery(group, sent).is_none());
                missing.extend(pending.map(|group| format!("{} did not reach {group}", sent.body)));
            }
        }
        missing
    }

    /// The deliveries that were unexpected, early or out of order.
    pub(super) fn violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for (group, body) in self.received.keys() {
            if !self.sent.iter().any(|sent| sent.body == *body && sent.groups().contains(&group.as_str())) {
                violations.push(format!("{group} received {body}, which was not sent to its topics"));
            }
        }
        let mut previous = BTreeMap::new();
        for (sent, group) in self.sent.iter().flat_map(|sent| sent.groups().map(|group| (sent, group))) {
            let Some((position, at)) = self.delivery(group, sent) else { continue };
            let fault = match sent.kind {
                _ if sent.is_rolled_back() => "although it was rolled back",
                MessageKind::Transactional { is_open: true, .. } if !self.checked.contains(&sent.body) => {
                    "while its transaction was open"
                }
                MessageKind::Delayed { due } if at + TIMER_PRECISION < due => "before its time",
                MessageKind::Fifo { message_group }
                    if sent.is_acknowledged
                        && previous.insert((group, message_group), position) > Some(position) =>
                {
                    "before an earlier message of its message group"
                }
                _ => continue,
            };
            violations.push(format!("{group} received {} {fault}", sent.body));
        }
        violations
    }

    /// The totals so far.
    pub(super) fn summary(&self) -> String {
        let failed = self.sent.iter().filter(|sent| !sent.is_acknowledged).count();
        let (sent, checked, redeliveries) = (self.sent.len(), self.checked.len(), self.redeliveries);
        format!("{sent} sends, {failed} failed, {checked} transactions checked, {redeliveries} redeliveries")
    }

    fn delivery(&self, group: &str, sent: &SentMessage) -> Option<(usize, SystemTime)> {
        self.received.get(&(group.to_owned(), sent.body.clone())).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: SystemTime = SystemTime::UNIX_EPOCH;
    const FIFO: MessageKind = MessageKind::Fifo { message_group: 0 };

    fn history(sent: &[(&str, MessageKind, bool)], group: &str, received: &[&str]) -> DeliveryHistory {
        let mut history = DeliveryHistory::default();
        for &(body, kind, is_acknowledged) in sent {
            history.record_send(body.into(), kind, is_acknowledged);
        }
        for &body in received {
            history.record(WorkerEvent::Received { group: group.into(), body: body.into(), at: NOW });
        }
        history
    }

    #[test]
    fn acknowledged_messages_and_open_transactions_are_outstanding() {
        let open = MessageKind::Transactional { commits: false, is_open: true };
        let sent = [("a", MessageKind::Normal, true), ("b", MessageKind::Normal, false), ("c", open, true)];
        let mut history = history(&sent, "push", &["a"]);
        assert_eq!(history.outstanding(), ["a did not reach simple", "c was not checked"]);
        history.record(WorkerEvent::Checked { body: "c".into() });
        assert_eq!(history.outstanding(), ["a did not reach simple"]);
    }

    #[test]
    fn order_concerns_first_deliveries_of_acknowledged_messages() {
        let sent = [("a", FIFO, true), ("b", FIFO, false), ("c", FIFO, true)];
        assert!(history(&sent, "push-fifo", &["a", "c", "a", "b"]).violations().is_empty());
        assert_eq!(
            history(&sent, "push-fifo", &["c", "a", "c"]).violations(),
            ["push-fifo received c before an earlier message of its message group"]
        );
    }

    #[test]
    fn unknown_early_and_uncommitted_messages_are_violations() {
        let sent = [
            ("early", MessageKind::Delayed { due: NOW + 2 * TIMER_PRECISION }, true),
            ("rolled-back", MessageKind::Transactional { commits: false, is_open: false }, true),
            ("open", MessageKind::Transactional { commits: true, is_open: true }, true),
        ];
        assert_eq!(
            history(&sent, "push", &["early", "rolled-back", "open", "unknown"]).violations().len(),
            4
        );
    }
}
