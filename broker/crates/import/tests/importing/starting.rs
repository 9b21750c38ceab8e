//! A broker starts with RocketMQ's configuration file.

use disk::Disk;

use crate::fixture::{Fixture, LAST_LEADER, SEGMENT_BYTES, assert_contains_all};

#[test]
fn the_same_file_starts_the_new_store_and_never_the_old_log() {
    for (target, is_found) in [("/old/n0.trireme", true), ("/old/n0/trireme", true), ("/new", false)] {
        let mut fixture = Fixture::mixed();
        fixture.target = target.into();
        assert_eq!(fixture.start().unwrap(), fixture.properties);
        fixture.finish();
        assert_eq!(fixture.output().contains("--set storePathRootDir=/new"), !is_found);
        if !is_found {
            assert_eq!(fixture.start().unwrap(), fixture.properties);
            fixture.properties.insert("storePathRootDir", target);
        }
        let properties = fixture.start().unwrap();
        assert_eq!(
            (properties.get("storePathRootDir"), properties.get("storePathCommitLog")),
            (Some(target), None)
        );
    }
}

#[test]
fn the_old_store_does_not_serve_while_the_new_one_is_not_mounted() {
    let fixture = Fixture::mixed();
    fixture.disk.create_dir_all(&fixture.target).unwrap();
    assert_contains_all(&fixture.start().unwrap_err().to_string(), &["holds no import", "mount its volume"]);
}

#[test]
fn an_import_is_outdated_when_rocketmq_has_written_since_and_not_when_its_store_is_removed() {
    let fixture = Fixture::dledger(LAST_LEADER);
    let end = fixture.finish().offset;
    fixture.write(&fixture.segment(end), end % SEGMENT_BYTES, &[0, 0, 0, 1]);
    assert_contains_all(
        &fixture.start().unwrap_err().to_string(),
        &["since the import", "repeat mqbroker import"],
    );
    fixture.disk.remove(&fixture.segment(end)).unwrap();
    fixture.start().unwrap();
    fixture.disk.remove_dir_all(&fixture.root).unwrap();
    assert_eq!(fixture.start().unwrap().get("storePathRootDir"), fixture.target.to_str());
}
