//! [`BrokerLog`]: the interface through which the broker appends messages and changes its metadata tables.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use daemon::Tasks;
use futures_util::future::BoxFuture;
use protocol::body::HARuntimeInfo;
use runtime::Runtime;
use runtime::watch;
use store::{ConsumeQueue, DiskAdmissionClass, PutResult};
use tokio::sync::oneshot;

use super::error::{LogError, OperationError, UnknownCause};
use super::group_version::GroupVersion;
use super::leadership::Leadership;
use super::local::SlaveRole;
use super::raft::{RaftReplica, RequestGuard, TransferGuard};
use crate::state::{Change, ChangeStamp};

/// The timeout of a change to a metadata table. Clients time out after 3 s, tools after 5 s.
const CHANGE_TIMEOUT: Duration = Duration::from_millis(4_500);

/// The timeout of a read barrier ([`fence`]). Clients time out after 3 s.
pub const FENCE_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Receives the outcome of an append, once. Called on a thread of the log, so it must not block.
pub trait AppendCallback: store::OnPut {
    /// Reports the final outcome.
    fn complete(self: Box<Self>, outcome: Result<PutResult, LogError>);

    /// Called instead of `complete` on a timeout. May return a callback for the late outcome.
    fn on_timeout(self: Box<Self>, cause: UnknownCause) -> Option<OnAppended>;
}

/// The receiver of an append's outcome.
pub type OnAppended = Box<dyn AppendCallback>;

/// Adapts a closure. On [`LogError::Unknown`], the closure may return a callback for the late outcome.
struct FnAppendCallback<F>(F);

impl<F: FnOnce(Result<PutResult, LogError>) -> Option<OnAppended> + Send> AppendCallback
    for FnAppendCallback<F>
{
    fn complete(self: Box<Self>, outcome: Result<PutResult, LogError>) {
        if let Some(late) = (self.0)(outcome) {
            late.complete(Err(LogError::Unknown(UnknownCause::Interrupted)));
        }
    }

    fn on_timeout(self: Box<Self>, cause: UnknownCause) -> Option<OnAppended> {
        (self.0)(Err(LogError::Unknown(cause)))
    }
}

impl<F: FnOnce(Result<PutResult, LogError>) -> Option<OnAppended> + Send> store::OnPut
    for FnAppendCallback<F>
{
    fn on_complete(self: Box<Self>, outcome: Result<PutResult, store::StoreError>) {
        self.complete(outcome.map_err(LogError::from));
    }
}

/// Wraps a closure that, after a timeout, may return a callback for the late outcome.
pub fn on_appended_with_late_outcome(
    receiver: impl FnOnce(Result<PutResult, LogError>) -> Option<OnAppended> + Send + 'static,
) -> OnAppended {
    Box::new(FnAppendCallback(receiver))
}

/// Wraps a closure as an append callback.
pub fn on_appended(receiver: impl FnOnce(Result<PutResult, LogError>) + Send + 'static) -> OnAppended {
    on_appended_with_late_outcome(move |outcome| {
        receiver(outcome);
        None
    })
}

/// Called once with the outcome of a change, after it is applied locally. Runs on a thread of the log.
pub type OnApplied = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// Messages for one queue.
pub struct MessageAppend {
    /// The queue.
    pub queue: Arc<ConsumeQueue>,
    /// Encoded records, back to back.
    pub records: BytesMut,
    /// Whether the ack waits for the flush and the slave, if so configured (`waitStoreMsgOK`).
    pub wait: bool,
    /// Whether a producer waits for the outcome. The log then sheds messages that it cannot acknowledge in time.
    pub has_waiting_producer: bool,
    /// Selects the disk usage at which the append is rejected.
    pub admission: DiskAdmissionClass,
    /// Receives the outcome.
    pub done: OnAppended,
}

/// How to interpret a pull offset that is not in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingOffsetPolicy {
    /// The offset is wrong.
    Invalid,
    /// Another replica may already have exposed this offset. After a [`fence`] it is either present or invalid.
    MayBeAhead,
    /// The master may have it. The consumer should pull there while the master is connected.
    MasterMayHaveIt {
        /// Whether the master is connected.
        is_connected: bool,
    },
}

/// How the name servers list this broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Registration {
    /// 0 for the broker that accepts messages.
    pub broker_id: i64,
    /// The `brokerId` that this broker has while it does not lead.
    pub own_id: i64,
    /// A replica's Raft term. A name server refuses id 0 from an older term.
    pub term: Option<i64>,
}

/// The log of one broker. [`Self::replica`] and [`Self::slave`] expose the parts specific to those roles.
pub trait BrokerLog: Send + Sync + Debug + 'static {
    /// Appends messages.
    fn append(&self, append: MessageAppend);

    /// Changes tables atomically.
    fn propose(&self, changes: &[Change], done: OnApplied);

    /// A read barrier: calls `done` once everything acknowledged anywhere before this call is applied locally, and
    /// leadership is confirmed. Also proposes the buffered changes.
    fn fence(&self, done: OnApplied);

    /// Proposes the changes that are buffered in memory, such as consumer offsets. Called a few times a second.
    fn flush_buffered(&self);

    /// Blocks until the applied changes of these tables are durable. In a Raft group they already are.
    fn persist_tables(&self, _tables: &[crate::state::TableId]) -> Result<(), LogError> {
        Ok(())
    }

    /// Like [`Self::persist_tables`] for one table, but appends to its journal if it is large. For frequent callers.
    fn persist_table_changes(&self, _table: crate::state::TableId) -> Result<(), LogError> {
        Ok(())
    }

    /// Whether this broker accepts writes.
    fn is_leader(&self) -> bool;

    /// Whether this leader may serve reads from memory: a quorum has acknowledged it within an election timeout. The
    /// lease can expire and return within one term, so work that goes through the log checks `is_leader` instead.
    fn has_lease(&self) -> bool {
        self.is_leader()
    }

    /// The Raft group's version, which limits the entry kinds and file formats that may be written.
    fn group_version(&self) -> GroupVersion {
        GroupVersion::LATEST
    }

    /// Watches who leads.
    fn leadership(&self) -> watch::Receiver<Leadership>;

    /// How to interpret an offset that is not in its queue.
    fn missing_offset_policy(&self) -> MissingOffsetPolicy {
        MissingOffsetPolicy::Invalid
    }

    /// Whether another replica may accept a request that failed here with `refusal`.
    fn can_retry_elsewhere(&self, refusal: &LogError) -> bool {
        matches!(refusal, LogError::NotLeader { .. })
    }

    /// How the name servers list this broker.
    fn registration(&self) -> Registration;

    /// The replication status, for `mqadmin haStatus`.
    fn ha_status(&self) -> HARuntimeInfo;

    /// Deletes expired messages now, regardless of `deleteWhen`, and returns the number of deleted files.
    fn delete_expired(&self) -> BoxFuture<'_, Result<usize, OperationError>>;

    /// Starts the log's background work.
    fn start(self: Arc<Self>, tasks: &Tasks) -> Result<(), OperationError>;

    /// Closes the log, as the last step of a shutdown. Everything is durable on return.
    fn close(&self) -> BoxFuture<'_, Result<(), OperationError>>;

    /// `Some` if this broker is a Raft replica.
    fn replica(&self) -> Option<&RaftReplica> {
        None
    }

    /// Records that a slave has signed a request from this host, which admits the host to the replication port.
    fn record_slave_host(&self, _host: std::net::IpAddr) {}

    /// What this broker knows of its master, if it is a slave.
    fn slave(&self) -> Option<&SlaveRole> {
        None
    }
}

impl dyn BrokerLog {
    /// Whether another broker can take over as leader.
    pub fn is_raft_replica(&self) -> bool {
        self.replica().is_some()
    }

    /// Returns a guard to hold until a request reaches the log. A planned leadership transfer waits for it.
    pub fn delay_leader_transfer(&self) -> Option<RequestGuard<'_>> {
        self.replica().map(RaftReplica::delay_leader_transfer)
    }

    /// Like `delay_leader_transfer`, for multi-step work that no other broker may repeat. The work must finish within
    /// milliseconds, or is abandoned.
    pub fn defer_leader_transfer(&self) -> Option<TransferGuard> {
        self.replica().map(RaftReplica::defer_leader_transfer)
    }
}

/// Proposes table changes, and waits until they are applied locally.
pub async fn commit_changes(log: &dyn BrokerLog, changes: &[Change]) -> Result<(), LogError> {
    let (sender, receiver) = oneshot::channel();
    log.propose(changes, Box::new(move |outcome| drop(sender.send(outcome))));
    wait_for_change(receiver).await
}

pub(crate) async fn wait_for_change(
    outcome: oneshot::Receiver<Result<(), LogError>>,
) -> Result<(), LogError> {
    match tokio::time::timeout(CHANGE_TIMEOUT, outcome).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Err(LogError::Unknown(UnknownCause::Interrupted)),
        Err(_) => Err(LogError::Unknown(UnknownCause::CommitTimeout)),
    }
}

/// Deletes a topic or consumer group. Buffered consumer offsets must not carry over to a new one of the same name, so `fence`
/// flushes them to the log, and a second deletion removes them.
pub async fn commit_deletions_and_purge_offsets(
    log: &dyn BrokerLog,
    deletions: &[Change],
) -> Result<(), LogError> {
    commit_changes(log, deletions).await?;
    fence(log).await?;
    commit_changes(log, deletions).await
}

/// The time and term of a change that is made now.
pub fn current_change_stamp(log: &dyn BrokerLog, runtime: &Runtime) -> ChangeStamp {
    ChangeStamp { at_ms: runtime.unix_ms(), term: log.registration().term.unwrap_or(0) }
}

/// Appends messages through `put`, and waits for the outcome.
pub async fn await_append<E: From<LogError>>(
    put: impl FnOnce(OnAppended) -> Result<(), E>,
) -> Result<PutResult, E> {
    let (sender, receiver) = oneshot::channel();
    put(on_appended(move |outcome| drop(sender.send(outcome))))?;
    Ok(receiver.await.unwrap_or(Err(LogError::Unknown(UnknownCause::Interrupted)))?)
}

/// Waits until everything acknowledged anywhere before this call is applied locally. A timeout means that this broker
/// may no longer lead.
pub async fn fence(log: &dyn BrokerLog) -> Result<(), LogError> {
    let (sender, receiver) = oneshot::channel();
    log.fence(Box::new(move |outcome| drop(sender.send(outcome))));
    wait_for_fence(receiver, FENCE_TIMEOUT).await
}

async fn wait_for_fence(
    outcome: oneshot::Receiver<Result<(), LogError>>,
    timeout: Duration,
) -> Result<(), LogError> {
    match tokio::time::timeout(timeout, outcome).await {
        Ok(Ok(Ok(()))) => Ok(()),
        Ok(_) => Err(LogError::NotLeader { leader: None }),
        Err(_) => Err(LogError::FenceTimeout),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn a_fence_that_does_not_commit_in_time_reports_a_timeout() {
        let (_sender, receiver) = oneshot::channel();
        let outcome = wait_for_fence(receiver, Duration::ZERO).await;
        assert_matches!(outcome, Err(LogError::FenceTimeout));
    }
}
