//! The keys of storage, flushing, retention and replication. Source: RocketMQ 5.3.3 `MessageStoreConfig`.
//! Flags: `important`, printed by `-m`; `live`, needs no restart; `local`, set only by the file.

use daemon::{ByteCount, Hours, Millis};
use net::TrustedProxies;

daemon::setting_words! {
    /// When a message may be acknowledged.
    pub enum FlushDiskType {
        /// After it is synced to disk.
        SyncFlush = "SYNC_FLUSH",
        /// Once it is in the page cache.
        AsyncFlush = "ASYNC_FLUSH",
    }
}

daemon::setting_words! {
    /// The role in master-slave replication.
    pub enum BrokerRole {
        /// Acknowledges without waiting for a slave.
        AsyncMaster = "ASYNC_MASTER",
        /// Acknowledges when a slave has the message too.
        SyncMaster = "SYNC_MASTER",
        /// Replicates a master.
        Slave = "SLAVE",
    }
}

daemon::settings! {
    /// Storage, flushing, retention, delays, classic replication.
    pub struct StoreKeys {
        /// Root directory of the store.
        root_dir: String = format!("{}/store", daemon::home::STORE_HOME.path), "storePathRootDir", important, path;
        /// Directory of the commit log. If empty, `commitlog` under storePathRootDir.
        commit_log_dir: String = String::new(), "storePathCommitLog", important, path;
        /// Size of a commit log file, in bytes.
        commit_log_segment: ByteCount = ByteCount(1 << 30), "mappedFileSizeCommitLog" in 1_024..=1 << 40, important;
        /// Size of a consume queue file, in bytes.
        consume_queue_segment: ByteCount = ByteCount(300_000 * 20), "mappedFileSizeConsumeQueue" in 20..=1 << 34;
        /// When a message is acknowledged: `SYNC_FLUSH` after it is flushed to disk, `ASYNC_FLUSH` once it is in the
        /// page cache.
        flush_disk_type: FlushDiskType = FlushDiskType::SyncFlush, "flushDiskType", important;
        /// Role in master-slave replication: `ASYNC_MASTER` acknowledges without waiting for a slave, `SYNC_MASTER`
        /// waits for a slave, `SLAVE` replicates a master.
        broker_role: BrokerRole = BrokerRole::AsyncMaster, "brokerRole", important;
        /// Maximum interval between flushes of the commit log, in milliseconds.
        flush_interval: Millis = Millis(500), "flushIntervalCommitLog" in 1..=600_000;
        /// Maximum interval between flushes of the consume queues, in milliseconds.
        flush_queue_interval: Millis = Millis(1_000), "flushIntervalConsumeQueue" in 1..=600_000;
        /// Number of consume queues that a checkpoint flushes to their own files. New entries of the other queues go to one
        /// shared file.
        checkpoint_queues: usize = 256, "flushConsumeQueuesPerCheckpoint" in 1..=100_000_000;
        /// Maximum time that a send waits for its flush with SYNC_FLUSH, in milliseconds.
        sync_flush_timeout: Millis = Millis(5_000), "syncFlushTimeout" in 1..=600_000;
        /// Maximum size of a message body, in bytes.
        max_message_size: ByteCount = ByteCount(4 << 20), "maxMessageSize" in 1..=16 << 20, live;
        /// Maximum size of a pull response served from memory, in bytes.
        transfer_memory_bytes: ByteCount = ByteCount(262_144), "maxTransferBytesOnMessageInMemory" in 1..=8 << 20, live;
        /// Maximum number of messages in a pull response served from memory.
        transfer_memory_count: u32 = 32, "maxTransferCountOnMessageInMemory" in 1..=10_000, live;
        /// Maximum size of a pull response served from disk, in bytes.
        transfer_disk_bytes: ByteCount = ByteCount(65_536), "maxTransferBytesOnMessageInDisk" in 1..=8 << 20, live;
        /// Maximum number of messages in a pull response served from disk.
        transfer_disk_count: u32 = 8, "maxTransferCountOnMessageInDisk" in 1..=10_000, live;
        /// Maximum number of messages that a pull can request.
        pull_batch_max: u32 = 160, "pullBatchMaxMessageCount" in 1..=10_000, live;
        /// Maximum length of consume queue that one pull scans for matching messages, in bytes (20 per message).
        filter_bytes_max: u32 = 16_000, "maxFilterMessageSize" in 20..=10_000_000, live;
        /// Size of the commit log's tail that is assumed to be in the page cache, in percent of RAM. Older messages count as
        /// served from disk.
        memory_ratio: u32 = 40, "accessMessageInMemoryMaxRatio" in 1..=95, live;
        /// Whether messages are indexed by key. Required for queries by key and for dedup.window.
        index: bool = true, "messageIndexEnable";
        /// Maximum number of messages returned by a query by unique key.
        query_max: u32 = 32, "defaultQueryMaxNum" in 1..=10_000, live;
        /// Maximum number of messages returned by a query by key. A truncated response is marked as such.
        key_query_max: u32 = 64, "maxMsgsNumBatch" in 1..=2_147_483_647, live;
        /// Semicolon-separated hours of the day at which expired commit log files are deleted.
        delete_when: String = String::from("04"), "deleteWhen", important, live;
        /// Retention time of commit log files, in hours. With a plus sign, as in the default, expired files with unread messages
        /// or unhandled dead letters are retained while the disk has free space. Without it, they are deleted even if unread.
        file_reserved: Hours = Hours(72), "fileReservedTime" in 0..=876_000, important, live;
        /// Disk usage above which expired files are deleted without waiting for deleteWhen, in percent.
        disk_used_max: u32 = 75, "diskMaxUsedSpaceRatio" in 0..=100, live;
        /// Disk usage above which the oldest files are deleted before they expire, in percent. Requires cleanFileForciblyEnable.
        /// Files already in tiered storage are deleted regardless.
        disk_clean_forcibly: u32 = 85, "diskSpaceCleanForciblyRatio" in 30..=99;
        /// Disk usage above which sends are rejected, in percent.
        disk_warning: u32 = 90, "diskSpaceWarningLevelRatio" in 35..=99;
        /// Whether unexpired files are deleted when disk usage exceeds diskSpaceCleanForciblyRatio.
        clean_forcibly: bool = false, "cleanFileForciblyEnable", live;
        /// Interval between retention checks, in milliseconds.
        clean_interval: Millis = Millis(10_000), "cleanResourceInterval" in 10..=3_600_000;
        /// Space-separated delays of the delay levels, shortest first, each with a unit: s, m, h or d.
        delay_levels: String = String::from(crate::DEFAULT_LEVELS), "messageDelayLevel";
        /// Interval between writes of the delay levels' delivery progress to disk, in milliseconds.
        flush_delay_offset: Millis = Millis(10_000), "flushDelayOffsetInterval" in 100..=600_000;
        /// Whether messages can be scheduled for any delivery time, not only by delay level.
        timers: bool = true, "timerWheelEnable";
        /// Maximum delay of a scheduled message, in seconds; at most a year.
        timer_delay_max_secs: u32 = 3 * 24 * 60 * 60, "timerMaxDelaySec" in 1..=366 * 24 * 60 * 60, live;
        /// Whether delivery of scheduled messages is paused. Overdue messages are delivered when it resumes.
        timer_delivery_stopped: bool = false, "timerStopDequeue", live;
        /// TCP port for replication to slaves, which learn it from the name servers. If 0, listenPort + 1, or a free port
        /// if that is in use.
        ha_listen_port: u16 = 0, "haListenPort";
        /// On a slave, the address of the master's haListenPort. If empty, the name servers supply it.
        ha_master_address: String = String::new(), "haMasterAddress";
        /// On a master, comma-separated addresses and networks from which slaves can replicate without authenticating. Not a key
        /// of RocketMQ.
        ha_trusted_slaves: TrustedProxies = TrustedProxies::default(), "haTrustedSlaves", local;
        /// Interval between heartbeats on an idle master-slave connection, in milliseconds.
        ha_heartbeat: Millis = Millis(5_000), "haSendHeartbeatInterval" in 10..=600_000;
        /// Time without data from the peer after which a master-slave connection is closed, in milliseconds. Must
        /// exceed haSendHeartbeatInterval.
        ha_housekeeping: Millis = Millis(20_000), "haHousekeepingInterval" in 100..=600_000;
        /// Maximum size of one transfer to a slave, in bytes.
        ha_transfer: ByteCount = ByteCount(32_768), "haTransferBatchSize" in 1..=4 << 20;
        /// Number of brokers, including the master, that must have a message before a SYNC_MASTER acknowledges it. A
        /// value of 1 counts as 2.
        in_sync_replicas: u32 = 1, "inSyncReplicas" in 1..=64;
        /// Replication lag at which a slave is out of sync and a SYNC_MASTER no longer waits for it, in bytes.
        ha_gap_max: ByteCount = ByteCount(256 << 20), "haMaxGapNotInSync" in 1..=1 << 40;
        /// RocketMQ 4's name for haMaxGapNotInSync, in bytes. Overrides it unless 0.
        ha_fallbehind_max: ByteCount = ByteCount(0), "haSlaveFallbehindMax" in 0..=1 << 40;
        /// Maximum time that a SYNC_MASTER waits for slaves to acknowledge a send, in milliseconds.
        slave_timeout: Millis = Millis(3_000), "slaveTimeout" in 1..=600_000;
        /// Whether a slave corrects an out-of-range pull offset, as a master does.
        offset_check_in_slave: bool = false, "offsetCheckInSlave", live;
    }
}

impl StoreKeys {
    /// The lag in bytes at which a slave is out of sync, so that a SYNC_MASTER no longer waits for it.
    pub fn slave_lag_max(&self) -> u64 {
        match self.ha_fallbehind_max.0 {
            0 => self.ha_gap_max.0,
            older_name => older_name,
        }
    }
}
