//! `backup`, and the restore of what it wrote.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use protocol::header::{PullMessageRequestHeader, PullMessageResponseHeader};
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::cli_fixture::{CliFixture, eventually, numbered_lines};

/// Segments that expire at once, and frequent checkpoints.
const BUSY_SETTINGS: &[(&str, &str)] = &[("fileReservedTime", "0"), ("flushIntervalConsumeQueue", "10")];

/// The max offset of a topic's only queue.
fn queue_end(cli: &CliFixture, topic: &str) -> i64 {
    let status = cli.succeed(&format!("topicStatus -t {topic}"), b"");
    status.lines().nth(1).unwrap().split_whitespace().nth(3).unwrap().parse().unwrap()
}

/// Pulls at `offset`, and returns the response code and the next offset.
fn pull(cli: &CliFixture, offset: i64) -> (Option<ResponseCode>, i64) {
    let header = PullMessageRequestHeader {
        consumer_group: "billing".into(),
        topic: "kept".into(),
        queue_offset: offset,
        max_msg_nums: 1,
        sys_flag: protocol::sys_flag::pull::SUBSCRIPTION,
        subscription: Some("*".into()),
        ..PullMessageRequestHeader::default()
    };
    let response = cli.runtime.block_on(async {
        let request = RemotingCommand::request_with(RequestCode::PullMessage, &header);
        let address = cli.brokers[0].local_addr().to_string();
        admin::session::Session::start(None, None, None)
            .call_allowing_error_code(&address, request)
            .await
            .unwrap()
    });
    (response.response_code(), response.header::<PullMessageResponseHeader>().unwrap().next_begin_offset)
}

/// Backs a broker up while it accepts sends and deletes segments, and restores it.
fn back_up_and_restore(kind: &str, settings: &[(&str, &str)]) {
    let settings = &[BUSY_SETTINGS, settings].concat();
    let mut cli = CliFixture::start(&["a"], settings);
    ["expired", "load", "kept"].iter().for_each(|topic| cli.create_topic(topic, 1));
    cli.succeed("produce -t expired", numbered_lines(0..7).as_bytes());
    let rounds = AtomicU32::new(0);
    let acknowledged = std::thread::scope(|scope| {
        let backup = scope.spawn(|| {
            eventually("segments expire", || rounds.load(Relaxed) >= 6);
            let acknowledged = queue_end(&cli, "load");
            let busy = cli.run("backup -c DefaultCluster -d busy", b"");
            assert!(busy.code == 0 && busy.stdout.contains(kind), "{busy:?}");
            acknowledged
        });
        while !backup.is_finished() {
            cli.succeed("produce -t load", format!("{}\n", "x".repeat(50_000)).repeat(80).as_bytes());
            cli.succeed("deleteExpiredCommitLog", b"");
            rounds.fetch_add(1, Relaxed);
        }
        backup.join().unwrap()
    });
    cli.succeed("produce -t kept", numbered_lines(0..100).as_bytes());
    cli.succeed("backup -c DefaultCluster -d quiet", b"");
    assert!(cli.run("backup -c DefaultCluster -d quiet", b"").stderr.contains("exists already"));

    // Only the test deletes segments from here on.
    let settings = &[settings, &[("fileReservedTime", "72")][..]].concat();
    restore_manually(&mut cli, "busy", settings);
    // The backup can contain a pending segment deletion. Run it first, so that it cannot race with the read.
    cli.succeed("deleteExpiredCommitLog", b"");
    let offsets = cli.succeed("tail -t load -e --json", b"");
    let offset = |line: &str| {
        serde_json::from_str::<serde_json::Value>(line).unwrap()["queueOffset"].as_i64().unwrap()
    };
    let (offsets, end): (BTreeSet<i64>, _) = (offsets.lines().map(offset).collect(), queue_end(&cli, "load"));
    assert!(
        end >= acknowledged && offsets.iter().copied().eq(end - offsets.len() as i64..end),
        "{offsets:?} {end}"
    );
    assert_eq!(queue_end(&cli, "expired"), 7);

    cli.stop_broker();
    eventually("the broker is not listed", || cli.run("topicStatus -t kept", b"").code != 0);
    assert!(restore(&cli, "--backup quiet --replace", settings));
    cli.start_broker("a", settings);
    eventually("the topics have routes", || cli.run("topicStatus -t kept", b"").code == 0);
    cli.succeed("produce -t kept", numbered_lines(100..200).as_bytes());
    assert_eq!(cli.succeed("tail -t kept -e", b""), numbered_lines(0..200));
    // This consumer had read 50 messages that are not in the backup.
    assert_eq!(pull(&cli, 150), (Some(ResponseCode::PullOffsetMoved), 100));
}

/// Whether `mqbroker restore` succeeds for the broker `a`.
pub fn restore(cli: &CliFixture, options: &str, settings: &[(&str, &str)]) -> bool {
    let directory = cli.directory.path();
    std::fs::write(directory.join("a.conf"), cli.config("a", settings).to_text()).unwrap();
    let word =
        |word: &str| if word.starts_with('-') { word.into() } else { directory.join(word).into_os_string() };
    let words = ["-c", "a.conf"].into_iter().chain(options.split(' ')).map(word);
    broker::run_command(["mqbroker", "restore"].map(OsString::from).into_iter().chain(words))
        == ExitCode::SUCCESS
}

#[test]
fn a_restore_deletes_nothing_before_all_checks_have_passed_and_continues_after_a_kill() {
    let mut cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("kept", 1);
    cli.succeed("produce kept", b"old\n");
    for directory in ["good", "rotten", "cut", "a/inside"] {
        cli.succeed(&format!("backup -d {directory}"), b"");
    }
    cli.succeed("produce kept", b"new\n");
    assert!(!restore(&cli, "--backup good --replace", &[]), "the broker runs");
    cli.stop_broker();
    eventually("the broker is not listed", || cli.run("topicStatus kept", b"").code != 0);
    let path = |name: &str| cli.directory.path().join(name);
    let log = File::options().write(true).open(path("rotten/a/commitlog/00000000000000000000")).unwrap();
    log.write_all_at(b"rot", 90).unwrap();
    let sums = std::fs::read_to_string(path("cut/a/SHA256SUMS")).unwrap();
    std::fs::write(path("cut/a/SHA256SUMS"), sums.trim_end().rsplit_once('\n').unwrap().0).unwrap();
    for options in ["--backup a/inside --replace", "--backup good --replace"] {
        assert!(!restore(&cli, options, &[]), "a backup lies in the store");
    }
    std::fs::remove_dir_all(path("a/inside")).unwrap();
    let [drill, log] = ["drill", "a/commitlog"].map(|name| path(name).display().to_string());
    std::fs::create_dir(path("linked")).unwrap();
    std::os::unix::fs::symlink(&log, path("linked/commitlog")).unwrap();
    let linked = path("linked").display().to_string();
    for (options, settings) in [
        ("--backup good", &[][..]),
        ("--backup good --replace", &[("storePathRootDir", &*linked)]),
        ("--backup rotten --replace", &[]),
        ("--backup cut --replace", &[]),
        ("--backup good --replace", &[("brokerClusterName", "Production")]),
        ("--backup good --replace", &[("storePathRootDir", &*drill), ("storePathCommitLog", &*log)]),
        ("--backup good --replace", &[("mappedFileSizeCommitLog", "16777216")]),
        ("--backup good/a --replace", &[("brokerName", "b")]),
        ("--rejoin", &[]),
        ("--rejoin", &[("brokerRole", "SLAVE"), ("brokerId", "1")]),
    ] {
        assert!(!restore(&cli, options, settings), "{options} {settings:?}");
    }
    assert!(restore(&cli, "--backup good --replace --dryRun", &[]));
    let separate_paths = [("storePathRootDir", &*drill), ("storePathCommitLog", &*log)];
    assert!(restore(&cli, "--backup good --replace --deleteLog a/commitlog --dryRun", &separate_paths));
    let (marker, log) = (path("a/restoring"), path("a/commitlog"));
    let expect = |cli: &mut CliFixture, messages: &str| {
        cli.start_broker("a", &[]);
        eventually("the messages are there", || cli.run("tail kept -e", b"").stdout == messages);
        cli.stop_broker();
        eventually("the broker is not listed", || cli.run("topicStatus kept", b"").code != 0);
    };
    expect(&mut cli, "old\nnew\n");
    // Simulate a restore that was killed right after it wrote its marker.
    std::fs::write(marker, log.to_str().unwrap()).unwrap();
    assert!(restore(&cli, "--backup good", &[]));
    expect(&mut cli, "old\n");
}

#[test]
fn a_corrupt_backup_leaves_a_new_machine_unable_to_start_until_a_good_one_is_restored() {
    let mut cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("kept", 1);
    cli.succeed("produce kept", b"old\n");
    cli.succeed("backup -d good", b"");
    cli.succeed("backup -d rotten", b"");
    cli.stop_broker();
    eventually("the broker is not listed", || cli.run("topicStatus kept", b"").code != 0);
    let path = |name: &str| cli.directory.path().join(name);
    std::fs::remove_dir_all(path("a")).unwrap();
    let log = File::options().write(true).open(path("rotten/a/commitlog/00000000000000000000")).unwrap();
    log.write_all_at(b"rot", 90).unwrap();
    assert!(!restore(&cli, "--backup rotten --dryRun", &[]) && !path("a/restoring").exists());
    assert!(!restore(&cli, "--backup rotten", &[]) && path("a/restoring").exists());
    assert!(restore(&cli, "--backup good", &[]));
    cli.start_broker("a", &[]);
    eventually("the backup is served", || cli.run("tail kept -e", b"").stdout == "old\n");
}

#[test]
fn a_store_is_replaced_although_only_one_of_its_two_paths_has_a_symbolic_link() {
    let mut cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("kept", 1);
    cli.succeed("produce kept", b"old\n");
    cli.succeed("backup -d good", b"");
    let directory = cli.directory.path().to_owned();
    std::os::unix::fs::symlink("a", directory.join("root")).unwrap();
    std::os::unix::fs::symlink("a/commitlog", directory.join("log")).unwrap();
    for paths in [["root", "a/commitlog"], ["a", "root/commitlog"], ["a", "log"]] {
        let [root, log] = paths.map(|path| directory.join(path).display().to_string());
        let settings = [("storePathRootDir", &*root), ("storePathCommitLog", &*log)];
        cli.succeed("produce kept", b"new\n");
        cli.stop_broker();
        eventually("the broker is not listed", || cli.run("topicStatus kept", b"").code != 0);
        assert!(restore(&cli, "--backup good --replace", &settings), "{paths:?}");
        cli.start_broker("a", &settings);
        eventually("the backup is served", || cli.run("tail kept -e", b"").stdout == "old\n");
    }
}

#[test]
fn a_store_is_discarded_only_for_that_of_a_restored_master() {
    let mut cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("kept", 1);
    cli.succeed("produce kept", b"old\n");
    cli.succeed("backup -d good", b"");
    cli.stop_broker();
    let copy = cli.directory.path().join("copy");
    std::fs::rename(cli.directory.path().join("a"), &copy).unwrap();
    cli.start_broker("a", &[]);
    let root = copy.display().to_string();
    let slave = [("brokerRole", "SLAVE"), ("brokerId", "1"), ("storePathRootDir", &*root)];
    cli.create_topic("kept", 1);
    cli.succeed("produce kept", b"new\n");
    let log = copy.join("commitlog/00000000000000000000");
    assert!(!restore(&cli, "--rejoin", &slave) && log.exists(), "the master began empty");

    cli.stop_broker();
    // The restore deletes this link with the store, before it copies the backup.
    std::os::unix::fs::symlink("../good", cli.directory.path().join("a/backups")).unwrap();
    eventually("the backup is restored", || restore(&cli, "--backup a/backups --replace", &[]));
    cli.start_broker("a", &[]);
    eventually("the slave's store is deleted", || restore(&cli, "--rejoin", &slave));
    assert!(!log.exists());
}

fn restore_manually(cli: &mut CliFixture, backup: &str, settings: &[(&str, &str)]) {
    cli.stop_broker();
    let store = cli.directory.path().join("a");
    std::fs::remove_dir_all(&store).unwrap();
    std::fs::rename(cli.directory.path().join(backup).join("a"), &store).unwrap();
    assert!(
        Command::new("sha256sum")
            .args(["--quiet", "-c", "SHA256SUMS"])
            .current_dir(&store)
            .status()
            .unwrap()
            .success()
    );
    let config = cli.config("a", settings);
    if config.get("dLegerSelfId").is_some() {
        let start = broker::StartParams::new(broker::Config::parse(&config).unwrap().0);
        let refusal = cli.runtime.block_on(async { broker::Broker::start(start).await }).err().unwrap();
        assert!(refusal.to_string().contains("--beginNewGroup"), "{refusal}");
        let options = config.iter().map(|(key, value)| format!("--set={key}={value}"));
        let words = ["mqbroker", "--beginNewGroup"].map(str::to_owned).into_iter().chain(options);
        assert_eq!(broker::run_command(words.map(OsString::from)), ExitCode::SUCCESS);
    }
    cli.start_broker("a", settings);
    eventually("the topics have routes", || cli.run("topicStatus -t kept", b"").code == 0);
}

#[test]
fn a_backup_of_a_cluster_fails_for_a_broker_name_that_is_down_and_copies_the_others() {
    let mut cli = CliFixture::start(&["a", "b"], &[]);
    cli.create_topic("kept", 1);
    cli.stop_broker();
    eventually("b is not listed", || cli.run("clusterList", b"").stdout.lines().count() == 2);
    let backup = cli.run("backup -c DefaultCluster -d partial", b"");
    assert!(backup.code == 1 && backup.stderr.contains("no backup of b"), "{backup:?}");
    assert!(cli.directory.path().join("partial/a/backup.json").exists());
    assert_eq!(cli.run("backup -d partial", b"").code, 1);
    cli.start_broker("b", &[]);
    assert_completed_once(&cli, "partial", "a");
}

/// Asserts that repeating a partial backup of `a` and `b` reuses the copy of `retained` and prints its time, and that a
/// further run is refused.
fn assert_completed_once(cli: &CliFixture, directory: &str, retained: &str) {
    let (line, path) = (format!("backup -d {directory}"), cli.directory.path().join(directory));
    let description = std::fs::read(path.join(retained).join("backup.json")).unwrap();
    let description: serde_json::Value = serde_json::from_slice(&description).unwrap();
    let repeated = cli.run(&line, b"");
    assert!(
        repeated.code == 0 && repeated.stderr.contains(description["began"].as_str().unwrap()),
        "{repeated:?}"
    );
    let again = cli.run(&line, b"");
    assert!(again.code == 1 && again.stderr.matches("exists already").count() == 2, "{again:?}");
    let names = ["a/SHA256SUMS", "b/SHA256SUMS", "a.partial", "b.partial"];
    assert_eq!(names.map(|name| path.join(name).exists()), [true, true, false, false]);
}

#[test]
fn a_backup_whose_first_copy_failed_is_repeated_and_an_older_one_is_not_kept_for_it() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    cli.create_topic("kept", 1);
    for body in ["first", "transfer", "last"] {
        cli.succeed(&format!("sendMessage -t kept -b a -i 0 -p {body}"), b"");
    }
    cli.succeed("backup -b b -d older", b"");
    let path = cli.directory.path().join("a/commitlog/00000000000000000000");
    let (log, mut head) = (File::options().read(true).write(true).open(path).unwrap(), [0; 4096]);
    log.read_exact_at(&mut head, 0).unwrap();
    let at = head.windows(8).position(|bytes| bytes == b"transfer").unwrap() as u64;
    log.write_all_at(b"T", at).unwrap();
    for line in ["backup -d new", "backup -b a -d new", "backup -d older"] {
        let failed = cli.run(line, b"");
        assert!(failed.code == 1 && failed.stderr.contains("corrupt"), "{failed:?}");
    }
    log.write_all_at(b"t", at).unwrap();
    assert_completed_once(&cli, "new", "b");
    let older = cli.run("backup -d older", b"");
    assert!(older.code == 1 && older.stderr.contains("older/b exists already"), "{older:?}");
}

#[test]
fn a_backup_of_a_corrupt_log_fails_and_does_not_get_its_final_name() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("kept", 1);
    cli.succeed("produce -t kept", b"first\ntransfer 1000\nlast\n");
    let path = cli.directory.path().join("a/commitlog/00000000000000000000");
    let (log, mut head) = (File::options().read(true).write(true).open(path).unwrap(), [0; 4096]);
    log.read_exact_at(&mut head, 0).unwrap();
    let at = head.windows(4).position(|bytes| bytes == b"r 10").unwrap();
    log.write_all_at(b"3", at as u64 + 2).unwrap();
    let backup = cli.run("backup -c DefaultCluster -d copy", b"");
    assert!(backup.code == 1 && backup.stderr.contains("corrupt at 1 positions"), "{backup:?}");
    let exists = |name: &str| cli.directory.path().join("copy").join(name).exists();
    assert_eq!(["a", "a.partial", "a.damaged/SHA256SUMS"].map(exists), [false, false, true]);
}

#[test]
fn a_backup_of_a_busy_master_is_restored() {
    back_up_and_restore("classic master", &[]);
}

pub fn with_single_replica(test: impl FnOnce(&[(&str, &str)])) {
    let peers = format!("n0-127.0.0.1:{}", crate::ports::free_port());
    test(&[
        ("enableDLegerCommitLog", "true"),
        ("dLegerGroup", "a"),
        ("dLegerPeers", &peers),
        ("dLegerSelfId", "n0"),
    ]);
}

#[test]
fn a_backup_of_a_busy_replica_is_restored() {
    with_single_replica(|raft| back_up_and_restore("replica n0", raft));
}

#[test]
fn a_replicas_store_is_discarded_only_for_a_later_generation() {
    with_single_replica(|raft| {
        let mut cli = CliFixture::start(&["a"], raft);
        cli.create_topic("kept", 1);
        cli.succeed("produce kept", b"old\n");
        cli.succeed("backup -d good", b"");
        let path = cli.directory.path().to_owned();
        let rejoins = |cli: &CliFixture, store: &str| {
            let root = path.join(store).display().to_string();
            restore(cli, "--rejoin", &[raft, &[("storePathRootDir", &*root)]].concat())
        };
        let copy = |to: &str| {
            let copied = Command::new("cp").args(["-a", "a", to]).current_dir(&path).status();
            assert!(copied.unwrap().success());
        };
        cli.stop_broker();
        copy("before");
        cli.start_broker("a", raft);
        eventually("the leader serves", || rejoins(&cli, "empty"));
        assert!(!rejoins(&cli, "before") && path.join("before/raft").exists());

        cli.stop_broker();
        eventually("the backup is restored", || restore(&cli, "--backup good --replace", raft));
        copy("after");
        cli.start_broker("a", raft);
        eventually("the earlier generation is given up", || rejoins(&cli, "before"));
        assert!(!path.join("before/raft").exists());
        assert!(!rejoins(&cli, "after") && path.join("after/raft").exists());
    });
}

#[test]
fn an_interrupted_backup_is_repeated_and_a_running_one_is_left_alone() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    cli.create_topic("kept", 1);
    cli.succeed("backup -d monday", b"");
    let path = |name: &str| cli.directory.path().join("monday").join(name);
    std::fs::rename(path("b"), path("b.partial")).unwrap();
    std::fs::write(path("b.partial/left"), "").unwrap();
    let running = File::open(path("b.partial")).unwrap();
    running.lock().unwrap();
    assert!(cli.run("backup -d monday", b"").stderr.contains("another backup is writing"));
    assert!(path("b.partial/left").exists());
    running.unlock().unwrap();
    let repeated = cli.run("backup -d monday", b"");
    assert!(repeated.code == 0 && repeated.stderr.contains("keeping the backup of a"), "{repeated:?}");
    assert_eq!(["b/SHA256SUMS", "b/left", "b.partial"].map(|name| path(name).exists()), [true, false, false]);
}

#[test]
fn a_restore_without_a_file_keeps_the_longer_one_of_two_retentions() {
    with_single_replica(|raft| {
        let mut cli = CliFixture::start(&["a"], raft);
        cli.create_topic("kept", 1);
        eventually("the log has the setting", || {
            cli.run("updateBrokerConfig -b a -k fileReservedTime -v 96", b"").stdout.contains("overrides")
        });
        cli.succeed("backup -d good", b"");
        let backup = format!("--backup={}", cli.directory.path().join("good").display());
        for (configured, expected) in [("720", 720), ("24", 96)] {
            cli.stop_broker();
            let settings = &[raft, &[("fileReservedTime", configured)]].concat();
            let mut words = Vec::from(["mqbroker", "restore", "--replace", &backup].map(str::to_owned));
            words.extend(cli.config("a", settings).iter().map(|(key, value)| format!("--set={key}={value}")));
            eventually("it is restored", || {
                broker::run_command(words.iter().map(OsString::from)) == ExitCode::SUCCESS
            });
            let expect = |cli: &mut CliFixture, settings: &[(&str, &str)]| {
                cli.start_broker("a", settings);
                eventually("it serves", || cli.run("produce kept", b"new\n").code == 0);
                eventually("the retention is in force", || {
                    cli.brokers[0].parts().config.get().store.file_reserved.0 == expected
                });
            };
            expect(&mut cli, settings);
            cli.stop_broker();
            // The retention is in the Raft log, so it also applies to replicas with an unchanged configuration.
            expect(&mut cli, raft);
        }
    });
}
