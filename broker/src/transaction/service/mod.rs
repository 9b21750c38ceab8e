//! Ends a transaction: its message is delivered to its topic, or a record marks it as rolled back.
//!
//! Invariant: requests are idempotent and self-contained. One may be repeated, late, or arrive after a leader change or
//! through another broker: consumers get a committed message once, and none after a final rollback.

pub(super) mod moves;
pub(super) mod parking;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use protocol::header::EndTransactionRequestHeader;
use protocol::message::{MessageFields, MessageView};
use protocol::{properties as names, sys_flag, topic};
use runtime::BlockingPool;
use store::{DiskAdmissionClass, KeyQuery, PutResult, PutStatus};

use super::check_history::CheckHistory;
use super::java::{identity, is_rocketmq_check_copy};
use super::late_commits::LateCommits;
use super::state::EndedBy;
use super::table::{AppendOutcome, TransactionTable};
use super::{half_identity, op_message};
use crate::error::BrokerError;
use crate::log::{LogError, OnAppended, on_appended_with_late_outcome};
use crate::metadata::topic::TopicTable;
use crate::produce::{
    CommitAction, CommitDedupSearch, DedupWindow, MessageWriter, OpenTransactions, OriginMatch,
    ProducerOrigin, committed_properties, real_topic_and_queue,
};
use crate::request::{Request, signed};
use moves::HalfCopyIndex;

/// Messages at most this far before the end of the log are usually in memory, and read on the network thread.
const RECENT_BYTES: i64 = 64 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionDecision {
    /// Consumers get the message.
    Commit,
    /// Consumers never get the message.
    Rollback,
}

/// A request to end a transaction, from any protocol.
pub(crate) struct EndTransactionRequest {
    /// The request as received. Its user needs permission for the half message's topic.
    pub(crate) received: Request,
    pub(crate) header: EndTransactionRequestHeader,
    pub(crate) decision: TransactionDecision,
    /// The *checker*: the producer that is responding to a transaction check. `None` for the sender's own decision.
    pub(crate) checker: Option<ProducerOrigin>,
    pub(crate) is_oneway: bool,
}

/// Receives the effective decision, which is the first request's. Called on a thread of the log, so it must not block.
type OnDecided = Box<dyn FnOnce(Result<TransactionDecision, BrokerError>) + Send>;

#[derive(Debug, Default)]
pub(crate) struct TransactionCounters {
    pub(crate) committed: AtomicU64,
    pub(crate) rolled_back: AtomicU64,
    /// Undecided half messages that reached `transactionCheckMax`, or were deleted by retention.
    pub(crate) expired: AtomicU64,
}

#[derive(Debug)]
pub(crate) struct TransactionService {
    pub(crate) table: Arc<TransactionTable>,
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) dedup_window: Arc<DedupWindow>,
    pub(super) workers: Arc<BlockingPool>,
    pub(crate) counters: TransactionCounters,
    /// Finds half messages that were moved to the end of the log. It is filled from the disk, so it has its own lock.
    pub(super) copies: parking_lot::Mutex<HalfCopyIndex>,
    pub(crate) late_commits: LateCommits,
}

impl TransactionService {
    pub(crate) fn new(
        table: Arc<TransactionTable>,
        writer: Arc<MessageWriter>,
        topics: Arc<TopicTable>,
        workers: Arc<BlockingPool>,
    ) -> Self {
        let (counters, copies, late_commits) = Default::default();
        let dedup_window = Arc::new(DedupWindow::new(Arc::clone(&writer.store), Arc::clone(&writer.purges)));
        Self { table, writer, topics, dedup_window, workers, counters, copies, late_commits }
    }

    /// Ends a transaction. Reads the half message on this thread if it is probably in memory, otherwise on a worker thread.
    pub(super) fn end(self: &Arc<Self>, request: Arc<EndTransactionRequest>, done: OnDecided) {
        let distance =
            signed(self.writer.store.commit_log_max()).saturating_sub(request.header.commit_log_offset);
        if distance > RECENT_BYTES {
            return self.run_on_worker(request, done, Self::end_by_position);
        }
        self.end_by_position(request, done);
    }

    fn end_by_position(self: &Arc<Self>, request: Arc<EndTransactionRequest>, done: OnDecided) {
        match self.find_half(&request) {
            Ok((record, offset)) => self.end_half(&record, offset, &request, done),
            Err(BrokerError::MessageMissing { .. }) => {
                self.run_on_worker(request, done, Self::end_after_lookup)
            }
            Err(error) => done(Err(error)),
        }
    }

    /// Retries the lookup for a half message that has ended or is deleted. It may have moved, or its sender may still
    /// override a checker's rollback.
    fn end_after_lookup(self: &Arc<Self>, request: Arc<EndTransactionRequest>, done: OnDecided) {
        match self
            .find_moved_half(&request)
            .and_then(|copy| copy.map_or_else(|| self.find_half(&request), Ok))
        {
            Ok((record, offset)) if self.table.may_end(offset, request.checker.is_some()) => {
                self.end_half(&record, offset, &request, done);
            }
            // Skip the search for the earlier decision: nobody reads this response, and a late rollback loses nothing.
            Ok(_) if request.is_oneway && request.decision == TransactionDecision::Rollback => {
                done(Ok(request.decision))
            }
            Ok((record, offset)) => done(self.find_earlier_decision(&record, offset, &request)),
            Err(error) => done(Err(error)),
        }
    }

    fn run_on_worker(
        self: &Arc<Self>,
        request: Arc<EndTransactionRequest>,
        done: OnDecided,
        work: fn(&Arc<Self>, Arc<EndTransactionRequest>, OnDecided),
    ) {
        let (this, owner) = (Arc::clone(self), request.received.caller.connection_id());
        if let Err(done) = self.workers.try_submit(owner, 0, done, move |done| work(&this, request, done)) {
            done(Err(LogError::Busy.into()));
        }
    }

    fn end_half(
        self: &Arc<Self>,
        record: &Bytes,
        offset: u64,
        request: &Arc<EndTransactionRequest>,
        done: OnDecided,
    ) {
        if let Err(error) = request.received.check_stored_message_access(record) {
            return done(Err(error));
        }
        let decision = if self.writer.purges.is_of_deleted_topic(record) {
            TransactionDecision::Rollback
        } else {
            request.decision
        };
        if decision == TransactionDecision::Rollback
            && self.record_substitute_rollback(request, record, offset)
        {
            return done(Ok(decision));
        }
        let (this, task_request) = (Arc::clone(self), Arc::clone(request));
        let ended = move |outcome: Result<EndedBy, BrokerError>| match outcome {
            Ok(EndedBy::Another) => this.run_on_worker(task_request, done, Self::end_after_lookup),
            outcome => done(outcome.map(|_| decision)),
        };
        let is_check_response = request.checker.is_some();
        if !self.table.start_end(offset, is_check_response, Box::new(ended)) {
            return;
        }
        let commit = match self.dedup_search(record, decision) {
            Ok(Some(search)) if search.needs_read => {
                let owner = request.received.caller.connection_id();
                return self.commit_on_worker(record.clone(), offset, owner, search);
            }
            Ok(Some(search)) => search.run(record),
            Ok(None) => Ok(CommitAction::Store(None)),
            Err(error) => Err(error),
        };
        self.write_outcome(record, offset, decision, is_check_response, commit);
    }

    /// Whether a rollback may come from a producer that was checked besides the sender. If so, it is recorded, not applied.
    fn record_substitute_rollback(
        &self,
        request: &EndTransactionRequest,
        record: &[u8],
        offset: u64,
    ) -> bool {
        let Some(checker) = request.checker else { return false };
        let is_sender =
            |half| ProducerOrigin::from_half(&half).match_level(&checker) >= OriginMatch::SameConnection;
        !MessageView::parse(record).is_ok_and(is_sender)
            && self.table.lock_states().update_history(offset, CheckHistory::record_rollback) == Some(true)
    }

    /// Searches the dedup window on a worker thread, because a network thread must not wait for the disk, and then commits.
    fn commit_on_worker(self: &Arc<Self>, record: Bytes, offset: u64, owner: u64, search: CommitDedupSearch) {
        let this = Arc::clone(self);
        let term = self.leader_term();
        let bytes = record.len();
        let commit = move |search: CommitDedupSearch| {
            let mut commit = search.run(&record);
            let _request_guard = this.writer.log.delay_leader_transfer();
            // Another leader may have ended the transaction meanwhile.
            if term.is_none() || term != this.leader_term() {
                commit = Err(LogError::NotLeader { leader: None }.into());
            }
            this.write_outcome(&record, offset, TransactionDecision::Commit, false, commit);
        };
        if self.workers.try_submit(owner, bytes, search, commit).is_err() {
            self.table.finish_end(offset, AppendOutcome::Refused, &Err(LogError::Busy.into()));
        }
    }

    fn leader_term(&self) -> Option<i64> {
        let log = &self.writer.log;
        log.is_leader().then(|| log.registration().term.unwrap_or(0))
    }

    /// Appends the outcome of a transaction, and responds to the requests that wait for it.
    fn write_outcome(
        self: &Arc<Self>,
        record: &[u8],
        offset: u64,
        decision: TransactionDecision,
        is_check_response: bool,
        commit: Result<CommitAction, BrokerError>,
    ) {
        debug_assert!(
            decision == TransactionDecision::Commit
                || !matches!(&commit, Ok(CommitAction::Duplicate | CommitAction::Store(Some(_)))),
            "only a commit is deduplicated"
        );
        // A duplicate is reported as committed, but logged as a rollback.
        let (written, claim) = match commit {
            Ok(CommitAction::Store(claim)) => (decision, claim),
            Ok(CommitAction::Duplicate) => (TransactionDecision::Rollback, None),
            Err(error) => return self.table.finish_end(offset, AppendOutcome::Refused, &Err(error)),
        };
        // Count a rollback only once: the sender may repeat a checker's.
        let should_count = decision == TransactionDecision::Commit || self.table.is_undecided(offset);
        let this = Arc::clone(self);
        let appended = on_appended_with_late_outcome(move |outcome| {
            let late = claim.and_then(|claim| match &outcome {
                Ok(put) => {
                    claim.release_when_indexed(put);
                    None
                }
                Err(error) => matches!(error, LogError::Unknown(_)).then(|| claim.hold_until_late_outcome()),
            });
            let (outcome, result) = classify_put(outcome);
            if outcome == AppendOutcome::Stored && should_count {
                this.record_decision(offset, decision);
            }
            this.table.finish_end(offset, outcome, &result);
            late
        });
        let flag = if is_check_response && decision == TransactionDecision::Rollback {
            op_message::ROLLBACK_AFTER_CHECK_FLAG
        } else {
            0
        };
        let submitted = match written {
            TransactionDecision::Commit => self.append_commit(record, offset, appended),
            TransactionDecision::Rollback => self.append_op_message(offset, flag, appended),
        };
        if let Err(error) = submitted {
            self.table.finish_end(offset, AppendOutcome::Refused, &Err(error));
        }
    }

    /// The search for a duplicate that must precede a commit; `None` for a rollback, or if none is needed.
    fn dedup_search(
        &self,
        record: &[u8],
        decision: TransactionDecision,
    ) -> Result<Option<CommitDedupSearch>, BrokerError> {
        if decision == TransactionDecision::Rollback {
            return Ok(None);
        }
        let half = MessageView::parse(record)?;
        let Some(topic) = self.topics.get(destination(&half)?.0) else { return Ok(None) };
        Ok(self.dedup_window.prepare_commit(topic, &half, self.writer.runtime.unix_ms()))
    }

    /// How an earlier request ended this transaction: committed if the log has a commit with the half message's unique
    /// key, or else rolled back. Without a key index the result is the requested decision, as in RocketMQ. A commit
    /// that finds a rollback is recorded as late.
    fn find_earlier_decision(
        &self,
        record: &[u8],
        offset: u64,
        request: &EndTransactionRequest,
    ) -> Result<TransactionDecision, BrokerError> {
        request.received.check_stored_message_access(record)?;
        let half = MessageView::parse(record)?;
        let (topic, _) = destination(&half)?;
        let key = half.property(names::UNIQ_KEY).unwrap_or_default();
        let find = |topic, count_max| {
            let query = KeyQuery { topic, key, count_max, begin: 0, end: i64::MAX };
            self.writer.store.query(&query).map(|found| found.messages)
        };
        let is_commit = |record: &Bytes| {
            MessageView::parse(record)
                .map(|message| sys_flag::transaction(message.sys_flag) == sys_flag::TRANSACTION_COMMIT)
        };
        // A query stops reading index files once it has `count_max` results, and the newest message is nearly always the commit.
        let mut records = find(topic, 1)?;
        if let Some(newest) = records.first()
            && !is_commit(newest)?
        {
            records = find(topic, 64)?;
        }
        for record in &records {
            if is_commit(record)? {
                return Ok(TransactionDecision::Commit);
            }
        }
        let is_indexed = !find(topic::TRANSACTION_HALF, 1)?.is_empty();
        // A checker's commit is not late while the sender's own can still deliver the message.
        let is_late = is_indexed
            && request.decision == TransactionDecision::Commit
            && !self.table.may_end(offset, false);
        if is_late && !self.writer.purges.is_of_deleted_topic(record) {
            self.late_commits.add(&half, topic, self.writer.runtime.now());
        }
        Ok(if is_indexed { TransactionDecision::Rollback } else { request.decision })
    }

    /// An error means that nothing was passed to the log.
    fn append_commit(&self, record: &[u8], offset: u64, appended: OnAppended) -> Result<(), BrokerError> {
        let half = MessageView::parse(record)?;
        let (topic, queue) = destination(&half)?;
        let queue = self.writer.delivery_queue(&self.topics, topic, queue);
        // A replica may apply the commit after it has deleted the half message, so the commit carries its queue offset. The
        // log removes that property if both are in the same segment.
        let mut offset_property = String::new();
        if self.writer.log.is_raft_replica() {
            names::append(
                &mut offset_property,
                names::TRANSACTION_PREPARED_QUEUE_OFFSET,
                &offset.to_string(),
            );
        }
        let properties = committed_properties(&half.all_properties());
        let has_space = properties.len() + offset_property.len() < i16::MAX as usize;
        let message = MessageFields {
            broker_properties: if has_space { &offset_property } else { "" },
            sys_flag: sys_flag::with_transaction(half.sys_flag, sys_flag::TRANSACTION_COMMIT),
            prepared_transaction_offset: signed(half.physical_offset),
            ..self.writer.copy_fields(&half, &properties, topic, queue)
        };
        self.writer.append_delivered(DiskAdmissionClass::Delivery, &message, true, appended)
    }

    /// Appends the record that ends a half message without delivering it.
    fn append_op_message(&self, offset: u64, flag: i32, appended: OnAppended) -> Result<(), BrokerError> {
        let body = offset.to_string();
        let record = MessageFields { flag, ..op_message::fields(&self.writer, &body) };
        self.writer.append_with_admission(DiskAdmissionClass::Move, &record, true, appended)
    }

    fn record_decision(&self, offset: u64, decision: TransactionDecision) {
        match decision {
            TransactionDecision::Commit => {
                self.counters.committed.fetch_add(1, Relaxed);
                if !self.writer.log.is_raft_replica() {
                    self.table.lock_states().commits_without_op_message.push(offset);
                }
            }
            TransactionDecision::Rollback => drop(self.counters.rolled_back.fetch_add(1, Relaxed)),
        }
    }

    /// The half message that a request refers to, and its offset in the half queue.
    fn find_half(&self, request: &EndTransactionRequest) -> Result<(Bytes, u64), BrokerError> {
        let header = &request.header;
        let missing = || BrokerError::MessageMissing { offset: header.commit_log_offset };
        let position = u64::try_from(header.commit_log_offset).map_err(|_| missing())?;
        let store = &self.writer.store;
        let found = store.message_at(position)?.ok_or_else(missing)?;
        let record = store.with_logical_offset(found.clone())?;
        let half = MessageView::parse(&record)?;
        let invalid = |what| Err(BrokerError::TransactionInvalid { what });
        if half.topic != topic::TRANSACTION_HALF {
            return invalid("the message at this offset is not a half message");
        }
        if half.property(names::PRODUCER_GROUP) != Some(header.producer_group.as_str()) {
            return invalid("The producer group wrong");
        }
        if !half_identity::matches(&request.received.command, header, &half) {
            return invalid("the half message at this position has another message id or topic");
        }
        let offset = half.queue_offset;
        // A Java broker (RocketMQ) may have given its producer the stored offset instead of the logical one.
        if signed(offset) != header.tran_state_table_offset
            && signed(MessageView::parse(&found)?.queue_offset) != header.tran_state_table_offset
        {
            return invalid("The transaction state table offset wrong");
        }
        let copy = if self.table.may_have_java_copies(offset) { self.newest_copy(&half)? } else { None };
        Ok(copy.unwrap_or((record, offset)))
    }

    /// A Java broker rewrites an open half message at the end of the queue for each check. The last copy counts, but a
    /// late response names an older one.
    fn newest_copy(&self, half: &MessageView<'_>) -> Result<Option<(Bytes, u64)>, BrokerError> {
        let Some(key) = half.property(names::UNIQ_KEY) else { return Ok(None) };
        let query = KeyQuery { topic: topic::TRANSACTION_HALF, key, count_max: 64, begin: 0, end: i64::MAX };
        let store = &self.writer.store;
        for record in store.query(&query)?.messages {
            let record = store.with_logical_offset(record)?;
            let copy = MessageView::parse(&record)?;
            if is_rocketmq_check_copy(&copy)
                && identity(&copy) == identity(half)
                && copy.queue_offset > half.queue_offset
                && self.table.may_end(copy.queue_offset, false)
            {
                let offset = copy.queue_offset;
                return Ok(Some((record, offset)));
            }
        }
        Ok(None)
    }
}

/// Maps an append's result to its outcome, and to the result for the waiting requests.
fn classify_put(put: Result<PutResult, LogError>) -> (AppendOutcome, Result<(), BrokerError>) {
    match put {
        // Appended but not flushed: a power cut may still lose it.
        Ok(put) if put.status == PutStatus::FlushDiskTimeout => (AppendOutcome::Unknown, Ok(())),
        Ok(_) => (AppendOutcome::Stored, Ok(())),
        Err(error @ LogError::Unknown(_)) => (AppendOutcome::Unknown, Err(error.into())),
        Err(error) => (AppendOutcome::Refused, Err(error.into())),
    }
}

impl OpenTransactions for TransactionTable {
    fn awaits_outcome(&self, offset: u64) -> bool {
        self.needs_check(offset)
    }
}

pub(super) fn destination<'a>(half: &MessageView<'a>) -> Result<(&'a str, u32), BrokerError> {
    let invalid = |_| BrokerError::TransactionInvalid {
        what: "the half message has no valid destination topic and queue",
    };
    real_topic_and_queue(half).map_err(invalid)
}
