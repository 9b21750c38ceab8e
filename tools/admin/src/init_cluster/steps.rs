//! Turns the pending [`ApplyTasks`] into the ordered steps of `apply`, the rollout script that `initCluster` generates. A step
//! id, such as `"install"`, names a section of `templates/steps`.
//!
//! Invariant: each step is idempotent, and needs no machine that has since been replaced. Only `addReplica` and
//! `removeReplica` change the members of a running Raft group.

use raft_rules::shell_quote;

use super::certificates::CaRotationPhase;
use super::directory::ClusterDirectory;
use super::plan::{ClusterPlan, Machine, MachineSet, RaftGroupPlan, group_file_name, join_with};
use super::script::ApplyScript;
use super::tasks::{ApplyTask, ApplyTasks};

const TLS_FILE: &str = "etc/rocketmq/tls.properties";

/// A replica's machine set, Raft group and host.
type Replica<'a> = (&'a MachineSet, &'a RaftGroupPlan, &'a str);

struct ScriptBuilder<'a> {
    plan: &'a ClusterPlan,
    tasks: &'a ApplyTasks,
    /// All machines, the voters first. A new Raft group forms before its standbys start.
    hosts: Vec<&'a str>,
    script: ApplyScript,
}

pub(super) fn build_script(
    out: &str,
    plan: &ClusterPlan,
    tasks: &ApplyTasks,
    directory: &ClusterDirectory,
) -> ApplyScript {
    let mut hosts = Vec::from_iter(plan.hosts());
    hosts.sort_by_key(|host| plan.set_of_host(host).is_some_and(|set| plan.is_standby(set)));
    let script = ApplyScript { out: shell_quote(out.trim_end_matches('/')), ..ApplyScript::default() };
    let mut steps = ScriptBuilder { plan, tasks, hosts, script };
    let is_added = |group: &&RaftGroupPlan| tasks.has(&ApplyTask::AddGroup(group.name.clone()));
    let (added, existing): (Vec<&RaftGroupPlan>, Vec<&RaftGroupPlan>) =
        plan.groups.iter().partition(is_added);
    steps.prepare(&added);
    steps.install();
    steps.stop_and_start();
    // A replacement must be a voter before another machine restarts.
    existing.iter().for_each(|group| steps.change_members(group));
    steps.restart();
    added.iter().for_each(|group| steps.change_members(group));
    steps.update_settings();
    if tasks.has_new_password("admin") {
        steps.script.add("admin-password-drop", &voters(plan));
    }
    steps.update_addresses(directory);
    steps.restart_for_settings();
    tasks.open.iter().for_each(|task| steps.finish(task));
    // A console that started before its cluster serves would report an outage.
    steps.script.add("console", &steps.hosts);
    steps.script.add("safe-copy", &[]);
    steps.script
}

fn voters(plan: &ClusterPlan) -> Vec<&str> {
    plan.voting_sets().flat_map(MachineSet::hosts).collect()
}

impl<'a> ScriptBuilder<'a> {
    fn hosts_with_task(&self, task: fn(String) -> ApplyTask) -> Vec<&'a str> {
        self.hosts.iter().copied().filter(|host| self.tasks.has(&task((*host).to_owned()))).collect()
    }

    fn sets_with_task(&self, task: fn(String) -> ApplyTask) -> Vec<&'a MachineSet> {
        let hosts = self.hosts_with_task(task);
        self.plan.sets.iter().filter(|set| set.hosts().any(|host| hosts.contains(&host))).collect()
    }

    fn hosts_with_changed_files(&self, prefixes: &[&str]) -> Vec<&'a str> {
        let is_in = |task: &ApplyTask, start: &str| matches!(task, ApplyTask::Changed(path) if path.starts_with(start));
        let has_any = |start: String| self.tasks.open.iter().any(|task| is_in(task, &start));
        let is_changed = |host: &&str| prefixes.iter().any(|prefix| has_any(format!("{host}/{prefix}")));
        self.hosts.iter().copied().filter(is_changed).collect()
    }

    /// Adds the preconditions, which must hold before any machine changes.
    fn prepare(&mut self, added: &[&RaftGroupPlan]) {
        for set in self.sets_with_task(ApplyTask::Start) {
            let more = if set.virtual_ip().is_some() { ", and keepalived and nftables" } else { "" };
            self.script.add_step_with_values("packages", &Vec::from_iter(set.hosts()), &[("more", more)]);
        }
        let ports = added.iter().map(|group| {
            let (name, port, fast, raft) = (&group.name, group.port(), group.port() - 2, group.raft_port());
            let others = format!("{raft} to its replicas, and {} to Prometheus", group.metrics_port());
            format!("For {name}, open the ports {port} and {fast} to clients, {others}.")
        });
        if !added.is_empty() {
            self.script.add_step_with_values("firewall", &[], &[("ports", &join_with(ports, "\n"))]);
        }
        for task in &self.tasks.open {
            match task {
                ApplyTask::Postponed(text) => {
                    self.script.add_step_with_values("postponed", &[], &[("text", text.trim())])
                }
                ApplyTask::TlsMode if !self.plan.allows_plain_clients => self.script.add("tls-clients", &[]),
                ApplyTask::ExchangeSites => self.script.add("sites", &[]),
                ApplyTask::Authority(CaRotationPhase::NewCertificates) => self.script.add("trust", &[]),
                ApplyTask::RemoveGroup { group, hosts, .. } => self.check_drain(group, hosts),
                _ => {}
            }
        }
    }

    fn check_drain(&mut self, name: &str, hosts: &[String]) {
        let mut hosts = self.tasks.unreplaced_hosts(hosts);
        let file = group_file_name(name);
        // Installing removes the group from the options, and a departing machine disables its service.
        let mut running_check = match hosts.first().and_then(|host| self.plan.set_of_host(host)) {
            Some(_) => format!("grep -qs /{file}.conf /etc/default/mqbroker"),
            None => "systemctl is-enabled mqbroker".to_owned(),
        };
        if self.tasks.has(&ApplyTask::AddGroup(name.to_owned())) {
            // The addition failed halfway. If no machine has a log, the group never formed.
            running_check +=
                &format!(" && compgen -G '{}/{file}/commitlog/*' > /dev/null", self.plan.data_directory);
        } else {
            hosts.truncate(1);
        }
        self.script.add_step_with_values("drained", &hosts, &[("name", name), ("runs", &running_check)]);
    }

    fn install(&mut self) {
        let Self { plan, tasks, hosts, script } = self;
        script.add("copy", hosts);
        let voters = voters(plan);
        // Rotate the brokers' password first. These steps sign as `admin`, and must end before a new machine starts,
        // because that machine knows only the new password.
        if tasks.has_new_password("broker") {
            script.add_step_with_values("password", &voters, &[("name", "broker"), ("option", "")]);
            script.add("broker-password-accept", hosts);
            script.add("broker-password-sign", hosts);
            script.add("broker-password-wait", &voters);
            script.add("broker-password-drop", hosts);
        }
        if tasks.has_new_password("admin") {
            // The consoles sign with the former password until they restart.
            script.add_step_with_values(
                "password",
                &voters,
                &[("name", "admin"), ("option", " --keep-former")],
            );
        }
        script.add("install", hosts);
    }

    /// Stops departing machines and starts new ones. Must follow the installation, in which the standbys of a removed Raft
    /// group query its voters to check that it is drained.
    fn stop_and_start(&mut self) {
        for task in &self.tasks.open {
            let ApplyTask::RemoveGroup { group, hosts, .. } = task else { continue };
            let mut leaving = self.tasks.unreplaced_hosts(hosts);
            leaving.retain(|host| !self.hosts.contains(host));
            self.script.add_step_with_values("stop", &leaving, &[("name", group)]);
        }
        let new = self.hosts_with_task(ApplyTask::Start);
        // A machine may have been replaced under the same host name. A service that the operator stopped stays stopped.
        let existing = Vec::from_iter(self.hosts.iter().copied().filter(|host| !new.contains(host)));
        self.script.add("start-if-new", &existing);
        self.script.add("start", &new);
    }

    fn change_members(&mut self, group: &RaftGroupPlan) {
        let Self { plan, tasks, script, .. } = self;
        let (name, port, raft_port) = (&group.name, group.port(), group.raft_port());
        let joins = |host: &str| tasks.has(&ApplyTask::Join { group: name.clone(), host: host.to_owned() });
        let voters = plan.voters(group);
        let voter = voters.hosts().find(|host| !joins(host)).unwrap_or(&voters.machines[0].host);
        // No leader has registered at a new name server yet, and mqadmin uses the first one that responds.
        let existing = plan.grpc_entry_set().hosts().filter(|host| !tasks.is_joining(host));
        let existing = join_with(existing.map(|host| format!("{host}:9876")), ";");
        let is_needed = !plan.name_servers().starts_with(&existing);
        let option = if is_needed { format!(" -n {}", shell_quote(&existing)) } else { String::new() };
        let mut commands = String::new();
        for set in plan.sets_of_group(group) {
            for Machine { host, number } in set.machines.iter().filter(|machine| joins(&machine.host)) {
                let standby = if plan.is_standby(set) { " --standby" } else { "" };
                let add = format!("addReplica{standby} -b {name} -i n{number} -a {host}:{raft_port}");
                // addReplica times out after eight seconds, but the copy continues.
                let member = format!("is_member n{number} {host}");
                commands += &format!("\n{member} || mqadmin {add}{option} || {member}");
                commands += &format!("\nmqadmin waitForReplica -b {host}:{port}");
            }
        }
        for task in &tasks.open {
            if let ApplyTask::Retire { group, number, .. } = task
                && group == name
            {
                // Loop, because the first request skips a replica that has just rejoined with another store.
                let remove = format!("mqadmin removeReplica -b {name} -i n{number}{option}");
                commands += &format!("\nwhile is_member n{number}; do {remove}; done");
            }
        }
        // The step starts by waiting for this voter, because a new Raft group has to register first.
        let address = format!("{voter}:{port}");
        script.add_step_with_values(
            "members",
            &[voter],
            &[("name", name), ("voter", &address), ("commands", &commands)],
        );
    }

    fn restart(&mut self) {
        let name_servers = self.hosts_with_changed_files(&["etc/trireme/namesrv.conf", TLS_FILE]);
        self.script.add("restart-name-server", &name_servers);
        // A new Raft group never had the console's former password, and would report it as a failed login.
        self.script.add("restart-console", &self.hosts_with_changed_files(&["console/", TLS_FILE]));
        self.script.add("restart", &self.hosts_with_task(ApplyTask::Regroup));
    }

    /// Updates the settings that name other machines.
    fn update_settings(&mut self) {
        self.script.add("wait", &self.hosts);
        let (plan, replicas) = (self.plan, self.replicas_with_task(ApplyTask::NameServers));
        self.update_key("name-servers", "namesrvAddr", &replicas, |_| plan.name_servers());
        self.script.add("record-members", &self.hosts_with_task(ApplyTask::Members));
    }

    fn replicas_with_task(&self, task: fn(String) -> ApplyTask) -> Vec<Replica<'a>> {
        let set_replicas = |set: &'a MachineSet| {
            self.plan
                .groups_on_set(set)
                .flat_map(move |group| set.hosts().map(move |host| (set, group, host)))
        };
        self.sets_with_task(task).into_iter().flat_map(set_replicas).collect()
    }

    fn update_key(
        &mut self,
        id: &str,
        key: &str,
        all: &[Replica<'a>],
        value: impl Fn(Replica<'a>) -> String,
    ) {
        let commands = all.iter().map(|&(set, group, host)| {
            let value = shell_quote(&value((set, group, host)));
            format!("mqadmin updateBrokerConfig -b {host}:{} -k {key} -v {value}", group.port())
        });
        self.script.add_step_with_values(
            id,
            &[self.plan.admin_host()],
            &[("commands", &join_with(commands, "\n"))],
        );
    }

    /// Changes client addresses. A new address and a HAProxy reload both disconnect clients, so remoting clients
    /// connect directly to the leaders meanwhile.
    fn update_addresses(&mut self, files: &ClusterDirectory) {
        let plan = self.plan;
        let replicas = self.replicas_with_task(ApplyTask::Reroute);
        let voters = Vec::from_iter(replicas.iter().copied().filter(|(set, ..)| !plan.is_standby(set)));
        // The step waits 30 s for clients to refresh their routes, and 30 s more for their held pulls and heartbeats.
        self.update_key("withdraw-address", "raftGroupAddress", &voters, |_| String::new());
        for (host, directory) in plan.balancers() {
            let routes = plan.sets_for_balancer(host).map(|set| {
                let ports = plan.ports(set).replace(' ', ", ");
                format!("{ports} and 8081 through to {}", join_with(set.hosts(), ", "))
            });
            let routes = join_with(routes, ",\nand ");
            // The step waits, because HAProxy's old process keeps its clients for `hard-stop-after`.
            if self.tasks.has(&ApplyTask::Balancer(host.to_owned())) {
                self.script.add_step_with_values(
                    "balancer",
                    &[host],
                    &[("name", &directory), ("routes", &routes)],
                );
            }
        }
        self.script.add("keepalived", &self.hosts_with_changed_files(&["etc/keepalived/"]));
        self.update_key("publish-address", "raftGroupAddress", &replicas, |(set, group, host)| {
            files.setting(host, group, "raftGroupAddress").unwrap_or_else(|| set.group_address(group))
        });
        for set in
            self.sets_with_task(ApplyTask::GiveUpVirtualIp).iter().filter(|set| set.virtual_ip().is_none())
        {
            let endpoint = format!("{}:8081", set.endpoint());
            let values = [("name", &*set.machines[0].host), ("endpoint", &endpoint)];
            self.script.add_step_with_values("grpc-clients", &[], &values);
            self.script.add_step_with_values("give-up-virtual-ip", &Vec::from_iter(set.hosts()), &values);
        }
    }

    /// Restarts brokers for changed settings, except those that earlier steps have set at run time. Must follow the address
    /// changes, because a broker publishes its address at startup.
    fn restart_for_settings(&mut self) {
        let key =
            |task: fn(String) -> ApplyTask, key| if self.hosts_with_task(task).is_empty() { "" } else { key };
        let keys =
            [key(ApplyTask::NameServers, " namesrvAddr"), key(ApplyTask::Reroute, " raftGroupAddress")]
                .concat();
        self.script.add_step_with_values("settings", &self.hosts, &[("keys", &keys)]);
    }

    fn finish(&mut self, task: &ApplyTask) {
        let Self { plan, script, .. } = self;
        let main = [plan.admin_host()];
        let mut add = |id: &str, name: &str| script.add_step_with_values(id, &main, &[("name", name)]);
        let has_no_address = |host: &str| plan.set_of_host(host).is_some_and(|set| set.address.is_none());
        match task {
            ApplyTask::Bootstrap => ["example", "founded"].iter().for_each(|id| script.add(id, &main)),
            ApplyTask::Start(host) if has_no_address(host) => script.add("no-address", &[]),
            ApplyTask::Retire { host, .. } if plan.set_of_host(host).is_none() => add("retired", host),
            ApplyTask::AddGroup(name) if plan.group(name).is_some() => add("open", name),
            ApplyTask::RemoveGroup { group, .. } => {
                let store = format!("{}/{}", plan.data_directory, group_file_name(group));
                script.add_step_with_values("stores", &[], &[("name", group), ("store", &store)]);
            }
            ApplyTask::Password(user) if user == "example" => script.add("password-of-example", &main),
            ApplyTask::Authority(CaRotationPhase::TrustBoth) => script.add("first-round", &[]),
            ApplyTask::Authority(CaRotationPhase::NewCertificates) => script.add("second-round", &[]),
            ApplyTask::Authority(CaRotationPhase::Complete) => script.add("last-round", &[]),
            ApplyTask::StartConsole => add("sign-in", main[0]),
            ApplyTask::Changed(path) if path == "application/env" => script.add("application", &[]),
            ApplyTask::Changed(path) if path.starts_with("admin/conf/") => script.add("admin", &[]),
            ApplyTask::Changed(path) if path.starts_with("monitoring/") => script.add("monitoring", &[]),
            _ => {}
        }
    }
}
