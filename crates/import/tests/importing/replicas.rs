//! The newest log is the one that is imported.

use crate::rig::{KILLED_LEADER, LAST_LEADER, Rig, assert_says, success};

#[test]
fn a_replica_with_a_newer_log_does_not_join() {
    let pairs = [
        (Rig::dledger(KILLED_LEADER), Rig::dledger(LAST_LEADER)),
        (Rig::controller("b0"), Rig::controller("b1")),
    ];
    for (older, newer) in pairs {
        let stale = older.finish();
        assert_says(
            &newer.join(stale).unwrap_err().to_string(),
            &["is newer than the imported one", &stale.to_string()],
        );
        let newest = newer.finish();
        assert!(newest.term > stale.term);
        assert_says(&older.join(newest).unwrap_err().to_string(), &["holds the finished import"]);
        disk::Disk::remove_dir_all(&older.disk, &older.target).unwrap();
        older.join(newest).unwrap();
        assert_says(&older.said(), &["never committed"]);
        assert_eq!(older.start().unwrap().get("storePathRootDir"), older.target.to_str());
        assert_eq!(older.open().commit_log_max(), 0);
    }
}

#[test]
fn a_replica_that_joins_gives_up_its_own_copy() {
    let position = Rig::dledger(LAST_LEADER).finish();
    let rig = Rig::dledger(LAST_LEADER);
    rig.set_running(true);
    rig.run().unwrap();
    assert_says(&rig.join(position).unwrap_err().to_string(), &["still runs"]);
    rig.set_running(false);
    rig.join(position).unwrap();
    let store = rig.open();
    assert_eq!((store.commit_log_max(), store.topics().len()), (0, 0));
}

#[test]
fn running_replicas_are_asked_whether_they_are_newer() {
    let mut rig = Rig::dledger(KILLED_LEADER);
    let responding = |rig: &mut Rig, peers: &'static [&str], result: &'static str| {
        rig.servers = Box::new(move |address, request| {
            assert_says(
                std::str::from_utf8(&request.body).unwrap(),
                &[r#""term":-1"#, r#""ledgerEndIndex":39"#],
            );
            peers.contains(&address).then(|| success(&format!(r#"{{"voteResult":"{result}"}}"#)))
        });
    };
    responding(&mut rig, &["n2:40911"], "REJECT_EXPIRED_LEDGER_TERM");
    assert_says(&rig.refusal(), &["replica n2 has a newer log"]);
    responding(&mut rig, &["n1:40911", "n2:40911"], "REJECT_EXPIRED_VOTE_TERM");
    assert_says(&rig.refusal(), &["n1 and n2 still run"]);
    assert!(rig.start().is_err());
    responding(&mut rig, &["n2:40911"], "REJECT_EXPIRED_VOTE_TERM");
    rig.finish();
}

#[test]
fn the_controller_is_asked_whether_this_is_the_master() {
    let responding = |mut rig: Rig, master: Option<&'static str>| {
        rig.servers = Box::new(move |address, _| {
            let response = success(r#"{"syncStateSet":[2],"syncStateSetEpoch":4}"#);
            let response =
                master.into_iter().fold(response, |response, id| response.with_ext("masterBrokerId", id));
            (address == "c1:9878").then_some(response)
        });
        rig
    };
    assert_says(
        &responding(Rig::controller("b0"), Some("2")).refusal(),
        &["broker 2", "is the master", "uncommitted"],
    );
    assert_says(&responding(Rig::controller("b0"), None).refusal(), &["not in the SyncStateSet"]);
    responding(Rig::controller("b1"), None).finish();
}

#[test]
fn an_uncommitted_tail_is_reported_and_kept() {
    let rig = Rig::controller("b0");
    rig.finish();
    assert_says(&rig.said(), &["No controller responds", "uncommitted tail of", "from offset 7512"]);
    assert!(rig.open().message_in_queue("Orders", 0, 15).unwrap().is_some());
}
