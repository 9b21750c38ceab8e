//! The configuration file of the RocketMQ broker, with the keys that a Trireme broker refuses or ignores.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use config::Config;
use daemon::Properties;

use crate::error::ImportError;

/// What an import reads from `broker.conf`.
#[derive(Debug, Clone)]
pub struct ImportSettings {
    /// The keys that Trireme shares with RocketMQ. The root directory is the source's.
    pub config: Config,
    /// All keys as the file has them, including those that Trireme ignores.
    pub(crate) keys: Properties,
    /// The directories of the non-DLedger commit log.
    pub(crate) classic_log_directories: Vec<PathBuf>,
    pub(crate) dledger_directories: Vec<PathBuf>,
    pub(crate) read_only_directories: Vec<PathBuf>,
    /// Whether RocketMQ uses the users and ACLs in its store, even if only its gRPC proxy checks them.
    pub(crate) has_users: bool,
    pub(crate) has_acls: bool,
    pub(crate) epoch_file: PathBuf,
    pub(crate) identity_file: PathBuf,
    pub(crate) controllers: Vec<String>,
    pub(crate) has_tables_in_rocksdb: bool,
    pub(crate) has_queues_in_rocksdb: bool,
    pub(crate) has_pops_in_rocksdb: bool,
}

impl ImportSettings {
    /// Parses a file. Keys of features that cannot be imported are refused as at startup.
    pub fn parse(mut properties: Properties) -> Result<Self, ImportError> {
        let mut take = |key| {
            properties.remove(key).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
        };
        let has_rocksdb = take("storeType").is_some_and(|kind| kind.eq_ignore_ascii_case("defaultRocksDB"));
        let has_second_version = take("configManagerVersion").is_some_and(|version| version == "v2");
        let has_pops_in_rocksdb =
            take("popConsumerKVServiceEnable").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let [mut classic_log_directories, dledger_directories, read_only_directories] =
            ["storePathCommitLog", "storePathDLedgerCommitLog", "readOnlyCommitLogStorePaths"]
                .map(|key| directories(&take(key).unwrap_or_default()));
        let (epoch_file, identity_file) = (take("storePathEpochFile"), take("storePathBrokerIdentity"));
        let controllers = take("controllerAddr").unwrap_or_default();
        if take("enableControllerMode").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            // The controller assigns both. RocketMQ's samples say -1 and SLAVE.
            take("brokerId");
            take("brokerRole");
            take("allAckInSyncStateSet");
        }
        let (config, _) = Config::parse(&properties)?;
        if classic_log_directories.is_empty() {
            classic_log_directories.push(config.commit_log_dir());
        }
        let is_set = |key| properties.get(key).is_some_and(|value| !value.trim().is_empty());
        let path =
            |given: Option<String>, name| given.map_or_else(|| config.root_dir().join(name), PathBuf::from);
        let controllers = controllers.split(';').map(str::trim).filter(|address| !address.is_empty());
        Ok(Self {
            classic_log_directories,
            dledger_directories,
            read_only_directories,
            has_users: config.auth.authentication_enabled || is_set("authenticationMetadataProvider"),
            has_acls: config.auth.authorization_enabled || is_set("authorizationMetadataProvider"),
            epoch_file: path(epoch_file, "epochFileCheckpoint"),
            identity_file: path(identity_file, "brokerIdentity"),
            controllers: controllers.map(str::to_owned).collect(),
            has_tables_in_rocksdb: has_rocksdb || has_second_version,
            has_queues_in_rocksdb: has_rocksdb,
            has_pops_in_rocksdb,
            config,
            keys: properties,
        })
    }

    /// The default directory of the new store, where startup finds it. That is beside the old store, or inside it if the old
    /// store is a separate volume, which may be a container's only durable disk.
    pub fn default_target(&self) -> PathBuf {
        let root = self.config.root_dir();
        let [sibling, inside] = crate::startup::candidate_paths(&root);
        let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
        let is_volume = device(&root).is_some_and(|own| sibling.parent().and_then(device) != Some(own));
        if is_volume { inside } else { sibling }
    }
}

/// Source: RocketMQ 5.3.3 `MultiPathMappedFileQueue`.
fn directories(list: &str) -> Vec<PathBuf> {
    list.split(',').map(str::trim).filter(|path| !path.is_empty()).map(PathBuf::from).collect()
}
