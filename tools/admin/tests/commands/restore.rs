//! What a restore verifies while it copies a log of several segments.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use crate::backup::{restore, with_single_replica};
use crate::backup_series::{corrupt, fill_segment};
use crate::cli_fixture::{CliFixture, eventually};

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

fn stop(cli: &mut CliFixture) {
    cli.stop_broker();
    eventually("the broker is not listed", || cli.run("topicStatus kept", b"").code != 0);
}

/// Starts the broker, reads all its messages, and stops it.
fn served_messages(cli: &mut CliFixture, settings: &[(&str, &str)]) -> String {
    cli.start_broker("a", settings);
    eventually("it serves", || cli.run("topicStatus kept", b"").code == 0);
    let messages = cli.succeed("tail kept -e", b"");
    stop(cli);
    messages
}

#[test]
fn a_staged_copy_leaves_the_store_usable_until_the_backup_is_verified() {
    with_single_replica(|raft| {
        for settings in [raft, &[]] {
            let mut cli = CliFixture::start(&["a"], settings);
            let directory = cli.directory.path().to_owned();
            cli.create_topic("kept", 1);
            let messages = fill_segment(&cli, "x");
            cli.succeed("backup -d good", b"");
            cli.succeed("backup -d rotten", b"");
            cli.succeed("produce kept", b"new\n");
            stop(&mut cli);
            let last =
                File::options().write(true).open(directory.join("rotten/a/commitlog/00000000000008388608"));
            last.unwrap().write_all_at(b"rot", 900).unwrap();
            let log = directory.join("a/commitlog");
            let has_only_segments = || names(&log).iter().all(|name| name.parse::<u64>().is_ok());
            assert!(!restore(&cli, "--backup rotten --replace", settings) && has_only_segments());

            let simulate_kill = || fs::write(log.join("00000000000000000000.repaired"), "part").unwrap();
            simulate_kill();
            assert!(served_messages(&mut cli, settings) == messages.clone() + "new\n" && has_only_segments());
            simulate_kill();
            assert!(restore(&cli, "--backup good --replace", settings) && has_only_segments());
            assert!(served_messages(&mut cli, settings) == messages);
        }
    });
}

#[test]
fn corruption_that_the_backups_checksums_do_not_show_is_found_and_can_be_salvaged() {
    with_single_replica(|raft| {
        let mut cli = CliFixture::start(&["a"], raft);
        let directory = cli.directory.path().to_owned();
        cli.create_topic("kept", 1);
        fill_segment(&cli, "x");
        cli.succeed("produce kept", b"last\n");
        cli.succeed("backup -d copy", b"");
        stop(&mut cli);
        corrupt(&directory.join("copy/a"));
        let script = "sums=$(cut -c67- SHA256SUMS | xargs sha256sum) && echo \"$sums\" > SHA256SUMS";
        let summed = Command::new("sh").args(["-c", script]).current_dir(directory.join("copy/a")).status();
        assert!(summed.unwrap().success());
        assert!(!restore(&cli, "--backup copy --replace", raft));
        assert!(restore(&cli, "--backup copy --replace --salvage", raft));
        let messages = served_messages(&mut cli, raft);
        assert!(messages.ends_with("last\n") && !messages.contains('!'));
    });
}

#[test]
fn a_restored_replica_does_not_build_on_corruption_that_came_after_the_restore() {
    with_single_replica(|raft| {
        let mut cli = CliFixture::start(&["a"], raft);
        cli.create_topic("kept", 1);
        fill_segment(&cli, "x");
        // A shutdown persists the metadata, so that a start rebuilds the queues from the whole first segment.
        stop(&mut cli);
        cli.start_broker("a", raft);
        cli.succeed("backup -d good", b"");
        stop(&mut cli);
        assert!(restore(&cli, "--backup good --replace", raft));
        corrupt(&cli.directory.path().join("a"));
        let start = broker::StartParams::new(broker::Config::parse(&cli.config("a", raft)).unwrap().0);
        let refusal = cli.runtime.block_on(async { broker::Broker::start(start).await }).err().unwrap();
        assert!(refusal.to_string().contains("--salvage"), "{refusal}");
    });
}
