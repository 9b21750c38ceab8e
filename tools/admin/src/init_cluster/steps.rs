//! Puts the open tasks into the order of their steps.
//!
//! Always true: each step can be repeated, and only `addReplica` and `removeReplica` change the members of a running Raft group.

use std::collections::{BTreeMap, BTreeSet};

use daemon::Properties;
use raft_rules::quoted;

use super::certificates::AuthorityChange;
use super::directory::Directory;
use super::plan::{Group, Machine, MachineSet, Plan, file_name_of, joined};
use super::script::Script;
use super::tasks::{Task, Tasks};

struct Steps<'a> {
    plan: &'a Plan,
    tasks: &'a Tasks,
    /// All machines, the voters first. A new Raft group forms before its standbys start.
    hosts: Vec<&'a str>,
    script: Script,
}

pub(super) fn script(out: &str, plan: &Plan, tasks: &Tasks, directory: &Directory) -> Script {
    let mut sets = Vec::from_iter(&plan.sets);
    sets.sort_by_key(|set| plan.is_standby(set));
    let hosts = sets.iter().flat_map(|set| set.hosts()).collect();
    let mut steps = Steps { plan, tasks, hosts, script: Script::new(out) };
    let (added, present): (Vec<&Group>, Vec<&Group>) =
        plan.groups.iter().partition(|group| tasks.has(&Task::AddGroup(group.name.clone())));
    steps.prepare(&added);
    steps.install();
    steps.stop_leaving_machines();
    sets.iter().for_each(|set| steps.start(set));
    // A replaced machine must vote before another one restarts.
    present.iter().for_each(|group| steps.change_members(group));
    steps.restart();
    added.iter().for_each(|group| steps.change_members(group));
    steps.settings();
    steps.addresses(directory);
    steps.finish(&added);
    steps.notes();
    steps.script
}

/// The group's address in the file of a replica, where the operator may have edited it. In a conflict, the offered value counts.
fn configured_address(directory: &Directory, host: &str, group: &Group) -> Option<String> {
    let path = format!("{host}/etc/trireme/{}.conf", group.file_name());
    let text = [format!("{path}.new"), path].iter().find_map(|path| directory.read(path).ok()?)?;
    Some(Properties::parse(&text).ok()?.get("raftGroupAddress")?.trim().to_owned())
}

impl<'a> Steps<'a> {
    fn hosts_with(&self, task: fn(String) -> Task) -> Vec<&'a str> {
        self.hosts.iter().copied().filter(|host| self.tasks.has(&task((*host).to_owned()))).collect()
    }

    fn hosts_with_changed(&self, prefix: &str) -> Vec<&'a str> {
        self.hosts
            .iter()
            .copied()
            .filter(|host| self.tasks.has_changed(&format!("{host}/{prefix}")))
            .collect()
    }

    fn administer(&mut self, title: &str, commands: impl IntoIterator<Item = String>) {
        self.script.on(&[self.plan.main_host()], title, commands);
    }

    /// What must hold before any machine changes.
    fn prepare(&mut self, added: &[&Group]) {
        let Self { plan, tasks, script, .. } = self;
        for set in
            plan.sets.iter().filter(|set| set.hosts().any(|host| tasks.has(&Task::Start(host.to_owned()))))
        {
            let more = if set.virtual_ip().is_some() { ", and keepalived and nftables" } else { "" };
            script.say(&format!("The machines {} need the package{more}.", joined(set.hosts(), ", ")));
        }
        let ports = added.iter().map(|Group { name, port, raft_port, metrics_port, .. }| {
            format!(
                "For {name}, open the ports {port} and {} to clients, {raft_port} to its replicas, and {metrics_port} to Prometheus.",
                port - 2
            )
        });
        if !added.is_empty() {
            script.by_hand("open the firewall", &joined(ports, "\n"));
        }
        for task in &tasks.open {
            match task {
                Task::Postponed(text) => script.by_hand("finish the steps of an earlier release", text.trim()),
                Task::TlsMode if !plan.allows_plain_clients => script.by_hand(
                    "switch the clients to TLS",
                    "First switch every client to TLS. After these steps, the servers refuse the others.",
                ),
                Task::ExchangeSites => script.by_hand(
                    "move the Raft groups",
                    "The files now have the voters at the other site. They move no Raft group: first finish the planned move of\n\
                     docs/second-site.md, or the take-over of docs/operate/take-over.md.",
                ),
                Task::Password(user) if user == "broker" => script.by_hand(
                    "plan a short outage",
                    "The brokers' password changes, so you will have to stop all machines together. See docs/operate/keys.md.",
                ),
                Task::Authority(AuthorityChange::NewCertificates) => script.by_hand(
                    "let all clients trust the new authority",
                    "This run has the certificates of the new authority. Continue only if every machine and every application uses\n\
                     the ca.pem of the last run.",
                ),
                Task::RemoveGroup { group, hosts, .. } => {
                    // The installation takes the group out of the options, and a machine that leaves disables its service.
                    let host = hosts.iter().find(|host| !tasks.is_retired(host)).unwrap_or(&hosts[0]);
                    let runs = match plan.set_of(host) {
                        Some(_) => format!("grep -qs /{}.conf /etc/default/mqbroker", file_name_of(group)),
                        None => "systemctl is-enabled mqbroker".to_owned(),
                    };
                    let check = format!("if {runs}; then mqadmin drainBroker -b {group} --check -t 300; fi");
                    script.on(&[host.as_str()], &format!("check that {group} is drained"), [check]);
                }
                _ => {}
            }
        }
    }

    fn install(&mut self) {
        let Self { plan, tasks, hosts, script } = self;
        script.copy(hosts);
        let voters =
            Vec::from_iter(plan.sets.iter().filter(|set| !plan.is_standby(set)).flat_map(MachineSet::hosts));
        for user in
            ["admin", "broker"].into_iter().filter(|user| tasks.has(&Task::Password((*user).to_owned())))
        {
            let title = format!("give the Raft groups the new password of {user}");
            script.on(&voters, &title, [format!("~/HOST/install --password {user}")]);
        }
        script.on(hosts, "install the files", ["~/HOST/install"]);
        if tasks.has(&Task::Found) {
            script.say("With the archive, add --archive DIRECTORY.");
        }
        if tasks.has(&Task::Password("broker".to_owned())) {
            script.by_hand(
                "restart all servers together",
                "Stop mqbroker and mqnamesrv on all machines now. When all have stopped, start them again.",
            );
        }
    }

    /// Follows the installation, in which the standbys of a removed Raft group ask its voters whether it is drained.
    fn stop_leaving_machines(&mut self) {
        let Self { plan, tasks, script, .. } = self;
        for task in &tasks.open {
            let Task::RemoveGroup { group, hosts, .. } = task else { continue };
            let leaving = hosts.iter().filter(|host| plan.set_of(host).is_none() && !tasks.is_retired(host));
            let stop = [
                "systemctl disable --now mqbroker",
                "if [ -e /etc/keepalived/trireme-interface.conf ]; then systemctl disable --now keepalived; fi",
            ];
            script.on(&Vec::from_iter(leaving.map(String::as_str)), &format!("stop {group}"), stop);
        }
    }

    fn start(&mut self, set: &MachineSet) {
        let name_server = if set.has_name_servers() { " mqnamesrv" } else { "" };
        let keepalived = if set.virtual_ip().is_some() { " keepalived" } else { "" };
        let enable = format!("systemctl enable --now{name_server} mqbroker{keepalived}");
        let (new, known): (Vec<&str>, Vec<&str>) =
            set.hosts().partition(|host| self.tasks.has(&Task::Start((*host).to_owned())));
        // A machine may have been replaced under its name. A service that the operator has stopped stays stopped.
        let if_new = format!("systemctl is-enabled mqbroker > /dev/null || {enable}");
        self.script.on(&known, "start the services if the machine is new", [if_new]);
        self.script.on(&new, "start the services", [enable]);
    }

    fn change_members(&mut self, group: &Group) {
        let Self { plan, tasks, script, .. } = self;
        let Group { name, port, raft_port, .. } = group;
        let joins = |host: &str| tasks.has(&Task::Join { group: name.clone(), host: host.to_owned() });
        let voters = plan.voters(group);
        let voter = voters.hosts().find(|host| !joins(host)).unwrap_or(&voters.machines[0].host);
        // No leader has registered at a new name server yet, and mqadmin asks the first one that responds.
        let known = plan.main_set().hosts().filter(|host| !tasks.is_joining(host));
        let known = joined(known.map(|host| format!("{host}:9876")), ";");
        let option = if plan.name_servers().starts_with(&known) {
            String::new()
        } else {
            format!(" -n {}", quoted(&known))
        };
        let mut commands = Vec::new();
        for set in plan.sets_of(group) {
            for Machine { host, number } in set.machines.iter().filter(|machine| joins(&machine.host)) {
                let standby = if plan.is_standby(set) { " --standby" } else { "" };
                // addReplica gives up after eight seconds, but the copy continues.
                commands.push(format!(
                    "is_member n{number} || mqadmin addReplica{standby} -b {name} -i n{number} -a {host}:{raft_port}{option} || is_member n{number}\n\
                     mqadmin waitForReplica -b {host}:{port}"
                ));
            }
        }
        for task in &tasks.open {
            if let Task::Retire { group, number, .. } = task
                && group == name
            {
                // The first request spares a replica that has just rejoined with another store.
                commands.push(format!(
                    "while is_member n{number}; do mqadmin removeReplica -b {name} -i n{number}{option}; done"
                ));
            }
        }
        if !commands.is_empty() {
            // A new Raft group needs a moment to register, and to take the group version that has standbys.
            let begin = format!(
                "mqadmin waitForReplica -b {voter}:{port}\nsleep 5\n\
                 is_member() {{ members=$(mqadmin raftStatus -b {voter}:{port}) || exit; grep -q \"^$1 \" <<< \"$members\"; }}"
            );
            script.on(
                &[voter],
                &format!("change the members of {name}"),
                [begin].into_iter().chain(commands),
            );
        }
    }

    fn restart(&mut self) {
        let has_new_mode = self.tasks.has(&Task::TlsMode);
        if has_new_mode || self.tasks.has(&Task::Password("admin".to_owned())) {
            let sets = self.plan.sets.iter().filter(|set| set.has_name_servers());
            let hosts = Vec::from_iter(sets.flat_map(MachineSet::hosts));
            self.script.on(&hosts, "restart the name server", ["systemctl try-restart mqnamesrv", "sleep 5"]);
        }
        // A new Raft group never had the console's former password, and would report it as a failed login.
        let restart = ["systemctl try-restart mqconsole"];
        self.script.on(&self.hosts_with_changed("console/"), "restart the console if it runs", restart);
        let hosts = if has_new_mode { self.hosts.clone() } else { self.hosts_with(Task::Regroup) };
        self.script.on(&hosts, "restart mqbroker", ["~/HOST/restart"]);
    }

    /// Gives the replicas the settings that name other machines.
    fn settings(&mut self) {
        self.script.on(&self.hosts, "wait for the replicas", ["mqadmin waitForReplica"]);
        let name_servers = self.plan.name_servers();
        let updates = self.updates(Task::NameServers, "namesrvAddr", |_, _, _| Some(name_servers.clone()));
        self.administer("give the replicas the new name servers", updates);
        self.script.on(
            &self.hosts_with(Task::Members),
            "record the new members",
            ["~/HOST/install --members"],
        );
        let title = "restart mqbroker with the new preferred leader";
        self.script.on(
            &self.hosts_with(Task::PreferredLeader),
            title,
            ["~/HOST/restart", "mqadmin waitForReplica"],
        );
    }

    /// The commands that change a setting of each replica, on the sets of machines that have this task.
    fn updates(
        &self,
        task: fn(String) -> Task,
        key: &str,
        value: impl Fn(&MachineSet, &Group, &str) -> Option<String>,
    ) -> Vec<String> {
        let hosts = self.hosts_with(task);
        let mut commands = Vec::new();
        for set in self.plan.sets.iter().filter(|set| set.hosts().any(|host| hosts.contains(&host))) {
            for group in self.plan.groups_on(set) {
                let mut hosts_by_value = BTreeMap::<String, Vec<&str>>::new();
                for host in set.hosts() {
                    if let Some(value) = value(set, group, host) {
                        hosts_by_value.entry(value).or_default().push(host);
                    }
                }
                commands.extend(hosts_by_value.iter().map(|(value, hosts)| {
                    format!(
                        "for host in {}; do mqadmin updateBrokerConfig -b $host:{} -k {key} -v {}; done",
                        hosts.join(" "),
                        group.port,
                        quoted(value)
                    )
                }));
            }
        }
        commands
    }

    /// A new address and a reload of HAProxy both disconnect clients, so remoting clients use the leaders meanwhile.
    fn addresses(&mut self, files: &Directory) {
        let plan = self.plan;
        let mut withdraw = self.updates(Task::Reroute, "raftGroupAddress", |set, _, _| {
            (!plan.is_standby(set)).then(String::new)
        });
        if !withdraw.is_empty() {
            // A client gets its next route within 30 s. Its held pulls and its heartbeats follow within 30 s more.
            withdraw.push("sleep 65".to_owned());
        }
        self.administer("route remoting clients directly to the leaders", withdraw);
        for (host, directory) in plan.balancers() {
            let routes = plan.sets_behind(host).map(|set| {
                format!(
                    "{} and 8081 through to {}",
                    plan.ports(set).replace(' ', ", "),
                    joined(set.hosts(), ", ")
                )
            });
            let otherwise = format!(
                "A cloud's balancer must pass the TCP ports {}.\n\
                 Its health check is GET /readyz on each port, over plain HTTP, every 5 s. docs/deploy/balancer.md has the settings.",
                joined(routes, ",\nand ")
            );
            if self.tasks.has(&Task::Balancer(host.to_owned())) {
                self.script.balancer(host, &directory, &otherwise);
            }
        }
        let reload = ["systemctl try-reload-or-restart keepalived"];
        self.script.on(&self.hosts_with_changed("etc/keepalived/"), "give keepalived its files", reload);
        let publish = self.updates(Task::Reroute, "raftGroupAddress", |set, group, host| {
            Some(configured_address(files, host, group).unwrap_or_else(|| set.group_address(group)))
        });
        self.administer("route remoting clients through the address", publish);
        for set in &plan.sets {
            let hosts = Vec::from_iter(
                set.hosts().filter(|host| self.tasks.has(&Task::GiveUpVirtualIp((*host).to_owned()))),
            );
            if let Some(balancer) = set.load_balancer().filter(|_| !hosts.is_empty()) {
                let text = format!("Move the gRPC clients of the virtual IP to {balancer}:8081.");
                self.script.by_hand("move the gRPC clients", &text);
                self.script.on(&hosts, "give up the virtual IP", ["systemctl disable --now keepalived"]);
            }
        }
    }

    fn finish(&mut self, added: &[&Group]) {
        let host = self.plan.main_host();
        if self.tasks.has(&Task::Found) {
            self.script.once_here(
                host,
                "create the user and the topic of the examples",
                "admin/create-example",
            );
        }
        for Group { name, .. } in added {
            let commands = format!(
                "mqadmin updateBrokerConfig -b {name} -k brokerPermission -v 4\nmqadmin addBroker -b {name} --keepOrder"
            );
            self.script.once(
                host,
                &format!("copy the users, topics and consumer groups to {name}, and open it"),
                &commands,
            );
        }
        if self.tasks.has(&Task::StartConsole) {
            self.script.once(host, "start the console", "systemctl enable --now mqconsole");
        }
    }

    fn notes(&mut self) {
        let Self { plan, tasks, script, .. } = self;
        let out = script.out.clone();
        let give =
            format!("Give {out}/application/ca.pem to every application, administrator and Prometheus");
        let mut seen = BTreeSet::new();
        for task in &tasks.open {
            let note = match task {
                Task::Found => format!(
                    "Check the cluster with: ROCKETMQ_HOME={out}/admin mqadmin doctor\n\
                     Applications need {out}/application, and Prometheus needs {out}/monitoring.\n\
                     To bring RocketMQ's messages along, import them before you start a service: see docs/deploy/move-in.md."
                ),
                Task::Start(host) if plan.set_of(host).is_some_and(|set| set.address.is_none()) => {
                    "This cluster has neither --virtual-ip nor --load-balancer. When a leader fails, remoting clients pause for up to 33 s.\n\
                     A gRPC client with one endpoint waits until the machine of that endpoint is back."
                        .to_owned()
                }
                Task::Retire { host, .. } if plan.set_of(host).is_none() => {
                    format!("Keep {host} switched off, and delete {out}/{host}.")
                }
                Task::RemoveGroup { group, .. } => format!(
                    "The stores of {group} stay in {}/{}. Delete them when you need none of their messages.",
                    plan.data_directory,
                    file_name_of(group)
                ),
                Task::Authority(AuthorityChange::TrustBoth) => format!(
                    "The certificate authority changes, which takes up to three runs. This run only adds the new authority to ca.pem.\n\
                     {give}.\nRepeat initCluster only when all of them use that file: the next run locks the others out."
                ),
                Task::Authority(AuthorityChange::NewCertificates) => {
                    "When every machine has these files, repeat initCluster, which removes the former authority.".to_owned()
                }
                Task::Authority(AuthorityChange::Complete) => format!("ca.pem is now your own file. {give}."),
                Task::StartConsole => format!(
                    "Sign in at https://{}:8088 as operator, with the password in {out}/secrets/passwords.properties.",
                    plan.main_host()
                ),
                Task::Changed(path) if path == "application/env" => format!("Give applications the new {out}/{path}."),
                Task::Changed(path) if path.starts_with("admin/conf/") => format!("Replace any copies of {out}/admin."),
                Task::Changed(path) if path.starts_with("monitoring/") => {
                    format!("Give Prometheus the new files in {out}/monitoring.")
                }
                _ => continue,
            };
            if seen.insert(note.clone()) {
                script.note(&note);
            }
        }
        script.note(&format!("Make a new safe copy of {out}, and keep {out}/secrets off the servers."));
    }
}
