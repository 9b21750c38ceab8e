//! `backup`: copies the stores of brokers on this machine (docs/design/membership.md#backup-and-restore). Trireme only.
//!
//! The command reads the files directly, and only queries the broker for the position up to which its log is immutable.
//! No request carries a path. A *run* is one execution of the command; with `--keep`, the runs form a [`BackupSeries`].
//!
//! Invariant: a backup gets its final name only once it is complete, synced, and its log matches its checksums. It
//! holds every unexpired message that was acknowledged before the command started, and none of its files refers to a
//! position after its log's end. A failed run never deletes a backup of a successful run.

mod corrupt;
mod description;
mod file_copy;
mod free_space;
mod links;
mod locks;
mod log_copy;
mod partial;
mod segment_sources;
mod series;
mod small_files;
mod source;

use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use diagnostics::BULK_READ_BYTES;
use disk::DiskLock;
use protocol::body::BrokerData;
use protocol::json::Json;

use self::corrupt::corrupt_copy_path;
use self::file_copy::{CHECKSUMS_FILE, FileCopy};
use self::links::{LinkedSegments, link_unchanged};
use self::log_copy::LogCopy;
use self::partial::{PartialBackup, create_partial, partial_path};
use self::segment_sources::SegmentSources;
use self::series::BackupSeries;
use self::source::{BackupSource, is_local};
use crate::broker_options::{find_broker, is_address};
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::{JsonObject, Output};
use crate::session::MASTER_ID;

pub(crate) const COMMAND: Command = Command {
    name: "backup",
    about: "Copy the stores of the replicas and masters that run on this machine.",
    options: &[
        Opt::value(
            "b",
            "brokerAddr",
            "the stores of these brokers (names or addresses, separated by commas)",
        )
        .required_unless_alternative(),
        Opt::value("c", "clusterName", "a store of every broker name of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::value("d", "directory", "destination; gets a new directory for each broker name").required(),
        Opt::value(
            "",
            "keep",
            "write to a new, dated directory in -d, link unchanged segments, and keep this many backups",
        ),
        Opt::value(
            "",
            "linkDest",
            "link unchanged segments from the backup that an earlier command wrote to this directory",
        ),
        Opt::value("s", "store", "with -b: the store's path on this machine [default: storePathRootDir]"),
        Opt::value("", "timeout", "seconds to wait for a replica to catch up [default: 60]"),
    ],
    run: |call| Box::pin(run(call)),
};

/// How often the copy is attempted. It restarts if retention deletes an uncopied segment, or the leader changes.
const COPY_ATTEMPTS_MAX: u32 = 20;
/// How often a corrupt segment is copied again.
const REPAIR_ATTEMPTS_MAX: u32 = 3;
/// The most corrupt positions or directories that an error lists.
const LISTED_MAX: usize = 10;

struct BackupDestination<'a> {
    directory: &'a Path,
    series: Option<BackupSeries<'a>>,
    link_dest: Option<&'a Path>,
}

impl BackupDestination<'_> {
    /// The backups, intact or corrupt, from which a new backup may hard-link segments.
    fn earlier_backups(&self, source: &BackupSource<'_>) -> io::Result<Vec<PathBuf>> {
        let mut earlier_backups = vec![corrupt_copy_path(self.directory, &source.name)];
        earlier_backups.extend(self.link_dest.map(|earlier_backups| earlier_backups.join(&source.name)));
        if let Some(series) = &self.series {
            earlier_backups.extend(series.earlier_backups(source)?);
        }
        Ok(earlier_backups)
    }
}

struct BackupContents {
    log_bytes: u64,
    /// The part of `log_bytes` shared with earlier backups.
    linked_bytes: u64,
    /// The content of `backup.json`.
    description: JsonObject,
    corrupt_positions: Vec<u64>,
    corrupt_earlier_files: Vec<String>,
}

/// A complete backup, with its output as `text` and as JSON (`shown`).
struct CompletedBackup<'a> {
    source: &'a BackupSource<'a>,
    lock: &'a io::Result<DiskLock>,
    text: String,
    shown: JsonObject,
    corrupt_earlier_files: Vec<String>,
}

async fn run(call: CommandContext<'_>) -> anyhow::Result<()> {
    daemon::raise_open_files_limit();
    let args = call.args;
    ensure!(
        args.value("b").is_some_and(|names| !names.contains(',')) || !args.has("s"),
        "-s needs -b with one broker"
    );
    let (directory, store) = (Path::new(args.required("d")), args.value("s").map(Path::new));
    let timeout = Duration::from_secs(args.number::<u32>("timeout")?.unwrap_or(60).into());
    let series = match args.number("keep")?.map(NonZeroUsize::new) {
        Some(keep) => {
            Some(BackupSeries::start_run(directory, keep.context("--keep must be at least 1, got 0")?).await)
        }
        None => None,
    };
    let destination =
        BackupDestination { directory, series, link_dest: args.value("linkDest").map(Path::new) };
    let mut failures = Vec::new();
    let brokers = selected_brokers(&call).await?;
    // With `--keep`, every run has its own directory, so there is nothing to resume.
    let is_resumed = destination.series.is_none()
        && prepare_directories(
            directory,
            &Vec::from_iter(brokers.iter().map(|(name, _)| name.as_str()).filter(|name| !is_address(name))),
        );
    let mut sources = Vec::new();
    for (name, address) in brokers {
        if is_resumed && let Some(started_at) = completed_backup_time(&directory.join(&name)) {
            crate::print_stderr(&format!(
                "keeping the backup of {name} that an earlier command completed; it is missing the messages since {started_at}\n"
            ));
            continue;
        }
        // One broker's failure must not stop the other backups.
        match async { BackupSource::connect(call.session, address?, store, timeout).await }.await {
            Ok(source) => sources.push((name, source)),
            Err(error) => failures.push(failure_message(&name, &error)),
        }
    }
    let names = Vec::from_iter(sources.iter().map(|(_, source)| source.name.as_str()));
    let locks = locks::lock_names(directory, &names).await;
    let mut completed = Vec::new();
    let locked = Vec::from_iter(sources.iter().map(|(_, source)| source).zip(&locks));
    for ((name, source), lock) in sources.iter().zip(&locks) {
        match back_up_reclaiming_space(source, lock, &locked, &destination).await {
            Ok(backup) => {
                source.record_backup().await;
                // With `--keep`, the output comes later, because it also lists the pruned backups.
                if destination.series.is_none() {
                    call.out.show(&backup.text, backup.shown.clone()).and_then(|()| call.out.flush())?;
                }
                completed.push((name, backup));
            }
            Err(error) => failures.push(failure_message(name, &error)),
        }
    }
    if let Some(series) = destination.series.as_ref().filter(|_| failures.is_empty()) {
        let errors = sources.iter().filter_map(|(_, source)| series.mark_run_complete(source).err());
        failures.extend(errors.map(|error| crate::error_line(&error)));
    }
    for (name, CompletedBackup { corrupt_earlier_files, .. }) in &completed {
        // Fail, because a scheduled job reports only failures and the next run will not read these files. Failing also
        // skips the pruning: only an older backup may still be intact.
        if let Some(defect) = corrupt_earlier_files.first() {
            failures.push(format!(
                "{name} is backed up, but the earlier backups that share a corrupt file cannot be restored: check their disk. None \
                 was deleted. {defect} (corrupt files: {})",
                corrupt_earlier_files.len()
            ));
        }
    }
    if let Some(series) = &destination.series {
        for (_, backup) in completed {
            finish_in_series(series, backup, &mut failures, call.out)?;
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

fn failure_message(name: &str, error: &anyhow::Error) -> String {
    format!("no backup of {name}: {}", crate::error_line(error))
}

/// Prunes the broker's oldest backups, unless the command has failed, and prints the new one.
fn finish_in_series(
    series: &BackupSeries<'_>,
    CompletedBackup { source, lock, mut text, mut shown, .. }: CompletedBackup<'_>,
    failures: &mut Vec<String>,
    out: &mut dyn Output,
) -> io::Result<()> {
    match if failures.is_empty() { series.prune(source, lock) } else { Ok(Vec::new()) } {
        Ok(deleted) => {
            text.extend(deleted.iter().map(|path| format!("Deleted the older backup {}.\n", path.display())));
            let listed =
                deleted.iter().map(|path| JsonObject::default().text("directory", &path.to_string_lossy()));
            shown = shown.list("deleted", listed);
        }
        Err(error) => failures.push(format!(
            "{} is backed up, but older backups remain: {}",
            source.name,
            crate::error_line(&error)
        )),
    }
    out.show(&text, shown).and_then(|()| out.flush())
}

/// The brokers that the options select, each with its address on this machine.
async fn selected_brokers(
    call: &CommandContext<'_>,
) -> anyhow::Result<Vec<(String, anyhow::Result<String>)>> {
    let not_local_error = || anyhow!("it has no running replica or master on this machine");
    let with_local_address = |broker: BrokerData| {
        let local = broker.broker_addrs.into_iter().filter(|(_, address)| is_local(address));
        (
            broker.broker_name,
            local
                .min_by_key(|(id, _)| *id != MASTER_ID)
                .map(|(_, address)| address)
                .ok_or_else(not_local_error),
        )
    };
    if let Some(names) = call.args.value("b") {
        let mut brokers = Vec::new();
        for name in names.split(',').map(str::trim) {
            brokers.push(if is_address(name) {
                (name.to_owned(), Ok(name.to_owned()))
            } else {
                find_broker(call.session, name)
                    .await
                    .map_or_else(|error| (name.to_owned(), Err(error)), with_local_address)
            });
        }
        return Ok(brokers);
    }
    let (info, lost) = call.session.cluster_info_with_lost_names(call.args.value("c")).await?;
    let brokers = info.broker_addr_table.into_values().map(with_local_address);
    Ok(brokers.chain(lost.into_iter().map(|name| (name, Err(not_local_error())))).collect())
}

/// Prepares the staging directories. Returns whether an interrupted run left some of these broker names unfinished.
///
/// A run with several names first creates each `<name>.partial`, so that it can be resumed from any point. That is
/// skipped if an older backup exists, because the resumed run would mistake it for one of its own.
fn prepare_directories(directory: &Path, names: &[&str]) -> bool {
    let missing = Vec::from_iter(names.iter().filter(|name| !directory.join(name).exists()));
    let is_resumed = missing.iter().any(|name| partial_path(directory, name).exists());
    if names.len() > 1 && (is_resumed || missing.len() == names.len()) {
        for name in missing.into_iter().filter(|name| !name.contains('/')) {
            // Ignore an error: the backup of that broker name will report it.
            drop(create_partial(&partial_path(directory, name)));
        }
    }
    is_resumed
}

fn completed_backup_time(backup: &Path) -> Option<String> {
    description::start_time(backup).filter(|_| backup.join(CHECKSUMS_FILE).exists())
}

/// Makes the backup, deleting superseded backups of failed runs while the disk is full. Those of all `locked_sources`
/// may be deleted, because a broker that was down during the failed runs has none of its own.
async fn back_up_reclaiming_space<'a>(
    source: &'a BackupSource<'a>,
    lock: &'a io::Result<DiskLock>,
    locked_sources: &[(&BackupSource<'_>, &io::Result<DiskLock>)],
    destination: &BackupDestination<'_>,
) -> anyhow::Result<CompletedBackup<'a>> {
    loop {
        let error = match back_up(source, lock, destination).await {
            Err(error) if free_space::is_out_of_space(&error) => error,
            outcome => return outcome,
        };
        let Some(deleted) = reclaim_space(destination, locked_sources, free_space::missing_bytes(&error))?
        else {
            return Err(free_space::list_older_backups(
                error,
                destination.directory,
                &destination.earlier_backups(source)?,
            ));
        };
        crate::print_stderr(&format!(
            "deleted {} to free space: it is from a failed run, and a newer copy exists\n",
            deleted.display()
        ));
    }
}

/// Deletes one superseded backup of a failed run, and returns its path. `None` if all would free less than `missing_bytes`.
fn reclaim_space(
    destination: &BackupDestination<'_>,
    locked_sources: &[(&BackupSource<'_>, &io::Result<DiskLock>)],
    missing_bytes: u64,
) -> anyhow::Result<Option<PathBuf>> {
    let Some(series) = &destination.series else { return Ok(None) };
    let is_locked_by_other = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
    let mut copies = Vec::new();
    for (source, lock) in
        locked_sources.iter().filter(|(_, lock)| !lock.as_ref().is_err_and(is_locked_by_other))
    {
        copies.extend(series.reclaimable_copies(source)?.into_iter().map(|copy| (copy, &source.name, lock)));
    }
    let freed = free_space::reclaimable_bytes(copies.iter().map(|(copy, ..)| copy.clone()));
    let Some((copy, name, lock)) = copies.into_iter().next().filter(|_| freed >= missing_bytes) else {
        return Ok(None);
    };
    series.delete(&copy, name, lock).with_context(|| format!("cannot delete {}", copy.display()))?;
    Ok(Some(copy))
}

async fn back_up<'a>(
    source: &'a BackupSource<'a>,
    lock: &'a io::Result<DiskLock>,
    destination: &BackupDestination<'_>,
) -> anyhow::Result<CompletedBackup<'a>> {
    let BackupDestination { directory, ref series, .. } = *destination;
    let target = series.as_ref().map_or(directory, |series| &series.run).join(&source.name);
    ensure!(!target.exists(), "{} exists already: choose another directory", target.display());
    let mut partial = PartialBackup::acquire(directory, &source.name, lock)?;
    let BackupContents { log_bytes, linked_bytes, mut description, corrupt_positions, corrupt_earlier_files } =
        write_contents(source, &partial.path, &destination.earlier_backups(source)?, series.is_some()).await?;
    if !corrupt_positions.is_empty() {
        return Err(corrupt::retain_corrupt_copy(&partial, directory, &source.name, &corrupt_positions));
    }
    partial.publish(&target)?;
    partial.keeps_partial_dir = false;
    let kind =
        source.node.as_ref().map_or_else(|| "classic master".to_owned(), |node| format!("replica {node}"));
    let mut text =
        format!("Backed up {} ({kind}) to {}: {log_bytes} bytes of log.\n", source.name, target.display());
    if series.is_some() || destination.link_dest.is_some() {
        text += &format!("Linked {linked_bytes} of these bytes from earlier backups.\n");
        description = description.value("linkedBytes", &i64::try_from(linked_bytes)?);
    }
    let shown = description.text("directory", &target.to_string_lossy());
    Ok(CompletedBackup { source, lock, text, shown, corrupt_earlier_files })
}

/// Verifies the copied log, and has a replica repair any corruption. Returns the positions that stay corrupt.
async fn verify_and_repair(source: &BackupSource<'_>, log: &mut LogCopy) -> anyhow::Result<Vec<u64>> {
    let mut unrepaired = Vec::new();
    for segment in log.copied_starts() {
        let mut corrupt_positions = log.find_corruption(segment)?;
        for _ in 0..REPAIR_ATTEMPTS_MAX {
            if corrupt_positions.is_empty() {
                break;
            }
            for position in corrupt_positions.iter().take(LISTED_MAX).filter(|_| source.node.is_some()) {
                // The check below shows whether the repair worked.
                drop(source.request_repair(*position).await);
            }
            log.recopy_segment(segment)?;
            corrupt_positions = log.find_corruption(segment)?;
        }
        unrepaired.extend(corrupt_positions);
    }
    Ok(unrepaired)
}

/// Fills an empty directory. Unchanged segments are linked from the `earlier` backups.
async fn write_contents(
    source: &BackupSource<'_>,
    target: &Path,
    earlier: &[PathBuf],
    in_series: bool,
) -> anyhow::Result<BackupContents> {
    let start = log_copy::segment_starts(&source.log_directory)?.first().copied().unwrap_or(0);
    // This range only decides what to link and how much space to require. `copy_consistently` determines the final one.
    let end = source.immutable_log_end(source.catch_up().await?).await?.unwrap_or(start);
    let mut log = LogCopy::new(&source.log_directory, target)?;
    let LinkedSegments { segments, corrupt_files: corrupt_earlier_files } =
        link_unchanged(source, earlier, target, end).await?;
    log.set_linked_segments(segments);
    free_space::check(
        source,
        target,
        log.bytes_to_copy(start, end) + small_files::total_bytes(&source.root)?,
    )?;
    let started_at = jiff::Timestamp::now();
    let mut files = copy_consistently(source, target, &mut log).await?;
    log.finish()?;
    let corrupt_positions = verify_and_repair(source, &mut log).await?;
    // A restore cannot rebuild the Raft log's manifest, so verify that the copy is readable.
    raft_log::LogInfo::read(&disk::RealDisk, &target.join(store_dir::marker::RAFT))
        .context("its Raft files are corrupt: check its disk, and back up another replica")?;
    let (start, end) = log.range();
    let description = JsonObject::default()
        .text("brokerName", &source.name)
        .text("clusterName", &source.cluster)
        .text("kind", if source.node.is_some() { "replica" } else { "classic master" })
        .value("dLegerSelfId", &source.node.clone().unwrap_or_default())
        .text("began", &format!("{started_at:.3}"))
        .value("commitLogMinOffset", &i64::try_from(start)?)
        .value("commitLogMaxOffset", &i64::try_from(end)?);
    let json = [&description.clone().into_value().to_json()[..], b"\n"].concat();
    files.push(FileCopy::write(target, description::FILE, json.as_slice())?);
    // This marker tells a restored broker that running consumers may have read past the end of its store.
    let marker = if source.node.is_some() { store_dir::marker::BACKUP } else { store_dir::marker::ORIGIN };
    files.push(FileCopy::write(target, marker, "restored\n".as_bytes())?);
    // Lets a restored broker keep reporting its backup's age.
    files.push(FileCopy::write(
        target,
        store_dir::marker::LAST_BACKUP,
        format!("{}\n", started_at.as_millisecond()).as_bytes(),
    )?);
    // Omit corrupt segments so that a later backup copies them again: the store may be repaired by then.
    let mut segments = log.complete_segments().clone();
    segments
        .retain(|start, _| !corrupt_positions.iter().any(|position| log.segment_start(*position) == *start));
    let sources =
        SegmentSources { format: segment_sources::FORMAT, owner: source.owner.clone(), in_series, segments };
    files.push(FileCopy::write(target, segment_sources::FILE, serde_json::to_vec(&sources)?.as_slice())?);
    files.extend(log.complete_segments().values().map(|segment| segment.checksum_line.clone()));
    FileCopy::write(target, CHECKSUMS_FILE, files.concat().as_bytes())?;
    if in_series {
        File::create(target.join(series::RUN_INCOMPLETE_MARKER))?;
    }
    file_copy::sync_directories(target)?;
    Ok(BackupContents {
        log_bytes: end - start,
        linked_bytes: log.linked_bytes(),
        description,
        corrupt_positions,
        corrupt_earlier_files,
    })
}

/// Copies a snapshot of the small files (all but the commit log), and then the log, from where it started at that
/// snapshot to a later end. Returns the checksum lines of the small files.
async fn copy_consistently(
    source: &BackupSource<'_>,
    target: &Path,
    log: &mut LogCopy,
) -> anyhow::Result<Vec<String>> {
    for _ in 0..COPY_ATTEMPTS_MAX {
        let term = source.catch_up().await?;
        let (files, start) = small_files::copy(&source.root, &source.log_directory, target)?;
        // Read the end after the snapshot, so that no small file refers to a position beyond it.
        let Some(end) = source.immutable_log_end(term).await? else { continue };
        // Start over if the replica has refetched old segments since the snapshot, which it had evicted on a full disk.
        if log_copy::segment_starts(&source.log_directory)?.first().is_some_and(|first| *first < start) {
            continue;
        }
        // The log may have grown since the first check.
        free_space::check(source, target, log.bytes_to_copy(start, end))?;
        let mut copied = start.max(log.range().1);
        // Copy in chunks, at the rate that the broker grants. If it does not throttle, the `extend` below copies the rest.
        while copied < end && source.reserve_bulk_read().await {
            log.extend(start, end.min(copied + BULK_READ_BYTES as u64))?;
            copied = log.range().1;
        }
        if log.extend(start, end)? {
            return Ok(files);
        }
    }
    bail!(
        "retention or leader changes interrupted the copy {COPY_ATTEMPTS_MAX} times: use a faster disk, or try again later"
    )
}
