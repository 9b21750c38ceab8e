//! Puts the open tasks into the order of their steps, whose texts are in the template `steps`.
//!
//! Always true: each step can be repeated, and needs no machine that has been replaced since. Only `addReplica` and `removeReplica`
//! change the members of a running Raft group.

use raft_rules::quoted;

use super::certificates::AuthorityChange;
use super::directory::Directory;
use super::plan::{Group, Machine, MachineSet, Plan, file_name_of, joined};
use super::script::Script;
use super::tasks::{Task, Tasks};

/// A Raft group on a host.
type Replica<'a> = (&'a MachineSet, &'a Group, &'a str);

struct Steps<'a> {
    plan: &'a Plan,
    tasks: &'a Tasks,
    /// All machines, the voters first. A new Raft group forms before its standbys start.
    hosts: Vec<&'a str>,
    script: Script,
}

pub(super) fn script(out: &str, plan: &Plan, tasks: &Tasks, directory: &Directory) -> Script {
    let mut hosts = Vec::from_iter(plan.hosts());
    hosts.sort_by_key(|host| plan.set_of(host).is_some_and(|set| plan.is_standby(set)));
    let script = Script { out: quoted(out.trim_end_matches('/')), ..Script::default() };
    let mut steps = Steps { plan, tasks, hosts, script };
    let is_added = |group: &&Group| tasks.has(&Task::AddGroup(group.name.clone()));
    let (added, present): (Vec<&Group>, Vec<&Group>) = plan.groups.iter().partition(is_added);
    steps.prepare(&added);
    steps.install();
    steps.stop_and_start();
    // A replaced machine must vote before another one restarts.
    present.iter().for_each(|group| steps.change_members(group));
    steps.restart();
    added.iter().for_each(|group| steps.change_members(group));
    steps.settings();
    if tasks.has_new_password("admin") {
        steps.script.add("admin-password-drop", &voters(plan));
    }
    steps.addresses(directory);
    steps.restart_for_settings();
    tasks.open.iter().for_each(|task| steps.finish(task));
    // A console that started before its cluster serves would report an outage.
    steps.script.add("console", &steps.hosts);
    steps.script.add("safe-copy", &[]);
    steps.script
}

fn voters(plan: &Plan) -> Vec<&str> {
    plan.voting_sets().flat_map(MachineSet::hosts).collect()
}

impl<'a> Steps<'a> {
    fn hosts_with(&self, task: fn(String) -> Task) -> Vec<&'a str> {
        self.hosts.iter().copied().filter(|host| self.tasks.has(&task((*host).to_owned()))).collect()
    }

    fn sets_with(&self, task: fn(String) -> Task) -> Vec<&'a MachineSet> {
        let hosts = self.hosts_with(task);
        self.plan.sets.iter().filter(|set| set.hosts().any(|host| hosts.contains(&host))).collect()
    }

    fn hosts_with_changed(&self, prefixes: &[&str]) -> Vec<&'a str> {
        let is_in = |task: &Task, start: &str| matches!(task, Task::Changed(path) if path.starts_with(start));
        let has_any = |start: String| self.tasks.open.iter().any(|task| is_in(task, &start));
        let is_changed = |host: &&str| prefixes.iter().any(|prefix| has_any(format!("{host}/{prefix}")));
        self.hosts.iter().copied().filter(is_changed).collect()
    }

    /// What must hold before any machine changes.
    fn prepare(&mut self, added: &[&Group]) {
        for set in self.sets_with(Task::Start) {
            let more = if set.virtual_ip().is_some() { ", and keepalived and nftables" } else { "" };
            self.script.fill("packages", &Vec::from_iter(set.hosts()), &[("more", more)]);
        }
        let ports = added.iter().map(|group| {
            let (name, port, fast, raft) = (&group.name, group.port(), group.port() - 2, group.raft_port());
            let others = format!("{raft} to its replicas, and {} to Prometheus", group.metrics_port());
            format!("For {name}, open the ports {port} and {fast} to clients, {others}.")
        });
        if !added.is_empty() {
            self.script.fill("firewall", &[], &[("ports", &joined(ports, "\n"))]);
        }
        for task in &self.tasks.open {
            match task {
                Task::Postponed(text) => self.script.fill("postponed", &[], &[("text", text.trim())]),
                Task::TlsMode if !self.plan.allows_plain_clients => self.script.add("tls-clients", &[]),
                Task::ExchangeSites => self.script.add("sites", &[]),
                Task::Authority(AuthorityChange::NewCertificates) => self.script.add("trust", &[]),
                Task::RemoveGroup { group, hosts, .. } => self.check_drain(group, hosts),
                _ => {}
            }
        }
    }

    fn check_drain(&mut self, name: &str, hosts: &[String]) {
        let mut hosts = self.tasks.unreplaced(hosts);
        let file = file_name_of(name);
        // The installation takes the group out of the options, and a machine that leaves disables its service.
        let mut runs = match hosts.first().and_then(|host| self.plan.set_of(host)) {
            Some(_) => format!("grep -qs /{file}.conf /etc/default/mqbroker"),
            None => "systemctl is-enabled mqbroker".to_owned(),
        };
        if self.tasks.has(&Task::AddGroup(name.to_owned())) {
            // The addition has failed half way. The group has never formed if no machine has a log.
            runs += &format!(" && compgen -G '{}/{file}/commitlog/*' > /dev/null", self.plan.data_directory);
        } else {
            hosts.truncate(1);
        }
        self.script.fill("drained", &hosts, &[("name", name), ("runs", &runs)]);
    }

    fn install(&mut self) {
        let Self { plan, tasks, hosts, script } = self;
        script.add("copy", hosts);
        let voters = voters(plan);
        // The rounds sign as the administrator, and end before a new machine starts, which knows only the new password.
        if tasks.has_new_password("broker") {
            script.fill("password", &voters, &[("name", "broker"), ("option", "")]);
            script.add("broker-password-accept", hosts);
            script.add("broker-password-sign", hosts);
            script.add("broker-password-wait", &voters);
            script.add("broker-password-drop", hosts);
        }
        if tasks.has_new_password("admin") {
            // The consoles sign with the former password until they restart.
            script.fill("password", &voters, &[("name", "admin"), ("option", " --keep-former")]);
        }
        script.add("install", hosts);
    }

    /// Follows the installation, in which the standbys of a removed Raft group ask its voters whether it is drained.
    fn stop_and_start(&mut self) {
        for task in &self.tasks.open {
            let Task::RemoveGroup { group, hosts, .. } = task else { continue };
            let mut leaving = self.tasks.unreplaced(hosts);
            leaving.retain(|host| !self.hosts.contains(host));
            self.script.fill("stop", &leaving, &[("name", group)]);
        }
        let new = self.hosts_with(Task::Start);
        // A machine may have been replaced under its name. A service that the operator has stopped stays stopped.
        let known = Vec::from_iter(self.hosts.iter().copied().filter(|host| !new.contains(host)));
        self.script.add("start-if-new", &known);
        self.script.add("start", &new);
    }

    fn change_members(&mut self, group: &Group) {
        let Self { plan, tasks, script, .. } = self;
        let (name, port, raft_port) = (&group.name, group.port(), group.raft_port());
        let joins = |host: &str| tasks.has(&Task::Join { group: name.clone(), host: host.to_owned() });
        let voters = plan.voters(group);
        let voter = voters.hosts().find(|host| !joins(host)).unwrap_or(&voters.machines[0].host);
        // No leader has registered at a new name server yet, and mqadmin asks the first one that responds.
        let known = plan.main_set().hosts().filter(|host| !tasks.is_joining(host));
        let known = joined(known.map(|host| format!("{host}:9876")), ";");
        let is_needed = !plan.name_servers().starts_with(&known);
        let option = if is_needed { format!(" -n {}", quoted(&known)) } else { String::new() };
        let mut commands = String::new();
        for set in plan.sets_of(group) {
            for Machine { host, number } in set.machines.iter().filter(|machine| joins(&machine.host)) {
                let standby = if plan.is_standby(set) { " --standby" } else { "" };
                let add = format!("addReplica{standby} -b {name} -i n{number} -a {host}:{raft_port}");
                // addReplica gives up after eight seconds, but the copy continues.
                let member = format!("is_member n{number} {host}");
                commands += &format!("\n{member} || mqadmin {add}{option} || {member}");
                commands += &format!("\nmqadmin waitForReplica -b {host}:{port}");
            }
        }
        for task in &tasks.open {
            if let Task::Retire { group, number, .. } = task
                && group == name
            {
                // The first request spares a replica that has just rejoined with another store.
                let remove = format!("mqadmin removeReplica -b {name} -i n{number}{option}");
                commands += &format!("\nwhile is_member n{number}; do {remove}; done");
            }
        }
        // The step first waits, because a new Raft group has to register.
        let address = format!("{voter}:{port}");
        script.fill("members", &[voter], &[("name", name), ("voter", &address), ("commands", &commands)]);
    }

    fn restart(&mut self) {
        let tls = "etc/rocketmq/tls.properties";
        self.script.add("restart-name-server", &self.hosts_with_changed(&["etc/trireme/namesrv.conf", tls]));
        // A new Raft group never had the console's former password, and would report it as a failed login.
        self.script.add("restart-console", &self.hosts_with_changed(&["console/", tls]));
        self.script.add("restart", &self.hosts_with(Task::Regroup));
    }

    /// Gives the replicas the settings that name other machines.
    fn settings(&mut self) {
        self.script.add("wait", &self.hosts);
        let (plan, replicas) = (self.plan, self.replicas_with(Task::NameServers));
        self.update("name-servers", "namesrvAddr", &replicas, |_| plan.name_servers());
        self.script.add("record-members", &self.hosts_with(Task::Members));
    }

    /// The replicas on each set of machines that has this task.
    fn replicas_with(&self, task: fn(String) -> Task) -> Vec<Replica<'a>> {
        let of_set = |set: &'a MachineSet| {
            self.plan.groups_on(set).flat_map(move |group| set.hosts().map(move |host| (set, group, host)))
        };
        self.sets_with(task).into_iter().flat_map(of_set).collect()
    }

    fn update(&mut self, id: &str, key: &str, all: &[Replica<'a>], value: impl Fn(Replica<'a>) -> String) {
        let commands = all.iter().map(|&(set, group, host)| {
            let value = quoted(&value((set, group, host)));
            format!("mqadmin updateBrokerConfig -b {host}:{} -k {key} -v {value}", group.port())
        });
        self.script.fill(id, &[self.plan.main_host()], &[("commands", &joined(commands, "\n"))]);
    }

    /// A new address and a reload of HAProxy both disconnect clients, so remoting clients use the leaders meanwhile.
    fn addresses(&mut self, files: &Directory) {
        let plan = self.plan;
        let replicas = self.replicas_with(Task::Reroute);
        let voters = Vec::from_iter(replicas.iter().copied().filter(|(set, ..)| !plan.is_standby(set)));
        // The step waits 30 s for a client's next route, and 30 s more for its held pulls and its heartbeats.
        self.update("withdraw-address", "raftGroupAddress", &voters, |_| String::new());
        for (host, directory) in plan.balancers() {
            let routes = plan.sets_behind(host).map(|set| {
                let ports = plan.ports(set).replace(' ', ", ");
                format!("{ports} and 8081 through to {}", joined(set.hosts(), ", "))
            });
            let routes = joined(routes, ",\nand ");
            // The step waits, because HAProxy's old process keeps its clients for `hard-stop-after`.
            if self.tasks.has(&Task::Balancer(host.to_owned())) {
                self.script.fill("balancer", &[host], &[("name", &directory), ("routes", &routes)]);
            }
        }
        self.script.add("keepalived", &self.hosts_with_changed(&["etc/keepalived/"]));
        self.update("publish-address", "raftGroupAddress", &replicas, |(set, group, host)| {
            files.setting(host, group, "raftGroupAddress").unwrap_or_else(|| set.group_address(group))
        });
        for set in self.sets_with(Task::GiveUpVirtualIp).iter().filter(|set| set.virtual_ip().is_none()) {
            let endpoint = format!("{}:8081", set.endpoint());
            let values = [("name", &*set.machines[0].host), ("endpoint", &endpoint)];
            self.script.fill("grpc-clients", &[], &values);
            self.script.fill("give-up-virtual-ip", &Vec::from_iter(set.hosts()), &values);
        }
    }

    /// Follows the addresses, because a broker publishes its address when it starts. The keys are those that other steps have set.
    fn restart_for_settings(&mut self) {
        let key = |task: fn(String) -> Task, key| if self.hosts_with(task).is_empty() { "" } else { key };
        let keys = [key(Task::NameServers, " namesrvAddr"), key(Task::Reroute, " raftGroupAddress")].concat();
        self.script.fill("settings", &self.hosts, &[("keys", &keys)]);
    }

    /// Adds the last steps of a task, and its note.
    fn finish(&mut self, task: &Task) {
        let Self { plan, script, .. } = self;
        let main = [plan.main_host()];
        let mut add = |id: &str, name: &str| script.fill(id, &main, &[("name", name)]);
        let lacks_address = |host: &str| plan.set_of(host).is_some_and(|set| set.address.is_none());
        match task {
            Task::Found => ["example", "founded"].iter().for_each(|id| script.add(id, &main)),
            Task::Start(host) if lacks_address(host) => script.add("no-address", &[]),
            Task::Retire { host, .. } if plan.set_of(host).is_none() => add("retired", host),
            Task::AddGroup(name) if plan.group(name).is_some() => add("open", name),
            Task::RemoveGroup { group, .. } => {
                let store = format!("{}/{}", plan.data_directory, file_name_of(group));
                script.fill("stores", &[], &[("name", group), ("store", &store)]);
            }
            Task::Password(user) if user == "example" => script.add("password-of-example", &main),
            Task::Authority(AuthorityChange::TrustBoth) => script.add("first-round", &[]),
            Task::Authority(AuthorityChange::NewCertificates) => script.add("second-round", &[]),
            Task::Authority(AuthorityChange::Complete) => script.add("last-round", &[]),
            Task::StartConsole => add("sign-in", main[0]),
            Task::Changed(path) if path == "application/env" => script.add("application", &[]),
            Task::Changed(path) if path.starts_with("admin/conf/") => script.add("admin", &[]),
            Task::Changed(path) if path.starts_with("monitoring/") => script.add("monitoring", &[]),
            _ => {}
        }
    }
}
