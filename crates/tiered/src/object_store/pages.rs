//! Reads, edits and compares the catalog's [`ObjectList`]s. Their older objects are listed in *pages*, which are stored
//! in the bucket; the newest are in the inline *tail*.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use futures_util::{StreamExt, stream};

use crate::catalog::SegmentObject;
use crate::error::TieredError;
use crate::grace;
use crate::object_list::{
    ListPage, ObjectList, PAGE_OBJECTS_MAX, PageOrTail, TAIL_MAX, TAIL_RETAINED, apply_edit,
};
use crate::object_store::{ObjectStore, READ_CONCURRENCY};

/// A change of a list of objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListEdit {
    /// The new objects. Each replaces the existing object of its segment, if any.
    pub chosen: Vec<SegmentObject>,
    /// The segments whose objects are removed, in ascending order.
    pub removed: Vec<u64>,
    /// The pages from now on, if they change.
    pub pages: Option<Vec<ListPage>>,
}

/// The difference between two object lists.
#[derive(Debug, Default)]
pub struct ListDiff {
    /// The objects that only the first list has, by segment.
    pub own: BTreeMap<u64, SegmentObject>,
    /// The objects that only the second list has, by segment.
    pub other: BTreeMap<u64, SegmentObject>,
    /// The pages of the first list that the bucket no longer has.
    lost: Vec<ListPage>,
}

impl ListDiff {
    /// Whether both lists come from the same log: where both have a segment, its objects have the same messages.
    pub fn is_same_log(&self) -> bool {
        self.missing(u64::MAX).is_empty()
    }

    /// The objects of the second list with messages that the first list never had. `end` is where the first list ends.
    pub fn missing(&self, end: u64) -> Vec<SegmentObject> {
        let is_missing = |object: &SegmentObject| {
            self.own.get(&object.segment).map_or(object.segment >= end, |own| !own.has_same_messages(object))
        };
        self.other.values().copied().filter(is_missing).collect()
    }
}

impl ObjectStore {
    /// The objects of a list that overlap `positions`.
    pub async fn objects_in_range(
        &self,
        list: &ObjectList,
        positions: Range<u64>,
    ) -> Result<Vec<SegmentObject>, TieredError> {
        let mut found = Vec::new();
        for part in list.pages_and_tail(positions.clone()) {
            let overlaps =
                |object: &&SegmentObject| positions.start < object.end && object.segment < positions.end;
            found.extend(self.load_listed_objects(&part).await?.iter().filter(overlaps));
        }
        Ok(found)
    }

    /// The object of a segment.
    pub async fn object_for_segment(
        &self,
        list: &ObjectList,
        segment: u64,
    ) -> Result<Option<SegmentObject>, TieredError> {
        Ok(self.objects_in_range(list, segment..segment.saturating_add(1)).await?.pop())
    }

    /// Finds an object in the bucket that was uploaded at one of these catalog revisions, and is not in `list`.
    pub async fn find_unreferenced(
        &self,
        list: &ObjectList,
        revisions: Range<u64>,
    ) -> Result<Option<SegmentObject>, TieredError> {
        let found = self.keys().await?.into_iter().filter_map(|key| SegmentObject::parse_key(&key));
        for object in found.filter(|object| revisions.contains(&object.revision)) {
            if self.object_for_segment(list, object.segment).await?.is_none_or(|own| own.id != object.id) {
                return Ok(Some(object));
            }
        }
        Ok(None)
    }

    pub(crate) async fn load_listed_objects(
        &self,
        part: &PageOrTail,
    ) -> Result<Arc<Vec<SegmentObject>>, TieredError> {
        match part {
            PageOrTail::Tail(tail) => Ok(Arc::clone(tail)),
            PageOrTail::Page(page) => self.load_page(page).await.map(Arc::new),
        }
    }

    async fn load_page(&self, page: &ListPage) -> Result<Vec<SegmentObject>, TieredError> {
        let block = self.download(&page.object(), &[page.block]).await?.remove(0);
        Ok(page.objects(&block, 0).collect())
    }

    /// Writes the pages that an edit changes, and moves an overlong tail to pages. Returns the edit to commit to the
    /// log. `ids` gives random numbers.
    pub async fn write_pages(
        &self,
        list: &ObjectList,
        revision: u64,
        ListEdit { chosen, mut removed, pages }: ListEdit,
        ids: &(dyn Fn() -> u64 + Sync),
    ) -> Result<ListEdit, TieredError> {
        let old = pages.unwrap_or_else(|| list.pages.to_vec());
        let old_end = old.last().map_or(0, |page| page.end);
        let (mut paged, mut chosen): (Vec<SegmentObject>, Vec<SegmentObject>) =
            chosen.into_iter().partition(|object| object.segment < old_end);
        let mut tail = list.tail.to_vec();
        apply_edit(&mut tail, &chosen, &removed);
        if tail.len() > TAIL_MAX {
            paged.extend(&tail[..tail.len() - TAIL_RETAINED]);
        }
        paged.sort_unstable_by_key(|object| object.segment);
        let (mut pages, mut rest) = (Vec::new(), &paged[..]);
        for nth in 0..old.len().max(1) {
            // A page covers the objects up to the start of the next page.
            let (page, next) = (old.get(nth), old.get(nth + 1).map_or(u64::MAX, |next| next.segment));
            let (new, later) = rest.split_at(rest.partition_point(|object| object.segment < next));
            rest = later;
            let mut objects = Vec::new();
            if let Some(page) = page {
                let first_removed = removed.get(removed.partition_point(|segment| *segment < page.segment));
                if new.is_empty() && first_removed.is_none_or(|segment| *segment >= page.end) {
                    pages.push(*page);
                    continue;
                }
                objects = self.load_page(page).await?;
            }
            apply_edit(&mut objects, new, &removed);
            for chunk in objects.chunks(PAGE_OBJECTS_MAX) {
                let (page, stored) = ListPage::encode(chunk, revision, ids());
                self.put_and_verify(&page.object().key(), stored.into()).await?;
                pages.push(page);
            }
        }
        let end = pages.last().map_or(0, |page| page.end).max(old_end);
        chosen.retain(|object| object.segment >= end);
        removed.retain(|segment| *segment >= end);
        Ok(ListEdit { chosen, removed, pages: (pages != *list.pages).then_some(pages) })
    }

    /// Compares two lists. Reads only the pages that they do not share.
    pub async fn diff(&self, own: &ObjectList, other: &ObjectList) -> Result<ListDiff, TieredError> {
        let by_segment = |object: &SegmentObject| (object.segment, *object);
        let mut diff = ListDiff {
            own: own.tail.iter().map(by_segment).collect(),
            other: other.tail.iter().map(by_segment).collect(),
            lost: Vec::new(),
        };
        for page in own.pages.iter().filter(|page| !other.pages.contains(page)) {
            match self.load_page(page).await {
                Err(error) if error.is_missing() => diff.lost.push(*page),
                objects => diff.own.extend(objects?.iter().map(by_segment)),
            }
        }
        for page in other.pages.iter().filter(|page| !own.pages.contains(page)) {
            diff.other.extend(self.load_page(page).await?.iter().map(by_segment));
        }
        let ListDiff { own, other, .. } = &mut diff;
        own.retain(|segment, object| other.get(segment) != Some(&*object) || other.remove(segment).is_none());
        Ok(diff)
    }

    /// The first segment that must be uploaded again: its page is lost, and no other list has its object. Only segments
    /// from `local_log_start` on count, because only those are still in the local log.
    pub async fn first_segment_to_reupload(
        &self,
        ListDiff { other, lost, .. }: &ListDiff,
        local_log_start: u64,
        segment_bytes: u64,
    ) -> Result<Option<u64>, TieredError> {
        let Some(last) = lost.last().filter(|page| page.end > local_log_start) else { return Ok(None) };
        let retained = grace::objects_in_saved_catalogs(self, last.end).await?;
        let first_in = |page: &ListPage| {
            (page.segment.max(local_log_start)..page.end).step_by(segment_bytes as usize).find(|segment| {
                let mut versions = retained.get(segment).into_iter().flatten().chain(other.get(segment));
                versions.all(|version| version.revision > page.revision)
            })
        };
        Ok(lost.iter().find_map(first_in))
    }

    /// The edit that repairs `list` after the other list's broker has deleted objects and pages from the bucket. Each
    /// deleted object is replaced by its largest surviving version, even one that awaits deletion, or else removed.
    /// Objects that still exist stay, and so do those from `local_log_start` on, which can be rebuilt from the log.
    pub async fn reconcile(
        &self,
        list: &ObjectList,
        local_log_start: u64,
        diff: &ListDiff,
        other_end: u64,
    ) -> Result<ListEdit, TieredError> {
        let ListDiff { own, other, lost } = diff;
        let own: Vec<SegmentObject> =
            own.range(..other_end.min(local_log_start)).map(|(_, object)| *object).collect();
        let checks =
            stream::iter(own).map(|object| async move { (object, self.check_exists(&object).await) });
        let (mut checks, mut missing) = (checks.buffered(READ_CONCURRENCY), Vec::new());
        while let Some((object, found)) = checks.next().await {
            match found {
                Err(error) if error.is_missing() => missing.push(object),
                found => found?,
            }
        }
        if missing.is_empty() && lost.is_empty() {
            return Ok(ListEdit::default());
        }
        let mut versions = grace::objects_in_saved_catalogs(self, u64::MAX).await?;
        for object in other.values() {
            versions.entry(object.segment).or_default().insert(0, *object);
        }
        let pages = list.pages.iter().copied().filter(|page| !lost.contains(page)).collect();
        let mut edit = ListEdit { pages: (!lost.is_empty()).then_some(pages), ..ListEdit::default() };
        for object in missing {
            let successors = versions.remove(&object.segment).unwrap_or_default();
            match self.largest_version(&object, &successors, other).await? {
                Some(successor) => edit.chosen.push(successor),
                None => edit.removed.push(object.segment),
            }
        }
        for page in lost {
            for (_, versions) in versions.range(page.segment..page.end) {
                edit.chosen.extend(self.largest_version(&versions[0], versions, other).await?);
            }
        }
        Ok(edit)
    }

    /// The largest version of `object` among the `candidates` that are in `chosen` or still in the bucket.
    async fn largest_version(
        &self,
        object: &SegmentObject,
        candidates: &[SegmentObject],
        chosen: &BTreeMap<u64, SegmentObject>,
    ) -> Result<Option<SegmentObject>, TieredError> {
        let mut versions: Vec<SegmentObject> =
            candidates.iter().copied().filter(|one| one.has_same_messages(object)).collect();
        versions.sort_by_key(|version| std::cmp::Reverse(version.bytes));
        for version in versions {
            if chosen.get(&version.segment) == Some(&version) {
                return Ok(Some(version));
            }
            match self.check_exists(&version).await {
                Err(error) if error.is_missing() => {}
                found => return found.map(|()| Some(version)),
            }
        }
        Ok(None)
    }
}
