//! Responds to a broker's transaction checks.
//!
//! Invariant: a failed or undecided check gets the response "unknown", so the broker checks again. Without a response,
//! the broker would consider this producer busy, and delay its other checks.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use protocol::header::{CheckTransactionStateRequestHeader, EndTransactionRequestHeader};
use protocol::message::MessageExt;
use protocol::{RemotingCommand, RequestCode, Text, sys_flag};
use remoting::Connection;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// The limit on queued and running checks. Source: RocketMQ 5.3.3 `TransactionMQProducer.checkRequestHoldMax`.
const CHECKS_MAX: usize = 2_000;
/// The limit on concurrent calls of the application's callback.
const CHECK_CONCURRENCY: usize = 16;
/// How long the application may take for one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// The application's response to a transaction check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Consumers get the message.
    Commit,
    /// The message is discarded.
    Rollback,
    /// The application cannot tell yet. The broker checks again, up to `transactionCheckMax` times.
    Unknown,
}

impl Decision {
    pub(crate) fn sys_flag(self) -> i32 {
        match self {
            Self::Commit => sys_flag::TRANSACTION_COMMIT,
            Self::Rollback => sys_flag::TRANSACTION_ROLLBACK,
            Self::Unknown => sys_flag::TRANSACTION_NOT,
        }
    }
}

type CheckFuture = Pin<Box<dyn Future<Output = Decision> + Send>>;

/// Runs one producer's transaction checks.
pub(crate) struct TransactionChecker {
    callback: Box<dyn Fn(MessageExt) -> CheckFuture + Send + Sync>,
    /// By message id, how many transactions the application still holds open. An application may reuse an id.
    open_transactions: Mutex<BTreeMap<String, usize>>,
    permits: Semaphore,
    checks: Mutex<JoinSet<()>>,
}

impl std::fmt::Debug for TransactionChecker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransactionChecker").finish_non_exhaustive()
    }
}

impl TransactionChecker {
    pub(crate) fn new<F, C>(check: C) -> Self
    where
        C: Fn(MessageExt) -> F + Send + Sync + 'static,
        F: Future<Output = Decision> + Send + 'static,
    {
        Self {
            callback: Box::new(move |half| Box::pin(check(half))),
            open_transactions: Mutex::default(),
            permits: Semaphore::new(CHECK_CONCURRENCY),
            checks: Mutex::default(),
        }
    }

    /// Suspends a message's checks: the callback would not find a local transaction that is still running.
    pub(crate) fn suspend_checks(self: &Arc<Self>, message_id: &str) -> CheckSuspension {
        *self.open_transactions.lock().entry(message_id.to_owned()).or_default() += 1;
        CheckSuspension { checker: self.clone(), message_id: message_id.to_owned() }
    }

    /// Runs the callback, and sends its decision to the checking broker.
    pub(crate) fn check(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        group: &str,
        request_header: &CheckTransactionStateRequestHeader,
        half: MessageExt,
    ) {
        let message_id = half.message_id();
        let mut header = EndTransactionRequestHeader {
            topic: Some(half.topic.as_str().into()),
            producer_group: group.into(),
            tran_state_table_offset: request_header.tran_state_table_offset,
            commit_log_offset: request_header.commit_log_offset,
            commit_or_rollback: sys_flag::TRANSACTION_NOT,
            from_transaction_check: true,
            msg_id: message_id.as_str().into(),
            transaction_id: request_header.transaction_id.as_deref().map(Text::from),
        };
        let mut checks = self.checks.lock();
        while checks.try_join_next().is_some() {}
        if checks.len() >= CHECKS_MAX {
            tracing::warn!(
                group,
                message_id,
                limit = CHECKS_MAX,
                "too many pending transaction checks; dropping one"
            );
            return;
        }
        let (checker, connection) = (self.clone(), connection.clone());
        checks.spawn(async move {
            let decision = checker.decide(&message_id, half).await;
            header.commit_or_rollback = decision.sys_flag();
            let request = RemotingCommand::request_with(RequestCode::EndTransaction, &header);
            if let Err(error) = connection.oneway(request) {
                tracing::debug!(message_id, %error, "failed to respond to a transaction check");
            }
        });
    }

    pub(crate) fn stop(&self) {
        self.permits.close();
        self.checks.lock().abort_all();
    }

    async fn decide(&self, message_id: &str, half: MessageExt) -> Decision {
        let Ok(_permit) = self.permits.acquire().await else { return Decision::Unknown };
        if self.open_transactions.lock().contains_key(message_id) {
            return Decision::Unknown;
        }
        let check = AssertUnwindSafe(async { (self.callback)(half).await }).catch_unwind();
        match tokio::time::timeout(CHECK_TIMEOUT, check).await {
            Ok(Ok(decision)) => decision,
            Ok(Err(_)) | Err(_) => Decision::Unknown,
        }
    }
}

/// A guard that suspends a message's transaction checks.
#[derive(Debug)]
pub(crate) struct CheckSuspension {
    checker: Arc<TransactionChecker>,
    message_id: String,
}

impl Drop for CheckSuspension {
    fn drop(&mut self) {
        let mut open = self.checker.open_transactions.lock();
        match open.get_mut(&self.message_id) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(open.remove(&self.message_id)),
        }
    }
}
