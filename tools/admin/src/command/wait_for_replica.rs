//! `waitForReplica`: blocks until a replica has caught up, for rolling restarts. Trireme only.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use daemon::Properties;
use protocol::body::RaftStatusBody;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use raft_rules::Quorum;
use remoting::RemotingError;
use tokio::time::{Instant, sleep};

use crate::command_context::{Command, CommandContext};
use crate::error::AdminError;
use crate::options::Opt;
use crate::topic_brokers::is_transient;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a ready replica may still be applying its log, and so have stale passwords.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// The default timeout without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// The default timeout in total. Matches the Helm chart's limit for a start.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(6 * 3_600);
/// The file that sets `MQBROKER_OPTIONS` for the broker's systemd unit.
const OPTIONS_FILE: &str = "/etc/default/mqbroker";

pub(crate) const COMMAND: Command = Command {
    name: "waitForReplica",
    about: "Wait until a replica votes and has caught up with its leader.",
    options: &[
        Opt {
            is_positional: true,
            ..Opt::process("b", "brokerAddr", "address of the replica [default: all on this machine]")
        },
        Opt::flag("", "others", "wait until the other voters are a majority without it"),
        Opt::value("t", "timeout", "timeout in seconds [default: 600 without progress, 6 hours in total]"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let addresses = match ctx.args.value("b") {
        Some(address) => vec![address.to_owned()],
        None => local_replicas().context("cannot find the replicas of this machine, so name one with -b")?,
    };
    let timeout = ctx.args.number("t")?.map(Duration::from_secs);
    for address in &addresses {
        if ctx.args.has("others") {
            wait_for_others(&mut ctx, address, timeout.unwrap_or(STALL_TIMEOUT)).await?;
        } else {
            wait(&mut ctx, address, timeout).await?;
        }
    }
    Ok(())
}

/// The address of each replica that `MQBROKER_OPTIONS` starts. The variable overrides the file of the systemd unit.
fn local_replicas() -> anyhow::Result<Vec<String>> {
    let read = |path: &str| -> anyhow::Result<Properties> {
        Ok(Properties::parse_bytes(&std::fs::read(path).with_context(|| format!("cannot read {path}"))?)?)
    };
    let mut options = std::env::var("MQBROKER_OPTIONS").ok();
    if options.is_none() && std::path::Path::new(OPTIONS_FILE).exists() {
        options = read(OPTIONS_FILE)?.remove("MQBROKER_OPTIONS");
    }
    let options = options.as_deref().unwrap_or("-c /etc/trireme/broker.conf").replace(['"', '\'', '='], " ");
    let words = Vec::from_iter(options.split_whitespace());
    let mut addresses = Vec::new();
    for pair in words.windows(2).filter(|pair| matches!(pair[0], "-c" | "--configFile")) {
        let mut settings = read(pair[1])?;
        words.windows(3).filter(|set| set[0] == "--set").for_each(|set| settings.insert(set[1], set[2]));
        let value = |key: &str| settings.get(key).map(str::trim).filter(|value| !value.is_empty());
        let host = match value("bindAddress") {
            None | Some("0.0.0.0" | "::") => "127.0.0.1".to_owned(),
            Some(ip) if ip.contains(':') => format!("[{ip}]"),
            Some(ip) => ip.to_owned(),
        };
        if value("dLegerPeers").is_some() {
            addresses.push(format!("{host}:{}", value("listenPort").unwrap_or("10911")));
        }
    }
    ensure!(!addresses.is_empty(), "no file in MQBROKER_OPTIONS has dLegerPeers");
    Ok(addresses)
}

async fn wait_for_others(
    ctx: &mut CommandContext<'_>,
    address: &str,
    timeout: Duration,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    while let Some(reason) = reason_not_to_stop(ctx, address).await? {
        ensure!(Instant::now() < deadline, "do not stop {address}: {reason}. See mqadmin raftStatus");
        sleep(POLL_INTERVAL).await;
    }
    writeln!(ctx.out, "{address} can be stopped.")?;
    Ok(())
}

/// Why stopping the replica could cost its group the quorum. Only voters that report ready count.
async fn reason_not_to_stop(ctx: &CommandContext<'_>, address: &str) -> Result<Option<String>, AdminError> {
    let replica = match status(ctx, address).await {
        Ok(replica) => replica,
        // Stopping a replica that is already down changes nothing.
        Err(AdminError::Remoting(RemotingError::Connect { source, .. }))
            if source.kind() == ErrorKind::ConnectionRefused =>
        {
            return Ok(None);
        }
        Err(error) if is_transient(&error) => return Ok(Some(error.to_string())),
        Err(error) => return Err(error),
    };
    let voters = Vec::from_iter(replica.peers.iter().filter(|peer| peer.is_voter));
    let mut ready = 0;
    for peer in voters.iter().filter(|peer| peer.node != replica.node && !peer.broker_address.is_empty()) {
        let response =
            ctx.session.call(&peer.broker_address, RemotingCommand::request(RequestCode::Ready)).await;
        ready += usize::from(response.is_ok());
    }
    let reason = format!("without it, {} has only {ready} of {} voters ready", replica.group, voters.len());
    Ok((!voters.is_empty() && !Quorum::for_voters(voters.len()).is_met_by(ready)).then_some(reason))
}

async fn wait(ctx: &mut CommandContext<'_>, address: &str, timeout: Option<Duration>) -> anyhow::Result<()> {
    let mut deadline = ProgressDeadline::new(timeout, Instant::now());
    let (mut target_index, mut report_at) = (None, Instant::now() + REPORT_INTERVAL);
    // Assume recent lag: the replica may have become ready just before the first request, and still have stale users.
    let (mut was_refused, mut last_lagging_at) = (false, ctx.session.has_credentials().then(Instant::now));
    loop {
        if ctx.session.has_credentials() && is_not_ready_yet(ctx, address).await {
            last_lagging_at = Some(Instant::now());
        }
        let may_have_stale_users = last_lagging_at.is_some_and(|at: Instant| at.elapsed() < APPLY_TIMEOUT);
        // Expect transient errors: the replica may be starting, or briefly have no leader.
        let replica = status(ctx, address).await;
        deadline.record_progress(&replica, Instant::now());
        let reason = match async { fetch_last_indexes(ctx, &replica?).await }.await {
            Ok(Some(progress)) => match *target_index.get_or_insert(progress.leader) - progress.replica {
                ..=0 => break,
                missing => format!("it is missing {missing} log entries"),
            },
            Ok(None) => "it has no vote or no leader".to_owned(),
            Err(error) if is_transient(&error) && !error.has_code(ResponseCode::SystemError) => {
                error.to_string()
            }
            // A replica knows the users of its group only when it has caught up.
            Err(error) if error.has_code(ResponseCode::NoPermission) && may_have_stale_users => {
                if !std::mem::replace(&mut was_refused, true) {
                    report_at = Instant::now();
                }
                error.to_string()
            }
            Err(error) => return Err(error.into()),
        };
        if Instant::now() >= deadline.at {
            bail!("timed out waiting for {address} to catch up: see mqadmin raftStatus ({reason})");
        }
        if Instant::now() >= report_at {
            crate::print_stderr(&format!("waiting for {address}: {reason}\n"));
            report_at = Instant::now() + REPORT_INTERVAL;
        }
        sleep(POLL_INTERVAL).await;
    }
    ctx.session.take_denial();
    writeln!(ctx.out, "{address} has caught up.")?;
    Ok(())
}

struct ProgressDeadline {
    at: Instant,
    /// The upper bound for `at`.
    limit: Instant,
    /// The last log index that the replica has reported.
    last_index: Option<i64>,
}

impl ProgressDeadline {
    fn new(timeout: Option<Duration>, now: Instant) -> Self {
        Self {
            at: now + timeout.unwrap_or(STALL_TIMEOUT),
            limit: now + timeout.unwrap_or(TOTAL_TIMEOUT),
            last_index: None,
        }
    }

    /// Extends a default deadline while the replica is opening its store, or its log grows.
    fn record_progress(&mut self, status: &Result<RaftStatusBody, AdminError>, now: Instant) {
        let has_progress = match status {
            Ok(status) => self.last_index.replace(status.last) != Some(status.last),
            Err(error) => error.has_code(ResponseCode::ServiceNotAvailable),
        };
        if has_progress {
            self.at = (now + STALL_TIMEOUT).clamp(self.at, self.limit);
        }
    }
}

/// Needs no credentials.
async fn is_not_ready_yet(ctx: &CommandContext<'_>, address: &str) -> bool {
    let response = ctx.session.call(address, RemotingCommand::request(RequestCode::Ready)).await;
    response.is_err_and(|error| is_transient(&error))
}

#[derive(Debug, PartialEq, Eq)]
struct LastIndexes {
    replica: i64,
    leader: i64,
}

/// The replica's progress; `None` while it has no leader or no vote.
async fn fetch_last_indexes(
    ctx: &CommandContext<'_>,
    replica: &RaftStatusBody,
) -> Result<Option<LastIndexes>, AdminError> {
    if replica.leader == replica.node {
        return Ok(indexes_at_leader(replica, &replica.node));
    }
    let leader = replica.peers.iter().find(|peer| peer.node == replica.leader);
    let Some(leader) = leader.filter(|leader| !leader.broker_address.is_empty()) else { return Ok(None) };
    Ok(indexes_at_leader(&status(ctx, &leader.broker_address).await?, &replica.node))
}

async fn status(ctx: &CommandContext<'_>, address: &str) -> Result<RaftStatusBody, AdminError> {
    ctx.session.fetch_body(address, RemotingCommand::request(RequestCode::RaftStatus)).await
}

/// The progress of one member, as its leader reports it. `None` for a joining or unreachable one, or an unready leader.
fn indexes_at_leader(leader: &RaftStatusBody, node: &str) -> Option<LastIndexes> {
    let member =
        leader.peers.iter().find(|peer| peer.node == node && peer.matched >= 0 && peer.alive != "no");
    let member = member.filter(|peer| peer.is_voter || peer.is_standby)?;
    leader.ready.then_some(LastIndexes { replica: member.matched, leader: leader.last })
}

#[cfg(test)]
mod tests {
    use protocol::body::RaftPeerStatus;

    use super::*;

    #[test]
    fn a_replica_counts_only_with_a_vote_and_at_a_leader_that_serves() {
        let peer = |node: &str, matched, is_voter| RaftPeerStatus {
            node: node.to_owned(),
            matched,
            is_voter,
            ..RaftPeerStatus::default()
        };
        let mut leader = RaftStatusBody {
            ready: true,
            last: 9,
            peers: vec![peer("n0", 9, true), peer("n1", 7, true), peer("n2", 9, false), peer("n3", -1, true)],
            ..RaftStatusBody::default()
        };
        assert_eq!(indexes_at_leader(&leader, "n0"), Some(LastIndexes { replica: 9, leader: 9 }));
        assert_eq!(indexes_at_leader(&leader, "n1"), Some(LastIndexes { replica: 7, leader: 9 }));
        assert_eq!(indexes_at_leader(&leader, "n2"), None);
        assert_eq!(indexes_at_leader(&leader, "n3"), None);
        leader.ready = false;
        assert_eq!(indexes_at_leader(&leader, "n0"), None);
    }

    #[test]
    fn the_default_timeout_counts_from_the_last_progress() {
        let started_at = Instant::now();
        let at = |seconds| started_at + Duration::from_secs(seconds);
        let refused = |code: ResponseCode| Err(AdminError::refused("a:1", RemotingCommand::response(code)));
        let has = |last| Ok(RaftStatusBody { last, ..RaftStatusBody::default() });
        let mut default = ProgressDeadline::new(None, started_at);
        let mut fixed = ProgressDeadline::new(Some(Duration::from_secs(5)), started_at);
        for (now, status, expected) in [
            (100, refused(ResponseCode::SystemBusy), 600),
            (500, refused(ResponseCode::ServiceNotAvailable), 1_100),
            (1_000, has(7), 1_600),
            (1_200, has(7), 1_600),
            (1_500, has(8), 2_100),
            (21_500, has(9), 21_600),
        ] {
            default.record_progress(&status, at(now));
            fixed.record_progress(&status, at(now));
            assert_eq!((default.at, fixed.at), (at(expected), at(5)), "at {now} s");
        }
    }
}
