//! `mqbroker --beginNewGroup`: restarts a Raft group from one stopped replica's store (a take-over). The group gets a higher
//! generation, which retires the old members (docs/design/membership.md#take-over).
//!
//! Invariant: unless forced, the command changes no store whose group still serves, or has a live quorum, a more up-to-date
//! replica or a later generation. With several stores, all must pass their checks before any is bootstrapped.

use std::sync::Arc;
use std::time::Duration;

use daemon::command::print_line;
use daemon::tls::TlsFiles;
use futures_util::future::{BoxFuture, join_all};
use protocol::body::{Body, ClusterInfo, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use raft_rules::{DiagnosisCause, KnownGroup, TakeOverRefusalReason};
use remoting::{DiscardingHandler, RemotingClient};
use store_dir::{LockedStoreDir, WritableStoreDir};

use crate::config::Config;
use crate::error::BrokerError;
use crate::log::OperationError;
use crate::log::raft::{
    NewGroupInfo, NewGroupParams, TakeOver, TakeOverMode, TakeOverRefusal, plan_take_over,
};
use crate::metadata::name_server::group_report::{group_query, parse_known_group};
use crate::parts::migrations::LegacyFormat;
use crate::server::broker::StartParams;
use crate::store_config::store_config;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const MASTER_ID: i64 = 0;
/// Printed by every restore and take-over (docs/design/consumers.md#when-the-log-loses-its-end).
pub(crate) const OWN_OFFSETS_WARNING: &str = "Consumers that keep their own offsets (broadcasting and pull consumers) can skip new messages: \
     stop them now, and start them without those offsets before producers send again.";
/// Printed by every take-over, because it cannot tell a network partition from a lost site.
const DRILL_WARNING: &str = "The old group stops when it learns of this take-over. A safe drill uses a copy of the store, with dLegerPeers and a name \
     server of its own: see docs/second-site.md. If this was a drill on the real store, undo it before the sites can reach each \
     other: stop every broker of this site, move their stores away, and run mqadmin forgetBroker -b with each broker name.";
/// Printed if most of the log is still unchecked for corruption, because its repair may need the other replicas' stores.
const PENDING_CHECK_NOTICE: &str = "It checks its log while it serves, and repairs it from the other replicas. Run those that still have \
     their stores until mqadmin raftStatus shows that they have retired. ";

/// The options of the command.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecoveryOptions {
    /// Whether the store takes over regardless of the other members' responses.
    pub force: bool,
    /// Whether a retired store (one superseded by a later generation) becomes a separate group, instead of taking over.
    pub rescue: bool,
    /// Whether corrupt entries are discarded.
    pub salvage: bool,
}

/// Why a store was not bootstrapped as a new group.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the error texts document the variants")]
pub enum RecoveryError {
    #[error("{name} is unchanged: {reason}")]
    Refused { name: String, reason: TakeOverRefusalReason },
    #[error(
        "{name} is unchanged: its leader {address} serves, so the group needs no recovery. For a drill, give this store name servers \
         of its own. --force takes the broker name from that leader"
    )]
    LeaderAlive { name: String, address: String },
    #[error("{name} is unchanged: {reason}. Start this replica again{}", next_step.as_ref().map(|next_step| format!(". Then {next_step}")).unwrap_or_default())]
    NotNeeded { name: String, reason: TakeOverRefusalReason, next_step: Option<String> },
    #[error("no configuration file has brokerName={0}")]
    UnknownName(String),
    #[error("--force with several configuration files needs --brokerName")]
    ForceNeedsBrokerName,
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

/// The result of a forced recovery, and the Raft group that each name server knew under the broker name.
#[derive(Debug)]
pub(crate) struct RecoveryReport {
    pub(crate) recovered: NewGroupInfo,
    known_groups: Vec<(String, KnownGroup)>,
}

/// Runs the command for these brokers, or only for the named one. Skips healthy groups, and fails if it has recovered none.
pub(crate) fn run(
    starts: &[StartParams],
    only: Option<&str>,
    options: RecoveryOptions,
) -> Result<(), RecoveryError> {
    // Each segment that is read stays open.
    daemon::raise_open_files_limit();
    let is_selected = |start: &&StartParams| only.is_none_or(|name| name == &*start.config.identity().broker);
    let starts: Vec<&StartParams> = starts.iter().filter(is_selected).collect();
    if options.force && starts.len() > 1 {
        return Err(RecoveryError::ForceNeedsBrokerName);
    }
    let (io_runtime, mut planned) = (build_runtime()?, Vec::new());
    let mut skipped = RecoveryError::UnknownName(only.unwrap_or_default().to_owned());
    let stop = |error: RecoveryError| {
        if starts.len() > 1 {
            print_line("No store has started a new group. --brokerName selects a single one.");
        }
        error
    };
    for start in &starts {
        match io_runtime.block_on(Box::pin(plan(start, None, options))) {
            Ok(recovery) => planned.push(recovery),
            Err(
                healthy @ (RecoveryError::LeaderAlive { .. }
                | RecoveryError::NotNeeded {
                    reason: TakeOverRefusalReason::LiveMajority { .. },
                    ..
                }),
            ) => {
                if starts.len() > 1 {
                    print_line(&healthy.to_string());
                }
                skipped = healthy;
            }
            Err(error) => return Err(stop(error)),
        }
    }
    if planned.is_empty() {
        return Err(skipped);
    }
    let _entered = io_runtime.enter();
    let checked: Result<Vec<_>, _> =
        planned.into_iter().map(|recovery| recovery.check_log(options, false)).collect();
    let mut names = Vec::new();
    let mut is_unchecked = false;
    for recovery in checked.map_err(stop)? {
        let start = recovery.start;
        let report = recovery.bootstrap()?;
        describe(start, &report).iter().for_each(|line| print_line(line));
        is_unchecked |= report.recovered.is_unchecked;
        names.push(start.config.identity().broker.to_string());
    }
    if !options.rescue {
        print_line(OWN_OFFSETS_WARNING);
        print_line(DRILL_WARNING);
        let first = if is_unchecked { PENDING_CHECK_NOTICE } else { "" };
        print_line(&format!(
            "Start this broker. {first}Move the stores of the other replicas of {} away, and start them: those in dLegerPeers join, \
             and mqadmin addReplica adds others, with --standby for a standby",
            names.join(", ")
        ));
    }
    Ok(())
}

fn build_runtime() -> Result<tokio::runtime::Runtime, BrokerError> {
    let io_runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    io_runtime.map_err(|source| BrokerError::Threads { what: "the network", source: Arc::new(source) })
}

/// Checks with the name servers and members that a store may bootstrap a new group. Call outside any runtime.
pub(crate) fn check_blocking(start: &StartParams) -> Result<(), RecoveryError> {
    build_runtime()?.block_on(Box::pin(plan(start, None, RecoveryOptions::default()))).map(drop)
}

/// Recovers the store that a restore has just copied, and still has locked. With `is_copy_checked`, its log is known to be
/// intact, and is not read again. Call outside any runtime.
pub(crate) fn recover_blocking(
    start: &StartParams,
    writable_dir: &WritableStoreDir,
    options: RecoveryOptions,
    is_copy_checked: bool,
) -> Result<RecoveryReport, RecoveryError> {
    build_runtime()?.block_on(Box::pin(recover(start, Some(writable_dir), options, is_copy_checked)))
}

/// What `mqbroker --beginNewGroup` does for one store, without its output. Returns the new generation.
pub fn force_recovery(
    start: &StartParams,
    options: RecoveryOptions,
) -> BoxFuture<'_, Result<u64, RecoveryError>> {
    Box::pin(async move { Ok(recover(start, None, options, false).await?.recovered.identity.generation) })
}

async fn recover(
    start: &StartParams,
    writable_dir: Option<&WritableStoreDir>,
    options: RecoveryOptions,
    is_copy_checked: bool,
) -> Result<RecoveryReport, RecoveryError> {
    plan(start, writable_dir, options).await?.check_log(options, is_copy_checked)?.bootstrap()
}

struct RecoveryPlan<'a, Store> {
    start: &'a StartParams,
    take_over: TakeOver<Store>,
    known_groups: Vec<(String, KnownGroup)>,
}

impl<'a> RecoveryPlan<'a, LockedStoreDir> {
    fn check_log(
        self,
        options: RecoveryOptions,
        is_copy_checked: bool,
    ) -> Result<RecoveryPlan<'a, WritableStoreDir>, RecoveryError> {
        let Self { start, take_over, known_groups } = self;
        let name = start.config.identity().broker.to_string();
        let checked = take_over
            .check_log(options.salvage.then_some(print_line as fn(&str)), is_copy_checked)
            .map_err(BrokerError::from)?;
        Ok(RecoveryPlan {
            start,
            take_over: checked.map_err(|reason| RecoveryError::Refused { name, reason })?,
            known_groups,
        })
    }
}

impl RecoveryPlan<'_, WritableStoreDir> {
    fn bootstrap(self) -> Result<RecoveryReport, RecoveryError> {
        Ok(RecoveryReport {
            recovered: self.take_over.start_group().map_err(BrokerError::from)?,
            known_groups: self.known_groups,
        })
    }
}

/// Queries the name servers, locks the store, and polls the members.
async fn plan<'a>(
    start: &'a StartParams,
    writable_dir: Option<&WritableStoreDir>,
    options: RecoveryOptions,
) -> Result<RecoveryPlan<'a, LockedStoreDir>, RecoveryError> {
    let StartParams { config, disk, runtime, network, .. } = start;
    let name = config.identity().broker.to_string();
    let mode = match options {
        RecoveryOptions { rescue: true, .. } => TakeOverMode::Rescue,
        RecoveryOptions { force: true, .. } => TakeOverMode::Forced,
        _ => TakeOverMode::Normal,
    };
    let network = TlsFiles::open(&config.tls).map_err(BrokerError::from)?.apply_to(network);
    let client = RemotingClient::new(config.client_config(), network.clone(), Arc::new(DiscardingHandler));
    // A slow lookup must not make a running server look dead.
    let peers = config.raft.peer_list().unwrap_or_default().into_iter().map(|peer| peer.address);
    let addresses: Vec<String> = peers.chain(config.name_servers()).collect();
    network.resolver().await_first_lookups(&addresses).await;
    let servers = config.resolve_name_servers(&network).await;
    let responses = join_all(servers.iter().map(|server| query_name_server(&client, config, server))).await;
    client.stop().await;
    let mut known_groups = Vec::new();
    for (server, (group, leader)) in servers.into_iter().zip(responses) {
        if let Some(address) = leader.filter(|_| mode == TakeOverMode::Normal) {
            return Err(RecoveryError::LeaderAlive { name, address });
        }
        known_groups.extend(group.map(|group| (server, group)));
    }
    // Lock only now, so that a healthy group is skipped even though its running replica holds the lock.
    let directory = match writable_dir {
        Some(writable_dir) => writable_dir.reload(),
        None => LockedStoreDir::lock(disk, store_config(config))
            .map_err(OperationError::from)
            .map_err(BrokerError::from)?,
    };
    let parts = NewGroupParams {
        config,
        runtime,
        network: &network.among_members(),
        // Reads logs of the first release.
        legacy_format: &LegacyFormat::new(config),
        known_generation: known_groups.iter().map(|(_, group)| group.identity.generation).max().unwrap_or(0),
        allows_salvage: options.salvage,
    };
    let planned = plan_take_over(directory, parts, mode).await.map_err(BrokerError::from)?;
    Ok(RecoveryPlan { start, take_over: planned.map_err(|refused| refusal(name, refused))?, known_groups })
}

/// Converts a refusal to an error, with the diagnosis if the group can recover without a take-over.
fn refusal(name: String, TakeOverRefusal { reason, diagnosis }: TakeOverRefusal) -> RecoveryError {
    if !matches!(
        reason,
        TakeOverRefusalReason::LiveMajority { .. } | TakeOverRefusalReason::BetterSurvivor { .. }
    ) {
        return RecoveryError::Refused { name, reason };
    }
    let next_step = diagnosis
        .filter(|diagnosis| diagnosis.cause != DiagnosisCause::Electing)
        .map(|diagnosis| diagnosis.to_string());
    RecoveryError::NotNeeded { name, reason, next_step }
}

/// Queries a name server for the Raft group under this broker name, and for the address of a leader that still serves.
async fn query_name_server(
    client: &RemotingClient,
    config: &Config,
    server: &str,
) -> (Option<KnownGroup>, Option<String>) {
    let identity = config.identity();
    let Ok(response) = client.call(server, group_query(config, &identity, None), RESPONSE_TIMEOUT).await
    else {
        return (None, None);
    };
    let info = fetch::<ClusterInfo>(client, server, RequestCode::GetBrokerClusterInfo).await;
    let listed = info.and_then(|mut info| {
        info.broker_addr_table.remove(&*identity.broker)?.broker_addrs.remove(&MASTER_ID)
    });
    let mut leader = None;
    if let Some(address) = listed {
        let status = fetch::<RaftStatusBody>(client, &address, RequestCode::RaftStatus).await;
        leader = status.is_some_and(|status| status.ready).then_some(address);
    }
    // A forgotten group is one for which an operator has run `mqadmin forgetBroker`.
    (parse_known_group(&response).flatten().filter(|group| !group.is_forgotten), leader)
}

async fn fetch<T: Body>(client: &RemotingClient, address: &str, code: RequestCode) -> Option<T> {
    let response =
        client.call_after_lookup(address, RemotingCommand::request(code), RESPONSE_TIMEOUT).await.ok()?;
    (ResponseCode::Success == response.code).then(|| T::decode(&response.body).ok())?
}

/// The report for the operator: what the new group contains, and what is lost.
pub(crate) fn describe(
    start: &StartParams,
    RecoveryReport { recovered, known_groups }: &RecoveryReport,
) -> Vec<String> {
    let NewGroupInfo { entries, identity, is_rescue, last_message_ms, .. } = *recovered;
    let name = start.config.identity().broker;
    let mut lines =
        vec![format!("The store of {name} starts a new group with {entries} entries: {identity}.")];
    let stored = last_message_ms.and_then(|ms| Some((ms, jiff::Timestamp::from_millisecond(ms).ok()?)));
    lines.push(match stored {
        Some((ms, at)) => {
            let ago = jiff::SignedDuration::from_secs((start.runtime.unix_ms() - ms).max(0) / 1000);
            format!("Its last message was stored at {at:.0}, {ago:#} ago. Messages that the group acknowledged after that are lost.")
        }
        None => "Its Raft log has no message.".to_owned(),
    });
    if is_rescue {
        lines.push("The store was superseded, so this is a separate group: give it name servers and a bucket prefix of its own.".to_owned());
        lines.push(
            "Retention deletes nothing while the broker starts with the file raft/rescue in its store."
                .to_owned(),
        );
        return lines;
    }
    for (server, KnownGroup { identity: other_identity, committed, .. }) in known_groups {
        // `restored_in` is the last generation that started from a copy of a store.
        if other_identity.differs_from(identity) && identity.restored_in <= other_identity.generation {
            lines.push(format!(
                "Name server {server} assigns the broker name to {other_identity}: stop that group. If it keeps the name, run mqadmin forgetBroker -b {name}"
            ));
        } else if committed.index >= entries {
            lines.push(format!(
                "Name server {server} saw at least {} more entries.",
                committed.index + 1 - entries
            ));
        }
    }
    lines
}
