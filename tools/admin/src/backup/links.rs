//! Takes unchanged segments from earlier backups, by hard link (docs/adr/0045).
//!
//! Always true: a link stays only if the store still has the version of the file that was copied, and the linked file has just been
//! read and matches the checksum of that copy.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use diagnostics::BULK_READ_BYTES;
use ring::digest::{Context, SHA256};

use super::copy::checksum_line;
use super::log_copy::{DIRECTORY, name, name_in_backup};
use super::source::Source;
use super::sources::{FileVersion, Segment, Sources};

/// The result of [`link_unchanged`].
#[derive(Default)]
pub(super) struct Links {
    /// The linked segments, by their first offset.
    pub(super) segments: BTreeMap<u64, Segment>,
    /// What is wrong with each file of an earlier backup that was not linked because it is corrupt.
    pub(super) defects: Vec<String>,
}

/// Links segments that end at or before `end` into `target`. `earlier` has the newest backup last.
pub(super) async fn link_unchanged(
    source: &Source<'_>,
    earlier: &[PathBuf],
    target: &Path,
    end: u64,
) -> io::Result<Links> {
    let shares_disk = fs::metadata(target)?.dev() == fs::metadata(&source.log_directory)?.dev();
    let mut links = Links::default();
    for (start, (path, segment)) in unchanged(source, earlier, end) {
        let name = name_in_backup(start);
        let link = target.join(&name);
        // The segment is copied if the file system has no links, or the earlier backup is on another one.
        if fs::hard_link(&path, &link).is_err() {
            continue;
        }
        let defect = match digest(&link, shares_disk.then_some(source))
            .await
            .map(|digest| checksum_line(digest, &name))
        {
            Ok(line) if line == segment.checksum_line => {
                links.segments.insert(start, segment);
                continue;
            }
            Ok(_) => "does not match its checksum".to_owned(),
            Err(error) => format!("cannot be read ({error})"),
        };
        links.defects.push(format!("{} {defect}", path.display()));
        fs::remove_file(&link)?;
    }
    Ok(links)
}

/// The newest copy of each segment that has not changed in the store since it was copied.
fn unchanged(source: &Source<'_>, earlier: &[PathBuf], end: u64) -> BTreeMap<u64, (PathBuf, Segment)> {
    let mut found = BTreeMap::new();
    // A symbolic link could lead into a store.
    for backup in earlier.iter().filter(|backup| !backup.join(DIRECTORY).is_symlink()) {
        let Some(sources) = Sources::read(backup, &source.owner) else { continue };
        for (start, segment) in sources.segments {
            let live = fs::metadata(source.log_directory.join(name(start))).ok();
            let Some(version) = live.as_ref().and_then(FileVersion::of) else { continue };
            let path = backup.join(name_in_backup(start));
            let is_file = fs::symlink_metadata(&path).is_ok_and(|file| file.is_file());
            if is_file && segment.source == Some(version) && start + version.bytes <= end {
                found.insert(start, (path, segment));
            }
        }
    }
    found
}

/// Reads a whole file, within the budget for bulk reads of the broker that uses the same disk.
async fn digest(path: &Path, mut broker: Option<&Source<'_>>) -> io::Result<Context> {
    let mut file = File::open(path)?;
    let mut digest = Context::new(&SHA256);
    let mut buffer = vec![0; BULK_READ_BYTES];
    while let count @ 1.. = file.read(&mut buffer)? {
        digest.update(&buffer[..count]);
        if let Some(source) = broker
            && !source.reserve_bulk_read().await
        {
            broker = None;
        }
    }
    Ok(digest)
}
