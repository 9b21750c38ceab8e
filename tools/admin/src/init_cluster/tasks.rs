//! What the machines still lack of the plan. Each run adds the difference between two plans, and a finished `apply` clears it.
//!
//! Always true: the steps follow from the tasks and the latest plan. So no step needs a machine that has been replaced since.

use std::collections::BTreeSet;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::certificates::AuthorityChange;
use super::directory::{Directory, File};
use super::plan::{MachineSet, Plan};

const TASKS_FILE: &str = ".tasks";
/// `apply` adds a line for each finished step, and `RUN all` at its end.
pub(super) const PROGRESS_FILE: &str = ".applied";
/// Release 0.7.0 kept the steps of a failed run here.
const POSTPONED_FILE: &str = ".postponed-steps";

/// One thing that is left to do. A string is a host, unless the variant says otherwise.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Task {
    /// The first installation.
    Found,
    Start(String),
    Join {
        group: String,
        host: String,
    },
    Retire {
        group: String,
        host: String,
        number: u32,
    },
    AddGroup(String),
    /// `hosts` begins with a voter, and `numbers` has the replica of each.
    RemoveGroup {
        group: String,
        hosts: Vec<String>,
        numbers: Vec<u32>,
    },
    /// The machine's service gets other Raft groups.
    Regroup(String),
    Members(String),
    PreferredLeader(String),
    NameServers(String),
    /// Remoting clients leave the address of this machine's replicas while it changes.
    Reroute(String),
    GiveUpVirtualIp(String),
    Balancer(String),
    TlsMode,
    ExchangeSites,
    /// Of this user.
    Password(String),
    Authority(AuthorityChange),
    StartConsole,
    /// The path of a file with new settings.
    Changed(String),
    /// The text of steps that release 0.7.0 has printed.
    Postponed(String),
}

/// The tasks, as the directory keeps them.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Tasks {
    /// Counts the runs, so that the progress of an earlier `apply` counts for no later one.
    pub run: u64,
    pub open: BTreeSet<Task>,
}

impl Tasks {
    /// The tasks that earlier runs leave to this one.
    pub fn unfinished(directory: &mut Directory) -> anyhow::Result<Self> {
        let stored = directory.read(TASKS_FILE)?.map(|text| serde_json::from_str::<Self>(&text));
        let mut tasks =
            stored.transpose().with_context(|| format!("{TASKS_FILE} is not valid"))?.unwrap_or_default();
        let end = format!("{} all", tasks.run);
        let progress = directory.read(PROGRESS_FILE)?.unwrap_or_default();
        if progress.lines().any(|line| line == end) {
            tasks.open.clear();
        }
        let applied = progress.lines().filter_map(|line| line.split(' ').next()?.parse().ok());
        tasks.run = applied.fold(tasks.run, u64::max) + 1;
        tasks.open.extend(directory.read(POSTPONED_FILE)?.map(Task::Postponed));
        directory.remove(POSTPONED_FILE.to_owned());
        Ok(tasks)
    }

    /// A Raft group that is added again before its removal has finished may still run. So it gets its former replicas.
    pub fn restore_replicas(&self, plan: &mut Plan) -> anyhow::Result<()> {
        for task in &self.open {
            let Task::RemoveGroup { group, hosts, numbers } = task else { continue };
            let Some(set) = plan.group(group).map(|group| group.set) else { continue };
            for machine in &mut plan.sets[set].machines {
                let former = hosts.iter().zip(numbers).find(|(host, _)| **host == machine.host);
                machine.number = former.map(|(_, number)| *number).with_context(|| {
                    format!(
                        "the removal of {group} from {} is not finished: finish it with apply, or call it off on the same machines",
                        hosts.join(",")
                    )
                })?;
            }
        }
        Ok(())
    }

    pub fn file(&self) -> anyhow::Result<File> {
        Ok(File::public(TASKS_FILE, serde_json::to_string(self)?))
    }

    pub fn has(&self, task: &Task) -> bool {
        self.open.contains(task)
    }

    pub fn has_changed(&self, prefix: &str) -> bool {
        self.open.iter().any(|task| matches!(task, Task::Changed(path) if path.starts_with(prefix)))
    }

    pub fn is_joining(&self, name: &str) -> bool {
        self.open.iter().any(|task| matches!(task, Task::Join { host, .. } if host == name))
    }

    pub fn is_retired(&self, name: &str) -> bool {
        self.open.iter().any(|task| matches!(task, Task::Retire { host, .. } if host == name))
    }

    pub fn authority(&self) -> Option<AuthorityChange> {
        self.open
            .iter()
            .find_map(|task| if let Task::Authority(change) = task { Some(*change) } else { None })
    }

    pub fn add_installation(&mut self, plan: &Plan) {
        self.open.extend([Task::Found, Task::StartConsole]);
        self.add_for(plan.main_set(), Task::Start, true);
        self.open.extend(plan.main_set().load_balancer().map(|host| Task::Balancer(host.to_owned())));
    }

    /// `changed` has the paths of the files that have new settings.
    pub fn add_changes(&mut self, former: &Plan, plan: &Plan, changed: &[String]) {
        let is_of_new_host = |path: &str| {
            plan.hosts().any(|host| former.set_of(host).is_none() && path.starts_with(&format!("{host}/")))
        };
        self.open.extend(changed.iter().filter(|path| !is_of_new_host(path)).cloned().map(Task::Changed));
        self.add(Task::TlsMode, plan.allows_plain_clients != former.allows_plain_clients);
        self.add(Task::ExchangeSites, plan.second_site_votes != former.second_site_votes);
        // Release 0.6.0 wrote no files for the console, and an alert fires while it does not run.
        let console_users = format!("{}/console/console-users.properties", plan.main_host());
        self.add(
            Task::StartConsole,
            plan.main_host() != former.main_host() || changed.contains(&console_users),
        );
        for (host, directory) in plan.balancers() {
            let is_changed = changed.contains(&format!("{directory}/haproxy.cfg"));
            self.add(
                Task::Balancer(host.to_owned()),
                is_changed || former.sets_behind(host).next().is_none(),
            );
            former.sets_behind(host).for_each(|set| self.add_for(set, Task::Reroute, is_changed));
        }
        for group in &plan.groups {
            let returns = self
                .open
                .iter()
                .any(|task| matches!(task, Task::RemoveGroup { group: name, .. } if *name == group.name));
            self.add(Task::AddGroup(group.name.clone()), former.group(&group.name).is_none() && !returns);
        }
        for group in former.groups.iter().filter(|group| plan.group(&group.name).is_none()) {
            let sets = [former.voters(group)].into_iter().chain(former.standbys(group));
            let (hosts, numbers) = sets
                .flat_map(|set| &set.machines)
                .map(|machine| (machine.host.clone(), machine.number))
                .unzip();
            self.open.insert(Task::RemoveGroup { group: group.name.clone(), hosts, numbers });
        }
        self.open
            .retain(|task| !matches!(task, Task::RemoveGroup { group, .. } if plan.group(group).is_some()));
        for set in &plan.sets {
            for host in set.hosts() {
                let is_new = former.set_of(host).is_none();
                self.add(Task::Start(host.to_owned()), is_new);
                for group in plan.groups_on(set) {
                    let joins = match former.group(&group.name) {
                        Some(_) => is_new,
                        None => plan.is_standby(set),
                    };
                    self.add(Task::Join { group: group.name.clone(), host: host.to_owned() }, joins);
                }
            }
            if let Some(old) = set.hosts().find_map(|host| former.set_of(host)) {
                self.add_changes_of_set(former, old, plan, set);
            }
        }
    }

    fn add_changes_of_set(&mut self, former: &Plan, old: &MachineSet, plan: &Plan, set: &MachineSet) {
        self.add_for(old, Task::Regroup, plan.ports(set) != former.ports(old));
        self.add_for(old, Task::NameServers, plan.name_servers() != former.name_servers());
        self.add_for(set, Task::Start, old.virtual_ip().is_none() && set.virtual_ip().is_some());
        self.add_for(set, Task::GiveUpVirtualIp, old.virtual_ip().is_some() && set.virtual_ip().is_none());
        self.add_for(set, Task::Reroute, old.address != set.address);
        for group in plan.groups_on(set) {
            let Some(before) = former.group(&group.name) else { continue };
            let has_new_leader = plan.preferred_leader(set, group) != former.preferred_leader(old, before);
            self.add_for(old, Task::PreferredLeader, has_new_leader);
            self.add_for(
                old,
                Task::Members,
                has_new_leader || plan.peers(set, group) != former.peers(old, before),
            );
            for gone in old.machines.iter().filter(|machine| !set.machines.contains(machine)) {
                self.open.insert(Task::Retire {
                    group: group.name.clone(),
                    host: gone.host.clone(),
                    number: gone.number,
                });
            }
        }
    }

    pub fn add(&mut self, task: Task, is_needed: bool) {
        self.open.extend(is_needed.then_some(task));
    }

    fn add_for(&mut self, set: &MachineSet, task: fn(String) -> Task, is_needed: bool) {
        set.hosts().for_each(|host| self.add(task(host.to_owned()), is_needed));
    }
}
