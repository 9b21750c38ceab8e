//! Turns the options of an `initCluster` run into a [`ClusterPlan`]. The options for address, zones and Raft groups apply to
//! one [`MachineSet`]. A plan is "applied" once its generated `apply` script has started to change machines.
//!
//! Invariant: a run never changes the name, ports or directory of an applied Raft group, and is idempotent.

use anyhow::{Context, bail, ensure};

use super::option_values::{
    parse_data_directory, parse_host, parse_hosts, parse_ip, parse_name, parse_zones,
};
use super::plan::{ClientAddress, ClusterPlan, Machine, MachineSet, join_with};
use super::tasks::ApplyTasks;
use crate::options::ParsedArgs;
use crate::random::random_hex;

pub(super) const DEFAULT_CLUSTER: &str = "DefaultCluster";
const HOST_OPTIONS: [&str; 3] = ["hosts", "group-hosts", "standby-hosts"];

/// The options of a run, and the state already applied to the machines.
pub(super) struct Planner<'a> {
    pub cli_args: &'a ParsedArgs,
    /// The last plan whose `apply` has started; empty in the first run.
    pub applied: &'a ClusterPlan,
    pub tasks: &'a ApplyTasks,
}

impl Planner<'_> {
    /// Builds the plan. Omitted options default to `last`, the previous run's plan, or with `--call-off` to the applied
    /// plan.
    pub fn plan(&self, last: Option<&ClusterPlan>) -> anyhow::Result<ClusterPlan> {
        let Some(last) = last else { return self.initial_plan() };
        let previous = if self.cli_args.has("call-off") { self.applied } else { last };
        // `--call-off` never re-admits plaintext clients, because the operator may have enforced TLS by hand.
        let allows_plain_clients = previous.allows_plain_clients && last.allows_plain_clients;
        self.revise_plan(ClusterPlan { allows_plain_clients, ..previous.clone() })
    }

    fn initial_plan(&self) -> anyhow::Result<ClusterPlan> {
        let cli_args = self.cli_args;
        let Some(("hosts", hosts)) = named_hosts(cli_args)? else {
            bail!("a new cluster needs --hosts, such as mq0,mq1,mq2");
        };
        ensure!(!cli_args.has("remove-group"), "a new cluster has no Raft group to remove: check --out");
        let name = cli_args.value("cluster-name").unwrap_or(DEFAULT_CLUSTER);
        let mut plan = ClusterPlan {
            id: random_hex::<4>()?,
            cluster_name: parse_name(name).context("--cluster-name")?,
            data_directory: parse_data_directory(cli_args.value("data-dir").unwrap_or("/var/lib/trireme"))?,
            ..ClusterPlan::default()
        };
        let index = self.add_set(&mut plan, hosts)?;
        self.apply_options(plan, index)
    }

    fn revise_plan(&self, mut plan: ClusterPlan) -> anyhow::Result<ClusterPlan> {
        let cli_args = self.cli_args;
        ensure!(
            cli_args.has("certificates") || !plan.has_own_certificates,
            "this cluster uses your own certificates: name their directory with --certificates"
        );
        if let Some(name) = cli_args.value("remove-group") {
            for key in HOST_OPTIONS.iter().chain(&["groups", "broker-names"]) {
                ensure!(!cli_args.has(key), "--remove-group and --{key} need separate runs");
            }
            remove_group(&mut plan, name)?;
        }
        let index = match named_hosts(cli_args)? {
            None => plan.grpc_entry_set().index,
            Some(("hosts", hosts)) => self.replace_host(&mut plan, &hosts)?,
            Some(("group-hosts", hosts)) => self.apply_group_hosts(&mut plan, hosts)?,
            Some((_, hosts)) => self.apply_standby_hosts(&mut plan, hosts)?,
        };
        let zones = plan.sets[index].zones.join(",");
        let ClusterPlan { cluster_name, data_directory, .. } = &plan;
        for (key, current) in
            [("cluster-name", cluster_name), ("data-dir", data_directory), ("zones", &zones)]
        {
            ensure!(
                cli_args
                    .value(key)
                    .is_none_or(|value| value.trim_end_matches('/').replace(' ', "") == *current),
                "--{key} cannot change, and is {current:?}: leave the option out, or choose another --out for a new cluster"
            );
        }
        self.apply_options(plan, index)
    }

    fn apply_options(&self, mut plan: ClusterPlan, index: usize) -> anyhow::Result<ClusterPlan> {
        let (cli_args, set) = (self.cli_args, &mut plan.sets[index]);
        if let Some(address) = parse_address(|key| cli_args.value(key))? {
            set.former_address = self.applied.corresponding_set(set).and_then(|old| match &old.address {
                Some(in_use) if *in_use != address => Some(in_use.to_string()),
                _ => old.former_address.clone(),
            });
            set.address = Some(address);
        }
        // Every Raft group belongs to a set at the first site, also if the options name the second site's machines.
        let first_site_set = if set.is_second_site { 0 } else { index };
        self.set_groups(&mut plan, first_site_set)?;
        plan.allows_plain_clients =
            cli_args.boolean("allow-plain-clients").unwrap_or(plan.allows_plain_clients);
        check_addresses(&plan)?;
        for group in plan.groups.iter().filter(|group| self.applied.group(&group.name).is_some()) {
            ensure!(
                plan.voters(group)
                    .machines
                    .iter()
                    .any(|voter| self.tasks.machines_with_replicas().contains(voter)),
                "no voter of {} would still have its messages: replace one at a time, and run apply after each. For a new cluster, \
                 choose another --out",
                group.name
            );
        }
        Ok(plan)
    }

    /// Finds the set whose planned or applied hosts differ from `desired` in at most one host, and replaces that host.
    /// Returns the set's index.
    fn replace_host(&self, plan: &mut ClusterPlan, desired: &[String]) -> anyhow::Result<usize> {
        let is_unused =
            |host: &str| plan.set_of_host(host).is_none() && self.applied.set_of_host(host).is_none();
        let versions =
            |set| self.applied.corresponding_set(set).into_iter().chain([set]).map(move |old| (set, old));
        let found = plan.sets.iter().flat_map(versions).find_map(|(set, old)| {
            let added = Vec::from_iter(desired.iter().filter(|host| old.hosts().all(|own| own != *host)));
            let is_free = |host: &&String| is_unused(host) || set.hosts().any(|own| own == *host);
            let fits = old.machines.len() == desired.len() && added.len() <= 1 && added.iter().all(is_free);
            let successor =
                |host| desired.iter().find(|own| *own == host).unwrap_or_else(|| added[0]).clone();
            fits.then(|| (set.index, Vec::from_iter(old.hosts().map(successor))))
        });
        let Some((index, hosts)) = found else {
            bail!(
                "this cluster has the hosts {}: replace one at a time, add machines with --group-hosts or --standby-hosts, or \
                 choose another --out for a new cluster",
                join_with(plan.sets.iter().map(|set| join_with(set.hosts(), ",")), " and ")
            )
        };
        plan.sets[index].machines.retain(|machine| desired.contains(&machine.host));
        plan.sets[index].machines = hosts.into_iter().map(|host| self.machine(plan, host)).collect();
        Ok(index)
    }

    /// The machine for `host`, with its previous replica number or else the next unused one.
    fn machine(&self, plan: &ClusterPlan, host: String) -> Machine {
        let all = Vec::from_iter(plan.machines().cloned().chain(self.tasks.machines_with_replicas()));
        let next = all.iter().map(|machine| machine.number + 1).max().unwrap_or(0);
        Machine { number: all.iter().find(|own| own.host == host).map_or(next, |own| own.number), host }
    }

    fn apply_group_hosts(&self, plan: &mut ClusterPlan, hosts: Vec<String>) -> anyhow::Result<usize> {
        if let Some(set) = find_set(plan, &hosts) {
            let advice = "on the existing ones, raise --groups";
            ensure!(!set.has_name_servers(), "--group-hosts needs new machines: {advice}");
            return Ok(set.index);
        }
        ensure!(
            !plan.second_site_votes,
            "--group-hosts adds machines to the first site, which has the standbys now: move back first, or raise --groups"
        );
        self.add_set(plan, hosts)
    }

    fn apply_standby_hosts(&self, plan: &mut ClusterPlan, hosts: Vec<String>) -> anyhow::Result<usize> {
        let Some(second) = plan.sets.iter().find(|set| set.is_second_site) else {
            return self.add_set(plan, hosts);
        };
        let Some(&MachineSet { index, is_second_site, .. }) = find_set(plan, &hosts) else {
            let advice = "replace one machine at a time with --hosts";
            bail!("this cluster has a second site already, on {}: {advice}", join_with(second.hosts(), ","));
        };
        plan.second_site_votes = !is_second_site;
        Ok(index)
    }

    fn add_set(&self, plan: &mut ClusterPlan, hosts: Vec<String>) -> anyhow::Result<usize> {
        for host in &hosts {
            let is_unused = plan.set_of_host(host).is_none() && self.applied.set_of_host(host).is_none();
            ensure!(is_unused, "{host} is in the cluster already: name only new machines");
        }
        let is_second_site = self.cli_args.has("standby-hosts");
        let mut address = parse_address(|key| self.cli_args.value(key))?;
        if let (None, Some(first)) = (&address, plan.sets.first().and_then(|set| set.address.clone())) {
            ensure!(
                matches!(first, ClientAddress::LoadBalancer(_)) && !is_second_site,
                "the new machines cannot share {first}: give them their own --virtual-ip or --load-balancer"
            );
            address = Some(first);
        }
        let zones = parse_zones(self.cli_args.value("zones"), hosts.len())?;
        let index = plan.sets.len();
        plan.sets.push(MachineSet { index, zones, address, is_second_site, ..MachineSet::default() });
        for host in hosts {
            let machine = self.machine(plan, host);
            plan.sets[index].machines.push(machine);
        }
        Ok(index)
    }

    /// Applies `--groups` and `--broker-names`. Only a Raft group that is not applied yet can be dropped or renamed.
    fn set_groups(&self, plan: &mut ClusterPlan, set: usize) -> anyhow::Result<()> {
        let Self { cli_args, applied, .. } = self;
        let current = Vec::from_iter(plan.groups_on_set(&plan.sets[set]).map(|group| group.name.clone()));
        let applied_names =
            &current[..current.iter().take_while(|name| applied.group(name).is_some()).count()];
        let count = match cli_args.value("groups").map(str::parse) {
            None => None,
            Some(Ok(count @ 1..=3)) => Some(count),
            Some(_) => bail!("--groups must be 1, 2 or 3, got {:?}", cli_args.required("groups")),
        };
        let names = match cli_args.value("broker-names") {
            Some(names) => names.split(',').map(parse_name).collect(),
            None => {
                Ok(Vec::from_iter(current.iter().take(count.unwrap_or(3).max(applied_names.len())).cloned()))
            }
        };
        let names = names.context("--broker-names")?;
        ensure!(
            names.starts_with(applied_names),
            "--broker-names must start with {}, which these machines have: a Raft group cannot be renamed",
            applied_names.join(",")
        );
        let named = names.len();
        ensure!(named <= 3, "--broker-names has {named} names: add more than three with --group-hosts");
        let count = count.unwrap_or_else(|| named.max(1));
        ensure!(
            count >= named,
            "--groups {count} is too few for {}: leave the option out, or use --remove-group",
            names.join(",")
        );
        // An operator who repeats the old `--groups` to undo a removal must not get a new Raft group instead.
        let removed = applied.groups.iter().find(|group| plan.group(&group.name).is_none());
        if let Some(group) = removed.filter(|_| count > named && cli_args.has("groups")) {
            bail!(
                "the removal of {} is not applied yet: run apply first, or give --call-off to keep it",
                group.name
            );
        }
        let unchanged = current.iter().zip(&names).take_while(|(old, new)| old == new).count();
        plan.groups.retain(|group| !current[unchanged..].contains(&group.name));
        let used = applied.groups.iter().map(|group| (group.name.clone(), group.number));
        let used = used.chain(applied.removed.clone());
        plan.removed = used.filter(|(name, _)| plan.group(name).is_none()).collect();
        (unchanged..count).try_for_each(|number| plan.add_group(set, names.get(number).cloned()))
    }
}

pub(super) fn parse_address<'a>(
    value: impl Fn(&str) -> Option<&'a str>,
) -> anyhow::Result<Option<ClientAddress>> {
    Ok(match (value("virtual-ip"), value("load-balancer")) {
        (Some(_), Some(_)) => bail!("give either --virtual-ip or --load-balancer, not both"),
        (Some(ip), None) => Some(ClientAddress::VirtualIp(parse_ip(ip).context("--virtual-ip")?)),
        (None, Some(host)) => Some(ClientAddress::LoadBalancer(parse_host(host).context("--load-balancer")?)),
        (None, None) => None,
    })
}

fn named_hosts(cli_args: &ParsedArgs) -> anyhow::Result<Option<(&'static str, Vec<String>)>> {
    match Vec::from_iter(HOST_OPTIONS.into_iter().filter(|key| cli_args.has(key)))[..] {
        [] => Ok(None),
        [key] => Ok(Some((key, parse_hosts(cli_args.required(key)).with_context(|| format!("--{key}"))?))),
        [first, second, ..] => bail!("--{first} and --{second} need separate runs"),
    }
}

fn find_set<'a>(plan: &'a ClusterPlan, hosts: &[String]) -> Option<&'a MachineSet> {
    let mut sets = plan.sets.iter().filter(|set| set.machines.len() == hosts.len());
    sets.find(|set| set.machines.iter().all(|machine| hosts.contains(&machine.host)))
}

/// Removes a Raft group, and its machine set if that has no other group.
fn remove_group(plan: &mut ClusterPlan, name: &str) -> anyhow::Result<()> {
    let names = join_with(plan.groups.iter().map(|group| &group.name), ", ");
    let Some(position) = plan.groups.iter().position(|group| group.name == name) else {
        // A repeated run must succeed. If the group was never applied, its name is now the next default name.
        let mut grown = plan.clone();
        let is_next = grown.add_group(0, None).is_ok() && grown.group(name).is_some();
        let is_removed = is_next || plan.removed.contains_key(name);
        ensure!(is_removed, "this cluster has no Raft group {name:?}: choose among {names}");
        return Ok(());
    };
    let removed = plan.groups.remove(position);
    if plan.groups.iter().all(|group| group.set != removed.set) {
        ensure!(
            removed.set != 0,
            "{name} is the last Raft group on the machines that gRPC clients connect to: first add another one there with --groups"
        );
        plan.sets.remove(removed.set);
        plan.sets[removed.set..].iter_mut().for_each(|set| set.index -= 1);
        plan.groups.iter_mut().filter(|group| group.set > removed.set).for_each(|group| group.set -= 1);
    }
    Ok(())
}

fn check_addresses(plan: &ClusterPlan) -> anyhow::Result<()> {
    for set in &plan.sets {
        let Some(address) = set.address.as_ref().map(ClientAddress::to_string) else { continue };
        ensure!(
            plan.hosts().all(|host| host != address),
            "{address} is one of the hosts: a virtual IP or a load balancer needs its own address"
        );
        for other in &plan.sets[..set.index] {
            let is_same_site = other.is_second_site == set.is_second_site;
            let may_share = is_same_site && set.load_balancer().is_some() && other.load_balancer().is_some();
            ensure!(
                may_share || other.endpoint() != address,
                "{} and {} cannot share {address}: give each its own address",
                join_with(other.hosts(), ","),
                join_with(set.hosts(), ",")
            );
            ensure!(
                !is_same_site || set.router_id().is_none_or(|id| other.router_id() != Some(id)),
                "keepalived needs {address} and {} to differ in the last octet: choose another virtual IP",
                other.endpoint()
            );
        }
    }
    Ok(())
}
