//! Polls every name server and broker.
//!
//! Always true: one late or lost answer makes the rates unknown, and the other numbers older. A server counts as down when it has missed
//! several polls in a row. It stays in the view for a while after the name servers have removed it, so that the operator misses it.
//! Requests go only to addresses that a name server has listed, and to the standbys that a listed leader has named.

use std::collections::BTreeMap;
use std::time::Duration;

use admin::AdminError;
use admin::doctor::ClusterSnapshot;
use admin::peer_address::is_address_of;
use admin::session::{MASTER_ID, Session};
use futures_util::future::join_all;
use protocol::body::{Body, ClusterInfo, KVTable, RaftStatusBody};
use protocol::trireme_fields::MIDNIGHT;
use protocol::{RemotingCommand, RequestCode};
use serde::Serialize;

use crate::monitor::cluster::rates::CounterRates;
use crate::monitor::now_ms;

/// An answer that takes longer counts as missed.
const POLL_TIMEOUT: Duration = Duration::from_millis(1500);
/// Polls in a row that a server misses before it counts as down: less than ten seconds.
const MISSES_MAX: u32 = 3;
/// How long a server stays in the view after the last name server has removed it.
const UNLISTED_TTL_MS: i64 = 10 * 60_000;

/// The cluster at one point in time.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ClusterView {
    /// When, in milliseconds since 1970; 0 before the first poll.
    pub at: i64,
    /// The name servers.
    pub name_servers: Vec<NameServerView>,
    /// The brokers, by name.
    pub brokers: Vec<BrokerView>,
}

impl ClusterView {
    /// Whether a server missed the last poll and does not count as down yet. Then the next poll comes soon.
    pub fn has_late_server(&self) -> bool {
        let replicas = self.brokers.iter().flat_map(|broker| &broker.replicas);
        self.name_servers.iter().any(|server| server.is_alive && server.missed > 0)
            || replicas.into_iter().any(ReplicaView::is_late)
    }

    /// Adds the processes whose departure the name servers have reported to the doctor. No poll asks them.
    pub fn add_departed(&mut self, snapshot: &ClusterSnapshot) {
        for (cluster, name, address) in snapshot.absent_processes(UNLISTED_TTL_MS) {
            let at = self.brokers.iter().position(|broker| broker.name == name).unwrap_or_else(|| {
                let (cluster, name) = (cluster.to_owned(), name.to_owned());
                self.brokers.push(BrokerView { cluster, name, ..BrokerView::default() });
                self.brokers.len() - 1
            });
            // A Raft group names its members itself.
            let BrokerView { is_raft, replicas, .. } = &mut self.brokers[at];
            if !*is_raft && replicas.iter().all(|replica| replica.address != address) {
                replicas.push(ReplicaView { address: address.to_owned(), ..ReplicaView::default() });
            }
        }
    }
}

/// One name server.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct NameServerView {
    /// `host:port`.
    pub address: String,
    /// Whether it does not count as down.
    pub is_alive: bool,
    /// When it answered last; 0 when it never did.
    pub seen: i64,
    /// Polls in a row that it has missed.
    pub missed: u32,
}

/// All processes that share a broker name.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct BrokerView {
    /// The name of its cluster.
    pub cluster: String,
    /// The broker name.
    pub name: String,
    /// Whether the replicas elect their leader.
    pub is_raft: bool,
    /// The term, in Raft mode.
    pub term: i64,
    /// Its processes, by name.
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
    /// Whether it does not count as down.
    pub is_alive: bool,
    /// Whether it accepts messages.
    pub is_leader: bool,
    /// When it answered last.
    pub seen: i64,
    /// Polls in a row that it has missed. The figures are from the time `seen`.
    pub missed: u32,
    /// Its release.
    pub version: String,
    /// The time of its startup.
    pub booted: i64,
    /// Messages stored a second; `None` if the last poll does not tell.
    pub put_rate: Option<f32>,
    /// Messages delivered a second, likewise.
    pub get_rate: Option<f32>,
    /// The last midnight in its time zone; 0 if it does not report that.
    pub midnight: i64,
    /// Messages stored since midnight.
    pub put_today: u64,
    /// Messages delivered since midnight.
    pub get_today: u64,
    /// Part of the disk that is used, 0 to 1.
    pub disk: f32,
    /// Where its log ends, in bytes.
    pub log_end: i64,
    /// Entries that the leader has and it has not; bytes where there is no Raft group.
    pub behind: i64,
    /// Store time of the oldest message.
    pub oldest: i64,
    /// Whether it may not vote until it has caught up.
    pub on_probation: bool,
    /// Whether it only keeps a copy, and never votes.
    pub is_standby: bool,
    /// Of a standby that has answered: the time since it last had everything, in milliseconds.
    pub lag: Option<i64>,
    /// The index of its last entry, as it has reported it.
    #[serde(skip)]
    pub last_entry: i64,
    /// The id in the name servers' last list; `None` for a replica that only its leader knows.
    #[serde(skip)]
    pub listed_id: Option<i64>,
}

impl ReplicaView {
    /// Whether it missed the last poll and does not count as down yet.
    pub fn is_late(&self) -> bool {
        self.is_alive && self.missed > 0
    }

    /// Whether it has not answered for so long that the view drops it, unless a name server lists it.
    fn is_expired(&self, now: i64) -> bool {
        let has_responded = self.seen > 0;
        !self.is_late() && self.listed_id.is_some() && (!has_responded || now - self.seen > UNLISTED_TTL_MS)
    }
}

/// The answers of one process to one poll.
#[derive(Default)]
struct PollReport {
    stats: BTreeMap<String, String>,
    raft: RaftReport,
}

/// Its answer about its Raft group.
#[derive(Default)]
enum RaftReport {
    /// It is in none.
    #[default]
    None,
    /// No answer this time.
    Late,
    Some(Box<RaftStatusBody>),
}

/// Polls once. `last` is the result of the poll before.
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

/// All brokers, from the answers of their processes, and from the last view for those that did not answer.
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
            // Without the answer about Raft, a new process would get a wrong name.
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
        // The leader knows the members best, and after it the replica with the most recent log.
        let Some(status) = own_statuses.max_by_key(|status| (status.ready, status.term, status.last)) else {
            continue;
        };
        name_unresponsive(broker, status);
        if status.ready {
            record_followers(broker, status);
        }
        add_members(broker, status);
    }
    // A broker without any listed replica is dropped, with the members that only its leader knew.
    brokers.retain(|broker| broker.replicas.iter().any(|replica| replica.listed_id.is_some()));
    brokers.iter_mut().for_each(reconcile);
    brokers
}

/// A broker process, listed now or at an earlier poll.
struct BrokerProcess {
    cluster: String,
    broker: String,
    /// The id in a name server's last list; `None` if no name server ever listed it.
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
    let request = RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo).with_ext(MIDNIGHT, "true");
    let stats = fetch::<KVTable>(session, address.clone(), request);
    let raft = fetch::<RaftStatusBody>(session, address, RemotingCommand::request(RequestCode::RaftStatus));
    let (stats, raft) = tokio::join!(stats, raft);
    let raft = match raft {
        Ok(raft) => RaftReport::Some(Box::new(raft)),
        Err(error) if error.as_ref().is_none_or(AdminError::is_unavailable) => RaftReport::Late,
        // A broker without a Raft group refuses this request, and so does RocketMQ's.
        Err(_) => RaftReport::None,
    };
    Some(PollReport { stats: stats.ok()?.table, raft })
}

/// The error is `None` when the answer took too long.
async fn fetch<B: Body>(
    session: &Session,
    address: String,
    request: RemotingCommand,
) -> Result<B, Option<AdminError>> {
    net::Resolver::System.await_first_lookups(&[&address]).await;
    let response = tokio::time::timeout(POLL_TIMEOUT, session.fetch_body(&address, request)).await;
    response.map_err(|_| None)?.map_err(Some)
}

/// The last known state of a process that did not answer this time.
fn unresponsive_view(process: &BrokerProcess, before: Option<&ReplicaView>) -> ReplicaView {
    let before =
        before.map(|before| ReplicaView { lag: None, put_rate: None, get_rate: None, ..before.clone() });
    // The leader reports whether a member is up that no name server lists.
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
        // A follower's writes are copies from its leader, not traffic of producers. A new leader's count still has some.
        put_rate: if is_leader { put_rate.filter(|_| was_leader) } else { Some(0.0) },
        get_rate,
        midnight: number(MIDNIGHT),
        put_today: totals[0].saturating_sub(count("msgPutTotalTodayMorning")),
        get_today: totals[1].saturating_sub(count("msgGetTotalTodayMorning")),
        disk: text("commitLogDiskRatio").parse().unwrap_or_default(),
        log_end: number("commitLogMaxOffset"),
        // As its leader last reported. No leader reports on itself.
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
    // A name server lists a standby for a moment before it joins. A removed one does not learn of its removal.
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
                // Only the leader knows when a member has moved that no name server lists.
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

/// Keeps each replica of a Raft group at the address where it answered last. Two processes that both answer with one id stay.
fn drop_former_addresses(broker: &mut BrokerView) {
    let rank = |replica: &ReplicaView| (replica.seen, replica.listed_id.is_some());
    let all = broker.replicas.clone();
    broker.replicas.retain(|own| all.iter().all(|other| other.name != own.name || rank(other) <= rank(own)));
}

/// One process leads at a time: a process that did not answer stops counting as leader when another reports that it leads.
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

/// Gives the listed replicas that have never responded the names that they have in a member's status.
fn name_unresponsive(broker: &mut BrokerView, status: &RaftStatusBody) {
    for replica in broker.replicas.iter_mut().filter(|replica| replica.seen == 0) {
        // A process that has never answered has not told its id. A follower registers with its number + 1.
        let Some(id) = replica.listed_id else { continue };
        let by_address = status.peers.iter().find(|peer| is_address_of(peer, &replica.address));
        let by_id = || status.peers.iter().find(|peer| peer.node == format!("n{}", id.saturating_sub(1)));
        if let Some(peer) = by_address.or_else(by_id) {
            replica.name.clone_from(&peer.node);
        }
    }
}

/// Adds the members that the view lacks. A member whose broker port its group does not know has the address of its Raft port.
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
