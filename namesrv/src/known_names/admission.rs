//! Decides whether a master or a replica gets a broker name (docs/design/membership.md#who-owns-a-broker-name).
//!
//! The *owner* is the process with broker id 0. A [`Contender`] is a broker that was refused while the owner ran. A *store*
//! is a broker's data directory, which reports an id of its own.
//!
//! Invariants:
//! - A name moves to another store only after its master has left the route table or refuses sends, and after the new
//!   store has been told of its predecessor.
//! - A former owner hides its successor's messages only on an operator's command.
//!
//! Two brokers without store ids, such as RocketMQ's, take id 0 from each other as they do in RocketMQ.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::contenders::{CONTENDERS_MAX, Contender, Contenders};
use super::history::OwnerHistory;
use super::{GroupRecord, KnownNames, NameRecord};
use crate::error::NameTaken;
use crate::route_table::{BrokerLiveInfo, MASTER_ID, RouteTable};

/// How long a master may take to respond to a liveness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The probe timeout when the master's own store registers from another address. That is a restart, unless the disk was
/// cloned.
const SAME_STORE_PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// A running master registers within this time after the name server's start: it retries every 2 s.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(4);
/// How long a contender waits for a master that has left: enough for a reboot.
const REBOOT_GRACE_PERIOD: Duration = Duration::from_secs(120);
/// A master that leaves within this time after the start of a newcomer (a contender with an empty store) is being
/// replaced. A rolling deployment first waits until the newcomer is ready.
const REPLACEMENT_WINDOW: Duration = Duration::from_secs(35);
/// How long a replacing newcomer waits for the old master: enough for a process restart.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// A contender that runs alongside the master for longer is barred: it then needs `mqadmin forgetBroker`.
const OVERLAP_MAX: Duration = Duration::from_secs(300);
/// How long a refused broker is reported after its last attempt.
const REFUSAL_TTL: Duration = Duration::from_secs(10);

/// A process that applies for a broker name, by registering as broker id 0 or as a Raft replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Applicant<'a> {
    pub(crate) broker_name: &'a str,
    pub(crate) address: &'a str,
    pub(crate) connection: u64,
    /// The store id; `None` from replicas and from RocketMQ.
    pub(crate) store: Option<u64>,
    pub(crate) is_replica: bool,
    /// Whether it is a master whose store has never had a message.
    pub(crate) is_empty: bool,
    /// The end of a master's commit log, if it reports that.
    pub(crate) log_end: Option<u64>,
    /// Whether it is a promoted slave that has stored no message of its own.
    pub(crate) has_inherited_log: bool,
    /// Whether an operator has restored its store, and so accepted the loss of later messages.
    pub(crate) is_restored: bool,
    /// Whether its store is a copy of the one that generated the id.
    pub(crate) is_copy: bool,
    /// An operator chose this slave to replace its master, so it never counts as a contender.
    pub(crate) is_promoted: bool,
    /// Whether some name server has granted it the name.
    pub(crate) was_granted_name: bool,
    /// Whether it refuses sends, because a name server has said that the name is another broker's.
    pub(crate) was_refused: bool,
    /// The previous owner's store that the applicant has been told of.
    pub(crate) known_predecessor: Option<u64>,
    /// The connection of a master that has just responded to a probe.
    pub(crate) probed_master: Option<u64>,
}

impl Applicant<'_> {
    /// Whether some name server routes to the applicant, and it accepts sends. The other name servers then do not treat it
    /// as a contender.
    pub(crate) fn is_serving(&self) -> bool {
        self.was_granted_name && !self.was_refused
    }
}

/// The decision on a registration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NameAdmission {
    Granted,
    /// The applicant must first be told that store or group `previous` (0 if it had no id) had messages under the name.
    HasPredecessor {
        previous: u64,
    },
    /// The master on this connection keeps the name if it responds in time.
    Contested {
        connection: u64,
        timeout: Duration,
    },
    Refused(NameTaken),
}

impl KnownNames {
    /// Decides on a registration before it changes the table, and records a contender. `started` is the name server's
    /// start.
    pub(crate) fn admit(
        &mut self,
        table: &RouteTable,
        applicant: Applicant<'_>,
        started: Instant,
        now: Instant,
    ) -> NameAdmission {
        let mut unknown = NameRecord::default();
        let NameRecord { owner, group, history, .. } =
            self.records.get_mut(applicant.broker_name).unwrap_or(&mut unknown);
        let hides_group = applicant.is_empty && group.as_ref().is_some_and(GroupRecord::has_messages);
        let is_starting = now < started + STARTUP_GRACE_PERIOD;
        let admission = match owner {
            // This name server may have lost its file.
            None if applicant.was_refused && is_starting => NameAdmission::Refused(NameTaken::Starting),
            None => NameAdmission::Granted,
            Some(owner) if applicant.is_replica && owner.has_had_group => NameAdmission::Granted,
            Some(owner) => match owner.check_live_owner(table, applicant, now) {
                Some(refusal @ NameAdmission::Refused(_)) => {
                    let is_contender = !applicant.is_promoted && !applicant.is_serving();
                    // A long-waiting contender also registers right after the name server's start, but is no newcomer.
                    let is_newcomer = applicant.is_empty && !(applicant.was_refused && is_starting);
                    self.changed.masters |=
                        is_contender && owner.record_contender(applicant, is_newcomer, now);
                    refusal
                }
                Some(contested) => contested,
                None => owner.admit_successor(history, applicant, started, now),
            },
        };
        if let (
            Some(owner),
            NameAdmission::Refused(NameTaken::MasterRunning { .. } | NameTaken::Superseded { .. }),
        ) = (owner, &admission)
        {
            owner.record_refusal(applicant.address, now);
        }
        match admission {
            NameAdmission::Granted | NameAdmission::HasPredecessor { .. } if hides_group => {
                NameAdmission::Refused(NameTaken::OwnedByGroup)
            }
            admission => admission,
        }
    }

    /// Records a registered applicant as the owner, if it has id 0.
    pub(crate) fn record_owner(&mut self, table: &RouteTable, applicant: Applicant<'_>, now: Instant) {
        if table.owner(applicant.broker_name, MASTER_ID) == Some(applicant.address) {
            self.evict_if_full(table);
            let record = self.records.entry(applicant.broker_name.to_owned()).or_default();
            let owner = record.owner.get_or_insert_default();
            self.changed.masters |= owner.transfer_to(applicant, now);
            // A replica's claim says whether its group has messages.
            if !applicant.is_replica && !applicant.is_empty {
                self.changed.masters |= record.history.record_master(owner.store, applicant);
            }
        }
    }

    /// The brokers that are being refused: the broker name by address.
    pub(crate) fn refused(&self, now: Instant) -> BTreeMap<&str, &str> {
        let owners =
            self.records.iter().filter_map(|(name, record)| Some((name.as_str(), record.owner.as_ref()?)));
        owners.flat_map(|(name, owner)| owner.refused(now).map(move |address| (address, name))).collect()
    }
}

/// The owner of a broker name: a master, or the leader of a Raft group.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NameOwner {
    /// The last store id reported; 0 for none. It is retained while a broker without an id owns the name.
    pub(super) store: u64,
    pub(super) address: String,
    /// Whether a Raft group has owned the name. Replicas are then checked against its identity, in `groups.rs`.
    pub(super) has_had_group: bool,
    #[serde(rename = "rivals")]
    pub(super) contenders: Contenders<String>,
    /// The connection over which the master with id `store` has registered.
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
    /// Makes the applicant, which has got id 0, the owner. Returns whether the record must be persisted.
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

    /// Identifies a contender by its store id, or by its address if it has none or, as a cloned disk does, the owner's.
    pub(super) fn contender_key(&self, applicant: Applicant<'_>) -> String {
        let store = applicant.store.filter(|store| *store != self.store);
        store.map_or_else(|| applicant.address.to_owned(), |store| store.to_string())
    }

    /// Whether the applicant is a different process from this master, and at least one of them has a store id.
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

    /// Records a contender, and bars it after `OVERLAP_MAX`. Returns whether the record must be persisted.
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

    /// Returns whether there were contenders.
    pub(super) fn clear_contenders(&mut self) -> bool {
        !std::mem::take(&mut self.contenders).is_empty()
    }

    /// The decision if a conflicting process has id 0; `None` otherwise.
    fn check_live_owner(
        &mut self,
        table: &RouteTable,
        applicant: Applicant<'_>,
        now: Instant,
    ) -> Option<NameAdmission> {
        let (address, live) = master_of(table, applicant.broker_name)?;
        self.seen_at = Some(now);
        if !self.conflicts_with(address, live, applicant) {
            return None;
        }
        // No probe for a known contender, which retries every 2 s and must not evict a master that pauses once. Nor for
        // a Raft group, which replaces its own leader.
        let is_group = table.brokers.get(applicant.broker_name).is_some_and(|broker| broker.raft_group);
        if applicant.probed_master == Some(live.connection)
            || self.as_contender(applicant).is_some()
            || is_group
        {
            return Some(NameAdmission::Refused(NameTaken::MasterRunning { address: address.to_owned() }));
        }
        let is_same_store = applicant.store == Some(self.store) && !applicant.is_copy;
        let timeout = if is_same_store { SAME_STORE_PROBE_TIMEOUT } else { PROBE_TIMEOUT };
        Some(NameAdmission::Contested { connection: live.connection, timeout })
    }

    /// The decision while no other process has id 0.
    fn admit_successor(
        &self,
        history: &OwnerHistory,
        applicant: Applicant<'_>,
        started: Instant,
        now: Instant,
    ) -> NameAdmission {
        if let Some(reason) = self.reason_to_wait(history, applicant, started, now) {
            return NameAdmission::Refused(reason);
        }
        // A Raft group leaves the last master's store id in place, so an equal id may have been superseded too.
        let other_store =
            applicant.store.filter(|store| *store != self.store || history.has_superseded(*store));
        let Some(store) = other_store else { return NameAdmission::Granted };
        // The persisted owner may be alive, and not have registered since this name server's start.
        if now < started + STARTUP_GRACE_PERIOD && self.seen_at.is_none() && self.address != applicant.address
        {
            return NameAdmission::Refused(NameTaken::Starting);
        }
        // Consumers still have the predecessor's offsets, so the new store must know of it before it gets a route.
        match history.predecessor_of(store).filter(|_| !history.is_returning_master(applicant)) {
            Some(previous) if applicant.known_predecessor != Some(previous) => {
                NameAdmission::HasPredecessor { previous }
            }
            _ => NameAdmission::Granted,
        }
    }

    /// Why a superseded store or a contender does not get the name now.
    fn reason_to_wait(
        &self,
        history: &OwnerHistory,
        applicant: Applicant<'_>,
        started: Instant,
        now: Instant,
    ) -> Option<NameTaken> {
        let may_return =
            applicant.is_restored || applicant.is_serving() || history.is_returning_master(applicant);
        let returning = applicant.store.filter(|_| !may_return);
        if let Some(address) = returning.and_then(|store| history.successor_of(store)) {
            return Some(NameTaken::Superseded { address: address.to_owned() });
        }
        let (contender, address) = (self.as_contender(applicant)?, self.address.clone());
        if contender.is_barred && !applicant.was_granted_name {
            return Some(NameTaken::Barred { address });
        }
        // Give the owner time to come back: it may only be restarting.
        let left_at = self.seen_at.unwrap_or(started);
        let replaces = contender.is_newcomer
            && contender.since.is_some_and(|since| left_at < since + REPLACEMENT_WINDOW);
        let wait = if replaces { RESTART_GRACE_PERIOD } else { REBOOT_GRACE_PERIOD };
        (now < left_at + wait).then_some(NameTaken::AwaitingMaster { address, wait })
    }

    fn as_contender(&self, applicant: Applicant<'_>) -> Option<Contender> {
        self.contenders.get(&self.contender_key(applicant)).filter(|_| !applicant.is_serving())
    }
}

/// The process that has id 0 of a name.
fn master_of<'a>(table: &'a RouteTable, name: &str) -> Option<(&'a str, &'a BrokerLiveInfo)> {
    let address = table.owner(name, MASTER_ID)?;
    // Search by address: the master's cluster may differ from that of a slave that kept the name in the table.
    let (_, live) = table.live.iter().find(|(broker, _)| broker.address == address)?;
    Some((address, live))
}
