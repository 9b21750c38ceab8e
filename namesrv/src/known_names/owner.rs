//! The process that had id 0 of a name last, and the brokers that were refused beside it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::admission::Applicant;
use super::contenders::{CONTENDERS_MAX, Contenders};
use crate::route_table::BrokerLiveInfo;

/// A rival that runs beside the master for longer is barred.
const OVERLAP_MAX: Duration = Duration::from_secs(300);
/// How long a refused broker is reported after its last attempt.
const REFUSAL_TTL: Duration = Duration::from_secs(10);

/// A master, or the leader of a Raft group.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NameOwner {
    /// The last store that has named its id; 0 for none. It stays while a broker without an id has the name.
    pub(super) store: u64,
    pub(super) address: String,
    /// Whether a Raft group has had the name. Their claims then decide on replicas.
    pub(super) has_had_group: bool,
    /// By [`Self::contender_key`].
    #[serde(rename = "rivals")]
    pub(super) contenders: Contenders<String>,
    /// The connection over which `store` has registered.
    #[serde(skip)]
    connection: Option<u64>,
    /// When the master was last found in the table.
    #[serde(skip)]
    pub(super) seen_at: Option<Instant>,
    /// When each address was last refused.
    #[serde(skip)]
    refused: BTreeMap<String, Instant>,
}

impl NameOwner {
    /// Records an applicant that has got id 0. Returns whether the file has to be written.
    pub(super) fn transfer_to(&mut self, applicant: Applicant<'_>, now: Instant) -> bool {
        let was_contender = self.contenders.remove(&self.contender_key(applicant));
        let store = applicant.store.unwrap_or(self.store);
        let has_had_group = self.has_had_group || applicant.is_replica;
        let is_changed = was_contender
            || store != self.store
            || has_had_group != self.has_had_group
            || applicant.address != self.address;
        self.store = store;
        self.has_had_group = has_had_group;
        applicant.address.clone_into(&mut self.address);
        self.connection = applicant.store.map(|_| applicant.connection);
        self.seen_at = Some(now);
        self.refused.remove(applicant.address);
        is_changed
    }

    /// What tells another broker from the master. A cloned disk has the master's id.
    pub(super) fn contender_key(&self, applicant: Applicant<'_>) -> String {
        let store = applicant.store.filter(|store| *store != self.store);
        store.map_or_else(|| applicant.address.to_owned(), |store| store.to_string())
    }

    /// Whether the applicant is another process than this master, and one of the two names its store.
    pub(super) fn conflicts_with(
        &self,
        address: &str,
        master: &BrokerLiveInfo,
        applicant: Applicant<'_>,
    ) -> bool {
        let has_store = self.connection == Some(master.connection);
        // Two machines may advertise one address, such as that of a container bridge.
        let is_other_store = has_store && applicant.store.is_some_and(|store| store != self.store);
        master.connection != applicant.connection
            && (address != applicant.address || is_other_store)
            && (has_store || applicant.store.is_some())
    }

    /// Returns whether the file has to be written.
    pub(super) fn record_contender(
        &mut self,
        applicant: Applicant<'_>,
        is_newcomer: bool,
        now: Instant,
    ) -> bool {
        let key = self.contender_key(applicant);
        let was_barred = self.contenders.get(&key).map(|contender| contender.is_barred);
        let contender = self.contenders.record(key);
        contender.is_newcomer |= is_newcomer && was_barred.is_none();
        contender.is_barred |= now >= *contender.since.get_or_insert(now) + OVERLAP_MAX;
        was_barred != Some(contender.is_barred)
    }

    pub(super) fn record_refusal(&mut self, address: &str, now: Instant) {
        self.refused.retain(|_, at| now < *at + REFUSAL_TTL);
        if self.refused.len() < CONTENDERS_MAX {
            self.refused.insert(address.to_owned(), now);
        }
    }

    /// The addresses that are being refused.
    pub(super) fn refused(&self, now: Instant) -> impl Iterator<Item = &str> {
        self.refused
            .iter()
            .filter(move |(_, at)| now < **at + REFUSAL_TTL)
            .map(|(address, _)| address.as_str())
    }

    /// Returns whether there were rivals.
    pub(super) fn clear_contenders(&mut self) -> bool {
        !std::mem::take(&mut self.contenders).is_empty()
    }
}
