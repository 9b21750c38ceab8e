//! Fetches the brokers' stats. From them it accumulates traffic totals, and tells when followers have caught up.
//!
//! Invariant: totals never decrease, whichever broker leads and however often it restarts.

use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use protocol::body::{Body, KVTable, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode};
use trireme_client::Admin;

use crate::layout::Topology;

/// A broker that takes longer is shown as unreachable.
const FETCH_TIMEOUT: Duration = Duration::from_millis(800);
/// How long followers may take to apply what their leader has, and the time between two checks of that.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(60);
const REPLICATION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One sample of a broker's stats.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct BrokerStats {
    /// Messages stored since the broker started.
    pub(crate) put: u64,
    /// Messages read since the broker started.
    pub(crate) got: u64,
    /// `None` for a single master.
    pub(crate) raft: Option<RaftStatusBody>,
}

impl BrokerStats {
    /// Whether this broker is a leader that serves (`ready`), or a single master.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.as_ref().is_none_or(|raft| raft.ready)
    }

    fn term(&self) -> i64 {
        self.raft.as_ref().map_or(0, |raft| raft.term)
    }
}

/// The leader: of several that report that they lead, the one with the highest term.
pub(crate) fn leader(replica_stats: &[Option<BrokerStats>]) -> Option<usize> {
    let leading = replica_stats.iter().enumerate().filter_map(|(number, stats)| {
        stats.as_ref().filter(|stats| stats.is_leader()).map(|stats| (stats.term(), number))
    });
    leading.max().map(|(_, number)| number)
}

/// Fetches one broker's stats; `None` if it does not respond.
pub(crate) async fn fetch(admin: &Admin, address: &str, topology: Topology) -> Option<BrokerStats> {
    let request_all = async {
        let request = RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo);
        let response = admin.ask_raw(address, request).await.ok()?;
        let table = KVTable::decode(&response.body).ok()?.table;
        let number = |key: &str| table.get(key).and_then(|text| text.parse().ok()).unwrap_or(0);
        let raft = match topology {
            Topology::Single => None,
            Topology::Group => Some(fetch_raft_status(admin, address).await?),
        };
        Some(BrokerStats { put: number("msgPutTotalTodayNow"), got: number("msgGetTotalTodayNow"), raft })
    };
    tokio::time::timeout(FETCH_TIMEOUT, request_all).await.ok().flatten()
}

/// Waits until all replicas of a Raft group have applied the entries that its leader has now. A follower checks requests
/// against its own users and rules, so it would refuse a user that it has not applied yet.
pub(crate) async fn wait_until_replicated(admin: &Admin, replicas: &[String]) -> anyhow::Result<()> {
    let wait = async {
        let mut target = None;
        loop {
            let statuses = join_all(replicas.iter().map(|address| fetch_raft_status(admin, address))).await;
            let leader = statuses.iter().flatten().find(|status| status.ready);
            target = target.or_else(|| leader.map(|leader| leader.last));
            if let Some(target) = target
                && statuses
                    .iter()
                    .all(|status| status.as_ref().is_some_and(|status| status.applied >= target))
            {
                return;
            }
            tokio::time::sleep(REPLICATION_POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(REPLICATION_TIMEOUT, wait).await.ok().with_context(|| {
        format!(
            "not all of {} have caught up after {REPLICATION_TIMEOUT:?}; see their logs",
            replicas.join(", ")
        )
    })
}

async fn fetch_raft_status(admin: &Admin, address: &str) -> Option<RaftStatusBody> {
    let response = admin.ask_raw(address, RemotingCommand::request(RequestCode::RaftStatus)).await.ok()?;
    RaftStatusBody::decode(&response.body).ok()
}

/// Messages put and read since the first poll.
#[derive(Debug, Default)]
pub(crate) struct TrafficTotals {
    pub(crate) put: u64,
    pub(crate) got: u64,
    /// Each replica's `put` and `got` at the last poll.
    last: Vec<(u64, u64)>,
}

impl TrafficTotals {
    /// Adds the messages that the leader has counted since the last poll.
    pub(crate) fn update(&mut self, replica_stats: &[Option<BrokerStats>]) {
        self.last.resize(replica_stats.len(), (0, 0));
        let leader = leader(replica_stats);
        for (number, stats) in replica_stats.iter().enumerate() {
            let Some(stats) = stats else { continue };
            let (put, got) = std::mem::replace(&mut self.last[number], (stats.put, stats.got));
            if leader == Some(number) {
                self.put += counter_delta(put, stats.put);
                self.got += counter_delta(got, stats.got);
            }
        }
    }
}

/// A counter's growth. A smaller value means that it restarted at zero.
fn counter_delta(last: u64, now: u64) -> u64 {
    if now < last { now } else { now - last }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn replica(put: u64, ready: bool, term: i64, committed: i64) -> Option<BrokerStats> {
        let raft = RaftStatusBody { ready, term, committed, ..RaftStatusBody::default() };
        Some(BrokerStats { put, got: put / 2, raft: Some(raft) })
    }

    #[test]
    fn the_highest_term_decides_who_leads() {
        let replica_stats = [replica(0, true, 3, 0), None, replica(0, true, 4, 0)];
        assert_eq!(leader(&replica_stats), Some(2));
        assert_eq!(leader(&[replica(0, false, 4, 0), None]), None);
        assert_eq!(leader(&[Some(BrokerStats::default())]), Some(0), "a single master leads itself");
    }

    #[test]
    fn totals_continue_through_a_failover_and_a_restart() {
        let mut totals = TrafficTotals::default();
        totals.update(&[replica(100, true, 1, 0), replica(90, false, 1, 0)]);
        totals.update(&[None, replica(130, true, 2, 0)]);
        assert_eq!((totals.put, totals.got), (140, 70));
        totals.update(&[replica(20, true, 3, 0), replica(130, false, 2, 0)]);
        assert_eq!(totals.put, 160, "a broker that started again counts from zero");
    }
}
