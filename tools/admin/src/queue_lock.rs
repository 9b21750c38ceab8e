//! The lock that lets one tool at a time resend or dismiss the dead letters of a queue.
//!
//! It reuses the queue lock of orderly consumers, under the consumer group [`DEAD_LETTERS_GROUP`]. So it also works on
//! RocketMQ's brokers, and survives a Raft failover.

use std::time::Duration;

use protocol::body::{
    Body, LockBatchRequestBody, LockBatchResponseBody, MessageQueue, UnlockBatchRequestBody,
};
use protocol::topic::DEAD_LETTERS_GROUP;
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;

use crate::error::AdminError;
use crate::session::Session;
use crate::text::now_millis;

/// A broker drops a lock 60 s after its last renewal, which leaves 50 s for a request after [`QueueLock::is_recently_renewed`].
const RENEWAL_INTERVAL_MS: u64 = 10_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Enough to outlast the last request of a resend that was cancelled in the console.
const ATTEMPTS_MAX: usize = 8;

/// One contender for the lock of a queue.
#[derive(Debug)]
pub(crate) struct QueueLock {
    /// Unique per contender, so that two requests of one console also exclude each other.
    client_id: String,
    /// When the last successful lock request was sent. Wall-clock time, which advances during a suspend.
    renewed_ms: Option<i64>,
}

impl QueueLock {
    pub fn new() -> Self {
        Self { client_id: format!("dead-letters@{:016x}", Runtime::system().random()), renewed_ms: None }
    }

    /// Whether this contender certainly owns the lock, and will for long enough to send one message.
    pub fn is_recently_renewed(&self) -> bool {
        self.renewed_ms.is_some_and(|at| at.abs_diff(now_millis()) < RENEWAL_INTERVAL_MS)
    }

    /// Takes or renews the lock. Returns `false` if it still has another owner after a short wait.
    pub async fn acquire(
        &mut self,
        session: &Session,
        address: &str,
        queue: &MessageQueue,
    ) -> Result<bool, AdminError> {
        let body = LockBatchRequestBody {
            client_id: self.client_id.clone(),
            consumer_group: DEAD_LETTERS_GROUP.to_owned(),
            mq_set: [queue.clone()].into(),
            only_this_broker: false,
        };
        let request = RemotingCommand::request(RequestCode::LockBatchMq).with_body(body.encode());
        for _ in 0..ATTEMPTS_MAX {
            let sent_ms = now_millis();
            let response: LockBatchResponseBody = session.fetch_body(address, request.clone()).await?;
            self.renewed_ms = (!response.lock_ok_mq_set.is_empty()).then_some(sent_ms);
            if self.renewed_ms.is_some() {
                return Ok(true);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(false)
    }

    /// Releases the lock if this contender has taken it.
    pub async fn release(&mut self, session: &Session, address: &str, queue: &MessageQueue) {
        if self.renewed_ms.take().is_none() {
            return;
        }
        let body = UnlockBatchRequestBody {
            client_id: self.client_id.clone(),
            consumer_group: DEAD_LETTERS_GROUP.to_owned(),
            mq_set: [queue.clone()].into(),
            only_this_broker: false,
        };
        let request = RemotingCommand::request(RequestCode::UnlockBatchMq).with_body(body.encode());
        // If the request fails, the lock expires.
        let _ = session.call(address, request).await;
    }
}
