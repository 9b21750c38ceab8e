//! Parses properties into a configuration that can be started, or into one error that lists all mistakes.

use crate::advertised::is_set;
use crate::delay_levels::DelayLevels;
use crate::identity::{advertised_name, broker_name, is_host, parse_ip, resolve_ip};
use crate::inert::{UNSUPPORTED_KEYS, keys_without_effect, unsupported_key_advice};
use crate::peers::find_typos;
use crate::{AuthKeys, BrokerKeys, BrokerRole, Identity, MetricsExporter, RaftKeys, StoreKeys, TieredKeys};
use daemon::tls::TlsKeys;
use daemon::{
    AccessProtection, BindReport, Binding, ByteCount, ConfigSection, DaemonError, Hours, Properties,
};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Prefixes of the broker and store keys that a Raft group does not replicate: names, addresses, ports, paths, file layout and
/// master-slave role.
const PER_REPLICA_PREFIXES: [&str; 20] = [
    "bindAddress",
    "brokerClusterName",
    "brokerIP",
    "brokerId",
    "brokerName",
    "brokerRole",
    "configBlackList",
    "externalAddress",
    "fastPortRequired",
    "fetchNameSrvAddrByDnsLookup",
    "grpcServerPort",
    "ha",
    "listenPort",
    "mappedFileSize",
    "metricsExporterType",
    "metricsPromExporter",
    "namesrvAddr",
    "regionId",
    "rocketmq.zone",
    "storePath",
];

/// The only key of [`RaftKeys`] that is replicated, because it affects clients.
const SHARED_RAFT_KEY: &str = "handOverWaitTimeSeconds";

/// The key of the retention time. A plus sign before its value makes that time a minimum: see [`Config::keeps_unread`].
const RETENTION_TIME_KEY: &str = "fileReservedTime";

/// All values of the configuration file.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Identity, network, clients.
    pub broker: BrokerKeys,
    /// Storage.
    pub store: StoreKeys,
    /// Raft mode.
    pub raft: RaftKeys,
    /// TLS.
    pub tls: TlsKeys,
    /// Users and permissions.
    pub auth: AuthKeys,
    /// Tiered storage.
    pub tiered: TieredKeys,
    /// The value of `fileReservedTime` if it is a minimum (the default, or written with a plus sign); `None` if it is fixed.
    pub min_retention: Option<Hours>,
    /// The number of brokers in this process, which share its limit of open files. Only the command line sets it.
    pub brokers_in_process: usize,
    /// The options that start `mqbroker` on this store; `None` for the packaged service. Only the command line sets it.
    pub start_options: Option<Vec<String>>,
    /// The unknown keys that the broker was started with, each with the most similar known key. Only the command line sets it.
    pub unknown_settings: BTreeMap<String, Option<String>>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            broker: BrokerKeys::default(),
            store: StoreKeys::default(),
            raft: RaftKeys::default(),
            tls: TlsKeys::default(),
            auth: AuthKeys::default(),
            tiered: TieredKeys::default(),
            min_retention: Some(StoreKeys::default().file_reserved),
            brokers_in_process: 1,
            start_options: None,
            unknown_settings: BTreeMap::new(),
        }
    }
}

impl Config {
    /// Parses a configuration. The report lists the unknown and ignored keys.
    pub fn parse(properties: &Properties) -> Result<(Self, BindReport), DaemonError> {
        let (config, binding) = Self::default().bind(properties);
        // Checked only at startup: `updateBrokerConfig` changes the role and the id one after the other.
        let id = config.broker.broker_id;
        let has_own_id = config.is_slave() || config.raft.enabled;
        let allowed = "0 for a master. For a slave, also set brokerRole=SLAVE";
        let bound = binding.check(id <= 0 || has_own_id, "brokerId", id, allowed).finish()?;
        Ok((config, bound))
    }

    /// This configuration with some keys changed.
    pub fn with(&self, changes: &Properties) -> Result<(Self, BindReport), DaemonError> {
        let (config, binding) = self.bind(changes);
        Ok((config, binding.finish()?))
    }

    fn bind<'a>(&self, changes: &'a Properties) -> (Self, Binding<'a>) {
        let mut config = self.clone();
        // Check this first, so that RocketMQ's list of directories gets this advice, not the generic path error.
        let log = changes.get("storePathCommitLog").unwrap_or_default();
        let one_log = "one directory. mqbroker import can read a RocketMQ store with several";
        let binding = Binding::new(changes)
            .check(!log.contains(','), "storePathCommitLog", log, one_log)
            .bind(&mut config.broker)
            .bind(&mut config.store)
            .bind(&mut config.raft)
            .bind(&mut config.tls)
            .bind(&mut config.auth)
            .bind(&mut config.tiered)
            .inert(&keys_without_effect());
        let binding = check_unsupported_keys(check(binding, &config, changes), &config, changes);
        changes.iter().for_each(|(key, value)| config.record_retention_sign(key, value));
        (config, crate::feature_switches::check(binding, changes))
    }

    /// Whether expired segments with unread messages are retained: `fileReservedTime` is a minimum, not a fixed time.
    ///
    /// A minimum is printed as `+72`. A copy of the configuration therefore keeps its meaning, while RocketMQ reads the number 72
    /// from it.
    pub fn keeps_unread(&self) -> bool {
        self.min_retention == Some(self.store.file_reserved)
    }

    /// If `key` is `fileReservedTime`, records whether `value` has a plus sign, which parsing the number drops.
    pub(crate) fn record_retention_sign(&mut self, key: &str, value: &str) {
        if key == RETENTION_TIME_KEY {
            self.min_retention = value.trim().starts_with('+').then_some(self.store.file_reserved);
        }
    }

    fn retention_time_text(&self) -> String {
        let sign = if self.keeps_unread() { "+" } else { "" };
        format!("{sign}{}", self.store.file_reserved.0)
    }

    /// All values in effect (`-p`), or the important ones (`-m`). As in RocketMQ, defaults are filled in.
    pub fn effective(&self, identity: &Identity, important_only: bool) -> Properties {
        let mut values = daemon::config::effective(&self.with_identity(identity).sections(), important_only);
        values.insert(RETENTION_TIME_KEY, self.retention_time_text());
        values
    }

    fn with_identity(&self, identity: &Identity) -> Self {
        let mut filled = self.clone();
        filled.broker.broker_name = identity.broker.to_string();
        filled.broker.broker_id = identity.broker_id;
        if self.broker.listen_port == 0 {
            filled.broker.listen_port = identity.address.port();
        }
        filled.broker.broker_ip1 = host_of(&self.advertised(identity));
        filled.broker.broker_ip2 = host_of(&identity.ha_advertised);
        filled.store.ha_listen_port = identity.ha_address.port();
        filled.store.commit_log_dir = self.commit_log_dir().display().to_string();
        filled.store.ha_fallbehind_max = ByteCount(self.store.slave_lag_max());
        filled
    }

    /// Formats `changes` as one log line, with passwords masked.
    pub fn without_secrets(changes: &Properties) -> String {
        daemon::without_secrets(changes, &Self::default().sections())
    }

    /// The value of a key; `None` for a key without effect here.
    pub fn value(&self, key: &str) -> Option<String> {
        if key == RETENTION_TIME_KEY {
            return Some(self.retention_time_text());
        }
        self.sections().iter().find_map(|section| section.get(key))
    }

    /// Whether a change of this key takes effect without a restart.
    pub fn applies_without_restart(&self, key: &str) -> bool {
        self.sections()
            .iter()
            .flat_map(|section| section.keys())
            .any(|known| known.name == key && known.applies_without_restart())
    }

    /// Whether only the configuration file may set this key.
    pub fn is_local(&self, key: &str) -> bool {
        self.sections()
            .iter()
            .flat_map(|section| section.keys())
            .any(|known| known.name == key && known.is_local())
    }

    /// The key that was probably meant by an unknown one.
    pub fn similar_key(&self, unknown: &str) -> Option<&'static str> {
        let keys = self.sections().into_iter().flat_map(|section| section.keys());
        daemon::suggestion::nearest(unknown, keys.map(|key| key.name))
    }

    /// Whether a run-time change of this key applies to all replicas of a Raft group.
    pub fn is_shared(&self, key: &str) -> bool {
        let sections: [&dyn ConfigSection; 3] = [&self.broker, &self.store, &self.tiered];
        let is_known = key == SHARED_RAFT_KEY || sections.iter().any(|section| section.get(key).is_some());
        let has_prefix = |words: &&str| {
            key.strip_prefix(*words)
                .is_some_and(|rest| !rest.starts_with(|next: char| next.is_ascii_lowercase()))
        };
        is_known && !self.is_local(key) && !PER_REPLICA_PREFIXES.iter().any(has_prefix)
    }

    /// The root directory of the store.
    pub fn root_dir(&self) -> PathBuf {
        PathBuf::from(&self.store.root_dir)
    }

    /// The directory of the commit log.
    pub fn commit_log_dir(&self) -> PathBuf {
        match self.store.commit_log_dir.as_str() {
            "" => self.root_dir().join("commitlog"),
            configured => PathBuf::from(configured),
        }
    }

    /// The number of files that this broker may open, connections included.
    pub fn open_files(&self) -> u64 {
        daemon::raise_open_files_limit() / self.brokers_in_process.max(1) as u64
    }

    /// The name servers, in the order of the file.
    pub fn name_servers(&self) -> Vec<String> {
        let words = self.broker.namesrv_addr.split(';').map(str::trim);
        words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
    }

    /// The name servers to call. With `fetchNameSrvAddrByDnsLookup` these are all addresses of their host names.
    pub async fn resolve_name_servers(&self, network: &net::Network) -> Vec<String> {
        let configured = self.name_servers();
        if !self.broker.name_servers_by_dns {
            return configured;
        }
        network.resolver().await_first_lookups(&configured).await;
        let mut servers = Vec::new();
        for address in &configured {
            servers.extend(network.resolver().server_addresses(address).await);
        }
        servers
    }

    /// `diskMaxUsedSpaceRatio` in percent, clamped to 10..=95 as in RocketMQ.
    pub fn disk_used_max(&self) -> u32 {
        self.store.disk_used_max.clamp(10, 95)
    }

    /// Whether the broker follows a master.
    pub fn is_slave(&self) -> bool {
        !self.raft.enabled && self.store.broker_role == BrokerRole::Slave
    }

    /// How this broker or proxy restricts access.
    pub fn protection(&self) -> AccessProtection {
        AccessProtection::from_settings(self.auth.requires_authentication(), &self.tls, self.auth.open_to_all)
    }

    /// The delay levels.
    pub fn delay_levels(&self) -> DelayLevels {
        DelayLevels::parse(&self.store.delay_levels).unwrap_or_default()
    }

    /// The configuration of outgoing connections, which sign with `innerClientAuthenticationCredentials`.
    pub fn client_config(&self) -> remoting::ClientConfig {
        remoting::ClientConfig { credentials: self.auth.credentials(), ..remoting::ClientConfig::default() }
    }

    /// Whether slaves and replicas must authenticate by password. With `tls.replication.trustCertPath`, their certificate
    /// suffices.
    pub fn peers_need_password(&self) -> bool {
        self.auth.requires_authentication() && self.tls.members_trust.is_empty()
    }

    /// Where tiered storage keeps this broker's objects; `None` if it is off.
    pub fn bucket_settings(&self) -> Option<bucket::BucketSettings> {
        let (tiered, broker) = (&self.tiered, &self.broker);
        tiered.is_configured().then(|| tiered.settings(broker.cluster_name.trim(), &broker_name(broker)))
    }

    fn sections(&self) -> [&dyn ConfigSection; 6] {
        [&self.broker, &self.store, &self.raft, &self.tls, &self.auth, &self.tiered]
    }

    /// The identity of a broker with this configuration, if its ports are free.
    pub fn identity(&self) -> Identity {
        Identity::new(self, self.broker.listen_port, self.store.ha_listen_port)
    }

    /// The address under which this broker registers.
    pub fn advertised(&self, identity: &Identity) -> String {
        let keys = &self.broker;
        let ip = parse_ip(&keys.broker_ip1).unwrap_or_else(|| identity.address.ip());
        let port = if keys.listen_port == 0 { identity.address.port() } else { keys.listen_port };
        advertised_name(&keys.broker_ip1, SocketAddr::new(ip, port)).to_string()
    }

    /// Whether clients may reach this replica through an address of its whole Raft group, such as a load balancer's.
    pub fn has_shared_client_address(&self) -> bool {
        is_set(&self.raft.group_address) || is_set(&self.raft.group_external_address)
    }
}

/// An IPv6 address loses its brackets.
fn host_of(advertised: &str) -> String {
    let host = advertised.rsplit_once(':').map_or(advertised, |(host, _)| host);
    host.trim_matches(['[', ']']).to_owned()
}

fn check_unsupported_keys<'a>(
    mut binding: Binding<'a>,
    config: &Config,
    changes: &Properties,
) -> Binding<'a> {
    for (key, value, allowed) in find_typos(changes, config.raft.enabled) {
        binding = binding.check(false, &key, value, &allowed);
    }
    const ADDRESS_SERVER_KEY: &str = "fetchNamesrvAddrByAddressServer";
    // Without namesrvAddr, RocketMQ queries an address server. Trireme's broker cannot, so it would register nowhere.
    let would_fetch = config.name_servers().is_empty()
        && changes.get(ADDRESS_SERVER_KEY).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
    binding = binding.check(!would_fetch, ADDRESS_SERVER_KEY, true, "false, unless namesrvAddr is set");
    for (key, supported) in UNSUPPORTED_KEYS {
        if let Some(value) = changes.get(key) {
            let value = value.trim();
            let is_supported = supported.iter().any(|supported| value.eq_ignore_ascii_case(supported));
            binding = binding.check(is_supported, key, value, unsupported_key_advice(key));
        }
    }
    binding
}

/// Checks string formats, and constraints between keys.
fn check<'a>(binding: Binding<'a>, config: &Config, changes: &Properties) -> Binding<'a> {
    // A change of an unrelated key must not fail because the metrics host does not resolve.
    let is_metrics_unchanged = changes.iter().all(|(key, _)| !key.starts_with("metrics"));
    let (broker, store) = (&config.broker, &config.store);
    let is_empty_or_host = |text: &str| text.trim().is_empty() || is_host(text);
    let mut binding = binding
        .check(parse_ip(&broker.bind_address).is_some(), "bindAddress", &broker.bind_address, "an IP address")
        .check(
            is_empty_or_host(&broker.broker_ip1),
            "brokerIP1",
            &broker.broker_ip1,
            "an IP address or a host name",
        )
        .check(
            is_empty_or_host(&broker.broker_ip2),
            "brokerIP2",
            &broker.broker_ip2,
            "an IP address or a host name",
        )
        .check(
            is_metrics_unchanged
                || broker.metrics_exporter == MetricsExporter::Disable
                || broker.metrics_host.trim().is_empty()
                || resolve_ip(&broker.metrics_host).is_some(),
            "metricsPromExporterHost",
            &broker.metrics_host,
            "an IP address or a host name of this machine",
        )
        .check(!broker.cluster_name.trim().is_empty(), "brokerClusterName", "", "a name")
        .check(
            config.name_servers().iter().all(|address| is_host_and_port(address)),
            "namesrvAddr",
            &broker.namesrv_addr,
            "host:port;host:port",
        )
        .check(
            DelayLevels::parse(&store.delay_levels).is_ok(),
            "messageDelayLevel",
            &store.delay_levels,
            "durations such as 1s 5m 2h, shortest first",
        )
        .check(
            parse_hours(&store.delete_when).is_some(),
            "deleteWhen",
            &store.delete_when,
            "hours from 00 to 23, separated by ;",
        )
        .check(
            store.consume_queue_segment.0.is_multiple_of(20),
            "mappedFileSizeConsumeQueue",
            store.consume_queue_segment.0,
            "a multiple of 20",
        )
        .check(!store.root_dir.trim().is_empty(), "storePathRootDir", "", "a directory")
        .check(
            !config.is_slave() || broker.broker_id > 0,
            "brokerId",
            broker.broker_id,
            "more than 0 for a SLAVE",
        )
        .check(
            store.ha_master_address.trim().is_empty() || is_host_and_port(store.ha_master_address.trim()),
            "haMasterAddress",
            &store.ha_master_address,
            "host:port",
        )
        .check(
            store.ha_heartbeat < store.ha_housekeeping,
            "haHousekeepingInterval",
            store.ha_housekeeping.duration().as_millis(),
            "more than haSendHeartbeatInterval",
        );
    for invalid in config.raft.validate() {
        binding = binding.check(false, invalid.key, invalid.value, &invalid.allowed);
    }
    for invalid in config.tls.validate().into_iter().chain(config.tiered.validate()) {
        binding = binding.check(false, &invalid.key, invalid.value, &invalid.allowed);
    }
    // With `aclEnable` a slave needs no credentials: its master may have it in the IP whitelist.
    let must_sign = config.raft.enabled || (config.is_slave() && config.auth.authentication_enabled);
    for (key, allowed) in config.auth.validate(must_sign) {
        let shown = config.auth.get(key).unwrap_or_default();
        binding = binding.check(false, key, shown, allowed);
    }
    crate::advertised::check(binding, config)
}

/// The hours of `deleteWhen`.
pub fn parse_hours(text: &str) -> Option<Vec<u8>> {
    let words = text.split(';').map(str::trim).filter(|word| !word.is_empty());
    let hours: Option<Vec<u8>> = words.map(|word| word.parse().ok().filter(|hour| *hour < 24)).collect();
    hours.filter(|hours| !hours.is_empty())
}

fn is_host_and_port(address: &str) -> bool {
    match address.rsplit_once(':') {
        // Only the form is checked here: names are resolved when they are used.
        Some((host, port)) => {
            let is_one_host = !host.is_empty() && daemon::is_single_list_item(host) && !host.contains('/');
            is_one_host && port.parse::<u16>().is_ok_and(|port| port > 0)
        }
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<(Config, BindReport), DaemonError> {
        Config::parse(&Properties::parse(text).expect("properties"))
    }

    #[test]
    fn a_name_that_no_longer_resolves_stops_no_change_of_another_key() {
        let mut config = parse("metricsExporterType=PROM").unwrap().0;
        config.broker.metrics_host = "no\0name".to_owned();
        assert!(config.with(&Properties::from_iter([("fileReservedTime", "1")])).is_ok());
        assert!(config.with(&Properties::from_iter([("metricsPromExporterHost", "no\0name")])).is_err());
    }

    #[test]
    fn the_shipped_broker_conf_of_rocketmq_is_understood() {
        let text = "brokerClusterName = DefaultCluster\nbrokerName = broker-a\nbrokerId = 0\ndeleteWhen = 04\n\
                    fileReservedTime = 48\nbrokerRole = ASYNC_MASTER\nflushDiskType = ASYNC_FLUSH\n";
        let (config, bound) = parse(text).expect("valid");
        assert_eq!(config.broker.broker_name, "broker-a");
        assert_eq!(config.store.file_reserved.0, 48);
        assert!(bound.unknown.is_empty());
    }

    #[test]
    fn a_path_a_list_or_a_switch_that_would_do_something_else_is_refused_by_its_key() {
        for line in [
            "storePathRootDir=~/store",
            "storePathCommitLog=${STORE}/log",
            "logDirectory=\"/var/log/mq\"",
            "namesrvAddr=a:9876,b:9876",
            "namesrvAddr=a:9876 b:9876",
            "namesrvAddr=http://a:9876",
            "namesrvAddr=a:9876；b:9876",
            "haMasterAddress=a:10912;b:10912",
            "configBlackList=brokerPermission,fileReservedTime",
            "authenticationWhitelist=34;35",
            "enableMixedMessageType=no",
        ] {
            let error = parse(line).expect_err(line).to_string();
            assert!(error.contains(line), "{error}");
        }
        parse(
            "namesrvAddr=a:9876 ; [::1]:9876;
authenticationWhitelist=34, 35
logDirectory=my logs",
        )
        .expect("valid");
    }

    #[test]
    fn a_broker_gets_its_name_servers() {
        let fetches = "fetchNamesrvAddrByAddressServer=true\n";
        assert!(parse(fetches).is_err());
        assert!(parse(&format!("{fetches}namesrvAddr=ns:9876")).is_ok());
    }

    #[test]
    fn a_dledger_file_is_understood() {
        let text = "brokerClusterName = RaftCluster\nbrokerName=RaftNode00\nlistenPort=30911\n\
                    namesrvAddr=127.0.0.1:9876\nstorePathRootDir=store/node00\n\
                    storePathCommitLog=store/node00/commitlog\nenableDLegerCommitLog=true\ndLegerGroup=RaftNode00\n\
                    dLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913\ndLegerSelfId=n0\n\
                    sendMessageThreadPoolNums=16\n";
        let (config, bound) = parse(text).expect("valid");
        assert_eq!(config.raft.peer_list().expect("peers").len(), 3);
        assert_eq!(bound.inert, ["sendMessageThreadPoolNums"]);
        assert!(bound.unknown.is_empty());
    }

    #[test]
    fn all_invalid_values_are_reported_in_one_error_and_unknown_keys_are_listed() {
        let error = parse("listenPort=x\nbindAddress=here\ndeleteWhen=25\nbrokerRole=BOSS\nnamesrvAddr=a:b")
            .expect_err("wrong");
        let text = error.to_string();
        for key in ["listenPort=x", "bindAddress=here", "deleteWhen=25", "brokerRole=BOSS", "namesrvAddr=a:b"]
        {
            assert!(text.contains(key), "{key} in {text}");
        }
        let (_, bound) = parse("listenPort=1\nlistnPort=2").expect("valid");
        assert_eq!(bound.unknown, ["listnPort"]);
    }

    #[test]
    fn ratios_of_a_full_disk_may_have_any_order_as_in_rocketmq() {
        // Many production files set only the first, above the second's default.
        let (config, _) = parse("diskMaxUsedSpaceRatio=88\nfileReservedTime=0").expect("valid");
        assert_eq!((config.store.disk_used_max, config.store.disk_clean_forcibly), (88, 85));
        for (written, effective) in [("99", 95), ("100", 95), ("0", 10)] {
            let (config, _) = parse(&format!("diskMaxUsedSpaceRatio={written}")).expect("valid");
            assert_eq!(config.disk_used_max(), effective, "{written}");
        }
        let error = parse("storePathCommitLog=/a/commitlog,/b/commitlog").expect_err("several");
        assert!(error.to_string().contains("mqbroker import"), "{error}");
    }

    #[test]
    fn the_metrics_endpoint_needs_a_resolvable_address() {
        let host = |host| format!("metricsExporterType=PROM\nmetricsPromExporterHost={host}");
        assert!(
            parse(&host("127.0.0.1")).is_ok()
                && parse(&host("localhost")).is_ok()
                && parse(&host("")).is_ok()
        );
        assert!(parse(&host("no such host")).is_err());
    }

    #[test]
    fn a_slave_needs_an_id_of_its_own() {
        assert!(parse("brokerRole=SLAVE").expect_err("wrong").to_string().contains("brokerId"));
        let (slave, _) = parse("brokerRole=SLAVE\nbrokerId=1").expect("valid");
        assert!(slave.is_slave());
        // Without its role it would be a second master under the same name.
        assert!(parse("brokerId=1").expect_err("wrong").to_string().contains("brokerRole=SLAVE"));
        assert!(slave.with(&Properties::from_iter([("brokerRole", "ASYNC_MASTER")])).is_ok());
        let replica = "enableDLegerCommitLog=true\ndLegerGroup=a\ndLegerPeers=n0-h:1\ndLegerSelfId=n0";
        assert!(parse(&format!("{replica}\nbrokerId=1")).is_ok());
        assert!(parse("haHousekeepingInterval=5000\nhaMasterAddress=here").is_err());
    }

    #[test]
    fn no_key_is_both_bound_and_inert() {
        let (config, inert) = (Config::default(), keys_without_effect());
        for section in config.sections() {
            for key in section.keys() {
                assert!(!inert.contains(&key.name), "{}", key.name);
            }
        }
    }

    #[test]
    fn what_is_printed_reads_back_as_the_same_configuration() {
        let (config, _) = parse("brokerName=b\nlistenPort=1000\ndeleteWhen=04;16").expect("valid");
        let identity = config.identity();
        let (again, bound) = Config::parse(&config.effective(&identity, false)).expect("valid");
        assert_eq!(again, config.with_identity(&identity));
        assert_eq!(again.identity(), identity);
        assert!(bound.unknown.is_empty());
    }

    #[test]
    fn unset_values_are_printed_with_their_effective_defaults() {
        let (config, _) =
            parse("bindAddress=127.0.0.1\nlistenPort=1000\nbrokerId=-1\nstorePathRootDir=/data")
                .expect("valid");
        let all = config.effective(&config.identity(), false);
        let name = broker_name(&config.broker);
        for (key, value) in [
            ("brokerName", name.as_str()),
            ("brokerIP1", "127.0.0.1"),
            ("brokerIP2", "127.0.0.1"),
            // A broker that is no slave is the master, whatever its file says.
            ("brokerId", "0"),
            ("haListenPort", "1001"),
            ("storePathCommitLog", "/data/commitlog"),
            ("haSlaveFallbehindMax", "268435456"),
        ] {
            assert_eq!(all.get(key), Some(value), "{key}");
        }
        let important = config.effective(&config.identity(), true);
        assert_eq!(important.get("brokerIP1"), Some("127.0.0.1"));
        assert_eq!(important.get("haSlaveFallbehindMax"), None);
    }

    #[test]
    fn an_unsupported_feature_fails_startup() {
        let parse = |text: &str| Config::parse(&Properties::parse(text).unwrap());
        for text in ["authenticationProvider=com.example.OurProvider", "enableControllerMode=true"] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(text.split('=').next().unwrap()), "{error}");
        }
        assert!(
            parse("aclEnable=false\ntls.server.mode=permissive\nstoreType=default")
                .unwrap()
                .1
                .unknown
                .is_empty()
        );
    }

    #[test]
    fn authentication_needs_its_keys_and_secrets_are_not_shown() {
        let inner = r#"innerClientAuthenticationCredentials={"accessKey":"broker","secretKey":"hidden-1"}"#;
        let first = r#"initAuthenticationUser={"username":"admin","password":"hidden-2"}"#;
        let (config, bound) =
            parse(&format!("authenticationEnabled=true\nauthorizationEnabled=true\n{inner}\n{first}"))
                .unwrap();
        assert!(bound.unknown.is_empty() && bound.inert.is_empty());
        let shown = format!("{}{config:?}", config.effective(&config.identity(), false).to_text());
        assert!(!shown.contains("hidden") && shown.contains("initAuthenticationUser=******"), "{shown}");
        for (text, key) in [
            ("authorizationEnabled=true", "authorizationEnabled"),
            ("authenticationEnabled=true\naclEnable=true", "aclEnable"),
            (
                "authenticationEnabled=true\nbrokerRole=SLAVE\nbrokerId=1",
                "innerClientAuthenticationCredentials",
            ),
            (r#"initAuthenticationUser={"username":"hidden"}"#, "initAuthenticationUser"),
            ("innerClientAuthenticationCredentials=hidden", "innerClientAuthenticationCredentials"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(key) && !error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn keys_that_store_messages_elsewhere_fail_startup() {
        for (key, value) in [
            ("messageStorePlugIn", "com.example.OurMessageStore"),
            ("readOnlyCommitLogStorePaths", "/old/commitlog"),
            ("timerRocksDBEnable", "true"),
        ] {
            let error = Config::parse(&Properties::from_iter([(key, value)])).expect_err(key).to_string();
            assert!(error.contains(key) && error.contains("not supported"), "{error}");
            Config::parse(&Properties::from_iter([(key, "")]))
                .expect("RocketMQ writes empty values into its file");
        }
    }

    #[test]
    fn replicas_share_no_port_path_or_address() {
        let config = Config::default();
        let keys = config.sections().into_iter().flat_map(ConfigSection::keys).map(|key| key.name);
        let shared: Vec<&str> = keys.filter(|key| config.is_shared(key)).collect();
        for key in ["fileReservedTime", "flushDiskType", "handOverWaitTimeSeconds"] {
            assert!(shared.contains(&key), "{key}: {shared:?}");
        }
        assert!(!shared.contains(&"haTransferBatchSize"));
        for word in ["Port", "Path", "Dir", "Addr", "IP", "Host", "dLeger", "Exporter"] {
            assert!(shared.iter().all(|key| !key.contains(word)), "{word}: {shared:?}");
        }
    }

    #[test]
    fn a_mistyped_key_has_a_similar_one_and_an_unrelated_one_has_none() {
        let config = Config::default();
        assert_eq!(config.similar_key("fileReservedTme"), Some("fileReservedTime"));
        assert_eq!(config.similar_key("BROKERNAME"), Some("brokerName"));
        assert_eq!(config.similar_key("colourOfTheShed"), None);
    }

    #[test]
    fn a_copy_of_the_configuration_does_not_turn_the_default_retention_into_a_fixed_one() {
        for (file, shown, keeps_unread) in
            [("", "+72", true), ("fileReservedTime=72", "72", false), ("fileReservedTime= +96", "+96", true)]
        {
            let (config, _) = parse(file).expect("valid");
            let (copy, _) = Config::parse(&config.effective(&config.identity(), false)).expect("valid");
            for config in [config, copy] {
                assert_eq!(config.value("fileReservedTime").as_deref(), Some(shown));
                assert_eq!(config.keeps_unread(), keeps_unread);
            }
        }
        let mut config = Config::default();
        config.store.file_reserved = Hours(1);
        assert!(!config.keeps_unread(), "a program has set the time");
    }
}
