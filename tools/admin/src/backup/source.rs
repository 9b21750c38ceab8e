//! The running broker whose store is copied: where its files are, and up to where its log is immutable.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use daemon::Properties;
use futures_util::future::join_all;
use net::{Network, Resolver};
use protocol::body::{KVTable, RaftStatusBody};
use protocol::header::ViewMessageRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::{Instant, sleep};

use crate::session::Session;

const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct BackupSource<'a> {
    session: &'a Session,
    address: String,
    timeout: Duration,
    /// The broker name.
    pub name: String,
    pub cluster: String,
    /// Identifies the broker across backups: the cluster name, plus the Raft group id or a master's store path. A group
    /// that is bootstrapped again gets a new id, so its backups do not displace the lost group's.
    pub owner: String,
    /// The replica's id, such as `n0`; `None` for a classic master, which is in no Raft group.
    pub node: Option<String>,
    pub root: PathBuf,
    pub log_directory: PathBuf,
    pub disk_limit: DiskLimit,
}

/// The disk usage above which the broker deletes messages before they expire, or refuses sends.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskLimit {
    pub key: &'static str,
    pub percent: u8,
}

pub(super) fn is_local(address: &str) -> bool {
    Resolver::System
        .addresses_blocking(address)
        .into_iter()
        .flatten()
        .any(|address| Network::Tcp.has_ip(address.ip()))
}

impl<'a> BackupSource<'a> {
    /// Reads the broker's configuration. `store` overrides its `storePathRootDir`.
    pub async fn connect(
        session: &'a Session,
        address: String,
        store: Option<&Path>,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        // The same path on this machine may be the store of another replica.
        ensure!(store.is_some() || is_local(&address), "it runs on another machine: run the command there");
        let response = session.call(&address, RemotingCommand::request(RequestCode::GetBrokerConfig)).await?;
        let settings = Properties::parse_bytes(&response.body)?;
        let setting =
            |key: &str| settings.get(key).map(str::trim).with_context(|| format!("it has no setting {key}"));
        ensure!(settings.get("raftElectionTimeoutMax").is_some(), "it is not a Trireme broker");
        let is_replica = setting("enableDLegerCommitLog")? == "true";
        ensure!(
            is_replica || setting("brokerRole")? != "SLAVE",
            "a slave may be missing acknowledged messages: back up its master"
        );
        let name = setting("brokerName")?.to_owned();
        ensure!(
            Path::new(&name).file_name() == Some(name.as_ref()),
            "the broker name {name:?} is not a valid directory name"
        );
        let (configured, log) =
            (Path::new(setting("storePathRootDir")?), Path::new(setting("storePathCommitLog")?));
        ensure!(
            store.is_some() || configured.is_absolute(),
            "its storePathRootDir is relative: name the store with -b and -s"
        );
        let root = store.unwrap_or(configured).to_owned();
        let log_directory =
            log.strip_prefix(configured).map_or_else(|_| log.to_owned(), |inside| root.join(inside));
        check_store_is_locked(&root)?;
        let node = is_replica.then(|| setting("dLegerSelfId")).transpose()?.map(str::to_owned);
        let limit = |key| anyhow::Ok(DiskLimit { key, percent: setting(key)?.parse()? });
        let (delete_limit, reject_limit) =
            (limit("diskSpaceCleanForciblyRatio")?, limit("diskSpaceWarningLevelRatio")?);
        let deletes_first =
            setting("cleanFileForciblyEnable")? == "true" && delete_limit.percent < reject_limit.percent;
        let disk_limit = if deletes_first { delete_limit } else { reject_limit };
        let cluster = setting("brokerClusterName")?.to_owned();
        let owner = if is_replica {
            let status: RaftStatusBody =
                session.fetch_body(&address, RemotingCommand::request(RequestCode::RaftStatus)).await?;
            format!("{cluster} {}", status.group_id)
        } else {
            format!("{cluster} {}", configured.display())
        };
        Ok(Self { session, address, timeout, name, cluster, owner, node, root, log_directory, disk_limit })
    }

    /// Records a complete backup for `rocketmq_backup_age_seconds`. The other replicas record it too, because backups
    /// stop if this machine is lost. A failure is only a warning.
    pub async fn record_backup(&self) {
        let request = || RemotingCommand::request(RequestCode::RecordBackup);
        if self.node.is_some()
            && let Ok(status) = self.status(&self.address).await
        {
            let others = status
                .peers
                .iter()
                .filter(|peer| peer.node != status.node && !peer.broker_address.is_empty());
            join_all(
                others.map(|peer| self.session.call_allowing_error_code(&peer.broker_address, request())),
            )
            .await;
        }
        let response = self.session.call_allowing_error_code(&self.address, request()).await;
        // Discard a permission error, so that a read-only user can still make backups.
        drop(self.session.take_denial());
        let reason = match response {
            Ok(response) if ResponseCode::Success == response.code => return,
            Ok(response) => response.remark.unwrap_or_default(),
            Err(error) => error.to_string(),
        };
        crate::print_stderr(&format!(
            "the backup of {} is complete, but rocketmq_backup_age_seconds does not count it: {reason}\n",
            self.name
        ));
    }

    /// Makes the broker read its log at `position`. A replica repairs any corruption there before it responds.
    pub async fn request_repair(&self, position: u64) -> anyhow::Result<()> {
        let header = ViewMessageRequestHeader { topic: None, offset: i64::try_from(position)? };
        let request = RemotingCommand::request_with(RequestCode::ViewMessageById, &header);
        Ok(self.session.call_allowing_error_code(&self.address, request).await.map(drop)?)
    }

    /// Waits until the replica's rate limit for bulk reads allows the next chunk. Returns false if the broker has no such limit.
    pub async fn reserve_bulk_read(&self) -> bool {
        let request = RemotingCommand::request(RequestCode::ReserveBulkRead);
        self.node.is_some() && self.session.call(&self.address, request).await.is_ok()
    }

    /// Waits until a replica has applied everything that its group has acknowledged, and returns the term (`None` for a
    /// master). During that term, its log is a prefix of the leader's and is not truncated. Fails if old segments are missing.
    pub async fn catch_up(&self) -> anyhow::Result<Option<i64>> {
        if self.node.is_none() {
            return Ok(None);
        }
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.catch_up_once(deadline).await {
                Ok(term) => {
                    // Readiness is not enough: a follower without space for its missing segments also reports it.
                    self.check_complete(&self.status(&self.address).await?).await?;
                    return Ok(Some(term));
                }
                Err(error) if Instant::now() >= deadline => {
                    if let Ok(status) = self.status(&self.address).await {
                        self.check_complete(&status).await?;
                    }
                    return Err(
                        error.context("cannot confirm that the replica has all acknowledged messages")
                    );
                }
                Err(_) => sleep(4 * STATUS_POLL_INTERVAL).await,
            }
        }
    }

    /// Refuses a replica that may be missing its group's oldest segments, and names the complete replicas.
    async fn check_complete(&self, replica: &RaftStatusBody) -> anyhow::Result<()> {
        let Some(reason) = incomplete_reason(&replica.state) else { return Ok(()) };
        let mut complete = Vec::new();
        for peer in replica.peers.iter().filter(|peer| peer.node != replica.node) {
            let status = self.status(&peer.broker_address).await;
            if status.is_ok_and(|status| matches!(status.state.as_str(), "consistent" | "unchecked")) {
                complete.push(format!("{} ({})", peer.node, peer.broker_address));
            }
        }
        let advice = if complete.is_empty() {
            "no complete replica responds, so run mqadmin doctor".to_owned()
        } else {
            format!("run the command on the machine of a complete replica: {}", complete.join(" or "))
        };
        bail!("replica {} is {}, and {reason}; {advice}", replica.node, replica.state)
    }

    async fn catch_up_once(&self, deadline: Instant) -> anyhow::Result<i64> {
        let ready = || RemotingCommand::request(RequestCode::Ready);
        self.session.call(&self.address, ready()).await?;
        let replica = self.status(&self.address).await?;
        let peer =
            replica.peers.iter().find(|peer| peer.node == replica.leader).context("it has no leader")?;
        let address = if replica.leader == replica.node { &self.address } else { &peer.broker_address };
        // A leader is ready only while it holds its lease, so no newer leader has acknowledged anything.
        self.session.call(address, ready()).await?;
        let leader = self.status(address).await?;
        ensure!(leader.ready, "its leader has changed");
        let applied = self.wait_for_applied(leader.last, leader.term, deadline).await?;
        applied.map(|_| leader.term).context("its leader has changed")
    }

    /// A position at or after the log's end at the time of the call, before which the log is immutable; `None` if the
    /// term has ended.
    pub async fn immutable_log_end(&self, term: Option<i64>) -> anyhow::Result<Option<u64>> {
        let Some(term) = term else {
            let request = RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo);
            let info: KVTable = self.session.fetch_body(&self.address, request).await?;
            let end = info.table.get("commitLogMaxOffset").and_then(|end| end.parse().ok());
            return end.map(Some).context("it reports no commitLogMaxOffset");
        };
        // A replica's status lags its files, so catch up with the leader again, which has every entry of the term.
        if self.catch_up().await? != Some(term) {
            return Ok(None);
        }
        let last = self.status(&self.address).await?.last;
        self.wait_for_applied(last, term, Instant::now() + self.timeout).await
    }

    /// Waits until the replica has applied an entry of this term, and returns the applied position; `None` in a later term.
    async fn wait_for_applied(
        &self,
        index: i64,
        term: i64,
        deadline: Instant,
    ) -> anyhow::Result<Option<u64>> {
        loop {
            let status = self.status(&self.address).await?;
            if status.term > term {
                return Ok(None);
            }
            if status.term == term && status.applied >= index {
                return Ok(Some(u64::try_from(status.applied_position)?));
            }
            ensure!(
                Instant::now() < deadline,
                "it has applied only up to entry {} of {index}: see mqadmin raftStatus",
                status.applied
            );
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    async fn status(&self, address: &str) -> anyhow::Result<RaftStatusBody> {
        Ok(self.session.fetch_body(address, RemotingCommand::request(RequestCode::RaftStatus)).await?)
    }
}

/// Refuses a directory that no running broker has locked.
fn check_store_is_locked(root: &Path) -> anyhow::Result<()> {
    let lock = File::open(root.join(store_dir::marker::LOCK));
    let lock = lock.with_context(|| format!("cannot read the store {} as this user", root.display()))?;
    match lock.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Ok(()),
        Err(TryLockError::Error(error)) => Err(error.into()),
        Ok(()) => bail!("no running broker uses {}: name the store with -b and -s", root.display()),
    }
}

/// Why a replica in this state must not be copied.
fn incomplete_reason(state: &str) -> Option<&'static str> {
    match state {
        "incomplete" => Some("is missing the oldest messages of its group"),
        // Its state differs from another replica's. It reports only one state, so these hide `incomplete`.
        "disputed" | "diverged" => Some("may be missing messages of its group"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_that_can_hide_missing_segments_is_refused() {
        assert!(
            ["incomplete", "disputed", "diverged"]
                .into_iter()
                .all(|state| incomplete_reason(state).is_some())
        );
        assert_eq!(["consistent", "unchecked"].map(incomplete_reason), [None; 2]);
    }
}
