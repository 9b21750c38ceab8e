//! Turns the options of a run into a plan. A run is about one set of machines, to which its address, zones and groups apply.
//!
//! Always true: a run changes no Raft group's name, ports or directory. A repeated run changes nothing.

use anyhow::{Context, bail, ensure};

use super::plan::{Address, Machine, MachineSet, Plan, joined};
use super::secrets::random_hex;
use super::values::{parse_data_directory, parse_host, parse_hosts, parse_ip, parse_name, parse_zones};
use crate::options::Given;

pub(super) const DEFAULT_CLUSTER: &str = "DefaultCluster";
/// The options that name a set of machines.
const HOST_OPTIONS: [&str; 3] = ["hosts", "group-hosts", "standby-hosts"];

/// The plan of a first run.
pub(super) fn first(given: &Given) -> anyhow::Result<Plan> {
    let Some(("hosts", hosts)) = named_hosts(given)? else {
        bail!("a new cluster needs --hosts, such as mq0,mq1,mq2");
    };
    ensure!(!given.has("remove-group"), "a new cluster has no Raft group to remove: check --out");
    let mut plan = Plan {
        id: random_hex::<4>()?,
        cluster_name: parse_name(given.value("cluster-name").unwrap_or(DEFAULT_CLUSTER))
            .context("--cluster-name")?,
        sets: Vec::new(),
        groups: Vec::new(),
        removed: Vec::new(),
        data_directory: parse_data_directory(given.value("data-dir").unwrap_or("/var/lib/trireme"))?,
        allows_plain_clients: false,
        has_own_certificates: false,
        second_site_votes: false,
    };
    let index = add_set(&mut plan, hosts, given)?;
    apply(plan, index, given)
}

/// The plan of a later run.
pub(super) fn later(former: &Plan, given: &Given) -> anyhow::Result<Plan> {
    ensure!(
        given.has("certificates") || !former.has_own_certificates,
        "this cluster uses your own certificates: name their directory with --certificates"
    );
    let mut plan = former.clone();
    if let Some(name) = given.value("remove-group") {
        if let Some(key) =
            HOST_OPTIONS.into_iter().chain(["groups", "broker-names"]).find(|key| given.has(key))
        {
            bail!("--remove-group and --{key} each need a run of their own");
        }
        remove_group(&mut plan, name)?;
    }
    let index = match named_hosts(given)? {
        None => plan.main_set().index,
        Some(("hosts", hosts)) => replace_host(&mut plan, &hosts)?,
        Some(("group-hosts", hosts)) => group_hosts(&mut plan, hosts, given)?,
        Some((_, hosts)) => standby_hosts(&mut plan, hosts, given)?,
    };
    let zones = plan.sets[index].zones.join(",");
    for (key, kept) in
        [("cluster-name", &plan.cluster_name), ("data-dir", &plan.data_directory), ("zones", &zones)]
    {
        ensure!(
            given.value(key).is_none_or(|value| value.trim_end_matches('/').replace(' ', "") == *kept),
            "--{key} cannot change, and is {kept:?}: leave the option out, or choose another --out for a new cluster"
        );
    }
    apply(plan, index, given)
}

pub(super) fn parse_address(ip: Option<&str>, balancer: Option<&str>) -> anyhow::Result<Option<Address>> {
    Ok(match (ip, balancer) {
        (Some(_), Some(_)) => bail!("give either --virtual-ip or --load-balancer, not both"),
        (Some(ip), None) => Some(Address::VirtualIp(parse_ip(ip).context("--virtual-ip")?)),
        (None, Some(host)) => Some(Address::LoadBalancer(parse_host(host).context("--load-balancer")?)),
        (None, None) => None,
    })
}

fn given_address(given: &Given) -> anyhow::Result<Option<Address>> {
    parse_address(given.value("virtual-ip"), given.value("load-balancer"))
}

/// The option that names machines, and those machines.
fn named_hosts(given: &Given) -> anyhow::Result<Option<(&'static str, Vec<String>)>> {
    match Vec::from_iter(HOST_OPTIONS.into_iter().filter(|key| given.has(key)))[..] {
        [] => Ok(None),
        [key] => Ok(Some((key, parse_hosts(given.need(key)).with_context(|| format!("--{key}"))?))),
        [first, second, ..] => bail!("--{first} and --{second} each need a run of their own"),
    }
}

fn apply(mut plan: Plan, index: usize, given: &Given) -> anyhow::Result<Plan> {
    let set = &mut plan.sets[index];
    if let Some(address) = given_address(given)?.filter(|address| set.address.as_ref() != Some(address)) {
        set.former_address = set.address.replace(address).map(|former| former.to_string());
    }
    // A group on the second site's machines also needs machines at the first site.
    let home = if set.is_second_site { 0 } else { index };
    add_groups(&mut plan, home, given)?;
    plan.allows_plain_clients = given.truth("allow-plain-clients").unwrap_or(plan.allows_plain_clients);
    check_addresses(&plan)?;
    Ok(plan)
}

/// Finds the set that has all of these hosts but one at most, and gives it that one.
fn replace_host(plan: &mut Plan, wanted: &[String]) -> anyhow::Result<usize> {
    let number = next_number(plan);
    let added = Vec::from_iter(wanted.iter().filter(|host| plan.hosts().all(|known| known != *host)));
    for set in plan.sets.iter_mut().filter(|set| set.machines.len() == wanted.len()) {
        let mut removed = Vec::from_iter(set.machines.iter_mut().filter(|old| !wanted.contains(&old.host)));
        match (&mut removed[..], &added[..]) {
            ([], []) => {}
            ([old], [host]) => **old = Machine { host: (*host).clone(), number },
            _ => continue,
        }
        return Ok(set.index);
    }
    bail!(
        "this cluster has the hosts {}: replace one at a time, add machines with --group-hosts or --standby-hosts, or choose \
         another --out for a new cluster",
        joined(plan.sets.iter().map(|set| joined(set.hosts(), ",")), " and ")
    )
}

fn group_hosts(plan: &mut Plan, hosts: Vec<String>, given: &Given) -> anyhow::Result<usize> {
    if let Some(set) = find_set(plan, &hosts) {
        ensure!(
            !set.has_name_servers(),
            "--group-hosts needs new machines: on the present ones, raise --groups"
        );
        return Ok(set.index);
    }
    ensure!(
        !plan.second_site_votes,
        "--group-hosts adds machines to the first site, which has the standbys now: move back first, or raise --groups"
    );
    add_set(plan, hosts, given)
}

fn standby_hosts(plan: &mut Plan, hosts: Vec<String>, given: &Given) -> anyhow::Result<usize> {
    let Some(second_site) = plan.sets.iter().find(|set| set.is_second_site) else {
        return add_set(plan, hosts, given);
    };
    let Some(&MachineSet { index, is_second_site, .. }) = find_set(plan, &hosts) else {
        bail!(
            "this cluster has a second site already, on {}: replace one machine at a time with --hosts",
            joined(second_site.hosts(), ",")
        );
    };
    plan.second_site_votes = !is_second_site;
    Ok(index)
}

fn find_set<'a>(plan: &'a Plan, hosts: &[String]) -> Option<&'a MachineSet> {
    let mut sets = plan.sets.iter().filter(|set| set.machines.len() == hosts.len());
    sets.find(|set| set.machines.iter().all(|machine| hosts.contains(&machine.host)))
}

fn add_set(plan: &mut Plan, hosts: Vec<String>, given: &Given) -> anyhow::Result<usize> {
    if let Some(known) = plan.hosts().find(|known| hosts.iter().any(|host| host == known)) {
        bail!("{known} is in the cluster already: name only new machines");
    }
    let is_second_site = given.has("standby-hosts");
    let address = match (given_address(given)?, plan.sets.first().and_then(|set| set.address.clone())) {
        (None, Some(shared @ Address::LoadBalancer(_))) if !is_second_site => Some(shared),
        (None, Some(taken)) => {
            bail!(
                "the new machines cannot share {taken}: give them their own --virtual-ip or --load-balancer"
            )
        }
        (address, _) => address,
    };
    let zones = given.value("zones").map(|zones| parse_zones(zones, hosts.len())).transpose()?;
    let machines = hosts.into_iter().zip(next_number(plan)..).map(|(host, number)| Machine { host, number });
    let index = plan.sets.len();
    plan.sets.push(MachineSet {
        index,
        machines: machines.collect(),
        zones: zones.unwrap_or_default(),
        address,
        former_address: None,
        is_second_site,
    });
    Ok(index)
}

fn next_number(plan: &Plan) -> u32 {
    plan.sets.iter().flat_map(|set| &set.machines).map(|machine| machine.number + 1).max().unwrap_or(0)
}

fn add_groups(plan: &mut Plan, set: usize, given: &Given) -> anyhow::Result<()> {
    let present = Vec::from_iter(plan.groups_on(&plan.sets[set]).map(|group| group.name.clone()));
    let names = match given.value("broker-names") {
        Some(names) => {
            names.split(',').map(parse_name).collect::<Result<_, _>>().context("--broker-names")?
        }
        None => present.clone(),
    };
    ensure!(
        names.starts_with(&present),
        "--broker-names must begin with {}, which these machines have: a Raft group keeps its name",
        present.join(",")
    );
    ensure!(
        names.len() <= 3,
        "--broker-names has {} names: add more than three with --group-hosts",
        names.len()
    );
    let count = match given.value("groups").map(str::parse) {
        None => names.len().max(1),
        Some(Ok(count @ 1..=3)) => count,
        Some(_) => bail!("--groups must be 1, 2 or 3, got {:?}", given.need("groups")),
    };
    ensure!(
        count >= names.len(),
        "--groups {count} is too few for {}: leave the option out, or use --remove-group",
        names.join(",")
    );
    (present.len()..count).try_for_each(|number| plan.add_group(set, names.get(number).cloned()))
}

/// Machines that lose their last Raft group leave the plan.
fn remove_group(plan: &mut Plan, name: &str) -> anyhow::Result<()> {
    let Some(position) = plan.groups.iter().position(|group| group.name == name) else {
        ensure!(
            plan.removed.iter().any(|(old, _)| old == name),
            "this cluster has no Raft group {name:?}: choose among {}",
            joined(plan.groups.iter().map(|group| &group.name), ", ")
        );
        return Ok(());
    };
    let gone = plan.groups.remove(position);
    if plan.groups.iter().all(|group| group.set != gone.set) {
        ensure!(
            gone.set != 0,
            "{name} is the last Raft group on the machines that gRPC clients connect to: first add another one there with --groups"
        );
        plan.sets.remove(gone.set);
        plan.sets[gone.set..].iter_mut().for_each(|set| set.index -= 1);
        plan.groups.iter_mut().filter(|group| group.set > gone.set).for_each(|group| group.set -= 1);
    }
    plan.removed.push((gone.name, gone.number));
    Ok(())
}

fn check_addresses(plan: &Plan) -> anyhow::Result<()> {
    for set in &plan.sets {
        let Some(address) = set.address.as_ref().map(Address::to_string) else { continue };
        ensure!(
            plan.hosts().all(|host| host != address),
            "{address} is one of the hosts: a virtual IP or a load balancer needs an address of its own"
        );
        for other in &plan.sets[..set.index] {
            let is_same_site = other.is_second_site == set.is_second_site;
            let may_share = is_same_site && set.load_balancer().is_some() && other.load_balancer().is_some();
            ensure!(
                may_share || other.endpoint() != address,
                "{} and {} cannot share {address}: give each an address of its own",
                joined(other.hosts(), ","),
                joined(set.hosts(), ",")
            );
            ensure!(
                !is_same_site || set.router_id().is_none_or(|id| other.router_id() != Some(id)),
                "keepalived tells {address} from {} by the last number: choose another virtual IP",
                other.endpoint()
            );
        }
    }
    Ok(())
}
