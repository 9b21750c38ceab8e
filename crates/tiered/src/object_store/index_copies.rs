//! Caches the indexes of the newest uploaded objects on the local disk, so that lookups need fewer requests. An object
//! holds one log segment, and ends with its index.
//!
//! Invariant: the copies stay within their limits, except that the newest object always has a copy. At startup an empty
//! directory means that nothing was uploaded.

use std::collections::HashSet;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use disk::{Disk, OpenMode};

use crate::catalog::SegmentObject;
use crate::error::TieredError;
use crate::object_list::ObjectList;
use crate::object_store::{ObjectStore, REQUEST_BYTES_MAX};

/// The copies take at most this share of their disk.
const PERCENT_MAX: u64 = 5;
/// The most copies after an eviction. Copies of newly uploaded objects may exceed it until the next one.
const FILES_MAX: usize = 100_000;
const FILE_BLOCK_BYTES: u64 = 4 << 10;

/// The object list that [`ObjectStore::copy_indexes`] last processed.
#[derive(Debug)]
pub struct IndexCopyState {
    list: ObjectList,
    /// The space left for more copies.
    spare_bytes: u64,
}

impl ObjectStore {
    /// Caches the indexes of the newest objects on the local disk, and evicts all others. Downloads the missing ones if
    /// `has_space`, and skips objects that the bucket has lost. If the list has only grown since `last`, only its new
    /// objects are processed. `list` is the catalog's at `catalog_revision`, which grows with each change of the objects.
    pub async fn copy_indexes(
        &self,
        list: ObjectList,
        catalog_revision: u64,
        last: Option<IndexCopyState>,
        has_space: bool,
    ) -> Result<IndexCopyState, TieredError> {
        let Some((disk, directory)) = &self.local else { return Ok(IndexCopyState { list, spare_bytes: 0 }) };
        let added = last.and_then(|last| {
            let added = list.appended_objects(&last.list)?;
            Some((added.to_vec(), last.spare_bytes.checked_sub(added.iter().map(index_bytes).sum())?))
        });
        let (missing, spare_bytes) = match added {
            Some(added) => added,
            None => self.evict_old_indexes(&**disk, directory, &list).await?,
        };
        let unfinished = directory.join("unfinished");
        for object in missing.iter().take(if has_space { usize::MAX } else { 0 }) {
            let copy = async {
                let file = disk.open(&unfinished, OpenMode::CreateNew)?;
                for from in (object.index_at..object.bytes).step_by(REQUEST_BYTES_MAX as usize) {
                    let bytes = self.get(object, from..object.bytes.min(from + REQUEST_BYTES_MAX)).await?;
                    file.write_at(from - object.index_at, &bytes)?;
                }
                Ok::<_, TieredError>(disk.rename(&unfinished, &directory.join(object.name()))?)
            };
            match copy.await {
                Err(error) if error.is_missing() => disk.remove(&unfinished)?,
                copied => copied?,
            }
        }
        self.first_uncached_revision.store(catalog_revision, Relaxed);
        Ok(IndexCopyState { list, spare_bytes })
    }

    /// Removes all copies but those of the newest objects. Returns the newest objects without a copy, and the space
    /// left once they have one.
    async fn evict_old_indexes(
        &self,
        disk: &dyn Disk,
        directory: &Path,
        list: &ObjectList,
    ) -> Result<(Vec<SegmentObject>, u64), TieredError> {
        disk.create_dir_all_unsynced(directory)?;
        let bytes_max = disk.space(directory)?.total / 100 * PERCENT_MAX;
        let (mut newest, mut bytes) = (Vec::new(), 0);
        'pages_and_tail: for part in list.pages_and_tail(0..u64::MAX).iter().rev() {
            for object in self.load_listed_objects(part).await?.iter().rev() {
                // A tenth is left for the next uploads.
                if !newest.is_empty()
                    && (bytes + index_bytes(object) > bytes_max / 10 * 9 || newest.len() == FILES_MAX)
                {
                    break 'pages_and_tail;
                }
                bytes += index_bytes(object);
                newest.push(*object);
            }
        }
        self.first_cached_segment.store(newest.last().map_or(0, |object| object.segment), Relaxed);
        let mut missing: HashSet<String> = newest.iter().map(SegmentObject::name).collect();
        for entry in disk.list(directory)? {
            if !missing.remove(&entry.name) {
                disk.remove(&directory.join(entry.name))?;
            }
        }
        newest.retain(|object| missing.contains(&object.name()));
        Ok((newest, bytes_max.saturating_sub(bytes)))
    }
}

fn index_bytes(object: &SegmentObject) -> u64 {
    (object.bytes - object.index_at).next_multiple_of(FILE_BLOCK_BYTES)
}
