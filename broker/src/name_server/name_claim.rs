//! A classic master's claim to its broker name: what it says of its store, and what follows from the responses (docs/adr/0002).
//!
//! Always true: a name server lists a master in the place of an unrelated store with messages only after the master has begun a loss epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use protocol::{RemotingCommand, ResponseCode, own_fields};
use runtime::Runtime;
use store::MessageStore;
use store_dir::{IdOrigin, StoreId};

use crate::consumer_offset::OffsetTable;
use crate::log::{BrokerLog, LogError, change};
use crate::state::{Change, TableId};
use crate::topic::RegistrationBarrier;

/// The name servers that run respond to a master within this time after its start, also if they first probe another one.
const NEW_FOR: Duration = Duration::from_secs(5);

/// The claim of one run of a master.
pub(crate) struct NameClaim {
    id: StoreId,
    store: Arc<MessageStore>,
    end_at_start: u64,
    started: Instant,
    runtime: Runtime,
    barrier: Arc<RegistrationBarrier>,
    responses: Mutex<Responses>,
    /// The previous store for which the last epoch began, and where.
    last_epoch: tokio::sync::Mutex<Option<(u64, u64)>>,
}

#[derive(Debug, Default)]
struct Responses {
    /// The name servers that respond.
    latest: BTreeMap<String, Response>,
    /// Those that have listed this broker since its start.
    have_listed: BTreeSet<String>,
    /// Whether there have been objections ever since this broker was new or empty.
    is_newcomer: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Response {
    /// The name server keeps the name for this store.
    Kept,
    /// It lists every broker, as those of RocketMQ do.
    Listed,
    /// It keeps the name for another broker, for this reason.
    Objection(String),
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

    /// Adds the claim to a registration.
    pub(super) fn describe(&self, request: &mut RemotingCommand) {
        request.ext_fields.insert(own_fields::STORE_ID, &self.id.number.to_string());
        if self.id.origin == IdOrigin::Promotion && self.responses.lock().have_listed.is_empty() {
            request.ext_fields.insert(own_fields::PROMOTED, "true");
        }
        if self.responses.lock().latest.values().any(|response| *response == Response::Kept) {
            request.ext_fields.insert(own_fields::HAS_NAME, "true");
        }
        // The store announces a message before it advances its own position.
        let log_end = self.store.applied().max(self.barrier.first_message_end());
        request.ext_fields.insert(own_fields::LOG_END, &log_end.to_string());
        if log_end == 0 {
            request.ext_fields.insert(own_fields::EMPTY_STORE, "true");
        }
        if self.id.origin == IdOrigin::Promotion && self.barrier.awaits_first_message() {
            request.ext_fields.insert(own_fields::INHERITED_LOG, "true");
        }
        if self.id.origin == IdOrigin::Restored {
            request.ext_fields.insert(own_fields::RESTORED_STORE, "true");
        }
        if matches!(self.id.origin, IdOrigin::Copied | IdOrigin::Restored) {
            request.ext_fields.insert(own_fields::COPIED_STORE, "true");
        }
        if self.barrier.is_name_taken() {
            request.ext_fields.insert(own_fields::NAME_TAKEN, "true");
        }
    }

    /// Protects the consumers of the store that had the name at this name server. They hold offsets of that store's log.
    pub(super) async fn succeed(&self, server: &str, previous: u64, log: &Arc<dyn BrokerLog>) {
        let (is_first_here, is_first) = {
            let listed = &self.responses.lock().have_listed;
            (!listed.contains(server), listed.is_empty())
        };
        // Messages under a new id continue the name's log: the store was promoted, imported, restored or upgraded. Its start has
        // begun the epoch that it needs.
        let has_new_id = matches!(self.id.origin, IdOrigin::Drawn | IdOrigin::Promotion);
        let continues = previous == 0 || (has_new_id && is_first_here);
        if self.end_at_start > 0 && continues {
            return;
        }
        // Producers with an old route may have come before the name server's response.
        let position = if is_first { self.end_at_start } else { self.store.applied() };
        let mut last_epoch = self.last_epoch.lock().await;
        if last_epoch.replace((previous, position)) == Some((previous, position)) {
            return;
        }
        tracing::warn!(
            server,
            "another store has had this broker name, and its messages are not in this one; its consumers will be moved back"
        );
        if let Err(error) = begin_epoch(OffsetTable::begin_foreign_epoch(position), log, &self.runtime).await
        {
            // A broker serves on a full disk too, so that an operator can make room on it.
            tracing::warn!(%error, "failed to save the loss epoch; consumers may skip messages after a crash");
        }
    }

    /// Takes a name server's response to a registration; `None` if there was none, or if the broker no longer registers there.
    ///
    /// No consumer finds the messages of a broker that no name server lists, so that refuses sends. One that has just started or is
    /// empty does so at the first objection: the name servers that list it may only have missed the master that serves.
    pub(super) fn note(&self, server: &str, response: Option<&RemotingCommand>) {
        let mut responses = self.responses.lock();
        match response {
            Some(response) if ResponseCode::Success == response.code => {
                let is_kept = response.ext_fields.contains(own_fields::STORE_ID);
                responses
                    .latest
                    .insert(server.to_owned(), if is_kept { Response::Kept } else { Response::Listed });
                responses.have_listed.insert(server.to_owned());
            }
            Some(response) if response.ext_fields.contains(own_fields::NAME_TAKEN) => {
                let reason = response.remark.clone().unwrap_or_default();
                let objection = Response::Objection(reason.clone());
                if responses.latest.insert(server.to_owned(), objection.clone()) != Some(objection) {
                    tracing::error!(server, "this broker has no route: {reason}");
                }
            }
            _ => _ = responses.latest.remove(server),
        }
        // While all name servers are silent, their last word stands.
        if !responses.latest.is_empty() {
            let objections = responses
                .latest
                .values()
                .filter(|response| matches!(response, Response::Objection(_)))
                .count();
            let is_new = self.runtime.now() < self.started + NEW_FOR || self.store.applied() == 0;
            responses.is_newcomer = objections > 0 && (responses.is_newcomer || is_new);
            self.barrier.set_name_taken(objections == responses.latest.len() || responses.is_newcomer);
        }
    }
}

async fn begin_epoch(epoch: Change, log: &Arc<dyn BrokerLog>, runtime: &Runtime) -> Result<(), LogError> {
    change(&**log, &[epoch]).await?;
    let log = Arc::clone(log);
    runtime.blocking(move || log.write_tables(&[TableId::ConsumerOffsets])).await
}
