//! What the operator has to do with the files. The steps of a later run follow from the difference between two plans.
//!
//! Always true: only `addReplica` and `removeReplica` change the members of a running Raft group.

use raft_rules::quoted;

use super::certificates::AuthorityChange;
use super::plan::{Group, Machine, MachineSet, Plan, joined};

pub(super) const NEW_PASSWORD: &str = "
The files have a new password. A running cluster keeps the former one, and would refuse them. So follow
docs/operate/keys.md, which changes the password between the copy and the installation.
";
pub(super) const POSTPONED: &str = "
The last run failed because of edited files, so here are its steps again. If you have taken them already, repeat only the
copy and the installation.
";

/// Collects the text of the steps.
struct Steps<'a> {
    /// The directory, as a word for a shell.
    out: String,
    plan: &'a Plan,
    text: String,
}

pub(super) fn first(out: &str, plan: &Plan) -> String {
    let mut steps = Steps::new(out, plan);
    let out = steps.out.clone();
    let set = plan.main_set();
    steps.prepare(set);
    steps.install();
    steps.run("On each machine, start the services", [enable(set)]);
    for (host, directory) in plan.balancers() {
        steps.balancer(host, &directory);
    }
    steps.run(
        "Here, create the example's user and topic, and check the cluster",
        [format!("{out}/admin/create-example"), format!("ROCKETMQ_HOME={out}/admin mqadmin doctor")],
    );
    steps.console();
    steps.say(&format!(
        "Applications need {out}/application, and Prometheus needs {out}/monitoring.\n\
         Keep a safe copy of {out}, and keep {out}/secrets off the servers.\n\
         To bring RocketMQ's messages along, import them before you start a service: see docs/deploy/move-in.md."
    ));
    steps.text
}

/// `changed` has the paths of the files that have new settings.
pub(super) fn later(
    out: &str,
    plan: &Plan,
    former: &Plan,
    changed: &[String],
    authority: Option<AuthorityChange>,
) -> String {
    let mut steps = Steps::new(out, plan);
    let out = steps.out.clone();
    if let Some(change) = authority {
        steps.authority(change);
    }
    if former.allows_plain_clients && !plan.allows_plain_clients {
        steps.say("First switch every client to TLS. After these steps, the servers refuse the others.");
    }
    for set in &plan.sets {
        if former.sets.get(set.index).is_none_or(|old| old.address != set.address) {
            steps.prepare(set);
        }
    }
    if plan.groups != former.groups || !plan.hosts().eq(former.hosts()) {
        steps.say(&format!(
            "New machines need the package. New replicas get the passwords in {out}/secrets/passwords.properties,\n\
             so that file must be up to date."
        ));
    }
    for Group { name, port, raft_port, metrics_port, .. } in &plan.groups[former.groups.len()..] {
        steps.say(&format!(
            "For {name}, open the ports {port} and {} to clients, {raft_port} to its replicas, and {metrics_port} to Prometheus.",
            port - 2
        ));
    }
    steps.install();
    for (old, set) in former.sets.iter().zip(&plan.sets) {
        if let Some((old, new)) = old.machines.iter().zip(&set.machines).find(|(old, new)| old != new) {
            steps.replacement(former, set, old, new);
        }
    }
    steps.services(former);
    steps.standbys(former);
    steps.settings(former);
    steps.addresses(former, changed);
    steps.open_groups(former);
    // Release 0.6.0 wrote no files for the console, and an alert fires while it does not run.
    let console_users = format!("{}/console/console-users.properties", plan.main_host());
    if plan.main_host() != former.main_host() || changed.contains(&console_users) {
        steps.console();
    } else if plan.name_servers() != former.name_servers() {
        steps.say("If the console runs, restart it, so that it knows the new name servers.");
    }
    if changed.iter().any(|path| path == "application/env") {
        steps.say(&format!("Give applications the new {out}/application/env."));
    }
    if changed.iter().any(|path| path.starts_with("admin/conf/")) {
        steps.say(&format!("Replace any copies of {out}/admin."));
    }
    if changed.iter().any(|path| path.starts_with("monitoring/")) {
        steps.say(&format!("Give Prometheus the new files in {out}/monitoring."));
    }
    if plan == former && authority.is_none() {
        steps.run(
            "Running servers use the new certificates within five seconds. On a new machine, start the services",
            [enable(plan.main_set())],
        );
    }
    steps.text
}

impl<'a> Steps<'a> {
    fn new(out: &str, plan: &'a Plan) -> Self {
        Self { out: quoted(out.trim_end_matches('/')), plan, text: String::new() }
    }

    fn say(&mut self, paragraph: &str) {
        self.text += &format!("\n{paragraph}\n");
    }

    /// Adds a step, unless it has no commands.
    fn run(&mut self, title: &str, commands: impl IntoIterator<Item = String>) {
        let commands = joined(commands, "\n    ");
        if !commands.is_empty() {
            self.say(&format!("{title}:\n    {commands}"));
        }
    }

    fn administer(&mut self, purpose: &str, commands: impl IntoIterator<Item = String>) {
        self.run(&format!("On {}, {purpose}", self.plan.main_host()), commands);
    }

    /// What the address of these machines needs.
    fn prepare(&mut self, set: &MachineSet) {
        let hosts = joined(set.hosts(), ", ");
        if let Some(ip) = set.virtual_ip() {
            self.say(&format!("For the virtual IP {ip}, first install keepalived and nftables on {hosts}."));
        }
        if set.address.is_none() {
            self.say(
                "This cluster has neither --virtual-ip nor --load-balancer. When a leader fails, remoting clients pause for up to 33 s.\n\
                 A gRPC client with one endpoint waits until the machine of that endpoint is back.",
            );
        }
    }

    fn install(&mut self) {
        let hosts = joined(self.plan.hosts(), " ");
        let copy = format!("for host in {hosts}; do scp -r {}/$host root@$host:; done", self.out);
        self.run("Copy each machine's directory to it", [copy]);
        self.run(
            "On each machine, install the files as root. With the archive, add --archive DIRECTORY",
            ["~/HOST/install".to_owned()],
        );
    }

    fn console(&mut self) {
        self.administer("start the console", ["systemctl enable --now mqconsole".to_owned()]);
        self.say(&format!(
            "Sign in at https://{}:8088 as operator, with the password in {}/secrets/passwords.properties.",
            self.plan.main_host(),
            self.out
        ));
    }

    fn authority(&mut self, change: AuthorityChange) {
        let give = format!(
            "Give {}/application/ca.pem to every application, administrator and Prometheus",
            self.out
        );
        self.say(&match change {
            AuthorityChange::TrustBoth => format!(
                "The certificate authority changes, which takes up to three runs. This run only adds the new authority to ca.pem,\n\
                 and the machines keep their certificates.\n\
                 {give}, and take the steps below.\n\
                 Repeat this command only when all of them use that file: the next run locks the others out."
            ),
            AuthorityChange::NewCertificates => "This run has the certificates of the new authority. Take the steps below only if every machine and every\n\
                 application uses the ca.pem of the last run. Then repeat this command, which removes the former authority."
                .to_owned(),
            AuthorityChange::Complete => format!(
                "ca.pem is now your own file. Take the steps below only if every machine has the files of the last run.\n{give}."
            ),
        });
    }

    fn balancer(&mut self, host: &str, directory: &str) {
        let plan = self.plan;
        self.run(
            &format!("For HAProxy, copy {}/{directory} to {host}, and run there", self.out),
            [format!("{directory}/install"), "systemctl restart haproxy".to_owned()],
        );
        let routes = plan.sets_behind(host).map(|set| {
            format!(
                "{} and 8081 through to {}",
                plan.ports(set).replace(' ', ", "),
                joined(set.hosts(), ", ")
            )
        });
        self.say(&format!(
            "A cloud's balancer must pass the TCP ports {}, and reset the connections of a\n\
             machine that fails its health check. Check each port with a TLS handshake, or call grpc.health.v1.Health/Check with TLS\n\
             on port 8081. A check that only connects does not notice a frozen broker.",
            joined(routes, ",\nand ")
        ));
    }

    fn replacement(&mut self, former: &Plan, set: &MachineSet, old: &Machine, new: &Machine) {
        let host = &new.host;
        self.run(&format!("On {host}, start the services"), [enable(set)]);
        let is_standby = self.plan.is_standby(set);
        // mqadmin asks the first name server of its list, and no leader has registered at a new one yet.
        let name_servers = self.plan.name_servers();
        let others = name_servers.strip_prefix(&format!("{host}:9876;"));
        let option = others.map(|others| format!(" -n {}", quoted(others))).unwrap_or_default();
        let commands = former.groups_on(set).flat_map(|group| {
            let [add, wait] = add_replica(group, new, is_standby);
            let remove = format!("mqadmin removeReplica -b {} -i n{}{option}", group.name, old.number);
            [format!("{add}{option}"), wait, remove]
        });
        self.run(
            &format!("Then, on {host}, put its replicas in the place of those of {}", old.host),
            commands,
        );
        self.say(&format!(
            "Keep {0} switched off, and delete {1}/{0}.\n\
             If you only corrected a name and have installed nothing yet, delete {1} and begin again.",
            old.host, self.out
        ));
    }

    /// Starts new machines, and restarts those that need it. A new Raft group forms before its standbys start.
    fn services(&mut self, former: &Plan) {
        let plan = self.plan;
        let mut sets = Vec::from_iter(&plan.sets);
        sets.sort_by_key(|set| plan.is_standby(set));
        for set in sets {
            let hosts = joined(set.hosts(), ", ");
            let has_new_mode = plan.allows_plain_clients != former.allows_plain_clients;
            let ports = former.ports(set);
            if set.index >= former.sets.len() {
                self.run(&format!("On {hosts}, start the services"), [enable(set)]);
            } else if has_new_mode || plan.ports(set) != ports {
                let services =
                    if has_new_mode && set.has_name_servers() { "mqnamesrv mqbroker" } else { "mqbroker" };
                self.run(
                    &format!("On {hosts}, one machine after the other, restart and wait"),
                    restart(services, &ports),
                );
            }
            for group in plan.groups[former.groups.len()..].iter().filter(|group| plan.voters(group) == set) {
                let Group { name, port, .. } = group;
                let close = update_setting(&set.machines[0].host, group, "brokerPermission", "4");
                self.administer(
                    &format!("wait for {name}, and close it to producers"),
                    [on_each(set, &format!("mqadmin waitForReplica -b $host:{port}")), close],
                );
            }
        }
    }

    fn standbys(&mut self, former: &Plan) {
        let plan = self.plan;
        if plan.second_site_votes != former.second_site_votes {
            self.say(
                "The files now have the voters at the other site. They move no Raft group: first finish the planned move of\n\
                 docs/second-site.md, or the take-over of docs/operate/take-over.md.",
            );
        }
        for group in &plan.groups {
            let Some(set) = plan.standbys(group) else { continue };
            if set.index >= former.sets.len() || !former.groups.contains(group) {
                let commands = set.machines.iter().flat_map(|machine| add_replica(group, machine, true));
                let purpose = format!(
                    "add the standbys of {}. If addReplica times out, the copy continues",
                    group.name
                );
                self.administer(&purpose, commands);
            }
        }
    }

    /// Gives the running replicas the settings that name other machines.
    fn settings(&mut self, former: &Plan) {
        let plan = self.plan;
        for (old, set) in former.sets.iter().zip(&plan.sets) {
            let mut updates = Vec::new();
            let mut edits = Vec::new();
            for group in former.groups_on(old) {
                let update =
                    |key: &str, value: &str| on_each(set, &update_setting("$host", group, key, value));
                if plan.name_servers() != former.name_servers() {
                    updates.push(update("namesrvAddr", &plan.name_servers()));
                }
                let peers = plan.peers(set, group);
                let leader = plan.preferred_leader(set, group).number;
                if leader != former.preferred_leader(old, group).number {
                    // A broker refuses either setting alone, because its preferred leader must be among its peers.
                    edits.push(format!(
                        "sed -i -e '/^dLegerPeers=/s/=.*/={peers}/' -e '/^preferredLeaderIds=/s/=.*/=n{leader}/' /etc/trireme/{}.conf",
                        group.file_name()
                    ));
                } else if peers != former.peers(old, group) {
                    updates.push(update("dLegerPeers", &peers));
                }
            }
            self.administer("update the running replicas", updates);
            if !edits.is_empty() {
                let kept = joined(set.hosts().filter(|host| old.hosts().any(|known| known == *host)), ", ");
                self.run(
                    &format!("On {kept}, one machine after the other, replace the preferred leader"),
                    edits.into_iter().chain(restart("mqbroker", &former.ports(old))),
                );
            }
        }
    }

    /// A new address and a reload of HAProxy both disconnect clients, so remoting clients use the leaders meanwhile.
    fn addresses(&mut self, former: &Plan, changed: &[String]) {
        let plan = self.plan;
        let mut balancers = plan.balancers();
        balancers.retain(|(host, directory)| {
            former.sets_behind(host).next().is_none() || changed.contains(&format!("{directory}/haproxy.cfg"))
        });
        let mut withdraw = Vec::new();
        let mut publish = Vec::new();
        for (old, set) in former.sets.iter().zip(&plan.sets) {
            if old.address == set.address
                && balancers.iter().all(|(host, _)| set.load_balancer() != Some(host))
            {
                continue;
            }
            for group in former.groups_on(old) {
                let set_to =
                    |value: &str| on_each(set, &update_setting("$host", group, "raftGroupAddress", value));
                withdraw.extend((old.address.is_some() && !plan.is_standby(set)).then(|| set_to("")));
                publish.push(set_to(&set.group_address(group)));
            }
        }
        if !withdraw.is_empty() {
            withdraw.push("sleep 35".to_owned());
        }
        self.administer("route remoting clients directly to the leaders", withdraw);
        for (host, directory) in balancers {
            self.balancer(host, &directory);
        }
        for (old, set) in former.sets.iter().zip(&plan.sets).filter(|(_, set)| set.virtual_ip().is_some()) {
            let verb = if old.virtual_ip().is_some() { "reload" } else { "enable --now" };
            if set.hosts().all(|host| changed.contains(&format!("{host}/etc/keepalived/keepalived.conf"))) {
                let title = format!("On {}, give keepalived its file", joined(set.hosts(), ", "));
                self.run(&title, [format!("systemctl {verb} keepalived")]);
            }
        }
        self.administer("route remoting clients through the address", publish);
        for (old, set) in former.sets.iter().zip(&plan.sets) {
            let Some((ip, balancer)) = old.virtual_ip().zip(set.load_balancer()) else { continue };
            self.say(&format!("Move the gRPC clients of {ip} to {balancer}:8081."));
            let title =
                format!("On {}, when they have moved, give up the virtual IP", joined(set.hosts(), ", "));
            self.run(&title, ["systemctl disable --now keepalived".to_owned()]);
        }
    }

    fn open_groups(&mut self, former: &Plan) {
        let added = &self.plan.groups[former.groups.len()..];
        self.administer(
            "copy the users, topics and consumer groups to each new Raft group, and open it to producers",
            added.iter().map(|group| format!("mqadmin addBroker -b {} --keepOrder", group.name)),
        );
    }
}

fn enable(set: &MachineSet) -> String {
    let name_server = if set.has_name_servers() { " mqnamesrv" } else { "" };
    let keepalived = if set.virtual_ip().is_some() { " keepalived" } else { "" };
    format!("systemctl enable --now{name_server} mqbroker{keepalived}")
}

fn restart(services: &str, ports: &str) -> [String; 2] {
    [
        format!("systemctl restart {services}"),
        format!("for port in {ports}; do mqadmin waitForReplica -b HOST:$port; done"),
    ]
}

fn add_replica(group: &Group, machine: &Machine, is_standby: bool) -> [String; 2] {
    let Group { name, port, raft_port, .. } = group;
    let Machine { host, number } = machine;
    let standby = if is_standby { " --standby" } else { "" };
    [
        format!("mqadmin addReplica{standby} -b {name} -i n{number} -a {host}:{raft_port}"),
        format!("mqadmin waitForReplica -b {host}:{port}"),
    ]
}

fn update_setting(host: &str, group: &Group, key: &str, value: &str) -> String {
    format!("mqadmin updateBrokerConfig -b {host}:{} -k {key} -v {}", group.port, quoted(value))
}

fn on_each(set: &MachineSet, command: &str) -> String {
    format!("for host in {}; do {command}; done", joined(set.hosts(), " "))
}
