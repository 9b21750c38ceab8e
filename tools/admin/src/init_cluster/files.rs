//! The configuration files and scripts of a cluster: the texts in `templates`, with each `{{name}}` filled in.
//!
//! Always true: the same plan and passwords give the same files, and the files in `/etc/trireme` are the same on all machines
//! of a set.

use super::directory::File;
use super::haproxy;
use super::plan::{CONSOLE_METRICS_PORT, Machine, MachineSet, Plan, file_name_of, joined};
use super::secrets::Passwords;

/// Where `mqadmin` finds its files when root runs it on a server, within the directory of that machine.
const ADMIN_CONF: &str = "root/.trireme/conf";

/// The text of a template, with these values.
macro_rules! filled {
    ($template:literal $(, $name:ident = $value:expr)* $(,)?) => {
        include_str!(concat!("templates/", $template))
            $(.replace(concat!("{{", stringify!($name), "}}"), &$value.to_string()))*
    };
}

pub(super) fn all(plan: &Plan, passwords: &Passwords) -> Vec<File> {
    let mut files = of_clients(plan, passwords);
    files.extend(of_prometheus(plan));
    for set in &plan.sets {
        for (position, host) in set.hosts().enumerate() {
            let own = [
                of_servers(plan, passwords, set),
                of_console(plan, passwords, set),
                of_system(plan, passwords, set, position),
                of_keepalived(plan, set, position),
            ];
            files.extend(own.into_iter().flatten().map(|file| file.within(host)));
        }
    }
    for (host, directory) in plan.balancers() {
        files.extend(of_balancer(plan, host).map(|file| file.within(&directory)));
    }
    files
}

fn of_clients(plan: &Plan, passwords: &Passwords) -> Vec<File> {
    let settings = filled!("mqadmin.properties", name_servers = plan.name_servers(), ca_file = "ca.pem");
    let script = filled!(
        "create-example",
        replicas = joined(plan.groups.iter().flat_map(|group| plan.voters(group).at_port(group.port)), " "),
        brokers = joined(plan.groups.iter().map(|group| &group.name), " "),
    );
    let mut environment = filled!(
        "env",
        name_servers = plan.name_servers(),
        endpoint = plan.main_set().endpoint(),
        password = passwords.example,
    );
    if let Some(standbys) = plan.standbys(&plan.groups[0]) {
        environment += "# The endpoint after the standbys have taken over.\n";
        environment += &format!("export STANDBY_ENDPOINTS='{}:8081'\n", standbys.endpoint());
    }
    vec![
        File::public("admin/conf/mqadmin.properties", settings),
        File::secret("admin/conf/tools.yml", filled!("tools.yml", password = passwords.admin)),
        File::script("admin/create-example", script),
        File::secret("application/env", environment),
    ]
}

fn of_prometheus(plan: &Plan) -> [File; 2] {
    let replicas = plan
        .groups
        .iter()
        .flat_map(|group| plan.sets_of(group).flat_map(|set| set.at_port(group.metrics_port)));
    let text = filled!(
        "prometheus.yml",
        brokers = joined(replicas, "\n          - "),
        console = format!("{}:{CONSOLE_METRICS_PORT}", plan.main_host()),
    );
    [
        File::public("monitoring/prometheus.yml", text),
        File::public("monitoring/alerts.yml", include_str!("../../../../deploy/monitoring/alerts.yml")),
    ]
}

fn of_balancer(plan: &Plan, host: &str) -> [File; 4] {
    [
        File::script(
            "install",
            filled!(
                "install-balancer",
                removed = joined(plan.removed.iter().map(|(name, _)| file_name_of(name)), " ")
            ),
        ),
        File::public("haproxy.cfg", haproxy::configuration(plan, host)),
        File::public("resets.nft", haproxy::resets(plan)),
        File::public("resets.conf", haproxy::RESETS_UNIT),
    ]
}

fn of_servers(plan: &Plan, passwords: &Passwords, set: &MachineSet) -> Vec<File> {
    let users = filled!("users.conf", admin = passwords.admin, broker = passwords.broker);
    let mode = if plan.allows_plain_clients { "permissive" } else { "enforcing" };
    let mut files = vec![
        // A machine without a name server gets this file too, so that a mistaken start opens nothing.
        File::secret("etc/trireme/namesrv.conf", filled!("namesrv.conf", users = users.trim())),
        File::public("etc/rocketmq/tls.properties", filled!("tls.properties", mode = mode)),
    ];
    for group in plan.groups_on(set) {
        let text = filled!(
            "broker.conf",
            cluster = plan.cluster_name,
            name = group.name,
            name_servers = plan.name_servers(),
            port = group.port,
            store = plan.store(group),
            peers = plan.peers(set, group),
            leader = plan.preferred_leader(set, group).number,
            address = set.group_address(group),
            metrics_port = group.metrics_port,
            users = users.trim(),
        );
        files.push(File::secret(format!("etc/trireme/{}.conf", group.file_name()), text));
    }
    files
}

/// These files lie apart, because `install` leaves a console alone that was configured by hand.
fn of_console(plan: &Plan, passwords: &Passwords, set: &MachineSet) -> Vec<File> {
    let settings = filled!(
        "console.conf",
        name_servers = plan.name_servers(),
        hosts = joined(set.hosts(), ";"),
        password = passwords.admin,
    );
    let users = filled!("console-users.properties", password = passwords.operator);
    vec![
        File::secret("console/console.conf", settings),
        File::secret("console/console-users.properties", users),
    ]
}

fn of_system(plan: &Plan, passwords: &Passwords, set: &MachineSet, position: usize) -> Vec<File> {
    let Machine { host, number } = &set.machines[position];
    let data = &plan.data_directory;
    let stores = joined(plan.groups_on(set).map(|group| plan.store(group)), " ");
    let files = plan.groups_on(set).map(|group| format!("-c /etc/trireme/{}.conf", group.file_name()));
    let options = filled!(
        "mqbroker",
        files = joined(files, " "),
        number = number,
        host = host,
        zone = set.zones.get(position).map(|zone| format!(" --set rocketmq.zone={zone}")).unwrap_or_default(),
    );
    let install = filled!(
        "install",
        id = plan.id,
        number = number,
        host = host,
        peers = joined(set.hosts(), " "),
        hosts = joined(plan.hosts(), " "),
        data = data,
        stores = stores,
        virtual_ip = joined(set.virtual_ip(), ""),
        removed = joined(
            plan.removed.iter().map(|(name, _)| format!("/etc/trireme/{}.conf", file_name_of(name))),
            " "
        ),
    );
    let oldest = joined(plan.groups_on(set).take(1).map(|group| format!("{host}:{}", group.port)), "");
    let unit = filled!("stores.conf", data = data, stores = stores);
    let settings = filled!("mqadmin.properties", name_servers = plan.name_servers(), ca_file = "");
    vec![
        File::script("install", install),
        File::script("restart", filled!("restart", replica = oldest)),
        File::script("import", filled!("import")),
        File::public("etc/default/mqbroker", options),
        File::public("etc/default/trireme", filled!("trireme", ports = plan.ports(set), stores = stores)),
        File::public("etc/systemd/system/mqbroker.service.d/stores.conf", unit),
        File::public(format!("{ADMIN_CONF}/mqadmin.properties"), settings),
        File::secret(format!("{ADMIN_CONF}/tools.yml"), filled!("tools.yml", password = passwords.admin)),
    ]
}

fn of_keepalived(plan: &Plan, set: &MachineSet, position: usize) -> Vec<File> {
    let Some((virtual_ip, router_id)) = set.virtual_ip().zip(set.router_id()) else { return Vec::new() };
    let priority = 200 - 40 * position;
    let text =
        filled!("keepalived.conf", virtual_ip = virtual_ip, router_id = router_id, priority = priority);
    let check = filled!("trireme-ready", ports = plan.ports(set));
    vec![
        File::public("etc/keepalived/keepalived.conf", text),
        File::public("etc/keepalived/virtual-ip.nft", filled!("virtual-ip.nft", virtual_ip = virtual_ip)),
        File::public("etc/systemd/system/mqbroker.service.d/virtual-ip.conf", filled!("virtual-ip.conf")),
        File::script("usr/libexec/keepalived/trireme-ready", check),
    ]
}
