//! The work left for `apply`, the rollout script that each `initCluster` run generates: the diff between the applied and the
//! desired [`ClusterPlan`], plus the rest of any change in progress.
//!
//! Invariant: a run whose `apply` has not started leaves no task behind. The first run is the exception and counts at
//! once, because a copy of the directory from before the first `apply` cannot know whether the cluster runs.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use daemon::Properties;
use serde::{Deserialize, Serialize};

use super::certificates::{CaRotationPhase, TRUSTED_CA_PATH};
use super::directory::ClusterDirectory;
use super::legacy_formats;
use super::merge::{MergeBase, checksum};
use super::plan::{ClusterPlan, Machine, MachineSet};
use super::secrets::Passwords;
use super::users::USERS_FILE;

/// Stores [`ApplyTasks`]. Its checksums could confirm a guessed password, so the file is a secret.
pub(super) const TASKS_FILE: &str = ".tasks";
/// `apply` appends `RUN begun` before it changes a machine, `RUN STEP HOST` for each finished step, and `RUN all` at
/// its end.
const PROGRESS_FILE: &str = ".applied";

/// One pending task. A `String` is a host, except for `Password` (a user), `Changed` (a path), `AddGroup` (a broker
/// name) and `Postponed` (a text).
///
/// - `Join`, `Retire`: a replica is added to or removed from a Raft group.
/// - `RemoveGroup`: `hosts` starts with a voter.
/// - `Members`, `NameServers`: the machine's Raft peers or preferred leader, or its `namesrvAddr`, change.
/// - `ExchangeSites`: the voters' and the standbys' sites swap roles.
/// - `Authority`: a phase of rotating the certificate authority (CA).
/// - `Regroup`: the machine's set of Raft groups changes.
/// - `Reroute`: remoting clients avoid the machine's address while it changes.
/// - `StartConsole`: only adds notes; each machine knows whether its console has run.
/// - `PreferredLeader`, `Postponed`: written only by earlier releases.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum ApplyTask {
    #[serde(rename = "Found")]
    Bootstrap,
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
    RemoveGroup {
        group: String,
        hosts: Vec<String>,
        numbers: Vec<u32>,
    },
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
    Authority(CaRotationPhase),
    StartConsole,
    Changed(String),
    Postponed(String),
}

/// The checksums of each file's settings, keyed by path, and of each password, keyed by `@user`.
pub(super) type Checksums = BTreeMap<String, String>;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ApplyTasks {
    /// The run's number, so that an earlier `apply`'s progress is not credited to a later one.
    pub run: u64,
    /// All pending tasks, started or not.
    pub open: BTreeSet<ApplyTask>,
    /// The plan of the last run whose `apply` has started. `checksums` has that run's checksums, and `started` its
    /// unfinished tasks.
    pub applied: ClusterPlan,
    checksums: Checksums,
    #[serde(rename = "begun")]
    started: BTreeSet<ApplyTask>,
    /// Whether `apply` has ever recorded a step in this directory.
    #[serde(skip)]
    pub is_tracked: bool,
}

pub(super) fn checksums(
    records: &Properties,
    passwords: &Passwords,
    directory: &ClusterDirectory,
) -> Checksums {
    let edited = |path: &str| records.get(&format!("edited.{path}")).map(str::to_owned);
    let settings =
        |path: &str| edited(path).or_else(|| Some(MergeBase::from_records(records, path)?.settings_checksum));
    let files =
        MergeBase::recorded_paths(records).filter_map(|path| Some((path.to_owned(), settings(path)?)));
    let passwords = passwords.iter().map(|(user, text)| (format!("@{user}"), checksum(text)));
    let authorities = directory.read(TRUSTED_CA_PATH).ok().flatten().unwrap_or_default();
    files.chain(passwords).chain([(TRUSTED_CA_PATH.to_owned(), checksum(&authorities))]).collect()
}

impl ApplyTasks {
    /// Reads the last run's tasks and the progress of its `apply`. `plan` and `checksums` are that run's.
    pub fn read(
        directory: &mut ClusterDirectory,
        plan: &ClusterPlan,
        checksums: Checksums,
    ) -> anyhow::Result<Self> {
        let text = directory.read(TASKS_FILE)?.unwrap_or_else(|| "{}".to_owned());
        let mut tasks: Self = serde_json::from_str(&text).context(".tasks is not valid")?;
        let progress = directory.read(PROGRESS_FILE)?.unwrap_or_default();
        let lines = progress.lines().filter_map(|line| line.split_once(' '));
        let events = Vec::from_iter(lines.filter_map(|(run, event)| Some((run.parse().ok()?, event))));
        let is_finished = events.contains(&(tasks.run, "all"));
        tasks.open.retain(|_| !is_finished);
        let is_plan_missing = tasks.applied.sets.is_empty();
        if is_finished || events.contains(&(tasks.run, "begun")) || is_plan_missing {
            tasks.applied = plan.clone();
            tasks.checksums = checksums;
            tasks.started = tasks.open.clone();
        }
        // Release 0.8.0 persisted only the tasks. They have not started if its `apply` has recorded no step since it
        // last finished.
        if is_plan_missing && events.last().is_some_and(|(_, event)| *event == "all") {
            tasks.applied = legacy_formats::reconstruct_applied_plan(&tasks, plan);
            let mut unstarted = Self::default();
            unstarted.add_plan_diff(&tasks.applied, plan, &[]);
            tasks.started = &tasks.open - &unstarted.open;
        }
        tasks.started.extend(legacy_formats::take_postponed_steps(directory)?);
        tasks.run = events.iter().map(|(run, _)| *run).fold(tasks.run, u64::max) + 1;
        tasks.is_tracked = events.iter().any(|(_, event)| *event != "begun");
        Ok(tasks)
    }

    pub fn has(&self, task: &ApplyTask) -> bool {
        self.open.contains(task)
    }

    /// Describes the changes that the pending tasks make to reach `plan`.
    pub fn changes(&self, plan: &ClusterPlan) -> BTreeSet<String> {
        let name = |task: &ApplyTask| match task {
            ApplyTask::Start(host) if self.applied.set_of_host(host).is_none() => {
                Some(format!("addition of {host}"))
            }
            ApplyTask::AddGroup(name) => Some(format!("addition of {name}")),
            ApplyTask::Retire { host: name, .. } => Some(format!("removal of {name}")),
            ApplyTask::RemoveGroup { group, .. } => Some(format!("removal of {group}")),
            ApplyTask::Reroute(host) => {
                Some(format!("new route through {}", plan.set_of_host(host)?.endpoint()))
            }
            ApplyTask::TlsMode if plan.allows_plain_clients => {
                Some("admission of plaintext clients".to_owned())
            }
            ApplyTask::TlsMode => Some("refusal of plaintext clients".to_owned()),
            ApplyTask::ExchangeSites => Some("exchange of the sites' roles".to_owned()),
            ApplyTask::Password(user) => Some(format!("new password of {user}")),
            ApplyTask::Authority(_) => Some("change of the certificate authority".to_owned()),
            _ => None,
        };
        self.open.iter().filter_map(name).collect()
    }

    pub fn has_new_password(&self, user: &str) -> bool {
        self.has(&ApplyTask::Password(user.to_owned()))
    }

    pub fn is_joining(&self, name: &str) -> bool {
        self.open.iter().any(|task| matches!(task, ApplyTask::Join { host, .. } if host == name))
    }

    pub fn unreplaced_hosts<'a>(&self, hosts: &'a [String]) -> Vec<&'a str> {
        let retires =
            |task: &ApplyTask, name: &str| matches!(task, ApplyTask::Retire { host, .. } if host == name);
        let is_unreplaced = |host: &&str| !self.open.iter().any(|task| retires(task, host));
        hosts.iter().map(String::as_str).filter(is_unreplaced).collect()
    }

    /// Whether a Raft group of this name is known to have run.
    pub fn group_has_run(&self, name: &str) -> bool {
        let Self { applied: plan, started, .. } = self;
        let is_bootstrapped = !started.contains(&ApplyTask::Bootstrap)
            && !started.contains(&ApplyTask::AddGroup(name.to_owned()));
        is_bootstrapped && (plan.group(name).is_some() || plan.removed.contains_key(name))
    }

    /// The machines that may have a replica, including those that a change in progress removes.
    pub fn machines_with_replicas(&self) -> Vec<Machine> {
        let leaving = self.started.iter().flat_map(|task| match task.clone() {
            ApplyTask::Retire { host, number, .. } => vec![(host, number)],
            ApplyTask::RemoveGroup { hosts, numbers, .. } => hosts.into_iter().zip(numbers).collect(),
            _ => Vec::new(),
        });
        let leaving = leaving.map(|(host, number)| Machine { host, number });
        self.applied.machines().cloned().chain(leaving).collect()
    }

    /// Replaces the pending tasks with those that lead to `plan`. Returns false if the previous CA rotation phase must be
    /// applied first.
    pub fn derive(
        &mut self,
        plan: &ClusterPlan,
        checksums: &Checksums,
        ca_phase: Option<CaRotationPhase>,
    ) -> bool {
        let changed = checksums.iter().filter(|(key, sum)| self.checksums.get(*key) != Some(sum));
        let changed = Vec::from_iter(changed.map(|(key, _)| key.as_str()));
        let last = std::mem::replace(&mut self.open, self.started.clone());
        if changed.contains(&TRUSTED_CA_PATH) || ca_phase == Some(CaRotationPhase::NewCertificates) {
            let last_phase = last.into_iter().find(|task| matches!(task, ApplyTask::Authority(_)));
            // Each phase overwrites the previous one's files. Whether those were installed is known only if `apply` is
            // in use.
            if ca_phase.is_some() && last_phase.is_some() && self.is_tracked {
                return false;
            }
            self.open.retain(|task| !matches!(task, ApplyTask::Authority(_)));
            self.open.extend(ca_phase.map(ApplyTask::Authority).or(last_phase));
        }
        // The applied checksums include the console's users file only once all machines run the console.
        self.add_if(ApplyTask::StartConsole, !self.checksums.contains_key(USERS_FILE));
        if self.applied.sets.is_empty() {
            self.open.insert(ApplyTask::Bootstrap);
            self.open.extend(plan.hosts().map(|host| ApplyTask::Start(host.to_owned())));
            self.open.extend(
                plan.grpc_entry_set().load_balancer().map(|host| ApplyTask::Balancer(host.to_owned())),
            );
        } else {
            self.add_plan_diff(&self.applied.clone(), plan, &changed);
        }
        // A later plan can restore a machine or a Raft group whose removal has started.
        self.open.retain(|task| match task {
            ApplyTask::RemoveGroup { group, .. } => plan.group(group).is_none(),
            ApplyTask::Retire { number, .. } => plan.machines().all(|machine| machine.number != *number),
            _ => true,
        });
        true
    }

    /// Adds the tasks that lead from `previous` to `plan`. `changed` has the keys of the [`Checksums`] that differ.
    fn add_plan_diff(&mut self, previous: &ClusterPlan, plan: &ClusterPlan, changed: &[&str]) {
        let is_new = |host: &str| previous.set_of_host(host).is_none() && plan.set_of_host(host).is_some();
        for key in changed.iter().filter(|key| !key.split('/').next().is_some_and(is_new)) {
            let user = key.strip_prefix('@').map(str::to_owned);
            self.open.insert(user.map_or_else(|| ApplyTask::Changed((*key).to_owned()), ApplyTask::Password));
        }
        self.add_if(ApplyTask::TlsMode, plan.allows_plain_clients != previous.allows_plain_clients);
        self.add_if(ApplyTask::ExchangeSites, plan.second_site_votes != previous.second_site_votes);
        for (host, directory) in plan.balancers() {
            let is_changed = changed.contains(&&*format!("{directory}/haproxy.cfg"));
            self.add_if(
                ApplyTask::Balancer(host.into()),
                is_changed || previous.sets_for_balancer(host).count() == 0,
            );
            previous
                .sets_for_balancer(host)
                .for_each(|set| self.add_for_hosts_if(set, ApplyTask::Reroute, is_changed));
        }
        for group in previous.groups.iter().filter(|group| plan.group(&group.name).is_none()) {
            let standbys = previous.sets_of_group(group).filter(|set| previous.is_standby(set));
            let machines = [previous.voters(group)].into_iter().chain(standbys).flat_map(|set| &set.machines);
            let (hosts, numbers) = machines.map(|machine| (machine.host.clone(), machine.number)).unzip();
            self.open.insert(ApplyTask::RemoveGroup { group: group.name.clone(), hosts, numbers });
        }
        for set in &plan.sets {
            set.hosts().for_each(|host| self.add_if(ApplyTask::Start(host.to_owned()), is_new(host)));
            for name in plan.groups_on_set(set).map(|group| &group.name) {
                let removes =
                    |task: &ApplyTask| matches!(task, ApplyTask::RemoveGroup { group, .. } if group == name);
                let is_added = previous.group(name).is_none();
                self.add_if(ApplyTask::AddGroup(name.clone()), is_added && !self.started.iter().any(removes));
                for host in set.hosts() {
                    let joins = if is_added { plan.is_standby(set) } else { is_new(host) };
                    self.add_if(ApplyTask::Join { group: name.clone(), host: host.to_owned() }, joins);
                }
            }
            if let Some(old) = previous.corresponding_set(set) {
                self.add_set_diff(previous, old, plan, set);
            }
        }
    }

    fn add_set_diff(
        &mut self,
        previous: &ClusterPlan,
        old: &MachineSet,
        plan: &ClusterPlan,
        set: &MachineSet,
    ) {
        self.add_for_hosts_if(old, ApplyTask::Regroup, plan.ports(set) != previous.ports(old));
        self.add_for_hosts_if(old, ApplyTask::NameServers, plan.name_servers() != previous.name_servers());
        self.add_for_hosts_if(
            set,
            ApplyTask::Start,
            old.virtual_ip().is_none() && set.virtual_ip().is_some(),
        );
        self.add_for_hosts_if(
            set,
            ApplyTask::GiveUpVirtualIp,
            old.virtual_ip().is_some() && set.virtual_ip().is_none(),
        );
        self.add_for_hosts_if(set, ApplyTask::Reroute, old.address != set.address);
        for group in plan.groups_on_set(set) {
            let Some(before) = previous.group(&group.name) else { continue };
            let has_new_leader = plan.preferred_leader(set, group) != previous.preferred_leader(old, before);
            let has_new_peers = plan.peers(set, group) != previous.peers(old, before);
            self.add_for_hosts_if(old, ApplyTask::Members, has_new_leader || has_new_peers);
            for removed in old.machines.iter().filter(|machine| !set.machines.contains(machine)) {
                let Machine { host, number } = removed.clone();
                self.open.insert(ApplyTask::Retire { group: group.name.clone(), host, number });
            }
        }
    }

    fn add_if(&mut self, task: ApplyTask, is_needed: bool) {
        self.open.extend(is_needed.then_some(task));
    }

    fn add_for_hosts_if(&mut self, set: &MachineSet, task: fn(String) -> ApplyTask, is_needed: bool) {
        set.hosts().for_each(|host| self.add_if(task(host.to_owned()), is_needed));
    }
}
