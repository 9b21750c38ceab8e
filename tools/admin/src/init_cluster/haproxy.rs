//! Generates a load balancer's files. In HAProxy's templates, a line with `{{host}}` is repeated for each machine.

use std::net::Ipv4Addr;

use super::directory::{GeneratedFile, PUBLIC_MODE, SCRIPT_MODE};
use super::files::render;
use super::plan::{ClusterPlan, MachineSet, join_with};

/// Make HAProxy re-resolve a server's host name.
const DNS_OPTIONS: &str = " resolvers dns resolve-prefer ipv4 resolve-opts allow-dup-ip";

pub(super) fn files(plan: &ClusterPlan, balancer: &str) -> Vec<GeneratedFile> {
    let hosts = Vec::from_iter(plan.sets_for_balancer(balancer).flat_map(MachineSet::hosts));
    let mut text = with_hosts(include_str!("templates/haproxy.cfg"), &hosts);
    for set in plan.sets_for_balancer(balancer) {
        let template = with_hosts(include_str!("templates/haproxy-group.cfg"), &Vec::from_iter(set.hosts()));
        for group in plan.groups_on_set(set) {
            // RocketMQ's fast (VIP) port is two below the main port.
            let [port, fast] = [group.port(), group.port() - 2].map(|port| port.to_string());
            text += &render(&template, &[("group", group.file_name()), ("port", port), ("fast_port", fast)]);
        }
    }
    let ports = join_with(plan.groups.iter().flat_map(|group| [group.port() - 2, group.port()]), ", ");
    let resets = include_str!("../../../../deploy/balancers/resets.nft");
    vec![
        GeneratedFile::new("install", include_str!("templates/install-balancer"), SCRIPT_MODE),
        GeneratedFile::new("haproxy.cfg", text, PUBLIC_MODE),
        GeneratedFile::new(
            "resets.nft",
            resets.replace("10909, 10911, 10919, 10921, 10929, 10931", &ports),
            PUBLIC_MODE,
        ),
        GeneratedFile::new(
            "resets.conf",
            include_str!("../../../../deploy/balancers/resets.conf"),
            PUBLIC_MODE,
        ),
    ]
}

fn with_hosts(template: &str, hosts: &[&str]) -> String {
    let repeated = template.split_inclusive('\n').flat_map(|line| {
        hosts.iter().take(if line.contains("{{host}}") { hosts.len() } else { 1 }).map(|host| {
            let dns = if host.parse::<Ipv4Addr>().is_ok() { "" } else { DNS_OPTIONS };
            render(line, &[("host", *host), ("dns", dns)])
        })
    });
    repeated.collect()
}
