//! A long history: lists with pages, their expiry, and the grace period.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use disk::Disk;
use doubles::MemDisk;
use doubles::MemoryBucket;
use runtime::Runtime;
use store::{RemoteLog, RemoteQueue, StoreError};

use crate::grace::{self, GarbageCollector};
use crate::layout::{Section, message_address, summary_key};
use crate::object_list::{PAGE_OBJECTS_MAX, TAIL_MAX, TAIL_RETAINED};
use crate::writer::{ObjectWriter, SectionWriter};
use crate::*;

const SEGMENT: u64 = 1 << 30;
/// Enough for two pages.
const COUNT: u64 = (PAGE_OBJECTS_MAX + TAIL_MAX) as u64;

/// The objects that have a message of the quiet topic U.
const SPARSE: [u64; 4] = [0, 5, 60, 63];

/// A catalog and its bucket. The object of segment n has message n of topic T, stored at n + 1 ms.
struct Fixture {
    bucket: MemoryBucket,
    objects: Arc<ObjectStore>,
    catalog: Catalog,
    ids: AtomicU64,
    /// The objects that have a message of the topic U, and of the light queue U.
    sparse: &'static [u64],
}

impl Fixture {
    async fn new(count: u64) -> Self {
        Self::with_sparse(count, &[]).await
    }

    async fn with_sparse(count: u64, sparse: &'static [u64]) -> Self {
        let bucket = MemoryBucket::default();
        let objects = Arc::new(ObjectStore::new(Arc::new(bucket.clone()), None));
        let mut fixture =
            Self { bucket, objects, catalog: Catalog::default(), ids: AtomicU64::new(1 << 40), sparse };
        let mut chosen = Vec::new();
        for number in 0..count {
            chosen.push(fixture.upload(number).await);
        }
        let queues = [("T".to_owned(), [(0, QueueSpan { since: 0, min: 0, end: count })].into())].into();
        fixture.catalog.apply(CatalogChange::Extend { at: 0, queues });
        fixture.commit(ListEdit { chosen, ..ListEdit::default() }).await;
        fixture
    }

    async fn upload(&self, number: u64) -> SegmentObject {
        let (segment, stored_ms) = (number * SEGMENT, number as i64 + 1);
        let object = SegmentObject::new(segment..segment + SEGMENT, self.catalog.revision, number);
        let mut writer = ObjectWriter::new(
            &self.objects,
            SegmentObject { first_ms: stored_ms, last_ms: stored_ms, ..object },
        );
        let mut summary = QueueSummary::new(0);
        summary.add(number, segment, stored_ms);
        summary.record_size_and_tag(8, 0);
        let sparse = self.sparse.iter().position(|at| *at == number).map(|offset| {
            let mut summary = QueueSummary::new(1);
            summary.add(offset as u64, segment, stored_ms);
            summary.encode()
        });
        for (kind, key, value) in [
            (Section::Messages, message_address(0, number).to_vec(), number.to_be_bytes().to_vec()),
            (Section::Queues, summary_key("T", 0), summary.encode()),
            (Section::LightQueues, summary_key("T", 0), summary.encode()),
        ] {
            let mut section = SectionWriter::new(kind);
            writer.start_index();
            writer.add(&mut section, &key, &value, stored_ms).await.unwrap();
            if let Some(summary) = sparse.as_ref().filter(|_| kind != Section::Messages) {
                writer.add(&mut section, &summary_key("U", 0), summary, stored_ms).await.unwrap();
            }
            writer.end_section(section).await.unwrap();
        }
        writer.finish(Ok(())).await.unwrap()
    }

    async fn commit(&mut self, edit: ListEdit) {
        let (at, ids) = (self.catalog.revision, || self.ids.fetch_add(1, Relaxed));
        let ListEdit { chosen, removed, pages } =
            self.objects.write_pages(&self.catalog.objects, at, edit, &ids).await.unwrap();
        assert!(chosen.len() <= TAIL_MAX);
        self.catalog.apply(CatalogChange::Commit { at, revision: at + 1, token: 9, chosen, removed, pages });
    }

    fn manifest(&self) -> TieredManifest {
        TieredManifest::new(SEGMENT, &TieredRetention::default(), self.catalog.clone(), BTreeMap::new())
    }

    /// Expires the objects before this number, with the same number as the time.
    async fn expire(&mut self, before: u64, previous: Option<&ExpiryScan>) -> ExpiryScan {
        let params = ExpiryParams {
            retention_ms: [("T".to_owned(), 0)].into(),
            deletions: 0,
            before: self.catalog.end,
            now_ms: before as i64,
        };
        let mut scan = ExpiryScan::new(params, previous);
        grace::retain_for_grace_period(&self.objects, self.manifest(), before as i64).await.unwrap();
        while !scan.is_finished() {
            let expiry = scan.step(&self.objects, &self.catalog).await.unwrap();
            scan.advance(&expiry);
            self.catalog.apply(CatalogChange::Expire { at: self.catalog.revision, queues: expiry.queues });
            let removed = expiry.removed.iter().map(|object| object.segment).collect();
            self.commit(ListEdit { removed, ..ListEdit::default() }).await;
        }
        scan
    }

    async fn collect(&self, saved_until_ms: i64) {
        let mut garbage = GarbageCollector::default();
        for _ in 0..2 {
            garbage = garbage
                .collect(&self.objects, &self.catalog, self.catalog.revision, saved_until_ms)
                .await
                .unwrap();
        }
    }

    fn count_in(&self, directory: &str) -> u64 {
        self.bucket.keys().iter().filter(|key| key.starts_with(directory)).count() as u64
    }

    fn reader(&self) -> TieredReader {
        let (runtime, config) =
            (Runtime::simulated(1, 0), TieredReaderConfig { cache_bytes: 32 << 20, ..Default::default() });
        let bucket = (Arc::clone(&self.objects), TieredExecutor::start(&runtime).unwrap());
        let reader = TieredReader::new(Some(bucket), config, || TieredMode::Enabled, runtime);
        reader.change(|catalog| *catalog = self.catalog.clone());
        reader
    }

    /// The result of a lookup with an empty cache, and the number of its requests.
    async fn look_up<T>(&self, lookup: impl Fn(&TieredReader) -> Result<T, StoreError>) -> (T, u64) {
        let (reader, before) = (self.reader(), self.bucket.requests());
        loop {
            match lookup(&reader) {
                Err(StoreError::Downloading(download)) => download.wait().await,
                found => return (found.unwrap(), self.bucket.requests() - before),
            }
        }
    }

    /// The first message from each of these offsets on.
    async fn read(&self, offsets: &[u64]) -> Vec<u64> {
        let (reader, mut found) = (self.reader(), Vec::new());
        for offset in offsets {
            loop {
                let read = reader.read(
                    RemoteQueue::Consume { topic: "T", queue_id: 0 },
                    &|_| None,
                    *offset,
                    1,
                    None,
                    &mut |message| {
                        assert_eq!(message.record.unwrap()[..], message.offset.to_be_bytes());
                        found.push(message.offset);
                        true
                    },
                );
                match read {
                    Err(StoreError::Downloading(download)) => download.wait().await,
                    read => break read.unwrap(),
                }
            }
        }
        found
    }
}

#[tokio::test]
async fn messages_are_found_in_every_page_and_across_their_borders() {
    let mut fixture = Fixture::new(COUNT).await;
    fixture.manifest().write(&fixture.objects).await.unwrap();
    let name = ManifestName::for_catalog(&fixture.catalog);
    assert_eq!(TieredManifest::read(&fixture.objects, name).await.unwrap().catalog, fixture.catalog);
    assert_eq!((fixture.count_in("pages/"), fixture.catalog.objects.count()), (2, COUNT));
    let (page, tail) = (PAGE_OBJECTS_MAX as u64, COUNT - TAIL_RETAINED as u64);
    let offsets = [0, 1, 777, page - 1, page, tail - 1, tail, COUNT - 1];
    assert_eq!(fixture.read(&offsets).await, offsets);
    fixture.catalog.apply(CatalogChange::Truncate { end: 100 * SEGMENT });
    let chosen = vec![fixture.upload(100).await];
    fixture.commit(ListEdit { chosen, ..ListEdit::default() }).await;
    assert_eq!(fixture.read(&[99, 100, 101]).await, [99, 100]);
}

#[tokio::test]
async fn expired_objects_of_pages_can_be_restored_during_the_grace_period_and_are_deleted_after_it() {
    let mut fixture = Fixture::new(COUNT).await;
    let scan = fixture.expire(10, None).await;
    let requests = fixture.bucket.requests();
    fixture.expire(20, Some(&scan)).await;
    assert!(fixture.bucket.requests() - requests < 50, "a later review reads only what has expired since");
    fixture.collect(9).await;
    assert_eq!((fixture.catalog.objects.count(), fixture.count_in("segments/")), (COUNT - 20, COUNT));
    fixture.collect(10).await;
    assert_eq!((fixture.count_in("segments/"), fixture.count_in("pages/")), (COUNT - 10, 3));

    let expired = undelete::find_expired(&fixture.objects, &fixture.catalog, &|_| Some(0)).await.unwrap();
    fixture.commit(ListEdit { chosen: expired.chosen, ..ListEdit::default() }).await;
    fixture.catalog.apply(CatalogChange::Revive { at: fixture.catalog.revision, queues: expired.queues });
    fixture.collect(20).await;
    assert_eq!(fixture.read(&[0, 19, 20]).await, [10, 19, 20]);
    assert_eq!(fixture.count_in(""), COUNT - 10 + fixture.catalog.objects.pages.len() as u64);
}

#[tokio::test]
async fn an_old_catalog_with_a_deleted_page_gets_its_objects_from_the_new_one_and_the_grace_period() {
    let mut fixture = Fixture::new(COUNT).await;
    let old = fixture.catalog.clone();
    fixture.expire(10, None).await;
    fixture.collect(10).await;
    fixture.expire(20, None).await;
    let new = std::mem::replace(&mut fixture.catalog, old);
    let difference = fixture.objects.diff(&fixture.catalog.objects, &new.objects).await.unwrap();
    assert!(difference.is_same_log() && difference.missing(fixture.catalog.end).is_empty());
    for (local_from, first) in [(3 * SEGMENT, Some(3 * SEGMENT)), (10 * SEGMENT, None)] {
        assert_eq!(
            fixture.objects.first_segment_to_reupload(&difference, local_from, SEGMENT).await.unwrap(),
            first
        );
    }
    let list = &fixture.catalog.objects;
    let edit = fixture.objects.reconcile(list, u64::MAX, &difference, new.end).await.unwrap();
    fixture.commit(edit).await;
    assert_eq!(
        (fixture.catalog.objects.count(), fixture.read(&[0, 4_000]).await),
        (COUNT - 10, vec![10, 4_000])
    );
}

/// A manifest, a snapshot, a slave's sync and a start each encode or decode the catalog once.
#[tokio::test]
async fn the_catalog_of_a_million_objects_is_at_most_twice_that_of_a_thousand() {
    let mut bytes = Vec::new();
    for count in [1_000, 1_000_000] {
        let mut fixture = Fixture::new(1).await;
        let first = fixture.catalog.objects.tail[0];
        let named = |number: u64| {
            let segment = number * SEGMENT;
            SegmentObject {
                segment,
                end: segment + SEGMENT,
                revision: number,
                id: runtime::hash_u64(number),
                ..first
            }
        };
        // The longest tail that a list has.
        let paged = count.max(TAIL_MAX as u64) - (TAIL_MAX - TAIL_RETAINED) as u64;
        for numbers in [1..paged, paged..count] {
            fixture.commit(ListEdit { chosen: numbers.map(named).collect(), ..ListEdit::default() }).await;
        }
        assert_eq!(fixture.catalog.objects.count(), count);
        bytes.push(serde_json::to_vec(&fixture.catalog).unwrap().len());
    }
    assert!(bytes[1] <= 2 * bytes[0], "{bytes:?}");
}

#[tokio::test]
async fn the_local_indexes_stay_within_a_twentieth_of_the_disk_and_an_upload_copies_only_its_own() {
    let (mut fixture, disk, directory) = (Fixture::new(200).await, MemDisk::new(), Path::new("/tiered"));
    disk.set_capacity(Some(20 * 100 * 4_096));
    let objects =
        ObjectStore::new(Arc::new(fixture.bucket.clone()), Some((Arc::new(disk.clone()), directory.into())));
    let mut copied = None;
    for number in 200..230 {
        let chosen = vec![fixture.upload(number).await];
        fixture.commit(ListEdit { chosen, ..ListEdit::default() }).await;
        let (list, revision) = (fixture.catalog.objects.clone(), fixture.catalog.revision);
        let requests = fixture.bucket.requests();
        copied = Some(objects.copy_indexes(list, revision, copied, true).await.unwrap());
        assert!((90..=100).contains(&disk.list(directory).unwrap().len()));
        assert!(number == 200 || fixture.bucket.requests() == requests + 1);
    }
}

#[tokio::test]
async fn the_cost_of_a_lookup_in_a_sparse_queue_does_not_grow_with_the_archive() {
    let queue = RemoteQueue::Consume { topic: "U", queue_id: 0 };
    let exact_hint = |offset: u64| SPARSE.get(offset as usize).map(|number| number * SEGMENT);
    let hints: [(store::PositionHint<'_>, u64); 3] =
        [(&exact_hint, 12), (&|_| None, 400), (&|_| Some(61 * SEGMENT), 400)];
    for count in [64, 100, 1_000] {
        let mut fixture = Fixture::with_sparse(count, &SPARSE).await;
        fixture.catalog.queues.insert("U".to_owned(), [(0, QueueSpan { since: 0, min: 0, end: 4 })].into());
        for (hint, requests_max) in hints {
            for (offset, stored_ms) in (0_u64..).zip(SPARSE.map(|number| number as i64 + 1)) {
                let (time, by_offset) =
                    fixture.look_up(|reader| reader.store_time(queue, hint, offset)).await;
                let (next, by_time) =
                    fixture.look_up(|reader| reader.offset_by_time(queue, hint, &|ms| ms <= stored_ms)).await;
                assert_eq!((time, next), (Some(stored_ms), (offset < 3).then_some(offset + 1)));
                assert!(
                    by_offset.max(by_time) <= requests_max,
                    "{by_offset} and {by_time} for {count} objects"
                );
            }
        }
    }
}

const SPARSE_QUEUE: RemoteQueue<'static> = RemoteQueue::Consume { topic: "U", queue_id: 0 };

/// The store time of message 1 of U, for a request that starts with an empty cache and waits for at most `downloads`
/// downloads.
async fn second_time(reader: &TieredReader, downloads: usize) -> Option<i64> {
    reader.expire();
    assert_eq!(reader.cache_bytes(), 0);
    for _ in 0..downloads {
        match reader.store_time(SPARSE_QUEUE, &|_| None, 1) {
            Err(StoreError::Downloading(download)) => download.wait().await,
            time => return time.unwrap(),
        }
    }
    None
}

async fn with_three_messages(count: u64, sparse: &'static [u64; 3]) -> Fixture {
    let mut fixture = Fixture::with_sparse(count, sparse).await;
    fixture.catalog.queues.insert("U".to_owned(), [(0, QueueSpan { since: 0, min: 0, end: 3 })].into());
    fixture
}

#[tokio::test]
async fn a_walk_through_the_archive_continues_in_the_next_request_and_is_paid_once() {
    let mut fixture = with_three_messages(1_000, &[0, 450, 999]).await;
    assert_eq!(second_time(&fixture.reader(), 40).await, Some(451), "directories are read side by side");
    let (reader, mut times) = (fixture.reader(), Vec::new());
    for _ in 0..6 {
        times.push(second_time(&reader, 10).await);
    }
    assert_eq!((times[0], times[5]), (None, Some(451)));

    let chosen = vec![fixture.upload(1_000).await];
    fixture.commit(ListEdit { chosen, ..ListEdit::default() }).await;
    reader.change(|catalog| *catalog = fixture.catalog.clone());
    let before = fixture.bucket.requests();
    assert_eq!(second_time(&reader, 10).await, Some(451));
    assert!(fixture.bucket.requests() - before <= 12, "{}", fixture.bucket.requests() - before);
}

#[tokio::test]
async fn an_object_that_comes_back_into_a_gap_is_found() {
    let mut fixture = with_three_messages(100, &[0, 30, 99]).await;
    let (whole, reader) = (fixture.catalog.clone(), fixture.reader());
    fixture.commit(ListEdit { removed: vec![30 * SEGMENT], ..ListEdit::default() }).await;
    for (catalog, time) in [(fixture.catalog, None), (whole, Some(31))] {
        reader.change(|known| *known = catalog);
        assert_eq!(second_time(&reader, 64).await, time);
    }
}

#[tokio::test]
async fn a_search_in_a_light_queue_reads_no_object_after_its_last_message() {
    let (fixture, mut queue) = (Fixture::with_sparse(1_000, &[0, 2, 5]).await, store::LightQueue::default());
    (queue.end, queue.last_position) = (3, 5 * SEGMENT);
    let queue = RemoteQueue::Light { name: "U", queue };
    for (time, offset) in [(1, Some(0)), (2, Some(1)), (6, Some(2)), (7, None)] {
        let (found, requests) =
            fixture.look_up(|reader| reader.offset_by_time(queue, &|_| None, &|ms| ms < time)).await;
        assert!(found == offset && requests <= 18, "{found:?} after {requests} requests for {time}");
    }
}
