//! *Parks* transactions (`GiveUp`), stopping their checks, at `transactionCheckMax`. A parked one is undecided: its sender or an
//! operator can still end it, and its half message moves forward in the log like an open one's
//! (docs/design/consumers.md#transactions).
//!
//! Invariant: the checks end only after the log has a copy in TRANS_CHECK_MAX_TIME_TOPIC. That copy has the position of
//! its half message in `preparedTransactionOffset`, unless RocketMQ wrote it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use protocol::body::TopicConfig;
use protocol::message::{MessageFields, MessageView};
use protocol::perm;
use protocol::topic::{TRANSACTION_CHECK_MAX_TIME, TRANSACTION_HALF};
use store::{DiskAdmissionClass, PutResult};

use super::TransactionService;
use crate::error::BrokerError;
use crate::log::{LogError, OnAppended, await_append, commit_changes, current_change_stamp, on_appended};
use crate::metadata::topic::TopicChange;
use crate::request::signed;
use crate::transaction::table::TransactionChange;

/// The most parked half messages that one step examines for a *purge*: the deletion of their topic.
const PURGE_CHECKS_MAX: usize = 1_000;

pub(in crate::transaction) struct TransactionParker {
    transactions: Arc<TransactionService>,
    copied: Arc<Mutex<CopyResults>>,
    /// The number of purges that the log has had.
    purges: u64,
    /// The parked half messages before this offset were compared with these purges.
    compared_until: u64,
}

/// Half messages, by the outcome of appending their copies.
#[derive(Debug, Default)]
struct CopyResults {
    stored: Vec<u64>,
    refused: Vec<u64>,
}

impl TransactionParker {
    pub(in crate::transaction) fn new(transactions: &Arc<TransactionService>) -> Self {
        Self { transactions: Arc::clone(transactions), copied: Arc::default(), purges: 0, compared_until: 0 }
    }

    /// Copies a half message to the topic where RocketMQ's tools look for it.
    pub(in crate::transaction) fn start(&self, record: &[u8], offset: u64) -> Result<(), BrokerError> {
        let transactions = &self.transactions;
        transactions.table.activity.signal();
        if transactions.topics.get(TRANSACTION_CHECK_MAX_TIME).is_none() {
            self.copied.lock().refused.push(offset);
            self.create_topic();
            return Ok(());
        }
        let copied = Arc::clone(&self.copied);
        let done = on_appended(move |outcome| {
            let mut copied = copied.lock();
            if outcome.is_ok() { copied.stored.push(offset) } else { copied.refused.push(offset) }
        });
        let half = MessageView::parse(record)?;
        transactions.append_parked(DiskAdmissionClass::Send, &half, half.physical_offset, done)
    }

    fn create_topic(&self) {
        let writer = &self.transactions.writer;
        let configs = vec![TopicConfig::new(TRANSACTION_CHECK_MAX_TIME, 1, 1, perm::READ | perm::WRITE)];
        let limit = Some(self.transactions.topics.limit());
        let change = TopicChange::Create {
            configs,
            stamp: current_change_stamp(&*writer.log, &writer.runtime),
            limit,
        };
        writer.log.propose(&[change.into()], Box::new(|_| {}));
    }

    /// Ends the checks of the half messages whose copies are in the log. Returns those that the log has refused to park.
    pub(in crate::transaction) fn finish(&self) -> Vec<u64> {
        let CopyResults { stored, refused } = std::mem::take(&mut *self.copied.lock());
        if stored.is_empty() {
            return refused;
        }
        let transactions = &self.transactions;
        tracing::warn!(
            transactions = stored.len(),
            first = stored.iter().min(),
            "transactions exceeded transactionCheckMax; moved to TRANS_CHECK_MAX_TIME_TOPIC. Decide or dismiss them with mqadmin \
             resumeCheckHalfMessage"
        );
        transactions.counters.expired.fetch_add(stored.len() as u64, Relaxed);
        let (change, copied) =
            (TransactionChange::GiveUp { halves: stored.clone() }, Arc::clone(&self.copied));
        let done = Box::new(move |outcome: Result<(), LogError>| {
            if outcome.is_err() {
                copied.lock().refused.extend(stored);
            }
        });
        transactions.writer.log.propose(&[change.into()], done);
        refused
    }

    /// Ends the next parked transactions whose topics were deleted. They get no checks, so nothing else would end them.
    pub(in crate::transaction) fn discard_parked_of_deleted_topics(&mut self) -> Result<(), BrokerError> {
        let TransactionService { table, writer, .. } = &*self.transactions;
        let purges = writer.purges.count();
        if purges == 0 {
            return Ok(());
        }
        if std::mem::replace(&mut self.purges, purges) != purges {
            self.compared_until = 0;
        }
        for half in table.parked_from(self.compared_until, PURGE_CHECKS_MAX) {
            let record = writer.store.message_in_queue(TRANSACTION_HALF, 0, half)?;
            if record.is_some_and(|record| writer.purges.is_of_deleted_topic(&record)) {
                self.transactions.discard(half)?;
            }
            self.compared_until = half + 1;
        }
        Ok(())
    }
}

impl TransactionService {
    pub(in crate::transaction) async fn resume(&self, half: u64) -> Result<(), BrokerError> {
        commit_changes(&*self.writer.log, &[TransactionChange::Resume { half }.into()]).await?;
        self.table.lock_states().resumed.push(half);
        self.table.activity.signal();
        Ok(())
    }

    /// Parks the new copy of a half message that was moved to the end of the log.
    pub(super) async fn park_copy(
        &self,
        half: &MessageView<'_>,
        copy: &PutResult,
    ) -> Result<(), BrokerError> {
        let position = copy.physical_offsets[0];
        await_append(|done| self.append_parked(DiskAdmissionClass::Move, half, position, done)).await?;
        let give_up = TransactionChange::GiveUp { halves: vec![copy.queue_offset] };
        Ok(commit_changes(&*self.writer.log, &[give_up.into()]).await?)
    }

    /// Appends the record in TRANS_CHECK_MAX_TIME_TOPIC for the half message at `position`.
    fn append_parked(
        &self,
        admission: DiskAdmissionClass,
        half: &MessageView<'_>,
        position: u64,
        done: OnAppended,
    ) -> Result<(), BrokerError> {
        let properties = half.all_properties();
        let record = MessageFields {
            prepared_transaction_offset: signed(position),
            ..self.writer.copy_fields(half, &properties, TRANSACTION_CHECK_MAX_TIME, 0)
        };
        self.writer.append_with_admission(admission, &record, false, done)
    }
}
