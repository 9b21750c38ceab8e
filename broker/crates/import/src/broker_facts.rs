//! The settings and statistics of the running RocketMQ broker, and which of them block a migration.
//!
//! Invariant: the import's final step uses the facts from the last *rehearsal* (a dry run beside the running broker),
//! so it accepts nothing that a rehearsal would refuse.

use std::collections::{BTreeMap, BTreeSet};

use config::migration::{self, SettingChange};
use daemon::Properties;
use disk::Disk;
use protocol::body::{Body, KVTable};
use protocol::{RemotingCommand, RequestCode, topic};
use serde::{Deserialize, Serialize};

use crate::error::ImportError;
use crate::host::ImportHost;
use crate::settings::ImportSettings;
use crate::tables::RunningBroker;

/// The key that says whether consumers pull or pop by default.
pub(crate) const DEFAULT_MODE: &str = "defaultMessageRequestMode";
pub(crate) const POPS_IN_ROCKSDB: &str = "with popConsumerKVServiceEnable=true, only RocketMQ knows which popped messages are not \
    acknowledged. Set the key to false with mqadmin updateBrokerConfig, run RocketMQ's mqadmin exportPopRecord, and repeat this \
    command beside the running broker";
/// Keys with which RocketMQ keeps pending messages where no import finds them. Unsetting a key does not move the messages.
const IN_ROCKSDB: [&str; 2] = ["timerRocksDBEnable", "transRocksDBEnable"];
/// The RocksDB of popped messages, and the file with which an operator says that it is empty. Source: RocketMQ `PopConsumerService`.
const POP_DIRECTORY: &str = "kvStore";
const POPS_EXPORTED: &str = "pops-exported";
const CHECKS_ACCOUNTS: &str = "aclEnable";
const ACCOUNTS_IN_DOUBT: &str = "aclEnable=true is ignored by RocketMQ from 5.3.3 on, and the release of this one is unknown. If \
    its clients sign with the accounts of plain_acl.yml, set plainAclFile to that file. Otherwise set aclEnable to false";

/// What the running broker has reported. The default stands for a broker that was never queried.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct BrokerFacts {
    /// The value of [`DEFAULT_MODE`].
    pub(crate) default_mode: Option<String>,
    has_pops_in_rocksdb: bool,
    /// The settings that a migration should preserve.
    #[serde(default)]
    settings: BTreeMap<String, String>,
    /// The enabled keys of [`IN_ROCKSDB`].
    #[serde(default)]
    in_rocksdb: Vec<String>,
    /// Such as `V5_3_3`.
    version: Option<String>,
    /// The first offset of its log.
    log_start: Option<u64>,
}

impl BrokerFacts {
    /// Fails if another broker responds: one with other names, or whose log ends before `log_end_min`.
    pub(crate) fn fetch(
        host: &dyn ImportHost,
        settings: &ImportSettings,
        log_end_min: u64,
    ) -> Result<Self, ImportError> {
        let broker = RunningBroker { host, address: &settings.config.identity().advertised };
        let query = |code| broker.body("configuration", RemotingCommand::request(code));
        let keys = query(RequestCode::GetBrokerConfig)?;
        let keys = String::from_utf8_lossy(&keys);
        let keys: Properties = keys.lines().filter_map(|line| line.split_once('=')).collect();
        let other = |what| ImportError::OtherBroker { address: broker.address.to_owned(), what };
        for key in ["brokerName", "brokerClusterName"] {
            if let Some((found, own)) = keys.get(key).zip(settings.keys.get(key))
                && found.trim() != own.trim()
            {
                return Err(other(format!("{key}={}", found.trim())));
            }
        }
        let is_on = |key: &str| keys.get(key).is_some_and(|value| value.trim() == "true");
        // The statistics fail as a whole if one of them does. The checks that use them have a fallback.
        let statistics =
            query(RequestCode::GetBrokerRuntimeInfo).ok().and_then(|body| KVTable::decode(&body).ok());
        let mut statistics = statistics.map(|statistics| statistics.table).unwrap_or_default();
        let offset = |key| statistics.get(key).and_then(|offset| offset.parse::<u64>().ok());
        let (log_start, log_end) = (offset("commitLogMinOffset"), offset("commitLogMaxOffset"));
        if let Some(end) = log_end.filter(|end| *end < log_end_min) {
            return Err(other(format!("a log that ends at {end}, before {log_end_min}")));
        }
        let version = statistics.remove("brokerVersionDesc");
        Ok(Self {
            settings: migration::compared_settings(&keys, version.as_deref()),
            default_mode: keys.get(DEFAULT_MODE).map(str::to_owned),
            has_pops_in_rocksdb: is_on("popConsumerKVServiceEnable"),
            in_rocksdb: IN_ROCKSDB.into_iter().filter(|key| is_on(key)).map(str::to_owned).collect(),
            version,
            log_start,
        })
    }

    pub(crate) fn checks_accounts(&self) -> bool {
        self.settings.get(CHECKS_ACCOUNTS).is_some_and(|value| value == "true")
    }

    fn changes(&self, settings: &ImportSettings) -> impl Iterator<Item = SettingChange> {
        let mut source_settings = self.settings.clone();
        // `authenticationEnabled` excludes `aclEnable`. The comparison of the accounts reports the impact of that change.
        if settings.config.auth.authentication_enabled {
            source_settings.remove(CHECKS_ACCOUNTS);
        }
        migration::setting_changes(&source_settings, &settings.keys).into_iter()
    }

    /// Prints the settings that would change without risking messages, durability or access control.
    pub(crate) fn print_changes(&self, host: &dyn ImportHost, settings: &ImportSettings) {
        host.print(&format!("Compared: {} settings.", self.settings.len()));
        for change in self.changes(settings).filter(|change| !change.is_loss) {
            host.print(&format!("Warning: {}.", change.text));
        }
    }

    /// What blocks a migration, each with its remedy. The copied log starts at `copied_from`.
    pub(crate) fn blockers(
        &self,
        disk: &dyn Disk,
        settings: &ImportSettings,
        copied_from: u64,
        topics: &BTreeSet<String>,
    ) -> Vec<String> {
        let (auth, mut blockers) =
            (&settings.config.auth, config::migration_blockers(&settings.keys, self.version.as_deref()));
        // Only RocketMQ 5 has POP's revive topics.
        let is_release_5 = topics.iter().any(|name| name.starts_with(topic::REVIVE_PREFIX));
        if self.version.is_none() && is_release_5 && auth.acl_enable && auth.plain_acl_file.is_empty() {
            blockers.push(ACCOUNTS_IN_DOUBT.to_owned());
        }
        let [pops, exported] =
            [POP_DIRECTORY, POPS_EXPORTED].map(|name| settings.config.root_dir().join(name));
        if self.has_pops_in_rocksdb {
            blockers.push(POPS_IN_ROCKSDB.to_owned());
        } else if disk.exists(&pops) && !disk.exists(&exported) {
            blockers.push(format!(
                "{} may have popped messages that are not acknowledged. Run RocketMQ's mqadmin exportPopRecord beside the running \
                 broker, and then create the empty file {}",
                pops.display(),
                exported.display()
            ));
        }
        blockers.extend(self.in_rocksdb.iter().map(|key| {
            format!(
                "RocketMQ runs with {key}=true, and the messages that wait in its RocksDB cannot be imported. When they are \
                 delivered, restart it without the key"
            )
        }));
        blockers.extend(self.changes(settings).filter(|change| change.is_loss).map(|change| change.text));
        blockers.extend(self.log_start.filter(|first| *first < copied_from).map(|first| {
            format!(
                "RocketMQ's log starts at offset {first}, and the files found here start at {copied_from}. Mount every directory \
                 of storePathCommitLog and readOnlyCommitLogStorePaths"
            )
        }));
        blockers
    }
}
