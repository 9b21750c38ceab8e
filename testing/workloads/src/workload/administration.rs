//! Admin traffic that runs alongside any workload: it creates, uses, deletes and recreates topics and groups, and sends
//! tools' queries.
//!
//! A group's offset in a topic is a register for as long as both exist, and a recreated topic has a new register. If
//! the broker retains the old offset, the checker sees a read of a value that was never written.

use std::time::Duration;

use protocol::{RemotingCommand, RequestCode};

use super::broker_client::BrokerClient;
use super::context::{BrokerSelector, WorkloadContext};
use crate::Rng;
use crate::check::register::{SearchLimits, check};
use crate::check::{Excuse, Finding, Incidents, Verdict};
use crate::history::{Call, Completion, OpOutcome, Operation, RegisterKey};
use crate::view::ClusterView;

/// Time between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(50);

/// The prefix of the registers' names.
const KEY_PREFIX: &str = "progress in ";

/// Admin requests about a whole broker.
const ADMIN_QUERIES: &[RequestCode] = &[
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

/// Runs the admin traffic until the workers stop.
pub async fn administer(ctx: WorkloadContext) {
    let rng = ctx.rng.fork("administration");
    let mut admin = AdminClient {
        client: ctx.new_client(),
        process: ctx.new_process_id(),
        selector: BrokerSelector::new(&ctx.cluster, false, rng.fork("target")),
        rng: rng.fork("choice"),
        ctx: ctx.clone(),
    };
    let mut name = 0;
    while !ctx.is_stopped() {
        // Change the name after a failure: an unacknowledged request may take effect later, and look like an anomaly of
        // the next topic of that name.
        while admin.use_topic(&format!("{name}{}", ClusterView::RECREATED_SUFFIX)).await {}
        name += 1;
    }
}

/// Checks the registers that [`administer`] used.
pub fn check_administration(operations: &[Operation], incidents: &Incidents) -> Finding {
    let is_admin_register = |operation: &&Operation| match &operation.call {
        Call::Write { key, .. } | Call::Read { key } => key.0.starts_with(KEY_PREFIX),
        _ => false,
    };
    let has_light_queues = operations.iter().any(|operation| matches!(operation.call, Call::Light(_)));
    let mut operations: Vec<Operation> = operations.iter().filter(is_admin_register).cloned().collect();
    if operations.is_empty() {
        return Finding::new("administration");
    }
    let mut finding = check(&operations, incidents, SearchLimits::default());
    let lost = incidents.light_queues_rebuilt().filter(|_| has_light_queues);
    if let (Verdict::Invalid, Some(lost)) = (finding.verdict, lost) {
        // A loss epoch may have begun (docs/design/consumers.md#when-the-log-loses-its-end), and this client commits without pulling.
        let may_be_ignored = |commit: &&mut Operation| {
            commit.call.is_write() && commit.outcome == OpOutcome::Ok && commit.returned >= Some(lost)
        };
        operations.iter_mut().filter(may_be_ignored).for_each(|commit| commit.outcome = OpOutcome::Unknown);
        finding = check(&operations, incidents, SearchLimits::default());
        finding.record_excuse(Excuse::CommitIgnored);
    }
    Finding { checker: "administration".to_owned(), ..finding }
}

struct AdminClient {
    ctx: WorkloadContext,
    client: BrokerClient,
    process: u32,
    selector: BrokerSelector,
    rng: Rng,
}

impl AdminClient {
    /// Creates a topic and a group, uses them, and deletes one or both. Returns whether all requests succeeded, so that
    /// the names can be reused.
    async fn use_topic(&mut self, name: &str) -> bool {
        let (topic, group) = (format!("Made{name}"), format!("Users{name}"));
        let queues = self.rng.between(1, 4);
        let created = self.client.set_topic(self.selector.next(), &topic, queues).await;
        let is_created = self.check_ok(&created) && {
            let created = self.client.create_group(self.selector.next(), &group).await;
            self.check_ok(&created)
        };
        if !is_created {
            self.ctx.pause(STEP_INTERVAL).await;
            return false;
        }
        let incarnation = self.ctx.recorder.next_op();
        let key = RegisterKey(format!("{KEY_PREFIX}{topic}, its life {incarnation}"));
        let mut all_succeeded = self.read(&topic, &group, &key).await;
        for offset in 1..=self.rng.between(1, 4) {
            let value = u64::from(self.process) << 32 | self.ctx.recorder.next_op();
            let sent =
                self.client.send_to(self.selector.next(), &topic, 0, value, self.ctx.body_bytes, "").await;
            if !self.check_ok(&sent) {
                // The offset would be past the end of the queue. A restarting classic broker would reset it, possibly
                // to a value whose write was rejected.
                all_succeeded = false;
                break;
            }
            let call = Call::Write { key: key.clone(), value: offset };
            let commit = self.client.commit_in(self.selector.next(), &topic, &group, 0, offset);
            let completion = self.ctx.record(self.process, call, commit).await;
            all_succeeded &= self.check_ok(&completion);
            if self.rng.chance(50) {
                self.send_query().await;
            }
            self.ctx.pause(STEP_INTERVAL).await;
        }
        all_succeeded &= self.read(&topic, &group, &key).await;
        if !all_succeeded || self.ctx.is_stopped() {
            return false;
        }
        let which = self.rng.below(3);
        if which != 0 {
            let deleted = self.client.delete_group(self.selector.next(), &group).await;
            all_succeeded &= self.check_ok(&deleted);
        }
        if which != 1 {
            let deleted = self.client.delete_topic(self.selector.next(), &topic).await;
            all_succeeded &= self.check_ok(&deleted);
        }
        all_succeeded
    }

    async fn read(&mut self, topic: &str, group: &str, key: &RegisterKey) -> bool {
        let query = self.client.query_offset_in(self.selector.next(), topic, group, 0);
        let completion = self.ctx.record(self.process, Call::Read { key: key.clone() }, query).await;
        self.check_ok(&completion)
    }

    /// Sends an admin query, without checking the response.
    async fn send_query(&mut self) {
        let request = match self.rng.pick(ADMIN_QUERIES) {
            Some(code) => RemotingCommand::request(*code),
            None => return,
        };
        let completion = self.client.execute(self.selector.next(), request).await;
        self.selector.record_outcome(&completion);
    }

    fn check_ok(&mut self, completion: &Completion) -> bool {
        self.selector.record_outcome(completion);
        matches!(completion, Completion::Ok(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{LightCall, Response};
    use crate::view::Mode;

    #[test]
    fn a_commit_may_be_ignored_only_after_a_classic_broker_has_lost_its_light_queues() {
        let operation = |at, call, response| {
            let (returned, outcome, response) = (Some(at), OpOutcome::Ok, Some(response));
            Operation { op: at, process: 0, invoked: at, returned, outcome, call, response, error: None }
        };
        let key = || RegisterKey(KEY_PREFIX.to_owned());
        let run = [
            operation(1, Call::Light(LightCall::Pop { group: 0 }), Response::Done),
            operation(5, Call::Write { key: key(), value: 1 }, Response::Done),
            operation(9, Call::Read { key: key() }, Response::Value(None)),
        ];
        let is_valid = |run: &[Operation], mode, at| {
            let incidents = Incidents::none(mode).with_fault("QueueFilesLost(Any)", &[0], at, at);
            check_administration(run, &incidents).verdict == Verdict::Valid
        };
        assert_eq!([5, 6].map(|at| is_valid(&run, Mode::SingleSync, at)), [true, false]);
        assert!(!is_valid(&run, Mode::Raft, 5) && !is_valid(&run[1..], Mode::SingleSync, 5));
    }
}
