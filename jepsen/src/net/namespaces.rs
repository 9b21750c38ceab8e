//! A network namespace for each server, joined by one bridge. Needs root.
//!
//! Clients and proxies reach every server from the bridge's own address. Names include the run number, so concurrent
//! runs do not collide.

use std::net::Ipv4Addr;

use workloads::view::Member;

use crate::cluster::tool;
use crate::error::Result;

/// The namespaces of one run; dropping them removes them.
#[derive(Debug)]
pub struct Namespaces {
    run: u8,
    members: Vec<Member>,
}

/// The complete nftables script of one namespace, which replaces its previous rules.
fn rules(cut_from: &[Ipv4Addr]) -> String {
    let mut text =
        String::from("table inet jepsen\ndelete table inet jepsen\ntable inet jepsen {\n chain input {\n");
    text.push_str("  type filter hook input priority 0; policy accept;\n");
    for address in cut_from {
        text.push_str(&format!("  ip saddr {address} drop\n"));
    }
    text.push_str(" }\n}\n");
    text
}

impl Namespaces {
    /// Whether this process may create namespaces.
    pub fn is_supported() -> bool {
        rustix::process::geteuid().is_root() && tool::exists("ip") && tool::exists("nft")
    }

    /// Creates the bridge and a namespace for each member. `run` is the third octet of all addresses.
    pub fn create(run: u8, members: &[(Member, Ipv4Addr)], harness: Ipv4Addr) -> Result<Self> {
        let bridge = format!("tjb{run}");
        // Creating the bridge locks the address range. A run that fails here has nothing to clean up.
        tool::ip(&["link", "add", &bridge, "type", "bridge"])?;
        let mut namespaces = Self { run, members: Vec::new() };
        tool::ip(&["addr", "add", &format!("{harness}/24"), "dev", &bridge])?;
        tool::ip(&["link", "set", &bridge, "up"])?;
        for (member, address) in members {
            namespaces.members.push(*member);
            let (name, outside) = (namespaces.name(*member), format!("tjv{run}-{member}"));
            tool::ip(&["netns", "add", &name])?;
            tool::ip(&["link", "add", &outside, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
            tool::ip(&["link", "set", &outside, "master", &bridge, "up"])?;
            tool::ip(&["-n", &name, "addr", "add", &format!("{address}/24"), "dev", "eth0"])?;
            tool::ip(&["-n", &name, "link", "set", "eth0", "up"])?;
            tool::ip(&["-n", &name, "link", "set", "lo", "up"])?;
        }
        Ok(namespaces)
    }

    /// The name of a member's namespace.
    pub fn name(&self, member: Member) -> String {
        format!("tj{}-{member}", self.run)
    }

    /// Drops packets to `member` from the addresses in `cut_from`, and from no others.
    pub fn cut(&self, member: Member, cut_from: &[Ipv4Addr]) -> Result<()> {
        tool::run_with_input(&["ip", "netns", "exec", &self.name(member), "nft", "-f", "-"], &rules(cut_from))
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for member in &self.members {
            let _ = tool::ip(&["netns", "del", &self.name(*member)]);
            // The kernel removes the pair with the namespace, but only when the last process in it has ended.
            let _ = tool::ip(&["link", "del", &format!("tjv{}-{member}", self.run)]);
        }
        let _ = tool::ip(&["link", "del", &format!("tjb{}", self.run)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_replace_the_whole_table_and_name_each_cut() {
        let text = rules(&[Ipv4Addr::new(10, 78, 1, 11)]);
        assert!(text.contains("delete table inet jepsen"));
        assert!(text.contains("ip saddr 10.78.1.11 drop"));
        assert!(!rules(&[]).contains("saddr"));
    }
}
