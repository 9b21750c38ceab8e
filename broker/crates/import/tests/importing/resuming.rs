//! Imports in several runs: beside a running broker, and after kills and power cuts.

use disk::Disk;
use import::ImportOutcome;

use crate::fixture::{Fixture, LAST_LEADER, SEGMENT_BYTES, assert_contains_all};

#[test]
fn a_power_cut_at_any_step_loses_nothing() {
    for step in 0.. {
        let fixture = Fixture::mixed();
        fixture.disk.power_off_after(step);
        let is_finished = fixture.run().is_ok();
        if step % 2 == 0 {
            fixture.disk.crash()
        } else {
            fixture.disk.crash_with(step)
        }
        let may_start = fixture
            .start()
            .is_ok_and(|properties| properties.get("storePathRootDir") == fixture.target.to_str());
        if !may_start {
            assert!(!is_finished, "step {step}");
            fixture.run().unwrap_or_else(|error| panic!("step {step}: {error}"));
        }
        fixture.assert_serves(&fixture.sent());
        assert!(!fixture.open().has_topic("Gone"), "step {step}");
        assert_contains_all(&fixture.text(&fixture.target.join("config/consumerOffset.json")), &["0:7"]);
        if is_finished {
            assert!(step > 50, "an import has many steps");
            break;
        }
    }
}

#[test]
fn from_a_running_replica_only_committed_entries_are_copied_and_the_last_run_reads_only_the_rest() {
    let fixture = Fixture::dledger(LAST_LEADER);
    let sent = fixture.sent();
    fixture.set_running(true);
    for committed in [-1, 5, 49] {
        fixture.set_committed(committed);
        assert_eq!(fixture.run().unwrap(), ImportOutcome::Partial);
        fixture.assert_serves(&sent[..(committed + 1) as usize]);
        assert_contains_all(&fixture.start().unwrap_err().to_string(), &["not finished"]);
    }
    fixture.set_running(false);
    fixture.disk.corrupt(&fixture.segment(0), 0);
    fixture.finish();
    assert_contains_all(&fixture.output(), &["equal: 60 messages"]);
    fixture.assert_serves(&sent);
}

#[test]
fn a_copy_that_the_source_no_longer_continues_is_refused() {
    let copied = || {
        let fixture = Fixture::dledger(LAST_LEADER);
        fixture.set_running(true);
        fixture.set_committed(5);
        fixture.run().unwrap();
        fixture.set_running(false);
        fixture
    };
    let fixture = copied();
    // The last copied entry is now of another term.
    fixture.write(&fixture.segment(0), fixture.sent()[5].position - 48 + 23, &[9]);
    assert_contains_all(&fixture.refusal(), &["no longer continues", "Delete"]);
    let fixture = copied();
    fixture.disk.remove(&fixture.segment(0)).unwrap();
    assert_contains_all(&fixture.refusal(), &["no longer continues"]);
}

#[test]
fn a_copy_that_differs_from_the_source_fails_the_comparison() {
    let fixture = Fixture::dledger(LAST_LEADER);
    fixture.set_running(true);
    fixture.set_committed(-1);
    fixture.run().unwrap();
    let nothing_compared = fixture.text(&fixture.target.join("import.json"));
    fixture.set_committed(5);
    fixture.run().unwrap();
    fixture.set_running(false);
    disk::replace_file(&fixture.disk, &fixture.target.join("import.json"), nothing_compared.as_bytes())
        .unwrap();
    // No checksum of the message itself covers its flag.
    fixture
        .disk
        .corrupt(&fixture.target.join("commitlog/00000000000000000000"), fixture.sent()[1].position + 19);
    assert_contains_all(&fixture.refusal(), &["queue 1 of topic Old differs", "2 messages with checksum"]);
}

#[test]
fn a_directory_that_holds_anything_else_is_not_written_to() {
    let mut fixture = Fixture::dledger(LAST_LEADER);
    fixture.finish();
    fixture.disk.create_dir_all(&fixture.target.join("raft")).unwrap();
    assert_contains_all(&fixture.refusal(), &["a broker has been started on"]);
    let before = fixture.files(&fixture.root);
    fixture.target = fixture.root.clone();
    assert_contains_all(&fixture.refusal(), &["is not empty"]);
    assert_eq!(fixture.files(&fixture.root), before);
}

#[test]
fn a_copy_that_would_make_the_broker_delete_messages_is_refused() {
    let fixture = Fixture::dledger(LAST_LEADER);
    let used = fixture.disk.space(&fixture.root).unwrap().used;
    fixture.disk.set_capacity(Some((used + SEGMENT_BYTES) * 100 / 85));
    assert_contains_all(&fixture.refusal(), &["beyond 85 %", "--to"]);
    fixture.set_running(true);
    assert_contains_all(&fixture.refusal(), &["beyond 83 %", "--to"]);
}

#[test]
fn a_store_whose_tables_are_not_mounted_is_refused() {
    let fixture = Fixture::dledger(LAST_LEADER);
    fixture.disk.remove_dir_all(&fixture.root.join("config")).unwrap();
    assert_contains_all(&fixture.refusal(), &["config", "Mount it"]);
}
