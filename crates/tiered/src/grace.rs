//! Garbage collection of objects, with a grace period. Before objects are removed, the catalog that lists them is saved
//! under `removed/` as a *manifest* (a snapshot of the metadata), where it stays for that period. A catalog lists its
//! older objects in *pages*, which are collected too. Its *revision* grows with each change of the objects.
//!
//! Invariant: an object is deleted only if neither the catalog nor a saved catalog lists it, in two successive
//! collections. By then the log entry that removed it is durable, and no read uses it.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::catalog::{Catalog, PAGES, SEGMENTS, SegmentObject};
use crate::error::TieredError;
use crate::manifest::{ManifestName, TieredManifest};
use crate::object_list::{ObjectList, PageOrTail};
use crate::object_store::ObjectStore;

const REMOVED: &str = "removed";

/// The segment's log position, the revision and the id of an object or a page, and whether it is a page.
type ObjectId = (u64, u64, u64, bool);

/// Saves a manifest, so that its objects stay for the grace period from this time on.
pub async fn retain_for_grace_period(
    objects: &ObjectStore,
    manifest: TieredManifest,
    now_ms: i64,
) -> Result<(), TieredError> {
    let key = format!("{REMOVED}/{now_ms:020}-{}", ManifestName::for_catalog(&manifest.catalog));
    let written = manifest.write_to_key(objects, &key).await;
    if written.is_err() {
        // An unreadable saved catalog would block all deletions.
        let _reported_by_the_next_collection = objects.delete(&key).await;
    }
    written.map(drop)
}

/// The times and the keys of the saved catalogs, oldest first.
async fn list_saved(objects: &ObjectStore) -> Result<Vec<(i64, String)>, TieredError> {
    let parse = |key: String| {
        let ms = key.strip_prefix(REMOVED)?.strip_prefix('/')?.split_once('-')?.0.parse().ok()?;
        Some((ms, key))
    };
    Ok(objects.list(REMOVED).await?.into_iter().filter_map(parse).collect())
}

/// The objects before a position that the saved catalogs list, by segment, newest catalog first.
pub(crate) async fn objects_in_saved_catalogs(
    objects: &ObjectStore,
    before: u64,
) -> Result<BTreeMap<u64, Vec<SegmentObject>>, TieredError> {
    let (mut versions, mut read) = (BTreeMap::<u64, Vec<SegmentObject>>::new(), HashSet::new());
    for (_, key) in list_saved(objects).await?.into_iter().rev() {
        let list = TieredManifest::read_from_key(objects, &key).await?.catalog.objects;
        for part in list.pages_and_tail(0..before) {
            if matches!(&part, PageOrTail::Page(page) if !read.insert((page.id, page.end))) {
                continue;
            }
            for object in
                objects.load_listed_objects(&part).await?.iter().filter(|object| object.segment < before)
            {
                let known = versions.entry(object.segment).or_default();
                if !known.contains(object) {
                    known.push(*object);
                }
            }
        }
    }
    Ok(versions)
}

/// Deletes unreferenced objects. Remembers those that the last collection found.
#[derive(Debug, Clone, Default)]
pub struct GarbageCollector {
    names: BTreeSet<ObjectId>,
}

impl GarbageCollector {
    /// Deletes the catalogs saved up to `saved_until_ms`, and whatever both this collection and the last found to be
    /// garbage. `published` is the newest manifest's revision: a replaced object or page stays until that lists its successor.
    pub async fn collect(
        &self,
        objects: &ObjectStore,
        catalog: &Catalog,
        published: u64,
        saved_until_ms: i64,
    ) -> Result<Self, TieredError> {
        let (expired, retained): (Vec<_>, Vec<_>) =
            list_saved(objects).await?.into_iter().partition(|(ms, _)| *ms <= saved_until_ms);
        // List even if the catalog is unchanged: an abandoned upload may have completed since.
        let mut names = unreferenced(objects, catalog, published, &retained).await?;
        for (_, key) in &expired {
            objects.delete(key).await?;
        }
        for name @ (segment, revision, id, is_page) in &self.names {
            if names.remove(name) {
                let object = SegmentObject {
                    is_page: *is_page,
                    ..SegmentObject::new(*segment..*segment, *revision, *id)
                };
                objects.delete(&object.key()).await?;
            }
        }
        Ok(Self { names })
    }
}

/// How many objects would be deleted if the grace period ended for the catalogs saved up to `saved_until_ms`.
pub async fn count_expiring(
    objects: &ObjectStore,
    catalog: &Catalog,
    saved_until_ms: i64,
) -> Result<usize, TieredError> {
    let mut retained = list_saved(objects).await?;
    retained.retain(|(ms, _)| *ms > saved_until_ms);
    let names = unreferenced(objects, catalog, catalog.revision, &retained).await?;
    Ok(names.iter().filter(|(.., is_page)| !is_page).count())
}

/// The objects and pages in the bucket that neither the catalog nor a `retained` catalog lists.
async fn unreferenced(
    objects: &ObjectStore,
    catalog: &Catalog,
    published: u64,
    retained: &[(i64, String)],
) -> Result<BTreeSet<ObjectId>, TieredError> {
    let mut names: BTreeSet<ObjectId> = BTreeSet::new();
    // Pages are collected only while the newest manifest is current, because an older one may still need them.
    for directory in [SEGMENTS, PAGES].into_iter().take(1 + usize::from(published == catalog.revision)) {
        let found =
            objects.list(directory).await?.into_iter().filter_map(|key| SegmentObject::parse_key(&key));
        // An object of the current or a later revision may still be committed.
        names.extend(found.filter(|object| object.revision < catalog.revision).map(|one| id_of(&one)));
    }
    let mut read = HashSet::new();
    exclude_referenced(objects, &catalog.objects, published, &mut read, &mut names).await?;
    for (_, key) in retained {
        if !names.is_empty() {
            let list = TieredManifest::read_from_key(objects, key).await?.catalog.objects;
            exclude_referenced(objects, &list, u64::MAX, &mut read, &mut names).await?;
        }
    }
    Ok(names)
}

/// Removes from `names` whatever `list` references, and the predecessors of its objects from revision `published` on.
/// `read` holds the pages already processed.
async fn exclude_referenced(
    objects: &ObjectStore,
    list: &ObjectList,
    published: u64,
    read: &mut HashSet<(u64, u64)>,
    names: &mut BTreeSet<ObjectId>,
) -> Result<(), TieredError> {
    let from = |segment: u64| (segment, 0, 0, false);
    for part in list.pages_and_tail(0..u64::MAX) {
        if let PageOrTail::Page(page) = &part {
            names.remove(&id_of(&page.object()));
            let has_any = names.range(from(page.segment)..from(page.end)).next().is_some();
            if !has_any || !read.insert((page.id, page.end)) {
                continue;
            }
        }
        for object in objects.load_listed_objects(&part).await?.iter() {
            names.remove(&id_of(object));
            if object.revision >= published {
                let all: Vec<ObjectId> =
                    names.range(from(object.segment)..from(object.end)).copied().collect();
                all.iter().for_each(|name| _ = names.remove(name));
            }
        }
    }
    Ok(())
}

fn id_of(object: &SegmentObject) -> ObjectId {
    (object.segment, object.revision, object.id, object.is_page)
}
