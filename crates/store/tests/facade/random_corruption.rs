//! Seeded test that corrupts, truncates and removes random files between stops, kills and power cuts. Every unaffected
//! message must be served, once and in order.

use std::collections::HashSet;

use disk::{Disk, OpenMode};
use doubles::sample;
use store::FlushDiskType;

use crate::fixture::{StoreFixture, record};

const SEGMENT: u64 = 4096;
const QUEUES: u32 = 3;

/// SplitMix64.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit.max(1)
    }
}

/// A message that was acknowledged.
#[derive(Debug, Clone)]
struct SentMessage {
    queue_id: u32,
    body: Vec<u8>,
    start: u64,
    end: u64,
    /// Affected by corruption, so it may or may not be served.
    is_hit: bool,
}

struct Scenario {
    fixture: StoreFixture,
    rng: Rng,
    sent: Vec<SentMessage>,
    /// What was done, for the message of a failure.
    trace: Vec<String>,
}

impl Scenario {
    fn send(&mut self, round: u64) {
        let count = 10 + self.rng.below(50);
        let checkpoint = self.rng.below(count * 2);
        for n in 0..count {
            let queue_id = self.rng.below(u64::from(QUEUES)) as u32;
            let len = self.rng.below(300) as usize;
            let body = format!("{round}-{n} {}", "x".repeat(len)).into_bytes();
            let records = record("T", queue_id, &body, &format!("KEYS\u{1}{round}-{n}\u{2}"));
            let bytes = records.len() as u64;
            let stored = self.fixture.put("T", queue_id, records).recv().unwrap().unwrap();
            let start = stored.physical_offsets[0];
            self.sent.push(SentMessage { queue_id, body, start, end: start + bytes, is_hit: false });
            if n == checkpoint {
                self.fixture.store().checkpoint().unwrap();
            }
        }
    }

    /// Ends the store. Returns up to where its log is known to be synced.
    fn end(&mut self) -> u64 {
        let log_end = self.fixture.store().commit_log_max();
        let how = self.rng.below(4);
        self.trace
            .push(["closed", "killed", "checkpoint, killed", "checkpoint, power cut"][how as usize].into());
        match how {
            0 => self.fixture.store().close().unwrap(),
            1 => {}
            2 => self.fixture.store().checkpoint().unwrap(),
            _ => {
                self.fixture.store().checkpoint().unwrap();
                self.fixture.disk.crash_with(self.rng.below(1000));
            }
        }
        self.fixture.store = None;
        if how == 1 { 0 } else { log_end }
    }

    fn hit(&mut self, from: u64, to: u64) {
        for message in self.sent.iter_mut().filter(|message| message.start < to && from < message.end) {
            message.is_hit = true;
        }
    }

    /// Corrupts one file. Never zeroes unsynced bytes, which would look like a power cut.
    fn corrupt(&mut self, synced: u64) {
        let log_end = self.sent.last().unwrap().end;
        let at = self.rng.below(log_end);
        let file = at / SEGMENT * SEGMENT;
        let path = format!("/store/commitlog/{file:020}");
        let file_exists = self.fixture.disk.exists(path.as_ref());
        let kind = self.rng.below(10);
        self.trace.push(format!("damage {kind} at {at}"));
        match kind {
            0..=2 if file_exists => {
                let len = [1, 1, 8, 300][self.rng.below(4) as usize].min(file + SEGMENT - at);
                (0..len).for_each(|nth| self.fixture.flip_log(at + nth, 1 << self.rng.below(8)));
                self.hit(at, at + len);
            }
            3 if file_exists && at + 700 < synced => {
                let len = 700.min(file + SEGMENT - at);
                self.fixture.overwrite_log(at, &vec![0; len as usize]);
                self.hit(at, at + len);
            }
            4 if file_exists && file + SEGMENT < synced => {
                self.fixture.disk.remove(path.as_ref()).unwrap();
                self.hit(file, file + SEGMENT);
            }
            5 if file_exists && file + SEGMENT < synced => {
                let log = self.fixture.disk.open(path.as_ref(), OpenMode::Write).unwrap();
                log.set_len(at - file).unwrap();
                self.hit(at, file + SEGMENT);
            }
            6 => {
                for name in ["checkpoint", "queueends", "keyindex/run"] {
                    if self.rng.below(2) == 0 && synced == 0 {
                        let _ = self.fixture.disk.remove(format!("/store/{name}").as_ref());
                    }
                }
            }
            7 => _ = self.fixture.disk.remove_dir_all("/store/consumequeue".as_ref()),
            _ => self.corrupt_queue(kind),
        }
        self.fixture.disk.sync_all("/".as_ref()).unwrap();
    }

    fn corrupt_queue(&mut self, kind: u64) {
        let directory = format!("/store/consumequeue/T/{}", self.rng.below(u64::from(QUEUES)));
        let Ok(files) = self.fixture.disk.list(directory.as_ref()) else { return };
        if files.is_empty() {
            return;
        }
        let path = format!("{directory}/{}", files[self.rng.below(files.len() as u64) as usize].name);
        if kind == 8 {
            return self.fixture.disk.remove(path.as_ref()).unwrap();
        }
        let file = self.fixture.disk.open(path.as_ref(), OpenMode::Write).unwrap();
        match self.rng.below(3) {
            0 => file.set_len(self.rng.below(400)).unwrap(),
            1 => file.write_at(self.rng.below(15) * 20, &[0; 100]).unwrap(),
            _ => {
                let at = self.rng.below(20) * 20 + self.rng.below(8);
                let mut byte = [0];
                file.read_at(at, &mut byte).unwrap();
                file.write_at(at, &[byte[0] ^ 1 << self.rng.below(8)]).unwrap();
            }
        }
    }

    fn check(&mut self, context: &str) {
        for queue_id in 0..QUEUES {
            let found = self.fixture.read_bodies("T", queue_id);
            let served: HashSet<&Vec<u8>> = found.iter().collect();
            let of_queue = || self.sent.iter().filter(|message| message.queue_id == queue_id);
            let lost =
                of_queue().filter(|message| !message.is_hit && !served.contains(&message.body)).count();
            assert_eq!(lost, 0, "{context}, queue {queue_id}: {:?}", self.trace);
            let expected: Vec<_> =
                of_queue().map(|message| &message.body).filter(|body| served.contains(body)).collect();
            assert!(found.iter().eq(expected), "{context}, queue {queue_id}: not in order: {:?}", self.trace);
            self.sent.retain(|message| message.queue_id != queue_id || served.contains(&message.body));
        }
    }
}

#[test]
fn whatever_files_lose_everything_else_is_served() {
    for seed in sample(7, 0..60) {
        let fixture = StoreFixture::new(FlushDiskType::Sync);
        let mut run = Scenario { fixture, rng: Rng(seed), sent: Vec::new(), trace: Vec::new() };
        for round in 0..5 {
            run.send(round);
            let synced = run.end();
            for _ in 0..run.rng.below(3) {
                run.corrupt(synced);
            }
            run.fixture.open();
            run.check(&format!("seed {seed}, round {round}"));
        }
    }
}
