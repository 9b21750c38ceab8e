//! The *transaction* workload: producers that commit, roll back, end a transaction at two brokers, or leave it open for
//! a transaction check.
//!
//! Checks are handled the usual way: commit what the database has, and roll back the rest. In a simulation, no sender
//! saves its value before its half message is acknowledged, and some only after the first check. There the handler also
//! switches to commit once its rollback is acknowledged, as if the customer had repeated the order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use protocol::header::CheckTransactionStateRequestHeader;
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use remoting::{Connection, Handler};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::broker_client::{BrokerClient, classify_error};
use super::context::{BrokerSelector, WorkloadContext};
use super::delay::{listen, listen_until_drained};
use super::log::prepare_topic;
use super::pacer::Pacer;
use super::{BoxFuture, CompletedRun, Workload, body};
use crate::check::Finding;
use crate::check::log::Drain;
use crate::check::loss::power_cuts;
use crate::check::transaction::check;
use crate::history::{Call, Completion, Placement, Response};
use crate::view::Member;

const GROUP: &str = "JepsenTransactions";
const COMMIT: i32 = 8;
const ROLLBACK: i32 = 12;

/// How often producers send a heartbeat to all brokers.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The longest local transaction, from the start of its send. A simulated broker checks after a second, then every
/// second, and at once after a clock jump.
const LOCAL_TRANSACTION_MS_MAX: u64 = 1_900;

#[derive(Debug, Default)]
pub(super) struct TransactionWorkload {
    database: Arc<Database>,
}

/// How long the checker waits for the acknowledgement of a rollback.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(2);

/// The application's database, shared by the senders and the [`TransactionChecker`].
#[derive(Debug, Default)]
struct Database(Mutex<Rows>);

#[derive(Debug, Default)]
struct Rows {
    /// The values whose local transactions have committed.
    saved: BTreeSet<u64>,
    /// For each value, the rollbacks of the checker that have not failed.
    check_rollbacks: BTreeMap<u64, u32>,
    /// The values that the drain waits for.
    awaited: BTreeSet<u64>,
    /// The half messages, by value and position, whose rollback by the checker was acknowledged.
    acked_rollbacks: BTreeSet<(u64, u64)>,
}

impl Database {
    /// Makes the drain wait for a saved value, unless a check may have rolled it back.
    fn expect_delivery(&self, ctx: &WorkloadContext, value: u64, is_committed: bool) {
        let mut rows = self.rows();
        let is_due = is_committed || rows.check_rollbacks.get(&value).is_none_or(|count| *count == 0);
        if is_due && rows.saved.contains(&value) && rows.awaited.insert(value) {
            ctx.record_acked_send(value);
        }
    }

    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Responds to the brokers' transaction checks.
#[derive(Debug, Clone)]
struct TransactionChecker {
    ctx: WorkloadContext,
    database: Arc<Database>,
}

/// Whether a value is committed or rolled back: one in four is rolled back.
fn decision(value: u64) -> i32 {
    if value.is_multiple_of(4) { ROLLBACK } else { COMMIT }
}

impl Workload for TransactionWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare_topic(ctx.clone())
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let count = Pacer::worker_count(ctx.rate);
        let producers = super::box_workers(0..count, |worker| {
            produce(ctx.clone(), Arc::clone(&self.database), worker, count)
        });
        let listeners = super::box_workers(0..ctx.cluster.queues, |queue| listen(ctx.clone(), queue));
        let mut workers: Vec<_> = producers.chain(listeners).collect();
        workers.push(Box::pin(serve_checks(ctx.clone(), Arc::clone(&self.database))));
        workers
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        let (ctx, database) = (ctx.clone(), Arc::clone(&self.database));
        Box::pin(async move {
            // A producer must stay connected to receive the checks for open transactions.
            let (stop, receiver) = runtime::watch::channel(false);
            let mut responder = ctx.clone();
            responder.stop = receiver;
            let responder = tokio::spawn(serve_checks(responder, database));
            listen_until_drained(&ctx).await;
            let _ = stop.send(true);
            let _ = responder.await;
            Ok(Vec::new())
        })
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        vec![check(run.operations, run.durability, &power_cuts(&run.incidents))]
    }
}

async fn produce(ctx: WorkloadContext, database: Arc<Database>, worker: u32, worker_count: u32) {
    let (client, process) = (ctx.new_client(), ctx.new_process_id());
    let rng = ctx.rng.fork(&format!("producer {worker}"));
    let mut pacer = Pacer::new(ctx.rate, worker_count, worker, rng.fork("pace"));
    let mut selector = BrokerSelector::new(&ctx.cluster, worker % 4 == 1, rng.fork("target"));
    let mut other = BrokerSelector::new(&ctx.cluster, true, rng.fork("other"));
    let mut choices = rng.fork("choice");
    let mut sequence = 0;
    let mut slow = JoinSet::new();
    while ctx.wait_for_next_op(&mut pacer).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let queue = u32::try_from(choices.below(u64::from(ctx.cluster.queues))).unwrap_or(0);
        let (broker, commits) = (selector.next(), decision(value) == COMMIT);
        let call = Call::SendHalf { value, commits };
        // Real clusters may have brokers that treat a check's rollback as final at once.
        let is_simulated = ctx.cluster.runtime.is_simulated();
        if commits && !is_simulated {
            database.rows().saved.insert(value);
        }
        let started = Instant::now();
        let sending = send_half(&client, broker, queue, value, ctx.body_bytes);
        let completion = ctx.record(process, call, sending).await;
        selector.record_outcome(&completion);
        let Completion::Ok(Response::Placed(half)) = completion else { continue };
        let end_brokers = match choices.below(3) {
            // The producer leaves the transaction open for a check.
            0 => Vec::new(),
            1 => vec![broker],
            _ => vec![broker, other.next()],
        };
        let (ctx, client, database) = (ctx.clone(), client.clone(), Arc::clone(&database));
        let finish = async move {
            if commits {
                database.rows().saved.insert(value);
            }
            let end = |broker| {
                let call = Call::EndHalf { value, commits, from_check: false };
                record(&ctx, call, client.execute(broker, end_request(half, decision(value))))
            };
            let ends = join_all(end_brokers.into_iter().map(end)).await;
            database.expect_delivery(&ctx, value, ends.iter().any(|end| matches!(end, Completion::Ok(_))));
        };
        if is_simulated && choices.chance(25) {
            let saved_at = started
                + Duration::from_millis(
                    LOCAL_TRANSACTION_MS_MAX - choices.below(LOCAL_TRANSACTION_MS_MAX / 2),
                );
            slow.spawn(async move {
                tokio::time::sleep_until(saved_at).await;
                finish.await;
            });
        } else {
            finish.await;
        }
    }
    slow.join_all().await;
}

/// Records the end of a transaction in the history, but not in the counters, which count only sends.
async fn record(ctx: &WorkloadContext, call: Call, request: impl Future<Output = Completion>) -> Completion {
    let process = ctx.new_process_id();
    let op = ctx.recorder.invoke(process, call);
    let completion = request.await;
    ctx.recorder.complete(process, op, &completion);
    completion
}

async fn send_half(
    client: &BrokerClient,
    broker: Member,
    queue: u32,
    value: u64,
    bytes: usize,
) -> Completion {
    let properties = format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{GROUP}\u{2}");
    client.send_with_properties(broker, queue, value, bytes, &properties).await
}

fn end_request(half: Placement, decision: i32) -> RemotingCommand {
    RemotingCommand::request(RequestCode::EndTransaction)
        .with_ext("producerGroup", GROUP)
        .with_ext("tranStateTableOffset", &half.offset.to_string())
        .with_ext("commitLogOffset", &half.physical.to_string())
        .with_ext("commitOrRollback", &decision.to_string())
        .with_ext("msgId", "")
}

/// Runs a producer that stays connected to all brokers and responds to their checks.
async fn serve_checks(ctx: WorkloadContext, database: Arc<Database>) {
    let client = BrokerClient::with_handler(
        ctx.cluster.clone(),
        Arc::new(TransactionChecker { ctx: ctx.clone(), database }),
    );
    while !ctx.is_stopped() {
        for member in ctx.cluster.members() {
            let body = json!({
                "clientID": "deciding", "consumerDataSet": [], "producerDataSet": [{ "groupName": GROUP }],
            });
            let request = RemotingCommand::request(RequestCode::HeartBeat);
            let _ = client.execute(member, request.with_body(body.to_string().into_bytes())).await;
        }
        ctx.pause(HEARTBEAT_INTERVAL).await;
    }
}

impl TransactionChecker {
    /// Rolls back and, once that is acknowledged, sends a commit, like a delayed response to a check.
    async fn roll_back_then_commit(self, connection: Arc<Connection>, value: u64, half: Placement) {
        let rollback = async {
            match connection.call(check_response(half, ROLLBACK), ROLLBACK_TIMEOUT).await {
                Ok(response) if response.ext_fields.contains(trireme_fields::WITHOUT_EFFECT) => {
                    Completion::Fail("it is committed".to_owned())
                }
                Ok(response) if ResponseCode::Success == response.code => Completion::Ok(Response::Done),
                Ok(response) => classify_error(&response),
                Err(error) if error.is_unsent() => Completion::Fail(error.to_string()),
                Err(error) => Completion::Unknown(error.to_string()),
            }
        };
        match record(&self.ctx, Call::EndHalf { value, commits: false, from_check: true }, rollback).await {
            Completion::Ok(_) => {
                self.database.rows().acked_rollbacks.insert((value, half.physical));
                let _ = connection.oneway(check_response(half, COMMIT));
            }
            Completion::Fail(_) => {
                self.database.rows().check_rollbacks.entry(value).and_modify(|count| *count -= 1);
                self.database.expect_delivery(&self.ctx, value, false);
            }
            Completion::Unknown(_) => {}
        }
    }
}

fn check_response(half: Placement, decision: i32) -> RemotingCommand {
    end_request(half, decision).with_ext("fromTransactionCheck", "true")
}

impl Handler for TransactionChecker {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..).filter(|request| RequestCode::CheckTransactionState == request.code)
        {
            let Ok(header) = request.header::<CheckTransactionStateRequestHeader>() else { continue };
            let value = MessageView::parse(&request.body).ok().and_then(|message| body::decode(message.body));
            let (Some(value), Ok(offset), Ok(physical)) = (
                value,
                u64::try_from(header.tran_state_table_offset),
                u64::try_from(header.commit_log_offset),
            ) else {
                continue;
            };
            let half = Placement { queue: 0, offset, physical };
            let mut rows = self.database.rows();
            // If a response is lost, the broker checks again.
            if rows.saved.contains(&value) || rows.acked_rollbacks.contains(&(value, physical)) {
                let _ = connection.oneway(check_response(half, COMMIT));
            } else if self.ctx.cluster.runtime.is_simulated() {
                *rows.check_rollbacks.entry(value).or_default() += 1;
                tokio::spawn(self.clone().roll_back_then_commit(Arc::clone(connection), value, half));
            } else {
                let _ = connection.oneway(check_response(half, ROLLBACK));
            }
        }
    }
}
