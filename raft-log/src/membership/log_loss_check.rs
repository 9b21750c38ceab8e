//! Detects lost entries: polls the other voters for their last entry, and for the index that this node acknowledged to them.
//! Polls only while this node may not vote, or is missing a commit that the name servers know.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use crate::membership::replica::ReplicaState;
use crate::net::handshake::{Channel, Dialer};
use crate::storage::entry_header::EntryId;
use crate::storage::members::Member;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How soon this task notices that the node lost its right to vote.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs as long as the log does: the right to vote can be lost at any time.
pub(crate) async fn run(replica: Arc<ReplicaState>, dialer: Dialer) {
    while replica.group_file.superseded_by().is_none() {
        // The only voter of a group needs no confirmation.
        replica.confirm_log_complete(None);
        if replica.eligibility.may_vote() && !replica.eligibility.is_missing_known_commit(replica.log.last())
        {
            replica.sleep_at_least(IDLE_INTERVAL).await;
        } else {
            poll_voters(&replica, &dialer).await;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn poll_voters(replica: &ReplicaState, dialer: &Dialer) {
    let voters = replica.other_voters();
    let responses =
        join_all(voters.iter().map(|(id, member)| fetch_last_entry(replica, dialer, *id, member))).await;
    let all_responded =
        replica.is_only_voter() || (!voters.is_empty() && responses.iter().all(Option::is_some));
    let latest = responses.into_iter().flatten().flatten().max().max(replica.log.last());
    if let Some(latest) = latest.filter(|_| all_responded)
        && let Err(error) = replica.eligibility.record_latest_entry_of_all_voters(latest)
    {
        replica.fatal.stop(&error.into());
    }
}

/// Returns a member's last entry; `None` if it is unreachable.
async fn fetch_last_entry(
    replica: &ReplicaState,
    dialer: &Dialer,
    id: u64,
    member: &Member,
) -> Option<Option<EntryId>> {
    let acked = replica.acked.get(member.store);
    match dialer.connect(id, member, Channel::Handshake, acked, RESPONSE_TIMEOUT).await {
        Ok((_, welcome)) => {
            replica.detect_lost_entries(id, welcome.acked);
            Some(welcome.last)
        }
        Err(error) => {
            tracing::debug!(node = id, %error, "cannot query this member for entries that this node has lost");
            None
        }
    }
}
