//! A slave's copy of its master's tables: every table that RocketMQ has a file for, and some of our own.
//!
//! The slave fetches them at once when the master becomes known, and every 10 s after. Each table is a request of its own, so that
//! a master that refuses one still gives the others. Fetched tables are also written to the files, so that a slave that is
//! restarted as a master has them. Source: RocketMQ `SlaveSynchronize`. Offsets that consumers committed at the slave while
//! the master was away go the other way first.
//!
//! Always true: a table that refers to messages, such as the progress of delayed ones, is adopted once the slave has the master's
//! log up to that moment. Otherwise a slave that takes over would skip messages that it never received.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use daemon::{Shutdown, Tasks};
use protocol::{RemotingCommand, RequestCode, ResponseCode, own_fields};
use remoting::{Connection, Handler, RemotingClient, RemotingError};
use tokio::sync::watch;

use super::log_match_check::{Shown, have_parted, log_range, message_at};
use super::master_queue_ends::MasterQueueEnds;
use super::role::SlaveRole;
use super::slave::SlaveStatus;
use crate::local::LocalLog;
use crate::local::state_files::SyncedTable;
use crate::state::{TableFile, TableId};

/// Source: RocketMQ 4.9.7 `BrokerController.handleSlaveSynchronize`.
const PERIOD: Duration = Duration::from_secs(10);
/// The delay before a master that did not answer is asked again.
const RETRY: Duration = Duration::from_secs(1);
/// How often a slave checks whether its log has reached the position that a table needs.
const REACHED_YET: Duration = Duration::from_millis(100);
/// How long one answer may take. Source: RocketMQ `BrokerOuterAPI.getAllTopicConfig`.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

const REFUSED: &str = "the master refuses this slave a table, which would be missing after a takeover: set \
    innerClientAuthenticationCredentials to an account of the master, or add this host to its globalWhiteRemoteAddresses";

/// Refuses all requests: a master sends its slaves none.
#[derive(Debug)]
struct Nothing;

impl Handler for Nothing {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..).filter(|request| !request.is_oneway()) {
            let refusal = RemotingCommand::response(ResponseCode::RequestCodeNotSupported);
            connection.send(refusal.answers(&request));
        }
    }
}

/// Tables of the master that refer to its log.
struct Fetched {
    master: String,
    /// The tables refer only to messages before this position.
    until: u64,
    tables: Vec<(SyncedTable, Bytes)>,
}

/// The master does not return a table that it should have.
struct Missing;

/// Keeps a slave's tables up to date.
pub(super) struct StateSync {
    log: Arc<LocalLog>,
    client: RemotingClient,
    status: Arc<SlaveStatus>,
    /// Whether the master lacked messages of this slave in the last round.
    was_lost: AtomicBool,
}

impl StateSync {
    /// Fetches from this slave's master, until the tasks are stopped.
    pub(super) fn start(tasks: &Tasks, log: &Arc<LocalLog>, role: &SlaveRole) {
        let address = role.address();
        let status = Arc::clone(&role.status);
        let client = RemotingClient::new(
            log.config.get().client_config(),
            log.network.among_members(),
            Arc::new(Nothing),
        );
        let sync = Self { log: Arc::clone(log), client, status, was_lost: AtomicBool::new(false) };
        tasks.spawn("state sync", move |shutdown| async move { sync.run(address, shutdown).await });
    }

    async fn run(self, mut address: watch::Receiver<Option<String>>, shutdown: Shutdown) {
        // A master that is away for hours is logged once, not every second.
        let mut was_whole = true;
        let mut fetched = None;
        let mut queue_ends = MasterQueueEnds::new(&self.log.store, &self.log.runtime);
        loop {
            let master = address.borrow_and_update().clone();
            let pause = tokio::select! {
                biased;
                () = shutdown.requested() => return,
                is_whole = self.fetch_all(master.as_deref(), was_whole, &mut fetched, &mut queue_ends) => {
                    was_whole = is_whole;
                    if is_whole { PERIOD } else { RETRY }
                }
            };
            tokio::select! {
                biased;
                () = shutdown.requested() => return,
                // The sender lives as long as the log does.
                _ = address.changed() => {}
                () = tokio::time::sleep(pause) => {}
                () = self.until_own_changes() => {}
                () = self.adopt_when_reached(&mut fetched) => {}
            }
        }
    }

    /// Fetches every table. Returns false when one is missing, which is logged if `is_news`. Tables that refer to the log are put
    /// into `fetched`, unless older ones still wait there.
    async fn fetch_all(
        &self,
        master: Option<&str>,
        is_news: bool,
        fetched: &mut Option<Fetched>,
        queue_ends: &mut MasterQueueEnds,
    ) -> bool {
        let Some(master) = master else { return true };
        // The offsets of a master that another one has replaced are outdated, and refer to a log that this slave no longer copies.
        if fetched.as_ref().is_some_and(|fetched| fetched.master != master) {
            *fetched = None;
        }
        let Ok(has_lost_messages) = self.has_lost_messages(master).await else {
            if is_news {
                tracing::warn!(master, "the master does not respond; keeping the tables that this slave has");
            }
            self.note_error(format!("the master does not respond at {master}"));
            return false;
        };
        if !self.was_lost.swap(has_lost_messages, Relaxed) && has_lost_messages {
            tracing::warn!(
                master,
                "the master lacks this slave's last message; keeping this slave's topics, groups and offsets"
            );
        }
        let (mut is_whole, mut tables) = (true, Vec::new());
        for table in self.log.files.synced_tables() {
            is_whole &= self.give_own_changes(master, table, has_lost_messages, fetched).await.is_ok();
            // A master that returns on an empty disk must not wipe the only copy of its tables. It still revokes access.
            let is_kept = has_lost_messages && !matches!(table.id, TableId::Users | TableId::Policies);
            if is_kept || (table.follows_log && fetched.is_some()) {
                continue;
            }
            match self.fetch(master, table, is_news).await {
                Ok(Some(text)) if table.follows_log => tables.push((table, text)),
                Ok(Some(text)) => is_whole &= self.adopt(table, text).await,
                Ok(None) => {}
                Err(Missing) => is_whole = false,
            }
        }
        if !tables.is_empty() {
            // The end is fetched after the tables, so they cannot refer to messages beyond it. Without one they do not wait.
            let until = log_range(&self.client, master).await.map_or(0, |log| log.end);
            *fetched = Some(Fetched { master: master.to_owned(), until, tables });
        }
        if is_whole {
            *self.status.table_error.lock() = None;
            queue_ends.learn(&self.client, master).await;
        }
        is_whole
    }

    /// Records an error for `mqadmin doctor`.
    fn note_error(&self, error: String) {
        *self.status.table_error.lock() = Some(error);
    }

    /// Returns soon after a client has changed a table here.
    async fn until_own_changes(&self) {
        loop {
            tokio::time::sleep(RETRY).await;
            if self.log.files.files().any(|(_, file)| file.has_own_changes()) {
                return;
            }
        }
    }

    /// Gives the master what clients have changed in this table here. A text that was fetched before is outdated then.
    async fn give_own_changes(
        &self,
        master: &str,
        table: SyncedTable,
        has_lost_messages: bool,
        fetched: &mut Option<Fetched>,
    ) -> Result<(), Missing> {
        let file = || self.log.files.files().find(|(id, _)| *id == table.id).map(|(_, file)| file);
        if !file().is_some_and(TableFile::has_own_changes) {
            return Ok(());
        }
        *fetched = None;
        let text = self.fetch(master, table, false).await?.unwrap_or_default();
        if has_lost_messages {
            tracing::warn!(master, "the master has lost messages; dropping the offsets committed here");
        }
        let requests =
            file().map(|file| file.requests_for_master(&text, has_lost_messages)).unwrap_or_default();
        for request in requests {
            let answer =
                self.client.call(master, request.clone(), ANSWER_WITHIN).await.map_err(|_| Missing)?;
            match answer.response_code() {
                Some(ResponseCode::Success) => {}
                Some(ResponseCode::SystemBusy | ResponseCode::ServiceNotAvailable) => return Err(Missing),
                _ => {
                    let (code, remark) = (answer.code, answer.remark.unwrap_or_default());
                    tracing::warn!(
                        master,
                        code,
                        remark,
                        "the master refused an offset that was committed here"
                    );
                }
            }
            file().inspect(|file| file.master_answered(&request));
        }
        Ok(())
    }

    /// Whether the master lacks this slave's last message. It then assigns offsets again that consumers have passed here.
    async fn has_lost_messages(&self, master: &str) -> Result<bool, Missing> {
        let store = Arc::clone(&self.log.store);
        let last = self.log.runtime.blocking(move || store.last_message()).await;
        let Ok(Some((position, own))) = last else { return Ok(false) };
        Ok(match message_at(&self.client, master, position).await.ok_or(Missing)? {
            Shown::Message(theirs) => have_parted(&own, &theirs),
            Shown::Nothing => true,
            Shown::Refused => false,
        })
    }

    /// Adopts the tables that refer to the log, once this slave's log has reached their position. Never returns.
    async fn adopt_when_reached(&self, fetched: &mut Option<Fetched>) {
        let Some(Fetched { until, .. }) = fetched else { return std::future::pending().await };
        while self.log.store.commit_log_max() < *until {
            tokio::time::sleep(REACHED_YET).await;
        }
        for (table, text) in fetched.take().into_iter().flat_map(|fetched| fetched.tables) {
            self.adopt(table, text).await;
        }
        std::future::pending().await
    }

    /// The text of a table; `None` when the table is optional and the master lacks it.
    async fn fetch(&self, master: &str, table: SyncedTable, is_news: bool) -> Result<Option<Bytes>, Missing> {
        let SyncedTable { code, is_optional, .. } = table;
        let mut request = RemotingCommand::request(code).with_ext(own_fields::PROVES_ITSELF, "true");
        // Only the master can move the waiting messages that keep this log. One that does not know the field ignores it.
        if let Some(before) =
            self.log.store.pinned_before().filter(|_| code == RequestCode::GetAllDelayOffset)
        {
            request = request.with_ext(own_fields::HELD_BACK_BEFORE, &before.to_string());
        }
        match self.call_for_all_pages(master, request).await {
            Ok(answer) if ResponseCode::Success == answer.code => Ok(Some(answer.body)),
            Ok(_) if is_optional => Ok(None),
            Ok(answer) => {
                let what = if config::is_refusal(&answer) {
                    REFUSED
                } else {
                    "the master does not serve this table"
                };
                let (answered, remark) = (answer.code, answer.remark.unwrap_or_default());
                self.note_error(format!("{what} ({code:?}: {remark})"));
                if is_news {
                    tracing::warn!(master, ?code, answered, remark, "{what}");
                }
                Err(Missing)
            }
            Err(error) => {
                self.note_error(format!("{code:?}: {error}"));
                if is_news {
                    tracing::warn!(master, ?code, %error, "failed to fetch a table from the master");
                }
                Err(Missing)
            }
        }
    }

    /// The last answer, with the bodies of all pages. A table may be larger than a frame.
    async fn call_for_all_pages(
        &self,
        master: &str,
        mut request: RemotingCommand,
    ) -> Result<RemotingCommand, RemotingError> {
        let mut text = Vec::new();
        loop {
            let answer = self.client.call(master, request.clone(), ANSWER_WITHIN).await?;
            text.extend_from_slice(&answer.body);
            let Some(page) = answer.ext_fields.get(own_fields::NEXT_PAGE) else {
                return Ok(answer.with_body(text));
            };
            request.ext_fields.insert(own_fields::NEXT_PAGE, page);
        }
    }

    async fn adopt(&self, SyncedTable { id, code, .. }: SyncedTable, text: Bytes) -> bool {
        let log = Arc::clone(&self.log);
        match self.log.runtime.blocking(move || log.files.adopt(id, &text)).await {
            Ok(differs) => {
                self.log.files.files().filter(|(of, _)| *of == id).for_each(|(_, file)| file.adopted());
                if differs && code == RequestCode::GetAllTopicConfig {
                    self.log.owner.topics_changed();
                }
                true
            }
            Err(error) => {
                tracing::error!(?code, %error, "failed to save a table of the master");
                self.note_error(format!("cannot save a table: {error}"));
                false
            }
        }
    }
}
