//! A store on a disk in memory, and the few steps that all tests need.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use disk::{Disk, OpenMode};
use doubles::MemDisk;
use protocol::message::{MessageFields, MessageView, encode_record};
use runtime::{Clock, Runtime};
use store::{
    Arrival, ArrivalListener, FlushDiskType, GetStatus, MessageStore, Put, PutResult, ReadRequest,
    ReadResult, StoreConfig, StoreError, StoreHooks,
};

/// Generous enough for a busy machine.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub const HOUR: i64 = 3_600_000;

/// A clock that stands still until a test sets it.
#[derive(Debug)]
pub struct ManualClock(pub AtomicI64);

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn unix_ms(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    fn hour(&self) -> u8 {
        12
    }
}

/// Records arrivals.
#[derive(Debug, Default)]
pub struct Arrivals(pub Mutex<Vec<(String, u32, u64, i64)>>);

impl ArrivalListener for Arrivals {
    fn on_arrival(&self, arrival: &Arrival<'_>) {
        let queue = arrival.queue;
        self.0.lock().unwrap().push((
            queue.topic().to_string(),
            queue.queue_id(),
            arrival.queue_offset,
            arrival.tags_code,
        ));
    }
}

pub struct StoreFixture {
    pub disk: MemDisk,
    pub config: StoreConfig,
    pub clock: Arc<ManualClock>,
    pub arrivals: Arc<Arrivals>,
    pub fatal: Arc<AtomicUsize>,
    pub store: Option<Arc<MessageStore>>,
}

impl StoreFixture {
    pub fn new(flush: FlushDiskType) -> Self {
        let mut config = StoreConfig::new("/store");
        config.segment_bytes = 4096;
        config.queue_file_bytes = 20 * 20;
        config.index_memory_entries_max = 64;
        config.flush = flush;
        config.maintenance_paused = true;
        config.clean_interval = Duration::ZERO;
        config.retention.delete_when = vec![4];
        Self::with_config(config)
    }

    /// A store whose checkpoints write out one queue and buffer the others' units.
    pub fn buffering_units(flush: FlushDiskType) -> Self {
        Self::with_config(StoreConfig { checkpoint_queues: 1, ..Self::new(flush).config.clone() })
    }

    /// A store with this configuration on an empty disk.
    pub fn with_config(config: StoreConfig) -> Self {
        let clock = Arc::new(ManualClock(AtomicI64::new(1_000 * HOUR)));
        let mut fixture = Self {
            disk: MemDisk::with_clock(clock.clone()),
            config,
            clock,
            arrivals: Arc::default(),
            fatal: Arc::default(),
            store: None,
        };
        fixture.open();
        fixture
    }

    pub fn hooks(&self) -> StoreHooks {
        let fatal = self.fatal.clone();
        let on_fatal = Arc::new(move |_: &StoreError| {
            fatal.fetch_add(1, Ordering::SeqCst);
        });
        StoreHooks::new(self.arrivals.clone(), on_fatal, Runtime::with_clock(self.clock.clone()))
    }

    pub fn try_open(&self) -> Result<Arc<MessageStore>, StoreError> {
        MessageStore::open(self.config.clone(), Arc::new(self.disk.clone()), self.hooks())
    }

    pub fn open(&mut self) {
        self.store = None;
        self.store = Some(self.try_open().unwrap());
    }

    pub fn store(&self) -> &Arc<MessageStore> {
        self.store.as_ref().expect("the store is open")
    }

    /// Closes cleanly and opens again.
    pub fn restart(&mut self) {
        self.store().close().unwrap();
        self.open();
    }

    /// Kills the process: what was written is there, nothing else is done.
    pub fn kill(&mut self) {
        self.store = None;
        self.open();
    }

    /// Cuts the power, with the losses that the seed chooses.
    pub fn power_cut(&mut self, seed: u64) {
        self.disk.crash_with(seed);
        self.store = None;
        self.open();
    }

    pub fn put(
        &self,
        topic: &str,
        queue_id: u32,
        records: BytesMut,
    ) -> Receiver<Result<PutResult, StoreError>> {
        self.try_put(topic, queue_id, records, true).unwrap()
    }

    pub fn try_put(
        &self,
        topic: &str,
        queue_id: u32,
        records: BytesMut,
        wait: bool,
    ) -> Result<Receiver<Result<PutResult, StoreError>>, StoreError> {
        let (sender, receiver) = channel();
        let done = Box::new(move |result: Result<PutResult, StoreError>| {
            let _ = sender.send(result);
        });
        let queue = self.store().queue(topic, queue_id)?;
        self.store().put(Put { queue, records, wait, done })?;
        Ok(receiver)
    }

    /// Puts one message and waits for the result.
    pub fn send(&self, topic: &str, queue_id: u32, body: &[u8]) -> PutResult {
        let receiver = self.put(topic, queue_id, record(topic, queue_id, body, ""));
        receiver.recv_timeout(RESPONSE_TIMEOUT).expect("an answer").expect("stored")
    }

    pub fn read(&self, topic: &str, queue_id: u32, offset: u64) -> ReadResult {
        self.store().read(&request(topic, queue_id, offset)).unwrap()
    }

    /// All visible messages of a queue: offset and body.
    pub fn drain(&self, topic: &str, queue_id: u32) -> Vec<(u64, Vec<u8>)> {
        let mut offset = self.store().min_offset(topic, queue_id);
        let mut found = Vec::new();
        loop {
            let result = self.read(topic, queue_id, offset);
            if result.status != GetStatus::Found {
                return found;
            }
            offset = result.next_begin_offset;
            for slice in &result.slices {
                for view in MessageView::iter(slice) {
                    let view = view.unwrap();
                    view.verify_crc().unwrap();
                    assert_eq!((view.topic, view.queue_id as u32), (topic, queue_id));
                    found.push((view.queue_offset, view.body.to_vec()));
                }
            }
        }
    }

    /// The bodies that a consumer gets from the whole queue, skipping corruption.
    pub fn read_bodies(&self, topic: &str, queue_id: u32) -> Vec<Vec<u8>> {
        let (mut offset, mut bodies) = (self.store().min_offset(topic, queue_id), Vec::new());
        while offset < self.store().max_offset(topic, queue_id) {
            let result = match self.store().read(&request(topic, queue_id, offset)) {
                // What the maintenance does by itself.
                Err(StoreError::QueueCorrupt { .. }) => {
                    self.store().rebuild_queues().unwrap();
                    self.read(topic, queue_id, offset)
                }
                result => result.unwrap(),
            };
            assert!(result.next_begin_offset > offset, "{:?} at {offset}", result.status);
            result.slices.iter().for_each(|slice| add_bodies(slice, &mut bodies));
            offset = result.next_begin_offset;
        }
        bodies
    }

    /// Overwrites log bytes, as a faulty disk does.
    pub fn overwrite_log(&self, position: u64, bytes: &[u8]) {
        let segment = self.config.segment_bytes;
        let path = format!("/store/commitlog/{:020}", position / segment * segment);
        let file = self.disk.open(path.as_ref(), OpenMode::Write).unwrap();
        file.write_at(position % segment, bytes).unwrap();
        file.sync_data().unwrap();
    }

    /// Flips bits of one byte of the log.
    pub fn flip_log(&self, position: u64, bits: u8) {
        let segment = self.config.segment_bytes;
        let path = format!("/store/commitlog/{:020}", position / segment * segment);
        let mut byte = [0];
        self.disk
            .open(path.as_ref(), OpenMode::Read)
            .unwrap()
            .read_at(position % segment, &mut byte)
            .unwrap();
        self.overwrite_log(position, &[byte[0] ^ bits]);
    }

    /// The bytes of the commit log from its start to `to`.
    pub fn log(&self, to: u64) -> Vec<u8> {
        let segment = self.config.segment_bytes;
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < to {
            let path = format!("/store/commitlog/{:020}", bytes.len() as u64 / segment * segment);
            bytes.extend(disk::read_file(&self.disk, path.as_ref()).unwrap().unwrap());
        }
        bytes.truncate(to as usize);
        bytes
    }
}

impl Drop for StoreFixture {
    fn drop(&mut self) {
        self.store = None;
    }
}

/// The bodies of stored messages, as far as they are whole. Like RocketMQ's clients it reads texts that are not UTF-8.
fn add_bodies(mut records: &[u8], bodies: &mut Vec<Vec<u8>>) {
    let word = |bytes: &[u8], at: usize| u32::from_be_bytes(*bytes[at..].first_chunk().unwrap());
    while !records.is_empty() {
        let (record, after) = records.split_at(word(records, 0) as usize);
        let body = &record[88..][..word(record, 84) as usize];
        if protocol::message::body_crc(body) == word(record, 8) {
            bodies.push(body.to_vec());
        }
        records = after;
    }
}

pub fn request(topic: &str, queue_id: u32, queue_offset: u64) -> ReadRequest<'_> {
    ReadRequest {
        topic,
        queue_id,
        queue_offset,
        count_max: 32,
        bytes_max: None,
        tags: None,
        properties: None,
    }
}

pub fn record(topic: &str, queue_id: u32, body: &[u8], properties: &str) -> BytesMut {
    let mut out = BytesMut::new();
    add_record(&mut out, topic, queue_id, body, properties, 0);
    out
}

pub fn add_record(
    out: &mut BytesMut,
    topic: &str,
    queue_id: u32,
    body: &[u8],
    properties: &str,
    sys_flag: i32,
) {
    let host: SocketAddr = "127.0.0.1:10911".parse().unwrap();
    let mut fields = MessageFields::new(topic, queue_id as i32, body, host, host);
    fields.properties = properties;
    fields.sys_flag = sys_flag;
    encode_record(&fields, out).unwrap();
}

/// Whether a file exists.
pub fn exists(disk: &MemDisk, path: &str) -> bool {
    disk.exists(path.as_ref())
}

pub const FULL: io::ErrorKind = io::ErrorKind::StorageFull;
