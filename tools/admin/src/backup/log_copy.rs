//! Copies a live commit log, which grows at its end and expires at its start.
//!
//! Invariant: the copied segments are contiguous. The copy never stops the broker from deleting a segment, because a
//! broker whose disk stays full deletes unexpired messages.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use disk::{RealDisk, Segments};

use super::file_copy::FileCopy;
use super::segment_sources::{BackupSegment, FileVersion};

pub(super) const LOG_DIRECTORY: &str = "commitlog";

pub(super) struct LogCopy {
    source: PathBuf,
    backup: PathBuf,
    /// The size of a segment; 0 until the source has one.
    segment_bytes: u64,
    /// The copied range is `start..end`.
    start: u64,
    end: u64,
    /// The segments before `end`, whether copied or linked.
    complete: BTreeMap<u64, BackupSegment>,
    /// The segments linked from earlier backups, including any after `end`.
    linked: BTreeMap<u64, BackupSegment>,
    /// The segment that holds `end`.
    last: Option<PartialSegment>,
}

struct PartialSegment {
    copy: FileCopy,
    /// The time of the segment's last write, which determines its expiry.
    modified: SystemTime,
    /// The source file's version when the copy started.
    source: Option<FileVersion>,
}

/// The start positions of the segments in a directory, in order.
pub(super) fn segment_starts(directory: &Path) -> io::Result<Vec<u64>> {
    let mut starts = Vec::new();
    for entry in fs::read_dir(directory)? {
        starts.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    starts.sort_unstable();
    Ok(starts)
}

pub(super) fn segment_name(start: u64) -> String {
    format!("{start:020}")
}

pub(super) fn segment_path_in_backup(start: u64) -> String {
    format!("{LOG_DIRECTORY}/{}", segment_name(start))
}

impl LogCopy {
    pub fn new(source: &Path, backup: &Path) -> io::Result<Self> {
        fs::create_dir(backup.join(LOG_DIRECTORY))?;
        let (source, backup) = (source.to_owned(), backup.to_owned());
        Ok(Self {
            source,
            backup,
            segment_bytes: 0,
            start: 0,
            end: 0,
            complete: BTreeMap::new(),
            linked: BTreeMap::new(),
            last: None,
        })
    }

    /// Registers the segments already linked into the backup. The copy skips those that are still unchanged when it
    /// reaches them.
    pub fn set_linked_segments(&mut self, linked: BTreeMap<u64, BackupSegment>) {
        self.linked = linked;
    }

    /// How many bytes `extend` will write.
    pub fn bytes_to_copy(&self, start: u64, end: u64) -> u64 {
        let from = start.max(self.end);
        let linked = self.linked.range(from..).filter_map(|(_, segment)| segment.source);
        end.saturating_sub(from + linked.map(|file| file.bytes).sum::<u64>())
    }

    pub fn range(&self) -> (u64, u64) {
        (self.start, self.end)
    }

    /// The start of the segment that holds a copied position.
    pub fn segment_start(&self, position: u64) -> u64 {
        position - position % self.segment_bytes
    }

    /// Extends the copy to cover `start..end`, or to the end of a linked segment that holds `end`. Returns false if
    /// retention deleted a segment before it was copied; the copy then starts later.
    pub fn extend(&mut self, start: u64, end: u64) -> anyhow::Result<bool> {
        self.discard_before(start)?;
        while self.end < end {
            let segment = self.last.as_ref().map_or(self.end, |last| self.end - last.copy.len);
            if !self.copy_segment(segment, end)? {
                let first = segment_starts(&self.source)?.first().copied().filter(|first| *first > segment);
                let path = self.source.join(segment_name(segment));
                self.discard_before(
                    first.with_context(|| format!("{} is missing or too short", path.display()))?,
                )?;
            }
        }
        Ok(self.start == start)
    }

    /// Copies the segment up to `end`; false if it was deleted. A broker truncates or overwrites a file only after
    /// unlinking or renaming it, so the path is checked after the read.
    fn copy_segment(&mut self, segment: u64, end: u64) -> anyhow::Result<bool> {
        let path = self.source.join(segment_name(segment));
        let mut file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            file => file.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let metadata = file.metadata()?;
        if self.segment_bytes == 0 {
            // If the file was unlinked or renamed since it was opened, it may already be truncated.
            if !path.exists() {
                return Ok(false);
            }
            ensure!(metadata.len() > 0, "{} is empty", path.display());
            self.segment_bytes = metadata.len();
        }
        let version = FileVersion::from_metadata(&metadata);
        if let Some(linked) = self.linked.get(&segment).filter(|linked| linked.source == version) {
            self.complete.insert(segment, linked.clone());
            self.end = segment + self.segment_bytes;
            return Ok(true);
        }
        self.linked.remove(&segment);
        let (mut copy, source) = match self.last.take() {
            Some(last) => (last.copy, last.source),
            None => (FileCopy::create(&self.backup, &segment_path_in_backup(segment))?, version),
        };
        let target_len = (end - segment).min(self.segment_bytes);
        file.seek(SeekFrom::Start(copy.len))?;
        copy.append(file.take(target_len - copy.len))?;
        self.end = segment + copy.len;
        let is_complete = copy.len == target_len && path.try_exists()?;
        if is_complete && copy.len == self.segment_bytes {
            let checksum_line = copy.finish(0, Some(metadata.modified()?))?;
            self.complete.insert(segment, BackupSegment { checksum_line, source });
        } else {
            self.last = Some(PartialSegment { copy, modified: metadata.modified()?, source });
        }
        Ok(is_complete)
    }

    fn discard_before(&mut self, start: u64) -> io::Result<()> {
        if start <= self.start {
            return Ok(());
        }
        let directory = self.backup.join(LOG_DIRECTORY);
        let expired: Vec<u64> =
            segment_starts(&directory)?.into_iter().filter(|segment| *segment < start).collect();
        expired.iter().try_for_each(|segment| fs::remove_file(directory.join(segment_name(*segment))))?;
        self.last.take_if(|last| self.end - last.copy.len < start);
        self.complete = self.complete.split_off(&start);
        self.linked = self.linked.split_off(&start);
        (self.start, self.end) = (self.start.max(start), self.end.max(start));
        Ok(())
    }

    /// Pads the last segment to its full size.
    pub fn finish(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.linked.range(self.end..).next().is_none(),
            "its log became shorter during the backup: try again"
        );
        if let Some(PartialSegment { copy, modified, .. }) = self.last.take() {
            let start = self.end - copy.len;
            let checksum_line = copy.finish(self.segment_bytes, Some(modified))?;
            self.complete.insert(start, BackupSegment { checksum_line, source: None });
        }
        Ok(())
    }

    pub fn complete_segments(&self) -> &BTreeMap<u64, BackupSegment> {
        &self.complete
    }

    pub fn linked_bytes(&self) -> u64 {
        self.linked.len() as u64 * self.segment_bytes
    }

    /// The start positions of the segments that were copied from the store, not linked.
    pub fn copied_starts(&self) -> Vec<u64> {
        self.complete.keys().copied().filter(|start| !self.linked.contains_key(start)).collect()
    }

    /// The positions of corrupt entries and records in one segment of the finished copy.
    pub fn find_corruption(&self, segment: u64) -> anyhow::Result<Vec<u64>> {
        let copy = Segments::open_only_copy(
            Arc::new(RealDisk),
            self.backup.join(LOG_DIRECTORY),
            self.segment_bytes,
        )?;
        Ok(store::find_corruption(&copy, segment..self.end.min(segment + self.segment_bytes))?)
    }

    pub fn recopy_segment(&mut self, segment: u64) -> anyhow::Result<()> {
        let (path, target_len) =
            (self.source.join(segment_name(segment)), self.segment_bytes.min(self.end - segment));
        let file = File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let metadata = file.metadata()?;
        let mut copy = FileCopy::create(&self.backup, &segment_path_in_backup(segment))?;
        copy.append(file.take(target_len))?;
        ensure!(
            copy.len == target_len && path.try_exists()?,
            "{} expired during the backup: try again",
            path.display()
        );
        let checksum_line = copy.finish(self.segment_bytes, Some(metadata.modified()?))?;
        let source = FileVersion::from_metadata(&metadata).filter(|_| target_len == self.segment_bytes);
        self.complete.insert(segment, BackupSegment { checksum_line, source });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn a_copy_that_retention_overtakes_continues_without_a_hole() {
        let (source, backup) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let path = |start| source.path().join(segment_name(start));
        for (start, content) in [(0, "aaaa"), (4, "bbbb"), (8, "cccc"), (12, "dddd"), (16, "eeee")] {
            fs::write(path(start), content).unwrap();
        }
        let mut log = LogCopy::new(source.path(), backup.path()).unwrap();
        assert!(log.extend(0, 6).unwrap());
        [0, 4].map(|start| fs::remove_file(path(start))).into_iter().for_each(Result::unwrap);
        assert!(!log.extend(0, 13).unwrap());
        assert!(log.extend(12, 18).unwrap());
        log.finish().unwrap();
        assert_eq!((log.range(), log.copied_starts()), ((12, 18), vec![12, 16]));
        let directory = backup.path().join(LOG_DIRECTORY);
        let content = |start| fs::read_to_string(directory.join(segment_name(start))).unwrap();
        assert_eq!(
            segment_starts(&directory).unwrap().into_iter().map(content).collect::<String>(),
            "ddddee\0\0"
        );
    }

    #[test]
    fn a_segment_that_is_replaced_after_it_was_linked_is_copied_and_the_shared_file_stays() {
        let [source, earlier, backup] = [(); 3].map(|()| TempDir::new().unwrap());
        [0, 4, 8]
            .into_iter()
            .for_each(|start| fs::write(source.path().join(segment_name(start)), "aaaa").unwrap());
        let mut first = LogCopy::new(source.path(), earlier.path()).unwrap();
        assert!(first.extend(0, 12).unwrap());
        let mut log = LogCopy::new(source.path(), backup.path()).unwrap();
        for name in [0, 4, 8].map(segment_path_in_backup) {
            fs::hard_link(earlier.path().join(&name), backup.path().join(&name)).unwrap();
        }
        log.set_linked_segments(first.complete_segments().clone());
        assert_eq!(log.bytes_to_copy(4, 14), 2);
        fs::write(source.path().join("new"), "bbbb").unwrap();
        fs::rename(source.path().join("new"), source.path().join(segment_name(8))).unwrap();

        assert!(log.extend(4, 12).unwrap());
        log.finish().unwrap();
        assert_eq!((log.linked_bytes(), log.copied_starts()), (4, vec![8]));
        assert_eq!(segment_starts(&backup.path().join(LOG_DIRECTORY)).unwrap(), [4, 8]);
        let content =
            |backup: &TempDir| fs::read_to_string(backup.path().join(segment_path_in_backup(8))).unwrap();
        assert_eq!([&earlier, &backup].map(content), ["aaaa", "bbbb"]);
    }

    #[test]
    fn a_segment_that_is_missing_between_others_is_an_error() {
        let (source, backup) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        [0, 8]
            .into_iter()
            .for_each(|start| fs::write(source.path().join(segment_name(start)), "aaaa").unwrap());
        assert!(LogCopy::new(source.path(), backup.path()).unwrap().extend(0, 12).is_err());
    }
}
