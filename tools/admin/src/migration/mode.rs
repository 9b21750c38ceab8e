//! Detects a RocketMQ broker's deployment mode, and lists its migration steps from docs/deploy/move-in.md. No I/O.

use super::facts::{BrokerProcess, MigrationFacts};
use super::finding::{FindingLevel, MigrationFinding};

const CONTROLLER_KEYS: [&str; 3] = ["enableControllerMode", "controllerAddr", "allAckInSyncStateSet"];

/// The keys that describe the old store, which only the import reads.
const IMPORTED_KEYS: [&str; 4] =
    ["storeType", "configManagerVersion", "storePathCommitLog", "readOnlyCommitLogStorePaths"];

/// How a broker name stores and replicates its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BrokerMode {
    /// A master, with or without slaves.
    Classic,
    /// Like `Classic`, with metadata or consume queues in RocksDB.
    RocksDb,
    DLedger,
    Controller,
    /// All processes have migrated.
    Trireme,
    /// No process reported its settings.
    Unknown,
}

impl BrokerMode {
    pub(super) fn detect(facts: &MigrationFacts) -> Self {
        let is_on = |key| facts.setting(key).eq_ignore_ascii_case("true");
        if facts.settings().is_none() {
            Self::Unknown
        } else if facts.processes.iter().all(BrokerProcess::is_trireme) {
            Self::Trireme
        } else if is_on("enableDLegerCommitLog") {
            Self::DLedger
        } else if is_on("enableControllerMode") {
            Self::Controller
        } else if has_rocksdb(facts) {
            Self::RocksDb
        } else {
            Self::Classic
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::RocksDb => "RocksDB",
            Self::DLedger => "DLedger",
            Self::Controller => "controller",
            Self::Trireme => "Trireme",
            Self::Unknown => "unknown",
        }
    }

    /// Whether this mode's migration steps cover a configuration key, so that it need not be reported.
    pub(super) fn handles_key(self, key: &str) -> bool {
        match self {
            Self::Controller => IMPORTED_KEYS.contains(&key) || CONTROLLER_KEYS.contains(&key),
            Self::Classic | Self::DLedger | Self::RocksDb => IMPORTED_KEYS.contains(&key),
            Self::Trireme | Self::Unknown => false,
        }
    }

    /// The steps that the manual recommends, because no send fails: add a new broker name and drain the old one. If a
    /// Trireme slave exists, the steps promote it instead.
    pub(super) fn steps(self, facts: &MigrationFacts) -> Vec<String> {
        let master = facts.master().map_or("the master", |master| &master.address);
        let name = &facts.broker.broker_name;
        match self {
            Self::Classic if facts.trireme_slaves_of_rocketmq_master().next().is_some() => vec![
                "fix what this command reports about the Trireme slave".to_owned(),
                format!("run: mqadmin updateBrokerConfig -b {master} -k brokerPermission -v 4"),
                "repeat this command until it says that the slave is ready".to_owned(),
                format!(
                    "stop both, and start the slave with brokerId=0, brokerRole={} and the master's address",
                    facts.setting("brokerRole")
                ),
            ],
            Self::Classic | Self::RocksDb | Self::DLedger | Self::Controller => vec![
                "start a Raft group under a new broker name, with this cluster's name, name servers and administrator \
                 (docs/deploy/move-in.md)"
                    .to_owned(),
                "stop the producers of ordered messages, and let their consumers finish".to_owned(),
                "run: mqadmin addBroker -b NEW_NAME".to_owned(),
                format!("run: mqadmin drainBroker -b {name}"),
                format!("after Done, stop {name}, its slaves first, and start those producers again"),
            ],
            Self::Trireme | Self::Unknown => Vec::new(),
        }
    }

    /// The alternative steps, which import the existing messages.
    ///
    /// No slave or follower may outlive its master: it would redeliver acknowledged messages to POP and gRPC consumers
    /// every 5 s.
    pub(super) fn import_steps(self, facts: &MigrationFacts) -> Vec<String> {
        let master = facts.master().map_or("the master", |master| &master.address);
        let follow = format!("beside {master}, run: mqbroker import -c broker.conf --follow");
        let finish = "run: mqbroker import -c broker.conf";
        let join = "on each other replica, run it with --join and the position that it printed".to_owned();
        match self {
            Self::Classic if facts.trireme_slaves_of_rocketmq_master().next().is_some() => Vec::new(),
            Self::Classic => vec![
                "copy each broker's file to trireme.conf. For a Raft group of three machines, add enableDLegerCommitLog, \
                 dLegerGroup, dLegerPeers and dLegerSelfId (docs/deploy/move-in.md)"
                    .to_owned(),
                format!("beside {master}, run until the move is ready: mqbroker import -c trireme.conf --follow"),
                "stop the slaves first, and then the master. On the master run: mqbroker import -c trireme.conf".to_owned(),
                "for a Raft group, run it on each slave with --join and the position that it printed".to_owned(),
                "start mqbroker -c trireme.conf on every machine, the imported one first".to_owned(),
            ],
            Self::RocksDb => vec![
                format!("{follow}; it fetches the metadata from the running broker"),
                format!("stop any slaves first, and then the master. On the master {finish}"),
                "start mqbroker -c broker.conf".to_owned(),
            ],
            Self::DLedger => vec![
                follow,
                format!("stop one follower, and then the leader and the others at the same time. On the leader {finish}"),
                join,
                "start mqbroker -c broker.conf on all replicas".to_owned(),
            ],
            Self::Controller => vec![
                follow,
                format!("stop the slaves, then the master, but not the controller. On the master {finish}"),
                join,
                format!(
                    "replace {} by enableDLegerCommitLog, dLegerGroup, dLegerPeers and dLegerSelfId",
                    CONTROLLER_KEYS.join(", ")
                ),
                "start mqbroker -c broker.conf on three replicas, the imported one first".to_owned(),
            ],
            Self::Trireme | Self::Unknown => Vec::new(),
        }
    }
}

/// Reports what the mode's steps do not cover.
pub(super) fn check(facts: &MigrationFacts) -> Vec<MigrationFinding> {
    let (mode, mut findings) = (BrokerMode::detect(facts), Vec::new());
    let peers = facts.setting("dLegerPeers").split(';').filter(|peer| !peer.trim().is_empty()).count();
    if mode == BrokerMode::DLedger && peers > facts.processes.len() {
        let message = format!(
            "only {} of {peers} replicas are registered; an absent one may have the newest log",
            facts.processes.len()
        );
        findings.push(MigrationFinding::new(FindingLevel::Unchecked, "broker", message));
    }
    let checks_users = facts.setting("authenticationEnabled").eq_ignore_ascii_case("true");
    let stores_users = !facts.setting("authenticationMetadataProvider").trim().is_empty();
    if mode != BrokerMode::Trireme && stores_users && !checks_users {
        findings.push(MigrationFinding::new(FindingLevel::Difference, "broker", config::PROXY_USERS_WARNING));
    }
    if !matches!(mode, BrokerMode::Trireme | BrokerMode::Unknown) {
        let has_users = checks_users || facts.setting("aclEnable").eq_ignore_ascii_case("true");
        let servers = if has_users { "name server" } else { "broker, name server and proxy" };
        let message = format!(
            "without authentication, Trireme serves only local clients. Add the line openToAll=true to the file of each new {servers}, \
             or enable authentication there"
        );
        findings.push(MigrationFinding::new(FindingLevel::Note, "broker", message));
    }
    findings
}

/// Whether the broker uses RocksDB. `storeType` is a list, and `configManagerVersion=v2` implies RocksDB for any type.
fn has_rocksdb(facts: &MigrationFacts) -> bool {
    facts.setting("storeType").to_ascii_lowercase().contains("rocksdb")
        || facts.setting("configManagerVersion").eq_ignore_ascii_case("v2")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::text;

    fn facts(keys: &str) -> MigrationFacts {
        let process = BrokerProcess {
            address: "m:1".to_owned(),
            settings: Some(text::properties(keys).collect()),
            ..BrokerProcess::default()
        };
        MigrationFacts { processes: vec![process], ..MigrationFacts::default() }
    }

    #[test]
    fn the_keys_decide_the_mode_and_its_steps() {
        for (keys, mode, step) in [
            ("storeType=default", BrokerMode::Classic, "stop the slaves first"),
            ("storeType=default;defaultRocksDB", BrokerMode::RocksDb, "beside m:1, run: mqbroker import"),
            ("enableDLegerCommitLog=true\nstoreType=defaultRocksDB", BrokerMode::DLedger, "--join"),
            ("enableControllerMode=true", BrokerMode::Controller, "replace enableControllerMode"),
        ] {
            assert_eq!(BrokerMode::detect(&facts(keys)), mode);
            assert!(mode.import_steps(&facts(keys)).join("\n").contains(step), "{keys}");
            let recommended = mode.steps(&facts(keys)).join("\n");
            assert!(recommended.contains("mqadmin drainBroker"), "{recommended}");
            assert!(!recommended.contains("mqbroker import"), "{recommended}");
        }
        assert_eq!(BrokerMode::detect(&MigrationFacts::default()), BrokerMode::Unknown);
    }

    #[test]
    fn each_new_server_without_users_gets_the_line_that_it_needs() {
        for (keys, servers) in
            [("aclEnable=false", "broker, name server"), ("aclEnable=true", "name server,")]
        {
            let [note] = &check(&facts(keys))[..] else { panic!("one finding for {keys}") };
            assert!(
                note.message.contains(&format!("openToAll=true to the file of each new {servers}")),
                "{note:?}"
            );
        }
    }

    #[test]
    fn an_absent_replica_is_reported_as_unchecked() {
        let found = check(&facts("enableDLegerCommitLog=true\ndLegerPeers=n0-a:1;n1-b:1;n2-c:1"));
        assert_matches!(&found[..], [one, _] if one.level == FindingLevel::Unchecked && one.message.contains("1 of 3"), "{found:?}");
    }
}
