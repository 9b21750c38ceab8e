//! Polls every name server and broker, and merges the responses into a [`ClusterView`].
//!
//! Invariants:
//! - One late or lost response makes the rates unknown, and leaves the other values stale.
//! - A server counts as down only after several missed polls in a row.
//! - A server stays in the view for a while after the name servers drop it, so that the operator notices its absence.
//! - Requests go only to addresses that a name server has listed, and to standbys (non-voting replicas) that a listed
//!   leader has reported.

use std::collections::BTreeMap;
use std::time::Duration;

use admin::AdminError;
use admin::doctor::ClusterSnapshot;
use admin::peer_address::is_member_address;
use admin::session::{MASTER_ID, Session};
use futures_util::future::join_all;
use protocol::body::{Body, ClusterInfo, KVTable, RaftStatusBody};
use protocol::trireme_fields::LAST_MIDNIGHT_MS;
use protocol::{RemotingCommand, RequestCode};
use serde::Serialize;

use crate::monitor::cluster::rates::CounterRates;
use crate::monitor::now_ms;

/// A slower response counts as a missed poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(1500);
/// Consecutive missed polls after which a server counts as down: less than ten seconds.
const MISSES_MAX: u32 = 3;
/// How long a server that no name server lists stays in the view after its last response.
const UNLISTED_TTL_MS: i64 = 10 * 60_000;

/// The cluster at one point in time.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ClusterView {
    /// The poll time in Unix milliseconds; 0 before the first poll.
    pub at: i64,
    pub name_servers: Vec<NameServerView>,
    /// The brokers, by name.
    pub brokers: Vec<BrokerView>,
}

impl ClusterView {
    /// Whether a server missed the last poll and does not count as down yet. Then the next poll comes soon.
    pub fn has_missed_poll(&self) -> bool {
        let replicas = self.brokers.iter().flat_map(|broker| &broker.replicas);
        self.name_servers.iter().any(|server| server.is_alive && server.missed > 0)
            || replicas.into_iter().any(ReplicaView::missed_last_poll)
    }

    /// Adds the processes that have left the name servers, from a snapshot of `mqadmin doctor`. They are not polled.
    pub fn add_departed(&mut self, snapshot: &ClusterSnapshot) {
        for (cluster, name, address) in snapshot.absent_processes(UNLISTED_TTL_MS) {
            let at = self.brokers.iter().position(|broker| broker.name == name).unwrap_or_else(|| {
                let (cluster, name) = (cluster.to_owned(), name.to_owned());
                self.brokers.push(BrokerView { cluster, name, ..BrokerView::default() });
                self.brokers.len() - 1
            });
            // A Raft group reports its own members.
            let BrokerView { is_raft, replicas, .. } = &mut self.brokers[at];
            if !*is_raft && replicas.iter().all(|replica| replica.address != address) {
                replicas.push(ReplicaView { address: address.to_owned(), ..ReplicaView::default() });
            }
        }
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct NameServerView {
    /// `host:port`.
    pub address: String,
    /// False once the server counts as down.
    pub is_alive: bool,
    /// The time of the last response, in Unix milliseconds; 0 if there was none.
    pub seen: i64,
    /// The number of consecutive missed polls.
    pub missed: u32,
}

/// All processes that share a broker name.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct BrokerView {
    pub cluster: String,
    pub name: String,
    /// Whether the replicas elect their leader.
    pub is_raft: bool,
    /// The term, in Raft mode.
    pub term: i64,
    /// The processes, sorted by name.
    pub replicas: Vec<ReplicaView>,
}

impl BrokerView {
    /// The process that accepts messages now.
    pub fn leader(&self) -> Option<&ReplicaView> {
        self.replicas.iter().find(|replica| replica.is_leader && replica.is_alive)
    }
}

/// One broker process.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ReplicaView {
    /// `n0` in Raft mode, else `master` or `slave 1`; empty for a process that had left before the first poll.
    pub name: String,
    /// `host:port`.
    pub address: String,
    /// False once the process counts as down.
    pub is_alive: bool,
    /// Whether it accepts messages.
    pub is_leader: bool,
    /// The time of the last response, in Unix milliseconds; 0 if there was none.
    pub seen: i64,
    /// The number of consecutive missed polls. The other fields date from `seen`.
    pub missed: u32,
    /// The release version.
    pub version: String,
    /// Its start time, in Unix milliseconds.
    pub booted: i64,
    /// Messages stored per second; `None` if unknown at the last poll.
    pub put_rate: Option<f32>,
    /// Messages delivered per second; `None` if unknown at the last poll.
    pub get_rate: Option<f32>,
    /// The last midnight in its time zone; 0 if it does not report that.
    pub midnight: i64,
    /// Messages stored since midnight.
    pub put_today: u64,
    /// Messages delivered since midnight.
    pub get_today: u64,
    /// The used fraction of the disk, 0 to 1.
    pub disk: f32,
    /// Where its log ends, in bytes.
    pub log_end: i64,
    /// The replication lag: entries in Raft mode, otherwise bytes.
    pub behind: i64,
    /// Store time of the oldest message.
    pub oldest: i64,
    /// Whether it is barred from voting until it has caught up.
    pub on_probation: bool,
    /// Whether it is a non-voting replica.
    pub is_standby: bool,
    /// For a standby that has responded: milliseconds since it was last caught up.
    pub lag: Option<i64>,
    /// The last log index that the replica itself reported.
    #[serde(skip)]
    pub last_entry: i64,
    /// The broker id that the name servers last listed; `None` for a replica that only its Raft group reports.
    #[serde(skip)]
    pub listed_id: Option<i64>,
}

impl ReplicaView {
    /// Whether it missed the last poll and does not count as down yet.
    pub fn missed_last_poll(&self) -> bool {
        self.is_alive && self.missed > 0
    }

    /// Whether it has been unresponsive long enough to be dropped, unless a name server lists it.
    fn is_expired(&self, now: i64) -> bool {
        let has_responded = self.seen > 0;
        !self.missed_last_poll()
            && self.listed_id.is_some()
            && (!has_responded || now - self.seen > UNLISTED_TTL_MS)
    }
}

/// One process's responses to a poll.
#[derive(Default)]
struct PollReport {
    stats: BTreeMap<String, String>,
    raft: RaftReport,
}

/// A process's response to `RaftStatus`.
#[derive(Default)]
enum RaftReport {
    /// The process is not in a Raft group.
    #[default]
    None,
    /// The request got no response in time.
    Late,
    Some(Box<RaftStatusBody>),
}

/// Polls once. `last` is the previous view.
pub(crate) async fn poll_cluster(
    session: &Session,
    last: &ClusterView,
    rates: &mut CounterRates,
) -> ClusterView {
    let request = || RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
    let addresses = session.name_servers().unwrap_or_default().to_vec();
    let responses =
        join_all(addresses.iter().map(|address| fetch::<ClusterInfo>(session, address.clone(), request())))
            .await;
    let now = now_ms();
    let name_servers = addresses.into_iter().zip(&responses);
    let name_servers =
        name_servers.map(|(address, response)| name_server(address, response.is_ok(), last, now));
    let name_servers = name_servers.collect();
    let processes = list_processes(responses.into_iter().filter_map(Result::ok), last);
    let reports = join_all(processes.into_iter().map(|process| async move {
        let report = if process.id.is_some() || process.is_standby {
            poll_process(session, process.address.clone()).await
        } else {
            None
        };
        (process, report)
    }));
    ClusterView { at: now, name_servers, brokers: brokers(reports.await, last, now, rates) }
}

fn name_server(address: String, has_responded: bool, last: &ClusterView, now: i64) -> NameServerView {
    let before = last.name_servers.iter().find(|server| server.address == address);
    if has_responded {
        return NameServerView { address, is_alive: true, seen: now, missed: 0 };
    }
    let missed = before.map_or(0, |before| before.missed) + 1;
    let seen = before.map_or(0, |before| before.seen);
    NameServerView { address, is_alive: missed < MISSES_MAX, seen, missed }
}

/// Builds the broker views from the reports, falling back to `last` for unresponsive processes.
fn brokers(
    reports: Vec<(BrokerProcess, Option<PollReport>)>,
    last: &ClusterView,
    now: i64,
    rates: &mut CounterRates,
) -> Vec<BrokerView> {
    let (mut brokers, mut statuses) = (Vec::<BrokerView>::new(), Vec::new());
    for (process, mut report) in reports {
        let before = last.brokers.iter().flat_map(|broker| &broker.replicas);
        let before = before.into_iter().find(|replica| replica.address == process.address);
        if report.as_ref().is_some_and(|report| matches!(report.raft, RaftReport::Late))
            && before.is_none_or(|one| one.seen == 0)
        {
            // Without its Raft status, a new process would be misnamed as a master or slave.
            report = None;
        }
        if report.is_none() && !process.is_listed && before.is_some_and(|before| before.is_expired(now)) {
            continue;
        }
        let replica = match &report {
            Some(report) => responsive_view(&process, report, before, now, rates),
            None => unresponsive_view(&process, before),
        };
        let at = brokers.iter().position(|broker| broker.name == process.broker).unwrap_or_else(|| {
            let known = last.brokers.iter().find(|broker| broker.name == process.broker);
            let (is_raft, term) = known.map_or((false, 0), |known| (known.is_raft, known.term));
            let (cluster, name) = (process.cluster.clone(), process.broker.clone());
            brokers.push(BrokerView { cluster, name, is_raft, term, replicas: Vec::new() });
            brokers.len() - 1
        });
        let broker = &mut brokers[at];
        broker.replicas.push(replica);
        if let Some(PollReport { raft: RaftReport::Some(raft), .. }) = report {
            broker.is_raft = true;
            broker.term = broker.term.max(raft.term);
            statuses.push((at, raft));
        }
    }
    for (at, broker) in brokers.iter_mut().enumerate() {
        let own_statuses = statuses.iter().filter(|(index, _)| *index == at).map(|(_, status)| status);
        // Take the membership from the serving (`ready`) leader, or else from the replica with the most recent log.
        let Some(status) = own_statuses.max_by_key(|status| (status.ready, status.term, status.last)) else {
            continue;
        };
        name_unresponsive(broker, status);
        if status.ready {
            record_followers(broker, status);
        }
        add_members(broker, status);
    }
    // Drop a broker name without any listed replica, including members that only its group reported.
    brokers.retain(|broker| broker.replicas.iter().any(|replica| replica.listed_id.is_some()));
    brokers.iter_mut().for_each(reconcile);
    brokers
}

/// A broker process, listed now or at an earlier poll.
struct BrokerProcess {
    cluster: String,
    broker: String,
    /// The broker id last listed; `None` if no name server ever listed the process.
    id: Option<i64>,
    address: String,
    is_listed: bool,
    is_standby: bool,
}

/// All processes that a name server lists, and those of the last view.
fn list_processes(infos: impl Iterator<Item = ClusterInfo>, last: &ClusterView) -> Vec<BrokerProcess> {
    let mut processes = BTreeMap::new();
    for broker in &last.brokers {
        for replica in &broker.replicas {
            let (cluster, name) = (broker.cluster.clone(), broker.name.clone());
            let (id, address) = (replica.listed_id, replica.address.clone());
            processes.insert(
                address.clone(),
                BrokerProcess {
                    cluster,
                    broker: name,
                    id,
                    address,
                    is_listed: false,
                    is_standby: replica.is_standby,
                },
            );
        }
    }
    for broker in infos.flat_map(|info| info.broker_addr_table.into_values()) {
        for (id, address) in broker.broker_addrs {
            let (cluster, name) = (broker.cluster.clone(), broker.broker_name.clone());
            let process = BrokerProcess {
                cluster,
                broker: name,
                id: Some(id),
                address,
                is_listed: true,
                is_standby: false,
            };
            processes.insert(process.address.clone(), process);
        }
    }
    let mut processes: Vec<BrokerProcess> = processes.into_values().collect();
    processes.sort_by(|one, other| {
        (&one.cluster, &one.broker, &one.address).cmp(&(&other.cluster, &other.broker, &other.address))
    });
    processes
}

async fn poll_process(session: &Session, address: String) -> Option<PollReport> {
    let request =
        RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo).with_ext(LAST_MIDNIGHT_MS, "true");
    let stats = fetch::<KVTable>(session, address.clone(), request);
    let raft = fetch::<RaftStatusBody>(session, address, RemotingCommand::request(RequestCode::RaftStatus));
    let (stats, raft) = tokio::join!(stats, raft);
    let raft = match raft {
        Ok(raft) => RaftReport::Some(Box::new(raft)),
        Err(error) if error.as_ref().is_none_or(AdminError::is_unavailable) => RaftReport::Late,
        // A broker without a Raft group refuses this request, and so does RocketMQ.
        Err(_) => RaftReport::None,
    };
    Some(PollReport { stats: stats.ok()?.table, raft })
}

/// Fetches a response body. The error is `None` on a timeout.
async fn fetch<B: Body>(
    session: &Session,
    address: String,
    request: RemotingCommand,
) -> Result<B, Option<AdminError>> {
    net::Resolver::System.await_first_lookups(&[&address]).await;
    let response = tokio::time::timeout(POLL_TIMEOUT, session.fetch_body(&address, request)).await;
    response.map_err(|_| None)?.map_err(Some)
}

/// The last known state of a process that missed this poll.
fn unresponsive_view(process: &BrokerProcess, before: Option<&ReplicaView>) -> ReplicaView {
    let before =
        before.map(|before| ReplicaView { lag: None, put_rate: None, get_rate: None, ..before.clone() });
    // For an unlisted member, only the leader's report decides whether it is up.
    let Some(id) = process.id else { return before.unwrap_or_default() };
    let new =
        || ReplicaView { name: classic_name(id), address: process.address.clone(), ..ReplicaView::default() };
    let known = before.unwrap_or_else(new);
    let known = ReplicaView { listed_id: Some(id), missed: known.missed.saturating_add(1), ..known };
    if known.missed < MISSES_MAX {
        return ReplicaView { is_alive: true, ..known };
    }
    ReplicaView { is_alive: false, is_leader: false, ..known }
}

fn classic_name(id: i64) -> String {
    if id == MASTER_ID { "master".to_owned() } else { format!("slave {id}") }
}

fn responsive_view(
    process: &BrokerProcess,
    report: &PollReport,
    before: Option<&ReplicaView>,
    now: i64,
    rates: &mut CounterRates,
) -> ReplicaView {
    let text = |key: &str| report.stats.get(key).map_or("", String::as_str);
    let count = |key: &str| text(key).parse::<u64>().unwrap_or_default();
    let number = |key: &str| text(key).parse::<i64>().unwrap_or_default();
    let totals = [count("msgPutTotalTodayNow"), count("msgGetTotalTodayNow")];
    let (put_rate, get_rate) =
        rates.update(&process.address, now, totals).map(|[put, get]| (put, get)).unzip();
    let id = process.id.unwrap_or(MASTER_ID);
    let (name, is_leader, on_probation) = match (&report.raft, before) {
        (RaftReport::Some(raft), _) => (raft.node.clone(), raft.ready, raft.on_probation),
        (RaftReport::Late, Some(before)) => (before.name.clone(), before.is_leader, before.on_probation),
        (RaftReport::None | RaftReport::Late, _) => (classic_name(id), id == MASTER_ID, false),
    };
    let (is_standby, lag) = match &report.raft {
        RaftReport::Some(raft) if raft.is_standby() => (true, Some(raft.lag_millis).filter(|lag| *lag >= 0)),
        RaftReport::Some(_) | RaftReport::None => (false, None),
        RaftReport::Late => (process.is_standby, None),
    };
    let last_entry = match &report.raft {
        RaftReport::Some(raft) => raft.last,
        RaftReport::None | RaftReport::Late => before.map_or(0, |before| before.last_entry),
    };
    let was_leader = before.is_some_and(|before| before.is_leader);
    ReplicaView {
        name,
        address: process.address.clone(),
        is_alive: true,
        is_leader,
        seen: now,
        missed: 0,
        version: text("brokerVersionDesc").replace('_', " "),
        booted: number("bootTimestamp"),
        // A follower's writes are replication, not producer traffic. A new leader's first rate still includes some.
        put_rate: if is_leader { put_rate.filter(|_| was_leader) } else { Some(0.0) },
        get_rate,
        midnight: number(LAST_MIDNIGHT_MS),
        put_today: totals[0].saturating_sub(count("msgPutTotalTodayMorning")),
        get_today: totals[1].saturating_sub(count("msgGetTotalTodayMorning")),
        disk: text("commitLogDiskRatio").parse().unwrap_or_default(),
        log_end: number("commitLogMaxOffset"),
        // Keep the lag that the leader last reported. A leader has none.
        behind: before.filter(|_| !is_leader).map_or(0, |before| before.behind),
        oldest: number("earliestMessageTimeStamp"),
        on_probation,
        is_standby,
        lag,
        last_entry,
        listed_id: process.id,
    }
}

/// Adds the progress that the leader reports of each member, also of those that no name server lists.
fn record_followers(broker: &mut BrokerView, leader: &RaftStatusBody) {
    drop_former_addresses(broker);
    let is_member = |replica: &ReplicaView| leader.peers.iter().any(|peer| peer.node == replica.name);
    // Drop standbys that are not members: one is listed briefly before it joins, and a removed one never learns of its
    // removal.
    broker
        .replicas
        .retain(|replica| (replica.listed_id.is_some() && !replica.is_standby) || is_member(replica));
    for peer in leader.peers.iter().filter(|peer| !peer.broker_address.is_empty() && peer.node != leader.node)
    {
        // A new leader knows nothing of a member's log until that member responds to it.
        let behind =
            |own: i64| (leader.last - if peer.matched > 0 { peer.matched } else { own.max(0) }).max(0);
        match broker.replicas.iter_mut().find(|replica| replica.name == peer.node) {
            Some(replica) => {
                (replica.behind, replica.is_standby) = (behind(replica.last_entry), peer.is_standby);
                if replica.listed_id.is_none() && replica.lag.is_none() {
                    replica.is_alive = peer.alive == "yes";
                }
                // Only the leader knows the new address of an unlisted member.
                if replica.listed_id.is_none() || (peer.is_standby && !replica.is_alive) {
                    replica.address.clone_from(&peer.broker_address);
                }
            }
            None => broker.replicas.push(ReplicaView {
                name: peer.node.clone(),
                address: peer.broker_address.clone(),
                is_alive: peer.alive == "yes",
                behind: behind(0),
                is_standby: peer.is_standby,
                ..ReplicaView::default()
            }),
        }
    }
}

/// Keeps each Raft replica only at the address where it last responded. If two processes respond with one id, both
/// stay.
fn drop_former_addresses(broker: &mut BrokerView) {
    let rank = |replica: &ReplicaView| (replica.seen, replica.listed_id.is_some());
    let all = broker.replicas.clone();
    broker.replicas.retain(|own| all.iter().all(|other| other.name != own.name || rank(other) <= rank(own)));
}

/// Drops stale addresses, demotes an unresponsive leader once another process leads, and computes the slaves' lag.
fn reconcile(broker: &mut BrokerView) {
    if broker.is_raft {
        drop_former_addresses(broker);
    }
    let replicas = &mut broker.replicas;
    if replicas.iter().any(|replica| replica.is_leader && replica.missed == 0) {
        for replica in replicas.iter_mut().filter(|replica| replica.missed > 0) {
            replica.is_leader = false;
        }
    }
    if !broker.is_raft {
        let end = replicas.iter().map(|replica| replica.log_end).max().unwrap_or_default();
        let responsive = replicas.iter_mut().filter(|replica| replica.missed == 0);
        responsive.for_each(|replica| replica.behind = end - replica.log_end);
    }
    replicas.sort_by(|one, other| one.name.cmp(&other.name));
}

/// Names the listed replicas that have never responded, using a member's Raft status.
fn name_unresponsive(broker: &mut BrokerView, status: &RaftStatusBody) {
    for replica in broker.replicas.iter_mut().filter(|replica| replica.seen == 0) {
        // Match by address, or else by broker id: the follower `nK` registers with id K + 1.
        let Some(id) = replica.listed_id else { continue };
        let by_address = status.peers.iter().find(|peer| is_member_address(peer, &replica.address));
        let by_id = || status.peers.iter().find(|peer| peer.node == format!("n{}", id.saturating_sub(1)));
        if let Some(peer) = by_address.or_else(by_id) {
            replica.name.clone_from(&peer.node);
        }
    }
}

/// Adds the voters that are missing from the view. One whose broker address is unknown is shown with its Raft address.
fn add_members(broker: &mut BrokerView, status: &RaftStatusBody) {
    for peer in status.peers.iter().filter(|peer| !peer.is_standby) {
        if broker.replicas.iter().all(|replica| replica.name != peer.node) {
            let address = if peer.broker_address.is_empty() { &peer.address } else { &peer.broker_address };
            let (name, address) = (peer.node.clone(), address.clone());
            broker.replicas.push(ReplicaView { name, address, ..ReplicaView::default() });
        }
    }
}

#[cfg(test)]
#[path = "view_tests.rs"]
pub(crate) mod tests;
