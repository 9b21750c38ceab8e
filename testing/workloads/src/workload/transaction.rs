//! *transaction*: producers that commit, roll back, end a transaction twice at two brokers, or leave it open until the broker checks back.
//!
//! The value decides whether it is committed, so that every producer of the group gives the same answer.

use std::sync::Arc;
use std::time::Duration;

use protocol::header::CheckTransactionStateRequestHeader;
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode};
use remoting::{Connection, Handler};
use serde_json::json;

use super::delay::{listen, listen_until_all_are_seen};
use super::field::{Field, Target};
use super::log::prepare_topic;
use super::pace::Pace;
use super::wire::Wire;
use super::{Boxed, Run, Workload, body};
use crate::check::Finding;
use crate::check::log::Drain;
use crate::check::loss::power_cuts;
use crate::check::transaction::check;
use crate::history::{Answer, Call, Ended, Placed};
use crate::view::Member;

const GROUP: &str = "JepsenTransactions";
const COMMIT: i32 = 8;
const ROLLBACK: i32 = 12;

/// How often producers send a heartbeat to all brokers.
const HEARTBEAT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct TransactionWorkload;

/// Whether a value is committed or rolled back: one in four is rolled back.
fn decision(value: u64) -> i32 {
    if value.is_multiple_of(4) { ROLLBACK } else { COMMIT }
}

impl Workload for TransactionWorkload {
    fn prepare(&self, field: &Field) -> Boxed<bool> {
        prepare_topic(field.clone())
    }

    fn lanes(&self, field: &Field) -> Vec<Boxed<()>> {
        let count = Pace::lanes(field.rate);
        let producers = super::lanes(0..count, |lane| produce(field.clone(), lane, count));
        let listeners = super::lanes(0..field.cluster.queues, |queue| listen(field.clone(), queue));
        let mut lanes: Vec<_> = producers.chain(listeners).collect();
        lanes.push(Box::pin(answer_questions(field.clone())));
        lanes
    }

    fn drain(&self, field: &Field) -> Boxed<Result<Vec<Drain>, String>> {
        let field = field.clone();
        Box::pin(async move {
            // Producers must stay connected, because brokers check back about open transactions.
            let (stop, receiver) = runtime::watch::channel(false);
            let mut answering = field.clone();
            answering.stop = receiver;
            let answering = tokio::spawn(answer_questions(answering));
            listen_until_all_are_seen(&field).await;
            let _ = stop.send(true);
            let _ = answering.await;
            Ok(Vec::new())
        })
    }

    fn reads_files(&self) -> bool {
        false
    }

    fn check(&self, run: Run<'_>) -> Vec<Finding> {
        vec![check(run.operations, run.promise, &power_cuts(&run.incidents))]
    }
}

async fn produce(field: Field, lane: u32, lanes: u32) {
    let (wire, process) = (field.wire(), field.process());
    let dice = field.dice.fork(&format!("producer {lane}"));
    let mut pace = Pace::new(field.rate, lanes, lane, dice.fork("pace"));
    let mut target = Target::new(&field.cluster, lane % 4 == 1, dice.fork("target"));
    let mut other = Target::new(&field.cluster, true, dice.fork("other"));
    let mut choice = dice.fork("choice");
    let mut sequence = 0;
    while field.next_turn(&mut pace).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let queue = u32::try_from(choice.below(u64::from(field.cluster.queues))).unwrap_or(0);
        let (at, commits) = (target.next(), decision(value) == COMMIT);
        let call = Call::SendHalf { value, commits };
        let sending = send_half(&wire, at, queue, value, field.body_bytes);
        let ended = field.record(process, call, sending).await;
        target.learn(&ended);
        let Ended::Ok(Answer::Placed(half)) = ended else { continue };
        if commits {
            field.acknowledged(value);
        }
        match choice.below(3) {
            // The producer leaves the transaction open, and the broker checks back.
            0 => {}
            1 => drop(wire.ask(at, end_request(half, decision(value))).await),
            _ => {
                let again = other.next();
                let (first, second) =
                    (end_request(half, decision(value)), end_request(half, decision(value)));
                let _ = tokio::join!(wire.ask(at, first), wire.ask(again, second));
            }
        }
    }
}

async fn send_half(wire: &Wire, at: Member, queue: u32, value: u64, bytes: usize) -> Ended {
    let more = format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{GROUP}\u{2}");
    wire.send_with(at, queue, value, bytes, &more).await
}

fn end_request(half: Placed, decision: i32) -> RemotingCommand {
    RemotingCommand::request(RequestCode::EndTransaction)
        .with_ext("producerGroup", GROUP)
        .with_ext("tranStateTableOffset", &half.offset.to_string())
        .with_ext("commitLogOffset", &half.physical.to_string())
        .with_ext("commitOrRollback", &decision.to_string())
        .with_ext("msgId", "")
}

/// A producer that is connected to all brokers, and answers when they check back.
async fn answer_questions(field: Field) {
    let wire = Wire::answering(field.cluster.clone(), Arc::new(Deciding));
    while !field.stopped() {
        for member in field.cluster.members() {
            let body = json!({
                "clientID": "deciding", "consumerDataSet": [], "producerDataSet": [{ "groupName": GROUP }],
            });
            let request = RemotingCommand::request(RequestCode::HeartBeat);
            let _ = wire.ask(member, request.with_body(body.to_string().into_bytes())).await;
        }
        field.rest(HEARTBEAT).await;
    }
}

/// Answers checks of transactions.
#[derive(Debug)]
struct Deciding;

impl Handler for Deciding {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..).filter(|request| RequestCode::CheckTransactionState == request.code)
        {
            let Ok(header) = request.header::<CheckTransactionStateRequestHeader>() else { continue };
            let value = MessageView::parse(&request.body).ok().and_then(|message| body::value(message.body));
            let (Some(value), Ok(offset), Ok(physical)) = (
                value,
                u64::try_from(header.tran_state_table_offset),
                u64::try_from(header.commit_log_offset),
            ) else {
                continue;
            };
            let answer = end_request(Placed { queue: 0, offset, physical }, decision(value));
            // If the answer is lost, the broker checks back again.
            let _ = connection.oneway(answer.with_ext("fromTransactionCheck", "true"));
        }
    }
}
