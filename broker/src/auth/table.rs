//! The generic table behind users and policies. Entries are keyed by user, persisted in RocketMQ's file format before a
//! change becomes visible, and fetched by slaves.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use protocol::RequestCode;
use protocol::json::Json;
use serde::de::DeserializeOwned;

use crate::error::BrokerError;
use crate::state::{
    Change, Digest, Effect, Persistence, StateError, Table, TableFile, TableId, decode, pretty, read_file,
};

/// How many replaced entries a table retains.
const FORMER_MAX: usize = 64;

/// All entries, by the name of their user.
pub(super) type Entries<E> = BTreeMap<String, Arc<E>>;

/// The entry of a user in one of the tables.
pub(crate) trait AuthEntry: fmt::Debug + Send + Sync + Sized + 'static {
    /// The table's number in the log.
    const TABLE: TableId;
    const FILE: &'static str;
    /// The request with which a slave fetches the table.
    const SLAVE_FETCH_REQUEST: RequestCode;
    type Change: DeserializeOwned + Into<Change>;
    /// An entry in RocketMQ's form.
    type Info: Json;

    fn user(change: &Self::Change) -> &str;
    /// Returns false when the change has no effect. Invalid changes were refused before they were proposed.
    fn apply(entries: &mut Entries<Self>, change: &Self::Change) -> bool;
    fn to_info(&self, user: &str) -> Self::Info;
    /// The part of the entry that replicas compare.
    fn to_compared_info(&self, user: &str) -> Self::Info {
        self.to_info(user)
    }
    /// The user and the entry, or the reason why it is invalid.
    fn from_info(info: Self::Info) -> Result<(String, Self), String>;
}

#[derive(Debug)]
pub(crate) struct AuthTable<E> {
    pub(super) entries: RwLock<Entries<E>>,
    /// The entries that the last changes have replaced, the oldest first.
    former: Mutex<VecDeque<(String, Arc<E>)>>,
    changes: AtomicU64,
    /// Whether a slave fetches the table from its master. The master must then have it.
    is_fetched_by_slaves: bool,
}

impl<E: AuthEntry> AuthTable<E> {
    pub(crate) fn new(is_fetched_by_slaves: bool) -> Self {
        Self {
            entries: RwLock::default(),
            former: Mutex::default(),
            changes: AtomicU64::new(0),
            is_fetched_by_slaves,
        }
    }

    pub(crate) fn get(&self, user: &str) -> Option<Arc<E>> {
        self.entries.read().get(user).cloned()
    }

    /// Compares RocketMQ's JSON of this table with the local entries. Returns its entry count and the users that
    /// differ.
    pub(crate) fn compare(&self, text: &[u8]) -> Result<(usize, Vec<String>), BrokerError> {
        let list = if text.is_empty() { Vec::new() } else { Vec::<E::Info>::from_json(text)? };
        let (count, mut differing) = (list.len(), Vec::new());
        for info in list {
            let json = |user: &str, entry: &E| entry.to_info(user).to_json();
            match E::from_info(info) {
                Ok((user, entry))
                    if self.get(&user).is_some_and(|local| json(&user, &local) == json(&user, &entry)) => {}
                Ok((user, _)) => differing.push(user),
                Err(reason) => differing.push(format!("an invalid one ({reason})")),
            }
        }
        Ok((count, differing))
    }

    /// The entry of a user before its last change, if that change was recent.
    pub(super) fn former(&self, user: &str) -> Option<Arc<E>> {
        self.former.lock().iter().rev().find(|(name, _)| name == user).map(|(_, entry)| Arc::clone(entry))
    }

    /// Records a replaced entry, unless it equals the one in `entries`: a tool repeats a change for each replica.
    fn remember_former(&self, user: String, entry: Arc<E>, entries: &Entries<E>) {
        if entries
            .get(&user)
            .is_none_or(|current| current.to_info(&user).to_json() != entry.to_info(&user).to_json())
        {
            let mut former = self.former.lock();
            former.push_back((user, entry));
            if former.len() > FORMER_MAX {
                former.pop_front();
            }
        }
    }

    /// The entry of a user before its last change, if that change was recent and `change` would have had the same result.
    pub(super) fn entry_before_same_change(&self, change: &E::Change) -> Option<Arc<E>> {
        let user = E::user(change);
        let former = self.former(user)?;
        let mut repeated = Entries::from([(user.to_owned(), Arc::clone(&former))]);
        let current = Entries::from_iter(self.get(user).map(|entry| (user.to_owned(), entry)));
        (E::apply(&mut repeated, change) && encode_entries(&repeated) == encode_entries(&current))
            .then_some(former)
    }

    /// Replaces all entries. A master without entries sends an empty text.
    fn replace(&self, text: &[u8]) -> Result<bool, StateError> {
        let list: Vec<E::Info> = if text.is_empty() { Vec::new() } else { read_file(E::TABLE, text)? };
        let mut read = Entries::new();
        for info in list {
            let malformed = |reason| StateError::Malformed { table: E::TABLE.number(), reason };
            let (user, entry) = E::from_info(info).map_err(malformed)?;
            read.insert(user, Arc::new(entry));
        }
        let mut entries = self.entries.write();
        let differs = encode_entries(&entries) != encode_entries(&read);
        if differs {
            for (user, entry) in std::mem::replace(&mut *entries, read) {
                self.remember_former(user, entry, &entries);
            }
            self.changes.fetch_add(1, Ordering::Relaxed);
        }
        Ok(differs)
    }
}

fn encode_entries<E: AuthEntry>(entries: &Entries<E>) -> Vec<u8> {
    entries.iter().map(|(user, entry)| entry.to_info(user)).collect::<Vec<_>>().to_json().to_vec()
}

impl<E: AuthEntry> Table for AuthTable<E> {
    fn id(&self) -> TableId {
        E::TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let change = decode(E::TABLE, change)?;
        let mut entries = self.entries.write();
        let previous =
            entries.get_key_value(E::user(&change)).map(|(user, entry)| (user.clone(), Arc::clone(entry)));
        if E::apply(&mut entries, &change) {
            self.changes.fetch_add(1, Ordering::Relaxed);
            if let Some((user, entry)) = previous {
                self.remember_former(user, entry, &entries);
            }
        }
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        encode_entries(&self.entries.read())
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.replace(snapshot).map(drop)
    }

    fn digest(&self) -> Digest {
        let compared =
            Vec::from_iter(self.entries.read().iter().map(|(user, entry)| entry.to_compared_info(user)));
        Digest::from_bytes(&compared.to_json())
    }

    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        Some(Arc::new(Self::new(self.is_fetched_by_slaves)))
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

impl<E: AuthEntry> TableFile for AuthTable<E> {
    fn name(&self) -> &'static str {
        E::FILE
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        self.is_fetched_by_slaves.then_some(E::SLAVE_FETCH_REQUEST)
    }

    fn persistence(&self) -> Persistence {
        Persistence::WriteAhead
    }

    fn text_after_changes(&self, changes: &[&[u8]]) -> Result<Option<Vec<u8>>, StateError> {
        let mut entries = self.entries.read().clone();
        let mut is_changed = false;
        for change in changes {
            is_changed |= E::apply(&mut entries, &decode(E::TABLE, change)?);
        }
        Ok(is_changed.then(|| pretty(&encode_entries(&entries))))
    }

    fn text(&self) -> Vec<u8> {
        pretty(&self.snapshot())
    }

    fn revision(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        self.replace(text)
    }
}
