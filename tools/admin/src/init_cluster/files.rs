//! The configuration files and scripts of a cluster: the texts in `templates`, with each `{{name}}` filled in.
//!
//! Always true: the same plan and passwords give the same configuration, and the files in `/etc/trireme` are the same on all
//! machines of a set.

use super::directory::{Directory, File, PUBLIC, SCRIPT, SECRET};
use super::haproxy;
use super::plan::{CONSOLE_METRICS_PORT, Group, MachineSet, Plan, file_name_of, joined};
use super::secrets::{EXAMPLE_FILE, Passwords};
use super::tasks::Tasks;
use super::users::{self, USERS_FILE};

/// The text for each `{{name}}`. Of two texts for a name, the first one counts.
type Values<'a> = Vec<(&'a str, String)>;

/// A file that has the name of its template, in this directory.
macro_rules! template {
    ($directory:literal, $name:literal, $mode:ident) => {
        File::new(concat!($directory, $name), include_str!(concat!("templates/", $name)), $mode)
    };
}

pub(super) fn all(plan: &Plan, passwords: &Passwords, tasks: &Tasks, edited: &Directory) -> Vec<File> {
    let cluster = values_of_cluster(plan, passwords);
    let mut files = vec![users::generated(USERS_FILE, passwords)];
    let mut add = |directory: &str, templates: Vec<File>, own: Values<'_>| {
        let values = [own, cluster.clone()].concat();
        for File { path, text, mode } in templates {
            files.push(File { path: format!("{directory}{path}"), text: filled(&text, &values), mode });
        }
    };
    add("", of_clients(plan), vec![("ca_file", "ca.pem".to_owned())]);
    for set in &plan.sets {
        for (position, host) in set.hosts().enumerate() {
            let has_run = plan.groups_on(set).filter(|group| tasks.has_run(&group.name));
            let founded = joined(has_run.map(|group| where_it_runs(plan, group, host, edited)), "\n");
            add(&format!("{host}/"), of_machine(set), values_of_machine(plan, set, position, founded));
            for group in plan.groups_on(set) {
                let file = File { path: group.file_name() + ".conf", ..template!("", "broker.conf", SECRET) };
                let values = vec![
                    ("name", group.name.clone()),
                    ("port", group.port().to_string()),
                    ("metrics_port", group.metrics_port().to_string()),
                    ("store", plan.store(group)),
                    ("peers", plan.peers(set, group)),
                    ("leader", plan.preferred_leader(set, group).number.to_string()),
                    ("address", set.group_address(group)),
                ];
                add(&format!("{host}/etc/trireme/"), vec![file], values);
            }
        }
    }
    for (host, directory) in plan.balancers() {
        add(&format!("{directory}/"), haproxy::files(plan, host), Vec::new());
    }
    files
}

pub(super) fn filled(template: &str, values: &[(&str, impl AsRef<str>)]) -> String {
    let mut text = template.to_owned();
    for (name, value) in values {
        text = text.replace(&format!("{{{{{name}}}}}"), value.as_ref());
    }
    text
}

fn of_clients(plan: &Plan) -> Vec<File> {
    let mut environment = template!("application/", "env", SECRET);
    if let Some(standbys) = plan.sets_of(&plan.groups[0]).find(|set| plan.is_standby(set)) {
        environment.text += "# The endpoint after the standbys have taken over.\n";
        environment.text += &format!("export STANDBY_ENDPOINTS='{}:8081'\n", standbys.endpoint());
    }
    vec![
        environment,
        template!("admin/conf/", "mqadmin.properties", PUBLIC),
        template!("admin/conf/", "tools.yml", SECRET),
        template!("admin/", "create-example", SCRIPT),
        File::new(EXAMPLE_FILE, "MQ_PASSWORD='{{example}}'\n", SECRET),
        template!("monitoring/", "prometheus.yml", PUBLIC),
        File::new("monitoring/alerts.yml", include_str!("../../../../deploy/monitoring/alerts.yml"), PUBLIC),
    ]
}

fn of_machine(set: &MachineSet) -> Vec<File> {
    let mut files = vec![
        template!("", "install", SCRIPT),
        template!("", "start", SCRIPT),
        template!("", "restart", SCRIPT),
        template!("", "upgrade", SCRIPT),
        template!("", "import", SCRIPT),
        template!("", "broker-password", SCRIPT),
        // The script `install` gives these to the Raft groups.
        File::new(".password-of-admin", "{{admin}}\n", SECRET),
        File::new(".password-of-broker", "{{broker}}\n", SECRET),
        // A machine without a name server gets this file too, so that a mistaken start opens nothing.
        template!("etc/trireme/", "namesrv.conf", SECRET),
        template!("etc/rocketmq/", "tls.properties", PUBLIC),
        template!("etc/default/", "mqbroker", PUBLIC),
        template!("etc/default/", "trireme", PUBLIC),
        template!("etc/systemd/system/mqbroker.service.d/", "stores.conf", PUBLIC),
        template!("root/.trireme/conf/", "mqadmin.properties", PUBLIC),
        template!("root/.trireme/conf/", "tools.yml", SECRET),
        // This file lies apart, because `install` leaves a console alone that was configured by hand.
        template!("console/", "console.conf", SECRET),
    ];
    if set.virtual_ip().is_some() {
        files.extend([
            template!("etc/keepalived/", "keepalived.conf", PUBLIC),
            template!("etc/keepalived/", "virtual-ip.nft", PUBLIC),
            template!("etc/systemd/system/mqbroker.service.d/", "virtual-ip.conf", PUBLIC),
            template!("usr/libexec/keepalived/", "trireme-ready", SCRIPT),
        ]);
    }
    files
}

fn values_of_cluster<'a>(plan: &Plan, passwords: &'a Passwords) -> Values<'a> {
    let groups = || plan.groups.iter();
    let metrics = |group| plan.sets_of(group).flat_map(|set| set.at_port(Group::metrics_port(group)));
    let consoles = plan.sets.iter().flat_map(|set| set.at_port(CONSOLE_METRICS_PORT));
    let mut values = vec![
        ("id", plan.id.clone()),
        ("cluster", plan.cluster_name.clone()),
        ("data", plan.data_directory.clone()),
        ("name_servers", plan.name_servers()),
        ("endpoint", plan.main_set().endpoint()),
        ("mode", if plan.allows_plain_clients { "permissive" } else { "enforcing" }.to_owned()),
        ("all_hosts", joined(plan.hosts(), " ")),
        ("broker_names", joined(groups().map(|group| &group.name), " ")),
        ("removed", joined(plan.removed.keys().map(|name| file_name_of(name)), " ")),
        ("voters", joined(groups().flat_map(|group| plan.voters(group).at_port(group.port())), " ")),
        ("metrics", joined(groups().flat_map(metrics), "\n          - ")),
        ("consoles", joined(consoles, "\n          - ")),
        ("users", include_str!("templates/users.conf").trim().to_owned()),
    ];
    values.extend(passwords.iter().map(|(user, password)| (user, password.to_owned())));
    values
}

/// A line for the script `start`: the Raft group's name, its store on this host, and its replicas.
fn where_it_runs(plan: &Plan, group: &Group, host: &str, edited: &Directory) -> String {
    let port = |own| edited.setting(own, group, "listenPort").unwrap_or_else(|| group.port().to_string());
    let replicas = plan.sets_of(group).flat_map(MachineSet::hosts).map(|own| format!("{own}:{}", port(own)));
    let store = edited.setting(host, group, "storePathRootDir").unwrap_or_else(|| plan.store(group));
    format!("{} {store} {}", group.name, joined(replicas, " "))
}

fn values_of_machine(plan: &Plan, set: &MachineSet, position: usize, founded: String) -> Values<'static> {
    let machine = &set.machines[position];
    let groups = || plan.groups_on(set);
    let name_server = if set.has_name_servers() { "mqnamesrv " } else { "" };
    vec![
        ("host", machine.host.clone()),
        ("number", machine.number.to_string()),
        ("zone", joined(set.zones.get(position).map(|zone| format!(" --set rocketmq.zone={zone}")), "")),
        ("neighbours", joined(set.hosts(), " ")),
        ("host_names", joined(set.hosts(), ";")),
        ("units", format!("{name_server}mqbroker{}", set.virtual_ip().map_or("", |_| " keepalived"))),
        ("ports", plan.ports(set)),
        ("oldest", joined(groups().take(1).map(Group::file_name), "")),
        ("stores", joined(groups().map(|group| plan.store(group)), " ")),
        ("files", joined(groups().map(|group| format!("-c /etc/trireme/{}.conf", group.file_name())), " ")),
        ("founded", founded),
        ("virtual_ip", joined(set.virtual_ip(), "")),
        ("router_id", joined(set.router_id(), "")),
        ("priority", (200 - 40 * position).to_string()),
        ("ca_file", String::new()),
    ]
}
