//! The newest log is the one that is imported.

use crate::fixture::{Fixture, KILLED_LEADER, LAST_LEADER, assert_contains_all, success};

#[test]
fn a_replica_with_a_newer_log_does_not_join() {
    let pairs = [
        (Fixture::dledger(KILLED_LEADER), Fixture::dledger(LAST_LEADER)),
        (Fixture::controller("b0"), Fixture::controller("b1")),
    ];
    for (older, newer) in pairs {
        let stale = older.finish();
        assert_contains_all(
            &newer.join(stale).unwrap_err().to_string(),
            &["is newer than the imported one", &stale.to_string()],
        );
        let newest = newer.finish();
        assert!(newest.term > stale.term);
        assert_contains_all(&older.join(newest).unwrap_err().to_string(), &["holds the finished import"]);
        disk::Disk::remove_dir_all(&older.disk, &older.target).unwrap();
        older.join(newest).unwrap();
        assert_contains_all(&older.output(), &["never committed"]);
        assert_eq!(older.start().unwrap().get("storePathRootDir"), older.target.to_str());
        assert_eq!(older.open().commit_log_max(), 0);
    }
}

#[test]
fn a_replica_that_joins_discards_its_own_copy() {
    let position = Fixture::dledger(LAST_LEADER).finish();
    let fixture = Fixture::dledger(LAST_LEADER);
    fixture.set_running(true);
    fixture.run().unwrap();
    assert_contains_all(&fixture.join(position).unwrap_err().to_string(), &["still runs"]);
    fixture.set_running(false);
    fixture.join(position).unwrap();
    let store = fixture.open();
    assert_eq!((store.commit_log_max(), store.topics().len()), (0, 0));
}

#[test]
fn running_replicas_are_checked_for_a_newer_log() {
    let mut fixture = Fixture::dledger(KILLED_LEADER);
    let responding = |fixture: &mut Fixture, peers: &'static [&str], result: &'static str| {
        fixture.servers = Box::new(move |address, request| {
            assert_contains_all(
                std::str::from_utf8(&request.body).unwrap(),
                &[r#""term":-1"#, r#""ledgerEndIndex":39"#],
            );
            peers.contains(&address).then(|| success(&format!(r#"{{"voteResult":"{result}"}}"#)))
        });
    };
    responding(&mut fixture, &["n2:40911"], "REJECT_EXPIRED_LEDGER_TERM");
    assert_contains_all(&fixture.refusal(), &["replica n2 has a newer log"]);
    responding(&mut fixture, &["n1:40911", "n2:40911"], "REJECT_EXPIRED_VOTE_TERM");
    assert_contains_all(&fixture.refusal(), &["n1 and n2 still run"]);
    assert!(fixture.start().is_err());
    responding(&mut fixture, &["n2:40911"], "REJECT_EXPIRED_VOTE_TERM");
    fixture.finish();
}

#[test]
fn the_controller_must_confirm_that_this_is_the_master() {
    let responding = |mut fixture: Fixture, master: Option<&'static str>| {
        fixture.servers = Box::new(move |address, _| {
            let response = success(r#"{"syncStateSet":[2],"syncStateSetEpoch":4}"#);
            let response =
                master.into_iter().fold(response, |response, id| response.with_ext("masterBrokerId", id));
            (address == "c1:9878").then_some(response)
        });
        fixture
    };
    assert_contains_all(
        &responding(Fixture::controller("b0"), Some("2")).refusal(),
        &["broker 2", "is the master", "uncommitted"],
    );
    assert_contains_all(&responding(Fixture::controller("b0"), None).refusal(), &["not in the SyncStateSet"]);
    responding(Fixture::controller("b1"), None).finish();
}

#[test]
fn an_uncommitted_tail_is_reported_and_kept() {
    let fixture = Fixture::controller("b0");
    fixture.finish();
    assert_contains_all(
        &fixture.output(),
        &["No controller responds", "uncommitted tail of", "from offset 7512"],
    );
    assert!(fixture.open().message_in_queue("Orders", 0, 15).unwrap().is_some());
}
