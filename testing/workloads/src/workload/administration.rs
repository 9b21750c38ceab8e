//! Runs beside any workload: creates topics and groups, uses them, deletes them and creates them again under the same name, and sends the
//! requests of tools.
//!
//! A group's offset in a topic is a register for as long as both exist. The next topic of that name has a new register. If the broker kept
//! the old offset, the checker finds a read of a value that was never written.

use std::time::Duration;

use protocol::{RemotingCommand, RequestCode};

use super::field::{Field, Target};
use super::wire::Wire;
use crate::Dice;
use crate::check::register::{SearchLimits, check};
use crate::check::{Excuse, Finding, Incidents, Verdict};
use crate::history::{Call, Ended, Key, Operation, Outcome};
use crate::view::ClusterView;

/// Time between two steps.
const RESTS: Duration = Duration::from_millis(50);

/// The beginning of the registers' names.
const PROGRESS: &str = "progress in ";

/// Requests of tools about a whole broker.
const QUESTIONS: &[RequestCode] = &[
    RequestCode::GetAllConsumerOffset,
    RequestCode::GetAllDelayOffset,
    RequestCode::GetAllSubscriptionGroupConfig,
    RequestCode::GetAllTopicConfig,
    RequestCode::GetBrokerConfig,
    RequestCode::GetBrokerRuntimeInfo,
    RequestCode::GetSystemTopicListFromBroker,
    RequestCode::GetTimerCheckPoint,
    RequestCode::CleanExpiredConsumeQueue,
];

/// Administers a cluster until the lanes end.
pub async fn administer(field: Field) {
    let dice = field.dice.fork("administration");
    let mut tool = Tool {
        wire: field.wire(),
        process: field.process(),
        target: Target::new(&field.cluster, false, dice.fork("target")),
        choice: dice.fork("choice"),
        field: field.clone(),
    };
    let mut name = 0;
    while !field.stopped() {
        // A request without an answer may take effect later, and would look like an error of the next topic of that name.
        while tool.use_topic(&format!("{name}{}", ClusterView::MADE_AGAIN)).await {}
        name += 1;
    }
}

/// Judges the registers of these topics and groups.
pub fn check_administration(operations: &[Operation], incidents: &Incidents) -> Finding {
    let is_progress = |operation: &&Operation| match &operation.call {
        Call::Write { key, .. } | Call::Read { key } => key.0.starts_with(PROGRESS),
        _ => false,
    };
    let has_light_queues = operations.iter().any(|operation| matches!(operation.call, Call::Light(_)));
    let mut operations: Vec<Operation> = operations.iter().filter(is_progress).cloned().collect();
    if operations.is_empty() {
        return Finding::new("administration");
    }
    let mut finding = check(&operations, incidents, SearchLimits::default());
    let lost = incidents.light_queues_rebuilt().filter(|_| has_light_queues);
    if let (Verdict::Invalid, Some(lost)) = (finding.verdict, lost) {
        // A loss epoch may have begun (docs/adr/0069), and this client commits without pulling.
        let may_be_ignored = |commit: &&mut Operation| {
            commit.call.is_write() && commit.outcome == Outcome::Ok && commit.returned >= Some(lost)
        };
        operations.iter_mut().filter(may_be_ignored).for_each(|commit| commit.outcome = Outcome::Unknown);
        finding = check(&operations, incidents, SearchLimits::default());
        finding.excuse(Excuse::CommitIgnored);
    }
    Finding { checker: "administration".to_owned(), ..finding }
}

struct Tool {
    field: Field,
    wire: Wire,
    process: u32,
    target: Target,
    choice: Dice,
}

impl Tool {
    /// Creates a topic and a group, uses them, and deletes one of them or both. Returns whether all requests were answered, so that the
    /// names can be used again.
    async fn use_topic(&mut self, name: &str) -> bool {
        let (topic, group) = (format!("Made{name}"), format!("Users{name}"));
        let queues = self.choice.between(1, 4);
        let made = self.wire.set_topic(self.target.next(), &topic, queues).await;
        let is_made = self.is_done(&made) && {
            let made = self.wire.make_group(self.target.next(), &group).await;
            self.is_done(&made)
        };
        if !is_made {
            self.field.rest(RESTS).await;
            return false;
        }
        let life = self.field.recorder.next_op();
        let key = Key(format!("{PROGRESS}{topic}, its life {life}"));
        let mut is_answered = self.read(&topic, &group, &key).await;
        for offset in 1..=self.choice.between(1, 4) {
            let value = u64::from(self.process) << 32 | self.field.recorder.next_op();
            let sent =
                self.wire.send_to(self.target.next(), &topic, 0, value, self.field.body_bytes, "").await;
            if !self.is_done(&sent) {
                // The offset would lie past the end of the queue. A classic broker sets it back when it starts, to a value that the
                // checker may know as refused.
                is_answered = false;
                break;
            }
            let call = Call::Write { key: key.clone(), value: offset };
            let commit = self.wire.commit_in(self.target.next(), &topic, &group, 0, offset);
            let ended = self.field.record(self.process, call, commit).await;
            is_answered &= self.is_done(&ended);
            if self.choice.chance(50) {
                self.ask().await;
            }
            self.field.rest(RESTS).await;
        }
        is_answered &= self.read(&topic, &group, &key).await;
        if !is_answered || self.field.stopped() {
            return false;
        }
        let which = self.choice.below(3);
        if which != 0 {
            let deleted = self.wire.delete_group(self.target.next(), &group).await;
            is_answered &= self.is_done(&deleted);
        }
        if which != 1 {
            let deleted = self.wire.delete_topic(self.target.next(), &topic).await;
            is_answered &= self.is_done(&deleted);
        }
        is_answered
    }

    async fn read(&mut self, topic: &str, group: &str, key: &Key) -> bool {
        let ask = self.wire.committed_in(self.target.next(), topic, group, 0);
        let ended = self.field.record(self.process, Call::Read { key: key.clone() }, ask).await;
        self.is_done(&ended)
    }

    /// Sends a request of a tool, whose answer is not checked.
    async fn ask(&mut self) {
        let request = match self.choice.pick(QUESTIONS) {
            Some(code) => RemotingCommand::request(*code),
            None => return,
        };
        let ended = self.wire.ask(self.target.next(), request).await;
        self.target.learn(&ended);
    }

    fn is_done(&mut self, ended: &Ended) -> bool {
        self.target.learn(ended);
        matches!(ended, Ended::Ok(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Answer, LightCall};
    use crate::view::Mode;

    #[test]
    fn a_commit_may_be_ignored_only_after_a_classic_broker_has_lost_its_light_queues() {
        let done = |at, call, answer| {
            let (returned, outcome, answer) = (Some(at), Outcome::Ok, Some(answer));
            Operation { op: at, process: 0, invoked: at, returned, outcome, call, answer, error: None }
        };
        let key = || Key(PROGRESS.to_owned());
        let run = [
            done(1, Call::Light(LightCall::Pop { group: 0 }), Answer::Done),
            done(5, Call::Write { key: key(), value: 1 }, Answer::Done),
            done(9, Call::Read { key: key() }, Answer::Value(None)),
        ];
        let is_valid = |run: &[Operation], mode, at| {
            let incidents = Incidents::none(mode).with_fault("QueueFilesLost(Any)", &[0], at, at);
            check_administration(run, &incidents).verdict == Verdict::Valid
        };
        assert_eq!([5, 6].map(|at| is_valid(&run, Mode::SingleSync, at)), [true, false]);
        assert!(!is_valid(&run, Mode::Raft, 5) && !is_valid(&run[1..], Mode::SingleSync, 5));
    }
}
