//! Copies the master's metadata tables to a slave: every table that RocketMQ has a file for, and some of our own.
//!
//! The slave fetches them when the master becomes known, and then every 10 s. Each table has its own request, so one
//! refusal does not block the others. The tables are persisted for a restart as master. Source: RocketMQ
//! `SlaveSynchronize`. Offsets committed at the slave while the master was down are first pushed to the master.
//!
//! Invariant: a table that refers to messages, such as the delay progress, is installed only once the slave has the
//! master's log as of the fetch. Otherwise a promoted slave would skip messages that it never received.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use daemon::{Shutdown, Tasks};
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use remoting::{Connection, Handler, RemotingClient, RemotingError};
use tokio::sync::watch;

use super::log_match_check::{MessageLookup, have_diverged, log_range, message_at};
use super::master_queue_ends::MasterQueueEnds;
use super::role::SlaveRole;
use super::slave::SlaveStatus;
use crate::local::LocalLog;
use crate::local::state_files::SyncedTable;
use crate::state::{TableFile, TableId};

/// Source: RocketMQ 4.9.7 `BrokerController.handleSlaveSynchronize`.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// The delay after a table could not be copied.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a slave checks whether its log has reached the position that a table needs.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Source: RocketMQ `BrokerOuterAPI.getAllTopicConfig`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

const REFUSED_MESSAGE: &str = "the master denies this slave access to metadata that it needs if promoted: set \
    innerClientAuthenticationCredentials to an account of the master, or add this host to its globalWhiteRemoteAddresses";

/// Refuses all requests: a master sends its slaves none.
#[derive(Debug)]
struct RejectAllHandler;

impl Handler for RejectAllHandler {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..).filter(|request| !request.is_oneway()) {
            let refusal = RemotingCommand::response(ResponseCode::RequestCodeNotSupported);
            connection.send(refusal.answers(&request));
        }
    }
}

struct PendingTables {
    master: String,
    /// The tables refer only to messages before this position.
    until: u64,
    tables: Vec<(SyncedTable, Bytes)>,
}

struct TableUnavailable;

pub(super) struct StateSync {
    log: Arc<LocalLog>,
    client: RemotingClient,
    status: Arc<SlaveStatus>,
    /// Whether the master was missing messages of this slave in the last round.
    master_had_lost_messages: AtomicBool,
}

impl StateSync {
    pub(super) fn start(tasks: &Tasks, log: &Arc<LocalLog>, role: &SlaveRole) {
        let address = role.address();
        let status = Arc::clone(&role.status);
        let client = RemotingClient::new(
            log.config.get().client_config(),
            log.network.among_members(),
            Arc::new(RejectAllHandler),
        );
        let sync =
            Self { log: Arc::clone(log), client, status, master_had_lost_messages: AtomicBool::new(false) };
        tasks.spawn("state sync", move |shutdown| async move { sync.run(address, shutdown).await });
    }

    async fn run(self, mut address: watch::Receiver<Option<String>>, shutdown: Shutdown) {
        // Log an outage of the master once, not every second.
        let mut was_complete = true;
        let mut fetched = None;
        let mut queue_ends = MasterQueueEnds::new(&self.log.store, &self.log.runtime);
        loop {
            let master = address.borrow_and_update().clone();
            let delay = tokio::select! {
                biased;
                () = shutdown.requested() => return,
                is_complete = self.fetch_all(master.as_deref(), was_complete, &mut fetched, &mut queue_ends) => {
                    was_complete = is_complete;
                    if is_complete { SYNC_INTERVAL } else { RETRY_DELAY }
                }
            };
            tokio::select! {
                biased;
                () = shutdown.requested() => return,
                // The sender lives as long as the log does.
                _ = address.changed() => {}
                () = tokio::time::sleep(delay) => {}
                () = self.wait_for_local_changes() => {}
                () = self.install_when_caught_up(&mut fetched) => {}
            }
        }
    }

    /// Fetches every table. Returns false if one is missing, and logs that if `should_log`. Tables that refer to the
    /// log go into `fetched`, unless older ones are still pending there.
    async fn fetch_all(
        &self,
        master: Option<&str>,
        should_log: bool,
        fetched: &mut Option<PendingTables>,
        queue_ends: &mut MasterQueueEnds,
    ) -> bool {
        let Some(master) = master else { return true };
        // Pending offsets from a previous master refer to a log that this slave no longer copies.
        if fetched.as_ref().is_some_and(|fetched| fetched.master != master) {
            *fetched = None;
        }
        let Ok(has_lost_messages) = self.has_lost_messages(master).await else {
            if should_log {
                tracing::warn!(master, "the master does not respond; keeping this slave's current metadata");
            }
            self.record_error(format!("the master does not respond at {master}"));
            return false;
        };
        if !self.master_had_lost_messages.swap(has_lost_messages, Relaxed) && has_lost_messages {
            tracing::warn!(
                master,
                "the master is missing this slave's last message; keeping this slave's topics, groups and offsets"
            );
        }
        let (mut is_complete, mut tables) = (true, Vec::new());
        for table in self.log.files.tables_copied_by_slaves() {
            is_complete &= self.push_local_changes(master, table, has_lost_messages, fetched).await.is_ok();
            // A master that returns with an empty disk must not wipe the only copy of its tables. Users and ACLs
            // are copied anyway, so that revocations apply.
            let keeps_local = has_lost_messages && !matches!(table.id, TableId::Users | TableId::Policies);
            if keeps_local || (table.depends_on_log && fetched.is_some()) {
                continue;
            }
            match self.fetch(master, table, should_log).await {
                Ok(Some(text)) if table.depends_on_log => tables.push((table, text)),
                Ok(Some(text)) => is_complete &= self.install_from_master(table, text).await,
                Ok(None) => {}
                Err(TableUnavailable) => is_complete = false,
            }
        }
        if !tables.is_empty() {
            // The log end is fetched after the tables, so they cannot refer beyond it. If it is unavailable, install them
            // at once.
            let until = log_range(&self.client, master).await.map_or(0, |log| log.end);
            debug_assert!(
                fetched.is_none(),
                "pending tables are not replaced, or a lagging slave would never install any"
            );
            *fetched = Some(PendingTables { master: master.to_owned(), until, tables });
        }
        if is_complete {
            *self.status.metadata_copy_error.lock() = None;
            queue_ends.sync(&self.client, master).await;
        }
        is_complete
    }

    /// Records an error for `mqadmin doctor`.
    fn record_error(&self, error: String) {
        *self.status.metadata_copy_error.lock() = Some(error);
    }

    /// Returns soon after a consumer has committed an offset at this slave.
    async fn wait_for_local_changes(&self) {
        loop {
            tokio::time::sleep(RETRY_DELAY).await;
            if self.log.files.files().any(|(_, file)| file.has_local_changes()) {
                return;
            }
        }
    }

    /// Pushes clients' local changes of this table to the master, and discards the then outdated `fetched`.
    async fn push_local_changes(
        &self,
        master: &str,
        table: SyncedTable,
        has_lost_messages: bool,
        fetched: &mut Option<PendingTables>,
    ) -> Result<(), TableUnavailable> {
        let file = || self.log.files.files().find(|(id, _)| *id == table.id).map(|(_, file)| file);
        if !file().is_some_and(TableFile::has_local_changes) {
            return Ok(());
        }
        *fetched = None;
        let text = self.fetch(master, table, /* should_log */ false).await?.unwrap_or_default();
        if has_lost_messages {
            tracing::warn!(master, "the master has lost messages; dropping the offsets committed here");
        }
        let requests =
            file().map(|file| file.requests_for_master(&text, has_lost_messages)).unwrap_or_default();
        for request in requests {
            let response = self
                .client
                .call(master, request.clone(), REQUEST_TIMEOUT)
                .await
                .map_err(|_| TableUnavailable)?;
            match response.response_code() {
                Some(ResponseCode::Success) => {}
                Some(ResponseCode::SystemBusy | ResponseCode::ServiceNotAvailable) => {
                    return Err(TableUnavailable);
                }
                _ => {
                    let (code, remark) = (response.code, response.remark.unwrap_or_default());
                    tracing::warn!(
                        master,
                        code,
                        remark,
                        "the master rejected a consumer offset that was committed on this slave"
                    );
                }
            }
            file().inspect(|file| file.on_master_response(&request));
        }
        Ok(())
    }

    /// Whether the master is missing this slave's last message. If so, it will reuse offsets that consumers have
    /// already read here.
    async fn has_lost_messages(&self, master: &str) -> Result<bool, TableUnavailable> {
        let store = Arc::clone(&self.log.store);
        let last = self.log.runtime.run_blocking(move || store.last_message()).await;
        let Ok(Some((position, local))) = last else { return Ok(false) };
        Ok(match message_at(&self.client, master, position).await.ok_or(TableUnavailable)? {
            MessageLookup::Found(remote) => have_diverged(&local, &remote),
            MessageLookup::NotFound => true,
            MessageLookup::Refused => false,
        })
    }

    /// Installs the tables that refer to the log, once this slave's log has reached their position. Never returns.
    async fn install_when_caught_up(&self, fetched: &mut Option<PendingTables>) {
        let Some(PendingTables { until, .. }) = fetched else { return std::future::pending().await };
        while self.log.store.commit_log_max() < *until {
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        for (table, text) in fetched.take().into_iter().flat_map(|fetched| fetched.tables) {
            self.install_from_master(table, text).await;
        }
        std::future::pending().await
    }

    /// Fetches a serialized table; `None` if it is optional and the master does not serve it.
    async fn fetch(
        &self,
        master: &str,
        table: SyncedTable,
        should_log: bool,
    ) -> Result<Option<Bytes>, TableUnavailable> {
        let SyncedTable { code, is_optional, .. } = table;
        let mut request = RemotingCommand::request(code).with_ext(trireme_fields::PROVES_PASSWORD, "true");
        // Undelivered delayed messages can block this slave's retention, and only the master can move them to the log's
        // end. A master that does not know the field ignores it.
        if let Some(before) =
            self.log.store.pinned_before().filter(|_| code == RequestCode::GetAllDelayOffset)
        {
            request = request.with_ext(trireme_fields::PINNED_BEFORE, &before.to_string());
        }
        match self.call_for_all_pages(master, request).await {
            Ok(response) if ResponseCode::Success == response.code => Ok(Some(response.body)),
            Ok(_) if is_optional => Ok(None),
            Ok(response) => {
                let what = if config::is_denied_response(&response) {
                    REFUSED_MESSAGE
                } else {
                    "the master does not serve this metadata table"
                };
                let (answered, remark) = (response.code, response.remark.unwrap_or_default());
                self.record_error(format!("{what} ({code:?}: {remark})"));
                if should_log {
                    tracing::warn!(master, ?code, answered, remark, "{what}");
                }
                Err(TableUnavailable)
            }
            Err(error) => {
                self.record_error(format!("{code:?}: {error}"));
                if should_log {
                    tracing::warn!(master, ?code, %error, "failed to fetch metadata from the master");
                }
                Err(TableUnavailable)
            }
        }
    }

    /// Returns the last response, with the bodies of all pages joined. A table may be larger than a frame.
    async fn call_for_all_pages(
        &self,
        master: &str,
        mut request: RemotingCommand,
    ) -> Result<RemotingCommand, RemotingError> {
        let mut text = Vec::new();
        loop {
            let response = self.client.call(master, request.clone(), REQUEST_TIMEOUT).await?;
            text.extend_from_slice(&response.body);
            let Some(page) = response.ext_fields.get(trireme_fields::NEXT_PAGE) else {
                return Ok(response.with_body(text));
            };
            request.ext_fields.insert(trireme_fields::NEXT_PAGE, page);
        }
    }

    async fn install_from_master(&self, SyncedTable { id, code, .. }: SyncedTable, text: Bytes) -> bool {
        let log = Arc::clone(&self.log);
        match self.log.runtime.run_blocking(move || log.files.install_from_master(id, &text)).await {
            Ok(differs) => {
                self.log
                    .files
                    .files()
                    .filter(|(file_id, _)| *file_id == id)
                    .for_each(|(_, file)| file.on_synced_from_master());
                if differs && code == RequestCode::GetAllTopicConfig {
                    self.log.owner.request_name_server_registration();
                }
                true
            }
            Err(error) => {
                tracing::error!(?code, %error, "failed to save the master's metadata");
                self.record_error(format!("cannot save the master's metadata: {error}"));
                false
            }
        }
    }
}
