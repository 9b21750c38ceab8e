//! `mqbroker restore --backup` and `--rejoin`: replaces the stores of stopped brokers with a backup from
//! `mqadmin backup`, or empties them.
//!
//! Invariant: all stores pass all checks before any is deleted. Each has a marker file from before its first change until
//! all are complete, so no broker starts on a partial store, and the command can be rerun after a kill.

mod backup;
mod error;
mod log_copy;
mod peer_probe;
mod target;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use daemon::command::print_line;
use raft_rules::TakeOverRefusalReason;
use store_dir::{LockedStoreDir, OpenPurpose, OverlayDisk, RestoreSource, WritableStoreDir, decide, marker};

pub(crate) use self::backup::PROGRESS_INTERVAL;
use self::backup::{Backup, BackupPart, LOG_DIR};
use self::error::BackupError;
use self::log_copy::LogCopy;
use self::peer_probe::PeerProbe;
use self::target::RestoreTarget;
use crate::cli::forced_recovery::{
    OWN_OFFSETS_WARNING, RecoveryError, RecoveryOptions, check_blocking, describe, recover_blocking,
};
use crate::server::broker::StartParams;
use crate::store_config::store_config;

#[derive(Debug, Clone, Copy)]
pub(crate) struct RestoreOptions<'a> {
    /// The directory of the backups; `None` empties the stores.
    pub(crate) backup: Option<&'a Path>,
    /// Whether an existing store may be deleted.
    pub(crate) replace: bool,
    /// The directories outside the stores whose logs may be deleted.
    pub(crate) deleted_logs: &'a [PathBuf],
    /// Whether the corrupt entries of a replica's backup are discarded.
    pub(crate) salvage: bool,
    pub(crate) dry_run: bool,
}

struct BrokerRestore<'a> {
    start: &'a StartParams,
    name: String,
    target: RestoreTarget,
    backup: Option<Backup>,
    /// Whether the printed plan deletes a store.
    replaces_store: bool,
}

pub(crate) fn run(starts: &[StartParams], options: RestoreOptions<'_>) -> Result<(), BackupError> {
    print_line("Plan:");
    let (all, stores): (Vec<BrokerRestore<'_>>, Vec<LockedStoreDir>) =
        starts.iter().map(|start| plan(start, options)).collect::<Result<_, _>>()?;
    check_paths(&all)?;
    if options.backup.is_some() {
        print_line(OWN_OFFSETS_WARNING);
    }
    // Verify in advance only if there is a store to protect; otherwise the copy verifies the checksums.
    let protects_store = all.iter().any(|restore| restore.replaces_store);
    if options.dry_run || protects_store {
        all.iter().try_for_each(|restore| restore.verify(BackupPart::SmallFiles))?;
    }
    all.iter().try_for_each(BrokerRestore::check_members)?;
    if options.dry_run {
        all.iter().try_for_each(|restore| restore.verify(BackupPart::Log))?;
        print_line("All checks have passed. Nothing was changed.");
        return Ok(());
    }
    let writable_dir = all
        .iter()
        .zip(stores)
        .map(|(restore, store)| restore.target.take_ownership(store, purpose(restore.replaces_store)));
    let mut writable_dir: Vec<WritableStoreDir> = writable_dir.collect::<Result<_, _>>()?;
    let mut copies = Vec::from_iter(all.iter().map(|_| None));
    if protects_store {
        let bytes = all.iter().flat_map(|restore| &restore.backup).map(Backup::bytes).sum();
        for ((restore, writable_dir), copy) in all.iter().zip(&mut writable_dir).zip(&mut copies) {
            *copy = restore.verify_log(writable_dir, bytes)?;
        }
        // Check again: the verification may have taken hours.
        all.iter().try_for_each(BrokerRestore::check_members)?;
    }
    for ((restore, writable_dir), copy) in all.iter().zip(&mut writable_dir).zip(copies) {
        restore.write(writable_dir, copy, options)?;
    }
    all.iter()
        .zip(&writable_dir)
        .try_for_each(|(restore, writable_dir)| restore.target.finish(writable_dir))?;
    print_line(match options.backup {
        Some(_) => {
            "Done. Start this broker. When it serves, run mqbroker restore --rejoin for its other replicas or its slaves."
        }
        None if starts.iter().any(|start| start.config.raft.enabled) => {
            "Done. Start this broker: it joins and copies the log by itself, unless it is a standby. Add a standby after its start, with \
             mqadmin addReplica --standby."
        }
        None => "Done. Start this broker: it joins and copies the log by itself.",
    });
    Ok(())
}

fn purpose(replace: bool) -> OpenPurpose<'static> {
    OpenPurpose::Restore(RestoreSource::Backup { replace })
}

/// Locks and checks one store, and prints what will happen to it.
fn plan<'a>(
    start: &'a StartParams,
    options: RestoreOptions<'_>,
) -> Result<(BrokerRestore<'a>, LockedStoreDir), BackupError> {
    let config = &start.config;
    let name = config.identity().broker.to_string();
    let store = LockedStoreDir::lock(&start.disk, store_config(config))?;
    // Assume --replace here, so that the operator is told to add it only once the other checks pass.
    let plan = decide(store.facts(), purpose(true))?;
    let (target, replaces_store) =
        (RestoreTarget::open(config, &plan, options.deleted_logs)?, plan.replaces_store);
    let (root, peers) = (target.directories(), PeerProbe::new(start)?);
    let Some(directory) = options.backup else {
        if !config.raft.enabled && !config.is_slave() {
            return Err(BackupError::RejoinMaster { name });
        }
        let (leader, restored) = peers.serving_leader()?;
        // A Raft group's generation rises with each restore. A slave's store has none, so any restore of its master counts.
        if replaces_store && restored <= store.facts().generation {
            return Err(BackupError::NotRestored { name, leader });
        }
        let copied = if config.raft.enabled { "the log" } else { "the newest log file" };
        print_line(&format!("  {name}: delete the store {root}; the broker will copy {copied} of {leader}"));
        return Ok((BrokerRestore { start, name, target, backup: None, replaces_store }, store));
    };
    let backup = Backup::open(directory, config, options.salvage)?;
    if decide(store.facts(), purpose(options.replace))?.replaces_store {
        print_line(&format!("  {name}: DELETE the store {root}, with everything stored after the backup"));
    }
    target.check_space(backup.bytes_on_disk)?;
    match peers.registered() {
        Ok(addresses) if addresses.is_empty() => {}
        Ok(addresses) => {
            let addresses = Vec::from_iter(addresses.into_values()).join(", ");
            return Err(BackupError::StillRegistered { name, addresses });
        }
        Err(error) => {
            print_line(&format!("  {name}: make sure that all its other processes are stopped; {error}"))
        }
    }
    let then = if config.raft.enabled { ", and start a new Raft group" } else { "" };
    print_line(&format!(
        "  {name}: copy {}, made at {}, to {root}{then}",
        backup.directory.display(),
        backup.created_at
    ));
    let unless = if config.raft.enabled {
        ", unless updateBrokerConfig had set a longer time before the backup"
    } else {
        ""
    };
    let unread = if config.keeps_unread() { "; unread ones stay while the disk has space" } else { "" };
    print_line(&format!(
        "  {name}: after the start, messages older than fileReservedTime={} hours expire{unless}{unread}",
        config.value("fileReservedTime").unwrap_or_default()
    ));
    if ["authenticationEnabled", "aclEnable"].iter().any(|key| config.value(key).as_deref() == Some("true")) {
        print_line(&format!(
            "  {name}: WARNING: users, passwords and permissions return to those of the backup, so replaced passwords work again, and \
             newer ones do not. After the start, log in as an administrator from the backup, and repeat the changes with mqadmin updateUser \
             and deleteUser, first for the brokers' own user"
        ));
    }
    if config.tiered.is_configured() {
        print_line(&format!(
            "  {name}: at the original location it resumes uploading to the object store; elsewhere it only reads until mqadmin takeOverTiered"
        ));
    }
    Ok((BrokerRestore { start, name, target, backup: Some(backup), replaces_store }, store))
}

/// Refuses to empty a directory that contains another store, a backup, a configuration file or tiered objects.
fn check_paths(all: &[BrokerRestore<'_>]) -> Result<(), BackupError> {
    for (index, BrokerRestore { target, .. }) in all.iter().enumerate() {
        for (other_index, other) in all.iter().enumerate() {
            let objects =
                Some(Path::new(&other.start.config.tiered.directory)).filter(|path| *path != Path::new(""));
            let backup = other.backup.as_ref().map(|backup| backup.directory.as_path());
            let store = [other.target.root.as_path(), other.target.log.as_path()];
            let store = store.into_iter().filter(|_| index != other_index);
            let protected = [other.start.config_file.as_deref(), backup, objects].into_iter().flatten();
            protected.chain(store).try_for_each(|path| target.check_outside(path))?;
        }
    }
    Ok(())
}

impl BrokerRestore<'_> {
    /// Fails if a member listed in a replica's backup still runs. It contacts the members directly, because name servers do not
    /// list standbys or refused replicas.
    fn check_members(&self) -> Result<(), BackupError> {
        let replica_backup =
            self.backup.as_ref().filter(|backup| backup.directory.join(marker::RAFT).exists());
        let Some(Backup { directory, .. }) = replica_backup.filter(|_| self.start.config.raft.enabled) else {
            return Ok(());
        };
        // Run the checks of `--beginNewGroup` on the backup itself, through an overlay that keeps all writes in memory.
        let mut start = self.start.clone();
        start.disk = Arc::new(OverlayDisk::new(&self.start.disk, UNIX_EPOCH));
        start.config.store.root_dir = directory.display().to_string();
        start.config.store.commit_log_dir = directory.join(LOG_DIR).display().to_string();
        let member = match check_blocking(&start) {
            Err(RecoveryError::Refused {
                reason: TakeOverRefusalReason::BackupWithLiveMember { node },
                ..
            }) => {
                format!("n{node}")
            }
            Err(RecoveryError::LeaderAlive { address, .. }) => address,
            result => return Ok(result?),
        };
        Err(BackupError::MemberRunning { name: self.name.clone(), member })
    }

    fn verify(&self, part: BackupPart) -> Result<(), BackupError> {
        self.backup.iter().try_for_each(|backup| backup.verify(&self.name, part))
    }

    /// Verifies the backup's log while the store is intact. The same pass copies it, if the disk has free space for all
    /// backups' `bytes`.
    fn verify_log(
        &self,
        writable_dir: &mut WritableStoreDir,
        bytes: u64,
    ) -> Result<Option<LogCopy>, BackupError> {
        let Self { start, name, target, backup: Some(backup), .. } = self else { return Ok(None) };
        if target.has_space_for_copy(&start.config, bytes) {
            match LogCopy::create(start, backup, target, writable_dir) {
                // A quota does not show in the free space.
                Err(BackupError::Disk(error)) if error.is_full() => {}
                copy => return copy.map(Some),
            }
        }
        print_line(&format!(
            "{name}: the disk has too little free space for a second log, so the backup is read once more for the copy"
        ));
        self.verify(BackupPart::Log).map(|()| None)
    }

    /// Replaces the store. `copy` is the backup's log, if that is copied already.
    fn write(
        &self,
        writable_dir: &mut WritableStoreDir,
        copy: Option<LogCopy>,
        options: RestoreOptions<'_>,
    ) -> Result<(), BackupError> {
        let Self { start, name, target, backup, .. } = self;
        print_line(&format!("{name}: emptying {}", target.directories()));
        writable_dir.start_restore()?;
        let Some(backup) = backup else { return Ok(()) };
        let step = format!("{name}: copying");
        backup.read(
            &step,
            BackupPart::SmallFiles,
            &mut |file| target.create(writable_dir, file).map(Some),
            &mut |_| {},
        )?;
        let copy = copy.map_or_else(|| LogCopy::create(start, backup, target, writable_dir), Ok)?;
        let is_copy_checked = copy.install(writable_dir)?;
        if start.config.tiered.is_configured() {
            // Without this marker, tiered storage would treat the store as a copy from an unknown site.
            writable_dir.add_marker(marker::TIERED_ORIGIN, b"restored\n")?;
        }
        if start.config.raft.enabled {
            let recovery_options = RecoveryOptions { salvage: options.salvage, ..RecoveryOptions::default() };
            let report = match recover_blocking(start, writable_dir, recovery_options, is_copy_checked) {
                Err(RecoveryError::Refused { .. } | RecoveryError::LeaderAlive { .. }) => {
                    return Err(BackupError::OtherReplicasRunning { name: name.clone() });
                }
                report => report?,
            };
            print_line(&format!("{name}: the new group starts with {} entries", report.recovered.entries));
            describe(start, &report).iter().skip(1).for_each(|line| print_line(&format!("{name}: {line}")));
        }
        Ok(())
    }
}
