//! Tests of the persisted pop state.

use std::assert_matches;

use super::*;

fn decode<T: serde::de::DeserializeOwned>(text: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(text)
}

fn encode(change: &PopChange) -> Vec<u8> {
    serde_json::to_vec(change).unwrap()
}

fn name() -> GroupQueue {
    GroupQueue { group: "G".into(), topic: "T".into(), queue: 0 }
}

fn apply(persisted: &mut PersistedQueues, changes: &[PopChange]) {
    changes.iter().for_each(|change| persisted.apply(decode(&encode(change)).unwrap()));
}

fn batch(deliveries: &mut Deliveries, persisted: &PersistedQueues, now_ms: i64) -> Vec<PopChange> {
    let mut batch = PopChangeBatch::new(1_000);
    batch.add_deliveries(&name(), deliveries, persisted.0.get(&name()), now_ms);
    batch.into_changes()
}

fn logged(persisted: &PersistedQueues) -> PersistedDeliveries {
    match persisted.0.get(&name()) {
        Some(PersistedQueue::Ordinary(persisted)) => persisted.clone(),
        other => panic!("{other:?}"),
    }
}

/// Delivers these messages at this time.
fn deliver_range(deliveries: &mut Deliveries, offsets: std::ops::Range<u64>, popped_ms: i64) {
    let end = offsets.end;
    offsets.for_each(|offset| assert!(deliveries.deliver(offset, popped_ms, popped_ms + 90_000)));
    deliveries.end_read(end);
}

#[test]
fn a_million_messages_in_flight_are_logged_in_small_changes_and_unchanged_ones_are_not() {
    let (mut deliveries, mut persisted) = (Deliveries::new(0, 0), PersistedQueues::default());
    deliver_range(&mut deliveries, 0..40_000, 1_000);
    // Each becomes visible at a time of its own.
    for offset in (0..40_000).step_by(7) {
        deliveries.change_invisible(offset, 1_000, 500_000 + offset as i64);
    }
    let changes = batch(&mut deliveries, &persisted, 5_000);
    assert!(changes.iter().all(|change| encode(change).len() < 100_000));
    assert!(changes.len() > 10);
    apply(&mut persisted, &changes);
    assert_eq!(logged(&persisted).open, deliveries.unacked_from(0).collect());
    assert!(batch(&mut deliveries, &persisted, 6_000).is_empty());
    deliveries.acknowledge(77, 1_000);
    deliveries.change_invisible(99, 1_000, 7);
    let changes = batch(&mut deliveries, &persisted, 7_000);
    assert!(changes.iter().map(|change| encode(change).len()).sum::<usize>() < 500);
    apply(&mut persisted, &changes);
    assert_eq!(logged(&persisted).open, deliveries.unacked_from(0).collect());
}

#[test]
fn a_lost_change_is_proposed_again_and_makes_no_later_one_wrong() {
    let mut deliveries = Deliveries::new(0, 0);
    deliver_range(&mut deliveries, 0..5_000, 1_000);
    for offset in (0..5_000).step_by(2) {
        deliveries.change_invisible(offset, 1_000, 500_000 + offset as i64);
    }
    let changes = batch(&mut deliveries, &PersistedQueues::default(), 5_000);
    assert!(changes.len() > 2);
    for lost in 0..changes.len() {
        let (mut persisted, mut deliveries) = (PersistedQueues::default(), deliveries.clone());
        let others = changes.iter().enumerate().filter(|(number, _)| *number != lost);
        others.for_each(|(_, change)| apply(&mut persisted, std::slice::from_ref(change)));
        let next = logged(&persisted).next;
        let open = deliveries.unacked_from(0).take_while(|(offset, _)| *offset < next).collect();
        assert_eq!(logged(&persisted).open, open, "what is claimed is all there");
        deliveries.acknowledge(4_000, 1_000);
        let again = batch(&mut deliveries, &persisted, 6_000);
        apply(&mut persisted, &again);
        assert_eq!(logged(&persisted).open, deliveries.unacked_from(0).collect());
    }
}

#[test]
fn a_change_from_before_a_reset_counts_no_more() {
    let mut persisted = PersistedQueues::default();
    let mut old = Deliveries::new(0, 100);
    deliver_range(&mut old, 0..50, 200);
    let late = batch(&mut old, &persisted, 9_000);
    let start = PersistedDeliveries { next: 10, since_ms: 9_500, ..PersistedDeliveries::default() };
    persisted
        .apply(PopChange::Keep { queues: vec![(name(), Some(PersistedQueue::Ordinary(start.clone())))] });
    apply(&mut persisted, &late);
    assert_eq!(logged(&persisted), start);
}

/// As commit 397374f wrote it: a snapshot, which equals its file, and a change in the log.
#[test]
fn what_the_release_before_wrote_is_read() {
    let queue = r#"{"group":"G","topic":"T","queue":0}"#;
    let delivery = r#"{"popped_ms":1000,"visible_ms":90000,"count":2}"#;
    let ordinary = format!(r#"{{"Ordinary":{{"next":9,"out":[[3,{delivery}],[7,{delivery}]]}}}}"#);
    let expected = Delivery {
        popped_ms: 1_000,
        visible_ms: 90_000,
        count: 2,
        is_back: false,
        held_by: Default::default(),
    };
    let mut persisted = PersistedQueues::default();
    let change = format!(r#"{{"Keep":{{"queues":[[{queue},{ordinary}]]}}}}"#);
    persisted.apply(decode(change.as_bytes()).unwrap());
    let snapshot: Vec<(GroupQueue, PersistedQueue)> =
        decode(format!("[[{queue},{ordinary}]]").as_bytes()).unwrap();
    assert_eq!(snapshot, persisted.0.clone().into_iter().collect::<Vec<_>>());
    let logged = logged(&persisted);
    assert_eq!((logged.next, logged.since_ms), (9, 0));
    assert_eq!(logged.open, [(3, expected), (7, expected)].into());
    let ordered = r#"{"start":5,"attempt":null,"popped_ms":7,"messages":[{"offset":5,"is_done":false,"visible_ms":9,"count":0}]}"#;
    let change = format!(r#"{{"Keep":{{"queues":[[{queue},{{"Ordered":{ordered}}}]]}}}}"#);
    persisted.apply(decode(change.as_bytes()).unwrap());
    assert_matches!(persisted.0.get(&name()), Some(PersistedQueue::Ordered(delivery)) if delivery.first_unacked() == 5);
    persisted.apply(decode(format!(r#"{{"Keep":{{"queues":[[{queue},null]]}}}}"#).as_bytes()).unwrap());
    assert!(persisted.0.is_empty());
}

#[test]
fn a_delivery_whose_client_did_not_name_itself_is_written_as_before() {
    let text = "[3,4,1000,90000,2,false]";
    let run: DeliveryRun = decode(text.as_bytes()).unwrap();
    assert!(run.delivery().held_by.is_unnamed());
    assert_eq!(serde_json::to_string(&run).unwrap(), text);
    let named = DeliveryRun(3, 4, 1_000, 90_000, 2, false, LeaseOwner::from_client_id(Some("c")));
    assert_eq!(decode::<DeliveryRun>(&serde_json::to_vec(&named).unwrap()).unwrap(), named);
}

#[test]
fn deliveries_of_a_clock_that_ran_ahead_do_not_keep_others_out_of_the_log() {
    let (mut deliveries, mut persisted) = (Deliveries::new(0, 0), PersistedQueues::default());
    deliver_range(&mut deliveries, 0..10, 20_000);
    for offset in 1..10 {
        deliveries.acknowledge(offset, 20_000);
    }
    // The clock is set back by eight seconds; two seconds pass.
    let changes = batch(&mut deliveries, &persisted, 14_000);
    apply(&mut persisted, &changes);
    assert_eq!((logged(&persisted).next, logged(&persisted).open.len()), (10, 1));
}
