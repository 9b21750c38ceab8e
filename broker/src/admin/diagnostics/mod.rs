//! GET_DIAGNOSTICS: the facts for `mqadmin doctor` that RocketMQ's requests do not return. The rules are in the tool.
//!
//! Invariant: the request changes nothing that clients can see, and reads a bounded number of messages.

mod budgeted_reader;
mod forwarding;
mod machine;
pub(super) mod parked_transactions;
mod progress;
mod retries;
mod undelivered;

use std::collections::BTreeMap;
use std::sync::Arc;

use diagnostics::{
    ConsumerFacts, Diagnostics, FailingRegistration, LiteFacts, LiteLag, MessageFacts, RefusalKind,
    ReplicationFacts, UnreachableLeader,
};
use protocol::RequestCode;
use protocol::body::{ConsumeType, MessageModel};

use self::budgeted_reader::BudgetedReader;
pub(crate) use self::machine::sample as sample_machine;
pub(crate) use self::progress::sample as sample_queues;
use super::{delayed_messages, lite_lag};
use crate::log::LogError;
use crate::parts::BrokerParts;
use crate::produce::light_queues_max;
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, success};

pub(super) fn handlers(parts: &Arc<BrokerParts>) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(RequestCode::GetDiagnostics, Access::Read, Runner::task(parts, respond))
            .served_by_followers(),
        HandlerSpec::new(
            RequestCode::GetUndelivered,
            Access::Read,
            Runner::task(parts, undelivered::respond),
        ),
    ]
}

async fn respond(parts: Arc<BrokerParts>, request: Request) -> HandlerResult {
    let unreachable_leader = forwarding::unreachable_leader(&parts).await;
    let task_parts = Arc::clone(&parts);
    let work = move || report(&task_parts, unreachable_leader);
    parts.pools.workers.run(request.caller.connection_id(), 0, work).await.map_err(|_| LogError::Busy)?
}

fn report(parts: &Arc<BrokerParts>, unreachable_leader: Option<UnreachableLeader>) -> HandlerResult {
    let (history, now_ms) = (&parts.stats.history, parts.runtime.unix_ms());
    let failing = history.failing_name_servers.lock().clone().into_iter();
    let failing = failing.map(|(server, (since_ms, error))| {
        (server, FailingRegistration { for_ms: now_ms - since_ms, error })
    });
    let replication = ReplicationFacts { unreachable_leader, ..machine::replication(parts, now_ms) };
    // `now_ms` is the Raft group's shared time. The report has this machine's own.
    let machine_ms = now_ms + replication.clock_ahead_ms;
    let (refusals, other_refusals) =
        parts.refusals.recent().into_iter().partition(|refusal| refusal.kind == RefusalKind::Login);
    let diagnostics = Diagnostics {
        now_ms: machine_ms,
        replication,
        disk: machine::disk(parts)?,
        failing_name_servers: failing.collect(),
        certificates: machine::certificates(parts, now_ms),
        failing_tasks: machine::failing_tasks(parts, now_ms),
        refusals,
        other_refusals,
        overridden_settings: parts.metadata.shared_config.overridden(),
        unknown_settings: parts.config.get().unknown_settings.clone(),
        pending_settings: parts.pending_settings.lock().keys().cloned().collect(),
        // The user that brokers sign their own requests as.
        inner_user: parts.config.get().auth.inner_user().map(|user| user.username),
        inner_password_differs: parts.auth.guard.as_ref().is_some_and(|guard| guard.inner_password_differs()),
        former_passwords: parts.auth.guard.as_ref().map(|guard| guard.former_passwords()).unwrap_or_default(),
        producer_groups: parts.transaction.checker.reachable_producer_groups().into_iter().collect(),
        late_commits: parts.transaction.service.late_commits.recent(parts.runtime.now()),
        consumers: consumers(parts, machine_ms),
        messages: parts.log.is_leader().then(|| messages(parts)),
        tiered: parts.tiered_status(),
        slowed_groups: parts.consume.backlog_read_throttle.slowed_groups(),
    };
    Ok(success().with_body(serde_json::to_vec(&diagnostics).expect("all map keys are strings")))
}

fn consumers(parts: &BrokerParts, now_ms: i64) -> BTreeMap<String, Vec<ConsumerFacts>> {
    let clients = parts.clients.connected.read();
    let groups = clients.consumer_groups().map(|(name, group)| {
        let members = group.members_with_info().map(|(client, member)| ConsumerFacts {
            id: client.client_id.to_string(),
            address: client.channel.peer().to_string(),
            is_grpc: !client.channel.rebalances(),
            is_pull: member.settings.consume_type == ConsumeType::ConsumeActively,
            is_broadcasting: member.settings.message_model == MessageModel::Broadcasting,
            joined_ms: Some(now_ms - member.joined_ms),
            silent_ms: now_ms - client.last_heartbeat_ms,
            subscriptions: member.filters.application_filters(),
        });
        (name.to_owned(), members.collect())
    });
    groups.collect()
}

fn messages(parts: &BrokerParts) -> MessageFacts {
    let delayed =
        delayed_messages::count_delayed_by_level(parts) + parts.scheduled.timer_progress.stats().pending;
    let mut messages = MessageFacts { lite: lite(parts), delayed, ..MessageFacts::default() };
    // Groups whose members disagree on a filter, and groups that have skipped messages which a member's filter matched.
    messages.filter_changes = parts.clients.connected.pending_filter_changes();
    messages.filter_skips = parts.clients.connected.filter_skips();
    progress::report(parts, &mut messages);
    retries::report(parts, &mut BudgetedReader::new(parts), &mut messages);
    messages
}

/// The counts of light queues (RocketMQ's LMQ), and the lags in lite topics, which are light queues below a parent topic.
fn lite(parts: &BrokerParts) -> LiteFacts {
    let (config, lags) = (parts.config.get(), lite_lag::cached_lags(parts));
    let groups = lags.iter().map(|(group, lag)| {
        let lag = LiteLag {
            parent: lag.parent.clone(),
            clients: parts.consume.lite.table.group_client_count(group) as u64,
            messages: lag.messages,
            lite_topics: lag.lite_topics,
            age_ms: lag.oldest_ms.map(|stored_ms| (parts.runtime.unix_ms() - stored_ms).max(0)),
        };
        (group.clone(), lag)
    });
    LiteFacts {
        queues: parts.store.light().len() as u64,
        queues_max: light_queues_max(&config) as u64,
        subscriptions: parts.consume.lite.table.totals().subscriptions as u64,
        subscriptions_max: config.broker.lite_subscriptions_max as u64,
        groups: groups.collect(),
    }
}
