//! Readers of the plain light queue, of dead letters, and of the position at which each replica's log begins.

use std::time::Duration;

use protocol::{RemotingCommand, RequestCode};
use serde_json::Value;

use super::RETRY_INTERVAL;
use super::requests::{PLAIN_QUEUE, parse_messages};
use crate::check::lite::layout::GROUPS;
use crate::history::{Call, Completion, LightCall, LightMessage, Response};
use crate::view::Member;
use crate::workload::broker_client::{BrokerClient, classify_error, ext_u64};
use crate::workload::context::{BrokerSelector, WorkloadContext};

/// The pause between two pulls.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause between two requests for the start of a log.
const LOG_START_INTERVAL: Duration = Duration::from_millis(200);
/// The codes of a pull that was served: found, not found, retry, offset moved.
const PULL_OK_CODES: [i32; 4] = [0, 19, 20, 21];
const NOT_FOUND: i32 = 19;
const TOPIC_UNKNOWN: i32 = 17;

/// Follows the plain light queue at random replicas. It sometimes restarts from offset 0, to read what a broker has
/// only in files.
pub(super) async fn follow(ctx: WorkloadContext) {
    let mut rng = ctx.rng.fork("light reader");
    let mut selector = BrokerSelector::new(&ctx.cluster, true, rng.fork("target"));
    let mut reader = LightQueueReader::new(&ctx);
    while !ctx.is_stopped() {
        reader.pull(selector.next()).await;
        if rng.chance(3) {
            (reader.process, reader.next) = (ctx.new_process_id(), 0);
        }
        ctx.pause(POLL_INTERVAL).await;
    }
}

/// Reads the queue at one replica from its beginning to the message with this value.
pub(super) async fn read_up_to(ctx: &WorkloadContext, member: Member, value: u64) {
    let mut reader = LightQueueReader::new(ctx);
    loop {
        let messages = reader.pull(member).await;
        if messages.iter().any(|message| message.value == value) {
            return;
        }
        if messages.is_empty() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Reads the dead letter queue of a group at the leader.
pub(super) async fn read_dead_letters(ctx: &WorkloadContext, group: usize) {
    let (client, topic) = (ctx.new_client(), format!("%DLQ%{}", GROUPS[group].name));
    let request = async {
        let (mut all, mut next) = (Vec::new(), 0);
        loop {
            let Some(leader) = ctx.probe.leader().await else {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            };
            match client.call(leader, BrokerClient::pull_request(&topic, "DeadLetters", 0, next)).await {
                Ok(response) if [NOT_FOUND, TOPIC_UNKNOWN].contains(&response.code) => {
                    return Completion::Ok(Response::Light(all));
                }
                Ok(response) if PULL_OK_CODES.contains(&response.code) => {
                    next = ext_u64(&response, "nextBeginOffset").unwrap_or(next);
                    all.extend(parse_messages(&response.body));
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                _ => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    };
    ctx.record(ctx.new_process_id(), Call::Light(LightCall::DeadLetters { group }), request).await;
}

/// Records where a replica's log begins, so that the checker knows what retention has deleted, and when.
pub(super) async fn watch_log_start(ctx: WorkloadContext, member: Member) {
    let (client, process) = (ctx.new_client(), ctx.new_process_id());
    while !ctx.is_stopped() {
        record_log_start(&ctx, &client, process, member).await;
        ctx.pause(LOG_START_INTERVAL).await;
    }
}

pub(super) async fn record_log_start(
    ctx: &WorkloadContext,
    client: &BrokerClient,
    process: u32,
    node: Member,
) {
    let request = async {
        let response = client.call(node, RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo)).await;
        let body = response.ok().and_then(|response| serde_json::from_slice::<Value>(&response.body).ok());
        let start = body.and_then(|body| body["table"]["commitLogMinOffset"].as_str()?.parse().ok());
        start.map_or_else(
            || Completion::Unknown("no answer".to_owned()),
            |start| Completion::Ok(Response::End(start)),
        )
    };
    ctx.record(process, Call::Light(LightCall::LogStart { node }), request).await;
}

struct LightQueueReader<'a> {
    ctx: &'a WorkloadContext,
    client: BrokerClient,
    process: u32,
    next: u64,
}

impl<'a> LightQueueReader<'a> {
    fn new(ctx: &'a WorkloadContext) -> Self {
        Self { ctx, client: ctx.new_client(), process: ctx.new_process_id(), next: 0 }
    }

    async fn pull(&mut self, node: Member) -> Vec<LightMessage> {
        let (from, Self { ctx, client, process, next }) = (self.next, self);
        let request = async {
            match client.call(node, BrokerClient::pull_request(PLAIN_QUEUE, "%LMQ%reader", 0, from)).await {
                Ok(response) if PULL_OK_CODES.contains(&response.code) => {
                    *next = ext_u64(&response, "nextBeginOffset").unwrap_or(from);
                    Completion::Ok(Response::Light(parse_messages(&response.body)))
                }
                Ok(response) => classify_error(&response),
                Err(completion) => completion,
            }
        };
        let completion = ctx.record(*process, Call::Light(LightCall::Pull { from, node }), request).await;
        if let Completion::Ok(Response::Light(messages)) = completion { messages } else { Vec::new() }
    }
}
