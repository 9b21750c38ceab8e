//! Generates a cluster's configuration files and scripts from `templates`, substituting each `{{name}}`.
//!
//! Invariant: the same plan and passwords give the same configuration, and `/etc/trireme` is identical on all machines
//! of a [`MachineSet`], which host the same Raft groups.

use super::directory::{ClusterDirectory, GeneratedFile, PUBLIC_MODE, SCRIPT_MODE, SECRET_MODE};
use super::haproxy;
use super::plan::{CONSOLE_METRICS_PORT, ClusterPlan, MachineSet, RaftGroupPlan, group_file_name, join_with};
use super::secrets::{EXAMPLE_FILE, Passwords};
use super::tasks::ApplyTasks;
use super::users::{self, USERS_FILE};

/// The value for each `{{name}}`. The first entry for a name wins.
type TemplateValues<'a> = Vec<(&'a str, String)>;

/// A file in `$directory` that is named after its template.
macro_rules! template {
    ($directory:literal, $name:literal, $mode:ident) => {
        GeneratedFile::new(concat!($directory, $name), include_str!(concat!("templates/", $name)), $mode)
    };
}

/// `edited` is the existing output directory, whose settings the operator may have changed.
pub(super) fn generate(
    plan: &ClusterPlan,
    passwords: &Passwords,
    tasks: &ApplyTasks,
    edited: &ClusterDirectory,
) -> Vec<GeneratedFile> {
    let cluster = cluster_values(plan, passwords);
    let mut files = vec![users::generated(USERS_FILE, passwords)];
    let mut add = |directory: &str, templates: Vec<GeneratedFile>, extra_values: TemplateValues<'_>| {
        let values = [extra_values, cluster.clone()].concat();
        for GeneratedFile { path, text, mode } in templates {
            files.push(GeneratedFile {
                path: format!("{directory}{path}"),
                text: render(&text, &values),
                mode,
            });
        }
    };
    add("", client_templates(plan), vec![("ca_file", "ca.pem".to_owned())]);
    for set in &plan.sets {
        for (position, host) in set.hosts().enumerate() {
            let group_has_run = plan.groups_on_set(set).filter(|group| tasks.group_has_run(&group.name));
            let bootstrapped =
                join_with(group_has_run.map(|group| placement_line(plan, group, host, edited)), "\n");
            add(
                &format!("{host}/"),
                machine_templates(set),
                machine_values(plan, set, position, bootstrapped),
            );
            for group in plan.groups_on_set(set) {
                let file = GeneratedFile {
                    path: group.file_name() + ".conf",
                    ..template!("", "broker.conf", SECRET_MODE)
                };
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

pub(super) fn render(template: &str, values: &[(&str, impl AsRef<str>)]) -> String {
    let mut text = template.to_owned();
    for (name, value) in values {
        text = text.replace(&format!("{{{{{name}}}}}"), value.as_ref());
    }
    text
}

fn client_templates(plan: &ClusterPlan) -> Vec<GeneratedFile> {
    let mut environment = template!("application/", "env", SECRET_MODE);
    if let Some(standbys) = plan.sets_of_group(&plan.groups[0]).find(|set| plan.is_standby(set)) {
        environment.text += "# The endpoint after the standbys have taken over.\n";
        environment.text += &format!("export STANDBY_ENDPOINTS='{}:8081'\n", standbys.endpoint());
    }
    vec![
        environment,
        template!("admin/conf/", "mqadmin.properties", PUBLIC_MODE),
        template!("admin/conf/", "tools.yml", SECRET_MODE),
        template!("admin/", "create-example", SCRIPT_MODE),
        GeneratedFile::new(EXAMPLE_FILE, "MQ_PASSWORD='{{example}}'\n", SECRET_MODE),
        template!("monitoring/", "prometheus.yml", PUBLIC_MODE),
        GeneratedFile::new(
            "monitoring/alerts.yml",
            include_str!("../../../../deploy/monitoring/alerts.yml"),
            PUBLIC_MODE,
        ),
    ]
}

fn machine_templates(set: &MachineSet) -> Vec<GeneratedFile> {
    let mut files = vec![
        template!("", "install", SCRIPT_MODE),
        template!("", "start", SCRIPT_MODE),
        template!("", "restart", SCRIPT_MODE),
        template!("", "upgrade", SCRIPT_MODE),
        template!("", "import", SCRIPT_MODE),
        template!("", "broker-password", SCRIPT_MODE),
        // The script `install --password` sets these passwords on the Raft groups.
        GeneratedFile::new(".password-of-admin", "{{admin}}\n", SECRET_MODE),
        GeneratedFile::new(".password-of-broker", "{{broker}}\n", SECRET_MODE),
        // A machine without a name server gets this file too, so that one started by mistake is still secured.
        template!("etc/trireme/", "namesrv.conf", SECRET_MODE),
        template!("etc/rocketmq/", "tls.properties", PUBLIC_MODE),
        template!("etc/default/", "mqbroker", PUBLIC_MODE),
        template!("etc/default/", "trireme", PUBLIC_MODE),
        template!("etc/systemd/system/mqbroker.service.d/", "stores.conf", PUBLIC_MODE),
        template!("root/.trireme/conf/", "mqadmin.properties", PUBLIC_MODE),
        template!("root/.trireme/conf/", "tools.yml", SECRET_MODE),
        // Kept outside `etc`, because `install` must not overwrite a manually configured console.
        template!("console/", "console.conf", SECRET_MODE),
    ];
    if set.virtual_ip().is_some() {
        files.extend([
            template!("etc/keepalived/", "keepalived.conf", PUBLIC_MODE),
            template!("etc/keepalived/", "virtual-ip.nft", PUBLIC_MODE),
            template!("etc/systemd/system/mqbroker.service.d/", "virtual-ip.conf", PUBLIC_MODE),
            template!("usr/libexec/keepalived/", "trireme-ready", SCRIPT_MODE),
        ]);
    }
    files
}

fn cluster_values<'a>(plan: &ClusterPlan, passwords: &'a Passwords) -> TemplateValues<'a> {
    let groups = || plan.groups.iter();
    let metrics =
        |group| plan.sets_of_group(group).flat_map(|set| set.addresses(RaftGroupPlan::metrics_port(group)));
    let consoles = plan.sets.iter().flat_map(|set| set.addresses(CONSOLE_METRICS_PORT));
    let mut values = vec![
        ("id", plan.id.clone()),
        ("cluster", plan.cluster_name.clone()),
        ("data", plan.data_directory.clone()),
        ("name_servers", plan.name_servers()),
        ("endpoint", plan.grpc_entry_set().endpoint()),
        ("mode", if plan.allows_plain_clients { "permissive" } else { "enforcing" }.to_owned()),
        ("all_hosts", join_with(plan.hosts(), " ")),
        ("broker_names", join_with(groups().map(|group| &group.name), " ")),
        ("removed", join_with(plan.removed.keys().map(|name| group_file_name(name)), " ")),
        ("voters", join_with(groups().flat_map(|group| plan.voters(group).addresses(group.port())), " ")),
        ("metrics", join_with(groups().flat_map(metrics), "\n          - ")),
        ("consoles", join_with(consoles, "\n          - ")),
        ("users", include_str!("templates/users.conf").trim().to_owned()),
    ];
    values.extend(passwords.iter().map(|(user, password)| (user, password.to_owned())));
    values
}

/// One line of input to the generated script `start`: the Raft group's name, its store on this host, and its replicas.
fn placement_line(
    plan: &ClusterPlan,
    group: &RaftGroupPlan,
    host: &str,
    edited: &ClusterDirectory,
) -> String {
    let port = |replica_host| {
        edited.setting(replica_host, group, "listenPort").unwrap_or_else(|| group.port().to_string())
    };
    let replicas = plan
        .sets_of_group(group)
        .flat_map(MachineSet::hosts)
        .map(|replica_host| format!("{replica_host}:{}", port(replica_host)));
    let store = edited.setting(host, group, "storePathRootDir").unwrap_or_else(|| plan.store(group));
    format!("{} {store} {}", group.name, join_with(replicas, " "))
}

fn machine_values(
    plan: &ClusterPlan,
    set: &MachineSet,
    position: usize,
    bootstrapped: String,
) -> TemplateValues<'static> {
    let machine = &set.machines[position];
    let groups = || plan.groups_on_set(set);
    let name_server = if set.has_name_servers() { "mqnamesrv " } else { "" };
    vec![
        ("host", machine.host.clone()),
        ("number", machine.number.to_string()),
        ("zone", join_with(set.zones.get(position).map(|zone| format!(" --set rocketmq.zone={zone}")), "")),
        ("neighbours", join_with(set.hosts(), " ")),
        ("host_names", join_with(set.hosts(), ";")),
        ("probe_grpc_address", plan.probe_grpc_address(set)),
        ("units", format!("{name_server}mqbroker{}", set.virtual_ip().map_or("", |_| " keepalived"))),
        ("ports", plan.ports(set)),
        ("oldest", join_with(groups().take(1).map(RaftGroupPlan::file_name), "")),
        ("stores", join_with(groups().map(|group| plan.store(group)), " ")),
        (
            "files",
            join_with(groups().map(|group| format!("-c /etc/trireme/{}.conf", group.file_name())), " "),
        ),
        ("founded", bootstrapped),
        ("virtual_ip", join_with(set.virtual_ip(), "")),
        ("router_id", join_with(set.router_id(), "")),
        // keepalived prefers the first machine for the virtual IP.
        ("priority", (200 - 40 * position).to_string()),
        ("ca_file", String::new()),
    ]
}
