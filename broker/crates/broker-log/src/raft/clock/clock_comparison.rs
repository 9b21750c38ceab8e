//! Replicas compare their wall clocks, and a skewed one uses the majority's time
//! (docs/design/retention.md#deletion-in-a-raft-group).
//!
//! Invariant: a replica serves as leader only after a comparison since its start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::{Bug, planted};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft_rules::Quorum;
use runtime::Clock;

use super::group_clock::{SKEW_MAX_MS, UNKNOWN_TIME};
use crate::raft::RaftReplica;
use crate::raft::members::member_request::MemberRequest;

/// Slower responses are too imprecise, and are ignored.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(SKEW_MAX_MS as u64);
/// The time between comparisons. `UNCONFIRMED_INTERVAL` applies while this clock is skewed or not yet compared.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
const UNCONFIRMED_INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay of the first comparison, which may be holding up the group.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The group's time: the median of the voters' clocks; `None` unless a quorum of them is known.
///
/// The last message's store time substitutes for each unknown clock. So of two differing clocks the earlier one wins,
/// which delivers no timer early, unless it is behind the last message.
fn group_time(mut clocks: Vec<i64>, voters: usize, last_message_ms: i64) -> Option<i64> {
    debug_assert!(clocks.len() <= voters, "only voters' clocks count, one for each");
    if !Quorum::for_voters(voters).is_met_by(clocks.len()) {
        return None;
    }
    clocks.sort_unstable();
    let mut all = clocks.clone();
    all.resize(voters, last_message_ms.saturating_sub(SKEW_MAX_MS));
    all.sort_unstable();
    let median = all[(voters - 1) / 2];
    clocks.iter().find(|clock| **clock >= median).or_else(|| clocks.last()).copied()
}

pub(in crate::raft) async fn run_clock_comparison(replica: Arc<RaftReplica>) {
    let (mut origins, mut due) = (BTreeMap::new(), replica.runtime.now());
    let (clock, mut status) = (&replica.clock, replica.log.status());
    let mut was_skewed = false;
    loop {
        if !*clock.is_compared.borrow() || clock.ahead_ms() != 0 || replica.runtime.now() >= due {
            due = replica.runtime.now() + COMPARE_INTERVAL - UNCONFIRMED_INTERVAL / 2;
            compare(&replica, &mut origins).await;
        }
        let ahead_ms = clock.ahead_ms();
        match (std::mem::replace(&mut was_skewed, ahead_ms != 0), was_skewed) {
            (false, true) => tracing::error!(
                ahead_ms,
                "this machine's clock differs from those of its group: the replica uses the group's time, and avoids \
                 leadership. Synchronize the clock"
            ),
            (true, false) => tracing::info!("this machine's clock agrees with those of its group again"),
            _ => {}
        }
        let has_leader = status.borrow_and_update().leader.is_some();
        if *clock.is_compared.borrow() {
            replica.runtime.aligned_timer().sleep(UNCONFIRMED_INTERVAL).await;
        } else if has_leader {
            tokio::time::sleep(RETRY_DELAY).await;
        } else {
            let _ = tokio::time::timeout(UNCONFIRMED_INTERVAL, status.changed()).await;
        }
    }
}

/// Polls the other voters' clocks. `origins` caches each clock as its reading at this process's start, which stays valid
/// while that voter is down.
async fn compare(replica: &RaftReplica, origins: &mut BTreeMap<u64, i64>) {
    let (clock, voters) = (&replica.clock, replica.member_ids(|member| member.is_voter));
    origins.retain(|node, _| voters.contains(node));
    let query = |&node: &u64| async move {
        let sent_at = clock.now();
        let reply = if node == replica.node_id {
            Some(clock.machine.unix_ms())
        } else {
            replica.query_member(node, MemberRequest::Clock, ROUND_TRIP_MAX).await
        };
        (node, reply, sent_at, clock.now().saturating_duration_since(sent_at))
    };
    let mut replies: FuturesUnordered<_> = voters.iter().map(query).collect();
    let mut replied = 0;
    while let Some((node, reply, sent_at, took)) = replies.next().await {
        let Some(unix_ms) = reply.filter(|_| took <= ROUND_TRIP_MAX) else { continue };
        origins.insert(node, clock.reading_at_start_ms(unix_ms, sent_at + took / 2));
        replied += 1;
        if Quorum::for_voters(voters.len()).is_met_by(replied) {
            update_group_time(replica, origins, voters.len());
        }
    }
}

fn update_group_time(replica: &RaftReplica, origins: &BTreeMap<u64, i64>, voters: usize) {
    let clock = &replica.clock;
    let last_message_ms = clock.reading_at_start_ms(replica.store.last_store_time(), clock.now());
    let time = |unknown_ms| group_time(origins.values().copied().collect(), voters, unknown_ms);
    let origin_ms = time(last_message_ms);
    // How far the group's time would move if the unknown clocks were all ahead.
    let uncertainty_ms = origin_ms.zip(time(i64::MAX)).map_or(0, |(origin, latest)| latest.abs_diff(origin));
    clock.uncertainty_ms.store(
        if uncertainty_ms < SKEW_MAX_MS.unsigned_abs() { 0 } else { uncertainty_ms },
        Ordering::Relaxed,
    );
    let origin_ms = origin_ms.filter(|_| !planted(Bug::OwnClockTrusted));
    clock.origin_ms.store(origin_ms.unwrap_or(UNKNOWN_TIME), Ordering::Relaxed);
    clock.is_compared.send_if_modified(|is_compared| !std::mem::replace(is_compared, true));
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    #[test]
    fn one_wrong_clock_of_three_or_two_of_five_do_not_move_the_time() {
        for wrong in [NOW + HOUR, NOW - HOUR, 0] {
            for last_message in [0, NOW, NOW + HOUR] {
                assert_eq!(group_time(vec![wrong, NOW, NOW], 3, last_message), Some(NOW));
                assert_eq!(group_time(vec![NOW, NOW], 3, last_message), Some(NOW));
                assert_eq!(group_time(vec![wrong, wrong, NOW, NOW, NOW], 5, last_message), Some(NOW));
            }
        }
    }

    #[test]
    fn of_two_clocks_the_earlier_one_counts_unless_the_last_message_is_later() {
        assert_eq!(group_time(vec![NOW + HOUR, NOW], 3, NOW), Some(NOW));
        assert_eq!(group_time(vec![NOW - HOUR, NOW], 3, NOW - 60_000), Some(NOW));
        assert_eq!(group_time(vec![NOW], 3, NOW), None);
        assert_eq!(group_time(vec![NOW], 1, NOW + HOUR), Some(NOW));
    }
}
