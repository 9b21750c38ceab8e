//! The directory that `mqadmin backup` wrote for one broker name (docs/design/membership.md#backup-and-restore). It is only read.

use std::fs::{self, File, Metadata};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use daemon::command::print_line;
use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};
use serde::Deserialize;

use super::error::{BackupError, io_error};
use crate::config::{Config, parse_node_id};

pub(super) const DESCRIPTION_FILE: &str = "backup.json";
const CHECKSUM_FILE: &str = "SHA256SUMS";
/// The directory of the segments.
pub(super) const LOG_DIR: &str = "commitlog";
/// The extension of a backup whose source log was corrupt.
const CORRUPT_EXTENSION: &str = "damaged";
const BUFFER_BYTES: usize = 1 << 20;
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BackupDescription {
    broker_name: String,
    /// Absent in backups of release 0.3.0.
    cluster_name: Option<String>,
    /// Empty for a master without Raft.
    d_leger_self_id: String,
    began: String,
    commit_log_min_offset: u64,
    commit_log_max_offset: u64,
}

struct BackupFile {
    /// Relative to the backup.
    name: PathBuf,
    checksum: String,
    metadata: Metadata,
}

/// A subset of a backup's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BackupPart {
    Log,
    /// Everything except the commit log.
    SmallFiles,
}

/// Creates the destination for a file of the backup, given its relative name; `None` if the file is only verified.
type CreateFileFn<'a> = &'a mut dyn FnMut(&Path) -> Result<Option<(PathBuf, File)>, BackupError>;

pub(super) struct Backup {
    pub(super) directory: PathBuf,
    pub(super) created_at: String,
    pub(super) bytes_on_disk: u64,
    files: Vec<BackupFile>,
}

impl Backup {
    /// Finds this broker's backup, which is `parent` itself or a directory in it, and checks that it matches the configuration.
    /// A corrupt backup is accepted only if the restore `salvages`: it then discards the corrupt entries.
    pub(super) fn open(parent: &Path, config: &Config, salvages: bool) -> Result<Self, BackupError> {
        let name = config.identity().broker.to_string();
        if config.is_slave() {
            return Err(BackupError::Slave { name });
        }
        let candidates =
            [parent.join(&name), parent.join(format!("{name}.{CORRUPT_EXTENSION}")), parent.to_owned()];
        let mut directory = None;
        for candidate in candidates.into_iter().rev() {
            if candidate.join(DESCRIPTION_FILE).try_exists().map_err(io_error("read", &candidate))? {
                directory = Some(candidate);
            }
        }
        let path =
            directory.ok_or_else(|| BackupError::Missing { path: parent.to_owned(), name: name.clone() })?;
        if path.extension().is_some_and(|last| last == CORRUPT_EXTENSION)
            && !(salvages && config.raft.enabled)
        {
            return Err(BackupError::SourceCorrupt { path });
        }
        // Resolve symlinks: one may be inside the store, and would be deleted with it.
        let path = fs::canonicalize(&path).map_err(io_error("resolve", &path))?;
        let corrupt = |what| BackupError::Corrupt { path: path.clone(), what };
        let text = fs::read(path.join(DESCRIPTION_FILE)).map_err(io_error("read", &path))?;
        let description: BackupDescription =
            serde_json::from_slice(&text).map_err(|error| corrupt(format!("{DESCRIPTION_FILE}: {error}")))?;
        let files = read_file_list(&path).map_err(corrupt)?;
        let segments =
            || files.iter().filter(|file| file.name.starts_with(LOG_DIR)).map(|file| file.metadata.len());
        // The segments are listed last, so a truncated list is missing some of them.
        if segments().sum::<u64>()
            < description.commit_log_max_offset.saturating_sub(description.commit_log_min_offset)
        {
            return Err(corrupt(format!("a part of its log is missing, or {CHECKSUM_FILE} is truncated")));
        }
        let (node, segment_bytes) = (&description.d_leger_self_id, config.store.commit_log_segment.0);
        let number =
            |id: &str| parse_node_id(id).filter(|_| config.raft.enabled).map(|number| format!("n{number}"));
        let cluster = config.identity().cluster.to_string();
        for (key, found, configured) in [
            (
                "brokerClusterName",
                description.cluster_name.clone().unwrap_or_else(|| cluster.clone()),
                cluster,
            ),
            ("brokerName", description.broker_name.clone(), name),
            ("enableDLegerCommitLog", (!node.is_empty()).to_string(), config.raft.enabled.to_string()),
            (
                "dLegerSelfId",
                number(node).unwrap_or_default(),
                number(&config.raft.self_id).unwrap_or_default(),
            ),
            (
                "mappedFileSizeCommitLog",
                segments().max().unwrap_or(segment_bytes).to_string(),
                segment_bytes.to_string(),
            ),
        ] {
            if found != configured {
                return Err(BackupError::OtherBroker { path, key, found, configured });
            }
        }
        let bytes_on_disk = files.iter().map(|file| file.metadata.blocks() * 512).sum();
        Ok(Self { directory: path, created_at: description.began, bytes_on_disk, files })
    }

    /// The size of its files. A copy may need all of it, even if the backup's disk compresses them.
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.metadata.len()).sum()
    }

    /// Verifies the checksums of one part's files. `name` is the broker name, for the progress lines.
    pub(super) fn verify(&self, name: &str, part: BackupPart) -> Result<(), BackupError> {
        self.read(&format!("{name}: checking the backup"), part, &mut |_| Ok(None), &mut |_| {})
    }

    /// Like [`Self::verify`], but also copies the files. `on_read` receives the position range of each log chunk read.
    pub(super) fn read(
        &self,
        step: &str,
        part: BackupPart,
        create: CreateFileFn<'_>,
        on_read: &mut dyn FnMut(Range<u64>),
    ) -> Result<(), BackupError> {
        let total = self.bytes();
        if part == BackupPart::Log {
            print_line(&format!("{step}: {} files, {} MiB", self.files.len(), total >> 20));
        }
        let (mut done, mut reported_at) = (0, Instant::now());
        for file in
            self.files.iter().filter(|file| file.name.starts_with(LOG_DIR) == (part == BackupPart::Log))
        {
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                print_line(&format!("{step}: {} of {} MiB", done >> 20, total >> 20));
                reported_at = Instant::now();
            }
            self.read_file(file, create(&file.name)?, on_read)?;
            done += file.metadata.len();
        }
        Ok(())
    }

    fn read_file(
        &self,
        file: &BackupFile,
        copy: Option<(PathBuf, File)>,
        on_read: &mut dyn FnMut(Range<u64>),
    ) -> Result<(), BackupError> {
        let path = self.directory.join(&file.name);
        let source = File::open(&path).map_err(io_error("read", &path))?;
        let segment: Option<u64> =
            file.name.strip_prefix(LOG_DIR).ok().and_then(|name| name.to_str()?.parse().ok());
        let (mut buffer, zeros) = (vec![0; BUFFER_BYTES], vec![0; BUFFER_BYTES]);
        let (mut digest, mut at) = (Context::new(&SHA256), 0);
        while let count @ 1.. = source.read_at(&mut buffer, at).map_err(io_error("read", &path))? {
            digest.update(&buffer[..count]);
            // The unused end of the last segment stays a hole.
            if let Some((to, copy)) = copy.as_ref().filter(|_| buffer[..count] != zeros[..count]) {
                copy.write_all_at(&buffer[..count], at).map_err(io_error("write", to))?;
            }
            if let Some(start) = segment {
                on_read(start + at..start + at + count as u64);
            }
            at += count as u64;
        }
        if HEXLOWER.encode(digest.finish().as_ref()) != file.checksum {
            let what = format!("{} does not match its checksum", file.name.display());
            return Err(BackupError::Corrupt { path: self.directory.clone(), what });
        }
        let Some((to, copy)) = copy else { return Ok(()) };
        // Preserve the modification time: without Raft, segments expire by it.
        let closed = copy.set_len(at).and_then(|()| copy.set_modified(file.metadata.modified()?));
        closed.and_then(|()| copy.sync_all()).map_err(io_error("write", &to))
    }
}

/// The files that `SHA256SUMS` lists, or what is wrong with them.
fn read_file_list(directory: &Path) -> Result<Vec<BackupFile>, String> {
    let text = fs::read_to_string(directory.join(CHECKSUM_FILE))
        .map_err(|error| format!("{CHECKSUM_FILE}: {error}"))?;
    let file = |(index, line): (usize, &str)| {
        let is_inside =
            |name: &str| Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
        let parts = line.split_once("  ").filter(|(_, name)| is_inside(name));
        let (checksum, name) =
            parts.ok_or_else(|| format!("line {} of {CHECKSUM_FILE} is malformed", index + 1))?;
        let metadata = fs::metadata(directory.join(name)).map_err(|error| format!("{name}: {error}"))?;
        Ok(BackupFile { name: name.into(), checksum: checksum.to_owned(), metadata })
    };
    let files = text.lines().enumerate().map(file).collect::<Result<Vec<_>, String>>()?;
    let is_complete = files.iter().any(|file| file.name == Path::new(DESCRIPTION_FILE));
    if is_complete { Ok(files) } else { Err(format!("{CHECKSUM_FILE} is truncated")) }
}
