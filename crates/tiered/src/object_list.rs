//! The catalog's list of objects. Only the newest objects, the *tail*, are inline. The others are listed in *pages*,
//! which are stored in the bucket.
//!
//! Invariant: a page never changes, and the list has its checksum. A list without pages is encoded as in release 0.3.0.
//! That release cannot decode a list with pages, so it cannot mistake their objects for garbage.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::block::{Block, BlockHandle, BlockWriter};
use crate::catalog::SegmentObject;

/// A longer tail is moved to pages.
pub(crate) const TAIL_MAX: usize = 1_280;
/// How many objects stay in the tail when it is moved to pages: most reads are for the newest.
pub(crate) const TAIL_RETAINED: usize = 256;
/// The most objects in a page. With a million objects, pages and tail together have at most 1,525 entries.
pub(crate) const PAGE_OBJECTS_MAX: usize = 4_096;

/// The objects of a catalog, by segment. Cheap to clone, so that readers keep it without a lock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObjectList {
    pub(crate) pages: Arc<Vec<ListPage>>,
    /// The objects after the last page.
    pub(crate) tail: Arc<Vec<SegmentObject>>,
}

/// A block in the bucket that lists objects. This is a stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPage {
    /// Where the segment of its first object begins.
    pub(crate) segment: u64,
    /// Objects from this position on are ignored, because of a truncation.
    pub(crate) end: u64,
    /// The catalog's revision when the page was written. With the random `id`, it makes the page's key unique.
    pub(crate) revision: u64,
    pub(crate) id: u64,
    pub(crate) block: BlockHandle,
    /// The number of its objects, and their size.
    count: u64,
    bytes: u64,
    /// The earliest and latest store times in its objects.
    pub(crate) first_ms: i64,
    pub(crate) last_ms: i64,
}

#[derive(Debug, Clone)]
pub(crate) enum PageOrTail {
    Page(ListPage),
    Tail(Arc<Vec<SegmentObject>>),
}

impl ObjectList {
    /// The number of objects.
    pub fn count(&self) -> u64 {
        self.pages.iter().map(|page| page.count).sum::<u64>() + self.tail.len() as u64
    }

    /// The total size of the objects.
    pub fn bytes(&self) -> u64 {
        self.pages.iter().map(|page| page.bytes).chain(self.tail.iter().map(|object| object.bytes)).sum()
    }

    /// The log position of the first object.
    pub fn start(&self) -> Option<u64> {
        self.pages.first().map(|page| page.segment).or_else(|| Some(self.tail.first()?.segment))
    }

    /// The store time of the oldest message.
    pub fn first_ms(&self) -> Option<i64> {
        let page_times = self.pages.iter().map(|page| page.first_ms);
        page_times.chain(self.tail.iter().map(|object| object.first_ms)).find(|first_ms| *first_ms > 0)
    }

    /// The last object, or else the last page. If a bucket contains it, this list describes that bucket.
    pub fn last(&self) -> Option<SegmentObject> {
        self.tail.last().copied().or_else(|| self.pages.last().map(ListPage::object))
    }

    /// Whether some of the objects are in pages.
    pub fn has_pages(&self) -> bool {
        !self.pages.is_empty()
    }

    /// Whether the next change would move objects to pages.
    pub fn is_tail_too_long(&self) -> bool {
        self.tail.len() > TAIL_MAX
    }

    /// The objects appended since `earlier`; `None` if anything else has changed.
    pub(crate) fn appended_objects(&self, earlier: &Self) -> Option<&[SegmentObject]> {
        self.tail.strip_prefix(earlier.tail.as_slice()).filter(|_| self.pages == earlier.pages)
    }

    /// The tail has the objects from this position on.
    pub(crate) fn pages_end(&self) -> u64 {
        self.pages.last().map_or(0, |page| page.end)
    }

    /// The pages that may list objects of these log positions, oldest first, and then the tail.
    pub(crate) fn pages_and_tail(&self, positions: Range<u64>) -> Vec<PageOrTail> {
        let pages =
            self.pages.iter().filter(|page| positions.start < page.end && page.segment < positions.end);
        pages.copied().map(PageOrTail::Page).chain([PageOrTail::Tail(Arc::clone(&self.tail))]).collect()
    }

    /// Removes the objects from a position on.
    pub(crate) fn truncate(&mut self, end: u64) {
        Arc::make_mut(&mut self.tail).retain(|object| object.segment < end);
        let pages = Arc::make_mut(&mut self.pages);
        pages.retain(|page| page.segment < end);
        pages.iter_mut().for_each(|page| page.end = page.end.min(end));
    }
}

/// Removes the `removed` segments from a sorted list, and inserts or replaces the `chosen` objects. `removed` must be
/// sorted.
pub(crate) fn apply_edit(objects: &mut Vec<SegmentObject>, chosen: &[SegmentObject], removed: &[u64]) {
    objects.retain(|object| removed.binary_search(&object.segment).is_err());
    for object in chosen {
        match objects.binary_search_by_key(&object.segment, |known| known.segment) {
            Ok(nth) => objects[nth] = *object,
            Err(nth) => objects.insert(nth, *object),
        }
    }
}

impl ListPage {
    /// Encodes a page. An entry's key is the object's `end` (`u64`); its value has the other fields in declaration
    /// order.
    pub(crate) fn encode(objects: &[SegmentObject], revision: u64, id: u64) -> (Self, Vec<u8>) {
        debug_assert!(
            (1..=PAGE_OBJECTS_MAX).contains(&objects.len()),
            "a page is neither empty nor too long"
        );
        let (mut block, mut value) = (BlockWriter::default(), Vec::new());
        for object in objects {
            let SegmentObject { segment, revision, id, bytes, index_at, footer, first_ms, last_ms, .. } =
                *object;
            value.clear();
            [segment, revision, id, bytes, index_at, footer.at]
                .into_iter()
                .for_each(|word| value.put_u64(word));
            [footer.bytes, footer.raw_bytes, footer.crc].into_iter().for_each(|word| value.put_u32(word));
            [first_ms, last_ms].into_iter().for_each(|word| value.put_i64(word));
            block.add(&object.end.to_be_bytes(), &value);
        }
        let (block, stored) = block.finish(0);
        let page = Self {
            segment: objects[0].segment,
            end: objects[objects.len() - 1].end,
            revision,
            id,
            block,
            count: objects.len() as u64,
            bytes: objects.iter().map(|object| object.bytes).sum(),
            first_ms: objects.iter().map(|object| object.first_ms).filter(|ms| *ms > 0).min().unwrap_or(0),
            last_ms: objects.iter().map(|object| object.last_ms).max().unwrap_or(0),
        };
        (page, stored)
    }

    /// The page as a [`SegmentObject`], for the functions that read blocks.
    pub(crate) fn object(&self) -> SegmentObject {
        let named = SegmentObject::new(self.segment..self.end, self.revision, self.id);
        SegmentObject { is_page: true, footer: self.block, ..named }
    }

    /// The objects in the page's block that end after the position `after`.
    pub(crate) fn objects<'a>(
        &self,
        block: &'a Block,
        after: u64,
    ) -> impl Iterator<Item = SegmentObject> + use<'a> {
        let decode = move |nth| {
            let (end, mut value) = (block.key(nth).get_u64(), block.value(nth));
            let [segment, revision, id, bytes, index_at, at] = [(); 6].map(|()| value.get_u64());
            let [stored, raw_bytes, crc] = [(); 3].map(|()| value.get_u32());
            let [first_ms, last_ms] = [(); 2].map(|()| value.get_i64());
            let footer = BlockHandle { at, bytes: stored, raw_bytes, crc };
            SegmentObject {
                segment,
                end,
                revision,
                id,
                bytes,
                index_at,
                footer,
                first_ms,
                last_ms,
                is_page: false,
            }
        };
        let (first, end) = (block.lower_bound(&after.saturating_add(1).to_be_bytes()), self.end);
        (first..block.len()).map(decode).take_while(move |object| object.segment < end)
    }
}

/// A list with pages, as it is encoded.
#[derive(Serialize, Deserialize)]
struct Paged<P, T> {
    pages: P,
    tail: T,
}

impl Serialize for ObjectList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (pages, tail) = (self.pages.as_slice(), self.tail.as_slice());
        if pages.is_empty() {
            tail.serialize(serializer)
        } else {
            Paged { pages, tail }.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for ObjectList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Paged { pages, tail } = deserializer.deserialize_any(ListVisitor)?;
        Ok(Self { pages: Arc::new(pages), tail: Arc::new(tail) })
    }
}

struct ListVisitor;

impl<'de> Visitor<'de> for ListVisitor {
    type Value = Paged<Vec<ListPage>, Vec<SegmentObject>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of objects")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, objects: A) -> Result<Self::Value, A::Error> {
        Ok(Paged { pages: Vec::new(), tail: Vec::deserialize(SeqAccessDeserializer::new(objects))? })
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Self::Value, A::Error> {
        Paged::deserialize(MapAccessDeserializer::new(members))
    }
}
