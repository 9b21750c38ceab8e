//! The configuration of a name server: the relevant keys of RocketMQ's `NamesrvConfig` and `NettyServerConfig`, and a
//! few of Trireme's own.
//!
//! Invariant: a key that RocketMQ knows is never reported as unknown. Used by the command line and by
//! UPDATE_NAMESRV_CONFIG; `mqlocal` and tests build a [`Config`] directly.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use daemon::config::{effective, host_ip};
use daemon::home::NAMESRV_HOME;
use daemon::tls::TlsKeys;
use daemon::{
    AccessProtection, BindReport, Binding, ConfigSection, DaemonError, Millis, Properties, Seconds,
};
use diagnostics::UnknownSettings;
use net::TrustedProxies;

use crate::guard::AuthKeys;
use crate::route_table::RouteRules;

daemon::setting_words! {
    /// How metrics are exported.
    pub enum MetricsExporter {
        /// Metrics are not exported.
        Disable = "DISABLE",
        /// At `/metrics`, in Prometheus format.
        Prom = "PROM",
    }
}

daemon::settings! {
    /// Routing, storage, logging and metrics.
    pub struct NamesrvConfig {
        /// File that stores the KV configuration, including that of ordered topics. The known Raft groups are stored beside it.
        kv_config_path: String = NAMESRV_HOME.path.clone() + "/namesrv/kvConfig.json", "kvConfigPath", important, local, path;
        /// File to which `mqadmin updateNamesrvConfig` saves changes. With `-c`, that file is used.
        config_store_path: String = NAMESRV_HOME.path.clone() + "/namesrv/namesrv.properties", "configStorePath", important, local, path;
        /// Whether routes include the topic's order configuration (KV namespace ORDER_TOPIC_CONFIG). If set, it is also
        /// the default of orderedTopicKeepQueues.
        order_message_enable: bool = false, "orderMessageEnable", live;
        /// Whether ordered topics keep the write queues of a broker name that is down. Sends to those queues then fail, but
        /// no message key moves to another queue. Not a key of RocketMQ.
        ordered_topic_keep_queues: bool = true, "orderedTopicKeepQueues", live;
        /// Whether the response to a broker's registration includes the order configuration of all topics.
        return_order_topic_config_to_broker: bool = true, "returnOrderTopicConfigToBroker", live;
        /// Interval between scans for brokers whose registration has expired, in milliseconds.
        scan_not_active_broker_interval: Millis = Millis(5000), "scanNotActiveBrokerInterval" in 1..=3_600_000;
        /// Whether the slave with the lowest ID is listed as a read-only master while its master is down. For brokers
        /// with enableSlaveActingMaster; Raft groups do not need it.
        support_acting_master: bool = false, "supportActingMaster", live;
        /// Whether routes list a single Raft group under a second broker name, so that producers retry failed sends
        /// there. Not a key of RocketMQ.
        raft_group_second_name_enable: bool = false, "raftGroupSecondNameEnable", live;
        /// Whether requests for the list of all topics are served.
        enable_all_topic_list: bool = true, "enableAllTopicList", live;
        /// Whether requests for partial topic lists, such as the topics of a cluster, are served.
        enable_topic_list: bool = true, "enableTopicList", live;
        /// Whether the brokers of a broker name are notified when their lowest broker ID changes.
        notify_min_broker_id_changed: bool = false, "notifyMinBrokerIdChanged", live;
        /// Whether route queries are rejected for waitSecondsForService after startup, so that brokers can register
        /// first.
        need_wait_for_service: bool = false, "needWaitForService";
        /// Time after startup during which route queries are rejected if needWaitForService is true, in seconds.
        wait_seconds_for_service: Seconds = Seconds(45), "waitSecondsForService" in 0..=3600;
        /// Whether a broker's full registration removes its routes for topics that it no longer lists.
        delete_topic_with_broker_registration: bool = false, "deleteTopicWithBrokerRegistration", live;
        /// Semicolon-separated settings that cannot be changed at runtime by an admin request.
        config_black_list: String = String::from("configBlackList;configStorePath;kvConfigPath"), "configBlackList", local, semicolons;
        /// TCP port of the address server, from which clients without configured name servers fetch them at
        /// `http://<host>:<port>/rocketmq/nsaddr`; 0 disables it. RocketMQ's clients use port 8080. Not a key of
        /// RocketMQ.
        address_server_port: u16 = 0, "addressServerPort", local;
        /// Semicolon-separated name servers that the address server returns. If empty, the requested host with
        /// listenPort. Not a key of RocketMQ.
        address_server_list: String = String::new(), "addressServerList", live, semicolons;
        /// Directory of the log file namesrv.log. If empty, logs go to stderr. Not a key of RocketMQ.
        log_directory: String = String::new(), "logDirectory", local, path;
        /// `PROM` serves Prometheus metrics over HTTP; `DISABLE` turns the endpoint off.
        metrics_exporter_type: MetricsExporter = MetricsExporter::Disable, "metricsExporterType", local;
        /// IP address of the Prometheus metrics endpoint. If empty, bindAddress.
        metrics_prom_exporter_host: String = String::new(), "metricsPromExporterHost", local;
        /// TCP port of the Prometheus metrics endpoint.
        metrics_prom_exporter_port: u16 = 5557, "metricsPromExporterPort", local;
    }
}

daemon::settings! {
    /// The listener.
    pub struct NettyServerConfig {
        /// IP address to listen on; 0.0.0.0 means all interfaces.
        bind_address: String = String::from("0.0.0.0"), "bindAddress", important, local;
        /// TCP port for brokers, clients and tools.
        listen_port: u16 = 9876, "listenPort" in 0..=65535, important, local;
        /// Second TCP port, for clients outside the brokers' network: its routes have the brokers' externalAddress and
        /// raftGroupExternalAddress. 0 disables it. Not a key of RocketMQ.
        external_listen_port: u16 = 0, "externalListenPort", local;
        /// Time after which an idle client connection is closed, in seconds.
        server_channel_max_idle_time_seconds: Seconds = Seconds(120), "serverChannelMaxIdleTimeSeconds" in 1..=86_400;
        /// Maximum number of connections of each port. Not a key of RocketMQ.
        server_connections_max: usize = 65_536, "serverConnectionsMax" in 1..=1_000_000, local;
        /// Comma-separated IP addresses and networks of load balancers whose PROXY protocol header is trusted for the
        /// client address. A header from any other peer can get its connection refused, but never grants access. Not a key of
        /// RocketMQ.
        trusted_proxies: TrustedProxies = TrustedProxies::default(), "proxyProtocolTrustedPeers", local;
    }
}

/// Keys that RocketMQ's name server knows and that have no meaning here: thread pools, Netty's
/// own buffers and selectors, the controller.
pub const INERT_KEYS: &[&str] = &[
    "rocketmqHome",
    "productEnvName",
    "clusterTest",
    "clientRequestThreadPoolNums",
    "defaultThreadPoolNums",
    "clientRequestThreadPoolQueueCapacity",
    "defaultThreadPoolQueueCapacity",
    "unRegisterBrokerQueueCapacity",
    "enableControllerInNamesrv",
    "controllerDLegerGroup",
    "controllerDLegerPeers",
    "controllerDLegerSelfId",
    "serverWorkerThreads",
    "serverCallbackExecutorThreads",
    "serverSelectorThreads",
    "serverOnewaySemaphoreValue",
    "serverAsyncSemaphoreValue",
    "serverSocketBacklog",
    "serverSocketSndBufSize",
    "serverSocketRcvBufSize",
    "writeBufferHighWaterMark",
    "writeBufferLowWaterMark",
    "serverPooledByteBufAllocatorEnable",
    "useEpollNativeSelector",
    "enableShutdownGracefully",
    "shutdownWaitTimeSeconds",
    "serverNettyWorkerGroupEnable",
];

/// The whole configuration of a name server.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Config {
    /// Routing, storage, logging and metrics.
    pub namesrv: NamesrvConfig,
    /// The listener.
    pub netty: NettyServerConfig,
    /// TLS.
    pub tls: TlsKeys,
    /// Authentication.
    pub guard: AuthKeys,
    /// The unknown keys that the name server was started with. Only the command line sets it.
    pub unknown_settings: UnknownSettings,
}

impl Config {
    /// Applies `properties`. A single error lists all invalid values.
    pub fn update(&mut self, properties: &Properties) -> Result<BindReport, DaemonError> {
        let mut binding = Binding::new(properties)
            .bind(&mut self.namesrv)
            .bind(&mut self.netty)
            .bind(&mut self.tls)
            .bind(&mut self.guard)
            .inert(INERT_KEYS);
        if properties.get("orderMessageEnable").is_some()
            && properties.get("orderedTopicKeepQueues").is_none()
        {
            self.namesrv.ordered_topic_keep_queues = self.namesrv.order_message_enable;
        }
        for invalid in self.tls.validate() {
            binding = binding.check(false, &invalid.key, invalid.value, &invalid.allowed);
        }
        let address = host_ip(&self.netty.bind_address).is_some();
        let host = &self.namesrv.metrics_prom_exporter_host;
        let is_path = |path: &str| !path.trim().is_empty();
        let list = &self.namesrv.address_server_list;
        let invalid_user = self.guard.first_invalid_key();
        let (user_key, allowed) = invalid_user.unwrap_or_default();
        let external = self.netty.external_listen_port;
        binding
            .check(
                external == 0 || external != self.netty.listen_port,
                "externalListenPort",
                external,
                "a port other than listenPort, or 0",
            )
            .check(invalid_user.is_none(), user_key, "******", allowed)
            .check(is_address_list(list), "addressServerList", list, "host:port;host:port, or nothing")
            .check(address, "bindAddress", &self.netty.bind_address, "an IP address of this machine")
            .check(
                host.is_empty() || host_ip(host).is_some(),
                "metricsPromExporterHost",
                host,
                "an IP address of this machine, or nothing",
            )
            .check(is_path(&self.namesrv.kv_config_path), "kvConfigPath", "", "the path of a file")
            .check(is_path(&self.namesrv.config_store_path), "configStorePath", "", "the path of a file")
            .finish()
    }

    /// All current values, or only the important ones.
    pub fn effective(&self, important_only: bool) -> Properties {
        effective(&[&self.namesrv, &self.netty, &self.tls, &self.guard], important_only)
    }

    /// Formats `changes` as one line for the log, without passwords.
    pub(crate) fn without_secrets(&self, changes: &Properties) -> String {
        daemon::without_secrets(changes, &[&self.namesrv, &self.netty, &self.tls, &self.guard])
    }

    /// Whether a change of this key takes effect without a restart.
    pub fn applies_without_restart(&self, key: &str) -> bool {
        let keys = self.namesrv.keys().into_iter().chain(self.netty.keys()).chain(self.guard.keys());
        keys.into_iter().any(|known| known.name == key && known.applies_without_restart())
    }

    /// How access to this name server is restricted.
    pub fn protection(&self) -> AccessProtection {
        AccessProtection::from_settings(self.guard.authentication_enabled, &self.tls, self.guard.open_to_all)
    }

    /// Where to listen. Port 0 lets the system choose.
    pub fn listen_address(&self) -> SocketAddr {
        let address = host_ip(&self.netty.bind_address).unwrap_or_else(|| IpAddr::from([0, 0, 0, 0]));
        SocketAddr::new(address, self.netty.listen_port)
    }

    /// Where to listen for external clients, if enabled.
    pub fn external_address(&self) -> Option<SocketAddr> {
        let port = self.netty.external_listen_port;
        (port != 0).then(|| SocketAddr::new(self.listen_address().ip(), port))
    }

    /// The address of the metrics page, if it is enabled.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        let address =
            host_ip(&self.namesrv.metrics_prom_exporter_host).unwrap_or_else(|| self.listen_address().ip());
        let is_enabled = self.namesrv.metrics_exporter_type == MetricsExporter::Prom;
        is_enabled.then(|| SocketAddr::new(address, self.namesrv.metrics_prom_exporter_port))
    }

    /// The address of the address server, if it is enabled.
    pub fn address_server(&self) -> Option<SocketAddr> {
        let port = self.namesrv.address_server_port;
        (port != 0).then(|| SocketAddr::new(self.listen_address().ip(), port))
    }

    /// The file of the KV configuration.
    pub fn kv_config_path(&self) -> PathBuf {
        PathBuf::from(&self.namesrv.kv_config_path)
    }

    /// The file that records which Raft group owns each broker name.
    pub(crate) fn known_groups_path(&self) -> Option<PathBuf> {
        self.state_file_path("groups")
    }

    /// The file that records the write queues of ordered topics.
    pub(crate) fn ordered_topics_path(&self) -> Option<PathBuf> {
        self.state_file_path("order")
    }

    /// The path of a state file beside the KV configuration. All name servers of a user share the default directory, so
    /// there the name includes the port and a hash of the configuration path and working directory. With a random port
    /// there is no file.
    fn state_file_path(&self, kind: &str) -> Option<PathBuf> {
        let (kv, port) = (self.kv_config_path(), self.netty.listen_port);
        if self.namesrv.kv_config_path != NamesrvConfig::default().kv_config_path {
            return Some(kv.with_extension(format!("{kind}.json")));
        }
        let directory = std::env::current_dir().unwrap_or_default();
        let instance_key = format!("{}\n{}", directory.display(), self.namesrv.config_store_path);
        let name = format!("{kind}-{port}-{:08x}.json", protocol::message::body_crc(instance_key.as_bytes()));
        (port != 0).then(|| kv.with_file_name(name))
    }

    /// The settings that affect the route table.
    pub fn route_rules(&self) -> RouteRules {
        RouteRules {
            delete_missing_topics: self.namesrv.delete_topic_with_broker_registration,
            support_acting_master: self.namesrv.support_acting_master,
        }
    }

    /// Whether UPDATE_NAMESRV_CONFIG may not change this key: it is on the black list, or names a file, an address or a port.
    pub fn is_black_listed(&self, key: &str) -> bool {
        let sections: [&dyn ConfigSection; 4] = [&self.namesrv, &self.netty, &self.tls, &self.guard];
        let mut keys = sections.into_iter().flat_map(ConfigSection::keys);
        keys.any(|known| known.name == key && known.is_local())
            || self.namesrv.config_black_list.split(';').any(|listed| listed.trim() == key)
    }
}

fn is_address_list(text: &str) -> bool {
    let is_address = |address: &str| {
        let parts = address.trim().rsplit_once(':');
        parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    text.is_empty() || text.split(';').filter(|address| !address.trim().is_empty()).all(is_address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(Config, BindReport), DaemonError> {
        let mut config = Config::default();
        let bound = config.update(&Properties::parse(text)?)?;
        Ok((config, bound))
    }

    #[test]
    fn rocketmqs_keys_have_rocketmqs_defaults() {
        let text = Config::default().effective(false).to_text();
        for line in [
            "bindAddress=0.0.0.0",
            "configBlackList=configBlackList;configStorePath;kvConfigPath",
            "deleteTopicWithBrokerRegistration=false",
            "enableAllTopicList=true",
            "enableTopicList=true",
            "listenPort=9876",
            "needWaitForService=false",
            "notifyMinBrokerIdChanged=false",
            "orderMessageEnable=false",
            "returnOrderTopicConfigToBroker=true",
            "scanNotActiveBrokerInterval=5000",
            "serverChannelMaxIdleTimeSeconds=120",
            "supportActingMaster=false",
            "waitSecondsForService=45",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
        assert!(text.contains("/namesrv/kvConfig.json\n"), "{text}");
    }

    #[test]
    fn what_is_printed_can_be_loaded() {
        let config = Config::default();
        assert_eq!(read(&config.effective(false).to_text()).unwrap().0, config);
    }

    #[test]
    fn shipped_samples_load_without_a_warning() {
        let samples = [
            "supportActingMaster=true",
            "listenPort=9876\nenableControllerInNamesrv=true\ncontrollerDLegerGroup=group1\n\
             controllerDLegerPeers=n0-127.0.0.1:9877;n1-127.0.0.1:9887;n2-127.0.0.1:9897\ncontrollerDLegerSelfId=n0",
        ];
        for sample in samples {
            assert_eq!(read(sample).unwrap().1.unknown, [""; 0], "{sample}");
        }
    }

    #[test]
    fn our_sample_loads_and_names_no_unknown_key() {
        let sample = include_str!("../../conf/namesrv.conf");
        let (config, bound) = read(sample).unwrap();
        assert_eq!((bound.unknown, bound.inert), (vec![], vec![]));
        assert_eq!(config.netty.listen_port, 9876);
        // Every commented-out line `#key=default` must also load and be the default.
        let commented = sample.lines().filter_map(|line| line.strip_prefix('#'));
        let commented: Vec<_> = commented.filter(|line| line.contains('=') && !line.contains(' ')).collect();
        let (all, bound) = read(&commented.join("\n")).unwrap();
        assert_eq!(bound.unknown, [""; 0]);
        let mut expected = Config::default();
        expected.namesrv.kv_config_path.clone_from(&all.namesrv.kv_config_path);
        expected.namesrv.config_store_path.clone_from(&all.namesrv.config_store_path);
        assert_eq!(all, expected);
        let keys = all.namesrv.keys().into_iter().chain(all.netty.keys()).chain(all.guard.keys());
        for key in keys {
            assert!(
                sample.contains(&format!("{}=", key.name)),
                "{} is not explained in the sample",
                key.name
            );
        }
    }

    #[test]
    fn all_invalid_values_are_reported_in_one_line() {
        let error = read("listenPort=no\nbindAddress=here\nkvConfigPath=\nneedWaitForService=1").unwrap_err();
        assert_eq!(
            error.to_string(),
            "4 wrong configuration values: \
             needWaitForService=1 (allowed: true or false); \
             listenPort=no (allowed: a whole number from 0 to 65535); \
             bindAddress=here (allowed: an IP address of this machine); \
             kvConfigPath= (allowed: the path of a file)"
        );
    }

    #[test]
    fn the_list_of_name_servers_is_addresses() {
        assert!(read("addressServerList=10.0.0.1:9876;ns.example:9876;").is_ok());
        assert!(read("addressServerList=10.0.0.1").is_err());
        assert!(read("addressServerList=10.0.0.1:9876,10.0.0.2:9876").is_err());
    }

    #[test]
    fn the_black_list_is_a_list() {
        let (config, _) = read("configBlackList=a; b ;enableTopicList").unwrap();
        assert!(config.is_black_listed("b") && config.is_black_listed("enableTopicList"));
        assert!(!config.is_black_listed("enableAllTopicList"));
        for local in ["kvConfigPath", "logDirectory", "listenPort", "configBlackList"] {
            assert!(config.is_black_listed(local), "{local}");
        }
    }

    #[test]
    fn metrics_follow_the_bind_address_unless_they_have_their_own() {
        let mut config = Config::default();
        for (keys, expected) in [
            ("metricsExporterType=PROM", "0.0.0.0"),
            ("bindAddress=127.0.0.1", "127.0.0.1"),
            ("metricsPromExporterHost=0.0.0.0", "0.0.0.0"),
        ] {
            config.update(&Properties::parse(keys).unwrap()).unwrap();
            assert_eq!(config.metrics_address().unwrap().ip().to_string(), expected);
        }
    }
}
