//! A loop-mounted file system for one store, which simulates power cuts without a special device.
//!
//! The image file holds what the kernel has written back, as a disk would; the mounted file system's page cache is what
//! a power cut loses. So a power cut kills the process, copies the image as it is, discards the mount, and mounts the
//! copy.

use std::path::{Path, PathBuf};

use super::ledger::CleanupLedger;
use super::tool;
use crate::error::{Error, Result};

/// The journal's commit interval. It is long so that unsynced bytes stay in memory, and the image does not change while
/// it is copied.
const JOURNAL_COMMIT_SECONDS: u32 = 300;

/// The size of an ext4 block group, which starts with its own metadata.
const BLOCK_GROUP_BYTES: u64 = 128 << 20;

/// A mounted image.
#[derive(Debug)]
pub struct DiskImage {
    file: PathBuf,
    mount: PathBuf,
    replacements: u32,
    mounted: bool,
}

impl DiskImage {
    /// Whether this process may mount images.
    pub fn is_supported() -> bool {
        rustix::process::geteuid().is_root()
            && tool::exists("mkfs.ext4")
            && Path::new("/dev/loop-control").exists()
    }

    /// Creates a sparse image of `bytes` and mounts it at `mount`.
    pub fn create(file: PathBuf, mount: PathBuf, bytes: u64, ledger: &CleanupLedger) -> Result<Self> {
        std::fs::create_dir_all(&mount).map_err(|source| Error::File {
            action: "making",
            path: mount.clone(),
            source,
        })?;
        let created = std::fs::File::create(&file).and_then(|created| created.set_len(bytes));
        created.map_err(|source| Error::File { action: "making", path: file.clone(), source })?;
        make_file_system(&file)?;
        ledger.record_mount(&mount)?;
        let mut image = Self { file, mount, replacements: 0, mounted: false };
        image.mount()?;
        Ok(image)
    }

    /// Cuts the power: unsynced bytes are lost. No server may be running on the image.
    pub fn cut_power(&mut self) -> Result<()> {
        self.replacements += 1;
        let copy = self.file.with_extension(format!("cut{}", self.replacements));
        let (from, to) = (self.file.display().to_string(), copy.display().to_string());
        tool::run(&["cp", "--sparse=always", &from, &to])?;
        self.replace(copy)
    }

    /// Replaces the file system by an empty one, in a new file. A server that was started in its own namespace may still hold the old
    /// mount, and with the same file the kernel would show the old contents again.
    pub fn wipe(&mut self) -> Result<()> {
        self.replacements += 1;
        let fresh = self.file.with_extension(format!("wipe{}", self.replacements));
        let bytes = self.file.metadata().map(|old| old.len());
        bytes
            .and_then(|bytes| std::fs::File::create(&fresh)?.set_len(bytes))
            .map_err(|source| Error::File { action: "making", path: fresh.clone(), source })?;
        make_file_system(&fresh)?;
        self.replace(fresh)
    }

    /// Moves the files to a new disk on which reads of `unreadable` (relative to the mount) fail. No server may be
    /// running on the image. `scratch` holds the files meanwhile.
    ///
    /// That file is placed alone at the end of the disk, and the image is truncated before it. Data written there later
    /// is readable.
    pub fn make_unreadable(&mut self, unreadable: &Path, scratch: &Path) -> Result<()> {
        self.replacements += 1;
        let (file, name) =
            (self.file.with_extension(format!("lost{}", self.replacements)), self.mount.join(unreadable));
        let to_error = |source| Error::File { action: "losing", path: name.clone(), source };
        let unreadable_bytes = name.metadata().map_err(to_error)?.len();
        let bytes = self.file.metadata().map_err(to_error)?.len().next_multiple_of(BLOCK_GROUP_BYTES)
            + BLOCK_GROUP_BYTES / 4;
        let set_len = |bytes| std::fs::OpenOptions::new().write(true).open(&file)?.set_len(bytes);
        copy_all(&self.mount, scratch)?;
        std::fs::File::create(&file).map_err(to_error)?;
        set_len(bytes).map_err(to_error)?;
        make_file_system(&file)?;
        self.replace(file.clone())?;
        copy_all(scratch, &self.mount)?;
        std::fs::remove_file(&name).map_err(to_error)?;
        // Its blocks are free only when the journal has committed the deletion.
        tool::run(&["sync", "-f", &self.mount.display().to_string()])?;
        let ballast = fill(&self.mount);
        self.unmount()?;
        set_len(bytes + unreadable_bytes + BLOCK_GROUP_BYTES / 16).map_err(to_error)?;
        tool::run(&["e2fsck", "-fp", &file.display().to_string()])?;
        tool::run(&["resize2fs", &file.display().to_string()])?;
        self.mount()?;
        release_reserve(&self.mount);
        let copied = scratch.join(unreadable).display().to_string();
        tool::run(&["cp", "-a", &copied, &name.display().to_string()])?;
        tool::run(&["sync", "-f", &name.display().to_string()])?;
        for file in ballast {
            std::fs::remove_file(file).map_err(to_error)?;
        }
        // Drops the kernel's cache of the files.
        self.unmount()?;
        self.mount()?;
        set_len(bytes).map_err(to_error)?;
        std::fs::remove_dir_all(scratch).map_err(to_error)
    }

    /// Mounts `new_image` in place of the current image, and deletes the current one.
    fn replace(&mut self, new_image: PathBuf) -> Result<()> {
        self.unmount()?;
        std::fs::remove_file(&self.file).map_err(|source| Error::File {
            action: "removing",
            path: self.file.clone(),
            source,
        })?;
        self.file = new_image;
        self.mount()
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    fn mount(&mut self) -> Result<()> {
        let options = format!("loop,noatime,commit={JOURNAL_COMMIT_SECONDS}");
        let (file, mount) = (self.file.display().to_string(), self.mount.display().to_string());
        tool::run(&["mount", "-o", &options, &file, &mount])?;
        self.mounted = true;
        Ok(())
    }

    fn unmount(&mut self) -> Result<()> {
        if self.mounted {
            tool::run(&["umount", &self.mount.display().to_string()])?;
            self.mounted = false;
        }
        Ok(())
    }
}

/// Copies all files of a directory.
fn copy_all(from: &Path, to: &Path) -> Result<()> {
    let (from, to) = (format!("{}/.", from.display()), to.display().to_string());
    tool::run(&["mkdir", "-p", &to])?;
    tool::run(&["cp", "-a", "--sparse=always", &from, &to])?;
    // ext4 allocates blocks only at writeback.
    tool::run(&["sync", "-f", &to]).map(|_| ())
}

/// Fills a file system to the last block, and returns the files that fill it.
fn fill(mount: &Path) -> Vec<PathBuf> {
    // ext4's reserved blocks would become available when the disk has grown.
    release_reserve(mount);
    let mut files = Vec::new();
    for bytes in ["64M", "4M", "256K", "4K"] {
        loop {
            let file = mount.join(format!("ballast{}", files.len()));
            let is_full = tool::run(&["fallocate", "-l", bytes, &file.display().to_string()]).is_err();
            files.push(file);
            if is_full {
                break;
            }
        }
    }
    files.retain(|file| file.exists());
    files
}

/// Lets files use the up to 16 MiB that ext4 reserves at each mount.
fn release_reserve(mount: &Path) {
    if let Ok(device) = tool::run(&["findmnt", "-no", "SOURCE", &mount.display().to_string()]) {
        let device = device.trim().trim_start_matches("/dev/");
        let _ = std::fs::write(format!("/sys/fs/ext4/{device}/reserved_clusters"), "0");
    }
}

fn make_file_system(file: &Path) -> Result<()> {
    let lazy_init = "lazy_itable_init=1,lazy_journal_init=1";
    tool::run(&["mkfs.ext4", "-q", "-F", "-E", lazy_init, &file.display().to_string()]).map(|_| ())
}

impl Drop for DiskImage {
    fn drop(&mut self) {
        if self.unmount().is_err() {
            let _ = tool::run(&["umount", "-l", &self.mount.display().to_string()]);
        }
        let _ = std::fs::remove_file(&self.file);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    #[ignore = "mounts a file system, which needs root: .ci/nightly jepsen-images"]
    fn only_the_unreadable_file_fails_to_read() {
        let work_dir = tempfile::tempdir().unwrap();
        let (mount, ledger) = (work_dir.path().join("disk"), CleanupLedger::open(work_dir.path()).unwrap());
        let mut image =
            DiskImage::create(work_dir.path().join("image"), mount.clone(), 64 << 20, &ledger).unwrap();
        std::fs::create_dir(mount.join("log")).unwrap();
        for name in ["log/1", "log/2", "log/3"] {
            std::fs::write(mount.join(name), vec![7; 1 << 20]).unwrap();
        }
        for round in 0..2 {
            image.make_unreadable(Path::new("log/2"), &work_dir.path().join("scratch")).unwrap();
            assert!(std::fs::read(mount.join("log/2")).is_err(), "round {round}");
            assert_eq!(std::fs::read(mount.join("log/3")).unwrap(), vec![7; 1 << 20]);
            // Repair the file by renaming an intact copy over it.
            std::fs::copy(mount.join("log/1"), mount.join("log/new")).unwrap();
            std::fs::rename(mount.join("log/new"), mount.join("log/2")).unwrap();
            assert_eq!(std::fs::read(mount.join("log/2")).unwrap(), vec![7; 1 << 20]);
        }
    }

    #[test]
    #[ignore = "mounts a file system, which needs root: .ci/nightly jepsen-images"]
    fn a_power_cut_loses_only_unsynced_data() {
        let work_dir = tempfile::tempdir().unwrap();
        let ledger = CleanupLedger::open(work_dir.path()).unwrap();
        let mount = work_dir.path().join("store");
        let mut image =
            DiskImage::create(work_dir.path().join("image"), mount.clone(), 64 << 20, &ledger).unwrap();
        let mut synced = std::fs::File::create(mount.join("synced")).unwrap();
        synced.write_all(b"kept").unwrap();
        synced.sync_all().unwrap();
        std::fs::File::open(&mount).unwrap().sync_all().unwrap();
        synced.write_all(b" and lost").unwrap();
        std::fs::write(mount.join("unsynced"), b"lost").unwrap();
        drop(synced);
        image.cut_power().unwrap();
        assert_eq!(std::fs::read(mount.join("synced")).unwrap(), b"kept");
        assert!(!mount.join("unsynced").exists());
        image.wipe().unwrap();
        assert!(!mount.join("synced").exists());
    }
}
