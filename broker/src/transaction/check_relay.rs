//! A follower relays the leader's transaction checks to its own producers. A producer stays connected to the previous
//! leader until it refreshes its routes, and through a load balancer it may reach any replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use daemon::Tasks;
use protocol::{RemotingCommand, RequestCode, ResponseCode, frame};

use super::checker::TransactionChecker;
use super::pending_checks::CheckOffer;
use crate::request::Forwarder;

const FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between batches while the leader has more checks. It leaves most of the leader's bandwidth to replication.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// Starts the task that fetches checks. Does nothing without other replicas.
pub(crate) fn start_check_relay(
    tasks: &Tasks,
    transaction_checker: &Arc<TransactionChecker>,
    forwarder: &Arc<Forwarder>,
) {
    if !transaction_checker.transactions.writer.log.is_raft_replica() {
        return;
    }
    let (transaction_checker, forwarder) = (Arc::clone(transaction_checker), Arc::clone(forwarder));
    tasks.spawn_until_stopped("transaction checks of the leader", async move {
        let mut has_offered = false;
        loop {
            transaction_checker.transactions.writer.runtime.aligned_timer().sleep(FETCH_INTERVAL).await;
            let mut round = 0;
            while !transaction_checker.transactions.writer.log.is_leader()
                && relay_checks(&transaction_checker, &forwarder, round, &mut has_offered).await
            {
                round += 1;
                tokio::time::sleep(BATCH_DELAY).await;
            }
        }
    });
}

/// Fetches one batch of checks, and returns whether the leader may have more.
async fn relay_checks(
    transaction_checker: &TransactionChecker,
    forwarder: &Forwarder,
    round: usize,
    has_offered: &mut bool,
) -> bool {
    let mut lines: Vec<String> = transaction_checker.offers().iter().map(CheckOffer::to_string).collect();
    // One empty fetch tells the leader that the last producer has left.
    if lines.is_empty() && !std::mem::take(has_offered) {
        return false;
    }
    *has_offered = !lines.is_empty();
    // The leader serves the lines in order, so rotate them for fairness.
    let first = round.checked_rem(lines.len()).unwrap_or(0);
    lines.rotate_left(first);
    let command = RemotingCommand::request(RequestCode::TakeTransactionChecks).with_body(lines.join("\n"));
    let Some(response) = forwarder.call_leader(command).await else { return false };
    if response.response_code() != Some(ResponseCode::Success) {
        return false;
    }
    let mut frames = BytesMut::from(&response.body[..]);
    while let Ok(Some(check)) = frame::decode(&mut frames) {
        match transaction_checker.relay(check) {
            Ok(true) => {}
            Ok(false) => tracing::debug!("a producer disconnected before it got its transaction check"),
            Err(error) => tracing::warn!(%error, "malformed transaction check from the leader"),
        }
    }
    !response.body.is_empty()
}
