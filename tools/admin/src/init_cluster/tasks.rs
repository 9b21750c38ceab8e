//! What the machines still lack: the difference between the applied plan and the wanted one, and the rest of a change that has begun.
//!
//! Always true: a run whose `apply` has not begun leaves no task behind. Only the first run counts at once, because a copy of the
//! directory from before the first `apply` cannot know whether the cluster runs.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use daemon::Properties;
use serde::{Deserialize, Serialize};

use super::certificates::{AuthorityChange, TRUSTED};
use super::directory::Directory;
use super::merge::{Base, checksum};
use super::migrations;
use super::plan::{Machine, MachineSet, Plan};
use super::secrets::Passwords;
use super::users::USERS_FILE;

/// Its checksums could confirm a guessed password, so the file is a secret.
pub(super) const TASKS_FILE: &str = ".tasks";
/// `apply` adds `RUN begun` before it changes a machine, `RUN STEP HOST` for each finished step, and `RUN all` at its end.
const PROGRESS_FILE: &str = ".applied";

/// One thing that is left to do. A string is a host, but the user of a `Password`, and the path of a `Changed` file.
///
/// The `hosts` of a removed Raft group begin with a voter. In `Regroup`, the machine's service gets other Raft groups. In `Reroute`,
/// remoting clients leave the machine's address while it changes. `StartConsole` only brings the notes about the consoles, because each
/// machine knows whether its console has run. Only earlier releases write `PreferredLeader` and `Postponed`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Task {
    Found,
    Start(String),
    Join { group: String, host: String },
    Retire { group: String, host: String, number: u32 },
    AddGroup(String),
    RemoveGroup { group: String, hosts: Vec<String>, numbers: Vec<u32> },
    Regroup(String),
    Members(String),
    PreferredLeader(String),
    NameServers(String),
    Reroute(String),
    GiveUpVirtualIp(String),
    Balancer(String),
    TlsMode,
    ExchangeSites,
    Password(String),
    Authority(AuthorityChange),
    StartConsole,
    Changed(String),
    Postponed(String),
}

/// Of the settings of each file by its path, and of each password by `@` and its user.
pub(super) type Checksums = BTreeMap<String, String>;

/// The tasks, as the directory keeps them.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Tasks {
    /// Counts the runs, so that the progress of an earlier `apply` counts for no later one.
    pub run: u64,
    pub open: BTreeSet<Task>,
    /// The plan of the last run whose `apply` has begun, its checksums, and its tasks if it has not finished.
    pub applied: Plan,
    checksums: Checksums,
    begun: BTreeSet<Task>,
    /// Whether `apply` has ever recorded a step in this directory.
    #[serde(skip)]
    pub is_tracked: bool,
}

pub(super) fn checksums(records: &Properties, passwords: &Passwords, directory: &Directory) -> Checksums {
    let edited = |path: &str| records.get(&format!("edited.{path}")).map(str::to_owned);
    let settings = |path: &str| edited(path).or_else(|| Some(Base::recorded(records, path)?.settings));
    let files = Base::recorded_paths(records).filter_map(|path| Some((path.to_owned(), settings(path)?)));
    let passwords = passwords.iter().map(|(user, text)| (format!("@{user}"), checksum(text)));
    let authorities = directory.read(TRUSTED).ok().flatten().unwrap_or_default();
    files.chain(passwords).chain([(TRUSTED.to_owned(), checksum(&authorities))]).collect()
}

impl Tasks {
    /// Reads the tasks of the last run, which had this plan and these checksums, and how far its `apply` has come.
    pub fn read(directory: &mut Directory, plan: &Plan, checksums: Checksums) -> anyhow::Result<Self> {
        let text = directory.read(TASKS_FILE)?.unwrap_or_else(|| "{}".to_owned());
        let mut tasks: Self = serde_json::from_str(&text).context(".tasks is not valid")?;
        let progress = directory.read(PROGRESS_FILE)?.unwrap_or_default();
        let lines = progress.lines().filter_map(|line| line.split_once(' '));
        let events = Vec::from_iter(lines.filter_map(|(run, event)| Some((run.parse().ok()?, event))));
        let is_finished = events.contains(&(tasks.run, "all"));
        tasks.open.retain(|_| !is_finished);
        let lacks_plan = tasks.applied.sets.is_empty();
        if is_finished || events.contains(&(tasks.run, "begun")) || lacks_plan {
            tasks.applied = plan.clone();
            tasks.checksums = checksums;
            tasks.begun = tasks.open.clone();
        }
        // Release 0.8.0 kept only the tasks. They have not begun if its `apply` has recorded no step since it last finished.
        if lacks_plan && events.last().is_some_and(|(_, event)| *event == "all") {
            tasks.applied = migrations::plan_before(&tasks, plan);
            let mut unbegun = Self::default();
            unbegun.add_difference(&tasks.applied, plan, &[]);
            tasks.begun = &tasks.open - &unbegun.open;
        }
        tasks.begun.extend(migrations::take_postponed_steps(directory)?);
        tasks.run = events.iter().map(|(run, _)| *run).fold(tasks.run, u64::max) + 1;
        tasks.is_tracked = events.iter().any(|(_, event)| *event != "begun");
        Ok(tasks)
    }

    pub fn has(&self, task: &Task) -> bool {
        self.open.contains(task)
    }

    /// Names the changes that the open tasks make on the way to this plan.
    pub fn changes(&self, plan: &Plan) -> BTreeSet<String> {
        let name = |task: &Task| match task {
            Task::Start(host) if self.applied.set_of(host).is_none() => Some(format!("addition of {host}")),
            Task::AddGroup(name) => Some(format!("addition of {name}")),
            Task::Retire { host: name, .. } => Some(format!("removal of {name}")),
            Task::RemoveGroup { group, .. } => Some(format!("removal of {group}")),
            Task::Reroute(host) => Some(format!("new route through {}", plan.set_of(host)?.endpoint())),
            Task::TlsMode if plan.allows_plain_clients => Some("admission of plain clients".to_owned()),
            Task::TlsMode => Some("refusal of plain clients".to_owned()),
            Task::ExchangeSites => Some("exchange of the sites' roles".to_owned()),
            Task::Password(user) => Some(format!("new password of {user}")),
            Task::Authority(_) => Some("change of the certificate authority".to_owned()),
            _ => None,
        };
        self.open.iter().filter_map(name).collect()
    }

    pub fn has_new_password(&self, user: &str) -> bool {
        self.has(&Task::Password(user.to_owned()))
    }

    pub fn is_joining(&self, name: &str) -> bool {
        self.open.iter().any(|task| matches!(task, Task::Join { host, .. } if host == name))
    }

    /// Those of the hosts that no other machine has replaced.
    pub fn unreplaced<'a>(&self, hosts: &'a [String]) -> Vec<&'a str> {
        let retires = |task: &Task, name: &str| matches!(task, Task::Retire { host, .. } if host == name);
        let is_kept = |host: &&str| !self.open.iter().any(|task| retires(task, host));
        hosts.iter().map(String::as_str).filter(is_kept).collect()
    }

    /// Whether a Raft group of this name is known to have run.
    pub fn has_run(&self, name: &str) -> bool {
        let Self { applied: plan, begun, .. } = self;
        let is_founded = !begun.contains(&Task::Found) && !begun.contains(&Task::AddGroup(name.to_owned()));
        is_founded && (plan.group(name).is_some() || plan.removed.contains_key(name))
    }

    /// The machines that may have a replica, also those that a begun change takes out.
    pub fn known_machines(&self) -> Vec<Machine> {
        let leaving = self.begun.iter().flat_map(|task| match task.clone() {
            Task::Retire { host, number, .. } => vec![(host, number)],
            Task::RemoveGroup { hosts, numbers, .. } => hosts.into_iter().zip(numbers).collect(),
            _ => Vec::new(),
        });
        let leaving = leaving.map(|(host, number)| Machine { host, number });
        self.applied.machines().cloned().chain(leaving).collect()
    }

    /// Replaces the open tasks by those that lead to this plan. Returns false if the round has to wait for the one before it.
    pub fn derive(&mut self, plan: &Plan, checksums: &Checksums, round: Option<AuthorityChange>) -> bool {
        let changed = checksums.iter().filter(|(key, sum)| self.checksums.get(*key) != Some(sum));
        let changed = Vec::from_iter(changed.map(|(key, _)| key.as_str()));
        let last = std::mem::replace(&mut self.open, self.begun.clone());
        if changed.contains(&TRUSTED) || round == Some(AuthorityChange::NewCertificates) {
            let last_round = last.into_iter().find(|task| matches!(task, Task::Authority(_)));
            // Each round replaces the files of the last. Only a directory in which `apply` is used knows whether they were installed.
            if round.is_some() && last_round.is_some() && self.is_tracked {
                return false;
            }
            self.open.retain(|task| !matches!(task, Task::Authority(_)));
            self.open.extend(round.map(Task::Authority).or(last_round));
        }
        // A directory lacks this file until all its machines run the console.
        self.add(Task::StartConsole, !self.checksums.contains_key(USERS_FILE));
        if self.applied.sets.is_empty() {
            self.open.insert(Task::Found);
            self.open.extend(plan.hosts().map(|host| Task::Start(host.to_owned())));
            self.open.extend(plan.main_set().load_balancer().map(|host| Task::Balancer(host.to_owned())));
        } else {
            self.add_difference(&self.applied.clone(), plan, &changed);
        }
        // A later plan can take back a machine or a Raft group whose removal has begun.
        self.open.retain(|task| match task {
            Task::RemoveGroup { group, .. } => plan.group(group).is_none(),
            Task::Retire { number, .. } => plan.machines().all(|machine| machine.number != *number),
            _ => true,
        });
        true
    }

    /// `changed` has the keys of the checksums that differ.
    fn add_difference(&mut self, former: &Plan, plan: &Plan, changed: &[&str]) {
        let is_new = |host: &str| former.set_of(host).is_none() && plan.set_of(host).is_some();
        for key in changed.iter().filter(|key| !key.split('/').next().is_some_and(is_new)) {
            let user = key.strip_prefix('@').map(str::to_owned);
            self.open.insert(user.map_or_else(|| Task::Changed((*key).to_owned()), Task::Password));
        }
        self.add(Task::TlsMode, plan.allows_plain_clients != former.allows_plain_clients);
        self.add(Task::ExchangeSites, plan.second_site_votes != former.second_site_votes);
        for (host, directory) in plan.balancers() {
            let is_changed = changed.contains(&&*format!("{directory}/haproxy.cfg"));
            self.add(Task::Balancer(host.into()), is_changed || former.sets_behind(host).count() == 0);
            former.sets_behind(host).for_each(|set| self.add_for(set, Task::Reroute, is_changed));
        }
        for group in former.groups.iter().filter(|group| plan.group(&group.name).is_none()) {
            let standbys = former.sets_of(group).filter(|set| former.is_standby(set));
            let machines = [former.voters(group)].into_iter().chain(standbys).flat_map(|set| &set.machines);
            let (hosts, numbers) = machines.map(|machine| (machine.host.clone(), machine.number)).unzip();
            self.open.insert(Task::RemoveGroup { group: group.name.clone(), hosts, numbers });
        }
        for set in &plan.sets {
            set.hosts().for_each(|host| self.add(Task::Start(host.to_owned()), is_new(host)));
            for name in plan.groups_on(set).map(|group| &group.name) {
                let removes = |task: &Task| matches!(task, Task::RemoveGroup { group, .. } if group == name);
                let is_added = former.group(name).is_none();
                self.add(Task::AddGroup(name.clone()), is_added && !self.begun.iter().any(removes));
                for host in set.hosts() {
                    let joins = if is_added { plan.is_standby(set) } else { is_new(host) };
                    self.add(Task::Join { group: name.clone(), host: host.to_owned() }, joins);
                }
            }
            if let Some(old) = former.version_of(set) {
                self.add_difference_of_set(former, old, plan, set);
            }
        }
    }

    fn add_difference_of_set(&mut self, former: &Plan, old: &MachineSet, plan: &Plan, set: &MachineSet) {
        self.add_for(old, Task::Regroup, plan.ports(set) != former.ports(old));
        self.add_for(old, Task::NameServers, plan.name_servers() != former.name_servers());
        self.add_for(set, Task::Start, old.virtual_ip().is_none() && set.virtual_ip().is_some());
        self.add_for(set, Task::GiveUpVirtualIp, old.virtual_ip().is_some() && set.virtual_ip().is_none());
        self.add_for(set, Task::Reroute, old.address != set.address);
        for group in plan.groups_on(set) {
            let Some(before) = former.group(&group.name) else { continue };
            let has_new_leader = plan.preferred_leader(set, group) != former.preferred_leader(old, before);
            let has_new_peers = plan.peers(set, group) != former.peers(old, before);
            self.add_for(old, Task::Members, has_new_leader || has_new_peers);
            for gone in old.machines.iter().filter(|machine| !set.machines.contains(machine)) {
                let Machine { host, number } = gone.clone();
                self.open.insert(Task::Retire { group: group.name.clone(), host, number });
            }
        }
    }

    fn add(&mut self, task: Task, is_needed: bool) {
        self.open.extend(is_needed.then_some(task));
    }

    fn add_for(&mut self, set: &MachineSet, task: fn(String) -> Task, is_needed: bool) {
        set.hosts().for_each(|host| self.add(task(host.to_owned()), is_needed));
    }
}
