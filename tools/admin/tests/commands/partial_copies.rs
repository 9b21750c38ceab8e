//! A backup or export never silently omits messages that its source replica is missing.

use std::fs::File;
use std::sync::Arc;

use broker::{Broker, Config, StartParams};
use disk::Disk;
use doubles::MemDisk;

use crate::cli_fixture::{CliFixture, eventually};
use crate::ports::free_port;

#[test]
fn a_backup_of_an_incomplete_replica_fails_and_names_a_complete_one_and_an_export_is_whole() {
    let mut cli = CliFixture::with_name_server(&[]);
    let peers = [0, 1, 2].map(|number| format!("n{number}-127.0.0.1:{}", free_port())).join(";");
    let mut starts = ["n0", "n1", "n2"].map(|id| {
        let root = cli.directory.path().join(id).display().to_string();
        let port = free_port().to_string();
        let settings = [
            ("enableDLegerCommitLog", "true"),
            ("dLegerGroup", "a"),
            ("dLegerPeers", &peers),
            ("dLegerSelfId", id),
            ("storePathRootDir", &root),
            ("listenPort", &port),
            ("handOverWaitTimeSeconds", "1"),
            ("raftElectionTimeoutMin", "1500"),
            ("raftElectionTimeoutMax", "3000"),
        ];
        StartParams::new(Config::parse(&cli.config("a", &settings)).unwrap().0)
    });
    // Only an in-memory disk can be made full. Of the real store, the command needs only the lock file.
    let disk = MemDisk::new();
    starts[2].disk = Arc::new(disk.clone());
    let root = cli.directory.path().join("n2");
    std::fs::create_dir_all(root.join("commitlog")).unwrap();
    let lock = File::create(root.join("lock")).unwrap();
    lock.lock().unwrap();
    let add = |cli: &mut CliFixture, start: &StartParams| {
        cli.brokers.push(cli.runtime.block_on(async { Broker::start(start.clone()).await }).unwrap());
    };
    starts.iter().for_each(|start| add(&mut cli, start));
    let [complete, _, full] = [0, 1, 2].map(|number| cli.brokers[number].local_addr());
    for line in [&format!("ready -a {full}"), "updateTopic -t kept -r 1 -w 1", "topicStatus kept"] {
        eventually(line, || cli.run(line, b"").code == 0);
    }
    cli.succeed("produce kept", b"oldest\n");
    let filler = format!("{}\n", "x".repeat(4_000)).repeat(500);
    eventually("the log has two segments", || {
        cli.run("produce kept", filler.as_bytes());
        cli.brokers[2].parts().store.applied() > 9 << 20
    });
    cli.stop_broker();
    disk.remove(&root.join("commitlog/00000000000000000000")).unwrap();
    disk.set_capacity(Some(disk.space(&root).unwrap().used + (4 << 20)));
    add(&mut cli, &starts[2]);
    eventually("the replica stays incomplete", || cli.run(&format!("ready -a {full}"), b"").code == 0);

    let refused = cli.run(&format!("backup -b {full} -d copy"), b"");
    assert!(refused.code == 1 && refused.stderr.contains("n2 is incomplete"), "{refused:?}");
    assert!(refused.stderr.contains(&format!("n0 ({complete})")), "{refused:?}");
    assert!(!cli.directory.path().join("copy/a").exists());
    cli.succeed(&format!("backup -b {complete} -d copy"), b"");
    assert!(cli.directory.path().join("n1/last-backup").exists(), "the other replicas record the backup");
    assert!(cli.succeed(&format!("tail kept -e -b {full}"), b"").starts_with("oldest\n"));
    disk.set_capacity(None);
}

#[test]
fn an_export_from_a_slave_warns_that_messages_may_be_missing() {
    let mut cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("kept", 1);
    let root = cli.directory.path().join("slave").display().to_string();
    cli.start_broker("a", &[("brokerRole", "SLAVE"), ("brokerId", "1"), ("storePathRootDir", &root)]);
    eventually("the slave has the topic", || cli.brokers[1].parts().metadata.topics.get("kept").is_some());
    cli.succeed("tail kept -e", b"");
    cli.brokers.swap(0, 1);
    cli.stop_broker();
    eventually("the export warns", || {
        cli.run("tail kept -e", b"").stderr.contains("a has no master; its slave")
    });
}
