//! Repairs corrupt records in a master's log from its slaves (docs/design/storage.md#corruption-and-its-repair).
//!
//! The master finds its slaves through the name servers, and fetches with the client request `VIEW_MESSAGE_BY_ID`, so RocketMQ
//! slaves work too.
//!
//! Invariant: while the master expects a slave (one was connected recently), readers skip a corrupt record only after every slave
//! has responded without an intact copy.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use protocol::body::{Body, ClusterInfo};
use protocol::{RemotingCommand, RequestCode};
use remoting::{DiscardingHandler, RemotingClient};
use store::{MessageStore, StoreError};

use super::connected_slaves::ConnectedSlaves;
use super::expected_slaves::{DISCONNECTED_TTL, ExpectedSlaves, save_slave_count};
use super::log_match_check::{MessageLookup, REQUEST_TIMEOUT, message_at};
use crate::local::LocalLog;

/// How often the master counts its slaves and polls the store for corrupt records that readers have hit.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long all slaves must report a record missing before readers skip it: a slave may not have dispatched it yet.
const MISSING_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between error logs about blocked readers, and the backoff after a disk error in a repair.
const ERROR_BACKOFF: Duration = Duration::from_secs(10);
/// The most bytes of adjacent records in one repair. Each repair copies their whole segment.
const REPAIRED_BYTES_MAX: u64 = 64 << 20;

pub(super) struct SlaveRepairTask {
    log: Arc<LocalLog>,
    connected: Arc<ConnectedSlaves>,
    slave_client: RemotingClient,
    /// A separate client: name servers are not cluster members, and may have other certificates or none.
    name_server_client: RemotingClient,
    /// By position: since when all slaves have reported the record missing.
    missing_since: BTreeMap<u64, Instant>,
    /// When the master last logged that readers wait.
    logged_at: Option<Instant>,
}

/// The slaves to fetch copies from, during one round of repairs.
struct RepairSources {
    /// The ids and addresses of the registered slaves that have not failed in this round.
    responding: BTreeSet<(i64, String)>,
    /// The last slave's failure, for logging.
    failure: Option<String>,
}

impl SlaveRepairTask {
    pub(super) fn new(log: &Arc<LocalLog>, connected: &Arc<ConnectedSlaves>) -> Self {
        let config = log.config.get();
        let client =
            |network| RemotingClient::new(config.client_config(), network, Arc::new(DiscardingHandler));
        Self {
            log: Arc::clone(log),
            connected: Arc::clone(connected),
            slave_client: client(log.network.among_members()),
            name_server_client: client(log.network.clone()),
            missing_since: BTreeMap::new(),
            logged_at: None,
        }
    }

    pub(super) async fn run(mut self) {
        let log = Arc::clone(&self.log);
        let mut count = log.slaves_at_start;
        let mut expected = ExpectedSlaves::new(count, log.runtime.now());
        loop {
            log.runtime.aligned_timer().sleep(INTERVAL).await;
            let before = count;
            count = expected.update(self.connected.count(), log.runtime.now());
            if count != before {
                self.expect_slaves(count).await;
            }
            log.store.retain_for_slaves(if count == 0 {
                u64::MAX
            } else {
                self.connected.replicated_position(count)
            });
            let requested = log.store.take_repair_requests();
            if !requested.is_empty()
                && let Err(error) = self.repair_all(requested, count).await
            {
                tracing::error!(%error, "failed to repair the commit log from a slave; will retry. Check this disk");
                log.runtime.aligned_timer().sleep(ERROR_BACKOFF).await;
            }
        }
    }

    async fn expect_slaves(&self, count: usize) {
        self.log.store.set_repairable(count > 0);
        let directory = Arc::clone(&self.log.directory);
        if let Err(error) = self.log.runtime.run_blocking(move || save_slave_count(&directory, count)).await {
            tracing::warn!(%error, count, "failed to save the number of slaves; after a restart, reads may skip a corrupt message before a slave has connected");
        }
    }

    async fn repair_all(&mut self, requested: BTreeSet<u64>, expected: usize) -> Result<(), StoreError> {
        let mut sources = RepairSources { responding: self.registered_slaves().await, failure: None };
        let mut repaired_to = 0;
        for position in requested {
            if position < repaired_to.max(self.log.store.commit_log_min()) {
                continue;
            }
            match self.repair(position, &mut sources).await? {
                Some(end) => {
                    repaired_to = end;
                    self.missing_since.remove(&position);
                }
                None => self.wait_or_give_up(position, &sources, expected),
            }
        }
        Ok(())
    }

    /// Replaces the run of corrupt records that starts at `position`. Returns the end of the repaired part, or `None`
    /// if no slave sent the first record.
    async fn repair(&self, position: u64, sources: &mut RepairSources) -> Result<Option<u64>, StoreError> {
        let mut corrupt_range = self.with_store(move |store| store.corrupt_range_at(position)).await?;
        let mut copies = Vec::new();
        while !corrupt_range.is_empty()
            && corrupt_range.start - position < REPAIRED_BYTES_MAX
            && let Some(copy) = self.fetch(&corrupt_range, sources).await?
        {
            let at = corrupt_range.start;
            corrupt_range.start += copy.len() as u64;
            copies.push((at, copy));
        }
        let messages = copies.len();
        if messages == 0 {
            return Ok(None);
        }
        self.with_store(move |store| store.repair(&copies)).await?;
        tracing::error!(
            position,
            messages,
            "repaired corruption in the commit log from a slave. Check this disk"
        );
        Ok(Some(corrupt_range.start))
    }

    /// Fetches an intact copy of the first record in the range. A slave that fails is skipped for the rest of the
    /// round.
    async fn fetch(
        &self,
        corrupt_range: &Range<u64>,
        sources: &mut RepairSources,
    ) -> Result<Option<Bytes>, StoreError> {
        for slave in sources.responding.clone() {
            let address = &slave.1;
            let failure = match message_at(&self.slave_client, address, corrupt_range.start).await {
                Some(MessageLookup::Found(copy)) => {
                    let corrupt_range = corrupt_range.clone();
                    let checked = copy.clone();
                    if self.with_store(move |store| store.is_intact_copy(&corrupt_range, &checked)).await? {
                        return Ok(Some(copy));
                    }
                    continue;
                }
                Some(MessageLookup::NotFound) => continue,
                Some(MessageLookup::Refused) => format!(
                    "the slave {address} rejects the master's request. Set the master's \
                     innerClientAuthenticationCredentials to a super user of that slave"
                ),
                None => {
                    format!("the slave {address} does not respond. Start it, or open its port to the master")
                }
            };
            sources.failure = Some(failure);
            sources.responding.remove(&slave);
        }
        Ok(None)
    }

    /// Decides whether readers keep waiting for a record that no slave has sent.
    fn wait_or_give_up(&mut self, position: u64, sources: &RepairSources, expected: usize) {
        let now = self.log.runtime.now();
        let responding: BTreeSet<i64> = sources.responding.iter().map(|(id, _)| *id).collect();
        if sources.failure.is_none() && responding.len() >= expected {
            if now >= *self.missing_since.entry(position).or_insert(now) + MISSING_TIMEOUT {
                tracing::error!(position, "a message is corrupt, and no slave has an intact copy");
                self.missing_since.remove(&position);
                self.log.store.mark_unrepairable(position);
            }
            return;
        }
        self.missing_since.remove(&position);
        if self.logged_at.is_none_or(|at| now >= at + ERROR_BACKOFF) {
            self.logged_at = Some(now);
            let missing = format!(
                "the name servers know {} of this master's {expected} slaves. Start the missing slave",
                responding.len()
            );
            tracing::error!(
                position,
                "a message is corrupt, and its readers wait for a slave's copy: {}. The master stops waiting for a slave \
                 that has been disconnected for {} minutes",
                sources.failure.as_ref().unwrap_or(&missing),
                DISCONNECTED_TTL.as_secs() / 60,
            );
        }
    }

    /// The ids and addresses of this master's slaves, as far as any name server knows them.
    async fn registered_slaves(&self) -> BTreeSet<(i64, String)> {
        let config = self.log.config.get();
        let name_servers = config.resolve_name_servers(&self.log.network).await;
        let responses =
            join_all(name_servers.iter().map(|name_server| self.fetch_registered_brokers(name_server))).await;
        responses.into_iter().flatten().flatten().filter(|(id, _)| *id != 0).collect()
    }

    async fn fetch_registered_brokers(&self, name_server: &str) -> Option<BTreeMap<i64, String>> {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
        let response = self.name_server_client.call(name_server, request, REQUEST_TIMEOUT).await.ok()?;
        let mut brokers = ClusterInfo::decode(&response.body).ok()?.broker_addr_table;
        Some(brokers.remove(&*self.log.identity.broker)?.broker_addrs)
    }

    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&MessageStore) -> T + Send + 'static,
    ) -> T {
        let store = Arc::clone(&self.log.store);
        self.log.runtime.run_blocking(move || work(&store)).await
    }
}
