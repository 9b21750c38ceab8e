//! Generates the servers' configuration files, with RocketMQ's keys.

use std::path::Path;

use launcher::ServerSettings;
use workloads::generated;
use workloads::view::{Member, Mode};

use super::topology::{Service, Topology};

/// When the brokers of a run delete old files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Never: a full disk refuses messages, because the checkers read all files.
    Never,
    /// As soon as they are sealed.
    Immediate,
    /// When the disks reach their limit.
    OnDiskPressure,
}

/// The store settings that vary between runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// Small, so that a run rolls over several files.
    pub segment_bytes: u64,
    /// When files are deleted.
    pub retention: Retention,
    /// The store is on the machine's own file system, which other programs fill too.
    pub shares_disk: bool,
}

/// A broker's configuration.
pub fn broker(topology: &Topology, member: Member, store: &Path, keys: StoreConfig) -> ServerSettings {
    let host = topology.addresses.member(member);
    let name_servers = topology
        .name_server_members()
        .map(|to| topology.config_address(topology.route(member, to, Service::NameServer).listen));
    let mut settings = ServerSettings::broker(Topology::CLUSTER, Topology::BROKER);
    settings.set_endpoints_and_store(
        host,
        Topology::BROKER_PORT,
        &name_servers.collect::<Vec<_>>().join(";"),
        store,
    );
    settings.set("bindAddress", host).set("haListenPort", Topology::HA_PORT);
    settings.set("registerNameServerPeriod", 10_000);
    settings.set("storePathCommitLog", store.join("commitlog").display());
    settings.set("mappedFileSizeCommitLog", keys.segment_bytes);
    settings.set("autoCreateTopicEnable", true);
    settings.set("defaultTopicQueueNums", topology.queues);
    settings.set("messageDelayLevel", "1s 2s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h");
    // A run is short, so transaction checks start early, and their limit is too high to be reached.
    settings.set("transactionTimeOut", 1_000);
    settings.set("transactionCheckInterval", 1_000);
    settings.set("transactionCheckMax", 1_000);
    settings.set("flushDiskType", if topology.mode.is_sync_flush() { "SYNC_FLUSH" } else { "ASYNC_FLUSH" });
    settings.set("cleanFileForciblyEnable", keys.retention == Retention::OnDiskPressure);
    if keys.retention == Retention::Immediate {
        settings.set("fileReservedTime", 0);
        settings.set("deleteWhen", "00;01;02;03;04;05;06;07;08;09;10;11;12;13;14;15;16;17;18;19;20;21;22;23");
    }
    if keys.shares_disk {
        settings.relax_disk_limits();
    }
    set_role(topology, member, &mut settings);
    if topology.is_generated {
        settings.set("brokerIP1", topology.host_name(host.into())).remove("brokerIP2");
        settings
            .set("preferredLeaderIds", topology.name(0))
            .set("metricsPromExporterPort", Topology::METRICS_PORT);
        // The workloads' clients choose a replica themselves.
        settings.set("raftGroupAddress", "");
        settings.set_all(&generated::broker_keys());
    } else {
        settings.set("openToAll", true);
    }
    settings
}

fn set_role(topology: &Topology, member: Member, settings: &mut ServerSettings) {
    match topology.mode {
        Mode::Raft | Mode::RaftAsync | Mode::Bootstrapping => {
            settings.set_all(&launcher::replica_keys(
                Topology::BROKER,
                &topology.name(member),
                &peers(topology, member),
            ));
            // The workloads' clients refresh routes more often than Java clients, so a stopping broker can wait less.
            settings.set("handOverWaitTimeSeconds", 5);
        }
        Mode::SingleAsync | Mode::SingleSync => {
            settings.set("brokerId", 0);
            settings.set("brokerRole", "ASYNC_MASTER");
        }
        Mode::AsyncMaster | Mode::SyncMaster => {
            settings.set("brokerId", member);
            let master = if topology.mode == Mode::SyncMaster { "SYNC_MASTER" } else { "ASYNC_MASTER" };
            settings.set("brokerRole", if member == 0 { master } else { "SLAVE" });
            if member > 0 {
                settings.set("haMasterAddress", topology.route(member, 0, Service::Ha).listen);
            }
        }
    }
}

/// The peers in one replica's configuration: its own address, and the proxies of the others.
pub fn peers(topology: &Topology, member: Member) -> String {
    let address = |to: Member| {
        let route = topology.route(member, to, Service::Raft);
        topology.config_address(if to == member { route.target } else { route.listen })
    };
    launcher::peers(topology.brokers().map(address))
}

/// A name server's configuration.
pub fn name_server(topology: &Topology, member: Member, home: &Path) -> ServerSettings {
    let mut settings = ServerSettings::name_server(Topology::NAME_SERVER_PORT, home);
    settings.set("bindAddress", topology.addresses.member(member));
    settings.set("configStorePath", home.join("namesrv.properties").display());
    if topology.is_generated {
        settings.set_all(&generated::name_server_keys());
    } else {
        settings.set("openToAll", true);
    }
    settings
}

/// The `/etc/hosts` of a generated cluster's servers.
pub fn hosts(topology: &Topology) -> String {
    let addresses = topology
        .members()
        .map(|member| topology.addresses.member(member))
        .chain([topology.addresses.harness()]);
    let lines = addresses.map(|address| format!("{address} {}\n", topology.host_name(address.into())));
    lines.chain(["127.0.0.1 localhost\n".to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::AddressRange;

    fn topology(mode: Mode) -> Topology {
        let addresses = AddressRange { run: 5, namespaces: true };
        Topology {
            mode,
            is_generated: false,
            replicas: mode.replicas(),
            name_servers: 1,
            addresses,
            topic: "T".to_owned(),
            queues: 4,
        }
    }

    const KEYS: StoreConfig =
        StoreConfig { segment_bytes: 1 << 20, retention: Retention::Never, shares_disk: true };

    #[test]
    fn each_replica_sees_itself_directly_and_the_others_through_proxies() {
        assert_eq!(
            peers(&topology(Mode::Raft), 1),
            "n0-10.78.5.1:20020;n1-10.78.5.11:40911;n2-10.78.5.1:20022"
        );
    }

    #[test]
    fn a_generated_broker_has_every_key_of_the_template_and_host_names() {
        let topology = Topology { is_generated: true, ..topology(Mode::Raft) };
        let file = format!("\n{}", broker(&topology, 1, Path::new("/s"), KEYS));
        for (key, value) in generated::broker_keys() {
            assert!(file.contains(&format!("\n{key}={value}\n")), "{key} in {file}");
        }
        for key in generated::variable_broker_keys() {
            assert!(file.contains(&format!("\n{key}=")), "{key} in {file}");
        }
        let with_address = Vec::from_iter(file.lines().filter(|line| line.contains("10.78.")));
        assert_eq!(with_address, ["bindAddress=10.78.5.11"]);
    }

    #[test]
    fn modes_differ_in_role_and_flush() {
        let config = |mode, member| broker(&topology(mode), member, Path::new("/s"), KEYS).to_string();
        assert!(config(Mode::Raft, 2).contains("dLegerSelfId=n2\n"));
        assert!(config(Mode::Raft, 2).contains("flushDiskType=SYNC_FLUSH\n"));
        assert!(config(Mode::SingleAsync, 0).contains("flushDiskType=ASYNC_FLUSH\n"));
        assert!(config(Mode::SyncMaster, 0).contains("brokerRole=SYNC_MASTER\n"));
        assert!(config(Mode::AsyncMaster, 1).contains("brokerRole=SLAVE\n"));
        assert!(config(Mode::Raft, 0).contains("diskSpaceWarningLevelRatio=99\n"));
        assert!(config(Mode::AsyncMaster, 1).contains("haMasterAddress=10.78.5.1:21020\n"));
    }
}
