//! Tests of the consumer offset table.

use super::buffer::FLUSH_BATCH_MAX;
use super::*;

fn apply(table: &OffsetTable, change: OffsetChange) {
    table.apply(&Change::from(change).bytes).unwrap();
}

/// Buffers an offset and applies the flush, as the log does.
fn commit(table: &OffsetTable, group: &str, topic: &str, queue: u32, offset: i64) {
    table.buffer(group, topic, queue, offset);
    for change in table.take_buffered(|_| true) {
        table.apply(&change.bytes).unwrap();
    }
}

#[test]
fn the_last_commit_wins_forwards_and_backwards() {
    let offsets = OffsetTable::new(10);
    assert_eq!(offsets.get("G", "T", 0), None);
    for offset in [5, 9, 3] {
        commit(&offsets, "G", "T", 0, offset);
        assert_eq!(offsets.get("G", "T", 0), Some(offset));
    }
    assert_eq!(offsets.get("G", "T", 1), None);
    assert_eq!(offsets.len(), 1);
}

#[test]
fn only_the_newest_buffered_offset_of_each_queue_is_proposed_and_only_once() {
    let offsets = OffsetTable::new(10);
    for offset in [1, 2, 3] {
        offsets.buffer("G", "T", 0, offset);
    }
    offsets.buffer("G", "T", 1, 7);
    assert_eq!(offsets.get("G", "T", 0), None, "a note is no commit");
    let mut buffered = offsets.take_buffered(|_| true);
    let change = buffered.pop().expect("something was noted");
    assert_eq!(buffered, []);
    let commit = |queue, offset| OffsetCommit { group: "G".into(), topic: "T".into(), queue, offset };
    assert_eq!(
        change,
        OffsetChange::Commit { commits: vec![commit(0, 3), commit(1, 7)], loss: None, starts: Vec::new() }
            .into()
    );
    assert_eq!(offsets.take_buffered(|_| true), []);
    offsets.apply(&change.bytes).unwrap();
    offsets.buffer("G", "T", 0, 3);
    assert_eq!(offsets.take_buffered(|_| true), [], "what is known already is no news");
    offsets.buffer("G", "T", 0, 4);
    offsets.buffer("G", "T", 0, 3);
    assert_eq!(
        offsets.take_buffered(|_| true),
        [OffsetChange::Commit { commits: vec![commit(0, 3)], loss: None, starts: Vec::new() }.into()]
    );
}

/// Commits or rejects proposals in order, as a leader's log does.
fn finish_proposals(table: &OffsetTable, proposed: Vec<Change>, is_committed: bool) {
    for change in proposed {
        match is_committed {
            true => drop(table.apply(&change.bytes).unwrap()),
            false => table.rebuffer(&change.bytes),
        }
    }
}

#[test]
fn a_refused_offset_is_buffered_again_and_overwrites_no_newer_one() {
    // A group's successive offsets. Each is in flight when the next is reported, and some are rejected.
    for reported in [[5, 7, 9], [5, 7, 5], [9, 7, 5], [5, 5, 7]] {
        for refused in 0..8 {
            let offsets = OffsetTable::new(10);
            commit(&offsets, "G", "T", 0, 5);
            let proposed = reported.map(|offset| {
                offsets.buffer("G", "T", 0, offset);
                offsets.take_buffered(|_| true)
            });
            for (number, changes) in proposed.into_iter().enumerate() {
                finish_proposals(&offsets, changes, refused & (1 << number) == 0);
            }
            finish_proposals(&offsets, offsets.take_buffered(|_| true), true);
            assert_eq!(offsets.get("G", "T", 0), Some(reported[2]), "{reported:?}, refused {refused:b}");
            assert_eq!(offsets.take_buffered(|_| true), []);
        }
    }
}

#[test]
fn a_refused_offset_does_not_come_back_after_a_reset_a_deletion_or_another_leader() {
    let reset = OffsetChange::Reset { group: "G".into(), topic: "T".into(), offsets: [(0, 7)].into() };
    let taken = OffsetChange::TakeReset { group: "G".into(), topic: "T".into(), queue: 0 };
    let deleted = OffsetChange::RemoveGroup { group: "G".into() };
    type Meanwhile<'a> = &'a dyn Fn(&OffsetTable);
    let meanwhile: [Meanwhile<'_>; 3] = [
        &|offsets| [&reset, &taken].into_iter().for_each(|change| apply(offsets, change.clone())),
        &|offsets| apply(offsets, deleted.clone()),
        &|offsets| offsets.clear_buffered(),
    ];
    for (number, meanwhile) in meanwhile.into_iter().enumerate() {
        let offsets = OffsetTable::new(10);
        offsets.buffer("G", "T", 0, 5);
        let proposed = offsets.take_buffered(|_| true);
        meanwhile(&offsets);
        finish_proposals(&offsets, proposed, false);
        assert_eq!(offsets.take_buffered(|_| true), [], "{number}");
        offsets.buffer("G", "T", 0, 8);
        assert_eq!(offsets.take_buffered(|_| true).len(), 1, "{number}: what is said afterwards counts");
    }
}

#[test]
fn many_buffered_offsets_are_split_into_changes_that_the_log_accepts() {
    const QUEUES: u32 = 2_000;
    let offsets = OffsetTable::new(QUEUES as usize);
    let (group, topic) = ("g".repeat(250), "t".repeat(250));
    (0..QUEUES).for_each(|queue| offsets.buffer(&group, &topic, queue, 7));
    for is_committed in [false, true] {
        let changes = offsets.take_buffered(|_| true);
        assert!(changes.len() > 3 && changes.iter().all(|change| change.bytes.len() < 300_000));
        finish_proposals(&offsets, changes, is_committed);
    }
    assert_eq!(offsets.take_buffered(|_| true), []);
    assert_eq!(
        offsets.queue_offsets(&group, &topic).values().filter(|offset| **offset == 7).count(),
        QUEUES as usize
    );
}

#[test]
fn buffered_offsets_beyond_one_batch_are_taken_in_order_and_none_is_left() {
    let offsets = OffsetTable::new(usize::MAX);
    let count = FLUSH_BATCH_MAX as u32 + 10;
    (0..count).for_each(|queue| offsets.buffer("G", "T", queue, 7));
    drop(offsets.take_buffered(|_| true));
    offsets.buffer("G", "T", 0, 8);
    let commit = |queue, offset| OffsetCommit { group: "G".into(), topic: "T".into(), queue, offset };
    let commits =
        (FLUSH_BATCH_MAX as u32..count).map(|queue| commit(queue, 7)).chain([commit(0, 8)]).collect();
    assert_eq!(
        offsets.take_buffered(|_| true),
        [OffsetChange::Commit { commits, loss: None, starts: Vec::new() }.into()]
    );
    assert_eq!(offsets.take_buffered(|_| true), []);
}

#[test]
fn a_deletion_that_removes_no_offset_leaves_the_file_as_it_is() {
    let offsets = OffsetTable::new(10);
    commit(&offsets, "G", "T", 0, 5);
    let before = offsets.revision();
    for _ in 0..2 {
        apply(&offsets, OffsetChange::RemoveTopic { topic: "T".into() });
        assert_eq!((offsets.revision(), offsets.len()), (before + 1, 0));
    }
}

#[test]
fn the_disk_gets_each_changed_offset_once_and_the_whole_table_after_a_removal_or_a_reset() {
    let (offsets, loaded) = (OffsetTable::new(10), OffsetTable::new(10));
    (0..4).for_each(|queue| commit(&offsets, "G", "T", queue, 1));
    assert_eq!(offsets.take_unsaved(100), None, "they take more");
    loaded.load(&offsets.text()).unwrap();
    commit(&offsets, "G", "T", 2, 7);
    let unsaved = offsets.take_unsaved(100).unwrap();
    assert_eq!(unsaved, [OffsetChange::commit("G", "T", 2, 7).into()]);
    assert_eq!(offsets.take_unsaved(100), Some(Vec::new()));
    apply(&offsets, OffsetChange::Clone { source: "G".into(), target: "I".into(), topic: None });
    for change in [unsaved, offsets.take_unsaved(1_000).unwrap()].concat() {
        loaded.apply(&change.bytes).unwrap();
    }
    assert_eq!(loaded.all(), offsets.all());
    apply(&offsets, OffsetChange::RemoveGroup { group: "G".into() });
    assert_eq!([(); 3].map(|()| offsets.take_unsaved(1_000)), [None, None, Some(Vec::new())]);
    apply(&offsets, OffsetChange::Reset { group: "H".into(), topic: "T".into(), offsets: [(0, 3)].into() });
    assert_eq!([(); 3].map(|()| offsets.take_unsaved(1_000)), [None, None, Some(Vec::new())]);
}

#[test]
fn while_a_reset_is_pending_commits_are_ignored() {
    let offsets = OffsetTable::new(10);
    commit(&offsets, "G", "T", 0, 100);
    commit(&offsets, "G", "T", 1, 100);
    offsets.buffer("G", "T", 0, 101);
    let reset = OffsetChange::Reset { group: "G".into(), topic: "T".into(), offsets: [(0, 7)].into() };
    apply(&offsets, reset);
    assert_eq!(offsets.take_buffered(|_| true), [], "what was noted before the reset is older than it");
    commit(&offsets, "G", "T", 0, 102);
    commit(&offsets, "G", "T", 1, 101);
    assert_eq!((offsets.get("G", "T", 0), offsets.get("G", "T", 1)), (Some(7), Some(101)));
    assert_eq!((offsets.pending_reset("G", "T", 0), offsets.pending_reset("G", "T", 1)), (Some(7), None));
    let copy = OffsetTable::new(10);
    copy.restore(&offsets.snapshot()).unwrap();
    assert_eq!(copy.pending_reset("G", "T", 0), Some(7), "a snapshot keeps resets");
    assert_eq!(copy.all(), offsets.all());
    apply(&offsets, OffsetChange::TakeReset { group: "G".into(), topic: "T".into(), queue: 0 });
    assert_eq!(offsets.pending_reset("G", "T", 0), None);
    commit(&offsets, "G", "T", 0, 8);
    assert_eq!(offsets.get("G", "T", 0), Some(8));
}

#[test]
fn a_full_table_takes_commits_only_for_queues_that_it_has() {
    let offsets = OffsetTable::new(2);
    for queue in 0..3 {
        commit(&offsets, "G", "T", queue, 1);
    }
    assert_eq!((offsets.len(), offsets.get("G", "T", 2)), (2, None));
    assert_eq!(
        (offsets.check_capacity("G", "T", 1).is_ok(), offsets.check_capacity("G", "T", 2).is_ok()),
        (true, false)
    );
    commit(&offsets, "G", "T", 1, 2);
    assert_eq!(offsets.get("G", "T", 1), Some(2));
    apply(&offsets, OffsetChange::RemoveTopic { topic: "T".into() });
    assert!(offsets.is_empty());
    commit(&offsets, "G", "T", 2, 1);
    assert_eq!(offsets.get("G", "T", 2), Some(1));
}

#[test]
fn light_groups_and_light_queues_leave_capacity_for_ordinary_ones() {
    let offsets = OffsetTable::new(8);
    (0..20).for_each(|client| commit(&offsets, &format!("%LMQ%{client}"), "T", 0, 1));
    commit(&offsets, "G", "%LMQ%a", 0, 1);
    assert_eq!(offsets.len(), 8);
    (0..3).for_each(|queue| commit(&offsets, "G", "T", queue, 1));
    assert_eq!(offsets.queue_offsets("G", "T").len(), 2);
    let copy = OffsetTable::new(8);
    copy.restore(&offsets.snapshot()).unwrap();
    assert_eq!(copy.all(), offsets.all());
}

#[test]
fn groups_and_topics_find_each_other() {
    let offsets = OffsetTable::new(10);
    commit(&offsets, "G", "T", 0, 1);
    commit(&offsets, "G", "U", 0, 2);
    commit(&offsets, "H", "T", 0, 3);
    assert_eq!(offsets.topics_of("G"), BTreeSet::from(["T".to_owned(), "U".to_owned()]));
    assert_eq!(offsets.groups_of("T"), BTreeSet::from(["G".to_owned(), "H".to_owned()]));
    let clone = |target: &str, topic: Option<&str>| OffsetChange::Clone {
        source: "G".into(),
        target: target.into(),
        topic: topic.map(str::to_owned),
    };
    apply(&offsets, clone("K", Some("U")));
    assert_eq!(offsets.topics_of("K"), BTreeSet::from(["U".to_owned()]));
    apply(&offsets, clone("H", None));
    assert_eq!(offsets.get("H", "T", 0), Some(1));
    apply(&offsets, OffsetChange::RemoveGroup { group: "G".into() });
    assert!(offsets.topics_of("G").is_empty());
    assert_eq!(offsets.groups_of("U"), BTreeSet::from(["H".to_owned(), "K".to_owned()]));
    assert_eq!(offsets.all().len(), 3);
}

#[test]
fn the_file_has_bare_integer_keys_as_rocketmq_writes_them_and_is_read_with_both() {
    let offsets = OffsetTable::new(10);
    commit(&offsets, "CG", "TopicA", 0, 5);
    commit(&offsets, "CG", "TopicA", 1, 7);
    let text = String::from_utf8(offsets.text()).unwrap();
    assert_eq!(text, "{\n\t\"offsetTable\":{\n\t\t\"TopicA@CG\":{\n\t\t\t0:5,\n\t\t\t1:7\n\t\t}\n\t}\n}");
    for table in ["{\"TopicA@CG\":{0:5,1:7}}", "{\"TopicA@CG\":{\"0\":5,\"1\":\"7\"}}"] {
        let read = OffsetTable::new(10);
        assert!(read.load(format!("{{\"offsetTable\":{table},\"other\":[1]}}").as_bytes()).unwrap());
        assert_eq!(read.all(), offsets.all(), "{table}");
    }
    assert!(offsets.load(b"{\"offsetTable\":{").is_err());
}
