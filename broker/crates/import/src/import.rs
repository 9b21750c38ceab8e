//! The steps of an import, and their output for the operator.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use daemon::byte_size;
use disk::Disk;
use protocol::topic;
use runtime::Runtime;
use store::{MessageStore, StoreConfig};
use store_dir::OverlayDisk;

use crate::broker_facts::{BrokerFacts, POPS_IN_ROCKSDB};
use crate::error::ImportError;
use crate::host::ImportHost;
use crate::log_position::LogPosition;
use crate::queue_ends::SourceQueues;
use crate::rehearsal::{Rehearsal, RehearsalResult, RocketMqState};
use crate::settings::ImportSettings;
use crate::source::{SourceMode, SourceStore};
use crate::source_reader::{SourceCursor, SourceReader};
use crate::state::{ImportStage, SourceEnd};
use crate::tables::{
    FetchedTables, check_tables, has_users_checked_only_by_proxy, read_tables, write_tables,
};
use crate::tally::{ByQueue, QueueTally};
use crate::target::{TargetStore, pad_empty_log};
use crate::{controller, dledger, progress, startup};

const LOSSES_SHOWN_MAX: usize = 50;
/// Metadata tables fetched from RocksDB count as final if the broker stopped serving within this time after the fetch. After a
/// longer gap, as when the import was suspended, they may miss changes.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

const SLAVE_STORE_WARNING: &str = "this is the store of a slave, which may be missing its master's oldest and newest messages and its last offsets. \
    Import the master; if that is lost, start this broker as the master first";

/// The import of one broker's store.
pub struct Import<'a> {
    /// The broker's configuration, which names the source.
    pub settings: &'a ImportSettings,
    /// The directory of the new store.
    pub target: PathBuf,
    /// How the broker will open the new store; its paths are ignored.
    pub store: StoreConfig,
    /// The disk with both stores.
    pub disk: Arc<dyn Disk>,
    /// The source of time and threads.
    pub runtime: Runtime,
    /// The terminal and the network.
    pub host: &'a dyn ImportHost,
}

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportOutcome {
    /// RocketMQ was running. Another run copies the rest after it has stopped.
    Partial,
    /// The new store has the whole log, which ends here.
    Finished(LogPosition),
}

/// RocketMQ's store, and what its running broker has reported: the tables in RocksDB (`fetched`), and its settings.
#[derive(Clone, Copy)]
struct SourceState<'s, 'a> {
    source: &'s SourceStore,
    fetched: Option<&'a FetchedTables>,
    running: &'a BrokerFacts,
}

/// What `complete` has found, for the final comparison.
struct CompletedStore<'a> {
    rocketmq: RocketMqState<'a>,
    /// What blocks the migration regardless of the comparison.
    blockers: Vec<String>,
    queues: SourceQueues,
    topics: BTreeSet<String>,
    /// The topics whose messages were left out.
    deleted: Vec<String>,
    /// Whether the comparison reads all timer messages, which is slow.
    reads_timers: bool,
}

impl Import<'_> {
    /// Copies what is new. Then finishes the import if RocketMQ has stopped, and otherwise *rehearses* that as a dry run.
    pub fn run(&self) -> Result<ImportOutcome, ImportError> {
        let source = SourceStore::open(&*self.disk, self.settings)?;
        if source.is_running {
            self.copy_running(source, /* follows */ false)
        } else {
            self.finish(&source)
        }
    }

    /// Keeps copying until RocketMQ stops. It does not finish the import: RocketMQ writes its last metadata after it has released
    /// the store.
    pub fn follow(&self) -> Result<ImportOutcome, ImportError> {
        let source = SourceStore::open(&*self.disk, self.settings)?;
        if source.is_running {
            return self.copy_running(source, /* follows */ true);
        }
        self.host.print("RocketMQ does not run on this store. Run the command without --follow.");
        Ok(ImportOutcome::Partial)
    }

    /// Gives this replica an empty store, unless its log is newer than the one that was imported on another replica.
    pub fn join(&self, imported: LogPosition) -> Result<(), ImportError> {
        let disk = &*self.disk;
        let source = SourceStore::open(disk, self.settings)?;
        if source.is_running {
            return Err(ImportError::JoinOfRunning { path: source.root });
        }
        let last_file = source.segments.last().map_or(0, |last| last.start);
        let mut reader = SourceReader::new(disk, &source, SourceCursor::at(last_file));
        while reader.next(&mut |_| {})?.is_some() {}
        let own = reader.cursor.log_position(disk, &source, self.settings)?;
        if own > imported {
            return Err(ImportError::NewerThanImported { own, imported });
        }
        let mut target = TargetStore::acquire(&self.disk, &self.target, &self.store, &source.root)?;
        if matches!(target.state.stage, ImportStage::Finished(_)) {
            return Err(ImportError::JoinOfImported { path: target.path });
        }
        target.clear()?;
        target.state.has_users_of_proxy = has_users_checked_only_by_proxy(disk, self.settings, None);
        target.set_stage(ImportStage::Joined(SourceEnd::capture(disk, &source, reader.cursor.position)?))?;
        self.host
            .print(&format!("This replica's log ({own}) is not newer than the imported one ({imported})."));
        if own.term < imported.term {
            self.host.print("It ends in an earlier term. Its entries beyond the imported log were never committed, and are left out.");
        }
        self.host.print(&format!(
            "{} is an empty store, which will copy the imported one. This replica waits until the imported replica runs.",
            target.path.display()
        ));
        self.print_start_command(&source, &target, "Start this replica");
        Ok(())
    }

    fn open_target(&self, source: &SourceStore) -> Result<(TargetStore, Arc<MessageStore>), ImportError> {
        if self.settings.has_pops_in_rocksdb {
            return Err(ImportError::Unsupported { path: source.root.clone(), what: POPS_IN_ROCKSDB });
        }
        check_tables(&*self.disk, self.settings, source)?;
        let mut target = TargetStore::acquire(&self.disk, &self.target, &self.store, &source.root)?;
        target.set_stage(ImportStage::Copying)?;
        let store = target.open_store(&self.runtime)?;
        let mode = match source.mode {
            SourceMode::Classic => "broker",
            SourceMode::Controller => "broker in controller mode",
            SourceMode::DLedger { .. } => "DLedger replica",
        };
        let state = if source.is_running { "running" } else { "stopped" };
        let from = target.state.cursor.map_or_else(|| source.start(), |cursor| cursor.position);
        let (old, new) = (source.root.display(), target.path.display());
        self.host.print(&format!(
            "Importing {old}, the store of a {state} {mode}, into {new}, from offset {from}."
        ));
        Ok((target, store))
    }

    fn copy_running(&self, mut source: SourceStore, follows: bool) -> Result<ImportOutcome, ImportError> {
        let (mut target, store) = self.open_target(&source)?;
        let (mut fetched, path) = (FetchedTables::default(), target.path.clone());
        let disk = target.shared_disk();
        let refresh = |fetched: &mut FetchedTables, copied| {
            fetched.refresh(&*disk, &path, self.host, self.settings, self.runtime.unix_ms(), copied)
        };
        // The first copy may take hours, so fail early where possible.
        if let Err(error @ ImportError::OtherBroker { .. }) = BrokerFacts::fetch(self.host, self.settings, 0)
        {
            return Err(error);
        }
        refresh(&mut fetched, 0)?;
        let has_tables = !fetched.is_empty();
        let (fetched_at, stopped_at, is_unreachable) =
            (Cell::new(self.runtime.now()), Cell::new(None), Cell::new(false));
        let mut try_refresh = |copied| match refresh(&mut fetched, copied) {
            Err(error @ ImportError::Fetch { .. }) => {
                // A broker that shuts down closes its port first.
                if stopped_at.get().is_none()
                    && self.host.refuses_connections(&self.settings.config.identity().advertised)
                {
                    stopped_at.set(Some(self.runtime.now()));
                }
                if !is_unreachable.replace(true) {
                    self.host.print(&format!("Keeping the metadata that was fetched last: {error}."));
                }
                Ok(())
            }
            refreshed => refreshed.map(|()| {
                fetched_at.set(self.runtime.now());
                stopped_at.set(None);
                is_unreachable.set(false);
            }),
        };
        let mut pass = |target: &mut TargetStore, store: &MessageStore, source: &SourceStore| {
            let (cursor, _) =
                target.copy(store, source, self.host, self.used_percent_max(), &mut try_refresh)?;
            try_refresh(cursor.position).map(|()| cursor.position)
        };
        let position = pass(&mut target, &store, &source)?;
        store.close()?;
        if !follows {
            self.host.print(&format!("Caught up at offset {position}."));
        }
        self.rehearse(&source, &mut target, position)?;
        let ready = if target.state.has_users_of_proxy {
            self.warn(config::PROXY_USERS_WARNING);
            "The move is ready once the configuration file has the keys that this warning names."
        } else {
            "The move is ready."
        };
        if !follows {
            let last_steps = if has_tables {
                "run the command with --follow while you stop RocketMQ, and then without"
            } else {
                "stop RocketMQ and run the command again"
            };
            self.host.print(&format!("To finish the import, {last_steps}. {ready}"));
            return Ok(ImportOutcome::Partial);
        }
        let store = target.open_store(&self.runtime)?;
        let mut is_following = false;
        loop {
            source = SourceStore::open(&*self.disk, self.settings)?;
            if !source.is_running {
                break;
            }
            let position = pass(&mut target, &store, &source)?;
            if !is_unreachable.get() && !std::mem::replace(&mut is_following, true) {
                self.host.print(&format!(
                    "Caught up at offset {position}. Following the broker until you stop it. {ready}"
                ));
            }
            self.host.pause();
        }
        let stopped_at = stopped_at.get().unwrap_or_else(|| self.runtime.now());
        store.close()?;
        if is_following && stopped_at <= fetched_at.get() + STOP_TIMEOUT {
            // Marks the fetched tables as final.
            fetched.close(&*disk, &path, self.settings)?;
        }
        self.host.print("The import is not finished. When RocketMQ's process has ended, run the command again, without --follow.");
        Ok(ImportOutcome::Partial)
    }

    fn finish(&self, source: &SourceStore) -> Result<ImportOutcome, ImportError> {
        let disk = &*self.disk;
        let fetched = FetchedTables::load(disk, &self.target, self.settings)?;
        let (mut target, store) = self.open_target(source)?;
        let (cursor, trailing_bytes_at) =
            target.copy(&store, source, self.host, self.used_percent_max(), &mut |_| Ok(()))?;
        let position = cursor.log_position(disk, source, self.settings)?;
        let last_ms = cursor.last.map_or(0, |last| last.stored_ms);
        let checked = self.check_newest(source, &cursor, position).and_then(|()| {
            fetched.as_ref().map_or(Ok(()), |fetched| fetched.check_is_final(disk, self.settings, last_ms))
        });
        if let Err(error) = checked {
            store.close()?;
            return Err(error);
        }
        let mut totals = std::mem::take(&mut target.state.queues);
        let completed = self.complete(
            &*target.shared_disk(),
            &target.path,
            &store,
            SourceState { source, fetched: fetched.as_ref(), running: &target.state.running },
            cursor.position,
            &mut totals,
        )?;
        target.state.queues = totals;
        self.compare_queues(&target, &store, &completed.queues, &completed.topics)?;
        store.close()?;
        self.compare_deliveries(self.overlay(), &target.path, &completed)?;
        target.state.has_users_of_proxy =
            has_users_checked_only_by_proxy(disk, self.settings, fetched.as_ref());
        target.set_stage(ImportStage::Finished(SourceEnd::capture(disk, source, cursor.position)?))?;

        if !completed.deleted.is_empty() {
            self.host.print(&format!(
                "Left out the messages of deleted topics: {}.",
                completed.deleted.join(", ")
            ));
        }
        if let Some(at) = trailing_bytes_at {
            self.host.print(&format!("The bytes from offset {at} on are not part of the log: a truncation or a torn write left them."));
        }
        if source.mode == SourceMode::Controller && (1..position.offset).contains(&source.confirmed_offset) {
            let (bytes, from) =
                (byte_size(position.offset - source.confirmed_offset), source.confirmed_offset);
            self.host.print(&format!("The log has an uncommitted tail of {bytes} from offset {from} on, which no slave had confirmed. It is kept."));
        }
        self.host.print(&format!("The import is finished. The log ends at {position}."));
        let others = if source.mode == SourceMode::Classic {
            "slave that is to join a Raft group"
        } else {
            "other replica"
        };
        self.host.print(&format!("On each {others}, run: mqbroker import -c <its file> --join {position}"));
        if source.is_slave(self.settings) {
            self.warn(SLAVE_STORE_WARNING);
        }
        self.print_start_command(source, &target, "Start this broker");
        Ok(ImportOutcome::Finished(position))
    }

    /// Runs the final step in memory, with the log up to `log_end`, and compares the result with the running broker.
    fn rehearse(
        &self,
        source: &SourceStore,
        target: &mut TargetStore,
        log_end: u64,
    ) -> Result<(), ImportError> {
        self.host.print("Rehearsing the move.");
        let (overlay, fetched) =
            (self.overlay(), FetchedTables::load(&*self.disk, &target.path, self.settings)?);
        // Only a master's log end is comparable: DLedger reports its commit point, which resets on a restart.
        let log_end_min = if source.mode == SourceMode::Classic { log_end } else { 0 };
        let queried = BrokerFacts::fetch(self.host, self.settings, log_end_min)
            .map(|running| target.state.running = running);
        target.state.has_users_of_proxy =
            has_users_checked_only_by_proxy(&*self.disk, self.settings, fetched.as_ref());
        target.set_stage(ImportStage::Copying)?;
        let store = target.open_on_overlay(&overlay, &self.runtime)?;
        let mut totals = target.state.queues.clone();
        let mut completed = self.complete(
            &*overlay,
            &target.path,
            &store,
            SourceState { source, fetched: fetched.as_ref(), running: &target.state.running },
            log_end,
            &mut totals,
        )?;
        store.close()?;
        completed.blockers.extend(queried.err().map(|error| match error {
            ImportError::Denied { .. } | ImportError::OtherBroker { .. } => error.to_string(),
            _ => format!("{error}. Check brokerIP1 and listenPort in the file, and repeat the command"),
        }));
        completed.blockers.extend(source.is_slave(self.settings).then(|| SLAVE_STORE_WARNING.to_owned()));
        self.host.print(&format!("Compared: the log from offset {} to {log_end}.", source.start()));
        target.state.running.print_changes(self.host, self.settings);
        self.compare_deliveries(overlay, &target.path, &CompletedStore { reads_timers: true, ..completed })
    }

    /// RocketMQ deletes unread messages at the lower of its two limits.
    fn used_percent_max(&self) -> u8 {
        self.store.retention.delete_early_above_percent.min(self.store.retention.reject_sends_above_percent)
    }

    fn overlay(&self) -> Arc<dyn Disk> {
        let now = UNIX_EPOCH + Duration::from_millis(self.runtime.unix_ms().unsigned_abs());
        Arc::new(OverlayDisk::new(&self.disk, now))
    }

    /// Adds what the log does not contain to the store at `path`: the ends of expired queues, and the tables.
    fn complete<'s>(
        &'s self,
        disk: &dyn Disk,
        path: &Path,
        store: &MessageStore,
        SourceState { source, fetched, running }: SourceState<'s, '_>,
        log_end: u64,
        totals: &mut ByQueue<QueueTally>,
    ) -> Result<CompletedStore<'s>, ImportError> {
        let old = &*self.disk;
        let (mut files, topics) = read_tables(old, &source.root, fetched)?;
        let is_in_rocksdb =
            self.settings.has_queues_in_rocksdb || old.exists(&source.root.join("consumequeue/CURRENT"));
        let file_queues = SourceQueues::read(old, source, log_end)?;
        let broker_queues = fetched.and_then(|fetched| fetched.queues.clone());
        let queues =
            broker_queues.filter(|_| file_queues.ends.is_empty() || is_in_rocksdb).unwrap_or(file_queues);
        pad_empty_log(store)?;
        let deleted = queues.apply(store, &topics, totals, |text| self.warn(text))?;
        let reads_timers = totals.iter().any(|(topic, tallies)| {
            let is_shorter =
                |id: &u32, tally: &QueueTally| queues.end(topic, *id).is_some_and(|end| end < tally.end);
            tallies.iter().any(|(id, tally)| tally.moved > 0 || (!is_in_rocksdb && is_shorter(id, tally)))
        });
        let rocketmq =
            RocketMqState::load(old, source, self.host, self.settings, running, &files, !is_in_rocksdb);
        let blockers = running.blockers(old, self.settings, store.commit_log_min(), &topics);
        // Messages whose queue offset RocketMQ assigned twice have `moved`, so consumer offsets must follow.
        progress::shift(&mut files, store, totals)?;
        write_tables(disk, path, &files)?;
        Ok(CompletedStore { rocketmq, blockers, queues, topics, deleted, reads_timers })
    }

    /// Fails unless a broker on this store would start, and would deliver everything that RocketMQ would.
    fn compare_deliveries(
        &self,
        disk: Arc<dyn Disk>,
        root: &Path,
        completed: &CompletedStore<'_>,
    ) -> Result<(), ImportError> {
        let CompletedStore { rocketmq, blockers, reads_timers, .. } = completed;
        let RehearsalResult { preserved, mut lost, warnings } =
            self.host.compare(&Rehearsal { disk, root, rocketmq, reads_timers: *reads_timers });
        lost.splice(..0, blockers.iter().cloned());
        preserved.iter().for_each(|preserved| self.host.print(&format!("Compared: {preserved}.")));
        warnings.iter().for_each(|warning| self.warn(warning));
        lost.iter().take(LOSSES_SHOWN_MAX).for_each(|lost| self.host.print(&format!("Not ready: {lost}.")));
        if lost.len() > LOSSES_SHOWN_MAX {
            self.host.print(&format!("Not ready: {} more differences.", lost.len() - LOSSES_SHOWN_MAX));
        }
        if lost.is_empty() { Ok(()) } else { Err(ImportError::NotReady) }
    }

    /// Checks with running peers or controllers that this log is the newest. `join` compares stopped replicas.
    fn check_newest(
        &self,
        source: &SourceStore,
        cursor: &SourceCursor,
        position: LogPosition,
    ) -> Result<(), ImportError> {
        match source.mode {
            SourceMode::Classic => Ok(()),
            SourceMode::Controller => {
                controller::check_is_master(&*self.disk, self.host, self.settings, position)
            }
            SourceMode::DLedger { .. } => dledger::check_peers(
                self.host,
                &self.settings.config.raft,
                position,
                cursor.last.and_then(|last| last.index),
            ),
        }
    }

    /// Checks that the queues still end where they did when they were copied and verified, and prints the totals.
    fn compare_queues(
        &self,
        target: &TargetStore,
        store: &MessageStore,
        in_source: &SourceQueues,
        topics: &BTreeSet<String>,
    ) -> Result<(), ImportError> {
        let (mut messages, mut count) = (0, 0);
        for (topic, queues) in &target.state.queues {
            for (&queue_id, tally) in queues {
                let (name, end) =
                    (format!("queue {queue_id} of topic {topic}"), store.max_offset(topic, queue_id));
                if end != tally.end {
                    let difference =
                        format!("it ended at offset {} when it was compared, and ends at {end}", tally.end);
                    return Err(ImportError::Mismatch {
                        path: target.path.clone(),
                        topic: topic.clone(),
                        queue_id,
                        difference,
                    });
                }
                if let Some(in_source) = in_source.end(topic, queue_id).filter(|in_source| *in_source > end) {
                    self.warn(&format!(
                        "{name} ends at offset {in_source} in RocketMQ, and the log has its messages up to {end}"
                    ));
                }
                if tally.moved > 0 {
                    self.host.print(&format!(
                        "RocketMQ assigned offsets of {name} twice. {} messages are at later offsets, and their consumers \
                         continue there. If the topic was deleted and recreated, import the replica that led at that time: the \
                         others keep its old queues.",
                        tally.moved
                    ));
                }
                if tally.replaced > 0 {
                    self.warn(&format!(
                        "{name} restarts at offset 0, as after a deletion of the topic. The {} messages before that are left out",
                        tally.replaced
                    ));
                }
                (messages, count) = (messages + tally.count, count + 1);
            }
            // RocketMQ creates retry topics even while it stops. Their messages are delivered anyway.
            if !topics.contains(topic) && !topic::is_system(topic) && !topic::is_retry(topic) {
                self.warn(&format!(
                    "topic {topic} has messages and no configuration: create it with mqadmin updateTopic"
                ));
            }
        }
        self.host.print(&format!("Counts and checksums are equal: {messages} messages in {count} queues."));
        Ok(())
    }

    fn print_start_command(&self, source: &SourceStore, target: &TargetStore, what: &str) {
        if source.mode == SourceMode::Controller && !self.settings.config.raft.enabled {
            self.host.print("In the configuration file, replace the controller's keys by enableDLegerCommitLog, dLegerGroup, dLegerPeers and dLegerSelfId.");
        }
        if target.state.has_users_of_proxy {
            self.warn(config::PROXY_USERS_WARNING);
        }
        let is_found = startup::candidate_paths(&source.root).contains(&target.path);
        let path = if is_found {
            String::new()
        } else {
            format!(" --set storePathRootDir={}", target.path.display())
        };
        self.host.print(&format!("{what}: mqbroker -c <the same file>{path}"));
    }

    fn warn(&self, text: &str) {
        self.host.print(&format!("Warning: {text}."));
    }
}
