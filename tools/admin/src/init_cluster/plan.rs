//! The topology that `initCluster` generates: the cluster's machines, its Raft groups, and how clients reach them.
//!
//! Invariant: replica ids and each Raft group's ports are unique in the cluster, so one load balancer can serve all
//! groups, and so can the second site, whose machines host the standbys (non-voting replicas).

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

/// The ports of a tenth Raft group would leave the range from 10909 to 10991.
pub(super) const GROUPS_MAX: u16 = 9;
pub(super) const CONSOLE_METRICS_PORT: u16 = 5560;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ClusterPlan {
    /// Identifies this cluster, in its CA's name and on its machines.
    pub id: String,
    pub cluster_name: String,
    /// In the order in which they were added.
    pub sets: Vec<MachineSet>,
    pub groups: Vec<RaftGroupPlan>,
    /// The [`RaftGroupPlan::number`] of each removed Raft group, by name. Its stores may still be on the machines.
    pub removed: BTreeMap<String, u16>,
    pub data_directory: String,
    pub allows_plain_clients: bool,
    /// Whether the operator supplies the certificates, with `--certificates`.
    pub has_own_certificates: bool,
    /// Whether the second site has the voters and the first the standbys, after a take-over or a planned move.
    pub second_site_votes: bool,
}

/// Three or five machines that have replicas of the same Raft groups.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct MachineSet {
    /// Its position in [`ClusterPlan::sets`].
    pub index: usize,
    pub machines: Vec<Machine>,
    /// The availability zone of each machine; empty if none were given.
    pub zones: Vec<String>,
    pub address: Option<ClientAddress>,
    /// The address before the last change. The certificates keep that name for the clients that have not moved yet.
    pub former_address: Option<String>,
    /// The second site has a replica of every Raft group.
    pub is_second_site: bool,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Machine {
    pub host: String,
    /// The number in its replica id, as in `n3`. A replacement with another host name gets a new number.
    pub number: u32,
}

/// The address that leads clients to a live replica.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum ClientAddress {
    VirtualIp(Ipv4Addr),
    LoadBalancer(String),
}

/// A Raft group, whose ports are the same on every machine.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct RaftGroupPlan {
    pub name: String,
    /// The index of its machine set at the first site.
    pub set: usize,
    /// Determines the group's ports.
    pub number: u16,
}

impl ClusterPlan {
    /// Adds a Raft group on free ports, by default under a new name. A re-added group gets its former ports.
    pub fn add_group(&mut self, set: usize, name: Option<String>) -> anyhow::Result<()> {
        let used = || self.groups.iter().map(|group| &group.name).chain(self.removed.keys());
        let mut names = ('a'..='z').map(|letter| format!("broker-{letter}"));
        let name = name.or_else(|| names.find(|name| used().all(|old| group_file_name(old) != *name)));
        let name = name.context("all names up to broker-z have been used: give --broker-names")?;
        let file_name = group_file_name(&name);
        let is_free = self.groups.iter().all(|group| group.file_name() != file_name);
        ensure!(is_free, "two Raft groups would have {file_name}.conf: choose another broker name");
        let previous = self.removed.remove(&name);
        let unused = (0..GROUPS_MAX).filter(|number| self.removed.values().all(|old| old != number));
        let number = (previous.into_iter().chain(unused).chain(0..GROUPS_MAX))
            .find(|number| self.groups.iter().all(|group| group.number != *number))
            .with_context(|| format!("this command writes at most {GROUPS_MAX} Raft groups"))?;
        self.groups.push(RaftGroupPlan { name, set, number });
        Ok(())
    }

    pub fn group(&self, name: &str) -> Option<&RaftGroupPlan> {
        self.groups.iter().find(|group| group.name == name)
    }

    pub fn set_of_host(&self, host: &str) -> Option<&MachineSet> {
        self.sets.iter().find(|set| set.hosts().any(|other| other == host))
    }

    /// This plan's counterpart to a machine set of another plan. A set with name servers is matched by its site, which has
    /// only one such set. Any other set is matched by a common host.
    pub fn corresponding_set(&self, set: &MachineSet) -> Option<&MachineSet> {
        let site_set = self.sets.iter().find(|candidate| candidate.is_second_site == set.is_second_site);
        if set.has_name_servers() { site_set } else { set.hosts().find_map(|host| self.set_of_host(host)) }
    }

    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.sets.iter().flat_map(MachineSet::hosts)
    }

    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.sets.iter().flat_map(|set| &set.machines)
    }

    pub fn groups_on_set<'a>(&'a self, set: &'a MachineSet) -> impl Iterator<Item = &'a RaftGroupPlan> {
        self.groups.iter().filter(|group| set.has_group(group))
    }

    pub fn sets_of_group<'a>(&'a self, group: &'a RaftGroupPlan) -> impl Iterator<Item = &'a MachineSet> {
        self.sets.iter().filter(|set| set.has_group(group))
    }

    pub fn is_standby(&self, set: &MachineSet) -> bool {
        set.is_second_site != self.second_site_votes
    }

    pub fn voting_sets(&self) -> impl Iterator<Item = &MachineSet> {
        self.sets.iter().filter(|set| !self.is_standby(set))
    }

    pub fn voters<'a>(&'a self, group: &'a RaftGroupPlan) -> &'a MachineSet {
        self.sets_of_group(group).find(|set| !self.is_standby(set)).expect("one site votes")
    }

    /// The machines that gRPC clients connect to.
    pub fn grpc_entry_set(&self) -> &MachineSet {
        self.voting_sets().find(|set| set.has_name_servers()).expect("one site votes")
    }

    /// The value of `probeGrpcAddress` on these machines: their site's endpoint, which stays right after a take-over. It
    /// is empty if that is a single machine, whose every restart would count as an outage of the cluster.
    pub fn probe_grpc_address(&self, set: &MachineSet) -> String {
        let is_first_of_site =
            |other: &&MachineSet| other.has_name_servers() && other.is_second_site == set.is_second_site;
        let address = self.sets.iter().find(is_first_of_site).and_then(|first| first.address.as_ref());
        address.map(|host| format!("{host}:8081")).unwrap_or_default()
    }

    /// The machine that runs the printed `mqadmin` commands.
    pub fn admin_host(&self) -> &str {
        &self.grpc_entry_set().machines[0].host
    }

    /// The host of each load balancer, and the directory of its files.
    pub fn balancers(&self) -> Vec<(&str, String)> {
        let mut balancers = Vec::new();
        for set in &self.sets {
            let Some(host) = set.load_balancer() else { continue };
            if balancers.iter().all(|(other, _)| *other != host) {
                let suffix = if set.index == 0 { String::new() } else { format!("-{host}") };
                balancers.push((host, format!("load-balancer{suffix}")));
            }
        }
        balancers
    }

    /// The directory of each machine and balancer.
    pub fn directories(&self) -> Vec<String> {
        self.hosts().map(str::to_owned).chain(self.balancers().into_iter().map(|(_, name)| name)).collect()
    }

    pub fn sets_for_balancer<'a>(&'a self, balancer: &'a str) -> impl Iterator<Item = &'a MachineSet> {
        self.sets.iter().filter(move |set| set.load_balancer() == Some(balancer))
    }

    /// The value of `namesrvAddr`.
    pub fn name_servers(&self) -> String {
        let sets = self.sets.iter().filter(|set| set.has_name_servers());
        join_with(sets.flat_map(|set| set.addresses(9876)), ";")
    }

    /// The value of `dLegerPeers` on these machines. Voters list only their own site, because a leader promotes every
    /// listed new replica to a voter. Standbys list both sites, or they would bootstrap their own group.
    pub fn peers(&self, set: &MachineSet, group: &RaftGroupPlan) -> String {
        let listed = [self.voters(group)].into_iter().chain(self.is_standby(set).then_some(set));
        let peer = |machine: &Machine| format!("n{}-{}:{}", machine.number, machine.host, group.raft_port());
        join_with(listed.flat_map(|set| &set.machines).map(peer), ";")
    }

    /// Assigns preferred leaders round-robin within a machine set.
    pub fn preferred_leader<'a>(&self, set: &'a MachineSet, group: &RaftGroupPlan) -> &'a Machine {
        let earlier = self.groups_on_set(set).take_while(|other| *other != group).count();
        &set.machines[earlier % set.machines.len()]
    }

    /// The ports of the Raft groups on these machines, separated by spaces.
    pub fn ports(&self, set: &MachineSet) -> String {
        join_with(self.groups_on_set(set).map(RaftGroupPlan::port), " ")
    }

    pub fn store(&self, group: &RaftGroupPlan) -> String {
        format!("{}/{}", self.data_directory, group.file_name())
    }
}

impl MachineSet {
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.machines.iter().map(|machine| machine.host.as_str())
    }

    pub fn addresses(&self, port: u16) -> impl Iterator<Item = String> {
        self.hosts().map(move |host| format!("{host}:{port}"))
    }

    /// Only each site's first set runs name servers, so that adding machines does not change the applications' `namesrvAddr`.
    pub fn has_name_servers(&self) -> bool {
        self.index == 0 || self.is_second_site
    }

    pub fn virtual_ip(&self) -> Option<Ipv4Addr> {
        if let Some(ClientAddress::VirtualIp(ip)) = self.address { Some(ip) } else { None }
    }

    /// keepalived's `virtual_router_id`.
    pub fn router_id(&self) -> Option<u8> {
        self.virtual_ip().map(|ip| ip.octets()[3].max(1))
    }

    pub fn load_balancer(&self) -> Option<&str> {
        if let Some(ClientAddress::LoadBalancer(host)) = &self.address { Some(host) } else { None }
    }

    pub fn group_address(&self, group: &RaftGroupPlan) -> String {
        self.address.as_ref().map(|host| format!("{host}:{}", group.port())).unwrap_or_default()
    }

    /// The host for gRPC clients.
    pub fn endpoint(&self) -> String {
        self.address.as_ref().map_or_else(|| self.machines[0].host.clone(), ClientAddress::to_string)
    }

    pub fn zone_with_majority(&self) -> Option<&String> {
        let zones = &self.zones;
        zones.iter().find(|zone| zones.iter().filter(|other| other == zone).count() * 2 > zones.len())
    }

    pub fn has_group(&self, group: &RaftGroupPlan) -> bool {
        self.is_second_site || self.index == group.set
    }
}

impl RaftGroupPlan {
    pub fn port(&self) -> u16 {
        10911 + 10 * self.number
    }

    pub fn raft_port(&self) -> u16 {
        40911 + 10 * self.number
    }

    pub fn metrics_port(&self) -> u16 {
        let port = 5557 + self.number;
        port + u16::from(port >= CONSOLE_METRICS_PORT)
    }

    pub fn file_name(&self) -> String {
        group_file_name(&self.name)
    }
}

impl fmt::Display for ClientAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::VirtualIp(ip) => ip.fmt(out),
            Self::LoadBalancer(host) => host.fmt(out),
        }
    }
}

/// The name of a Raft group's store directory, and the stem of its `.conf` file. The manual's commands rely on the prefix.
pub(super) fn group_file_name(group: &str) -> String {
    format!("broker-{}", group.strip_prefix("broker-").unwrap_or(group))
}

pub(super) fn join_with(items: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(separator)
}
