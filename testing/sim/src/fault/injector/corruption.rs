//! Disk corruption on all brokers.
//!
//! Invariant: a log entry is corrupted only while another replica has it intact and durable; such an entry is called
//! redundant. The last entry of a log is never corrupted, because after a power cut that is indistinguishable from a
//! torn write.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use disk::Disk;
use doubles::MemDisk;
use raft_log::{ENTRY_HEADER_BYTES, EntryHeader, EntryKind, FILLER_MAGIC, LogInfo};
use tokio::time::sleep;
use workloads::Rng;

use super::FaultInjector;
use crate::world::{BLOCK_BYTES, BrokerGroup, Machine, SEGMENT_BYTES, SimCluster, read_range};

/// Undelivered messages are within this many entries of the log's end.
const RECENT_ENTRIES: usize = 40;
/// The header of an entry, and the fields of its first message.
const HEADERS_BYTES: u64 = 160;
/// How long after a message becomes visible a consumer's read skips verification
/// (docs/design/storage.md#every-read-is-verified).
const UNVERIFIED_READ_WINDOW: Duration = Duration::from_millis(300);
/// The size of a consume queue unit.
pub(crate) const UNIT_BYTES: u64 = 20;

impl FaultInjector {
    /// Flips bits and loses blocks in the logs of all replicas, sometimes in the same entry on two of them.
    pub(in crate::fault) async fn corrupt_logs(&self, targets: &[u8], rng: &mut Rng) {
        let mut visible = Vec::new();
        self.on_machines(targets, |machine| {
            visible.push(machine.broker().map(|broker| (broker.store.applied(), broker)))
        });
        sleep(UNVERIFIED_READ_WINDOW).await;
        let (mut cluster, mut last, are_killed) = (self.cluster.lock(), None, rng.chance(50));
        for (number, visible) in targets.iter().zip(visible) {
            let mut redundant = redundant_entries(&cluster, *number, &[]);
            let machine = cluster.machine_mut(*number);
            match visible.zip(machine.broker()) {
                Some(((end, before), now)) if Arc::ptr_eq(&before, &now) && !are_killed => {
                    redundant.retain(|entry| entry.range.end <= end);
                }
                _ => machine.take_down(),
            }
            if !machine.is_running() && rng.chance(25) {
                // Force a rebuild of the queues from the corrupt log.
                let _ = machine.disk().remove_dir_all(&consume_queue_dir());
            }
            for _ in 0..rng.between(1, 4) {
                let same =
                    redundant.iter().find(|entry| Some(entry.range.start) == last).filter(|_| rng.chance(50));
                let Some(entry) = same.or_else(|| choose_entry(&redundant, rng)) else { break };
                last = Some(entry.range.start);
                corrupt_entry(machine, entry, &redundant, rng);
            }
        }
    }

    /// Takes the largest minority down while the majority appends. The majority then loses power, and one of its
    /// replicas gets a corrupt entry among the new ones. The replicas with intact copies start last.
    pub(in crate::fault) async fn corrupt_log_tail(&self, targets: &[u8], rng: &mut Rng) {
        let mut machines = targets.to_vec();
        rng.shuffle(&mut machines);
        let (offline @ [first_offline, ..], majority @ &[victim, ref intact @ ..]) =
            machines.split_at(machines.len() / 2)
        else {
            return;
        };
        self.on_machines(offline, Machine::take_down);
        sleep(Duration::from_millis(rng.between(1_000, 6_000))).await;
        self.on_machines(majority, |machine| {
            machine.disable_restart();
            // Each sync rewrites the durable watermark, so it lags far only if none of those writes survives.
            if machine.number() == victim && rng.chance(70) {
                machine.cut_power_before_writeback();
            } else {
                machine.cut_power(rng.next_u64());
            }
        });
        {
            let mut cluster = self.cluster.lock();
            let (redundant, lagging) = (
                redundant_entries(&cluster, victim, intact),
                DiskLog::from_machine(cluster.machine(*first_offline)),
            );
            let missing: Vec<&LogEntry> =
                redundant.iter().filter(|entry| lagging.entry(entry.range.start).is_none()).collect();
            if let Some(entry) = rng.pick(&missing) {
                corrupt_entry(cluster.machine_mut(victim), entry, &redundant, rng);
            }
        }
        self.on_machines(&machines[..=offline.len()], Machine::start);
    }

    /// Deletes one replica's sealed segments by hand, as far as another replica has all their entries, then transfers
    /// leadership to it.
    pub(in crate::fault) async fn remove_segments(&self, targets: &[u8], rng: &mut Rng) {
        let [number] = *targets else { return };
        self.fill_segments(1, rng).await;
        sleep(UNVERIFIED_READ_WINDOW).await;
        self.on_machines(targets, Machine::take_down);
        {
            let cluster = self.cluster.lock();
            let log = DiskLog::from_machine(cluster.machine(number));
            // Find the end of the redundant prefix of the log.
            let mut end = log.durable.start;
            for entry in redundant_entries(&cluster, number, &[]) {
                if entry.range.start != end
                    && (entry.range.start != end.next_multiple_of(SEGMENT_BYTES) || !log.is_filler(end))
                {
                    break;
                }
                end = entry.range.end;
            }
            for segment in 0..removable_segments(end, log.durable.end) {
                let removed = log.disk.remove(&segment_path(segment * SEGMENT_BYTES));
                tracing::info!(machine = number, segment, ?removed, "a segment was removed");
            }
            let _ = log.disk.sync_dir(&BrokerGroup::FIRST.commit_log());
        }
        self.on_machines(targets, Machine::start);
        sleep(Duration::from_millis(rng.between(500, 5_000))).await;
        self.transfer_to(targets).await;
    }

    /// Flips bits and loses blocks in the consume queues of all brokers. The log can restore them.
    pub(in crate::fault) fn corrupt_queues(&self, targets: &[u8], rng: &mut Rng) {
        if rng.chance(50) {
            self.on_machines(targets, Machine::take_down);
        }
        self.on_machines(targets, |machine| {
            let files = files_in(machine.disk(), &consume_queue_dir());
            for _ in 0..rng.between(1, 6) {
                let Some((path, bytes)) = rng.pick(&files) else { break };
                let content = read_range(machine.disk(), path, &(0..*bytes)).unwrap_or_default();
                let written = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
                if written < UNIT_BYTES {
                    continue;
                }
                // The last file is still written, and a write into a lost block fails.
                if written > bytes - UNIT_BYTES && rng.chance(20) {
                    machine.lose_block(path, rng.below(written));
                } else {
                    machine.flip_bit(path, rng.below(written));
                }
            }
        });
    }
}

/// How many segments, from position 0, may be removed from a log that is redundant up to `redundant_end`.
///
/// The segment with the last durable byte stays. The other replicas may have synced entries that this one has only
/// written. With only those left, the replica cannot tell its log from a foreign one, and refuses to start
/// (docs/design/membership.md#half-a-store).
fn removable_segments(redundant_end: u64, durable_end: u64) -> u64 {
    redundant_end.min(durable_end.saturating_sub(1)) / SEGMENT_BYTES
}

struct LogEntry {
    range: Range<u64>,
    has_messages: bool,
}

fn choose_entry<'a>(entries: &'a [LogEntry], rng: &mut Rng) -> Option<&'a LogEntry> {
    let message_entries: Vec<&LogEntry> = entries.iter().filter(|entry| entry.has_messages).collect();
    match rng.below(10) {
        0..4 => rng.pick(&message_entries[message_entries.len().saturating_sub(RECENT_ENTRIES)..]).copied(),
        4..8 => rng.pick(&message_entries).copied(),
        _ => rng.pick(entries),
    }
}

/// Flips a bit in the entry, or loses one of its blocks if that block holds only redundant entries.
fn corrupt_entry(machine: &mut Machine, entry: &LogEntry, redundant: &[LogEntry], rng: &mut Rng) {
    let bytes = entry.range.end - entry.range.start;
    let span = if rng.chance(30) { bytes.min(HEADERS_BYTES) } else { bytes };
    let position = entry.range.start + rng.below(span);
    let block = position / BLOCK_BYTES * BLOCK_BYTES;
    let in_block = |entry: &LogEntry| {
        entry.range.end.min(block + BLOCK_BYTES).saturating_sub(entry.range.start.max(block))
    };
    if rng.chance(30) && redundant.iter().map(in_block).sum::<u64>() == BLOCK_BYTES {
        machine.lose_block(&segment_path(position), position % SEGMENT_BYTES);
    } else {
        machine.flip_bit(&segment_path(position), position % SEGMENT_BYTES);
    }
}

/// The intact entries of a machine's log that another machine has durably. On a machine in `powerless`, everything on
/// disk counts as durable.
fn redundant_entries(cluster: &SimCluster, number: u8, powerless: &[u8]) -> Vec<LogEntry> {
    let own = DiskLog::from_machine(cluster.machine(number));
    let other = |other: u8| {
        let log = DiskLog::from_machine(cluster.machine(other));
        if powerless.contains(&other) { DiskLog { durable: log.durable.start..u64::MAX, ..log } } else { log }
    };
    let others: Vec<DiskLog> = cluster.brokers().filter(|other| *other != number).map(other).collect();
    let (mut redundant, mut position, mut last) = (Vec::new(), own.durable.start, None);
    loop {
        let next_segment = position.next_multiple_of(SEGMENT_BYTES);
        let any_at = |position| others.iter().find_map(|log| log.entry(position));
        if let Some((header, bytes)) = own.entry(position) {
            let range = position..position + bytes.len() as u64;
            let has_entry = |log: &DiskLog| {
                log.durable.start <= range.start
                    && range.end <= log.durable.end
                    && log.read(&range).as_ref() == Some(&bytes)
            };
            let has_messages = header.kind == EntryKind::Records;
            position = range.end;
            redundant.extend(last.take());
            last = others.iter().any(has_entry).then_some(LogEntry { range, has_messages });
        } else if let Some((_, bytes)) = any_at(position) {
            position += bytes.len() as u64;
        } else if next_segment > position
            && (own.entry(next_segment).is_some() || any_at(next_segment).is_some())
        {
            position = next_segment;
        } else {
            return redundant;
        }
    }
}

/// The first group's log on one disk.
struct DiskLog {
    disk: MemDisk,
    durable: Range<u64>,
}

impl DiskLog {
    fn from_machine(machine: &Machine) -> Self {
        let info = LogInfo::read(machine.disk(), &Path::new(&BrokerGroup::FIRST.root()).join("raft"));
        let durable = info.ok().flatten().map_or(0..0, |info| info.durable);
        Self { disk: machine.disk().clone(), durable }
    }

    fn read(&self, range: &Range<u64>) -> Option<Bytes> {
        let start = range.start % SEGMENT_BYTES;
        read_range(&self.disk, &segment_path(range.start), &(start..start + (range.end - range.start)))
    }

    fn is_filler(&self, position: u64) -> bool {
        self.read(&(position + 4..position + 8)).is_some_and(|magic| *magic == FILLER_MAGIC.to_be_bytes())
    }

    /// The entry that starts at this position, if it is intact.
    fn entry(&self, position: u64) -> Option<(EntryHeader, Bytes)> {
        let header = EntryHeader::decode(&self.read(&(position..position + ENTRY_HEADER_BYTES as u64))?)?;
        let total = u64::from(header.total_bytes);
        if header.position != position || total > SEGMENT_BYTES {
            return None;
        }
        let bytes = self.read(&(position..position + total))?;
        Some((EntryHeader::check(&bytes).ok()?, bytes))
    }
}

/// The directory of the first group's consume queues.
pub(crate) fn consume_queue_dir() -> PathBuf {
    Path::new(&BrokerGroup::FIRST.root()).join("consumequeue")
}

/// The segment with this position of the first group's log.
pub(crate) fn segment_path(position: u64) -> PathBuf {
    BrokerGroup::FIRST.commit_log().join(format!("{:020}", position / SEGMENT_BYTES * SEGMENT_BYTES))
}

/// The files below a directory, with their sizes.
fn files_in(disk: &MemDisk, directory: &Path) -> Vec<(PathBuf, u64)> {
    let expand = |entry: disk::DirectoryEntry| match directory.join(&entry.name) {
        path if entry.is_directory => files_in(disk, &path),
        path => vec![(path, entry.bytes)],
    };
    disk.list(directory).unwrap_or_default().into_iter().flat_map(expand).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_segment_with_the_last_durable_byte_is_not_removed() {
        let seventh = 6 * SEGMENT_BYTES;
        assert_eq!(removable_segments(seventh + 900, seventh + 1_000), 6);
        assert_eq!(removable_segments(seventh - 900, seventh + 1_000), 5);
        assert_eq!(removable_segments(seventh + 900, seventh), 5);
        assert_eq!(removable_segments(seventh + 900, seventh - 1_000), 5);
        assert_eq!(removable_segments(0, 0), 0);
    }
}
