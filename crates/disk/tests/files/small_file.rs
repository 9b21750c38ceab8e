//! Tests of the files that are replaced whole.

use std::assert_matches;
use std::path::Path;

use disk::{Disk, DiskError, OpenMode, bak_path, create_and_sync_dir, read_file, read_or_bak, replace_file};
use doubles::MemDisk;

fn text(disk: &MemDisk, path: &Path) -> Option<String> {
    read_or_bak(disk, path, |bytes| String::from_utf8(bytes.to_vec()).ok()).unwrap()
}

#[test]
fn what_was_read_from_a_killed_process_survives_a_power_cut() {
    let (disk, path) = (MemDisk::new(), Path::new("/config/table"));
    create_and_sync_dir(&disk, Path::new("/config")).unwrap();
    replace_file(&disk, path, b"old").unwrap();
    disk.fail_sync_dir(1);
    replace_file(&disk, path, b"new").unwrap_err();
    create_and_sync_dir(&disk, Path::new("/config")).unwrap();
    assert_eq!(read_file(&disk, path).unwrap().unwrap(), b"new");
    disk.crash();
    assert_eq!(read_file(&disk, path).unwrap().unwrap(), b"new");
}

#[test]
fn a_replaced_file_keeps_what_was_before_as_bak() {
    let disk = MemDisk::new();
    let path = Path::new("/config/topics.json");
    disk.create_dir_all(Path::new("/config")).unwrap();
    assert_eq!(text(&disk, path), None);
    replace_file(&disk, path, b"one").unwrap();
    replace_file(&disk, path, b"two").unwrap();
    assert_eq!(text(&disk, path).as_deref(), Some("two"));
    assert_eq!(read_file(&disk, &bak_path(path)).unwrap().unwrap(), b"one");
}

#[test]
fn a_replaced_file_keeps_its_mode_and_owner() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("broker.conf");
    let access = |path: &Path| {
        let metadata = std::fs::metadata(path).unwrap();
        (metadata.mode() & 0o777, metadata.uid(), metadata.gid())
    };
    for mode in [0o600, 0o640, 0o644, 0o400] {
        _ = std::fs::remove_file(&path);
        std::fs::write(&path, "secret=1").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        // Only root may do this; otherwise the file stays as it is.
        _ = std::os::unix::fs::chown(&path, Some(12_345), Some(12_345));
        let before = access(&path);
        for content in [b"secret=2", b"secret=3"] {
            replace_file(&disk::RealDisk, &path, content).unwrap();
            assert_eq!((access(&path), access(&bak_path(&path))), (before, before));
        }
    }
}

#[test]
fn a_crash_at_any_step_of_a_replacement_leaves_the_old_or_the_new_content() {
    for seed in 0..40 {
        for step in 0..12 {
            let disk = MemDisk::new();
            let path = Path::new("/config/topics.json");
            disk.create_dir_all(Path::new("/config")).unwrap();
            replace_file(&disk, path, b"old content").unwrap();
            disk.power_off_after(step);
            let done = replace_file(&disk, path, b"new content").is_ok();
            disk.crash_with(seed);
            let found = text(&disk, path).unwrap();
            assert!(
                found == "new content" || (!done && found == "old content"),
                "seed {seed} step {step}: {found}"
            );
        }
    }
}

#[test]
fn an_empty_file_never_replaces_its_bak() {
    let path = Path::new("/config/topics.json");
    for lost in [&b""[..], &[0; 100]] {
        for step in 0..12 {
            let disk = MemDisk::new();
            disk.create_dir_all(Path::new("/config")).unwrap();
            // Another program may leave such content after a power cut.
            for (path, content) in [(path, lost), (&bak_path(path), b"the only good copy")] {
                let file = disk.open(path, OpenMode::Create).unwrap();
                file.write_at(0, content).unwrap();
                file.sync_data().unwrap();
            }
            disk.sync_dir(Path::new("/config")).unwrap();
            disk.power_off_after(step);
            let done = replace_file(&disk, path, b"new content").is_ok();
            disk.crash_with(step);
            let is_good = |text: &[u8]| text.iter().any(|byte| *byte != 0).then(|| text.to_vec());
            let found = read_or_bak(&disk, path, is_good).unwrap().unwrap();
            assert!(found == b"new content" || (!done && found == b"the only good copy"), "step {step}");
        }
    }
}

#[test]
fn the_file_itself_is_there_at_every_step_of_its_replacement() {
    for (step, seed) in (0..12).flat_map(|step| (0..32).map(move |seed| (step, seed))) {
        let disk = MemDisk::new();
        let path = Path::new("/checkpoint");
        replace_file(&disk, path, b"1").unwrap();
        replace_file(&disk, path, b"2").unwrap();
        disk.power_off_after(step);
        let _ = replace_file(&disk, path, b"3");
        disk.crash_with(seed);
        let both = [path, &bak_path(path)].map(|path| read_file(&disk, path).unwrap());
        assert!(both[0].is_some(), "step {step}");
        assert!(both.contains(&Some(b"2".to_vec())), "the content from before is there, step {step}");
    }
}

#[test]
fn on_a_full_disk_a_small_file_is_replaced_using_the_space_of_its_bak() {
    let disk = MemDisk::new();
    let path = Path::new("/manifest");
    replace_file(&disk, path, b"one").unwrap();
    replace_file(&disk, path, b"two").unwrap();
    disk.set_capacity(Some(6));
    replace_file(&disk, path, b"six").unwrap();
    assert_eq!(text(&disk, path).as_deref(), Some("six"));
    assert!(replace_file(&disk, path, b"much longer").unwrap_err().is_full());
    assert_eq!(text(&disk, path).as_deref(), Some("six"));
}

#[test]
fn an_unparsable_file_falls_back_to_its_bak_and_is_an_error_without_one() {
    let disk = MemDisk::new();
    let path = Path::new("/offsets.json");
    let number = |bytes: &[u8]| std::str::from_utf8(bytes).ok()?.parse::<u64>().ok();
    replace_file(&disk, path, b"7").unwrap();
    replace_file(&disk, path, b"torn").unwrap();
    replace_file(&disk, path, b"torn again").unwrap();
    assert_matches!(read_or_bak(&disk, path, number), Err(DiskError::BothCopiesCorrupt { .. }));
}

/// A power cut can leave such files where another program wrote them.
#[test]
fn the_only_good_copy_stays_until_a_newer_content_is_on_the_disk_whatever_step_a_crash_comes_at() {
    let number = |bytes: &[u8]| std::str::from_utf8(bytes).ok()?.parse::<u64>().ok();
    let path = Path::new("/config/groups.json");
    for (seed, step, corrupt) in (0..10)
        .flat_map(|seed| (0..14).flat_map(move |step| [&b""[..], b"7{"].map(|corrupt| (seed, step, corrupt))))
    {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new("/config")).unwrap();
        replace_file(&disk, path, b"7").unwrap();
        replace_file(&disk, path, corrupt).unwrap();
        disk.power_off_after(step);
        // The program starts, changes something, and stops.
        let started = read_or_bak(&disk, path, number);
        let done = started.is_ok() && replace_file(&disk, path, b"8").is_ok();
        disk.crash_with(seed);
        let found = read_or_bak(&disk, path, number).unwrap();
        assert!(found == Some(8) || (!done && found == Some(7)), "seed {seed} step {step}: {found:?}");
        if done {
            let copy = read_file(&disk, &bak_path(path)).unwrap();
            assert_eq!(copy.as_deref(), Some(&b"7"[..]), "seed {seed} step {step}");
        }
    }
}
