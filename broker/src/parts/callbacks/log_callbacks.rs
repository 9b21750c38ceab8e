//! The callbacks from the log to the broker.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock, Weak};

use auth::{AuthError, Proof};
use disk::Disk;
use store::MessageStore;

use super::seed_metadata;
use crate::auth::AuthGuard;
use crate::clients::locks::{LOCK_FILE, locks_for_raft_bootstrap};
use crate::config::{BrokerRole, Config, Identity, LiveConfig};
use crate::feature::Features;
use crate::log::{LogOwner, OperationError, RecoveryKind, StoreKind};
use crate::metadata::consumer_group::{GroupChange, GroupTable, system_groups};
use crate::metadata::consumer_offset::OffsetTable;
use crate::metadata::shared_config::{GroupZone, SharedConfig};
use crate::metadata::topic::{RegistrationBarrier, SystemTopicNames, TopicChange, TopicTable, system_topics};
use crate::produce::PurgeIndex;
use crate::request::{signed, unsigned};
use crate::state::{Change, ChangeStamp};
use crate::stats::RefusalRecorder;

pub(crate) struct LogCallbacks {
    pub(crate) config: Arc<LiveConfig>,
    /// The configuration before the Raft group's replicated settings were applied.
    pub(crate) startup_config: Arc<Config>,
    pub(crate) identity: Identity,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) shared_config: Arc<SharedConfig>,
    pub(crate) features: Features,
    pub(crate) registration: Arc<RegistrationBarrier>,
    pub(crate) refusals: Arc<RefusalRecorder>,
    /// The guard needs the open log, so it is set later.
    pub(crate) guard: OnceLock<Weak<AuthGuard>>,
}

impl LogCallbacks {
    /// Whether a consumer group has committed an offset that the store would assign again. Ignores removed queues and deleted
    /// topics, whose offsets RocketMQ may keep.
    fn has_offsets_beyond(&self, store: &MessageStore) -> bool {
        self.offsets.all().into_iter().any(|((_, topic), offsets)| {
            let queues = self.topics.get(&topic).map_or(0, |topic| topic.read_queues());
            offsets
                .range(..queues)
                .any(|(queue, offset)| unsigned(*offset) > store.next_offset(&topic, *queue))
        })
    }

    /// The changes that roll offsets and deliveries back to their queues' ends.
    fn truncation_corrections(&self, store: &MessageStore) -> Vec<Change> {
        let end = |topic: &str, queue| signed(store.max_offset(topic, queue));
        let mut changes = self.offsets.truncation_changes(end);
        changes.extend(self.features.iter().flat_map(|feature| feature.truncation_corrections(store, &end)));
        changes
    }
}

impl LogOwner for LogCallbacks {
    fn store_opened(&self, store: &Arc<MessageStore>, origin: StoreKind) -> Result<(), OperationError> {
        let config = self.config.get();
        let is_master = !config.raft.enabled && config.store.broker_role != BrokerRole::Slave;
        if is_master {
            self.registration.register_after_first_message();
        }
        if is_master && let Err(error) = PurgeIndex::new(Arc::clone(store)).delete_purged_queues() {
            tracing::warn!(%error, "failed to delete the queues of deleted topics; a new topic may get their messages");
        }
        if is_master {
            // Consumer groups may have started on other broker names while this one was down.
            self.offsets.end_outage(store);
        }
        // Without Raft (`Classic`), send retries are deduplicated against the last run's final messages. A SYNC_MASTER must
        // not do that, because its slave may be missing them.
        if origin == StoreKind::Classic && config.store.broker_role != BrokerRole::SyncMaster {
            // This can fail, because retention may delete what it reads.
            let acknowledged = store.unacknowledged_before(store.applied()).unwrap_or_else(|error| {
                tracing::warn!(%error, "deduplication is incomplete; retried sends may be stored twice");
                store.applied()
            });
            self.before_leading(store, acknowledged);
        }
        self.features.iter().try_for_each(|feature| feature.store_opened(store, origin))
    }

    fn bootstrap_changes(&self, stamp: ChangeStamp) -> Vec<Change> {
        let config = self.config.get();
        let names = SystemTopicNames {
            cluster: &self.identity.cluster,
            broker: &self.identity.broker,
            delay_levels: config.delay_levels().max(),
        };
        let mut topics = system_topics(&config.broker, names);
        topics.retain(|topic| self.topics.get(&topic.topic_name).is_none());
        let mut groups = system_groups();
        groups.retain(|group| self.groups.get(&group.group_name).is_none());
        // Changes without effect are not proposed, so that a restart writes nothing: the disk may be full.
        let mut changes = Vec::new();
        if !topics.is_empty() {
            changes.push(
                TopicChange::Create { configs: topics, stamp, limit: Some(self.topics.limit()) }.into(),
            );
        }
        if !groups.is_empty() {
            changes.push(
                GroupChange::Create { configs: groups, stamp, limit: Some(self.groups.limit()) }.into(),
            );
        }
        // A broker without Raft has read these files itself, and a Raft group that has had a leader has system topics.
        if config.raft.enabled && self.topics.read().is_empty() {
            changes.extend(seed_metadata::changes(&*self.disk, &config, stamp));
        }
        changes.extend(self.features.iter().flat_map(|feature| feature.bootstrap_changes()));
        let is_missing = |group: &str| self.groups.get(group).is_none();
        changes.extend(self.features.iter().flat_map(|feature| feature.deleted_group_cleanup(&is_missing)));
        changes
    }

    fn changes_from_classic_store(&self, classic: &MessageStore) -> Vec<Change> {
        let path = self.config.get().root_dir().join("config").join(LOCK_FILE);
        locks_for_raft_bootstrap(&*self.disk, &path, classic.unix_ms())
    }

    fn initial_settings(&self, node: String) -> Option<Change> {
        let zone = GroupZone::from_config(&self.config.get(), node);
        (!zone.name.is_empty() && self.shared_config.group_zone().is_none()).then(|| zone.to_change())
    }

    /// Decides whether a loss epoch starts, in which consumers' offsets beyond the surviving messages are distrusted
    /// (docs/design/consumers.md#when-the-log-loses-its-end). A master that replaces another store starts one in `NameClaim`.
    fn reconcile(&self, store: &MessageStore, recovery: RecoveryKind) -> Vec<Change> {
        let starts_loss_epoch = match recovery {
            RecoveryKind::Slave => return self.truncation_corrections(store),
            RecoveryKind::PowerCut => return vec![OffsetTable::skip_offsets_after_power_cut(store)],
            // This Raft group has taken the broker name from another one.
            RecoveryKind::Succession => {
                return vec![OffsetTable::start_epoch_for_unrelated_log(store.applied())];
            }
            RecoveryKind::Copy | RecoveryKind::Restore => true,
            RecoveryKind::Import => self.has_offsets_beyond(store),
            RecoveryKind::Restart => false,
        };
        // Unforwarded commits reveal a promoted slave of an earlier release, which wrote no marker file.
        let was_slave = self.offsets.clear_slave_commits();
        let mut changes = self.truncation_corrections(store);
        if !changes.is_empty() {
            tracing::warn!(
                "consumer offsets were past the end of their queues and were reset to it: a crash truncated the log, or these files are a copy whose log is older than its offsets"
            );
        }
        if starts_loss_epoch || was_slave || store.light().may_have_lost_ends() {
            tracing::warn!(
                ?recovery,
                "the store may be missing messages that consumers have read; these consumers will be moved back"
            );
            changes.insert(0, OffsetTable::start_loss_epoch(store));
        }
        if matches!(recovery, RecoveryKind::Restore) {
            changes.extend(self.shared_config.raise_retention(&self.startup_config));
        }
        changes
    }

    fn take_buffered_changes(&self) -> Vec<Change> {
        // The order matters: features buffer consumer offsets here.
        let mut changes: Vec<Change> =
            self.features.iter().flat_map(|feature| feature.take_buffered_changes()).collect();
        changes.extend(self.offsets.take_buffered(|group| self.groups.accepts_offsets(group)));
        changes
    }

    fn before_leader_transfer(&self) {
        self.features.iter().for_each(|feature| feature.before_leader_transfer());
    }

    fn leadership_changed(&self) {
        self.offsets.clear_buffered();
        self.features.iter().for_each(|feature| feature.leadership_changed());
    }

    fn before_leading(&self, store: &MessageStore, acknowledged: u64) {
        store.resume_after_power_cut(self.offsets.power_cut_at());
        self.offsets.end_outage(store);
        self.features.iter().for_each(|feature| feature.before_leading(store, acknowledged));
    }

    fn are_group_settings_in_effect(&self) -> bool {
        self.shared_config.is_applied()
    }

    fn request_name_server_registration(&self) {
        self.registration.request();
    }

    fn admits_slave(&self, name: &str, proof: Proof<'_>, host: IpAddr) -> Result<bool, AuthError> {
        let guard = self.guard.get().and_then(Weak::upgrade);
        guard.map_or(Ok(false), |guard| guard.admits_slave(name, proof, host))
    }

    fn on_peer_auth_failure(&self, peer: SocketAddr, reason: &dyn Display) {
        self.refusals.record_peer(peer, reason);
    }
}
