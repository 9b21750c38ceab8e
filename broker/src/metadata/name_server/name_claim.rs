//! A master's claim to its broker name, without Raft: what it reports about its store when it registers, and how it handles
//! the responses (docs/design/membership.md#who-owns-a-broker-name).
//!
//! Invariant: a name server lets a master replace an unrelated, non-empty store only after the master has started a *loss
//! epoch*, in which it rewinds the consumers that have offsets from the other store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use protocol::{RemotingCommand, ResponseCode, trireme_fields};
use runtime::Runtime;
use store::MessageStore;
use store_dir::{IdOrigin, StoreId};

use crate::log::{BrokerLog, LogError, commit_changes};
use crate::metadata::consumer_offset::OffsetTable;
use crate::metadata::topic::RegistrationBarrier;
use crate::state::{Change, TableId};

/// Running name servers respond within this time of a master's start, even if they first probe another master.
const STARTUP_GRACE: Duration = Duration::from_secs(5);

pub(crate) struct NameClaim {
    id: StoreId,
    store: Arc<MessageStore>,
    end_at_start: u64,
    started: Instant,
    runtime: Runtime,
    /// Knows whether a message was stored since startup, and tells the send path whether the name is taken.
    barrier: Arc<RegistrationBarrier>,
    responses: Mutex<ClaimResponses>,
    /// The id of the replaced store and the log position of the last loss epoch.
    last_epoch: tokio::sync::Mutex<Option<(u64, u64)>>,
}

#[derive(Debug, Default)]
struct ClaimResponses {
    /// The last response of each responsive name server.
    latest: BTreeMap<String, ClaimResponse>,
    /// The name servers that have listed this broker since its start.
    listed_by: BTreeSet<String>,
    /// Whether the claim has been rejected continuously since this broker was new or empty.
    is_newcomer: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ClaimResponse {
    /// The name server reserves the name for this store.
    Reserved,
    /// The name server lists every broker, as RocketMQ's do.
    Listed,
    /// The name server reserves the name for another broker, for this reason.
    Rejected(String),
}

impl NameClaim {
    /// Must be called before the broker serves.
    pub(crate) fn new(
        id: StoreId,
        store: Arc<MessageStore>,
        barrier: Arc<RegistrationBarrier>,
        runtime: Runtime,
    ) -> Self {
        let end_at_start = store.applied();
        Self {
            id,
            store,
            end_at_start,
            started: runtime.now(),
            runtime,
            barrier,
            responses: Mutex::default(),
            last_epoch: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn add_to_request(&self, request: &mut RemotingCommand) {
        request.ext_fields.insert(trireme_fields::STORE_ID, &self.id.number.to_string());
        if self.id.origin == IdOrigin::Promotion && self.responses.lock().listed_by.is_empty() {
            request.ext_fields.insert(trireme_fields::PROMOTED, "true");
        }
        if self.responses.lock().latest.values().any(|response| *response == ClaimResponse::Reserved) {
            request.ext_fields.insert(trireme_fields::OWNS_BROKER_NAME, "true");
        }
        // The store notifies its listeners of a message before it advances its applied position.
        let log_end = self.store.applied().max(self.barrier.first_message_end());
        request.ext_fields.insert(trireme_fields::LOG_END, &log_end.to_string());
        if log_end == 0 {
            request.ext_fields.insert(trireme_fields::EMPTY_STORE, "true");
        }
        // The log is still the one that this store replicated as a slave.
        if self.id.origin == IdOrigin::Promotion && self.barrier.awaits_first_message() {
            request.ext_fields.insert(trireme_fields::INHERITED_LOG, "true");
        }
        if self.id.origin == IdOrigin::Restored {
            request.ext_fields.insert(trireme_fields::RESTORED_STORE, "true");
        }
        if matches!(self.id.origin, IdOrigin::Copied | IdOrigin::Restored) {
            request.ext_fields.insert(trireme_fields::COPIED_STORE, "true");
        }
        if self.barrier.is_broker_name_taken() {
            request.ext_fields.insert(trireme_fields::NAME_TAKEN, "true");
        }
    }

    /// Starts a loss epoch, if needed, for consumers of the store that previously owned the name. They hold offsets of
    /// that store's log. `previous` is its id, or 0 if that is unknown.
    pub(super) async fn start_epoch_for_replaced_store(
        &self,
        server: &str,
        previous: u64,
        log: &Arc<dyn BrokerLog>,
    ) {
        let (is_first_here, is_first) = {
            let listed = &self.responses.lock().listed_by;
            (!listed.contains(server), listed.is_empty())
        };
        // A non-empty store with a new id continues the name's log: it was promoted, imported, restored or upgraded.
        // Startup has already started any epoch that it needs.
        let has_new_id = matches!(self.id.origin, IdOrigin::Generated | IdOrigin::Promotion);
        let continues = previous == 0 || (has_new_id && is_first_here);
        if self.end_at_start > 0 && continues {
            return;
        }
        // Use the end at startup: producers with an old route may have sent before the name server's first response.
        let position = if is_first { self.end_at_start } else { self.store.applied() };
        let mut last_epoch = self.last_epoch.lock().await;
        if last_epoch.replace((previous, position)) == Some((previous, position)) {
            return;
        }
        tracing::warn!(
            server,
            "another store previously had this broker name, and its messages are missing here; its consumers will be moved back"
        );
        if let Err(error) =
            start_loss_epoch(OffsetTable::start_epoch_for_unrelated_log(position), log, &self.runtime).await
        {
            // Keep serving on a full disk, so that an operator can free space.
            tracing::warn!(%error, "failed to save the loss epoch; consumers may skip messages after a crash");
        }
    }

    /// Records a name server's response to a registration; `None` if there was none, or if the broker no longer
    /// registers there.
    ///
    /// A broker that all name servers reject refuses sends, because no consumer would find the messages. A new or empty
    /// broker does so at the first rejection: the name servers that list it may merely have missed the real master.
    pub(super) fn record_response(&self, server: &str, response: Option<&RemotingCommand>) {
        let mut responses = self.responses.lock();
        match response {
            Some(response) if ResponseCode::Success == response.code => {
                let is_reserved = response.ext_fields.contains(trireme_fields::STORE_ID);
                responses.latest.insert(
                    server.to_owned(),
                    if is_reserved { ClaimResponse::Reserved } else { ClaimResponse::Listed },
                );
                responses.listed_by.insert(server.to_owned());
            }
            Some(response) if response.ext_fields.contains(trireme_fields::NAME_TAKEN) => {
                let reason = response.remark.clone().unwrap_or_default();
                let rejection = ClaimResponse::Rejected(reason.clone());
                if responses.latest.insert(server.to_owned(), rejection.clone()) != Some(rejection) {
                    tracing::error!(server, "this broker has no route: {reason}");
                }
            }
            _ => _ = responses.latest.remove(server),
        }
        // While no name server responds, the last decision holds.
        if !responses.latest.is_empty() {
            let rejections = responses
                .latest
                .values()
                .filter(|response| matches!(response, ClaimResponse::Rejected(_)))
                .count();
            let is_new = self.runtime.now() < self.started + STARTUP_GRACE || self.store.applied() == 0;
            responses.is_newcomer = rejections > 0 && (responses.is_newcomer || is_new);
            self.barrier.set_name_taken(rejections == responses.latest.len() || responses.is_newcomer);
        }
    }
}

async fn start_loss_epoch(
    epoch: Change,
    log: &Arc<dyn BrokerLog>,
    runtime: &Runtime,
) -> Result<(), LogError> {
    commit_changes(&**log, &[epoch]).await?;
    let log = Arc::clone(log);
    runtime.run_blocking(move || log.persist_tables(&[TableId::ConsumerOffsets])).await
}
