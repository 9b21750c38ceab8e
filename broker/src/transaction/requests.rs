//! Handlers for END_TRANSACTION, RESUME_CHECK_HALF_MESSAGE and TAKE_TRANSACTION_CHECKS.

use std::sync::Arc;

use protocol::header::{EndTransactionRequestHeader, ResumeCheckHalfMessageRequestHeader};
use protocol::message::MessageView;
use protocol::message_id::OffsetMessageId;
use protocol::properties::{self as names, Properties};
use protocol::{RemotingCommand, RequestCode, sys_flag, topic, trireme_fields};
use runtime::inherit_simulated_process;
use tokio::runtime::Handle;

use super::check_history::CheckHistory;
use super::checker::TransactionChecker;
use super::pending_checks::CheckOffer;
use super::service::{EndTransactionRequest, TransactionDecision, TransactionService};
use crate::error::BrokerError;
use crate::log::{LogError, await_append};
use crate::produce::{ClientHash, ProducerOrigin};
use crate::request::{
    Access, DOWNLOADS_MAX, HandlerResult, HandlerSpec, Reply, Request, Runner, header_fields,
    pending_download, signed, success, unsigned,
};

pub(crate) fn handlers(transaction_checker: &Arc<TransactionChecker>) -> Vec<HandlerSpec> {
    use Access::{Change, Read};
    use RequestCode as Code;
    let clients = Arc::clone(&transaction_checker.clients);
    // Only the follower has the connection that identifies the responding producer.
    let add_checker_id = move |request: &mut Request| {
        let group = request.command.ext_fields.get("producerGroup").filter(|_| is_check_response(request));
        if let Some(checker) = group.and_then(|group| ClientHash::for_sender(&clients, request, group)) {
            checker.add_to_request(&mut request.command);
        }
    };
    vec![
        HandlerSpec::new(
            Code::EndTransaction,
            Change,
            Runner::deferred(transaction_checker, end_transaction),
        )
        .with_broker_name_check()
        .amended_before_forwarding(add_checker_id),
        HandlerSpec::new(Code::ResumeCheckHalfMessage, Change, Runner::task(transaction_checker, resume))
            .audited(header_fields),
        // Not forwarded: a replica that no longer leads responds with no checks.
        HandlerSpec::new(Code::TakeTransactionChecks, Read, Runner::worker(transaction_checker, take_checks))
            .served_by_followers(),
    ]
}

fn end_transaction(transaction_checker: &Arc<TransactionChecker>, request: Request, reply: Reply) {
    end_with_retries(transaction_checker, request, reply, DOWNLOADS_MAX);
}

/// Whether the request responds to a transaction check. The C++ client writes `1` instead of `true`.
fn is_check_response(request: &Request) -> bool {
    let field = request.command.ext_fields.get("fromTransactionCheck");
    field.is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"))
}

/// Waits up to `retries_left` times for the repair of a corrupt half message: producers do not retry this request.
fn end_with_retries(
    transaction_checker: &Arc<TransactionChecker>,
    request: Request,
    reply: Reply,
    retries_left: u8,
) {
    let header: EndTransactionRequestHeader = match request.header() {
        Ok(header) => header,
        Err(error) => return reply.respond(Err(error.into())),
    };
    let half = unsigned(header.tran_state_table_offset);
    let checker = is_check_response(&request).then(|| ProducerOrigin {
        client: ClientHash::for_sender(&transaction_checker.clients, &request, &header.producer_group),
        address: request.caller.address(),
    });
    if let Some(checker) = &checker {
        transaction_checker.pending.lock().record_response(
            &header.producer_group,
            checker,
            half,
            transaction_checker.transactions.table.now(),
        );
    }
    let decision = match header.commit_or_rollback {
        sys_flag::TRANSACTION_COMMIT => TransactionDecision::Commit,
        sys_flag::TRANSACTION_ROLLBACK => TransactionDecision::Rollback,
        // The producer does not know the outcome yet, and is checked again.
        _ => {
            if checker.is_some() {
                transaction_checker
                    .transactions
                    .table
                    .lock_states()
                    .update_history(half, CheckHistory::record_unknown);
            }
            return reply.respond(Ok(success()));
        }
    };
    let is_oneway = reply.is_oneway();
    let end_request =
        EndTransactionRequest { received: request.clone(), header, decision, checker, is_oneway };
    let task_checker = Arc::clone(transaction_checker);
    let tasks = Handle::try_current().ok().filter(|_| retries_left > 0);
    let finish =
        move |outcome: HandlerResult| match outcome.as_ref().err().and_then(pending_download).zip(tasks) {
            Some((repair, tasks)) => drop(tasks.spawn(inherit_simulated_process(async move {
                repair.wait().await;
                end_with_retries(&task_checker, request, reply, retries_left - 1);
            }))),
            None => reply.respond(outcome),
        };
    let done = Box::new(move |effective: Result<TransactionDecision, _>| {
        finish(effective.map(|effective| build_response(decision, effective)))
    });
    transaction_checker.transactions.end(Arc::new(end_request), done);
}

/// RocketMQ reports success whatever an earlier request decided. An extra field, which its clients ignore, tells a
/// gRPC endpoint that the request had no effect.
fn build_response(requested: TransactionDecision, effective: TransactionDecision) -> RemotingCommand {
    if requested == effective {
        success()
    } else {
        success().with_ext(trireme_fields::WITHOUT_EFFECT, "true")
    }
}

/// TAKE_TRANSACTION_CHECKS: a follower in this Raft group fetches the checks for its producers.
fn take_checks(transaction_checker: &Arc<TransactionChecker>, request: &Request) -> HandlerResult {
    let peer = request.caller.channel().peer().ip().to_canonical();
    if !transaction_checker.transactions.writer.log.replica().is_some_and(|replica| replica.is_member(peer)) {
        return Err(BrokerError::CodeUnsupported(request.command.code));
    }
    let offers: Vec<CheckOffer> =
        std::str::from_utf8(request.body()).unwrap_or_default().lines().map(CheckOffer::parse).collect();
    Ok(success()
        .with_body(transaction_checker.take_for_follower(request.caller.connection_id(), &offers)?.freeze()))
}

/// RESUME_CHECK_HALF_MESSAGE: resumes the checks of a transaction that reached `transactionCheckMax`. The request names the
/// half message or its copy in TRANS_CHECK_MAX_TIME_TOPIC.
async fn resume(transaction_checker: Arc<TransactionChecker>, request: Request) -> HandlerResult {
    let header: ResumeCheckHalfMessageRequestHeader = request.header()?;
    let position = OffsetMessageId::parse(header.msg_id.as_deref().unwrap_or_default())?.physical_offset;
    let store = Arc::clone(&transaction_checker.transactions.writer.store);
    let read = move || store.message_at(position)?.map(|found| store.with_logical_offset(found)).transpose();
    let record = transaction_checker.transactions.workers.run(request.caller.connection_id(), 0, read).await;
    let missing = || BrokerError::MessageMissing { offset: signed(position) };
    let record = record.map_err(|_| LogError::Busy)??.ok_or_else(missing)?;
    request.check_stored_message_access(&record)?;
    let message = MessageView::parse(&record)?;
    let transactions = &transaction_checker.transactions;
    if transactions.writer.purges.is_of_deleted_topic(&record) {
        return Err(BrokerError::TransactionInvalid { what: "the topic of this transaction was deleted" });
    }
    let half = match message.topic {
        topic::TRANSACTION_HALF => Some(message.queue_offset),
        topic::TRANSACTION_CHECK_MAX_TIME => transactions.table.half_offset_of_parked_copy(&message),
        _ => {
            return Err(BrokerError::TransactionInvalid {
                what: "the message is not the half message of an open transaction",
            });
        }
    };
    let half = match half {
        Some(half) if transactions.table.is_undecided(half) => Some(half),
        // Retention may have moved it to the end of the log, and a new half message would then duplicate the transaction.
        ended_or_deleted => {
            let (task_transactions, named) = (Arc::clone(transactions), record.clone());
            let search = move || task_transactions.offset_after_moves(&MessageView::parse(&named)?);
            let moved = transactions.workers.run(request.caller.connection_id(), 0, search).await;
            moved.map_err(|_| LogError::Busy)??.or(ended_or_deleted)
        }
    };
    let Some(half) = half else {
        rewrite_half(transactions, &message).await?;
        return Ok(success());
    };
    if !transactions.table.is_undecided(half) {
        return Err(BrokerError::TransactionInvalid { what: "this transaction has ended" });
    }
    transactions.resume(half).await?;
    Ok(success())
}

/// Writes a new half message from a copy: the original is gone, or a RocketMQ broker abandoned it.
async fn rewrite_half(transactions: &TransactionService, copy: &MessageView<'_>) -> Result<(), BrokerError> {
    let mut properties = Properties::parse(&copy.all_properties());
    properties.set(names::TRANSACTION_CHECK_TIMES, "0");
    let (properties, writer) = (properties.to_text(), &transactions.writer);
    let half = writer.copy_fields(copy, &properties, topic::TRANSACTION_HALF, 0);
    await_append(|done| writer.append_message(&half, true, done)).await?;
    Ok(())
}
