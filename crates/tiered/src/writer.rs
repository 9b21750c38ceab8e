//! Writes an object (see `layout.rs`) to the bucket as its entries arrive, and verifies it by reading it back.

use bucket::{PART_BYTES, Upload};
use bytes::BytesMut;
use disk::{Bug, planted};
use futures_util::{StreamExt, stream};

use crate::block::{BlockHandle, BlockWriter};
use crate::catalog::SegmentObject;
use crate::error::TieredError;
use crate::layout::Section;
use crate::object_store::{ObjectStore, REQUEST_BYTES_MAX};

/// How many ranges are read back concurrently: one S3 connection is slower than a broker's writes.
const READ_BACK_CONCURRENCY: usize = 8;

pub(crate) struct SectionWriter {
    section: Section,
    block: BlockWriter,
    /// The key and the store time of the block's first entry.
    first: (Vec<u8>, i64),
    /// The first key and the location of each finished block. The object's footer points to this block.
    pointers: BlockWriter,
    last: Option<BlockHandle>,
}

impl SectionWriter {
    pub(crate) fn new(section: Section) -> Self {
        let (block, pointers) = Default::default();
        Self { section, block, first: (Vec::new(), 0), pointers, last: None }
    }
}

/// An object that is being written. Its size is that of the blocks so far.
pub(crate) struct ObjectWriter<'a> {
    objects: &'a ObjectStore,
    pub(crate) object: SegmentObject,
    unsent: BytesMut,
    /// The multipart upload, started once there is more than one part.
    upload: Option<Box<dyn Upload>>,
    crc: crc32fast::Hasher,
    finished: Vec<SectionWriter>,
}

impl<'a> ObjectWriter<'a> {
    pub(crate) fn new(objects: &'a ObjectStore, object: SegmentObject) -> Self {
        let (unsent, crc, finished) = Default::default();
        Self { objects, object: SegmentObject { bytes: 0, ..object }, unsent, upload: None, crc, finished }
    }

    /// Adds the next entry of a section. `stored_ms` is 0 in sections without store times.
    pub(crate) async fn add(
        &mut self,
        section: &mut SectionWriter,
        key: &[u8],
        value: &[u8],
        stored_ms: i64,
    ) -> Result<(), TieredError> {
        if section.block.len() == 0 {
            section.first = (key.to_vec(), stored_ms);
        }
        section.block.add(key, value);
        if section.block.len() >= section.section.block_bytes() {
            self.end_block(section).await
        } else {
            Ok(())
        }
    }

    pub(crate) async fn end_section(&mut self, mut section: SectionWriter) -> Result<(), TieredError> {
        if section.block.len() > 0 {
            self.end_block(&mut section).await?;
        }
        self.finished.extend(section.last.is_some().then_some(section));
        Ok(())
    }

    /// Everything from here on is the object's index.
    pub(crate) fn start_index(&mut self) {
        self.object.index_at = self.object.bytes;
    }

    /// Completes and verifies the object if `written` is `Ok`, and aborts the upload otherwise.
    pub(crate) async fn finish(
        mut self,
        written: Result<(), TieredError>,
    ) -> Result<SegmentObject, TieredError> {
        let stored = match written {
            Ok(()) => self.complete().await,
            failed => failed,
        };
        if let Some(upload) = self.upload.take() {
            // If the abort fails, the bucket's lifecycle rule removes the parts.
            let _ = self.objects.with_metrics(0, upload.abort()).await;
        }
        stored?;
        let (objects, key) = (self.objects, self.object.key());
        let checked = self.read_back().await;
        if checked.is_err() {
            // If the deletion fails, the leader's garbage collection removes the object.
            let _ = objects.delete(&key).await;
        }
        checked
    }

    /// Verifies the uploaded object. Not every server checks what it receives, and the local segment will be deleted.
    async fn read_back(self) -> Result<SegmentObject, TieredError> {
        let (object, mut crc) = (self.object, crc32fast::Hasher::new());
        let objects = self.objects;
        let read = |from: u64| objects.get(&object, from..object.bytes.min(from + REQUEST_BYTES_MAX));
        let mut ranges = stream::iter((0..object.bytes).step_by(REQUEST_BYTES_MAX as usize))
            .map(read)
            .buffered(READ_BACK_CONCURRENCY);
        while let Some(bytes) = ranges.next().await {
            crc.update(&bytes?);
        }
        if crc.finalize() == self.crc.finalize() {
            Ok(object)
        } else {
            Err(self.objects.corruption_error(&object, 0))
        }
    }

    async fn complete(&mut self) -> Result<(), TieredError> {
        let mut footer = BlockWriter::default();
        for mut section in std::mem::take(&mut self.finished) {
            footer.add_pointer(&[section.section as u8], self.write(&mut section.pointers).await?, 0);
        }
        self.object.footer = self.write(&mut footer).await?;
        debug_assert!(self.object.index_at <= self.object.footer.at, "the footer is part of the index");
        let (objects, rest) = (self.objects, self.unsent.split().freeze());
        debug_assert!(
            !rest.is_empty() && rest.len() <= PART_BYTES,
            "the remaining bytes make exactly one part"
        );
        let Some(upload) = &mut self.upload else {
            return objects.with_metrics(rest.len(), objects.bucket.put(&self.object.key(), rest)).await;
        };
        objects.with_metrics(rest.len(), upload.put_part(rest)).await?;
        objects
            .with_metrics(0, self.upload.take().expect("the upload exists: it just took a part").complete())
            .await
    }

    async fn end_block(&mut self, section: &mut SectionWriter) -> Result<(), TieredError> {
        debug_assert!(section.block.len() > 0, "a pointer refers to a block with a first entry");
        let handle = self.write(&mut section.block).await?;
        let before = section.last.replace(handle);
        let wrong = before.filter(|_| section.section == Section::Messages && planted(Bug::IndexOneBlockOff));
        section.pointers.add_pointer(&section.first.0, wrong.unwrap_or(handle), section.first.1);
        Ok(())
    }

    async fn write(&mut self, block: &mut BlockWriter) -> Result<BlockHandle, TieredError> {
        let (handle, stored) = block.finish(self.object.bytes);
        self.object.bytes = handle.end();
        self.crc.update(&stored);
        self.unsent.extend_from_slice(&stored);
        let objects = self.objects;
        while self.unsent.len() > PART_BYTES {
            let upload = match &mut self.upload {
                Some(upload) => upload,
                none => {
                    none.insert(objects.with_metrics(0, objects.bucket.upload(&self.object.key())).await?)
                }
            };
            objects
                .with_metrics(PART_BYTES, upload.put_part(self.unsent.split_to(PART_BYTES).freeze()))
                .await?;
        }
        // Yield after each block, because downloads share this thread.
        tokio::task::yield_now().await;
        Ok(handle)
    }
}
