//! HAProxy's files, from their templates. A line with `{{host}}` is repeated for each machine.

use std::net::Ipv4Addr;

use super::plan::{MachineSet, Plan, joined};

pub(super) const RESETS_UNIT: &str = include_str!("../../../../deploy/balancers/resets.conf");
/// The options of a server that follows its DNS record.
const DNS_OPTIONS: &str = " resolvers dns resolve-prefer ipv4 resolve-opts allow-dup-ip";

pub(super) fn configuration(plan: &Plan, balancer: &str) -> String {
    let hosts = Vec::from_iter(plan.sets_behind(balancer).flat_map(MachineSet::hosts));
    let mut text = with_hosts(include_str!("templates/haproxy.cfg"), &hosts);
    for set in plan.sets_behind(balancer) {
        for group in plan.groups_on(set) {
            text += &with_hosts(include_str!("templates/haproxy-group.cfg"), &Vec::from_iter(set.hosts()))
                .replace("{{group}}", &group.file_name())
                .replace("{{port}}", &group.port.to_string())
                .replace("{{fast_port}}", &(group.port - 2).to_string());
        }
    }
    text
}

pub(super) fn resets(plan: &Plan) -> String {
    let ports = plan.groups.iter().flat_map(|group| [group.port - 2, group.port]);
    include_str!("templates/resets.nft").replace("{{ports}}", &joined(ports, ", "))
}

fn with_hosts(template: &str, hosts: &[&str]) -> String {
    let mut text = String::new();
    for line in template.split_inclusive('\n') {
        if !line.contains("{{host}}") {
            text += line;
            continue;
        }
        for host in hosts {
            let dns = if host.parse::<Ipv4Addr>().is_ok() { "" } else { DNS_OPTIONS };
            text += &line.replace("{{host}}", host).replace("{{dns}}", dns);
        }
    }
    text
}
