//! The command `mqbroker restore -c file…`: rebuilds the store of a broker that has lost all its disks from its bucket in
//! tiered storage. `restore_backup` handles `--backup` and `--rejoin`.
//!
//! The messages stay in the bucket, which is only read. Invariant: the store has a marker file from before its first write
//! until after its last sync, and no broker starts with that marker.

use std::ffi::OsString;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use bucket::Bucket;
use clap::{ArgGroup, Parser};
use daemon::command::{self, print_line};
use disk::{DiskError, Segments, replace_file};
use store::{NoopListener, PADDING_RECORD, StoreConfig, StoreError, StoreHooks};
use store_dir::{LockedStoreDir, OpenPurpose, RestoreSource, StoreRefusal, WritableStoreDir, decide};
use tiered::restore::{RestoredLightQueue, RestoredState};

use crate::cli::forced_recovery::OWN_OFFSETS_WARNING;
use crate::cli::restore_backup;
use crate::cli::restore_backup::{PROGRESS_INTERVAL, RestoreOptions};
use crate::config::{Config, add_name_servers};
use crate::error::BrokerError;
use crate::log::OperationError;
use crate::server::broker::StartParams;
use crate::store_config::store_config;

const PURPOSE: OpenPurpose<'_> = OpenPurpose::Restore(RestoreSource::Bucket);

/// Restore the store of a stopped broker: from a backup, or else from its object store.
///
/// Run the command for one replica of a Raft group, or for the master, and start that broker. Then run it with --rejoin for the other
/// replicas or the slaves. The backup and the object store are only read. The command can be repeated after a kill. See
/// docs/operate/backup.md and docs/tiered-storage.md.
#[derive(Debug, Parser)]
#[command(name = "mqbroker restore", bin_name = "mqbroker restore", group(ArgGroup::new("source").args(["backup", "rejoin"])))]
struct Arguments {
    /// The broker's configuration file. Repeat it to restore several brokers. Without one, pass the settings with --set.
    #[arg(short = 'c', long = "configFile", value_name = "file", required_unless_present = "settings")]
    config_files: Vec<PathBuf>,
    /// Override a setting of the configuration files; can be repeated.
    #[arg(long = "set", value_name = "key=value", value_parser = command::parse_setting)]
    settings: Vec<(String, String)>,
    /// Name servers, separated by semicolons; overrides the configuration file and NAMESRV_ADDR.
    #[arg(short = 'n', long = "namesrvAddr", value_name = "addresses")]
    namesrv_addr: Option<String>,
    /// Name servers for a broker that gets none from -n, its configuration file or NAMESRV_ADDR.
    #[arg(long = "defaultNamesrvAddr", value_name = "addresses")]
    default_namesrv_addr: Option<String>,
    /// Restore what `mqadmin backup -d` wrote into this directory. A replica starts a new Raft group.
    #[arg(long, value_name = "directory")]
    backup: Option<PathBuf>,
    /// With --backup: delete the current store, once the backup has passed its checks.
    #[arg(long, requires = "backup", conflicts_with = "rejoin")]
    replace: bool,
    /// With --backup or --rejoin: confirm that the commit log in this directory, outside the store, may be deleted; can be repeated.
    #[arg(long = "deleteLog", value_name = "directory", requires = "source")]
    deleted_logs: Vec<PathBuf>,
    /// With --backup: discard the corrupt entries of a replica's backup, and list what is lost.
    #[arg(long, requires = "backup", conflicts_with = "rejoin")]
    salvage: bool,
    /// Delete the store of a replica or slave, so that it copies the restored one. That broker must be serving.
    #[arg(long)]
    rejoin: bool,
    /// With --backup or --rejoin: show the plan, run the checks, and change nothing.
    #[arg(long = "dryRun", requires = "source")]
    dry_run: bool,
}

/// Why a store was not restored.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the error texts document the variants and their fields")]
#[non_exhaustive]
pub enum RestoreError {
    #[error(
        "the lost broker had {setting}; put that into the configuration file, which must not set a shorter retention than {location} has"
    )]
    Retention { location: String, setting: String },
    #[error(
        "{} has no object store: set messageStorePlugIn and the keys of the object store as the lost broker had them, or name a \
         backup with --backup",
        file.display()
    )]
    NotTiered { file: PathBuf },
    #[error(
        "two of the files are for {location}: restore one replica of a group, and start the others with empty stores"
    )]
    DuplicateLocation { location: String },
    #[error("brokerRole is SLAVE: restore the master, and start its slaves with empty stores")]
    Slave,
    #[error(transparent)]
    NotEmpty(StoreRefusal),
    #[error(transparent)]
    Locked(StoreRefusal),
    #[error(
        "{location} has segments of {found} bytes, and mappedFileSizeCommitLog is {configured}: set it to {found} for every replica \
         and slave"
    )]
    SegmentSize { location: String, found: u64, configured: u64 },
    #[error("the manifest in {location} is invalid: {what}")]
    Manifest { location: String, what: String },
    #[error(transparent)]
    Tiered(#[from] tiered::TieredError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

impl From<StoreRefusal> for RestoreError {
    fn from(refusal: StoreRefusal) -> Self {
        match refusal {
            StoreRefusal::NotEmpty { .. } => Self::NotEmpty(refusal),
            StoreRefusal::Locked { .. } => Self::Locked(refusal),
            _ => Self::Broker(OperationError::from(refusal).into()),
        }
    }
}

/// Runs the command; `arguments` begin with the word `restore`.
pub(crate) fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    command::run("mqbroker restore", arguments, restore)
}

fn restore(arguments: &Arguments) -> Result<(), Box<dyn std::error::Error>> {
    // Each segment that is read stays open.
    daemon::raise_open_files_limit();
    let starts: Vec<StartParams> = match &arguments.config_files[..] {
        [] => vec![load(None, arguments)?],
        files => files.iter().map(|file| load(Some(file.as_path()), arguments)).collect::<Result<_, _>>()?,
    };
    if arguments.backup.is_none() && !arguments.rejoin {
        return Ok(restore_all(starts)?);
    }
    let Arguments { ref backup, ref deleted_logs, replace, salvage, dry_run, .. } = *arguments;
    Ok(restore_backup::run(
        &starts,
        RestoreOptions { backup: backup.as_deref(), deleted_logs, replace, salvage, dry_run },
    )?)
}

fn restore_all(starts: Vec<StartParams>) -> Result<(), RestoreError> {
    let io_runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let io_runtime = io_runtime
        .map_err(|source| BrokerError::Threads { what: "the network", source: Arc::new(source) })?;
    io_runtime.block_on(async {
        // Every refusal comes before the first write, so that the same command can be repeated.
        let mut all: Vec<(StartParams, String, LockedStoreDir, RestoredState)> = Vec::new();
        for start in starts {
            let file = start.config_file.clone().unwrap_or_else(|| "the configuration".into());
            let settings = start.config.bucket_settings();
            let settings = settings.ok_or(RestoreError::NotTiered { file })?;
            let bucket =
                bucket::open(&settings, Arc::clone(&start.disk)).map_err(tiered::TieredError::from)?;
            let location = bucket.location().to_owned();
            if all.iter().any(|(_, other, ..)| *other == location) {
                return Err(RestoreError::DuplicateLocation { location });
            }
            let mut next_report_at = start.runtime.now();
            let progress = |done: u64, total: u64| {
                if done == total || start.runtime.now() >= next_report_at {
                    print_line(&format!("{location}: read {done} of {total} objects"));
                    next_report_at = start.runtime.now() + PROGRESS_INTERVAL;
                }
            };
            let (directory, restored) = read(&start, &bucket, progress).await?;
            all.push((start, location, directory, restored));
        }
        for (start, location, directory, restored) in all {
            write(&start, directory, &restored)?;
            print_line(&report(&start.config, &location, &restored));
        }
        Ok(())
    })
}

/// The configuration as `mqbroker` reads it.
fn load(file: Option<&Path>, arguments: &Arguments) -> Result<StartParams, BrokerError> {
    let mut properties = file.map(daemon::config::read_file).transpose()?.unwrap_or_default();
    arguments.settings.iter().for_each(|(key, value)| properties.insert(key, value));
    add_name_servers(&mut properties, arguments.namesrv_addr.as_deref());
    if let (None, Some(addresses)) = (properties.get("namesrvAddr"), &arguments.default_namesrv_addr) {
        properties.insert("namesrvAddr", addresses);
    }
    daemon::tls::add_file_and_java_settings(&mut properties)?;
    import::use_imported_store(&disk::RealDisk, &mut properties)?;
    let start = StartParams::new(Config::parse(&properties)?.0);
    StartParams { config_file: file.map(Path::to_owned), ..start }.with_saved_broker_name()
}

/// Writes the store of this broker from a bucket, as `mqbroker restore` does, and returns the report for the operator. It blocks on
/// the disk.
pub async fn restore_store(start: &StartParams, bucket: &Arc<dyn Bucket>) -> Result<String, RestoreError> {
    let (directory, restored) = read(start, bucket, |_, _| {}).await?;
    write(start, directory, &restored)?;
    Ok(report(&start.config, bucket.location(), &restored))
}

/// Locks the store, reads the bucket, and checks that its content fits this broker.
async fn read(
    start: &StartParams,
    bucket: &Arc<dyn Bucket>,
    progress: impl FnMut(u64, u64),
) -> Result<(LockedStoreDir, RestoredState), RestoreError> {
    let StartParams { config, disk, .. } = start;
    if config.is_slave() {
        return Err(RestoreError::Slave);
    }
    // Enable light queues (LMQ), so that the checkpoint records that their index covers the whole log.
    let directory = LockedStoreDir::lock(disk, StoreConfig { light_enabled: true, ..store_config(config) })?;
    // Fails if the store may not be overwritten.
    decide(directory.facts(), PURPOSE)?;
    let restored = tiered::restore::read_with_progress(bucket, progress).await?;
    let location = bucket.location().to_owned();
    let (found, configured) = (restored.segment_bytes, config.store.commit_log_segment.0);
    if found != configured {
        return Err(RestoreError::SegmentSize { location, found, configured });
    }
    if config.tiered.retention_hours() < restored.reserved_hours {
        let setting = match restored.reserved_hours {
            u64::MAX => "tieredStoreDeleteFileEnable=false".to_owned(),
            hours => format!("tieredStoreFileReservedTime={hours}"),
        };
        return Err(RestoreError::Retention { location, setting });
    }
    let is_path = |name: &&String| Path::new(name).file_name().is_none_or(|last| last != name.as_str());
    let what = if let Some(name) = restored.files.keys().find(is_path) {
        format!("{name:?} is not the name of a metadata file")
    } else if !restored.log_end.is_multiple_of(configured) {
        format!("no segment ends at {}", restored.log_end)
    } else if let Some((name, _)) = restored.light.iter().find(|(name, queue)| !is_valid(name, queue)) {
        format!("the light queue {name:?} has a wrong name or wrong bounds")
    } else {
        return Ok((directory, restored));
    };
    Err(RestoreError::Manifest { location, what })
}

fn is_valid(name: &str, queue: &RestoredLightQueue) -> bool {
    name.len() <= protocol::light_queue::NAME_BYTES_MAX
        && queue.start_position <= queue.last_position
        && queue.end > 0
}

fn write(
    start: &StartParams,
    directory: LockedStoreDir,
    restored: &RestoredState,
) -> Result<(), RestoreError> {
    let writable_dir = directory.own(PURPOSE)?;
    writable_dir.start_restore()?;
    write_messages(start, &writable_dir, restored)?;
    let (disk, tables) = (writable_dir.disk(), writable_dir.facts().root.join("config"));
    disk.create_dir_all(&tables).map_err(|error| DiskError::io("create", &tables, error))?;
    for (name, text) in &restored.files {
        replace_file(&**disk, &tables.join(name), text)?;
    }
    Ok(writable_dir.mark_restored()?)
}

/// Writes a log that starts where the uploaded one ends, and queues that continue at their last offsets.
fn write_messages(
    start: &StartParams,
    writable_dir: &WritableStoreDir,
    restored: &RestoredState,
) -> Result<(), StoreError> {
    let StartParams { config, runtime, .. } = start;
    let RestoredState { log_end, segment_bytes, .. } = *restored;
    // Write a filler record: an empty log would count as new, and start at position 0.
    let segments = Segments::open(Arc::clone(writable_dir.disk()), config.commit_log_dir(), segment_bytes)?;
    segments.write_at(log_end, &[IoSlice::new(&PADDING_RECORD)])?;
    segments.sync(log_end, log_end + PADDING_RECORD.len() as u64)?;
    drop(segments);
    // No fatal-error hook is needed: after a disk failure the store refuses the next call.
    let hooks = StoreHooks::new(Arc::new(NoopListener), Arc::new(|_| {}), runtime.clone());
    let store = writable_dir.open_store(hooks)?;
    store.set_queue_ends(&restored.queue_ends)?;
    store.set_light_ends(restored.light.iter().map(|(name, queue)| (&**name, queue.queue())).collect())?;
    store.close()
}

fn report(config: &Config, location: &str, restored: &RestoredState) -> String {
    let RestoredState { log_end, last_stored_ms, queue_ends, light, files, lost, .. } = restored;
    let (broker, root) = (config.identity().broker, config.root_dir());
    let queues: usize = queue_ends.values().map(|queues| queues.len()).sum();
    let files: Vec<&str> = files.keys().map(String::as_str).collect();
    let messages = match jiff::Timestamp::from_millisecond(*last_stored_ms) {
        Ok(time) if *last_stored_ms > 0 => format!("all messages that were stored after {time:.3}"),
        _ => "all messages that were not uploaded".to_owned(),
    };
    let lost: String =
        lost.iter().map(|key| format!("\n  - the messages of {key}, which is missing")).collect();
    let next = if config.raft.enabled {
        "Start this replica first, then the others with empty stores"
    } else {
        "Start this broker, then its slaves with empty stores"
    };
    format!(
        "Restored {broker} from {location} into {root}:
  the log up to offset {log_end}; its messages stay in the object store
  topics with messages: {topics}, their queues: {queues}, light queues: {light}
  metadata as of the last manifest: {files}
WARNING: NOT RESTORED, because the object store does not have them:
  - {messages}; new messages get their offsets{lost}
  - pending retries, delayed messages, timers and open transactions, whatever their age
  - users and permissions
  - topics, groups and offsets that changed after the last manifest; consumers get some messages again
  - settings that mqadmin updateBrokerConfig changed and that are missing from this configuration file
{OWN_OFFSETS_WARNING}
{next}. It only reads the object store, so a rehearsal changes nothing there.
To take over permanently, make sure that the lost broker never runs again, and run mqadmin takeOverTiered. Messages then expire after \
tieredStoreFileReservedTime={hours} (hours), unless their topic has its own reserve.time.",
        root = root.display(),
        topics = queue_ends.len(),
        light = light.len(),
        files = files.join(", "),
        hours = config.tiered.reserved.0,
    )
}
