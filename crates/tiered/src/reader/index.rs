//! Finds entries in the sections of an uploaded object. A section's *pointer block* has the first key of each of its blocks.

use std::sync::Arc;

use bytes::Bytes;
use store::StoreError;

use crate::block::{Block, BlockHandle};
use crate::cache::BlockCache;
use crate::catalog::SegmentObject;
use crate::layout::{MessageAddress, Section};
use crate::object_list::ObjectList;
use crate::object_store::section_pointers;

/// Looks up entries through the block cache.
#[derive(Clone, Copy)]
pub(super) struct ObjectIndex<'a>(pub(super) &'a Arc<BlockCache>);

impl ObjectIndex<'_> {
    /// The first object that ends after `position`.
    pub(super) fn next_object(
        self,
        list: &ObjectList,
        position: u64,
    ) -> Result<Option<SegmentObject>, StoreError> {
        for page in &list.pages[list.pages.partition_point(|page| page.end <= position)..] {
            let block = self.0.block(&page.object(), page.block)?;
            if let Some(object) = page.objects(&block, position).next() {
                return Ok(Some(object));
            }
        }
        Ok(list.tail.get(list.tail.partition_point(|object| object.end <= position)).copied())
    }

    /// The pointer blocks of all sections of one kind.
    pub(super) fn pointers(
        self,
        object: &SegmentObject,
        section: Section,
    ) -> Result<Vec<Arc<Block>>, StoreError> {
        let footer = self.0.block(object, object.footer)?;
        section_pointers(&footer, section).map(|handle| self.0.block(object, handle)).collect()
    }

    /// The blocks that may have keys at or after `from` that share its first `shared` bytes, each with its first key
    /// and store time.
    pub(super) fn blocks<'a>(
        pointers: &'a Block,
        from: &'a [u8],
        shared: usize,
    ) -> impl Iterator<Item = (&'a [u8], BlockHandle, i64)> {
        let is_near =
            move |nth: &usize| pointers.key(*nth) <= from || pointers.key(*nth).starts_with(&from[..shared]);
        (pointers.pointer_index(from)..pointers.len()).take_while(is_near).map(|nth| {
            let (handle, stored_ms) = pointers.pointer(nth);
            (pointers.key(nth), handle, stored_ms)
        })
    }

    /// Visits the entries at or after `from` that share its first `shared` bytes, until `visit` returns false.
    pub(super) fn scan(
        self,
        object: &SegmentObject,
        section: Section,
        from: &[u8],
        shared: usize,
        visit: &mut dyn FnMut(&Block, usize) -> bool,
    ) -> Result<(), StoreError> {
        for pointers in self.pointers(object, section)? {
            for (first, handle, _) in Self::blocks(&pointers, from, shared) {
                let block = self.0.block(object, handle)?;
                if block.key(0) != first {
                    return Err(self.inconsistent(object));
                }
                let entries = block.lower_bound(from)..block.len();
                if !entries
                    .take_while(|nth| block.key(*nth).starts_with(&from[..shared]))
                    .all(|nth| visit(&block, nth))
                {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    pub(super) fn get(
        self,
        object: &SegmentObject,
        section: Section,
        key: &[u8],
    ) -> Result<Option<Bytes>, StoreError> {
        let mut value = None;
        self.scan(object, section, key, key.len(), &mut |block, nth| {
            value = Some(block.shared_value(nth));
            false
        })?;
        Ok(value)
    }

    /// The message whose address is at the start of these bytes.
    pub(super) fn message(self, object: &SegmentObject, address: &[u8]) -> Result<Bytes, StoreError> {
        self.get(object, Section::Messages, &address[..size_of::<MessageAddress>()])?
            .ok_or_else(|| self.inconsistent(object))
    }

    /// Starts the downloads of the messages at these addresses.
    pub(super) fn prefetch_messages(
        self,
        object: &SegmentObject,
        addresses: &[Bytes],
    ) -> Result<(), StoreError> {
        for pointers in self.pointers(object, Section::Messages)? {
            let mut blocks: Vec<_> = addresses
                .iter()
                .map(|address| pointers.pointer_index(&address[..size_of::<MessageAddress>()]))
                .collect();
            blocks.sort_unstable();
            blocks.dedup();
            self.0.prefetch(object, blocks.into_iter().map(|nth| pointers.pointer(nth).0));
        }
        Ok(())
    }

    /// The error for an object whose parts contradict each other.
    pub(super) fn inconsistent(self, object: &SegmentObject) -> StoreError {
        let object = self.0.objects.display_name(&object.key());
        StoreError::Remote { reason: format!("the index of {object} does not match its messages") }
    }
}
