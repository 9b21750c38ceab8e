//! The parts of one replica of a Raft group. `startup` creates them, and the tasks of `watch` work on them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use config::{Identity, LiveConfig, RaftPeer, number_of};
use disk::{Bug, Reserve, Segments, planted};
use parking_lot::{Mutex, RwLock};
use raft_log::{RaftLog, Role, Waiting};
use remoting::event_loop_tick::{self, AtEnd};
use runtime::{Runtime, watch};
use store::{Admission, MessageStore};
use store_dir::OwnedStore;
use tokio::sync::Notify;

use super::appending::answered::AnsweredPart;
use super::appending::in_flight::InFlight;
use super::applying::apply::Applier;
use super::clock::group_clock::GroupClock;
use super::identity::name_server_answers::NameServers;
use super::leading::leader_state::LeaderState;
use super::leading::room_search::RoomSearch;
use super::leading::succession::Succession;
use super::members::replica_addresses::ReplicaAddresses;
use super::retention::group_room::GroupRoom;
use super::retention::log_start::LogStart;
use super::status::group_history::GroupHistory;
use super::version::version_table::VersionTable;
use crate::{LogOwner, OnApplied};

/// A replica and its parts.
pub struct RaftReplica {
    pub(super) name: String,
    /// This replica's Raft node: the number in its `dLegerSelfId`.
    pub(super) number: u64,
    pub(super) peers: Vec<RaftPeer>,
    pub(super) directory: Arc<OwnedStore>,
    pub(super) log: Arc<RaftLog>,
    /// Submits the proposals of a network thread's tick.
    pub(super) submit_at_end: AtEnd,
    pub(super) store: Arc<MessageStore>,
    pub(super) state: Arc<LeaderState>,
    pub(super) addresses: Arc<ReplicaAddresses>,
    pub(super) version: Arc<VersionTable>,
    pub(super) log_start: Arc<LogStart>,
    /// Held while segments are deleted.
    pub(super) deleting: tokio::sync::Mutex<()>,
    /// Whether the store was superseded, and runs so that its messages can be read. Retention deletes none of them.
    pub(super) is_rescue: bool,
    /// Whether this replica's disk is short of space while those of the majority are not.
    pub(super) is_short_alone: AtomicBool,
    pub(super) group_room: GroupRoom,
    /// The reads that wait for a confirmation of the leadership while the log cannot commit.
    pub(super) unconfirmed_reads: Mutex<Vec<OnApplied>>,
    pub(super) read_arrived: Notify,
    pub(super) clock: Arc<GroupClock>,
    pub(super) applier: Arc<Applier>,
    pub(super) segments: Arc<Segments>,
    pub(super) owner: Arc<dyn LogOwner>,
    /// Messages whose outcome is not known yet.
    pub(super) in_flight: Arc<InFlight>,
    /// The search for a replica whose disk has room.
    pub(super) room: RoomSearch,
    /// Space for what retention and a shutdown have to write on a full disk.
    pub(super) reserve: Arc<Reserve>,
    pub(super) succession: Succession,
    /// Whether the disk held up the log at the last examination of the machine.
    pub(super) is_held_up: watch::Sender<bool>,
    /// The term and the address of a leader that this replica's own log did not learn of yet.
    pub(super) led_elsewhere: Mutex<Option<(u64, String)>>,
    pub(super) history: Mutex<GroupHistory>,
    pub(super) name_servers: NameServers,
    pub(super) waiting: Waiting,
    /// Held while a member's store is replaced, or the member is removed.
    pub(super) member_change: tokio::sync::Mutex<()>,
    pub(super) prepared: Mutex<Prepared>,
    /// Where the log was applied when this replica started.
    pub(super) opened_at: u64,
    pub(super) answered: Mutex<AnsweredPart>,
    /// Held while noted changes are taken and proposed, so that an older note never overtakes a newer one.
    pub(super) gathering: Mutex<()>,
    pub(super) config: Arc<LiveConfig>,
    pub(super) identity: Identity,
    /// The address for its clients. It begins as that of the identity, and follows a host name in `brokerIP1`.
    pub(super) address: RwLock<SocketAddr>,
    pub(super) runtime: Runtime,
    pub(super) network: net::Network,
}

/// The terms for which a leader has completed its identity.
#[derive(Debug, Default)]
pub(super) struct Prepared {
    pub(super) term: u64,
    /// The committed index at the beginning of that term.
    pub(super) began: u64,
    /// The last term in which it has counted a loss.
    pub(super) loss_term: u64,
    /// Whether the group has not served since it was founded or restored.
    pub(super) is_new: bool,
    /// While the name passes to this group: the term in which its epoch for that is in force.
    pub(super) epoch_begun: Option<u64>,
}

impl std::fmt::Debug for RaftReplica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftReplica")
            .field("group", &self.name)
            .field("node", &self.number)
            .finish_non_exhaustive()
    }
}

impl RaftReplica {
    /// The address that this replica announces to its group, and writes into messages.
    pub fn address(&self) -> SocketAddr {
        *self.address.read()
    }

    /// Changes that address. The group learns of it with the next announcement.
    pub fn set_address(&self, address: SocketAddr) {
        *self.address.write() = address;
    }

    /// Has the queued proposals submitted. Those that have arrived together share an entry: woken at once, the log's thread would
    /// give the first one its own.
    pub(super) fn submit_queued(&self) {
        if !event_loop_tick::at_end(&self.submit_at_end) {
            self.log.submit_queued();
        }
    }

    /// The store that the log is read through.
    pub(crate) fn store(&self) -> &Arc<MessageStore> {
        &self.store
    }

    /// Messages behind this position may have got no answer from the last leader.
    pub(super) fn first_unanswered(&self) -> u64 {
        let answered = self.answered.lock().end();
        if answered > self.opened_at {
            return answered;
        }
        // This replica saw no leader answer since it started: what its last run left counts. Only such a leader has to read for that.
        self.store.unanswered_before(answered).unwrap_or_else(|error| {
            tracing::warn!(%error, "deduplication is incomplete; retried sends may be stored twice");
            answered
        })
    }

    /// The part of the log that this replica has applied and still holds.
    pub(super) fn held(&self) -> Range<u64> {
        let (start, applied) = (self.segments.start(), self.log.applied().1);
        if start < self.segments.end() { start..applied.max(start) } else { applied..applied }
    }

    /// How many bytes at the start of the group's log this replica lacks. With any, it is incomplete.
    pub fn missing_bytes(&self) -> u64 {
        let start = self.log_start.needed_from();
        if planted(Bug::IncompleteServes) { 0 } else { self.held().start.saturating_sub(start) }
    }

    /// The follower that this leader needs for a majority, if its disk has no room for an append of this kind.
    pub fn follower_without_room(&self, admission: Admission) -> Option<u64> {
        let limit = self.group_room.limit()?;
        // The status also has the entries that are not committed, but it lags under load.
        let end = self.log.status().borrow().last_position.max(self.log.applied().1);
        (end + admission.room_left(self.segments.segment_bytes()) > limit.room_until).then_some(limit.node)
    }

    /// The term for which this replica was elected. It may not serve yet: full disks can keep its first entry from committing.
    pub(super) fn elected_term(&self) -> Option<u64> {
        let status = self.log.status();
        let status = status.borrow();
        (status.role == Role::Leader && status.leader == Some(self.number)).then_some(status.term)
    }

    /// The replicated log itself.
    pub fn raft_log(&self) -> Arc<RaftLog> {
        Arc::clone(&self.log)
    }

    /// The members that `preferredLeaderIds` names, the most preferred first.
    pub(super) fn preferred(&self) -> Vec<u64> {
        self.config.get().raft.preferred().into_iter().filter_map(number_of).collect()
    }

    /// The peers of the configuration by number.
    pub(super) fn peer_addresses(&self) -> BTreeMap<u64, String> {
        let address = |peer: &RaftPeer| Some((number_of(&peer.id)?, peer.address.clone()));
        self.peers.iter().filter_map(address).collect()
    }
}
