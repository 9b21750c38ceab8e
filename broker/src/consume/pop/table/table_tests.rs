//! Tests of the POP table's invariants.

use progress::Deliveries;

use super::*;
use crate::state::TableId;

/// Late enough that no receipt from time 0 is used any more.
const LATER_MS: i64 = 1 << 40;

fn name(queue: u32) -> GroupQueue {
    GroupQueue { group: "G".into(), topic: "T".into(), queue }
}

fn table() -> PopTable {
    PopTable::new(&Arc::new(OffsetTable::new(9)), 1 << 30)
}

fn add(table: &PopTable, queue: u32) -> Arc<PopQueue> {
    let initial = PopQueueState::Ordinary(Deliveries::new(0, 0));
    table.add(table.generation(), name(queue), initial, 0).unwrap().unwrap()
}

/// Applies the buffered changes, as the log does.
fn apply_buffered(table: &PopTable, now_ms: i64) -> usize {
    let dirty = table.take_buffered(now_ms);
    let count = dirty.len();
    for change in dirty.into_iter().chain(table.offsets.take_buffered(|_| true)) {
        let to: &dyn Table = if change.table == TableId::ConsumerOffsets { &*table.offsets } else { table };
        to.apply(&change.bytes).unwrap();
    }
    count
}

fn change(table: &PopTable, queue: &Arc<PopQueue>, change: impl FnOnce(&mut Deliveries)) {
    let mut state = queue.lock();
    change(state.pop_state.make_unordered());
    table.mark_dirty(queue, &mut state);
}

#[test]
fn a_quick_consumer_costs_the_log_only_its_offset_and_is_evicted_when_idle() {
    let table = table();
    let queue = add(&table, 0);
    for second in 1..20_u64 {
        let now_ms = LATER_MS + second as i64 * 1_000;
        change(&table, &queue, |deliveries| {
            let offset = deliveries.next();
            deliveries.deliver(offset, now_ms, now_ms + 60_000);
            deliveries.end_read(offset + 1);
        });
        assert_eq!(apply_buffered(&table, now_ms), 0);
        change(&table, &queue, |deliveries| {
            deliveries.acknowledge(second - 1, now_ms);
        });
    }
    apply_buffered(&table, LATER_MS + 20_000);
    assert_eq!(table.offsets.get("G", "T", 0), Some(19));
    apply_buffered(&table, LATER_MS + 200_000);
    apply_buffered(&table, LATER_MS + 300_000);
    assert!(table.find("G", "T", 0).is_none() && queue.lock().is_obsolete);
}

#[test]
fn what_belongs_to_a_topic_or_group_goes_with_it() {
    for deleted in [DeletedObject::Topic("T"), DeletedObject::Group("G")] {
        let table = table();
        let queue = add(&table, 0);
        let generation = table.generation();
        change(&table, &queue, |deliveries| {
            deliveries.deliver(0, 1_000, 90_000);
            deliveries.end_read(1);
        });
        assert_eq!(apply_buffered(&table, 5_000), 1);
        assert!(table.persisted_queue(&name(0)).is_some());
        table.remove_deleted(DeletedObject::Topic("other"));
        assert!(table.persisted_queue(&name(0)).is_some() && table.find("G", "T", 0).is_some());
        table.remove_deleted(deleted);
        assert!(table.persisted_queue(&name(0)).is_none() && table.find("G", "T", 0).is_none());
        assert!(queue.lock().is_obsolete, "a thread that still has the queue sees it");
        let initial = PopQueueState::Ordinary(Deliveries::new(0, 0));
        assert!(table.add(generation, name(0), initial, 0).unwrap().is_none(), "what was read before is old");
        assert_eq!(apply_buffered(&table, 9_000), 0);
    }
}

#[test]
fn an_offset_that_a_pull_has_committed_counts_if_it_is_larger() {
    let table = table();
    let queue = add(&table, 0);
    for (committed, first_unacked) in [(7, 7), (3, 7), (8, 8)] {
        table.offsets.buffer("G", "T", 0, committed);
        apply_buffered(&table, 0);
        let mut state = queue.lock();
        table.reconcile_offset(&queue, &mut state);
        assert_eq!(state.pop_state.first_unacked(), first_unacked);
        table.mark_dirty(&queue, &mut state);
        drop(state);
        apply_buffered(&table, 0);
        assert_eq!(table.offsets.get("G", "T", 0), Some(first_unacked as i64));
    }
}

#[test]
fn a_queue_is_checked_when_a_message_becomes_visible() {
    let table = table();
    let queue = add(&table, 0);
    change(&table, &queue, |deliveries| {
        deliveries.deliver(0, 100, 500);
        deliveries.deliver(1, 100, 700);
        deliveries.end_read(2);
    });
    assert_eq!([499, 500, 501, 700, 800].map(|now_ms| table.take_due(now_ms).len()), [0, 1, 0, 1, 0]);
    change(&table, &queue, |deliveries| {
        deliveries.change_invisible(0, 100, 900);
    });
    change(&table, &queue, |deliveries| {
        deliveries.change_invisible(0, 100, 850);
    });
    assert_eq!([849, 850].map(|now_ms| table.take_due(now_ms).len()), [0, 1]);
}
