//! Backups that share their segments, and `--keep`.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::backup::{as_only_replica, restore};
use crate::terminal::{Terminal, eventually};

const FIRST: &str = "commitlog/00000000000000000000";

/// Sends a little more than a segment of this letter, and returns the lines.
fn fill_segment(terminal: &Terminal, letter: &str) -> String {
    // Larger bodies would be compressed.
    let lines = format!("{}\n", letter.repeat(4_000)).repeat(2_200);
    terminal.succeed("produce kept", lines.as_bytes());
    lines
}

/// Backs one broker up, and returns the backup's directory.
fn back_up(terminal: &Terminal, options: &str) -> PathBuf {
    let shown = terminal.succeed(&format!("backup --json {options}"), b"");
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    terminal.directory.path().join(shown["directory"].as_str().unwrap())
}

/// How many names the first segment of a backup or store has.
fn links(directory: &Path) -> u64 {
    fs::metadata(directory.join(FIRST)).unwrap().nlink()
}

fn is_intact(backup: &Path) -> bool {
    Command::new("sha256sum")
        .args(["--status", "-c", "SHA256SUMS"])
        .current_dir(backup)
        .status()
        .unwrap()
        .success()
}

/// Overwrites a byte of a body in the first segment, and keeps the file's modification time.
fn damage(directory: &Path) {
    let path = directory.join(FIRST);
    let at = fs::read(&path).unwrap().windows(8).position(|bytes| bytes == b"xxxxxxxx").unwrap();
    let file = File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"!", at as u64 + 4).unwrap();
    file.set_modified(modified).unwrap();
}

fn restart_from(terminal: &mut Terminal, backup: &Path, settings: &[(&str, &str)], messages: &str) {
    terminal.stop_broker();
    let options = format!("--backup {} --replace", backup.display());
    eventually("the backup is restored", || restore(terminal, &options, settings));
    terminal.start_broker("a", settings);
    eventually("it serves", || terminal.run("topicStatus kept", b"").code == 0);
    assert!(terminal.succeed("tail kept -e", b"") == messages);
}

#[test]
fn a_linked_backup_restores_alone_and_shares_nothing_with_another_history() {
    as_only_replica(|raft| {
        for settings in [raft, &[]] {
            let mut terminal = Terminal::start(&["a"], settings);
            terminal.create_topic("kept", 1);
            terminal.succeed("produce kept", b"first\n");
            let early = back_up(&terminal, "-d early");
            let mut messages = "first\n".to_owned() + &fill_segment(&terminal, "x");
            let monday = back_up(&terminal, "-d all --keep 2 --linkDest early");
            assert_eq!(links(&monday), 1, "the earlier backup has only a part of the segment");
            terminal.succeed("produce kept", b"last\n");
            messages += "last\n";
            let tuesday = back_up(&terminal, "-d all --keep 2");
            assert_eq!([links(&tuesday), links(&terminal.directory.path().join("a"))], [2, 1]);

            restart_from(&mut terminal, &early, settings, "first\n");
            fill_segment(&terminal, "y");
            fill_segment(&terminal, "z");
            let wednesday = back_up(&terminal, "-d all --keep 2");
            assert_eq!((links(&wednesday), monday.exists()), (1, false));
            restart_from(&mut terminal, &tuesday, settings, &messages);
            assert!(is_intact(&tuesday) && is_intact(&wednesday));
        }
    });
}

#[test]
fn a_corrupt_shared_segment_fails_one_run_which_makes_a_good_backup_and_deletes_none() {
    let terminal = Terminal::start(&["a"], &[]);
    terminal.create_topic("kept", 1);
    fill_segment(&terminal, "x");
    let rotten = back_up(&terminal, "-d all --keep 1");
    damage(&rotten);
    let failed = terminal.run("backup -d all --keep 1", b"");
    assert!(failed.code == 1 && failed.errors.contains("cannot be restored"), "{failed:?}");
    assert!(rotten.exists());

    let next = back_up(&terminal, "-d all --keep 2");
    assert!(is_intact(&next) && !rotten.exists());
    assert_eq!(links(&next), 2, "the failed run has made a backup");
}

#[test]
fn a_segment_is_copied_if_either_file_has_changed_or_the_earlier_one_is_in_a_store() {
    let terminal = Terminal::start(&["a"], &[]);
    let path = |name: &str| terminal.directory.path().join(name);
    terminal.create_topic("kept", 1);
    fill_segment(&terminal, "x");
    damage(&back_up(&terminal, "-d rotten"));
    let warned = terminal.run("backup -d good --linkDest rotten", b"");
    assert!(warned.code == 1 && warned.errors.contains("does not match its checksum"), "{warned:?}");
    assert!(is_intact(&path("good/a")));

    fs::remove_dir_all(path("rotten/a/commitlog")).unwrap();
    symlink(path("a/commitlog"), path("rotten/a/commitlog")).unwrap();
    for earlier in ["rotten", ".", "missing"] {
        assert_eq!(links(&back_up(&terminal, &format!("-d after-{earlier} --linkDest {earlier}"))), 1);
    }
    let last = back_up(&terminal, "-d all --keep 1 --linkDest good");
    assert_eq!(links(&last), 2);

    fs::remove_file(path("a/last-backup")).unwrap();
    damage(&path("a"));
    let failed = terminal.run("backup -d all --keep 1", b"");
    assert!(failed.code == 1 && failed.errors.contains("corrupt"), "{failed:?}");
    assert!(is_intact(&last) && !path("a/last-backup").exists(), "a failure deletes and records nothing");
}

#[test]
fn a_master_that_starts_on_an_empty_disk_does_not_displace_its_backups() {
    let mut terminal = Terminal::start(&["a"], &[]);
    terminal.create_topic("kept", 1);
    terminal.succeed("produce kept", b"old\n");
    let good = back_up(&terminal, "-d all --keep 1");
    terminal.stop_broker();
    fs::remove_dir_all(terminal.directory.path().join("a")).unwrap();
    terminal.start_broker("a", &[]);
    back_up(&terminal, "-d all --keep 1");
    assert!(is_intact(&good));
}

#[test]
fn only_the_commands_own_older_backups_of_the_same_broker_are_deleted() {
    let terminal = Terminal::start(&["a", "b"], &[]);
    let all = terminal.directory.path().join("all");
    terminal.create_topic("kept", 1);
    let namesake = Terminal::start(&["a"], &[]);
    let mut spared = vec![
        back_up(&namesake, &format!("-d {} --keep 9", all.display())),
        back_up(&terminal, "-b a -d all/20200101T000000Z"),
        back_up(&terminal, "-b b -d all --keep 9"),
    ];
    for name in ["20200102T000000Z-audit", "29990101T000000Z", "20200103T000000Z"] {
        fs::rename(back_up(&terminal, "-b a -d all --keep 9").parent().unwrap(), all.join(name)).unwrap();
        spared.push(all.join(name).join("a"));
    }
    // A broker has started on this one.
    fs::write(all.join("20200103T000000Z/a/lock"), "").unwrap();
    let oldest = back_up(&terminal, "-b a -d all --keep 2");
    spared.push(back_up(&terminal, "-b a -d all --keep 2"));
    assert!(terminal.run("backup -d all --keep 0", b"").errors.contains("at least 1") && oldest.exists());

    fs::create_dir_all(all.join("a.partial/left-by-a-kill")).unwrap();
    let last = terminal.run("backup -b gone,a,b -d all --keep 2", b"");
    assert!(last.code == 1 && last.errors.contains("no backup of gone"), "{last:?}");
    assert_eq!(["Backed up", "Deleted"].map(|word| last.out.matches(word).count()), [2, 1]);
    assert!(!oldest.parent().unwrap().exists() && !all.join("a.partial").exists());
    assert!(spared.iter().all(|backup| is_intact(backup)));
}
