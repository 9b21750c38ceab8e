//! The requests about transactions.

use std::sync::Arc;

use protocol::header::{EndTransactionRequestHeader, ResumeCheckHalfMessageRequestHeader};
use protocol::message::MessageView;
use protocol::message_id::OffsetMessageId;
use protocol::properties::{self as names, Properties};
use protocol::{RemotingCommand, RequestCode, own_fields, sys_flag, topic};
use runtime::of_process;
use tokio::runtime::Handle;

use super::end::{Decision, EndTransaction, Transactions};
use super::kept_checks::Offer;
use super::questions::Questions;
use super::stand_ins::Heard;
use crate::error::BrokerError;
use crate::log::{LogError, outcome_of};
use crate::message::{ClientHash, Origin};
use crate::request::{
    Access, Answer, DOWNLOADS_MAX, Reply, Request, Row, Run, header_fields, signed, success, unsigned,
};

/// The requests about transactions.
pub(crate) fn rows(questions: &Arc<Questions>) -> Vec<Row> {
    use Access::{Change, Read};
    use RequestCode as Code;
    let clients = Arc::clone(&questions.clients);
    // Only the follower has the connection by which a checker is known.
    let name_checker = move |request: &mut Request| {
        let group = request.command.ext_fields.get("producerGroup").filter(|_| answers_check(request));
        if let Some(checker) = group.and_then(|group| ClientHash::of_sender(&clients, request, group)) {
            checker.name_in(&mut request.command);
        }
    };
    vec![
        Row::new(Code::EndTransaction, Change, Run::replies(questions, end))
            .addressed()
            .amended_for_leader(name_checker),
        Row::new(Code::ResumeCheckHalfMessage, Change, Run::waits(questions, resume)).audited(header_fields),
        // A follower has no checks to give.
        Row::new(Code::TakeTransactionChecks, Read, Run::worker(questions, take_checks))
            .served_by_followers(),
    ]
}

/// END_TRANSACTION.
fn end(questions: &Arc<Questions>, request: Request, reply: Reply) {
    end_within(questions, request, reply, DOWNLOADS_MAX);
}

/// The C++ client writes a number.
fn answers_check(request: &Request) -> bool {
    let field = request.command.ext_fields.get("fromTransactionCheck");
    field.is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"))
}

/// Waits up to `waits` times for the repair of a damaged half message: producers do not repeat this request.
fn end_within(questions: &Arc<Questions>, request: Request, reply: Reply, waits: u8) {
    let header: EndTransactionRequestHeader = match request.header() {
        Ok(header) => header,
        Err(error) => return reply.answer(Err(error.into())),
    };
    let half = unsigned(header.tran_state_table_offset);
    let checker = answers_check(&request).then(|| Origin {
        client: ClientHash::of_sender(&questions.clients, &request, &header.producer_group),
        address: request.caller.address(),
    });
    if let Some(checker) = &checker {
        questions.kept.lock().note_answer(
            &header.producer_group,
            checker,
            half,
            questions.transactions.table.now(),
        );
    }
    let decision = match header.commit_or_rollback {
        sys_flag::TRANSACTION_COMMIT => Decision::Commit,
        sys_flag::TRANSACTION_ROLLBACK => Decision::Rollback,
        // The producer does not know the outcome yet, and is asked again.
        _ => {
            if checker.is_some() {
                questions.transactions.table.current().hear(half, Heard::unknown);
            }
            return reply.answer(Ok(success()));
        }
    };
    let is_oneway = reply.is_oneway();
    let ending = EndTransaction { received: request.clone(), header, decision, checker, is_oneway };
    let there = Arc::clone(questions);
    let tasks = Handle::try_current().ok().filter(|_| waits > 0);
    let finish =
        move |outcome: Answer| match outcome.as_ref().err().and_then(BrokerError::download).zip(tasks) {
            Some((repair, tasks)) => drop(tasks.spawn(of_process(async move {
                repair.ended().await;
                end_within(&there, request, reply, waits - 1);
            }))),
            None => reply.answer(outcome),
        };
    let done =
        Box::new(move |counts: Result<Decision, _>| finish(counts.map(|counts| answer(decision, counts))));
    questions.transactions.end(Arc::new(ending), done);
}

/// RocketMQ reports success whatever an earlier request has decided. Endpoints of other protocols learn more from a field that its
/// clients do not know.
fn answer(wanted: Decision, counts: Decision) -> RemotingCommand {
    if wanted == counts { success() } else { success().with_ext(own_fields::WITHOUT_EFFECT, "true") }
}

/// TAKE_TRANSACTION_CHECKS: a follower of this group fetches the checks for its producers.
fn take_checks(questions: &Arc<Questions>, request: &Request) -> Answer {
    let peer = request.caller.channel().peer().ip().to_canonical();
    if !questions.transactions.writer.log.replica().is_some_and(|replica| replica.is_member(peer)) {
        return Err(BrokerError::CodeUnsupported(request.command.code));
    }
    let offers: Vec<Offer> =
        std::str::from_utf8(request.body()).unwrap_or_default().lines().map(Offer::parse).collect();
    Ok(success().with_body(questions.take_for(request.caller.number(), &offers)?.freeze()))
}

/// RESUME_CHECK_HALF_MESSAGE: resumes the checks of a parked transaction. The message may be the half message
/// itself or its copy in TRANS_CHECK_MAX_TIME_TOPIC.
async fn resume(questions: Arc<Questions>, request: Request) -> Answer {
    let header: ResumeCheckHalfMessageRequestHeader = request.header()?;
    let position = OffsetMessageId::parse(header.msg_id.as_deref().unwrap_or_default())?.physical_offset;
    let store = Arc::clone(&questions.transactions.writer.store);
    let read = move || store.message_at(position)?.map(|found| store.with_place(found)).transpose();
    let record = questions.transactions.workers.run(request.caller.number(), 0, read).await;
    let missing = || BrokerError::MessageMissing { offset: signed(position) };
    let record = record.map_err(|_| LogError::Busy)??.ok_or_else(missing)?;
    request.check_stored(&record)?;
    let message = MessageView::parse(&record)?;
    let transactions = &questions.transactions;
    if transactions.writer.purges.covers(&record) {
        return Err(BrokerError::TransactionWrong { what: "the topic of this transaction was deleted" });
    }
    let half = match message.topic {
        topic::TRANSACTION_HALF => Some(message.queue_offset),
        topic::TRANSACTION_CHECK_MAX_TIME => transactions.table.half_of_copy(&message),
        _ => {
            return Err(BrokerError::TransactionWrong {
                what: "the message is not the half message of an open transaction",
            });
        }
    };
    let half = match half {
        Some(half) if transactions.table.is_undecided(half) => Some(half),
        // It may have moved, and a new half message would double the transaction.
        ended_or_deleted => {
            let (there, named) = (Arc::clone(transactions), record.clone());
            let search = move || there.offset_after_moves(&MessageView::parse(&named)?);
            let moved = transactions.workers.run(request.caller.number(), 0, search).await;
            moved.map_err(|_| LogError::Busy)??.or(ended_or_deleted)
        }
    };
    let Some(half) = half else {
        write_again(transactions, &message).await?;
        return Ok(success());
    };
    if !transactions.table.is_undecided(half) {
        return Err(BrokerError::TransactionWrong { what: "this transaction has ended" });
    }
    transactions.resume(half).await?;
    Ok(success())
}

/// Writes a new half message from a copy: the original is gone, or a Java broker gave it up.
async fn write_again(transactions: &Transactions, copy: &MessageView<'_>) -> Result<(), BrokerError> {
    let mut properties = Properties::parse(&copy.all_properties());
    properties.set(names::TRANSACTION_CHECK_TIMES, "0");
    let (properties, writer) = (properties.to_text(), &transactions.writer);
    let half = writer.copy_of(copy, &properties, topic::TRANSACTION_HALF, 0);
    outcome_of(|done| writer.append_message(&half, true, done)).await?;
    Ok(())
}
