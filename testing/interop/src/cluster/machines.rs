//! The manual's installation: three Raft groups in each of three processes, from `conf/raft-3m-3g`.
//!
//! Only ports, directories, the size of segments, the intervals of transaction checks and the keys of lite topics differ from those files.

use anyhow::ensure;

use super::history::{ORDERED_GROUPS, UNORDERED_GROUPS};
use super::lite;
use super::workload::TOPICS;
use crate::server::{Flavour, Server};
use crate::test_env::{COMMIT_LOG_SEGMENT_BYTES, TestEnv, retrying};
use crate::{ports, wire};

/// The cluster's name in the manual's files.
pub(super) const CLUSTER: &str = "RaftCluster";
/// The broker name that [`Machines::add_master`] adds.
pub(super) const EXTRA_BROKER: &str = "broker-d";
/// Machine `n` is the preferred leader of group `n`.
const GROUPS: [&str; 3] = ["broker-a", "broker-b", "broker-c"];

/// The running brokers, registered in [`TestEnv`] as `m0`, `m1` and `m2`.
pub(super) struct Machines {
    /// The gRPC port of each machine.
    pub(super) endpoints: Vec<u16>,
    /// The port of each group's preferred leader, which forwards requests while another replica leads.
    leaders: Vec<u16>,
    /// The ports of the replicas on `m0`.
    first_machine_ports: Vec<u16>,
}

impl Machines {
    /// Starts the machines, and creates the topics and groups of the workload.
    pub(super) fn start(env: &mut TestEnv<'_>, is_lite: bool) -> anyhow::Result<Self> {
        let three_ports = || (0..3).map(|_| ports::allocate()).collect::<anyhow::Result<Vec<u16>>>();
        let endpoints = three_ports()?;
        let by_group = [three_ports()?, three_ports()?, three_ports()?];
        let mut servers = Vec::new();
        for (machine, endpoint) in endpoints.iter().enumerate() {
            let replica = |group: usize| {
                let mut server = replica(env, machine, GROUPS[group], &by_group[group], *endpoint)?;
                if is_lite {
                    server.settings.set_all(&lite::KEYS.map(|key| (key, true)));
                }
                anyhow::Ok(server)
            };
            let mut server = replica(0)?;
            server.name = format!("m{machine}");
            server.extra_brokers = vec![replica(1)?.settings, replica(2)?.settings];
            servers.push(server);
        }
        let leaders = (0..3).map(|group| by_group[group][group]).collect();
        env.start_together(servers)?;
        let machines =
            Self { endpoints, leaders, first_machine_ports: by_group.iter().map(|ports| ports[0]).collect() };
        if is_lite {
            machines.create_parent_and_groups(env)?
        } else {
            machines.create_topics_and_groups(env)?
        }
        Ok(machines)
    }

    /// Starts a master as a fourth broker name of the cluster, and creates a topic on all four.
    pub(super) fn add_master(
        &self,
        env: &mut TestEnv<'_>,
        flavour: Flavour,
        topic: &str,
    ) -> anyhow::Result<()> {
        let names = [("brokerClusterName", CLUSTER.to_owned()), ("brokerName", EXTRA_BROKER.to_owned())];
        let port = ports::allocate()?;
        env.add(env.broker(EXTRA_BROKER, flavour, port, &env.path().join("store"), &names))?;
        for &port in self.leaders.iter().chain([&port]) {
            retrying("a new topic", || wire::create_topic(port, topic, ""))?;
        }
        await_route(env, topic, GROUPS.len() + 1)
    }

    /// The machine to kill: `m0` if it leads a group, otherwise `m1`. On a busy host the preferred leaders take over late.
    pub(super) fn victim(&self, env: &TestEnv<'_>) -> anyhow::Result<&'static str> {
        let first_leads = master_ports(env)?.iter().any(|port| self.first_machine_ports.contains(port));
        Ok(if first_leads { "m0" } else { "m1" })
    }

    /// Waits until each machine leads its group.
    pub(super) fn await_preferred_leaders(&self, env: &TestEnv<'_>) -> anyhow::Result<()> {
        retrying("the preferred leaders", || {
            let masters = master_ports(env)?;
            ensure!(self.leaders.iter().all(|port| masters.contains(port)), "the leaders are {masters:?}");
            Ok(())
        })
    }

    /// Reports each topic that has no message on some broker name. That reveals an incomplete route, which clients
    /// cannot see.
    pub(super) fn unused_topics(&self, topics: &[&str]) -> anyhow::Result<Vec<String>> {
        let mut unused = Vec::new();
        for (port, topic) in self.leaders.iter().flat_map(|port| topics.iter().map(|topic| (*port, *topic))) {
            if retrying("a topic's offsets", || wire::message_count(port, topic))? == 0 {
                unused.push(format!("the broker on port {port} has no message of the topic {topic}"));
            }
        }
        Ok(unused)
    }

    fn create_parent_and_groups(&self, env: &TestEnv<'_>) -> anyhow::Result<()> {
        for &port in &self.leaders {
            retrying("a new topic", || {
                wire::create_topic_with_queues(port, lite::PARENT, "+message.type=LITE", 2)
            })?;
            for (group, model) in lite::GROUPS {
                retrying("a new group", || wire::create_lite_group(port, group, lite::PARENT, model))?;
            }
        }
        await_route(env, lite::PARENT, GROUPS.len())
    }

    fn create_topics_and_groups(&self, env: &TestEnv<'_>) -> anyhow::Result<()> {
        for &port in &self.leaders {
            for topic in TOPICS {
                // Each endpoint sends round-robin. With two queues per broker name, a few sends reach all of them.
                let (kind, queues) = (format!("+message.type={topic}"), if topic == "FIFO" { 4 } else { 2 });
                retrying("a new topic", || wire::create_topic_with_queues(port, topic, &kind, queues))?;
            }
            for group in ORDERED_GROUPS.into_iter().chain(UNORDERED_GROUPS) {
                retrying("a new group", || wire::create_group(port, group, ORDERED_GROUPS.contains(&group)))?;
            }
        }
        TOPICS.iter().try_for_each(|topic| await_route(env, topic, GROUPS.len()))
    }
}

fn master_ports(env: &TestEnv<'_>) -> anyhow::Result<Vec<u16>> {
    let info = wire::cluster_info(env.namesrv_port())?;
    Ok(info.split("brokerAddrs").filter_map(wire::master_port).collect())
}

fn await_route(env: &TestEnv<'_>, topic: &str, broker_names: usize) -> anyhow::Result<()> {
    retrying("a complete route", || {
        let found = wire::route(env.namesrv_port(), topic)?.matches("writeQueueNums").count();
        ensure!(found == broker_names, "{topic} is on {found} broker names");
        Ok(())
    })
}

/// A machine's replica of a group whose replicas have these ports.
fn replica(
    env: &TestEnv<'_>,
    machine: usize,
    group: &str,
    ports: &[u16],
    endpoint: u16,
) -> anyhow::Result<Server> {
    let name = format!("m{machine}-{group}");
    let sample = env.root().join(format!("conf/raft-3m-3g/{name}.conf"));
    let mut server = env.broker_from_sample(&name, Flavour::Trireme, &sample, ports[machine])?;
    let changes = [
        ("dLegerPeers", ports::peers(ports)),
        ("grpcServerPort", endpoint.to_string()),
        // Nine stores with the default would take 9 GiB of disk.
        ("mappedFileSizeCommitLog", COMMIT_LOG_SEGMENT_BYTES.to_string()),
        // `transactionCheckMax` stays at 15: checks that reach no producer must not count.
        ("transactionTimeOut", "3000".to_owned()),
        ("transactionCheckInterval", "3000".to_owned()),
    ];
    server.settings.set_all(&changes);
    Ok(server)
}
