//! *Copied members*: consumers that a replica knows only from the other replicas of its Raft group (its peers). A copy is a
//! placeholder in the member list until the consumer's own heartbeat arrives. No I/O.
//!
//! Invariant: a member is copied at most once. The copy is removed when the member sends a heartbeat or unregisters
//! here, when a peer stops listing it, or when the leader finds it idle.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::body::{Connection, ConsumerConnection};

use super::consumers::ConsumerSettings;
use super::filters::subscription::Subscription;
use super::members::filter_text_of;

/// The most entries in `CopiedGroups::joined`.
const JOINED_MAX: usize = 1 << 16;
/// The most `unknown_senders` of a group.
const SENDERS_MAX: usize = 1_024;
/// How long a copy outlives its member's last known connection to a peer. Consumers send a heartbeat every 30 s.
pub(super) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a request counts as activity. A consumer commits offsets every 5 s and fetches the member list every 20 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);

/// A peer's response about one group.
#[derive(Debug, Default)]
pub(super) struct PeerMemberList {
    pub(super) list: ConsumerConnection,
    /// How many members at the end of the list are copies at the peer too.
    pub(super) copy_count: usize,
    /// Whether the peer waits for the members to agree on a filter.
    pub(super) is_changing_filter: bool,
}

/// One replica's copied members, by group. Bounded by the limits of the peers' registries.
#[derive(Debug, Default)]
pub(super) struct CopiedGroups {
    groups: BTreeMap<String, CopiedGroup>,
    /// The group and client id of each member that joined here during startup. Another starting peer may copy such a
    /// member, which must not be copied back.
    joined: Option<BTreeSet<(String, String)>>,
}

/// One group, as the peers know it.
#[derive(Debug)]
pub(super) struct CopiedGroup {
    pub(super) settings: ConsumerSettings,
    pub(super) subscriptions: BTreeMap<Box<str>, Arc<Subscription>>,
    /// Whether a peer reported that the members have different filters. It does not say which member has which.
    pub(super) is_changing_filter: bool,
    /// By client id.
    members: BTreeMap<String, CopiedMember>,
    /// The client ids that must not be copied (again).
    seen: BTreeSet<String>,
    /// When each client address last sent a request that may be a copied member's. A follower also forwards the commits of its
    /// own members, so an address is removed when a peer lists it as connected.
    unknown_senders: BTreeMap<String, Instant>,
}

#[derive(Debug)]
struct CopiedMember {
    connection: Connection,
    /// The addresses of the peers that have listed it.
    listed_by: BTreeSet<String>,
    /// When the copy expires, unless the member shows activity.
    expires_at: Instant,
}

impl CopiedGroup {
    pub(super) fn members(&self) -> impl Iterator<Item = &Connection> {
        self.members.values().map(|member| &member.connection)
    }
}

impl CopiedGroups {
    /// Starts tracking the members that join here, so that they are never copied.
    pub(super) fn track_joins(&mut self) {
        self.joined = Some(BTreeSet::new());
    }

    pub(super) fn get(&self, group: &str) -> Option<&CopiedGroup> {
        self.groups.get(group).filter(|group| !group.members.is_empty())
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.groups.keys().filter(|name| self.get(name).is_some()).cloned().collect()
    }

    pub(super) fn has_filter_changes(&self) -> bool {
        self.groups.values().any(|group| group.is_changing_filter && !group.members.is_empty())
    }

    /// Records a request that any copied member of this group may have sent.
    pub(super) fn record_member_activity(&mut self, group: &str, sender: SocketAddr, now: Instant) {
        if let Some(group) = self.groups.get_mut(group) {
            // No peer lists the empty address, so requests beyond the limit keep the copies.
            let has_capacity = group.unknown_senders.len() < SENDERS_MAX;
            group.unknown_senders.insert(if has_capacity { sender.to_string() } else { String::new() }, now);
        }
    }

    pub(super) fn remove_idle(&mut self, now: Instant) -> Vec<String> {
        let changed = self.groups.iter_mut().filter_map(|(name, group)| {
            group.unknown_senders.retain(|_, at| now < *at + REQUEST_TIMEOUT);
            let is_quiet = group.unknown_senders.is_empty();
            let removed =
                group.members.extract_if(.., |_, member| is_quiet && member.expires_at <= now).count();
            (removed > 0).then(|| name.clone())
        });
        changed.collect()
    }

    /// Applies a peer's member list. `connected` has the client ids connected here. Returns whether a copy was removed.
    pub(super) fn apply(
        &mut self,
        name: &str,
        peer: &str,
        PeerMemberList { list, copy_count, is_changing_filter }: PeerMemberList,
        connected: BTreeSet<String>,
        now: Instant,
    ) -> bool {
        if list.connection_set.is_empty() && !self.groups.contains_key(name) {
            return false;
        }
        let group = self.groups.entry(name.to_owned()).or_insert_with(|| CopiedGroup {
            settings: ConsumerSettings {
                consume_type: list.consume_type.unwrap_or_default(),
                message_model: list.message_model.unwrap_or_default(),
                consume_from_where: list.consume_from_where.unwrap_or_default(),
            },
            subscriptions: BTreeMap::new(),
            is_changing_filter: false,
            members: BTreeMap::new(),
            seen: BTreeSet::new(),
            unknown_senders: BTreeMap::new(),
        });
        for (topic, data) in list.subscription_table {
            let known = group.subscriptions.get(topic.as_str());
            // A peer's version can go down, when a filter's last member leaves.
            if known.is_none_or(|known| {
                known.data.sub_version < data.sub_version
                    || filter_text_of(&known.data) != filter_text_of(&data)
            }) {
                group.subscriptions.insert(topic.into(), Arc::new(Subscription::new(data)));
            }
        }
        group.seen.extend(connected);
        let mut listed = BTreeSet::new();
        let connected_at_peer = list.connection_set.len().saturating_sub(copy_count);
        let expires_at = now + HEARTBEAT_TIMEOUT;
        for (index, connection) in list.connection_set.into_iter().enumerate() {
            if index < connected_at_peer {
                group.unknown_senders.remove(&connection.client_addr);
            }
            let id = connection.client_id.clone();
            let has_joined =
                self.joined.as_ref().is_some_and(|all| all.contains(&(name.to_owned(), id.clone())));
            if group.seen.insert(id.clone()) && !has_joined {
                group
                    .members
                    .insert(id.clone(), CopiedMember { connection, listed_by: BTreeSet::new(), expires_at });
            }
            if let Some(member) = group.members.get_mut(&id) {
                member.listed_by.insert(peer.to_owned());
                if index < connected_at_peer {
                    member.expires_at = expires_at;
                }
            }
            listed.insert(id);
        }
        let before = group.members.len();
        group.members.retain(|id, member| listed.contains(id) || !member.listed_by.contains(peer));
        group.is_changing_filter |= is_changing_filter && !group.members.is_empty();
        group.members.len() < before
    }

    /// Removes the copy of a member that joined or unregistered here; returns whether there was one.
    pub(super) fn remove(&mut self, group: &str, client_id: &str) -> bool {
        if let Some(joined) = self.joined.as_mut().filter(|joined| joined.len() < JOINED_MAX) {
            joined.insert((group.to_owned(), client_id.to_owned()));
        }
        self.groups.get_mut(group).is_some_and(|group| {
            group.seen.insert(client_id.to_owned());
            group.members.remove(client_id).is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_requests_of_an_address_without_a_connected_member_keep_a_copy() {
        for (sender, is_retained) in [("10.0.0.1:1", false), ("10.0.0.2:1", true), ("10.0.0.3:1", true)] {
            let list = || {
                let members =
                    [("live", "10.0.0.1:1"), ("copy", "10.0.0.2:1")].map(|(id, address)| Connection {
                        client_id: id.to_owned(),
                        client_addr: address.to_owned(),
                        ..Connection::default()
                    });
                let list =
                    ConsumerConnection { connection_set: members.into(), ..ConsumerConnection::default() };
                PeerMemberList { list, copy_count: 1, ..PeerMemberList::default() }
            };
            let (mut copied, started) = (CopiedGroups::default(), Instant::now());
            let later = started + HEARTBEAT_TIMEOUT;
            copied.apply("G", "peer", list(), BTreeSet::new(), started);
            copied.record_member_activity("G", sender.parse().unwrap(), later);
            copied.apply("G", "peer", list(), BTreeSet::new(), later);
            assert_eq!(copied.remove_idle(later).is_empty(), is_retained, "{sender}");
            copied.remove_idle(later + REQUEST_TIMEOUT);
            let ids = Vec::from_iter(copied.get("G").unwrap().members().map(|member| &*member.client_id));
            assert_eq!(ids, ["live"]);
        }
    }

    #[test]
    fn a_member_that_has_joined_and_left_here_is_not_copied_back_from_a_peer() {
        let mut copied = CopiedGroups::default();
        copied.track_joins();
        copied.remove("G", "departed");
        let member = |id: &str| Connection { client_id: id.to_owned(), ..Connection::default() };
        let connection_set = ["departed", "elsewhere"].into_iter().map(member).collect();
        let list = ConsumerConnection { connection_set, ..ConsumerConnection::default() };
        copied.apply(
            "G",
            "peer",
            PeerMemberList { list, ..PeerMemberList::default() },
            BTreeSet::new(),
            Instant::now(),
        );
        let ids = Vec::from_iter(copied.get("G").unwrap().members().map(|member| &*member.client_id));
        assert_eq!(ids, ["elsewhere"]);
    }
}
